//! The figures of a tiered partition, which a broker reports as JSON in a tagged field and in its
//! metrics, and the tiers that a restore attaches to a new topic.
//!
//! The messages by which `ottla backup repair` makes a leader repair its tier are here too.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::types::{LeaderEpoch, Offset, TopicId};

/// The state of one replica of a tiered partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TieredReplica {
    pub topic: String,
    pub partition: i32,
    pub is_leader: bool,
    /// The first offset on the replica's disk.
    pub local_start_offset: i64,
    pub local_bytes: u64,
    /// The size of the tier's objects. Their newest records may also be local.
    pub remote_bytes: u64,
    pub remote_objects: u64,
    /// The size of the local records that the tier lacks, whether or not they are due for copying.
    pub upload_lag_bytes: u64,
    /// How long the oldest record that is due for copying has been due.
    pub upload_lag_ms: u64,
    pub reads: TierReads,
    /// One sentence for each object that is known to be damaged or missing, up to a limit.
    pub damage: Vec<String>,
}

/// The bytes of tiered records that readers have got from a replica since its broker started, by
/// their source. Each byte counts once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TierReads {
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    pub store_bytes: u64,
}

impl TierReads {
    /// Returns the percentage that needed no download, or `None` if nothing has been read.
    pub fn hit_percent(&self) -> Option<u64> {
        let hits = self.memory_bytes as f64 + self.disk_bytes as f64;
        let all = hits + self.store_bytes as f64;
        (all > 0.0).then(|| (100.0 * hits / all).round() as u64)
    }
}

/// The tiers with which a restore creates a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The id of the lost topic, which its objects name.
    pub topic_id: TopicId,
    /// The highest leader epoch that the lost topic is known to have had.
    pub last_epoch: LeaderEpoch,
    /// One tier for each partition.
    pub tiers: Vec<AttachedTier>,
}

/// The summary of an index that a restore has written, as the metadata keeps it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachedTier {
    /// It is above the versions of all other indexes of the partition.
    pub version: u64,
    /// The name of the root, or `None` if the partition begins without a tier.
    pub root: Option<String>,
    pub start: Offset,
    pub end: Offset,
    /// The leader epoch of the record before `end`.
    pub last_epoch: Option<LeaderEpoch>,
    pub size_bytes: u64,
    pub objects: u64,
    /// The age and size of the first object.
    pub oldest_ms: i64,
    pub oldest_bytes: u64,
}

/// Asks a leader to check the index and the objects of a tier, and to repair them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairRequest {
    pub topic_id: TopicId,
    pub partition: i32,
    /// A random number that all requests for one repair share.
    pub token: u64,
    /// If it is false, the request only asks for the progress.
    pub starts: bool,
    /// The lost offsets within this range are given up.
    pub skip: Option<Range<i64>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RepairReply {
    /// The broker does not lead the tiered partition, or has not started this repair.
    Unknown,
    Running,
    Failed(String),
    Done(Repaired),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Repaired {
    pub is_index_rebuilt: bool,
    /// The offsets whose lost objects have been replaced.
    pub replaced: Vec<Range<i64>>,
    pub skipped: Vec<Range<i64>>,
    pub lost: Vec<LostRange>,
}

/// Offsets at which the readers of a tier fail, and the generation that should have them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRange {
    pub offsets: Range<i64>,
    pub generation: u32,
    /// The leader epoch of the last offset, if the log knows it.
    pub last_epoch: Option<LeaderEpoch>,
}
