//! The offline scan of one partition: reads every batch once, in order, and verifies its CRC.
//!
//! Corruption never ends the scan. It searches for the next batch with a valid CRC and reports the
//! bytes in between. The state derived from headers (offsets, epochs, producers, aborted
//! transactions) is collected along the way and compared with the derived files.

use std::collections::BTreeSet;
use std::ops::Range;

use ottla_protocol::types::Offset;

use super::compare::{EpochRun, epochs_problem, snapshot_problem};
use super::indexes::Indexes;
use super::{Expected, Finding, OpenTransaction, PartitionCheck, Severity, Subject};
use crate::checkpoint::{EpochEntry, LEADER_EPOCHS, parse_leader_epochs};
use crate::disk::{Disk, read_file};
use crate::layout::{self, SegmentFile};
use crate::log::epochs::EpochHistory;
use crate::log::error::{AtPath, Fault, LogError};
use crate::log::history::{compacted_below, read_local_start};
use crate::log::index::{self, AbortedTransaction, SegmentIndex};
use crate::log::producers::{Producers, UNKNOWN_TIME, snapshot};
use crate::log::recover::{EPOCH_FILE_BYTES_MAX, SNAPSHOT_BYTES_MAX};
use crate::log::scan::{Found, Scan, ScanError, WALK_BYTES};
use crate::log::segment::{Segment, path};

const PROGRESS_STEP_BYTES: u64 = 4 << 20;

/// The correct content of a derived file.
pub(crate) enum Derived<'a> {
    /// All indexes of the segment with this base.
    Indexes(Offset, &'a SegmentIndex),
    /// The producers at this offset.
    Producers(Offset, &'a Producers),
    Epochs(&'a [EpochEntry]),
}

pub(crate) type DerivedSink<'a> = dyn FnMut(Derived<'_>) -> Result<(), LogError> + 'a;

pub(crate) struct Walk<'a> {
    disk: &'a dyn Disk,
    dir: &'a str,
    expected: Expected,
    progress: &'a mut dyn FnMut(u64),
    /// A sink for the correct content of the derived files, with the index interval.
    derived: Option<(&'a mut DerivedSink<'a>, u32)>,
    reported: u64,
    segments: Vec<(Offset, u64)>,
    snapshots: BTreeSet<Offset>,
    /// The base offset of the first segment.
    start: Offset,
    /// The recorded local start of a tiered log, or 0. Segments below it may be missing.
    local_start: Offset,
    /// The offset after the last batch.
    end: Offset,
    epochs: Vec<EpochRun>,
    producers: Producers,
    /// Whether the producer state is complete from the start of the scan.
    whole: bool,
    /// Whether offsets are missing, as after compaction, so that earlier producer states cannot be
    /// reconstructed.
    gaps: bool,
    /// For each damage finding, its index and the number of valid batches read before it.
    damaged: Vec<(usize, u64)>,
    check: PartitionCheck,
}

/// The aborted transactions and the index derived from one segment.
#[derive(Default)]
struct SegmentFindings {
    aborted: Vec<AbortedTransaction>,
    index: Option<SegmentIndex>,
}

