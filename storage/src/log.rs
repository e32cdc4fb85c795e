//! One partition's log on one disk: append, read, truncate, flush, recover.
//!
//! The log owns the partition's directory, in Kafka's layout: segments (`.log` with `.index`,
//! `.timeindex` and, after an abort, `.txnindex`), producer snapshots, `leader-epoch-checkpoint`
//! and `partition.metadata`. It knows nothing of replicas or clients, and has no clock: callers
//! pass `now`.
//!
//! Invariants:
//!
//! - `local_log_start_offset <= recovery_point <= log_end_offset`, except that the start may be
//!   advanced past the recovery point. Batch offsets increase, and leader epochs never decrease.
//! - Bytes below the log end never change. Bytes beyond it are zeros or garbage that the next
//!   append overwrites. A sealed segment's file ends with its data.
//! - An append does one `pwritev`, and occasionally reserves space or creates a segment file.
//!   Indexes, snapshots and epochs are written by checkpoints, outside the lock.
//! - Everything below the checkpointed offset is synced, together with a producer snapshot for that
//!   offset. A truncation below a snapshot first removes the snapshot durably. Recovery therefore
//!   trusts the data below both the directory's recovery point and the newest snapshot, and
//!   validates every byte above.
//! - A flush through the directory's journal (`log/journaled.rs`) makes batches durable without
//!   moving the recovery point.
//! - A failed append leaves the log unchanged. A failed sync always poisons it.
//!
//! High watermarks and policies are passed in, and there are no threads. Callers guard a log with
//! one lock; only [`FlushWork::run`] is meant to run outside it.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use ottla_protocol::batch::TimestampType;
use ottla_protocol::record::{Codec, RecordLimits};
use ottla_protocol::types::{LeaderEpoch, Offset, ProducerId, TopicId};

use crate::disk::Disk;
use crate::journal::FlushTiming;
use crate::lazy::{Empty, Lazy};
use crate::sync::Mutex;

mod ahead;
mod append;
mod checkpoint;
mod cold;
pub mod compact;
mod control;
mod copy;
mod dirty;
mod epochs;
mod error;
mod headers;
mod history;
mod index;
pub mod inspect;
mod journaled;
pub mod leftovers;
mod lookup;
mod metadata;
mod mirror;
mod open;
mod producers;
pub mod quarantine;
mod read;
mod records;
mod recover;
pub mod repair;
mod report;
mod retain;
mod scan;
mod scrub;
mod segment;
mod tail;
mod tiered;
mod truncate;
mod unsynced;
mod unwritten;
mod validate;
mod youngest;
mod zeros;

#[cfg(test)]
mod tests;

pub use append::{AppendAt, Appended, Origin};
pub use checkpoint::FlushWork;
pub use cold::{ColdRead, Resident, Stamp};
pub use control::{Marker, ended_transaction};
pub use copy::{is_complete_copy, remove_copy_marker};
pub use epochs::EpochHistory;
pub use error::{
    AppendError, BadRecord, BadRecords, Fault, InvalidRecord, LogError, ReadError, RecordRule,
};
pub use history::{
    AppendTimeMetadata, History, Kept, NewTimes, Reached, RecentTimes, Removals, Shrinking, Span,
    Timeline, WindowBound,
};
pub use index::AbortedTransaction;
pub use lookup::{ByTime, TimeSearch, TimestampOffset, search_batch};
pub use mirror::{BadBatchRange, BatchRange, is_foreign_abort};
pub use open::OpenLog;
pub use producers::{ProducerBatch, ProducerEntry, ProducerError, Producers};
pub use read::LogRead;
pub use records::{RecordValidator, Sender};
pub use report::{Damage, DamageKind, RecoveryReport};
pub use retain::{Expired, OldFiles, Reason, Retention, remove_folder};
pub use scrub::{DamagedRange, ScrubWork, Scrubbed};
pub use tail::TailBudget;
pub use tiered::{TailSize, TierBoundary, TieredTransaction};
pub use youngest::AgeCheck;
pub use zeros::ZEROS_FROM_BYTES;

pub(crate) use history::deleted_below;
pub(crate) use metadata::{sync as sync_partition_metadata, write as write_partition_metadata};

