//! Whether what lies at the URL is the archive that this cluster writes to.
//!
//! A mount point without its mount, or a directory that each broker has for itself, looks like a
//! new archive. So one broker leaves a mark in the store, once, and its name goes into the
//! cluster's metadata: nobody writes to, or believes, a store without that mark.

use std::time::SystemTime;

use ottla_client::configuration::{self, Resource};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::values::epoch_ms;
use serde::{Deserialize, Serialize};

use super::{PartitionId, Shared, View};
use crate::catalog::Catalog;
use crate::format::SIZE_BYTES_MAX;
use crate::store::Store;

const BULLETIN: &str = "keeper/bulletin.json";
/// So many beats may pass before another broker's mark is missed.
const MARK_BEATS: u32 = 60;

/// What the scribe tells the others. It only says when to act: one that is stale, lost or
/// unreadable delays a backup and cannot spoil one.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Bulletin {
    pub(super) backup_ms: i64,
    /// The ends for which the next backup waits.
    pub(super) wanted: Vec<(PartitionId, i64)>,
}

pub(super) struct Place {
    pub(super) catalog: Catalog,
    store: Store,
    id: String,
}

impl Place {
    pub(super) fn open(store: &Store, cluster_id: &str, id: &str) -> Outcome<Place> {
        find_mark(store, id)?;
        Ok(Place {
            catalog: Catalog::open_for(store.clone(), cluster_id)?,
            store: store.clone(),
            id: id.to_owned(),
        })
    }

    pub(super) fn check(&self) -> Outcome {
        find_mark(&self.store, &self.id)
    }

    pub(super) fn bulletin(&self) -> Outcome<Bulletin> {
        let bytes = self
            .store
            .get(BULLETIN, SIZE_BYTES_MAX)?
            .unwrap_or_default();
        Ok(serde_json::from_slice(&bytes).unwrap_or_default())
    }

    pub(super) fn announce(&self, bulletin: &Bulletin) -> Outcome {
        let bytes = serde_json::to_vec(bulletin).expect("numbers and ids are JSON");
        self.store.put(BULLETIN, vec![bytes.into()])
    }
}

fn mark(id: &str) -> String {
    format!("keeper/mark-{id}")
}

fn find_mark(store: &Store, id: &str) -> Outcome {
    if store.get(&mark(id), 1)?.is_some() {
        return Ok(());
    }
    let what = format!("{} is not the archive that this cluster began", store.url());
    Err(
        Error::new(Reason::ArchiveMarkerMissing, ErrorKind::Conflict, what)
            .why(format!(
                "{} is not there: a mount is gone, the brokers do not share the directory, or \
             ottla.archive.url was changed",
                mark(id)
            ))
            .hint(
                "bring it back, or begin here with `ottla cluster config --reset ottla.archive.id`",
            ),
    )
}

/// The time in which the cluster has no mark.
#[derive(Default)]
pub(super) struct Beginning {
    beats: u32,
    /// Kept, so that failed attempts do not leave a mark each.
    id: Option<String>,
}

impl Beginning {
    pub(super) fn step(&mut self, shared: &Shared, view: &View) -> Outcome {
        if view.scribe == view.node_id {
            return self.leave_mark(shared, view);
        }
        if self.beats < MARK_BEATS {
            self.beats += 1;
            return Ok(());
        }
        let what = format!("broker {} has not begun the archive", view.scribe);
        Err(
            Error::new(Reason::ArchiveNotStarted, ErrorKind::Unavailable, what)
                .hint("every broker needs ottla.archive.url; if that one has it, its log says why"),
        )
    }

    fn leave_mark(&mut self, shared: &Shared, view: &View) -> Outcome {
        let new_id = || format!("{}-{}", epoch_ms(SystemTime::now()), view.node_id);
        let (id, archive) = (self.id.get_or_insert_with(new_id), shared.store.url());
        Catalog::open_for(shared.store.clone(), &view.cluster_id)?;
        shared.store.put(&mark(id), vec![id.clone().into()])?;
        let changed = [("ottla.archive.id".to_owned(), Some(id.clone()))].into();
        let mut cluster = shared.host.connect()?;
        configuration::change(&Resource::Cluster, &changed, false, &mut cluster)?;
        tracing::info!(archive, "the cluster begins to archive");
        Ok(())
    }
}
