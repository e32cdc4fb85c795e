//! A bounded pool of threads for work that may hang forever. Threads start on demand, end when they
//! are idle, and are never joined.
//!
//! The caller owns its work until a thread takes it. Work that is abandoned before then never
//! starts, so the queue is no longer than the number of callers.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_platform::{Signal, now};
use parking_lot::Mutex;

use crate::pending::{Completion, Pending};
use crate::{StoreError, StoreErrorKind};

const IDLE_MAX: Duration = Duration::from_secs(10);

type Work = Mutex<Option<Box<dyn FnOnce() + Send>>>;

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Weak<Work>>,
    threads: usize,
    busy_threads: usize,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    has_work: Signal,
}

pub(crate) struct Pool {
    name: String,
    threads_max: usize,
    shared: Arc<Shared>,
}

impl Pool {
    /// `name` is the name of the threads.
    pub(crate) fn new(name: String, threads_max: usize) -> Pool {
        Pool {
            name,
            threads_max,
            shared: Arc::default(),
        }
    }

    pub(crate) fn run<T: Send + 'static, E: From<StoreError> + Send + 'static>(
        &self,
        work: impl FnOnce(&Completion<Result<T, E>>) -> Result<T, E> + Send + 'static,
    ) -> Pending<Result<T, E>> {
        let mut pending = Pending::<Result<T, E>>::default();
        let done = pending.completion();
        let work: Box<dyn FnOnce() + Send> = Box::new(move || {
            let result = work(&done);
            done.complete(result);
        });
        let work: Arc<Work> = Arc::new(Mutex::new(Some(work)));
        let mut queue = self.shared.queue.lock();
        queue.waiting.retain(|work| work.strong_count() > 0);
        let needed = queue.busy_threads + queue.waiting.len() + 1;
        if queue.threads < needed.min(self.threads_max) {
            let shared = Arc::clone(&self.shared);
            match ottla_platform::spawn(&self.name, move || shared.work()) {
                Ok(()) => queue.threads += 1,
                Err(_) if queue.threads > 0 => {}
                Err(error) => {
                    let why = format!("a thread could not be started: {error}");
                    let error = StoreError::new(StoreErrorKind::Unavailable, why);
                    pending.completion().complete(Err(error.into()));
                    return pending;
                }
            }
        }
        queue.waiting.push_back(Arc::downgrade(&work));
        drop(queue);
        self.shared.has_work.notify();
        pending._queued = Some(work);
        pending
    }
}

impl Shared {
    fn work(&self) {
        let mut idle_until = now() + IDLE_MAX;
        loop {
            let seen = self.has_work.count();
            let mut queue = self.queue.lock();
            if let Some(next) = queue.waiting.pop_front() {
                queue.busy_threads += 1;
                drop(queue);
                if let Some(work) = next.upgrade().and_then(|work| work.lock().take()) {
                    work();
                }
                self.queue.lock().busy_threads -= 1;
                idle_until = now() + IDLE_MAX;
            } else if now() < idle_until {
                drop(queue);
                self.has_work.wait(seen, Some(idle_until));
            } else {
                queue.threads -= 1;
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_platform::block_on;

    use super::*;
    use crate::StoreResult;

    #[test]
    fn work_that_is_abandoned_behind_a_hung_thread_is_freed_and_never_starts() {
        let pool = Pool::new("test".to_owned(), 1);
        let gate = Arc::new(Signal::default());
        let started = Arc::new(Mutex::new(Vec::new()));
        let run = |number: u32| -> Pending<StoreResult> {
            let gate = Arc::clone(&gate);
            let started = Arc::clone(&started);
            pool.run(move |_| {
                gate.wait(0, None);
                started.lock().push(number);
                Ok(())
            })
        };
        let hung = run(0);
        (1..100).for_each(|number| drop(run(number)));
        let last = run(100);
        assert_eq!(Arc::strong_count(&started), 3);
        assert_eq!(pool.shared.queue.lock().threads, 1);
        assert!(pool.shared.queue.lock().waiting.len() <= 2);
        gate.notify();
        assert_eq!(block_on(hung, None), Some(Ok(())));
        assert_eq!(block_on(last, None), Some(Ok(())));
        assert_eq!(*started.lock(), [0, 100]);
    }
}
