//! An open archive: the cluster it belongs to, its backups, and the objects of each partition,
//! which are verified when read. Nothing is cached, because other processes may be writing.
//!
//! A catalog shows the backups and the objects of one branch (`branches.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::values::shell_word;
use ottla_protocol::types::TopicId;
use ottla_storage::archive::RECORDS_FOLDER;
use ottla_store::owner::{self, Branch, Record};
use ottla_store::{MarkerKind, Store};
use serde_json::{Value, json};

use crate::format::{FORMAT_WITH_BASES, VERSION};

mod branches;
mod inherited;
mod manifests;
mod moves;
mod objects;
mod overlaps;
mod parts;
mod pruned;
mod restored;

pub(crate) use ottla_storage::archive::folder;
pub(crate) use parts::within;
pub use parts::{Cause, Hole, Object, Part, arrange};
pub use pruned::Pruned;
pub(crate) use restored::Restored;

const IDENTITY: &str = "ottla-archive.json";

/// For partitions and their generations, the offsets at which the lists of their parts begin.
pub(crate) type Floors = BTreeMap<((TopicId, i32), u32), i64>;

#[derive(Clone)]
pub struct Catalog {
    pub(crate) store: Store,
    cluster_id: Arc<str>,
    branch: Branch,
    /// The newest owner record when the archive was opened.
    owner: Option<Arc<Record>>,
    floors: Arc<Floors>,
}

/// Returns `None` if the result failed because the file that was read is damaged or missing.
pub(crate) fn unless_damaged<T>(read: Outcome<T>) -> Outcome<Option<T>> {
    match read {
        Err(error) if error.reason == Reason::ArchiveDamaged => Ok(None),
        read => read.map(Some),
    }
}

fn damaged(path: &str, flaw: &str) -> Error {
    let what = format!("{path} {flaw}");
    Error::new(Reason::ArchiveDamaged, ErrorKind::Corrupt, what)
}

pub(crate) fn missing(path: &str) -> Error {
    damaged(path, "is missing")
}

/// Returns the command that repairs the archive at `url`, for a hint.
pub(crate) fn repair_command(url: &str) -> String {
    format!("ottla backup repair {}", shell_word(url))
}

impl Catalog {
    /// Opens the owner's branch of an existing archive without writing to it.
    pub fn open(store: Store) -> Outcome<Catalog> {
        let url = store.url();
        // List before reading the identity file: another writer may be creating the archive, and it
        // writes the identity file first.
        let names = store.list("", None)?;
        let other = names.first();
        let foreign = |why: String| {
            Error::new(
                Reason::ForeignArchive,
                ErrorKind::Conflict,
                format!("{url} is not an archive"),
            )
            .why(why)
        };
        let repairable = |error: Error| {
            error.hint(format!(
                "check the address and the mount; `{}` writes {IDENTITY} again, and with --from \
                 SECOND-ARCHIVE also copies lost records",
                repair_command(url)
            ))
        };
        let Some(bytes) = store.get(IDENTITY, 1 << 16)? else {
            let folders = ["keeper", "manifests", RECORDS_FOLDER];
            let is_ours = |name: &String| folders.contains(&name.as_str());
            let lacks = |name: &String| {
                foreign(format!("the location contains {name:?}, but no {IDENTITY}"))
            };
            return Err(match other {
                Some(name) if names.iter().any(is_ours) => repairable(lacks(name)),
                Some(name) => lacks(name),
                None => Error::new(
                    Reason::NoArchive,
                    ErrorKind::NotFound,
                    format!("no archive is at {url}"),
                ),
            });
        };
        let identity: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        match (identity["format"].as_u64(), identity["cluster_id"].as_str()) {
            (Some(format), _) if format > FORMAT_WITH_BASES.into() => Err(Error::new(
                Reason::ArchiveTooNew,
                ErrorKind::Other,
                format!("{url} was written by a newer version of Ottla"),
            )
            .why(format!(
                "the archive has format {format}; this version reads formats up to \
                 {FORMAT_WITH_BASES}"
            ))),
            (Some(1..), Some(id)) => {
                let owner = match names.iter().any(|name| name == "owner") {
                    true => owner::read(&store, MarkerKind::Archive)?,
                    false => None,
                };
                Ok(Catalog {
                    store,
                    cluster_id: id.into(),
                    branch: owner.as_ref().map_or(Branch::FIRST, |record| record.owner),
                    owner: owner.map(Arc::new),
                    floors: Arc::default(),
                })
            }
            _ => Err(repairable(foreign(format!("its {IDENTITY} is damaged")))),
        }
    }

