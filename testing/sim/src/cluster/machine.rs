//! One machine of the cluster: its disks, its clock, and its broker process if one is running.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ottla_broker::boot::{self, BrokerRegistration, NodeDirectories};
use ottla_broker::broker::Broker;
use ottla_broker::cluster::controller_driver::{ClusterPeers, ControllerEvent, ControllerQueue};
use ottla_broker::cluster::controller_handle::ControllerHandle as _;
use ottla_broker::cluster::peers::formation::{Formation, Founding};
use ottla_broker::cluster::peers::{Greeting, MembershipState, NOT_REGISTERED, SessionTimeout};
use ottla_broker::services::Services;
use ottla_config::Config;
use ottla_controller::{Command, Controller};
use ottla_metrics::Metrics;
use ottla_protocol::types::BrokerId;
use ottla_replica::clock::Clock as _;
use ottla_replica::log_dirs::LogDir;
use ottla_storage::disk::memory::{Crash, MemoryDisk};
use ottla_storage::image::MemoryStore;
use ottla_storage::layout;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use uuid::Uuid;

use super::Defect;
use super::copies::host::{CopyHost, RunningCopies};
use super::fetcher::SimFetcher;
use super::network::{Network, Socket};
use super::txn_sender::SimTxnSender;
use crate::clock::SimClock;
use crate::node::Node;

/// How often a defect proposes a wrong ISR.
const ISR_ROUND: Duration = Duration::from_millis(500);
/// How long a controlled shutdown waits for leadership to move.
const LEAVE_MAX: Duration = Duration::from_secs(3);
/// A narrow link delivers for a short time in each interval, as if a response took that long.
const BURST_INTERVAL_MS: u128 = 3_500;
const BURST_MS: u128 = 100;
/// The bound on the number of flusher jobs per step.
const JOBS_MAX: usize = 8;

pub(super) enum Process {
    Down,
    /// The process has no metadata, and waits for other nodes to bootstrap a cluster or to join
    /// theirs.
    Empty,
    Joining(Box<BrokerRegistration>, NodeDirectories),
    Up(Box<Up>),
}

/// A broker that is serving requests.
pub(super) struct Up {
    /// It is the first field, because a server stops its copies before its broker.
    pub(super) copies: Option<RunningCopies>,
    pub(super) node: Node,
    pub(super) fetchers: BTreeMap<BrokerId, SimFetcher>,
    pub(super) txn_sender: SimTxnSender,
    pub(super) event_queue: Arc<ControllerQueue>,
    next_isr_round: Instant,
    leaving: Option<Leaving>,
}

struct Leaving {
    is_fenced: Arc<AtomicBool>,
    until: Instant,
    has_told: bool,
}

pub(super) struct Machine {
    pub(super) id: BrokerId,
    pub(super) clock: Arc<SimClock>,
    /// The disk that holds the metadata log.
    pub(super) disk: MemoryDisk,
    pub(super) second_disk: Option<MemoryDisk>,
    /// The state store of the groups. Without one, a coordinator replays its whole log.
    pub(super) state_store: Option<MemoryStore>,
    /// The segment size from which zeros are written ahead of the log end.
    pub(super) zeros_from_bytes: u32,
    /// Copies of the disks from some earlier time.
    pub(super) snapshot: Option<Vec<MemoryDisk>>,
    pub(super) full_until: Option<Duration>,
    /// The disks are stalled until this time: the broker only sends and receives heartbeats.
    pub(super) hung_until: Duration,
    /// No process starts before this time, nor while `kept_down` has a strong reference.
    pub(super) off_until: Duration,
    pub(super) kept_down: Weak<()>,
    /// Whether this machine simulates a node of feature level 0.
    pub(super) is_old: bool,
    pub(super) process: Process,
    /// The number of processes started on this machine, which identifies the current one.
    pub(super) number: u64,
    started_at: Duration,
    /// The other nodes have no connection to the current process before this time.
    pub(super) connected_at: Duration,
    /// Whether the quorum has grown beyond the voters in this node's configuration.
    pub(super) is_outgrown: bool,
    pub(super) frozen_until: Duration,
    /// The disk completes no sync until this time.
    pub(super) slow_until: Duration,
    /// Replication from this broker comes in rare bursts until this time.
    pub(super) narrow_until: Duration,
    /// The other brokers cannot connect to this one until this time, although it reaches them.
    pub(super) stale_until: Duration,
    /// Whether a disk was ever full or made to fail, or the node was to be decommissioned.
    pub(super) has_cause_to_exit: bool,
    /// The error that ended the last process, if any.
    pub(super) ended_by: String,
    /// The rows of the task table whose duties the world runs itself.
    pub(super) taken_over: &'static [&'static str],
    pub(super) services: Services,
    /// If it is present, each process runs the services that copy a log, instead of `services`.
    pub(super) copy_host: Option<CopyHost>,
    /// The configuration of the next process.
    pub(super) config: Arc<Config>,
    cluster_id: Option<String>,
    /// Shared by all successive processes of this machine.
    pub(super) metrics: Arc<Metrics>,
}

