//! Makes a log durable, by flushes (segments only) and checkpoints (also indexes, epochs and
//! producer snapshots).
//!
//! The work is prepared under the partition's lock, run without it, and completed under it. This
//! module enforces the order: first the segments are synced, then the other files are written and
//! synced (`checkpoint/files.rs`). Only then may the checkpointed offset advance. A producer
//! snapshot in the directory thus guarantees that everything below it is on disk. The checkpoints
//! of many logs can run together and share their syncs.
//!
//! A failed segment sync poisons the log, because the kernel has marked the pages clean and a
//! second sync would falsely succeed. A checkpoint file that cannot be written only leaves the
//! checkpoint unchanged, and a flush that lacked a file descriptor remains due. The caller decides
//! when to flush.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_protocol::types::Offset;

use super::error::{AtPath, LogError};
use super::index::{self, Persisted, SegmentIndex};
use super::journaled::FilePosition;
use super::producers::snapshot;
use super::segment::{Segment, path};
use super::unsynced::Barrier;
use super::zeros::ZerosMark;
use super::{Log, metadata};
use crate::checkpoint::format_leader_epochs;
use crate::disk::{
    Disk, DiskFile, UnsyncedPermit, WHOLE_FILE_BYTES, clone_error, is_out_of_descriptors, parent,
    remove_if_exists,
};
use crate::journal::{Append, LogState};
use crate::layout::SegmentFile;
use crate::lazy::Empty;
use crate::sync::Mutex;

mod files;
#[cfg(test)]
mod tests;

pub(super) use files::Writer;
use files::{CheckpointWork, FileWrite, write_files};

/// A checkpoint writes the active segment's indexes only after this many new bytes, because
/// recovery scans less than that quickly.
const ACTIVE_INDEX_STEP_BYTES: u32 = 4 << 20;

/// The syncs that make the log durable up to an offset.
pub struct FlushWork {
    /// The log end offset at the time the flush was prepared.
    pub up_to: Offset,
    /// The segments that hold unsynced bytes.
    pub files: Vec<Arc<dyn DiskFile>>,
    /// Whether `partition.metadata` must be synced too.
    sync_metadata: bool,
    disk: Arc<dyn Disk>,
    dir: Arc<str>,
    sync_directory: bool,
    sync_parent: bool,
    directory_changes: u64,
    generation: u64,
    truncations: u64,
    checkpoint: Option<Box<CheckpointWork>>,
    /// The state of the zeros written ahead; see [`Log::write_zeros_ahead`].
    zeros: ZerosMark,
    /// The file position of `up_to`.
    end: FilePosition,
    /// The state shared with the journal, if the log has one.
    state: Option<Arc<LogState>>,
    /// The data that the journal can take instead of the syncs. `is_journaled` is set once it has.
    pub(super) append: Option<Append>,
    pub(super) is_journaled: bool,
    pub(super) permit: Option<UnsyncedPermit>,
}

/// The checkpoints that a log has begun.
#[derive(Default)]
pub(super) struct Begun {
    count: u64,
    /// The snapshots of unfinished checkpoints. Their files may exist although the log does not
    /// list them, and a truncation must remove them too.
    snapshots: Vec<Offset>,
}

impl Empty for Begun {
    const EMPTY: &'static Self = &Begun {
        count: 0,
        snapshots: Vec::new(),
    };
}

impl FlushWork {
    /// Whether there is nothing to do, in which case the work need not be run or finished.
    pub fn is_empty(&self) -> bool {
        !self.has_syncs() && self.checkpoint.is_none()
    }

    fn has_syncs(&self) -> bool {
        !self.files.is_empty() || self.sync_metadata || self.sync_directory
    }

    /// Returns the memory that the content of the checkpoint's files takes.
    pub fn checkpoint_bytes(&self) -> usize {
        self.checkpoint.as_ref().map_or(0, |one| one.size_bytes())
    }

