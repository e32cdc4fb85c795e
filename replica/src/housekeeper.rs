//! Periodic log maintenance: it checkpoints logs that have grown, writes the checkpoint files of
//! the log directories, frees the memory of idle logs, and applies retention.
//!
//! Each log directory has one [`LogMaintenance`] task, so a stalled disk does not delay the others.
//! Frequent work visits only the partitions that have listed themselves (`partition/chores.rs`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ottla_config::Config;
use ottla_storage::log::NewTimes;

use crate::checkpoints;
use crate::clock::{Clock, Times};
use crate::flusher::{FlushQueue, GROUP_LOGS_MAX};
use crate::live_config::LiveConfig;
use crate::log_dirs::{DiskSpace, LogDir};
use crate::log_starts::LogStarts;
use crate::partition::{Chore, Partition, PartitionContext};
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
/// A directory begins a new file of recent append times with each round of checkpoints, which have
/// synced the times of the file that is then removed. It does so at least this often.
const ROTATION_EVERY_MAX: Duration = Duration::from_secs(60);
/// If this much was appended since the last growth check, the next check follows after
/// `BUSY_EVERY`.
const BUSY_BYTES: u64 = 6 << 20;
const BUSY_EVERY: Duration = Duration::from_millis(100);
/// The interval of the idle check. A log that was unused between two checks releases its memory and
/// file descriptors.
const IDLE_EVERY: Duration = Duration::from_secs(20);
/// How often the idle check visits all logs, to expire producer ids. Kafka has the same interval.
const EXPIRY_EVERY: Duration = Duration::from_secs(600);
/// Tasks that are due within this time of each other share one wake-up.
const SLACK: Duration = Duration::from_millis(20);
/// The maximum number of idle logs per check that write their indexes in order to release them.
const IDLE_CHECKPOINTS_MAX: usize = GROUP_LOGS_MAX;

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
    pub(crate) partition_context: Arc<PartitionContext>,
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
    next_space: Instant,
    next_history: Instant,
    next_rotation: Instant,
    growth: Growth,
    full_every: Duration,
    files_every: Duration,
    /// Whether the last attempt has written the checkpoint files.
    are_files_written: bool,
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
            next_space: now,
            next_history: now,
            next_rotation: now + full_every.min(ROTATION_EVERY_MAX),
            growth: Growth {
                unchecked: UNCHECKED,
                next_check: now,
                seen_bytes: 0,
                bounded_bytes: 0,
            },
            full_every,
            files_every,
            are_files_written: false,
            retention,
            parts,
        }
    }
}

impl Task for LogMaintenance {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let now = executor.now();
        self.write_new_times(now);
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
            self.write_changed_files();
        }
        if now >= self.next_idle {
            self.next_idle = now + IDLE_EVERY;
            let visits_all = now >= self.next_expiry;
            if visits_all {
                self.next_expiry = now + EXPIRY_EVERY;
            }
            for dir in &self.parts.logs.online() {
                self.release_idle(dir, visits_all);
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
    /// Checkpoints every log that has grown since its last checkpoint.
    fn checkpoint_all(&self) {
        let flush = &self.parts.flush;
        for dir in &self.parts.logs.online() {
            if dir.journal.seal() {
                flush.push_recycling(Arc::clone(dir));
            }
            // On a slow disk, the checkpoints that the previous call queued may still be waiting.
            if !flush.has_checkpoints(dir) {
                let grown = self.take(Chore::Checkpoint, dir);
                flush.push_checkpoints(dir, &grown, Partition::begin_checkpoint);
            }
        }
    }

    fn take(&self, chore: Chore, dir: &Arc<LogDir>) -> Vec<Arc<Partition>> {
        self.parts.partition_context.chores.take(chore, dir)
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

    fn write_new_times(&mut self, now: Instant) {
        if now < self.next_history {
            return;
        }
        self.next_history = now + HISTORY_EVERY;
        let rotates = now >= self.next_rotation;
        if rotates {
            self.next_rotation = now + self.full_every.min(ROTATION_EVERY_MAX);
        }
        for dir in &self.parts.logs.online() {
            dir.dirty.a_second_passed();
            self.write_histories(dir);
            if rotates && dir.recent_times.has_files() {
                self.parts.flush.push_rotation_of_times(dir);
            }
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
        let logs = &self.parts.logs;
        if !logs.take(|dir| &dir.marks_moved) && self.are_files_written {
            return;
        }
        self.are_files_written = true;
        for dir in &logs.online() {
            // The state window must be on the disk before the log start offset that it belongs to.
            self.write_histories(dir);
            let starts = &self.parts.log_starts;
            if let Err(error) = checkpoints::write_changed(&logs.all_partitions, starts, dir) {
                tracing::warn!(%error, "the checkpoint files could not be written");
                self.are_files_written = false;
            }
        }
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

    /// Writes the append times and the state window of each log in which they have changed.
    fn write_histories(&self, dir: &Arc<LogDir>) {
        let changed = self.take(Chore::WriteHistory, dir);
        if dir.recent_times.takes_times() {
            let mut new = NewTimes::default();
            for partition in &changed {
                partition.collect_history(dir, &mut new);
            }
            let Err(error) = dir.recent_times.append(new) else {
                return;
            };
            tracing::debug!(log_dir = %dir.path, %error, "each log writes its own append times");
        }
        changed.iter().for_each(|one| one.write_history());
    }

    fn release_idle(&self, dir: &Arc<LogDir>, visits_all: bool) {
        let mut partitions = self.take(Chore::Release, dir);
        if visits_all {
            partitions = self.parts.logs.partitions();
            partitions.retain(|partition| partition.is_in(dir));
        }
        let now_ms = self.parts.clock.wall_ms();
        let mut idle = Vec::new();
        for partition in partitions {
            let times = Times {
                now: self.parts.clock.now(),
                now_ms,
            };
            let aborts = partition.abort_foreign_transactions(times);
            self.parts.flush.arrange_replicated(&partition, aborts);
            if partition.release_if_idle(now_ms) && idle.len() < IDLE_CHECKPOINTS_MAX {
                idle.push(partition);
            }
        }
        let flush = &self.parts.flush;
        flush.push_checkpoints(dir, &idle, Partition::begin_idle_checkpoint);
    }

    /// Checkpoints the logs that grew most, until the unchecked bytes of the others are at most
    /// half the limit. The next call happens once the other half has been appended.
    fn bound_unchecked(&self, bounds: Unchecked) {
        let chores = &self.parts.partition_context.chores;
        let dirs = self.parts.logs.online();
        let mut grown: Vec<_> = dirs
            .iter()
            .flat_map(|dir| chores.peek(Chore::Checkpoint, dir))
            .map(|partition| (partition.unchecked_bytes(), partition))
            .collect();
        let mut unchecked: u64 = grown.iter().map(|(bytes, _)| bytes).sum();
        grown.retain(|(bytes, _)| *bytes >= bounds.least_bytes);
        grown.sort_unstable_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
        let mut due = Vec::new();
        for (bytes, partition) in grown {
            if unchecked <= bounds.max_bytes / 2 {
                break;
            }
            unchecked -= bytes;
            due.push(partition);
        }
        let flush = &self.parts.flush;
        // On a slow disk, the checkpoints that an earlier call queued may still be waiting.
        for dir in dirs.iter().filter(|dir| !flush.has_checkpoints(dir)) {
            let here: Vec<_> = due.extract_if(.., |one| one.is_in(dir)).collect();
            flush.push_checkpoints(dir, &here, Partition::begin_checkpoint);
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
