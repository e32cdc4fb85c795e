//! From a configuration and a disk to a broker that has joined its cluster: the part of starting
//! that needs no thread, socket or clock of its own, so that the simulator starts brokers the
//! same way.
//!
//! The controller opens its log, the broker registers (which bumps the leader epochs of its
//! partitions), and the core is put together. Opening the logs comes next, see `recovery.rs`. In
//! company the quorum has to be there first; whoever starts the broker says how to wait for it.

use std::sync::Arc;
use std::time::Instant;

use ottla_config::{Config, Listener, SecurityProtocol};
use ottla_controller::command::{RegisterBroker, RegisterBrokerError};
use ottla_controller::decide::supported_features;
use ottla_controller::image::BrokerImage;
use ottla_controller::raft::read_bootstrap;
use ottla_controller::record::BrokerEndpoint;
use ottla_controller::{
    Command, CommandReply, Controller, ControllerError, ControllerOptions, Refusal,
};
use ottla_metrics::Metrics;
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::clock::Clock;
use ottla_replica::log_dirs::{LogDir, LogDirs};
use ottla_replica::trust::LastRun;
use ottla_storage::disk::Disk;
use ottla_storage::image::ImageHome;
use ottla_storage::layout::{DirectoryId, Identity, NewIds, Wanted};
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::StdRng;
use uuid::Uuid;

use crate::broker::{Broker, Seams};
use crate::certificates::Certificates;
use crate::controller_driver::{Company, ControllerDriver, Mailbox};
use crate::controller_handle::ControllerHandle as _;
use crate::services::Services;

/// Why a broker could not join its cluster.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    #[error("the cluster metadata cannot be opened: {0}")]
    Controller(#[from] ControllerError),
    #[error("the broker cannot join its cluster: {0}")]
    Registration(#[from] RegisterBrokerError),
    #[error("the controller refused the broker: {0}")]
    Refused(Refusal),
    #[error(
        "its data belongs to a cluster whose metadata is with nodes {0}: name them in \
         controller.quorum.voters (`ottla dev --brokers 3` does)"
    )]
    InCompany(String),
    #[error("the other nodes do not take this one in: {0}")]
    Unwanted(String),
}

/// The prepared directories: where they are and whose they are.
pub struct Home {
    /// Of the directory with the metadata log.
    pub metadata: Arc<dyn Disk>,
    pub cluster_id: String,
    /// Of all log directories; those that cannot be used have failed already.
    pub log_dirs: Vec<Arc<LogDir>>,
    /// Where images of internal topics are kept; `None`: nowhere.
    pub images: Option<Arc<dyn ImageHome>>,
    /// A log directory of an earlier start is no longer configured.
    pub has_dropped_dir: bool,
    /// The memory that the broker and its page cache may use, or 0 if that is unknown.
    pub memory_bytes: u64,
}

