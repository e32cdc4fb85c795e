//! A partition: its log and its replica state, guarded by one briefly held lock.
//!
//! Every operation locks, works on `&mut` data, unlocks, and only then carries out its effects
//! (waking requests). Nothing here awaits or takes a second lock. An fsync runs without the lock,
//! between `begin_flush` and `finish_flush`. Readers that only need to detect a change read
//! `changes`, a counter that is bumped by every event relevant to a delayed fetch. A fetch session
//! reads only the partitions on its ready list, so every change that a reader at the end of the log
//! could notice must also put the partition there.
//!
//! One replica is the leader and the others follow it (`partition/following.rs`). Followers reject
//! leader-only operations under the same lock.
//!
//! A partition whose log could not be opened or synced is offline: it returns `Offline` until the
//! broker is restarted. The log manages offsets, epochs and batches; the high watermark is in
//! `partition/state.rs`.

mod chores;
mod compacting;
mod damage;
mod deleting;
mod divergence;
mod fetch_clock;
mod first_batch;
mod following;
mod guarded_log;
mod history;
pub mod insync;
mod isr_check;
pub mod map;
mod mirroring;
mod moving;
mod permits;
mod reading;
mod refused;
mod replica_selection;
mod retaining;
pub mod state;
mod streaming;
mod tiering;
mod transactions;
pub(crate) mod truncating;
mod writing;

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use ottla_config::TopicConfig;
use ottla_controller::command::IsrChange;
use ottla_controller::record::PartitionEpoch;
use ottla_controller::tier::TierState;
use ottla_metrics::PartitionCounters;
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, TopicId, TopicPartition};
use ottla_storage::lazy::Lazy;
use ottla_storage::log::compact::TombstoneGuard;
use ottla_storage::log::{
    AppendError, BadBatchRange, Log, LogConfig, LogError, ReadError, RecordValidator,
};
use ottla_storage::scheduler::JournalCredit;

use crate::clock::Clock;
use crate::deletion::{ALL_OFFSETS, Reason};
use crate::dirty::DirtyShare;
use crate::hold::Hold;
use crate::key_order::KeyOrder;
use crate::lease::Lease;
use crate::log_dirs::{DirAssignment, LogDir, NoSpace};
use crate::metadata::MetadataCache;
use crate::purgatory::{ProduceWait, Waiter, Watches, wake_fetches};
use crate::sync::{AtomicBool, AtomicU8, AtomicU64, Mutex, MutexGuard};
use chores::{Chores, Listing};
use first_batch::FirstBatches;
use isr_check::IsrCheckList;
use moving::Moving;
use refused::Refused;
use state::{FlushDue, FlushPolicy, PartitionState};

pub(crate) use chores::Chore;
pub use compacting::PermittedRound;
pub use divergence::{Divergence, Truncation};
pub use fetch_clock::FetchClock;
pub use first_batch::is_foreign_producer;
pub use following::{FollowFrom, FollowPositions, LeaderOffsets, Replicated};
pub use guarded_log::GuardedLog;
pub use insync::{Assignment, FOLLOWER_STALL, IsrCheck};
pub use moving::{Copied, FutureSample};
pub use reading::{
    ColdPart, Follower, Isolation, PartitionRead, Progress, ReadFrom, Reading, Warmed, Watermarks,
};
pub use retaining::RetentionCheck;
pub use tiering::{TierView, TieredRead};
pub use transactions::{AppendCondition, Epochs, Guard, TransactionStatus};
pub use writing::{Appended, Dirtied, Flush, flush_policy};

