//! Group commit: the queue of partitions that need a sync, and the code that syncs them.
//!
//! A partition is in the queue at most once. Appends that arrive during one of its syncs share the
//! next sync, so the number of syncs depends on the speed of the disk and not on the number of
//! requests. Small flushes of all partitions of a directory share one sync of its journal
//! (`flusher/journal.rs`), which has its own thread. Large flushes sync their own segments side by
//! side (`flusher/pool.rs`). Deletions have a thread, because they take their time. The remaining
//! threads run the small flushes that the journal cannot take, and other work that may block on the
//! disk.
//!
//! A thread that has several flushes (a round) starts the write-back of all of them before it waits
//! for the first, and notifies each partition as soon as its sync ends. More than a small flush is
//! written back under the permits of the disk's scheduler. The sync that follows needs no permit,
//! so the syncs of many logs share one commit of the file system.
//!
//! Each log directory has its own queue and threads, so a slow or stalled disk does not delay the
//! partitions of other disks. With several directories, a last queue carries work that belongs to
//! no directory, such as taking the partitions of a failed directory offline.
//!
//! Early write-back (`flusher/write_back.rs`) has a thread in each directory.
//!
//! The queues own no threads: [`JournalTask`], [`LargeFlushTask`], [`FlushTask`], [`DeletionTask`]
//! and [`WriteBackTask`] work on them.

mod checkpoints;
mod journal;
mod pool;
mod queue;
mod round;
mod submission;
mod sync_group;
mod task;
mod write_back;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_metrics::Metrics;
use ottla_storage::disk::{Disk, is_out_of_descriptors};
use ottla_storage::log::{OldFiles, remove_folder};
use ottla_storage::scheduler::{Class, WriteBack};

use crate::clock::Clock;
use crate::log_dirs::{DiskSpace, LogDir, LogDirs};
use crate::partition::state::FlushDue;
use crate::partition::{Flush, Partition, Replicated};
use crate::sync::Mutex;
use crate::task::Notifier;
pub use checkpoints::CheckpointGroup;
pub(crate) use checkpoints::GROUP_LOGS_MAX;
use journal::Due;
pub use pool::LargeFlushTask;
pub use queue::Lane;
use queue::Queue;
pub use round::Round;
pub use submission::Submission;
use sync_group::SyncGroup;
pub use task::{DeletionTask, FlushTask, JournalTask, WriteBackTask};
use write_back::Backlog;

/// The minimum interval between warnings about a lack of file descriptors or disk space.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// Work that may block on the disk.
pub enum Job {
    /// A sync of the partition's own files.
    Flush(Arc<Partition>),
    /// Like `Flush`, for so much data that small flushes should not wait for it.
    LargeFlush(Arc<Partition>),
    /// The flushes that are due in a directory with a journal.
    Commit(Arc<LogDir>),
    /// A flush that was started for the journal but not accepted by it, and needs its own sync.
    Sync(Arc<Partition>, Box<Flush>),
    /// A sync of the segments that the directory's sealed journal file covers.
    Recycle(Arc<LogDir>),
    /// A flush, plus the files that let recovery start from this point.
    Checkpoint(Arc<Partition>),
    /// Checkpoints of many logs, which share their syncs.
    Checkpoints(Box<CheckpointGroup>),
    /// Deletes files that were removed from their log.
    RemoveFiles(OldFiles),
    /// Deletes a folder that was renamed earlier.
    RemoveDir { disk: Arc<dyn Disk>, path: String },
    /// A callback, triggered by a completed flush or by a problem with a log directory.
    Call {
        /// The directory whose disk the callback may block on, if any.
        place: Option<Arc<LogDir>>,
        work: Box<dyn FnOnce() + Send>,
    },
}

/// The jobs of one log directory.
#[derive(Default)]
struct DirQueue {
    queue: Mutex<Queue>,
    due: Mutex<Due>,
    backlog: Mutex<Backlog>,
    sync_group: SyncGroup,
    /// One notifier for each [`Lane`].
    notifiers: [Arc<Notifier>; Lane::ALL.len()],
    write_back_notifier: Arc<Notifier>,
}

