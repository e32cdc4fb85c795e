//! Decides whether a log continues a copy of it: a backup, a tier, a link or a table.
//!
//! After a truncation, other records get the offsets of the lost ones. Retention and compaction can
//! then remove every sign of it, so the absence of a difference proves nothing: [`check`] says that
//! a log continues a copy only on evidence. What each copy does with the answer is in
//! `docs/contributing/adr/0036-one-contract-for-every-copy-of-a-log.md`.
//!
//! This module does not say whether compaction has removed records that a copy still needs, because
//! each kind of copy needs other ones.

use std::cmp::Ordering;
use std::ops::Range;

use crate::batch::BatchHeader;
use crate::types::{LeaderEpoch, Offset};

#[cfg(test)]
mod tests;

/// How far a copy has come.
#[derive(Clone, Copy, Debug, Default)]
pub struct Position {
    /// The log start offset when the copy was last known to agree with the log. Older records are
    /// not in question.
    pub start: Offset,
    /// The offset after the copy's last record.
    pub end: Offset,
    /// The leader epoch in which the log's leader wrote that record.
    pub last_epoch: Option<LeaderEpoch>,
    /// An epoch whose leader had all records of the copy. It need not have written any of them.
    pub checked_in: Option<LeaderEpoch>,
}

/// What is known about a log. The default is a leader's empty log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Evidence {
    pub start: Offset,
    pub high_watermark: Offset,
    pub end: Offset,
    /// Compaction has removed no batch that ends at or after this offset. A replica learns the
    /// epochs from the batches that it fetches, so its history of earlier offsets may be wrong.
    pub compacted_to: Offset,
    /// A follower's log may end early without having lost anything.
    pub is_follower: bool,
    /// The partition's current leader epoch, as this replica knows it.
    pub leader_epoch: Option<LeaderEpoch>,
    pub epochs: Epochs,
    /// How the copy's last batch compares with the log's batch at the same offset.
    pub last_batch: Comparison,
}

/// An answer from the log's history of leader epochs.
#[derive(Clone, Copy, Debug, Default)]
pub enum Epochs {
    #[default]
    Unknown,
    /// The epoch of the log's record before [`Position::end`].
    OfLastRecord(LeaderEpoch),
    /// The answer of OffsetForLeaderEpoch for [`Position::epoch`]: the log's newest epoch that is
    /// not later, and its end. A log without such an epoch repeats the requested one, with the
    /// offset at which its history begins.
    EndOf { epoch: LeaderEpoch, end: Offset },
}

/// Whether the copy and the log have the same record at an offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Comparison {
    Same,
    Different,
    #[default]
    NotCompared,
}

/// Every caller must handle each case, so there is no method that turns this into a `bool`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Continuity {
    /// The log's records from the copy's end on follow those of the copy.
    Continues,
    /// The replica has not committed the copy's end yet, or has been replaced as the leader. A
    /// later check can say more.
    LeaderBehind,
    /// The log starts after the copy's end, and the copy may lack the records at these offsets. The
    /// range begins at the copy's end if a truncation is ruled out, and otherwise at its start.
    Gap(Range<Offset>),
    /// The log has lost records of the copy. Those that it still has below `at` are the copy's.
    Diverged { at: Offset },
    /// The evidence neither shows a truncation nor rules it out.
    Unknown,
}

impl Position {
    /// Returns the epoch whose end to ask for, to get [`Epochs::EndOf`].
    pub fn epoch(&self) -> Option<LeaderEpoch> {
        self.last_epoch.or(self.checked_in)
    }
}

pub fn check(copy: &Position, log: &Evidence) -> Continuity {
    let newest_epoch = copy.last_epoch.max(copy.checked_in);
    let leader = log.leader_epoch.map(|epoch| Some(epoch).cmp(&newest_epoch));
    // The batches come first, because a cluster that is put back to a snapshot reuses its epochs.
    let comparison = match log.last_batch {
        Comparison::Different => Comparison::Different,
        _ if log.high_watermark < copy.end => {
            if log.end >= copy.end || log.is_follower || leader == Some(Ordering::Less) {
                return Continuity::LeaderBehind;
            }
            Comparison::Different
        }
        Comparison::Same => Comparison::Same,
        Comparison::NotCompared => match compare_epochs(copy, log) {
            // A log is truncated only with a new leader epoch.
            Comparison::NotCompared if leader == Some(Ordering::Equal) => Comparison::Same,
            other => other,
        },
    };
    let in_doubt_from = match comparison {
        Comparison::Same => copy.end,
        Comparison::NotCompared => copy.start.min(copy.end),
        Comparison::Different => {
            let at = divergence(copy, log);
            return Continuity::Diverged { at };
        }
    };
    if log.start > copy.end {
        Continuity::Gap(in_doubt_from..log.start)
    } else if comparison == Comparison::Same || in_doubt_from.min(log.start) == copy.end {
        // Without a comparison, neither side has a record below the end in which they could differ.
        Continuity::Continues
    } else {
        Continuity::Unknown
    }
}

/// Two logs that have a record of the same epoch are equal up to that record.
fn compare_epochs(copy: &Position, log: &Evidence) -> Comparison {
    let Some(own) = copy.epoch() else {
        return Comparison::NotCompared;
    };
    let found = match log.epochs {
        Epochs::EndOf { end, .. } if end < copy.end => return Comparison::Different,
        // An epoch that ends at the log start, or among compacted batches, may have ended earlier.
        Epochs::EndOf { epoch, end } if end > log.start && end >= log.compacted_to => epoch,
        Epochs::OfLastRecord(epoch) if copy.end >= log.compacted_to => epoch,
        _ => return Comparison::NotCompared,
    };
    match found.cmp(&own) {
        Ordering::Equal => Comparison::Same,
        Ordering::Less if copy.last_epoch.is_none() => Comparison::NotCompared,
        Ordering::Less | Ordering::Greater => Comparison::Different,
    }
}

/// Returns an offset below which a diverged log has only records of the copy.
fn divergence(copy: &Position, log: &Evidence) -> Offset {
    match log.epochs {
        // An older epoch may have ended earlier in the copy than in the log.
        Epochs::EndOf { epoch, end } if Some(epoch) == copy.epoch() && end < copy.end => end,
        _ => log.start,
    }
}

/// Compares a copied batch that has kept its leader epoch with `found`, the log's first batch that
/// ends at or after it. The log may have been compacted below `compacted_to`.
pub fn compare_headers(
    copied: &BatchHeader,
    found: &BatchHeader,
    compacted_to: Offset,
) -> Comparison {
    let is_compacted = copied.base_offset < compacted_to;
    // Replicas compact at different times, so the copied batch may be the more compacted one.
    let was_compacted =
        copied.record_count <= copied.last_offset_delta || copied.has_delete_horizon();
    let place = |it: &BatchHeader| (it.base_offset, it.last_offset_delta, it.leader_epoch);
    if place(found) == place(copied) && (found.crc == copied.crc || is_compacted || was_compacted) {
        return Comparison::Same;
    }
    let may_be_removed = match found.base_offset > copied.last_offset() {
        true => is_compacted,
        // Compaction and repair leave empty batches that can span any offsets.
        false => found.record_count == 0 || copied.record_count == 0,
    };
    match may_be_removed {
        true => Comparison::NotCompared,
        false => Comparison::Different,
    }
}
