//! The requests and replies of streams groups (KIP-1071).

use super::Client;
use super::tasks::{ByTask, InternalTopic, KeyValues, Tasks, Topology};

/// The address at which an application instance answers interactive queries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    pub host: String,
    pub port: u16,
}

/// StreamsGroupHeartbeat: a member joins, reports its tasks, or leaves. An optional field is `None`
/// if it has not changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsHeartbeat {
    pub group: String,
    pub member_id: String,
    /// 0 joins the group, -1 leaves it, and -2 leaves temporarily (static members).
    pub member_epoch: i32,
    /// The epoch of the endpoint information that the member has.
    pub endpoint_epoch: i32,
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client: Client,
    /// The member's rebalance timeout, or -1 if unchanged.
    pub rebalance_timeout_ms: i32,
    /// The application's topology. Only a joining member sends it.
    pub topology: Option<Topology>,
    /// The tasks that the member has.
    pub owned: Option<Tasks>,
    /// The application instance, which has one member for each of its threads.
    pub process_id: Option<String>,
    pub endpoint: Option<Endpoint>,
    pub client_tags: Option<KeyValues>,
    /// The sums of the changelog offsets up to which the member has the state of tasks.
    pub task_offsets: Option<ByTask<i64>>,
    pub task_end_offsets: Option<ByTask<i64>>,
    /// The member asks all instances of the application to shut down.
    pub shutdown_application: bool,
}

/// A condition that a heartbeat's reply reports. The numbers are those of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusCode {
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
    MissingClientTags = 6,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: StatusCode,
    pub detail: String,
}

/// The reply to an accepted StreamsGroupHeartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsHeartbeatReply {
    pub member_epoch: i32,
    /// The heartbeat interval, or 0 in the reply to a member that leaves.
    pub heartbeat_interval_ms: i32,
    pub statuses: Vec<Status>,
    /// The member's tasks, or `None` if unchanged.
    pub tasks: Option<Tasks>,
    pub endpoint_epoch: i32,
    /// One entry for each member that has an endpoint, or `None` if the member knows them.
    pub endpoints: Option<Vec<EndpointPartitions>>,
    /// The internal topics that the broker must create, with their partition counts.
    pub missing_topics: Vec<InternalTopic>,
}

/// The input partitions of one member's tasks, by topic name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointPartitions {
    pub endpoint: Endpoint,
    pub active: Vec<(String, Vec<i32>)>,
    pub standby: Vec<(String, Vec<i32>)>,
}

/// What a member has told the coordinator about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsMemberMetadata {
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client: Client,
    pub rebalance_timeout_ms: i32,
    pub topology_epoch: i32,
    pub process_id: String,
    pub endpoint: Option<Endpoint>,
    pub client_tags: KeyValues,
}

/// The result of StreamsGroupDescribe for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedStreamsGroup {
    /// Empty, NotReady, Assigning, Reconciling or Stable.
    pub state: &'static str,
    pub group_epoch: i32,
    /// The group epoch for which the target assignment was computed.
    pub assignment_epoch: i32,
    /// The topology, with sorted lists. It has the derived partition counts if all topics exist.
    pub topology: Topology,
    pub members: Vec<DescribedStreamsMember>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedStreamsMember {
    pub member_id: String,
    pub member_epoch: i32,
    pub metadata: StreamsMemberMetadata,
    pub task_offsets: ByTask<i64>,
    pub task_end_offsets: ByTask<i64>,
    pub assignment: Tasks,
    pub target: Tasks,
}