impl DirQueue {
    fn notifier(&self, lane: Lane) -> &Arc<Notifier> {
        &self.notifiers[lane as usize]
    }

    /// Queues a job and wakes a thread for it. `awake` is the lane of this directory that the
    /// calling thread polls next, for which no other thread needs to be woken.
    fn push(&self, job: Job, awake: Option<Lane>) {
        let lane = job.lane();
        self.queue.lock().push(job);
        if awake != Some(lane) {
            self.notifier(lane).notify();
        }
    }
}

/// The jobs of all log directories.
pub struct FlushQueue {
    /// One queue per directory, in order. With several directories, an extra last queue belongs to
    /// none.
    lines: Vec<Arc<DirQueue>>,
    dirs: LogDirs,
    /// The number of threads that serve [`Lane::General`] in each log directory.
    pub threads: usize,
    /// The time of the last warning about a lack of file descriptors or disk space.
    last_warning: Mutex<Option<Instant>>,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
}

impl FlushQueue {
    /// Creates the queues. The clock is used only for metrics.
    pub fn new(
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
        dirs: &LogDirs,
        threads: usize,
    ) -> FlushQueue {
        let lines = if dirs.are_several() {
            dirs.iter().len() + 1
        } else {
            1
        };
        FlushQueue {
            lines: (0..lines).map(|_| Arc::default()).collect(),
            dirs: dirs.clone(),
            threads,
            last_warning: Mutex::new(None),
            clock,
            metrics,
        }
    }

    /// Returns the number of queues. They are numbered like the log directories, with one extra if
    /// there are several directories.
    pub fn lines(&self) -> usize {
        self.lines.len()
    }

    pub fn push(&self, job: Job) {
        self.lines[self.line_for(&job)].push(job, None);
    }

    /// Queues the deletion of a folder that no log uses.
    pub(crate) fn remove_dir(&self, disk: &Arc<dyn Disk>, path: String) {
        let disk = Arc::clone(disk);
        self.push(Job::RemoveDir { disk, path });
    }

    /// Pushes a job to the front of its queue.
    pub fn push_first(&self, job: Job) {
        let line = &self.lines[self.line_for(&job)];
        let lane = job.lane();
        line.queue.lock().push_first(job);
        line.notifier(lane).notify();
    }

    /// Returns the number of the directory's queue.
    pub fn line_of(&self, dir: &LogDir) -> usize {
        let last = self.lines.len() - 1;
        match last {
            0 => 0,
            last => self.dirs.number_of(dir).unwrap_or(last),
        }
    }

    fn line_for(&self, job: &Job) -> usize {
        let last = self.lines.len() - 1;
        let of_disk = |disk| self.dirs.number_of_disk(disk).unwrap_or(last);
        match job {
            _ if last == 0 => 0,
            Job::Flush(partition)
            | Job::LargeFlush(partition)
            | Job::Sync(partition, _)
            | Job::Checkpoint(partition) => self.line_of(&partition.log_dir()),
            Job::Checkpoints(group) => self.line_of(&group.dir),
            Job::Commit(dir) | Job::Recycle(dir) => self.line_of(dir),
            Job::RemoveFiles(old) => of_disk(old.disk()),
            Job::RemoveDir { disk, .. } => of_disk(disk),
            Job::Call { place, .. } => place.as_ref().map_or(last, |dir| self.line_of(dir)),
        }
    }

    /// Arranges the disk work for batches that were copied from a leader or a mirror's source.
    pub fn arrange_replicated(&self, partition: &Arc<Partition>, done: Replicated) {
        if let Some(dirtied) = done.dirtied {
            self.write_back(partition, dirtied);
        }
        if done.rolled {
            self.push(Job::Checkpoint(Arc::clone(partition)));
        }
        self.arrange(partition, done.flush);
    }

