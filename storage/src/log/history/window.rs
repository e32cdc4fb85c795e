//! The two files that say where a log's window begins. That of compaction is replaced atomically
//! before a record goes. That of deletion is overwritten without a sync: the log start tells when
//! it is lost or stale.

use std::io::{self, IoSlice};

use super::format::{Edge, PAGE_BYTES};
use super::timeline::{Files, Timeline};
use crate::disk::{Disk, write_file_atomically};
use crate::log::checkpoint::open_or_create;
use crate::log::error::LogError;

pub(super) const AFTER_COMPACTION: &str = "window-after-compaction";
pub(super) const AFTER_DELETION: &str = "window-after-deletion";

/// Records are about to be taken out of a log that is not open: its window will begin with the next
/// start, as after any damage to this file.
pub(in crate::log) fn close_window(disk: &dyn Disk, dir: &str) -> Result<(), LogError> {
    let path = format!("{dir}/{AFTER_COMPACTION}");
    write_file_atomically(disk, &path, &[0]).map_err(|error| LogError::io(path, error))
}

impl Timeline {
    /// False when the file of compaction is damaged.
    pub(super) fn load_window(&self, has: &dyn Fn(&str) -> bool) -> Result<bool, LogError> {
        self.with_files(|files| {
            let read = |name| -> io::Result<Option<Edge>> {
                if !has(name) {
                    return Ok(Some(Edge::default()));
                }
                let mut bytes = [0; PAGE_BYTES as usize];
                let len = self.disk.open(&files.path(name))?.read_at(0, &mut bytes)?;
                Ok(Edge::decode(&bytes[..len]))
            };
            let (deletion, compaction) = (read(AFTER_DELETION)?, read(AFTER_COMPACTION)?);
            files.deletion = deletion.unwrap_or_default();
            files.compaction = compaction.unwrap_or_default();
            let mut memory = self.memory.lock();
            (memory.deletion, memory.compaction) = (files.deletion, files.compaction);
            memory.shrunk_to = files.compaction.below.min(files.compaction.cut);
            memory.tick(files.deletion.max(files.compaction).time_ms.unwrap_or(0));
            Ok(compaction.is_some())
        })
    }

    pub(in crate::log) fn compaction(&self) -> Edge {
        self.memory.lock().compaction
    }

    /// Moves the window before records are compacted, or before compacted ones are appended to a
    /// copy, whose directory must exist. Blocks on the disk if that is news.
    pub fn note_compaction(&self, edge: Edge) -> Result<(), LogError> {
        let mut memory = self.memory.lock();
        memory.compaction = memory.compaction.max(edge);
        memory.tick(edge.time_ms.unwrap_or(0));
        drop(memory);
        self.with_files(|files| self.write_window(files, false))
    }

    pub(super) fn write_window(&self, files: &mut Files, syncs: bool) -> io::Result<()> {
        let memory = self.memory.lock();
        let (deletion, compaction) = (memory.deletion, memory.compaction);
        drop(memory);
        if compaction != files.compaction {
            let path = files.path(AFTER_COMPACTION);
            write_file_atomically(&*self.disk, &path, &compaction.encode())?;
            files.compaction = compaction;
        }
        if deletion != files.deletion || (syncs && files.deletion_unsynced) {
            let file = open_or_create(&*self.disk, &files.path(AFTER_DELETION))?;
            file.write_at(0, &[IoSlice::new(&deletion.encode())])?;
            if syncs {
                file.sync_data()?;
            }
            (files.deletion, files.deletion_unsynced) = (deletion, !syncs);
        }
        Ok(())
    }
}
