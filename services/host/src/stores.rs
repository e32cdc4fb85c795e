//! Opens the stores that the configuration names. Nothing here contacts them, because an
//! unreachable store must not prevent the broker from starting.

use ottla_archive::catalog::Catalog as ArchiveCatalog;
use ottla_client::error::Error;
use ottla_config::Config;
use ottla_protocol::types::TopicId;
use ottla_store::Store;
use ottla_store::owner::StandingSource;
use ottla_table::Tables;
use ottla_table::catalog::Catalog;
use ottla_tier::store::{Answer, TierStore};

/// The stores of a node. The tier and the queries of past states open sessions of the archive.
#[derive(Default)]
pub struct Stores {
    pub archive: Option<Store>,
    pub tables: Option<Tables>,
    pub catalog: Option<Catalog>,
}

#[derive(Debug)]
pub enum OpenError {
    /// `ottla.archive.options` is malformed.
    ArchiveOptions,
    Store(Error),
}

impl Stores {
    pub fn open(config: &Config) -> Result<Stores, OpenError> {
        Ok(Stores {
            archive: open_archive(config)?,
            tables: crate::tables::open(config).map_err(OpenError::Store)?,
            catalog: Catalog::open(&config.table.catalog_settings()).map_err(OpenError::Store)?,
        })
    }

    pub(crate) fn tier(&self, standing: StandingSource) -> Option<TierStore> {
        let store = self.archive.clone()?;
        Some(TierStore {
            store,
            has_backup,
            standing,
        })
    }
}

fn has_backup(store: &Store, topic_id: TopicId) -> Answer<bool> {
    let found = store.start_job(move |store| ArchiveCatalog::open(store)?.has_backup_of(topic_id));
    Box::pin(async move { found.await.map_err(|error| error.summary()) })
}

fn open_archive(config: &Config) -> Result<Option<Store>, OpenError> {
    let url = config.archive.url.as_deref();
    let Some(url) = url.filter(|_| config.replication.is_broker) else {
        return Ok(None);
    };
    let options = config.archive.store.pairs();
    let store = Store::open(url, &options.ok_or(OpenError::ArchiveOptions)?);
    let store = store.map_err(|error| OpenError::Store(error.into()))?;
    Ok(Some(store))
}
