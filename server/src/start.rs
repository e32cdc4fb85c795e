//! Broker startup and shutdown. This is the only place that wires together the core, its threads,
//! its sockets and its directories.
//!
//! Startup binds the listening sockets first, so that a port conflict is detected early. In a
//! multi-node cluster it then discovers the other nodes (`start/cluster_peers.rs`). Next it locks
//! and checks the directories, opens the controller's log, registers the broker (which bumps the
//! leader epochs of its partitions), starts accepting connections and opens the logs in parallel.
//! Each partition is served as soon as its log is open; until then its requests get the retriable
//! NOT_LEADER_OR_FOLLOWER. Topic and configuration changes, as well as log maintenance, wait until
//! all logs are open. Startup progress can be observed from outside.
//!
//! Shutdown runs in the reverse order and ends by writing the clean-shutdown marker. Dropping a
//! [`Running`] without calling `stop` leaves the directories as a crash would.

mod cluster_peers;
mod descriptors;
mod directories;
mod ending;
mod tiers;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{Config, Listener, ListenerName};
use ottla_controller::ControllerError;
use ottla_metrics::Metrics;
use ottla_replica::clock::{Clock, RealClock};
use ottla_replica::readiness::{Phase, Readiness};
use ottla_replica::recovery::{Recovery, RecoveryError};
use ottla_replica::shutdown::StopError;
use ottla_security::tls::TlsError;
use ottla_storage::image::StateStoreHome;
use ottla_storage::layout::{self, DirectoryId, LayoutError, OpenError};
use rand::rngs::StdRng;
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::executor::{RunningTasks, STOP_MAX};
use crate::inter_broker::Connector;
use crate::net::handover::Handover;
use crate::net::{self, Admission, BindError, Bound, Certificates};
use crate::peers::PeerAuthenticator;
use crate::tasks::audit::AuditWriter;
use crate::tasks::{SERVER_TASKS, ServerContext, signing_keys};
use cluster_peers::QuorumDiscovery;
use descriptors::Descriptors;
use directories::Directories;
use ottla_broker::boot::{self, BootError, Environment};
use ottla_broker::broker::Broker;
use ottla_broker::cluster::controller_driver::ControllerQueue;
use ottla_broker::services::Services;
use ottla_broker::tasks::{TASKS, TaskContext};

/// The maximum number of memory mappings of sealed segments.
const MAPS_MAX: usize = 32_000;
/// Up to this many logs are opened and closed without helper threads, provided that they need no
/// recovery.
const SEQUENTIAL_LOGS_MAX: usize = 8;
/// How often to check whether more logs have been opened.
const PUBLISH_STEP: Duration = Duration::from_millis(2);
/// After publishing the opened logs, wait this many times as long as that took, which limits the
/// share of time spent on publishing.
const PUBLISH_PART: u32 = 20;
/// The number of threads that read file chunks into memory for sending, or that stand in for a
/// network thread during an append. It is large so that one stalled disk cannot occupy all of them.
const BLOCKING_THREADS_MAX: usize = 256;
/// With several log directories, a disk is considered stalled if a write to the page cache takes
/// longer than this.
const STALL_TIMEOUT: Duration = Duration::from_millis(500);
/// The time after which a shutdown forcibly closes the remaining connections.
const DRAIN_MAX: Duration = Duration::from_secs(3);

/// Where the broker stores its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Storage {
    /// In the directories of `log.dirs`.
    Disk,
    /// In memory only. All data is lost when the process exits.
    Memory,
}

/// The location of the state stores for internal topics, if there is one.
pub type Images = Option<Arc<dyn StateStoreHome>>;

