//! Periodic log maintenance: it checkpoints logs that have grown, writes the checkpoint files of
//! the log directories, frees the memory of idle logs, and applies retention.
//!
//! Each log directory has one [`LogMaintenance`] task, so a stalled disk does not delay the others.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ottla_config::Config;
use ottla_storage::checkpoint::CheckpointError;

use crate::checkpoints;
use crate::clock::{Clock, Times};
use crate::flusher::{FlushQueue, Job};
use crate::live_config::LiveConfig;
use crate::log_dirs::{DiskSpace, LogDir};
use crate::log_starts::LogStarts;
use crate::retention::RetentionRunner;
use crate::scope::ScopedLogs;
use crate::strays::Strays;
use crate::task::{Executor, Notifier, Task};

/// How often idle files are closed while very many files are open.
const SWEEP_EVERY: Duration = Duration::from_secs(2);
/// How often the free disk space is checked.
const SPACE_EVERY: Duration = Duration::from_secs(1);
/// How often append times are written. A killed process loses those since the last write.
const HISTORY_EVERY: Duration = Duration::from_secs(1);
/// If this much was appended since the last growth check, the next check follows after
/// `BUSY_EVERY`.
const BUSY_BYTES: u64 = 6 << 20;
const BUSY_EVERY: Duration = Duration::from_millis(100);
/// The interval of the idle check. A log that was unused between two checks releases its memory and
/// file descriptors.
const IDLE_EVERY: Duration = Duration::from_secs(20);
/// How often producer ids are expired in idle logs. Kafka checks at the same interval.
const EXPIRY_EVERY: Duration = Duration::from_secs(600);
/// Tasks that are due within this time of each other share one wake-up.
const SLACK: Duration = Duration::from_millis(20);
/// The maximum number of idle logs per check that write their indexes in order to release them.
const IDLE_CHECKPOINTS_MAX: usize = 256;

/// Limits on the bytes that recovery must validate after a crash, regardless of the number of
/// active logs.
#[derive(Clone, Copy)]
struct Unchecked {
    max_bytes: u64,
    /// A log with fewer bytes than this since its last checkpoint is not worth a checkpoint.
    least_bytes: u64,
}

const UNCHECKED: Unchecked = Unchecked {
    max_bytes: 128 << 20,
    least_bytes: 4 << 20,
};

/// Tracks appended bytes in order to bound the data that no checkpoint covers.
struct Growth {
    unchecked: Unchecked,
    next_check: Instant,
    /// The appended bytes at the last growth check. `bounded_bytes` is the value at the last scan
    /// of the logs.
    seen_bytes: u64,
    bounded_bytes: u64,
}

/// The parts of the broker that log maintenance works on, apart from retention.
pub(crate) struct MaintenanceParts {
    pub(crate) logs: ScopedLogs,
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) log_starts: Arc<LogStarts>,
    pub(crate) strays: Arc<Strays>,
    pub(crate) opening: Arc<AtomicBool>,
    pub(crate) live_config: Arc<LiveConfig>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Retention notifies it when there are files to remove.
    pub(crate) notifier: Arc<Notifier>,
}

/// The task that maintains the logs in its scope.
pub struct LogMaintenance {
    parts: MaintenanceParts,
    next_sweep: Instant,
    next_full_checkpoint: Instant,
    next_files: Instant,
    next_idle: Instant,
    next_expiry: Instant,
    /// Whether a partition was accessed since the last checkpoint round. `may_release` is the same
    /// for the idle check.
    may_checkpoint: bool,
    may_release: bool,
    next_space: Instant,
    next_history: Instant,
    /// The appended bytes when append times were last written.
    history_bytes: u64,
    growth: Growth,
    full_every: Duration,
    files_every: Duration,
    /// A digest of the checkpoint files' content. The files are not rewritten while it is
    /// unchanged.
    files_written: Option<u64>,
    retention: RetentionRunner,
}

impl LogMaintenance {
    pub(crate) fn new(
        parts: MaintenanceParts,
        retention: RetentionRunner,
        config: &Config,
        now: Instant,
    ) -> LogMaintenance {
        let full_every = Duration::from_millis(config.log_flush_offset_checkpoint_interval_ms);
        let files_every = Duration::from_millis(config.high_watermark_checkpoint_interval_ms);
        LogMaintenance {
            next_sweep: now + SWEEP_EVERY,
            next_full_checkpoint: now + full_every,
            next_files: now + files_every,
            next_idle: now + IDLE_EVERY,
            next_expiry: now + EXPIRY_EVERY,
            may_checkpoint: true,
            may_release: true,
            next_space: now,
            next_history: now,
            history_bytes: 0,
            growth: Growth {
                unchecked: UNCHECKED,
                next_check: now,
                seen_bytes: 0,
                bounded_bytes: 0,
            },
            full_every,
            files_every,
            files_written: None,
            retention,
            parts,
        }
    }
}

