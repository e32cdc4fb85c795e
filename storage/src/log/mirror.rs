//! Prepares batches from another cluster's log for a mirror: validates them, and fills the gaps
//! where the source has no batches. They are then appended as on a follower, under a leader epoch
//! that marks their producers as foreign (`producers.rs`).
//!
//! Records are not validated: the source has accepted them, and a copy must not be stricter.

use bytes::BytesMut;
use ottla_protocol::batch::{
    BatchBuilder, BatchError, BatchHeader, CheckedBatch, RecordBatch, RecordBatchView,
};
use ottla_protocol::mirror::{Placement, without_records_before};
use ottla_protocol::record::RecordError;
use ottla_protocol::types::{LeaderEpoch, Offset};

use super::producers::FOREIGN;
use super::{AppendTimeMetadata, Log, LogError, Marker, control};

/// How far a mirrored append time may be ahead of this broker's clock. Append times never decrease,
/// so a later one would freeze the partition's clock for a long time.
const AHEAD_MAX_MS: i64 = 24 * 60 * 60 * 1_000;
/// The maximum end offset, which leaves room for records produced after the mirror is released.
const END_MAX: Offset = Offset(1 << 62);

/// The reason why a whole batch range was rejected.
#[derive(Debug, thiserror::Error)]
pub enum BadBatchRange {
    #[error("the data does not consist of whole batches: {0}")]
    Framing(#[from] BatchError),
    #[error("the batch at offset {0} {1}")]
    Batch(Offset, &'static str),
    #[error("the records of the first batch cannot be read: {0}")]
    Records(#[from] RecordError),
    #[error("the offsets of the batch range are invalid")]
    Offsets,
    #[error(
        "the range of lost offsets is too short for the abort markers of all open transactions"
    )]
    TooFewLost,
    #[error("the append times cannot be decoded")]
    Times,
    #[error(
        "the append times are more than a day ahead of this broker's clock: correct the clocks"
    )]
    TimesAhead,
}

/// A batch range that has passed the checks which do not need the log.
#[derive(Debug)]
pub struct BatchRange {
    pub at: Placement,
    pub batches: Vec<RecordBatch>,
    pub append_metadata: Option<AppendTimeMetadata>,
}

impl BatchRange {
    /// Validates `bytes` and splits them into batches without copying.
    pub fn check(
        at: Placement,
        mut bytes: BytesMut,
        now_ms: i64,
    ) -> Result<BatchRange, BadBatchRange> {
        let is_ordered = Offset::ZERO <= at.from && at.from <= at.end && at.end <= END_MAX;
        if !is_ordered || (at.is_lost && !bytes.is_empty()) {
            return Err(BadBatchRange::Offsets);
        }
        let mut batches = Vec::new();
        let mut end = Offset::ZERO;
        while !bytes.is_empty() {
            let view = RecordBatchView::parse(&bytes)?;
            let base_offset = view.base_offset();
            let size_bytes = view.size_bytes();
            let bad = |fault| BadBatchRange::Batch(base_offset, fault);
            let batch = RecordBatch::from_bytes(bytes.split_to(size_bytes))
                .map_err(|_| bad("does not match its checksum"))?;
            if let Some(fault) = fault_of(batch.checked(), end, at.end) {
                return Err(bad(fault));
            }
            end = batch.header().last_offset().next();
            batches.extend((end > at.from).then_some(batch));
        }
        let append_metadata = at
            .append_metadata
            .as_deref()
            .map(|bytes| append_metadata(bytes, &at, now_ms));
        Ok(BatchRange {
            append_metadata: append_metadata.transpose()?,
            at,
            batches,
        })
    }
}

