//! The controller's commands and replies, as plain domain values without wire structs.
//!
//! A command covers one request. Where Kafka answers per topic or per resource, the reply does too,
//! in request order. Each error variant is named after its cause; the broker maps it to a Kafka
//! error code. Brokers exchange commands and replies as JSON, so a new field needs a default.

mod nodes;
mod security;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_protocol::tiering::Attachment;
use ottla_protocol::topic_name::TopicNameError;
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, ProducerId, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::record::{BrokerEndpoint, BrokerEpoch, ConfigResource, FeatureRange, PartitionEpoch};
use crate::services::BrokerServices;
use crate::tier::{TierChange, TierChangeError, TierState};
use crate::version::Level;

pub use nodes::{NodeChange, NodeError};
pub use security::{SecurityChange, SecurityChanged, SecurityError};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Command {
    RegisterBroker(RegisterBroker),
    UnregisterBroker {
        broker_id: BrokerId,
    },
    /// Fences a broker that has missed its heartbeats or is shutting down, and elects new leaders
    /// for its partitions.
    FenceBroker {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    /// Unfences a fenced broker that is sending heartbeats again.
    UnfenceBroker {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    AlterPartitions(AlterPartitions),
    /// Preferred leader election: elects the first replica of each partition if it is in the ISR.
    ElectPreferred {
        partitions: Vec<(TopicId, i32)>,
    },
    /// Unclean leader election: elects a leader for leaderless partitions, even one that lacks
    /// records.
    ElectUnclean {
        partitions: Vec<(TopicId, i32)>,
        /// The log ends that the replicas have reported, for each partition. The active controller
        /// fills this in.
        #[serde(skip)]
        ends: Vec<Vec<ReplicaEnd>>,
    },
    /// Reports possible data loss: the broker may have lost committed records of these partitions.
    DoubtLogs {
        broker_id: BrokerId,
        partitions: Vec<(TopicId, i32)>,
        /// The broker knows of no data loss, but cannot prove that these logs are current, and
        /// requests a log comparison before it leads them. A controller at level 0 treats this as
        /// data loss.
        #[serde(default)]
        is_intact: bool,
    },
    /// Elects the replica with the longest log for partitions that are comparing logs, once all log
    /// ends are known.
    ElectLongest {
        partitions: Vec<LogEnds>,
    },
    Reassign {
        partitions: Vec<Reassignment>,
        may_change_factor: bool,
        /// Ottla has planned these moves. They get its rate limit, the first replica of each
        /// partition becomes the leader, and only a fit broker gets a new replica.
        #[serde(default)]
        is_limited: bool,
    },
    CreateTopics(CreateTopics),
    DeleteTopics {
        topics: Vec<TopicRef>,
    },
    CreatePartitions {
        topics: Vec<MorePartitions>,
        validate_only: bool,
    },
    AlterConfigs {
        resources: Vec<ConfigAlteration>,
        validate_only: bool,
    },
    /// Allocates a block of producer ids that is never allocated again.
    AllocateProducerIds {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    UpdateFeatures {
        updates: Vec<FeatureUpdate>,
        validate_only: bool,
    },
    AlterSecurity {
        changes: Vec<SecurityChange>,
    },
    /// Like `DeleteTopics`, but the topics can be undeleted for this long.
    HideTopics {
        topics: Vec<TopicRef>,
        retention_ms: i64,
    },
    /// The reply is `TopicsCreated`. The id is needed only if several hidden topics had the name.
    UndeleteTopic {
        name: Arc<str>,
        topic_id: Option<TopicId>,
        validate_only: bool,
    },
    /// Creates a topic that has a tier from the start. The reply is `TopicsCreated`.
    AttachTopic(Box<AttachTopic>),
    /// Removes a hidden topic; with `only_due`, only if its time is over. The reply is
    /// `TopicsDeleted`.
    PurgeTopic {
        topic_id: TopicId,
        only_due: bool,
    },
    ChangeNode {
        node_id: BrokerId,
        change: NodeChange,
    },
    AlterTier(TierChange),
    /// Records what the leaders of these partitions have deleted. The reply is
    /// `PartitionsAltered`.
    DeleteRecords {
        partitions: Vec<RecordDeletion>,
    },
    /// A broker's report of the services that it has, and of those whose store it cannot use.
    ReportServices {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
        services: BrokerServices,
    },
    /// Moves leaderships off drained brokers and off stalled or full disks.
    /// The active controller submits this command to itself; it is never sent to another node.
    #[serde(skip)]
    HandOver,
}

impl Command {
    pub fn elect_preferred(partitions: Vec<(TopicId, i32)>) -> Command {
        Command::ElectPreferred { partitions }
    }

    /// Builds a [`Command::ElectUnclean`] request, without the part that the active controller
    /// fills in.
    pub fn elect_unclean(partitions: Vec<(TopicId, i32)>) -> Command {
        let ends = Vec::new();
        Command::ElectUnclean { partitions, ends }
    }
}

/// Sent by every broker process at startup, and repeated with the same `incarnation_id` if the
/// outcome is unknown.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RegisterBroker {
    pub broker_id: BrokerId,
    /// The registration is rejected if the cluster has a different id. `None` joins any cluster.
    pub cluster_id: Option<Arc<str>>,
    pub incarnation_id: Uuid,
    pub endpoints: Vec<BrokerEndpoint>,
    pub features: Vec<FeatureRange>,
    pub rack: Option<Arc<str>>,
    pub log_dirs: Vec<Uuid>,
}

/// A leader's request to shrink or expand the ISR of its partitions (Kafka's AlterPartition).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AlterPartitions {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub partitions: Vec<IsrChange>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IsrChange {
    pub topic_id: TopicId,
    pub partition: i32,
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the leader knows. The change is rejected if it is stale.
    pub partition_epoch: PartitionEpoch,
    /// The new ISR. Each member carries the broker epoch in which the leader saw it in sync,
    /// because a broker may lose records in a restart.
    pub isr: Vec<(BrokerId, BrokerEpoch)>,
}

/// A leader's report of records that it has deleted. It is rejected if its leader epoch is stale.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RecordDeletion {
    pub topic_id: TopicId,
    pub partition: i32,
    pub deleted: crate::record::DeletedRecords,
}

