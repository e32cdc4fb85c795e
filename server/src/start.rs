//! From a configuration to a running broker, and back: the one place where the core, its threads,
//! its sockets and its directory are put together.
//!
//! Order: listening sockets are bound (a taken port is known first), in company the other nodes are
//! found (`company.rs`), the directory is locked and checked, the controller opens its log, the
//! broker registers (which bumps the leader epochs of its partitions), connections are accepted,
//! and logs are opened in parallel: each partition is served when its log is open, and until then
//! its requests get NOT_LEADER_OR_FOLLOWER, which clients repeat. Changes of topics and
//! configurations wait until all are open, and so does everything that looks after logs. A start
//! can be watched from outside. Stopping goes the other way round and ends with the clean-shutdown
//! marker. Dropping a [`Running`] without `stop` leaves the directory as a crash would.

mod company;
mod descriptors;
mod directories;
mod ending;
mod memory;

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
use ottla_storage::image::ImageHome;
use ottla_storage::layout::{self, DirectoryId, LayoutError, OpenError};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::executor::{RunningTasks, STOP_MAX};
use crate::inter_broker::Connector;
use crate::net::{self, Admission, BindError, Bound, Certificates};
use crate::peers::Entry;
use crate::tasks::audit::AuditWriter;
use crate::tasks::{SERVER_TASKS, ServerContext, signing_keys};
use company::Neighbours;
use descriptors::Descriptors;
use directories::Directories;
use ottla_broker::boot::{self, BootError, Environment};
use ottla_broker::broker::Broker;
use ottla_broker::controller_driver::Mailbox;
use ottla_broker::services::Services;
use ottla_broker::tasks::{TASKS, TaskContext};

/// Maps of sealed segments.
const MAPS_MAX: usize = 32_000;
/// So few logs are opened and closed without help, if there is nothing to check.
const ALONE_MAX: usize = 8;
/// How often it is looked whether more logs are open.
const PUBLISH_STEP: Duration = Duration::from_millis(2);
/// To serve what is open takes one part in so many of the time.
const PUBLISH_PART: u32 = 20;
/// With several log directories: threads that bring parts of files into memory which are on their
/// way to sockets, so that a disk that hangs does not keep all of them.
const COLD_PARTS_MAX: usize = 256;
/// With several log directories: a disk that keeps a write to memory for longer hangs.
const HANG_PATIENCE: Duration = Duration::from_millis(500);
/// After a shutdown began, connections that do not end by themselves are cut off.
const DRAIN_MAX: Duration = Duration::from_secs(3);

/// Where the data is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Storage {
    /// In `log.dirs`.
    Disk,
    /// Nowhere: everything is gone when the process ends.
    Memory,
}

/// Where the images of internal topics are kept, if anywhere.
pub type Images = Option<Arc<dyn ImageHome>>;