/// The reason why a partition operation failed.
#[derive(Debug, thiserror::Error)]
pub enum PartitionError {
    #[error("the partition's log is offline after a disk error")]
    Offline,
    #[error("this broker no longer hosts the partition")]
    NotHosted,
    #[error("this broker does not lead the partition")]
    NotLeader,
    #[error("{in_sync} replicas are in sync, fewer than min.insync.replicas")]
    TooFewInSync { in_sync: usize },
    #[error("fewer replicas than min.insync.replicas were in sync after the records were written")]
    TooFewInSyncAfterAppend,
    #[error(
        "this broker can reach neither all in-sync replicas nor a majority of the controllers, \
         which could shrink the ISR: start the missing nodes, or repair the network"
    )]
    InMinority,
    #[error(
        "not all in-sync replicas have fetched since the requested time: another broker may be \
         the leader"
    )]
    Unconfirmed,
    #[error("the transaction that the batch belongs to has ended")]
    TransactionEnded,
    #[error("the log ends at {0}, not where its writer expected")]
    EndsElsewhere(Offset),
    #[error("a key of the batch has a record at offset {0}, which its writer has not seen")]
    KeyWritten(Offset),
    #[error("the records that the writer has not seen cannot be checked: {0}")]
    Unchecked(String),
    #[error("the log grew too much while the keys of the batch were checked; try again")]
    Overtaken,
    #[error("an earlier batch of the producer may be missing; send the oldest batch again")]
    EarlierBatchAwaited,
    #[error("the partition has no earlier batch of the producer; abort, and begin a new epoch")]
    SequenceUnknown,
    #[error(
        "the topic is a mirror (see its ottla.mirror.of) and takes no records from producers: \
         write to its source, or promote it with `ottla link promote`"
    )]
    Mirror,
    #[error(
        "the topic is a mirror that is being restored, and takes records when that has finished"
    )]
    BeingRestored,
    #[error("the topic is not a mirror: it has no ottla.mirror.of, or was released")]
    NoMirror,
    #[error("the partition is a mirror, or still has open transactions of its source")]
    Unreleased,
    #[error("the batch range is refused: {0}")]
    BadBatchRange(#[from] BadBatchRange),
    #[error("the partition is changing its log directory; try again")]
    Moving,
    /// The disk is stalled and may recover; see `crate::log_dirs`.
    #[error("the disk of the partition's log directory does not answer; try again")]
    DiskStalled,
    /// The reader must get the records from the tier, or start above them if it is a follower.
    #[error("only the remote tier has the records below offset {}", .0.local_start)]
    Tiered(Box<TieredRead>),
    #[error("the leader epoch {asked} is older than the current one, {current}")]
    FencedLeaderEpoch {
        asked: LeaderEpoch,
        current: LeaderEpoch,
    },
    #[error("the leader epoch {asked} is newer than the current one, {current}")]
    UnknownLeaderEpoch {
        asked: LeaderEpoch,
        current: LeaderEpoch,
    },
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Log(#[from] LogError),
}

/// A partition's offsets as stored in its directory's checkpoint files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct CheckpointOffsets {
    pub recovery_point: Offset,
    pub log_start_offset: Offset,
    pub high_watermark: Offset,
    pub compacted_to: Offset,
}

/// The condition that must hold before a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommitCondition {
    /// All records before this offset must be committed.
    pub end: Offset,
    /// The leader epoch of the write. A later leader may have written other records at these
    /// offsets.
    pub leader_epoch: LeaderEpoch,
    /// Whether all in-sync replicas must have the records, not only the leader.
    pub by_all: bool,
}

/// The settings that a topic's configuration implies for one of its partitions.
pub struct Configured {
    pub topic: Arc<TopicConfig>,
    pub log: LogConfig,
    pub policy: FlushPolicy,
}

/// The parts of the broker that all its partitions share.
pub struct PartitionContext {
    /// The lease that must be valid for a leader to acknowledge writes on its own.
    lease: Arc<Lease>,
    clock: Arc<dyn Clock>,
    hold: Arc<Hold>,
    key_order: KeyOrder,
    first_batches: FirstBatches,
    /// Whether followers serve consumers, and so need every new high watermark at once.
    is_rack_aware: bool,
    pub(crate) isr_check: IsrCheckList,
    pub(crate) chores: Chores,
    /// The validator of the last configured log. A topic's logs are configured in a row, so they
    /// share it.
    last_validator: parking_lot::Mutex<Arc<RecordValidator>>,
    /// How often any partition has been locked.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) visits: std::sync::atomic::AtomicU64,
}

impl PartitionContext {
    pub(crate) fn new(
        lease: &Arc<Lease>,
        clock: &Arc<dyn Clock>,
        hold: &Arc<Hold>,
        metadata: &Arc<MetadataCache>,
        is_rack_aware: bool,
    ) -> Arc<PartitionContext> {
        Arc::new(PartitionContext {
            lease: Arc::clone(lease),
            clock: Arc::clone(clock),
            hold: Arc::clone(hold),
            key_order: KeyOrder::default(),
            first_batches: FirstBatches::new(metadata),
            is_rack_aware,
            isr_check: IsrCheckList::default(),
            chores: Chores::default(),
            last_validator: Arc::new(LogConfig::default().record_validator()).into(),
            #[cfg(any(test, feature = "testing"))]
            visits: std::sync::atomic::AtomicU64::new(0),
        })
    }
}

/// The arguments of [`Partition::new`].
pub(crate) struct NewPartition {
    pub(crate) topic: Arc<str>,
    pub(crate) topic_id: TopicId,
    pub(crate) index: i32,
    /// The log, which must be fully flushed. Without one the partition is offline, and clients get
    /// an error that makes them retry later or elsewhere.
    pub(crate) log: Option<Log>,
    pub(crate) dir_assignment: DirAssignment,
    pub(crate) assignment: Assignment,
    /// The offset up to which all in-sync replicas are known to have the records.
    pub(crate) committed: Offset,
    pub(crate) config: Arc<TopicConfig>,
    pub(crate) policy: FlushPolicy,
    /// Whether producers may continue the sequence numbers of a deleted topic of the same name.
    pub(crate) has_predecessor: bool,
    pub(crate) context: Arc<PartitionContext>,
}

