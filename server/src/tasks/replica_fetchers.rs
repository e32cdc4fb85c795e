//! The replica fetcher threads: one for each broker that leads a partition with a replica on this
//! broker. `ottla_replica::fetcher` implements the protocol; this module provides the connection
//! and the waiting.
//!
//! A leader answers a Fetch when it has data or when the maximum wait expires. A change in the
//! meantime, such as a new partition to follow from that leader, cannot wait that long, because
//! producers are waiting for replication. The connection is therefore closed on such a change, and
//! the next request is a full fetch.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::blocking::{CallError, Client, ShutdownHandle};
use ottla_protocol::messages::FetchRequest;
use ottla_protocol::types::BrokerId;
use ottla_replica::fetcher::{FETCH_VERSION, Fetcher, FetcherParts, LIST_OFFSETS_VERSION};
use ottla_replica::following::Key;
use ottla_replica::purgatory::{ConnectionSignal, LazyWait};
use parking_lot::Mutex;

use ottla_broker::tasks::{Kind, one};
use ottla_replica::task::{Executor, Notifier, Task};

use crate::executor::TaskGroup;
use crate::inter_broker::Connector;

/// The wait after a thread could not be started.
const RETRY_BACKOFF: Duration = Duration::from_secs(2);
/// How long a shutdown waits for the fetchers.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// The response timeout, in addition to the fetch's own maximum wait.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// The pause after a failure, and while there is nothing to fetch yet.
const PAUSE: Duration = Duration::from_millis(50);
/// The pause after a failed TLS handshake or login, which is expensive and likely to fail again.
const REFUSED_PAUSE: Duration = Duration::from_millis(500);
/// The polling interval while waiting for a flush, in case a disk or partition error sends no
/// notification.
const FLUSH_LOOK: Duration = Duration::from_millis(200);

/// The thread that fetches from one leader.
struct FetcherThread {
    connection: Arc<Connection>,
    notifier: Arc<Notifier>,
    group: TaskGroup,
}

/// The connection in use, shared so that other threads can interrupt it.
#[derive(Default)]
struct Connection(Mutex<Option<ShutdownHandle>>);

impl Connection {
    fn hang_up(&self) {
        if let Some(connection) = self.0.lock().take() {
            connection.hang_up();
        }
    }
}

/// Starts and interrupts the fetcher threads, as Kafka's `ReplicaFetcherManager` does.
pub(super) struct FetcherManager {
    parts: FetcherParts,
    connector: Connector,
    threads: BTreeMap<BrokerId, FetcherThread>,
}

impl FetcherManager {
    pub(super) fn new(parts: FetcherParts, connector: Connector) -> FetcherManager {
        FetcherManager {
            parts,
            connector,
            threads: BTreeMap::new(),
        }
    }

    fn start_thread(&self, leader: BrokerId) -> io::Result<FetcherThread> {
        let notifier = Arc::<Notifier>::default();
        let connection = Arc::<Connection>::default();
        let on_flush = Arc::clone(&notifier);
        let follower = Follower {
            parts: self.parts.clone(),
            connector: self.connector.clone(),
            notifier: Arc::clone(&notifier),
            leader,
            fetcher: Fetcher::new(leader),
            client: None,
            connection: Arc::clone(&connection),
            flushed: ConnectionSignal::new(move || on_flush.notify()),
        };
        let group = TaskGroup::start(&format!("follow-{leader}"), Kind::Normal, one(follower))?;
        Ok(FetcherThread {
            connection,
            notifier,
            group,
        })
    }
}

impl Task for FetcherManager {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let mut retry_at = None;
        for leader in self.parts.following.take_changed() {
            if let Some(thread) = self.threads.get(&leader) {
                thread.connection.hang_up();
                thread.notifier.notify();
                continue;
            }
            match self.start_thread(leader) {
                Ok(thread) => drop(self.threads.insert(leader, thread)),
                Err(error) => {
                    tracing::error!(%leader, %error, "could not start a replica fetcher thread");
                    self.parts.following.changed_again(leader);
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
        for thread in self.threads.values() {
            thread.group.signal_stop();
            thread.connection.hang_up();
        }
        let deadline = self.parts.clock.now() + STOP_TIMEOUT;
        for thread in std::mem::take(&mut self.threads).into_values() {
            thread.group.stop(deadline);
        }
    }
}

impl Task for Follower {
    fn run(&mut self, _: &dyn Executor) -> Option<Instant> {
        self.run_once()
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.notifier))
    }
}

