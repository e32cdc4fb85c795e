//! Replaces a group's source segments with its rewritten output, so that a crash at any point
//! leaves one or the other.
//!
//! ```text
//! BASE.log.cleaned   written and synced                     recovery discards it
//! BASE.log.swap      renamed, directory synced              from here on recovery completes it
//! (sources renamed to *.deleted, index files of BASE removed, directory synced)
//! BASE.log           renamed over the first source, directory synced
//! ```
//!
//! These are Kafka's names, so either broker can complete a swap that the other left. The log knows
//! of the output from the second step on. Its lock is held only for renames, and syncs run without
//! it: [`Log::begin_swap`], [`Swap::commit`], [`Log::install`], [`Swap::sync`],
//! [`Log::finish_swap`], [`Swap::sync`]. A truncation in between first undoes or completes the
//! swap, and retention waits. The next checkpoint writes the new index files.
//!
//! Recovery identifies a swap's sources by the output's offsets, so sources after its last batch
//! reappear. They contain only records that later segments supersede, and the next round removes
//! them again.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_protocol::types::Offset;

use super::CompactionError;
use super::round::{Compaction, Rewritten, cleaned_path};
use crate::disk::{DirEntry, Disk, DiskFile, remove_if_exists};
use crate::layout::SegmentFile;
use crate::log::Log;
use crate::log::checkpoint::Writer;
use crate::log::error::{AtPath, LogError};
use crate::log::journaled::JournalLink;
use crate::log::retain::OldFiles;
use crate::log::scan::{ScanError, WALK_BYTES};
use crate::log::segment::{INDEX_FILES, Segment, path};
use crate::sync::Mutex;

/// The suffix of an output that replaces its sources, as in Kafka.
pub(in crate::log) const SWAP_SUFFIX: &str = ".swap";

fn swap_path(dir: &str, base: Offset) -> String {
    format!("{}{SWAP_SUFFIX}", path(dir, base, SegmentFile::Log))
}

/// The log's record that a group of segments is being replaced by its compacted output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) struct PendingSwap {
    base: Offset,
    /// Whether the output is part of the log, still under its temporary name.
    installed: bool,
}

/// The replacement of a group of segments by its compacted output, in progress.
pub(super) struct Swap {
    disk: Arc<dyn Disk>,
    dir: Arc<str>,
    writer: Arc<Mutex<Writer>>,
    /// The generation of the log's files when the swap began. Any change to them increments it.
    generation: u64,
    truncations: u64,
    base: Offset,
    /// The end offset of the sources.
    end: Offset,
    journal: Option<JournalLink>,
    output: Option<Rewritten>,
}

/// The result of [`Log::install`].
#[derive(Debug)]
pub(super) enum Installed {
    /// The output is installed. Holds the source segments' files, to be removed later.
    Done(OldFiles),
    /// A checkpoint is being written, so the caller must try again.
    Busy,
}

impl Swap {
    /// Renames the output to `.swap`, so that it takes effect even after a crash. Blocks on disk
    /// I/O.
    pub(super) fn commit(&self) -> Result<(), CompactionError> {
        // Holding this lock excludes a concurrent truncation.
        let writer = self.writer.lock();
        if writer.generation != self.generation {
            return Err(CompactionError::Overtaken);
        }
        if let Some(journal) = &self.journal {
            // The sources and all earlier segments are checkpointed, so they can be released from
            // the journal.
            let released = journal.release(&self.dir, self.end);
            released.map_err(|error| CompactionError::io(&self.dir, error))?;
        }
        let to = swap_path(&self.dir, self.base);
        let from = cleaned_path(&self.dir, self.base);
        match self.disk.rename(&from, &to) {
            Ok(()) => self.sync(),
            Err(error) => Err(CompactionError::io_or_overtaken(&to, error)),
        }
    }

    /// Keeps the first source open. Otherwise the rename over it would free its pages and blocks
    /// under the log's lock, which takes a fifth of a second per gigabyte.
    pub(super) fn hold_source(&self) -> OldFiles {
        let source = path(&self.dir, self.base, SegmentFile::Log);
        let mut old = OldFiles::none(&self.disk);
        old.replaced = self.disk.open(&source).and_then(DiskFile::pin).ok();
        old
    }

    /// Waits for the checkpoint that is being written.
    pub(super) fn wait_for_writer(&self) {
        drop(self.writer.lock());
    }

    /// Syncs the log's directory, which makes the preceding renames durable. Blocks on disk I/O.
    pub(super) fn sync(&self) -> Result<(), CompactionError> {
        let synced = self.disk.sync_dir(&self.dir);
        synced.map_err(|error| CompactionError::io(&self.dir, error))
    }
}

