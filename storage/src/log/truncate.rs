//! Log truncation: of the end (after diverging from the leader), of the whole log, or of the start.
//!
//! Truncation is rare and syncs to disk, because truncated data must not reappear after a power
//! loss and mix with later appends. The order of steps leaves a prefix of the log at every crash
//! point. Producer snapshots above the target are deleted first, since a snapshot implies that the
//! log has everything below it. Then segments are deleted one by one, newest first, and finally the
//! last remaining segment is truncated.
//!
//! A failure midway leaves files that no longer match the in-memory state, so it poisons the log.
//! All files are therefore opened and read before anything is changed. If file descriptors run out,
//! the truncation fails and the log is unchanged.

use std::sync::Arc;

use ottla_protocol::types::{LeaderEpoch, Offset};

use super::Log;
use super::error::{AtPath, LogError};
use super::index::Persisted;
use super::producers::Producers;
use super::scan::{LOOKUP_BYTES, ScanError};
use super::segment::{INDEX_FILES, InSegment, path};
use super::tiered::TierBoundary;
use crate::disk::{DiskFile, remove_if_exists};
use crate::layout::SegmentFile;

/// A prepared truncation: the target, and the resources needed to perform it.
struct Truncation {
    /// The index of the segment, and its new size.
    at: usize,
    position: u32,
    /// The new log end offset, and the producer state at that offset.
    end: Offset,
    producers: Producers,
    /// The segment's file. The handle is pinned, so that its descriptor stays open.
    file: Arc<dyn DiskFile>,
}

impl Log {
    /// Truncates the log, removing every batch that contains or follows `offset`. The log then ends
    /// at `offset`, or at the start of the batch that contained it. Blocks on the disk.
    pub fn truncate_to(&mut self, offset: Offset) -> Result<(), LogError> {
        self.check_usable()?;
        if offset >= self.log_end_offset {
            return Ok(());
        }
        if let Some(log_start) = self.tier_start.filter(|start| *start < offset)
            && offset < self.local_log_start_offset
        {
            let boundary = TierBoundary {
                log_start,
                local_start: offset,
                epochs: self.epochs.clone(),
                producers: Vec::new(),
            };
            return self.restart_with(boundary, self.deleted_epochs.clone());
        }
        if self
            .segments
            .first()
            .is_none_or(|first| offset < first.base_offset)
        {
            return self.truncate_fully_and_start_at(offset);
        }
        self.leave_journal()?;
        let cut = self.prepare_truncation(offset)?;
        self.timeline().truncate(cut.end)?;
        if cut.end < self.local_log_start_offset {
            self.timeline().forget_local_start_above(cut.end)?;
        }
        let result = self.truncate_files(cut);
        self.poisoned |= result.is_err();
        result
    }

    /// Empties the log; the next batch gets `offset`. Blocks on the disk.
    pub fn truncate_fully_and_start_at(&mut self, offset: Offset) -> Result<(), LogError> {
        self.truncate_fully_with(offset, |_| Ok(()))
    }

    /// Like [`Log::truncate_fully_and_start_at`]. `prepare` runs before the new segment is created.
    pub(super) fn truncate_fully_with(
        &mut self,
        offset: Offset,
        prepare: impl FnOnce(&mut Log) -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        self.check_usable()?;
        self.leave_journal()?;
        self.create_directory()?;
        self.timeline().truncate(Offset::ZERO)?;
        let emptied = self
            .start_over(offset)
            .and_then(|()| self.timeline().forget_local_start_above(offset))
            .and_then(|()| prepare(self));
        self.poisoned |= emptied.is_err();
        emptied?;
        // If the segment cannot be created, the log is still empty, and the next append creates it.
        self.add_segment(offset, 0)?;
        let synced = self.sync_directory();
        self.poisoned |= synced.is_err();
        synced
    }

    /// Advances the log start offset. Records below it can no longer be read, not even from the
    /// tier.
    pub fn advance_log_start_offset(&mut self, offset: Offset) -> Result<(), LogError> {
        if offset > self.log_end_offset {
            return Err(self.out_of_range(offset));
        }
        if offset > self.log_start_offset() {
            self.local_log_start_offset = self.local_log_start_offset.max(offset);
            self.set_tier_start(offset);
            let changed = self.delete_epochs_below(offset);
            self.epochs_version += u64::from(changed);
        }
        Ok(())
    }

    /// Moves the epochs of the records below `start` to the deleted ones. Returns true if there
    /// were any.
    pub(super) fn delete_epochs_below(&mut self, start: Offset) -> bool {
        *self.deleted_epochs = self.epochs.preceded_by(&self.deleted_epochs);
        self.deleted_epochs.truncate_from_end(start);
        self.epochs.truncate_from_start(start)
    }

    /// Forgets the epochs that no crash needs any more, because the log start offset `saved` is
    /// checkpointed. That of the record before it stays.
    pub fn note_saved_start(&mut self, saved: Offset) {
        let start = saved.min(self.log_start_offset());
        if let Some(deleted) = self.deleted_epochs.allocated() {
            deleted.truncate_from_start(Offset(start.0 - 1));
        }
    }

