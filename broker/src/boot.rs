//! Broker startup, from a configuration and a disk to a broker that has joined its cluster. This is
//! the part of startup that needs no thread, socket or clock of its own, so the simulator can start
//! brokers with the same code.
//!
//! The controller opens the metadata log, the broker registers (which bumps the leader epochs of
//! its partitions), and the broker core is assembled. The partition logs are opened afterwards; see
//! `recovery.rs`. In a multi-node cluster the metadata quorum must be available first, and the
//! caller decides how to wait for it.

use std::sync::Arc;
use std::time::Instant;

use ottla_config::{Config, Listener, SecurityProtocol};
use ottla_controller::command::{RegisterBroker, RegisterBrokerError};
use ottla_controller::decide::supported_features;
use ottla_controller::image::BrokerImage;
use ottla_controller::raft::{QuorumSettings, read_bootstrap, read_initial_controllers};
use ottla_controller::record::{BrokerEndpoint, ControllerAddress};
use ottla_controller::{
    Command, CommandReply, Controller, ControllerError, ControllerOptions, Refusal,
};
use ottla_metrics::Metrics;
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::clock::Clock;
use ottla_replica::disk_health::DiskHealth;
use ottla_replica::log_dirs::{LogDir, LogDirs};
use ottla_replica::trust::LastRun;
use ottla_storage::disk::Disk;
use ottla_storage::image::StateStoreHome;
use ottla_storage::layout::{DirectoryId, Identity, NewIds, Wanted};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use uuid::Uuid;

use crate::broker::{Broker, Seams};
use crate::cluster::controller_driver::{ClusterPeers, ControllerDriver, ControllerQueue};
use crate::cluster::controller_handle::ControllerHandle as _;
use crate::cluster::peers::formation::Founding;
use crate::security::certificates::Certificates;
use crate::services::Services;

/// Why a broker could not join its cluster.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    #[error("could not open the cluster metadata: {0}")]
    Controller(#[from] ControllerError),
    #[error("could not register the broker with the cluster: {0}")]
    Registration(#[from] RegisterBrokerError),
    #[error("the controller rejected the broker's registration: {0}")]
    Refused(Refusal),
    #[error(
        "the data directory belongs to a cluster whose metadata quorum consists of nodes {0}: \
         list them in controller.quorum.voters (`ottla dev --brokers 3` does so)"
    )]
    NeedsPeers(String),
    #[error(
        "the data directory was formatted for a quorum with other nodes, but this node cannot \
         reach any: give it a controller listener and controller.quorum.bootstrap.servers, or \
         empty the directory and format it with --standalone"
    )]
    FormattedForPeers,
    #[error("the other nodes rejected this node: {0}")]
    Unwanted(String),
}

/// The node's formatted metadata and log directories, and the id of the cluster they belong to.
pub struct NodeDirectories {
    /// The disk of the directory that holds the metadata log.
    pub metadata: Arc<dyn Disk>,
    pub metadata_id: DirectoryId,
    pub cluster_id: String,
    /// All log directories. Those that cannot be used are already marked as failed.
    pub log_dirs: Vec<Arc<LogDir>>,
    /// The location of the state stores for internal topics, or `None` if there are no state
    /// stores.
    pub images: Option<Arc<dyn StateStoreHome>>,
    /// Whether a log directory used by an earlier run is no longer configured.
    pub has_dropped_dir: bool,
    /// The memory that the broker and its page cache may use, or 0 if that is unknown.
    pub memory_bytes: u64,
}

impl NodeDirectories {
    /// Uses a single directory for both the metadata log and the partition logs.
    pub fn single(path: &str, disk: Arc<dyn Disk>, identity: &Identity) -> NodeDirectories {
        let dir = LogDir::new(Arc::from(path), identity.directory_id, Arc::clone(&disk));
        dir.set_has_metadata();
        NodeDirectories {
            metadata: disk,
            metadata_id: identity.directory_id,
            cluster_id: identity.cluster_id.clone(),
            log_dirs: vec![Arc::new(dir)],
            images: None,
            has_dropped_dir: false,
            memory_bytes: 0,
        }
    }
}