impl<'a> Walk<'a> {
    pub(crate) fn new(
        disk: &'a dyn Disk,
        dir: &'a str,
        expected: Expected,
        progress: &'a mut dyn FnMut(u64),
    ) -> Result<Walk<'a>, LogError> {
        let entries = disk.list(dir).at_path(dir)?;
        let mut segments = Vec::new();
        let mut snapshots = BTreeSet::new();
        for entry in entries.iter().filter(|entry| !entry.is_dir) {
            match SegmentFile::parse(&entry.name) {
                Some((base, SegmentFile::Log)) => segments.push((base, entry.len_bytes)),
                Some((offset, SegmentFile::ProducerSnapshot)) => {
                    snapshots.insert(offset);
                }
                _ => {}
            }
        }
        segments.sort_unstable();
        let start = segments
            .first()
            .map_or(expected.log_start_offset, |first| first.0);
        // The cleaner checkpoint is updated seconds after a compaction, whereas the compaction
        // window file is written before it.
        let compacted_to = expected.compacted_to.max(compacted_below(disk, dir));
        let expected = Expected {
            compacted_to,
            ..expected
        };
        let mut walk = Walk {
            disk,
            dir,
            expected,
            progress,
            derived: None,
            reported: 0,
            segments,
            snapshots,
            start,
            local_start: read_local_start(disk, dir).at_path(dir)?,
            end: start,
            epochs: Vec::new(),
            producers: Producers::default(),
            whole: start == Offset::ZERO,
            gaps: expected.compacted_to > Offset::ZERO,
            damaged: Vec::new(),
            check: PartitionCheck::default(),
        };
        walk.note_others(&entries);
        walk.begin_producers(start);
        Ok(walk)
    }

    fn note_others(&mut self, entries: &[crate::disk::DirEntry]) {
        for entry in entries {
            let kept = entry.name.ends_with(".salvaged");
            let swap = entry.name.ends_with(".swap") || entry.name.ends_with(".cleaned");
            let what = match (kept, swap) {
                (true, _) => "this file holds records that an earlier recovery truncated",
                (_, true) => "a compaction was interrupted; the next start completes or undoes it",
                _ => continue,
            };
            let path = format!("{}/{}", self.dir, entry.name);
            self.report(&path, Severity::Note, Subject::Records, what);
        }
    }

    /// Initialises the producer state from the snapshot at the first offset.
    fn begin_producers(&mut self, start: Offset) {
        let Some(bytes) = self.snapshot_bytes(start) else {
            return;
        };
        if let Some(producers) = snapshot::decode(&bytes, start) {
            self.producers = producers;
            self.whole = true;
        }
    }

    fn snapshot_bytes(&self, offset: Offset) -> Option<Vec<u8>> {
        let path = path(self.dir, offset, SegmentFile::ProducerSnapshot);
        let there = self.snapshots.contains(&offset);
        there.then(|| read_file(self.disk, &path, SNAPSHOT_BYTES_MAX).ok())?
    }

    /// Makes the scan pass the correct content of the derived files to `sink`, with index entries
    /// every `interval_bytes`.
    pub(crate) fn derive(mut self, sink: &'a mut DerivedSink<'a>, interval_bytes: u32) -> Walk<'a> {
        self.derived = Some((sink, interval_bytes));
        self
    }

    pub(crate) fn run(mut self) -> Result<PartitionCheck, LogError> {
        let segments = std::mem::take(&mut self.segments);
        let mut buffer = vec![0; WALK_BYTES];
        for (at, (base, size_bytes)) in segments.iter().enumerate() {
            let next = segments.get(at + 1).map(|next| next.0);
            self.emit_producers(*base)?;
            self.segment(*base, *size_bytes, next, &mut buffer)?;
        }
        self.emit_producers(self.end)?;
        self.emit_epochs()?;
        self.check.segments = segments.len() as u64;
        self.check.bases.clone_from(&segments);
        self.compare_snapshots(Offset(i64::MAX));
        self.compare_epochs();
        self.check_identity();
        self.finish(segments.first().map(|first| first.0))
    }

    fn emit_producers(&mut self, offset: Offset) -> Result<(), LogError> {
        match &mut self.derived {
            Some((sink, _)) => sink(Derived::Producers(offset, &self.producers)),
            None => Ok(()),
        }
    }

    /// Returns the leader epoch history according to the batches, after that of the remote tier.
    fn history(&self) -> EpochHistory {
        let mut history = self.epochs_in_tier().unwrap_or_default();
        let from = history.latest().map_or(Offset::ZERO, |_| self.local_start);
        for run in self.epochs.iter().filter(|run| run.last >= from) {
            history.assign(run.epoch, run.first.max(from));
        }
        history.truncate_from_start(self.expected.log_start_offset);
        history
    }

    /// Returns the epochs below the local start, which only the checkpoint file has.
    fn epochs_in_tier(&self) -> Option<EpochHistory> {
        if self.local_start <= self.expected.log_start_offset {
            return None;
        }
        let path = format!("{}/{LEADER_EPOCHS}", self.dir);
        let bytes = read_file(self.disk, &path, EPOCH_FILE_BYTES_MAX).ok()?;
        let mut history = EpochHistory::from_entries(parse_leader_epochs(&bytes).ok()?)?;
        history.truncate_from_end(self.local_start);
        Some(history)
    }

    fn emit_epochs(&mut self) -> Result<(), LogError> {
        let history = self.history();
        match &mut self.derived {
            Some((sink, _)) => sink(Derived::Epochs(history.entries())),
            None => Ok(()),
        }
    }

    fn finish(mut self, first: Option<Offset>) -> Result<PartitionCheck, LogError> {
        let total = self.check.batches;
        for (finding, before) in std::mem::take(&mut self.damaged) {
            self.check.findings[finding].readable_after = Some(total - before);
        }
        let start = first.unwrap_or(self.expected.log_start_offset);
        let missing = self.expected.recovery_point > self.end.max(self.expected.log_start_offset);
        let reported = |finding: &Finding| {
            finding.subject == Subject::Records && finding.offsets.is_some_and(|o| o.1.is_none())
        };
        if missing && !self.check.findings.iter().any(reported) {
            let what = format!(
                "the log ends at offset {}, but was once durable up to offset {}",
                self.end, self.expected.recovery_point
            );
            let lost = (self.end, Some(self.expected.recovery_point));
            let finding = self.report(self.dir, Severity::Damage, Subject::Records, &what);
            finding.offsets = Some(lost);
        }
        self.check.start_offset = start
            .max(self.expected.log_start_offset)
            .max(self.local_start);
        self.check.end_offset = self.end.max(self.check.start_offset);
        self.check.epochs = self.history().entries().to_vec();
        self.check.latest_epoch = self.epochs.last().map(|run| run.epoch);
        self.check.producers = self.producers.len();
        self.check.open_transactions = self
            .producers
            .iter()
            .filter_map(|(producer_id, entry)| {
                let first_offset = entry.current_transaction_first_offset?;
                Some(OpenTransaction {
                    producer_id,
                    first_offset,
                })
            })
            .collect();
        Ok(self.check)
    }

    fn segment(
        &mut self,
        base: Offset,
        size_bytes: u64,
        next: Option<Offset>,
        buffer: &mut [u8],
    ) -> Result<(), LogError> {
        let log = path(self.dir, base, SegmentFile::Log);
        self.check.bytes += size_bytes;
        let Ok(size) = u32::try_from(size_bytes).map(|size| size.min(i32::MAX as u32)) else {
            let what = "the file exceeds the maximum size of a segment";
            self.report(&log, Severity::Damage, Subject::Records, what);
            return Ok(());
        };
        if base < self.end {
            let what = format!(
                "the segment starts at offset {base}, but the previous segment ends at {}",
                self.end
            );
            self.report(&log, Severity::Damage, Subject::Records, &what);
        } else {
            self.note_gap(&log, 0, base);
        }
        self.end = base;
        let file = self.disk.open(&log).at_path(&log)?;
        let segment = Segment::existing(base, size, 0);
        let mut indexes = Indexes::load(self.disk, self.dir, base, size);
        let mut found = SegmentFindings {
            index: self.derived.as_ref().map(|_| SegmentIndex::empty()),
            ..SegmentFindings::default()
        };
        let mut scan = segment.scan(&*file, 0, buffer);
        let walked = self.batches(&mut scan, &log, base, next, &mut indexes, &mut found);
        walked.at_path(&log)?;
        (self.progress)(u64::from(size) - self.reported);
        self.reported = 0;
        self.compare_indexes(base, next, indexes, &found.aborted);
        if let (Some(mut index), Some((sink, _))) = (found.index, &mut self.derived) {
            index.close_times();
            index.aborted = found.aborted;
            sink(Derived::Indexes(base, &index))?;
        }
        Ok(())
    }

    fn batches(
        &mut self,
        scan: &mut Scan<'_>,
        log: &str,
        base: Offset,
        next: Option<Offset>,
        indexes: &mut Indexes,
        here: &mut SegmentFindings,
    ) -> std::io::Result<()> {
        loop {
            let (position, fault) = match scan.next() {
                Ok(None) => return Ok(()),
                Ok(Some(found)) => match self.fault_of(scan, &found, next)? {
                    None => {
                        self.note_gap(log, found.position, found.header.base_offset);
                        self.take(scan, &found, indexes, here)?;
                        self.index(base, &found, here);
                        continue;
                    }
                    Some(fault) => (found.position, fault),
                },
                Err(ScanError::Bad { position, fault }) => (position, fault),
                Err(ScanError::Io(error)) => return Err(error),
            };
            let whole = next.map_or(self.end >= self.expected.recovery_point, |next| {
                self.end == next
            });
            if whole && scan.is_zero_from(position)? {
                self.written_ahead(log, position..scan.end);
                return Ok(());
            }
            scan.expected = self.end;
            let valid = scan.find_valid(position + 1)?;
            let until = valid.map_or(scan.end, |found| found.position);
            let until_offset = valid.map(|found| found.header.base_offset).or(next);
            self.damage(log, position..until, fault, until_offset);
            scan.position = until;
            let resume = until_offset.unwrap_or(self.end);
            indexes.skip(
                until,
                valid.map_or(Offset(i64::MAX), |found| found.header.base_offset),
            );
            self.end = resume.max(self.end);
            scan.expected = self.end;
        }
    }

    /// Returns the fault, if any, of a batch whose header is plausible.
    fn fault_of(
        &self,
        scan: &mut Scan<'_>,
        found: &Found,
        next: Option<Offset>,
    ) -> std::io::Result<Option<Fault>> {
        if next.is_some_and(|next| found.header.last_offset() >= next) {
            return Ok(Some(Fault::Offsets));
        }
        if !scan.crc_is_valid(found)? {
            return Ok(Some(Fault::Crc));
        }
        let latest = self.epochs.last().map(|run| run.epoch);
        let back = latest.is_some_and(|latest| found.header.leader_epoch < latest);
        Ok(back.then_some(Fault::Epoch))
    }

    fn take(
        &mut self,
        scan: &mut Scan<'_>,
        found: &Found,
        indexes: &mut Indexes,
        here: &mut SegmentFindings,
    ) -> std::io::Result<()> {
        let header = &found.header;
        indexes.observe(found.position, header);
        self.compare_snapshots(header.base_offset);
        let marker = scan.marker(found)?;
        here.aborted
            .extend(self.producers.replay(header, marker.as_ref(), UNKNOWN_TIME));
        self.producers.forget_replicated(Offset(i64::MAX));
        let last = header.last_offset();
        match self.epochs.last_mut() {
            Some(run) if run.epoch == header.leader_epoch => run.last = last,
            _ => self.epochs.push(EpochRun {
                epoch: header.leader_epoch,
                first: header.base_offset,
                last,
            }),
        }
        self.check.batches += 1;
        self.check.records += u64::from(header.record_count.unsigned_abs());
        self.end = last.next();
        if found.end() - self.reported > PROGRESS_STEP_BYTES {
            (self.progress)(found.end() - self.reported);
            self.reported = found.end();
        }
        Ok(())
    }

    fn index(&self, base: Offset, found: &Found, here: &mut SegmentFindings) {
        if let (Some(index), Some((_, interval_bytes))) = (&mut here.index, &self.derived) {
            let last = (found.header.last_offset().0 - base.0) as u32;
            let position = found.position as u32;
            let time = index::largest_timestamp(&found.header);
            index.observe(position, last, time, *interval_bytes);
        }
    }

    /// Reports a corrupt byte range. `until` is the offset at which the log continues, if it does.
    fn damage(&mut self, log: &str, bytes: Range<u64>, fault: Fault, until: Option<Offset>) {
        let end = self.end;
        let finding = if until.is_none() && end >= self.expected.recovery_point {
            let what = format!("an unfinished write at the end ({fault})");
            self.report(log, Severity::TornTail, Subject::Records, &what)
        } else {
            let at = self.check.findings.len();
            self.damaged.push((at, self.check.batches));
            self.report(log, Severity::Damage, Subject::Records, &fault.to_string())
        };
        finding.bytes = Some((bytes.start, bytes.end));
        finding.offsets = Some((end, until));
    }

    /// Reports zeros that Ottla, or Kafka with `preallocate`, wrote ahead of the records.
    fn written_ahead(&mut self, log: &str, bytes: Range<u64>) {
        let what = "zeros were written ahead of the records; the next start truncates them";
        let finding = self.report(log, Severity::Note, Subject::Records, what);
        finding.bytes = Some((bytes.start, bytes.end));
        self.check.bytes -= bytes.end - bytes.start;
    }

    /// Reports a gap in the offsets. It is expected after compaction, and means data loss
    /// otherwise.
    fn note_gap(&mut self, log: &str, position: u64, base: Offset) {
        if base <= self.end {
            return;
        }
        let first = !std::mem::replace(&mut self.gaps, true);
        let compacted = base <= self.expected.compacted_to;
        let is_released = base <= self.local_start;
        if compacted || is_released || self.end < self.expected.log_start_offset {
            return;
        }
        // After a crash during compaction, there can be gaps that the checkpoint does not cover
        // yet.
        let was_compacted = self.expected.compacted_to > Offset::ZERO;
        let (severity, what) = match position {
            0 if !was_compacted => (Severity::Damage, "offsets are missing before this segment"),
            _ if first => (
                Severity::Note,
                "offsets are missing here: was the log compacted?",
            ),
            _ => return,
        };
        let lost = (self.end, Some(base));
        let finding = self.report(log, severity, Subject::Records, what);
        finding.bytes = Some((position, position));
        finding.offsets = Some(lost);
    }

    fn compare_indexes(
        &mut self,
        base: Offset,
        next: Option<Offset>,
        indexes: Indexes,
        aborted: &[AbortedTransaction],
    ) {
        let inexact = indexes.inexact;
        let end = next.unwrap_or(Offset(i64::MAX));
        for wrong in indexes.finish(aborted, end) {
            // The active segment's indexes are written by checkpoints, so they may not exist yet.
            if wrong.missing && next.is_none() {
                continue;
            }
            let subject = match wrong.kind {
                SegmentFile::TimeIndex => Subject::TimeIndex,
                SegmentFile::TransactionIndex => Subject::TransactionIndex,
                _ => Subject::OffsetIndex,
            };
            let path = path(self.dir, base, wrong.kind);
            let finding = self.report(&path, Severity::Derived, subject, wrong.what);
            finding.bytes = wrong.bytes;
        }
        if inexact {
            let path = path(self.dir, base, SegmentFile::OffsetIndex);
            let what =
                "the index was written by an older Kafka: it is correct, but lookups are slower";
            self.report(&path, Severity::Note, Subject::OffsetIndex, what);
        }
    }

    /// Checks the snapshots up to the offset that the scan has reached.
    fn compare_snapshots(&mut self, reached: Offset) {
        while let Some(offset) = self.snapshots.first().copied().filter(|at| *at <= reached) {
            let bytes = self.snapshot_bytes(offset);
            self.snapshots.remove(&offset);
            let path = path(self.dir, offset, SegmentFile::ProducerSnapshot);
            // In a damaged log, or before its first segment, the producer state is unknown.
            let comparable = self.damaged.is_empty() && !self.gaps && offset >= self.start;
            let problem = match bytes {
                None => Some("the file cannot be read"),
                Some(_) if reached.0 == i64::MAX && offset > self.end => {
                    Some("the snapshot's offset is beyond the log end offset")
                }
                Some(bytes) if comparable => {
                    snapshot_problem(&bytes, offset, &self.producers, self.whole)
                }
                Some(bytes) => snapshot::decode(&bytes, offset)
                    .is_none()
                    .then_some("the file is damaged"),
            };
            if let Some(problem) = problem {
                self.report(&path, Severity::Derived, Subject::ProducerSnapshot, problem);
            }
        }
    }

    fn compare_epochs(&mut self) {
        let path = format!("{}/{LEADER_EPOCHS}", self.dir);
        let bytes = read_file(self.disk, &path, EPOCH_FILE_BYTES_MAX);
        let durable = self.expected.recovery_point;
        let start = self.expected.log_start_offset;
        let problem = match bytes {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let needed = self
                    .epochs
                    .iter()
                    .any(|run| run.epoch.0 >= 0 && run.first < durable);
                needed.then(|| "the file is missing".to_owned())
            }
            Err(error) => Some(error.to_string()),
            Ok(bytes) => match parse_leader_epochs(&bytes) {
                Err((line, problem)) => Some(format!("line {line}: {problem}")),
                Ok(entries) => epochs_problem(&entries, &self.epochs, start, durable, self.end),
            },
        };
        if let Some(problem) = problem {
            self.report(&path, Severity::Derived, Subject::LeaderEpochs, &problem);
        }
    }

    fn check_identity(&mut self) {
        let path = format!("{}/{}", self.dir, layout::PARTITION_METADATA);
        let what = match layout::read_partition_metadata(self.disk, self.dir) {
            Ok(Some(_)) => return,
            Ok(None) => {
                "the file is missing, so the topic is identified by the folder's name".to_owned()
            }
            Err(error) => error.to_string(),
        };
        self.report(&path, Severity::Note, Subject::Metadata, &what);
    }

    /// Adds a finding, and returns it so that the caller can add its byte range and offsets.
    fn report(
        &mut self,
        path: &str,
        severity: Severity,
        subject: Subject,
        what: &str,
    ) -> &mut Finding {
        let findings = &mut self.check.findings;
        let at = findings.len();
        findings.push(Finding::new(path, severity, subject, what));
        &mut findings[at]
    }
}
