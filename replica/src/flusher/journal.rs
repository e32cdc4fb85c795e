//! Group commit across all partitions of a log directory, through its journal.
//!
//! Partitions whose flush is due collect in a list. One job per directory takes the list, commits
//! what the journal accepts with a single sync, and queues the rest as separate flushes. Partitions
//! that become due in the meantime wait for the job's next run and wake no thread. A flush that is
//! known to be too large for the journal does not enter the list, and so waits for no commit.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ottla_storage::disk::is_out_of_descriptors;
use ottla_storage::journal::COMMIT_BYTES_MAX;

use super::round::Begun;
use super::{DirQueue, FlushQueue, Job, Lane, Submission, submission};
use crate::log_dirs::LogDir;
use crate::partition::{Flush, Partition};

/// Up to this many partitions can sync in parallel in about the time of one. The count includes
/// partitions that are waiting for a commit and those being synced.
const FEW: usize = 4;
/// While few partitions are busy, a larger flush syncs its own segment instead of the journal, so
/// that bulk data is written only once.
pub(super) const SMALL_BYTES_MAX: u32 = 16 << 10;
/// While many partitions are busy, the journal takes flushes that are this many times larger.
const FACTOR_OF_MANY: u32 = 16;
/// While both files of the journal are full, small flushes sync their own segments only if each
/// thread then has at most this many to run. A longer queue is slower than the one `syncfs` that
/// frees a file, and competes with it for the disk.
const OWN_SYNCS_PER_THREAD_MAX: usize = 16;

/// A partition that asks for a commit.
pub(super) struct DueFlush {
    partition: Arc<Partition>,
    /// Whether the journal takes the flush only while many partitions are busy.
    is_large: bool,
}

#[derive(Default)]
struct Waiting {
    small: VecDeque<Arc<Partition>>,
    large: VecDeque<Arc<Partition>>,
}

impl Waiting {
    fn push(&mut self, flush: DueFlush) {
        if flush.is_large {
            self.large.push_back(flush.partition)
        } else {
            self.small.push_back(flush.partition)
        }
    }

    fn count(&self) -> usize {
        self.small.len() + self.large.len()
    }

    /// Takes the next partition for a commit that has `bytes` so far. Small flushes fill the first
    /// half and large ones the second, so that neither kind waits for a backlog of the other.
    fn pop(&mut self, bytes: u64) -> Option<Arc<Partition>> {
        if bytes < COMMIT_BYTES_MAX / 2 {
            self.small.pop_front().or_else(|| self.large.pop_front())
        } else {
            self.large.pop_front().or_else(|| self.small.pop_front())
        }
    }
}

/// The partitions that wait for a directory's next commit.
#[derive(Default)]
pub(super) struct Due {
    waiting: Waiting,
    /// Whether a [`Job::Commit`] is queued, running, or waiting in `postponed`.
    has_job: bool,
    /// `ottla.journal.interval.ms`. `not_before` is the time of the last commit plus this interval.
    interval: Duration,
    not_before: Option<Instant>,
    postponed: Option<Arc<LogDir>>,
}

/// A commit whose flushes have begun.
pub(super) struct Commit {
    dir: Arc<LogDir>,
    begun: Begun,
    /// The partitions for which the commit had no room.
    rest: Waiting,
}

impl DirQueue {
    /// Adds a partition to the next commit, without starting one.
    pub(super) fn enlist(&self, flush: DueFlush) {
        self.due.lock().waiting.push(flush);
    }

    /// Adds partitions to the next commit, and starts it unless one is running or nothing waits.
    /// `awake` is as in [`DirQueue::push`].
    pub(super) fn submit(&self, dir: Arc<LogDir>, flushes: Vec<DueFlush>, awake: Option<Lane>) {
        let mut busy = flushes.len() + self.own_syncs.load(Ordering::Relaxed);
        if flushes.iter().any(|flush| flush.is_large) {
            busy += self.queue.lock().large_flushes().waiting;
        }
        let mut due = self.due.lock();
        // A commit that started now would only pass the large flushes on.
        let are_few = !due.has_job && busy + due.waiting.count() <= FEW;
        let mut own = Vec::new();
        for flush in flushes {
            if flush.is_large && are_few {
                own.push(Job::LargeFlush(flush.partition));
            } else {
                due.waiting.push(flush);
            }
        }
        let starts = !due.has_job && due.waiting.count() > 0;
        due.has_job |= starts;
        drop(due);
        for job in starts.then_some(Job::Commit(dir)).into_iter().chain(own) {
            self.push(job, awake);
        }
    }
}

