//! The members of a share group (KIP-932) and their assignments.
//!
//! The epochs are those of a consumer group, but several members may have the same partition, so a
//! member takes its target assignment at once. Only partitions that have a state at the share
//! coordinator are assigned (`states.rs`). A share group has no committed offsets and never
//! expires.
//!
//! The durable state changes only through [`ShareGroup::apply`]: commands only generate records.
//! The records that members fetch are handled by the partition leaders (`share_partition.rs`).

mod assignor;
mod heartbeat;
mod states;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::command::{
    DescribedShareGroup, DescribedShareMember, GroupType, ListedGroup, TopicPartitions,
};
use crate::consumer::{FIRST_EPOCH, by_topic};
use crate::records::{
    GroupEpochValue, GroupRecord, ShareCurrentValue, ShareGroupRecord, ShareMemberValue,
    StatePartitions, TargetEpochValue,
};
use crate::timers::{SessionTimer, Timers};
use crate::topics::Topics;

pub(crate) use heartbeat::{LEAVE_EPOCH, check_heartbeat};
pub(crate) use states::Changes;

const FIRST_GROUP_EPOCH: GroupEpochValue = GroupEpochValue {
    epoch: FIRST_EPOCH,
    metadata_hash: 0,
};
const FIRST_TARGET_EPOCH: TargetEpochValue = TargetEpochValue {
    epoch: FIRST_EPOCH,
    timestamp_ms: 0,
};

#[derive(Debug)]
pub(crate) struct ShareGroup {
    pub(crate) id: Arc<str>,
    epoch: GroupEpochValue,
    target_epoch: TargetEpochValue,
    members: BTreeMap<String, Member>,
    /// The target assignment by member id.
    targets: BTreeMap<String, Vec<TopicPartitions>>,
    pub(crate) states: StatePartitions,
    pub(crate) changes: Changes,
    /// The metadata version for which the group epoch was last found to be up to date. `None` after
    /// a change of the subscriptions or the states.
    seen_topics: Option<u64>,
}

#[derive(Debug, Default)]
struct Member {
    metadata: ShareMemberValue,
    /// The epoch is 0 until the member's join has been answered.
    current: ShareCurrentValue,
    session: SessionTimer,
}

impl ShareGroup {
    pub(crate) fn new(id: Arc<str>) -> ShareGroup {
        ShareGroup {
            id,
            epoch: FIRST_GROUP_EPOCH,
            target_epoch: FIRST_TARGET_EPOCH,
            members: BTreeMap::new(),
            targets: BTreeMap::new(),
            states: StatePartitions::default(),
            changes: Changes::default(),
            seen_topics: None,
        }
    }

    /// Applies one log record. Compaction may leave only the last record of each key, so no record
    /// assumes that another came before it. The coordinator handles the deletion of the group.
    pub(crate) fn apply(&mut self, record: &ShareGroupRecord) {
        match record.clone() {
            ShareGroupRecord::Member { member_id, value } => {
                self.seen_topics = None;
                match value {
                    Some(value) => self.members.entry(member_id).or_default().metadata = value,
                    None => drop(self.members.remove(&member_id)),
                }
            }
            ShareGroupRecord::GroupEpoch(value) => self.epoch = value.unwrap_or(FIRST_GROUP_EPOCH),
            ShareGroupRecord::TargetEpoch(value) => {
                self.target_epoch = value.unwrap_or(FIRST_TARGET_EPOCH);
            }
            ShareGroupRecord::Target { member_id, value } => match value {
                Some(value) => drop(self.targets.insert(member_id, value)),
                None => drop(self.targets.remove(&member_id)),
            },
            ShareGroupRecord::Current { member_id, value } => {
                if value.is_some() || self.has_member(&member_id) {
                    self.members.entry(member_id).or_default().current = value.unwrap_or_default();
                }
            }
            ShareGroupRecord::States(value) => {
                self.seen_topics = None;
                self.states = value.unwrap_or_default();
            }
        }
    }

