//! The requests and replies of a group coordinator, independent of wire versions: the handlers
//! translate. Errors are Kafka's error codes, because the protocol rules are defined in terms of
//! them.

use bytes::Bytes;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};

mod consumer;
mod share;
mod streams;
mod tasks;

pub use consumer::{
    AssignedTopic, ConsumerHeartbeat, ConsumerHeartbeatReply, DescribedConsumerGroup,
    DescribedConsumerMember, FetchOffsets, Refusal, TopicPartitions,
};
pub use share::{
    DescribedShareGroup, DescribedShareMember, ShareHeartbeat, ShareHeartbeatStep, StateChange,
};
pub use streams::{
    DescribedStreamsGroup, DescribedStreamsMember, Endpoint, EndpointPartitions, Status,
    StatusCode, StreamsHeartbeat, StreamsHeartbeatReply, StreamsMemberMetadata,
};
pub use tasks::{
    ByTask, CopartitionGroup, InternalTopic, KeyValues, Subtopology, Task, TaskSet, Tasks, Topology,
};

/// The protocol of a group. A group id belongs to one type at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupType {
    Classic,
    Consumer,
    Share,
    Streams,
}

impl GroupType {
    /// Returns Kafka's name for the type.
    pub fn name(self) -> &'static str {
        match self {
            GroupType::Classic => "classic",
            GroupType::Consumer => "consumer",
            GroupType::Share => "share",
            GroupType::Streams => "streams",
        }
    }
}

/// The client that sent a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Client {
    pub id: String,
    /// The client's address in Kafka's format: `/127.0.0.1`.
    pub host: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinGroup {
    pub group: String,
    /// The member's id, which is empty for a new member.
    pub member_id: String,
    pub instance_id: Option<String>,
    pub client: Client,
    pub protocol_type: String,
    /// The supported protocols, in the member's order of preference.
    pub protocols: Vec<(String, Bytes)>,
    pub session_timeout_ms: i32,
    pub rebalance_timeout_ms: i32,
    /// A new dynamic member first receives its id with MEMBER_ID_REQUIRED (79) and then joins with
    /// that id (JoinGroup v4 and later).
    pub requires_known_member_id: bool,
    /// The member understands `skip_assignment` (JoinGroup v9).
    pub supports_skipping_assignment: bool,
    /// The client's free-text reason for joining (KIP-800).
    pub reason: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinReply {
    pub error: ErrorCode,
    /// The group's generation, or -1 if the reply is an error.
    pub generation: i32,
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    pub leader: String,
    pub skip_assignment: bool,
    pub member_id: String,
    /// The members of the group. Filled in only in the reply to the leader.
    pub members: Vec<JoinedMember>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub metadata: Bytes,
}

impl JoinReply {
    pub fn error(error: ErrorCode, member_id: impl Into<String>) -> JoinReply {
        JoinReply {
            error,
            generation: -1,
            protocol_type: None,
            protocol_name: None,
            leader: String::new(),
            skip_assignment: false,
            member_id: member_id.into(),
            members: Vec::new(),
        }
    }
}

/// Identifies a member in every request after JoinGroup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRef {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub generation: i32,
}

impl MemberRef {
    /// Returns true if the request has no member id, instance id or generation.
    pub(crate) fn is_anonymous(&self) -> bool {
        self.generation < 0 && self.member_id.is_empty() && self.instance_id.is_none()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncGroup {
    pub group: String,
    pub member: MemberRef,
    /// Checked against the group's protocol type if present.
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    /// The assignments by member id. Only the leader sends them.
    pub assignments: Vec<(String, Bytes)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncReply {
    pub error: ErrorCode,
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    pub assignment: Bytes,
}

impl SyncReply {
    pub fn error(error: ErrorCode) -> SyncReply {
        SyncReply {
            error,
            protocol_type: None,
            protocol_name: None,
            assignment: Bytes::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub group: String,
    pub member: MemberRef,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaveGroup {
    pub group: String,
    pub members: Vec<LeavingMember>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeavingMember {
    /// The member's id. It may be empty when `instance_id` is given.
    pub member_id: String,
    pub instance_id: Option<String>,
    pub reason: Option<String>,
}

impl LeavingMember {
    pub(crate) fn into_result(self, error: ErrorCode) -> LeftMember {
        LeftMember {
            member_id: self.member_id,
            instance_id: self.instance_id,
            error,
        }
    }
}

/// The result of LeaveGroup for one member of the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftMember {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub error: ErrorCode,
}

/// A topic partition, with the topic id if the metadata has one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartitionId {
    pub topic: String,
    pub topic_id: TopicId,
    pub partition: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitOffsets {
    pub group: String,
    /// Generation -1 without ids means a consumer with manual assignment. In a consumer group the
    /// generation is the member epoch.
    pub member: MemberRef,
    /// The request version can carry a member epoch (version 9 and later).
    pub knows_member_epochs: bool,
    /// The retention time sent by old clients (v2-4). `None` uses the broker's setting.
    pub retention_ms: Option<i64>,
    /// The offsets of partitions that exist. The handler responds for unknown partitions itself.
    pub offsets: Vec<(TopicPartitionId, CommittedOffset)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    pub offset: Offset,
    /// `LeaderEpoch::NONE` if the client did not send a leader epoch.
    pub leader_epoch: LeaderEpoch,
    pub metadata: String,
}

/// The result of OffsetFetch for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedOffset {
    pub topic: String,
    pub partition: i32,
    /// `None` if no offset is committed (sent as offset -1, epoch -1, metadata "", no error).
    pub committed: Option<CommittedOffset>,
    /// An open transaction has a pending commit for this partition.
    pub unstable: bool,
}

/// The filters of ListGroups. An empty list matches all groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListFilter {
    /// The group states to list, by Kafka's names, compared case-insensitively.
    pub states: Vec<String>,
    pub types: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedGroup {
    pub group: String,
    pub protocol_type: String,
    pub state: &'static str,
    /// The name of the [`GroupType`].
    pub group_type: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedGroup {
    pub state: &'static str,
    pub protocol_type: String,
    /// The selected protocol. Empty unless the group is Stable.
    pub protocol: String,
    pub members: Vec<DescribedMember>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedMember {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub client: Client,
    /// The member's metadata for the selected protocol. Empty unless the group is Stable.
    pub metadata: Bytes,
    pub assignment: Bytes,
}