use ahead::Ahead;
use checkpoint::{Begun, Writer};
use compact::PendingSwap;
use error::AtPath;
use history::OwnTimeline;
use journaled::{Buffered, FilePosition, JournalLink};
use producers::idle::IdleProducers;
use segment::Segment;
use tail::Tail;
use unwritten::UnwrittenFirsts;
pub use unwritten::is_later_sequence;
use zeros::Zeros;

/// How much log validation a client's batch gets before it is appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Validation {
    /// Validate every record, except in compressed batches from client software that is known to
    /// write them correctly.
    #[default]
    Header,
    /// Validate every record, regardless of the client.
    Strict,
}

/// The part of a topic's configuration that its logs need.
#[derive(Clone, Debug, PartialEq)]
pub struct LogConfig {
    pub segment_size_bytes: u32,
    pub segment_ms: i64,
    pub segment_index_bytes: u32,
    pub index_interval_bytes: u32,
    pub max_message_bytes: u32,
    /// The limit for one record of a compressed batch, after decompression.
    pub max_decompressed_record_bytes: Option<u32>,
    pub timestamp_type: TimestampType,
    pub timestamp_before_max_ms: i64,
    pub timestamp_after_max_ms: i64,
    /// Reserve a segment's whole space when it is created, instead of in steps.
    pub preallocate: bool,
    /// Zeros are written ahead of small syncs once a segment is this large
    /// ([`Log::write_zeros_ahead`]).
    pub zeros_from_bytes: u32,
    pub producer_id_expiration_ms: i64,
    /// The maximum number of producers in memory. Beyond it, the least recently active ones are
    /// moved to files.
    pub producer_count_max: usize,
    pub compacted: bool,
    /// Whether the log stores its append times and its window, the range of past states that can be
    /// rebuilt exactly (`log/history.rs`).
    pub keeps_history: bool,
    /// Whether the partition has a remote tier when its log is opened. The log then starts at its
    /// checkpointed offset, even if the first segment starts later.
    pub has_tier: bool,
    pub validation: Validation,
    /// The codec in which clients' batches are stored. `None` keeps the producer's codec.
    pub recompression: Option<Codec>,
    /// The limits on a batch's size after decompression.
    pub record_limits: RecordLimits,
    /// The memory budget for tail caches, shared by all logs of a broker.
    pub tail_budget: Arc<TailBudget>,
    pub flush_timing: FlushTiming,
}

impl Default for LogConfig {
    /// Kafka's defaults.
    fn default() -> LogConfig {
        LogConfig {
            segment_size_bytes: 1 << 30,
            segment_ms: 7 * 24 * 60 * 60 * 1_000,
            segment_index_bytes: 10 << 20,
            index_interval_bytes: 4_096,
            max_message_bytes: 1_048_588,
            max_decompressed_record_bytes: None,
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: 60 * 60 * 1_000,
            preallocate: false,
            zeros_from_bytes: ZEROS_FROM_BYTES,
            producer_id_expiration_ms: 24 * 60 * 60 * 1_000,
            producer_count_max: 20_000,
            compacted: false,
            keeps_history: false,
            has_tier: false,
            validation: Validation::Header,
            recompression: None,
            record_limits: RecordLimits::default(),
            tail_budget: TailBudget::new(64 << 20),
            flush_timing: FlushTiming::Immediate,
        }
    }
}