impl Log {
    /// Starts replacing the output's sources, provided that they are unchanged.
    pub(super) fn begin_swap(&mut self, output: Rewritten) -> Result<Swap, CompactionError> {
        self.check_usable()?;
        if output.truncations != self.truncations || self.sources_of(&output).is_none() {
            return Err(CompactionError::Overtaken);
        }
        let base = output.extents[0].base_offset;
        self.swap = Some(PendingSwap {
            base,
            installed: false,
        });
        Ok(Swap {
            disk: Arc::clone(&self.disk),
            dir: Arc::clone(&self.dir),
            writer: Arc::clone(&self.writer),
            generation: self.generation,
            truncations: self.truncations,
            base,
            end: output.extents[output.extents.len() - 1].end_offset,
            journal: self.journal.clone(),
            output: Some(output),
        })
    }

    /// Returns the segment indexes of the sources, if they still exist unchanged.
    fn sources_of(&self, output: &Rewritten) -> Option<std::ops::Range<usize>> {
        let base = output.extents.first()?.base_offset;
        let first = self.segment_at(base)?;
        let end = first + output.extents.len();
        let same = |(at, extent): (usize, &super::plan::Extent)| {
            self.segments.get(at).is_some_and(|segment| {
                segment.base_offset == extent.base_offset
                    && u64::from(segment.size_bytes) == extent.size_bytes
                    && self.segment_end(at) == extent.end_offset
            })
        };
        // The active segment is never a source.
        let sealed = end < self.segments.len();
        (sealed && (first..end).zip(&output.extents).all(same)).then_some(first..end)
    }

    /// Abandons a swap whose [`Swap::commit`] failed. Blocks on disk I/O.
    pub(super) fn abandon_swap(&mut self, swap: &Swap) -> Result<(), LogError> {
        let own = |pending: &PendingSwap| pending.base == swap.base && !pending.installed;
        if self.truncations == swap.truncations && self.swap.as_ref().is_some_and(own) {
            let settled = self.settle_swap();
            // If the output stays on disk, recovery would apply it after any later crash, so poison
            // the log.
            self.poisoned |= settled.is_err();
            return settled;
        }
        Ok(())
    }

    /// Replaces the sources with the output for all later reads.
    pub(super) fn install(&mut self, swap: &mut Swap) -> Result<Installed, CompactionError> {
        self.check_usable()?;
        let pending = PendingSwap {
            base: swap.base,
            installed: false,
        };
        let writer = Arc::clone(&self.writer);
        let Some(mut writer) = writer.try_lock() else {
            return Ok(Installed::Busy);
        };
        let unchanged = self.truncations == swap.truncations && self.swap == Some(pending);
        let Some(output) = swap.output.take().filter(|_| unchanged) else {
            return Err(CompactionError::Overtaken);
        };
        let Some(places) = self.sources_of(&output) else {
            return Err(CompactionError::Overtaken);
        };
        // Invalidate any running checkpoint, which must not write the sources' indexes.
        self.generation += 1;
        self.forget_damaged();
        writer.generation = self.generation;
        let mut old = OldFiles::none(&self.disk);
        if let Err(error) = self.retire_sources(&output, &mut old) {
            self.poisoned = true;
            return Err(error.into());
        }
        let first = &self.segments[places.start];
        let segment = Segment::rewritten(
            swap.base,
            output.size_bytes,
            first.created_ms,
            Arc::clone(&output.file),
            output.index,
        );
        self.size_bytes += u64::from(output.size_bytes);
        for removed in self.segments.splice(places, [segment]) {
            self.size_bytes -= u64::from(removed.size_bytes);
            old.segments += 1;
            old.size_bytes += u64::from(removed.size_bytes);
        }
        // The tail cache may hold records that were removed.
        self.tail.clear();
        if let Some(last) = output.extents.last() {
            self.sparse_to = self.sparse_to.max(last.end_offset);
        }
        // Mark the log as compacted, so that a check after a crash expects gaps in the offsets.
        self.compacted_to = self.compacted_to.max(self.segments_start().next());
        self.swap = Some(PendingSwap {
            installed: true,
            ..pending
        });
        self.indexes_unwritten = true;
        Ok(Installed::Done(old))
    }

    /// Renames the sources away. The first one keeps its name, which the output takes over, and
    /// only loses its indexes.
    fn retire_sources(&self, output: &Rewritten, old: &mut OldFiles) -> Result<(), LogError> {
        for extent in output.extents.iter().skip(1) {
            self.rename_segment_files(extent.base_offset, &mut old.paths)?;
        }
        self.remove_index_files(output.extents[0].base_offset)
    }

    /// Gives the output its final name, once the removal of the sources is durable.
    pub(super) fn finish_swap(&mut self, swap: &Swap) -> Result<(), CompactionError> {
        let pending = PendingSwap {
            base: swap.base,
            installed: true,
        };
        if self.truncations != swap.truncations || self.swap != Some(pending) {
            return Ok(());
        }
        self.give_final_name(swap.base)?;
        Ok(())
    }

    fn give_final_name(&mut self, base: Offset) -> Result<(), LogError> {
        let from = swap_path(&self.dir, base);
        let to = path(&self.dir, base, SegmentFile::Log);
        if let Err(error) = self.disk.rename(&from, &to) {
            self.poisoned = true;
            return Err(LogError::io(from, error));
        }
        if let Some(at) = self.segment_at(base) {
            self.segments[at].set_final_name();
        }
        self.swap = None;
        Ok(())
    }