struct Follower {
    parts: FetcherParts,
    connector: Connector,
    notifier: Arc<Notifier>,
    leader: BrokerId,
    fetcher: Fetcher,
    client: Option<Client>,
    connection: Arc<Connection>,
    /// Raised when a flush that this thread is waiting for has completed.
    flushed: Arc<ConnectionSignal>,
}

impl Follower {
    /// Performs one fetch and returns the time at which to run again.
    fn run_once(&mut self) -> Option<Instant> {
        let now = self.parts.clock.now();
        if self.waits_for_disk() {
            return Some(now + FLUSH_LOOK);
        }
        let Some(request) = self.fetcher.request(&self.parts, now) else {
            let follows = !self.parts.following.of(self.leader).is_empty();
            return follows.then(|| now + PAUSE);
        };
        match self.ask(&request) {
            Ok(()) => Some(now),
            Err(error) => {
                tracing::debug!(leader = %self.leader, %error, "a fetch from the leader failed");
                let moves = &self.parts.following.moves;
                moves.request_failed(self.leader, &error, self.parts.clock.now());
                self.connection.0.lock().take();
                self.client = None;
                self.fetcher.reconnected();
                if self.note_refusal(error) {
                    return Some(self.parts.clock.now() + REFUSED_PAUSE);
                }
                // Retry soon: if the connection was closed on purpose, there is new work.
                Some(self.parts.clock.now() + PAUSE / 10)
            }
        }
    }

    /// Logs a TLS or login failure for the operator, and returns whether the error was one.
    fn note_refusal(&self, error: CallError) -> bool {
        let error = match error {
            CallError::Io(error) => error,
            CallError::Login(error) => io::Error::new(io::ErrorKind::PermissionDenied, error),
            _ => return false,
        };
        let peer = format!("broker {}", self.leader);
        let now = self.parts.clock.now();
        self.connector.certificates.note_refusal(&peer, &error, now)
    }

    fn waits_for_disk(&mut self) -> bool {
        self.flushed.take();
        let mut wait = LazyWait::new(&self.flushed);
        for (partition, end) in self.fetcher.unflushed() {
            let counted = wait.add_one();
            if !partition.watch_flush(*end, &counted) {
                counted.complete_one();
            }
        }
        wait.finish().is_some_and(|wait| !wait.is_complete())
    }

    fn ask(&mut self, request: &FetchRequest) -> Result<(), CallError> {
        let client = self.client()?;
        let response = client.call(FETCH_VERSION, request)?;
        let times = self.parts.clock.times();
        let lost = self.fetcher.received(&self.parts, response, times);
        lost.into_iter()
            .try_for_each(|key| self.restart_at_leader_start(key))
    }

    /// Restarts a replica at the leader's log start offset, because the leader has none of the
    /// replica's records any more.
    fn restart_at_leader_start(&mut self, key: Key) -> Result<(), CallError> {
        let me = self.parts.node_id;
        let Some(request) = self.fetcher.log_start_request(&key, me) else {
            return Ok(());
        };
        let response = self.client()?.call(LIST_OFFSETS_VERSION, &request)?;
        self.fetcher
            .on_log_start_response(&self.parts, key, response);
        Ok(())
    }

    fn client(&mut self) -> Result<&mut Client, CallError> {
        let client = match self.client.take() {
            Some(client) => client,
            None => self.connect()?,
        };
        Ok(self.client.insert(client))
    }

    fn connect(&self) -> Result<Client, CallError> {
        let wait_max = self.parts.live_config.get().replication.fetch_wait_max_ms;
        let timeout = Duration::from_millis(wait_max) + ANSWER_MAX;
        let client_id = format!("broker-{}-follower", self.parts.node_id);
        let client = self.connector.connect(self.leader, &client_id)?;
        client.set_response_timeout(timeout)?;
        *self.connection.0.lock() = Some(client.hang_up()?);
        Ok(client)
    }
}
