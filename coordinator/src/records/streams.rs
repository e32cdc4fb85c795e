//! The records of a streams group: the group epoch, the topology, the target epoch, and three
//! records per member (metadata, target assignment and current assignment).

use super::TargetEpochValue;
use crate::command::{ByTask, KeyValues, StreamsMemberMetadata, Tasks, Topology};

/// One record; a value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamsRecord {
    /// Kafka's StreamsGroupMetadata.
    GroupEpoch(Option<StreamsEpochValue>),
    /// StreamsGroupTopology.
    Topology(Option<Topology>),
    /// StreamsGroupMemberMetadata.
    Member {
        member_id: String,
        value: Option<Box<StreamsMemberMetadata>>,
    },
    /// StreamsGroupTargetAssignmentMetadata.
    TargetEpoch(Option<TargetEpochValue>),
    /// StreamsGroupTargetAssignmentMember.
    Target {
        member_id: String,
        value: Option<Tasks>,
    },
    /// StreamsGroupCurrentMemberAssignment.
    Current {
        member_id: String,
        value: Option<Box<CurrentTasks>>,
    },
}

impl StreamsRecord {
    pub fn is_tombstone(&self) -> bool {
        match self {
            StreamsRecord::GroupEpoch(value) => value.is_none(),
            StreamsRecord::Topology(value) => value.is_none(),
            StreamsRecord::Member { value, .. } => value.is_none(),
            StreamsRecord::TargetEpoch(value) => value.is_none(),
            StreamsRecord::Target { value, .. } => value.is_none(),
            StreamsRecord::Current { value, .. } => value.is_none(),
        }
    }
}

/// The group epoch and the inputs of the assignment whose change starts a new epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsEpochValue {
    pub epoch: i32,
    /// The hash of the metadata of the topology's topics.
    pub metadata_hash: i64,
    /// The topology's epoch if all its topics exist with the right partition counts, or else -1.
    pub validated_topology_epoch: i32,
    /// The settings that affect the assignment.
    pub assignment_configs: KeyValues,
}

/// How far a member has come towards its target assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CurrentTasks {
    pub epoch: i32,
    pub previous_epoch: i32,
    pub state: TaskState,
    pub assigned: Tasks,
    /// The tasks that the member must still give up.
    pub revoking: Tasks,
    /// The epoch at which the member received each active task of `assigned` and `revoking`.
    pub assigned_at: ByTask<i32>,
}

/// The numbers are those of the record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TaskState {
    /// The member has its full target assignment for its epoch.
    #[default]
    Stable = 1,
    /// The member must give up tasks before it can move to the next epoch.
    Unrevoked = 2,
    /// Other members still have tasks of this member's target assignment.
    Unreleased = 3,
}

impl CurrentTasks {
    /// Returns the epoch at which the member received an active task that it still has.
    pub(crate) fn assigned_at(&self, (id, partition): (&str, i32)) -> Option<i32> {
        self.assigned_at.get(id)?.get(&partition).copied()
    }
}
