//! Tracks which partitions of a share group have a state at the share coordinator.
//!
//! A change has three steps: the group records its intent, the broker sends the requests, and the
//! group records those that succeeded. The coordinator can move, or the client can disconnect,
//! between any two steps. Invariant: a partition is `initialized` only while it has a state.
//!
//! The partitions that a topic has when the group first meets it are `initializing`, and begin
//! where `share.auto.offset.reset` says. Partitions that are added later begin at offset 0, so that
//! the group skips none of their records. So do the partitions that are left out when start offsets
//! are set in a topic that the group does not know.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::types::{Offset, TopicId};
use uuid::Uuid;

use crate::records::{NamedPartitions, StatePartitions};
use crate::share_state::UNKNOWN_START;
use crate::topics::{Topic, Topics};

/// How long the requests of a change may take to reach the share coordinator.
const CHANGE_MS: i64 = 15_000;

/// Returns the topic with this name. A view (`topic@time`) has no share partitions.
pub(super) fn real_topic<'a>(topics: &'a dyn Topics, name: &str) -> Option<Topic<'a>> {
    if name.contains('@') {
        return None;
    }
    topics.by_name(name)
}

/// The changes that may be in progress. This state is kept in memory only.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Changes with every administrative change. The outcome of an older change is not recorded.
    version: Option<Uuid>,
    /// The time until which an administrative change excludes members and other such changes.
    locked_until_ms: Option<i64>,
    /// The time until which a request to delete a state may still arrive.
    deleting_until_ms: i64,
}

impl Changes {
    /// Whether an administrative change is in progress. One that has taken too long is given up.
    pub(crate) fn is_locked(&mut self, now_ms: i64) -> bool {
        if self.locked_until_ms.is_some_and(|until| until <= now_ms) {
            *self = Changes {
                deleting_until_ms: self.deleting_until_ms,
                ..Changes::default()
            };
        }
        self.locked_until_ms.is_some()
    }

    /// Begins an administrative change.
    pub(crate) fn lock(&mut self, version: Uuid, now_ms: i64) {
        self.version = Some(version);
        self.locked_until_ms = Some(now_ms.saturating_add(CHANGE_MS));
    }

    /// Ends a change. Returns false if it was given up, or if a later one has superseded it.
    pub(crate) fn finish(&mut self, version: Uuid) -> bool {
        let is_current = self.version == Some(version);
        if is_current {
            self.locked_until_ms = None;
        }
        is_current
    }

    /// Returns the version for an initialization. Several of them may run at once.
    pub(crate) fn version(&mut self, new_id: impl FnOnce() -> Uuid) -> Uuid {
        *self.version.get_or_insert_with(new_id)
    }

    /// Discards the outcomes of all changes in progress.
    pub(crate) fn supersede(&mut self) {
        self.version = None;
    }

    /// Notes that requests to delete states may be on their way from now on.
    pub(crate) fn expect_deletes(&mut self, now_ms: i64) {
        self.deleting_until_ms = now_ms.saturating_add(CHANGE_MS);
    }
}

impl super::ShareGroup {
    /// Whether a state that is created for this topic now could still be deleted by an earlier
    /// request.
    pub(crate) fn is_deleting(&self, id: TopicId, now_ms: i64) -> bool {
        now_ms < self.changes.deleting_until_ms && self.states.deleting.contains_key(&id)
    }

    /// Returns the topics among `names` that have partitions to initialize now.
    pub(crate) fn uninitialized<'a>(
        &self,
        topics: &'a dyn Topics,
        names: &[String],
        now_ms: i64,
    ) -> Vec<Topic<'a>> {
        let found = names.iter().filter_map(|name| real_topic(topics, name));
        found
            .filter(|topic| !self.states.is_initialized(topic))
            .filter(|topic| !self.is_deleting(topic.id, now_ms))
            .collect()
    }
}

fn has(topics: &BTreeMap<TopicId, NamedPartitions>, id: TopicId, partition: i32) -> bool {
    topics
        .get(&id)
        .is_some_and(|it| it.partitions.contains(&partition))
}

/// Moves a partition between two sets. Does nothing if neither set has its topic.
fn move_partition(
    from: &mut BTreeMap<TopicId, NamedPartitions>,
    to: &mut BTreeMap<TopicId, NamedPartitions>,
    id: TopicId,
    partition: i32,
) {
    if let Some(source) = from.get_mut(&id) {
        to.entry(id).or_insert_with(|| NamedPartitions {
            topic: source.topic.clone(),
            partitions: BTreeSet::new(),
        });
        source.partitions.remove(&partition);
        if source.partitions.is_empty() {
            from.remove(&id);
        }
    }
    if let Some(target) = to.get_mut(&id) {
        target.partitions.insert(partition);
    }
}

impl StatePartitions {
    pub(super) fn is_initialized(&self, topic: &Topic<'_>) -> bool {
        let count = self
            .initialized
            .get(&topic.id)
            .map(|it| it.partitions.len());
        count.is_some_and(|count| usize::try_from(topic.partitions).is_ok_and(|all| count >= all))
    }

    pub(crate) fn topic_ids(&self) -> BTreeSet<TopicId> {
        let known = self.initializing.keys().chain(self.initialized.keys());
        known.chain(self.deleting.keys()).copied().collect()
    }

    /// Adds a topic that the group does not know, with `partitions` as initializing. Its other
    /// partitions count as added later.
    pub(crate) fn add_topic(&mut self, topic: &Topic<'_>, partitions: impl Iterator<Item = i32>) {
        self.deleting.remove(&topic.id);
        if !self.initialized.contains_key(&topic.id) {
            let entry = self.initializing.entry(topic.id);
            entry.or_insert_with(|| NamedPartitions {
                topic: topic.name.to_string(),
                partitions: partitions.collect(),
            });
        }
    }

    /// Returns the topic's partitions that are not initialized, with the offsets where they begin.
    pub(crate) fn missing(&self, topic: &Topic<'_>) -> Vec<(i32, Offset)> {
        let missing = (0..topic.partitions).filter(|it| !has(&self.initialized, topic.id, *it));
        let starts = missing.map(|partition| {
            let is_added = !has(&self.initializing, topic.id, partition);
            (partition, if is_added { Offset(0) } else { UNKNOWN_START })
        });
        starts.collect()
    }

    pub(crate) fn set_initialized(&mut self, id: TopicId, partition: i32) {
        move_partition(&mut self.initializing, &mut self.initialized, id, partition);
    }

    pub(crate) fn set_initializing(&mut self, id: TopicId, partition: i32) {
        if has(&self.initialized, id, partition) {
            move_partition(&mut self.initialized, &mut self.initializing, id, partition);
        }
    }

    /// Marks a topic as being deleted. Returns the partitions that may have a state, which are none
    /// if the group does not know the topic.
    pub(crate) fn set_deleting(&mut self, topics: &dyn Topics, id: TopicId) -> BTreeSet<i32> {
        let known = [self.initializing.remove(&id), self.initialized.remove(&id)];
        let mut partitions = BTreeSet::new();
        for named in known.into_iter().flatten() {
            partitions.extend(named.partitions);
            self.deleting.insert(id, named.topic);
        }
        if self.deleting.contains_key(&id) {
            partitions.extend(0..topics.by_id(id).map_or(0, |topic| topic.partitions));
        }
        partitions
    }

    pub(crate) fn forget(&mut self, id: TopicId) {
        self.initializing.remove(&id);
        self.initialized.remove(&id);
        self.deleting.remove(&id);
    }
}
