//! Group commit across all partitions of a log directory, through its journal.
//!
//! Partitions whose flush is due collect in a list. One job per directory takes the list, commits
//! what the journal accepts with a single sync, and queues the rest as separate flushes. Partitions
//! that become due in the meantime wait for the job's next run and wake no thread. A flush that is
//! known to be too large for the journal does not enter the list, and so waits for no commit.
//! The disk's scheduler says how large the others may be.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_storage::disk::is_out_of_descriptors;
use ottla_storage::journal::COMMIT_BYTES_MAX;
use ottla_storage::scheduler::{AppendRate, Load, SMALL_BYTES};

use super::round::Begun;
use super::{DirQueue, FlushQueue, Job, Lane, Submission, submission};
use crate::log_dirs::LogDir;
use crate::partition::{Flush, Partition};
use crate::purgatory::Raised;

/// While both files of the journal are full, small flushes sync their own segments only if each
/// thread then has at most this many to run. A longer queue is slower than the one `syncfs` that
/// frees a file, and competes with it for the disk.
const OWN_SYNCS_PER_THREAD_MAX: usize = 16;

/// A partition that asks for a commit.
pub(super) struct DueFlush {
    partition: Arc<Partition>,
    /// Its unflushed bytes when it asked, or 0 if they are unknown.
    bytes: u64,
    is_large: bool,
}

#[derive(Default)]
struct Waiting {
    small: VecDeque<Arc<Partition>>,
    large: VecDeque<Arc<Partition>>,
    /// The bytes of the flushes that have been added since the last commit began.
    new_bytes: u64,
}

impl Waiting {
    fn push(&mut self, flush: DueFlush) {
        self.new_bytes += flush.bytes;
        if flush.is_large {
            self.large.push_back(flush.partition)
        } else {
            self.small.push_back(flush.partition)
        }
    }

    fn count(&self) -> usize {
        self.small.len() + self.large.len()
    }