    /// Starts write-back of the data that [`FlushWork::run`] will wait for. This hint helps when
    /// several logs are flushed in sequence.
    pub fn start(&self) {
        for file in &self.files {
            let _ = file.start_write_back(0..WHOLE_FILE_BYTES);
        }
    }

    /// Blocks on the disk; call it without the partition's lock, and only once. An error means
    /// that the segments' bytes may be lost.
    pub fn run(&self) -> io::Result<()> {
        self.sync_segments(&Barrier::singly(&*self.disk))?;
        if let Some(checkpoint) = self.checkpoint.as_deref() {
            write_files(&*self.disk, vec![checkpoint]);
        }
        Ok(())
    }

    /// Like [`FlushWork::run`] for each work, but with a number of syncs that does not depend on
    /// the number of logs, if the disk allows it. The logs must be in the root of the same disk.
    pub fn run_together(works: &[&FlushWork]) -> Vec<io::Result<()>> {
        let Some(disk) = works.first().map(|work| &*work.disk) else {
            return Vec::new();
        };
        let unsynced = works.iter().filter(|it| it.has_syncs() || it.sync_parent);
        let folders: Vec<&str> = unsynced.map(|work| &*work.dir).collect();
        let barrier = Barrier::over(disk, &folders);
        let results: Vec<_> = works.iter().map(|it| it.sync_segments(&barrier)).collect();
        let synced = works.iter().zip(&results).filter(|(_, it)| it.is_ok());
        let checkpoints = synced.filter_map(|(work, _)| work.checkpoint.as_deref());
        write_files(disk, checkpoints.collect());
        results
    }

    fn sync_segments(&self, barrier: &Barrier<'_>) -> io::Result<()> {
        let synced = self.sync_files(barrier);
        if let Some(state) = &self.state {
            // The journal syncs the same files, and the kernel reports an error to only one of the
            // two, so they share it.
            if synced.as_ref().is_err_and(|e| !is_out_of_descriptors(e)) {
                state.sync_failed.store(true, Ordering::Release);
            } else if state.sync_failed.load(Ordering::Acquire) {
                return Err(io::Error::other("an earlier sync of the log failed"));
            }
        }
        synced
    }

    fn sync_files(&self, barrier: &Barrier<'_>) -> io::Result<()> {
        barrier.files(&self.files)?;
        if self.sync_metadata && !barrier.is_passed() {
            metadata::sync(&*self.disk, &self.dir)?;
        }
        if self.sync_directory {
            barrier.names(&self.dir)?;
        }
        if self.sync_parent {
            barrier.names(parent(&self.dir))?;
        }
        Ok(())
    }
}

impl Log {
    /// Prepares the syncs that make all appends so far durable, for acknowledgements.
    pub fn begin_flush(&self) -> FlushWork {
        let mut work = FlushWork {
            up_to: self.recovery_point,
            files: Vec::new(),
            sync_metadata: false,
            disk: Arc::clone(&self.disk),
            dir: Arc::clone(&self.dir),
            sync_directory: false,
            sync_parent: false,
            directory_changes: self.directory.changes,
            generation: self.generation,
            truncations: self.truncations,
            checkpoint: None,
            zeros: self.zeros.mark(),
            end: self.files_end(),
            state: self.journal.as_ref().map(|link| Arc::clone(link.state())),
            append: None,
            is_journaled: false,
            permit: None,
        };
        if self.poisoned {
            return work;
        }
        self.resume_buffering();
        work.up_to = self.log_end_offset;
        work.sync_metadata = self.directory.metadata_unsynced;
        if self.recovery_point < self.log_end_offset {
            let unsynced = &self.segments[self.segment_of(self.recovery_point)..];
            work.files.extend(unsynced.iter().map(|segment| {
                Arc::clone(
                    segment
                        .open_file()
                        .expect("an unsynced segment keeps its handle"),
                )
            }));
        }
        self.zeros.add_trimmed_files(&mut work.files);
        work.sync_directory = self.directory.changes > self.directory.synced;
        work.sync_parent = self.directory.new;
        work
    }

