//! Samples share groups: the start offsets that this broker's share coordinators store, and the
//! dead letters of the share partitions that it leads.

use std::collections::BTreeMap;

use ottla_controller::MetadataImage;
use ottla_coordinator::share_state::ShareCoordinator;
use ottla_protocol::health::{self, Problem};

use crate::broker::Broker;

/// The progress of a share group in one partition.
#[derive(Clone, Copy)]
pub(super) struct Progress {
    /// -1 if no member has fetched from the partition yet.
    pub(super) start_offset: i64,
    /// The number of finished records above the start offset.
    pub(super) finished: i64,
}

/// The progress of one group, by topic and partition.
pub(super) type GroupProgress = BTreeMap<(String, i32), Progress>;

/// Returns the share partitions whose state this broker stores, by group. A group's share
/// partitions are spread over all share coordinators, whichever broker coordinates its members.
pub(super) fn stored(broker: &Broker, image: &MetadataImage) -> BTreeMap<String, GroupProgress> {
    let mut by_group = BTreeMap::<String, GroupProgress>::new();
    let mut add = |machine: &ShareCoordinator| {
        for (key, state) in machine.states() {
            let Some(topic) = image.topics.by_id(key.topic_id) else {
                continue;
            };
            let progress = Progress {
                start_offset: state.start_offset.0,
                finished: state.delivery_complete_count().max(0).into(),
            };
            let of_group = by_group.entry(key.group.to_string()).or_default();
            of_group.insert((topic.name.to_string(), key.partition), progress);
        }
    };
    let coordinator = &broker.coordinators.share_state;
    for shard in coordinator.shards() {
        if shard.is_responsive() {
            coordinator.read(&shard, &mut add);
        }
    }
    by_group
}

pub(super) fn dead_letters_waiting(broker: &Broker) -> u64 {
    let all = broker.shares.all().into_iter();
    all.map(|share| share.dead_letter_backlog().records).sum()
}

pub(super) fn blocked_dead_letters(broker: &Broker) -> Option<Problem> {
    let blocked = broker.shares.all().into_iter().filter_map(|share| {
        let obstacle = share.dead_letter_backlog().obstacle?;
        let group = crate::security::audit::bounded(&share.key.group);
        let log = &share.log;
        let topic = &log.topic;
        let index = log.index;
        Some(format!(
            "group {group} on {topic}-{index} waits for topic {obstacle}"
        ))
    });
    health::DEAD_LETTERS_BLOCKED.of(blocked)
}
