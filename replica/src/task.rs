//! The interface between a background task and the executor that runs it.
//!
//! A task does the work that is due and says when it wants to run again. It owns no thread: the
//! server runs it on one, and the simulator runs it at a virtual time. The tables of tasks are in
//! `broker/src/tasks.rs` and `server/src/tasks.rs`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::sync::{Condvar, Mutex};

/// One instance of a background duty. It holds the parts of the broker that it works on.
pub trait Task: Send {
    /// Does the work that is due and returns the latest time at which to run again. With `None`,
    /// the task runs again only when it is notified. A task may be run early at any time.
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant>;

    /// The notifier through which other code wakes this task, if there is one.
    fn notifier(&self) -> Option<Arc<Notifier>> {
        None
    }
}

/// Builds a task from a closure, which has the contract of [`Task::run`].
pub fn from_fn(
    notifier: Option<Arc<Notifier>>,
    run: impl FnMut(&dyn Executor) -> Option<Instant> + Send,
) -> impl Task {
    struct FromFn<F>(Option<Arc<Notifier>>, F);

    impl<F: FnMut(&dyn Executor) -> Option<Instant> + Send> Task for FromFn<F> {
        fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
            (self.1)(executor)
        }

        fn notifier(&self) -> Option<Arc<Notifier>> {
            self.0.clone()
        }
    }

    FromFn(notifier, run)
}

/// What a running task may ask of the executor.
pub trait Executor {
    fn now(&self) -> Instant;

    /// Whether the broker is shutting down. A task that runs for long checks this between steps.
    fn is_stopping(&self) -> bool;

    /// Sleeps for `duration`, to throttle a task. Returns false if the broker is shutting down.
    fn sleep(&self, duration: Duration) -> bool;

    /// Blocks until `notifier` is notified or `deadline` has passed. Returns false, without
    /// waiting, if the executor has no other thread that could notify.
    fn wait(&self, notifier: &Notifier, deadline: Instant) -> bool {
        notifier.wait_until(deadline);
        true
    }

    /// Runs `helper` on a new thread. A shutdown waits for it as for the task's own thread. Returns
    /// false if no thread was started.
    fn spawn(&self, _helper: Helper) -> bool {
        false
    }
}

/// The work of an additional thread of a task. It must return when its executor is stopping, and
/// may wait only for the task's notifier.
pub type Helper = Box<dyn FnOnce(&dyn Executor) + Send>;

/// Wakes the tasks that work on a queue. Each notification wakes one waiting thread, and a
/// notification that finds no waiting thread is kept.
#[derive(Debug, Default)]
pub struct Notifier {
    permits: Mutex<u32>,
    notified: Condvar,
}

impl Notifier {
    pub fn notify(&self) {
        let mut permits = self.permits.lock();
        *permits = permits.saturating_add(1);
        drop(permits);
        self.notified.notify_one();
    }

    /// Wakes every thread that waits now or later. The executor calls it to stop the tasks.
    pub fn close(&self) {
        *self.permits.lock() = u32::MAX / 2;
        self.notified.notify_all();
    }

    /// Blocks until there is a notification or `deadline` has passed.
    pub fn wait_until(&self, deadline: Instant) {
        let mut permits = self.permits.lock();
        while *permits == 0 {
            if self.notified.wait_until(&mut permits, deadline).timed_out() {
                return;
            }
        }
        *permits -= 1;
    }

    /// Takes all notifications without blocking, and returns whether there was one.
    pub fn take(&self) -> bool {
        std::mem::take(&mut *self.permits.lock()) > 0
    }
}
