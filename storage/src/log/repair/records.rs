//! Removal of corrupt bytes from segments: plans an edit for each finding, then truncates or
//! rewrites the segment.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::ops::Range;

use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::Offset;

use super::{OnDamage, Repair, RepairError, segment_base};
use crate::disk::{DiskFile, remove_if_exists};
use crate::layout::SegmentFile;
use crate::log::error::{AtPath, LogError};
use crate::log::inspect::{Finding, PartitionCheck, Severity, Subject};
use crate::log::scan::WALK_BYTES;
use crate::log::segment::{INDEX_FILES, path};

/// A byte range to remove, and the offsets of the empty batch that replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hole {
    bytes: (u64, u64),
    offsets: (Offset, Offset),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Edit {
    /// Truncate the log at this position and remove later segments.
    Cut {
        base: Offset,
        position: u64,
    },
    Replace {
        base: Offset,
        holes: Vec<Hole>,
    },
}

/// Plans the edits to the segments, in log order.
pub(super) fn plan(check: &PartitionCheck, choice: OnDamage) -> Result<Vec<Edit>, RepairError> {
    let mut holes: BTreeMap<Offset, Vec<Hole>> = BTreeMap::new();
    let mut cut: Option<(Offset, u64)> = None;
    for finding in &check.findings {
        if finding.subject != Subject::Records || finding.severity < Severity::TornTail {
            continue;
        }
        if finding.severity == Severity::Damage && choice == OnDamage::Refuse {
            return Err(RepairError::Choice(Box::new(finding.clone())));
        }
        // A finding without a segment file reports a missing end of the log, so there is nothing to
        // remove.
        let Some(base) = segment_base(&finding.path) else {
            continue;
        };
        let position = finding.bytes.map_or(0, |bytes| bytes.0);
        let ends = matches!(finding.offsets, Some((_, None)));
        if ends || choice != OnDamage::Skip {
            let here = (base, position);
            cut = Some(cut.map_or(here, |earlier| earlier.min(here)));
            continue;
        }
        let (base, hole) = hole(check, finding, base)?;
        holes.entry(base).or_default().push(hole);
    }
    let mut edits: Vec<Edit> = holes
        .into_iter()
        .map(|(base, holes)| Edit::Replace { base, holes })
        .collect();
    if let Some((base, position)) = cut {
        // Edits run in reverse order. Truncate first, because rewriting a segment shifts its
        // positions.
        edits.push(Edit::Cut { base, position });
    }
    Ok(edits)
}

fn hole(
    check: &PartitionCheck,
    finding: &Finding,
    base: Offset,
) -> Result<(Offset, Hole), RepairError> {
    let impossible = || RepairError::Impossible(Box::new(finding.clone()));
    let (Some(bytes), Some((from, Some(to)))) = (finding.bytes, finding.offsets) else {
        return Err(impossible());
    };
    let missing_before = bytes == (0, 0);
    let (base, bytes) = if missing_before {
        // Append the empty batch to the previous segment.
        let before = check.bases.iter().rev().find(|one| one.0 < base);
        let (before, size) = *before.ok_or_else(impossible)?;
        (before, (size, size))
    } else {
        (base, bytes)
    };
    let fits = |offset: Offset| offset.0 - base.0 <= i64::from(i32::MAX);
    let offsets = (from, to);
    if to >= from && fits(to) {
        Ok((base, Hole { bytes, offsets }))
    } else {
        Err(impossible())
    }
}