/// One partition's log. See the module documentation for its invariants.
pub struct Log {
    disk: Arc<dyn Disk>,
    dir: Arc<str>,
    topic_id: TopicId,
    config: Arc<LogConfig>,
    /// The segments in order of base offset; the last one is active. Empty until a new log's first
    /// append.
    segments: Vec<Segment>,
    size_bytes: u64,
    local_log_start_offset: Offset,
    /// The start of the whole log, if only the remote tier has its first records; see `tiered.rs`.
    tier_start: Option<Offset>,
    log_end_offset: Offset,
    /// All records below this offset are synced.
    recovery_point: Offset,
    /// All data before this position is synced or in the journal.
    durable: FilePosition,
    journal: Option<JournalLink>,
    /// The batches for the next flush through the journal. The lock lets a flush, which begins
    /// with a shared reference, take them.
    buffered: parking_lot::Mutex<Lazy<Buffered>>,
    /// All records below this offset are synced together with their indexes, epochs and producer
    /// state.
    checkpointed: Offset,
    epochs: EpochHistory,
    /// The epochs of deleted records, from the one before the checkpointed log start offset on. The
    /// file keeps them, because a crash can bring records back, and because a copy that ends at the
    /// log start offset needs the last one to rule out a truncation.
    deleted_epochs: Lazy<EpochHistory>,
    /// Incremented by each change to the epochs. `epochs_written` is the version in the file.
    epochs_version: u64,
    epochs_written: u64,
    /// Whether the latest epoch has no record yet. It then need not be written, because a restart
    /// begins a new epoch anyway.
    epoch_unused: bool,
    producers: Lazy<Producers>,
    idle_producers: Lazy<IdleProducers>,
    unwritten_firsts: UnwrittenFirsts,
    tail: Tail,
    directory: Lazy<Directory>,
    /// Producer snapshots in the directory.
    snapshots: Lazy<BTreeSet<Offset>>,
    /// Producer snapshots taken at segment rolls, to be written by the next checkpoint.
    pending_snapshots: Lazy<Vec<(Offset, Vec<u8>)>>,
    /// The bytes at the end of the log that are neither synced nor handed to write-back.
    dirty_bytes: u32,
    /// Held while files other than segments are written. It contains the files' generation, so that
    /// a checkpoint superseded by a truncation or by compaction writes nothing.
    writer: LazyLock<Arc<Mutex<Writer>>>,
    begun: parking_lot::Mutex<Lazy<Begun>>,
    generation: u64,
    truncations: u64,
    /// The offset below which the log has been compacted.
    compacted_to: Offset,
    /// Below this offset there may be batches without records, because a compaction round has
    /// started or ended there.
    sparse_to: Offset,
    /// The known corrupt ranges in segments; see `scrub.rs`.
    holes: Lazy<Vec<DamagedRange>>,
    swap: Option<PendingSwap>,
    /// Whether compaction has built indexes that are not written yet.
    indexes_unwritten: bool,
    /// Whether a scan of some segment would stop at unreadable bytes.
    damaged: bool,
    poisoned: bool,
    /// Whether bytes of a failed write may remain beyond the end of the active segment.
    trim_pending: bool,
    ahead: Ahead,
    zeros: Lazy<Zeros>,
    timeline: OwnTimeline,
}

/// Tracks the unsynced changes to the log's directory.
#[derive(Default)]
struct Directory {
    exists: bool,
    /// Whether `partition.metadata` is unsynced. Its handle is not kept, because creating many logs
    /// at once would then need twice as many descriptors.
    metadata_unsynced: bool,
    /// Whether the directory's own name is not yet synced in its parent.
    new: bool,
    changes: u64,
    synced: u64,
}

impl Empty for Directory {
    const EMPTY: &'static Self = &Directory {
        exists: false,
        metadata_unsynced: false,
        new: false,
        changes: 0,
        synced: 0,
    };
}

impl Log {
    /// A new, empty log. Nothing is written before the first append.
    pub fn create(
        disk: Arc<dyn Disk>,
        dir: &str,
        topic_id: TopicId,
        config: LogConfig,
    ) -> Result<Log, LogError> {
        let mut log = Log::empty(disk, dir, config, Offset::ZERO);
        log.topic_id = topic_id;
        Ok(log)
    }

    fn empty(disk: Arc<dyn Disk>, dir: &str, config: LogConfig, start: Offset) -> Log {
        Log {
            timeline: OwnTimeline::default(),
            disk,
            dir: Arc::from(dir),
            topic_id: TopicId::ZERO,
            tail: Tail::new(Arc::clone(&config.tail_budget)),
            config: Arc::new(config),
            segments: Vec::new(),
            size_bytes: 0,
            local_log_start_offset: start,
            tier_start: None,
            log_end_offset: start,
            recovery_point: start,
            durable: (start, 0),
            journal: None,
            buffered: parking_lot::Mutex::default(),
            checkpointed: start,
            epochs: EpochHistory::default(),
            deleted_epochs: Lazy::default(),
            epochs_version: 0,
            epochs_written: 0,
            epoch_unused: false,
            producers: Lazy::default(),
            idle_producers: Lazy::default(),
            unwritten_firsts: UnwrittenFirsts::default(),
            directory: Lazy::default(),
            snapshots: Lazy::default(),
            pending_snapshots: Lazy::default(),
            dirty_bytes: 0,
            writer: LazyLock::new(|| Arc::new(Mutex::new(Writer::default()))),
            begun: parking_lot::Mutex::default(),
            generation: 0,
            truncations: 0,
            compacted_to: Offset::ZERO,
            sparse_to: Offset::ZERO,
            holes: Lazy::default(),
            swap: None,
            indexes_unwritten: false,
            damaged: false,
            poisoned: false,
            trim_pending: false,
            ahead: Ahead::default(),
            zeros: Lazy::default(),
        }
    }