/// The parts that the process provides to a broker.
pub struct Environment {
    pub clock: Arc<dyn Clock>,
    pub metrics: Arc<Metrics>,
    pub certificates: Arc<Certificates>,
    pub services: Services,
}

/// Returns the node id and cluster id that the data directories must have in their
/// `meta.properties`.
pub fn wanted(config: &Config) -> Wanted {
    Wanted {
        node_id: BrokerId(config.node_id),
        cluster_id: config.cluster_id.clone(),
        may_be_new: true,
    }
}

/// Returns the settings that this node announces to the quorum leader.
pub fn quorum_settings(config: &Config, directory: Option<DirectoryId>) -> QuorumSettings {
    let replication = &config.replication;
    let address = replication.controller_address.as_ref();
    let admin_addresses = replication.admin_addresses.iter();
    let announced = |address: &ottla_config::Address| ControllerAddress {
        host: Arc::from(address.host.as_str()),
        port: address.port,
    };
    // As in Kafka, the voters of a static quorum show no directory id.
    let is_static_voter = replication.is_controller && !replication.voters.is_empty();
    QuorumSettings {
        directory_id: directory.filter(|_| !is_static_voter).map(|id| id.0),
        listed_voters: replication.voters.iter().map(|voter| voter.id).collect(),
        address: address.filter(|_| replication.is_controller).map(announced),
        admin_addresses: admin_addresses
            .map(|(name, address)| (Arc::clone(&name.0), announced(address)))
            .collect(),
    }
}

/// Generates the cluster id and directory id for a newly formatted directory.
pub fn new_ids(rng: &mut StdRng) -> NewIds {
    NewIds {
        cluster_id: DirectoryId(random_uuid(rng)).to_string(),
        directory_id: DirectoryId(random_uuid(rng)),
    }
}

/// The additional startup inputs for a node in a multi-node cluster.
pub struct Joining<'a> {
    pub cluster_peers: ClusterPeers,
    pub others: &'a dyn PeerWaiter,
}

/// The peer nodes, as seen by a starting node that has to wait for them.
pub trait PeerWaiter {
    /// Starts delivering peer messages to the controller's event queue.
    fn notify(&self, event_queue: &Arc<ControllerQueue>);
    /// Waits briefly. `what` describes the condition being waited for. Returns an error with the
    /// reason if waiting cannot succeed.
    fn wait(&self, what: &str) -> Result<(), String>;
}

/// Opens the controller, registers the broker and assembles the broker core. `port_of` returns the
/// port to advertise for a listener. If `joining` is `None`, the broker runs as a single node.
pub fn boot(
    config: &Arc<Config>,
    home: &NodeDirectories,
    environment: Environment,
    rng: &mut StdRng,
    port_of: impl Fn(&Listener) -> u16,
    joining: Option<Joining<'_>>,
) -> Result<(Arc<Broker>, ControllerDriver), BootError> {
    let clock = &environment.clock;
    let (others, cluster_peers) = joining.map(|it| (it.others, it.cluster_peers)).unzip();
    let mut registering =
        BrokerRegistration::begin(config, home, clock.now(), rng, port_of, cluster_peers)?;
    if let Some(others) = others {
        others.notify(registering.event_queue());
    }
    while let Some(what) = registering.run_once(clock.now(), clock.wall_ms())? {
        if let Some(others) = others {
            others.wait(&what).map_err(BootError::Unwanted)?;
        }
    }
    Ok(registering.assemble(config, home, environment, rng))
}

/// The state of a broker that is joining its cluster. Its controller already takes part in the
/// quorum while the broker requests registration, which gives each of its partitions a new leader
/// epoch.
pub struct BrokerRegistration {
    driver: ControllerDriver,
    /// `None` on a controller-only node.
    registration: Option<RegisterBroker>,
    is_alone: bool,
    is_asked: bool,
    /// The end offset of the metadata log found on this node's disk at startup.
    found_to: Offset,
    /// The broker's previous registration. Set once the local metadata is up to date.
    previous: Option<Option<Arc<BrokerImage>>>,
    answer: Arc<Mutex<Option<CommandReply>>>,
}