impl Machine {
    pub(super) fn new(id: BrokerId, config: Config, clock: &SimClock, seed: u64) -> Machine {
        Machine {
            id,
            clock: Arc::new(clock.beside()),
            disk: MemoryDisk::with_seed(seed),
            second_disk: None,
            state_store: None,
            zeros_from_bytes: 1_000,
            snapshot: None,
            full_until: None,
            hung_until: Duration::ZERO,
            off_until: Duration::ZERO,
            kept_down: Weak::new(),
            is_old: false,
            process: Process::Down,
            number: 0,
            started_at: Duration::ZERO,
            connected_at: Duration::ZERO,
            is_outgrown: false,
            frozen_until: Duration::ZERO,
            slow_until: Duration::ZERO,
            narrow_until: Duration::ZERO,
            stale_until: Duration::ZERO,
            has_cause_to_exit: false,
            ended_by: String::new(),
            taken_over: &[],
            services: Services::default(),
            copy_host: None,
            config: Arc::new(config),
            cluster_id: None,
            metrics: Arc::default(),
        }
    }

    pub(super) fn disks(&self) -> impl Iterator<Item = &MemoryDisk> {
        [&self.disk].into_iter().chain(&self.second_disk)
    }

    /// Whether the broker cannot serve because its process is paused or its disks are stalled.
    pub(super) fn is_frozen(&self) -> bool {
        self.is_paused() || self.hung_until > self.clock.elapsed()
    }

    pub(super) fn is_paused(&self) -> bool {
        self.frozen_until > self.clock.elapsed()
    }

    pub(super) fn has_stale_name(&self) -> bool {
        self.stale_until > self.clock.elapsed()
    }

    /// Whether a narrow link holds up the followers' requests and responses at the moment.
    pub(super) fn is_link_busy(&self) -> bool {
        let left = self.narrow_until.saturating_sub(self.clock.elapsed());
        left.as_millis() % BURST_INTERVAL_MS > BURST_MS
    }

    pub(super) fn may_start(&self) -> bool {
        self.kept_down.strong_count() == 0 && self.off_until <= self.clock.elapsed()
    }

    /// Simulates the threads that probe the log directories. Returns false while the broker is
    /// frozen.
    pub(super) fn probe_disks(&self) -> bool {
        let is_frozen = self.is_frozen();
        let broker = self.broker().filter(|_| !self.is_paused());
        for dir in broker.iter().flat_map(|one| one.replicas.log_dirs.iter()) {
            match is_frozen {
                true => dir.watchdog.probe_begins(self.clock.now()),
                false => dir.watchdog.probe_ended(),
            }
        }
        !is_frozen
    }

    pub(super) fn is_down(&self) -> bool {
        matches!(self.process, Process::Down)
    }

    pub(super) fn up(&self) -> Option<&Up> {
        match &self.process {
            Process::Up(up) => Some(up),
            _ => None,
        }
    }

    pub(super) fn up_mut(&mut self) -> Option<&mut Up> {
        match &mut self.process {
            Process::Up(up) => Some(up),
            _ => None,
        }
    }

    pub(super) fn node_mut(&mut self) -> Option<&mut Node> {
        self.up_mut().map(|up| &mut up.node)
    }

