//! A consumer group (KIP-848): a group whose partitions are assigned by the coordinator.
//!
//! Three epochs drive it. The group epoch increases whenever the members, their subscriptions or
//! the subscribed topics change. The target epoch is the group epoch for which the target
//! assignment was computed. A member epoch is the last epoch that the member has reached. A member
//! reaches the target epoch by revoking the partitions that are not in its target (`reconcile.rs`),
//! so a partition never has two owners.
//!
//! The durable state is defined by the log records and changes only through
//! [`ConsumerGroup::apply`]: commands only generate records. Timers and the last seen metadata
//! version are kept in memory only.
//!
//! There is one file per command or concern. This file has the fields and applies records to them.
//! Offsets and classic groups (`group/`) are handled elsewhere.

pub(crate) mod assignment;
mod assignor;
mod classic;
mod commit;
mod describe;
mod embedded;
mod fence;
mod heartbeat;
mod index;
mod join;
mod member;
mod metadata;
mod migrate;
mod re2;
mod reconcile;
mod regex;
mod subscribe;
mod target;
mod validate;
mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::types::TopicId;

use crate::context::{CommandContext, GroupConfig, GroupLimits};
use crate::records::{ConsumerRecord, GroupEpochValue, GroupRecord, RegexValue, TargetEpochValue};
use crate::topics::Topics;
use assignment::{Target, target_of, target_record};
use index::Index;
use member::Member;
use watch::Watch;

pub(crate) use describe::by_topic;
pub(crate) use member::STATIC_LEAVE_EPOCH;
pub(crate) use metadata::TopicHashes;
pub(crate) use target::assignment_delay_ms;
pub(crate) use validate::check_heartbeat;

/// The initial group epoch and target epoch. At this epoch no member has an assignment.
pub(crate) const FIRST_EPOCH: i32 = 1;

/// The part of the [`CommandContext`] that is needed to plan a heartbeat.
pub(crate) struct GroupContext<'a> {
    pub(crate) now_ms: i64,
    pub(crate) limits: &'a GroupLimits,
    pub(crate) config: GroupConfig,
    pub(crate) topics: &'a dyn Topics,
    pub(crate) hashes: &'a mut TopicHashes,
}

impl<'a> GroupContext<'a> {
    pub(crate) fn of<'t: 'a>(
        context: &CommandContext<'t>,
        group: &str,
        hashes: &'a mut TopicHashes,
    ) -> GroupContext<'a> {
        GroupContext {
            now_ms: context.now_ms,
            limits: context.limits,
            config: (context.configs)(group),
            topics: context.topics,
            hashes,
        }
    }

    /// Hashes the inputs of a consumer group's assignment that do not come from its members: the
    /// topics `names` and the broker's assignors. With the default assignors it is Kafka's hash.
    fn assignment_hash<'n>(&mut self, names: impl Iterator<Item = &'n str>) -> i64 {
        self.hashes.of_group(self.topics, names)
            ^ assignor::Assignor::fingerprint(&self.limits.consumer)
    }

    pub(crate) fn session_timeout_ms(&self) -> i32 {
        let configured = self.config.consumer.session_timeout_ms;
        configured.unwrap_or(self.limits.consumer.session_timeout_ms)
    }

    fn heartbeat_interval_ms(&self) -> i32 {
        let configured = self.config.consumer.heartbeat_interval_ms;
        configured.unwrap_or(self.limits.consumer.heartbeat_interval_ms)
    }

    fn assignment_interval_ms(&self) -> i32 {
        let configured = self.config.consumer.assignment_interval_ms;
        configured.unwrap_or(self.limits.consumer.assignment_interval_ms)
    }
}

