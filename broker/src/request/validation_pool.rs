//! The pool for log validation that is too slow for a network thread: decompressing batches,
//! checking very large ones, and compressing them again (Kafka's `LogValidator` does this inline).
//!
//! Neither sockets nor syncs wait for a codec. Batches that may expand a lot are validated one at a
//! time, so the memory of the codecs does not grow with the number of threads.

use ottla_replica::task::{self, Notifier, Task};
use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use ottla_metrics::Metrics;
use ottla_replica::clock::Clock;

/// Batches that may decompress to more than this are processed one at a time, because a codec may
/// need to keep all of its output in memory.
const LARGE_BYTES: u64 = 24 << 20;

/// The validation job for one batch.
struct Job {
    plain_bytes_max: u64,
    work: Box<dyn FnOnce() + Send>,
}

pub struct ValidationPool {
    jobs: Mutex<VecDeque<Job>>,
    large: Mutex<()>,
    notifier: Arc<Notifier>,
    /// Unit tests have no threads, so a job runs at once unless the test sets this.
    #[cfg(test)]
    pub(crate) is_queued: std::sync::atomic::AtomicBool,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
}

impl ValidationPool {
    /// The clock is used only for metrics.
    pub fn new(clock: Arc<dyn Clock>, metrics: Arc<Metrics>) -> ValidationPool {
        ValidationPool {
            jobs: Mutex::default(),
            large: Mutex::default(),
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

    /// Runs one queued job. Returns false if there was none.
    pub fn run_one(&self) -> bool {
        let Some(job) = self.jobs.lock().pop_front() else {
            return false;
        };
        self.run(job);
        true
    }

    fn run(&self, job: Job) {
        let began = self.clock.now();
        let _alone = (job.plain_bytes_max > LARGE_BYTES).then(|| self.large.lock());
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