    pub(super) fn broker(&self) -> Option<&Arc<Broker>> {
        self.up().map(|up| &up.node.broker)
    }

    pub(super) fn event_queue(&self) -> Option<&Arc<ControllerQueue>> {
        match &self.process {
            Process::Joining(registering, _) => Some(registering.event_queue()),
            Process::Up(up) => Some(&up.event_queue),
            Process::Down | Process::Empty => None,
        }
    }

    /// Whether the configuration names no quorum, so that the node is its own controller.
    fn is_alone(&self) -> bool {
        !self.config.is_clustered()
    }

    /// Whether this node rejects the sender of `greeting` because of its cluster id.
    pub(super) fn rejects(&self, greeting: &Greeting) -> bool {
        let own = self.cluster_id.as_deref();
        greeting.check_cluster(self.id, own).is_err()
    }

    /// Whether the process runs a cluster of its own beside the real one.
    pub(super) fn is_second_cluster(&self) -> bool {
        let quorum = self.event_queue().filter(|_| self.is_outgrown);
        quorum.is_some_and(|it| matches!(&it.quorum().voters[..], [only] if only.id == self.id))
    }

    fn incarnation(&self) -> Uuid {
        Uuid::from_u128(self.number.into())
    }

    /// Returns this node's heartbeat message for node `to`, or `None` if no process is running.
    pub(super) fn greeting(&self, to: BrokerId) -> Option<Greeting> {
        if self.is_down() {
            return None;
        }
        let membership = self
            .event_queue()
            .map(|event_queue| event_queue.membership());
        Some(Greeting {
            node: self.id,
            incarnation: self.incarnation(),
            cluster_id: self.cluster_id.clone(),
            membership: membership.unwrap_or(MembershipState::Empty),
            votes: true,
            quorum: self
                .event_queue()
                .map(|event_queue| event_queue.quorum())
                .filter(|quorum| quorum.leader == Some(self.id)),
            answers_at: None,
            settings: Some(boot::quorum_settings(&self.config, None)),
            voter_addresses: (self.event_queue().map(|it| it.voter_addresses()))
                .unwrap_or_default(),
            broker_epoch: Some(
                self.event_queue()
                    .map_or(NOT_REGISTERED, |it| it.broker_epoch()),
            ),
            log_end: self.event_queue().map(|event_queue| event_queue.log_end()),
            version: ottla_controller::version::Version::current(),
            heartbeat: self
                .event_queue()
                .map(|event_queue| event_queue.heartbeats.heartbeat(Some(to), self.clock.now())),
        })
    }

    /// Starts a process from the current disk contents.
    pub(super) fn start(&mut self, network: &Arc<Network>, rng: &mut StdRng) -> Result<(), String> {
        self.number += 1;
        if self.is_alone() || Controller::has_metadata(&self.disk).map_err(|e| e.to_string())? {
            return self.join_cluster(None, network, rng);
        }
        self.cluster_id = match layout::owner(&self.disk) {
            Ok(layout::Owner::Ours(identity)) => Some(identity.cluster_id),
            _ => self.config.cluster_id.clone(),
        };
        self.started_at = self.clock.elapsed();
        self.process = Process::Empty;
        Ok(())
    }

    /// Lets a process without metadata decide whether to bootstrap a cluster, join one or keep
    /// waiting.
    pub(super) fn begin(
        &mut self,
        greetings: &BTreeMap<BrokerId, Greeting>,
        network: &Arc<Network>,
        rng: &mut StdRng,
        defect: Option<Defect>,
    ) -> Result<(), String> {
        let mut founding = Founding::of(&self.config, None);
        // Listening would only delay the first start of a simulation.
        founding.listens &= self.is_outgrown && defect != Some(Defect::FoundersDoNotListen);
        let voters = founding.voters.clone().unwrap_or_default();
        let mut greetings = greetings.clone();
        greetings.retain(|_, greeting| !self.rejects(greeting));
        let listened = self.clock.elapsed() - self.started_at;
        let Some(mut beginning) = founding.decide(&voters, &greetings, listened) else {
            return Ok(());
        };
        if let (Some(Defect::EmptyDisksVote), Formation::Join(cluster_id)) = (defect, &beginning) {
            beginning = Formation::Found(Some(cluster_id.clone()));
        }
        self.join_cluster(Some(beginning), network, rng)
    }

