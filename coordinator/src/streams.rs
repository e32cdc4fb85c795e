//! A streams group (KIP-1071): a Kafka Streams application whose tasks the coordinator assigns.
//!
//! The group, target and member epochs work as in a consumer group (`consumer.rs`), with tasks in
//! place of partitions. The tasks follow from the topology, which the first member sends, and from
//! the partition counts of its topics (`streams/layout.rs`).
//!
//! The durable state changes only through [`StreamsGroup::apply`]: commands only generate records.
//! The group keeps no index, so its state does not depend on the order of records with different
//! keys. As in Kafka, shutdown requests, task offsets and the endpoint epoch are in memory only.

mod assignor;
mod commit;
mod describe;
mod heartbeat;
mod layout;
mod member;
mod reconcile;
mod status;
mod target;
mod validate;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use crate::command::{Tasks, Topology};
use crate::consumer::FIRST_EPOCH;
use crate::records::{GroupRecord, StreamsEpochValue, StreamsRecord, TargetEpochValue};
use layout::Layout;
use member::Member;

pub(crate) use heartbeat::Heartbeat;
pub(crate) use validate::check_heartbeat;

/// The value of `validated_topology_epoch` while no task can be assigned.
const NOT_VALIDATED: i32 = -1;

#[derive(Debug)]
pub(crate) struct StreamsGroup {
    pub(crate) id: Arc<str>,
    epoch: StreamsEpochValue,
    topology: Option<Topology>,
    target_epoch: TargetEpochValue,
    members: BTreeMap<String, Member>,
    /// The target assignment by member id. A member's entry is removed when the member leaves.
    targets: BTreeMap<String, Tasks>,
    /// The topology's layout, and the metadata version for which it was computed.
    layout: Option<(u64, Arc<Layout>)>,
    /// The time in which a group that was empty waits for more members.
    initial_delay_ms: Range<i64>,
    /// The member that asked the application to shut down. It is reset when the group is empty.
    shutdown_by: Option<String>,
    /// Increases whenever an endpoint or the tasks behind it change.
    endpoint_epoch: i32,
}

impl StreamsGroup {
    pub(crate) fn new(id: Arc<str>) -> StreamsGroup {
        StreamsGroup {
            id,
            epoch: StreamsEpochValue {
                epoch: FIRST_EPOCH,
                validated_topology_epoch: NOT_VALIDATED,
                ..StreamsEpochValue::default()
            },
            topology: None,
            target_epoch: TargetEpochValue {
                epoch: FIRST_EPOCH,
                timestamp_ms: 0,
            },
            members: BTreeMap::new(),
            targets: BTreeMap::new(),
            layout: None,
            initial_delay_ms: 0..0,
            shutdown_by: None,
            endpoint_epoch: 0,
        }
    }

    /// Applies one log record. Compaction may leave only the last record of each key, so no record
    /// assumes that another came before it. The coordinator handles the deletion of the group.
    pub(crate) fn apply(&mut self, record: &StreamsRecord) {
        match record {
            StreamsRecord::GroupEpoch(Some(value)) => self.epoch = value.clone(),
            StreamsRecord::TargetEpoch(Some(value)) => self.target_epoch = value.clone(),
            StreamsRecord::GroupEpoch(None) | StreamsRecord::TargetEpoch(None) => {}
            StreamsRecord::Topology(value) => {
                self.topology.clone_from(value);
                self.layout = None;
            }
            StreamsRecord::Member { member_id, value } => match value {
                Some(value) => self.member_mut(member_id).metadata = (**value).clone(),
                None => self.forget(member_id),
            },
            StreamsRecord::Target { member_id, value } => {
                match value {
                    Some(value) => self.targets.insert(member_id.clone(), value.clone()),
                    None => self.targets.remove(member_id),
                };
            }
            StreamsRecord::Current { member_id, value } => {
                if value.is_some() || self.members.contains_key(member_id) {
                    let current = value.as_deref().cloned().unwrap_or_default();
                    self.member_mut(member_id).current = current;
                }
            }
        }
    }

    fn member_mut(&mut self, member_id: &str) -> &mut Member {
        self.members.entry(member_id.to_owned()).or_default()
    }

    fn forget(&mut self, member_id: &str) {
        let member = self.members.remove(member_id);
        if member.is_some_and(|member| member.metadata.endpoint.is_some()) {
            self.endpoints_changed();
        }
        if self.members.is_empty() {
            self.shutdown_by = None;
        }
    }

    /// Returns the records that recreate this group when replayed.
    pub(crate) fn snapshot(&self) -> Vec<GroupRecord> {
        let mut records = vec![
            StreamsRecord::GroupEpoch(Some(self.epoch.clone())),
            StreamsRecord::Topology(self.topology.clone()),
            StreamsRecord::TargetEpoch(Some(self.target_epoch.clone())),
        ];
        for (id, member) in &self.members {
            records.extend([member.record(id), member.current_record(id)]);
        }
        let targets = self.targets.iter();
        records.extend(targets.map(|(id, target)| member::target_record(id, target)));
        self.named(records)
    }

    /// Wraps `records` as records of this group by adding the group id.
    pub(crate) fn named(&self, records: Vec<StreamsRecord>) -> Vec<GroupRecord> {
        let named = records.into_iter().map(|record| GroupRecord::Streams {
            group: self.id.to_string(),
            record,
        });
        named.collect()
    }

    /// Returns the tombstones for a group without members, in an order that Kafka can replay.
    pub(crate) fn tombstone_records(&self) -> Vec<GroupRecord> {
        self.named(vec![
            StreamsRecord::TargetEpoch(None),
            StreamsRecord::GroupEpoch(None),
            StreamsRecord::Topology(None),
        ])
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Asserts the group's invariants. Tests call it after every command.
    pub(crate) fn check_invariants(&self) {
        let mut active = BTreeSet::new();
        for (id, member) in &self.members {
            let current = &member.current;
            let tasks = current.assigned.active.iter();
            for task in tasks.chain(current.revoking.active.iter()) {
                assert!(active.insert(task), "{task:?} is active on two members");
                assert!(current.assigned_at(task).is_some(), "{task:?} has no epoch");
            }
            assert!(
                current.epoch <= self.target_epoch.epoch,
                "member {id} is ahead of its group"
            );
            assert!(member.session.is_armed(), "{id} has no session timer");
        }
        assert!(self.target_epoch.epoch <= self.epoch.epoch);
        assert!(self.targets.keys().all(|id| self.members.contains_key(id)));
    }
}
