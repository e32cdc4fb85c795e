//! The committed records of a part of the log, for readers that need every record and not only the
//! last one of each key.

use std::ops::Range;

use super::ResolvedCut;
use crate::query::{Committed, Via, Want};
use crate::{Brokers, Offsets, Refusal, StateError};

impl Committed {
    /// Returns the offsets in `range`, for which this is the answer, that may have lost a record.
    /// If any has, the result also includes transaction markers and aborted records.
    pub fn holes(&self, range: Range<i64>) -> Offsets {
        if self.removed == 0 {
            return Offsets::default();
        }
        &(&Offsets::of_range(range) - &self.records) - &self.undecided
    }
}

impl ResolvedCut {
    /// Whether the brokers support [`ResolvedCut::committed`].
    pub fn can_list_commits(&self) -> bool {
        self.has_times
    }

    /// Returns, for each partition, the records from `from` on that are committed at the cut. A
    /// partition beyond `from` starts at 0. The brokers read only that part of their logs.
    pub fn committed(
        &self,
        brokers: &mut dyn Brokers,
        from: &[i64],
    ) -> Result<Vec<Committed>, StateError> {
        if !self.has_times {
            let why = "this query needs feature level 1; finalise the cluster's upgrade";
            return Err(StateError::Refused {
                topic: self.topic.clone(),
                partition: 0,
                refusal: Refusal::Failed(why.to_owned()),
            });
        }
        let query = |partition: usize| {
            let from = from.get(partition).copied().unwrap_or(0);
            let want = Want::Committed { from };
            (None, self.query(partition as i32, Via::Log, want))
        };
        let queries = Vec::from_iter((0..self.bases.len()).map(query));
        self.ask(brokers, &queries)
    }
}