    fn join_cluster(
        &mut self,
        beginning: Option<Formation>,
        network: &Arc<Network>,
        rng: &mut StdRng,
    ) -> Result<(), String> {
        let mut wanted = boot::wanted(&self.config);
        let joins = matches!(beginning, Some(Formation::Join(_)));
        let founds = matches!(beginning, Some(Formation::Found(_)));
        wanted.cluster_id = match beginning {
            Some(Formation::Join(cluster_id)) => Some(cluster_id),
            Some(Formation::Found(cluster_id)) => cluster_id.or(wanted.cluster_id),
            None => None,
        };
        let new = boot::new_ids(rng);
        let (identity, _) =
            layout::prepare(&self.disk, &wanted, &new).map_err(|error| error.to_string())?;
        self.cluster_id = Some(identity.cluster_id.clone());
        let mut dirs = NodeDirectories::single("simulated", Arc::new(self.disk.clone()), &identity);
        dirs.images = self.state_store.clone().map(|store| Arc::new(store) as _);
        if let Some(disk) = &self.second_disk {
            wanted.cluster_id = Some(identity.cluster_id.clone());
            let prepared = layout::prepare(disk, &wanted, &boot::new_ids(rng));
            let id = prepared.map_err(|error| error.to_string())?.0.directory_id;
            let dir = LogDir::new("second".into(), id, Arc::new(disk.clone()));
            dirs.log_dirs.push(Arc::new(dir));
        }
        let peers = Arc::new(Socket {
            node: self.id,
            network: Arc::clone(network),
        });
        let session = SessionTimeout::of(&self.config);
        let first_voters = Founding::of(&self.config, None).voters.filter(|_| founds);
        let cluster_peers = ClusterPeers {
            peers,
            voters: first_voters
                .unwrap_or_else(|| boot::quorum_settings(&self.config, None).listed_voters),
            session,
            incarnation: self.incarnation(),
            joins,
        };
        let cluster_peers = (!self.is_alone()).then_some(cluster_peers);
        let now = self.clock.now();
        let config = &self.config;
        let registering = BrokerRegistration::begin(
            config,
            &dirs,
            now,
            rng,
            |listener| listener.port,
            cluster_peers,
        )
        .map_err(|error| error.to_string())?;
        self.process = Process::Joining(Box::new(registering), dirs);
        Ok(())
    }

    /// Runs one step of the process. An error means that the process has ended.
    pub(super) fn step(&mut self, rng: &mut StdRng, defect: Option<Defect>) -> Result<(), String> {
        let now = self.clock.now();
        let now_ms = self.clock.wall_ms();
        let is_second_cluster = self.is_second_cluster();
        match std::mem::replace(&mut self.process, Process::Down) {
            Process::Joining(mut registering, dirs) => {
                let waits = registering
                    .run_once(now, now_ms)
                    .map_err(|e| e.to_string())?;
                self.process = match waits {
                    None if !is_second_cluster => {
                        Process::Up(Box::new(self.serve(*registering, &dirs, rng)?))
                    }
                    // Only the controller of a second cluster runs, because the clients and the
                    // checks know one cluster.
                    _ => Process::Joining(registering, dirs),
                };
            }
            Process::Up(mut up) => {
                let is_slow = self.slow_until > self.clock.elapsed();
                let is_running = up.step(is_slow, rng, defect)?;
                self.process = Process::Up(up);
                if !is_running {
                    self.stop();
                }
            }
            other => self.process = other,
        }
        Ok(())
    }

    /// Shuts the broker down cleanly. The process ends even if a disk error prevents that.
    pub(super) fn stop(&mut self) {
        if let Process::Up(up) = std::mem::replace(&mut self.process, Process::Down) {
            up.node.stop();
        }
        self.crash(Crash::Process);
    }

    /// Ends the process without a shutdown.
    pub(super) fn crash(&mut self, crash: Crash) {
        self.process = Process::Down;
        self.disks().for_each(|disk| disk.crash(crash));
    }

