//! The two files that record where a log's window, the range of past states that can be rebuilt
//! exactly, begins. The compaction file is replaced atomically before any record is removed. The
//! deletion file is overwritten in place, and synced only if it has earlier start offsets, because
//! the log start offset reveals when it is lost or stale.

use std::io::{self, IoSlice};

use ottla_protocol::append_times::WindowBound;
use ottla_protocol::types::Offset;

use super::format::{decode_bounds, encode_bounds};
use super::timeline::{Files, Timeline};
use crate::disk::{Disk, open_or_create, read_file, write_file_atomically};
use crate::log::error::{AtPath, LogError};

pub(super) const AFTER_COMPACTION: &str = "window-after-compaction";
pub(super) const AFTER_DELETION: &str = "window-after-deletion";
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Invalidates the compaction window file of a closed log from which records are about to be
/// removed. No state before the next startup will count as exact, as after any damage to this file.
pub(in crate::log) fn close_window(disk: &dyn Disk, dir: &str) -> Result<(), LogError> {
    let path = format!("{dir}/{AFTER_COMPACTION}");
    write_file_atomically(disk, &path, &[0]).at_path(&path)
}

/// Returns the offset below which a closed log was compacted, or zero if its file does not record
/// one.
pub(in crate::log) fn compacted_below(disk: &dyn Disk, dir: &str) -> Offset {
    compaction_bound(disk, dir).below
}

pub(in crate::log) fn compaction_bound(disk: &dyn Disk, dir: &str) -> WindowBound {
    read_bound(disk, dir, AFTER_COMPACTION)
}

/// Returns the log start offset that a closed log's folder records, or zero if it records none.
pub(crate) fn deleted_below(disk: &dyn Disk, dir: &str) -> Offset {
    read_bound(disk, dir, AFTER_DELETION).below
}

fn read_bound(disk: &dyn Disk, dir: &str, name: &str) -> WindowBound {
    let bytes = read_file(disk, &format!("{dir}/{name}"), FILE_BYTES_MAX);
    let bounds = bytes.ok().and_then(|bytes| decode_bounds(&bytes));
    bounds.unwrap_or_default().0
}

impl Timeline {
    /// Loads both window files. Returns false if the compaction file is damaged.
    pub(super) fn load_window(&self, has: &dyn Fn(&str) -> bool) -> Result<bool, LogError> {
        self.with_files(|files| {
            let read = |name| -> io::Result<Option<(WindowBound, Vec<WindowBound>)>> {
                if !has(name) {
                    return Ok(Some(Default::default()));
                }
                let file = self.disk.open(&files.path(name))?;
                let mut bytes = vec![0; file.len_bytes()?.min(FILE_BYTES_MAX) as usize];
                let len = file.read_at(0, &mut bytes)?;
                Ok(decode_bounds(&bytes[..len]))
            };
            let deletion = read(AFTER_DELETION)?;
            let compaction = read(AFTER_COMPACTION)?;
            let is_sound = compaction.is_some();
            (files.deletion, files.earlier) = deletion.unwrap_or_default();
            let (compaction, more) = compaction.unwrap_or_default();
            files.compaction = compaction;
            files.purged_below = more.first().unwrap_or(&compaction).below;
            files.cleaned_to = more.get(1).map_or(Offset::ZERO, |bound| bound.below);
            let mut memory = self.memory.lock();
            memory.deletion = files.deletion;
            memory.compaction = files.compaction;
            memory.earlier = files.earlier.clone();
            memory.purged_below = files.purged_below;
            memory.cleaned_to = files.cleaned_to;
            memory.shrunk_to = files.compaction.below.min(files.compaction.cut);
            memory.tick(files.deletion.max(files.compaction).time_ms.unwrap_or(0));
            Ok(is_sound)
        })
    }

    pub fn compaction(&self) -> WindowBound {
        self.memory.lock().compaction
    }

    pub(in crate::log) fn purged_below(&self) -> Offset {
        self.memory.lock().purged_below
    }

    pub(in crate::log) fn cleaned_to(&self) -> Offset {
        self.memory.lock().cleaned_to
    }

    /// Notes that this cluster, and not only a mirror's source, compacts the log below `offset`.
    /// Call it before [`Timeline::note_compaction`], which stores it.
    pub fn note_cleaned_to(&self, offset: Offset) {
        let mut memory = self.memory.lock();
        memory.cleaned_to = memory.cleaned_to.max(offset);
    }

    /// Advances the start of the window (the past states that can be rebuilt) before records are
    /// compacted, or before compacted batches are appended to a copy, whose directory must exist.
    /// Blocks on disk I/O if the window changes. All removed tombstones and markers are below
    /// `purged_below`.
    pub fn note_compaction(
        &self,
        bound: WindowBound,
        purged_below: Offset,
    ) -> Result<(), LogError> {
        let mut memory = self.memory.lock();
        memory.compaction = memory.compaction.max(bound);
        memory.purged_below = memory.purged_below.max(purged_below);
        memory.tick(bound.time_ms.unwrap_or(0));
        drop(memory);
        self.with_files(|files| self.write_window(files, false))
    }

    pub(super) fn write_window(&self, files: &mut Files, syncs: bool) -> io::Result<()> {
        let memory = self.memory.lock();
        let deletion = memory.deletion;
        let compaction = memory.compaction;
        let purged_below = memory.purged_below;
        let cleaned_to = memory.cleaned_to.min(compaction.below);
        let earlier = (memory.earlier != files.earlier).then(|| memory.earlier.clone());
        drop(memory);
        let stored = (files.compaction, files.purged_below, files.cleaned_to);
        if (compaction, purged_below, cleaned_to) != stored {
            let more = [purged_below, cleaned_to].map(|below| WindowBound {
                below,
                ..WindowBound::default()
            });
            let path = files.path(AFTER_COMPACTION);
            write_file_atomically(&*self.disk, &path, &encode_bounds(&compaction, &more))?;
            files.compaction = compaction;
            files.purged_below = purged_below;
            files.cleaned_to = cleaned_to;
        }
        let syncs = syncs || earlier.is_some();
        if deletion != files.deletion || earlier.is_some() || (syncs && files.deletion_unsynced) {
            let file = open_or_create(&*self.disk, &files.path(AFTER_DELETION))?;
            let bytes = encode_bounds(&deletion, earlier.as_ref().unwrap_or(&files.earlier));
            file.write_at(0, &[IoSlice::new(&bytes)])?;
            if syncs {
                file.sync_data()?;
            }
            files.writes += 1;
            files.deletion = deletion;
            files.deletion_unsynced = !syncs;
            files.earlier = earlier.unwrap_or_else(|| std::mem::take(&mut files.earlier));
        }
        Ok(())
    }
}