/// One partition of a topic, of which this broker has a replica.
pub struct Partition {
    pub topic: Arc<str>,
    pub topic_id: TopicId,
    pub index: i32,
    pub counters: PartitionCounters,
    changes: AtomicU64,
    /// Counts appends. Followers may read appended records that consumers cannot read yet.
    appends: AtomicU64,
    /// The validation and recompression to apply to client batches before an append. Readable
    /// without the lock.
    record_validator: ArcSwap<RecordValidator>,
    /// False once the partition is deleted or closed. Readable without the lock.
    hosted: AtomicBool,
    context: Arc<PartitionContext>,
    /// Whether appends are ordered by key. Cached from `config`, because every append checks it.
    orders_keys: std::sync::atomic::AtomicBool,
    /// Whether the topic has a state window. Every append asks this without the lock.
    has_window: std::sync::atomic::AtomicBool,
    tombstone_guard: ArcSwapOption<TombstoneGuard>,
    config: ArcSwap<TopicConfig>,
    /// The delayed consumer fetches. Locked after `inner`, and never held during disk I/O.
    fetches: Mutex<Watches>,
    /// The delayed follower fetches. Locked after `inner`, and never held during disk I/O.
    follower_fetches: Mutex<Watches>,
    listing: Listing,
    refused: Refused,
    /// See [`NewPartition::has_predecessor`].
    has_predecessor: bool,
    /// Whether a read has found corrupt data: `NO_CORRUPTION`, `CORRUPTION_FOUND` or
    /// `CORRUPTION_REPORTED`.
    suspicion: AtomicU8,
    damaged_at: damage::DamagedAt,
    /// The partition's log directory, readable without the lock, whose holder may be blocked on
    /// that disk.
    place: ArcSwap<LogDir>,
    /// The target directory of `inner.moving`, readable without the lock.
    bound_for: ArcSwapOption<LogDir>,
    inner: Mutex<Inner>,
}

enum LogSlot {
    Open(Box<GuardedLog>),
    Offline,
    /// Deleted, or closed at shutdown. In the latter case it holds the offsets for the checkpoint
    /// files.
    Closed(Option<Box<CheckpointOffsets>>),
}

struct Inner {
    slot: LogSlot,
    dir_assignment: DirAssignment,
    state: PartitionState,
    /// Produce requests that wait for the high watermark, with their required offset, in ascending
    /// order.
    produces: Lazy<VecDeque<(Offset, Arc<ProduceWait>)>>,
    /// Produce requests that wait for a flush because the dirty budget is exhausted, in the same
    /// order.
    slowed: Lazy<VecDeque<(Offset, Arc<ProduceWait>)>>,
    dirty: DirtyShare,
    config: Arc<TopicConfig>,
    /// Whether the log was read or written since the last idle check.
    used: bool,
    /// Set while the partition is being moved to another directory.
    moving: Option<Box<Moving>>,
    /// Set during the last step of a move, when writes and flushes are paused.
    is_paused: bool,
    /// Whether a flush was requested while flushes were paused.
    is_flush_deferred: bool,
    /// The number of running flushes and checkpoints.
    flushing: u32,
    credit: JournalCredit,
    /// Whether this replica leads a released mirror that still has open transactions from its
    /// source.
    owes_aborts: bool,
    /// The newest state of the remote tier that this replica has seen in the metadata.
    tier: Option<Arc<TierState>>,
    /// Whether this replica is the leader, but its log lacks tiered records or their markers.
    is_behind_tier: bool,
    /// The leader epoch in which this replica has last caught up with the tier.
    caught_up_in: LeaderEpoch,
    /// The partition's entry for the list of the ISR check, while it is not on that list.
    unlisted: Option<Weak<Partition>>,
    /// Set while an operation holds the lock. The next holder finds it set only after a panic.
    busy: bool,
}

/// Wake-ups collected under the lock and carried out after it.
#[derive(Default)]
struct Effects {
    fetches: Vec<Arc<Waiter>>,
    produces: Vec<Arc<ProduceWait>>,
    disk_error: Option<(Arc<LogDir>, DiskError)>,
    /// Set if a background scan found nothing to do here, so that the access does not trigger
    /// another scan.
    found_nothing: bool,
}

/// An I/O error to report to the log directory after the lock is released.
enum DiskError {
    Written(String, std::io::Error),
    Read(std::io::Error),
}

impl Effects {
    fn carry_out(self) {
        match self.disk_error {
            Some((dir, DiskError::Written(path, error))) => dir.report(&path, &error),
            Some((dir, DiskError::Read(error))) => dir.suspect(&error),
            None => {}
        }
        wake_fetches(self.fetches);
        for wait in self.produces {
            wait.complete_one();
        }
    }
}

impl std::fmt::Debug for Partition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Partition({}-{})", self.topic, self.index)
    }
}

