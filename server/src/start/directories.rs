//! Opens the broker's directories at startup: locks them, checks them and verifies that they belong
//! to this node.
//!
//! The metadata log directory and at least one log directory must work. Any other log directory
//! that is missing or broken stays offline until the next startup. A directory that belongs to
//! another node or cluster is a configuration error and prevents startup. A directory without an
//! identity is formatted, unless it had one at the last startup, in which case its file system is
//! probably not mounted.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_config::Config;
use ottla_replica::log_dirs::{IN_MEMORY, LogDir};
use ottla_storage::disk::{Budget, Disk, MemoryDisk};
use ottla_storage::layout::{
    self, DirectoryId, KnownDirectory, LayoutError, NewIds, OpenError, Wanted, has_identity,
};
use rand::rngs::StdRng;
use uuid::Uuid;

use super::{Images, MAPS_MAX, StartError, Storage, descriptors};
use ottla_broker::boot::{self, NodeDirectories};

/// The opened directories, or their in-memory substitute.
pub(super) struct Directories {
    pub(super) home: NodeDirectories,
    /// The open-file budget. Present only for directories on disk.
    pub(super) budget: Option<Arc<Budget>>,
    pub(super) locked: Vec<layout::LogDir>,
}

impl Directories {
    pub(super) fn open(
        config: &Config,
        storage: Storage,
        images: Images,
        cluster_id: Option<String>,
        rng: &mut StdRng,
    ) -> Result<Directories, StartError> {
        let mut wanted = boot::wanted(config);
        wanted.cluster_id = cluster_id.or(wanted.cluster_id);
        match storage {
            Storage::Memory => {
                let disk = Arc::new(MemoryDisk::volatile());
                let new = boot::new_ids(rng);
                let (identity, _) = layout::prepare(&*disk, &wanted, &new)?;
                Ok(Directories {
                    home: NodeDirectories {
                        images,
                        memory_bytes: config.memory.limit_bytes.unwrap_or(0),
                        ..NodeDirectories::single(IN_MEMORY, disk, &identity)
                    },
                    budget: None,
                    locked: Vec::new(),
                })
            }
            Storage::Disk => on_disk(config, wanted, images, rng),
        }
    }
}

fn on_disk(
    config: &Config,
    mut wanted: Wanted,
    images: Images,
    rng: &mut StdRng,
) -> Result<Directories, StartError> {
    let budget = Budget::new(descriptors::files_max(config), MAPS_MAX);
    let metadata_path = config.metadata_dir().ok_or(StartError::NoLogDir)?;
    // If a log directory has data, the metadata must exist too. Otherwise the broker would form a
    // new cluster.
    let elsewhere = config
        .log_dirs
        .iter()
        .find(|dir| *dir != metadata_path && has_identity(dir));
    wanted.may_be_new = elsewhere.is_none();
    let metadata = layout::open(metadata_path, &budget, &wanted, &boot::new_ids(rng));
    let metadata = metadata.map_err(|error| match (&error.source, elsewhere) {
        (LayoutError::Empty, Some(other)) => StartError::MetadataElsewhere {
            metadata: metadata_path.clone(),
            other: other.clone(),
        },
        _ => error.into(),
    })?;
    wanted.cluster_id = Some(metadata.identity.cluster_id.clone());
    let known = layout::read_directories(&*metadata.disk).map_err(|source| OpenError {
        path: metadata_path.clone(),
        source,
    })?;
    let mut opened = Opening {
        budget: Arc::clone(&budget),
        wanted,
        known,
        log_dirs: Vec::new(),
        locked: Vec::new(),
    };
    for path in &config.log_dirs {
        if path == metadata_path {
            opened.add(path, &metadata).set_has_metadata();
        } else {
            opened.open(path, &boot::new_ids(rng))?;
        }
    }
    opened.remember(&metadata)?;
    if opened.log_dirs.len() > 1 {
        for dir in &opened.log_dirs {
            dir.hang
                .bound(super::network_threads(config), super::STALL_TIMEOUT);
        }
    }
    let is_dropped = |known: &KnownDirectory| opened.log_dirs.iter().all(|dir| dir.id != known.id);
    let home = NodeDirectories {
        has_dropped_dir: opened.known.iter().any(is_dropped),
        metadata: Arc::clone(&metadata.disk) as Arc<dyn Disk>,
        metadata_id: metadata.identity.directory_id,
        cluster_id: metadata.identity.cluster_id.clone(),
        log_dirs: opened.log_dirs,
        images,
        memory_bytes: config.memory.limit_bytes.unwrap_or(0),
    };
    opened.locked.push(metadata);
    Ok(Directories {
        home,
        budget: Some(budget),
        locked: opened.locked,
    })
}