    /// Takes the next partition for a commit. Small flushes fill its first half and large ones the
    /// second, so that neither kind waits for a backlog of the other.
    fn pop(&mut self, is_first_half: bool) -> Option<Arc<Partition>> {
        if is_first_half {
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
    appends: AppendRate,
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
        let mut due = self.due.lock();
        flushes.into_iter().for_each(|one| due.waiting.push(one));
        let starts = !due.has_job && due.waiting.count() > 0;
        due.has_job |= starts;
        drop(due);
        if starts {
            self.push(Job::Commit(dir), awake);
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

    /// Takes the partitions for a journal commit that starts now, and returns them with the largest
    /// flush that it should take. If `ottla.journal.interval.ms` has not passed since the last
    /// commit, sets a timer and returns `None`.
    fn take_due(&self, line: &DirQueue, dir: &Arc<LogDir>, load: &Load) -> Option<(Waiting, u32)> {
        let (mut due, now) = (line.due.lock(), self.clock.now());
        if due.not_before.is_some_and(|at| at > now) {
            due.postponed = Some(Arc::clone(dir));
            return None;
        }
        due.not_before = (!due.interval.is_zero()).then(|| now + due.interval);
        due.appends.note(dir.dirty.appended_bytes(), now, load);
        let waiting = std::mem::take(&mut due.waiting);
        let max_bytes = load.journaled_bytes(waiting.new_bytes, &due.appends);
        Some((waiting, max_bytes as u32))
    }

    /// Queues a flush for a partition whose state requires one. `awake` is as in
    /// [`DirQueue::push`].
    pub(super) fn push_due(&self, partition: Arc<Partition>, awake: Option<Lane>) {
        let dir = partition.log_dir();
        let line = &self.lines[self.line_of(&dir)];
        let small_bytes = dir.disk.scheduler().small_bytes();
        // If the size is unknown, the commit finds it out.
        let bytes = partition.try_unflushed_bytes().unwrap_or(0);
        if !dir.uses_journal() || bytes > Load::journaled_bytes_max(small_bytes) {
            return line.push(own_sync(partition, bytes, small_bytes), awake);
        }
        let flush = DueFlush {
            partition,
            bytes,
            is_large: bytes > u64::from(small_bytes),
        };
        if let Some(flush) = submission::collect(line, &dir, flush, self.dirs.are_several()) {
            line.submit(dir, vec![flush], awake);
        }
    }

    /// Begins the waiting flushes until the commit is full, and queues those that need their own
    /// sync. Returns `None` if the commit is postponed.
    pub(super) fn begin_commit(&self, dir: Arc<LogDir>) -> Option<Commit> {
        let line = &self.lines[self.line_of(&dir)];
        let scheduler = dir.disk.scheduler();
        let load = scheduler.load();
        let (mut rest, max_bytes) = self.take_due(line, &dir, &load)?;
        // The next commit waits for this one, so it is no larger than other work may be.
        let full_bytes = load.limit_bytes.min(COMMIT_BYTES_MAX);
        let mut begun = Vec::new();
        let mut bytes = 0;
        while bytes < full_bytes
            && let Some(partition) = rest.pop(bytes < full_bytes / 2)
        {
            if let Some(flush) = partition.begin_journal_flush(&dir, max_bytes) {
                bytes += flush.journal_bytes();
                begun.push((partition, flush));
            } else {
                let unflushed_bytes = partition.unflushed_bytes();
                self.push(own_sync(
                    partition,
                    unflushed_bytes,
                    scheduler.small_bytes(),
                ));
            }
        }
        Some(Commit { dir, begun, rest })
    }

    /// Whether the commit should wait for a full journal instead of passing its flushes on. Larger
    /// flushes do not count, because they run side by side and their data is then written once.
    pub(super) fn waits_for_room(&self, commit: &Commit) -> bool {
        let is_small = |flush: &Flush| flush.journal_bytes() <= u64::from(SMALL_BYTES);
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
        // With several directories, a connection could keep this thread on another, stalled disk.
        let bytes: u64 = begun.iter().map(|(_, flush)| flush.journal_bytes()).sum();
        let is_lone = bytes <= u64::from(SMALL_BYTES) && !self.dirs.are_several();
        let commit = || {
            if !begun.is_empty() {
                let _submission = Submission::begin();
                self.commit_begun(&dir, begun);
            }
        };
        let raised = if is_lone {
            Some(Raised::during(commit))
        } else {
            commit();
            None
        };
        let line = &self.lines[self.line_of(&dir)];
        let mut due = line.due.lock();
        rest.small.append(&mut due.waiting.small);
        rest.large.append(&mut due.waiting.large);
        rest.new_bytes = due.waiting.new_bytes;
        let is_due_again = rest.count() > 0;
        due.waiting = rest;
        due.has_job = is_due_again;
        drop(due);
        if is_due_again {
            line.push(Job::Commit(dir), awake);
        } else if let Some(raised) = raised {
            raised.resume_here();
        }
    }

    fn commit_begun(&self, dir: &Arc<LogDir>, mut begun: Begun) {
        let scheduler = dir.disk.scheduler();
        let (began, ahead_bytes) = (self.clock.now(), scheduler.in_flight_bytes());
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
            scheduler.note_commit(ahead_bytes, committed.written_bytes, took);
            self.metrics.flush(took, true);
            self.metrics.wrote_journal(committed.written_bytes);
        }
        for (partition, flush) in begun {
            if flush.is_journaled() {
                let dirtied = flush.dirtied();
                let due = partition.finish_flush(flush, Ok(()), began + took);
                self.write_back(&partition, dirtied);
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
        self.push_first(Job::Recycle(dir));
    }

    pub(super) fn recycle(&self, dir: &Arc<LogDir>) {
        self.drain_backlog(dir);
        match dir.while_syncing(|| dir.journal.recycle()) {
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
        }
    }
}

fn own_sync(partition: Arc<Partition>, bytes: u64, small_bytes: u32) -> Job {
    if bytes > u64::from(small_bytes) {
        Job::LargeFlush(partition)
    } else {
        Job::Flush(partition)
    }
}