    /// Returns the leader epoch of the record before the log start offset, if this replica has had
    /// that record or has inherited its epoch.
    pub fn epoch_before_start(&self) -> Option<LeaderEpoch> {
        let last_deleted = Offset(self.log_start_offset().0 - 1);
        let epochs = self.epochs.preceded_by(&self.deleted_epochs);
        epochs.epoch_of(last_deleted)
    }

    /// Takes over the leader's [`Log::epoch_before_start`], if this log starts at `start` too. The
    /// next checkpoint stores it.
    pub fn inherit_epoch_before(&mut self, start: Offset, epoch: LeaderEpoch) {
        if start == self.log_start_offset() && start > Offset::ZERO {
            let changed = self.deleted_epochs.assign(epoch, Offset(start.0 - 1));
            self.epochs_version += u64::from(changed);
        }
    }

    pub(super) fn segments_start(&self) -> Offset {
        self.segments
            .first()
            .map_or(self.local_log_start_offset, |first| first.base_offset)
    }

    pub(super) fn check_usable(&self) -> Result<(), LogError> {
        if self.poisoned {
            Err(LogError::Poisoned)
        } else {
            Ok(())
        }
    }

    pub(super) fn out_of_range(&self, offset: Offset) -> LogError {
        LogError::OffsetOutOfRange {
            offset,
            log_start_offset: self.local_log_start_offset,
            log_end_offset: self.log_end_offset,
        }
    }

    /// Finds the truncation point, and opens and reads everything that the truncation needs.
    fn prepare_truncation(&mut self, offset: Offset) -> Result<Truncation, LogError> {
        let at = self.segment_of(offset);
        let index = self.index(at)?;
        let segment = &self.segments[at];
        let file = Arc::clone(segment.file(&*self.disk, &self.dir)?).pin();
        let file = file.in_segment(&self.dir, segment)?;
        let found = segment.locate(&*file, index, offset);
        let (position, end) = match found.in_segment(&self.dir, segment)? {
            Some(found) => (found.position as u32, offset.min(found.header.base_offset)),
            None => (segment.size_bytes, offset),
        };
        Ok(Truncation {
            at,
            position,
            end,
            producers: self.producers_at(end)?,
            file,
        })
    }

    /// Starts a new file generation and returns it. The caller holds the writer lock, so no
    /// checkpoint is being written, and a checkpoint or compaction begun earlier writes nothing
    /// more.
    fn begin_truncation(&mut self) -> Result<u64, LogError> {
        self.truncations += 1;
        self.generation += 1;
        self.forget_damaged();
        self.settle_swap()?;
        Ok(self.generation)
    }

    fn truncate_files(&mut self, cut: Truncation) -> Result<(), LogError> {
        let Truncation { at, end, .. } = cut;
        let writer = Arc::clone(&self.writer);
        let mut writer = writer.lock();
        writer.generation = self.begin_truncation()?;
        self.remove_unfinished_snapshots()?;
        self.remove_snapshots_above(end)?;
        self.remove_segments_after(at)?;
        self.remove_indexes_of_kept_segment(self.segments[at].base_offset)?;
        self.sync_directory()?;
        let segment = &mut self.segments[at];
        let cut_off = cut.file.truncate(u64::from(cut.position));
        cut_off
            .and_then(|()| cut.file.sync_data())
            .in_segment(&self.dir, segment)?;
        self.size_bytes -= u64::from(segment.size_bytes - cut.position);
        segment.size_bytes = cut.position;
        segment.forget_reserve();
        self.zeros.truncated(segment.base_offset);
        segment.forget_sealed();
        if cut.position == 0 {
            segment.first_timestamp = None;
        }
        self.log_end_offset = end;
        self.truncate_index(at, cut.position)?;
        self.forget_above(end);
        let before = std::mem::replace(&mut *self.producers, cut.producers);
        self.producers.keep_from(&before, end);
        Ok(())
    }

    /// Discards all in-memory state about offsets at or above `end`.
    fn forget_above(&mut self, end: Offset) {
        self.local_log_start_offset = self.local_log_start_offset.min(end);
        self.set_tier_start(self.log_start_offset());
        self.compacted_to = self.compacted_to.min(end);
        self.epochs_version += u64::from(self.epochs.truncate_from_end(end));
        self.deleted_epochs.truncate_from_end(end);
        self.tail.clear();
        self.recovery_point = self.recovery_point.min(end);
        self.durable = self.durable.min(self.files_end());
        self.drop_buffered();
        let snapshot = self.snapshots.range(..=end).next_back().copied();
        let promised = snapshot.unwrap_or_else(|| self.segments_start());
        self.checkpointed = self.checkpointed.min(promised).min(self.recovery_point);
        self.dirty_bytes = 0;
    }