impl FlushQueue {
    /// Sets the minimum interval between two commits of a directory.
    pub(crate) fn space_commits(&self, interval: Duration) {
        for line in &self.lines {
            line.due.lock().interval = interval;
        }
    }

    /// Queues a directory's postponed commit if it is due. Otherwise returns the time at which it
    /// will be. The caller must poll the lane of the journal next.
    pub(super) fn fire_commit_timer(&self, line: usize, now: Instant) -> Option<Instant> {
        let mut due = self.lines[line].due.lock();
        let at = due.not_before.filter(|_| due.postponed.is_some())?;
        if at > now {
            return Some(at);
        }
        let dir = due.postponed.take()?;
        drop(due);
        self.lines[line].push(Job::Commit(dir), Some(Lane::Journal));
        None
    }

    /// Takes the partitions for a journal commit that starts now. If `ottla.journal.interval.ms`
    /// has not passed since the last commit, sets a timer and returns `None`.
    fn take_due(&self, line: &DirQueue, dir: &Arc<LogDir>) -> Option<Waiting> {
        let (mut due, now) = (line.due.lock(), self.clock.now());
        if due.not_before.is_some_and(|at| at > now) {
            due.postponed = Some(Arc::clone(dir));
            return None;
        }
        due.not_before = (!due.interval.is_zero()).then(|| now + due.interval);
        Some(std::mem::take(&mut due.waiting))
    }

    /// Queues a flush for a partition whose state requires one. `awake` is as in
    /// [`DirQueue::push`].
    pub(super) fn push_due(&self, partition: Arc<Partition>, awake: Option<Lane>) {
        let dir = partition.log_dir();
        let line = &self.lines[self.line_of(&dir)];
        let small_bytes_max = u64::from(self.small_bytes_max.load(Ordering::Relaxed));
        // If the size is unknown, the commit finds it out.
        let bytes = partition.try_unflushed_bytes().unwrap_or(0);
        if !dir.uses_journal() || bytes > small_bytes_max * u64::from(FACTOR_OF_MANY) {
            return line.push(self.own_sync(partition, bytes), awake);
        }
        let flush = DueFlush {
            partition,
            is_large: bytes > small_bytes_max,
        };
        if let Some(flush) = submission::collect(line, &dir, flush, self.dirs.are_several()) {
            line.submit(dir, vec![flush], awake);
        }
    }

    fn own_sync(&self, partition: Arc<Partition>, bytes: u64) -> Job {
        if bytes > u64::from(self.small_bytes_max.load(Ordering::Relaxed)) {
            Job::LargeFlush(partition)
        } else {
            Job::Flush(partition)
        }
    }

    /// Begins the waiting flushes until the commit is full, and queues those that need their own
    /// sync. Returns `None` if the commit is postponed.
    pub(super) fn begin_commit(&self, dir: Arc<LogDir>) -> Option<Commit> {
        let line = &self.lines[self.line_of(&dir)];
        let mut rest = self.take_due(line, &dir)?;
        let busy = rest.count() + line.own_syncs.load(Ordering::Relaxed);
        let factor = if busy <= FEW { 1 } else { FACTOR_OF_MANY };
        let max_bytes = self.small_bytes_max.load(Ordering::Relaxed) * factor;
        let mut begun = Vec::new();
        let mut bytes = 0;
        while bytes < COMMIT_BYTES_MAX
            && let Some(partition) = rest.pop(bytes)
        {
            if let Some(flush) = partition.begin_journal_flush(&dir, max_bytes) {
                bytes += flush.journal_bytes();
                begun.push((partition, flush));
            } else {
                let unflushed_bytes = partition.unflushed_bytes();
                self.push(self.own_sync(partition, unflushed_bytes));
            }
        }
        Some(Commit { dir, begun, rest })
    }

