//! The records of a consumer group: the group epoch, three records per member (metadata, target
//! assignment and current assignment), and the topics that each regular expression matches.

use bytes::Bytes;
use ottla_protocol::types::TopicId;

use crate::command::TopicPartitions;

/// One record; a value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConsumerRecord {
    /// The group epoch (Kafka's ConsumerGroupMetadata).
    GroupEpoch(Option<GroupEpochValue>),
    /// ConsumerGroupPartitionMetadata, which Kafka wrote before 4.1. Ottla only deletes this
    /// record, and does not decode its value.
    PartitionMetadata(Option<Bytes>),
    /// A member's subscription and client details (ConsumerGroupMemberMetadata).
    Member {
        member_id: String,
        value: Option<ConsumerMemberValue>,
    },
    /// The epoch of the target assignment (ConsumerGroupTargetAssignmentMetadata).
    TargetEpoch(Option<TargetEpochValue>),
    /// A member's target assignment (ConsumerGroupTargetAssignmentMember).
    Target {
        member_id: String,
        value: Option<Vec<TopicPartitions>>,
    },
    /// A member's current assignment (ConsumerGroupCurrentMemberAssignment).
    Current {
        member_id: String,
        value: Option<CurrentValue>,
    },
    /// The topics that a regular expression matches (ConsumerGroupRegularExpression).
    Regex {
        regex: String,
        value: Option<RegexValue>,
    },
}

impl ConsumerRecord {
    pub(crate) fn group_epoch(epoch: i32, metadata_hash: i64) -> ConsumerRecord {
        ConsumerRecord::GroupEpoch(Some(GroupEpochValue {
            epoch,
            metadata_hash,
        }))
    }

    pub(crate) fn target_epoch(epoch: i32, timestamp_ms: i64) -> ConsumerRecord {
        ConsumerRecord::TargetEpoch(Some(TargetEpochValue {
            epoch,
            timestamp_ms,
        }))
    }

    pub fn is_tombstone(&self) -> bool {
        match self {
            ConsumerRecord::GroupEpoch(value) => value.is_none(),
            ConsumerRecord::PartitionMetadata(value) => value.is_none(),
            ConsumerRecord::Member { value, .. } => value.is_none(),
            ConsumerRecord::TargetEpoch(value) => value.is_none(),
            ConsumerRecord::Target { value, .. } => value.is_none(),
            ConsumerRecord::Current { value, .. } => value.is_none(),
            ConsumerRecord::Regex { value, .. } => value.is_none(),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupEpochValue {
    pub epoch: i32,
    /// The hash of the subscribed topics' metadata, or 0 if there are none.
    pub metadata_hash: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetEpochValue {
    pub epoch: i32,
    /// When the target assignment was computed, or 0 if unknown.
    pub timestamp_ms: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerMemberValue {
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub subscribed_topic_names: Vec<String>,
    pub subscribed_topic_regex: Option<String>,
    pub rebalance_timeout_ms: i32,
    pub server_assignor: Option<String>,
    /// Set if the member uses the classic protocol.
    pub classic: Option<ClassicValue>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClassicValue {
    pub session_timeout_ms: i32,
    /// The supported protocols, in the member's order of preference.
    pub protocols: Vec<(String, Bytes)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CurrentValue {
    pub epoch: i32,
    pub previous_epoch: i32,
    pub state: i8,
    pub assigned: Vec<OwnedTopic>,
    /// The partitions that the member must still revoke.
    pub pending_revocation: Vec<OwnedTopic>,
}

/// Partitions of a topic, with the epochs at which they were assigned to the member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnedTopic {
    pub topic_id: TopicId,
    pub partitions: Vec<i32>,
    /// One epoch per partition. Empty in records written by Kafka before 4.2.
    pub epochs: Vec<i32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegexValue {
    /// The names of the topics that the regular expression matches, sorted.
    pub topics: Vec<String>,
    /// The metadata version against which the expression was resolved.
    pub version: i64,
    pub timestamp_ms: i64,
}
