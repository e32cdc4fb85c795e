//! The segments that one file of the journal has batches of, and how all of them are synced.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_protocol::types::Offset;

use super::{Append, LogState};
use crate::disk::{Disk, DiskFile, WHOLE_FILE_BYTES, is_out_of_descriptors};
use crate::log::sync_partition_metadata;

/// Beyond so many logs one sync of the file system takes the place of theirs. It also waits for
/// what other programs have written there, so a few logs are synced one by one.
const SINGLY_MAX: usize = 16;

/// What a log needs beside its batches: a folder, `partition.metadata` and a part of a block.
const LOG_BYTES: u64 = 12 << 10;

/// By folder.
#[derive(Clone, Default)]
pub(super) struct Covered(BTreeMap<Arc<str>, CoveredLog>);

#[derive(Clone, Default)]
pub(super) struct CoveredLog {
    state: Arc<LogState>,
    /// By base offset.
    segments: Vec<(Offset, Arc<dyn DiskFile>)>,
    has_new_names: bool,
}

impl Covered {
    pub(super) fn add(&mut self, append: &Append) {
        let log = match self.0.get_mut(&*append.folder) {
            Some(log) => log,
            None => self
                .0
                .entry(Arc::clone(&append.folder))
                .or_insert(CoveredLog {
                    state: Arc::clone(&append.log),
                    segments: Vec::with_capacity(1),
                    has_new_names: false,
                }),
        };
        log.add(append.base_offset, &append.file, append.has_new_names);
    }

    /// For a replay, which knows no logs and cannot tell which names are synced.
    pub(super) fn add_replayed(&mut self, folder: &str, base: Offset, file: &Arc<dyn DiskFile>) {
        let log = self.0.entry(Arc::from(folder)).or_default();
        log.add(base, file, true);
    }

    pub(super) fn segment(&self, folder: &str, base: Offset) -> Option<&Arc<dyn DiskFile>> {
        let mut segments = self.0.get(folder)?.segments.iter();
        segments.find_map(|(known, file)| (*known == base).then_some(file))
    }

    pub(super) fn contains(&self, folder: &str, below: Offset) -> bool {
        let segments = self.0.get(folder).map(|log| &log.segments);
        segments.is_some_and(|segments| segments.iter().any(|(base, _)| *base < below))
    }

    pub(super) fn remove(&mut self, folder: &str, below: Offset) {
        if let Some(log) = self.0.get_mut(folder) {
            log.segments.retain(|(base, _)| *base >= below);
            if log.segments.is_empty() {
                self.0.remove(folder);
            }
        }
    }

    /// The room that a replay may need beside that of the batches.
    pub(super) fn overhead_bytes(&self) -> u64 {
        self.0.len() as u64 * LOG_BYTES
    }

    /// A folder in which a sync has failed.
    pub(super) fn failed(&self) -> Option<&str> {
        let mut logs = self.0.iter();
        let failed = logs.find(|(_, log)| log.state.sync_failed.load(Ordering::Acquire));
        failed.map(|(folder, _)| &**folder)
    }

    /// Makes all segments durable, with their names.
    pub(super) fn sync(&self, disk: &dyn Disk) -> io::Result<()> {
        let is_open = |log: &CoveredLog| !log.state.is_closed.load(Ordering::Acquire);
        let logs: Vec<_> = self.0.iter().filter(|(_, log)| is_open(log)).collect();
        // Its error may be that of another program's file: then each log is synced by itself.
        let at_once = logs.len() > SINGLY_MAX && disk.sync_all().is_ok();
        for (folder, log) in &logs {
            let synced = match at_once {
                true => log.check_written_back(),
                false => log.sync(disk, folder),
            };
            match synced {
                Ok(()) => {}
                // The log was released and deleted meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) if is_out_of_descriptors(&error) => return Err(error),
                Err(error) => {
                    log.state.sync_failed.store(true, Ordering::Release);
                    return Err(error);
                }
            }
        }
        // After a sync of the file system this empties the disk's cache once more: ext4 without a
        // journal writes some metadata after it has done that.
        match at_once || logs.iter().any(|(_, log)| log.has_new_names) {
            true => disk.sync_dir(""),
            false => Ok(()),
        }
    }
}

impl CoveredLog {
    fn add(&mut self, base: Offset, file: &Arc<dyn DiskFile>, has_new_names: bool) {
        self.has_new_names |= has_new_names;
        match self.segments.iter_mut().rfind(|(known, _)| *known == base) {
            // An idle log lets go of its handle, and opens another.
            Some((_, known)) => known.clone_from(file),
            None => self.segments.push((base, Arc::clone(file))),
        }
    }

    fn sync(&self, disk: &dyn Disk, folder: &str) -> io::Result<()> {
        for (_, file) in &self.segments {
            file.sync_data()?;
        }
        if self.has_new_names {
            sync_partition_metadata(disk, folder)?;
            disk.sync_dir(folder)?;
        }
        Ok(())
    }

    /// Before Linux 5.8 a sync of the file system tells of no failed write, and later ones of those
    /// since the last such sync only. Each file's descriptor does.
    fn check_written_back(&self) -> io::Result<()> {
        let mut files = self.segments.iter().map(|(_, file)| file);
        files.try_for_each(|file| file.finish_write_back(WHOLE_FILE_BYTES..WHOLE_FILE_BYTES + 1))
    }
}
