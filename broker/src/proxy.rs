//! Lets another broker's connection, or one of this broker's own, speak for a user of HTTP.

use ottla_client::proxy;
use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_security::Identity;
use ottla_security::acl::{CLUSTER, Operation, ResourceType};

use crate::authorize::allows;
use crate::context::RequestContext;

/// `None`: it is an ordinary ListOffsets.
pub(crate) fn handle(
    ctx: &RequestContext<'_>,
    request: &ListOffsetsRequest,
) -> Option<ListOffsetsResponse> {
    // No route makes delegation tokens, so nobody gets one this way.
    let user = Identity {
        by_token: true,
        ..proxy::claim(request)?
    };
    let (broker, asker) = (ctx.broker, ctx.client.identity());
    let is_agreed = broker.config.replication.listener.as_ref() == Some(ctx.listener)
        && allows(
            broker,
            &asker,
            Operation::ClusterAction,
            ResourceType::Cluster,
            CLUSTER,
        )
        && ctx.client.speak_for(user);
    Some(is_agreed.then(proxy::agreed).unwrap_or_default())
}
