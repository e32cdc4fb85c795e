//! The records of `__consumer_offsets`, in Kafka's key and value formats so that existing tools can
//! read the topic.

use bytes::Bytes;
use ottla_protocol::error::DecodeError;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};

pub use consumer::{
    ClassicValue, ConsumerMemberValue, ConsumerRecord, CurrentValue, GroupEpochValue, OwnedTopic,
    RegexValue, TargetEpochValue,
};
pub use share::{
    NamedPartitions, ShareCurrentValue, ShareGroupRecord, ShareMemberValue, StatePartitions,
};
pub use streams::{CurrentTasks, StreamsEpochValue, StreamsRecord, TaskState};

/// One record of the topic; `None` values are tombstones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupRecord {
    Offset {
        group: String,
        topic: String,
        partition: i32,
        value: Option<OffsetValue>,
    },
    Group {
        group: String,
        value: Option<GroupValue>,
    },
    /// One of the many records that make up a consumer group (KIP-848).
    Consumer {
        group: String,
        record: ConsumerRecord,
    },
    /// One of the records that make up a share group (KIP-932).
    Share {
        group: String,
        record: ShareGroupRecord,
    },
    /// One of the records that make up a streams group (KIP-1071).
    Streams {
        group: String,
        record: StreamsRecord,
    },
}

/// A committed offset (Kafka's OffsetCommitValue).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetValue {
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub metadata: String,
    pub commit_timestamp_ms: i64,
    /// When the offset expires, or `None` if the broker's retention time applies.
    pub expire_timestamp_ms: Option<i64>,
    /// `TopicId::ZERO` when unknown (versions before 4 of the record).
    pub topic_id: TopicId,
}

/// GroupMetadataValue: a classic group's generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupValue {
    pub protocol_type: String,
    pub generation: i32,
    pub protocol: Option<String>,
    pub leader: Option<String>,
    /// When the group last changed its state, or -1 if unknown.
    pub current_state_timestamp_ms: i64,
    pub members: Vec<MemberValue>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberValue {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub rebalance_timeout_ms: i32,
    pub session_timeout_ms: i32,
    /// The member's metadata for the selected protocol.
    pub subscription: Bytes,
    pub assignment: Bytes,
}

/// The result of decoding a record of the topic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "values are handled one at a time, and nearly all are `Record`"
)]
pub enum Decoded {
    Record(GroupRecord),
    /// A record of another coordinator type. It stays in the log and is skipped here.
    Unknown {
        key_version: i16,
    },
}

/// A record that cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("the record is malformed for its version: {0}")]
    Malformed(#[from] DecodeError),
    #[error("record value version {version} is not supported by this broker")]
    ValueVersion { version: i16 },
    #[error("the record has an unknown transaction state or delivery state")]
    UnknownState,
    #[error("the record has no key")]
    NoKey,
}

impl GroupRecord {
    pub fn group(&self) -> &str {
        match self {
            GroupRecord::Offset { group, .. }
            | GroupRecord::Group { group, .. }
            | GroupRecord::Consumer { group, .. }
            | GroupRecord::Share { group, .. }
            | GroupRecord::Streams { group, .. } => group,
        }
    }
}

/// Returns the partition that stores a group. As in Kafka, it is the absolute value of Java's
/// `String.hashCode`, modulo the partition count.
pub fn partition_of(group: &str, partitions: i32) -> i32 {
    let hash = group.encode_utf16().fold(0i32, |hash, unit| {
        hash.wrapping_mul(31).wrapping_add(i32::from(unit))
    });
    let positive = if hash == i32::MIN { 0 } else { hash.abs() };
    positive % partitions
}

mod codec;
mod consumer;
mod consumer_codec;
#[cfg(test)]
mod consumer_tests;
mod share;
mod streams;
mod streams_codec;
#[cfg(test)]
mod tests;
