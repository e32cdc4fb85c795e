//! Verifies that the store at the URL is the one that has this cluster's tables.
//!
//! An unmounted mount point, or a directory that is local to each broker, looks like a store
//! without tables. The first committer therefore writes a marker file, and records its name in the
//! cluster metadata. Brokers neither write to nor trust a store without that marker.

use bytes::Bytes;
use ottla_client::cluster::Cluster;
use ottla_client::configuration::{self, Resource};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};

use crate::store::Tables;

/// No topic's folder begins with a dot.
fn path(id: &str) -> String {
    format!(".ottla/{id}")
}

impl Tables {
    /// Creates the directory and the marker, and sets `ottla.table.id`.
    pub(crate) fn mark(&self, id: &str, cluster: &mut Cluster) -> Outcome {
        self.objects.prepare()?;
        self.objects.put(&path(id), Bytes::from(id.to_owned()))?;
        let changed = [("ottla.table.id".to_owned(), Some(id.to_owned()))].into();
        configuration::change(&Resource::Cluster, &changed, false, cluster).map(drop)
    }

    pub(crate) fn check_marker(&self, id: &str) -> Outcome {
        if self.objects.get(&path(id), 0..1)?.is_some() {
            return Ok(());
        }
        let what = format!("{}/{} is missing", self.location, path(id));
        Err(
            Error::new(Reason::TableConflict, ErrorKind::Conflict, what).why(
                "a mount is gone, the brokers do not share the directory, or ottla.table.url was \
             changed; `ottla cluster config --reset ottla.table.id` starts new tables here",
            ),
        )
    }
}
