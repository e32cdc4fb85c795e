//! Log recovery: rebuilds from the files a log that is a prefix of what was appended.
//!
//! Below the trusted offset, batch headers are scanned only as far as the indexes, leader epochs
//! and producer state require. Above it, every batch must have a valid header, a matching CRC,
//! increasing offsets and a leader epoch that does not decrease. Each segment must start exactly
//! where the previous one ends, because a lost end of a file is as bad as a torn one. Gaps are
//! allowed only below the newest producer snapshot: the data it covers was durable before the
//! snapshot, so offsets missing there were removed by compaction. If all snapshots are lost, a
//! compacted log keeps whatever is readable. (The recovery point alone proves nothing, because the
//! log may have been truncated below it since.) The log is truncated at the first violation. Zeros
//! up to the end of a file mark the end of its data, provided that no durable data is missing; they
//! were written ahead (`zeros.rs`).
//!
//! Data above the trusted offset must be read from the disk, not from pages that the kernel still
//! caches after a failed sync, because acknowledgements will depend on it. Clean pages are
//! therefore evicted first. Dirty pages stay, and are synced at the end.
//!
//! Batches after a violation are never dropped silently: the report gives the position, and their
//! bytes are saved in files with the suffix `.salvaged`. Corruption below the trusted offset is
//! left in place, since truncating there would lose acknowledged data; reads of that range fail.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use ottla_protocol::types::Offset;

use super::epochs::EpochHistory;
use super::error::{AtPath, Fault, LogError};
use super::index::SegmentIndex;
use super::open::OpenLog;
use super::producers::{Producers, UNKNOWN_TIME, snapshot};
use super::report::{Damage, DamageKind, RecoveryReport};
use super::scan::{Found, Scan, ScanError, WALK_BYTES};
use super::segment::{InSegment, Segment, path};
use super::{DamagedRange, Log, control::EndTransaction};
use crate::checkpoint::{LEADER_EPOCHS, parse_leader_epochs};
use crate::disk::{is_out_of_descriptors, parent, read_file, remove_if_exists};
use crate::layout::SegmentFile;

mod damage;
mod rebuild;

pub(super) use rebuild::aborted_in_last;

/// Larger than the snapshot of a million producers.
pub(super) const SNAPSHOT_BYTES_MAX: u64 = 256 << 20;
/// A clean start reads very little of each log, but may open thousands of logs.
const CLEAN_WALK_BYTES: usize = 16 << 10;
pub(super) const EPOCH_FILE_BYTES_MAX: u64 = 16 << 20;

/// The parameters and state of one recovery scan.
struct Walk {
    /// Batches from this offset on are fully validated.
    trusted: Offset,
    /// A log that ends below this offset has lost durable data.
    promised: Offset,
    /// Up to this offset, gaps between segments are allowed.
    gaps_to: Offset,
    /// The offset at which the log's loaded producer state is valid.
    producers_from: Offset,
    /// The base offset of the segment whose index is extended, and the position to extend it from.
    resume_base: Offset,
    resume_position: u64,
    /// Whether the first segment is contiguous with the data known to be durable.
    connected: bool,
    buffer: Vec<u8>,
    report: RecoveryReport,
}

/// How the scan of one segment ended.
enum Ended {
    AtEnd,
    /// The rest of the file is zeros that were written ahead of the data.
    AtZeros {
        position: u64,
    },
    /// The log must be truncated at this position.
    Cut {
        position: u64,
        fault: Fault,
    },
}

impl Log {
    pub(super) fn recover(&mut self, open: &OpenLog) -> Result<RecoveryReport, LogError> {
        let mut report = RecoveryReport::default();
        // Even a snapshot that turns out to be corrupt was written after the data it covers.
        let gaps_to = match self.snapshots.last() {
            Some(newest) => *newest,
            None if self.config.compacted => Offset(i64::MAX),
            None => Offset::ZERO,
        };
        let snapshot = self.newest_snapshot(Offset(i64::MAX), &mut report)?;
        if let Some((at, _)) = &snapshot {
            self.finish_deletions(*at)?;
        }
        let connected = self.is_connected(open);
        if connected {
            self.local_log_start_offset = self.local_log_start_offset.max(self.segments_start());
        }
        let trusted = if open.clean {
            Offset(i64::MAX)
        } else {
            let promised = snapshot
                .as_ref()
                .map_or_else(|| self.segments_start(), |(at, _)| *at);
            // A tiered log can begin above the checkpointed recovery point. The snapshot at its
            // first segment is then the only source of the earlier producers.
            let first = self.segments_start();
            match self.config.has_tier && self.snapshots.contains(&first) {
                true => open.recovery_point.max(first).min(promised),
                false => open.recovery_point.min(promised),
            }
        };
        let saved_epochs = self.load_epochs(match self.config.has_tier {
            // The epochs of the records in the tier cannot be rebuilt from the segments.
            true => trusted.max(self.segments_start()),
            false => trusted,
        })?;
        report.epochs_rebuilt = saved_epochs.is_none() && !self.segments.is_empty();
        let mut walk = self.plan_walk(trusted, snapshot, report)?;
        walk.connected = connected;
        walk.promised = open.recovery_point;
        walk.gaps_to = gaps_to;
        self.walk_segments(&mut walk)?;
        self.finish_recovery(open, walk, saved_epochs)
    }

