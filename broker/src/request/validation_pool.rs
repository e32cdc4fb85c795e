//! The pool for log validation that is too slow for a network thread: decompressing batches,
//! checking very large ones, and compressing them again (Kafka's `LogValidator` does this inline).
//!
//! Neither sockets nor syncs wait for a codec. Batches that may expand a lot run side by side as
//! far as a memory budget allows, so the memory of the codecs does not grow with the number of
//! threads. A batch that waits for memory holds no thread, and smaller batches overtake it.

use ottla_replica::task::{self, Notifier, Task};
use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use ottla_metrics::Metrics;
use ottla_replica::clock::Clock;

use super::memory_budget::{Claim, MemoryBudget};

/// Batches that may decompress to more than this count against the budget, because a codec may
/// need to keep all of its output in memory.
const LARGE_BYTES: u64 = 24 << 20;

/// The validation job for one batch.
struct Job {
    plain_bytes_max: u64,
    work: Box<dyn FnOnce() + Send>,
}

pub struct ValidationPool {
    jobs: Mutex<VecDeque<Job>>,
    memory: Arc<MemoryBudget>,
    notifier: Arc<Notifier>,
    /// Unit tests have no threads, so a job runs at once unless the test sets this.
    #[cfg(test)]
    pub(crate) is_queued: std::sync::atomic::AtomicBool,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
}

impl ValidationPool {
    /// Creates a pool whose large batches share `memory_bytes`. A batch that needs more runs when
    /// no other large one does. The clock is used only for metrics.
    pub fn new(memory_bytes: u64, clock: Arc<dyn Clock>, metrics: Arc<Metrics>) -> ValidationPool {
        ValidationPool {
            jobs: Mutex::default(),
            memory: MemoryBudget::new(memory_bytes),
            notifier: Arc::default(),
            #[cfg(test)]
            is_queued: false.into(),
            clock,
            metrics,
        }
    }

    /// Submits `work`, which validates a batch that may decompress to at most `plain_bytes_max`
    /// bytes.
    pub fn push(&self, plain_bytes_max: u64, work: impl FnOnce() + Send + 'static) {
        let work = Box::new(work);
        let job = Job {
            plain_bytes_max,
            work,
        };
        #[cfg(test)]
        if !self.is_queued.load(std::sync::atomic::Ordering::Relaxed) {
            return self.run(job);
        }
        self.jobs.lock().push_back(job);
        self.notifier.notify();
    }

    /// Runs one queued job. Returns false if there was none, or all wait for memory. The thread
    /// that frees the memory then runs them.
    pub fn run_one(&self) -> bool {
        let Some((job, _claim)) = self.take() else {
            return false;
        };
        self.run(job);
        true
    }

    /// Takes the oldest job that can run now, with its memory. Large jobs keep their order, so that
    /// the largest ones get their turn.
    fn take(&self) -> Option<(Job, Option<Claim>)> {
        let is_large = |job: &Job| job.plain_bytes_max > LARGE_BYTES;
        let mut jobs = self.jobs.lock();
        let first = jobs.front()?;
        // The limit keeps the sum of the claims from overflowing.
        let bytes = first.plain_bytes_max.min(u32::MAX.into()) as usize;
        if is_large(first)
            && let Some(claim) = self.memory.claim(bytes)
        {
            // The memory that one job has freed may be enough for several.
            if jobs.len() > 1 {
                self.notifier.notify();
            }
            return Some((jobs.pop_front()?, Some(claim)));
        }
        let at = jobs.iter().position(|job| !is_large(job))?;
        Some((jobs.remove(at)?, None))
    }

    fn run(&self, job: Job) {
        let began = self.clock.now();
        // One client's batch must not crash the broker. The request is notified when `work` is
        // dropped.
        crate::observe::panics::catch(job.work);
        let took = self.clock.now().saturating_duration_since(began);
        self.metrics.opened(took);
    }
}

/// The task of one thread of the pool.
pub(crate) fn worker(pool: Arc<ValidationPool>) -> impl Task {
    task::from_fn(Some(Arc::clone(&pool.notifier)), move |_| {
        while pool.run_one() {}
        None
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;
    use crate::handlers::testing::TestBroker;

    /// Queues jobs of `sizes_mib`, and returns the index of each as it starts, with the number of
    /// jobs that are then running. Each job starts the next ones, as other threads would meanwhile.
    fn starts(memory_mib: u64, sizes_mib: &[u64]) -> Vec<(usize, usize)> {
        let world = TestBroker::with_config(&[]);
        let clock = Arc::clone(&world.broker.clock);
        let metrics = Arc::clone(&world.broker.metrics);
        let pool = Arc::new(ValidationPool::new(memory_mib << 20, clock, metrics));
        pool.is_queued.store(true, Ordering::Relaxed);
        let running = Arc::new(Mutex::new(0));
        let started = Arc::new(Mutex::new(Vec::new()));
        for (index, size_mib) in sizes_mib.iter().enumerate() {
            let others = Arc::clone(&pool);
            let running = Arc::clone(&running);
            let started = Arc::clone(&started);
            pool.push(size_mib << 20, move || {
                *running.lock() += 1;
                started.lock().push((index, *running.lock()));
                while others.run_one() {}
                *running.lock() -= 1;
            });
        }
        while pool.run_one() {}
        std::mem::take(&mut *started.lock())
    }

    #[test]
    fn large_batches_run_side_by_side_as_far_as_the_memory_goes() {
        assert_eq!(starts(200, &[64; 4]), [(0, 1), (1, 2), (2, 3), (3, 3)]);
    }

    #[test]
    fn a_batch_above_the_budget_runs_alone_and_only_small_ones_overtake_it() {
        let started = starts(200, &[64, 500, 64, 16]);
        assert_eq!(started, [(0, 1), (3, 2), (1, 1), (2, 1)]);
    }
}