    /// Flushes the log synchronously, while the caller holds the log's lock.
    pub(super) fn flush_now(&mut self) -> Result<(), LogError> {
        self.run_now(self.begin_flush())
    }

    /// Runs and finishes a flush or a checkpoint while the caller holds the log's lock. A
    /// checkpoint file that cannot be written is an error too.
    pub(super) fn run_now(&mut self, work: FlushWork) -> Result<(), LogError> {
        let result = work.run();
        let failed = match &result {
            Err(error) => Some(clone_error(error)),
            Ok(()) => work.checkpoint_error(),
        };
        self.finish_flush(work, result);
        failed.map_or(Ok(()), Err).at_path(&self.dir)
    }

    /// Whether the log was truncated since the work was prepared, which makes the work's offsets
    /// meaningless.
    pub fn was_truncated_since(&self, work: &FlushWork) -> bool {
        work.truncations != self.truncations
    }

    /// Like [`Log::begin_flush`], plus the files that let the next startup trust everything up to
    /// this point. Call it every few dozen megabytes, every few seconds, and after a roll.
    pub fn begin_checkpoint(&self) -> FlushWork {
        self.checkpoint_work(false)
    }

    /// Like [`Log::begin_checkpoint`], but writes all indexes, so that an idle log can release
    /// them.
    pub fn begin_idle_checkpoint(&self) -> FlushWork {
        self.checkpoint_work(true)
    }

    /// Prepares a checkpoint. With `all`, the active segment's indexes are written however little
    /// was appended.
    fn checkpoint_work(&self, all: bool) -> FlushWork {
        let mut work = self.begin_flush();
        let epochs_changed = self.epochs_version > self.epochs_written;
        let behind = self.checkpointed < self.log_end_offset || !self.pending_snapshots.is_empty();
        let wanted = behind || epochs_changed || self.indexes_unwritten || all;
        if self.poisoned || !self.directory.exists || !wanted {
            return work;
        }
        let epochs = epochs_changed.then(|| self.epochs.preceded_by(&self.deleted_epochs));
        let mut checkpoint = CheckpointWork {
            writer: Arc::clone(&self.writer),
            generation: self.generation,
            number: 0,
            dir: Arc::clone(&self.dir),
            timeline: Arc::clone(self.timeline()),
            writes: Vec::new(),
            indexes: Vec::new(),
            idle_producers: self.idle_producers.unwritten(),
            snapshots: self.pending_snapshots.clone(),
            obsolete_snapshots: Vec::new(),
            epochs: epochs.map(|epochs| format_leader_epochs(epochs.entries())),
            epochs_version: self.epochs_version,
            outcome: Mutex::new(None),
        };
        self.collect_indexes(all, &mut checkpoint);
        self.collect_snapshots(&mut checkpoint);
        let idle = checkpoint.writes.is_empty()
            && checkpoint.idle_producers.is_empty()
            && checkpoint.snapshots.is_empty()
            && checkpoint.epochs.is_none();
        if !idle {
            let mut begun = self.begun.lock();
            begun.count += 1;
            checkpoint.number = begun.count;
            for (offset, _) in &checkpoint.snapshots {
                if !begun.snapshots.contains(offset) {
                    begun.snapshots.push(*offset);
                }
            }
            work.checkpoint = Some(Box::new(checkpoint));
        }
        work
    }

    fn collect_indexes(&self, all: bool, checkpoint: &mut CheckpointWork) {
        let active = self.segments.len().saturating_sub(1);
        for (at, segment) in self.segments.iter().enumerate() {
            let Some(index) = segment.loaded_index() else {
                continue;
            };
            let grown = segment.size_bytes.saturating_sub(index.persisted.at_bytes);
            // Aborted transactions below the checkpoint must all be in the file: recovery looks
            // for later ones only.
            let aborted = index.aborted.len() > index.persisted.aborted;
            let wanted = at < active || all || aborted || grown >= ACTIVE_INDEX_STEP_BYTES;
            // Next to an offset index, a missing transaction index means that there are no aborted
            // transactions, so they must be known first.
            let known = index.aborted_known;
            if wanted && known && !index.persisted.covers(index) {
                index_writes(&self.dir, segment, index, &mut checkpoint.writes);
                let persisted = index.fully_persisted(segment.size_bytes);
                checkpoint.indexes.push((segment.base_offset, persisted));
            }
        }
    }

