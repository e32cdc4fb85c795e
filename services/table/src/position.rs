//! How far a topic has been read, and what has happened in its log since.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_state::query::CutPosition;
use ottla_state::topic::ResolvedCut;
use ottla_state::{Brokers, Cut, Offsets};
use serde::{Deserialize, Serialize};

/// A cut of a topic. It is empty before anything was read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position(Vec<PartitionPosition>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct PartitionPosition {
    start: i64,
    end: i64,
    /// The leader epoch of the record before `end`.
    epoch: i32,
    /// Compaction may have removed records below this offset.
    compacted_to: i64,
    /// The records below `end` that only a later cut can commit.
    undecided: Offsets,
}

/// The records committed between two positions, and any truncation or gap.
pub(crate) struct Step {
    pub(crate) to: Position,
    /// For each partition, the records that have been committed in between.
    pub(crate) records: Vec<Offsets>,
    /// The partitions whose logs were truncated. What was read from this offset on is void, and
    /// `records` has everything that the log has there now.
    pub(crate) truncated: BTreeMap<i32, i64>,
    /// The offsets at which records were removed before they were read.
    pub(crate) missing: Vec<(i32, Range<i64>)>,
}

impl PartitionPosition {
    fn resume(&self) -> i64 {
        self.undecided.first().unwrap_or(self.end)
    }

    /// Moves the position back to `offset`, or to its first undecided record if that is earlier, so
    /// that the records from there on are read again. The position never moves forward.
    fn rewind_to(&mut self, offset: i64) {
        self.end = offset.min(self.resume());
        self.undecided = Offsets::default();
        self.compacted_to = self.compacted_to.min(self.end);
    }

    /// Whether the leader that answered has other records below `end` than were read. A leader that
    /// has been replaced may only lack some, and has an older epoch.
    fn is_truncated(&self, cut_position: &CutPosition) -> bool {
        let bounds = &cut_position.bounds;
        // A replica does not know the epochs of records that were removed before it was created.
        if self.end <= bounds.log_start || self.end < bounds.compacted_to {
            false
        } else if self.end <= bounds.high_watermark {
            cut_position.epoch != self.epoch
        } else {
            bounds.log_end < self.end && cut_position.epoch >= self.epoch
        }
    }
}

impl Position {
    /// Returns the offsets from which the records are still needed.
    pub fn resume(&self) -> Vec<i64> {
        self.0.iter().map(PartitionPosition::resume).collect()
    }

    /// Like [`Position::resume`], with the leader epoch of each partition's last record.
    pub(crate) fn needed_from(&self) -> Vec<(Offset, LeaderEpoch)> {
        let of = |one: &PartitionPosition| (Offset(one.resume()), LeaderEpoch(one.epoch));
        self.0.iter().map(of).collect()
    }

    pub(crate) fn starts(&self) -> Cut {
        Cut(self.0.iter().map(|one| one.start).collect())
    }

    /// Whether both have the same committed offsets, and the log has removed none in between.
    pub(crate) fn has_offsets_of(&self, other: &Position) -> bool {
        let is_same = |(one, other): (&PartitionPosition, &PartitionPosition)| {
            (one.start, one.compacted_to, one.end) == (other.start, other.compacted_to, other.end)
                && one.undecided == other.undecided
        };
        self.0.len() == other.0.len() && self.0.iter().zip(&other.0).all(is_same)
    }

    /// Returns a partition whose truncation voids records that retention or compaction had removed
    /// before it, or all records.
    pub(crate) fn lost_partition(
        &self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
        step: &Step,
    ) -> Outcome<Option<i32>> {
        let floors = self
            .0
            .iter()
            .map(|one| one.start.max(one.compacted_to).max(1));
        let floors = Vec::from_iter(floors);
        let cut_positions = cut.positions(brokers, &floors)?;
        let lost = step.truncated.iter().find(|(partition, from)| {
            let at = **partition as usize;
            let floor = floors[at];
            let CutPosition { bounds, epoch, .. } = &cut_positions[at];
            // The log has every record from `from` on, so it knows their epochs.
            **from < floor && (bounds.log_end < floor || *epoch > self.0[at].epoch)
        });
        Ok(lost.map(|(partition, _)| *partition))
    }

    /// Whether a log has been truncated below this position. `cut` only names the topic.
    pub(crate) fn is_truncated(
        &self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
    ) -> Outcome<bool> {
        let cut_positions =
            cut.positions(brokers, &Vec::from_iter(self.0.iter().map(|one| one.end)))?;
        let mut all = self.0.iter().zip(&cut_positions);
        Ok(all.any(|(one, cut_position)| one.is_truncated(cut_position)))
    }

    pub(crate) fn step(&self, brokers: &mut dyn Brokers, cut: &ResolvedCut) -> Outcome<Step> {
        let bases = cut.bases();
        if bases.len() < self.0.len() {
            return Err(leader_is_behind(cut));
        }
        let mut from = self.clone();
        from.0.resize_with(bases.len(), PartitionPosition::default);
        let ends = Vec::from_iter(from.0.iter().map(|one| one.end));
        let mut truncated = BTreeMap::new();
        for ((partition, old), cut_position) in
            (0..).zip(&mut from.0).zip(cut.positions(brokers, &ends)?)
        {
            if old.is_truncated(&cut_position) {
                let bounds = &cut_position.bounds;
                let first_uncompacted_offset = bounds.log_start.max(bounds.compacted_to);
                old.rewind_to(first_uncompacted_offset);
                truncated.insert(partition, old.end);
            }
        }
        let committed = cut.committed(brokers, &from.resume())?;
        // These bounds are newer than the records, so they cover a compaction that ran meanwhile.
        let cut_positions = cut.positions(brokers, &ends)?;
        let mut step = Step {
            to: Position::default(),
            records: Vec::new(),
            truncated,
            missing: Vec::new(),
        };
        for (at, committed) in committed.into_iter().enumerate() {
            let old = &from.0[at];
            let basis = &bases[at];
            let newly_undecided = (&committed.undecided - &old.undecided).first();
            if newly_undecided.unwrap_or(basis.end) < old.end {
                return Err(leader_is_behind(cut));
            }
            let mut removed = old.resume()..basis.start.max(cut_positions[at].bounds.compacted_to);
            // With another epoch, the removal may hide a truncation anywhere in the old log.
            if old.end < removed.end
                && cut_positions[at].epoch != old.epoch
                && basis.start < old.end
            {
                removed.start = removed.start.min(old.start.max(old.compacted_to));
            }
            if !self.0.is_empty() && !removed.is_empty() {
                step.missing.push((at as i32, removed));
            }
            let mut records = &committed.records & &old.undecided;
            records |= &committed.records.from(old.end);
            step.records.push(records);
            step.to.0.push(PartitionPosition {
                start: basis.start,
                end: basis.end,
                epoch: basis.epoch,
                compacted_to: old
                    .compacted_to
                    .max(cut_positions[at].bounds.compacted_to)
                    .min(basis.end),
                undecided: committed.undecided,
            });
        }
        Ok(step)
    }
}

fn leader_is_behind(cut: &ResolvedCut) -> Error {
    let what = format!("the latest cut of \"{}\" is behind its table", cut.topic);
    Error::new(Reason::StateUnavailable, ErrorKind::Unavailable, what)
        .why("a leader has not caught up, or has been replaced")
}
