//! Iterates over the batches and records of a log or a snapshot.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use ottla_protocol::batch::{CheckedBatch, RecordBatchView};
use ottla_protocol::record::{RecordLimits, RecordRef, Records};
use ottla_protocol::types::Offset;
use ottla_state::Refusal;

/// The range of read sizes. Reads start small, for single records, and grow while most of the data
/// is used.
const READ_BYTES: Range<u32> = 8 << 10..512 << 10;
/// A backward scan reads this many bytes forwards at a time, because disks are faster at that.
const STRETCH_BYTES: usize = if cfg!(test) { 600 } else { 16 << 20 };
/// The size of a run: the consecutive batches that a backward scan visits together. A run stays in
/// a core's cache while it is processed twice.
const RUN_BYTES: usize = if cfg!(test) { 250 } else { 128 << 10 };

pub trait Source {
    /// Reads whole batches, starting with the first that reaches `offset`. Returns none at the end.
    /// Fails if the query has been abandoned.
    fn read(&self, offset: i64, max_bytes: u32) -> Result<Vec<Bytes>, Refusal>;
    /// Reports progress, and fails like `read` if the query has been abandoned. For work that does
    /// not read this source.
    fn reached(&self, offset: i64) -> Result<(), Refusal>;
    fn record_limits(&self) -> RecordLimits;
    /// Returns the error for corrupt data in this source.
    fn damaged(&self, why: String) -> Refusal;
    /// Tells the operator that the batch at `offset` fails its CRC check. A source that is rebuilt
    /// after damage need not.
    fn report_damage(&self, _offset: Offset) {}
}

