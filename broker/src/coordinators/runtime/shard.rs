//! One partition of a coordinator: its state machine behind a lock.
//!
//! A command that panics may leave the state machine half changed. The next holder of the lock
//! therefore loads it again from the log before anything else can use it.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::partition::{CommitCondition, Partition};
use ottla_replica::sync::{Mutex, MutexGuard};

use super::{Coordinator, CoordinatorRuntime, LoadSummary};

/// The state of a coordinator for one partition, during one leader epoch.
pub struct Shard<C: Coordinator> {
    pub(crate) partition: Arc<Partition>,
    /// The leader epoch for which the shard was loaded. Transaction markers carry it as the
    /// coordinator epoch.
    pub(crate) leader_epoch: LeaderEpoch,
    /// Whether a job to run the shard's expired timers is already queued for the threads of its log
    /// directory.
    pub(super) is_timer_queued: AtomicBool,
    state: Mutex<ShardState<C>>,
    /// Whether a command panicked while holding `state`. Accessed only under that lock.
    has_panicked: AtomicBool,
    runtime: Weak<CoordinatorRuntime<C>>,
}

/// The mutable state of a shard, protected by its lock.
pub(crate) struct ShardState<C: Coordinator> {
    pub(crate) machine: C::Machine,
    pub(crate) pending: C::Pending,
    /// The offset up to which the log must be committed before a response may be sent.
    pub(crate) end: Offset,
    /// False once the shard is unloaded.
    pub(crate) is_active: bool,
}

impl<C: Coordinator> ShardState<C> {
    fn deactivate(&mut self) -> C::Pending {
        self.is_active = false;
        std::mem::take(&mut self.pending)
    }
}

impl<C: Coordinator> Shard<C> {
    pub(super) fn new(
        runtime: &CoordinatorRuntime<C>,
        partition: &Arc<Partition>,
        leader_epoch: LeaderEpoch,
        state: ShardState<C>,
    ) -> Shard<C> {
        Shard {
            partition: Arc::clone(partition),
            leader_epoch,
            is_timer_queued: AtomicBool::new(false),
            state: Mutex::new(state),
            has_panicked: AtomicBool::new(false),
            runtime: Weak::clone(&runtime.weak_self),
        }
    }

    /// The condition under which the records below `end` are committed.
    pub(crate) fn commit_condition(&self, end: Offset) -> CommitCondition {
        CommitCondition {
            end,
            leader_epoch: self.leader_epoch,
            by_all: true,
        }
    }

    /// False while the shard is blocked on a stalled disk. Callers must not wait for it then.
    pub fn is_responsive(&self) -> bool {
        let dir = self.partition.log_dir();
        !dir.hang.is_bounded() || (!dir.hang.hangs() && dir.lock(&self.state).is_some())
    }

    /// False once the shard is unloaded. A shard that is blocked on a stalled disk is active.
    pub(super) fn is_active(&self) -> bool {
        let state = self.partition.log_dir().lock(&self.state);
        state.is_none_or(|state| state.is_active)
    }

    pub(crate) fn lock(&self) -> ShardGuard<'_, C> {
        let mut guard = ShardGuard {
            state: self.state.lock(),
            shard: self,
        };
        if self.has_panicked.load(Ordering::Relaxed) {
            self.reload(&mut guard);
        }
        guard
    }

    /// Deactivates the shard permanently and wakes the requests that wait on it.
    pub(super) fn unload(&self) {
        let mut state = self.state.lock();
        self.has_panicked.store(false, Ordering::Relaxed);
        let pending = state.deactivate();
        drop(state);
        C::on_unloaded(pending);
    }

    /// Reloads the state machine from the log after a panic. If the log cannot be read, every
    /// caller panics. The timer task is one of them, so the process ends and another broker takes
    /// over.
    #[cold]
    fn reload(&self, state: &mut ShardState<C>) {
        C::on_unloaded(state.deactivate());
        let partition = &self.partition;
        let still_leads = partition.is_led_here() && partition.leadership().1 == self.leader_epoch;
        if let Some(runtime) = self.runtime.upgrade().filter(|_| still_leads) {
            let Some(loaded) = runtime.load(partition, &mut LoadSummary::default()) else {
                panic!("could not reload the coordinator of {partition:?} after a panic");
            };
            *state = loaded;
            tracing::warn!(?partition, "a coordinator was reloaded after a panic");
        }
        self.has_panicked.store(false, Ordering::Relaxed);
    }
}

pub(crate) struct ShardGuard<'a, C: Coordinator> {
    state: MutexGuard<'a, ShardState<C>>,
    shard: &'a Shard<C>,
}

impl<C: Coordinator> Drop for ShardGuard<'_, C> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.shard.has_panicked.store(true, Ordering::Relaxed);
            // The timer task locks every shard, so this one is reloaded even if no request comes.
            if let Some(runtime) = self.shard.runtime.upgrade() {
                runtime.timer.wake();
            }
        }
    }
}

impl<C: Coordinator> Deref for ShardGuard<'_, C> {
    type Target = ShardState<C>;

    fn deref(&self) -> &ShardState<C> {
        &self.state
    }
}

impl<C: Coordinator> DerefMut for ShardGuard<'_, C> {
    fn deref_mut(&mut self) -> &mut ShardState<C> {
        &mut self.state
    }
}