#[derive(Debug, Default)]
pub(crate) struct ConsumerGroup {
    pub(crate) id: Arc<str>,
    epoch: i32,
    /// The hash of the subscribed topics' metadata at this epoch.
    metadata_hash: i64,
    target_epoch: i32,
    /// When the target assignment was computed, or 0 if unknown.
    target_timestamp_ms: i64,
    members: BTreeMap<Arc<str>, Member>,
    /// The target assignment by member id. A member's entry is removed when the member leaves.
    targets: BTreeMap<String, Target>,
    resolved: BTreeMap<String, RegexValue>,
    /// The ConsumerGroupPartitionMetadata record that Kafka wrote before 4.1, if any. It is deleted
    /// when the metadata hash is next checked.
    partition_metadata: Option<Bytes>,
    index: Index,
    watches: BTreeMap<Arc<str>, Watch>,
    /// The metadata version for which `metadata_hash` was last verified. `None` if it has not been
    /// verified yet.
    seen_topics: Option<u64>,
    /// When the regular expressions were last resolved, and against which metadata version. `None`
    /// if this coordinator has not resolved them yet.
    refreshed: Option<(i64, u64)>,
}

impl ConsumerGroup {
    pub(crate) fn new(id: Arc<str>) -> ConsumerGroup {
        ConsumerGroup {
            id,
            epoch: FIRST_EPOCH,
            target_epoch: FIRST_EPOCH,
            ..ConsumerGroup::default()
        }
    }

    /// Applies one log record. Compaction may leave only the last record of each key, so no record
    /// assumes that another came before it. The coordinator handles the deletion of the group.
    pub(crate) fn apply(&mut self, record: &ConsumerRecord) {
        match record {
            ConsumerRecord::GroupEpoch(value) => {
                let value = value.clone().unwrap_or(GroupEpochValue {
                    epoch: FIRST_EPOCH,
                    metadata_hash: 0,
                });
                self.epoch = value.epoch;
                self.metadata_hash = value.metadata_hash;
            }
            ConsumerRecord::PartitionMetadata(value) => self.partition_metadata.clone_from(value),
            ConsumerRecord::Member { member_id, value } => match value {
                Some(value) => self.change(member_id, |member| member.update(value)),
                None => self.forget(member_id),
            },
            ConsumerRecord::TargetEpoch(value) => {
                let value = value.clone().unwrap_or(TargetEpochValue {
                    epoch: -1,
                    timestamp_ms: 0,
                });
                self.target_epoch = value.epoch;
                self.target_timestamp_ms = value.timestamp_ms;
            }
            ConsumerRecord::Target { member_id, value } => match value {
                Some(value) => {
                    self.targets.insert(member_id.clone(), target_of(value));
                }
                None => {
                    self.targets.remove(member_id);
                }
            },
            ConsumerRecord::Current { member_id, value } => match value {
                Some(value) => self.change(member_id, |member| member.update_current(value)),
                None if self.has_member(member_id) => self.change(member_id, Member::clear_current),
                None => {}
            },
            ConsumerRecord::Regex { regex, value } => self.apply_regex(regex, value.as_ref()),
        }
    }

    fn change(&mut self, member_id: &str, change: impl FnOnce(&mut Member)) {
        let old = self.members.remove(member_id);
        let mut new = old.clone().unwrap_or_else(|| Member::new(member_id));
        change(&mut new);
        self.index.replace(old.as_ref(), Some(&new));
        self.members.insert(Arc::clone(&new.id), new);
    }

    fn rebuild_index(&mut self) {
        let mut index = Index::default();
        for member in self.members.values() {
            index.replace(None, Some(member));
        }
        for value in self.resolved.values() {
            index.replace_matches(&[], &value.topics);
        }
        self.index = index;
    }

    fn forget(&mut self, member_id: &str) {
        if let Some(old) = self.members.remove(member_id) {
            self.index.replace(Some(&old), None);
        }
        self.watches.remove(member_id);
    }

    fn apply_regex(&mut self, regex: &str, value: Option<&RegexValue>) {
        let old = match value {
            Some(value) => self.resolved.insert(regex.to_owned(), value.clone()),
            None => self.resolved.remove(regex),
        };
        let old = old.map(|old| old.topics).unwrap_or_default();
        let new = value.map_or(&[][..], |value| &value.topics);
        self.index.replace_matches(&old, new);
    }