/// The log directories opened so far.
struct Opening {
    budget: Arc<Budget>,
    wanted: Wanted,
    known: Vec<KnownDirectory>,
    log_dirs: Vec<Arc<LogDir>>,
    locked: Vec<layout::LogDir>,
}

impl Opening {
    fn add(&mut self, path: &Path, opened: &layout::LogDir) -> &LogDir {
        let disk = Arc::clone(&opened.disk) as Arc<dyn Disk>;
        let dir = LogDir::new(shown(path), opened.identity.directory_id, disk);
        self.log_dirs.push(Arc::new(dir));
        &self.log_dirs[self.log_dirs.len() - 1]
    }

    fn open(&mut self, path: &Path, new: &NewIds) -> Result<(), StartError> {
        let before = self.known.iter().find(|known| *known.path == *shown(path));
        let before = before.map(|known| known.id);
        // The directory's file system may have been mounted at another path instead.
        let moved = before.is_some_and(|id| self.log_dirs.iter().any(|dir| dir.id == id));
        self.wanted.may_be_new = before.is_none() || moved;
        match layout::open(path, &self.budget, &self.wanted, new) {
            Ok(opened) => {
                let id = opened.identity.directory_id;
                if let Some(twin) = self.log_dirs.iter().find(|dir| dir.id == id) {
                    return Err(StartError::SameDirectory {
                        first: PathBuf::from(&*twin.path),
                        second: path.to_owned(),
                        id,
                    });
                }
                self.add(path, &opened);
                self.locked.push(opened);
            }
            Err(error) if is_broken(&error.source) => self.add_broken(path, before, &error),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn add_broken(&mut self, path: &Path, id: Option<DirectoryId>, error: &OpenError) {
        let why = match (&error.source, id) {
            (LayoutError::Empty, Some(id)) => format!(
                "the directory is empty, but contained log directory {id} at the last startup: is \
                 its file system mounted? To replace it with an empty one, start once \
                 without it: its partitions are then copied from their other replicas, and \
                 those without other replicas start empty"
            ),
            (other, _) => other.to_string(),
        };
        tracing::error!(
            log_dir = %path.display(), error = why,
            "a log directory cannot be used: its partitions are offline, and all others are served"
        );
        let id = id.unwrap_or(DirectoryId(Uuid::nil()));
        let dir = LogDir::absent(shown(path), id, why);
        self.log_dirs.push(Arc::new(dir));
    }

    /// Checks that at least one log directory works, and records the current directories for the
    /// next startup.
    fn remember(&self, metadata: &layout::LogDir) -> Result<(), StartError> {
        if let Some(dir) = self.log_dirs.first()
            && self.log_dirs.iter().all(|dir| !dir.is_online())
        {
            return Err(StartError::NoUsableLogDir {
                path: PathBuf::from(&*dir.path),
                why: dir.failure().unwrap_or_default().to_owned(),
            });
        }
        let now = self.log_dirs.iter().filter(|dir| !dir.id.0.is_nil());
        let now: Vec<_> = now
            .map(|dir| KnownDirectory {
                id: dir.id,
                path: dir.path.to_string(),
            })
            .collect();
        let alone = now.len() < 2 && self.known.is_empty();
        if alone || now == self.known {
            return Ok(());
        }
        layout::write_directories(&*metadata.disk, &now).map_err(|source| {
            let path = metadata.path.clone();
            OpenError { path, source }.into()
        })
    }
}

/// Whether the error means that the directory is broken or missing, rather than misconfigured.
fn is_broken(error: &LayoutError) -> bool {
    matches!(
        error,
        LayoutError::Io { .. }
            | LayoutError::NotWritable(_)
            | LayoutError::Full(_)
            | LayoutError::Empty
    )
}

fn shown(path: &Path) -> Arc<str> {
    Arc::from(path.to_string_lossy().as_ref())
}