    /// Whether the commit should wait for a full journal instead of passing its flushes on. Larger
    /// flushes do not count, because they run side by side and their data is then written once.
    pub(super) fn waits_for_room(&self, commit: &Commit) -> bool {
        let is_small = |flush: &Flush| flush.journal_bytes() <= u64::from(SMALL_BYTES_MAX);
        let small = commit.begun.iter().filter(|(_, flush)| is_small(flush));
        let small = small.count();
        let line = &self.lines[self.line_of(&commit.dir)];
        let queued = line.queue.lock().waiting(Lane::General);
        small > 0 && small + queued > OWN_SYNCS_PER_THREAD_MAX * self.threads
    }

    /// Writes and syncs the journal, and queues the next commit if partitions are waiting. `awake`
    /// is as in [`DirQueue::push`].
    pub(super) fn finish_commit(&self, commit: Commit, awake: Option<Lane>) {
        if self.waits_for_room(&commit) {
            commit.dir.journal.wait_for_room();
        }
        let Commit {
            dir,
            begun,
            mut rest,
        } = commit;
        if !begun.is_empty() {
            let _submission = Submission::begin();
            self.commit_begun(&dir, begun);
        }
        let line = &self.lines[self.line_of(&dir)];
        let mut due = line.due.lock();
        rest.small.append(&mut due.waiting.small);
        rest.large.append(&mut due.waiting.large);
        let is_due_again = rest.count() > 0;
        due.waiting = rest;
        due.has_job = is_due_again;
        drop(due);
        if is_due_again {
            line.push(Job::Commit(dir), awake);
        }
    }

    fn commit_begun(&self, dir: &Arc<LogDir>, mut begun: Begun) {
        let began = self.clock.now();
        let committed = Flush::commit(&dir.journal, begun.iter_mut().map(|(_, flush)| flush));
        let took = self.clock.now().saturating_duration_since(began);
        let committed = match committed {
            Ok(committed) => committed,
            Err(error) => {
                self.metrics.flush(took, false);
                dir.fail(format!("a sync of the journal: {error}"));
                for (partition, flush) in begun {
                    let failed = std::io::Error::other("the sync of the journal failed");
                    partition.finish_flush(flush, Err(failed), self.clock.now());
                }
                return;
            }
        };
        if let Some(error) = &committed.write_error {
            dir.report("a write to the journal", error);
            if self.may_warn() {
                tracing::warn!(
                    log_dir = %dir.path, %error,
                    "could not write the journal; partitions sync their own segments in the \
                     meantime"
                );
            }
        }
        if committed.written_bytes > 0 {
            self.metrics.flush(took, true);
            self.metrics.wrote_journal(committed.written_bytes);
        }
        for (partition, flush) in begun {
            if flush.is_journaled() {
                let due = partition.finish_flush(flush, Ok(()), began + took);
                self.arrange(&partition, due)
            } else {
                self.push(Job::Sync(partition, Box::new(flush)))
            }
        }
        if committed.sealed {
            self.push_recycling(Arc::clone(dir));
        }
    }

    /// Queues a sync of the segments that the directory's sealed journal file covers. It overtakes
    /// other jobs, because the journal needs the file again.
    pub(crate) fn push_recycling(&self, dir: Arc<LogDir>) {
        let place = Some(Arc::clone(&dir));
        let work = Box::new(move || match dir.journal.recycle() {
            Ok(()) => {}
            // Log maintenance retries the sync when it next seals the journal.
            Err(error) if is_out_of_descriptors(&error) => {}
            Err(error) => {
                tracing::error!(
                    log_dir = %dir.path, %error,
                    "could not sync the segments that the journal covers; the journal keeps their \
                     batches, and once it is full, partitions sync their own segments"
                );
                dir.report("a sync", &error);
            }
        });
        self.push_first(Job::Call { place, work });
    }
}