/// The log ends of the replicas of a leaderless partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogEnds {
    pub topic_id: TopicId,
    pub partition: i32,
    pub leader_epoch: LeaderEpoch,
    /// A broker reports its own replica; [`crate::decide::ReportedEnds`] adds the others.
    pub replicas: Vec<ReplicaEnd>,
    /// Whether the wait for offline replicas outside the ELR has timed out.
    pub is_overdue: bool,
    /// The time since the first report; filled in on the active controller.
    #[serde(skip)]
    pub waited: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaEnd {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    /// The end of the replica's log, or `None` if the log is offline.
    pub log: Option<LogEnd>,
    /// The broker knows of no loss of records that this replica had acknowledged.
    #[serde(default)]
    pub is_intact: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogEnd {
    pub start_offset: Offset,
    /// The leader epoch of the last record, even if that was deleted; `NONE` if it is unknown.
    pub last_epoch: LeaderEpoch,
    pub end_offset: Offset,
}

/// A request to reassign a partition to other replicas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reassignment {
    pub topic_id: TopicId,
    pub partition: i32,
    /// The target replicas. `None` cancels the ongoing reassignment.
    pub replicas: Option<Vec<BrokerId>>,
    /// If set, the partition is left alone unless these are its replicas, or the target of its
    /// ongoing reassignment. A plan therefore never undoes a change that was made after it.
    #[serde(default)]
    pub expected: Option<Vec<BrokerId>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CreateTopics {
    pub topics: Vec<NewTopic>,
    /// The partition count and replication factor for topics that specify -1.
    pub defaults: TopicDefaults,
    pub validate_only: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AttachTopic {
    pub topic: NewTopic,
    pub attachment: Attachment,
    /// The reply has the topic id also in this case.
    pub validate_only: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TopicDefaults {
    pub partitions: i32,
    pub replication_factor: i16,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewTopic {
    pub name: Arc<str>,
    /// -1 means the default, or the length of `assignments`.
    pub partitions: i32,
    /// -1 means the default, or the replication factor of `assignments`.
    pub replication_factor: i16,
    /// The client's replica assignment per partition. If empty, the controller places the replicas.
    pub assignments: Vec<(i32, Vec<BrokerId>)>,
    /// The topic's configuration. The caller has validated it, because only the caller knows the
    /// keys.
    pub configs: BTreeMap<Arc<str>, Arc<str>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum TopicRef {
    Name(Arc<str>),
    Id(TopicId),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MorePartitions {
    pub name: Arc<str>,
    /// The total number of partitions afterwards, not the number to add.
    pub count: i32,
    /// The replicas of each added partition, in order. If `None`, the controller places them.
    pub assignments: Option<Vec<Vec<BrokerId>>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConfigAlteration {
    pub resource: ConfigResource,
    pub change: ConfigChange,
}

/// A configuration change. The caller validates the values, because only it knows the keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConfigChange {
    /// Replaces the whole configuration; omitted keys revert to their defaults. Duplicate keys are
    /// rejected.
    Replace(Vec<(Arc<str>, Arc<str>)>),
    /// Changes individual keys. Duplicate keys are rejected.
    Incremental(Vec<(Arc<str>, ConfigOp)>),
    /// Sets one key, if it has the expected value.
    Swap {
        name: Arc<str>,
        expected: Option<Arc<str>>,
        value: Arc<str>,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConfigOp {
    Set(Arc<str>),
    Delete,
    /// Appends the elements that the list lacks. `default` is the list's value while the key is
    /// unset.
    Append {
        elements: Vec<Arc<str>>,
        default: Arc<str>,
    },
    /// Removes the elements from the list. `default` is the list's value while the key is unset.
    Subtract {
        elements: Vec<Arc<str>>,
        default: Arc<str>,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FeatureUpdate {
    pub name: Arc<str>,
    /// Level 0 removes the finalised level.
    pub level: i16,
    pub mode: FeatureUpdateMode,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FeatureUpdateMode {
    Upgrade,
    SafeDowngrade,
    UnsafeDowngrade,
}

/// The reply to a command, sent once the command's records are committed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CommandReply {
    /// The state of the tier after the change.
    TierAltered(Result<TierState, TierChangeError>),
    BrokerRegistered(Result<BrokerEpoch, RegisterBrokerError>),
    BrokerUnregistered(Result<(), BrokerNotRegistered>),
    /// The reply to `FenceBroker` and `UnfenceBroker`.
    FencingChanged(Result<(), FencingError>),
    /// One result per partition, in request order.
    PartitionsAltered(Vec<Result<(), AlterPartitionError>>),
    /// One result per partition, in request order.
    LeadersElected(Vec<Result<(), ElectLeaderError>>),
    /// One result per partition, in request order.
    PartitionsReassigned(Vec<Result<(), ReassignError>>),
    TopicsCreated(Vec<(Arc<str>, Result<CreatedTopic, CreateTopicError>)>),
    TopicsDeleted(Vec<(TopicRef, Result<DeletedTopic, DeleteTopicError>)>),
    PartitionsCreated(Vec<(Arc<str>, Result<(), CreatePartitionsError>)>),
    ConfigsAltered(Vec<(ConfigResource, Result<(), AlterConfigsError>)>),
    ProducerIdsAllocated(Result<ProducerIdBlock, AllocateProducerIdsError>),
    FeaturesUpdated(Result<(), UpdateFeaturesError>),
    /// One result per change, in request order.
    SecurityAltered(Vec<Result<SecurityChanged, SecurityError>>),
    NodeChanged(Result<(), NodeError>),
    ServicesReported(Result<(), FencingError>),
    /// The controller rejected the whole command, or cannot report its outcome.
    Refused(Refusal),
}

/// With `validate_only` the topic does not exist and `topic_id` is `TopicId::ZERO`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CreatedTopic {
    pub topic_id: TopicId,
    pub partitions: i32,
    pub replication_factor: i16,
    pub configs: BTreeMap<Arc<str>, Arc<str>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeletedTopic {
    pub topic_id: TopicId,
    pub name: Arc<str>,
}

/// A block of `count` producer ids that starts at `first`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProducerIdBlock {
    pub first: ProducerId,
    pub count: i32,
}

/// The reason why this controller rejected a whole command.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// The command had no effect; retry it at the leader.
    #[error("this node does not lead the metadata quorum")]
    NotLeader { leader: Option<BrokerId> },
    /// Leadership was lost while the command was in flight. The command may still take effect.
    #[error("leadership of the metadata quorum was lost before the command was committed")]
    LeadershipLost { leader: Option<BrokerId> },
    #[error("too many commands are waiting for the metadata log")]
    Overloaded,
    /// Returned by the broker that received the request, which enforces the quota for its own
    /// clients.
    #[error("the controller_mutation_rate quota is exceeded; try again later")]
    Throttled,
    #[error("the change needs {size_bytes} bytes; a metadata log entry can hold {size_bytes_max}")]
    TooLarge {
        size_bytes: usize,
        size_bytes_max: usize,
    },
    #[error("this needs ottla.version {needed}: see `ottla cluster upgrade`")]
    NotFinalized { needed: Level },
    /// The quorum leader runs an older release than the node that sent the command.
    #[error("the metadata quorum leader runs a release that does not support this command")]
    UnknownCommand,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum RegisterBrokerError {
    #[error("the cluster id does not match: this cluster has the id {actual}")]
    InconsistentClusterId { actual: Arc<str> },
    #[error("a broker id must not be negative")]
    InvalidBrokerId,
    #[error("a broker must register at least one listener, and listener names must be unique")]
    InvalidEndpoints,
    #[error("feature {name} is finalised at level {level}, which this broker does not support")]
    UnsupportedFeature { name: Arc<str>, level: i16 },
    #[error("the registration has more than {max} listeners, features or log directories")]
    TooLarge { max: usize },
    #[error(
        "broker {0} was decommissioned: start it with empty log directories, or first run `ottla \
         cluster decommission {0} --cancel`"
    )]
    Decommissioned(BrokerId),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[error("broker {0} is not registered")]
pub struct BrokerNotRegistered(pub BrokerId);

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum FencingError {
    #[error(transparent)]
    UnknownBroker(#[from] BrokerNotRegistered),
    #[error("stale broker epoch: the broker has registered again")]
    StaleBrokerEpoch,
}

/// The reason why an ISR change was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum AlterPartitionError {
    #[error("the partition does not exist")]
    UnknownPartition,
    #[error("the broker is not the partition's leader, or its leader epoch is stale")]
    NotLeader,
    #[error("the partition epoch is stale")]
    Outdated,
    #[error("the ISR must contain the leader, and only replicas of the partition")]
    InvalidIsr,
    #[error("broker {broker} is fenced, or its broker epoch is stale")]
    Ineligible { broker: BrokerId },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum ElectLeaderError {
    #[error("the partition does not exist")]
    UnknownPartition,
    #[error("no election is needed: the partition already has the requested leader")]
    NotNeeded,
    #[error(
        "The preferred leader was not available. It is offline, drained or not in sync, or its \
         disk is stalled or full, or the other brokers cannot reach it."
    )]
    NotAvailable,
    #[error("no replica of the partition is available")]
    NobodyThere,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum ReassignError {
    #[error("the partition does not exist")]
    UnknownPartition,
    #[error(transparent)]
    InvalidAssignment(#[from] AssignmentError),
    #[error("The replication factor is changed from {current} to {wanted}")]
    OtherFactor { current: usize, wanted: usize },
    #[error("no reassignment of the partition is in progress")]
    NotUnderWay,
    #[error("the reassignment cannot be cancelled while only the new replicas are in sync")]
    NobodyLeft,
}

/// An error in a replica assignment that the client supplied.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum AssignmentError {
    #[error("partition ids must be 0, 1, 2 … without gaps or repetition")]
    NotConsecutive,
    #[error("partition {partition} has no replica")]
    NoReplica { partition: i32 },
    #[error("The manual partition assignment includes the broker {broker} more than once.")]
    DuplicateReplica { partition: i32, broker: BrokerId },
    #[error(
        "The manual partition assignment includes broker {broker}, but no such broker is \
         registered."
    )]
    UnknownBroker { partition: i32, broker: BrokerId },
    #[error(
        "partition {partition} is placed on broker {broker}, which is cordoned or being \
         decommissioned"
    )]
    Cordoned { partition: i32, broker: BrokerId },
    #[error(
        "The manual partition assignment includes a partition with {replicas} replica(s), but this \
         is not consistent with previous partitions, which have {expected} replica(s)."
    )]
    UnevenReplicas {
        partition: i32,
        replicas: usize,
        expected: usize,
    },
    #[error(
        "Attempted to add {added} additional partition(s), but only {assigned} assignment(s) were \
         specified."
    )]
    WrongCount { assigned: usize, added: i32 },
}