impl Partition {
    /// Creates a partition. If this replica is the leader, the start of its leader epoch is
    /// recorded in the log.
    pub(crate) fn new(mut new: NewPartition) -> Partition {
        let mut end = Offset::ZERO;
        if let Some(log) = &mut new.log {
            if new.assignment.is_led_here() {
                log.assign_leader_epoch(new.assignment.leader_epoch)
            } else {
                log.forget_unused_epochs()
            }
            log.use_journal(Arc::clone(&new.dir_assignment.journal));
            end = log.log_end_offset();
            // Only committed records are deleted. After a crash, the checkpointed high watermark
            // can be older than the checkpointed log start offset.
            new.committed = new.committed.max(log.local_log_start_offset());
        }
        let tier = new.assignment.tier.take();
        let mut state = PartitionState::new(new.policy, new.assignment, end, new.committed);
        state.insync.set_min_isr(min_isr(&new.config));
        let (validator, slot) = match new.log {
            Some(mut log) => {
                let validator = log.share_validator(&mut new.context.last_validator.lock());
                (validator, LogSlot::Open(GuardedLog::new(log)))
            }
            None => {
                new.dir_assignment.recent_times.freeze();
                // Nothing is appended to an offline log, so the default validator is never used.
                let validator = LogConfig::default().record_validator();
                (Arc::new(validator), LogSlot::Offline)
            }
        };
        let dirty = DirtyShare::new(&new.dir_assignment.dirty);
        let place = ArcSwap::new(Arc::clone(new.dir_assignment.dir()));
        let mut inner = Inner {
            slot,
            dir_assignment: new.dir_assignment,
            state,
            produces: Lazy::default(),
            slowed: Lazy::default(),
            dirty,
            config: Arc::clone(&new.config),
            used: false,
            moving: None,
            is_paused: false,
            is_flush_deferred: false,
            flushing: 0,
            credit: JournalCredit::default(),
            owes_aborts: false,
            tier: None,
            is_behind_tier: false,
            caught_up_in: LeaderEpoch::NONE,
            unlisted: None,
            busy: false,
        };
        inner.look_for_foreign_transactions();
        let partition = Partition {
            topic: new.topic,
            topic_id: new.topic_id,
            index: new.index,
            counters: PartitionCounters::default(),
            changes: AtomicU64::new(0),
            appends: AtomicU64::new(0),
            record_validator: ArcSwap::new(validator),
            hosted: AtomicBool::new(true),
            context: new.context,
            orders_keys: history::is_for_states(&new.config).into(),
            has_window: (new.config.state_window_ms > 0).into(),
            tombstone_guard: ArcSwapOption::empty(),
            config: ArcSwap::new(new.config),
            fetches: Mutex::default(),
            follower_fetches: Mutex::default(),
            listing: Listing::default(),
            refused: Refused::default(),
            has_predecessor: new.has_predecessor,
            suspicion: AtomicU8::new(reading::NO_CORRUPTION),
            damaged_at: damage::DamagedAt::default(),
            place,
            bound_for: ArcSwapOption::empty(),
            inner: Mutex::new(inner),
        };
        partition.with(|inner, effects| {
            partition.apply_truncation(inner, None, effects);
            partition.apply_tier(inner, tier, effects);
            partition.apply_deleted_records(inner, effects);
            partition.note_deletion(inner);
        });
        partition
    }

    /// Returns the topic id and the index, which identify the partition even across deleted and
    /// recreated topics.
    pub fn key(&self) -> (TopicId, i32) {
        (self.topic_id, self.index)
    }

    pub(crate) fn name(&self) -> TopicPartition {
        TopicPartition::new(Arc::clone(&self.topic), self.index)
    }

    /// Locks, runs `f`, unlocks and carries out the effects. `f` is synchronous and cannot await. A
    /// panic in `f` may leave the log half modified, so the next operation takes the partition
    /// offline.
    fn with<T>(&self, f: impl FnOnce(&mut Inner, &mut Effects) -> T) -> T {
        self.locked(self.inner.lock(), f)
    }

    /// Like `with`, but for network threads: fails if the lock's holder is blocked on a stalled
    /// disk.
    fn with_lock_timeout<T>(
        &self,
        f: impl FnOnce(&mut Inner, &mut Effects) -> Result<T, PartitionError>,
    ) -> Result<T, PartitionError> {
        let inner = match self.inner.try_lock() {
            Some(inner) => inner,
            None => self
                .lock_with_timeout()
                .ok_or(PartitionError::DiskStalled)?,
        };
        self.locked(inner, f)
    }