    /// Whether the first segment can be the start of the log. If it starts above everything that
    /// was ever durable, the beginning of the log has been lost.
    fn is_connected(&self, open: &OpenLog) -> bool {
        let first = self.segments_start();
        open.clean || first <= self.local_log_start_offset.max(open.recovery_point)
    }

    /// Returns the newest valid producer snapshot at or below an offset. Invalid snapshots are
    /// deleted.
    fn newest_snapshot(
        &mut self,
        at_most: Offset,
        report: &mut RecoveryReport,
    ) -> Result<Option<(Offset, Producers)>, LogError> {
        while let Some(&offset) = self.snapshots.range(..=at_most).next_back() {
            let path = path(&self.dir, offset, SegmentFile::ProducerSnapshot);
            let bytes = match read_file(&*self.disk, &path, SNAPSHOT_BYTES_MAX) {
                Ok(bytes) => Some(bytes),
                // The snapshot may be valid, so do not delete it.
                Err(error) if is_out_of_descriptors(&error) => {
                    return Err(LogError::io(path, error));
                }
                Err(_) => None,
            };
            if let Some(producers) = bytes.and_then(|bytes| snapshot::decode(&bytes, offset)) {
                return Ok(Some((offset, producers)));
            }
            // If the deletion fails, the snapshot is rejected again next time.
            let _ = remove_if_exists(&*self.disk, &path);
            self.snapshots.remove(&offset);
            report.discarded_snapshots += 1;
        }
        Ok(None)
    }

    /// Loads the leader epochs that start below the trusted offset. Returns all epochs in the file,
    /// or `None` if it is missing or invalid.
    fn load_epochs(&mut self, trusted: Offset) -> Result<Option<EpochHistory>, LogError> {
        let path = format!("{}/{LEADER_EPOCHS}", self.dir);
        let bytes = match read_file(&*self.disk, &path, EPOCH_FILE_BYTES_MAX) {
            // The file may be valid, so do not discard it.
            Err(error) if is_out_of_descriptors(&error) => return Err(LogError::io(path, error)),
            bytes => bytes.ok(),
        };
        let known = bytes.and_then(|bytes| parse_leader_epochs(&bytes).ok());
        match known.and_then(EpochHistory::from_entries) {
            Some(epochs) => {
                self.epochs = epochs.clone();
                self.epochs_version = u64::from(self.epochs.truncate_from_end(trusted));
                Ok(Some(epochs))
            }
            None => {
                self.epochs_version = 1;
                Ok(None)
            }
        }
    }

    /// Chooses the offsets from which the indexes and the producer state are rebuilt.
    fn plan_walk(
        &mut self,
        trusted: Offset,
        newest: Option<(Offset, Producers)>,
        report: RecoveryReport,
    ) -> Result<Walk, LogError> {
        let is_clean = trusted.0 == i64::MAX;
        let buffer_bytes = if is_clean {
            CLEAN_WALK_BYTES
        } else {
            WALK_BYTES
        };
        let mut walk = Walk {
            trusted,
            promised: trusted,
            gaps_to: Offset::ZERO,
            producers_from: self.segments_start(),
            resume_base: self.segments_start(),
            resume_position: 0,
            connected: true,
            buffer: vec![0; buffer_bytes],
            report,
        };
        // If a segment starts exactly at the trusted offset, resume in the previous one: it may
        // have been sealed since, with incomplete index files.
        let last_trusted = Offset(trusted.0.saturating_sub(1));
        let Some(resume) = self.segments.get(self.segment_of(last_trusted)) else {
            return Ok(walk);
        };
        walk.resume_base = resume.base_offset;
        let index = resume.load_index(&*self.disk, &self.dir);
        // If the resumed segment has no index, its aborted transactions must be rebuilt from the
        // log, so the producer state must start at or before the segment.
        let at_most = match index {
            Some(_) => trusted,
            None => resume.base_offset.min(trusted),
        };
        self.resume_index(index, &mut walk)?;
        // Usually the newest snapshot, which is already loaded, can be used.
        let newest = match newest {
            Some((offset, producers)) if offset <= at_most => Some((offset, producers)),
            _ => self.newest_snapshot(at_most, &mut walk.report)?,
        };
        if let Some((offset, producers)) = newest {
            *self.producers = producers;
            walk.producers_from = offset;
        }
        Ok(walk)
    }

