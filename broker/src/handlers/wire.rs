//! Conversions between internal types and wire types that several handlers share.
//!
//! Strings are always copied. A string borrowed from a decoded request keeps the whole frame
//! allocated, so it must not be stored in long-lived state.

use std::sync::Arc;

use ottla_config::ListenerName;
use ottla_controller::image::BrokerImage;
use ottla_controller::{CommandReply, MetadataImage};
use ottla_protocol::messages::{BrokerId as WireBrokerId, StrBytes, TopicName};
use ottla_protocol::types::BrokerId;

use crate::errors::Failure;

/// All topic operations as a bit field: READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE,
/// DESCRIBE_CONFIGS, ALTER_CONFIGS. Without an authorizer, every principal may perform all of them.
pub(super) const ALL_TOPIC_OPERATIONS: i32 = 0b1101_1111_1000;
/// CREATE, ALTER, DESCRIBE, CLUSTER_ACTION, DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE.
pub(super) const ALL_CLUSTER_OPERATIONS: i32 = 0b1_1111_1010_0000;
/// The value of an authorized-operations field that the client did not request.
pub(crate) const OPERATIONS_NOT_ASKED: i32 = i32::MIN;

/// The brokers' internal topics. Clients hide them by default, and they are never auto-created by a
/// client's request.
const INTERNAL_TOPICS: &[&str] = &[
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
];

/// The name by which tools refer to the metadata log. No topic may have this name.
pub(super) const CLUSTER_METADATA_TOPIC: &str = "__cluster_metadata";

pub(crate) fn is_internal(topic: &str) -> bool {
    INTERNAL_TOPICS.contains(&topic)
}

pub(crate) fn text(text: impl ToString) -> StrBytes {
    StrBytes::from_string(text.to_string())
}

pub fn wire_name(name: &str) -> TopicName {
    TopicName(text(name))
}

pub(super) fn broker_id(id: BrokerId) -> WireBrokerId {
    WireBrokerId(id.0)
}

pub(super) fn broker_ids(ids: &[BrokerId]) -> Vec<WireBrokerId> {
    ids.iter().copied().map(broker_id).collect()
}

pub(super) fn our_broker_ids(ids: &[WireBrokerId]) -> Vec<BrokerId> {
    ids.iter().map(|id| BrokerId(id.0)).collect()
}

/// A broker's address for the clients of one listener.
pub(super) struct Address {
    pub(super) id: WireBrokerId,
    pub(super) host: StrBytes,
    pub(super) port: i32,
    pub(super) rack: Option<StrBytes>,
}

/// Returns `None` if the broker does not have this listener, in which case the listener's clients
/// cannot reach it.
pub(super) fn address(broker: &BrokerImage, listener: &ListenerName) -> Option<Address> {
    let endpoint = broker.endpoint(&listener.0)?;
    Some(Address {
        id: broker_id(broker.id),
        host: text(&endpoint.host),
        port: i32::from(endpoint.port),
        rack: broker.rack.as_ref().map(text),
    })
}

/// Whether broker `id` is alive and has an endpoint for `listener`.
pub(super) fn is_reachable(image: &MetadataImage, id: BrokerId, listener: &ListenerName) -> bool {
    image.brokers.is_alive(id)
        && image
            .brokers
            .get(id)
            .is_some_and(|broker| broker.endpoint(&listener.0).is_some())
}

/// Copies a name from a request, so that it does not keep the request's frame allocated.
pub(super) fn owned(name: &str) -> Arc<str> {
    Arc::from(name)
}

/// Handles a controller reply whose type does not match the command. This is a bug, and is reported
/// as an internal error.
pub(super) fn unexpected(reply: &CommandReply) -> Failure {
    debug_assert!(
        false,
        "unexpected reply type from the controller: {reply:?}"
    );
    tracing::error!(
        ?reply,
        "internal error: unexpected reply type from the controller"
    );
    Failure::unanswered()
}
