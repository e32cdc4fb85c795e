//! Runs the rows of a task table on threads, and stops them.
//!
//! Panics are not caught here: the panic hook logs them and ends the process, so a node never keeps
//! running without one of its background tasks.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ottla_broker::tasks::{Kind, TaskSpec, Tasks};
use ottla_replica::clock::{Clock as _, RealClock};
use ottla_replica::task::{Executor, Helper, Notifier};

/// How long a shutdown waits for the tasks to stop, for the stores to close, and for a log
/// directory that makes no progress.
pub(crate) const STOP_MAX: Duration = Duration::from_secs(20);
/// The stack size of a task's thread. It is that of a network thread, because the journal's thread
/// also resumes requests.
const STACK_BYTES: usize = 2 << 20;
/// A task that returns no time for its next run is run again after this long.
const IDLE: Duration = Duration::from_secs(3600);
/// The niceness of a low-priority thread; 19 is the maximum.
const LOW_PRIORITY_NICENESS: i32 = 10;
/// How often a sleeping task checks for a shutdown.
const SLEEP_STEP: Duration = Duration::from_millis(100);
/// The minimum time that threads get to stop, even if the deadline has already passed.
const GRACE: Duration = Duration::from_millis(500);
const STOP_STEP: Duration = Duration::from_millis(2);

/// The threads of one row of a task table. Dropping the group asks them to stop.
pub struct TaskGroup {
    name: String,
    kind: Kind,
    /// Each thread of the group, including the helpers of its tasks, holds a clone until it ends.
    is_stopping: Arc<AtomicBool>,
    threads: Vec<(JoinHandle<()>, Arc<Notifier>)>,
}

impl TaskGroup {
    /// Starts one thread for each task.
    pub fn start(name: &str, kind: Kind, tasks: Tasks) -> io::Result<TaskGroup> {
        let mut group = TaskGroup {
            name: name.to_owned(),
            kind,
            is_stopping: Arc::default(),
            threads: Vec::new(),
        };
        let is_numbered = tasks.len() > 1;
        for (number, mut task) in tasks.into_iter().enumerate() {
            let name = if is_numbered {
                format!("{name}-{number}")
            } else {
                name.to_owned()
            };
            let executor = ThreadExecutor(Arc::clone(&group.is_stopping));
            let notifier = task.notifier().unwrap_or_default();
            let wakeups = Arc::clone(&notifier);
            let builder = std::thread::Builder::new()
                .name(name)
                .stack_size(STACK_BYTES);
            let thread = builder.spawn(move || {
                if kind == Kind::LowPriority {
                    lower_priority();
                }
                while !executor.is_stopping() {
                    let next_run = task.run(&executor);
                    wakeups.wait_until(next_run.unwrap_or_else(|| executor.now() + IDLE));
                }
            })?;
            group.threads.push((thread, notifier));
        }
        Ok(group)
    }

    /// Asks the tasks to stop, without waiting for them.
    pub(crate) fn signal_stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.threads
            .iter()
            .for_each(|(_, notifier)| notifier.close());
    }

    /// Stops the tasks, and abandons the threads that are still running at `deadline`. Returns
    /// whether all threads have ended.
    pub(crate) fn stop(self, deadline: Instant) -> bool {
        self.signal_stop();
        let soonest = RealClock.now() + GRACE;
        let is_external = self.kind == Kind::External;
        let deadline = if is_external {
            soonest
        } else {
            deadline.max(soonest)
        };
        let has_ended = wait_until(deadline, || {
            self.threads.iter().all(|(thread, _)| thread.is_finished())
                && Arc::strong_count(&self.is_stopping) == 1
        });
        if !has_ended && !is_external {
            tracing::error!(
                threads = self.name,
                "abandoned threads that did not stop in time: a disk is stalled"
            );
        }
        has_ended
    }
}

impl Drop for TaskGroup {
    fn drop(&mut self) {
        self.signal_stop();
    }
}

/// The running task groups of a node, in the order in which they were started.
#[derive(Default)]
pub(crate) struct RunningTasks(Vec<TaskGroup>);

impl RunningTasks {
    /// Starts the rows of `table` with `Kind::Core` if `is_core` is set, and all other rows
    /// otherwise.
    pub(crate) fn start<C>(
        &mut self,
        table: &[TaskSpec<C>],
        context: &C,
        is_core: bool,
    ) -> io::Result<()> {
        for row in table
            .iter()
            .filter(|row| (row.kind == Kind::Core) == is_core)
        {
            self.0
                .push(TaskGroup::start(row.name, row.kind, (row.build)(context))?);
        }
        Ok(())
    }

    /// Stops the task groups in the reverse order of their start. The core groups stop one by one,
    /// because a task may wait for one that was started earlier.
    pub(crate) fn stop(&mut self, deadline: Instant) {
        let others = self.0.iter().filter(|group| group.kind != Kind::Core);
        others.for_each(TaskGroup::signal_stop);
        while let Some(group) = self.0.pop() {
            group.stop(deadline);
        }
    }
}

impl Drop for RunningTasks {
    fn drop(&mut self) {
        self.stop(RealClock.now() + STOP_MAX);
    }
}

/// The executor of a task that has its own thread. The flag is set when the thread must stop.
#[derive(Clone, Default)]
pub(crate) struct ThreadExecutor(pub(crate) Arc<AtomicBool>);