    /// Keeps the resumed segment's index entries for trusted offsets.
    fn resume_index(
        &mut self,
        index: Option<SegmentIndex>,
        walk: &mut Walk,
    ) -> Result<(), LogError> {
        let at = self.segment_of(walk.resume_base);
        let segment = &self.segments[at];
        let Some(mut index) = index else {
            self.segments[at].set_index(SegmentIndex::empty());
            return Ok(());
        };
        let relative = (walk.trusted.0 - segment.base_offset.0).max(0) as u64;
        index.truncate(relative, segment.size_bytes, segment.base_offset);
        if let Some(entry) = index.offsets.last().copied() {
            let file = segment.file(&*self.disk, &self.dir)?;
            let mut scan = segment.scan(&**file, 0, &mut walk.buffer);
            walk.resume_position = segment
                .verified(&mut scan, Some(entry))
                .in_segment(&self.dir, segment)?;
            if walk.resume_position == 0 {
                // The last index entry does not match the batch it points to, so rebuild the offset
                // and time indexes.
                let aborted = std::mem::take(&mut index.aborted);
                index = SegmentIndex {
                    aborted,
                    ..SegmentIndex::empty()
                };
            }
        }
        self.segments[at].set_index(index);
        Ok(())
    }

    /// Replays the segments in order. The segment being replayed is always the last in
    /// `self.segments`.
    fn walk_segments(&mut self, walk: &mut Walk) -> Result<(), LogError> {
        let first = if walk.report.epochs_rebuilt {
            0
        } else {
            self.segment_of(walk.resume_base.min(walk.producers_from))
        };
        let mut later: VecDeque<Segment> = self.segments.split_off(first).into();
        self.log_end_offset = match later.front() {
            Some(first) if walk.connected => first.base_offset,
            _ => self.local_log_start_offset,
        };
        while let Some(mut segment) = later.pop_front() {
            let base = segment.base_offset;
            let gap = base.0 - self.log_end_offset.0;
            let compacted = gap > 0 && base <= walk.gaps_to;
            let connects = gap == 0 || compacted || gap > i64::from(i32::MAX);
            if base > walk.trusted && !connects {
                let path = segment.path(&self.dir);
                later.push_front(segment);
                return self.cut(walk, path, 0, Fault::Offsets, later);
            }
            if gap < 0 {
                // Two trusted files cover the same offsets, and there is no way to tell which is
                // right.
                let fault = Fault::Offsets;
                return Err(segment.error(&self.dir, ScanError::Bad { position: 0, fault }));
            }
            self.log_end_offset = base;
            if base > walk.resume_base {
                segment.set_index(SegmentIndex::empty());
            }
            if let Some(index) = self.segments.last_mut().and_then(Segment::loaded_index_mut) {
                index.close_times();
            }
            if base > walk.producers_from {
                self.load_or_create_snapshot(base, walk)?;
            }
            self.segments.push(segment);
            let next = later.front().map(|next| next.base_offset);
            match self.walk_segment(walk, next)? {
                Ended::AtEnd => {}
                Ended::AtZeros { position } => {
                    self.truncate_last(position)?;
                }
                Ended::Cut { position, fault } => {
                    let path = path(&self.dir, base, SegmentFile::Log);
                    return self.cut(walk, path, position, fault, later);
                }
            }
        }
        Ok(())
    }

