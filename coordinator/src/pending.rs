//! Offsets committed in transactions that are still open. They are not visible until their
//! transaction commits.
//!
//! The last record of a key in the log wins, as it would after compaction. A later
//! non-transactional write for a partition therefore replaces a pending offset, and of two
//! transactions the one that wrote last wins.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::types::ProducerId;

use crate::records::OffsetValue;

/// Topic and partition.
type Key = (String, i32);

#[derive(Debug)]
struct Pending {
    /// A sequence number that increases in log order.
    number: u64,
    value: OffsetValue,
}

#[derive(Debug, Default)]
pub(crate) struct PendingOffsets {
    next_number: u64,
    /// The pending offsets by group, partition and producer id.
    groups: BTreeMap<String, BTreeMap<Key, BTreeMap<i64, Pending>>>,
    /// The groups in which each producer has pending offsets.
    producers: BTreeMap<i64, BTreeSet<String>>,
}

impl PendingOffsets {
    pub(crate) fn put(
        &mut self,
        producer: ProducerId,
        group: &str,
        topic: &str,
        partition: i32,
        value: OffsetValue,
    ) {
        let of_group = self.groups.entry(group.to_owned()).or_default();
        let of_key = of_group.entry((topic.to_owned(), partition)).or_default();
        let number = self.next_number;
        self.next_number += 1;
        of_key.insert(producer.0, Pending { number, value });
        let groups = self.producers.entry(producer.0).or_default();
        groups.insert(group.to_owned());
    }

    /// Drops the partition's pending offsets, because a later record has replaced them.
    pub(crate) fn replaced(&mut self, group: &str, topic: &str, partition: i32) {
        if let Some(of_group) = self.groups.get_mut(group) {
            of_group.remove(&(topic.to_owned(), partition));
            if of_group.is_empty() {
                self.groups.remove(group);
            }
        }
    }

    /// Removes and returns the pending offsets of a producer whose transaction has ended.
    pub(crate) fn take(
        &mut self,
        producer: ProducerId,
        committed: bool,
    ) -> Vec<(String, Key, OffsetValue)> {
        let mut taken = Vec::new();
        for group in self.producers.remove(&producer.0).unwrap_or_default() {
            let Some(of_group) = self.groups.get_mut(&group) else {
                continue;
            };
            of_group.retain(|key, values| {
                if let Some(own) = values.remove(&producer.0) {
                    values.retain(|_, other| !committed || other.number > own.number);
                    taken.push((group.clone(), key.clone(), own.value));
                }
                !values.is_empty()
            });
            if of_group.is_empty() {
                self.groups.remove(&group);
            }
        }
        taken
    }

    pub(crate) fn has_any(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    pub(crate) fn has(&self, group: &str, topic: &str, partition: i32) -> bool {
        let of_group = self.groups.get(group);
        of_group.is_some_and(|keys| keys.contains_key(&(topic.to_owned(), partition)))
    }

    /// Returns the group's partitions that have pending offsets.
    pub(crate) fn of_group(&self, group: &str) -> impl Iterator<Item = &Key> {
        self.groups.get(group).into_iter().flat_map(BTreeMap::keys)
    }
}
