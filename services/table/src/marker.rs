//! The [`Marker`] of the store of the tables. The first committer writes it.

use ottla_client::cluster::Cluster;
use ottla_client::configuration::{self, Resource};
use ottla_client::error::Outcome;
use ottla_store::{Marker, Store};

use crate::store::Tables;

impl Tables {
    /// Returns the store, which also has the owner records.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Creates the directory and the marker, and sets `ottla.table.id`.
    pub(crate) fn mark(&self, id: &str, cluster: &mut Cluster) -> Outcome {
        self.store.prepare()?;
        Marker::tables(id).create(&self.store)?;
        let changed = [("ottla.table.id".to_owned(), Some(id.to_owned()))].into();
        configuration::change(&Resource::Cluster, &changed, false, cluster).map(drop)
    }

    pub(crate) fn check_marker(&self, id: &str) -> Outcome {
        Ok(Marker::tables(id).check(&self.store)?)
    }
}