    fn collect_snapshots(&self, checkpoint: &mut CheckpointWork) {
        let here = self.log_end_offset;
        let written = |offset: &Offset| self.snapshots.contains(offset);
        let pending = checkpoint
            .snapshots
            .iter()
            .any(|(offset, _)| *offset == here);
        if !pending && !written(&here) {
            checkpoint
                .snapshots
                .push((here, snapshot::encode(&self.producers)));
        }
        // Keep one snapshot per segment, as Kafka does, and the newest two, because the directory's
        // recovery point may still refer to the previous one.
        let previous = self.snapshots.range(..here).next_back();
        let base = |offset: &Offset| self.segment_at(*offset).is_some();
        let obsolete =
            |offset: &&Offset| **offset != here && Some(*offset) != previous && !base(offset);
        checkpoint
            .obsolete_snapshots
            .extend(self.snapshots.iter().filter(obsolete));
    }

    /// Applies the result of [`FlushWork::run`]. If it lacked a file descriptor, nothing changes
    /// and the flush remains due.
    pub fn finish_flush(&mut self, work: FlushWork, result: io::Result<()>) {
        match result {
            Ok(()) => {}
            Err(error) if is_out_of_descriptors(&error) => return,
            Err(_) => self.poisoned = true,
        }
        if self.poisoned {
            self.drop_buffered();
        }
        if self.poisoned || self.was_truncated_since(&work) {
            return;
        }
        self.advance_durable(work.end);
        if let Some(link) = &mut self.journal {
            link.permit = work.permit.filter(|_| work.is_journaled);
        }
        if work.is_journaled {
            return;
        }
        self.recovery_point = self.recovery_point.max(work.up_to);
        self.note_clean_before(work.end);
        self.zeros.synced(&work.zeros);
        if work.sync_metadata {
            self.directory.metadata_unsynced = false;
        }
        if work.sync_directory {
            self.directory.synced = self.directory.synced.max(work.directory_changes);
        }
        if work.sync_parent {
            self.directory.new = false;
        }
        let Some(checkpoint) = work.checkpoint else {
            return;
        };
        match &*checkpoint.outcome.lock() {
            Some(Ok(())) => self.finish_checkpoint(&checkpoint, work.up_to, work.generation),
            Some(Err(_)) => self.distrust_indexes(&checkpoint),
            None => {}
        }
    }

    fn finish_checkpoint(&mut self, checkpoint: &CheckpointWork, up_to: Offset, generation: u64) {
        self.checkpointed = self.checkpointed.max(up_to);
        self.epochs_written = self.epochs_written.max(checkpoint.epochs_version);
        self.idle_producers.written(&checkpoint.idle_producers);
        for (offset, _) in &checkpoint.snapshots {
            self.snapshots.insert(*offset);
            self.begun.get_mut().snapshots.retain(|it| it != offset);
            self.pending_snapshots
                .retain(|(pending, _)| pending != offset);
        }
        for offset in &checkpoint.obsolete_snapshots {
            self.snapshots.remove(offset);
        }
        if generation != self.generation {
            // Compaction has replaced segments since, so the indexes written for them are gone.
            return;
        }
        self.indexes_unwritten = false;
        let active = self.segments.len().saturating_sub(1);
        for (base, persisted) in &checkpoint.indexes {
            let Some(at) = self.segment_at(*base) else {
                continue;
            };
            if let Some(index) = self.segments[at].loaded_index_mut() {
                index.persisted = *persisted;
            }
            if at < active && self.segment_end(at) <= self.recovery_point {
                self.segments[at].release(true);
            }
        }
    }

