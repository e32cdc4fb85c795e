//! The connections to the other nodes of the cluster. They carry raft messages, commands for the
//! leader of the metadata quorum, and heartbeats.
//!
//! Every node connects to the controllers in its configuration and to the current voters. Both ends
//! use a connection in both directions. A frame is `[length u32][kind u8][body]`, and its body is a
//! raft message or a [`PeerMessage`] as JSON. A node sends a greeting first, and repeats it with
//! its heartbeat four times a second. A node is refused, with the reason, if it belongs to another
//! cluster, uses the id of another running node, or does not support the finalised `ottla.version`.
//!
//! All of this runs on its own thread, so neither clients nor disks delay an election.

mod authentication;
mod link;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_config::Address;
use ottla_controller::raft::InitialController;
use ottla_controller::version::Version;
use ottla_controller::{Command, CommandReply, Refusal};
use ottla_protocol::types::{BrokerId, Offset};
use ottla_storage::layout::DirectoryId;
use parking_lot::{Condvar, Mutex};
use tokio::sync::{mpsc, watch};
use uuid::Uuid;

pub(crate) use authentication::PeerAuthenticator;
use ottla_broker::cluster::controller_driver::{
    ControllerEvent, ControllerQueue, ForwardOutcome, Peers,
};
use ottla_broker::cluster::controller_handle::ControllerHandle as _;
use ottla_broker::cluster::peers::processes::check_takeover;
use ottla_broker::cluster::peers::{
    Greeting, MembershipState, NOT_REGISTERED, PeerMessage, Rejection, SessionTimeout, Unknown,
    raft_frame,
};

type ForwardCallback = Box<dyn FnOnce(ForwardOutcome) + Send>;

/// One live connection to a peer.
struct Route {
    link: u64,
    frames: mpsc::Sender<Bytes>,
}

#[derive(Default)]
struct PeerTable {
    routes: BTreeMap<BrokerId, Vec<Route>>,
    greetings: BTreeMap<BrokerId, Greeting>,
    /// The reason why a peer rejected this node.
    refusal: Option<String>,
    /// The latest node of another cluster that was rejected before the controller started.
    rejected: Option<Greeting>,
}

/// A controller's address and, if known, its node id. The id comes from the configuration or from
/// the node that answers at the address.
struct ControllerAddress {
    address: Address,
    node: OnceLock<BrokerId>,
}

/// This node's connections to its peers; see the module documentation.
pub(crate) struct Network {
    authenticator: Arc<PeerAuthenticator>,
    node: BrokerId,
    pub(crate) incarnation: Uuid,
    /// The id of the metadata directory, once that is open.
    pub(crate) directory_id: OnceLock<DirectoryId>,
    session: SessionTimeout,
    answers_at: Option<(String, u16)>,
    /// Whether this node may vote in the metadata quorum.
    votes: bool,
    /// The configured addresses of the controllers.
    addresses: Vec<Arc<ControllerAddress>>,
    /// The first voters, if `kafka-storage format` has named them.
    initial_controllers: OnceLock<Vec<InitialController>>,
    /// The other addresses that this node connects to, because they belong to voters.
    learned: Mutex<BTreeSet<(BrokerId, String, u16)>>,
    /// This node's membership state and cluster id. The membership state is used only until the
    /// controller is running.
    membership: Mutex<(MembershipState, Option<String>)>,
    /// Empty during quorum discovery, when the controller does not exist yet.
    event_queue: OnceLock<Arc<ControllerQueue>>,
    known: Mutex<PeerTable>,
    changed: Condvar,
    asked: Mutex<BTreeMap<u64, (u64, ForwardCallback)>>,
    numbers: AtomicU64,
    /// Makes every connection send a `Greeting` immediately.
    greet_now: watch::Sender<()>,
}

