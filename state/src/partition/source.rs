//! Walks over batches and records, be they in a log or in a snapshot.

use std::ops::Range;

use bytes::Bytes;
use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::record::{RecordLimits, RecordRef, Records};

use crate::Refusal;

/// Reads begin small, for single records, and grow while they are worth it.
const READ_BYTES: Range<u32> = 8 << 10..512 << 10;

pub trait Source {
    /// Whole batches, from the first that reaches `offset` on; none at the end. Refuses when nobody
    /// waits for the answer any more.
    fn read(&self, offset: i64, max_bytes: u32) -> Result<Vec<Bytes>, Refusal>;
    /// The same refusal, for work that does not read this source.
    fn reached(&self, offset: i64) -> Result<(), Refusal>;
    fn record_limits(&self) -> RecordLimits;
    /// How bytes that cannot be read are told.
    fn damaged(&self, why: String) -> Refusal;
}

/// `visit` says at which offset it wants to go on, if at all.
fn walk(
    source: &dyn Source,
    mut wanted: i64,
    mut visit: impl FnMut(RecordBatchView<'_>) -> Result<Option<i64>, Refusal>,
) -> Result<(), Refusal> {
    let mut max_bytes = READ_BYTES.start;
    loop {
        let (from, mut read_to) = (wanted, wanted);
        let (mut used_bytes, mut read_bytes) = (0, 0);
        for bytes in source.read(from, max_bytes)? {
            read_bytes += bytes.len();
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let batch = RecordBatchView::parse(rest)
                    .map_err(|error| source.damaged(format!("behind offset {read_to}: {error}")))?;
                rest = &rest[batch.size_bytes()..];
                read_to = batch.last_offset().next().0;
                if read_to > wanted {
                    used_bytes += batch.size_bytes();
                    let Some(next) = visit(batch)? else {
                        return Ok(());
                    };
                    wanted = next.max(read_to);
                }
            }
        }
        if wanted == from {
            return Ok(());
        }
        let is_dense =
            used_bytes * 2 > read_bytes && wanted - read_to <= read_to.saturating_sub(from);
        let next_bytes = if is_dense {
            max_bytes * 2
        } else {
            max_bytes / 2
        };
        max_bytes = next_bytes.clamp(READ_BYTES.start, READ_BYTES.end);
    }
}

/// The batches with an offset in `range`. Their checksums are left to [`records`].
pub(super) fn batches(
    source: &dyn Source,
    range: &Range<i64>,
    mut visit: impl FnMut(RecordBatchView<'_>) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    if range.is_empty() {
        return Ok(());
    }
    walk(source, range.start, |batch| {
        if batch.base_offset().0 < range.end {
            visit(batch)?;
        }
        Ok(Some(batch.last_offset().next().0).filter(|next| *next < range.end))
    })
}

/// The first record in `range` with a timestamp after that time, or the end of `range`.
pub fn first_younger(
    source: &dyn Source,
    range: &Range<i64>,
    time_ms: i64,
) -> Result<i64, Refusal> {
    let mut first = range.end;
    walk(source, range.start, |batch| {
        if batch.header().max_timestamp > time_ms {
            records(source, batch, |record| {
                if record.timestamp > time_ms && record.offset.0 >= range.start {
                    first = first.min(record.offset.0);
                }
                Ok(())
            })?;
        }
        Ok(Some(batch.last_offset().next().0).filter(|next| *next < first))
    })?;
    Ok(first)
}

pub(super) fn check_crc(source: &dyn Source, batch: RecordBatchView<'_>) -> Result<(), Refusal> {
    match batch.crc_is_valid() {
        true => Ok(()),
        false => Err(unreadable(source, batch, "its checksum is wrong")),
    }
}

fn unreadable(
    source: &dyn Source,
    batch: RecordBatchView<'_>,
    why: impl std::fmt::Display,
) -> Refusal {
    source.damaged(format!(
        "the batch at offset {}: {why}",
        batch.base_offset()
    ))
}

pub(super) fn records(
    source: &dyn Source,
    batch: RecordBatchView<'_>,
    mut visit: impl FnMut(&RecordRef<'_>) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    check_crc(source, batch)?;
    let failed = |error| unreadable(source, batch, error);
    let mut records = Records::open(batch, source.record_limits()).map_err(failed)?;
    let mut last_delta = -1;
    while let Some(record) = records.next_ref() {
        let record = record.map_err(failed)?;
        // Compressed batches of known clients are stored unopened, and a state is made of offsets.
        if record.offset_delta <= last_delta || record.offset > batch.last_offset() {
            return Err(unreadable(
                source,
                batch,
                "its records' offsets are out of order",
            ));
        }
        last_delta = record.offset_delta;
        visit(&record)?;
    }
    Ok(())
}

/// Whether records may be gone that a survey has seen.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Missing {
    Refused,
    /// Compaction drops old tombstones, and no state changes by that.
    PassedOver,
}

/// The records at ascending offsets, while `visit` answers true; false if it did not.
pub(super) fn records_at(
    source: &dyn Source,
    offsets: impl Iterator<Item = i64>,
    missing: Missing,
    mut visit: impl FnMut(&RecordRef<'_>) -> Result<bool, Refusal>,
) -> Result<bool, Refusal> {
    let mut offsets = offsets.peekable();
    let Some(&first) = offsets.peek() else {
        return Ok(true);
    };
    let gone = || match missing {
        Missing::Refused => Err(Refusal::Removed),
        Missing::PassedOver => Ok(()),
    };
    let mut goes_on = true;
    walk(source, first, |batch| {
        records(source, batch, |record| {
            while goes_on && let Some(wanted) = offsets.next_if(|next| *next <= record.offset.0) {
                match wanted == record.offset.0 {
                    true => goes_on = visit(record)?,
                    false => gone()?,
                }
            }
            Ok(())
        })?;
        Ok(offsets.peek().copied().filter(|_| goes_on))
    })?;
    if goes_on && offsets.peek().is_some() {
        gone()?;
    }
    Ok(goes_on)
}