fn fault_of(view: CheckedBatch<'_>, least: Offset, end: Offset) -> Option<&'static str> {
    let header = view.header();
    let has_producer = header.producer_id.is_some() && header.producer_epoch >= 0;
    Some(
        if header.base_offset < least || header.last_offset_delta < 0 {
            "has offsets that are not increasing"
        } else if header.last_offset() >= end {
            "extends beyond the end of the batch range"
        } else if header.record_count < 0 || header.record_count - 1 > header.last_offset_delta {
            "has a record count that does not match its offsets"
        } else if header.compression().is_err() {
            "has an unknown compression codec"
        } else if (header.is_transactional() || header.is_control()) && !has_producer {
            "belongs to a transaction without a producer"
        } else if header.is_control()
            && header.record_count > 0
            && control::end_transaction(view).is_none()
        {
            "is a control batch but not a transaction marker"
        } else {
            return None;
        },
    )
}

fn append_metadata(
    bytes: &[u8],
    at: &Placement,
    now_ms: i64,
) -> Result<AppendTimeMetadata, BadBatchRange> {
    let mut append_metadata = AppendTimeMetadata::decode(bytes).ok_or(BadBatchRange::Times)?;
    append_metadata.spans.retain(|span| span.from < at.end);
    let last_ms = append_metadata.spans.last().map(|span| span.time_ms);
    let latest_ms = last_ms
        .max(append_metadata.deletion.time_ms)
        .max(append_metadata.compaction.time_ms);
    if latest_ms > Some(now_ms.saturating_add(AHEAD_MAX_MS)) {
        Err(BadBatchRange::TimesAhead)
    } else {
        Ok(append_metadata)
    }
}

/// Whether a batch is one of the markers that [`Log::foreign_aborts`] builds.
pub fn is_foreign_abort(view: CheckedBatch<'_>) -> bool {
    control::end_transaction(view).is_some_and(|end| end.coordinator_epoch == FOREIGN)
}

/// Builds an empty batch that ends at `end`. Followers and recovery learn the log end only from
/// batches.
fn empty_before(end: Offset) -> Result<RecordBatch, BatchError> {
    let batch = BatchBuilder::new().base_offset(Offset(end.0 - 1));
    batch.last_offset_delta(0).build()
}

impl Log {
    /// Returns the batches that extend this log to the end of a batch range. The first one starts
    /// below the log end only if the log is empty, and has no records in a tier either.
    pub fn fit(
        &self,
        at: &Placement,
        mut batches: Vec<RecordBatch>,
        epoch: LeaderEpoch,
    ) -> Result<Vec<RecordBatch>, BadBatchRange> {
        let mut end = self.log_end_offset;
        if at.is_lost {
            // Abort the open transactions: their markers may be lost too, and a producer's next
            // commit would otherwise commit them.
            batches = self.foreign_aborts(epoch)?;
            if at.end > end.max(at.log_start_offset) && batches.len() as i64 > at.end - end {
                return Err(BadBatchRange::TooFewLost);
            }
            batches.retain(|marker| marker.header().base_offset < at.end);
        } else if let Some(first) = batches.first_mut()
            && first.header().base_offset < end
            && self.log_start_offset() < end
        {
            *first = self.without_head(first.checked())?;
        }
        let mut fitted = Vec::with_capacity(batches.len() + 1);
        for batch in batches {
            let base = batch.header().base_offset;
            let last = batch.header().last_offset();
            // Bridge the gap with an empty batch. Otherwise this batch would start a segment after
            // a gap that recovery mistakes for a lost file.
            let reach = i64::from(i32::MAX);
            if (1..=reach).contains(&(base - end)) && last - end > reach {
                fitted.push(empty_before(base)?);
            }
            end = last.next();
            fitted.push(batch);
        }
        if end < at.end {
            fitted.push(empty_before(at.end)?);
        }
        for batch in &mut fitted {
            batch.stamp(batch.header().base_offset, epoch);
        }
        Ok(fitted)
    }

    /// Removes the records below the log end from a batch, because a source's log start offset may
    /// lie inside one. If the mirror ends with anything but the gap up to that start, the overlap
    /// shows that the two logs differ.
    fn without_head(&self, view: CheckedBatch<'_>) -> Result<RecordBatch, BadBatchRange> {
        let header = view.header();
        let end = self.log_end_offset;
        let unreadable = "overlaps the mirror's last batch, which cannot be read";
        let is_after_gap = self.timeline().compaction().below >= end
            || self
                .ends_with_empty_batch()
                .map_err(|_| BadBatchRange::Batch(header.base_offset, unreadable))?;
        if !is_after_gap || header.is_control() {
            let fault = "overlaps the mirror's records: the two logs differ";
            return Err(BadBatchRange::Batch(header.base_offset, fault));
        }
        let limits = self.config.record_limits;
        Ok(without_records_before(view, end, limits)?)
    }

    /// A gap that the log start offset is meant to pass leaves only this trace. May block on disk
    /// I/O.
    fn ends_with_empty_batch(&self) -> Result<bool, LogError> {
        let mut headers = self.headers_from(Offset(self.log_end_offset.0 - 1))?;
        Ok(headers.next()?.is_some_and(|last| last.record_count == 0))
    }

    /// Builds abort markers, starting at the log end, for the open transactions of foreign
    /// producers.
    pub fn foreign_aborts(&self, epoch: LeaderEpoch) -> Result<Vec<RecordBatch>, BatchError> {
        let open = self.producers.foreign().zip(self.log_end_offset.0..);
        let markers = open.map(|((producer_id, entry), offset)| {
            let marker = Marker {
                producer_id,
                producer_epoch: entry.epoch,
                committed: false,
                coordinator_epoch: FOREIGN,
                stamp_ms: None,
            };
            let mut batch = marker.batch(entry.last_timestamp)?;
            batch.stamp(Offset(offset), epoch);
            Ok(batch)
        });
        markers.collect()
    }

    /// Notes a mirrored batch. It is not put in the tail cache, where it would keep its whole batch
    /// range in memory.
    pub(super) fn note_foreign(&mut self, header: &BatchHeader) {
        self.tail.clear();
        if header.record_count == 0 {
            self.sparse_to = self.sparse_to.max(self.log_end_offset);
        }
    }

    /// After recovery, accounts for a mirror's empty batches, which occur even where it has not
    /// compacted.
    pub(super) fn find_foreign_gaps(&mut self) {
        if self
            .epochs
            .entries()
            .iter()
            .any(|one| one.epoch.is_of_mirror())
        {
            let sparse_to = self.timeline().compaction().below.min(self.log_end_offset);
            self.sparse_to = self.sparse_to.max(sparse_to);
        }
    }
}
