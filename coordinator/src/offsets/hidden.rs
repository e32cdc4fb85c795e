//! The offsets of hidden topics, which were deleted and can still be undeleted. They are stored
//! under the topic's reserved name, so that commits for a new topic do not overwrite them.
//!
//! A coordinator that changes at that moment can miss a deletion or an undeletion. Reads therefore
//! go by the topic id, and look under both names, and a commit first moves an offset that it
//! would overwrite.

use ottla_protocol::topic_name::{hidden_id, hidden_name};
use ottla_protocol::types::TopicId;

use super::{Offsets, tombstone};
use crate::records::{GroupRecord, OffsetValue};
use crate::topics::Topics;

impl Offsets {
    /// Returns the records that move the offsets of the topic `id` from one name to another.
    pub(crate) fn renamed_records(
        &self,
        id: TopicId,
        from: &str,
        to: &str,
        now_ms: i64,
    ) -> Vec<GroupRecord> {
        let is_undelete = hidden_id(from).is_some();
        let mut records = Vec::new();
        for (group, topics) in &self.groups {
            let partitions = topics.get(from).into_iter().flatten();
            for (partition, value) in partitions.filter(|(_, value)| value.is_of(id)) {
                // An offset that is already there was committed by a transaction that ended later.
                let newer = self.get(group, to, *partition);
                if !(is_undelete && newer.is_some_and(|newer| newer.topic_id == id)) {
                    records.push(GroupRecord::Offset {
                        group: group.to_string(),
                        topic: to.to_owned(),
                        partition: *partition,
                        // No subscription protects the offset now, so its retention starts again.
                        value: Some(OffsetValue {
                            commit_timestamp_ms: now_ms,
                            ..value.clone()
                        }),
                    });
                }
                records.push(tombstone(group, from, *partition));
            }
        }
        records
    }

    /// Returns the records that save those offsets of hidden topics which `commits` would
    /// overwrite, because they are still stored under the name that a new topic has now.
    pub(crate) fn displaced_records(
        &self,
        commits: &[GroupRecord],
        is_hidden: impl Fn(TopicId) -> bool,
    ) -> Vec<GroupRecord> {
        let displaced = commits.iter().filter_map(|record| {
            let GroupRecord::Offset {
                group,
                topic,
                partition,
                value: Some(new),
            } = record
            else {
                return None;
            };
            let old = self.get(group, topic, *partition)?;
            (old.topic_id != new.topic_id && is_hidden(old.topic_id)).then(|| GroupRecord::Offset {
                group: group.clone(),
                topic: hidden_name(old.topic_id),
                partition: *partition,
                value: Some(OffsetValue {
                    commit_timestamp_ms: new.commit_timestamp_ms,
                    ..old.clone()
                }),
            })
        });
        displaced.collect()
    }

    /// Returns the offset that clients see for a partition. An offset that was committed for an
    /// earlier topic of the same name is ignored.
    pub(super) fn visible(
        &self,
        topics: &dyn Topics,
        group: &str,
        name: &str,
        partition: i32,
    ) -> Option<&OffsetValue> {
        let stored = self.get(group, name, partition);
        let Some(topic) = topics.by_name(name) else {
            let is_hidden = |value: &OffsetValue| topics.is_hidden(value.topic_id);
            return stored.filter(|value| hidden_id(name).is_none() && !is_hidden(value));
        };
        let not_moved_back = || self.get(group, &hidden_name(topic.id), partition);
        stored
            .filter(|value| value.is_of(topic.id))
            .or_else(not_moved_back)
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::types::{LeaderEpoch, Offset};
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_commit_for_a_new_topic_saves_the_offset_of_the_hidden_one_whose_deletion_was_missed() {
        let [old, new] = [1, 2].map(|number| TopicId(Uuid::from_u128(number)));
        let value = |topic_id, offset| OffsetValue {
            offset: Offset(offset),
            leader_epoch: LeaderEpoch::NONE,
            metadata: String::new(),
            commit_timestamp_ms: 0,
            expire_timestamp_ms: None,
            topic_id,
        };
        let record = |topic: &str, value| GroupRecord::Offset {
            group: "g".to_owned(),
            topic: topic.to_owned(),
            partition: 0,
            value: Some(value),
        };
        let mut offsets = Offsets::default();
        offsets.apply("g", "t", 0, Some(&value(old, 1)));
        let commits = [record("t", value(new, 4))];
        let saved = offsets.displaced_records(&commits, |id| id == old);
        assert_eq!(saved, [record(&hidden_name(old), value(old, 1))]);
        assert_eq!(offsets.displaced_records(&commits, |_| false), []);
    }
}
