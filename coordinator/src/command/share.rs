//! The requests and replies of share groups (KIP-932).

use std::sync::Arc;

use uuid::Uuid;

use super::{AssignedTopic, Client, ConsumerHeartbeatReply};
use crate::share_state::{SharePartitionKey, StateRequest};

/// ShareGroupHeartbeat: a member joins, renews its session, changes its subscription, or leaves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareHeartbeat {
    pub group: String,
    pub member_id: String,
    /// 0 joins the group and -1 leaves it.
    pub member_epoch: i32,
    /// The member's rack, or `None` if unchanged.
    pub rack_id: Option<String>,
    pub client: Client,
    /// The topics that the member subscribes to, or `None` if unchanged.
    pub subscribed_topic_names: Option<Vec<String>>,
}

/// The result of the first step of a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareHeartbeatStep {
    /// The reply, which has the same fields as that of a consumer group.
    Reply(ConsumerHeartbeatReply),
    /// Subscribed partitions have no state yet. The caller executes the change, and then gets the
    /// reply from `resume_share_heartbeat`.
    Initialize(StateChange),
}

/// Requests for the share coordinator. The caller sends them once the group's records are
/// committed, and passes the outcome to `finish_state_change`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateChange {
    pub group: Arc<str>,
    pub requests: Vec<(SharePartitionKey, StateRequest)>,
    /// The version of the group's states for which the change was planned.
    pub(crate) version: Uuid,
    /// Whether the group is deleted once all requests have succeeded.
    pub(crate) deletes_group: bool,
}

/// The result of ShareGroupDescribe for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedShareGroup {
    /// Empty or Stable.
    pub state: &'static str,
    pub group_epoch: i32,
    /// The group epoch for which the target assignment was computed.
    pub assignment_epoch: i32,
    pub assignor: &'static str,
    pub members: Vec<DescribedShareMember>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedShareMember {
    pub member_id: String,
    pub rack_id: Option<String>,
    pub member_epoch: i32,
    pub client: Client,
    pub subscribed_topic_names: Vec<String>,
    pub assignment: Vec<AssignedTopic>,
}