/// A cluster limit was exceeded. The limits bound the memory use of every node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum LimitExceeded {
    #[error("Excessively large number of partitions per request.")]
    PartitionsPerRequest { max: usize },
    #[error("the cluster holds at most {max} partitions")]
    PartitionsTotal { max: usize },
    #[error("a configuration key or value must not be longer than {max} bytes")]
    ConfigValueSize { max: usize },
    #[error("a resource must not have more than {max} configuration keys")]
    ConfigKeys { max: usize },
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum CreateTopicError {
    #[error(transparent)]
    InvalidName(#[from] TopicNameError),
    #[error("topic '{name}' differs from '{existing}' only in '.' and '_', which collide")]
    NameCollision { name: Arc<str>, existing: Arc<str> },
    #[error("topic '{name}' already exists")]
    AlreadyExists { name: Arc<str> },
    #[error("topic '{name}' appears twice in the request")]
    DuplicateInRequest { name: Arc<str> },
    #[error("{requested} is not a valid number of partitions")]
    InvalidPartitions { requested: i32 },
    #[error("{requested} is not a valid replication factor")]
    InvalidReplicationFactor { requested: i16 },
    #[error(
        "replication factor {requested} is larger than the {alive} registered brokers that are \
         not cordoned"
    )]
    NotEnoughBrokers { requested: i16, alive: usize },
    #[error("with a manual replica assignment, partitions and replication factor must be -1")]
    CountsWithAssignment,
    #[error("the name '{name}' is reserved for a deleted topic")]
    ReservedName { name: Arc<str> },
    #[error("no deleted topic '{name}' is kept")]
    NotDeleted { name: Arc<str> },
    #[error("several deleted topics had the name '{name}': choose one by its id")]
    DeletedSeveralTimes { name: Arc<str> },
    #[error("the objects cannot be attached: {why}")]
    NotAttached { why: Arc<str> },
    #[error(transparent)]
    InvalidAssignment(#[from] AssignmentError),
    #[error(transparent)]
    LimitExceeded(#[from] LimitExceeded),
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum DeleteTopicError {
    #[error("topic '{name}' does not exist")]
    UnknownName { name: Arc<str> },
    #[error("no topic has the id {id}")]
    UnknownId { id: TopicId },
    #[error("the topic appears twice in the request")]
    DuplicateInRequest,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum CreatePartitionsError {
    #[error("This server does not host this topic-partition.")]
    UnknownTopic { name: Arc<str> },
    #[error("topic '{name}' appears twice in the request")]
    DuplicateInRequest { name: Arc<str> },
    #[error("{}", not_an_increase(name, *current, *requested))]
    NotAnIncrease {
        name: Arc<str>,
        current: i32,
        requested: i32,
    },
    #[error(
        "replication factor {needed} is larger than the {alive} registered brokers that are not \
         cordoned"
    )]
    NotEnoughBrokers { needed: usize, alive: usize },
    #[error(transparent)]
    InvalidAssignment(#[from] AssignmentError),
    #[error(transparent)]
    LimitExceeded(#[from] LimitExceeded),
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum AlterConfigsError {
    #[error("topic '{name}' does not exist")]
    UnknownTopic { name: Arc<str> },
    #[error(transparent)]
    UnknownBroker(#[from] BrokerNotRegistered),
    #[error("an internal topic cannot be a mirror")]
    InternalMirror,
    #[error("a topic can become a mirror at most 255 times; copy it into a new topic")]
    MirroredTooOften,
    #[error("the key no longer has the expected value")]
    UnexpectedValue,
    #[error("a group name must not be empty")]
    EmptyGroupName,
    #[error("each resource must appear at most once")]
    DuplicateResource,
    #[error("key '{name}' appears twice")]
    DuplicateKey { name: Arc<str> },
    #[error(transparent)]
    LimitExceeded(#[from] LimitExceeded),
    #[error(
        "a replica that is not in the ISR may have missed the previous failback; start its broker \
         or reassign the partition, and run the command again"
    )]
    ReplicaMayMissTruncation,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum AllocateProducerIdsError {
    #[error(transparent)]
    UnknownBroker(#[from] BrokerNotRegistered),
    #[error("stale broker epoch: the broker has registered again")]
    StaleBrokerEpoch,
    #[error("all producer ids are used up")]
    Exhausted,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum UpdateFeaturesError {
    #[error("feature {name} is not known")]
    UnknownFeature { name: Arc<str> },
    #[error("feature {name} appears twice in the request")]
    DuplicateInRequest { name: Arc<str> },
    #[error("this release supports levels {min} to {max} of feature {name}, not level {level}")]
    UnsupportedLevel {
        name: Arc<str>,
        level: i16,
        min: i16,
        max: i16,
    },
    #[error("node {broker} is down, or does not support feature {name} at level {level}")]
    UnsupportedByBroker {
        name: Arc<str>,
        level: i16,
        broker: BrokerId,
    },
    #[error("feature {name} is at level {current} and cannot be lowered")]
    CannotBeLowered { name: Arc<str>, current: i16 },
    #[error("feature {name} is at level {current}; a lower level needs an explicit downgrade")]
    DowngradeNotAllowed { name: Arc<str>, current: i16 },
    #[error("feature {name} is at level {current}, so level {requested} is not a downgrade")]
    NotADowngrade {
        name: Arc<str>,
        current: i16,
        requested: i16,
    },
}

/// Deployment tools match on both of Kafka's messages.
fn not_an_increase(name: &str, current: i32, requested: i32) -> String {
    if current == requested {
        return format!("Topic already has {current} partition(s).");
    }
    format!(
        "The topic {name} currently has {current} partition(s); {requested} would not be an \
         increase."
    )
}
