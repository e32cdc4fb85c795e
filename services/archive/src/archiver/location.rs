//! The archive that this cluster writes to, which its [`Marker`] identifies.

use ottla_client::configuration::{self, Resource};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::types::TopicId;
use ottla_storage::archive::{RECORDS_FOLDER, TIER_FOLDER};
use ottla_store::owner::{Branch, Markers};
use ottla_store::{Marker, Store};

use super::bulletin::{BACKUP_MARKER, BackupMarker, Bulletin};
use super::{Shared, View};
use crate::catalog::{Catalog, folder};

/// The folders in which brokers write.
pub(crate) const FOLDERS: [&str; 6] = [
    "forks",
    "keeper",
    "manifests",
    OWNER_FOLDER,
    RECORDS_FOLDER,
    TIER_FOLDER,
];
const OWNER_FOLDER: &str = "owner";
/// The most names that the path of such a folder has, as in `topics/ID/PARTITION`.
const FOLDER_DEPTH_MAX: usize = 3;
/// How many polls a broker waits for the manifest writer to initialize the archive before it
/// reports an error.
const MARK_POLLS: u32 = 60;

pub(super) struct ArchiveLocation {
    pub(super) catalog: Catalog,
    pub(super) bulletin: Bulletin,
    id: String,
}

impl ArchiveLocation {
    pub(super) fn open(store: &Store, cluster_id: &str, id: &str) -> Outcome<ArchiveLocation> {
        Marker::archive(id).check(store)?;
        Ok(ArchiveLocation {
            catalog: Catalog::open_for(store.clone(), cluster_id)?,
            bulletin: Bulletin::default(),
            id: id.to_owned(),
        })
    }

    /// The owner record in the store does not tell a broker its branch: its own metadata does.
    pub(super) fn on_branch(mut self, branch: Branch) -> ArchiveLocation {
        self.catalog = self.catalog.on_branch(branch);
        self.catalog.store = self.catalog.store.in_branch(branch);
        self
    }

    pub(super) fn check(&self) -> Outcome {
        Ok(Marker::archive(&self.id).check(&self.catalog.store)?)
    }

    pub(super) fn announce(&self, backup_marker: &BackupMarker) -> Outcome {
        self.bulletin.write(&self.catalog, backup_marker)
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
        // The owner's job reports why the cluster may not write.
        if !view.standing.may_write() {
            return Ok(());
        }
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
        open_or_create(&shared.store, view)?;
        Marker::archive(id).create(&shared.store)?;
        let changed = [("ottla.archive.id".to_owned(), Some(id.clone()))].into();
        let mut cluster = shared.host.connect()?;
        configuration::change(&Resource::Cluster, &changed, false, &mut cluster)?;
        tracing::info!(archive, "initialized the archive");
        Ok(())
    }
}

/// Prepares the location for the first owner record of a cluster that has no marker, and returns
/// whether another cluster has used it. `ottla backup create` leaves no marker, so a last backup
/// whose topics are all unknown to this cluster counts as one.
pub fn prepare_location(
    store: &Store,
    view: &View,
    has_topic: impl Fn(TopicId) -> bool,
) -> Outcome<Markers> {
    let catalog = match open_or_create(store, view) {
        Err(error)
            if error.reason == Reason::ForeignArchive && Catalog::open(store.clone()).is_ok() =>
        {
            return Ok(Markers::OtherId);
        }
        opened => opened?,
    };
    let names = store.list("keeper", None)?;
    if names.iter().any(|name| name.starts_with("mark-")) {
        return Ok(Markers::Foreign);
    }
    let topics = catalog.last_intact(i64::MAX)?.topics;
    if topics.is_empty() || topics.iter().any(|topic| has_topic(topic.id)) {
        return Ok(Markers::None);
    }
    Ok(Markers::Foreign)
}

