//! The ordered job queue and the flush timers of one log directory.
//!
//! Checkpoints can arrive by the thousand and need several syncs each. They may use only some of
//! the threads, and other jobs overtake waiting checkpoints.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use super::Job;
use crate::partition::Partition;

/// The maximum number of partitions that one thread flushes together (a round). The last one waits
/// for all the others.
const ROUND_MAX: usize = 32;
/// The capacity that an empty queue retains.
const KEPT_JOBS: usize = 256;

#[derive(Default)]
pub(super) struct Queue {
    /// Entries of `jobs` and `checkpoints` carry a sequence number that orders them across both
    /// queues.
    jobs: VecDeque<(u64, Job)>,
    checkpoints: VecDeque<(u64, Job)>,
    pushed: u64,
    pub(super) checkpoints_running: usize,
    /// Flush timers. The sequence number in the key distinguishes equal deadlines.
    pub(super) timers: BTreeMap<(Instant, u64), Arc<Partition>>,
    pub(super) timers_made: u64,
}

impl Job {
    pub(super) fn is_checkpoint(&self) -> bool {
        matches!(self, Job::Checkpoint(_) | Job::IdleCheckpoint(_))
    }

    fn is_own_sync(&self) -> bool {
        matches!(self, Job::Flush(_) | Job::Sync(..))
    }
}

impl Queue {
    pub(super) fn push(&mut self, job: Job) {
        self.pushed += 1;
        if job.is_checkpoint() {
            self.checkpoints.push_back((self.pushed, job))
        } else {
            self.jobs.push_back((self.pushed, job))
        }
    }

    pub(super) fn push_first(&mut self, job: Job) {
        self.jobs.push_front((0, job));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.checkpoints.is_empty()
    }

    pub(super) fn has_checkpoints(&self) -> bool {
        !self.checkpoints.is_empty()
    }

    /// Removes and returns the oldest job.
    pub(super) fn pop(&mut self) -> Option<Job> {
        let first = |jobs: &VecDeque<(u64, Job)>| jobs.front().map_or(u64::MAX, |(at, _)| *at);
        let oldest = if first(&self.checkpoints) < first(&self.jobs) {
            self.checkpoints.pop_front()
        } else {
            self.jobs.pop_front()
        };
        oldest.map(|(_, job)| job)
    }

    /// Takes one thread's share of the consecutive flushes at the front, or a single other job. A
    /// returned checkpoint counts as running from now on.
    pub(super) fn take_round(&mut self, threads: usize) -> Vec<Job> {
        let first = if self.checkpoints_running < threads.div_ceil(4) {
            self.pop()
        } else {
            self.jobs.pop_front().map(|(_, job)| job)
        };
        let Some(first) = first else {
            // The queue is empty. Release the memory that a large burst of jobs has left allocated.
            self.jobs.shrink_to(KEPT_JOBS);
            if self.checkpoints.is_empty() {
                self.checkpoints.shrink_to(KEPT_JOBS);
            }
            return Vec::new();
        };
        self.checkpoints_running += usize::from(first.is_checkpoint());
        let following = self.jobs.iter().take(ROUND_MAX * threads);
        let more = if first.is_own_sync() {
            following.take_while(|(_, job)| job.is_own_sync()).count()
        } else {
            0
        };
        let share = (more + 1).div_ceil(threads).min(ROUND_MAX);
        let rest = self.jobs.drain(..share - 1).map(|(_, job)| job);
        [first].into_iter().chain(rest).collect()
    }
}