    /// Schedules the flush that an append or a configuration change requires.
    pub fn arrange(&self, partition: &Arc<Partition>, due: FlushDue) {
        match due {
            FlushDue::No => {}
            FlushDue::Now => self.push_due(Arc::clone(partition), None),
            FlushDue::At(at) => {
                let line = &self.lines[self.line_of(&partition.log_dir())];
                let mut queue = line.queue.lock();
                queue.timers_made += 1;
                let key = (at, queue.timers_made);
                queue.timers.insert(key, Arc::clone(partition));
                let first = queue
                    .timers
                    .first_key_value()
                    .is_some_and(|(next, _)| *next == key);
                drop(queue);
                if first {
                    line.notifier(Lane::General).notify();
                }
            }
        }
    }

    /// Queues the flushes and commits whose timers have expired, in all directories.
    pub fn fire_timers(&self, now: Instant) {
        for line in 0..self.lines.len() {
            self.fire_partition_timers(line, now);
            self.fire_commit_timer(line, now);
        }
    }

    /// Queues one directory's partitions whose flush timers have expired. Returns when the next
    /// timer expires.
    fn fire_partition_timers(&self, line: usize, now: Instant) -> Option<Instant> {
        let _submission = Submission::begin();
        loop {
            let partition = {
                let mut queue = self.lines[line].queue.lock();
                let entry = queue.timers.first_entry()?;
                let at = entry.key().0;
                if at > now {
                    return Some(at);
                }
                entry.remove()
            };
            if partition.on_flush_timer() {
                self.push_due(partition, None);
            }
        }
    }

    /// Like [`FlushQueue::run_one_of`], for the first queue that has a job.
    pub fn run_one(&self) -> bool {
        (0..self.lines.len()).any(|line| self.run_one_of(line))
    }

    /// Executes the oldest job of a queue, whatever its lane, blocking on the disk. Returns false
    /// if there was none. A shutdown calls it after the threads have stopped.
    pub fn run_one_of(&self, line: usize) -> bool {
        let Some(job) = self.lines[line].queue.lock().pop() else {
            return false;
        };
        self.run(job);
        true
    }

    /// Removes one job from the queues, for a scheduler that executes it itself.
    pub fn take(&self) -> Option<Job> {
        let pop = |line: &Arc<DirQueue>| line.queue.lock().pop();
        self.lines.iter().find_map(pop)
    }

    pub fn is_empty(&self) -> bool {
        let is_empty = |line: &Arc<DirQueue>| line.queue.lock().is_empty();
        self.lines.iter().all(is_empty)
    }

    /// Whether checkpoints of that directory are waiting for a thread.
    pub(crate) fn has_checkpoints(&self, dir: &LogDir) -> bool {
        self.lines[self.line_of(dir)].queue.lock().has_checkpoints()
    }

    pub fn run(&self, job: Job) {
        let begin_and_flush =
            |partition: Arc<Partition>, begin: fn(&Partition) -> Option<Flush>| {
                if let Some(flush) = begin(&partition) {
                    self.flush(&partition, flush);
                }
            };
        match job {
            Job::Commit(dir) => {
                if let Some(commit) = self.begin_commit(dir) {
                    self.finish_commit(commit, None);
                }
            }
            Job::Recycle(dir) => self.recycle(&dir),
            Job::Sync(partition, flush) => self.flush(&partition, *flush),
            Job::Flush(partition) | Job::LargeFlush(partition) => {
                begin_and_flush(partition, Partition::begin_flush)
            }
            Job::Checkpoint(partition) => begin_and_flush(partition, Partition::begin_checkpoint),
            Job::Checkpoints(group) => self.run_checkpoints(*group),
            Job::RemoveFiles(_) | Job::RemoveDir { .. } => self.delete(job, &|| true),
            Job::Call { work, .. } => work(),
        }
    }

    /// Runs a deletion. It waits for its turns on the disk until `is_urgent` or space is low.
    fn delete(&self, job: Job, is_urgent: &dyn Fn() -> bool) {
        let dir = self.dirs.iter().nth(self.line_for(&job));
        let is_urgent = || is_urgent() || dir.is_none_or(|dir| dir.space.state() != DiskSpace::Ok);
        match job {
            Job::RemoveFiles(old) => {
                if let Err(error) = old.remove_in_steps(&is_urgent) {
                    tracing::warn!(?old, %error, "could not delete the files of old segments");
                }
            }
            Job::RemoveDir { disk, path } => {
                if let Err(error) = remove_folder(&*disk, &path, &is_urgent) {
                    tracing::warn!(path, %error, "could not remove the folder of a deleted log");
                }
            }
            _ => unreachable!("the lane of deletions has no other job"),
        }
    }

