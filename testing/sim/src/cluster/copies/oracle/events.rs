//! What the operator and the faults have done that allows a copy to lack records.
//!
//! An action is noted before it is tried, because a request that fails may still take effect.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{Place, Side};

/// A request to delete the records below an offset.
pub(crate) struct Trim {
    pub(crate) side: Side,
    pub(crate) place: Place,
    pub(crate) offset: i64,
    pub(crate) time_ms: i64,
}

#[derive(Default)]
pub(crate) struct Events {
    pub(crate) trims: Vec<Trim>,
    /// The clusters in which a disk has been low on space.
    pub(crate) low_disks: BTreeSet<Side>,
    /// The times at which the process of a broker has ended, each with its cluster.
    pub(crate) crashes_ms: Vec<(Side, i64)>,
    /// The topics that have had an unsafe election or a recovery of their quorum.
    pub(crate) unclean: BTreeSet<(Side, String)>,
    /// The topics that were deleted for a while in the east.
    pub(crate) deleted: BTreeSet<&'static str>,
    /// The topics whose tables were turned off for a while.
    pub(crate) paused_tables: BTreeSet<&'static str>,
    /// How far back the brokers keep their archives.
    pub(crate) keep_ms: Option<i64>,
    /// The latest time before which the operator has pruned each cluster's archive.
    pub(crate) pruned_before_ms: BTreeMap<Side, i64>,
    /// For each partition that the promotion has reported: the offsets from the first one that the
    /// copy may lack to the copy's end.
    pub(crate) left_behind: BTreeMap<Place, Range<i64>>,
    /// The duration of the failback. It ends at `i64::MAX` while the failback is running.
    pub(crate) failback_ms: Option<Range<i64>>,
    /// The topics that the failback has truncated in the east, or deleted to copy them again.
    pub(crate) replaced: BTreeSet<&'static str>,
    pub(crate) has_acknowledged_losses: bool,
    /// Each new maximum of the log start offsets of a partition's replicas, after its time.
    log_starts: BTreeMap<(Side, Place), Vec<(i64, i64)>>,
}

impl Events {
    pub(crate) fn note_log_start(&mut self, side: Side, place: Place, offset: i64, now_ms: i64) {
        let starts = self.log_starts.entry((side, place)).or_default();
        if starts.last().map_or(0, |(_, highest)| *highest) < offset {
            starts.push((now_ms, offset));
        }
    }

    /// Returns the offset below which a cluster had removed a partition's records by that time.
    pub(super) fn log_start_at(&self, side: Side, place: Place, time_ms: i64) -> i64 {
        let mut starts = self.log_starts.get(&(side, place)).into_iter().flatten();
        let last = starts.rfind(|(ms, _)| *ms <= time_ms);
        last.map_or(0, |(_, offset)| *offset)
    }

    /// Returns the time from which an archive must still restore, if it may have been pruned.
    pub(super) fn kept_from_ms(&self, side: Side, now_ms: i64) -> Option<i64> {
        let by_brokers = self.keep_ms.map(|keep_ms| now_ms - keep_ms);
        by_brokers.max(self.pruned_before_ms.get(&side).copied())
    }

    pub(crate) fn is_unclean(&self, side: Side, topic: &str) -> bool {
        self.unclean.contains(&(side, topic.to_owned()))
    }

    pub(super) fn is_unclean_anywhere(&self, topic: &str) -> bool {
        self.is_unclean(Side::East, topic) || self.is_unclean(Side::West, topic)
    }

    pub(super) fn is_trimmed(&self, side: Side, topic: &str) -> bool {
        let mut trims = self.trims.iter();
        trims.any(|trim| trim.side == side && trim.place.0 == topic)
    }

    pub(super) fn is_replaced(&self, side: Side, topic: &str) -> bool {
        side == Side::East && self.replaced.contains(topic)
    }
}
