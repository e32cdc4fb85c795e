//! Gets the high watermarks of partitions from their leaders, without blocking.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, TopicId};
use ottla_replica::purgatory::{ConnectionSignal, Waiter};
use parking_lot::Mutex;

use crate::broker::Broker;
use crate::cluster::inter_broker::Channel;
use crate::handlers::wire::{broker_id, wire_name};
use crate::request::reply::Reply;
use crate::request::result_slot::ResultSlot;

/// The timestamp with which ListOffsets asks for the end offset.
const LATEST: i64 = -1;

/// A partition is missing if its leader did not respond.
pub(super) type EndOffsets = BTreeMap<(TopicId, i32), Offset>;

/// Collects the responses, and completes the request when the last callback drops it.
struct Collector {
    ends: Mutex<EndOffsets>,
    slot: Arc<ResultSlot<EndOffsets>>,
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.slot.set(std::mem::take(self.ends.get_mut()));
    }
}

pub(super) fn end_offsets(
    broker: &Broker,
    signal: &Arc<ConnectionSignal>,
    partitions: BTreeSet<(TopicId, i32)>,
) -> Reply<EndOffsets> {
    let image = broker.metadata.image();
    let mut ends = EndOffsets::new();
    let mut remote: BTreeMap<BrokerId, BTreeMap<&str, Vec<_>>> = BTreeMap::new();
    for (id, index) in partitions {
        let Some(topic) = image.topics.visible_by_id(id) else {
            continue;
        };
        let leader = topic
            .partition(index)
            .map_or(BrokerId::NONE, |it| it.leader);
        if leader == broker.node_id {
            let log = broker.replicas.partitions.get(&topic.name, index);
            let marks = log.and_then(|log| log.offsets_at_epoch(LeaderEpoch::NONE).ok());
            ends.extend(marks.map(|marks| ((id, index), marks.high_watermark)));
        } else if leader != BrokerId::NONE {
            let asked = ListOffsetsPartition::default().with_partition_index(index);
            let topics = remote.entry(leader).or_default();
            topics
                .entry(&topic.name)
                .or_default()
                .push(asked.with_timestamp(LATEST));
        }
    }
    let slot = ResultSlot::new(Waiter::new(signal));
    let collector = Arc::new(Collector {
        ends: Mutex::new(ends),
        slot: Arc::clone(&slot),
    });
    for (leader, topics) in remote {
        let topics = topics.into_iter().map(|(name, partitions)| {
            ListOffsetsTopic::default()
                .with_name(wire_name(name))
                .with_partitions(partitions)
        });
        let request = ListOffsetsRequest::default()
            .with_replica_id(broker_id(BrokerId::NONE))
            .with_topics(topics.collect());
        let collector = Arc::clone(&collector);
        let image = Arc::clone(&image);
        broker
            .inter_broker
            .send(leader, Channel::Lag, &request, move |response| {
                let response: ListOffsetsResponse = response.unwrap_or_default();
                for topic in response.topics {
                    let Some(id) = image.topics.by_name(&topic.name).map(|it| it.id) else {
                        continue;
                    };
                    let found = topic.partitions.iter().filter(|it| it.offset >= 0);
                    let found = found.map(|it| ((id, it.partition_index), Offset(it.offset)));
                    collector.ends.lock().extend(found);
                }
            });
    }
    drop(collector);
    Reply::now_or_parked(slot, broker.clock.now())
}