/// The reason why a broker failed to start. Each message states the problem and where it occurred.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error("listener {listener}: {error}")]
    Tls {
        listener: ListenerName,
        error: TlsError,
    },
    #[error("listener {listener}: {why}")]
    Kerberos { listener: ListenerName, why: String },
    #[error("cannot write to ottla.audit.file {path}: {1}", path = .0.display())]
    AuditFile(PathBuf, io::Error),
    #[error(
        "sasl.oauthbearer.jwks.endpoint.url: could not read signing keys from {path}: {1}",
        path = .0.display()
    )]
    SigningKeys(PathBuf, io::Error),
    #[error("no listener is configured")]
    NoListener,
    #[error("no log directory is configured")]
    NoLogDir,
    #[error(
        "the metadata log directory {} is empty, but {} contains data of this broker: if the \
         metadata is there, list that directory first in log.dirs or set metadata.log.dir to \
         it",
        metadata.display(), other.display()
    )]
    MetadataElsewhere { metadata: PathBuf, other: PathBuf },
    #[error(
        "log directories {} and {} have the same id, {id}: one is a copy of the other",
        first.display(), second.display()
    )]
    SameDirectory {
        first: PathBuf,
        second: PathBuf,
        id: DirectoryId,
    },
    #[error("no log directory can be used; {}: {why}", path.display())]
    NoUsableLogDir { path: PathBuf, why: String },
    #[error(
        "topic '{0}' has records in the remote tier, so this broker needs \
         remote.log.storage.system.enable=true and ottla.archive.url; before you remove them, \
         delete the tiered topics or turn their tiering off"
    )]
    TierTurnedOff(Arc<str>),
    #[error(
        "topic '{0}' has records in the remote tier and cannot be compacted, but it would inherit \
         compaction from log.cleanup.policy; start without that key, and first set \
         cleanup.policy=delete on the topic"
    )]
    TierCompacted(Arc<str>),
    #[error(transparent)]
    LogDir(#[from] OpenError),
    #[error("the log directory cannot be used: {0}")]
    Layout(#[from] LayoutError),
    #[error(transparent)]
    Boot(#[from] BootError),
    #[error("the logs cannot be opened: {0}")]
    Recovery(#[from] RecoveryError),
    #[error("the broker's threads cannot be started: {0}")]
    Threads(#[from] io::Error),
}

/// The reason why a running broker terminated on its own.
#[derive(Debug, thiserror::Error)]
pub enum EndError {
    #[error(transparent)]
    Controller(Arc<ControllerError>),
    #[error("{0}")]
    LogDirs(String),
}

/// A running broker that serves clients.
pub struct Running {
    broker: Arc<Broker>,
    kafka: Vec<(ListenerName, SocketAddr)>,
    inter_broker_address: Option<SocketAddr>,
    shutdown: watch::Sender<bool>,
    /// Receives the fatal error if the broker cannot continue.
    failed: watch::Receiver<Option<String>>,
    accepting: Vec<JoinHandle<io::Result<()>>>,
    tasks: RunningTasks,
    runtime: Option<Runtime>,
    readiness: Arc<Readiness>,
    event_queue: Arc<ControllerQueue>,
    audit: Arc<AuditWriter>,
    /// The peer network, which must be dropped after the controller has stopped.
    _discovery: Option<QuorumDiscovery>,
    /// Declared last, so that the directories are unlocked only when nothing can write to them any
    /// more.
    _directories: Vec<layout::LogDir>,
}

/// A broker that has bound its ports and done nothing else yet. Components that report startup
/// progress, such as HTTP, start observing at this point.
pub struct Starting {
    pub config: Arc<Config>,
    pub readiness: Arc<Readiness>,
    pub metrics: Arc<Metrics>,
    bound: Vec<Bound>,
    pub certificates: Arc<Certificates>,
}

impl Starting {
    pub fn bind(config: Config) -> Result<Starting, StartError> {
        if config.listeners.is_empty() && config.replication.is_broker {
            return Err(StartError::NoListener);
        }
        let certificates = Certificates::load(&config)
            .map_err(|(listener, error)| StartError::Tls { listener, error })?;
        let kerberos = config.sasl.check_kerberos();
        kerberos.map_err(|(listener, why)| StartError::Kerberos { listener, why })?;
        descriptors::raise_limit();
        let bound = config.listeners.iter();
        let bound = bound.map(|listener| net::bind(listener, &config));
        Ok(Starting {
            bound: bound.collect::<Result<_, _>>()?,
            certificates: Arc::new(certificates),
            config: Arc::new(config),
            readiness: Arc::default(),
            metrics: Arc::new(Metrics::new()),
        })
    }

    /// Returns each listener's bound address, with port 0 replaced by the port that the OS
    /// assigned.
    pub fn kafka_addresses(&self) -> Vec<(ListenerName, SocketAddr)> {
        let bound = self.bound.iter();
        bound.map(|one| (one.name.clone(), one.address)).collect()
    }

    /// The address at which the services of this node connect to its broker, with [`access`]. A
    /// node that is only a controller has none.
    pub fn inter_broker_address(&self) -> Option<SocketAddr> {
        let listener = self.config.inter_broker_listener()?;
        let bound = self.bound.iter().find(|bound| bound.name == listener.name);
        let mut address = bound?.address;
        match address {
            _ if !address.ip().is_unspecified() => {}
            SocketAddr::V4(_) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
            SocketAddr::V6(_) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        }
        Some(address)
    }

    /// Starts the broker and returns when it is ready. `booted` is called with the broker before
    /// its logs are opened. `images` is the location of the state stores for internal topics;
    /// without it, every startup replays their logs.
    pub fn start(
        self,
        storage: Storage,
        images: Images,
        services: Services,
        booted: impl FnOnce(&Arc<Broker>),
    ) -> Result<Running, StartError> {
        let kafka = self.kafka_addresses();
        let inter_broker_address = self.inter_broker_address();
        let config = self.config;
        let readiness = self.readiness;
        let bound = self.bound;
        let mut rng = rand::make_rng::<StdRng>();
        let clock: Arc<dyn Clock> = Arc::new(RealClock);
        readiness.enter(Phase::LoadingMetadata);
        let (authenticator, handovers) = PeerAuthenticator::new(&config, &self.certificates);
        let (cluster_peers, directories) =
            open_directories(&authenticator, storage, images, &mut rng, &clock)?;
        let (broker, driver) = boot::boot(
            &config,
            &directories.home,
            Environment {
                clock,
                metrics: self.metrics,
                certificates: self.certificates,
                services,
            },
            &mut rng,
            |listener: &Listener| port_of(listener, &bound),
            cluster_peers.as_ref().map(QuorumDiscovery::joining),
        )?;
        tiers::check(&config, &broker.metadata.image())?;
        authenticator.on_broker_registered(&broker);
        let audit = AuditWriter::open(&broker);
        let audit = audit.map_err(|(path, error)| StartError::AuditFile(path, error))?;
        booted(&broker);
        let signing_keys = broker
            .logins
            .keys
            .values()
            .map(signing_keys::JwksRefresher::load);
        let signing_keys = signing_keys.collect::<Result<_, _>>();
        let signing_keys =
            signing_keys.map_err(|(path, error)| StartError::SigningKeys(path, error))?;
        let runtime = network_runtime(&broker)?;
        let event_queue = Arc::clone(driver.event_queue());
        event_queue.publisher.hold();
        let context = ServerContext {
            core: TaskContext {
                broker: Arc::clone(&broker),
                driver: Arc::new(driver.into()),
                cores: cores(),
            },
            network: runtime.handle().clone(),
            audit,
            signing_keys,
            failed: watch::Sender::new(None),
        };
        let mut tasks = RunningTasks::default();
        tasks.start(SERVER_TASKS, &context, true)?;
        tasks.start(TASKS, &context.core, true)?;
        let recovery = begin_recovery(&broker, &readiness)?;
        let shutdown = watch::Sender::new(false);
        let descriptors = Descriptors::of_process(&config, directories.budget.as_ref());

        // No client may be checked against a trust store that the metadata has replaced.
        broker.certificates.reload(&broker.replicas.live_config);
        let accepting = listen(&runtime, &broker, bound, handovers, &shutdown, descriptors);
        recover(&broker, recovery, &readiness);
        event_queue.publisher.release();
        tasks.start(TASKS, &context.core, false)?;
        tasks.start(SERVER_TASKS, &context, false)?;
        readiness.enter(Phase::Ready);
        Ok(Running {
            audit: context.audit,
            broker,
            kafka,
            inter_broker_address,
            shutdown,
            failed: context.failed.subscribe(),
            accepting,
            tasks,
            runtime: Some(runtime),
            readiness,
            event_queue,
            _discovery: cluster_peers,
            _directories: directories.locked,
        })
    }
}

impl Running {
    pub fn broker(&self) -> &Arc<Broker> {
        &self.broker
    }

    /// Returns each listener's bound address, with port 0 replaced by the port that the OS
    /// assigned.
    pub fn kafka_addresses(&self) -> &[(ListenerName, SocketAddr)] {
        &self.kafka
    }

    /// See [`Starting::inter_broker_address`].
    pub fn inter_broker_address(&self) -> Option<SocketAddr> {
        self.inter_broker_address
    }

    /// Resolves if the broker cannot continue, because its metadata could not be written or no log
    /// directory is left.
    pub fn failure(&self) -> impl Future<Output = Arc<EndError>> + Send + 'static {
        let mut failed = self.failed.clone();
        let event_queue = Arc::clone(&self.event_queue);
        async move {
            let why = failed
                .wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|why| why.clone());
            Arc::new(match event_queue.failure.get() {
                Some(error) => EndError::Controller(Arc::clone(error)),
                None => {
                    EndError::LogDirs(why.unwrap_or_else(|| "the broker has stopped".to_owned()))
                }
            })
        }
    }

    /// Closes the connections after their in-flight requests, closes the logs and writes the
    /// clean-shutdown marker.
    pub fn stop(mut self) -> Result<(), StopError> {
        self.readiness.enter(Phase::Stopping);
        self.audit.drain();
        if self.broker.config.is_clustered() {
            cluster_peers::leave(&self.broker, &self.event_queue);
        }
        self.end_connections();
        self.stop_tasks();
        let broker = Arc::clone(&self.broker);
        let close_stores = move || {
            broker.coordinators.groups.close_state_store();
            broker.states.close();
        };
        ending::close(&self.broker.replicas, close_stores, STOP_MAX)
    }

    fn stop_tasks(&mut self) {
        self.broker.states.stop();
        self.tasks.stop(self.broker.clock.now() + STOP_MAX);
    }

    fn end_connections(&mut self) {
        let _ = self.shutdown.send(true);
        let Some(runtime) = self.runtime.take() else {
            return;
        };
        let accepting = std::mem::take(&mut self.accepting);
        runtime.block_on(async {
            let all = async {
                for task in accepting {
                    if let Ok(Err(error)) = task.await {
                        tracing::error!(%error, "a listener ended with an error");
                    }
                }
            };
            if tokio::time::timeout(DRAIN_MAX, all).await.is_err() {
                tracing::warn!("timed out draining connections; closing them forcibly");
            }
        });
        runtime.shutdown_timeout(DRAIN_MAX);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_timeout(Duration::from_secs(1));
        }
        self.stop_tasks();
    }
}

/// The TLS configuration and the login for a connection to the inter-broker listener.
pub fn access(broker: &Broker) -> ottla_client::blocking::Access {
    Connector::of(broker).access()
}

/// Opens the directories. In a multi-node cluster, also discovers the quorum and checks that the
/// directories belong to that cluster.
fn open_directories(
    authenticator: &Arc<PeerAuthenticator>,
    storage: Storage,
    images: Images,
    rng: &mut StdRng,
    clock: &Arc<dyn Clock>,
) -> Result<(Option<QuorumDiscovery>, Directories), StartError> {
    let mut cluster_peers = QuorumDiscovery::connect(authenticator, storage, rng, clock)?;
    let cluster_id = cluster_peers.as_ref().and_then(QuorumDiscovery::cluster_id);
    let directories = Directories::open(&authenticator.config, storage, images, cluster_id, rng)?;
    if let Some(cluster_peers) = &mut cluster_peers {
        cluster_peers.agree(&directories.home)?;
    }
    Ok((cluster_peers, directories))
}

fn listen(
    runtime: &Runtime,
    broker: &Arc<Broker>,
    bound: Vec<Bound>,
    handovers: mpsc::Receiver<Handover>,
    shutdown: &watch::Sender<bool>,
    descriptors: Descriptors,
) -> Vec<JoinHandle<io::Result<()>>> {
    let limited = Arc::clone(broker);
    let descriptors = Arc::new(descriptors);
    let shared = Arc::clone(&descriptors);
    let admission = Admission::new(
        move || limits(&limited.live_config(), shared.connections_max()),
        move |connections| descriptors.adjust_for_connections(connections),
    );
    let accept = |bound| {
        let broker = Arc::clone(broker);
        let admission = Arc::clone(&admission);
        runtime.spawn(net::accept(broker, bound, admission, shutdown.subscribe()))
    };
    let bound = bound.into_iter().chain(bind_admin_listeners(broker));
    let mut accepting: Vec<_> = bound.map(accept).collect();
    if let Some(listener) = broker.config.controller_listeners.first() {
        let name = listener.name.clone();
        let accept = net::accept_handovers(
            Arc::clone(broker),
            name,
            handovers,
            admission,
            shutdown.subscribe(),
        );
        accepting.push(runtime.spawn(accept));
    }
    accepting
}

/// Binds the controller listeners after the first. The node runs without one that cannot be opened.
fn bind_admin_listeners(broker: &Broker) -> Vec<Bound> {
    let config = &broker.config;
    if !config.replication.is_controller || !config.is_clustered() {
        return Vec::new();
    }
    let bind = |listener: &Listener| {
        if !config
            .replication
            .admin_addresses
            .contains_key(&listener.name)
        {
            return Err("it has no authentication".to_owned());
        }
        if listener.protocol.has_tls() && broker.certificates.server(&listener.name).is_none() {
            return Err("its key store or trust store cannot be loaded".to_owned());
        }
        net::bind(listener, config).map_err(|error| error.to_string())
    };
    let mut bound = Vec::new();
    for listener in config.controller_listeners.iter().skip(1) {
        match bind(listener) {
            Ok(one) => bound.push(one),
            Err(why) => {
                tracing::warn!(%listener, "a controller listener stays closed: {why}");
                broker
                    .closed_listeners
                    .lock()
                    .push(format!("{}: {why}", listener.name));
            }
        }
    }
    bound
}

/// Returns the port to advertise. Port 0 is replaced by the bound port.
fn port_of(listener: &Listener, bound: &[Bound]) -> u16 {
    if listener.port != 0 {
        return listener.port;
    }
    bound
        .iter()
        .find(|bound| bound.name == listener.name)
        .map_or(0, |bound| bound.address.port())
}

/// Opens all logs, using the configured number of threads if there is enough work. Each partition
/// is served as soon as its log is open.
fn recover(broker: &Arc<Broker>, recovery: Recovery, readiness: &Readiness) {
    let began = broker.clock.now();
    let partitions = recovery.partitions();
    let threads = broker.config.num_recovery_threads_per_data_dir;
    let threads = threads.saturating_mul(broker.replicas.log_dirs.online().count());
    if partitions <= 1 || (recovery.is_clean() && partitions <= SEQUENTIAL_LOGS_MAX) {
        while recovery.open_next() {}
    } else {
        open_in_parallel(&recovery, threads.clamp(1, partitions), &*broker.clock)
    }
    recovery.finish();
    let took = broker.clock.now().saturating_duration_since(began);
    tracing::info!(
        partitions,
        checked_bytes = readiness.progress().scanned_bytes,
        took_ms = took.as_millis() as u64,
        "opened the logs"
    );
}

/// Opens the logs on helper threads, while this thread publishes the logs that they have opened.
fn open_in_parallel(recovery: &Recovery, threads: usize, clock: &dyn Clock) {
    std::thread::scope(|scope| {
        let open = || while recovery.open_next() {};
        let opening: Vec<_> = (0..threads).map(|_| scope.spawn(open)).collect();
        let mut next = clock.now();
        while !opening.iter().all(|thread| thread.is_finished()) {
            let now = clock.now();
            if now >= next && recovery.publish() {
                next = now + clock.now().saturating_duration_since(now) * PUBLISH_PART;
            }
            std::thread::sleep(PUBLISH_STEP);
        }
    });
}

/// Runs `work` on this thread and on `helpers` additional threads, and waits for all of them.
fn in_parallel(helpers: usize, work: impl Fn() + Sync) {
    std::thread::scope(|scope| {
        for _ in 0..helpers {
            scope.spawn(&work);
        }
        work();
    });
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn begin_recovery(
    broker: &Arc<Broker>,
    readiness: &Arc<Readiness>,
) -> Result<Recovery, StartError> {
    readiness.enter(Phase::RecoveringLogs);
    let image = broker.metadata.image();
    let recovery = Recovery::begin(
        &broker.replicas,
        broker.partition_listener(),
        &image,
        Arc::clone(readiness),
    )?;
    broker.replicas.check_disks();
    Ok(recovery)
}

/// Returns the number of network threads that the configuration asks for, by default one per core.
fn network_threads(config: &Config) -> usize {
    match config.worker_threads {
        0 => cores(),
        configured => configured,
    }
}

/// Builds the network threads and their on-demand pool for disk waits. With several log
/// directories there is one extra network thread, so that at least one is never blocked on a
/// stalled disk.
fn network_runtime(broker: &Broker) -> io::Result<Runtime> {
    let has_several_dirs = broker.replicas.log_dirs.are_several();
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(network_threads(&broker.config) + usize::from(has_several_dirs))
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .on_thread_start(|| {
            ottla_replica::blocking::install(|work| tokio::task::block_in_place(work))
        })
        .thread_name("net")
        .enable_all()
        .build()
}

fn limits(config: &Config, left: u32) -> net::Limits {
    net::Limits {
        connections_max: config.max_connections.in_all.min(left),
        connections_per_ip_max: config.max_connections.per_ip,
        per_ip_overrides: config.max_connections.per_ip_overrides.clone(),
        rate_max: config.max_connections.creation_rate,
    }
}
