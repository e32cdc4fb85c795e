//! The part of a log that only the remote tier has.
//!
//! [`Log::local_log_start_offset`] is the first offset on this disk, and [`Log::log_start_offset`]
//! is the first offset that clients can read. Leader epochs, the state window and the checkpoint of
//! log start offsets refer to the latter.
//!
//! The log does not know what the tier has. The caller proves that before it advances the local
//! start.

use ottla_protocol::types::Offset;

use super::error::{AtPath, LogError};
use super::producers::snapshot;
use super::segment::path;
use super::{EpochHistory, Log, Marker, Producers, Retention};
use crate::checkpoint::{LEADER_EPOCHS, format_leader_epochs};
use crate::disk::{parent, write_file_atomically};
use crate::layout::SegmentFile;

/// What a replica needs in order to begin its log above the records that only the tier has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TierBoundary {
    /// The first offset that clients can read.
    pub log_start: Offset,
    /// The offset at which the local log begins.
    pub local_start: Offset,
    /// The leader epochs of the records below `local_start`.
    pub epochs: EpochHistory,
    /// The producer snapshot at `local_start`. It is empty if the producers are unknown.
    pub producers: Vec<u8>,
}

/// A transaction that has records in the tier, and whose marker lies beyond the tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TieredTransaction {
    pub first_offset: Offset,
    pub marker: Marker,
}

impl TierBoundary {
    /// Returns a producer snapshot in which only these transactions are known, and are open.
    pub fn snapshot_of(open: &[TieredTransaction], is_mirror: bool) -> Vec<u8> {
        let mut producers = Producers::default();
        for one in open {
            let id = one.marker.producer_id;
            let epoch = one.marker.producer_epoch;
            producers.add_open(id, epoch, one.first_offset, is_mirror);
        }
        snapshot::encode(&producers)
    }
}

/// The size of the end of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TailSize {
    /// The size of the segments that lie entirely in it.
    pub at_least_bytes: u64,
    /// An estimate, for which all offsets of a segment count as equally large.
    pub about_bytes: u64,
}

impl Log {
    /// Returns the first offset that clients can read, from the tier or from this disk.
    #[inline]
    pub fn log_start_offset(&self) -> Offset {
        self.tier_start.unwrap_or(self.local_log_start_offset)
    }

    /// Sets the start of the whole log, which is at most the local start.
    pub(super) fn set_tier_start(&mut self, start: Offset) {
        self.tier_start = (start < self.local_log_start_offset).then_some(start);
    }

    /// Stops reading the records below `offset` from this disk, because the tier has them. The
    /// offset must be the base of a segment, and [`Timeline::write_local_start`] must have recorded
    /// it.
    ///
    /// [`Timeline::write_local_start`]: super::Timeline::write_local_start
    pub fn advance_local_start(&mut self, offset: Offset) {
        let start = self.log_start_offset();
        if offset > self.local_log_start_offset && self.segment_at(offset).is_some() {
            self.local_log_start_offset = offset;
            self.set_tier_start(start);
        }
    }

    /// Advances both starts of a copy to those of its original.
    pub fn adopt_starts_of(&mut self, original: &Log) -> Result<(), LogError> {
        let start = original.log_start_offset();
        self.advance_log_start_offset(start)?;
        if original.tier_start.is_some() {
            self.local_log_start_offset = self
                .local_log_start_offset
                .max(original.local_log_start_offset);
            self.set_tier_start(start);
        }
        Ok(())
    }

    /// Returns the end of the oldest segments that exceed `limits` and end at or below `upper`. A
    /// segment is not younger than its file, so that a timestamp in the future does not keep it.
    pub fn exceeding(
        &mut self,
        limits: &Retention,
        upper: Offset,
        now_ms: i64,
    ) -> Result<Offset, LogError> {
        let mut end = self.local_log_start_offset;
        let mut left_bytes = self.size_bytes;
        for at in 0..self.segments.len() {
            let size_bytes = u64::from(self.segments[at].size_bytes);
            let segment_end = self.segment_end(at);
            if segment_end > upper {
                break;
            }
            let is_spare = segment_end <= end || size_bytes == 0;
            if !is_spare && !limits.is_exceeded_without(left_bytes, size_bytes) {
                let youngest_ms = match self.largest_timestamp(at)? {
                    largest if (0..=now_ms).contains(&largest) => largest,
                    _ => self.modified_ms(at)?,
                };
                if !limits.is_too_old(youngest_ms, now_ms) {
                    break;
                }
            }
            left_bytes -= size_bytes;
            end = end.max(segment_end);
        }
        Ok(end)
    }

