//! The range of a log that a snapshot or an index covers, and the conditions under which it is
//! still usable.

use std::ops::Range;

use ottla_state::Refusal;
use ottla_state::query::{Basis, Bounds};
use serde::{Deserialize, Serialize};

use super::Replica;

/// Covers the records in `start..end` that were eventually committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CoveredRange {
    pub(super) start: i64,
    pub(super) end: i64,
    /// The transaction markers of the covered records are below this offset.
    pub(super) settled: i64,
    /// The leader epoch of the record before `settled`. Logs that have the same epoch there are
    /// identical up to it.
    epoch: i32,
}

impl CoveredRange {
    /// Returns the range of all records that are stable now.
    pub(super) fn now(replica: &dyn Replica) -> Result<CoveredRange, Refusal> {
        let bounds = replica.bounds()?;
        Ok(CoveredRange {
            start: bounds.log_start,
            end: bounds.last_stable,
            settled: bounds.high_watermark,
            epoch: replica.epoch_at(bounds.high_watermark - 1)?,
        })
    }

    pub(super) fn covering(self, Range { start, end }: Range<i64>) -> CoveredRange {
        CoveredRange { start, end, ..self }
    }

    /// Returns true if the range still matches the log. It stops matching permanently if the log
    /// was truncated or has lost the records that follow the range. The same holds once compaction
    /// has passed the end, because a tombstone may then be gone whose key is still in the snapshot.
    pub(super) fn fits(&self, replica: &dyn Replica, bounds: &Bounds) -> Result<bool, Refusal> {
        Ok((self.start..self.end).contains(&bounds.log_start)
            && bounds.compacted_to <= self.end
            && self.settled <= bounds.log_end
            && replica.epoch_at(self.settled - 1)? == self.epoch)
    }

    pub(super) fn is_before(&self, basis: &Basis) -> bool {
        self.start <= basis.start && self.settled <= basis.whole_to()
    }
}