/// Iterates over batches from `wanted` on, and verifies their CRCs. `visit` returns the offset at
/// which to continue, or `None` to stop.
pub(super) fn walk(
    source: &dyn Source,
    wanted: i64,
    mut visit: impl FnMut(CheckedBatch<'_>) -> Result<Option<i64>, Refusal>,
) -> Result<(), Refusal> {
    walk_unchecked(source, wanted, |batch, _| visit(check_crc(source, batch)?))
}

/// Like [`walk`], but leaves the CRCs to `visit`, which also gets the buffer of each batch.
fn walk_unchecked(
    source: &dyn Source,
    mut wanted: i64,
    mut visit: impl FnMut(RecordBatchView<'_>, &Bytes) -> Result<Option<i64>, Refusal>,
) -> Result<(), Refusal> {
    let mut max_bytes = READ_BYTES.start;
    loop {
        let from = wanted;
        let mut read_to = wanted;
        let mut used_bytes = 0;
        let mut read_bytes = 0;
        for bytes in source.read(from, max_bytes)? {
            read_bytes += bytes.len();
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let batch = RecordBatchView::parse(rest)
                    .map_err(|error| source.damaged(format!("after offset {read_to}: {error}")))?;
                rest = &rest[batch.size_bytes()..];
                read_to = batch.last_offset().next().0;
                if read_to > wanted {
                    used_bytes += batch.size_bytes();
                    let Some(next) = visit(batch, &bytes)? else {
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

/// Visits the batches that have an offset in `range`.
pub(super) fn batches(
    source: &dyn Source,
    range: &Range<i64>,
    mut visit: impl FnMut(CheckedBatch<'_>) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    if range.is_empty() {
        return Ok(());
    }
    walk_unchecked(source, range.start, |batch, _| {
        if batch.base_offset().0 < range.end {
            visit(check_crc(source, batch)?)?;
        }
        Ok(Some(batch.last_offset().next().0).filter(|next| *next < range.end))
    })
}

/// Like `batches`, but in short runs, newest run first, while `visit` returns true. Within a run
/// the batches are in ascending order.
pub(super) fn backwards(
    source: &dyn Source,
    mut range: Range<i64>,
    mut visit: impl FnMut(&[CheckedBatch<'_>]) -> Result<bool, Refusal>,
) -> Result<(), Refusal> {
    // The estimated number of offsets that fill one chunk of `STRETCH_BYTES`. If it is too high,
    // the oldest batches are read again later.
    let mut stride = 16;
    while !range.is_empty() {
        let mut start = range.start.max(range.end - stride);
        let mut stretch = VecDeque::<(i64, Bytes)>::new();
        let mut size_bytes = 0;
        walk_unchecked(source, start, |batch, buffer| {
            let next = batch.last_offset().next().0;
            if batch.base_offset().0 < range.end {
                while size_bytes > STRETCH_BYTES
                    && let Some((behind, bytes)) = stretch.pop_front()
                {
                    start = behind;
                    size_bytes -= bytes.len();
                }
                start = start.min(batch.base_offset().0.max(range.start));
                size_bytes += batch.size_bytes();
                stretch.push_back((next, buffer.slice_ref(batch.bytes())));
            }
            Ok(Some(next).filter(|next| *next < range.end))
        })?;
        let run_len = (stretch.len() * RUN_BYTES / size_bytes.max(1)).max(1);
        for run in stretch.make_contiguous().rchunks(run_len) {
            source.reached(run[0].0)?;
            let run = run.iter().map(|(_, bytes)| {
                let batch = RecordBatchView::parse(bytes);
                check_crc(
                    source,
                    batch.map_err(|error| source.damaged(error.to_string()))?,
                )
            });
            if !visit(&run.collect::<Result<Vec<_>, _>>()?)? {
                return Ok(());
            }
        }
        let growth = if size_bytes * 2 < STRETCH_BYTES { 2 } else { 1 };
        stride = (range.end - start).saturating_mul(growth);
        range.end = start;
    }
    Ok(())
}

/// Returns the offset of the first record in `range` with a timestamp after `time_ms`, or the end
/// of `range`.
pub fn first_younger(
    source: &dyn Source,
    range: &Range<i64>,
    time_ms: i64,
) -> Result<i64, Refusal> {
    let mut first = range.end;
    walk(source, range.start, |batch| {
        if batch.header().max_timestamp > time_ms {
            records(source, batch, range.start, |record| {
                if record.timestamp > time_ms {
                    first = first.min(record.offset.0);
                }
                Ok(record.offset.0)
            })?;
        }
        Ok(Some(batch.last_offset().next().0).filter(|next| *next < first))
    })?;
    Ok(first)
}

fn check_crc<'a>(
    source: &dyn Source,
    batch: RecordBatchView<'a>,
) -> Result<CheckedBatch<'a>, Refusal> {
    batch.check().map_err(|_| {
        source.report_damage(batch.base_offset());
        unreadable(source, batch, "its checksum is wrong")
    })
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

/// Visits the records of a batch from offset `wanted` on. `visit` returns the next offset that it
/// needs.
pub(super) fn records(
    source: &dyn Source,
    batch: CheckedBatch<'_>,
    mut wanted: i64,
    mut visit: impl FnMut(&RecordRef<'_>) -> Result<i64, Refusal>,
) -> Result<(), Refusal> {
    let failed = |error| unreadable(source, *batch, error);
    let mut records = Records::of(batch, source.record_limits()).map_err(failed)?;
    let mut next = batch.base_offset().0;
    let last = batch.last_offset().0;
    loop {
        if wanted > next {
            records.skip_towards(Offset(wanted));
        }
        let record = match records.next_ref() {
            Some(Ok(record)) => record,
            Some(Err(error)) => return Err(failed(error)),
            None => return Ok(()),
        };
        // Compressed batches of known clients are stored without validation, and a state depends on
        // correct offsets.
        if !(next..=last).contains(&record.offset.0) {
            let why = "its records' offsets are out of order";
            return Err(unreadable(source, *batch, why));
        }
        next = record.offset.0.saturating_add(1);
        if record.offset.0 >= wanted {
            wanted = visit(&record)?;
        }
    }
}

/// Visits the records at the ascending `offsets` while `visit` returns true. Returns false if
/// `visit` stopped early, and [`Refusal::Removed`] if one of the records no longer exists.
pub(super) fn records_at(
    source: &dyn Source,
    offsets: impl Iterator<Item = i64>,
    visit: impl FnMut(&RecordRef<'_>) -> Result<bool, Refusal>,
) -> Result<bool, Refusal> {
    visit_at(source, offsets, || Err(Refusal::Removed), visit)
}

/// Like [`records_at`], but skips the records that no longer exist. Compaction drops old
/// tombstones, which changes no state.
pub(super) fn remaining_at(
    source: &dyn Source,
    offsets: impl Iterator<Item = i64>,
    visit: impl FnMut(&RecordRef<'_>) -> Result<bool, Refusal>,
) -> Result<bool, Refusal> {
    visit_at(source, offsets, || Ok(()), visit)
}

fn visit_at(
    source: &dyn Source,
    mut offsets: impl Iterator<Item = i64>,
    gone: impl Fn() -> Result<(), Refusal>,
    mut visit: impl FnMut(&RecordRef<'_>) -> Result<bool, Refusal>,
) -> Result<bool, Refusal> {
    let mut wanted = offsets.next();
    let Some(first) = wanted else {
        return Ok(true);
    };
    let mut should_continue = true;
    walk(source, first, |batch| {
        records(source, batch, wanted.unwrap_or(i64::MAX), |record| {
            while let Some(offset) = wanted.filter(|offset| *offset <= record.offset.0) {
                if offset == record.offset.0 {
                    should_continue = visit(record)?
                } else {
                    gone()?
                }
                wanted = offsets.next().filter(|_| should_continue);
            }
            Ok(wanted.unwrap_or(i64::MAX))
        })?;
        Ok(wanted)
    })?;
    if wanted.is_some() {
        gone()?;
    }
    Ok(should_continue)
}