    /// Durably removes the snapshots that unfinished checkpoints may have written. The caller has
    /// superseded those checkpoints.
    pub(super) fn remove_unfinished_snapshots(&mut self) -> Result<(), LogError> {
        let mut unfinished = std::mem::take(&mut self.begun.get_mut().snapshots);
        unfinished.retain(|offset| !self.snapshots.contains(offset));
        for offset in &unfinished {
            let path = path(&self.dir, *offset, SegmentFile::ProducerSnapshot);
            remove_if_exists(&*self.disk, &path).at_path(&path)?;
        }
        if unfinished.is_empty() {
            Ok(())
        } else {
            self.sync_directory()
        }
    }

    /// Marks the indexes of a failed checkpoint as unwritten, because their files' content is
    /// unknown. The next checkpoint rewrites them.
    fn distrust_indexes(&mut self, checkpoint: &CheckpointWork) {
        for (base, _) in &checkpoint.indexes {
            let at = self.segment_at(*base);
            if let Some(index) = at.and_then(|at| self.segments[at].loaded_index_mut()) {
                index.persisted = Persisted::default();
            }
        }
    }

    /// Flushes and writes everything, so that the next start has nothing to scan. Blocks on the
    /// disk. The caller then writes the directory's checkpoints and the clean-shutdown marker.
    pub fn close(&mut self) -> Result<(), LogError> {
        self.check_usable()?;
        if self.segments.last().is_some_and(Segment::is_unwritten) {
            self.load_active()?;
        }
        self.release_active_reserve()?;
        let active = self.segments.last_mut();
        if let Some(index) = active.and_then(Segment::loaded_index_mut) {
            index.close_times();
        }
        // Sync the append times here, because the checkpoint is skipped if it has nothing else to
        // write.
        let _ = self.timeline().sync();
        self.run_now(self.checkpoint_work(true))?;
        if let Some(link) = &self.journal {
            link.state().is_closed.store(true, Ordering::Release);
        }
        Ok(())
    }
}

impl FlushWork {
    /// Returns the error, if the checkpoint has run and its files could not be written. Used for
    /// logging and a metric.
    pub fn checkpoint_error(&self) -> Option<io::Error> {
        let outcome = self.checkpoint.as_ref()?.outcome.lock();
        outcome.as_ref()?.as_ref().err().map(clone_error)
    }

    /// Whether the checkpoint, after it has run, gave way to a truncation, compaction or a later
    /// checkpoint.
    pub fn was_superseded(&self) -> bool {
        let checkpoint = self.checkpoint.as_ref();
        checkpoint.is_some_and(|one| one.outcome.lock().is_none())
    }
}

/// Adds the writes for the index entries that are not in the files yet, or for all entries if the
/// files cannot be trusted. The offset index comes last, because recovery resumes from its last
/// entry and the other indexes must not lag behind it.
fn index_writes(dir: &str, segment: &Segment, index: &SegmentIndex, writes: &mut Vec<FileWrite>) {
    let from = if index.persisted.sound {
        index.persisted
    } else {
        Persisted::default()
    };
    let mut push = |kind, position: usize, bytes: Vec<u8>, only_existing| {
        let path = path(dir, segment.base_offset, kind);
        writes.push(FileWrite {
            path,
            position: position as u64,
            bytes,
            only_existing,
            comes_last: kind == SegmentFile::OffsetIndex,
        });
    };
    push(
        SegmentFile::TimeIndex,
        from.times * index::TIME_ENTRY_BYTES,
        index::encode_times(&index.times[from.times..]),
        false,
    );
    push(
        SegmentFile::TransactionIndex,
        from.aborted * index::ABORTED_ENTRY_BYTES,
        index::encode_aborted(&index.aborted[from.aborted..]),
        index.aborted.is_empty(),
    );
    push(
        SegmentFile::OffsetIndex,
        from.offsets * index::OFFSET_ENTRY_BYTES,
        index::encode_offsets(&index.offsets[from.offsets..]),
        false,
    );
}