/// The peer network's thread. Dropping this value stops the thread.
pub(crate) struct NetworkThread {
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Network {
    pub(crate) fn new(authenticator: &Arc<PeerAuthenticator>, incarnation: Uuid) -> Arc<Network> {
        let config = &authenticator.config;
        let replication = &config.replication;
        let named = replication.voters.iter().map(|voter| ControllerAddress {
            address: Address {
                host: voter.host.clone(),
                port: voter.port,
            },
            node: OnceLock::from(voter.id),
        });
        let unnamed = replication
            .bootstrap
            .iter()
            .map(|address| ControllerAddress {
                address: address.clone(),
                node: OnceLock::new(),
            });
        let node = BrokerId(config.node_id);
        Arc::new(Network {
            authenticator: Arc::clone(authenticator),
            session: SessionTimeout::of(config),
            answers_at: config
                .advertised_listeners
                .first()
                .filter(|listener| listener.port != 0)
                .map(|listener| (listener.host.clone(), listener.port)),
            votes: config.replication.is_controller,
            addresses: named.chain(unnamed).map(Arc::new).collect(),
            initial_controllers: OnceLock::new(),
            learned: Mutex::default(),
            directory_id: OnceLock::new(),
            node,
            incarnation,
            membership: Mutex::new((MembershipState::Starting, None)),
            event_queue: OnceLock::new(),
            known: Mutex::default(),
            changed: Condvar::new(),
            asked: Mutex::default(),
            numbers: AtomicU64::new(0),
            greet_now: watch::Sender::new(()),
        })
    }

    /// Starts accepting and opening connections. `listener` is the bound controller listener, or
    /// `None` if this node is not a voter.
    pub(crate) fn start(
        self: &Arc<Self>,
        listener: Option<std::net::TcpListener>,
    ) -> io::Result<NetworkThread> {
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let network = Arc::clone(self);
        let builder = std::thread::Builder::new().name("peers".to_owned());
        let thread = builder.spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    _ = stopped => {}
                    () = link::run(network, listener) => {}
                }
            });
            // A shutdown does not wait for name servers or connection attempts.
            runtime.shutdown_background();
        })?;
        Ok(NetworkThread {
            stop: Some(stop),
            thread: Some(thread),
        })
    }

    /// Sets the membership state that this node announces until its controller is running.
    pub(crate) fn set_membership(&self, membership: MembershipState, cluster_id: Option<String>) {
        *self.membership.lock() = (membership, cluster_id);
    }

    /// Makes this node connect to the first voters, for as long as they are voters.
    pub(crate) fn set_initial_controllers(&self, controllers: Vec<InitialController>) {
        self.initial_controllers.get_or_init(|| controllers);
    }

    /// Ends quorum discovery, which has to precede opening the controller. From now on, peer
    /// messages are delivered to the controller's event queue.
    pub(crate) fn on_controller_started(&self, event_queue: &Arc<ControllerQueue>) {
        if self.event_queue.set(Arc::clone(event_queue)).is_ok() {
            let mut known = self.known.lock();
            if let Some(greeting) = known.rejected.take() {
                event_queue.notify(ControllerEvent::Rejected(Box::new(greeting)));
            }
            for greeting in known.greetings.values() {
                event_queue.notify(ControllerEvent::Greeted(Box::new(greeting.clone())));
            }
        }
    }

    /// Returns the latest `Greeting` of each connected peer, or the reason why a peer rejected this
    /// node.
    pub(crate) fn greetings(&self) -> Result<BTreeMap<BrokerId, Greeting>, String> {
        let known = self.known.lock();
        match &known.refusal {
            Some(why) => Err(why.clone()),
            None => Ok(known.greetings.clone()),
        }
    }

    /// Returns the controllers to which this node is not connected.
    pub(crate) fn missing(&self) -> Vec<String> {
        let known = self.known.lock();
        let is_there = |node: &BrokerId| *node == self.node || known.greetings.contains_key(node);
        let missing = self
            .addresses
            .iter()
            .filter(|place| !place.node.get().is_some_and(is_there));
        let missing = missing.map(|place| {
            let Address { host, port } = &place.address;
            match place.node.get() {
                Some(node) => format!("{node}@{host}:{port}"),
                None => format!("{host}:{port}"),
            }
        });
        missing.collect()
    }

    /// Returns the node ids of all controllers, or `None` while any of them is unknown.
    pub(crate) fn controllers(&self) -> Option<Vec<BrokerId>> {
        let mut nodes = Vec::new();
        for place in &self.addresses {
            let node = *place.node.get()?;
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        Some(nodes)
    }

    /// Updates the addresses of the voters that the configuration lacks, from this node's metadata
    /// and from its peers. A joining node has only the latter. Returns the addresses.
    fn learn_addresses(&self) -> BTreeSet<(BrokerId, String, u16)> {
        let own = self.event_queue.get().map(|queue| queue.voter_addresses());
        let mut voters = own.unwrap_or_default();
        let current = self.event_queue.get().map(|queue| queue.quorum().voters);
        let current = current.unwrap_or_default();
        for first in self.initial_controllers.get().into_iter().flatten() {
            if current.is_empty() || current.iter().any(|voter| voter.id == first.id) {
                voters.extend(first.address.clone().map(|address| (first.id, address)));
            }
        }
        for greeting in self.known.lock().greetings.values() {
            voters.extend_from_slice(&greeting.voter_addresses);
        }
        let voters = voters
            .into_iter()
            .map(|(node, at)| (node, at.host.to_string(), at.port));
        let is_configured = |(node, host, port): &(BrokerId, String, u16)| {
            self.addresses.iter().any(|place| {
                place.node.get() == Some(node)
                    || (&place.address.host, place.address.port) == (host, *port)
            })
        };
        let learned: BTreeSet<_> = voters
            .filter(|voter| voter.0 != self.node && !is_configured(voter))
            .collect();
        self.learned.lock().clone_from(&learned);
        learned
    }

    /// Whether this node keeps reconnecting to that node's controller listener.
    fn connects_to(&self, node: BrokerId) -> bool {
        self.addresses
            .iter()
            .any(|place| place.node.get() == Some(&node))
            || self.learned.lock().iter().any(|voter| voter.0 == node)
    }

    /// Blocks until a peer's state changes or `at_most` has elapsed.
    pub(crate) fn wait(&self, at_most: Duration) {
        let mut known = self.known.lock();
        self.changed.wait_for(&mut known, at_most);
    }

    /// Builds the `Greeting` frame for the peer on connection `link`.
    fn greeting(&self, link: u64, now: Instant) -> Bytes {
        let (mut membership, cluster_id) = self.membership.lock().clone();
        let mut quorum = None;
        let mut heartbeat = None;
        let event_queue = self.event_queue.get();
        if let Some(event_queue) = event_queue {
            membership = event_queue.membership();
            quorum = Some(event_queue.quorum()).filter(|quorum| quorum.leader == Some(self.node));
            heartbeat = Some(event_queue.heartbeats.heartbeat(self.node_at(link), now));
        }
        let greeting = Greeting {
            node: self.node,
            incarnation: self.incarnation,
            cluster_id,
            membership,
            votes: self.votes,
            quorum,
            answers_at: self.answers_at.clone(),
            heartbeat,
            log_end: event_queue.map(|event_queue| event_queue.log_end()),
            version: Version::current(),
            settings: Some(ottla_broker::boot::quorum_settings(
                &self.authenticator.config,
                self.directory_id.get().copied(),
            )),
            voter_addresses: event_queue
                .map(|queue| queue.voter_addresses())
                .unwrap_or_default(),
            broker_epoch: Some(event_queue.map_or(NOT_REGISTERED, |queue| queue.broker_epoch())),
        };
        PeerMessage::Greeting(Box::new(greeting)).frame()
    }

    fn node_at(&self, link: u64) -> Option<BrokerId> {
        let known = self.known.lock();
        let mut nodes = known.routes.iter();
        let found = nodes.find(|(_, routes)| routes.iter().any(|route| route.link == link));
        found.map(|(node, _)| *node)
    }

    fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Handles a peer's `Greeting` on connection `link`. An error is sent back to the peer. Only a
    /// repeated `Greeting` clears an earlier rejection of this node, because the peer sends its
    /// first one before it has checked this node.
    fn greeted(
        &self,
        link: u64,
        greeting: Greeting,
        frames: &mpsc::Sender<Bytes>,
        now: Instant,
    ) -> Result<(), Rejection> {
        if greeting.node == self.node {
            return Err(Rejection::from(format!(
                "node id {} is used by another node of this cluster: give each its own node.id",
                self.node
            )));
        }
        if let Err(why) = self.check_compatible(&greeting) {
            match self.event_queue.get() {
                Some(queue) => queue.notify(ControllerEvent::Rejected(Box::new(greeting))),
                None => self.known.lock().rejected = Some(greeting),
            }
            return Err(why.into());
        }
        let mut known = self.known.lock();
        let connected = known.greetings.get(&greeting.node);
        if let Some(other) = connected.filter(|one| one.incarnation != greeting.incarnation) {
            check_takeover(other, &greeting)?;
            // The connections of the other process are closed at its next `Greeting`.
            known.routes.remove(&greeting.node);
        }
        let routes = known.routes.entry(greeting.node).or_default();
        let is_repeated = routes.iter().any(|known| known.link == link);
        if !is_repeated {
            routes.push(Route {
                link,
                frames: frames.clone(),
            });
        }
        if is_repeated {
            known.refusal = None;
        }
        known.greetings.insert(greeting.node, greeting.clone());
        drop(known);
        self.changed.notify_all();
        if let Some(event_queue) = self.event_queue.get() {
            event_queue.suspects().clear(greeting.node);
            event_queue.seen_by_leader(greeting.quorum.clone());
            if event_queue.greeted(greeting, now) {
                let _ = frames.try_send(self.greeting(link, now));
            }
        }
        Ok(())
    }

    /// Checks that the peer belongs to this cluster and supports its finalised level.
    fn check_compatible(&self, greeting: &Greeting) -> Result<(), String> {
        greeting.check_cluster(self.node, self.membership.lock().1.as_deref())?;
        let event_queue = self.event_queue.get();
        event_queue.map_or(Ok(()), |it| greeting.check_level(it.versions().finalized))
    }

    /// Records that a peer rejected this node.
    fn refused(&self, Rejection { why, rival_epoch }: Rejection) {
        if let (Some(epoch), Some(event_queue)) = (rival_epoch, self.event_queue.get()) {
            event_queue.notify(ControllerEvent::Rival(epoch));
        }
        let mut known = self.known.lock();
        if known.refusal.as_ref() != Some(&why) {
            tracing::error!("another node rejected this node: {why}");
        }
        known.refusal = Some(why);
        drop(known);
        self.changed.notify_all();
    }

    /// Handles a closed connection. Returns the nodes to which it was the last connection.
    fn closed(&self, link: u64) -> Vec<Greeting> {
        let mut known = self.known.lock();
        let known = &mut *known;
        let mut lost_nodes = Vec::new();
        known.routes.retain(|node, routes| {
            routes.retain(|route| route.link != link);
            if routes.is_empty() {
                lost_nodes.extend(known.greetings.remove(node));
            }
            !routes.is_empty()
        });
        if let Some(event_queue) = self.event_queue.get() {
            let suspects = event_queue.suspects();
            lost_nodes.iter().for_each(|lost| suspects.add(lost.node));
        }
        let mut asked = self.asked.lock();
        let lost: Vec<_> = asked.extract_if(.., |_, (on, _)| *on == link).collect();
        drop(asked);
        for (_, (_, done)) in lost {
            done(ForwardOutcome::Lost);
        }
        lost_nodes
    }

    fn is_connected(&self, node: BrokerId) -> bool {
        self.known.lock().routes.contains_key(&node)
    }

    /// Reports that a node's process has exited, because connections to its address are refused.
    fn report_exited(&self, node: BrokerId) {
        if !self.is_connected(node)
            && let Some(event_queue) = self.event_queue.get()
        {
            event_queue.notify(ControllerEvent::Ended(node));
        }
    }

    /// Handles a message from a newer release that this release cannot parse. The connection stays
    /// open, because it also carries Raft messages.
    fn handle_unknown(&self, from: BrokerId, unknown: &Unknown, frames: &mpsc::Sender<Bytes>) {
        tracing::debug!(%from, ?unknown, "a peer sent a message that this release does not know");
        match *unknown {
            Unknown::Command { ticket } => {
                let answer = PeerMessage::Answer {
                    ticket,
                    position: Offset(0),
                    reply: CommandReply::Refused(Refusal::UnknownCommand),
                };
                let _ = frames.try_send(answer.frame());
            }
            Unknown::Answer { ticket } => {
                let asked = self.asked.lock().remove(&ticket);
                if let Some((_, done)) = asked {
                    done(ForwardOutcome::Lost);
                }
            }
            Unknown::Other => {}
        }
    }

    fn handle_message(
        &self,
        from: BrokerId,
        link: u64,
        message: PeerMessage,
        frames: &mpsc::Sender<Bytes>,
    ) {
        match message {
            PeerMessage::Greeting(_) | PeerMessage::Refused(_) => {}
            PeerMessage::Command { ticket, command } => {
                let Some(event_queue) = self.event_queue.get().cloned() else {
                    return;
                };
                let answers = frames.clone();
                let applied = Arc::clone(&event_queue);
                let done = move |reply| {
                    let position = applied.applied();
                    let answer = PeerMessage::Answer {
                        ticket,
                        position,
                        reply,
                    };
                    // If the reply cannot be queued, drop it: the peer then treats the command as
                    // lost, and its caller may retry.
                    let _ = answers.try_send(answer.frame());
                };
                event_queue.submit_forwarded(command, Box::new(done));
            }
            PeerMessage::Answer {
                ticket,
                position,
                reply,
            } => {
                let asked = self.asked.lock().remove(&ticket);
                match asked {
                    Some((on, done)) if on == link => {
                        done(ForwardOutcome::Answered(position, reply))
                    }
                    _ => {
                        tracing::debug!(
                            %from,
                            ticket,
                            "received a reply to a command that is no longer pending"
                        )
                    }
                }
            }
        }
    }
}

