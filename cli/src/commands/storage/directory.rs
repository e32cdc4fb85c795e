//! A data directory that is locked while a command works on it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ottla_protocol::types::TopicPartition;
use ottla_storage::disk::{Budget, DirectoryLock, Disk, LockError, RealDisk};
use ottla_storage::layout;
use ottla_storage::log::inspect;

use crate::commands::scope::{self, Scope};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::notice;

/// Progress is printed every this many bytes, so that a large directory does not look stuck.
const PROGRESS_STEP_BYTES: u64 = 1 << 30;

/// The number of file names that an error lists to help identify a directory.
const SHOWN_MAX: usize = 5;

/// The directory stays locked until this value is dropped.
pub(super) struct Directory {
    pub(super) disk: Arc<dyn Disk>,
    _lock: DirectoryLock,
}

impl Directory {
    /// Like [`Directory::lock`], but fails unless a broker has stored data there. Otherwise any
    /// directory would pass as an intact data directory without partitions.
    pub(super) fn lock_data(path: &Path) -> Outcome<Directory> {
        let disk = open(path)?;
        let partitions = inspect::partitions(&*disk).map_err(disk_fault)?;
        let has_log = |one: &TopicPartition| {
            let files = disk.list(&layout::partition_dir(one)).unwrap_or_default();
            files.iter().any(|file| file.name.ends_with(".log"))
        };
        if !layout::has_identity(path) && !partitions.iter().any(has_log) {
            return Err(no_data(path, &*disk));
        }
        Directory::lock(path)
    }

    pub(super) fn lock(path: &Path) -> Outcome<Directory> {
        let disk = open(path)?;
        let lock = DirectoryLock::acquire(path).map_err(|error| match error {
            LockError::Held { .. } => {
                let what = format!("{} is {error}", path.display());
                Fault::new("E1502", Exit::Conflict, what).hint("stop the broker first")
            }
            LockError::Io(error) => failed(path, &error),
        })?;
        Ok(Directory { disk, _lock: lock })
    }

    /// Returns the partitions that `topics` selects, sorted by name.
    pub(super) fn partitions(&self, topics: &[String]) -> Outcome<Vec<TopicPartition>> {
        let scope = scope::parse(topics)?;
        let all = inspect::partitions(&*self.disk).map_err(disk_fault)?;
        for topic in scope.keys() {
            if !all.iter().any(|one| *one.topic == **topic) {
                let what = format!("there is no partition of \"{topic}\" in this directory");
                return Err(Fault::new("E1501", Exit::NotFound, what));
            }
        }
        Ok(all.into_iter().filter(|one| meant(&scope, one)).collect())
    }
}

/// Builds the error for a directory without broker data. It lists some entries, to help the user
/// identify the directory.
fn no_data(path: &Path, disk: &dyn Disk) -> Fault {
    let what = format!("{} is not a data directory", path.display());
    let names = disk.list("").unwrap_or_default().into_iter();
    let names: Vec<_> = names.take(SHOWN_MAX).map(|entry| entry.name).collect();
    let why = if names.is_empty() {
        "the directory is empty".to_owned()
    } else {
        format!(
            "the directory has no meta.properties and no partitions; it contains {}",
            names.join(", ")
        )
    };
    let fault = Fault::new("E1501", Exit::NotFound, what).why(why);
    match path.canonicalize().ok().as_deref().and_then(Path::parent) {
        Some(parent) if layout::has_identity(parent) => fault.hint(format!(
            "this path is inside the data directory {}",
            parent.display()
        )),
        _ => fault.hint("pass a directory that log.dirs lists"),
    }
}

/// Whether `--topic` selects this directory. Directories that are not partitions are always
/// selected.
pub(super) fn is_meant(topics: &[String], folder: &str) -> Outcome<bool> {
    match layout::parse_dir(folder) {
        layout::DirName::Partition(one) => Ok(meant(&scope::parse(topics)?, &one)),
        _ => Ok(true),
    }
}

fn meant(scope: &Scope, one: &TopicPartition) -> bool {
    if scope.is_empty() {
        return true;
    }
    let chosen = scope.get(&*one.topic);
    chosen.is_some_and(|some| {
        some.as_ref()
            .is_none_or(|some| some.contains(&one.partition))
    })
}

/// Opens an existing directory without locking it.
pub(crate) fn open(path: &Path) -> Outcome<Arc<RealDisk>> {
    if !path.is_dir() {
        let what = format!("there is no directory {}", path.display());
        return Err(Fault::new("E1501", Exit::NotFound, what));
    }
    let disk = RealDisk::open(path, &Budget::for_process());
    disk.map(Arc::new).map_err(|error| failed(path, &error))
}

pub(super) fn failed(path: &Path, error: &io::Error) -> Fault {
    let what = format!("{} cannot be used", path.display());
    Fault::new("E1503", Exit::Failed, what).why(error.to_string())
}

pub(super) fn disk_fault(error: impl std::error::Error) -> Fault {
    Fault::new("E1503", Exit::Failed, "the disk failed").why(error.to_string())
}

/// Prints the progress of a long read to standard error.
#[derive(Default)]
pub(super) struct Progress {
    total: u64,
    done: u64,
    reported: u64,
}

impl Progress {
    pub(super) fn new(disk: &dyn Disk, partitions: &[TopicPartition]) -> Outcome<Progress> {
        let mut progress = Progress::default();
        progress.expect(disk, partitions)?;
        Ok(progress)
    }

    /// Adds the log sizes of `partitions` to the expected total.
    pub(super) fn expect(&mut self, disk: &dyn Disk, partitions: &[TopicPartition]) -> Outcome {
        for partition in partitions {
            let dir = ottla_storage::layout::partition_dir(partition);
            let entries = disk.list(&dir).map_err(disk_fault)?;
            let logs = entries.iter().filter(|entry| entry.name.ends_with(".log"));
            self.total += logs.map(|entry| entry.len_bytes).sum::<u64>();
        }
        Ok(())
    }

    pub(super) fn add(&mut self, bytes: u64, what: &str) {
        self.done += bytes;
        if self.done - self.reported >= PROGRESS_STEP_BYTES {
            self.reported = self.done;
            let gib = |bytes: u64| bytes as f64 / (1u64 << 30) as f64;
            notice!(
                "{:.1} of {:.1} GiB read, at {what}",
                gib(self.done),
                gib(self.total)
            );
        }
    }
}
