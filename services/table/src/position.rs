//! How far a topic has been read, and what has happened in its log since.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::continuity::{self, Continuity, Epochs};
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_state::query::CutPosition;
use ottla_state::topic::ResolvedCut;
use ottla_state::{Brokers, Cut, Offsets};
use serde::{Deserialize, Serialize};

use crate::writer::OwnPart;

/// A cut of a topic. It is empty before anything was read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position(Vec<PartitionPosition>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct PartitionPosition {
    start: i64,
    end: i64,
    /// The leader epoch of the record before `end`, or the leader's if that record was gone.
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
    /// The offsets at which records may have been removed before they were read.
    pub(crate) missing: Vec<(i32, Range<i64>)>,
    /// The leaders' last answers, by partition.
    pub(crate) answers: Vec<CutPosition>,
    /// Although `truncated` says otherwise, the log has every change that the table has.
    pub(crate) has_same_past: bool,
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

    /// Returns the offset from which the log still had every record that was read.
    fn whole_from(&self) -> i64 {
        self.start.max(self.compacted_to)
    }

    /// Whether the log has the same mirror epoch at `end`, and has had neither a failback nor an
    /// unsafe election since. The gaps that it has copied from its source then hide no truncation.
    fn is_in_same_mirror(&self, answer: &CutPosition) -> bool {
        let (epoch, bounds) = (LeaderEpoch(self.epoch), &answer.bounds);
        let failback = epoch.of_other_kind().and_then(LeaderEpoch::of_other_kind);
        epoch.is_of_mirror()
            && answer.epoch == self.epoch
            && bounds.last_epoch.is_some_and(|last| Some(last) < failback)
            && bounds.unsafe_epoch <= Some(epoch)
    }

    /// `answer` is the leader's answer for the offset `end`.
    fn continuity(&self, answer: &CutPosition) -> Continuity {
        let bounds = &answer.bounds;
        let epoch = LeaderEpoch(self.epoch);
        let mut log = bounds.evidence(Offset(self.end));
        // For a record that its log lacks, a leader answers with its own epoch.
        let is_in_log = bounds.log_start < self.end && self.end <= bounds.log_end;
        if is_in_log {
            log.epochs = Epochs::OfLastRecord(LeaderEpoch(answer.epoch));
            // Every committed record is in the log of the leader that wrote the last one.
            log.leader_epoch = bounds.last_epoch;
            if self.is_in_same_mirror(answer) {
                log.compacted_to = Offset(bounds.cleaned_to);
            }
        } else {
            log.leader_epoch = Some(LeaderEpoch(answer.epoch));
        }
        let copy = continuity::Position {
            start: Offset(self.whole_from()),
            end: Offset(self.end),
            last_epoch: (is_in_log && self.start < self.end).then_some(epoch),
            checked_in: Some(epoch),
        };
        continuity::check(&copy, &log)
    }

    /// Whether the log is known to have other records below `end` than were read.
    fn is_truncated(&self, answer: &CutPosition, topic: &str) -> Outcome<bool> {
        match self.continuity(answer) {
            Continuity::Diverged { .. } => Ok(true),
            Continuity::LeaderBehind => Err(leader_is_behind(topic)),
            Continuity::Continues | Continuity::Gap(_) | Continuity::Unknown => Ok(false),
        }
    }

    /// Returns where a doubt begins that has been found from `offset` on.
    fn widen_doubt(&self, offset: i64, answer: &CutPosition) -> i64 {
        let epoch = LeaderEpoch(self.epoch);
        match answer.bounds.hides_truncation_after(epoch) {
            true => 0,
            false => offset,
        }
    }

    /// Returns the offset from which the records that were read may not be those of the log.
    fn in_doubt_from(&self, answer: &CutPosition, topic: &str) -> Outcome<Option<i64>> {
        match self.continuity(answer) {
            Continuity::Continues => Ok(None),
            Continuity::LeaderBehind => Err(leader_is_behind(topic)),
            Continuity::Gap(offsets) => Ok(Some(offsets.start.0)),
            // A leader of an earlier release never has the epoch of an expired record, so every
            // idle partition would be in doubt during an upgrade. Its own tables go on as well.
            Continuity::Unknown
                if answer.bounds.last_epoch.is_none() && answer.bounds.log_start == self.end =>
            {
                Ok(None)
            }
            Continuity::Diverged { .. } | Continuity::Unknown => Ok(Some(self.whole_from())),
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

    pub(crate) fn ends(&self) -> Vec<i64> {
        self.0.iter().map(|one| one.end).collect()
    }

    /// Returns those of the records whose offsets this position has not passed.
    pub(crate) fn unread(&self, records: &[Offsets]) -> Vec<Offsets> {
        let mut unread = records.to_vec();
        for (records, one) in unread.iter_mut().zip(&self.0) {
            let undecided = &*records & &one.undecided;
            *records = std::mem::take(records).from(one.end);
            *records |= &undecided;
        }
        unread
    }

    /// Marks the offsets from the first of these records on as unread, for the next step.
    pub(crate) fn postpone(&mut self, records: &[Offsets]) {
        for (one, records) in self.0.iter_mut().zip(records) {
            if let Some(first) = records.first() {
                one.undecided.insert_range(first..one.end);
                one.undecided = std::mem::take(&mut one.undecided).compressed();
            }
        }
    }

    /// Whether the log had this gap already when the position was reached.
    pub(crate) fn had_gap(&self, (partition, offsets): &(i32, Range<i64>)) -> bool {
        self.0
            .get(*partition as usize)
            .is_some_and(|one| offsets.end <= one.whole_from())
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
        let floors = Vec::from_iter(self.0.iter().map(|one| one.whole_from().max(1)));
        let answers = cut.positions(brokers, &floors)?;
        for (&partition, &from) in &step.truncated {
            let at = partition as usize;
            // The epoch of the record before the floor is not known, but it is not a later one.
            let floor = PartitionPosition {
                start: floors[at],
                end: floors[at],
                epoch: self.0[at].epoch,
                ..PartitionPosition::default()
            };
            if from < floor.end && floor.is_truncated(&answers[at], &cut.topic)? {
                return Ok(Some(partition));
            }
        }
        Ok(None)
    }

    /// Whether a log has been truncated below this position. `cut` only names the topic.
    pub(crate) fn is_truncated(
        &self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
    ) -> Outcome<bool> {
        let ends = Vec::from_iter(self.0.iter().map(|one| one.end));
        for (one, answer) in self.0.iter().zip(cut.positions(brokers, &ends)?) {
            if one.is_truncated(&answer, &cut.topic)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) fn step(&self, brokers: &mut dyn Brokers, cut: &ResolvedCut) -> Outcome<Step> {
        self.step_with(brokers, cut, None)
    }

    /// Like [`Position::step`], from a position that another writer may have reached. Everything
    /// that the log has is read again.
    pub(crate) fn rewrite(
        &self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
        own: &OwnPart,
    ) -> Outcome<Step> {
        let count = cut.bases().len();
        let shared = Position(self.0.iter().take(count).cloned().collect());
        let mut step = shared.step_with(brokers, cut, Some(own))?;
        // The other writer may have added partitions.
        step.truncated
            .extend((count..self.0.len()).map(|at| (at as i32, 0)));
        Ok(step)
    }

    fn step_with(
        &self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
        own: Option<&OwnPart>,
    ) -> Outcome<Step> {
        let bases = cut.bases();
        if bases.len() < self.0.len() {
            return Err(leader_is_behind(&cut.topic));
        }
        let mut read = self.0.clone();
        read.resize_with(bases.len(), PartitionPosition::default);
        let ends = Vec::from_iter(read.iter().map(|one| one.end));
        let mut from = Position(read.clone());
        let mut truncated = BTreeMap::new();
        let answers = cut.positions(brokers, &ends)?;
        for ((partition, old), answer) in (0..).zip(&mut from.0).zip(answers) {
            let readable_from = answer.bounds.log_start.max(answer.bounds.compacted_to);
            if own.is_some()
                || old.is_truncated(&answer, &cut.topic)?
                || readable_from < old.end && old.in_doubt_from(&answer, &cut.topic)?.is_some()
            {
                old.rewind_to(readable_from);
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
            answers: Vec::new(),
            has_same_past: false,
        };
        for (at, committed) in committed.into_iter().enumerate() {
            let old = &from.0[at];
            let basis = &bases[at];
            let newly_undecided = (&committed.undecided - &old.undecided).first();
            if newly_undecided.unwrap_or(basis.end) < old.end {
                return Err(leader_is_behind(&cut.topic));
            }
            let removed_to = basis.start.max(cut_positions[at].bounds.compacted_to);
            let in_doubt_from = match own {
                Some(own) => own.in_doubt_from(at, &cut_positions[at].bounds),
                None if step.truncated.contains_key(&(at as i32)) => Some(read[at].whole_from()),
                None => old.in_doubt_from(&cut_positions[at], &cut.topic)?,
            };
            let in_doubt_from = in_doubt_from.map(|it| old.widen_doubt(it, &cut_positions[at]));
            // The log may have had other records there, which cannot be read any more.
            let in_doubt = in_doubt_from.map(|from| from..old.resume().min(removed_to));
            // A log that was lost uses the offsets of the table's oldest rows again.
            let replaced = own.map(|own| removed_to..own.start(at));
            let gaps = [in_doubt, Some(old.resume()..removed_to), replaced];
            for offsets in gaps.into_iter().flatten() {
                if !self.0.is_empty() && !offsets.is_empty() {
                    step.missing.push((at as i32, offsets));
                }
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
        step.answers = cut_positions;
        Ok(step)
    }
}

fn leader_is_behind(topic: &str) -> Error {
    let what = format!("the latest cut of \"{topic}\" is behind its table");
    Error::new(Reason::StateUnavailable, ErrorKind::Unavailable, what)
        .why("a leader has not caught up, or has been replaced")
}

#[cfg(test)]
mod tests {
    use ottla_state::query::Bounds;

    use super::*;

    /// Returns the answer of a leader in epoch 4, whose log has only a record of epoch 4.
    fn trimmed_at_end(change: impl FnOnce(&mut Bounds)) -> CutPosition {
        let mut bounds = Bounds {
            log_start: 20,
            high_watermark: 21,
            log_end: 21,
            last_epoch: Some(LeaderEpoch(4)),
            ..Bounds::default()
        };
        change(&mut bounds);
        CutPosition {
            bounds,
            offset: 20,
            epoch: 4,
            by_timestamps: false,
            around_ms: (None, None),
            start: None,
            torn: Offsets::default(),
            plain_end: None,
            ends_in_transaction: false,
            link_gaps: Vec::new(),
        }
    }

    /// Returns the offset from which the offsets 5 to 19 are in doubt, whose last has epoch 3.
    fn in_doubt_from(answer: &CutPosition) -> Option<i64> {
        let read = PartitionPosition {
            start: 5,
            end: 20,
            epoch: 3,
            ..PartitionPosition::default()
        };
        read.in_doubt_from(answer, "t").unwrap()
    }

    #[test]
    fn a_log_that_starts_at_the_end_of_its_table_continues_it_only_with_the_same_epoch() {
        for (epoch, expected) in [(Some(3), None), (Some(4), Some(5)), (None, Some(5))] {
            let answer = trimmed_at_end(|it| it.epoch_before_start = epoch.map(LeaderEpoch));
            assert_eq!(in_doubt_from(&answer), expected, "{epoch:?}");
        }
        let of_earlier_release = trimmed_at_end(|it| it.last_epoch = None);
        assert_eq!(in_doubt_from(&of_earlier_release), None);
    }

    #[test]
    fn a_doubt_begins_at_offset_0_if_records_of_an_unsafe_leader_are_gone() {
        let read = PartitionPosition {
            start: 5,
            end: 10,
            epoch: 3,
            ..PartitionPosition::default()
        };
        for (unsafe_epoch, removed_epoch, expected) in [
            (Some(4), Some(4), 0),
            (Some(4), None, 0),
            (Some(4), Some(3), 5),
            (Some(3), Some(4), 5),
            (None, Some(4), 5),
        ] {
            let answer = trimmed_at_end(|it| {
                it.unsafe_epoch = unsafe_epoch.map(LeaderEpoch);
                it.epoch_before_start = removed_epoch.map(LeaderEpoch);
            });
            let from = read.in_doubt_from(&answer, "t").unwrap().unwrap();
            assert_eq!(read.widen_doubt(from, &answer), expected);
        }
    }

    #[test]
    fn a_compaction_that_passes_the_table_hides_a_truncation_only_after_an_election() {
        for (last_epoch, expected) in [(3, None), (4, Some(5))] {
            let mut answer = trimmed_at_end(|it| {
                it.log_start = 5;
                it.compacted_to = 21;
                it.last_epoch = Some(LeaderEpoch(last_epoch));
            });
            answer.epoch = 3;
            assert_eq!(in_doubt_from(&answer), expected);
        }
    }

    #[test]
    fn the_compaction_of_a_source_hides_no_truncation_of_its_mirror() {
        let copied = LeaderEpoch::FIRST_OF_MIRROR;
        let elected = copied.successor();
        let promoted = copied.of_other_kind().unwrap();
        let failed_back = promoted.of_other_kind().unwrap();
        let read = PartitionPosition {
            start: 5,
            end: 20,
            epoch: copied.0,
            ..PartitionPosition::default()
        };
        for (last_epoch, unsafe_epoch, cleaned_to, expected) in [
            (elected, None, 20, None),
            (promoted, None, 20, None),
            (elected, None, 21, Some(5)),
            (elected, Some(elected), 20, Some(5)),
            (failed_back, None, 20, Some(5)),
        ] {
            let mut answer = trimmed_at_end(|it| {
                (it.log_start, it.compacted_to, it.cleaned_to) = (5, 21, cleaned_to);
                (it.last_epoch, it.unsafe_epoch) = (Some(last_epoch), unsafe_epoch);
            });
            answer.epoch = copied.0;
            let found = read.in_doubt_from(&answer, "t").unwrap();
            assert_eq!(found, expected, "{:?}", answer.bounds);
        }
    }
}
