//! The threads that follow leaders: one for each broker that leads something which has a replica
//! here. The protocol is `ottla_replica::fetcher`'s; here are its connection and its waiting.
//!
//! A leader answers a Fetch when there is something, or late. What changes meanwhile, as a
//! partition that it leads from now on, cannot wait so long: producers wait for it. So the
//! connection is hung up then, and the next request names everything.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::blocking::{CallError, Client, HangUp};
use ottla_protocol::messages::FetchRequest;
use ottla_protocol::types::BrokerId;
use ottla_replica::fetcher::{FETCH_VERSION, Fetcher, LIST_OFFSETS_VERSION};
use ottla_replica::following::Key;
use ottla_replica::purgatory::{ConnectionSignal, LazyWait};
use parking_lot::Mutex;

use super::threads::{Crew, LONG};
use ottla_broker::broker::Broker;

const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Beyond the time that a leader may take by itself.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// After a failure, and while there is nothing to ask for yet.
const PAUSE: Duration = Duration::from_millis(50);
/// A handshake or a login that has failed is dear, and will fail again.
const REFUSED_PAUSE: Duration = Duration::from_millis(500);
/// An error of the disk or of a partition shows here if nobody tells it.
const FLUSH_LOOK: Duration = Duration::from_millis(200);

/// The thread that follows one leader, from outside.
struct Line {
    /// Declared first: a thread that waits for an answer would end late.
    connection: Arc<Connection>,
    crew: Crew,
}

impl Drop for Line {
    fn drop(&mut self) {
        self.crew.begin_stop();
        self.connection.hang_up();
    }
}

/// The connection that is in use, for those who have to interrupt it.
#[derive(Default)]
struct Connection(Mutex<Option<HangUp>>);

impl Connection {
    fn hang_up(&self) {
        if let Some(connection) = self.0.lock().take() {
            connection.hang_up();
        }
    }
}

/// See the module documentation. They end when this is dropped.
pub(super) struct Followers {
    _supervisor: Crew,
}

impl Followers {
    pub(super) fn start(broker: &Arc<Broker>) -> io::Result<Followers> {
        let mut supervisor = Crew::woken_by(broker.replicas.following.notifier());
        let broker = Arc::clone(broker);
        let mut lines = BTreeMap::<BrokerId, Line>::new();
        let work = move || {
            for leader in broker.replicas.following.take_changed() {
                if let Some(line) = lines.get(&leader) {
                    line.connection.hang_up();
                    line.crew.bell().ring();
                    continue;
                }
                match follow(&broker, leader) {
                    Ok(line) => {
                        lines.insert(leader, line);
                    }
                    Err(error) => {
                        tracing::error!(%leader, %error, "a leader cannot be followed");
                        broker.replicas.following.changed_again(leader);
                        return Some(broker.clock.now() + CONNECT_MAX);
                    }
                }
            }
            Some(broker.clock.now() + LONG)
        };
        supervisor.add("followers", work)?;
        Ok(Followers {
            _supervisor: supervisor,
        })
    }
}

fn follow(broker: &Arc<Broker>, leader: BrokerId) -> io::Result<Line> {
    let mut crew = Crew::new();
    let (bell, connection) = (crew.bell(), Arc::new(Connection::default()));
    let mut follower = Follower {
        broker: Arc::clone(broker),
        leader,
        fetcher: Fetcher::new(leader),
        client: None,
        connection: Arc::clone(&connection),
        flushed: ConnectionSignal::new(move || bell.ring()),
    };
    crew.add(&format!("follow-{leader}"), move || Some(follower.turn()))?;
    Ok(Line { connection, crew })
}

struct Follower {
    broker: Arc<Broker>,
    leader: BrokerId,
    fetcher: Fetcher,
    client: Option<Client>,
    connection: Arc<Connection>,
    /// Raised when something that this thread waits for is on the disk.
    flushed: Arc<ConnectionSignal>,
}

impl Follower {
    /// One request and its answer; says when to go on.
    fn turn(&mut self) -> Instant {
        let now = self.broker.clock.now();
        if self.waits_for_disk() {
            return now + FLUSH_LOOK;
        }
        let Some(request) = self.fetcher.request(&self.broker.replicas, now) else {
            let follows = !self.broker.replicas.following.of(self.leader).is_empty();
            return now + if follows { PAUSE } else { LONG };
        };
        match self.ask(&request) {
            Ok(()) => now,
            Err(error) => {
                tracing::debug!(leader = %self.leader, %error, "a leader cannot be followed now");
                self.connection.0.lock().take();
                self.client = None;
                self.fetcher.reconnected();
                if self.note_refusal(error) {
                    return self.broker.clock.now() + REFUSED_PAUSE;
                }
                // Hung up on purpose, there is something to do at once.
                self.broker.clock.now() + PAUSE / 10
            }
        }
    }

    /// Whether TLS or the login has failed, which an operator must hear of.
    fn note_refusal(&self, error: CallError) -> bool {
        let error = match error {
            CallError::Io(error) => error,
            CallError::Login(error) => io::Error::new(io::ErrorKind::PermissionDenied, error),
            _ => return false,
        };
        let (peer, now) = (format!("broker {}", self.leader), self.broker.clock.now());
        self.broker.certificates.note_refusal(&peer, &error, now)
    }

    fn waits_for_disk(&mut self) -> bool {
        self.flushed.take();
        let mut wait = LazyWait::new(&self.flushed);
        for (partition, end) in self.fetcher.unkept() {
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
        let times = (self.broker.clock.now(), self.broker.clock.wall_ms());
        let lost = self
            .fetcher
            .received(&self.broker.replicas, response, times);
        lost.into_iter().try_for_each(|key| self.begin_anew(key))
    }

    /// This broker has nothing that its leader still has.
    fn begin_anew(&mut self, key: Key) -> Result<(), CallError> {
        let me = self.broker.node_id;
        let Some(request) = self.fetcher.ask_where_it_begins(&key, me) else {
            return Ok(());
        };
        let response = self.client()?.call(LIST_OFFSETS_VERSION, &request)?;
        self.fetcher.it_begins(key, response);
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
        let wait_max = self.broker.live_config().replication.fetch_wait_max_ms;
        let patience = Duration::from_millis(wait_max) + ANSWER_MAX;
        let client = connect(&self.broker, self.leader, "follower", patience)?;
        *self.connection.0.lock() = Some(client.hang_up()?);
        Ok(client)
    }
}

/// A connection to another broker; `role`: what for.
pub(super) fn connect(
    broker: &Broker,
    to: BrokerId,
    role: &str,
    patience: Duration,
) -> Result<Client, CallError> {
    let image = broker.metadata.image();
    let other = image.brokers.get(to);
    let listener = broker.config.replication.listener.as_ref();
    let endpoint = other.zip(listener).and_then(|(other, listener)| {
        let mut endpoints = other.endpoints.iter();
        endpoints.find(|endpoint| endpoint.listener == listener.0)
    });
    let endpoint = endpoint.ok_or_else(|| {
        io::Error::other("it has no listener with the name of inter.broker.listener.name")
    })?;
    let name = format!("broker-{}-{role}", broker.node_id);
    let address = format!("{}:{}", endpoint.host, endpoint.port);
    let client = Client::open(&address, &name, CONNECT_MAX, &super::access(broker))?;
    client.set_patience(patience)?;
    Ok(client)
}