    /// Returns the base offset of the segment that contains `offset`, or the local start if that is
    /// higher.
    pub fn segment_start(&self, offset: Offset) -> Offset {
        let segment = self.segments.get(self.segment_of(offset));
        let base = segment.map_or(Offset::ZERO, |segment| segment.base_offset);
        base.min(offset).max(self.local_log_start_offset)
    }

    /// Returns the size of the records from `offset` on.
    pub fn size_from(&self, offset: Offset) -> TailSize {
        let mut size = TailSize::default();
        for at in self.segment_of(offset)..self.segments.len() {
            let base = self.segments[at].base_offset;
            let size_bytes = u64::from(self.segments[at].size_bytes);
            if base >= offset {
                size.at_least_bytes += size_bytes;
                size.about_bytes += size_bytes;
            } else {
                let end = self.segment_end(at);
                let share = (end - offset).max(0) as f64 / (end - base).max(1) as f64;
                size.about_bytes += (size_bytes as f64 * share) as u64;
            }
        }
        size
    }

    /// Returns the boundary at the local start, or `None` if this disk has the whole log. Blocks on
    /// the disk.
    pub fn tier_boundary(&mut self) -> Result<Option<TierBoundary>, LogError> {
        let Some(log_start) = self.tier_start else {
            return Ok(None);
        };
        let local_start = self.local_log_start_offset;
        let mut epochs = self.epochs.clone();
        epochs.truncate_from_end(local_start);
        Ok(Some(TierBoundary {
            log_start,
            local_start,
            epochs,
            producers: snapshot::encode(&self.producers_at(local_start)?),
        }))
    }

    /// Empties the log and begins it at the boundary, durably. Blocks on the disk.
    ///
    /// Earlier records have no epochs afterwards, so the caller ensures that no crash makes them
    /// readable again.
    pub fn restart_at_boundary(&mut self, boundary: TierBoundary) -> Result<(), LogError> {
        self.restart_with(boundary, EpochHistory::default())
    }

    /// Like [`Log::restart_at_boundary`], with the epochs of the records before the log start.
    pub(super) fn restart_with(
        &mut self,
        boundary: TierBoundary,
        deleted_epochs: EpochHistory,
    ) -> Result<(), LogError> {
        let offset = boundary.local_start;
        self.truncate_fully_with(offset, |log| {
            log.set_tier_start(boundary.log_start);
            log.epochs = boundary.epochs;
            log.epochs.truncate_from_end(offset);
            log.epochs.truncate_from_start(log.log_start_offset());
            *log.deleted_epochs = deleted_epochs;
            let epochs = log.epochs.preceded_by(&log.deleted_epochs);
            *log.producers = snapshot::decode(&boundary.producers, offset).unwrap_or_default();
            // Recovery accepts a first segment above the checkpointed start because of this
            // snapshot, so the snapshot is written before the segment is created.
            let files = [
                (
                    format!("{}/{LEADER_EPOCHS}", log.dir),
                    format_leader_epochs(epochs.entries()).into_bytes(),
                ),
                (
                    path(&log.dir, offset, SegmentFile::ProducerSnapshot),
                    snapshot::encode(&log.producers),
                ),
            ];
            for (path, bytes) in files {
                write_file_atomically(&*log.disk, &path, &bytes).at_path(&path)?;
            }
            log.snapshots.insert(offset);
            Ok(())
        })?;
        // The log's folder may be new.
        let above = parent(&self.dir);
        let synced = self.disk.sync_dir(above).at_path(above);
        let recorded = synced.and_then(|()| self.record_local_start());
        self.poisoned |= recorded.is_err();
        recorded
    }

    /// Records the local start durably, if only the tier has the records below it.
    pub(super) fn record_local_start(&self) -> Result<(), LogError> {
        match self.tier_start {
            Some(_) => self
                .timeline()
                .write_local_start(self.local_log_start_offset),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