    /// The snapshot at the start of a segment replaces the replayed producer state. Compaction may
    /// have removed a marker since the previous snapshot, and its transaction would stay open.
    fn load_or_create_snapshot(&mut self, base: Offset, walk: &mut Walk) -> Result<(), LogError> {
        if self.snapshots.contains(&base)
            && let Some((at, producers)) = self.newest_snapshot(base, &mut walk.report)?
            && at == base
        {
            *self.producers = producers;
            walk.producers_from = base;
        } else {
            let state = snapshot::encode(&self.producers);
            self.pending_snapshots.push((base, state));
        }
        Ok(())
    }

    /// The position at which the scan of the last segment in `self.segments` must start.
    fn walk_start(&self, walk: &Walk) -> Result<u64, LogError> {
        let at = self.segments.len() - 1;
        let segment = &self.segments[at];
        let base = segment.base_offset;
        if walk.report.epochs_rebuilt || base > walk.resume_base || walk.producers_from <= base {
            return Ok(0);
        }
        let file = segment.file(&*self.disk, &self.dir)?;
        let found = segment.locate(&**file, self.index(at)?, walk.producers_from);
        let producers_at = match found {
            Ok(Some(found)) => found.position,
            Ok(None) => u64::from(segment.size_bytes),
            // Zeros or corruption after a verified index entry; the scan will reach it again.
            Err(ScanError::Bad { position, .. })
                if base == walk.resume_base && position > walk.resume_position =>
            {
                position
            }
            Err(ScanError::Bad { .. }) => 0,
            Err(error) => return Err(segment.error(&self.dir, error)),
        };
        Ok(if base == walk.resume_base {
            producers_at.min(walk.resume_position)
        } else {
            producers_at
        })
    }

    /// Scans the last segment in `self.segments`. `next` is the base offset of the following
    /// segment, if any.
    fn walk_segment(&mut self, walk: &mut Walk, next: Option<Offset>) -> Result<Ended, LogError> {
        let segment = &self.segments[self.segments.len() - 1];
        let file = Arc::clone(segment.file(&*self.disk, &self.dir)?);
        let path = segment.path(&self.dir);
        let clean = walk.trusted.0 == i64::MAX;
        if !clean && next.is_none_or(|next| next > walk.trusted) {
            file.forget_clean().at_path(&path)?;
        }
        let start = self.walk_start(walk)?;
        let mut buffer = std::mem::take(&mut walk.buffer);
        let mut scan = segment.scan(&*file, start, &mut buffer);
        scan.expected = self.log_end_offset;
        scan.synced_to = walk.trusted;
        let ended = self.walk_batches(&mut scan, walk, &path, next);
        walk.buffer = buffer;
        ended.at_path(&path)
    }

    fn walk_batches(
        &mut self,
        scan: &mut Scan<'_>,
        walk: &mut Walk,
        path: &str,
        next: Option<Offset>,
    ) -> io::Result<Ended> {
        let is_last = next.is_none();
        loop {
            let checked = match scan.next() {
                Ok(None) => return Ok(Ended::AtEnd),
                Ok(Some(found)) => self
                    .check(scan, &found, is_last && found.end() == scan.end, walk)?
                    .map(|()| found)
                    .map_err(|fault| (found.position, fault)),
                Err(ScanError::Bad { position, fault }) => Err((position, fault)),
                Err(ScanError::Io(error)) => return Err(error),
            };
            let (position, fault) = match checked {
                Ok(found) => {
                    let marker = scan.marker(&found)?;
                    self.take(&found, marker.as_ref(), walk)?;
                    continue;
                }
                Err(damage) => damage,
            };
            let whole = match next {
                Some(next) => self.log_end_offset == next,
                None => self.log_end_offset >= walk.promised,
            };
            if whole && scan.is_zero_from(position)? {
                return Ok(Ended::AtZeros { position });
            }
            if self.log_end_offset >= walk.trusted {
                return Ok(Ended::Cut { position, fault });
            }
            scan.expected = self.log_end_offset;
            let next = scan.find_valid(position + 1)?.map(|found| found.position);
            if next.is_none() && is_last {
                return Ok(Ended::Cut { position, fault });
            }
            let until_position = next.unwrap_or(scan.end);
            let kind = DamageKind::Kept { until_position };
            self.note_kept(scan, path, position, until_position, fault)?;
            walk.report.damage.push(Damage {
                path: path.to_owned(),
                position,
                fault,
                kind,
            });
            scan.position = until_position;
        }
    }