    /// The directory's name, relative to the log directory.
    pub fn dir(&self) -> &str {
        &self.dir
    }

    /// Returns the topic id from `partition.metadata`, or zero if it is missing.
    pub fn topic_id(&self) -> TopicId {
        self.topic_id
    }

    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    /// Changes the configuration from the next append on. Existing records are unaffected.
    pub fn set_config(&mut self, config: LogConfig) {
        if !Arc::ptr_eq(&config.tail_budget, &self.config.tail_budget) {
            self.tail = Tail::new(Arc::clone(&config.tail_budget));
        }
        self.config = Arc::new(config);
    }

    /// The first offset that is read from this disk; see also [`Log::log_start_offset`].
    pub fn local_log_start_offset(&self) -> Offset {
        self.local_log_start_offset
    }

    /// The offset of the next record.
    pub fn log_end_offset(&self) -> Offset {
        self.log_end_offset
    }

    /// Returns the offset below which all records are synced.
    pub fn recovery_point(&self) -> Offset {
        self.recovery_point
    }

    /// Returns the offset to store in the directory's `recovery-point-offset-checkpoint`, where
    /// recovery starts. It trails [`Log::recovery_point`], because indexes and producer state must
    /// be synced too.
    pub fn checkpointed_offset(&self) -> Offset {
        self.checkpointed
    }

    /// Returns the total size of all segments.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the size of all segments except the active one.
    pub fn sealed_bytes(&self) -> u64 {
        let active = self.segments.last().map_or(0, |last| last.size_bytes);
        self.size_bytes - u64::from(active)
    }

    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// The base offset of the segment that is appended to.
    pub fn active_segment_base(&self) -> Option<Offset> {
        self.segments.last().map(|segment| segment.base_offset)
    }

    /// Whether a sync has failed. A poisoned log accepts no appends or flushes, but can still be
    /// read.
    pub fn poisoned(&self) -> bool {
        self.poisoned
    }

    pub fn leader_epochs(&self) -> &EpochHistory {
        &self.epochs
    }

    /// Records that `epoch` starts at the log end. An epoch that is not newer is ignored.
    pub fn assign_leader_epoch(&mut self, epoch: LeaderEpoch) {
        self.epoch_unused |= self.epochs.assign(epoch, self.log_end_offset);
    }

    /// Removes the leader epochs in which nothing was written. Called when the replica becomes a
    /// follower, because fetched batches may have an older epoch than one that it never used.
    pub fn forget_unused_epochs(&mut self) {
        let changed = self.epochs.truncate_from_end(self.log_end_offset);
        self.epochs_version += u64::from(changed && !self.epoch_unused);
        self.epoch_unused = false;
    }

