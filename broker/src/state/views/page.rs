//! Reads a view's records for one partition of a Fetch request.
//!
//! A commit marker after the last record advances a consumer to the cut. Older clients get an empty
//! batch instead. kafka-go ignores that and fetches again from just after the record, and restarts
//! at offset 1 if it receives only an empty batch. A fetch from that range therefore gets the last
//! record again, which clients skip because it is below their offset. That response is sent only
//! after the fetch's maximum wait.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{LeaderEpoch, Offset, ProducerId};
use ottla_replica::partition::{PartitionRead, ReadFrom, Watermarks};
use ottla_state::query::Answer;
use ottla_state::topic::State;
use ottla_state::{Refusal, StateError};
use ottla_storage::disk::RecordData;
use ottla_storage::log::Marker;

use super::View;
use crate::state::{States, TierWait, answer_with, needs_waiting};

/// The first Fetch version whose clients get a marker. librdkafka's position does not pass an empty
/// batch, but kafka-go, which sends version 10, would deliver a marker as a record.
const MARKER_FROM: i16 = 11;

pub(crate) struct Page {
    pub(crate) view: Arc<View>,
    pub(crate) state: Arc<State>,
    pub(crate) partition: i32,
    /// The view's offsets, with the cut as the high watermark.
    pub(crate) marks: Watermarks,
    /// The space left in the whole response.
    pub(crate) available_bytes: u32,
    pub(crate) fetch_version: i16,
}

impl fmt::Debug for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a page of {}-{}", self.view.name, self.partition)
    }
}

impl Page {
    pub(crate) fn nothing(marks: Watermarks, next_offset: Offset) -> PartitionRead {
        PartitionRead {
            marks,
            data: Vec::new(),
            size_bytes: 0,
            next_offset,
            is_partial: false,
            aborted: Vec::new(),
            diverging: None,
            append_metadata: None,
            removals: None,
        }
    }

    /// Reads the page. Blocks on the disk.
    pub(crate) fn read(
        &self,
        states: &States,
        from: &ReadFrom,
    ) -> Result<PartitionRead, ErrorCode> {
        let turn = self
            .state
            .cut
            .is_archived
            .then(|| states.archive_turn.try_lock());
        if let Some(None) = turn {
            return Ok(Page::nothing(self.marks, from.offset));
        }
        let mut found = self.batches(states, from, TierWait::Refused);
        if needs_waiting(&found) {
            // The remote tier may be slow, so only one of the I/O threads waits for it.
            let Some(_turn) = states.archive_turn.try_lock() else {
                return Ok(Page::nothing(self.marks, from.offset));
            };
            found = self.batches(states, from, TierWait::Allowed);
        }
        // The cut is no longer within the local state window, but the archive has the same state
        // for that time, so rebuild it from there. This works only for a cut by time: after
        // retention, the same offsets describe a different state.
        if matches!((&found, &turn), (Err(Refusal::Removed), None))
            && self.state.cut.time_ms.is_some()
            && states.archive.is_some()
        {
            self.view.forget_state();
            return Ok(Page::nothing(self.marks, from.offset));
        }
        let (batches, next_offset) = found.map_err(|refusal| {
            let error = StateError::Refused {
                topic: self.view.topic.to_string(),
                partition: self.partition,
                refusal,
            };
            self.view.fail(&error, states.clock.now())
        })?;
        let size_bytes = batches.iter().map(|bytes| bytes.len() as u64).sum();
        if size_bytes > u64::from(self.available_bytes) && !from.at_least_one {
            return Ok(Page::nothing(self.marks, from.offset));
        }
        Ok(PartitionRead {
            data: batches.into_iter().map(RecordData::Bytes).collect(),
            size_bytes,
            // A view never grows, so a fetch that got a new record need not wait for more.
            is_partial: from.offset.0 <= self.last_offset(),
            ..Page::nothing(self.marks, next_offset)
        })
    }

    /// Returns the offset of the partition's last record, or -1 if it has none.
    fn last_offset(&self) -> i64 {
        self.state.offsets(self.partition).last().unwrap_or(-1)
    }

    /// Returns the batches and the offset from which the consumer continues.
    fn batches(
        &self,
        states: &States,
        from: &ReadFrom,
        tier_wait: TierWait,
    ) -> Result<(Vec<Bytes>, Offset), Refusal> {
        let last = self.last_offset();
        let mut batches = Vec::new();
        if last >= 0 {
            let max_bytes = from.max_bytes.min(self.available_bytes);
            let query = self
                .state
                .query(self.partition, from.offset.0.min(last), max_bytes);
            let Answer::Batches(found) = answer_with(states, &query, tier_wait)? else {
                unreachable!("a query for records is always answered with batches");
            };
            batches.push(Bytes::from(found.bytes));
            if found.next_offset <= last {
                return Ok((batches, Offset(found.next_offset)));
            }
        }
        let end = self.marks.high_watermark;
        if last + 1 < end.0 {
            batches.push(self.ending(Offset(end.0 - 1)));
        }
        Ok((batches, end))
    }

    /// Returns a batch that advances a consumer beyond `offset`, and gives it no record.
    fn ending(&self, offset: Offset) -> Bytes {
        let batch = if self.fetch_version >= MARKER_FROM {
            let marker = Marker {
                producer_id: ProducerId(0),
                producer_epoch: 0,
                committed: true,
                coordinator_epoch: 0,
                stamp_ms: self.state.cut.time_ms,
            };
            marker.batch(0)
        } else {
            BatchBuilder::new().last_offset_delta(0).build()
        };
        let mut batch = batch.expect("a small uncompressed batch can always be built");
        batch.stamp(offset, LeaderEpoch::NONE);
        batch.freeze()
    }
}
