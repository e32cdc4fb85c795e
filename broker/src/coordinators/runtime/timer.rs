//! The timer task of a coordinator. Each run visits every shard, runs its expired timers and
//! continues its work in progress.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use ottla_replica::purgatory::{ConnectionSignal, LOOK_AGAIN, Waiter};
use ottla_replica::sync::Mutex;
use ottla_replica::task::{self, Notifier, Task};

use super::{Coordinator, CoordinatorRuntime, Shard};

/// Decides when the timer task runs.
pub(crate) struct Timer {
    schedule: Mutex<Schedule>,
    /// Notifies the task at most once between two runs.
    signal: Arc<ConnectionSignal>,
    notifier: Arc<Notifier>,
}

#[derive(Default)]
struct Schedule {
    next: Option<Instant>,
    /// Whether the timer task is running. It then reads `next` when it finishes, so it needs no
    /// notification.
    is_running: bool,
}

impl Timer {
    pub(super) fn new() -> Timer {
        let notifier = Arc::new(Notifier::default());
        let task = Arc::clone(&notifier);
        Timer {
            schedule: Mutex::new(Schedule::default()),
            signal: ConnectionSignal::new(move || task.notify()),
            notifier,
        }
    }

    /// Makes the task run as soon as possible.
    pub(crate) fn wake(&self) {
        self.signal.raise();
    }

    /// Returns a waiter that wakes the task when it is fired.
    pub(crate) fn waiter(&self) -> Arc<Waiter> {
        Waiter::new(&self.signal)
    }

    /// Makes the task run at `deadline` or earlier.
    pub(crate) fn schedule(&self, deadline: Instant) {
        let mut schedule = self.schedule.lock();
        if schedule.next.is_some_and(|next| next <= deadline) {
            return;
        }
        schedule.next = Some(deadline);
        if !schedule.is_running {
            drop(schedule);
            self.wake();
        }
    }
}

impl<C: Coordinator> CoordinatorRuntime<C> {
    /// Returns the task that calls [`Self::run_timers`].
    pub fn timer_task(self: Arc<Self>) -> impl Task {
        let notifier = Arc::clone(&self.timer.notifier);
        task::from_fn(Some(notifier), move |executor| {
            self.run_timers(executor.now())
        })
    }

    /// Runs the expired timers and background work of every shard, and returns the latest time at
    /// which to run again.
    pub fn run_timers(&self, now: Instant) -> Option<Instant> {
        self.timer.signal.take();
        *self.timer.schedule.lock() = Schedule {
            next: None,
            is_running: true,
        };
        for shard in self.shards() {
            if shard.is_responsive() {
                self.run_timers_of(&shard, now);
            } else {
                self.timer.schedule(now + LOOK_AGAIN);
            }
        }
        let mut schedule = self.timer.schedule.lock();
        schedule.is_running = false;
        schedule.next
    }

    fn run_timers_of(&self, shard: &Arc<Shard<C>>, now: Instant) {
        self.with_shard(shard, now, |operation| {
            let deadline_ms = C::next_deadline_ms(&operation.state.machine);
            if deadline_ms.is_none_or(|deadline_ms| deadline_ms > self.now_ms(now)) {
                operation.deadline_ms = deadline_ms;
            } else if C::DEFERS_TIMERS && self.resources.log_dirs.are_several() {
                self.defer_timers(shard, now);
            } else {
                C::on_deadline(operation);
            }
            C::poll(operation);
        });
    }

    /// Queues the shard's expired timers for the threads of its log directory. The queued job
    /// schedules the shard's next deadline.
    fn defer_timers(&self, shard: &Arc<Shard<C>>, now: Instant) {
        if shard.is_timer_queued.swap(true, Ordering::AcqRel) {
            return;
        }
        let shard = Arc::clone(shard);
        self.defer(shard.partition.log_dir(), move |runtime| {
            shard.is_timer_queued.store(false, Ordering::Release);
            // The shard may have been unloaded while this job was queued.
            if shard.is_active() {
                let now = now.max(runtime.resources.clock.now());
                runtime.with_shard(&shard, now, C::on_deadline);
            }
        });
    }
}