impl BrokerRegistration {
    /// Opens the controller. `cluster_peers` is `None` for a single node.
    pub fn begin(
        config: &Config,
        home: &NodeDirectories,
        now: Instant,
        rng: &mut StdRng,
        port_of: impl Fn(&Listener) -> u16,
        cluster_peers: Option<ClusterPeers>,
    ) -> Result<BrokerRegistration, BootError> {
        let node = BrokerId(config.node_id);
        if cluster_peers.is_none() && !Controller::has_metadata(&*home.metadata)? {
            let formatted = read_initial_controllers(&*home.metadata)?;
            if Founding::of(config, formatted.as_deref()).voters != Some(vec![node]) {
                return Err(BootError::FormattedForPeers);
            }
        }
        let mut options = match &cluster_peers {
            Some(peers) => ControllerOptions::new(node, peers.voters.clone(), rng.random()),
            None => ControllerOptions::single(node, rng.random()),
        };
        options.cluster_id = Some(Arc::from(home.cluster_id.as_str()));
        options.settings = quorum_settings(config, Some(home.metadata_id));
        options.admits_all = config.replication.voters.is_empty();
        options.bootstrap_records = read_bootstrap(&*home.metadata)?;
        options.limits.min_insync_replicas = config.topic_defaults.min_insync_replicas as usize;
        options.limits.unclean_elections = config.topic_defaults.unclean_leader_election;
        options.joins = cluster_peers.as_ref().is_some_and(|peers| peers.joins);
        let controller = Controller::open(Arc::clone(&home.metadata), options, now)?;
        let voters = controller.quorum().voters;
        if cluster_peers.is_none() && voters.len() > 1 {
            let ids: Vec<_> = voters.iter().map(|voter| voter.id.to_string()).collect();
            return Err(BootError::NeedsPeers(ids.join(", ")));
        }
        let image = controller.image();
        let disks = DiskHealth::new(LogDirs::new(home.log_dirs.clone()));
        Ok(BrokerRegistration {
            found_to: controller.last_position(),
            previous: cluster_peers
                .is_none()
                .then(|| image.brokers.get(node).cloned()),
            registration: config
                .replication
                .is_broker
                .then(|| registration(config, home, rng, port_of)),
            is_alone: cluster_peers.is_none(),
            driver: ControllerDriver::new(controller, cluster_peers, disks, now),
            is_asked: false,
            answer: Arc::default(),
        })
    }

    pub fn event_queue(&self) -> &Arc<ControllerQueue> {
        self.driver.event_queue()
    }

    /// Runs one iteration of the controller. Returns a description of the condition that startup is
    /// waiting for, or `None` once the broker is registered. On a single node the registration
    /// either completes immediately or fails.
    pub fn run_once(&mut self, now: Instant, now_ms: i64) -> Result<Option<String>, BootError> {
        if let Some(registration) = &self.registration
            && !std::mem::replace(&mut self.is_asked, true)
        {
            let answered = Arc::clone(&self.answer);
            let done = move |reply| *answered.lock() = Some(reply);
            let command = match self.previous {
                Some(_) => Command::RegisterBroker(registration.clone()),
                // A no-op command used as a barrier: it completes once this node has caught up with
                // the quorum leader's metadata.
                None => Command::elect_preferred(Vec::new()),
            };
            self.driver.event_queue().submit(command, Box::new(done));
        }
        self.driver.run_once(now, now_ms)?;
        let image = self.driver.controller().image();
        let applied = image.applied;
        if self.registration.is_none() && !image.cluster_id.is_empty() {
            return Ok(None);
        }
        self.driver
            .event_queue()
            .publisher
            .answer_before_start(applied);
        let reply = self.answer.lock().take();
        match reply {
            None => {
                if self.is_alone {
                    self.driver.fail_if_stalled()?;
                }
                Ok(Some("a leader of the metadata quorum".to_owned()))
            }
            Some(CommandReply::LeadersElected(_)) => {
                let node = self.driver.controller().node_id();
                self.previous = Some(image.brokers.get(node).cloned());
                self.is_asked = false;
                Ok(Some("the registration of this broker".to_owned()))
            }
            Some(CommandReply::BrokerRegistered(registered)) => {
                self.driver.registered(registered?);
                Ok(None)
            }
            Some(CommandReply::Refused(refusal)) if !self.is_alone => {
                self.is_asked = false;
                Ok(Some(match refusal {
                    // The quorum leader gives this answer while the registered process may run.
                    Refusal::Overloaded if self.previous.is_some() => {
                        "the end of the session of another process with this node.id".to_owned()
                    }
                    other => other.to_string(),
                }))
            }
            Some(CommandReply::Refused(refusal)) => Err(BootError::Refused(refusal)),
            Some(_) => Err(BootError::Refused(Refusal::NotLeader { leader: None })),
        }
    }

