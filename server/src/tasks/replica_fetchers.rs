//! Starts, wakes and stops the replica fetcher threads: up to `num.replica.fetchers` for each
//! broker that leads a partition with a replica on this broker. `ottla_replica::fetcher` implements
//! the protocol, and `replica_fetchers/follower.rs` provides the connection and the waiting.

mod follower;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_broker::tasks::{Kind, one};
use ottla_replica::fetcher::FetcherParts;
use ottla_replica::following::FetcherId;
use ottla_replica::task::{Executor, Notifier, Task};

use crate::executor::TaskGroup;
use crate::inter_broker::Connector;
use follower::{Follower, Interrupts};

/// The wait after a thread could not be started.
const RETRY_BACKOFF: Duration = Duration::from_secs(2);
/// How long a shutdown waits for the fetchers.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The thread of one fetcher.
struct FetcherThread {
    interrupts: Arc<Interrupts>,
    group: TaskGroup,
}

/// Starts and wakes the fetcher threads, as Kafka's `ReplicaFetcherManager` does.
pub(super) struct FetcherManager {
    parts: FetcherParts,
    connector: Connector,
    /// The value of `num.replica.fetchers` that the threads were started for.
    per_leader: Option<u32>,
    threads: BTreeMap<FetcherId, FetcherThread>,
}

impl FetcherManager {
    pub(super) fn new(parts: FetcherParts, connector: Connector) -> FetcherManager {
        FetcherManager {
            parts,
            connector,
            per_leader: None,
            threads: BTreeMap::new(),
        }
    }

    fn start_thread(&self, id: FetcherId, per_leader: u32) -> io::Result<FetcherThread> {
        let interrupts = Arc::new(Interrupts::new()?);
        let follower = Follower::new(&self.parts, &self.connector, id, per_leader, &interrupts);
        let name = match id.index {
            0 => format!("follow-{}", id.leader),
            index => format!("follow-{}-{index}", id.leader),
        };
        let group = TaskGroup::start(&name, Kind::Normal, one(follower))?;
        Ok(FetcherThread { interrupts, group })
    }

    fn stop_threads(&mut self) {
        for thread in self.threads.values() {
            thread.group.signal_stop();
            thread.interrupts.hang_up();
            thread.interrupts.wake();
        }
        let deadline = self.parts.clock.now() + STOP_TIMEOUT;
        for thread in std::mem::take(&mut self.threads).into_values() {
            thread.group.stop(deadline);
        }
    }
}

impl Task for FetcherManager {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let per_leader = self.parts.live_config.get().replication.fetchers;
        if self.per_leader.replace(per_leader) != Some(per_leader) {
            self.stop_threads();
            self.parts.following.spread_over(per_leader);
        }
        let mut retry_at = None;
        for id in self.parts.following.take_changed() {
            if let Some(thread) = self.threads.get(&id) {
                thread.interrupts.wake();
                continue;
            }
            match self.start_thread(id, per_leader) {
                Ok(thread) => drop(self.threads.insert(id, thread)),
                Err(error) => {
                    let leader = id.leader;
                    tracing::error!(%leader, %error, "could not start a replica fetcher thread");
                    self.parts.following.changed_again(id);
                    retry_at = Some(executor.now() + RETRY_BACKOFF);
                }
            }
        }
        retry_at
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(self.parts.following.notifier())
    }
}

impl Drop for FetcherManager {
    fn drop(&mut self) {
        self.stop_threads();
    }
}
