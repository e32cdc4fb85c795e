//! A snapshot of a broker's state, for the metrics that are read at scrape time instead of counted:
//! partitions, brokers, sessions and more. These are plain data types, which the `/metrics` handler
//! fills in.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_protocol::health::Problem;
use ottla_protocol::tiering::TieredReplica;
use serde::{Deserialize, Serialize};

use super::PartitionCounts;
use super::recent::Latencies;

/// One partition in this broker's metadata, whether or not the broker hosts a replica.
#[derive(Clone, Debug)]
pub struct PartitionSample {
    pub topic: Arc<str>,
    pub partition: i32,
    /// -1 if the partition has no leader.
    pub leader: i32,
    /// The broker id of the preferred replica.
    pub preferred_leader: i32,
    pub replicas: usize,
    pub in_sync_replicas: usize,
    /// The replicas that a reassignment is adding.
    pub adding_replicas: usize,
    pub min_insync_replicas: usize,
    /// `None` if this broker has no replica, or its log is offline.
    pub log: Option<LogSample>,
    /// Each follower's broker id and lag in milliseconds. Empty unless this broker is the leader.
    pub followers: Vec<(i32, u64)>,
    pub counts: PartitionCounts,
}

/// The certificate that a listener currently uses.
#[derive(Clone, Debug)]
pub struct CertificateSample {
    pub listener: Arc<str>,
    /// The expiry time, in seconds since the Unix epoch.
    pub expires: i64,
    /// The certificate files have changed, but the new contents cannot be loaded.
    pub is_stale: bool,
}

/// A partition's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogSample {
    pub log_start_offset: i64,
    pub high_watermark: i64,
    pub log_end_offset: i64,
    /// The size on this broker's disk.
    pub size_bytes: u64,
}

/// The maximum numbers of groups and of group offsets that are reported individually.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupBounds {
    pub groups: usize,
    pub offsets: usize,
}

/// The groups that this broker coordinates, and the share groups of which it stores share
/// partitions.
#[derive(Clone, Debug, Default)]
pub struct GroupsSample {
    /// The number of groups by type and state.
    pub by_state: BTreeMap<(&'static str, &'static str), usize>,
    /// The groups that are reported individually.
    pub shown: Vec<GroupSample>,
    /// The number of groups that are only counted.
    pub left_out: usize,
    /// Whether group offsets are reported per partition. Otherwise they are summed by topic.
    pub in_detail: bool,
}

#[derive(Clone, Debug)]
pub struct GroupSample {
    pub group: String,
    /// `None` if another broker coordinates the group.
    pub members: Option<usize>,
    /// Whether this broker coordinates the group as a share group.
    pub is_share: bool,
    /// The number of subscribed partitions that are assigned to no member. `None` if another broker
    /// coordinates the group.
    pub unowned: Option<usize>,
    /// The group's offsets, sorted by topic and partition.
    pub offsets: Vec<OffsetSample>,
}

/// A partition for which a group has committed an offset, or that is assigned to one of its
/// members.
#[derive(Clone, Debug)]
pub struct OffsetSample {
    pub topic: String,
    pub partition: i32,
    /// -1 if no offset is committed. For a share group, this is the start offset.
    pub committed: i64,
    /// `None` if no offset is committed, or the partition's leader does not respond.
    pub lag: Option<i64>,
    pub lag_seconds: Option<f64>,
}

/// A log directory.
#[derive(Clone, Debug)]
pub struct LogDirSample {
    pub path: Arc<str>,
    /// `online`, `low`, `full`, `read-only`, `hung` or `offline`.
    pub state: &'static str,
    /// The reason why the directory is offline.
    pub failure: Option<String>,
    /// The number of partitions in the directory, including those being moved into it.
    pub partitions: usize,
    /// `None` if the free space has not been measured yet, or the directory is offline.
    pub free_bytes: Option<u64>,
    pub total_bytes: Option<u64>,
}

impl LogDirSample {
    pub fn is_online(&self) -> bool {
        self.failure.is_none()
    }
}

#[derive(Clone, Debug)]
pub struct BrokerSample {
    pub id: i32,
    /// The host:port of the broker's first listener.
    pub address: String,
    pub alive: bool,
}

/// This node's state in the metadata quorum.
#[derive(Clone, Copy, Debug, Default)]
pub struct QuorumSample {
    pub state: &'static str,
    pub term: u64,
    /// The number of committed entries that this node has not applied yet.
    pub unapplied: i64,
}