    /// Completes or undoes a pending swap before the log is truncated. Blocks on disk I/O.
    pub(in crate::log) fn settle_swap(&mut self) -> Result<(), LogError> {
        let Some(pending) = self.swap else {
            return Ok(());
        };
        if pending.installed {
            self.sync_directory()?;
            self.give_final_name(pending.base)?;
        } else {
            for from in [
                swap_path(&self.dir, pending.base),
                cleaned_path(&self.dir, pending.base),
            ] {
                remove_if_exists(&*self.disk, &from).at_path(&from)?;
            }
            self.swap = None;
        }
        self.sync_directory()
    }

    /// Records the end of a compaction round whose groups are all swapped in.
    pub(super) fn finish_compaction(&mut self, round: &Compaction) -> Result<(), CompactionError> {
        if round.truncations != self.truncations {
            return Err(CompactionError::Overtaken);
        }
        self.set_compacted_to(round.end_offset);
        Ok(())
    }

    /// Poisons the log, because the state of its file names on disk is unknown.
    pub(super) fn poison(&mut self) {
        self.poisoned = true;
    }

    /// Sets the offset below which the log is compacted, as stored in the cleaner checkpoint.
    pub fn set_compacted_to(&mut self, offset: Offset) {
        self.compacted_to = offset.min(self.log_end_offset);
        self.sparse_to = self.sparse_to.max(self.compacted_to);
        self.check_window();
    }

    /// Returns the first dirty offset, for the cleaner checkpoint.
    pub fn compacted_to(&self) -> Offset {
        self.compacted_to
    }
}

/// Completes the swaps that a crash interrupted, before the log is loaded. `entries` is the
/// directory listing. Returns true if anything changed.
pub(in crate::log) fn complete_swaps(
    disk: &dyn Disk,
    dir: &str,
    entries: &[DirEntry],
) -> Result<bool, LogError> {
    let swaps = || {
        entries
            .iter()
            .filter_map(|entry| Some((entry, entry.name.strip_suffix(SWAP_SUFFIX)?)))
    };
    let mut changed = false;
    for (entry, name) in swaps() {
        changed = true;
        match SegmentFile::parse(name) {
            Some((base, SegmentFile::Log)) => complete_swap(disk, dir, entries, entry, base)?,
            // Index files are rebuilt, so discard their swap files.
            _ => {
                let path = format!("{dir}/{}", entry.name);
                remove_if_exists(disk, &path).at_path(&path)?;
            }
        }
    }
    Ok(changed)
}

fn complete_swap(
    disk: &dyn Disk,
    dir: &str,
    entries: &[DirEntry],
    entry: &DirEntry,
    base: Offset,
) -> Result<(), LogError> {
    let from = format!("{dir}/{}", entry.name);
    let io = |error| LogError::io(dir, error);
    let Some(end) = end_of(disk, dir, entry, base)? else {
        // The swap file is empty or, since it was synced before its rename, corrupt. Keep the
        // sources, which are still valid.
        return remove_if_exists(disk, &from).map_err(io);
    };
    let sources: BTreeSet<Offset> = entries
        .iter()
        .filter_map(|entry| SegmentFile::parse(&entry.name))
        .filter(|(_, kind)| *kind != SegmentFile::ProducerSnapshot)
        .map(|(offset, _)| offset)
        .filter(|offset| (base..end).contains(offset))
        .collect();
    for source in &sources {
        let log = path(dir, *source, SegmentFile::Log);
        if *source != base {
            remove_if_exists(disk, &log).map_err(io)?;
        }
        for kind in INDEX_FILES {
            remove_if_exists(disk, &path(dir, *source, kind)).map_err(io)?;
        }
    }
    disk.sync_dir(dir).map_err(io)?;
    disk.rename(&from, &path(dir, base, SegmentFile::Log))
        .map_err(io)?;
    disk.sync_dir(dir).map_err(io)
}

/// Returns the offset after a swap file's last batch, or `None` if the file is empty or corrupt.
fn end_of(
    disk: &dyn Disk,
    dir: &str,
    entry: &DirEntry,
    base: Offset,
) -> Result<Option<Offset>, LogError> {
    let path = format!("{dir}/{}", entry.name);
    let Ok(size_bytes) = u32::try_from(entry.len_bytes) else {
        return Ok(None);
    };
    let file = disk.open(&path).at_path(&path)?;
    let segment = Segment::existing(base, size_bytes, 0);
    let mut buffer = vec![0; WALK_BYTES];
    let mut scan = segment.scan(&*file, 0, &mut buffer);
    let mut end = base;
    loop {
        match scan.next() {
            Ok(None) => return Ok((size_bytes > 0).then_some(end)),
            Ok(Some(found)) if scan.crc_is_valid(&found).at_path(&path)? => {
                end = found.header.last_offset().next();
            }
            Ok(Some(_)) | Err(ScanError::Bad { .. }) => return Ok(None),
            Err(ScanError::Io(error)) => return Err(LogError::io(path, error)),
        }
    }
}
