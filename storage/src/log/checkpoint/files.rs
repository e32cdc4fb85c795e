//! Writes the files of checkpoints, for one log or for many logs of a disk.
//!
//! Recovery infers from one file that others are complete, so the files are written in steps, and
//! each step is durable before the next one begins. The segments are durable before the first.
//!
//! 1. The time and transaction indexes, and the leader epochs under a temporary name.
//! 2. The offset indexes, which imply the other indexes; the idle producers; the epochs' name.
//! 3. The producer snapshots, which imply everything before them; the append times.
//! 4. Obsolete snapshots are removed.
//!
//! All logs take a step before any takes the next, so they share its sync. A log's writer lock is
//! held during its writes, and not during the sync. A checkpoint that is superseded between two
//! steps leaves the same files as a crash there.

use std::io::{self, IoSlice};
use std::sync::Arc;

use ottla_protocol::types::Offset;

use crate::checkpoint::LEADER_EPOCHS;
use crate::disk::{Disk, DiskFile, WHOLE_FILE_BYTES, open_empty, open_or_create, remove_if_exists};
use crate::layout::SegmentFile;
use crate::log::Timeline;
use crate::log::history::UnsyncedTimes;
use crate::log::index::Persisted;
use crate::log::producers::idle::IdleFile;
use crate::log::segment::path;
use crate::log::unsynced::Barrier;
use crate::sync::Mutex;

/// Decides who may write a log's files other than segments.
#[derive(Debug, Default)]
pub(in crate::log) struct Writer {
    /// The generation of the files, which a truncation or compaction raises.
    pub(in crate::log) generation: u64,
    /// The number of the newest checkpoint that has started to write. An older one must stop,
    /// because it would replace files with older content.
    checkpoint: u64,
}

/// The files of a checkpoint.
pub(super) struct CheckpointWork {
    pub(super) writer: Arc<Mutex<Writer>>,
    pub(super) generation: u64,
    pub(super) number: u64,
    pub(super) dir: Arc<str>,
    pub(super) timeline: Arc<Timeline>,
    pub(super) writes: Vec<FileWrite>,
    pub(super) indexes: Vec<(Offset, Persisted)>,
    pub(super) idle_producers: Vec<IdleFile>,
    pub(super) snapshots: Vec<(Offset, Vec<u8>)>,
    pub(super) obsolete_snapshots: Vec<Offset>,
    pub(super) epochs: Option<String>,
    pub(super) epochs_version: u64,
    /// A checkpoint that was superseded has no outcome.
    pub(super) outcome: Mutex<Option<io::Result<()>>>,
}

pub(super) struct FileWrite {
    pub(super) path: String,
    pub(super) position: u64,
    pub(super) bytes: Vec<u8>,
    /// Set for an optional file, which is written only to clear stale content.
    pub(super) only_existing: bool,
    pub(super) comes_last: bool,
}

/// What one step has written for one log.
#[derive(Default)]
struct Written {
    files: Vec<Arc<dyn DiskFile>>,
    times: Option<UnsyncedTimes>,
    has_new_names: bool,
}

type Step = fn(&CheckpointWork, &dyn Disk) -> io::Result<Written>;

const STEPS: [Step; 4] = [
    CheckpointWork::write_other_indexes,
    CheckpointWork::write_offset_indexes,
    CheckpointWork::write_snapshots,
    CheckpointWork::remove_obsolete_snapshots,
];

/// Writes and syncs the files of checkpoints whose segments are durable, and sets their outcomes.
pub(super) fn write_files(disk: &dyn Disk, mut checkpoints: Vec<&CheckpointWork>) {
    for step in STEPS {
        let mut steps = Vec::new();
        for checkpoint in std::mem::take(&mut checkpoints) {
            match checkpoint.unless_superseded(disk, step) {
                Some(Ok(written)) => steps.push((checkpoint, written)),
                Some(Err(error)) => *checkpoint.outcome.lock() = Some(Err(error)),
                None => {}
            }
        }
        let unsynced = steps.iter().filter(|(_, written)| !written.is_empty());
        let folders: Vec<&str> = unsynced.map(|(checkpoint, _)| &*checkpoint.dir).collect();
        let barrier = Barrier::over(disk, &folders);
        if !barrier.is_passed() && folders.len() > 1 {
            // The syncs then share one commit of the file system. They report any failure.
            for file in steps.iter().flat_map(|(_, written)| &written.files) {
                let _ = file.start_write_back(0..WHOLE_FILE_BYTES);
            }
        }
        for (checkpoint, written) in steps {
            match written.sync(&barrier, &checkpoint.dir) {
                Ok(()) => checkpoints.push(checkpoint),
                Err(error) => *checkpoint.outcome.lock() = Some(Err(error)),
            }
        }
    }
    for checkpoint in checkpoints {
        *checkpoint.outcome.lock() = Some(Ok(()));
    }
}

