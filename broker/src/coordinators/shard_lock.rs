//! The lock around a coordinator. A command that panics may leave the coordinator half changed, so
//! the next holder of the lock loads it again from its log, before anything else can use it.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use ottla_protocol::types::LeaderEpoch;
use ottla_replica::partition::Partition;
use ottla_replica::sync::{Mutex, MutexGuard};

use super::shards::Hosted;
use crate::broker::Broker;

pub(crate) struct ShardLock<C> {
    coordinator: Mutex<C>,
    /// Read and written under the lock only.
    has_panicked: AtomicBool,
    broker: Weak<Broker>,
    partition: Arc<Partition>,
    leader_epoch: LeaderEpoch,
}

pub(crate) struct ShardGuard<'a, C: Hosted> {
    coordinator: MutexGuard<'a, C>,
    lock: &'a ShardLock<C>,
}

impl<C: Hosted> ShardLock<C> {
    pub(super) fn new(
        coordinator: C,
        broker: &Arc<Broker>,
        partition: &Arc<Partition>,
        leader_epoch: LeaderEpoch,
    ) -> ShardLock<C> {
        ShardLock {
            coordinator: Mutex::new(coordinator),
            has_panicked: AtomicBool::new(false),
            broker: Arc::downgrade(broker),
            partition: Arc::clone(partition),
            leader_epoch,
        }
    }

    pub(crate) fn lock(&self) -> ShardGuard<'_, C> {
        let mut guard = ShardGuard {
            coordinator: self.coordinator.lock(),
            lock: self,
        };
        if self.has_panicked.load(Ordering::Relaxed) {
            self.reload(&mut guard);
        }
        guard
    }

    /// For callers that only wait for the lock, or ask whether the coordinator is open.
    pub(super) fn without_reload(&self) -> &Mutex<C> {
        &self.coordinator
    }

    /// Closes the coordinator for good, and wakes the requests that wait for it.
    pub(super) fn close(&self) {
        let mut coordinator = self.coordinator.lock();
        self.has_panicked.store(false, Ordering::Relaxed);
        let wake = coordinator.close();
        drop(coordinator);
        wake();
    }

    /// If the log cannot be read, this panics for every caller. One of them is the thread of the
    /// timers, so the process ends and another broker takes over.
    #[cold]
    fn reload(&self, coordinator: &mut C) {
        let wake = coordinator.close();
        wake();
        let partition = &self.partition;
        let still_leads = partition.is_led_here() && partition.leadership().1 == self.leader_epoch;
        if let Some(broker) = self.broker.upgrade().filter(|_| still_leads) {
            let Some(loaded) = C::load(&broker, partition) else {
                panic!("the coordinator of {partition:?} cannot be loaded again after a panic");
            };
            *coordinator = loaded;
            tracing::warn!(?partition, "a coordinator was reloaded after a panic");
        }
        self.has_panicked.store(false, Ordering::Relaxed);
    }
}

impl<C: Hosted> Drop for ShardGuard<'_, C> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.lock.has_panicked.store(true, Ordering::Relaxed);
            if let Some(broker) = self.lock.broker.upgrade() {
                C::wake_timers(&broker);
            }
        }
    }
}

impl<C: Hosted> Deref for ShardGuard<'_, C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.coordinator
    }
}

impl<C: Hosted> DerefMut for ShardGuard<'_, C> {
    fn deref_mut(&mut self) -> &mut C {
        &mut self.coordinator
    }
}
