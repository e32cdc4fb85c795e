//! Lets an inter-broker connection, from another broker or from this one, act on behalf of an HTTP
//! user.

use ottla_client::proxy;
use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_security::Identity;
use ottla_security::acl::{CLUSTER, Operation, ResourceType};

use crate::request::context::RequestContext;
use crate::security::authorize::allows;

/// Handles a request to act on behalf of a user. Returns `None` for an ordinary ListOffsets
/// request.
pub(crate) fn handle(
    ctx: &RequestContext<'_>,
    request: &ListOffsetsRequest,
) -> Option<ListOffsetsResponse> {
    // Mark the identity as token-based, so that it cannot obtain a delegation token. No HTTP route
    // needs to create one.
    let user = Identity {
        by_token: true,
        ..proxy::claim(request)?
    };
    let broker = ctx.broker;
    let requester = ctx.client.identity();
    let is_agreed = broker.config.replication.listener.as_ref() == Some(ctx.listener)
        && allows(
            broker,
            &requester,
            Operation::ClusterAction,
            ResourceType::Cluster,
            CLUSTER,
            &format!("act for {}", user.principal),
        )
        && ctx.client.speak_for(user);
    Some(is_agreed.then(proxy::agreed).unwrap_or_default())
}