    /// The largest epoch in the log that is not above `epoch`, and the offset where it ends.
    pub fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.epochs.end_offset_for(epoch, self.log_end_offset)
    }

    /// Returns where the copied records end, if `epoch` can only be one of the log they came from.
    pub fn end_of_copy(&self, epoch: LeaderEpoch) -> Option<Offset> {
        self.epochs.end_of_copy(epoch, self.log_end_offset)
    }

    /// Returns the state of one of this cluster's producers. For an idle producer this may read
    /// from disk.
    pub fn producer(&self, id: ProducerId) -> Result<Option<Cow<'_, ProducerEntry>>, LogError> {
        if let Some(entry) = self.producers.get(id) {
            return Ok((!entry.is_foreign()).then_some(Cow::Borrowed(entry)));
        }
        let found = self
            .idle_producers
            .find((&*self.disk, &self.dir), id, self.log_end_offset);
        let found = found.at_path(&self.dir)?;
        Ok(found.map(|entry| Cow::Owned(*entry)))
    }

    /// Returns the producers in memory, which include all those with an open transaction.
    pub fn producers(&self) -> &Producers {
        &self.producers
    }

    /// Expires the producers that have not written within the expiration time. Returns how many
    /// were removed from memory.
    pub fn expire_producers(&mut self, now_ms: i64) -> usize {
        if !self.producers.is_allocated() && !self.idle_producers.is_allocated() {
            return 0;
        }
        let expiration_ms = self.config.producer_id_expiration_ms;
        self.idle_producers
            .expire((&*self.disk, &self.dir), now_ms, expiration_ms);
        self.producers.expire(now_ms, expiration_ms)
    }

    /// Returns the last stable offset, up to which a read_committed consumer may read.
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        match self.producers.first_unstable(high_watermark) {
            Some(first) => first.max(self.local_log_start_offset).min(high_watermark),
            None => high_watermark,
        }
    }

    /// Records the number of the transaction that the producer's last marker ended.
    pub fn note_ended(&mut self, producer_id: ProducerId, number: i64) {
        self.producers.note_ended(producer_id, number);
    }

    /// Drops the state of ended transactions whose markers are now below the high watermark.
    /// Returns true if there were any, in which case the last stable offset may have advanced.
    pub fn high_watermark_advanced(&mut self, high_watermark: Offset) -> bool {
        let producers = self.producers.allocated();
        producers.is_some_and(|producers| producers.forget_replicated(high_watermark))
    }

    /// Releases an idle log's reloadable resources: the tail cache, reserved space, and the handles
    /// and indexes of synced segments. Returns true if [`Log::begin_idle_checkpoint`] would allow
    /// it to release more.
    pub fn release_caches(&mut self) -> bool {
        self.tail.clear();
        if let Some(timeline) = self.used_timeline() {
            timeline.release();
        }
        if self.poisoned {
            return false;
        }
        let flushed = self.recovery_point;
        if flushed == self.log_end_offset
            && let Some(active) = self.segments.last()
            && (!self.config.preallocate || active.has_zeros())
        {
            // A failure is harmless: it only wastes space, and closing the log truncates the zeros.
            let _ = self.release_active_reserve();
        }
        let active = self.segments.len().saturating_sub(1);
        for at in 0..self.segments.len() {
            if self.segment_end(at) <= flushed {
                self.segments[at].release(at < active || self.damaged);
            }
        }
        self.segments.shrink_to_fit();
        let loaded = |segment: &Segment| {
            let index = segment.loaded_index();
            index.is_some_and(|index| index.aborted_known)
        };
        let more = self.zeros.has_trims() || self.segments.iter().any(loaded);
        flushed == self.log_end_offset && more
    }

    /// Heap memory of the indexes, for metrics.
    pub fn index_heap_bytes(&self) -> usize {
        self.segments.iter().map(Segment::heap_bytes).sum()
    }

    /// Returns the end offset of the segment at this index.
    fn segment_end(&self, at: usize) -> Offset {
        self.segments
            .get(at + 1)
            .map_or(self.log_end_offset, |next| next.base_offset)
    }

    /// Returns the index of the segment that contains `offset`: the last one that starts at or
    /// below it, or else the first.
    fn segment_of(&self, offset: Offset) -> usize {
        let after = self
            .segments
            .partition_point(|segment| segment.base_offset <= offset);
        after.saturating_sub(1)
    }

    /// Asserts the log's invariants, for debug builds, simulation and tests.
    pub fn check_invariants(&self) {
        assert!(self.local_log_start_offset <= self.log_end_offset);
        assert!(self.tier_start < Some(self.local_log_start_offset));
        assert!(self.recovery_point <= self.log_end_offset);
        assert!(self.checkpointed <= self.recovery_point);
        let bases = self.segments.windows(2);
        bases.for_each(|pair| assert!(pair[0].base_offset < pair[1].base_offset));
        let size: u64 = self
            .segments
            .iter()
            .map(|segment| u64::from(segment.size_bytes))
            .sum();
        assert_eq!(size, self.size_bytes);
        if let Some(last) = self.segments.last() {
            assert!(last.base_offset <= self.log_end_offset);
            assert!(last.size_bytes > 0 || last.base_offset == self.log_end_offset);
        }
        self.producers.check_invariants();
    }
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log")
            .field("dir", &self.dir)
            .field("local_log_start_offset", &self.local_log_start_offset)
            .field("log_end_offset", &self.log_end_offset)
            .field("recovery_point", &self.recovery_point)
            .field("segments", &self.segments.len())
            .finish_non_exhaustive()
    }
}
