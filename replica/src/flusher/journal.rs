//! Group commit over all partitions of a log directory, through its journal.
//!
//! Partitions whose flush is due gather in a list. One job for each directory takes the list,
//! commits the small flushes with one sync, and queues the others as flushes of their own. What
//! becomes due meanwhile waits for the job's next turn, and wakes no thread.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ottla_storage::disk::is_out_of_descriptors;
use ottla_storage::journal::COMMIT_BYTES_MAX;

use super::{FlushQueue, Job, Line};
use crate::log_dirs::LogDir;
use crate::partition::{Flush, Partition};

/// Up to so many partitions sync beside each other in about the time of one. Those that wait for a
/// commit count, and those that are being synced.
const FEW: usize = 4;
/// A flush with more bytes syncs its own segment, so that bulk data is written once.
const BYTES_MAX_OF_FEW: u32 = 16 << 10;
const BYTES_MAX_OF_MANY: u32 = 256 << 10;

type Begun = Vec<(Arc<Partition>, Flush)>;

/// The partitions that wait for a directory's next commit.
#[derive(Default)]
pub(super) struct Due {
    partitions: VecDeque<Arc<Partition>>,
    /// A [`Job::Commit`] is queued or runs, or waits in `postponed`.
    has_job: bool,
    /// `ottla.journal.interval.ms`, and when it has passed since the last commit.
    interval: Duration,
    not_before: Option<Instant>,
    postponed: Option<Arc<LogDir>>,
}

impl Line {
    /// For a thread that begins a job: it may be the only one that knows the commit's timer.
    pub(super) fn pass_on_timer(&self) {
        if self.due.lock().postponed.is_some() {
            self.notifier.notify();
        }
    }
}

impl FlushQueue {
    /// Sets the least time between two commits of a directory.
    pub(crate) fn space_commits(&self, interval: Duration) {
        for line in &self.lines {
            line.due.lock().interval = interval;
        }
    }

    /// Queues a line's postponed commit if its time has come, and otherwise answers that time.
    pub(super) fn ring_commit(&self, line: usize, now: Instant) -> Option<Instant> {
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

    /// The partitions for a commit that begins now; `None`: it is too early, and a timer is set.
    fn take_due(&self, line: &Line, dir: &Arc<LogDir>) -> Option<VecDeque<Arc<Partition>>> {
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

    /// Queues the flush of a partition whose state has asked for one.
    pub(super) fn push_due(&self, partition: Arc<Partition>) {
        if let Some(job) = self.make_due(partition) {
            self.push(job);
        }
    }

    /// The job that the caller must queue for that, if there is none yet.
    pub(super) fn make_due(&self, partition: Arc<Partition>) -> Option<Job> {
        let dir = partition.log_dir();
        if !dir.uses_journal() {
            return Some(Job::Flush(partition));
        }
        let mut due = self.lines[self.line_of(&dir)].due.lock();
        due.partitions.push_back(partition);
        (!std::mem::replace(&mut due.has_job, true)).then_some(Job::Commit(dir))
    }

    /// The calling thread must look at the directory's line again afterwards.
    pub(super) fn commit(&self, dir: Arc<LogDir>) {
        let line = &self.lines[self.line_of(&dir)];
        let Some(mut partitions) = self.take_due(line, &dir) else {
            return;
        };
        let busy = partitions.len() + line.own_syncs.load(Ordering::Relaxed);
        let max_bytes = match busy <= FEW {
            true => BYTES_MAX_OF_FEW,
            false => BYTES_MAX_OF_MANY,
        };
        let (begun, mut large) = begin(&dir, &mut partitions, max_bytes);
        // This thread takes one of them itself if it has nothing else to do.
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
            if self.is_time_to_tell() {
                tracing::warn!(
                    log_dir = %dir.path, %error,
                    "the journal could not be written: partitions sync by themselves meanwhile"
                );
            }
        }
        if committed.written_bytes > 0 {
            self.metrics.flush(took, true);
            self.metrics.wrote_journal(committed.written_bytes);
        }
        for (partition, flush) in begun {
            match flush.is_journaled() {
                true => self.arrange(
                    &partition,
                    partition.finish_flush(flush, Ok(()), began + took),
                ),
                false => self.push(Job::Sync(partition, Box::new(flush))),
            }
        }
        if committed.sealed {
            self.push_recycling(Arc::clone(dir));
        }
    }

    /// Has a thread of the directory sync the segments that its sealed journal file covers.
    pub(crate) fn push_recycling(&self, dir: Arc<LogDir>) {
        let place = Some(Arc::clone(&dir));
        let work = Box::new(move || match dir.journal.recycle() {
            Ok(()) => {}
            // The housekeeper tries again.
            Err(error) if is_out_of_descriptors(&error) => {}
            Err(error) => {
                tracing::error!(
                    log_dir = %dir.path, %error,
                    "the segments that the journal covers could not be synced: it keeps their \
                     batches, and partitions sync by themselves once it is full"
                );
                dir.report("a sync", &error);
            }
        });
        self.push(Job::Call { place, work });
    }
}

/// Begins flushes from the front until a commit is full. The second list has the partitions that
/// need a sync of their own.
fn begin(
    dir: &Arc<LogDir>,
    partitions: &mut VecDeque<Arc<Partition>>,
    max_bytes: u32,
) -> (Begun, Vec<Arc<Partition>>) {
    let (mut begun, mut large, mut bytes) = (Vec::new(), Vec::new(), 0);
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