    #[cold]
    fn lock_with_timeout(&self) -> Option<MutexGuard<'_, Inner>> {
        // The holder may be an append that waits for the disk.
        let dir = self.place.load_full();
        crate::blocking::run_if(dir.appends_may_wait(), || dir.lock(&self.inner))
    }

    #[cold]
    fn leave_after_panic(&self, inner: &mut Inner, effects: &mut Effects) {
        tracing::error!(
            partition = ?self,
            "the partition is offline after a panic in the broker"
        );
        self.leave(inner, LogSlot::Offline, effects);
    }

    fn locked<T>(
        &self,
        mut inner: MutexGuard<'_, Inner>,
        f: impl FnOnce(&mut Inner, &mut Effects) -> T,
    ) -> T {
        let mut effects = Effects::default();
        let before = (inner.checkpoint_marks(), inner.log_start_offset());
        let was_behind_tier = inner.is_behind_tier;
        let end_before = inner.state.log_end();
        if std::mem::replace(&mut inner.busy, true) {
            self.leave_after_panic(&mut inner, &mut effects);
        }
        #[cfg(any(test, feature = "testing"))]
        self.context.visits.fetch_add(1, Ordering::Relaxed);
        let result = f(&mut inner, &mut effects);
        self.list_if_isr_check_is_needed(&mut inner);
        if inner.is_behind_tier != was_behind_tier {
            self.mark_sessions();
        }
        if inner.checkpoint_marks() != before.0 {
            inner.dir_assignment.marks_moved.raise();
        }
        if inner.log_start_offset() != before.1 {
            inner.dir_assignment.log_start_moved.raise();
            self.list(Chore::WriteHistory);
            self.mark_sessions();
        }
        if inner.state.log_end() != end_before {
            self.list(Chore::WriteHistory);
        }
        if inner.state.unchecked_bytes() > 0 && matches!(inner.slot, LogSlot::Open(_)) {
            self.list(Chore::Checkpoint);
        }
        if !effects.found_nothing {
            self.list(Chore::Release);
        }
        inner.busy = false;
        drop(inner);
        effects.carry_out();
        result
    }

    /// Returns a counter that increases with every event relevant to a delayed fetch.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Like [`Partition::changes`], but also counts appends, which followers can read immediately.
    pub fn changes_for_followers(&self) -> u64 {
        self.changes() + self.appends.load(Ordering::Acquire)
    }

    /// Counts a change and wakes all delayed fetches. The count comes first, so that a fetch that
    /// registers concurrently sees the change.
    fn announce_change(&self, effects: &mut Effects) {
        self.count_change();
        self.fire_fetches(effects);
    }

    /// Wakes all delayed fetches.
    fn fire_fetches(&self, effects: &mut Effects) {
        self.fetches.lock().fire_all(&mut effects.fetches);
        self.follower_fetches.lock().fire_all(&mut effects.fetches);
    }

    /// Counts a change that readers must see, but that completes no delayed fetch.
    fn changed(&self) {
        self.count_change();
        self.mark_sessions();
    }

    fn count_change(&self) {
        self.changes.fetch_add(1, Ordering::AcqRel);
    }

    /// Makes every fetch session read this partition again.
    fn mark_sessions(&self) {
        self.fetches.lock().mark_sessions();
        self.follower_fetches.lock().mark_sessions();
    }

    /// Expires inactive producers, and releases memory and file descriptors if the log was neither
    /// read nor written since the last call. Returns true if an idle checkpoint would free more.
    pub fn release_if_idle(&self, now_ms: i64) -> bool {
        self.with(|inner, effects| {
            let used = std::mem::take(&mut inner.used);
            for waits in [&mut inner.produces, &mut inner.slowed] {
                if !used && waits.is_empty() {
                    *waits = Lazy::default();
                }
            }
            let frees_more = inner.log_mut().is_ok_and(|log| {
                log.expire_producers(now_ms);
                !used && log.release_caches()
            });
            effects.found_nothing = !used && !frees_more;
            frees_more
        })
    }

    /// Applies a new leader and ISR from the metadata, which makes this replica leader or follower.
    pub fn assign(&self, assignment: Assignment, now: Instant) {
        self.with(|inner, effects| self.become_leader_or_follower(inner, assignment, now, effects));
    }

    /// Like [`Partition::assign`], but fails if the disk is stalled.
    pub fn assign_with_timeout(
        &self,
        assignment: Assignment,
        now: Instant,
    ) -> Result<(), PartitionError> {
        self.with_lock_timeout(|inner, effects| {
            self.become_leader_or_follower(inner, assignment, now, effects);
            Ok(())
        })
    }

    fn become_leader_or_follower(
        &self,
        inner: &mut Inner,
        mut assignment: Assignment,
        now: Instant,
        effects: &mut Effects,
    ) {
        let led = inner.state.is_led_here();
        let tier = assignment.tier.take();
        let previous_epoch = inner.state.leader_epoch();
        let previous_partition_epoch = inner.state.insync.assignment().partition_epoch;
        let (readable, begins) = inner.state.assign(assignment, now);
        if inner.state.insync.assignment().partition_epoch != previous_partition_epoch {
            // The ISR decides which followers are idle, and which replicas may serve consumers.
            self.mark_sessions();
        }
        if begins {
            self.apply_truncation(inner, Some(previous_epoch), effects);
        }
        self.apply_tier(inner, tier, effects);
        let leads = inner.state.is_led_here();
        if begins || led != leads {
            let epoch = inner.state.leader_epoch();
            if let Ok(log) = inner.log_mut() {
                if leads {
                    log.assign_leader_epoch(epoch)
                } else {
                    log.forget_unused_epochs()
                }
            }
            self.note_deletion(inner);
            inner.look_for_foreign_transactions();
            // Writes that are pending from an earlier leader epoch cannot be acknowledged in this
            // one.
            inner.fire_produces(effects);
            self.announce_change(effects);
        } else if !inner.state.insync.is_enough() {
            inner.fire_produces(effects);
        }
        self.apply_deleted_records(inner, effects);
        self.became_readable(inner, readable, effects);
    }

    /// Returns how many of the leader's committed records this replica lacks.
    pub fn behind(&self) -> i64 {
        self.with_lock_timeout(|inner, _| Ok(inner.state.behind()))
            .unwrap_or(0)
    }

    /// Whether this replica is the leader according to its metadata.
    pub fn is_led_here(&self) -> bool {
        self.with(|inner, _| inner.state.is_led_here())
    }

    /// Returns the leader and the leader epoch.
    pub fn leadership(&self) -> (BrokerId, LeaderEpoch) {
        self.with(|inner, _| {
            let assignment = inner.state.insync.assignment();
            (assignment.leader, assignment.leader_epoch)
        })
    }

    /// Whether the partition has replicas on other brokers.
    pub fn is_replicated(&self) -> bool {
        self.with_lock_timeout(|inner, _| Ok(inner.state.insync.is_replicated()))
            .unwrap_or(false)
    }

    /// Returns the ISR shrink or expansion that the leader proposes, if any. Call
    /// [`Partition::isr_refused`] if the controller rejects it.
    pub fn propose_isr(&self, check: &IsrCheck) -> Option<IsrChange> {
        self.with_lock_timeout(|inner, effects| {
            let high_watermark = inner.state.high_watermark();
            let began = inner.state.epoch_start_offset();
            let own = inner.state.kept_here();
            let change = inner.state.insync.maybe_shrink_or_expand_isr(
                self.key(),
                high_watermark,
                began,
                own,
                check,
            );
            let readable = inner.state.followers_moved();
            self.became_readable(inner, readable, effects);
            Ok(change)
        })
        .ok()?
    }

    /// Drops a rejected proposal, whose new members then no longer limit the high watermark.
    /// Neither a fetch nor the ISR check is certain to visit an idle partition afterwards.
    pub fn isr_refused(&self, partition_epoch: PartitionEpoch) {
        self.with(|inner, effects| {
            inner.state.insync.refused(partition_epoch);
            let readable = inner.state.followers_moved();
            self.became_readable(inner, readable, effects);
        });
    }

    /// Whether another broker may have become leader without this one knowing: its lease has
    /// expired, and no fetching followers confirm its leadership.
    pub fn may_be_stale_leader(&self, now: Instant) -> bool {
        let has_lapsed = !self.context.lease.holds(now);
        let is_followed =
            || self.with_lock_timeout(|inner, _| Ok(inner.state.insync.is_followed(now)));
        has_lapsed && !is_followed().unwrap_or(false)
    }

    /// Whether all in-sync followers have fetched from this leader after `time`.
    pub fn is_followed_since(&self, time: Instant, now: Instant) -> bool {
        let span = now.saturating_duration_since(time);
        self.with_lock_timeout(|inner, _| Ok(inner.state.insync.is_followed_within(span, now)))
            .unwrap_or(false)
    }

    /// Called for a client whose offset is beyond this log. Fails if the lease has expired, because
    /// this may be a former leader, and the client would needlessly reset its offset or discard its
    /// records.
    fn check_not_stale_leader(&self, inner: &Inner) -> Result<(), PartitionError> {
        let has_lapsed = !self.context.lease.holds(self.context.clock.now());
        if has_lapsed && inner.state.insync.is_replicated() {
            Err(PartitionError::NotLeader)
        } else {
            Ok(())
        }
    }

    /// Fails if this leader cannot receive metadata and its followers have stopped fetching. That
    /// is its only sign of having been replaced, and its clients must then look for the new leader.
    fn check_followers_fetch(&self, inner: &Inner) -> Result<(), PartitionError> {
        let PartitionContext { lease, clock, .. } = &*self.context;
        if lease.is_stalled() && inner.state.insync.has_silent_follower(clock.now()) {
            Err(PartitionError::NotLeader)
        } else {
            Ok(())
        }
    }

    /// Notes that the outcome of a proposed ISR change is unknown.
    pub fn isr_unanswered(&self, change: &IsrChange) {
        self.with(|inner, _| inner.state.insync.unanswered(change));
    }

    /// Returns each follower's lag in time. Empty if this replica is not the leader.
    pub fn lags(&self, now: Instant) -> Vec<(BrokerId, Duration)> {
        let lags = self.with_lock_timeout(|inner, _| {
            inner.check_leads()?;
            Ok(inner.state.insync.lags(inner.log()?.log_end_offset(), now))
        });
        lags.unwrap_or_default()
    }

    /// Returns the partition's log directory. Takes no lock, like [`Partition::is_in`].
    pub fn log_dir(&self) -> Arc<LogDir> {
        self.place.load_full()
    }

    pub fn config(&self) -> Arc<TopicConfig> {
        self.config.load_full()
    }

    /// Applies a changed configuration, effective from the next append. Returns the flush to
    /// schedule.
    pub fn set_config(&self, configured: Configured, now: Instant) -> FlushDue {
        self.with(|inner, effects| self.configure(inner, configured, now, effects))
    }

    /// Like [`Partition::set_config`], but fails if the disk is stalled.
    pub fn set_config_with_timeout(
        &self,
        configured: Configured,
        now: Instant,
    ) -> Result<FlushDue, PartitionError> {
        self.with_lock_timeout(|inner, effects| Ok(self.configure(inner, configured, now, effects)))
    }

    fn configure(
        &self,
        inner: &mut Inner,
        Configured { topic, log, policy }: Configured,
        now: Instant,
        effects: &mut Effects,
    ) -> FlushDue {
        self.config.store(Arc::clone(&topic));
        self.orders_keys
            .store(history::is_for_states(&topic), Ordering::Relaxed);
        self.has_window
            .store(topic.state_window_ms > 0, Ordering::Relaxed);
        inner.config = topic;
        let Ok(open) = inner.log_mut() else {
            return FlushDue::No;
        };
        open.set_config(log);
        let validator = open.share_validator(&mut self.context.last_validator.lock());
        self.record_validator.store(validator);
        inner.state.insync.set_min_isr(min_isr(&inner.config));
        let (readable, due) = inner.state.set_policy(policy, now);
        self.became_readable(inner, readable, effects);
        due
    }

    pub fn is_in(&self, dir: &Arc<LogDir>) -> bool {
        Arc::ptr_eq(&self.place.load(), dir)
    }

    /// Returns the offsets to checkpoint, if the partition is in that directory.
    pub fn checkpoint_marks_in(&self, dir: &Arc<LogDir>) -> Option<CheckpointOffsets> {
        if !self.is_in(dir) {
            return None;
        }
        self.with(|inner, effects| {
            effects.found_nothing = true;
            let here = Arc::ptr_eq(inner.dir_assignment.dir(), dir);
            here.then(|| inner.checkpoint_marks()).flatten()
        })
    }

    /// Returns the offsets to checkpoint. `None` while the partition is offline or deleted, in
    /// which case the checkpoint files keep their entries.
    pub fn checkpoint_marks(&self) -> Option<CheckpointOffsets> {
        self.with(|inner, _| inner.checkpoint_marks())
    }

    /// Returns the total size of the segments, or 0 if the partition is offline or its disk is
    /// stalled.
    pub fn size_bytes(&self) -> u64 {
        self.with_lock_timeout(|inner, _| Ok(inner.log()?.size_bytes()))
            .unwrap_or(0)
    }

    /// Returns the total size of the sealed segments, or 0 if the partition is offline.
    pub fn sealed_bytes(&self) -> u64 {
        self.with(|inner, effects| {
            effects.found_nothing = true;
            inner.log().map_or(0, Log::sealed_bytes)
        })
    }

    /// Whether all in-sync replicas have the records that this leader epoch wrote below `end`.
    #[cfg(any(test, feature = "testing"))]
    pub fn is_committed_below(&self, end: Offset) -> Result<bool, PartitionError> {
        let (_, leader_epoch) = self.leadership();
        self.is_committed(CommitCondition {
            end,
            leader_epoch,
            by_all: true,
        })
    }

    /// Runs `f` under the lock, to simulate a holder that is blocked on the disk.
    #[cfg(any(test, feature = "testing"))]
    pub fn with_lock<T>(&self, f: impl FnOnce() -> T) -> T {
        self.with(|_, _| f())
    }

    /// Whether a delayed fetch or a fetch session of a consumer is registered.
    #[cfg(any(test, feature = "testing"))]
    pub fn is_watched(&self) -> bool {
        !self.fetches.lock().is_empty()
    }

    /// False after the topic was deleted or the broker closed its logs.
    pub fn is_hosted(&self) -> bool {
        self.hosted.load(Ordering::Acquire)
    }

    pub fn is_offline(&self) -> bool {
        self.with(|inner, _| matches!(inner.slot, LogSlot::Offline))
    }

    /// Like `is_offline`, but never blocks on a disk. The lock of an offline partition is never
    /// held for long.
    pub fn is_known_offline(&self) -> bool {
        let inner = self.inner.try_lock_for(Duration::from_millis(1));
        inner.is_some_and(|inner| matches!(inner.slot, LogSlot::Offline))
    }

    /// Flushes and closes the log for a clean shutdown. Later requests get `NotHosted`. Closing an
    /// offline log fails, because the next startup must not trust its data in the page cache.
    pub fn close(&self) -> Result<(), LogError> {
        self.close_log(false)
    }

    /// Like [`Partition::close`], but if the process is out of file descriptors, the log stays open
    /// to be closed later.
    pub fn close_if_possible(&self) -> Result<(), LogError> {
        self.close_log(true)
    }

    /// Like [`Partition::close`], but returns `None` and does nothing if the log has left `dir` or
    /// is in the last step of a move.
    pub(crate) fn close_unless_moving(&self, dir: &Arc<LogDir>) -> Option<Result<(), LogError>> {
        self.with(|inner, effects| {
            let stays = !inner.is_paused && Arc::ptr_eq(inner.dir_assignment.dir(), dir);
            stays.then(|| self.close_locked(inner, effects, false))
        })
    }

    fn close_log(&self, later: bool) -> Result<(), LogError> {
        self.with(|inner, effects| self.close_locked(inner, effects, later))
    }

    fn close_locked(
        &self,
        inner: &mut Inner,
        effects: &mut Effects,
        later: bool,
    ) -> Result<(), LogError> {
        let mut log = match self.leave(inner, LogSlot::Closed(None), effects) {
            LogSlot::Open(log) => log,
            LogSlot::Offline => {
                inner.dir_assignment.set_unclean();
                return Err(LogError::Poisoned);
            }
            LogSlot::Closed(_) => return Ok(()),
        };
        let closed = log.close();
        if let Err(error) = &closed {
            if later && error.is_out_of_descriptors() {
                inner.slot = LogSlot::Open(log);
                return closed;
            }
            inner.dir_assignment.set_unclean();
        }
        if log.used_timeline().is_some_and(|it| it.has_unwritten()) {
            // The directory's files have the only copy of those append times.
            inner.dir_assignment.recent_times.freeze();
        }
        let mut marks = checkpoint_marks(&log, &inner.state);
        if !inner.state.insync.is_replicated() {
            marks.high_watermark = log.recovery_point().max(marks.high_watermark);
        }
        inner.slot = LogSlot::Closed(Some(Box::new(marks)));
        closed
    }

    /// Takes the partition offline because its log directory has failed.
    pub fn take_offline(&self) {
        self.with(|inner, effects| {
            if !matches!(inner.slot, LogSlot::Closed(_)) {
                self.leave(inner, LogSlot::Offline, effects);
            }
        });
    }

    /// Marks the partition as no longer hosted because its topic is being deleted. Never blocks.
    pub fn retire(&self) {
        self.hosted.store(false, Ordering::Release);
        let mut effects = Effects::default();
        self.announce_change(&mut effects);
        effects.carry_out();
    }

    /// Closes a replica that the metadata no longer has, and wakes all waiting requests. The caller
    /// deletes the files.
    pub fn forget(&self, reason: Reason) {
        self.with(|inner, effects| {
            let permit = self.decide(inner, reason, ALL_OFFSETS.end);
            assert_eq!(permit.end(), ALL_OFFSETS.end, "{reason:?} purges no log");
            self.context.hold.note_overrides(self, &permit);
            self.leave(inner, LogSlot::Closed(None), effects);
        });
    }

    /// Stops serving, and wakes all waiting requests so that they see the error.
    fn leave(&self, inner: &mut Inner, to: LogSlot, effects: &mut Effects) -> LogSlot {
        if matches!(to, LogSlot::Closed(_)) {
            self.hosted.store(false, Ordering::Release);
        } else {
            inner.dir_assignment.recent_times.freeze();
        }
        self.announce_change(effects);
        inner.fire_produces(effects);
        inner.dirty = DirtyShare::new(&inner.dir_assignment.dirty);
        std::mem::replace(&mut inner.slot, to)
    }
}