    fn may_warn(&self) -> bool {
        let (mut last_warning, now) = (self.last_warning.lock(), self.clock.now());
        let is_time = last_warning.is_none_or(|at| now.saturating_duration_since(at) >= WARN_EVERY);
        if is_time {
            *last_warning = Some(now);
        }
        is_time
    }

    fn failed(&self, partition: &Partition, error: &std::io::Error) {
        if !is_out_of_descriptors(error) {
            partition.log_dir().report("a sync", error);
            tracing::error!(
                partition = ?partition, %error,
                "a sync failed: the partition is offline until the broker is started again"
            );
            return;
        }
        if self.may_warn() {
            tracing::warn!(
                partition = ?partition, %error,
                "a sync is postponed because no file descriptor is available, and producers are \
                 waiting; raise the limit of open files"
            );
        }
    }

    fn flush(&self, partition: &Arc<Partition>, flush: Flush) {
        let due = self.sync(partition, flush);
        self.after_sync(partition, due, None);
    }

    /// Runs a flush and completes it. Returns the partition's next flush.
    fn sync(&self, partition: &Partition, mut flush: Flush) -> FlushDue {
        let began = self.clock.now();
        let dir = partition.log_dir();
        let dirty = std::mem::take(&mut flush.dirty);
        let class = match flush.is_checkpoint() {
            true => Class::WriteBack,
            false => Class::LargeFlush,
        };
        // On an idle disk the sync writes the bytes itself, which saves system calls.
        let bytes: u64 = dirty.iter().map(WriteBack::len_bytes).sum();
        let scheduler = dir.disk.scheduler();
        let permit = (bytes > 0).then(|| scheduler.acquire_if_idle(class, bytes));
        if let Some(None) = permit {
            self.write_before_sync(partition, &mut flush, class, bytes);
        }
        let result = dir.while_syncing(|| flush.run());
        drop(permit);
        let took = self.clock.now().saturating_duration_since(began);
        let has_failed = self.report(partition, &flush, &result);
        self.metrics.flush(took, !has_failed);
        partition.finish_flush(flush, result, self.clock.now())
    }

    /// Reports the errors of a flush that has run. Returns whether its sync has failed.
    fn report(&self, partition: &Partition, flush: &Flush, result: &std::io::Result<()>) -> bool {
        // A partition that was deleted or moved away during the flush has lost its folder.
        let is_failure = |error: &std::io::Error| {
            error.kind() != std::io::ErrorKind::NotFound || partition.is_hosted()
        };
        let failure = result.as_ref().err().filter(|error| is_failure(error));
        if let Some(error) = failure {
            self.failed(partition, error);
        }
        if let Some(error) = flush.checkpoint_error().filter(is_failure) {
            tracing::warn!(
                partition = ?partition, %error,
                "could not write the checkpoint of a log"
            );
        }
        failure.is_some()
    }

    /// Schedules the partition's next flush. `awake` is as in [`DirQueue::push`].
    fn after_sync(&self, partition: &Arc<Partition>, due: FlushDue, awake: Option<Lane>) {
        match due {
            FlushDue::Now => self.push_due(Arc::clone(partition), awake),
            due => self.arrange(partition, due),
        }
        if !partition.log_dir().uses_journal() {
            self.write_zeros_ahead(partition);
        }
    }

    /// Writes zeros ahead of the log end. Called after the waiting responses have been released.
    fn write_zeros_ahead(&self, partition: &Partition) {
        let Some(zeros) = partition.write_zeros_ahead() else {
            return;
        };
        self.metrics.wrote_zeros(zeros.len_bytes());
        // Start the write-back now, so that the next sync finds it done. This is only a hint.
        if let Err(error) = zeros.start() {
            tracing::debug!(%error, "a write-back hint failed");
        }
    }
}

#[cfg(test)]
mod step_tests;
#[cfg(test)]
mod tests;