/// Why a broker did not start. Each text says what is wrong and where.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error("listener {listener}: {error}")]
    Tls {
        listener: ListenerName,
        error: TlsError,
    },
    #[error("ottla.audit.file {path} cannot be written: {1}", path = .0.display())]
    AuditFile(PathBuf, io::Error),
    #[error("sasl.oauthbearer.jwks.endpoint.url: no keys from {path}: {1}", path = .0.display())]
    SigningKeys(PathBuf, io::Error),
    #[error("no listener is configured")]
    NoListener,
    #[error("no log directory is configured")]
    NoLogDir,
    #[error(
        "the directory of the metadata log, {}, is empty, but {} has data of this broker: if the \
         metadata is there, list it first in log.dirs or name it in metadata.log.dir",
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
    #[error(transparent)]
    LogDir(#[from] OpenError),
    #[error("the log directory cannot be used: {0}")]
    Layout(#[from] LayoutError),
    #[error(transparent)]
    Boot(#[from] BootError),
    #[error("the logs cannot be opened: {0}")]
    Recovery(#[from] RecoveryError),
    #[error("the broker's threads cannot be started: {0}")]
    Threads(#[source] io::Error),
}

/// Why a running broker ended by itself.
#[derive(Debug, thiserror::Error)]
pub enum EndError {
    #[error(transparent)]
    Controller(Arc<ControllerError>),
    #[error("{0}")]
    LogDirs(String),
}

/// A broker that serves clients.
pub struct Running {
    broker: Arc<Broker>,
    kafka: Vec<(ListenerName, SocketAddr)>,
    inter_broker_address: Option<SocketAddr>,
    shutdown: watch::Sender<bool>,
    /// Why the broker cannot go on.
    failed: watch::Receiver<Option<String>>,
    accepting: Vec<JoinHandle<io::Result<()>>>,
    tasks: RunningTasks,
    runtime: Option<Runtime>,
    readiness: Arc<Readiness>,
    mailbox: Arc<Mailbox>,
    audit: Arc<AuditWriter>,
    /// The way to other nodes ends after the controller.
    _company: Option<Neighbours>,
    /// Declared last: the directories are unlocked when nothing can write to them any more.
    _directories: Vec<layout::LogDir>,
}

/// A broker that has its ports and has touched nothing else. Whoever wants to tell of its start,
/// as HTTP does, begins to watch now.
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

    /// The address each listener is bound to, with the port that the system chose for 0.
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

    /// Returns when the broker is ready; `booted` gets it before its logs are opened. `images` is
    /// where the images of internal topics are kept; without one every start replays their logs.
    pub fn start(
        self,
        storage: Storage,
        images: Images,
        services: Services,
        booted: impl FnOnce(&Arc<Broker>),
    ) -> Result<Running, StartError> {
        let kafka = self.kafka_addresses();
        let inter_broker_address = self.inter_broker_address();
        let (config, readiness, bound) = (self.config, self.readiness, self.bound);
        let mut chance = StdRng::from_os_rng();
        let clock: Arc<dyn Clock> = Arc::new(RealClock);
        readiness.enter(Phase::LoadingMetadata);
        let entry = Entry::new(&config, &self.certificates);
        let (company, directories) = find_home(&entry, storage, images, &mut chance, &clock)?;
        let (broker, driver) = boot::boot(
            &config,
            &directories.home,
            Environment {
                clock,
                metrics: self.metrics,
                certificates: Arc::clone(&self.certificates),
                services,
            },
            &mut chance,
            |listener: &Listener| port_of(listener, &bound),
            company.as_ref().map(Neighbours::joining),
        )?;
        entry.serve(&broker);
        let audit = AuditWriter::open(&broker);
        let audit = audit.map_err(|(path, error)| StartError::AuditFile(path, error))?;
        booted(&broker);
        let signing_keys = broker.logins.keys.values().map(signing_keys::Keeper::load);
        let signing_keys = signing_keys.collect::<Result<_, _>>();
        let signing_keys =
            signing_keys.map_err(|(path, error)| StartError::SigningKeys(path, error))?;
        let runtime =
            data_runtime(workers(&broker), blocking(&broker)).map_err(StartError::Threads)?;
        let mailbox = Arc::clone(driver.mailbox());
        mailbox.publisher.hold();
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
        tasks
            .start(SERVER_TASKS, &context, true)
            .map_err(StartError::Threads)?;
        tasks
            .start(TASKS, &context.core, true)
            .map_err(StartError::Threads)?;
        let recovery = begin_recovery(&broker, &readiness)?;
        let shutdown = watch::Sender::new(false);
        let descriptors = Descriptors::of_process(&config, directories.budget.as_ref());
        let bound = (bound, &self.certificates);
        let accepting = listen(&runtime, &broker, bound, (&shutdown, descriptors));
        recover(&broker, recovery, &readiness);
        mailbox.publisher.release();
        tasks
            .start(TASKS, &context.core, false)
            .map_err(StartError::Threads)?;
        tasks
            .start(SERVER_TASKS, &context, false)
            .map_err(StartError::Threads)?;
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
            mailbox,
            _company: company,
            _directories: directories.locked,
        })
    }
}

impl Running {
    pub fn broker(&self) -> &Arc<Broker> {
        &self.broker
    }

    /// The address each listener is bound to, with the port that the system chose for 0.
    pub fn kafka_addresses(&self) -> &[(ListenerName, SocketAddr)] {
        &self.kafka
    }

    /// See [`Starting::inter_broker_address`].
    pub fn inter_broker_address(&self) -> Option<SocketAddr> {
        self.inter_broker_address
    }

    /// Resolves if the broker cannot go on: its metadata could not be written, or no log directory
    /// is left.
    pub fn failure(&self) -> impl Future<Output = Arc<EndError>> + Send + 'static {
        let mut failed = self.failed.clone();
        let mailbox = Arc::clone(&self.mailbox);
        async move {
            let why = failed
                .wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|why| why.clone());
            Arc::new(match mailbox.failure.get() {
                Some(error) => EndError::Controller(Arc::clone(error)),
                None => {
                    EndError::LogDirs(why.unwrap_or_else(|| "the broker has stopped".to_owned()))
                }
            })
        }
    }

    /// Ends connections after the requests they have begun, closes the logs and leaves the marker
    /// of a clean shutdown.
    pub fn stop(mut self) -> Result<(), StopError> {
        self.readiness.enter(Phase::Stopping);
        self.audit.drain();
        if self.broker.config.has_company() {
            company::leave(&self.broker, &self.mailbox);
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
                tracing::warn!("connections were cut off because they did not end");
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

/// The directories, and in company the cluster that they belong to.
fn find_home(
    entry: &Arc<Entry>,
    storage: Storage,
    images: Images,
    chance: &mut StdRng,
    clock: &Arc<dyn Clock>,
) -> Result<(Option<Neighbours>, Directories), StartError> {
    let mut company = Neighbours::meet(entry, storage, chance, clock)?;
    let cluster_id = company.as_ref().and_then(Neighbours::cluster_id);
    let directories = Directories::open(&entry.config, storage, images, (cluster_id, chance))?;
    if let Some(company) = &mut company {
        company.agree(&directories.home)?;
    }
    Ok((company, directories))
}

fn listen(
    runtime: &Runtime,
    broker: &Arc<Broker>,
    (bound, certificates): (Vec<Bound>, &Arc<Certificates>),
    (shutdown, descriptors): (&watch::Sender<bool>, Descriptors),
) -> Vec<JoinHandle<io::Result<()>>> {
    let (limited, descriptors) = (Arc::clone(broker), Arc::new(descriptors));
    let shared = Arc::clone(&descriptors);
    let admission = Admission::new(
        move || limits(&limited.live_config(), shared.connections_max()),
        move |connections| descriptors.give_way_to(connections),
    );
    let accept = |bound| {
        let (broker, admission) = (Arc::clone(broker), Arc::clone(&admission));
        let bound = (bound, Arc::clone(certificates));
        runtime.spawn(net::accept(broker, bound, admission, shutdown.subscribe()))
    };
    bound.into_iter().map(accept).collect()
}

/// Port 0 stands for the bound port.
fn port_of(listener: &Listener, bound: &[Bound]) -> u16 {
    if listener.port != 0 {
        return listener.port;
    }
    bound
        .iter()
        .find(|bound| bound.name == listener.name)
        .map_or(0, |bound| bound.address.port())
}

/// Opens all logs, in as many threads as configured when there is enough to share, and has each
/// partition served when its log is open.
fn recover(broker: &Arc<Broker>, recovery: Recovery, readiness: &Readiness) {
    let began = broker.clock.now();
    let partitions = recovery.partitions();
    let threads = broker.config.num_recovery_threads_per_data_dir;
    let threads = threads.saturating_mul(broker.replicas.log_dirs.online().count());
    match partitions <= 1 || (recovery.is_clean() && partitions <= ALONE_MAX) {
        true => while recovery.open_next() {},
        false => open_in_parallel(&recovery, threads.clamp(1, partitions), &*broker.clock),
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

/// This thread has served what the others have opened.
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

/// Runs `work` on this thread and on so many helpers, until all of them return.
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

/// The threads of the network: as many as there are cores. With several log directories there is
/// one more, and one of them never waits for a disk that hangs.
fn workers(broker: &Broker) -> usize {
    let wanted = match broker.config.worker_threads {
        0 => cores(),
        configured => configured,
    };
    if !broker.replicas.log_dirs.are_several() {
        return wanted;
    }
    for dir in broker.replicas.log_dirs.iter() {
        dir.hang.bound(wanted, HANG_PATIENCE);
    }
    wanted + 1
}

/// Threads that read for the network what is not in memory; they are made when they are needed.
fn blocking(broker: &Broker) -> usize {
    if !broker.replicas.log_dirs.are_several() {
        return broker.config.io_threads.max(1);
    }
    COLD_PARTS_MAX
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

fn data_runtime(workers: usize, blocking: usize) -> io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers)
        .max_blocking_threads(blocking)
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