impl Home {
    /// One directory for everything.
    pub fn single(path: &str, disk: Arc<dyn Disk>, identity: &Identity) -> Home {
        let dir = LogDir::new(Arc::from(path), identity.directory_id, Arc::clone(&disk));
        dir.set_has_metadata();
        Home {
            metadata: disk,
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

/// What the directories have to agree with.
pub fn wanted(config: &Config) -> Wanted {
    Wanted {
        node_id: BrokerId(config.node_id),
        cluster_id: config.cluster_id.clone(),
        may_be_new: true,
    }
}

/// The ids that a new directory gets.
pub fn new_ids(chance: &mut StdRng) -> NewIds {
    NewIds {
        cluster_id: DirectoryId(random_uuid(chance)).to_string(),
        directory_id: DirectoryId(random_uuid(chance)),
    }
}

/// What a broker among others needs to start.
pub struct Joining<'a> {
    pub company: Company,
    /// It has no metadata, and a quorum is there that will have it.
    pub joins: bool,
    pub others: &'a dyn Others,
}

/// The others, as a start waits for them.
pub trait Others {
    /// From now on the controller hears what they say.
    fn tell(&self, mailbox: &Arc<Mailbox>);
    /// Lets a little time pass; `what` there is to wait for. The error says why it is in vain.
    fn wait(&self, what: &str) -> Result<(), String>;
}

/// Opens the controller, registers and assembles. `port_of` says which port stands for an
/// advertised listener; without `joining` the broker is alone.
pub fn boot(
    config: &Arc<Config>,
    home: &Home,
    environment: Environment,
    chance: &mut StdRng,
    port_of: impl Fn(&Listener) -> u16,
    joining: Option<Joining<'_>>,
) -> Result<(Arc<Broker>, ControllerDriver), BootError> {
    let clock = &environment.clock;
    let (others, company) = match joining {
        Some(joining) => (Some(joining.others), Some((joining.company, joining.joins))),
        None => (None, None),
    };
    let mut arrival = Arrival::begin(config, home, clock.now(), chance, port_of, company)?;
    if let Some(others) = others {
        others.tell(arrival.mailbox());
    }
    while let Some(what) = arrival.turn(clock.now(), clock.wall_ms())? {
        if let Some(others) = others {
            others.wait(&what).map_err(BootError::Unwanted)?;
        }
    }
    Ok(arrival.assemble(config, home, environment, chance))
}

/// A broker on its way into its cluster: its controller takes part in the quorum, and it asks to
/// be registered, which gives its partitions a new leader epoch each.
pub struct Arrival {
    driver: ControllerDriver,
    /// `None`: a node that is only a controller.
    registration: Option<RegisterBroker>,
    is_alone: bool,
    is_asked: bool,
    /// Where the metadata log on this node's disk ended.
    found_to: Offset,
    /// The broker's last registration, once the metadata here is current.
    previous: Option<Option<Arc<BrokerImage>>>,
    answer: Arc<Mutex<Option<CommandReply>>>,
}

impl Arrival {
    /// `company`: the others, and whether a quorum is there that will take in this node, which has
    /// no metadata.
    pub fn begin(
        config: &Config,
        home: &Home,
        now: Instant,
        chance: &mut StdRng,
        port_of: impl Fn(&Listener) -> u16,
        company: Option<(Company, bool)>,
    ) -> Result<Arrival, BootError> {
        let node = BrokerId(config.node_id);
        let mut options = match &company {
            Some((company, _)) => {
                ControllerOptions::new(node, company.voters.clone(), chance.random())
            }
            None => ControllerOptions::single(node, chance.random()),
        };
        options.cluster_id = Some(Arc::from(home.cluster_id.as_str()));
        options.bootstrap_records = read_bootstrap(&*home.metadata)?;
        options.limits.min_insync_replicas = config.topic_defaults.min_insync_replicas as usize;
        options.limits.unclean_elections = config.topic_defaults.unclean_leader_election;
        options.joins = company.as_ref().is_some_and(|(_, joins)| *joins);
        let controller = Controller::open(Arc::clone(&home.metadata), options, now)?;
        let voters = controller.quorum().voters;
        if company.is_none() && voters.len() > 1 {
            let ids: Vec<_> = voters.iter().map(|voter| voter.id.to_string()).collect();
            return Err(BootError::InCompany(ids.join(", ")));
        }
        let image = controller.image();
        Ok(Arrival {
            found_to: controller.last_position(),
            previous: company.is_none().then(|| image.brokers.get(node).cloned()),
            registration: config
                .replication
                .is_broker
                .then(|| registration(config, home, chance, port_of)),
            is_alone: company.is_none(),
            driver: ControllerDriver::new(controller, company.map(|(company, _)| company), now),
            is_asked: false,
            answer: Arc::default(),
        })
    }

    pub fn mailbox(&self) -> &Arc<Mailbox> {
        self.driver.mailbox()
    }

    /// Lets the controller work. Says what it waits for; `None` once the broker is registered.
    /// Alone it is answered at once or not at all.
    pub fn turn(&mut self, now: Instant, now_ms: i64) -> Result<Option<String>, BootError> {
        if let Some(registration) = &self.registration
            && !std::mem::replace(&mut self.is_asked, true)
        {
            let answered = Arc::clone(&self.answer);
            let done = move |reply| *answered.lock() = Some(reply);
            let command = match self.previous {
                Some(_) => Command::RegisterBroker(registration.clone()),
                // It changes nothing, and is answered when this node knows what the leader knows.
                None => Command::elect_preferred(Vec::new()),
            };
            self.driver.mailbox().submit(command, Box::new(done));
        }
        self.driver.turn(now, now_ms)?;
        let image = self.driver.controller().image();
        let applied = image.applied;
        if self.registration.is_none() && !image.cluster_id.is_empty() {
            return Ok(None);
        }
        self.driver.mailbox().publisher.answer_before_start(applied);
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
                Ok(Some(refusal.to_string()))
            }
            Some(CommandReply::Refused(refusal)) => Err(BootError::Refused(refusal)),
            Some(_) => Err(BootError::Refused(Refusal::NotLeader { leader: None })),
        }
    }

    /// The core of the registered broker, which knows what its controller knows.
    pub fn assemble(
        self,
        config: &Arc<Config>,
        home: &Home,
        environment: Environment,
        chance: &mut StdRng,
    ) -> (Arc<Broker>, ControllerDriver) {
        let broker = Broker::new(Seams {
            last_run: self.last_run(home),
            config: Arc::clone(config),
            clock: environment.clock,
            metrics: environment.metrics,
            certificates: environment.certificates,
            services: environment.services,
            image: self.driver.controller().image(),
            controller: Arc::clone(self.driver.mailbox()) as _,
            log_dirs: LogDirs::new(home.log_dirs.clone()),
            images: home.images.clone(),
            memory_bytes: home.memory_bytes,
            seed: chance.random(),
        });
        let heartbeats = &self.driver.mailbox().heartbeats;
        heartbeats.watch_disks(&broker.replicas);
        (broker, self.driver)
    }

    fn last_run(&self, home: &Home) -> LastRun {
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
            // A broker epoch is the position of its registration.
            is_metadata_older: self.found_to.0 < previous.epoch.0,
        }
    }
}

fn registration(
    config: &Config,
    home: &Home,
    chance: &mut StdRng,
    port_of: impl Fn(&Listener) -> u16,
) -> RegisterBroker {
    RegisterBroker {
        broker_id: BrokerId(config.node_id),
        cluster_id: Some(Arc::from(home.cluster_id.as_str())),
        incarnation_id: random_uuid(chance),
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

/// What clients are told.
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

/// Random, and never with a leading '-', which looks like an option on a command line.
fn random_uuid(chance: &mut StdRng) -> Uuid {
    let mut bytes: [u8; 16] = chance.random();
    bytes[0] &= 0x7f;
    uuid::Builder::from_random_bytes(bytes).into_uuid()
}
