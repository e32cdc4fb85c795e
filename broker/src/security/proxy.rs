//! Recognizes the brokers' own connections, and lets a connection act on behalf of an HTTP user.
//! `ottla_client::proxy` has the other side.

use ottla_client::proxy;
use ottla_config::Config;
use ottla_controller::MetadataImage;
use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_protocol::types::BrokerId;
use ottla_security::acl::{CLUSTER, Decision, Operation, ResourceType};
use ottla_security::{Identity, Secret};

use crate::broker::Broker;
use crate::observe::clients::Client;
use crate::request::context::RequestContext;
use crate::security::authorize::Right;

const AS_BROKER: Right = Right(Operation::ClusterAction, ResourceType::Cluster);

/// Returns what this broker sends to prove that a connection is its own. Only ACLs depend on it.
pub(super) fn own_proof(config: &Config, image: &MetadataImage) -> Option<Secret> {
    let own = image.brokers.get(BrokerId(config.node_id));
    let own = own.filter(|_| config.rights.has_authorizer)?;
    Some(Secret::new(*own.incarnation_id.as_bytes()))
}

/// A proof is checked at each use, because it can arrive before the broker's registration does.
pub(super) fn is_of_a_broker(proof: &Secret, image: &MetadataImage) -> bool {
    let mut ids = image.brokers.iter().map(|one| one.incarnation_id);
    ids.any(|id| !id.is_nil() && Secret::new(*id.as_bytes()) == *proof)
}

/// Whether the connection's own user may take the rights of any other. Outside the brokers, that
/// needs an ACL or a super user, and it must not get the user around any DENY.
pub(super) fn may_act_as_others(broker: &Broker, image: &MetadataImage, client: &Client) -> bool {
    let (rights, who) = (&broker.config.rights, client.own_identity());
    if !rights.has_authorizer {
        return true;
    }
    match rights
        .policy
        .decide(&image.acls, &who, AS_BROKER.0, AS_BROKER.1, CLUSTER)
    {
        Decision::SuperUser => true,
        decision
            if client
                .broker_proof()
                .is_some_and(|it| is_of_a_broker(it, image)) =>
        {
            decision.is_allowed()
        }
        decision => decision.is_granted() && !image.acls.denies_anything_to(&who),
    }
}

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