    /// Builds the core of the registered broker, starting from the controller's current metadata
    /// image.
    pub fn assemble(
        self,
        config: &Arc<Config>,
        home: &NodeDirectories,
        environment: Environment,
        rng: &mut StdRng,
    ) -> (Arc<Broker>, ControllerDriver) {
        let broker = Broker::new(Seams {
            last_run: self.last_run(home),
            config: Arc::clone(config),
            clock: environment.clock,
            metrics: environment.metrics,
            certificates: environment.certificates,
            services: environment.services,
            image: self.driver.controller().image(),
            controller: Arc::clone(self.driver.event_queue()) as _,
            log_dirs: LogDirs::new(home.log_dirs.clone()),
            partitions: Arc::clone(&self.driver.event_queue().heartbeats.disks.partitions),
            images: home.images.clone(),
            memory_bytes: home.memory_bytes,
            seed: rng.random(),
        });
        (broker, self.driver)
    }

    fn last_run(&self, home: &NodeDirectories) -> LastRun {
        let Some(Some(previous)) = &self.previous else {
            return LastRun {
                may_lack_logs: true,
                ..LastRun::default()
            };
        };
        let is_gone = |id: &Uuid| home.log_dirs.iter().all(|dir| dir.id.0 != *id);
        LastRun {
            epoch: Some(previous.epoch),
            log_dirs: previous.log_dirs.clone(),
            may_lack_logs: home.has_dropped_dir || previous.log_dirs.iter().any(is_gone),
            // A broker epoch is the metadata log offset of the broker's registration. A copy has an
            // older log, whereas a node that rejoins a recovered quorum has none.
            is_metadata_older: (1..previous.epoch.0).contains(&self.found_to.0),
        }
    }
}

fn registration(
    config: &Config,
    home: &NodeDirectories,
    rng: &mut StdRng,
    port_of: impl Fn(&Listener) -> u16,
) -> RegisterBroker {
    RegisterBroker {
        broker_id: BrokerId(config.node_id),
        cluster_id: Some(Arc::from(home.cluster_id.as_str())),
        incarnation_id: random_uuid(rng),
        endpoints: config
            .advertised_listeners
            .iter()
            .map(|listener| endpoint(listener, port_of(listener)))
            .collect(),
        features: supported_features(),
        rack: config.broker_rack.as_deref().map(Arc::from),
        log_dirs: home
            .log_dirs
            .iter()
            .filter(|dir| dir.is_online())
            .map(|dir| dir.id.0)
            .collect(),
    }
}

/// Builds the endpoint that is advertised to clients.
fn endpoint(listener: &Listener, port: u16) -> BrokerEndpoint {
    BrokerEndpoint {
        listener: Arc::clone(&listener.name.0),
        host: Arc::from(listener.host.as_str()),
        port,
        security_protocol: match listener.protocol {
            SecurityProtocol::Plaintext => 0,
            SecurityProtocol::Ssl => 1,
            SecurityProtocol::SaslPlaintext => 2,
            SecurityProtocol::SaslSsl => 3,
        },
    }
}

/// Returns a random UUID whose text form never starts with '-', which would look like a
/// command-line option.
fn random_uuid(rng: &mut StdRng) -> Uuid {
    let mut bytes: [u8; 16] = rng.random();
    bytes[0] &= 0x7f;
    uuid::Builder::from_random_bytes(bytes).into_uuid()
}