    /// Opens the archive for writing. An empty location is initialized as this cluster's archive.
    pub fn open_for(store: Store, cluster_id: &str) -> Outcome<Catalog> {
        let catalog = match Catalog::open(store.clone()) {
            Err(error) if error.reason == Reason::NoArchive => {
                Catalog::write_identity(&store, cluster_id)?;
                Catalog::open(store)?
            }
            other => other?,
        };
        catalog.check(cluster_id)?;
        catalog.store.prepare()?;
        Ok(catalog)
    }

    pub(crate) fn write_identity(store: &Store, cluster_id: &str) -> Outcome {
        store.prepare()?;
        Catalog::write_identity_of_format(store, cluster_id, VERSION)
    }

    /// Fails if the directory does not exist, because its mount may be gone.
    pub(crate) fn write_identity_of_format(
        store: &Store,
        cluster_id: &str,
        format: u32,
    ) -> Outcome {
        let identity = json!({"format": format, "cluster_id": cluster_id});
        Ok(store.put(IDENTITY, vec![format!("{identity}\n").into()])?)
    }

    /// Raises the archive's format, so that earlier releases refuse it. Call it before a base,
    /// and before objects are inherited.
    pub(crate) fn allow_bases(&self) -> Outcome {
        let bytes = self.store.get(IDENTITY, 1 << 16)?.unwrap_or_default();
        let mut identity: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        match identity["format"].as_u64() {
            None => Err(damaged(IDENTITY, "is missing or damaged")),
            Some(format) if format >= FORMAT_WITH_BASES.into() => Ok(()),
            Some(_) => {
                identity["format"] = FORMAT_WITH_BASES.into();
                let text = format!("{identity}\n");
                Ok(self.store.put(IDENTITY, vec![text.into()])?)
            }
        }
    }

    /// Fails unless the archive belongs to this cluster.
    pub fn check(&self, cluster_id: &str) -> Outcome {
        let has_taken_over = self.owner().is_some_and(|it| it.cluster_id == cluster_id);
        if self.cluster_id() == cluster_id || has_taken_over {
            return Ok(());
        }
        let what = format!("{} is the archive of another cluster", self.url());
        let why = format!(
            "the archive belongs to cluster {:?}, and this cluster is {cluster_id:?}",
            self.cluster_id
        );
        Err(Error::new(Reason::ForeignArchive, ErrorKind::Conflict, what).why(why))
    }

    pub(crate) fn reusing_memory(&self) -> Catalog {
        Catalog {
            store: self.store.reusing_memory(),
            ..self.clone()
        }
    }

    /// Returns a catalog for a reader that knows the records below the floors from elsewhere.
    pub(crate) fn above(&self, floors: Floors) -> Catalog {
        Catalog {
            floors: Arc::new(floors),
            ..self.clone()
        }
    }

    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    pub fn url(&self) -> &str {
        self.store.url()
    }

    /// Returns `None` if the file does not exist.
    pub(crate) fn decoded<T>(
        &self,
        path: &str,
        max_bytes: u64,
        decode: impl FnOnce(&bytes::Bytes) -> Result<T, String>,
    ) -> Outcome<Option<T>> {
        let bytes = self.store.get(path, max_bytes)?;
        let decoded = bytes.as_ref().map(decode).transpose();
        decoded.map_err(|flaw| damaged(path, &flaw))
    }
}
