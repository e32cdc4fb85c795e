//! The threads that run the large flushes of one log directory side by side.
//!
//! The pool has one permanent thread. A thread that starts a round first starts helper threads for
//! the waiting flushes, and one more, so that the next flush finds a thread even if all others are
//! blocked on the disk. Helpers end when the pool has been larger than necessary for a while. The
//! limit applies to each directory, so a stalled disk takes no threads from another.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{FlushQueue, Lane};
use crate::sync::Mutex;
use crate::task::{Executor, Notifier, Task};

/// The pool may have this many threads for each of the directory's `ottla.io.threads`.
const THREADS_PER_IO_THREAD: usize = 16;
const THREADS_MAX: usize = 1024;
/// A thread starts at most this many helpers before its own sync. They start the others.
const STARTED_AT_ONCE: usize = 2;
/// The pool shrinks after it has had several idle threads for this long.
const IDLE: Duration = Duration::from_secs(10);

pub(super) fn threads_max(io_threads: usize) -> usize {
    (io_threads * THREADS_PER_IO_THREAD).min(THREADS_MAX)
}

/// The work that the pool has.
#[derive(Clone, Copy)]
pub(super) struct Demand {
    /// The number of queued flushes.
    pub(super) waiting: usize,
    /// The number of threads that run a round.
    pub(super) running: usize,
}

#[derive(Default)]
struct Size {
    helpers: usize,
    /// The last time at which the pool had no thread too many.
    needed_at: Option<Instant>,
}

impl Size {
    fn idle(&self, demand: Demand) -> usize {
        (self.helpers + 1).saturating_sub(demand.running)
    }

    /// Returns the number of helpers that the caller must start.
    fn grow(&mut self, demand: Demand, threads_max: usize, now: Instant) -> usize {
        let Some(missing) = (demand.waiting + 1).checked_sub(self.idle(demand)) else {
            return 0;
        };
        self.needed_at = Some(now);
        let allowed = threads_max.saturating_sub(self.helpers + 1);
        let added = missing.min(allowed).min(STARTED_AT_ONCE);
        self.helpers += added;
        added
    }

    /// Returns true if the calling helper, which is idle, must end.
    fn shrink(&mut self, demand: Demand, now: Instant) -> bool {
        let is_surplus = self.idle(demand) > demand.waiting + 1
            && self.needed_at.is_none_or(|at| now >= at + IDLE);
        self.helpers -= usize::from(is_surplus);
        is_surplus
    }
}

/// The permanent thread of a directory's pool. There is at most one such task for each directory.
#[derive(Clone)]
pub struct LargeFlushTask {
    flush: Arc<FlushQueue>,
    queue: usize,
    /// Locked before the directory's queue.
    size: Arc<Mutex<Size>>,
}

impl LargeFlushTask {
    pub(crate) fn new(flush: Arc<FlushQueue>, queue: usize) -> LargeFlushTask {
        let size = Arc::default();
        LargeFlushTask { flush, queue, size }
    }

    fn demand(&self) -> Demand {
        self.flush.lines[self.queue].queue.lock().large_flushes()
    }

    fn run_rounds(&self, executor: &dyn Executor) {
        while let Some(round) = self.flush.start(self.queue, Lane::Large) {
            self.start_helpers(executor);
            self.flush.finish(round);
        }
    }

    fn start_helpers(&self, executor: &dyn Executor) {
        let threads_max = self.flush.threads_of(Lane::Large);
        let mut size = self.size.lock();
        let added = size.grow(self.demand(), threads_max, executor.now());
        drop(size);
        for _ in 0..added {
            let helper = self.clone();
            // Without the helper, the existing threads run the flushes in turn.
            if !executor.spawn(Box::new(move |executor| helper.help(executor))) {
                self.size.lock().helpers -= 1;
            }
        }
    }

    fn help(&self, executor: &dyn Executor) {
        let notifier = self.flush.lines[self.queue].notifier(Lane::Large);
        loop {
            self.run_rounds(executor);
            let mut size = self.size.lock();
            if executor.is_stopping() || size.shrink(self.demand(), executor.now()) {
                return;
            }
            drop(size);
            executor.wait(notifier, executor.now() + IDLE);
        }
    }
}

impl Task for LargeFlushTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        self.run_rounds(executor);
        None
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        let line = &self.flush.lines[self.queue];
        Some(Arc::clone(line.notifier(Lane::Large)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn demand(waiting: usize, running: usize) -> Demand {
        Demand { waiting, running }
    }

    /// Lets each idle thread take one of `flushes` that never end. Returns the number that run.
    fn burst(size: &mut Size, flushes: usize, now: Instant) -> usize {
        let mut running = 0;
        while running < flushes && running <= size.helpers {
            running += 1;
            size.grow(demand(flushes - running, running), 64, now);
        }
        running
    }

    #[test]
    fn the_pool_has_a_thread_for_each_flush_and_one_more_up_to_its_limit() {
        let now = Instant::now();
        for (flushes, running, threads) in [(1, 1, 2), (20, 20, 21), (64, 64, 64), (500, 64, 64)] {
            let mut size = Size::default();
            assert_eq!(burst(&mut size, flushes, now), running);
            assert_eq!(size.helpers + 1, threads);
        }
    }

    #[test]
    fn the_pool_shrinks_to_what_a_light_load_needs() {
        let (mut size, now) = (Size::default(), Instant::now());
        burst(&mut size, 64, now);
        assert!(!size.shrink(demand(0, 0), now + IDLE / 2));
        burst(&mut size, 3, now + IDLE / 2);
        while size.shrink(demand(0, 3), now + IDLE) {}
        assert_eq!(size.helpers + 1, 4, "one thread stays idle");
        while size.shrink(demand(0, 0), now + IDLE) {}
        assert_eq!(size.helpers, 0);
    }
}
