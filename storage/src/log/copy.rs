//! A copy of a log in another log directory, which eventually replaces the original.
//!
//! Batches are appended to the copy as on a follower. Once it has all of them, it takes over the
//! state that is not in batches (epochs, producers, the log start offset), is made fully durable,
//! and gets its final name. A copy without the completion marker is unfinished, and after a crash
//! the original is unchanged. A copy with the marker is complete, and nothing has been appended
//! since. The caller decides when to copy, and pauses writers.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use ottla_protocol::batch::{BatchHeader, RecordBatch, RecordBatchView};
use ottla_protocol::types::{LeaderEpoch, Offset};

use super::error::{AppendError, AtPath, LogError};
use super::{AppendAt, Log, Origin};
use crate::disk::{Disk, open_or_create, remove_if_exists};

/// The marker file in the folder of a complete copy.
pub(super) const COMPLETE: &str = "ottla.complete";

impl Log {
    /// Creates an empty log that will become a copy of `original`, and creates its folder.
    pub fn begin_copy(
        original: &Log,
        disk: Arc<dyn Disk>,
        dir: &str,
        from: Offset,
    ) -> Result<Log, LogError> {
        // If compaction has removed the first batches, keep the original's log start offset, and
        // with it the range of past states that can be rebuilt.
        let from = from.min(original.local_log_start_offset);
        let mut copy = Log::empty(disk, dir, original.config().clone(), from);
        copy.topic_id = original.topic_id;
        // The batches to be copied are compacted at least this far.
        copy.compacted_to = original.compacted_to;
        copy.sparse_to = original.sparse_to;
        copy.create_directory()?;
        Ok(copy)
    }

    /// Returns the base offset of the first batch in `data`. For the batch that contains the log
    /// start offset, that is where a copy must begin.
    pub fn first_batch_offset(data: &[u8]) -> Option<Offset> {
        let view = RecordBatchView::parse(data).ok()?;
        Some(view.header().base_offset)
    }

    /// Appends whole batches of another log unchanged. Returns the number of bytes.
    pub fn append_copies(&mut self, data: &[u8], now_ms: i64) -> Result<u64, AppendError> {
        let at = AppendAt {
            leader_epoch: LeaderEpoch::NONE,
            now_ms,
            origin: Origin::Replica,
        };
        let mut position = 0;
        while position < data.len() {
            let rest = &data[position..];
            let fault = |fault| LogError::Corrupt {
                path: self.dir.to_string(),
                position: position as u64,
                fault,
            };
            let view = RecordBatchView::parse(rest).map_err(|error| fault(error.into()))?;
            let size_bytes = view.size_bytes();
            let batch = RecordBatch::from_bytes(BytesMut::from(&rest[..size_bytes]));
            let batch = batch.map_err(|error| fault(error.into()))?;
            let header: BatchHeader = *batch.header();
            // Skip a batch that was read twice.
            if header.base_offset >= self.log_end_offset {
                self.append(batch, &at)?;
            }
            position += size_bytes;
        }
        Ok(data.len() as u64)
    }

    /// Returns how often the log has been truncated since it was opened. A copy that was begun at a
    /// lower count may have batches that the log no longer has.
    pub fn truncations(&self) -> u64 {
        self.truncations
    }

    /// Takes over the original's state that is not stored in batches. The copy must have all of its
    /// batches.
    pub fn take_over_from(&mut self, original: &Log, now_ms: i64) -> Result<(), LogError> {
        let end = original.log_end_offset;
        assert!(
            self.log_end_offset <= end,
            "a copy must not be longer than its original"
        );
        // If no batch marks the log end, an empty segment does, as in the original.
        if self.segments.is_empty() && !original.segments.is_empty() {
            self.log_end_offset = end;
            self.add_segment(end, now_ms)?;
        } else if self.log_end_offset < end {
            self.log_end_offset = end;
            self.roll(end, now_ms)?;
        }
        self.config = Arc::clone(&original.config);
        self.inherit(&original.timeline().append_metadata(&(end..end)));
        let past = original.timeline();
        self.timeline().note_cleaned_to(past.cleaned_to());
        self.timeline()
            .note_compaction(past.compaction(), past.purged_below())?;
        self.epochs = original.epochs.clone();
        *self.deleted_epochs = original.deleted_epochs.clone();
        self.epochs_version += 1;
        *self.producers = original.producers.clone();
        if !(self.idle_producers.is_empty() && original.idle_producers.is_empty()) {
            // The copy has moved different producers to files, and its snapshots depend on those
            // files.
            self.remove_snapshots_above(Offset(-1))?;
            let from = (&*original.disk, &*original.dir);
            let to = (&*self.disk, &*self.dir);
            *self.idle_producers = original.idle_producers.copy(from, to).at_path(&self.dir)?;
            self.checkpointed = self.checkpointed.min(self.segments_start());
        }
        // Discard a snapshot built from the batches alone, which has less information.
        self.snapshots.remove(&end);
        self.pending_snapshots.retain(|(offset, _)| *offset != end);
        self.adopt_starts_of(original)?;
        self.record_local_start()
    }

    /// Makes the copy durable and writes its completion marker. Blocks on disk I/O.
    pub fn complete_copy(&mut self) -> Result<(), LogError> {
        self.sync_everything()?;
        self.timeline().sync()?;
        let path = format!("{}/{COMPLETE}", self.dir);
        let marked = open_or_create(&*self.disk, &path)
            .and_then(|file| file.sync_data())
            .and_then(|()| self.disk.sync_dir(&self.dir));
        marked.at_path(&path)
    }

    /// Syncs the whole log, including its checkpoint files.
    pub fn sync_everything(&mut self) -> Result<(), LogError> {
        self.check_usable()?;
        self.run_now(self.begin_checkpoint())
    }

    /// Updates the log after its folder was renamed.
    pub fn renamed(&mut self, dir: &str) {
        self.dir = Arc::from(dir);
        self.timeline().renamed(dir);
        self.directory.new = true;
    }
}

/// Whether the copy in a folder is complete.
pub fn is_complete_copy(disk: &dyn Disk, dir: &str) -> io::Result<bool> {
    disk.exists(&format!("{dir}/{COMPLETE}"))
}

/// Removes the completion marker. The folder is then an ordinary log, or an unfinished copy.
pub fn remove_copy_marker(disk: &dyn Disk, dir: &str) -> io::Result<()> {
    remove_if_exists(disk, &format!("{dir}/{COMPLETE}"))?;
    disk.sync_dir(dir)
}