impl Inner {
    /// Wakes all waiting produce requests so that they check their outcome.
    fn fire_produces(&mut self, effects: &mut Effects) {
        let queues = [self.produces.allocated(), self.slowed.allocated()];
        for waits in queues.into_iter().flatten() {
            effects
                .produces
                .extend(waits.drain(..).map(|(_, wait)| wait));
        }
    }

    fn check_leads(&self) -> Result<(), PartitionError> {
        if self.state.is_led_here() && !self.is_behind_tier {
            Ok(())
        } else {
            Err(PartitionError::NotLeader)
        }
    }

    fn checkpoint_marks(&self) -> Option<CheckpointOffsets> {
        match &self.slot {
            LogSlot::Open(log) => {
                let mut marks = checkpoint_marks(log, &self.state);
                marks.log_start_offset = marks.log_start_offset.max(log.requested_start);
                Some(marks)
            }
            LogSlot::Closed(marks) => marks.as_deref().copied(),
            LogSlot::Offline => None,
        }
    }

    fn log_start_offset(&self) -> Option<Offset> {
        match &self.slot {
            LogSlot::Open(log) => Some(log.log_start_offset()),
            _ => None,
        }
    }

    fn log(&self) -> Result<&Log, PartitionError> {
        match &self.slot {
            LogSlot::Open(log) => Ok(log),
            LogSlot::Offline => Err(PartitionError::Offline),
            LogSlot::Closed(_) => Err(PartitionError::NotHosted),
        }
    }

    fn log_mut(&mut self) -> Result<&mut GuardedLog, PartitionError> {
        match &mut self.slot {
            LogSlot::Open(log) => Ok(log),
            LogSlot::Offline => Err(PartitionError::Offline),
            LogSlot::Closed(_) => Err(PartitionError::NotHosted),
        }
    }
}

fn min_isr(config: &TopicConfig) -> usize {
    usize::try_from(config.min_insync_replicas).unwrap_or(1)
}

/// Copies an I/O error, which is not `Clone`, keeping its OS error code.
fn copy_of(error: &std::io::Error) -> std::io::Error {
    match error.raw_os_error() {
        Some(code) => std::io::Error::from_raw_os_error(code),
        None => std::io::Error::new(error.kind(), error.to_string()),
    }
}

fn checkpoint_marks(log: &Log, state: &PartitionState) -> CheckpointOffsets {
    CheckpointOffsets {
        recovery_point: log.checkpointed_offset(),
        log_start_offset: log.log_start_offset(),
        high_watermark: state.high_watermark(),
        compacted_to: log.compacted_to(),
    }
}

#[cfg(test)]
mod tests;
