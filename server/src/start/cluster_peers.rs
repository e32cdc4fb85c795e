//! Startup and shutdown in a multi-node cluster. Startup discovers the quorum first, because a node
//! with an empty directory must not form a new cluster if one already exists. A controlled shutdown
//! hands over all leaderships, so that the other nodes need not wait for a timeout.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_config::Config;
use ottla_controller::raft::read_initial_controllers;
use ottla_controller::{Command, Controller};
use ottla_protocol::types::BrokerId;
use ottla_replica::clock::Clock;
use ottla_storage::layout::lacks_identity;
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::{StartError, Storage};
use crate::executor::wait_until;
use crate::net;
use crate::peers::{Network, NetworkThread, PeerAuthenticator};
use ottla_broker::boot::{BootError, Joining, NodeDirectories, PeerWaiter};
use ottla_broker::broker::Broker;
use ottla_broker::cluster::controller_driver::{ClusterPeers, ControllerEvent, ControllerQueue};
use ottla_broker::cluster::controller_handle::ControllerHandle as _;
use ottla_broker::cluster::peers::formation::{Formation, Founding};
use ottla_broker::cluster::peers::{Greeting, MembershipState, SessionTimeout};
use ottla_replica::task::Notifier;

/// The polling interval while startup is waiting for other nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How often a startup that is still waiting logs what it is waiting for.
const REMIND_EVERY: Duration = Duration::from_secs(5);
/// A rejection by a peer that lasts this long is treated as permanent.
const REFUSED_MAX: Duration = Duration::from_secs(10);
/// How long a controlled shutdown waits for other nodes to take over its leaderships.
const LEAVE_MAX: Duration = Duration::from_secs(3);

/// Quorum discovery and the peer network of a node in a multi-node cluster.
pub(super) struct QuorumDiscovery {
    config: Arc<Config>,
    founding: Founding,
    /// The time at which the controller listener was opened, if this node has one.
    listening_since: Option<Instant>,
    clock: Arc<dyn Clock>,
    network: Arc<Network>,
    formation: Option<Formation>,
    remind_at: Mutex<Instant>,
    refused_since: Mutex<Option<Instant>>,
    _thread: NetworkThread,
}

impl QuorumDiscovery {
    /// Connects to the other nodes, if any are configured. A node without data also determines
    /// which cluster it belongs to.
    pub(super) fn connect(
        authenticator: &Arc<PeerAuthenticator>,
        storage: Storage,
        rng: &mut StdRng,
        clock: &Arc<dyn Clock>,
    ) -> Result<Option<QuorumDiscovery>, StartError> {
        let config = &authenticator.config;
        if !config.is_clustered() {
            return Ok(None);
        }
        let incarnation = uuid::Builder::from_random_bytes(rng.random()).into_uuid();
        let network = Network::new(authenticator, incarnation);
        let listener = match config.controller_listeners.first() {
            Some(listener) => match net::bind(listener, config) {
                Ok(bound) => Some(bound.socket),
                // A node that is the only voter can run without the controller listener.
                Err(error) if config.replication.is_open => {
                    tracing::warn!(%error, "could not bind the controller listener, so no other \
                         node can join this one");
                    None
                }
                Err(error) => return Err(error.into()),
            },
            None => None,
        };
        let listening_since = listener.is_some().then(|| clock.now());
        let thread = network.start(listener)?;
        let mut discovery = QuorumDiscovery {
            config: Arc::clone(config),
            founding: Founding::of(config, None),
            listening_since,
            clock: Arc::clone(clock),
            network,
            formation: None,
            remind_at: Mutex::new(clock.now() + REMIND_EVERY),
            refused_since: Mutex::default(),
            _thread: thread,
        };
        let metadata = config.metadata_dir().filter(|_| storage == Storage::Disk);
        // A voter that says it is empty loses its vote, so an unreadable directory must not count.
        if metadata.is_none_or(|path| lacks_identity(path)) {
            discovery.begin(config.cluster_id.clone())?;
        }
        Ok(Some(discovery))
    }

    /// Returns the cluster id with which to format a new directory.
    pub(super) fn cluster_id(&self) -> Option<String> {
        match self.formation.as_ref()? {
            Formation::Found(cluster_id) => cluster_id.clone(),
            Formation::Join(cluster_id) => Some(cluster_id.clone()),
        }
    }

    /// Announces this node's state once the directories are open. If the previous startup ended
    /// before writing metadata, first determines whether to form or join a cluster.
    pub(super) fn agree(&mut self, home: &NodeDirectories) -> Result<(), StartError> {
        self.network.directory_id.get_or_init(|| home.metadata_id);
        let has_metadata = Controller::has_metadata(&*home.metadata).map_err(BootError::from)?;
        let formatted = match read_initial_controllers(&*home.metadata) {
            // A node with metadata does not depend on the file.
            Err(_) if has_metadata => None,
            formatted => formatted.map_err(BootError::from)?,
        };
        if self.config.replication.voters.is_empty() {
            self.network
                .set_initial_controllers(formatted.clone().unwrap_or_default());
        }
        if !has_metadata && self.formation.is_none() {
            self.founding = Founding::of(&self.config, formatted.as_deref());
            self.begin(Some(home.cluster_id.clone()))?;
        }
        let membership = match self.formation {
            Some(Formation::Found(_)) => MembershipState::Founded,
            Some(Formation::Join(_)) => MembershipState::Empty,
            None => MembershipState::Starting,
        };
        self.network
            .set_membership(membership, Some(home.cluster_id.clone()));
        Ok(())
    }

