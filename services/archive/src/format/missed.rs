//! The records that an archive has missed, as its manifests list them.

use std::fmt;
use std::ops::Range;

use ottla_protocol::types::TopicId;
use serde::{Deserialize, Serialize};

use super::Manifest;

/// A manifest lists at most this many ranges of a partition. The lowest ones are joined.
const RANGES_MAX: usize = 16;

/// Offsets whose records, or their markers, left the log before the archive had them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missed {
    pub topic: String,
    pub topic_id: TopicId,
    pub partition: i32,
    pub offsets: Range<i64>,
    pub cause: MissedCause,
    /// The time of the backup that found the loss. No later time needs the records.
    pub time_ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MissedCause {
    /// The archive has records at these offsets, but the log may have had others there later.
    Truncated,
    /// The archive has a hole.
    Removed,
    /// The archive has the records that compaction had left.
    Compacted,
    /// The archive has these records, but a loss may have taken the markers of their transactions.
    Undecided,
    /// The topic is a link's copy, and the link has a gap there.
    Link,
}

impl Missed {
    fn group(&self) -> (TopicId, i32, MissedCause) {
        (self.topic_id, self.partition, self.cause)
    }

    fn join(&mut self, other: &Missed) {
        self.offsets.start = self.offsets.start.min(other.offsets.start);
        self.offsets.end = self.offsets.end.max(other.offsets.end);
        self.time_ms = self.time_ms.max(other.time_ms);
    }
}

impl fmt::Display for Missed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.offsets.start;
        let last = self.offsets.end - 1;
        let cause = match self.cause {
            MissedCause::Truncated => {
                "removed, and a truncation may have replaced their archived records before that"
            }
            MissedCause::Removed => "removed before they were archived",
            MissedCause::Compacted => "compacted before they were archived",
            MissedCause::Link => "missed, wholly or in part, by the link that copied the topic",
            MissedCause::Undecided => {
                "archived, but the outcome of a transaction among them may have been missed"
            }
        };
        write!(out, "offsets {first} to {last} were {cause}")
    }
}

impl Manifest {
    /// Adds losses, and joins those that touch. Returns whether the list has changed.
    pub(crate) fn add_missed(&mut self, more: impl IntoIterator<Item = Missed>) -> bool {
        let mut all = self.missed.clone();
        all.extend(more.into_iter().filter(|it| !it.offsets.is_empty()));
        all.sort_by_key(|it| (it.group(), it.offsets.start));
        all.dedup_by(|next, kept| {
            let touches = next.group() == kept.group() && next.offsets.start <= kept.offsets.end;
            if touches {
                kept.join(next);
            }
            touches
        });
        let mut joined = Vec::new();
        for group in all.chunk_by(|a, b| a.group() == b.group()) {
            let (lowest, rest) = group.split_at(group.len().saturating_sub(RANGES_MAX));
            let first = joined.len();
            joined.extend_from_slice(rest);
            lowest.iter().for_each(|one| joined[first].join(one));
        }
        std::mem::replace(&mut self.missed, joined) != self.missed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missed(partition: i32, offsets: Range<i64>) -> Missed {
        Missed {
            topic: "t".to_owned(),
            topic_id: TopicId::default(),
            partition,
            time_ms: offsets.end,
            offsets,
            cause: MissedCause::Removed,
        }
    }

    #[test]
    fn the_list_is_bounded_and_keeps_every_missed_offset() {
        let mut manifest = Manifest::default();
        assert!(manifest.add_missed([missed(1, 5..9), missed(1, 2..5), missed(1, 20..20)]));
        assert_eq!(manifest.missed, [missed(1, 2..9)]);

        let many = || (0..20).map(|at| missed(0, at * 10..at * 10 + 1));
        assert!(manifest.add_missed(many()));
        assert_eq!(manifest.missed.len(), RANGES_MAX + 1);
        assert_eq!(manifest.missed[..2], [missed(0, 0..41), missed(0, 50..51)]);
        assert!(!manifest.add_missed(many()));
    }
}