impl Peers for Network {
    fn greet(&self) {
        self.greet_now.send_replace(());
    }

    fn send(&self, to: BrokerId, message: Vec<u8>) {
        let known = self.known.lock();
        let route = known.routes.get(&to).and_then(|routes| routes.last());
        if let Some(route) = route {
            // Raft retransmits lost messages.
            let _ = route.frames.try_send(raft_frame(&message));
        }
    }

    fn forward(&self, to: BrokerId, command: &Command, done: ForwardCallback) {
        let ticket = self.next_number();
        let frame = PeerMessage::Command {
            ticket,
            command: command.clone(),
        }
        .frame();
        let known = self.known.lock();
        let route = known.routes.get(&to).and_then(|routes| routes.last());
        let Some((link, frames)) = route.map(|route| (route.link, route.frames.clone())) else {
            drop(known);
            done(ForwardOutcome::NotSent);
            return;
        };
        // Register the command before releasing the lock, so that `closed` finds it if the
        // connection ends.
        self.asked.lock().insert(ticket, (link, done));
        drop(known);
        if frames.try_send(frame).is_err()
            && let Some((_, done)) = self.asked.lock().remove(&ticket)
        {
            done(ForwardOutcome::NotSent);
        }
    }
}

impl Drop for NetworkThread {
    fn drop(&mut self) {
        drop(self.stop.take());
        if self
            .thread
            .take()
            .is_some_and(|thread| thread.join().is_err())
        {
            tracing::error!("the peer network thread panicked");
        }
    }
}