impl Repair<'_> {
    /// Truncates the log at a position, after removing later segments from newest to oldest.
    pub(super) fn cut(&mut self, base: Offset, position: u64) -> Result<(), LogError> {
        let entries = self.disk.list(self.dir).at_path(self.dir)?;
        let mut later: Vec<Offset> = entries
            .iter()
            .filter_map(|entry| match SegmentFile::parse(&entry.name)? {
                (at, SegmentFile::Log) if at > base || (at == base && position == 0) => Some(at),
                _ => None,
            })
            .collect();
        later.sort_unstable();
        for segment in later.into_iter().rev() {
            self.quarantine_segment(segment)?;
        }
        if position > 0 {
            self.cut_segment(base, position)?;
        }
        let beyond = |name: &str| match SegmentFile::parse(name) {
            Some((at, SegmentFile::ProducerSnapshot)) => at > base,
            _ => false,
        };
        for entry in entries.iter().filter(|entry| beyond(&entry.name)) {
            let file = format!("{}/{}", self.dir, entry.name);
            self.wrong.remove(&file);
            self.quarantine(&file, "refers to offsets that are truncated")?;
        }
        Ok(())
    }

    fn quarantine_segment(&mut self, base: Offset) -> Result<(), LogError> {
        let log = path(self.dir, base, SegmentFile::Log);
        self.quarantine(&log, "is removed from the log")?;
        self.rewrite.remove(&base);
        self.quarantine_indexes(base)
    }

    fn quarantine_indexes(&mut self, base: Offset) -> Result<(), LogError> {
        for kind in INDEX_FILES {
            let file = path(self.dir, base, kind);
            if self.disk.exists(&file).at_path(&file)? {
                self.quarantine(&file, "indexes bytes that are removed")?;
            }
        }
        Ok(())
    }

    fn cut_segment(&mut self, base: Offset, position: u64) -> Result<(), LogError> {
        let log = path(self.dir, base, SegmentFile::Log);
        let io = |error| LogError::io(path(self.dir, base, SegmentFile::Log), error);
        let file = self.disk.open(&log).map_err(io)?;
        let size = file.len_bytes().map_err(io)?;
        let kept = self.keep(&*file, base, position..size)?;
        self.quarantine_indexes(base)?;
        if !self.options.dry_run {
            file.truncate(position)
                .and_then(|()| file.sync_data())
                .map_err(io)?;
        }
        self.rewrite.insert(base);
        let what = format!(
            "is truncated at position {position}; {} bytes are quarantined",
            size - position
        );
        self.step(&log, &what, Some(kept));
        Ok(())
    }

    /// Copies a byte range of a segment into the quarantine and returns the path of the copy.
    fn keep(
        &mut self,
        file: &dyn DiskFile,
        base: Offset,
        bytes: Range<u64>,
    ) -> Result<String, LogError> {
        let log = SegmentFile::Log.name(base);
        let kept = self.quarantine_path(&format!("{log}.{}-{}", bytes.start, bytes.end))?;
        if !self.options.dry_run {
            let copy = || -> io::Result<()> {
                let to = self.disk.create(&kept)?;
                copy_bytes(file, bytes, &*to, 0)?;
                to.sync_data()?;
                self.disk.sync_dir(crate::disk::parent(&kept))
            };
            copy().at_path(&kept)?;
        }
        Ok(kept)
    }

    /// Replaces a segment with a copy in which empty batches stand in for the holes.
    pub(super) fn replace(&mut self, base: Offset, holes: &[Hole]) -> Result<(), LogError> {
        let log = path(self.dir, base, SegmentFile::Log);
        let io = |error| LogError::io(path(self.dir, base, SegmentFile::Log), error);
        let file = self.disk.open(&log).map_err(io)?;
        for hole in holes {
            let (from, until) = hole.bytes;
            let kept = if from < until {
                Some(self.keep(&*file, base, from..until)?)
            } else {
                None
            };
            let what = format!(
                "bytes {from}..{until} are replaced by an empty batch for the offsets {}..{}",
                hole.offsets.0, hole.offsets.1
            );
            self.step(&log, &what, kept);
        }
        self.rewrite.insert(base);
        self.quarantine_indexes(base)?;
        if self.options.dry_run {
            return Ok(());
        }
        // Leftover files with this suffix are deleted at startup.
        let new = format!("{log}.cleaned");
        let repaired = self.write_repaired(&*file, &new, holes);
        let replaced = repaired.and_then(|()| {
            self.disk.rename(&new, &log)?;
            self.disk.sync_dir(self.dir)
        });
        replaced.map_err(io)
    }

    fn write_repaired(&self, from: &dyn DiskFile, new: &str, holes: &[Hole]) -> io::Result<()> {
        remove_if_exists(self.disk, new)?;
        let to = self.disk.create(new)?;
        let mut read = 0;
        let mut written = 0;
        for hole in holes {
            written = copy_bytes(from, read..hole.bytes.0, &*to, written)?;
            if hole.offsets.0 < hole.offsets.1 {
                let filler = self.filler(hole.offsets.0, hole.offsets.1)?;
                to.write_at(written, &[IoSlice::new(&filler)])?;
                written += filler.len() as u64;
            }
            read = hole.bytes.1;
        }
        // An earlier edit may have truncated the file.
        let end = from.len_bytes()?.max(read);
        copy_bytes(from, read..end, &*to, written)?;
        to.sync_data()
    }

    /// Builds an empty batch, like the one compaction leaves in place of a producer's last records.
    fn filler(&self, from: Offset, to: Offset) -> io::Result<Vec<u8>> {
        let batch = BatchBuilder::new()
            .base_offset(from)
            .leader_epoch(self.epoch_at(from))
            .last_offset_delta((to.0 - from.0 - 1) as i32)
            .build();
        let batch = batch.map_err(io::Error::other)?;
        Ok(batch.bytes().to_vec())
    }
}

/// Copies a byte range of `from` to `position` in `to`, and returns the position in `to` at which
/// the copy ends.
pub(in crate::log) fn copy_bytes(
    from: &dyn DiskFile,
    range: Range<u64>,
    to: &dyn DiskFile,
    mut position: u64,
) -> io::Result<u64> {
    let mut buffer = vec![0; WALK_BYTES];
    let mut at = range.start;
    while at < range.end {
        let want = (range.end - at).min(WALK_BYTES as u64) as usize;
        let read = from.read_at(at, &mut buffer[..want])?;
        if read == 0 {
            break;
        }
        to.write_at(position, &[IoSlice::new(&buffer[..read])])?;
        at += read as u64;
        position += read as u64;
    }
    Ok(position)
}
