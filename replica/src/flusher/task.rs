//! The tasks that work on the flush queues.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::FlushQueue;
use crate::task::{Executor, Notifier, Task};

/// Runs the jobs and the flush timers of one queue. Several such tasks may share a queue.
pub struct FlushTask {
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) queue: usize,
}

impl Task for FlushTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        // Whichever thread is woken checks the timers, so that none sleeps past one.
        let next_timer = self.flush.fire_timers_of(self.queue, executor.now());
        while self.flush.run_one_of(self.queue) {}
        next_timer
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.flush.lines[self.queue].notifier))
    }
}

/// Does the early write-back of one log directory. Without this task, the appending thread does
/// that work.
pub struct WriteBackTask {
    flush: Arc<FlushQueue>,
    queue: usize,
}

impl WriteBackTask {
    pub(crate) fn new(flush: Arc<FlushQueue>, queue: usize) -> WriteBackTask {
        flush.lines[queue]
            .has_write_back_task
            .store(true, Ordering::Release);
        WriteBackTask { flush, queue }
    }
}

impl Task for WriteBackTask {
    fn run(&mut self, _: &dyn Executor) -> Option<Instant> {
        while self.flush.run_write_backs_of(self.queue) {}
        None
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        let queue = &self.flush.lines[self.queue];
        Some(Arc::clone(&queue.write_back_notifier))
    }
}