    /// Records a corrupt range that stays in the log, so that reads before and after it succeed.
    fn note_kept(
        &mut self,
        scan: &mut Scan<'_>,
        path: &str,
        position: u64,
        until: u64,
        fault: Fault,
    ) -> io::Result<()> {
        let Some(base_offset) = self.segments.last().map(|segment| segment.base_offset) else {
            return Ok(());
        };
        // Without a following batch, the lost offsets are unknown; reads will report the
        // corruption.
        if let Ok(next) = scan.parse(until)? {
            self.holes.push(DamagedRange {
                path: path.to_owned(),
                base_offset,
                bytes: (position, until),
                offsets: (self.log_end_offset, next.header.base_offset),
                fault,
            });
        }
        Ok(())
    }

    /// Checks the CRC and leader epoch of batches from the trusted offset on, and the CRC of the
    /// earlier ones from which the producer state is rebuilt. The header of the log's last batch
    /// decides the end offset, so it is trusted only if a snapshot or checkpoint agrees with it.
    fn check(
        &self,
        scan: &mut Scan<'_>,
        found: &Found,
        ends_log: bool,
        walk: &mut Walk,
    ) -> io::Result<Result<(), Fault>> {
        let offset = found.header.base_offset;
        let known_end = walk.trusted.min(walk.producers_from);
        // The CRC does not cover the base offset. If a jump past the end of a closed log were
        // believed, the intact batches after it would be truncated.
        let is_end_certain = walk.trusted.0 == i64::MAX && walk.promised == known_end;
        // A scan that begins inside a segment does not know where the previous batch ends.
        let knows_previous =
            found.position == 0 || Some(self.log_end_offset) > self.active_segment_base();
        let jumps_over_end = knows_previous
            && self.log_end_offset < known_end
            && found.header.last_offset() >= known_end;
        if is_end_certain
            && known_end > Offset::ZERO
            && offset > self.log_end_offset
            && (offset > known_end || jumps_over_end)
        {
            return Ok(Err(Fault::Offsets));
        }
        let has_unexpected_end = ends_log && found.header.last_offset().next() != known_end;
        if (offset >= known_end || has_unexpected_end) && !scan.crc_is_valid(found)? {
            return Ok(Err(Fault::Crc));
        }
        if offset < walk.trusted {
            return Ok(Ok(()));
        }
        if self
            .epochs
            .latest()
            .is_some_and(|latest| found.header.leader_epoch < latest)
        {
            return Ok(Err(Fault::Epoch));
        }
        walk.report.checked_batches += 1;
        walk.report.checked_bytes += found.header.size_bytes() as u64;
        Ok(Ok(()))
    }

    fn take(
        &mut self,
        found: &Found,
        marker: Option<&EndTransaction>,
        walk: &Walk,
    ) -> io::Result<()> {
        let interval_bytes = self.config.index_interval_bytes;
        if let Some(segment) = self.segments.last_mut() {
            let base = segment.base_offset;
            let resumed = base == walk.resume_base && found.position >= walk.resume_position;
            if resumed || base > walk.resume_base {
                segment.observe(found.position as u32, &found.header, interval_bytes);
            }
        }
        if found.header.base_offset < walk.producers_from {
            self.replay(&found.header, marker, None);
            return Ok(());
        }
        let folder = (&*self.disk, &*self.dir);
        self.idle_producers
            .retrace(folder, &mut self.producers, &found.header)?;
        self.replay(&found.header, marker, Some(UNKNOWN_TIME));
        self.move_idle_producers();
        Ok(())
    }

