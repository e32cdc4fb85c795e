//! Verifies that the store at a URL is the one that this cluster writes to.
//!
//! An unmounted mount point, or a directory that is local to each broker, looks like a new store.
//! One broker therefore writes a marker file once, and records its id in the cluster metadata.
//! Brokers neither write to nor trust a store without that marker.

use crate::{Call, Operation, Response, Store, StoreError, StoreErrorKind, StoreResult};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerKind {
    /// The store of backups and of the remote tier. The id is `ottla.archive.id`.
    Archive,
    /// The store of tables. The id is `ottla.table.id`.
    Tables,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marker {
    kind: MarkerKind,
    id: String,
}

impl Marker {
    pub fn archive(id: &str) -> Marker {
        Marker {
            kind: MarkerKind::Archive,
            id: id.to_owned(),
        }
    }

    pub fn tables(id: &str) -> Marker {
        Marker {
            kind: MarkerKind::Tables,
            id: id.to_owned(),
        }
    }

    pub fn path(&self) -> String {
        match self.kind {
            MarkerKind::Archive => format!("keeper/mark-{}", self.id),
            // No topic's folder begins with a dot.
            MarkerKind::Tables => format!(".ottla/{}", self.id),
        }
    }

    /// Writes the marker to a store that has been prepared.
    pub fn create(&self, store: &Store) -> StoreResult {
        store.put(&self.path(), vec![self.id.clone().into()])
    }

    /// Fails unless the store has this marker.
    pub fn check(&self, store: &Store) -> StoreResult {
        self.start_check(store).wait()
    }

    pub fn start_check(&self, store: &Store) -> Call<()> {
        let missing = self.missing_from(store);
        let finish = move |response: Response| match response {
            Response::Object(Some(_)) => Ok(()),
            _ => Err(missing.clone()),
        };
        store.start(&self.path(), Operation::Get(0..1), finish)
    }

    fn missing_from(&self, store: &Store) -> StoreError {
        const CAUSES: &str = "a mount is gone, the brokers do not share the directory, or";
        let kind = StoreErrorKind::MarkerMissing(self.kind);
        let path = self.path();
        let url = store.url();
        match self.kind {
            MarkerKind::Archive => StoreError {
                kind,
                what: format!("{url} is not the archive that this cluster initialized"),
                why: Some(format!(
                    "{path} is missing: {CAUSES} ottla.archive.url was changed"
                )),
                hint: Some(
                    "make the archive available again; if files were lost, run `ottla backup \
                     repair`; only if the whole archive is lost for good, run `ottla cluster \
                     config --reset ottla.archive.id`, which gives up its backups"
                        .to_owned(),
                ),
            },
            MarkerKind::Tables => StoreError {
                kind,
                what: format!("{} is missing", store.url_of(&path)),
                why: Some(format!(
                    "{CAUSES} ottla.table.url was changed; `ottla cluster config --reset \
                     ottla.table.id` starts new tables here"
                )),
                hint: None,
            },
        }
    }
}