    pub(super) fn joining(&self) -> Joining<'_> {
        let listed = self.config.replication.voters.iter();
        let voters = match self.formation {
            Some(Formation::Found(_)) => self.first_voters(),
            _ => listed.map(|voter| voter.id).collect(),
        };
        Joining {
            cluster_peers: ClusterPeers {
                peers: Arc::clone(&self.network) as _,
                voters,
                session: SessionTimeout::of(&self.config),
                incarnation: self.network.incarnation,
                joins: matches!(self.formation, Some(Formation::Join(_))),
            },
            others: self,
        }
    }

    /// Returns the voters of a new cluster, or none until the ids of all of them are known.
    fn first_voters(&self) -> Vec<BrokerId> {
        let named = self.founding.voters.clone();
        let voters = named.or_else(|| self.network.controllers());
        voters.unwrap_or_default()
    }

    /// Waits until it is known whether to form a new cluster or join an existing one.
    fn begin(&mut self, cluster_id: Option<String>) -> Result<(), StartError> {
        self.network
            .set_membership(MembershipState::Empty, cluster_id);
        loop {
            if let Some(greetings) = self.greetings().map_err(BootError::Unwanted)? {
                // No peer can reach a node without a listener, so waiting would show nothing.
                let listened = self.listening_since.map_or(Duration::MAX, |since| {
                    self.clock.now().saturating_duration_since(since)
                });
                let voters = self.first_voters();
                self.formation = self.founding.decide(&voters, &greetings, listened);
                if self.formation.is_some() {
                    return Ok(());
                }
            }
            self.remind(if self.founding.only_joins() {
                "a quorum to join, because this node is not one of the initial controllers"
            } else {
                "the other voters, to form a new cluster"
            });
            self.network.wait(POLL_INTERVAL * 10);
        }
    }

    /// Returns the state announced by the other nodes, or `None` during a temporary rejection, for
    /// example when they have not yet noticed that this node's previous process exited. A lasting
    /// rejection is an error.
    fn greetings(&self) -> Result<Option<BTreeMap<BrokerId, Greeting>>, String> {
        let now = self.clock.now();
        let mut refused_since = self.refused_since.lock();
        match self.network.greetings() {
            Ok(greetings) => {
                *refused_since = None;
                Ok(Some(greetings))
            }
            Err(why) => {
                let since = *refused_since.get_or_insert(now);
                let lasts = now.saturating_duration_since(since) > REFUSED_MAX;
                if lasts { Err(why) } else { Ok(None) }
            }
        }
    }

    fn remind(&self, what: &str) {
        let now = self.clock.now();
        if now < *self.remind_at.lock() {
            return;
        }
        *self.remind_at.lock() = now + REMIND_EVERY;
        let missing = self.network.missing().join(", ");
        tracing::warn!(missing, "startup is waiting for {what}");
    }
}

impl PeerWaiter for QuorumDiscovery {
    fn notify(&self, event_queue: &Arc<ControllerQueue>) {
        self.network.on_controller_started(event_queue);
    }

    fn wait(&self, what: &str) -> Result<(), String> {
        self.remind(what);
        self.network.wait(POLL_INTERVAL);
        self.greetings().map(drop)
    }
}

/// Controlled shutdown: moves this broker's partition and quorum leaderships to other nodes, if
/// there are any.
pub(super) fn leave(broker: &Arc<Broker>, event_queue: &Arc<ControllerQueue>) {
    event_queue.set_stopping();
    // A controller that has failed can hand nothing over.
    if event_queue.failure.get().is_some() {
        return;
    }
    let image = broker.metadata.image();
    let until = broker.clock.now() + LEAVE_MAX;
    if let Some(own) = image.brokers.get(broker.node_id) {
        let others = image.brokers.alive().any(|other| other.id != own.id);
        if !others || own.fenced {
            return;
        }
        let done = Arc::new(Notifier::default());
        let told = Arc::clone(&done);
        let fence = Command::FenceBroker {
            broker_id: own.id,
            broker_epoch: own.epoch,
        };
        event_queue.submit(fence, Box::new(move |_| told.notify()));
        done.wait_until(until);
    }
    event_queue.notify(ControllerEvent::Leaves);
    let leads = || event_queue.quorum().leader == Some(broker.node_id);
    let may_hand_over = event_queue.quorum().voters.len() > 1;
    wait_until(until, || !may_hand_over || !leads());
}
