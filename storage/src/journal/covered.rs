//! Tracks the segments whose batches are in one journal file, and syncs them.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_protocol::types::Offset;

use super::{Append, LogState};
use crate::disk::{Disk, DiskFile, WHOLE_FILE_BYTES, is_out_of_descriptors};
use crate::log::sync_partition_metadata;

/// With more logs than this, one `syncfs` replaces their individual syncs. It also waits for other
/// programs' writes, so a small number of logs is synced one by one.
const SINGLY_MAX: usize = 16;

/// The space that a log needs besides its batches: a folder, `partition.metadata` and a partial
/// block.
const LOG_BYTES: u64 = 12 << 10;

/// The logs that have batches in one journal file, by folder.
#[derive(Clone, Default)]
pub(super) struct Covered(BTreeMap<Arc<str>, CoveredLog>);

#[derive(Clone, Default)]
pub(super) struct CoveredLog {
    state: Arc<LogState>,
    /// The covered segments, by base offset.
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

    /// Adds a segment during a replay, which has no log objects and must assume that names are
    /// unsynced.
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

    /// Returns the space that a replay may need in addition to the batches.
    pub(super) fn overhead_bytes(&self) -> u64 {
        self.0.len() as u64 * LOG_BYTES
    }

    /// Returns a folder in which a sync has failed, if any.
    pub(super) fn failed(&self) -> Option<&str> {
        let mut logs = self.0.iter();
        let failed = logs.find(|(_, log)| log.state.sync_failed.load(Ordering::Acquire));
        failed.map(|(folder, _)| &**folder)
    }

    /// Makes all segments durable, with their names.
    pub(super) fn sync(&self, disk: &dyn Disk) -> io::Result<()> {
        let is_open = |log: &CoveredLog| !log.state.is_closed.load(Ordering::Acquire);
        let logs: Vec<_> = self.0.iter().filter(|(_, log)| is_open(log)).collect();
        // If `syncfs` is not reliable here, or reports an error that may concern another program's
        // file, fall back to syncing each log.
        let folders: Vec<&str> = logs.iter().map(|(folder, _)| &***folder).collect();
        let at_once = logs.len() > SINGLY_MAX && disk.sync_folders(&folders).is_ok();
        for (folder, log) in &logs {
            let synced = if at_once {
                log.check_written_back()
            } else {
                log.sync(disk, folder)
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
        if !at_once && logs.iter().any(|(_, log)| log.has_new_names) {
            disk.sync_dir("")
        } else {
            Ok(())
        }
    }
}

impl CoveredLog {
    fn add(&mut self, base: Offset, file: &Arc<dyn DiskFile>, has_new_names: bool) {
        self.has_new_names |= has_new_names;
        match self.segments.iter_mut().rfind(|(known, _)| *known == base) {
            // An idle log drops its file handle and later opens a new one.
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

    /// Checks each segment's descriptor for write errors. Before Linux 5.8, `syncfs` reports none,
    /// and later versions report only those since the previous `syncfs`.
    fn check_written_back(&self) -> io::Result<()> {
        let mut files = self.segments.iter().map(|(_, file)| file);
        files.try_for_each(|file| file.finish_write_back(WHOLE_FILE_BYTES..WHOLE_FILE_BYTES + 1))
    }
}
