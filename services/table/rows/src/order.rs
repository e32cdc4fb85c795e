//! Decides which of two records is the later one, also if they are in different partitions.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use crate::Input;

/// Positions are compared only for changes this close in time. A database that is upgraded or
/// restored may count its positions from the beginning again.
const SAME_LOG_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The time of a change in its database, or [`Order::NONE`].
    pub source_ms: i64,
    /// The position of a change in its database's log, or [`Order::NONE`].
    pub source_position: i64,
    pub timestamp_ms: i64,
    pub partition: i32,
    pub offset: i64,
}

impl Order {
    pub const NONE: i64 = i64::MIN;

    /// Returns the order of a record that is no change event.
    pub fn of(input: &Input<'_>) -> Order {
        Order {
            source_ms: Order::NONE,
            source_position: Order::NONE,
            timestamp_ms: input.timestamp_ms,
            partition: input.partition,
            offset: input.offset,
        }
    }

    /// Whether this change happened after the other one. The relation need not be transitive.
    pub fn is_after(&self, other: &Order) -> bool {
        let if_known = |ours: i64, theirs: i64| match ours.min(theirs) {
            Order::NONE => Ordering::Equal,
            _ => ours.cmp(&theirs),
        };
        let by_position = match self.source_ms.abs_diff(other.source_ms) {
            ..=SAME_LOG_MS => if_known(self.source_position, other.source_position),
            _ => Ordering::Equal,
        };
        let by_record = |it: &Order| match self.partition == other.partition {
            true => (it.offset, false, 0),
            false => (it.timestamp_ms, it.source_ms != Order::NONE, it.partition),
        };
        let by_source = by_position.then(if_known(self.source_ms, other.source_ms));
        by_source
            .then(by_record(self).cmp(&by_record(other)))
            .is_gt()
    }

    /// Whether this change happened and was sent before the first event of a snapshot. All events
    /// of a snapshot have one position.
    pub fn precedes_snapshot(&self, first: &Order) -> bool {
        self.source_position != first.source_position
            && (Order::NONE + 1..=first.source_ms).contains(&self.source_ms)
            && self.timestamp_ms <= first.timestamp_ms
    }

    /// Whether this record replaces another one of its key. Within a partition the offset decides,
    /// as it does for compaction.
    pub fn replaces(&self, other: &Order) -> bool {
        match self.partition == other.partition {
            true => self.offset > other.offset,
            false => self.is_after(other),
        }
    }
}
