//! The feature `ottla.version`: which records, commands and files the nodes of a cluster may use.
//!
//! A node that does not announce the feature runs level 0. Anything that such a node could not read
//! is used only after the level that introduced it has been finalised. Records and commands name
//! their levels here and `raft/versions.rs` enforces them; `docs/contributing/feature-levels.md`
//! lists the levels of private tags and files.

use std::fmt;
use std::sync::Arc;

use ottla_protocol::types::BrokerId;
use serde::{Deserialize, Serialize};

use crate::command::{Command, ConfigChange, NodeChange, SecurityChange};
use crate::image::MetadataImage;
use crate::record::{MetadataRecord, SecurityRecord};

/// The name of the feature.
pub const OTTLA_VERSION: &str = "ottla.version";

/// One level of `ottla.version`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Level(pub i16);

impl Level {
    /// The formats that the first release with clusters (0.2.0) can read, or safely ignores.
    pub const BASE: Level = Level(0);
    /// From this level on, deleted topics and unclean elections are recorded in the metadata, and
    /// the cuts of state queries are based on append times.
    pub const HISTORY: Level = Level(1);
    /// From this level on, log directories have a write-ahead journal.
    pub const JOURNAL: Level = Level(1);
    /// From this level on, the metadata records the state of nodes (drained, cordoned,
    /// decommissioned, added or removed as a voter), the moves that Ottla has started, and the
    /// topics that can be undeleted.
    pub const OPERATIONS: Level = Level(1);
    /// From this level on, there may be share groups and streams groups, with their records in
    /// `__consumer_offsets` and `__share_group_state`.
    pub const GROUP_TYPES: Level = Level(1);
    /// From this level on, the metadata records the remote tiers of partitions, and a log may start
    /// below its first segment.
    pub const TIERS: Level = Level(1);
    /// From this level on, a restarted replica stays eligible until a leader confirms its removal
    /// from the ISR.
    pub const CONFIRMED_REMOVALS: Level = Level(2);
    /// From this level on, the metadata records what DeleteRecords has deleted from replicated
    /// partitions.
    pub const DELETED_RECORDS: Level = Level(2);
    /// From this level on, the stored state of a share partition names the leader epoch of the log
    /// that it describes, and is rewound if that log loses its tail.
    pub const SHARE_REWINDS: Level = Level(2);
    /// From this level on, a log directory has the files that tie its journal, checkpoints and logs
    /// to a run of the broker and to topic ids.
    pub const FILE_IDENTITIES: Level = Level(2);
    /// From this level on, the metadata records which brokers can use the archive, the tables and
    /// the remote tier.
    pub const SERVICES: Level = Level(2);
    /// From this level on, the metadata has the losses of copies that an operator has acknowledged.
    pub const ACKNOWLEDGED_LOSSES: Level = Level(2);
    /// From this level on, a restore may create a topic on the tier of a lost one.
    pub const ATTACHED_TIERS: Level = Level(2);
    /// From this level on, a follower that starts anew gets the leader epoch of the record before
    /// the log start offset.
    pub const INHERITED_EPOCHS: Level = Level(2);
    /// From this level on, the archive and the store of the tables have an owner.
    pub const OWNERS: Level = Level(2);
    /// From this level on, a failback truncates partitions, and the copies of links list the
    /// settings that are their own.
    pub const FAILBACKS: Level = Level(2);
    /// From this level on, a log directory has files with the newest append times of its logs.
    pub const RECENT_APPEND_TIMES: Level = Level(2);
    /// From this level on, followers ask their leaders for a replication stream.
    pub const STREAMS: Level = Level(2);
    /// `NodeChange::UnregisterController`.
    pub const UNREGISTERED_CONTROLLERS: Level = Level(2);
    /// From this level on, a table keeps its schemas, follows migrations, and may be partitioned.
    pub const TABLE_HISTORIES: Level = Level(2);
    /// From this level on, `broker.session.timeout.ms` has Kafka's default.
    pub const LONG_SESSIONS: Level = Level(3);
    /// From this level on, the replicas of a topic with a state window keep each batch's writer.
    pub const WRITERS: Level = Level(3);
    /// From this level on, a link may exclude topics, copy ACLs and quotas, and be altered, fenced
    /// and promoted in part.
    pub const MOVES: Level = Level(3);
    /// From this level on, a new cluster that finds another's archive waits for a restore.
    pub const RECOVERY: Level = Level(3);
    /// The highest level that this release supports.
    pub const NEWEST: Level = Level(3);