    fn serve(
        &self,
        registering: BrokerRegistration,
        dirs: &NodeDirectories,
        rng: &mut StdRng,
    ) -> Result<Up, String> {
        let clock = Arc::clone(&self.clock) as _;
        let event_queue = Arc::clone(registering.event_queue());
        let host = self.copy_host.as_ref();
        let mut copies = host.map(|host| host.prepare(&self.config, &self.clock, rng.random()));
        let _entered = copies.as_ref().map(|it| it.process.enter());
        let seams = boot::Environment {
            clock,
            metrics: Arc::clone(&self.metrics),
            certificates: Arc::default(),
            services: match &copies {
                Some(copies) => copies.services(),
                None => self.services.clone(),
            },
        };
        let (broker, driver) = registering.assemble(&self.config, dirs, seams, rng);
        let mut node = Node::open(broker, driver, self.zeros_from_bytes, self.taken_over)?;
        if let Some(copies) = &mut copies {
            // The queries of a table wait for the tier.
            node.run_on_threads("state-search");
            node.run_on_threads("state-pass");
            copies.start(&node.broker);
        }
        Ok(Up {
            copies,
            node,
            fetchers: BTreeMap::new(),
            txn_sender: SimTxnSender::default(),
            event_queue,
            next_isr_round: self.clock.now(),
            leaving: None,
        })
    }

    /// Returns the random number generator from which a process generates its IDs.
    pub(super) fn process_rng(&self, rng: &mut StdRng, defect: Option<Defect>) -> StdRng {
        match defect {
            Some(Defect::RestartsGoUnnoticed) => {
                StdRng::seed_from_u64(self.id.0.unsigned_abs().into())
            }
            _ => StdRng::from_rng(rng),
        }
    }
}

impl Up {
    /// Runs one step of the broker. Returns false when its controlled shutdown has completed.
    fn step(
        &mut self,
        is_slow: bool,
        rng: &mut StdRng,
        defect: Option<Defect>,
    ) -> Result<bool, String> {
        let _entered = self.copies.as_ref().map(|it| it.process.enter());
        if defect == Some(Defect::BrokerIdsAreTrusted) {
            super::defects::trust_all(&self.node.broker);
        }
        if let Some(defect) = defect {
            self.event_queue
                .edit_commands(|command| defect.corrupt_report(&self.node.broker, command));
        }
        self.node.run_controller()?;
        let jobs = if is_slow {
            0
        } else {
            rng.random_range(0..JOBS_MAX)
        };
        for _ in 0..jobs {
            self.node.run_flusher(rng);
        }
        self.node.run_cold_read();
        self.node.tick();
        let broker = &self.node.broker;
        let now = broker.clock.now();
        let is_round = now >= self.next_isr_round;
        if is_round {
            self.next_isr_round = now + ISR_ROUND;
        }
        if let Some(defect) = defect {
            defect.apply_to_broker(broker, is_round, now);
        }
        Ok(!self.has_left(now))
    }

    /// As `server/src/start/cluster_peers.rs` does it: others lead before this broker ends.
    pub(super) fn leave(&mut self) {
        let broker = &self.node.broker;
        let image = broker.metadata.image();
        let Some(own) = image.brokers.get(broker.node_id) else {
            return;
        };
        if self.leaving.is_some() || own.fenced {
            return;
        }
        self.event_queue.set_stopping();
        let is_fenced = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&is_fenced);
        let fence = Command::FenceBroker {
            broker_id: own.id,
            broker_epoch: own.epoch,
        };
        let done = move |_| told.store(true, Ordering::Relaxed);
        self.event_queue.submit(fence, Box::new(done));
        self.leaving = Some(Leaving {
            is_fenced,
            until: broker.clock.now() + LEAVE_MAX,
            has_told: false,
        });
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    fn has_left(&mut self, now: Instant) -> bool {
        let Some(leaving) = &mut self.leaving else {
            return false;
        };
        if now >= leaving.until {
            return true;
        }
        if !leaving.is_fenced.load(Ordering::Relaxed) {
            return false;
        }
        if !std::mem::replace(&mut leaving.has_told, true) {
            self.event_queue.notify(ControllerEvent::Leaves);
            return false;
        }
        self.event_queue.quorum().leader != Some(self.node.broker.node_id)
    }
}