impl Executor for ThreadExecutor {
    fn now(&self) -> Instant {
        RealClock.now()
    }

    fn is_stopping(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    fn sleep(&self, duration: Duration) -> bool {
        let mut left = duration;
        while !left.is_zero() {
            if self.is_stopping() {
                return false;
            }
            let step = left.min(SLEEP_STEP);
            std::thread::sleep(step);
            left -= step;
        }
        true
    }

    fn spawn(&self, helper: Helper) -> bool {
        let executor = self.clone();
        let name = std::thread::current().name().unwrap_or("helper").to_owned();
        let builder = std::thread::Builder::new()
            .name(name)
            .stack_size(STACK_BYTES);
        let spawned = builder.spawn(move || helper(&executor));
        if let Err(error) = &spawned {
            tracing::debug!(%error, "could not start an additional thread");
        }
        spawned.is_ok()
    }
}

/// Lowers the CPU priority of the calling thread.
pub(crate) fn lower_priority() {
    if let Err(error) = ottla_os::set_thread_niceness(LOW_PRIORITY_NICENESS) {
        tracing::debug!(%error, "could not lower the priority of a background thread");
    }
}

/// Polls `condition` until it is true or `until` has passed, and returns its last value.
pub(crate) fn wait_until(until: Instant, condition: impl Fn() -> bool) -> bool {
    let clock = RealClock;
    loop {
        if condition() {
            return true;
        }
        if clock.now() >= until {
            return false;
        }
        // Polling is acceptable here, because only a start, a shutdown or a background task waits.
        std::thread::sleep(STOP_STEP);
    }
}

/// Runs `work` on a new thread. Returns `None`, and leaves the thread running, if it has not ended
/// by `until`.
pub(crate) fn within<T: Send + 'static>(
    until: Instant,
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let limit = until.saturating_duration_since(RealClock.now());
    while_progressing(limit, || 0, name, work)
}

/// Runs `work` on a new thread. Returns `None`, and leaves the thread running, if it has not ended
/// and `steps` has returned the same number for as long as `limit`.
pub(crate) fn while_progressing<T: Send + 'static>(
    limit: Duration,
    steps: impl Fn() -> u64,
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let builder = std::thread::Builder::new().name(name.to_owned());
    let thread = builder.spawn(work).ok()?;
    while !thread.is_finished() {
        let before = steps();
        let has_progressed = || thread.is_finished() || steps() != before;
        if !wait_until(RealClock.now() + limit, has_progressed) {
            return None;
        }
    }
    thread.join().ok()
}

#[cfg(test)]
mod tests {
    use ottla_broker::tasks::many;
    use ottla_replica::sync::Mutex;
    use ottla_replica::sync::explored::explore;
    use ottla_replica::task::Task;

    use super::*;

    struct Idle;

    impl Task for Idle {
        fn run(&mut self, _: &dyn Executor) -> Option<Instant> {
            None
        }
    }

    #[test]
    fn tasks_stop_although_the_deadline_has_passed() {
        let group = TaskGroup::start("idle", Kind::Core, many(2, || Idle)).unwrap();
        assert!(group.stop(RealClock.now()));
    }

    #[test]
    fn a_stop_waits_for_the_helpers_of_a_task() {
        let [started, released] = [(); 2].map(|()| Arc::new(Notifier::default()));
        let end = RealClock.now() + IDLE;
        let mut notifiers = Some((Arc::clone(&started), Arc::clone(&released)));
        let task = ottla_replica::task::from_fn(None, move |executor| {
            let (started, released) = notifiers.take()?;
            assert!(executor.spawn(Box::new(move |_| {
                started.notify();
                released.wait_until(end);
            })));
            None
        });
        let tasks = ottla_broker::tasks::one(task);
        let group = TaskGroup::start("pool", Kind::Core, tasks).unwrap();
        started.wait_until(end);
        assert!(!group.stop(RealClock.now()), "the helper is still blocked");
        released.notify();
    }

    /// The test catches these planted defects: simultaneous notifications that count as one, a
    /// notification that is lost because no thread waits yet, and a close that wakes only one
    /// thread.
    #[test]
    fn under_any_schedule_every_notification_is_handled_and_every_thread_ends() {
        explore(|| {
            let (notifier, end) = (Arc::new(Notifier::default()), RealClock.now() + IDLE);
            let (jobs, stop) = (Arc::new(Mutex::new(0)), Arc::new(Mutex::new(false)));
            let done = Arc::new(Notifier::default());
            let work = |_| {
                let (notifier, done) = (Arc::clone(&notifier), Arc::clone(&done));
                let (jobs, stop) = (Arc::clone(&jobs), Arc::clone(&stop));
                shuttle::thread::spawn(move || {
                    while !*stop.lock() {
                        let found = std::mem::take(&mut *jobs.lock());
                        (0..found).for_each(|_| done.notify());
                        notifier.wait_until(end);
                    }
                })
            };
            let threads: Vec<_> = (0..2).map(work).collect();
            for _ in 0..3 {
                *jobs.lock() += 1;
                notifier.notify();
            }
            (0..3).for_each(|_| done.wait_until(end));
            *stop.lock() = true;
            notifier.close();
            threads
                .into_iter()
                .for_each(|thread| thread.join().unwrap());
        });
    }
}
