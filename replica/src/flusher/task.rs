//! The tasks that work on the flush queues.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{FlushQueue, Lane};
use crate::log_dirs::LogDir;
use crate::task::{Executor, Notifier, Task};

/// With several log directories, a journal looks this often for flushes whose
/// [`Submission`](super::Submission) is blocked on another disk.
const UNSUBMITTED_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs the commits of one directory's journal and nothing else, so that a small write waits only
/// for the commit that is running and for its own.
pub struct JournalTask {
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) dir: Arc<LogDir>,
}

impl Task for JournalTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let line = self.flush.line_of(&self.dir);
        let next_check = self.flush.dirs.are_several().then(|| {
            let dir = Arc::clone(&self.dir);
            self.flush.lines[line].submit(dir, Vec::new(), Some(Lane::Journal));
            executor.now() + UNSUBMITTED_CHECK_INTERVAL
        });
        loop {
            let next_commit = self.flush.fire_commit_timer(line, executor.now());
            if !self.flush.run_round(line, Lane::Journal) {
                return next_commit.into_iter().chain(next_check).min();
            }
        }
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        let line = &self.flush.lines[self.flush.line_of(&self.dir)];
        Some(Arc::clone(line.notifier(Lane::Journal)))
    }
}

/// Runs the general jobs and the flush timers of one queue. Several such tasks may share a queue.
pub struct FlushTask {
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) queue: usize,
}

impl Task for FlushTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        // Whichever thread is woken checks the timers, so that none sleeps past one.
        let next_timer = self.flush.fire_partition_timers(self.queue, executor.now());
        while self.flush.run_round(self.queue, Lane::General) {}
        next_timer
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        let line = &self.flush.lines[self.queue];
        Some(Arc::clone(line.notifier(Lane::General)))
    }
}

/// Runs the deletions of one queue, one after another.
pub struct DeletionTask {
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) queue: usize,
}

impl Task for DeletionTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        while let Some(round) = self.flush.start(self.queue, Lane::Deletion) {
            self.flush.finish_until(round, &|| executor.is_stopping());
        }
        None
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        let line = &self.flush.lines[self.queue];
        Some(Arc::clone(line.notifier(Lane::Deletion)))
    }
}

/// Does the early write-back of one log directory.
pub struct WriteBackTask {
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) dir: Arc<LogDir>,
}

impl Task for WriteBackTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        while self.flush.write_back_due(&self.dir) && !executor.is_stopping() {}
        None
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        let line = &self.flush.lines[self.flush.line_of(&self.dir)];
        Some(Arc::clone(&line.write_back_notifier))
    }
}
