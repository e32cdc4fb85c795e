//! Which part of a log a snapshot or an index stands for, and when it may be built upon.

use std::ops::Range;

use ottla_state::Refusal;
use ottla_state::question::{Basis, Bounds};
use serde::{Deserialize, Serialize};

use super::Replica;

/// The records of `start..end` that were committed in the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Footing {
    pub(super) start: i64,
    pub(super) end: i64,
    /// Their markers lie below here.
    pub(super) settled: i64,
    /// Of the record before `settled`: logs that agree in it agree in all before.
    epoch: i32,
}

impl Footing {
    /// All that is stable now.
    pub(super) fn now(replica: &dyn Replica) -> Result<Footing, Refusal> {
        let bounds = replica.bounds()?;
        Ok(Footing {
            start: bounds.log_start,
            end: bounds.last_stable,
            settled: bounds.high_watermark,
            epoch: replica.epoch_at(bounds.high_watermark - 1)?,
        })
    }

    pub(super) fn covering(self, Range { start, end }: Range<i64>) -> Footing {
        Footing { start, end, ..self }
    }

    /// False for good: the log was truncated, or has lost what follows. Once compaction has passed
    /// the end, a tombstone may be gone whose key is still in the snapshot.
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