/// The log cleaner's cumulative statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CleanerSample {
    pub rounds: u64,
    pub failures: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub records_read: u64,
    pub records_kept: u64,
    /// The number of batches that were copied unchanged because their records cannot be decoded.
    pub unreadable: u64,
    pub last_round_ms: u64,
    pub uncleanable: u64,
    /// The dirty ratio of the dirtiest log at the last check, in percent.
    pub max_dirty_percent: u64,
}

/// The cumulative statistics of the scrubber, which rereads sealed segments to verify their
/// checksums.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScrubSample {
    pub passes: u64,
    pub bytes: u64,
    /// The number of damaged ranges found, plus segments that could not be read at all.
    pub errors: u64,
    /// The number of ranges that are currently known to be damaged.
    pub damaged: u64,
}

/// The lag of one topic that a cluster link copies, over the partitions that this broker leads.
#[derive(Clone, Debug)]
pub struct LinkSample {
    pub link: String,
    pub topic: String,
    /// `None` while the source's end of a partition is unknown or outdated.
    pub lag_records: Option<i64>,
    pub lag_ms: i64,
}

/// All state that is read for one scrape.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    pub node_id: i32,
    /// Whether this broker accepts requests.
    pub ready: bool,
    /// All partitions in the metadata, sorted by topic and partition.
    pub partitions: Vec<PartitionSample>,
    pub certificates: Vec<CertificateSample>,
    pub log_dirs: Vec<LogDirSample>,
    pub brokers: Vec<BrokerSample>,
    /// Whether this node is the active controller.
    pub is_active_controller: bool,
    pub quorum: QuorumSample,
    /// The number of connections by client software name and version.
    pub software: BTreeMap<(String, String), usize>,
    pub recent_requests: Latencies,
    pub fetch_sessions: usize,
    /// The number of replica fetchers by their leader's id and their state.
    pub replica_fetchers: BTreeMap<(i32, &'static str), usize>,
    pub share_sessions: usize,
    /// The number of records that wait for their dead letters.
    pub dead_letters_waiting: u64,
    pub state_jobs: usize,
    pub links: Vec<LinkSample>,
    pub groups: GroupsSample,
    /// Bytes of recent batches held in memory.
    pub tail_bytes: u64,
    /// The bytes that are written but not yet on disk, for each log directory.
    pub dirty: Vec<(Arc<str>, u64)>,
    /// How often the limit of open files has slowed writes, in all log directories.
    pub open_files_exceeded: u64,
    /// The number of open transactions that this broker coordinates.
    pub open_transactions: usize,
    /// The age of the oldest open transaction.
    pub oldest_transaction_ms: i64,
    /// The number of committed group records that are not in the state store yet.
    pub image_lag_records: u64,
    pub image_failures: u64,
    pub cleaner: CleanerSample,
    pub scrub: ScrubSample,
    pub archive: ArchiveSample,
    pub tier: TierSample,
    pub table_lag_records: u64,
    pub table_error_records: u64,
    /// The problems that `/health` reports.
    pub problems: Vec<Problem>,
}

/// The operating system's statistics for this process.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessSample {
    pub cpu_seconds: f64,
    pub resident_memory_bytes: u64,
    pub virtual_memory_bytes: u64,
    pub threads: u64,
    pub open_fds: u64,
    pub max_fds: u64,
}

/// The statistics of continuous archiving. All zero without an archive.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveSample {
    pub copied_bytes: u64,
    pub failures: u64,
    pub overruns: u64,
    pub lag_records: u64,
    pub age_ms: i64,
    /// The time of the newest backup that this broker knows of.
    pub newest_backup_ms: Option<i64>,
    /// The newest time that restores every topic with a backup, or 0 if there is no such time.
    pub restorable_ms: Option<i64>,
    pub interval: std::time::Duration,
}

/// The statistics of tiered storage. All zero without it.
#[derive(Clone, Debug, Default)]
pub struct TierSample {
    /// The replicas of one topic are adjacent.
    pub replicas: Vec<TieredReplica>,
    pub copied_bytes: u64,
    pub downloaded_bytes: u64,
    pub deleted_objects: u64,
    pub failures: u64,
    pub memory_bytes: u64,
    pub cache_bytes: u64,
}
