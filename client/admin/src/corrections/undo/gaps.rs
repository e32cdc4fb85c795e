//! Decides for each key whether retention or compaction may have removed a record that it needs.
//!
//! Nothing tells which keys the removed records had. However, retention removes only the start of
//! a log, and compaction removes a value only for a later record of its key.

use std::ops::Range;

use ottla_state::Offsets;

/// What a key may lack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Gap {
    #[default]
    None,
    /// A record before or after the period, which matters only if the key has a chosen write.
    OutsidePeriod,
    /// A record that might have been chosen.
    InPeriod,
}

/// What one partition has lost.
#[derive(Default)]
pub(super) struct Losses {
    /// The offsets that may have had a committed record.
    pub(super) holes: Offsets,
    /// No record was removed in favour of one from this offset on.
    pub(super) exact_from: i64,
    /// Retention may have removed a part of the state with which the period began.
    pub(super) lacks_start: bool,
    /// Retention may have removed the first writes of the period too.
    pub(super) lacks_first_writes: bool,
    pub(super) period: Range<i64>,
}

impl Losses {
    fn among(&self, offsets: Range<i64>) -> Gap {
        let has_hole = |range: Range<i64>| !range.is_empty() && self.holes.count_in(range) > 0;
        if has_hole(offsets.start.max(self.period.start)..offsets.end.min(self.period.end)) {
            Gap::InPeriod
        } else if has_hole(offsets) {
            Gap::OutsidePeriod
        } else {
            Gap::None
        }
    }

    /// Returns what a key may lack between two of its records, or before its first one here.
    pub(super) fn before(&self, previous: Option<i64>, offset: i64) -> Gap {
        match previous {
            None if self.lacks_first_writes => Gap::InPeriod,
            None if self.lacks_start => self.among(0..offset).max(Gap::OutsidePeriod),
            None if offset < self.exact_from => self.among(0..offset),
            // The key may have been deleted since the period began, by a tombstone that is gone.
            None => self.among(self.period.start..offset),
            Some(previous) if offset < self.exact_from => self.among(previous + 1..offset),
            Some(_) => Gap::None,
        }
    }

    /// Returns what a key may lack after its last record, which is a tombstone that the log lacks.
    pub(super) fn after(&self, offset: i64) -> Gap {
        self.among(offset + 1..i64::MAX)
    }

    /// Whether compaction has removed writes of the period. Their keys may be gone altogether.
    pub(super) fn has_hole_in_period(&self) -> bool {
        self.among(self.period.clone()) != Gap::None
    }

    /// Returns those of the `records` that may follow a removed write of their key in the period.
    pub(super) fn suspects(&self, records: &Offsets) -> Offsets {
        match self.holes.iter_from(self.period.start).next() {
            _ if self.lacks_first_writes => records.clone(),
            Some(hole) if hole < self.period.end => {
                records.clone().from(hole).below(self.exact_from)
            }
            _ => Offsets::default(),
        }
    }
}
