//! The task that keeps the state store of a coordinator up to date. No request waits for it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ottla_replica::clock::Times;
use ottla_replica::partition::Partition;
use ottla_replica::task::{self, Task};

use crate::coordinators::runtime::{Coordinator, CoordinatorRuntime};

/// How often the partitions that this broker follows are checked for new records.
const FOLLOWER_POLL_INTERVAL: Duration = Duration::from_secs(2);

impl<C: Coordinator> CoordinatorRuntime<C> {
    /// Returns the task that calls [`Self::update_state_store`].
    pub fn state_store_task(self: Arc<Self>) -> impl Task {
        let notifier = Arc::clone(&self.state_store.notifier);
        task::from_fn(Some(notifier), move |executor| {
            self.update_state_store(executor.now())
        })
    }

    /// Applies committed records to the state store if an update is due, and returns the latest
    /// time at which to run again. Blocks on the store.
    pub fn update_state_store(&self, now: Instant) -> Option<Instant> {
        let times = Times {
            now,
            now_ms: self.resources.clock.wall_ms(),
        };
        let replicas = self.local_replicas();
        if replicas.iter().all(|partition| partition.is_led_here()) {
            return self.state_store.run(&replicas, times);
        }
        // Followers keep their store up to date so that they can take over quickly. They poll,
        // because replicated appends send no notification.
        self.state_store.check_for_records(&replicas);
        let poll = now + FOLLOWER_POLL_INTERVAL;
        let next = self.state_store.run(&replicas, times);
        Some(next.map_or(poll, |next| next.min(poll)))
    }

    /// Applies all committed records and closes the state store. Call it before closing the logs.
    pub fn close_state_store(&self) {
        self.state_store
            .finish(&self.local_replicas(), self.resources.clock.times());
    }

    /// The number of committed records that are not in the state store yet.
    pub fn state_store_lag(&self) -> u64 {
        self.state_store.lag_records(&self.led_partitions())
    }

    pub fn state_store_failures(&self) -> u64 {
        self.state_store.failures.load(Ordering::Relaxed)
    }

    pub(super) fn led_partitions(&self) -> Vec<Arc<Partition>> {
        let shards = self.shards().into_iter();
        shards.map(|shard| Arc::clone(&shard.partition)).collect()
    }

    /// Returns this broker's replicas of the coordinator's topic, both leaders and followers.
    fn local_replicas(&self) -> Vec<Arc<Partition>> {
        let topic = self.resources.partitions.topic(C::TOPIC);
        let partitions = topic.iter().flat_map(|topic| &topic.partitions);
        partitions.flatten().cloned().collect()
    }
}