    /// Returns the records that recreate this group when replayed.
    pub(crate) fn snapshot(&self) -> Vec<GroupRecord> {
        let mut records: Vec<ConsumerRecord> = self.members.values().map(Member::record).collect();
        records.push(ConsumerRecord::group_epoch(self.epoch, self.metadata_hash));
        if let Some(value) = &self.partition_metadata {
            records.push(ConsumerRecord::PartitionMetadata(Some(value.clone())));
        }
        let targets = self.targets.iter();
        records.extend(targets.map(|(member_id, target)| target_record(member_id, target)));
        records.push(ConsumerRecord::target_epoch(
            self.target_epoch,
            self.target_timestamp_ms,
        ));
        records.extend(self.members.values().map(Member::current_record));
        let regexes = self
            .resolved
            .iter()
            .map(|(regex, value)| ConsumerRecord::Regex {
                regex: regex.clone(),
                value: Some(value.clone()),
            });
        records.extend(regexes);
        self.named(records)
    }

    /// Wraps `records` as records of this group by adding the group id.
    pub(crate) fn named(&self, records: Vec<ConsumerRecord>) -> Vec<GroupRecord> {
        let named = records.into_iter().map(|record| GroupRecord::Consumer {
            group: self.id.to_string(),
            record,
        });
        named.collect()
    }

    /// Returns tombstones for the whole group, in an order that Kafka can replay.
    pub(crate) fn tombstone_records(&self) -> Vec<ConsumerRecord> {
        let ids = || self.members.keys().map(ToString::to_string);
        let mut records = Vec::new();
        records.extend(ids().map(|member_id| ConsumerRecord::Current {
            member_id,
            value: None,
        }));
        records.extend(self.targets.keys().map(|member_id| ConsumerRecord::Target {
            member_id: member_id.clone(),
            value: None,
        }));
        records.push(ConsumerRecord::TargetEpoch(None));
        records.extend(ids().map(|member_id| ConsumerRecord::Member {
            member_id,
            value: None,
        }));
        records.extend(self.resolved.keys().map(|regex| ConsumerRecord::Regex {
            regex: regex.clone(),
            value: None,
        }));
        records.push(ConsumerRecord::PartitionMetadata(None));
        records.push(ConsumerRecord::GroupEpoch(None));
        records
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(crate) fn has_member(&self, member_id: &str) -> bool {
        self.members.contains_key(member_id)
    }

    fn static_member(&self, instance_id: &str) -> Option<&Member> {
        self.members.get(self.index.statics.get(instance_id)?)
    }

    fn owner(&self, topic_id: TopicId, partition: i32) -> Option<&Arc<str>> {
        self.index.owners.get(&(topic_id, partition))
    }

    /// Returns true if any member subscribes to `topic`.
    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        self.index.topics.contains_key(topic)
    }

    pub(crate) fn subscribed_topics(&self) -> std::collections::BTreeSet<String> {
        self.index.topics.keys().cloned().collect()
    }

    /// Asserts the group's invariants. Tests call it after every command.
    pub(crate) fn check_invariants(&self) {
        let mut expected = Index::default();
        let mut owned = 0;
        for (id, member) in &self.members {
            assert_eq!(id, &member.id);
            expected.replace(None, Some(member));
            owned += assignment::partitions(&member.assigned).count();
            owned += assignment::partitions(&member.revoking).count();
            assert!(
                member.epoch <= self.target_epoch.max(self.epoch),
                "{member:?} is ahead of its group"
            );
            assert!(
                self.watches.get(id).is_some_and(Watch::is_watching),
                "member {id} has no session timer"
            );
        }
        for value in self.resolved.values() {
            expected.replace_matches(&[], &value.topics);
        }
        assert_eq!(self.index, expected);
        assert_eq!(owned, self.index.owners.len(), "a partition has two owners");
        assert!(
            self.target_epoch <= self.epoch,
            "the target epoch is ahead of the group epoch"
        );
        for id in self.watches.keys() {
            assert!(self.has_member(id), "{id} has timers but is not a member");
        }
    }
}
