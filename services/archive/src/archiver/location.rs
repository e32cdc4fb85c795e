//! The archive that this cluster writes to, which its [`Marker`] identifies.

use ottla_client::configuration::{self, Resource};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_store::{Marker, Store};
use serde::{Deserialize, Serialize};

use super::coverage::Coverage;
use super::{PartitionId, Shared, View};
use crate::catalog::Catalog;
use crate::format::SIZE_BYTES_MAX;

const BACKUP_MARKER: &str = "keeper/bulletin.json";
/// How many polls a broker waits for the manifest writer to initialize the archive before it
/// reports an error.
const MARK_POLLS: u32 = 60;

/// The message from the manifest writer to the other brokers. A stale, lost or unreadable marker
/// delays a backup but cannot corrupt one.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct BackupMarker {
    pub(super) backup_ms: i64,
    /// The end offsets that the next backup is waiting for.
    pub(super) wanted: Vec<(PartitionId, i64)>,
    /// The partitions that the next backup needs in a new generation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) renewed: Vec<(PartitionId, u32)>,
    /// The last time at which the next backup was waiting for a first copy that had not stalled.
    #[serde(default)]
    pub(super) first_copy_ms: i64,
    #[serde(default)]
    pub(super) coverage: Option<Coverage>,
}

impl BackupMarker {
    pub(super) fn read(catalog: &Catalog) -> Outcome<BackupMarker> {
        let bytes = catalog.store.get(BACKUP_MARKER, SIZE_BYTES_MAX)?;
        Ok(serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default())
    }
}

pub(super) struct ArchiveLocation {
    pub(super) catalog: Catalog,
    id: String,
}

impl ArchiveLocation {
    pub(super) fn open(store: &Store, cluster_id: &str, id: &str) -> Outcome<ArchiveLocation> {
        Marker::archive(id).check(store)?;
        Ok(ArchiveLocation {
            catalog: Catalog::open_for(store.clone(), cluster_id)?,
            id: id.to_owned(),
        })
    }

    pub(super) fn check(&self) -> Outcome {
        Ok(Marker::archive(&self.id).check(&self.catalog.store)?)
    }

    pub(super) fn announce(&self, backup_marker: &BackupMarker) -> Outcome {
        let bytes =
            serde_json::to_vec(backup_marker).expect("numbers and ids always serialize to JSON");
        Ok(self.catalog.store.put(BACKUP_MARKER, vec![bytes.into()])?)
    }
}

/// Initializes the archive while the cluster metadata names no mark file yet.
#[derive(Default)]
pub(super) struct Initializer {
    polls: u32,
    /// The id of the new mark file. It is reused, so that failed attempts do not each leave a file
    /// behind.
    id: Option<String>,
}

impl Initializer {
    pub(super) fn step(&mut self, shared: &Shared, view: &View) -> Outcome {
        if view.is_manifest_writer() {
            return self.write_mark_file(shared, view);
        }
        if self.polls < MARK_POLLS {
            self.polls += 1;
            return Ok(());
        }
        let what = format!(
            "broker {} has not initialized the archive",
            view.manifest_writer
        );
        Err(
            Error::new(Reason::ArchiveNotStarted, ErrorKind::Unavailable, what).hint(
                "every broker needs ottla.archive.url; if it is set on that broker, see that \
                 broker's log for the cause",
            ),
        )
    }

    fn write_mark_file(&mut self, shared: &Shared, view: &View) -> Outcome {
        let new_id = || format!("{}-{}", ottla_platform::wall_ms(), view.node_id);
        let id = self.id.get_or_insert_with(new_id);
        let archive = shared.store.url();
        Catalog::open_for(shared.store.clone(), &view.cluster_id)?;
        Marker::archive(id).create(&shared.store)?;
        let changed = [("ottla.archive.id".to_owned(), Some(id.clone()))].into();
        let mut cluster = shared.host.connect()?;
        configuration::change(&Resource::Cluster, &changed, false, &mut cluster)?;
        tracing::info!(archive, "initialized the archive");
        Ok(())
    }
}
