//! The job queues and the flush timers of one log directory.
//!
//! Each [`Lane`] has its own threads, so its jobs never wait for those of another lane. Checkpoints
//! can arrive by the thousand and need several syncs each. They may use only some of the threads of
//! their lane, and other jobs overtake waiting checkpoints.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use ottla_storage::scheduler::SMALL_BYTES;

use super::Job;
use super::pool::Demand;
use crate::partition::Partition;

/// The maximum number of partitions that one thread flushes together (a round). The last one waits
/// for all the others.
const ROUND_MAX: usize = 32;
/// The capacity that an empty queue retains.
const KEPT_JOBS: usize = 256;

/// A kind of job that has its own threads in each log directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// The commits of the journal, on one thread.
    Journal,
    /// The flushes of much data, on a pool that grows on demand.
    Large,
    /// All other jobs, on the directory's share of `ottla.io.threads`.
    General,
    /// The removal of old segments and deleted logs, on one thread.
    Deletion,
}

impl Lane {
    pub const ALL: [Lane; 4] = [Lane::Journal, Lane::Large, Lane::General, Lane::Deletion];
}

/// Jobs with a sequence number that orders them across all lanes.
type Jobs = VecDeque<(u64, Job)>;

#[derive(Default)]
pub(super) struct Queue {
    /// The waiting jobs of each lane, except checkpoints.
    lanes: [Jobs; Lane::ALL.len()],
    checkpoints: Jobs,
    pushed: u64,
    /// The number of rounds that each lane is running.
    running: [usize; Lane::ALL.len()],
    checkpoints_running: usize,
    /// Flush timers. The sequence number in the key distinguishes equal deadlines.
    pub(super) timers: BTreeMap<(Instant, u64), Arc<Partition>>,
    pub(super) timers_made: u64,
}

impl Job {
    pub(super) fn lane(&self) -> Lane {
        match self {
            Job::Commit(_) => Lane::Journal,
            Job::LargeFlush(_) => Lane::Large,
            Job::Sync(_, flush) if flush.journal_bytes() > u64::from(SMALL_BYTES) => Lane::Large,
            Job::RemoveFiles(_) | Job::RemoveDir { .. } => Lane::Deletion,
            _ => Lane::General,
        }
    }

    pub(super) fn is_checkpoint(&self) -> bool {
        matches!(self, Job::Checkpoint(_) | Job::Checkpoints(_))
    }

    pub(super) fn is_own_sync(&self) -> bool {
        matches!(self, Job::Flush(_) | Job::LargeFlush(_) | Job::Sync(..))
    }
}

impl Queue {
    pub(super) fn push(&mut self, job: Job) {
        self.pushed += 1;
        if job.is_checkpoint() {
            self.checkpoints.push_back((self.pushed, job))
        } else {
            self.lanes[job.lane() as usize].push_back((self.pushed, job))
        }
    }

    pub(super) fn push_first(&mut self, job: Job) {
        self.lanes[job.lane() as usize].push_front((0, job));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lanes.iter().all(Jobs::is_empty) && self.checkpoints.is_empty()
    }

    pub(super) fn has_checkpoints(&self) -> bool {
        !self.checkpoints.is_empty()
    }

    /// Returns the number of the lane's waiting jobs, without checkpoints.
    pub(super) fn waiting(&self, lane: Lane) -> usize {
        self.lanes[lane as usize].len()
    }

    pub(super) fn large_flushes(&self) -> Demand {
        Demand {
            waiting: self.waiting(Lane::Large),
            running: self.running[Lane::Large as usize],
        }
    }

    /// Removes and returns the oldest job of any lane.
    pub(super) fn pop(&mut self) -> Option<Job> {
        pop_oldest(self.lanes.iter_mut().chain([&mut self.checkpoints]))
    }

    /// Takes one thread's share of the consecutive flushes at the front of the lane, or a single
    /// other job. Takes nothing if the lane already runs `threads` rounds. The round counts as
    /// running until [`Queue::end_round`].
    pub(super) fn take_round(&mut self, lane: Lane, threads: usize) -> Vec<Job> {
        if self.running[lane as usize] >= threads {
            return Vec::new();
        }
        let jobs = &mut self.lanes[lane as usize];
        let takes_checkpoint =
            lane == Lane::General && self.checkpoints_running < threads.div_ceil(4);
        let checkpoints = takes_checkpoint.then_some(&mut self.checkpoints);
        let Some(first) = pop_oldest(checkpoints.into_iter().chain([&mut *jobs])) else {
            // The queue is empty. Release the memory that a large burst of jobs has left allocated.
            jobs.shrink_to(KEPT_JOBS);
            if self.checkpoints.is_empty() {
                self.checkpoints.shrink_to(KEPT_JOBS);
            }
            return Vec::new();
        };
        self.running[lane as usize] += 1;
        self.checkpoints_running += usize::from(first.is_checkpoint());
        let following = jobs.iter().take(ROUND_MAX * threads);
        let more = if first.is_own_sync() {
            following.take_while(|(_, job)| job.is_own_sync()).count()
        } else {
            0
        };
        let share = (more + 1).div_ceil(threads).min(ROUND_MAX);
        let rest = jobs.drain(..share - 1).map(|(_, job)| job);
        [first].into_iter().chain(rest).collect()
    }

    pub(super) fn end_round(&mut self, lane: Lane, is_checkpoint: bool) {
        self.running[lane as usize] -= 1;
        self.checkpoints_running -= usize::from(is_checkpoint);
    }
}

fn pop_oldest<'a>(queues: impl Iterator<Item = &'a mut Jobs>) -> Option<Job> {
    let oldest = queues.min_by_key(|jobs| jobs.front().map_or(u64::MAX, |(at, _)| *at))?;
    oldest.pop_front().map(|(_, job)| job)
}
