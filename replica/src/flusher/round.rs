//! Runs the jobs of a lane in two steps. [`FlushQueue::start`] takes a round and fixes the offsets
//! that its flushes will make durable. [`FlushQueue::finish`] blocks on the disk.
//!
//! A thread calls one after the other. The simulator keeps many rounds between the two steps, and
//! finishes them in any order. A partition is in at most one round, so its own flushes finish in
//! order.

use std::sync::Arc;

use ottla_storage::scheduler::Class;

use super::journal::Commit;
use super::{FlushQueue, Job, Lane, pool};
use crate::partition::{Flush, Partition};

/// Flushes that have begun and are not yet durable.
pub(super) type Begun = Vec<(Arc<Partition>, Flush)>;

/// The work that one thread has taken from a lane.
#[must_use = "the partitions of a round are not flushed again until it is finished"]
pub struct Round {
    line: usize,
    lane: Lane,
    work: Work,
}

enum Work {
    /// The commit is `None` if it was postponed.
    Commit(Option<Commit>),
    OwnSyncs(Begun),
    Other(Job),
}

impl FlushQueue {
    pub(super) fn threads_of(&self, lane: Lane) -> usize {
        match lane {
            Lane::Journal | Lane::Deletion => 1,
            Lane::Large => pool::threads_max(self.threads),
            Lane::General => self.threads,
        }
    }

    /// Starts the next round of a lane. Returns `None` if the lane has no job or no free thread.
    pub fn start(&self, line: usize, lane: Lane) -> Option<Round> {
        let queue = &self.lines[line].queue;
        let mut jobs = queue.lock().take_round(lane, self.threads_of(lane));
        let work = if jobs.first()?.is_own_sync() {
            Work::OwnSyncs(jobs.into_iter().filter_map(begin_own_sync).collect())
        } else {
            match jobs.pop()? {
                Job::Commit(dir) => Work::Commit(self.begin_commit(dir)),
                job => Work::Other(job),
            }
        };
        Some(Round { line, lane, work })
    }

    /// Runs a round, blocking on the disk. The caller must then call [`FlushQueue::start`] for the
    /// same lane, because no other thread is woken for the round's next flush.
    pub fn finish(&self, round: Round) {
        self.finish_until(round, &|| false);
    }

    /// Like [`FlushQueue::finish`], but a deletion stops waiting for its turns once `is_stopping`.
    pub(super) fn finish_until(&self, round: Round, is_stopping: &dyn Fn() -> bool) {
        let Round { line, lane, work } = round;
        let is_checkpoint = matches!(&work, Work::Other(job) if job.is_checkpoint());
        match work {
            Work::Commit(Some(commit)) => self.finish_commit(commit, Some(lane)),
            Work::Commit(None) => {}
            Work::OwnSyncs(begun) => self.run_own_syncs(begun, line, lane),
            Work::Other(job) if lane == Lane::Deletion => self.delete(job, is_stopping),
            Work::Other(job) => self.run(job),
        }
        self.lines[line].queue.lock().end_round(lane, is_checkpoint);
    }

    /// Runs one round of a lane. Returns false if there was none. After true, the caller must call
    /// it again.
    pub(super) fn run_round(&self, line: usize, lane: Lane) -> bool {
        let Some(round) = self.start(line, lane) else {
            return false;
        };
        self.finish(round);
        true
    }

    fn run_own_syncs(&self, mut begun: Begun, line: usize, lane: Lane) {
        let count = begun.len();
        if count > 1 {
            let mut large = Vec::new();
            for (partition, flush) in &mut begun {
                if flush.dirty.is_empty() {
                    flush.start();
                } else if self.line_of(&partition.log_dir()) == line {
                    large.append(&mut flush.dirty);
                }
            }
            self.write_ranges(Class::LargeFlush, large);
        }
        for (done, (partition, flush)) in (1..).zip(begun) {
            let due = self.sync(&partition, flush);
            self.after_sync(&partition, due, (done == count).then_some(lane));
            // The partition may have moved before its next flush was queued, to a directory that
            // this thread does not poll. So this check must come afterwards.
            let current = self.line_of(&partition.log_dir());
            if current != line {
                self.lines[current].notifier(lane).notify();
            }
        }
    }
}

fn begin_own_sync(job: Job) -> Option<(Arc<Partition>, Flush)> {
    match job {
        Job::Flush(partition) | Job::LargeFlush(partition) => {
            let flush = partition.begin_flush()?;
            Some((partition, flush))
        }
        Job::Sync(partition, flush) => Some((partition, *flush)),
        _ => unreachable!("a round that begins with a flush has only flushes"),
    }
}
