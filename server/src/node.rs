//! Starts and stops a whole node: the broker, and the HTTP server and the services around it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_archive::archiver::Archiver;
use ottla_archive::as_of::ServedArchive;
use ottla_archive::store::Store;
use ottla_broker::observe::logging::{self, LoggingError, Output};
use ottla_broker::services::Services;
use ottla_client::error::Error;
use ottla_config::Config;
use ottla_config::load::Loaded;
use ottla_config::memory::Budget;
use ottla_host::links::{LinkService, SourceOptions};
use ottla_host::{archive, tables};
use ottla_http::{Http, HttpError, NodeParts};
use ottla_replica::shutdown::StopError;
use ottla_storage::image::{RocksHome, StateStoreHome};
use ottla_storage::layout;
use ottla_table::catalog::Catalog;
use ottla_table::service::Service;

use crate::executor::TaskGroup;
use crate::signals::Signals;
use crate::start::{EndError, Running, StartError, Starting, Storage};
use crate::startup_job::{self, StartupJob};
use crate::tier_store::TierStore;

/// The reason why a node did not start.
#[derive(Debug)]
pub enum NodeError {
    /// Apache Kafka reads a path as Latin-1, so it kept the data of `configured` in `actual`.
    MisreadLogDir {
        configured: PathBuf,
        actual: PathBuf,
    },
    ArchiveOptions,
    Archive(Error),
    ArchiveThread(io::Error),
    Tables(Error),
    TableThreads(io::Error),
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
    links: Arc<LinkService>,
    archiver: Option<Archiver>,
    tables: Option<Service>,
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
        ottla_storage::disk::map_large_allocations();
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
        let store = open_archive(&config)?;
        let cache_bytes = config.memory.bytes_for(Budget::ARCHIVE_READS);
        let archive_reader = open_archive(&config)?.map(|it| ServedArchive::new(it, cache_bytes));
        let tier_store = open_archive(&config)?.filter(|_| config.has_tier());
        let tier_store = tier_store.map(|store| TierStore::new(store, &config.tier) as _);
        let tables = tables::open(&config).map_err(NodeError::Tables)?;
        let catalog = Catalog::open(&config.table.catalog_settings()).map_err(NodeError::Tables)?;
        let starting = Starting::bind(config).map_err(NodeError::Broker)?;
        let parts = NodeParts {
            config: Arc::clone(&starting.config),
            readiness: Arc::clone(&starting.readiness),
            metrics: Arc::clone(&starting.metrics),
            certificates: Arc::clone(&starting.certificates),
            kafka: starting.inter_broker_address(),
            tables: tables.clone(),
        };
        let http = Http::start(&parts).map_err(NodeError::Http)?;
        let links = LinkService::new(parts.config.clone(), parts.kafka, source_options);
        let services = Services {
            schema_registry: Some(http.schema_catalog()),
            archive: archive_reader.map(|reader| Arc::new(reader) as _),
            tier_store,
            links: Some(Arc::clone(&links) as _),
        };
        let running = starting.start(storage, state_store, services, |broker| http.show(broker));
        let running = running.map_err(NodeError::Broker)?;
        let archiver = archive::keep(store, running.broker(), parts.kafka)
            .map_err(NodeError::ArchiveThread)?;
        let tables = tables::keep(
            tables,
            catalog,
            http.registry(),
            running.broker(),
            parts.kafka,
        );
        let tables = tables.map_err(NodeError::TableThreads)?;
        links.on_broker_ready(running.broker());
        let started = job.map_or(Ok(None), |job| startup_job::start(job, &running));
        let startup_job = started.map_err(|error| NodeError::Broker(error.into()))?;
        Ok(Node {
            running,
            http,
            links,
            archiver,
            tables,
            startup_job,
        })
    }

    /// Waits for a signal or a fatal error, and then shuts the node down.
    pub fn run_until_stopped(self, mut signals: Signals) -> Result<(), ShutdownError> {
        let failure = signals.wait_or(self.running.failure());
        tracing::info!("the broker stops");
        drop(self.startup_job);
        drop(self.archiver);
        drop(self.tables);
        self.links.stop();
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

/// Opens the archive's store without contacting it, because an unreachable store must not prevent
/// the broker from starting.
fn open_archive(config: &Config) -> Result<Option<Store>, NodeError> {
    let url = config.archive.url.as_deref();
    let Some(url) = url.filter(|_| config.replication.is_broker) else {
        return Ok(None);
    };
    let options = config.archive.store.pairs();
    let store = Store::open(url, &options.ok_or(NodeError::ArchiveOptions)?);
    store.map(Some).map_err(NodeError::Archive)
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