    /// Deletes the producer snapshots and idle-producer files above `end`.
    pub(super) fn remove_snapshots_above(&mut self, end: Offset) -> Result<(), LogError> {
        self.pending_snapshots.retain(|(offset, _)| *offset <= end);
        let above = self.snapshots.split_off(&end.next());
        for offset in &above {
            let path = path(&self.dir, *offset, SegmentFile::ProducerSnapshot);
            remove_if_exists(&*self.disk, &path).at_path(&path)?;
        }
        if !above.is_empty() {
            self.sync_directory()?;
        }
        let removed = self
            .idle_producers
            .remove_from((&*self.disk, &self.dir), end.next());
        removed.at_path(&self.dir)
    }

    fn remove_segments_after(&mut self, at: usize) -> Result<(), LogError> {
        while self.segments.len() > at + 1 {
            let last = &self.segments[self.segments.len() - 1];
            self.remove_segment_files(last.base_offset)?;
            self.sync_directory()?;
            let removed = self
                .segments
                .pop()
                .expect("the loop condition ensures a segment");
            self.size_bytes -= u64::from(removed.size_bytes);
        }
        Ok(())
    }

    pub(super) fn remove_segment_files(&self, base: Offset) -> Result<(), LogError> {
        let log = path(&self.dir, base, SegmentFile::Log);
        remove_if_exists(&*self.disk, &log).at_path(&log)?;
        self.remove_index_files(base)
    }

    /// Deletes the index files of a segment that is truncated or recovered. They are written in
    /// place, and their stale entries would be trusted once the recovery point has advanced.
    ///
    /// An offset index without a transaction index means that the segment has no aborted
    /// transactions. A power loss must not leave that state, so the offset index goes durably
    /// first.
    pub(super) fn remove_indexes_of_kept_segment(&self, base: Offset) -> Result<(), LogError> {
        let aborted = path(&self.dir, base, SegmentFile::TransactionIndex);
        if self.disk.exists(&aborted).at_path(&aborted)? {
            let offsets = path(&self.dir, base, SegmentFile::OffsetIndex);
            remove_if_exists(&*self.disk, &offsets).at_path(&offsets)?;
            self.sync_directory()?;
        }
        self.remove_index_files(base)
    }

    /// Deletes the index files of a segment that is deleted or replaced.
    pub(super) fn remove_index_files(&self, base: Offset) -> Result<(), LogError> {
        for kind in INDEX_FILES {
            let path = path(&self.dir, base, kind);
            remove_if_exists(&*self.disk, &path).at_path(&path)?;
        }
        Ok(())
    }

    pub(super) fn sync_directory(&self) -> Result<(), LogError> {
        self.disk.sync_dir(&self.dir).at_path(&self.dir)
    }

    /// Truncates the index of the new active segment, and recomputes its largest timestamp.
    fn truncate_index(&mut self, at: usize, cut: u32) -> Result<(), LogError> {
        let disk = &*self.disk;
        let dir = &*self.dir;
        let interval_bytes = self.config.index_interval_bytes;
        let end = self.log_end_offset;
        let segment = &mut self.segments[at];
        let base = segment.base_offset;
        let relative = (end.0 - base.0).max(0) as u64;
        let Some(index) = segment.loaded_index_mut() else {
            return Ok(());
        };
        index.truncate(relative, cut, base);
        index.persisted = Persisted::default();
        let from = index
            .offsets
            .last()
            .map_or(0, |entry| u64::from(entry.position));
        let file = Arc::clone(segment.file(disk, dir)?);
        let mut buffer = [0; LOOKUP_BYTES];
        let mut walked = Vec::new();
        let mut scan = segment.scan(&*file, from, &mut buffer);
        loop {
            match scan.next() {
                Ok(Some(found)) => walked.push(found),
                Ok(None) | Err(ScanError::Bad { .. }) => break,
                Err(ScanError::Io(error)) => {
                    return Err(LogError::io(segment.path(dir), error));
                }
            }
        }
        for found in walked {
            segment.observe(found.position as u32, &found.header, interval_bytes);
        }
        Ok(())
    }

    fn start_over(&mut self, offset: Offset) -> Result<(), LogError> {
        let writer = Arc::clone(&self.writer);
        let mut writer = writer.lock();
        writer.generation = self.begin_truncation()?;
        self.remove_unfinished_snapshots()?;
        self.remove_snapshots_above(Offset(-1))?;
        self.sync_directory()?;
        while let Some(last) = self.segments.last() {
            self.remove_segment_files(last.base_offset)?;
            self.sync_directory()?;
            self.segments.pop();
        }
        self.size_bytes = 0;
        self.epochs.clear();
        self.deleted_epochs.clear();
        self.epochs_version += 1;
        self.producers.clear();
        // The producers' unwritten first batches may be in the part of the log that is skipped, so
        // stop expecting them.
        self.unwritten_firsts.clear();
        self.local_log_start_offset = offset;
        self.tier_start = None;
        self.log_end_offset = offset;
        self.tail.clear();
        self.recovery_point = offset;
        self.durable = (offset, 0);
        self.drop_buffered();
        self.checkpointed = offset;
        self.compacted_to = offset;
        Ok(())
    }
}
