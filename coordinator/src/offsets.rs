//! The committed offsets of all groups of a coordinator: commit, fetch, deletion and expiry.
//!
//! The state changes only through [`Offsets::apply`]. Commands only generate records, which the
//! coordinator appends and then applies. Topic name strings are shared between the groups.

mod hidden;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::topic_name::{hidden_id, hidden_name};
use ottla_protocol::types::{LeaderEpoch, TopicId};

use crate::command::{CommitOffsets, CommittedOffset, FetchedOffset};
use crate::context::GroupLimits;
use crate::records::{GroupRecord, OffsetValue};
use crate::topics::Topics;

/// The maximum metadata length that a record can store, regardless of the configuration.
const METADATA_MAX_BYTES: usize = 32_767;

/// The point from which the retention time of a group's offsets is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpiryBasis<'a> {
    /// The offsets do not expire, because the group is using them.
    Never,
    /// From the time the group became empty, or from the commit if that is later. Unlike in Kafka,
    /// offsets that are committed to a long-empty group are therefore kept.
    Since(i64),
    CommitTime,
    /// From the commit time, except that offsets of these subscribed topics do not expire.
    CommitTimeExcept(&'a BTreeSet<String>),
}

type OfGroup = BTreeMap<Arc<str>, BTreeMap<i32, OffsetValue>>;

#[derive(Debug, Default)]
pub(crate) struct Offsets {
    groups: BTreeMap<Arc<str>, OfGroup>,
    topics: HashSet<Arc<str>>,
    count: usize,
}

impl Offsets {
    pub(crate) fn apply(
        &mut self,
        group: &str,
        topic: &str,
        partition: i32,
        value: Option<&OffsetValue>,
    ) {
        match value {
            Some(value) => self.put(group, topic, partition, value.clone()),
            None => self.drop_one(group, topic, partition),
        }
    }

    fn put(&mut self, group: &str, topic: &str, partition: i32, value: OffsetValue) {
        if !self.groups.contains_key(group) {
            self.groups.insert(Arc::from(group), OfGroup::new());
        }
        let Some(topics) = self.groups.get_mut(group) else {
            return;
        };
        let partitions = match topics.get_mut(topic) {
            Some(partitions) => partitions,
            None => {
                let name = shared(&mut self.topics, topic);
                topics.entry(name).or_default()
            }
        };
        if partitions.insert(partition, value).is_none() {
            self.count += 1;
        }
    }

