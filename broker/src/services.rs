//! The optional services of a node that a broker calls. The server passes them to the broker's
//! constructor; unit tests and most simulations have none.

pub mod links;
pub mod owners;
pub mod recovery;
pub mod schemas;
pub mod stores;

use std::sync::Arc;

use ottla_state_engine::archive::Archive;
use ottla_tier::store::TierStore;

use crate::services::links::Runner;
use crate::services::schemas::Catalog;
use crate::services::stores::StoreSearch;

#[derive(Clone, Default)]
pub struct Services {
    /// Produce validates schema ids against this registry.
    pub schema_registry: Option<Arc<dyn Catalog>>,
    /// The archive from which topic states that are older than the local log are read.
    pub archive: Option<Arc<dyn Archive>>,
    /// The store of the remote tier.
    pub tier_store: Option<TierStore>,
    /// Searches the archive and the tables for the values of a key.
    pub stores: Option<Arc<dyn StoreSearch>>,
    /// The links that copy topics from other clusters.
    pub links: Option<Arc<dyn Runner>>,
}
