//! A log directory's disk task queue. Disk work for the controller thread runs here, one task at a
//! time on the directory's own thread, so that a stalled disk does not block metadata updates.
//!
//! Until a worker is registered, tasks run inline on the caller. That is always the case with a
//! single directory and in the simulator. This module has no threads.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::task::Notifier;

/// A working disk completes a directory operation within this time.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The number of progress checks within the timeout.
const PIECES: u32 = 10;

type Job = Box<dyn FnOnce() + Send>;

pub struct DiskTaskQueue {
    jobs: Mutex<VecDeque<Job>>,
    is_served: AtomicBool,
    notifier: Arc<Notifier>,
    /// Counts completed tasks and steps within them. It keeps increasing on a disk that is merely
    /// slow.
    steps: AtomicU64,
    timeout: Duration,
}

impl Default for DiskTaskQueue {
    fn default() -> DiskTaskQueue {
        DiskTaskQueue {
            jobs: Mutex::default(),
            is_served: AtomicBool::new(false),
            notifier: Arc::default(),
            steps: AtomicU64::new(0),
            timeout: TIMEOUT,
        }
    }
}

/// How to handle a task whose caller timed out before it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Late {
    CarryOut,
    Drop,
}

/// The result slot of a task that a caller is waiting for.
struct Awaited<T> {
    state: Mutex<State<T>>,
    done: Condvar,
}

enum State<T> {
    Waiting,
    Done(T),
    GivenUp,
}

impl DiskTaskQueue {
    /// From now on one task calls [`DiskTaskQueue::run_one`] when the returned notifier is
    /// notified.
    pub fn serve(&self) -> Arc<Notifier> {
        self.is_served.store(true, Ordering::Release);
        Arc::clone(&self.notifier)
    }

    fn is_served(&self) -> bool {
        self.is_served.load(Ordering::Acquire)
    }

    /// Executes one queued task. Returns false if there was none.
    pub fn run_one(&self) -> bool {
        let job = self.jobs.lock().pop_front();
        job.is_some_and(|job| {
            job();
            self.step();
            true
        })
    }

    /// Reports progress within a task, which resets the timeout of waiting callers.
    pub fn step(&self) {
        self.steps.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of completed tasks and steps.
    pub fn steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }

    /// Queues a task without waiting for it.
    pub fn push(&self, work: impl FnOnce() + Send + 'static) {
        if !self.is_served() {
            return work();
        }
        self.jobs.lock().push_back(Box::new(work));
        self.notifier.notify();
    }

    /// Runs a task and waits for its result as long as the queue makes progress. Returns `None` on
    /// a timeout, or immediately if `at_once` is set. In that case `late` receives the result,
    /// provided the task had started or must run anyway.
    pub(super) fn send<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
        when_late: Late,
        late: impl FnOnce(T) + Send + 'static,
        at_once: bool,
    ) -> Option<T> {
        if !self.is_served() {
            return Some(work());
        }
        let awaited = Awaited::new(if at_once {
            State::GivenUp
        } else {
            State::Waiting
        });
        let shared = Arc::clone(&awaited);
        self.push(move || {
            if when_late == Late::CarryOut || !shared.is_given_up() {
                shared.complete(work(), late);
            }
        });
        awaited.wait(self)
    }

    /// Runs a task and waits for its result without a timeout.
    pub fn send_and_wait<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        if !self.is_served() {
            return work();
        }
        let awaited = Awaited::new(State::Waiting);
        let shared = Arc::clone(&awaited);
        self.push(move || shared.complete(work(), drop));
        awaited.wait_until_done()
    }
}

impl<T> Awaited<T> {
    fn new(state: State<T>) -> Arc<Awaited<T>> {
        Arc::new(Awaited {
            state: Mutex::new(state),
            done: Condvar::new(),
        })
    }

    fn is_given_up(&self) -> bool {
        matches!(*self.state.lock(), State::GivenUp)
    }

    fn complete(&self, result: T, late: impl FnOnce(T)) {
        let mut state = self.state.lock();
        if matches!(*state, State::GivenUp) {
            drop(state);
            return late(result);
        }
        *state = State::Done(result);
        self.done.notify_one();
    }

