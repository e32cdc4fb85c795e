//! Opens the stores that the configuration names. Nothing here contacts them, because an
//! unreachable store must not prevent the broker from starting.

use std::sync::Arc;

use ottla_client::error::Error;
use ottla_config::Config;
use ottla_store::Store;
use ottla_table::Tables;
use ottla_table::catalog::Catalog;
use ottla_tier::store::ObjectStore;

/// The stores of a node. The archive is opened once for each user, because each cancels its own
/// requests when it stops.
#[derive(Default)]
pub struct Stores {
    pub archive: Option<Store>,
    /// The archive, for queries of past states.
    pub archive_reads: Option<Store>,
    pub tier: Option<Arc<dyn ObjectStore>>,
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
    /// `as_tier` makes the tier's store from the archive.
    pub fn open(
        config: &Config,
        as_tier: impl FnOnce(Store) -> Arc<dyn ObjectStore>,
    ) -> Result<Stores, OpenError> {
        Ok(Stores {
            archive: open_archive(config)?,
            archive_reads: open_archive(config)?,
            tier: open_archive(config)?
                .filter(|_| config.has_tier())
                .map(as_tier),
            tables: crate::tables::open(config).map_err(OpenError::Store)?,
            catalog: Catalog::open(&config.table.catalog_settings()).map_err(OpenError::Store)?,
        })
    }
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
