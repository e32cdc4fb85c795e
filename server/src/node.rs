//! Starts and stops a whole node: the broker, and the HTTP server and the services around it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_broker::observe::logging::{self, LoggingError, Output};
use ottla_broker::services::Services;
use ottla_config::Config;
use ottla_config::load::Loaded;
use ottla_host::{Copies, OpenError, Setup, SourceOptions, Stores, registry_schemas};
use ottla_http::{Http, HttpError, NodeParts};
use ottla_replica::shutdown::StopError;
use ottla_storage::image::{RocksHome, StateStoreHome};
use ottla_storage::layout;

use crate::executor::TaskGroup;
use crate::signals::Signals;
use crate::start::{EndError, Running, StartError, Starting, Storage};
use crate::startup_job::{self, StartupJob};

/// The reason why a node did not start.
#[derive(Debug)]
pub enum NodeError {
    /// Apache Kafka reads a path as Latin-1, so it kept the data of `configured` in `actual`.
    MisreadLogDir {
        configured: PathBuf,
        actual: PathBuf,
    },
    Stores(OpenError),
    Http(HttpError),
    Broker(StartError),
}

/// The reason why a node did not shut down cleanly.
#[derive(Debug)]
pub enum ShutdownError {
    /// The broker stopped by itself, after a fatal error.
    Fatal(Arc<EndError>),
    Unclean(StopError),
}

/// A running node.
pub struct Node {
    pub running: Running,
    pub http: Http,
    copies: Copies,
    startup_job: Option<TaskGroup>,
}

/// Sets up the logging, the panic hook and the allocator of the process, and logs the notices about
/// the configuration.
pub fn init_process(loaded: Loaded, output: Output) -> Result<Config, LoggingError> {
    let Loaded { config, notices } = loaded;
    let node_id = Some(config.node_id);
    logging::init(config.log_format, &config.log_level, node_id, output)?;
    ottla_broker::observe::panics::install_hook(ottla_schema::is_catching_panics);
    if config.memory.is_short() {
        ottla_os::map_large_allocations();
    }
    for notice in &notices {
        if notice.is_warning() {
            tracing::warn!("{notice}");
        } else {
            tracing::info!("{notice}");
        }
    }
    Ok(config)
}

/// Returns the log directories as a comma-separated list, as in `log.dirs`.
pub fn log_dirs(config: &Config) -> String {
    let dirs = config.log_dirs.iter().map(|dir| dir.display().to_string());
    dirs.collect::<Vec<_>>().join(",")
}

impl Node {
    /// Starts the node and returns when the broker is ready. The HTTP server starts first, so that
    /// it can report the startup progress.
    pub fn start(
        config: Config,
        storage: Storage,
        source_options: SourceOptions,
        job: Option<StartupJob>,
    ) -> Result<Node, NodeError> {
        let mut state_store = None;
        if storage == Storage::Disk {
            for dir in &config.log_dirs {
                check_not_misread(dir)?;
            }
            tracing::info!(
                version = %env!("CARGO_PKG_VERSION"),
                log_dirs = %log_dirs(&config),
                "the broker starts"
            );
            let home = |dir: &PathBuf| RocksHome::new(dir.join(layout::IMAGES_DIR));
            state_store = config
                .metadata_dir()
                .map(|dir| Arc::new(home(dir)) as Arc<dyn StateStoreHome>);
        }
        let stores = Stores::open(&config).map_err(NodeError::Stores)?;
        let starting = Starting::bind(config).map_err(NodeError::Broker)?;
        let parts = NodeParts {
            config: Arc::clone(&starting.config),
            readiness: Arc::clone(&starting.readiness),
            metrics: Arc::clone(&starting.metrics),
            certificates: Arc::clone(&starting.certificates),
            kafka: starting.inter_broker_address(),
            tables: stores.tables.clone(),
        };
        let http = Http::start(&parts).map_err(NodeError::Http)?;
        let mut copies = Copies::new(Setup {
            config: Arc::clone(&starting.config),
            stores,
            schemas: registry_schemas(http.registry()),
            source_options,
            address: starting.inter_broker_address(),
        });
        let services = Services {
            schema_registry: Some(http.schema_catalog()),
            ..copies.services()
        };
        let running = starting.start(storage, state_store, services, |broker| http.show(broker));
        let running = running.map_err(NodeError::Broker)?;
        copies.start(running.broker());
        let started = job.map_or(Ok(None), |job| startup_job::start(job, &running));
        let startup_job = started.map_err(|error| NodeError::Broker(error.into()))?;
        Ok(Node {
            running,
            http,
            copies,
            startup_job,
        })
    }

    /// Waits for a signal or a fatal error, and then shuts the node down.
    pub fn run_until_stopped(self, mut signals: Signals) -> Result<(), ShutdownError> {
        let failure = signals.wait_or(self.running.failure()).ok();
        tracing::info!("the broker stops");
        drop(self.startup_job);
        drop(self.copies);
        self.http.drain();
        let stopped = self.running.stop();
        drop(self.http);
        if let Some(error) = failure {
            return Err(ShutdownError::Fatal(error));
        }
        stopped.map_err(ShutdownError::Unclean)?;
        tracing::info!("the broker has stopped");
        Ok(())
    }
}

/// Kafka reads a path as Latin-1, whatever the encoding of the file. If the path is not ASCII,
/// Kafka's data is in a folder with another name, and this broker would start empty beside it.
fn check_not_misread(dir: &Path) -> Result<(), NodeError> {
    let Some(name) = dir.to_str().filter(|name| !name.is_ascii()) else {
        return Ok(());
    };
    let actual = PathBuf::from(name.bytes().map(char::from).collect::<String>());
    if layout::has_identity(dir) || !layout::has_identity(&actual) {
        return Ok(());
    }
    let configured = dir.to_owned();
    Err(NodeError::MisreadLogDir { configured, actual })
}
