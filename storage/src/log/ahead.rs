//! Combines the writes of several consecutive appends into one.
//!
//! [`Log::write_ahead`] predicts the batches' offsets and writes all of them beyond the log end at
//! once. Each batch is then appended as usual, with all checks, and finds its bytes already in the
//! file. This module decides nothing: data written ahead is not part of the log, and is truncated
//! if the appends deviate from the prediction. A failed combined write is truncated too, and each
//! batch is then written or rejected individually.
//!
//! After a crash in between, recovery may find such batches intact. That is safe, because none was
//! acknowledged yet and only batches that would have been accepted are written.

use std::collections::VecDeque;

use ottla_protocol::batch::{BatchHeader, RecordBatch, TimestampType};

use super::append::{AppendAt, Origin, Plan};
use super::error::LogError;
use super::{Log, validate};
use crate::lazy::Lazy;

/// The maximum number of bytes that one batch adds to the offset index or the time index.
const ENTRY_BYTES_MAX: usize = 12;

/// The batches written beyond the end of the active segment, in the order in which they will be
/// appended.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    headers: Lazy<VecDeque<BatchHeader>>,
}

impl Ahead {
    pub(super) fn is_empty(&self) -> bool {
        self.headers.is_empty()
    }
}

impl Log {
    /// Writes, in a single call where possible, batches that the caller then appends in this order
    /// with [`Log::append`]. Finish with [`Log::end_ahead`]. The log must not be used otherwise in
    /// between.
    pub fn write_ahead(&mut self, batches: &mut [RecordBatch], at: &AppendAt) {
        self.end_ahead();
        let predicted = self.predict(batches, at);
        if predicted.len() < 2 {
            return;
        }
        let batches = &mut batches[..predicted.len()];
        let mut stamps = Vec::with_capacity(predicted.len());
        for (batch, header) in batches.iter_mut().zip(&predicted) {
            stamps.push((batch.header().base_offset, batch.header().leader_epoch));
            batch.stamp(header.base_offset, header.leader_epoch);
        }
        let written = self.write(batches);
        for (batch, (offset, epoch)) in batches.iter_mut().zip(stamps) {
            batch.stamp(offset, epoch);
        }
        if written.is_ok() {
            *self.ahead.headers = predicted;
        }
    }

    /// Truncates any data that was written ahead but not appended.
    pub fn end_ahead(&mut self) {
        if !self.ahead.headers.is_empty() {
            self.ahead.headers.clear();
            self.trim_pending = true;
            // If the trim fails, the next write retries it first.
            let _ = self.trim_leftovers();
        }
    }

    /// Writes a batch at the end of the active segment, unless it was written ahead. Returns its
    /// position.
    pub(super) fn write_or_find(&mut self, batch: &RecordBatch) -> Result<u32, LogError> {
        if self.ahead.headers.front() == Some(batch.header()) {
            self.ahead.headers.pop_front();
            return Ok(self.segments.last().map_or(0, |active| active.size_bytes));
        }
        self.end_ahead();
        self.trim_leftovers()?;
        self.write(std::slice::from_ref(batch))
    }

    /// Predicts the headers of the leading batches that will certainly be accepted in order into
    /// the active segment.
    fn predict(&mut self, batches: &[RecordBatch], at: &AppendAt) -> VecDeque<BatchHeader> {
        let mut predicted = VecDeque::new();
        let plain = at.origin == Origin::Replica
            || (at.origin.is_client() && self.config.timestamp_type == TimestampType::CreateTime);
        let ready = plain
            && batches.len() > 1
            && !self.poisoned
            && self.segments.last().is_some_and(|s| s.size_bytes > 0)
            && self.load_active().is_ok()
            && self.trim_leftovers().is_ok();
        if !ready || !self.index_has_capacity(batches.len()) {
            return predicted;
        }
        let mut size_bytes = 0;
        for batch in batches {
            let id = batch.header().producer_id;
            // Stop at a producer that may be idle: detecting a duplicate would require reading its
            // file.
            if !self.idle_producers.is_empty() && id.is_some() && self.producers.get(id).is_none() {
                break;
            }
            let Some(header) = self.predict_one(batch, at, predicted.back(), size_bytes) else {
                break;
            };
            size_bytes += header.size_bytes() as u64;
            predicted.push_back(header);
        }
        predicted
    }

    /// Whether this many batches fit into the active segment's index without forcing a roll.
    fn index_has_capacity(&self, batches: usize) -> bool {
        let most = u32::try_from(batches * ENTRY_BYTES_MAX).unwrap_or(u32::MAX);
        let limit = self.config.segment_index_bytes.saturating_sub(most);
        let index = self.segments.last().and_then(|s| s.loaded_index());
        index.is_some_and(|index| !index.is_full(limit))
    }

    fn predict_one(
        &mut self,
        batch: &RecordBatch,
        at: &AppendAt,
        before: Option<&BatchHeader>,
        ahead_bytes: u64,
    ) -> Option<BatchHeader> {
        let mut header = *batch.header();
        if at.origin == Origin::Replica {
            let end = before.map_or(self.log_end_offset, |before| before.last_offset().next());
            self.plan_replicated(batch).ok()?;
            let follows = header.base_offset >= end
                && before.is_none_or(|before| before.leader_epoch <= header.leader_epoch);
            let rolls = self.should_roll(&header, at.now_ms, ahead_bytes).ok()?;
            return (follows && !rolls).then_some(header);
        }
        if header.is_control() || header.is_transactional() {
            return None;
        }
        validate::check(batch, &self.config, at.origin).ok()?;
        header.leader_epoch = at.leader_epoch;
        header.base_offset = match before {
            None => self.log_end_offset,
            Some(before) => before.last_offset().next(),
        };
        match before {
            None => match self.plan_producer(&header, None, at.origin).ok()? {
                Plan::Duplicate(_) => return None,
                Plan::Write { .. } => {}
            },
            Some(before) if !follows(before, &header) => return None,
            Some(_) => {}
        }
        self.check_growth(header.base_offset, &header).ok()?;
        self.check_epoch(at.leader_epoch).ok()?;
        match self.should_roll(&header, at.now_ms, ahead_bytes) {
            Ok(false) => Some(header),
            _ => None,
        }
    }
}

/// Whether the producer state checks accept a batch, given that they accepted the previous one.
fn follows(before: &BatchHeader, header: &BatchHeader) -> bool {
    if before.producer_id != header.producer_id {
        return false;
    }
    let last = before.last_sequence();
    let next = if last == i32::MAX { 0 } else { last + 1 };
    !header.producer_id.is_some()
        || (before.producer_epoch == header.producer_epoch && header.base_sequence == next)
}