    /// Returns the records that recreate this group when replayed.
    pub(crate) fn snapshot(&self) -> Vec<GroupRecord> {
        let mut records = vec![
            ShareGroupRecord::GroupEpoch(Some(self.epoch.clone())),
            ShareGroupRecord::TargetEpoch(Some(self.target_epoch.clone())),
            ShareGroupRecord::States(Some(self.states.clone())),
        ];
        for (member_id, member) in &self.members {
            records.push(ShareGroupRecord::Member {
                member_id: member_id.clone(),
                value: Some(member.metadata.clone()),
            });
            records.push(ShareGroupRecord::Current {
                member_id: member_id.clone(),
                value: Some(member.current.clone()),
            });
        }
        for (member_id, target) in &self.targets {
            records.push(ShareGroupRecord::Target {
                member_id: member_id.clone(),
                value: Some(target.clone()),
            });
        }
        self.named(records)
    }

    /// Wraps `records` as records of this group by adding the group id.
    pub(crate) fn named(&self, records: Vec<ShareGroupRecord>) -> Vec<GroupRecord> {
        let named = records.into_iter().map(|record| GroupRecord::Share {
            group: self.id.to_string(),
            record,
        });
        named.collect()
    }

    /// Returns the record that creates a group without members.
    pub(crate) fn creation_record() -> ShareGroupRecord {
        ShareGroupRecord::GroupEpoch(Some(FIRST_GROUP_EPOCH))
    }

    /// Returns the tombstones for a group without members, in an order that Kafka can replay.
    pub(crate) fn tombstone_records(&self) -> Vec<GroupRecord> {
        let targets = self
            .targets
            .keys()
            .map(|member_id| ShareGroupRecord::Target {
                member_id: member_id.clone(),
                value: None,
            });
        let rest = [
            ShareGroupRecord::TargetEpoch(None),
            ShareGroupRecord::States(None),
            ShareGroupRecord::GroupEpoch(None),
        ];
        self.named(targets.chain(rest).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(crate) fn has_member(&self, member_id: &str) -> bool {
        self.members.contains_key(member_id)
    }

    /// Extends the member's session until `until_ms`.
    pub(crate) fn renew_session(&mut self, timers: &mut Timers, member_id: &str, until_ms: i64) {
        if let Some(member) = self.members.get_mut(member_id) {
            member.session.renew(timers, &self.id, member_id, until_ms);
        }
    }

    /// Starts a session for every member of a group that was just loaded.
    pub(crate) fn start_sessions(&mut self, timers: &mut Timers, until_ms: i64) {
        for (member_id, member) in &mut self.members {
            if !member.session.is_armed() {
                member.session.renew(timers, &self.id, member_id, until_ms);
            }
        }
    }

    /// Handles the member's session timer, which was set for `at_ms`.
    pub(crate) fn has_expired(
        &mut self,
        timers: &mut Timers,
        member_id: &str,
        at_ms: i64,
        now_ms: i64,
    ) -> bool {
        let session = self.members.get_mut(member_id).map(|it| &mut it.session);
        session.is_some_and(|it| it.has_expired(timers, &self.id, member_id, at_ms, now_ms))
    }

    fn state(&self) -> &'static str {
        if self.is_empty() { "Empty" } else { "Stable" }
    }

    pub(crate) fn listed(&self) -> ListedGroup {
        ListedGroup {
            group: self.id.to_string(),
            protocol_type: GroupType::Share.name().to_owned(),
            state: self.state(),
            group_type: GroupType::Share.name(),
        }
    }

    pub(crate) fn described(&self, topics: &dyn Topics) -> DescribedShareGroup {
        let members = self
            .members
            .iter()
            .map(|(id, member)| DescribedShareMember {
                member_id: id.clone(),
                rack_id: member.metadata.rack_id.clone(),
                member_epoch: member.current.epoch,
                client: member.metadata.client.clone(),
                subscribed_topic_names: member.metadata.subscribed_topic_names.clone(),
                assignment: by_topic(topics, assignor::partitions(&member.current.assigned)),
            });
        DescribedShareGroup {
            state: self.state(),
            group_epoch: self.epoch.epoch,
            assignment_epoch: self.target_epoch.epoch,
            assignor: assignor::NAME,
            members: members.collect(),
        }
    }

    /// Asserts the group's invariants. Tests call it after every command.
    pub(crate) fn check_invariants(&self) {
        assert!(self.target_epoch.epoch <= self.epoch.epoch, "{self:?}");
        for member in self.members.values() {
            assert!(member.current.epoch <= self.target_epoch.epoch, "{self:?}");
        }
        for member_id in self.targets.keys() {
            assert!(self.has_member(member_id), "{member_id} has only a target");
        }
        for id in self.states.deleting.keys() {
            assert!(!self.states.initialized.contains_key(id), "{self:?}");
        }
    }
}
