//! Runs the services that copy a log inside a broker: the archiver, links and tables.
//!
//! [`Copies`] is the only entry point, for the server and for the simulator. The other modules give
//! each service access to its broker, because neither depends on the other.

mod archive;
mod key_search;
mod links;
mod local_broker;
mod owner;
mod recovery;
mod standing;
mod stores;
mod tables;

use std::net::SocketAddr;
use std::sync::Arc;

use ottla_archive::archiver::Archiver;
use ottla_archive::as_of::ServedArchive;
use ottla_broker::broker::Broker;
use ottla_broker::services::Services;
use ottla_config::Config;
use ottla_config::memory::Budget;
use ottla_service::JobHandle;
use ottla_store::MarkerKind;
use ottla_table::service::Service;

use links::LinkService;
pub use links::SourceOptions;
use local_broker::LocalBroker;
pub use stores::{OpenError, Stores};
pub use tables::{SchemaSource, registry_schemas};

/// What the copies of a node need, apart from its broker.
pub struct Setup {
    pub config: Arc<Config>,
    pub stores: Stores,
    pub schemas: SchemaSource,
    pub source_options: SourceOptions,
    /// The broker's inter-broker listener. A node that is only a controller has none.
    pub address: Option<SocketAddr>,
}

/// The copies of one node. They are created before the broker, and stop when they are dropped.
pub struct Copies {
    local: Arc<LocalBroker>,
    stores: Stores,
    schemas: SchemaSource,
    links: Arc<LinkService>,
    archiver: Option<Archiver>,
    tables: Option<Service>,
    /// The jobs that check who owns each store.
    owners: Vec<JobHandle>,
}

impl Copies {
    pub fn new(setup: Setup) -> Copies {
        let local = Arc::new(LocalBroker::new(setup.config, setup.address));
        Copies {
            links: LinkService::new(Arc::clone(&local), setup.source_options),
            local,
            stores: setup.stores,
            schemas: setup.schemas,
            archiver: None,
            tables: None,
            owners: Vec::new(),
        }
    }

    /// Returns the services for the broker's constructor, except for the schema registry.
    pub fn services(&self) -> Services {
        let cache_bytes = self.local.config.memory.bytes_for(Budget::ARCHIVE_READS);
        let store = self.stores.archive.clone();
        let local = Arc::clone(&self.local);
        let standing = Arc::new(move || standing::standing(&local, MarkerKind::Archive));
        let local = Arc::clone(&self.local);
        let branch = move || standing::archived_branch(&local);
        let served = store.map(|store| ServedArchive::new(store, cache_bytes, branch));
        Services {
            schema_registry: None,
            archive: served.map(|served| Arc::new(served) as _),
            tier_store: self.stores.tier(standing),
            stores: Some(Arc::new(key_search::Searcher::new(
                &self.local,
                &self.stores,
                &self.schemas,
            ))),
            links: Some(Arc::clone(&self.links) as _),
        }
    }

    /// Starts all copies. Call it once, when the broker has opened its logs. A node that is only a
    /// controller runs none.
    pub fn start(&mut self, broker: &Arc<Broker>) {
        if !self.local.attach(broker) {
            return;
        }
        if let Some(store) = self.stores.archive.take() {
            let job = owner::start(&store, MarkerKind::Archive, &self.local, &broker.copies);
            self.owners.push(job);
            self.archiver = Some(archive::start(store, &broker.copies, &self.local));
        }
        if let Some(tables) = self.stores.tables.take() {
            let catalog = self.stores.catalog.take();
            let board = &broker.copies;
            let job = owner::start(tables.store(), MarkerKind::Tables, &self.local, board);
            self.owners.push(job);
            let service = tables::start(&tables, catalog, &self.schemas, &self.local, board);
            self.tables = Some(service);
        }
        self.links.start();
    }
}

impl Drop for Copies {
    fn drop(&mut self) {
        // The broker shares the links, so they outlive this value.
        self.links.stop();
    }
}
