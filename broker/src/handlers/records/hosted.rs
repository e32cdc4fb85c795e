//! Resolves the topic names and ids in a request to local partitions, and chooses the error if
//! there is no such partition. Shared by all requests that access records.

use std::sync::Arc;

use ottla_config::ListenerName;
use ottla_controller::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::leader_hint::{CurrentLeader, NodeEndpoint};
use ottla_protocol::request_topics::RequestTopic;
use ottla_replica::metadata::{TopicKey, leader_hint};
use ottla_replica::partition::map::HostedTopic;
use ottla_replica::partition::{Isolation, Partition};

use crate::broker::{Broker, Logs};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
use crate::state::views::{REFUSED, View};

/// The first version of Produce and of Fetch that identifies topics by id.
const TOPIC_ID_FROM: i16 = 13;

/// Returns the name or id of a topic in a Produce or Fetch request.
pub(super) fn topic_key(ctx: &RequestContext<'_>, topic: &RequestTopic, body: &[u8]) -> TopicKey {
    if ctx.version >= TOPIC_ID_FROM {
        return TopicKey::Id(topic.topic_id);
    }
    // Reuse the interned name of a hosted topic, and copy any other name.
    let name = topic.name(body);
    match ctx.broker.replicas.partitions.topic(name) {
        Some(hosted) => TopicKey::Name(Arc::clone(&hosted.name)),
        None => TopicKey::Name(Arc::from(name)),
    }
}

/// Converts the `isolation_level` of a request.
pub(super) fn isolation(level: i8) -> Isolation {
    if level == 1 {
        Isolation::ReadCommitted
    } else {
        Isolation::ReadUncommitted
    }
}

/// Returns the topic if this broker hosts any of its partitions.
pub(crate) fn topic(logs: &Logs<'_>, key: &TopicKey) -> Option<Arc<HostedTopic>> {
    topic_for(logs, key, false)
}

/// Like [`topic`], but a follower also finds a hidden topic, which it still replicates.
pub(super) fn topic_for(
    logs: &Logs<'_>,
    key: &TopicKey,
    is_follower: bool,
) -> Option<Arc<HostedTopic>> {
    let topic = match key {
        TopicKey::Name(name) => logs.partitions.topic(name),
        TopicKey::Id(id) => logs.partitions.topic_by_id(*id),
    };
    topic.filter(|topic| is_follower || !topic.is_hidden())
}

/// Returns the local partition, or an error code and the current leader.
pub(crate) fn partition(
    logs: &Logs<'_>,
    key: &TopicKey,
    hosted: Option<&HostedTopic>,
    index: i32,
) -> Result<Arc<Partition>, (ErrorCode, Option<CurrentLeader>)> {
    if let Some(partition) = hosted.and_then(|topic| topic.partition(index)) {
        return Ok(Arc::clone(partition));
    }
    match view(logs, key) {
        // A view (a topic's state at a point in time) has no log to append to or delete from.
        Some(_) => Err((REFUSED, None)),
        None => Err(missing(&logs.metadata.image(), key, index)),
    }
}

pub(super) fn view(logs: &Logs<'_>, key: &TopicKey) -> Option<Arc<View>> {
    logs.broker.views.named(&logs.metadata.image(), key)?.view
}

/// Returns the local partition of the topic whose state the view shows.
pub(super) fn behind(
    logs: &Logs<'_>,
    view: &View,
    index: i32,
) -> Result<Arc<Partition>, (ErrorCode, Option<CurrentLeader>)> {
    let key = TopicKey::Id(view.topic_id);
    partition(logs, &key, topic(logs, &key).as_deref(), index)
}

/// Waits up to `CHECK_WAIT` for the end offsets of those `topics` that are views (a topic's state
/// at a point in time). Each item is a name and its number of requested partitions. Items without
/// partitions are not waited for: other brokers send them only to announce that the view exists.
pub(super) fn when_views_end<'a>(
    ctx: &RequestContext<'_>,
    topics: impl Iterator<Item = (&'a str, usize)>,
) -> Reply<()> {
    let views = &ctx.broker.views;
    let image = ctx.broker.metadata.image();
    let unknown = topics.filter_map(|(name, partitions)| {
        let view = views.by_name(&image, name)?.view?;
        (partitions > 0 && view.end(0).is_err()).then_some(view)
    });
    views.when_checked(unknown.collect(), ctx.signal, ctx.now)
}

fn missing(
    image: &MetadataImage,
    key: &TopicKey,
    index: i32,
) -> (ErrorCode, Option<CurrentLeader>) {
    let topic = match key {
        TopicKey::Name(name) => image.topics.by_name(name),
        TopicKey::Id(id) => image.topics.visible_by_id(*id),
    };
    match (topic, key) {
        (None, TopicKey::Id(_)) => (ErrorCode::UNKNOWN_TOPIC_ID, None),
        (Some(topic), _) if topic.partition(index).is_some() => (
            ErrorCode::NOT_LEADER_OR_FOLLOWER,
            leader_hint(image, key, index),
        ),
        _ => (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, None),
    }
}

/// Returns the current leader of a partition with a local replica, if `error` means that this
/// broker is not the leader.
pub(super) fn leader_of(
    broker: &Broker,
    partition: &Partition,
    error: ErrorCode,
) -> Option<CurrentLeader> {
    let elsewhere = [
        ErrorCode::NOT_LEADER_OR_FOLLOWER,
        ErrorCode::FENCED_LEADER_EPOCH,
    ];
    if !elsewhere.contains(&error) {
        return None;
    }
    let topic = TopicKey::Id(partition.topic_id);
    // Partition roles change before the new metadata image is published, so the image may still
    // name this broker.
    leader_hint(&broker.metadata.image(), &topic, partition.index)
        .filter(|leader| leader.leader_id != broker.node_id)
}

/// Returns the endpoints of the leaders named in a response, for the client's listener.
pub(crate) fn endpoints<'a>(
    image: &'a MetadataImage,
    listener: &ListenerName,
    leaders: impl Iterator<Item = CurrentLeader>,
) -> Vec<NodeEndpoint<'a>> {
    let mut endpoints: Vec<NodeEndpoint<'a>> = Vec::new();
    for leader in leaders {
        if endpoints
            .iter()
            .any(|known| known.node_id == leader.leader_id)
        {
            continue;
        }
        let Some(broker) = image.brokers.get(leader.leader_id) else {
            continue;
        };
        let Some(endpoint) = broker.endpoint(listener.as_str()) else {
            continue;
        };
        endpoints.push(NodeEndpoint {
            node_id: leader.leader_id,
            host: &endpoint.host,
            port: i32::from(endpoint.port),
            rack: broker.rack.as_deref(),
        });
    }
    endpoints
}
