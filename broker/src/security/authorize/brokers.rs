//! The rights that only brokers have by default: a connection that is a broker's own, and acting as
//! another user.

use ottla_controller::MetadataImage;
use ottla_security::Secret;
use ottla_security::acl::{CLUSTER, Decision, Operation, ResourceType};

use super::Right;
use crate::broker::Broker;
use crate::observe::clients::Client;

pub(crate) const AS_BROKER: Right = Right(Operation::ClusterAction, ResourceType::Cluster);

/// A proof is checked at each use, because it can arrive before the broker's registration does.
pub(super) fn is_of_a_broker(proof: &Secret, image: &MetadataImage) -> bool {
    let mut ids = image.brokers.iter().map(|one| one.incarnation_id);
    ids.any(|id| !id.is_nil() && Secret::new(*id.as_bytes()) == *proof)
}

/// Whether the connection's own user may take the rights of any other. Outside the brokers, that
/// needs an ACL or a super user, and it must not get the user around any DENY.
pub(crate) fn may_act_as_others(broker: &Broker, image: &MetadataImage, client: &Client) -> bool {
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