    fn finish_recovery(
        &mut self,
        open: &OpenLog,
        walk: Walk,
        saved_epochs: Option<EpochHistory>,
    ) -> Result<RecoveryReport, LogError> {
        let mut report = walk.report;
        self.damaged = !report.damage.is_empty();
        self.size_bytes = self.segments.iter().map(|s| u64::from(s.size_bytes)).sum();
        self.log_end_offset = self.log_end_offset.max(self.segments_start());
        // A compacted log keeps its segments even if its start offset was not checkpointed.
        self.local_log_start_offset = self.local_log_start_offset.max(self.segments_start());
        if self.log_end_offset < self.local_log_start_offset {
            self.restart_at_log_start()?;
        }
        self.remove_snapshots_above(self.log_end_offset)?;
        // The scan may have started at an older snapshot, and missed batches removed by compaction.
        let newest = self.snapshots.range(..=walk.trusted).next_back();
        let has_newer = !self.damaged && newest.is_some_and(|at| *at > walk.producers_from);
        if walk.producers_from > self.log_end_offset || has_newer {
            *self.producers = self.producers_at(self.log_end_offset)?;
        }
        let start = match self.config.has_tier {
            true => open.log_start_offset,
            false => self.local_log_start_offset,
        };
        self.cut_recovered_epochs(start, walk.trusted, saved_epochs);
        if !open.clean {
            // Directory entries may be visible without being durable.
            self.directory.changes = 1;
            self.directory.new = !open.synced;
        }
        let removed = self.remove_unsound_indexes(walk.resume_base)?;
        let changed = removed || report.checked_batches > 0 || report.truncated_bytes > 0;
        // The files deleted here need no sync until the next flush, since no checkpoint is written
        // before it.
        if changed && (!open.synced || report.truncated_bytes > 0) {
            self.sync_recovered(walk.resume_base)?;
        }
        self.recovery_point = self.log_end_offset;
        let snapshot = self.snapshots.iter().next_back().copied();
        let promised = snapshot.unwrap_or_else(|| self.segments_start());
        self.checkpointed = walk.trusted.min(promised).min(self.log_end_offset);
        report.trusted_to = walk.trusted.min(self.log_end_offset);
        report.log_end_offset = self.log_end_offset;
        report.lost_below_recovery_point =
            (self.log_end_offset < open.recovery_point).then_some(open.recovery_point);
        Ok(report)
    }

    /// Limits the epochs to the records from `start` on, and keeps that of the record before it.
    fn cut_recovered_epochs(
        &mut self,
        start: Offset,
        trusted: Offset,
        saved: Option<EpochHistory>,
    ) {
        // After a full truncation, the file describes the former log until the next checkpoint,
        // which also writes the first snapshot.
        let is_in_file = start <= trusted && !self.snapshots.is_empty();
        let mut changed = self.epochs.truncate_from_end(self.log_end_offset);
        let has_earlier = self.delete_epochs_below(start);
        self.epochs.truncate_from_end(self.log_end_offset);
        if !is_in_file && start <= self.segments_start() {
            // Segments are deleted after the log's own checkpoint, which the directory's recovery
            // point may not show yet. Its snapshot proves that the file has their epochs.
            let is_covered = self.snapshots.last().is_some_and(|at| *at >= start);
            *self.deleted_epochs = saved.filter(|_| is_covered).unwrap_or_default();
            self.deleted_epochs.truncate_from_end(start);
            changed |= has_earlier;
        }
        self.note_saved_start(start);
        self.epochs_version += u64::from(changed);
    }

    /// Empties the log when no data is left above the log start offset: the data below was deleted,
    /// and the data above is lost. The producer state at exactly that offset is kept if a snapshot
    /// has it.
    fn restart_at_log_start(&mut self) -> Result<(), LogError> {
        let start = self.local_log_start_offset;
        let state = self.newest_snapshot(start, &mut RecoveryReport::default())?;
        let state = state.filter(|(at, _)| *at == start);
        let state = state.map(|(_, known)| (known, std::mem::take(&mut self.idle_producers)));
        self.truncate_fully_and_start_at(start)?;
        if let Some((producers, idle)) = state {
            self.idle_producers = idle;
            self.pending_snapshots
                .push((start, snapshot::encode(&producers)));
            *self.producers = producers;
        }
        Ok(())
    }

    /// Deletes index files that disagree with the scan, because they would be trusted once the
    /// recovery point has moved past them. The next checkpoint rewrites them.
    fn remove_unsound_indexes(&self, from: Offset) -> Result<bool, LogError> {
        let mut removed = false;
        for segment in &self.segments[self.segment_of(from)..] {
            if segment
                .loaded_index()
                .is_some_and(|index| !index.persisted.sound)
            {
                self.remove_indexes_of_kept_segment(segment.base_offset)?;
                removed = true;
            }
        }
        Ok(removed)
    }

    /// Syncs the recovered data, because acknowledgements and later appends depend on it.
    fn sync_recovered(&mut self, from: Offset) -> Result<(), LogError> {
        for segment in &self.segments[self.segment_of(from)..] {
            let file = segment.file(&*self.disk, &self.dir)?;
            file.sync_data().in_segment(&self.dir, segment)?;
        }
        self.sync_directory()?;
        let parent = parent(&self.dir);
        self.disk.sync_dir(parent).at_path(parent)?;
        self.directory.synced = self.directory.changes;
        self.directory.new = false;
        Ok(())
    }
}