    fn drop_one(&mut self, group: &str, topic: &str, partition: i32) {
        let Some(topics) = self.groups.get_mut(group) else {
            return;
        };
        let Some(partitions) = topics.get_mut(topic) else {
            return;
        };
        if partitions.remove(&partition).is_some() {
            self.count -= 1;
        }
        if partitions.is_empty() {
            topics.remove(topic);
        }
        if topics.is_empty() {
            self.groups.remove(group);
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn has_any(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    /// Returns the ids of the groups that have offsets, sorted.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &Arc<str>> {
        self.groups.keys()
    }

    /// Returns the records for a commit, and the error code for each partition.
    pub(crate) fn commit_records(
        now_ms: i64,
        limits: &GroupLimits,
        request: &CommitOffsets,
    ) -> (Vec<GroupRecord>, Vec<ErrorCode>) {
        let mut records = Vec::with_capacity(request.offsets.len());
        let mut results = Vec::with_capacity(request.offsets.len());
        let expire_timestamp_ms = request
            .retention_ms
            .map(|retention_ms| now_ms.saturating_add(retention_ms));
        for (key, committed) in &request.offsets {
            if is_too_large(&committed.metadata, limits) {
                results.push(ErrorCode::OFFSET_METADATA_TOO_LARGE);
                continue;
            }
            results.push(ErrorCode::NONE);
            records.push(GroupRecord::Offset {
                group: request.group.clone(),
                topic: key.topic.clone(),
                partition: key.partition,
                value: Some(value(now_ms, expire_timestamp_ms, key.topic_id, committed)),
            });
        }
        (records, results)
    }

    /// Fetches the offsets of `partitions`, or all committed offsets for `None`.
    pub(crate) fn fetch(
        &self,
        topics: &dyn Topics,
        group: &str,
        partitions: Option<&[(String, i32)]>,
    ) -> Vec<FetchedOffset> {
        let Some(asked) = partitions else {
            let mut stored = BTreeSet::new();
            for (topic, partitions) in self.groups.get(group).into_iter().flatten() {
                let undeleted = hidden_id(topic).and_then(|id| topics.by_id(id));
                let name = undeleted.map_or(Cow::Borrowed(&**topic), |topic| topic.name);
                stored.extend(
                    partitions
                        .keys()
                        .map(|partition| (name.clone(), *partition)),
                );
            }
            let all = stored.into_iter().filter_map(|(topic, partition)| {
                let value = self.visible(topics, group, &topic, partition)?;
                Some(FetchedOffset {
                    topic: topic.into_owned(),
                    partition,
                    committed: Some(committed(value)),
                    unstable: false,
                })
            });
            return all.collect();
        };
        let asked = asked.iter().map(|(topic, partition)| {
            let value = self.visible(topics, group, topic, *partition);
            FetchedOffset {
                topic: topic.clone(),
                partition: *partition,
                committed: value.map(committed),
                unstable: false,
            }
        });
        asked.collect()
    }

    fn get(&self, group: &str, topic: &str, partition: i32) -> Option<&OffsetValue> {
        self.groups.get(group)?.get(topic)?.get(&partition)
    }

    /// Returns tombstones for those of `partitions` that have a committed offset.
    pub(crate) fn delete_records(
        &self,
        topics: &dyn Topics,
        group: &str,
        partitions: &[(String, i32)],
    ) -> Vec<GroupRecord> {
        let mut records = Vec::new();
        for (topic, partition) in partitions {
            let reserved = topics.by_name(topic).map(|topic| hidden_name(topic.id));
            for name in [topic].into_iter().chain(&reserved) {
                let value = self.get(group, name, *partition);
                records.extend(value.map(|_| tombstone(group, name, *partition)));
            }
        }
        records
    }

    /// Returns tombstones for all offsets of the group.
    pub(crate) fn delete_group_records(&self, group: &str) -> Vec<GroupRecord> {
        self.records(group, |_, _| true)
    }

    /// Returns tombstones for the offsets of these topics in all groups. Offsets of recreated
    /// topics with the same names are kept.
    pub(crate) fn topics_deleted_records(&self, topics: &[(String, TopicId)]) -> Vec<GroupRecord> {
        let mut gone = BTreeMap::<&str, Vec<TopicId>>::new();
        for (name, id) in topics {
            gone.entry(name).or_default().push(*id);
        }
        let is_gone = |topic: &str, value: &OffsetValue| {
            let ids = gone.get(topic);
            ids.is_some_and(|ids| ids.iter().any(|id| value.is_of(*id)))
        };
        self.groups
            .keys()
            .flat_map(|group| self.records(group, is_gone))
            .collect()
    }

    /// Returns tombstones for the group's expired offsets.
    pub(crate) fn expired_records(
        &self,
        group: &str,
        now_ms: i64,
        retention_ms: i64,
        basis: ExpiryBasis<'_>,
    ) -> Vec<GroupRecord> {
        if basis == ExpiryBasis::Never {
            return Vec::new();
        }
        self.records(group, |topic, value| {
            if let ExpiryBasis::CommitTimeExcept(topics) = basis
                && topics.contains(topic)
            {
                return false;
            }
            let expires_ms = value.expire_timestamp_ms.unwrap_or_else(|| {
                let since_ms = match basis {
                    ExpiryBasis::Since(since_ms) => since_ms.max(value.commit_timestamp_ms),
                    _ => value.commit_timestamp_ms,
                };
                since_ms.saturating_add(retention_ms)
            });
            expires_ms <= now_ms
        })
    }

    fn records(
        &self,
        group: &str,
        wanted: impl Fn(&str, &OffsetValue) -> bool,
    ) -> Vec<GroupRecord> {
        let mut records = Vec::new();
        for (topic, partitions) in self.groups.get(group).into_iter().flatten() {
            for (partition, value) in partitions {
                if wanted(topic, value) {
                    records.push(tombstone(group, topic, *partition));
                }
            }
        }
        records
    }

    pub(crate) fn snapshot(&self) -> Vec<GroupRecord> {
        let mut records = Vec::with_capacity(self.count);
        for (group, topics) in &self.groups {
            for (topic, partitions) in topics {
                for (partition, value) in partitions {
                    records.push(GroupRecord::Offset {
                        group: group.to_string(),
                        topic: topic.to_string(),
                        partition: *partition,
                        value: Some(value.clone()),
                    });
                }
            }
        }
        records
    }
}

impl OffsetValue {
    /// Returns true if the offset was committed for this topic id, or if its record has no topic
    /// id.
    pub fn is_of(&self, id: TopicId) -> bool {
        self.topic_id == TopicId::ZERO || self.topic_id == id
    }
}

/// Checks the metadata length. Kafka's limit counts UTF-16 code units, although its key says bytes.
/// The record's limit counts bytes.
fn is_too_large(metadata: &str, limits: &GroupLimits) -> bool {
    let max = limits.offset_metadata_max_bytes;
    metadata.len() > METADATA_MAX_BYTES
        || (metadata.len() > max && metadata.encode_utf16().count() > max)
}

/// Builds the record value. An offset with an explicit expiry time has no leader epoch or topic id:
/// that record version cannot store them, and the clients that set a retention time do not send
/// them.
fn value(
    now_ms: i64,
    expire_timestamp_ms: Option<i64>,
    topic_id: TopicId,
    committed: &CommittedOffset,
) -> OffsetValue {
    let plain = expire_timestamp_ms.is_none();
    OffsetValue {
        offset: committed.offset,
        leader_epoch: if plain {
            committed.leader_epoch
        } else {
            LeaderEpoch::NONE
        },
        metadata: committed.metadata.clone(),
        commit_timestamp_ms: now_ms,
        expire_timestamp_ms,
        topic_id: if plain { topic_id } else { TopicId::ZERO },
    }
}

fn shared(topics: &mut HashSet<Arc<str>>, name: &str) -> Arc<str> {
    if let Some(known) = topics.get(name) {
        return Arc::clone(known);
    }
    let name: Arc<str> = Arc::from(name);
    topics.insert(Arc::clone(&name));
    name
}

fn committed(value: &OffsetValue) -> CommittedOffset {
    CommittedOffset {
        offset: value.offset,
        leader_epoch: value.leader_epoch,
        metadata: value.metadata.clone(),
    }
}

pub(crate) fn tombstone(group: &str, topic: &str, partition: i32) -> GroupRecord {
    GroupRecord::Offset {
        group: group.to_owned(),
        topic: topic.to_owned(),
        partition,
        value: None,
    }
}