    /// The level that the cluster has finalised.
    pub fn of(image: &MetadataImage) -> Level {
        Level(image.features.level(OTTLA_VERSION))
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl MetadataRecord {
    /// The level that must be finalised before this record is written to the log or to a snapshot.
    pub fn level(&self) -> Level {
        match self {
            MetadataRecord::Cluster { .. }
            | MetadataRecord::Feature { .. }
            | MetadataRecord::BrokerRegistration(_)
            | MetadataRecord::BrokerUnregistered { .. }
            | MetadataRecord::BrokerFencing { .. }
            | MetadataRecord::LeaderEpochsBumped { .. }
            | MetadataRecord::Topic { .. }
            | MetadataRecord::RemoveTopic { .. }
            | MetadataRecord::Partition(_)
            | MetadataRecord::PartitionChange(_)
            | MetadataRecord::Config { .. }
            | MetadataRecord::ProducerIds { .. }
            | MetadataRecord::Security(
                SecurityRecord::Acl(_)
                | SecurityRecord::RemoveAcl(_)
                | SecurityRecord::Scram(..)
                | SecurityRecord::Token(..)
                | SecurityRecord::Quota(..),
            ) => Level::BASE,
            MetadataRecord::UnsafeElection { .. } | MetadataRecord::Removals { .. } => {
                Level::HISTORY
            }
            MetadataRecord::Node { .. }
            | MetadataRecord::LimitedMove { .. }
            | MetadataRecord::TopicDeletion { .. } => Level::OPERATIONS,
            MetadataRecord::Tier { .. } => Level::TIERS,
            MetadataRecord::Truncation { .. } => Level::FAILBACKS,
            MetadataRecord::DeletedRecords { .. } => Level::DELETED_RECORDS,
            MetadataRecord::Services { .. } => Level::SERVICES,
        }
    }
}

impl Command {
    /// The level that must be finalised before this command is forwarded to another node. The
    /// quorum leader may submit any command to itself: only the resulting records are checked.
    pub fn level(&self) -> Level {
        match self {
            Command::RegisterBroker(_)
            | Command::UnregisterBroker { .. }
            | Command::FenceBroker { .. }
            | Command::UnfenceBroker { .. }
            | Command::AlterPartitions(_)
            | Command::ElectPreferred { .. }
            | Command::ElectUnclean { .. }
            | Command::DoubtLogs { .. }
            | Command::ElectLongest { .. }
            | Command::Reassign { .. }
            | Command::CreateTopics(_)
            | Command::DeleteTopics { .. }
            | Command::CreatePartitions { .. }
            | Command::AllocateProducerIds { .. }
            | Command::UpdateFeatures { .. } => Level::BASE,
            Command::ChangeNode {
                change: NodeChange::UnregisterController,
                ..
            } => Level::UNREGISTERED_CONTROLLERS,
            Command::ChangeNode { .. }
            | Command::HideTopics { .. }
            | Command::UndeleteTopic { .. }
            | Command::PurgeTopic { .. } => Level::OPERATIONS,
            Command::AttachTopic(_) => Level::ATTACHED_TIERS,
            Command::AlterConfigs { resources, .. } => {
                let mut changes = resources.iter().map(|resource| &resource.change);
                match changes.any(|change| matches!(change, ConfigChange::Swap { .. })) {
                    true => Level::OWNERS,
                    false => Level::BASE,
                }
            }
            Command::AlterTier(_) => Level::TIERS,
            Command::DeleteRecords { .. } => Level::DELETED_RECORDS,
            Command::ReportServices { .. } => Level::SERVICES,
            // `HandOver` has no JSON form, so no level allows forwarding it.
            Command::HandOver => Level(i16::MAX),
            Command::AlterSecurity { changes } => {
                let levels = changes.iter().map(SecurityChange::level);
                levels.max().unwrap_or(Level::BASE)
            }
        }
    }
}

impl SecurityChange {
    fn level(&self) -> Level {
        match self {
            SecurityChange::CreateAcl(_)
            | SecurityChange::DeleteAcls(_)
            | SecurityChange::Scram { .. }
            | SecurityChange::CreateToken { .. }
            | SecurityChange::ExpireToken { .. }
            | SecurityChange::Quotas { .. } => Level::BASE,
        }
    }
}

/// The release of a node's binary and the range of levels that it supports.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Version {
    pub release: Arc<str>,
    pub min: Level,
    pub max: Level,
}

impl Version {
    /// The version of this binary.
    pub fn current() -> Version {
        Version {
            release: Arc::from(env!("CARGO_PKG_VERSION")),
            min: Level::BASE,
            max: Level::NEWEST,
        }
    }

    /// The number of the release, for people. Release 0.3.0 announces itself as 0.1.0, and no other
    /// release announces that number.
    pub fn number(&self) -> &str {
        match &*self.release {
            "0.1.0" => "0.3.0",
            number => number,
        }
    }

    /// The version of a node that announces none.
    pub fn unannounced() -> Version {
        Version {
            release: Arc::from("0.2.0"),
            min: Level::BASE,
            max: Level::BASE,
        }
    }

    pub fn supports(&self, level: Level) -> bool {
        (self.min..=self.max).contains(&level)
    }
}

/// The version and liveness of one node, as known to this node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeVersion {
    pub node: BrokerId,
    /// The version that the node announced last; `None` if no announcement was ever received.
    pub version: Option<Version>,
    /// Whether a heartbeat from the node arrived recently. If not, it may return with any binary.
    pub is_running: bool,
}

impl NodeVersion {
    /// Whether `level` may be finalised as far as this node is concerned.
    pub fn is_ready_for(&self, level: Level) -> bool {
        self.is_running && self.version.as_ref().is_some_and(|v| v.supports(level))
    }
}

/// The finalised level and all nodes that have to support the next one, as one node sees them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterVersions {
    pub finalized: Level,
    pub nodes: Vec<NodeVersion>,
}