impl Task for LogMaintenance {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let now = executor.now();
        self.write_new_times(now);
        if self.parts.logs.take(|dir| &dir.touched) {
            self.may_checkpoint = true;
            self.may_release = true;
        }
        if now >= self.next_full_checkpoint {
            self.next_full_checkpoint = now + self.full_every;
            self.checkpoint_all();
        }
        if now >= self.next_sweep {
            self.next_sweep = now + SWEEP_EVERY;
            for dir in &self.parts.logs.online() {
                dir.disk.close_idle();
            }
        }
        if now >= self.growth.next_check {
            self.check_growth(now);
        }
        if now >= self.next_files {
            self.next_files = now + self.files_every;
            self.write_moved_marks();
        }
        if now >= self.next_idle {
            self.next_idle = now + IDLE_EVERY;
            if std::mem::take(&mut self.may_release) || now >= self.next_expiry {
                self.next_expiry = now + EXPIRY_EVERY;
                self.release_idle();
            }
        }
        if now >= self.next_space {
            self.next_space = now + SPACE_EVERY;
            if self.check_free_space() {
                self.retention.hurry(now);
            }
            for dir in &self.parts.logs.online() {
                self.parts.strays.review(dir, now);
            }
        }
        let next_retention = self.retention.run(now);
        Some(next_retention.min(self.next_wake_up()))
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.parts.notifier))
    }
}

impl LogMaintenance {
    fn checkpoint_all(&mut self) {
        let dirs = self.parts.logs.online();
        for dir in dirs.iter().filter(|dir| dir.journal.seal()) {
            self.parts.flush.push_recycling(Arc::clone(dir));
        }
        // On a slow disk, the checkpoints that the previous call queued may still be waiting.
        let is_busy = dirs.iter().any(|dir| self.parts.flush.has_checkpoints(dir));
        if !is_busy && std::mem::take(&mut self.may_checkpoint) {
            self.checkpoint_logs();
        }
    }

    fn next_wake_up(&self) -> Instant {
        let times = [
            self.next_full_checkpoint,
            self.next_sweep,
            self.growth.next_check,
            self.next_files,
            self.next_idle,
            self.next_space,
            self.next_history,
        ];
        let first = times.into_iter().fold(self.next_space, Instant::min);
        let soon = times.into_iter().filter(|at| *at <= first + SLACK);
        soon.fold(first, Instant::max)
    }

    fn write_moved_marks(&mut self) {
        if self.parts.logs.take(|dir| &dir.marks_moved) || self.files_written.is_none() {
            // A log's state window (its oldest cut that can be rebuilt) can move even without
            // appends.
            self.write_histories();
            self.write_changed_files();
        }
    }

    fn write_new_times(&mut self, now: Instant) {
        if now < self.next_history {
            return;
        }
        self.next_history = now + HISTORY_EVERY;
        for dir in &self.parts.logs.online() {
            dir.dirty.a_second_passed();
        }
        let appended = self.parts.logs.appended_bytes();
        if std::mem::replace(&mut self.history_bytes, appended) != appended {
            self.write_histories();
        }
    }

    fn check_growth(&mut self, now: Instant) {
        let appended = self.parts.logs.appended_bytes();
        let growth = &mut self.growth;
        let busy = appended.saturating_sub(growth.seen_bytes) >= BUSY_BYTES;
        growth.seen_bytes = appended;
        growth.next_check = now + if busy { BUSY_EVERY } else { SPACE_EVERY };
        if appended.saturating_sub(growth.bounded_bytes) >= growth.unchecked.max_bytes / 2 {
            growth.bounded_bytes = appended;
            self.bound_unchecked(self.growth.unchecked);
            // A checkpoint takes effect once the checkpoint files record it. Those started just now
            // are recorded by the next check.
            self.write_changed_files();
        }
    }

    fn write_changed_files(&mut self) {
        // Compute the digest before writing, so that concurrent changes are detected next time.
        let marks = Some(self.digest_of_marks());
        if marks == self.files_written {
            return;
        }
        self.files_written = match self.write_files() {
            Ok(()) => marks,
            Err(error) => {
                tracing::warn!(%error, "the checkpoint files could not be written");
                None
            }
        };
    }

