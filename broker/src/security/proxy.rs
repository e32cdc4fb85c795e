//! Recognizes the brokers' own connections, and lets a connection act on behalf of an HTTP user.
//! `ottla_client::proxy` has the other side.

use ottla_client::proxy;
use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_security::Identity;
use ottla_security::acl::CLUSTER;

use crate::request::context::RequestContext;
use crate::security::authorize::brokers::{AS_BROKER, may_act_as_others};

/// Handles the request with which a connection introduces itself. Returns `None` for an ordinary
/// ListOffsets request.
pub(crate) fn handle(
    ctx: &RequestContext<'_>,
    request: &ListOffsetsRequest,
) -> Option<ListOffsetsResponse> {
    let broker = ctx.broker;
    let is_inter_broker = || broker.config.replication.listener.as_ref() == Some(ctx.listener);
    if let Some(proof) = proxy::broker_proof(request).filter(|_| is_inter_broker()) {
        ctx.client.note_broker_proof(proof);
    }
    // Mark the identity as token-based, so that it cannot obtain a delegation token. No HTTP route
    // needs to create one.
    let user = Identity {
        by_token: true,
        ..proxy::claim(request)?
    };
    let is_allowed = || {
        let is_allowed = may_act_as_others(broker, &broker.metadata.image(), ctx.client);
        if broker.config.rights.has_authorizer {
            let action = || format!("act for {}", user.principal);
            let who = ctx.client.identity();
            (broker.audit).action(&who, "HTTP", AS_BROKER, CLUSTER, is_allowed, action);
        }
        is_allowed
    };
    let is_agreed = is_inter_broker() && is_allowed() && ctx.client.speak_for(user);
    Some(is_agreed.then(proxy::agreed).unwrap_or_default())
}
