//! What the controller can be asked, and what it answers: plain domain values, no wire structs.
//!
//! A command covers one request; where Kafka answers per topic or per resource, so does the reply,
//! in the order asked. Every refusal is a variant named after what was wrong; Kafka's codes are the
//! broker's business. Brokers send each other both as JSON: a field that is added needs a default.

mod security;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_protocol::topic_name::TopicNameError;
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, ProducerId, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::decide::DiskTroubles;
use crate::record::{BrokerEndpoint, BrokerEpoch, ConfigResource, FeatureRange, PartitionEpoch};
use crate::version::Level;

pub use security::{SecurityChange, SecurityChanged, SecurityError};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Command {
    RegisterBroker(RegisterBroker),
    UnregisterBroker {
        broker_id: BrokerId,
    },
    /// The broker is silent, or about to stop: others lead in its place.
    FenceBroker {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    /// A broker that was taken for dead is there.
    UnfenceBroker {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    AlterPartitions(AlterPartitions),
    /// Gives partitions back to their first replicas, where these are in sync.
    ElectPreferred {
        partitions: Vec<(TopicId, i32)>,
        /// Filled in on the active controller.
        #[serde(skip)]
        troubles: DiskTroubles,
    },
    /// Partitions without a leader get one, even if it misses records.
    ElectUnclean {
        partitions: Vec<(TopicId, i32)>,
        /// The reports for each partition; filled in on the active controller.
        #[serde(skip)]
        ends: Vec<Vec<ReplicaEnd>>,
    },
    /// The broker may have lost committed records of these partitions.
    DoubtLogs {
        broker_id: BrokerId,
        partitions: Vec<(TopicId, i32)>,
        /// The broker knows of no loss, but cannot prove these logs current: it asks for a
        /// comparison before it leads them. A controller of level 0 takes that for a loss.
        #[serde(default)]
        is_intact: bool,
    },
    /// Partitions that compare their logs get the longest as leader, once all ends are known.
    ElectLongest {
        partitions: Vec<LogEnds>,
    },
    Reassign {
        partitions: Vec<Reassignment>,
        may_change_factor: bool,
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
    /// A block of producer ids that nobody else ever gets.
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
    /// Moves leaderships off disks that hang or are full. The active controller gives it to itself;
    /// it is never sent to another node.
    #[serde(skip)]
    HandOver(DiskTroubles),
}

impl Command {
    /// [`Command::ElectPreferred`] as a broker asks for it.
    pub fn elect_preferred(partitions: Vec<(TopicId, i32)>) -> Command {
        let troubles = DiskTroubles::default();
        Command::ElectPreferred {
            partitions,
            troubles,
        }
    }

    /// [`Command::ElectUnclean`] as a broker asks for it.
    pub fn elect_unclean(partitions: Vec<(TopicId, i32)>) -> Command {
        let ends = Vec::new();
        Command::ElectUnclean { partitions, ends }
    }
}

/// Sent by every broker process when it starts, and again with the same `incarnation_id` when it is
/// unsure.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RegisterBroker {
    pub broker_id: BrokerId,
    /// Refused if the cluster is called otherwise; `None` joins whatever cluster this is.
    pub cluster_id: Option<Arc<str>>,
    pub incarnation_id: Uuid,
    pub endpoints: Vec<BrokerEndpoint>,
    pub features: Vec<FeatureRange>,
    pub rack: Option<Arc<str>>,
    pub log_dirs: Vec<Uuid>,
}

/// A leader wants other replicas to count as in sync.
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
    /// What the leader knows; refused if there is news.
    pub partition_epoch: PartitionEpoch,
    /// Each with the registration under which it was seen to be in sync: after a restart it may
    /// have lost what it had.
    pub isr: Vec<(BrokerId, BrokerEpoch)>,
}

/// Where the logs of a partition without a leader end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogEnds {
    pub topic_id: TopicId,
    pub partition: i32,
    pub leader_epoch: LeaderEpoch,
    /// A broker names its own; [`crate::decide::ReportedEnds`] adds the others.
    pub replicas: Vec<ReplicaEnd>,
    /// Offline replicas outside the ELR were waited for long enough.
    pub is_overdue: bool,
    /// Since the first report; filled in on the active controller.
    #[serde(skip)]
    pub waited: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaEnd {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    /// `None`: the log is offline.
    pub log: Option<LogEnd>,
    /// The broker knows of no loss of records that this replica had confirmed.
    #[serde(default)]
    pub is_intact: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogEnd {
    pub start_offset: Offset,
    /// Of the last record; `NONE` without any.
    pub last_epoch: LeaderEpoch,
    pub end_offset: Offset,
}

/// Other replicas for a partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reassignment {
    pub topic_id: TopicId,
    pub partition: i32,
    /// `None`: as they were before the reassignment that is under way.
    pub replicas: Option<Vec<BrokerId>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CreateTopics {
    pub topics: Vec<NewTopic>,
    /// What -1 in `NewTopic` means.
    pub defaults: TopicDefaults,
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
    /// -1: the default, or as many as `assignments` has.
    pub partitions: i32,
    /// -1: the default, or as `assignments` says.
    pub replication_factor: i16,
    /// Replicas per partition, placed by the client; empty leaves it to us.
    pub assignments: Vec<(i32, Vec<BrokerId>)>,
    /// Already checked by the caller, who knows the keys.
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
    /// The total afterwards, not how many to add.
    pub count: i32,
    /// Replicas of each added partition, in order; `None` leaves it to us.
    pub assignments: Option<Vec<Vec<BrokerId>>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConfigAlteration {
    pub resource: ConfigResource,
    pub change: ConfigChange,
}

/// Values are checked by the caller, who knows the keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConfigChange {
    /// The whole set; what is not named goes back to its default. A key twice is refused.
    Replace(Vec<(Arc<str>, Arc<str>)>),
    /// A key twice is refused.
    Incremental(Vec<(Arc<str>, ConfigOp)>),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConfigOp {
    Set(Arc<str>),
    Delete,
    /// Adds the elements that are missing; `default` is what the list is while nothing is set.
    Append {
        elements: Vec<Arc<str>>,
        default: Arc<str>,
    },
    /// Takes the elements out; `default` as above.
    Subtract {
        elements: Vec<Arc<str>>,
        default: Arc<str>,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FeatureUpdate {
    pub name: Arc<str>,
    /// 0 takes the finalised level back.
    pub level: i16,
    pub mode: FeatureUpdateMode,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FeatureUpdateMode {
    Upgrade,
    SafeDowngrade,
    UnsafeDowngrade,
}

/// The answer to a command, given once what it promises is committed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CommandReply {
    BrokerRegistered(Result<BrokerEpoch, RegisterBrokerError>),
    BrokerUnregistered(Result<(), BrokerNotRegistered>),
    /// Of `FenceBroker` and `UnfenceBroker`.
    FencingChanged(Result<(), FencingError>),
    /// In the order asked.
    PartitionsAltered(Vec<Result<(), AlterPartitionError>>),
    /// In the order asked.
    LeadersElected(Vec<Result<(), ElectLeaderError>>),
    /// In the order asked.
    PartitionsReassigned(Vec<Result<(), ReassignError>>),
    TopicsCreated(Vec<(Arc<str>, Result<CreatedTopic, CreateTopicError>)>),
    TopicsDeleted(Vec<(TopicRef, Result<DeletedTopic, DeleteTopicError>)>),
    PartitionsCreated(Vec<(Arc<str>, Result<(), CreatePartitionsError>)>),
    ConfigsAltered(Vec<(ConfigResource, Result<(), AlterConfigsError>)>),
    ProducerIdsAllocated(Result<ProducerIdBlock, AllocateProducerIdsError>),
    FeaturesUpdated(Result<(), UpdateFeaturesError>),
    /// In the order asked.
    SecurityAltered(Vec<Result<SecurityChanged, SecurityError>>),
    /// The command as a whole was not carried out here.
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

/// `count` ids from `first`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProducerIdBlock {
    pub first: ProducerId,
    pub count: i32,
}

/// Why this controller did not carry out a command at all.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// Nothing happened; ask the leader.
    #[error("this node does not lead the metadata quorum")]
    NotLeader { leader: Option<BrokerId> },
    /// The command was under way when leadership was lost: it may still take effect.
    #[error("leadership of the metadata quorum was lost before the command was committed")]
    LeadershipLost { leader: Option<BrokerId> },
    #[error("too many commands are waiting for the metadata log")]
    Overloaded,
    /// Said by the broker that was asked, which counts its own clients.
    #[error("the quota controller_mutation_rate is used up; try again later")]
    Throttled,
    #[error("the change needs {size_bytes} bytes, the metadata log takes {size_bytes_max} at once")]
    TooLarge {
        size_bytes: usize,
        size_bytes_max: usize,
    },
    #[error("this needs ottla.version {needed}: see `ottla cluster upgrade`")]
    NotFinalized { needed: Level },
    /// Only a node of a later release gets this answer.
    #[error("the release of the metadata quorum's leader does not know this command")]
    UnknownCommand,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum RegisterBrokerError {
    #[error("this cluster is called {actual}")]
    InconsistentClusterId { actual: Arc<str> },
    #[error("broker ids are not negative")]
    InvalidBrokerId,
    #[error("a broker registers at least one listener, and each only once")]
    InvalidEndpoints,
    #[error("feature {name} is finalised at level {level}, which this broker does not run")]
    UnsupportedFeature { name: Arc<str>, level: i16 },
    #[error("the registration names more than {max} things")]
    TooLarge { max: usize },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[error("broker {0} is not registered")]
pub struct BrokerNotRegistered(pub BrokerId);

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum FencingError {
    #[error(transparent)]
    UnknownBroker(#[from] BrokerNotRegistered),
    #[error("the broker has registered anew since")]
    StaleBrokerEpoch,
}

/// Why the ISR of a partition stays as it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum AlterPartitionError {
    #[error("there is no such partition")]
    UnknownPartition,
    #[error("the broker does not lead the partition, or no longer in that leader epoch")]
    NotLeader,
    #[error("the partition has changed since")]
    Outdated,
    #[error("an ISR has the leader in it, and only replicas")]
    InvalidIsr,
    #[error("broker {broker} is fenced, or has registered anew since")]
    Ineligible { broker: BrokerId },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum ElectLeaderError {
    #[error("there is no such partition")]
    UnknownPartition,
    #[error("the partition has the leader it should have")]
    NotNeeded,
    #[error("the preferred replica is not there, not in sync, or its disk takes no records")]
    NotAvailable,
    #[error("no replica of the partition is there")]
    NobodyThere,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum ReassignError {
    #[error("there is no such partition")]
    UnknownPartition,
    #[error(transparent)]
    InvalidAssignment(#[from] AssignmentError),
    #[error("the partition has {current} replicas, and {wanted} are asked for")]
    OtherFactor { current: usize, wanted: usize },
    #[error("no reassignment of the partition is under way")]
    NotUnderWay,
    #[error("only new replicas are in sync: the reassignment cannot be undone now")]
    NobodyLeft,
}

/// What is wrong with replicas placed by the client.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum AssignmentError {
    #[error("partition ids must be 0, 1, 2 … without gaps or repetition")]
    NotConsecutive,
    #[error("partition {partition} has no replica")]
    NoReplica { partition: i32 },
    #[error("partition {partition} names broker {broker} twice")]
    DuplicateReplica { partition: i32, broker: BrokerId },
    #[error("partition {partition} is placed on broker {broker}, which is not registered")]
    UnknownBroker { partition: i32, broker: BrokerId },
    #[error("partition {partition} has {replicas} replicas, the others have {expected}")]
    UnevenReplicas {
        partition: i32,
        replicas: usize,
        expected: usize,
    },
    #[error("{assigned} assignments for {added} added partitions")]
    WrongCount { assigned: usize, added: i32 },
}

/// A limit of the cluster that protects everybody's memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum LimitExceeded {
    #[error("one request may create at most {max} partitions")]
    PartitionsPerRequest { max: usize },
    #[error("the cluster holds at most {max} partitions")]
    PartitionsTotal { max: usize },
    #[error("a configuration value has at most {max} bytes")]
    ConfigValueSize { max: usize },
    #[error("one resource has at most {max} configuration keys")]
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
    #[error("topic '{name}' is named twice in the request")]
    DuplicateInRequest { name: Arc<str> },
    #[error("{requested} is not a number of partitions")]
    InvalidPartitions { requested: i32 },
    #[error("{requested} is not a replication factor")]
    InvalidReplicationFactor { requested: i16 },
    #[error("replication factor {requested} needs more than the {alive} registered brokers")]
    NotEnoughBrokers { requested: i16, alive: usize },
    #[error("with replicas assigned by hand, partitions and replication factor must be -1")]
    CountsWithAssignment,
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
    #[error("the topic is named twice in the request")]
    DuplicateInRequest,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum CreatePartitionsError {
    #[error("topic '{name}' does not exist")]
    UnknownTopic { name: Arc<str> },
    #[error("topic '{name}' is named twice in the request")]
    DuplicateInRequest { name: Arc<str> },
    #[error("topic '{name}' has {current} partitions; {requested} would not be an increase")]
    NotAnIncrease {
        name: Arc<str>,
        current: i32,
        requested: i32,
    },
    #[error("replication factor {needed} needs more than the {alive} registered brokers")]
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
    #[error("a topic can become a mirror 255 times; copy it into a new one")]
    MirroredTooOften,
    #[error("a group's name is not empty")]
    EmptyGroupName,
    #[error("each resource must appear at most once")]
    DuplicateResource,
    #[error("key '{name}' appears twice")]
    DuplicateKey { name: Arc<str> },
    #[error(transparent)]
    LimitExceeded(#[from] LimitExceeded),
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum AllocateProducerIdsError {
    #[error(transparent)]
    UnknownBroker(#[from] BrokerNotRegistered),
    #[error("the broker has registered anew since")]
    StaleBrokerEpoch,
    #[error("all producer ids are used up")]
    Exhausted,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum UpdateFeaturesError {
    #[error("feature {name} is not known")]
    UnknownFeature { name: Arc<str> },
    #[error("feature {name} is named twice")]
    DuplicateInRequest { name: Arc<str> },
    #[error("feature {name} has levels {min} to {max} here, not {level}")]
    UnsupportedLevel {
        name: Arc<str>,
        level: i16,
        min: i16,
        max: i16,
    },
    #[error("node {broker} is down, or does not run feature {name} at level {level}")]
    UnsupportedByBroker {
        name: Arc<str>,
        level: i16,
        broker: BrokerId,
    },
    #[error("feature {name} is at level {current} and cannot be lowered")]
    CannotBeLowered { name: Arc<str>, current: i16 },
    #[error("feature {name} is at level {current}; going down must be asked for")]
    DowngradeNotAllowed { name: Arc<str>, current: i16 },
    #[error("feature {name} is at level {current}, {requested} is not lower")]
    NotADowngrade {
        name: Arc<str>,
        current: i16,
        requested: i16,
    },
}
