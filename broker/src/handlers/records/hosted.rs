//! From the names and ids of a request to partitions on this broker, and what to answer when there
//! is none: shared by every request that touches records.

use std::sync::Arc;

use ottla_config::ListenerName;
use ottla_controller::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::leader_hint::{CurrentLeader, NodeEndpoint};
use ottla_replica::metadata::{TopicKey, leader_hint};
use ottla_replica::partition::Partition;
use ottla_replica::partition::map::HostedTopic;

use crate::broker::{Broker, Logs};
use crate::context::RequestContext;
use crate::reply::Reply;
use crate::views::{REFUSED, View};

/// The hosted topic, if any of its partitions live here.
pub(super) fn topic(logs: &Logs<'_>, key: &TopicKey) -> Option<Arc<HostedTopic>> {
    match key {
        TopicKey::Name(name) => logs.partitions.topic(name),
        TopicKey::Id(id) => logs.partitions.topic_by_id(*id),
    }
}

/// The partition, or the error and who leads it instead.
pub(super) fn partition(
    logs: &Logs<'_>,
    key: &TopicKey,
    hosted: Option<&HostedTopic>,
    index: i32,
) -> Result<Arc<Partition>, (ErrorCode, Option<CurrentLeader>)> {
    if let Some(partition) = hosted.and_then(|topic| topic.partition(index)) {
        return Ok(Arc::clone(partition));
    }
    match view(logs, key) {
        // It has no log to write to or to delete from.
        Some(_) => Err((REFUSED, None)),
        None => Err(missing(&logs.metadata.image(), key, index)),
    }
}

pub(super) fn view(logs: &Logs<'_>, key: &TopicKey) -> Option<Arc<View>> {
    logs.broker.views.named(&logs.metadata.image(), key)?.view
}

/// The partition of its topic that a partition of a view shows.
pub(super) fn behind(
    logs: &Logs<'_>,
    view: &View,
    index: i32,
) -> Result<Arc<Partition>, (ErrorCode, Option<CurrentLeader>)> {
    let key = TopicKey::Id(view.topic_id);
    partition(logs, &key, topic(logs, &key).as_deref(), index)
}

/// Ready when the ends of the views among `topics` are known. Each comes with the number of
/// partitions that are asked for; without any, another broker only tells the name.
pub(super) fn when_views_end<'a>(
    ctx: &RequestContext<'_>,
    topics: impl Iterator<Item = (&'a str, usize)>,
) -> Reply<()> {
    let (views, image) = (&ctx.broker.views, ctx.broker.metadata.image());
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
        TopicKey::Id(id) => image.topics.by_id(*id),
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

/// Who leads a partition of which this broker has a replica, for an error that says that it does
/// not.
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
    // Roles change before the image is published, which may still name this broker.
    leader_hint(&broker.metadata.image(), &topic, partition.index)
        .filter(|leader| leader.leader_id != broker.node_id)
}

/// Where the leaders named in an answer are reached, for the listener the client came in on.
pub(super) fn endpoints<'a>(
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
