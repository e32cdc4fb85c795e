//! Group commit across all partitions of a log directory, through its journal.
//!
//! Partitions whose flush is due collect in a list. One job per directory takes the list, commits
//! the small flushes with a single sync, and queues the others as separate flushes. Partitions that
//! become due in the meantime wait for the job's next run and wake no thread.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ottla_storage::disk::is_out_of_descriptors;
use ottla_storage::journal::COMMIT_BYTES_MAX;

use super::{DirQueue, FlushQueue, Job};
use crate::log_dirs::LogDir;
use crate::partition::{Flush, Partition};

/// Up to this many partitions can sync in parallel in about the time of one. The count includes
/// partitions that are waiting for a commit and those being synced.
const FEW: usize = 4;
/// A larger flush syncs its own segment instead of the journal, so that bulk data is written only
/// once.
const BYTES_MAX_OF_FEW: u32 = 16 << 10;
const BYTES_MAX_OF_MANY: u32 = 256 << 10;

type Begun = Vec<(Arc<Partition>, Flush)>;

/// The partitions that wait for a directory's next commit.
#[derive(Default)]
pub(super) struct Due {
    partitions: VecDeque<Arc<Partition>>,
    /// Whether a [`Job::Commit`] is queued, running, or waiting in `postponed`.
    has_job: bool,
    /// `ottla.journal.interval.ms`. `not_before` is the time of the last commit plus this interval.
    interval: Duration,
    not_before: Option<Instant>,
    postponed: Option<Arc<LogDir>>,
}

impl DirQueue {
    /// Adds partitions to the directory's next commit.
    pub(super) fn submit(&self, dir: Arc<LogDir>, new: impl IntoIterator<Item = Arc<Partition>>) {
        let mut due = self.due.lock();
        due.partitions.extend(new);
        if !std::mem::replace(&mut due.has_job, true) {
            drop(due);
            self.queue.lock().push(Job::Commit(dir));
            self.notifier.notify();
        }
    }

    /// Wakes another thread if a commit is postponed. A thread calls this before it starts a job,
    /// because it may be the only one that knows the commit's timer.
    pub(super) fn pass_on_timer(&self) {
        if self.due.lock().postponed.is_some() {
            self.notifier.notify();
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
    /// will be.
    pub(super) fn fire_commit_timer(&self, line: usize, now: Instant) -> Option<Instant> {
        let mut due = self.lines[line].due.lock();
        let at = due.not_before.filter(|_| due.postponed.is_some())?;
        if at > now {
            return Some(at);
        }
        let dir = due.postponed.take()?;
        drop(due);
        self.push(Job::Commit(dir));
        None
    }

    /// Takes the partitions for a journal commit that starts now. If `ottla.journal.interval.ms`
    /// has not passed since the last commit, sets a timer and returns `None`.
    fn take_due(&self, line: &DirQueue, dir: &Arc<LogDir>) -> Option<VecDeque<Arc<Partition>>> {
        let (mut due, now) = (line.due.lock(), self.clock.now());
        if due.not_before.is_some_and(|at| at > now) {
            due.postponed = Some(Arc::clone(dir));
            drop(due);
            line.notifier.notify();
            return None;
        }
        due.not_before = (!due.interval.is_zero()).then(|| now + due.interval);
        Some(std::mem::take(&mut due.partitions))
    }

    /// Queues a flush for a partition whose state requires one.
    pub(super) fn push_due(&self, partition: Arc<Partition>) {
        let dir = partition.log_dir();
        if !dir.uses_journal() {
            return self.push(Job::Flush(partition));
        }
        super::submission::submit(&self.lines[self.line_of(&dir)], dir, partition);
    }

    /// Marks the partition's flush as due. Returns the job that the caller must queue, unless one
    /// already exists.
    pub(super) fn make_due(&self, partition: Arc<Partition>) -> Option<Job> {
        let dir = partition.log_dir();
        if !dir.uses_journal() {
            return Some(Job::Flush(partition));
        }
        let mut due = self.lines[self.line_of(&dir)].due.lock();
        due.partitions.push_back(partition);
        (!std::mem::replace(&mut due.has_job, true)).then_some(Job::Commit(dir))
    }

    /// Runs one journal commit. The calling thread must poll the directory's queue again
    /// afterwards.
    pub(super) fn commit(&self, dir: Arc<LogDir>) {
        let line = &self.lines[self.line_of(&dir)];
        let Some(mut partitions) = self.take_due(line, &dir) else {
            return;
        };
        let busy = partitions.len() + line.own_syncs.load(Ordering::Relaxed);
        let max_bytes = if busy <= FEW {
            BYTES_MAX_OF_FEW
        } else {
            BYTES_MAX_OF_MANY
        };
        let (begun, mut large) = begin(&dir, &mut partitions, max_bytes);
        // With nothing to commit, this thread runs one of the large flushes itself.
        let own = begun.is_empty().then(|| large.pop()).flatten();
        large.into_iter().for_each(|one| self.push(Job::Flush(one)));
        if !begun.is_empty() {
            self.commit_begun(&dir, begun);
        }
        let mut due = line.due.lock();
        partitions.append(&mut due.partitions);
        due.partitions = partitions;
        due.has_job = !due.partitions.is_empty();
        let again = due.has_job.then_some(Job::Commit(dir));
        drop(due);
        let mut next = own.map(Job::Flush).into_iter().chain(again);
        if let Some(first) = next.next() {
            line.queue.lock().push(first);
        }
        next.for_each(|job| self.push(job));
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

    /// Queues a sync of the segments that the directory's sealed journal file covers.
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
        self.push(Job::Call { place, work });
    }
}

/// Starts flushes from the front of the list until a commit is full. The second result lists the
/// partitions that need their own sync.
fn begin(
    dir: &Arc<LogDir>,
    partitions: &mut VecDeque<Arc<Partition>>,
    max_bytes: u32,
) -> (Begun, Vec<Arc<Partition>>) {
    let mut begun = Vec::new();
    let mut large = Vec::new();
    let mut bytes = 0;
    while bytes < COMMIT_BYTES_MAX
        && let Some(partition) = partitions.pop_front()
    {
        match partition.begin_journal_flush(dir, max_bytes) {
            Some(flush) => {
                bytes += flush.journal_bytes();
                begun.push((partition, flush));
            }
            None => large.push(partition),
        }
    }
    (begun, large)
}