    fn wait(&self, disk_queue: &DiskTaskQueue) -> Option<T> {
        let mut state = self.state.lock();
        let mut steps = disk_queue.steps();
        let mut idle = 0;
        let waits = |state: &mut State<T>| matches!(state, State::Waiting);
        while idle < PIECES {
            let piece = disk_queue.timeout / PIECES;
            if !self
                .done
                .wait_while_for(&mut state, waits, piece)
                .timed_out()
            {
                break;
            }
            let before = std::mem::replace(&mut steps, disk_queue.steps());
            idle = if before == steps { idle + 1 } else { 0 };
        }
        match std::mem::replace(&mut *state, State::GivenUp) {
            State::Done(result) => Some(result),
            State::Waiting | State::GivenUp => None,
        }
    }

    fn wait_until_done(&self) -> T {
        let mut state = self.state.lock();
        loop {
            match std::mem::replace(&mut *state, State::Waiting) {
                State::Done(result) => return result,
                State::Waiting | State::GivenUp => self.done.wait(&mut state),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[test]
    fn without_a_worker_a_job_runs_on_the_calling_thread() {
        let disk_queue = DiskTaskQueue::default();
        let done = disk_queue.send(|| 7, Late::Drop, |_| {}, false);
        assert_eq!((done, disk_queue.send_and_wait(|| 8)), (Some(7), 8));
        assert!(!disk_queue.run_one());
    }

    #[test]
    fn a_late_result_goes_to_the_completion_callback() {
        let disk_queue = with_timeout(Duration::from_secs(120));
        let late = Arc::new(AtomicUsize::new(0));
        let shared = Arc::clone(&late);
        let complete = move |result| shared.store(result, Ordering::SeqCst);
        assert_eq!(disk_queue.send(|| 7, Late::CarryOut, complete, true), None);
        assert_eq!(late.load(Ordering::SeqCst), 0);
        assert!(disk_queue.run_one());
        assert_eq!(late.load(Ordering::SeqCst), 7);
        let serving = Arc::clone(&disk_queue);
        std::thread::scope(|scope| {
            scope.spawn(move || while !serving.run_one() {});
            let done = disk_queue.send(|| 8, Late::CarryOut, |_| {}, false);
            assert_eq!(done, Some(8));
        });
    }

    fn with_timeout(timeout: Duration) -> Arc<DiskTaskQueue> {
        let disk_queue = DiskTaskQueue {
            timeout,
            ..DiskTaskQueue::default()
        };
        disk_queue.serve();
        Arc::new(disk_queue)
    }

    #[test]
    fn a_timed_out_job_is_dropped_unless_it_must_be_carried_out() {
        let disk_queue = with_timeout(Duration::from_millis(10));
        let begun = Arc::new(AtomicUsize::new(0));
        for when_late in [Late::Drop, Late::CarryOut] {
            let begun = Arc::clone(&begun);
            let work = move || begun.fetch_add(1, Ordering::SeqCst);
            assert_eq!(disk_queue.send(work, when_late, drop, false), None);
        }
        while disk_queue.run_one() {}
        assert_eq!(begun.load(Ordering::SeqCst), 1);
    }

    /// Executes up to `left` tasks as they arrive.
    #[allow(clippy::disallowed_methods)] // simulates the directory's thread
    fn serve(disk_queue: &DiskTaskQueue, mut left: u32) {
        for _ in 0..1_000 {
            left -= u32::from(left > 0 && disk_queue.run_one());
            std::thread::sleep(Duration::from_millis(5));
            if left == 0 {
                return;
            }
        }
    }

    #[allow(clippy::disallowed_methods)] // simulates a slow disk
    fn slow(disk_queue: &Arc<DiskTaskQueue>) -> impl FnOnce() + Send + 'static {
        let disk_queue = Arc::clone(disk_queue);
        move || {
            for _ in 0..8 {
                std::thread::sleep(Duration::from_millis(100));
                disk_queue.step();
            }
        }
    }

    #[test]
    fn a_disk_that_is_only_slow_is_waited_for_and_one_that_does_nothing_is_not() {
        let disk_queue = with_timeout(Duration::from_millis(400));
        std::thread::scope(|scope| {
            scope.spawn(|| serve(&disk_queue, 4));
            let done = disk_queue.send(slow(&disk_queue), Late::Drop, drop, false);
            assert_eq!(done, Some(()), "one that is carried out");
            disk_queue.push(slow(&disk_queue));
            let done = disk_queue.send(|| 7, Late::Drop, drop, false);
            assert_eq!(done, Some(7), "one behind it");
            // This job ends only after its caller has given up.
            let (release, released) = std::sync::mpsc::channel::<()>();
            let stalled = move || released.recv_timeout(Duration::from_secs(120));
            let done = disk_queue.send(stalled, Late::Drop, drop, false);
            drop(release);
            assert_eq!(done, None);
        });
    }
}