    /// Writes the checkpoint files of every online directory, and returns the first error.
    fn write_files(&self) -> Result<(), CheckpointError> {
        let write = |dir: &Arc<LogDir>| {
            checkpoints::write(&self.parts.logs.all_partitions, &self.parts.log_starts, dir)
        };
        let online = self.parts.logs.online();
        let written: Vec<_> = online.iter().map(write).collect();
        written.into_iter().collect()
    }

    /// Checks the free space of every directory and logs changes. Returns whether a directory has
    /// become short of space.
    pub(crate) fn check_free_space(&self) -> bool {
        let marks = self.parts.live_config.get().disk_marks;
        let mut hurry = false;
        for dir in &self.parts.logs.online() {
            dir.incidents.refresh_if_any();
            if !self.parts.opening.load(Ordering::Acquire) {
                checkpoints::clear_suspect(&self.parts.logs.all_partitions, dir);
            }
            match dir.space.look(&*dir.disk, &marks) {
                Ok((before, now)) if before != now => {
                    log_space_change(dir, before, now);
                    hurry |= now.is_low();
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(
                        log_dir = %dir.path,
                        %error,
                        "could not read the free space of the disk"
                    );
                    dir.report("a free space check", &error);
                }
            }
        }
        hurry
    }

    /// Returns a hash of all offsets that the checkpoint files contain.
    fn digest_of_marks(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let partitions = self.parts.logs.partitions();
        for dir in &self.parts.logs.online() {
            dir.path.hash(&mut hasher);
            for partition in &partitions {
                (partition.topic_id.0, partition.index).hash(&mut hasher);
                partition.checkpoint_marks_in(dir).hash(&mut hasher);
            }
        }
        hasher.finish()
    }

    /// Writes the append times and the state window of each log in which they have changed.
    fn write_histories(&self) {
        for partition in self.parts.logs.partitions() {
            partition.write_history();
        }
    }

    fn release_idle(&self) {
        let now_ms = self.parts.clock.wall_ms();
        let mut checkpoints = 0;
        for partition in self.parts.logs.partitions() {
            let times = Times {
                now: self.parts.clock.now(),
                now_ms,
            };
            let aborts = partition.abort_foreign_transactions(times);
            self.parts.flush.arrange_replicated(&partition, aborts);
            if partition.release_if_idle(now_ms) && checkpoints < IDLE_CHECKPOINTS_MAX {
                checkpoints += 1;
                self.parts.flush.push(Job::IdleCheckpoint(partition));
            }
        }
    }

    /// Checkpoints the logs that grew most, until the unchecked bytes of the others are at most
    /// half the limit. The next call happens once the other half has been appended.
    fn bound_unchecked(&self, bounds: Unchecked) {
        let partitions = self.parts.logs.partitions().into_iter();
        let mut grown: Vec<_> = partitions
            .map(|partition| (partition.unchecked_bytes(), partition))
            .collect();
        let mut unchecked: u64 = grown.iter().map(|(bytes, _)| bytes).sum();
        grown.retain(|(bytes, _)| *bytes >= bounds.least_bytes);
        grown.sort_unstable_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
        for (bytes, partition) in grown {
            if unchecked <= bounds.max_bytes / 2 {
                break;
            }
            unchecked -= bytes;
            self.parts.flush.push(Job::Checkpoint(partition));
        }
    }

    /// Checkpoints every log that has grown since its last checkpoint.
    fn checkpoint_logs(&self) {
        for partition in self.parts.logs.partitions() {
            if partition.unchecked_bytes() > 0 {
                self.parts.flush.push(Job::Checkpoint(partition));
            }
        }
    }
}

fn log_space_change(dir: &LogDir, before: DiskSpace, now: DiskSpace) {
    let log_dir = &*dir.path;
    let free_bytes = dir.space.free_bytes();
    match now {
        DiskSpace::Ok | DiskSpace::Low if !before.takes_records() => {
            tracing::info!(
                log_dir,
                free_bytes,
                "the log directory accepts records again"
            );
        }
        DiskSpace::Ok => {
            tracing::info!(log_dir, free_bytes, "the disk has enough free space again")
        }
        DiskSpace::Low => tracing::warn!(
            log_dir,
            free_bytes,
            "the disk is almost full: free up space, or lower retention.ms or retention.bytes"
        ),
        DiskSpace::Full => tracing::error!(
            log_dir,
            free_bytes,
            "the disk is full: records and new topics are refused until there is room; reads, \
             deletions and offset commits continue"
        ),
        DiskSpace::ReadOnly => tracing::error!(log_dir, "the file system is read-only"),
    }
}

#[cfg(test)]
mod tests;