/// Writes that are under way when a mount is lost may end in the empty directory below it. What
/// they leave there does not keep a new archive from starting.
fn open_or_create(store: &Store, view: &View) -> Outcome<Catalog> {
    let open = || Catalog::open_for(store.clone(), &view.cluster_id);
    let error = match open() {
        Err(error) if error.reason == Reason::ForeignArchive => error,
        opened => return opened,
    };
    let names = store.list("", None)?;
    if !names.iter().all(|name| FOLDERS.contains(&name.as_str()))
        || !are_leftovers(store, view, &names)?
    {
        return Err(match error.hint {
            Some(_) => error,
            None => error.hint("a new archive needs an empty directory or prefix"),
        });
    }
    // The marker that may be here describes the lost archive.
    store.put(BACKUP_MARKER, BackupMarker::default().encode())?;
    Catalog::write_identity(store, &view.cluster_id)?;
    open()
}

/// Accepts empty folders, the backup marker, owner records, and objects of this cluster's
/// partitions, around which the copier fills the gaps. A manifest, an index, a note of a fork or a
/// mark file may be part of a damaged archive.
fn are_leftovers(store: &Store, view: &View, paths: &[String]) -> Outcome<bool> {
    for path in paths {
        if path == BACKUP_MARKER
            || path.starts_with(super::receipt::PATH_PREFIX)
            || path == OWNER_FOLDER
            || view.partitions.iter().any(|it| folder(it.id()) == *path)
        {
            continue;
        }
        if path.split('/').count() > FOLDER_DEPTH_MAX || store.get(path, 1)?.is_some() {
            return Ok(false);
        }
        let names = store.list(path, None)?;
        let inner = Vec::from_iter(names.iter().map(|name| format!("{path}/{name}")));
        if !are_leftovers(store, view, &inner)? {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archiver::Placement;

    #[test]
    fn backups_by_command_are_foreign_to_a_cluster_that_has_none_of_their_topics() {
        let store = ottla_store::fake::Fake::immediate("/a").store("test");
        let view = View {
            cluster_id: "cluster".into(),
            ..View::default()
        };
        let markers = |has_topic: bool| prepare_location(&store, &view, |_| has_topic).unwrap();
        assert_eq!(markers(false), Markers::None);
        let topic = crate::format::Topic {
            name: "t".to_owned(),
            since_ms: 1000,
            until_ms: 1000,
            partitions: vec![Default::default()],
            ..Default::default()
        };
        let manifest = crate::format::Manifest {
            time_ms: 1000,
            topics: vec![topic],
            ..Default::default()
        };
        let catalog = Catalog::open(store.clone()).unwrap();
        catalog.publish(manifest).unwrap();
        assert_eq!(
            [true, false].map(markers),
            [Markers::None, Markers::Foreign]
        );
    }

    #[test]
    fn a_new_archive_starts_among_the_leftovers_of_its_own_writes_and_nothing_else() {
        let placement = Placement {
            topic: "t".into(),
            topic_id: Default::default(),
            partition: 0,
            copier: None,
            is_in_sync: false,
            unsafe_epoch: None,
        };
        let own = format!("{}/object", folder(placement.id()));
        let view = View {
            cluster_id: "cluster".into(),
            partitions: vec![placement],
            ..View::default()
        };
        let stale = BackupMarker {
            backup_ms: 5,
            ..BackupMarker::default()
        };
        for (path, is_accepted) in [
            (BACKUP_MARKER, true),
            (own.as_str(), true),
            ("photo.jpg", false),
            ("keeper/mark-1", false),
            ("forks/id/0/1-200", false),
            ("manifests/2026-12-18/1.json", false),
            ("topics/other/0/object", false),
        ] {
            let directory = tempfile::tempdir().unwrap();
            for empty in ["forks/id/0", "keeper", "manifests/2026-12-18", "tier/id/0"] {
                std::fs::create_dir_all(directory.path().join(empty)).unwrap();
            }
            let store = Store::open(directory.path().to_str().unwrap(), &[]).unwrap();
            let bytes = serde_json::to_vec(&stale).unwrap();
            store.put(path, vec![bytes.into()]).unwrap();
            let opened = open_or_create(&store, &view);
            assert_eq!(opened.is_ok(), is_accepted, "{path}");
            assert_eq!(Catalog::open(store).is_ok(), is_accepted, "{path}");
            match opened {
                Ok(catalog) => assert_eq!(BackupMarker::read(&catalog).unwrap().backup_ms, 0),
                Err(error) => assert_eq!(error.reason, Reason::ForeignArchive),
            }
        }
    }
}
