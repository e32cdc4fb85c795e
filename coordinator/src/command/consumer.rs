//! The requests and replies of consumer groups (KIP-848).

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::TopicId;

use super::Client;

/// Partitions of one topic, identified by topic id.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicPartitions {
    pub topic_id: TopicId,
    pub partitions: Vec<i32>,
}

/// ConsumerGroupHeartbeat: a member joins, reports changes, acknowledges an assignment, or leaves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerHeartbeat {
    pub group: String,
    /// Empty only in a version 0 join, where the coordinator generates the id.
    pub member_id: String,
    /// 0 joins the group, -1 leaves it, and -2 leaves temporarily (static members).
    pub member_epoch: i32,
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client: Client,
    /// The member's rebalance timeout, or -1 if unchanged.
    pub rebalance_timeout_ms: i32,
    /// The topics that the member subscribes to, or `None` if unchanged.
    pub subscribed_topic_names: Option<Vec<String>>,
    /// The member's regex subscription, or `None` if unchanged. An empty string removes it.
    pub subscribed_topic_regex: Option<String>,
    /// The assignor that the member requests, or `None` if unchanged.
    pub server_assignor: Option<String>,
    /// The partitions that the member owns, or `None` if unchanged.
    pub owned: Option<Vec<TopicPartitions>>,
    /// The client generates its own member id (version 1 and later, KIP-1082).
    pub makes_own_id: bool,
}

/// The reply to ConsumerGroupHeartbeat or ShareGroupHeartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerHeartbeatReply {
    pub error: ErrorCode,
    pub message: Option<String>,
    /// The member's id, or `None` if the reply is an error.
    pub member_id: Option<String>,
    pub member_epoch: i32,
    pub heartbeat_interval_ms: i32,
    /// The member's assignment, or `None` if unchanged.
    pub assignment: Option<Vec<TopicPartitions>>,
}

/// An error code with an error message for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub error: ErrorCode,
    pub message: String,
}

impl Refusal {
    pub fn new(error: ErrorCode, message: impl Into<String>) -> Refusal {
        Refusal {
            error,
            message: message.into(),
        }
    }
}

impl From<Refusal> for ConsumerHeartbeatReply {
    fn from(refusal: Refusal) -> ConsumerHeartbeatReply {
        ConsumerHeartbeatReply {
            error: refusal.error,
            message: Some(refusal.message),
            member_id: None,
            member_epoch: 0,
            heartbeat_interval_ms: 0,
            assignment: None,
        }
    }
}

/// The result of ConsumerGroupDescribe for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedConsumerGroup {
    /// Empty, Assigning, Reconciling or Stable.
    pub state: &'static str,
    pub group_epoch: i32,
    /// The group epoch for which the target assignment was computed.
    pub assignment_epoch: i32,
    pub assignor: String,
    pub members: Vec<DescribedConsumerMember>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedConsumerMember {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub member_epoch: i32,
    pub client: Client,
    pub subscribed_topic_names: Vec<String>,
    pub subscribed_topic_regex: Option<String>,
    /// The partitions that the member owns, including those pending revocation.
    pub assignment: Vec<AssignedTopic>,
    /// The member's target assignment.
    pub target: Vec<AssignedTopic>,
    /// The member uses the classic protocol (member type 0; otherwise 1).
    pub is_classic: bool,
}

/// The assigned partitions of one topic. Deleted topics are omitted from descriptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignedTopic {
    pub topic_id: TopicId,
    pub topic: String,
    pub partitions: Vec<i32>,
}

/// An OffsetFetch request for one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchOffsets {
    pub group: String,
    /// The id of a consumer group member (version 9 and later). The member is validated if either
    /// the id or the epoch is given.
    pub member_id: Option<String>,
    /// The member epoch, or -1 if the request has none.
    pub member_epoch: i32,
    /// Mark the offsets that an open transaction may change as unstable.
    pub only_stable: bool,
    /// `None` fetches all committed offsets of the group.
    pub partitions: Option<Vec<(String, i32)>>,
}
