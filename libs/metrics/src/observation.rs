//! What a broker looks like at one moment, for the metrics that are not counted but looked at: its
//! partitions, the cluster's brokers, sessions. Plain data; whoever answers `/metrics` fills it in.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_protocol::health::Problem;

use super::PartitionCounts;
use super::recent::Latencies;

/// One partition as this broker knows it, hosted here or not.
#[derive(Clone, Debug)]
pub struct PartitionSample {
    pub topic: Arc<str>,
    pub partition: i32,
    /// -1: none.
    pub leader: i32,
    /// The broker that leads when everything is well.
    pub preferred_leader: i32,
    pub replicas: usize,
    pub in_sync_replicas: usize,
    pub min_insync_replicas: usize,
    /// `None`: not hosted here, or its log is offline.
    pub log: Option<LogSample>,
    /// Followers, if this broker leads, and for how many milliseconds each has been behind.
    pub followers: Vec<(i32, u64)>,
    pub counts: PartitionCounts,
}

/// The certificate in force on a listener.
#[derive(Clone, Debug)]
pub struct CertificateSample {
    pub listener: Arc<str>,
    /// In seconds since 1970.
    pub expires: i64,
    /// Its files have changed into something that cannot be used.
    pub is_stale: bool,
}

/// A partition's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogSample {
    pub log_start_offset: i64,
    pub high_watermark: i64,
    pub log_end_offset: i64,
    pub size_bytes: u64,
}

/// How many groups, and how many of their offsets, are shown one by one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupBounds {
    pub groups: usize,
    pub offsets: usize,
}

/// The groups that this broker coordinates.
#[derive(Clone, Debug, Default)]
pub struct GroupsSample {
    /// By type and state.
    pub by_state: BTreeMap<(&'static str, &'static str), usize>,
    /// Those that are shown one by one.
    pub shown: Vec<GroupSample>,
    /// How many are only counted.
    pub left_out: usize,
    /// Offsets are shown one by one; otherwise they are summed by topic.
    pub in_detail: bool,
}

#[derive(Clone, Debug)]
pub struct GroupSample {
    pub group: String,
    pub members: usize,
    /// Partitions of topics that it subscribes to and that none of its members reads.
    pub unowned: usize,
    /// Sorted by topic and partition.
    pub offsets: Vec<OffsetSample>,
}

/// A partition that a group has committed an offset for, or that one of its members reads.
#[derive(Clone, Debug)]
pub struct OffsetSample {
    pub topic: String,
    pub partition: i32,
    /// -1: nothing is committed.
    pub committed: i64,
    /// `None`: nothing is committed, or the partition's leader does not answer.
    pub lag: Option<i64>,
    pub lag_seconds: Option<f64>,
}

/// A log directory.
#[derive(Clone, Debug)]
pub struct LogDirSample {
    pub path: Arc<str>,
    /// `online`, `low`, `full`, `read-only`, `hung` or `offline`.
    pub state: &'static str,
    /// Why it is offline.
    pub failure: Option<String>,
    /// Partitions that are in it or on their way there.
    pub partitions: usize,
    /// `None`: nobody has looked yet, or it is offline.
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
    /// host:port of its first listener.
    pub address: String,
    pub alive: bool,
}

/// This node's part in the metadata log.
#[derive(Clone, Copy, Debug, Default)]
pub struct QuorumSample {
    pub state: &'static str,
    pub term: u64,
    /// Entries that are committed and not in force here.
    pub unapplied: i64,
}

/// What compaction has done so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CleanerSample {
    pub rounds: u64,
    pub failures: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub records_read: u64,
    pub records_kept: u64,
    /// Batches that were copied because their records cannot be read.
    pub unreadable: u64,
    pub last_round_ms: u64,
    pub uncleanable: u64,
    /// Of the dirtiest log at the last look.
    pub max_dirty_percent: u64,
}

/// What the scrub has done so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScrubSample {
    pub passes: u64,
    pub bytes: u64,
    /// Damaged places, and segments that could not be read at all.
    pub errors: u64,
    /// Places that are known to be damaged now.
    pub damaged: u64,
}

/// The partitions of one linked topic that this broker leads.
#[derive(Clone, Debug)]
pub struct LinkSample {
    pub link: String,
    pub topic: String,
    pub lag_records: i64,
    pub lag_ms: i64,
}

/// Everything looked at for one answer.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    pub node_id: i32,
    /// This broker takes requests.
    pub ready: bool,
    /// Sorted by topic and partition.
    pub partitions: Vec<PartitionSample>,
    pub certificates: Vec<CertificateSample>,
    pub log_dirs: Vec<LogDirSample>,
    pub brokers: Vec<BrokerSample>,
    /// The cluster has an active controller, and it is this node.
    pub is_active_controller: bool,
    pub quorum: QuorumSample,
    /// Connections by the name and the version of their software.
    pub software: BTreeMap<(String, String), usize>,
    pub recent_requests: Latencies,
    pub fetch_sessions: usize,
    pub state_jobs: usize,
    pub links: Vec<LinkSample>,
    pub groups: GroupsSample,
    /// Bytes of recent batches held in memory.
    pub tail_bytes: u64,
    /// Written and waiting for the disk, of each log directory.
    pub dirty: Vec<(Arc<str>, u64)>,
    /// Transactions that are open, of the ids that this broker coordinates.
    pub open_transactions: usize,
    /// For how long the oldest of them is.
    pub oldest_transaction_ms: i64,
    /// Committed records of groups that are not in their images.
    pub image_lag_records: u64,
    pub image_failures: u64,
    pub cleaner: CleanerSample,
    pub scrub: ScrubSample,
    pub archive: ArchiveSample,
    /// What `/health` reports.
    pub problems: Vec<Problem>,
}

/// This process at one moment, as the system sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessSample {
    pub cpu_seconds: f64,
    pub resident_memory_bytes: u64,
    pub virtual_memory_bytes: u64,
    pub threads: u64,
    pub open_fds: u64,
    pub max_fds: u64,
}

/// Continuous archiving; all zero without an archive.
#[derive(Clone, Copy, Debug, Default)]
pub struct ArchiveSample {
    pub copied_bytes: u64,
    pub failures: u64,
    pub overruns: u64,
    pub lag_records: u64,
    pub age_ms: i64,
    pub interval: std::time::Duration,
}