impl CheckpointWork {
    /// Returns the memory that the content of the files takes.
    pub(super) fn size_bytes(&self) -> usize {
        let indexes = self.writes.iter().map(|write| write.bytes.len());
        let snapshots = self.snapshots.iter().map(|(_, bytes)| bytes.len());
        indexes.chain(snapshots).sum()
    }

    fn unless_superseded(&self, disk: &dyn Disk, step: Step) -> Option<io::Result<Written>> {
        let mut writer = self.writer.lock();
        // The folder of a log that was dropped or renamed may belong to another topic by now.
        let is_current = writer.generation == self.generation
            && writer.checkpoint <= self.number
            && self.timeline.is_in(&self.dir);
        if !is_current {
            return None;
        }
        writer.checkpoint = self.number;
        Some(step(self, disk))
    }

    fn write_indexes(&self, disk: &dyn Disk, comes_last: bool) -> io::Result<Written> {
        let mut written = Written::default();
        for write in self.writes.iter().filter(|it| it.comes_last == comes_last) {
            written.files.extend(write.run(disk)?);
        }
        Ok(written)
    }

    fn write_other_indexes(&self, disk: &dyn Disk) -> io::Result<Written> {
        let mut written = self.write_indexes(disk, false)?;
        written.has_new_names = !self.writes.is_empty();
        if let Some(epochs) = &self.epochs {
            let temporary = self.temporary_epochs_path();
            remove_if_exists(disk, &temporary)?;
            let file = write_whole(disk, &temporary, epochs.as_bytes())?;
            written.files.push(file);
        }
        Ok(written)
    }

    fn write_offset_indexes(&self, disk: &dyn Disk) -> io::Result<Written> {
        let dir = &*self.dir;
        let mut written = self.write_indexes(disk, true)?;
        for file in &self.idle_producers {
            file.write((disk, dir), (disk, dir))?;
        }
        if self.epochs.is_some() {
            let path = format!("{dir}/{LEADER_EPOCHS}");
            disk.rename(&self.temporary_epochs_path(), &path)?;
            written.has_new_names = true;
        }
        Ok(written)
    }

    fn write_snapshots(&self, disk: &dyn Disk) -> io::Result<Written> {
        let mut files = Vec::new();
        for (offset, bytes) in &self.snapshots {
            let path = path(&self.dir, *offset, SegmentFile::ProducerSnapshot);
            files.push(write_whole(disk, &path, bytes)?);
        }
        Ok(Written {
            files,
            // Ignore a failure, because recovery does not need the append times.
            times: self.timeline.write_for_sync().ok(),
            has_new_names: true,
        })
    }

    fn remove_obsolete_snapshots(&self, disk: &dyn Disk) -> io::Result<Written> {
        for offset in &self.obsolete_snapshots {
            let path = path(&self.dir, *offset, SegmentFile::ProducerSnapshot);
            remove_if_exists(disk, &path)?;
        }
        Ok(Written::default())
    }

    fn temporary_epochs_path(&self) -> String {
        format!("{}/{LEADER_EPOCHS}.tmp", self.dir)
    }
}

impl Written {
    fn is_empty(&self) -> bool {
        self.files.is_empty() && !self.has_new_names
    }

    fn sync(self, barrier: &Barrier<'_>, dir: &str) -> io::Result<()> {
        barrier.files(&self.files)?;
        if let Some(times) = self.times {
            let _ = times.sync(barrier);
        }
        if self.has_new_names {
            barrier.names(dir)?;
        }
        Ok(())
    }
}

impl FileWrite {
    /// Returns the file, unless it is optional and missing.
    fn run(&self, disk: &dyn Disk) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let file = if self.only_existing {
            match disk.open(&self.path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                other => other?,
            }
        } else {
            open_or_create(disk, &self.path)?
        };
        file.write_at(self.position, &[IoSlice::new(&self.bytes)])?;
        let end = self.position + self.bytes.len() as u64;
        if file.len_bytes()? > end {
            file.truncate(end)?;
        }
        Ok(Some(file))
    }
}

/// Replaces the content of a file that is usually new. A crash may leave it empty or torn.
fn write_whole(disk: &dyn Disk, path: &str, content: &[u8]) -> io::Result<Arc<dyn DiskFile>> {
    let file = match disk.create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => open_empty(disk, path)?,
        other => other?,
    };
    file.write_at(0, &[IoSlice::new(content)])?;
    Ok(file)
}
