//! Checks every answer against the true history of a partition with elections, truncations, trims,
//! compaction and new replicas. Each record is a batch of its own.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::continuity::{Comparison, Continuity, Epochs, Evidence, Position, check};
use crate::types::{LeaderEpoch, Offset};

const SEEDS: u64 = 200;
const STEPS: usize = 40;

/// A replica. `written` is the truth, which evidence may use only where the log has the record.
#[derive(Clone, Debug, Default)]
struct Log {
    /// The epoch in which each offset was written. An epoch writes an offset only once.
    written: Vec<i32>,
    compacted: Vec<usize>,
    start: usize,
    compacted_to: usize,
    /// The start offsets of the epochs, as this replica knows them.
    history: BTreeMap<i32, usize>,
    leader_epoch: i32,
    is_follower: bool,
}

impl Log {
    fn has(&self, offset: usize) -> bool {
        (self.start..self.written.len()).contains(&offset) && !self.compacted.contains(&offset)
    }

    fn lead(&mut self, epoch: i32) {
        let end = self.written.len();
        self.history.retain(|_, start| *start < end);
        self.history.insert(epoch, end);
        self.leader_epoch = epoch;
        self.is_follower = false;
    }

    fn epoch_of(&self, offset: usize) -> Option<i32> {
        let found = self.history.iter().rfind(|(_, start)| **start <= offset);
        found.map(|(epoch, _)| *epoch)
    }

    fn trim(&mut self, start: usize) {
        if let Some(covering) = self.epoch_of(start) {
            self.history.retain(|epoch, _| *epoch > covering);
            self.history.insert(covering, start);
        }
        self.start = start;
    }

    /// Compaction keeps the last batch that it processes.
    fn compact(&mut self, end: usize, random: &mut StdRng) {
        let removed = (1..end).filter(|_| random.random_bool(0.7));
        self.compacted.extend(removed.map(|next| next - 1));
        self.compacted_to = end;
    }

    /// A new replica learns the epochs from the batches that are left.
    fn rebuild(&mut self) {
        let mut history = BTreeMap::new();
        for offset in (0..self.written.len()).filter(|offset| self.has(*offset)) {
            history.entry(self.written[offset]).or_insert(offset);
        }
        self.history = history;
    }

    fn end_of(&self, asked: LeaderEpoch) -> Epochs {
        let older = self.history.range(..=asked.0).next_back();
        let later = self.history.range(asked.0 + 1..).next();
        Epochs::EndOf {
            epoch: older.map_or(asked, |(epoch, _)| LeaderEpoch(*epoch)),
            end: at(later.map_or(self.written.len(), |(_, start)| *start)),
        }
    }
}

fn at(offset: usize) -> Offset {
    Offset(offset as i64)
}

/// Returns a random subset of what a copy of the whole log can know.
fn position(copied: &Log, random: &mut StdRng) -> Position {
    let last_epoch = copied.written.last().map(|epoch| LeaderEpoch(*epoch));
    let checked_in = LeaderEpoch(copied.leader_epoch);
    Position {
        start: at(copied.start),
        end: at(copied.written.len()),
        last_epoch: last_epoch.filter(|_| random.random_bool(0.6)),
        checked_in: random.random_bool(0.6).then_some(checked_in),
    }
}

/// Returns a random subset of what the log can tell about that copy.
fn evidence(log: &Log, copied: &Log, copy: &Position, random: &mut StdRng) -> Evidence {
    let last = copied.written.len().checked_sub(1);
    let epoch_of_last = last.and_then(|last| log.epoch_of(last)).map(LeaderEpoch);
    let epochs = match random.random_range(0..3) {
        0 => None,
        1 => epoch_of_last.map(Epochs::OfLastRecord),
        _ => copy.epoch().map(|epoch| log.end_of(epoch)),
    };
    let compared = last.filter(|last| log.has(*last) && random.random_bool(0.3));
    let uncommitted = usize::from(random.random_bool(0.1));
    let high_watermark = log.written.len().saturating_sub(uncommitted);
    let leader_epoch = LeaderEpoch(log.leader_epoch);
    Evidence {
        start: at(log.start),
        high_watermark: at(high_watermark.max(log.start)),
        end: at(log.written.len()),
        compacted_to: at(log.compacted_to),
        is_follower: log.is_follower,
        leader_epoch: random.random_bool(0.7).then_some(leader_epoch),
        epochs: epochs.unwrap_or_default(),
        last_batch: match compared {
            None => Comparison::NotCompared,
            Some(last) if log.written[last] == copied.written[last] => Comparison::Same,
            Some(_) => Comparison::Different,
        },
    }
}

/// Returns the name of the answer, and whether the true histories allow it.
fn judge(log: &Log, copied: &Log, copy: &Position, seen: &Evidence) -> (&'static str, bool) {
    let end = copied.written.len();
    let differs = |offset: &usize| log.written.get(*offset) != Some(&copied.written[*offset]);
    let is_same = !(0..end).any(|offset| differs(&offset));
    let is_committed = seen.high_watermark >= copy.end;
    let has_last = end > 0 && log.has(end - 1) && end >= log.compacted_to;
    let has_epochs = copy.last_epoch.is_some() && !matches!(seen.epochs, Epochs::Unknown);
    match check(copy, seen) {
        Continuity::Continues => {
            let mut in_question = copied.start.min(log.start)..end;
            let agrees = !in_question.any(|offset| differs(&offset));
            ("continues", agrees && is_committed && log.start <= end)
        }
        Continuity::LeaderBehind => ("behind", !is_committed),
        Continuity::Gap(range) => {
            let lacks = |offset: &usize| *offset >= end || differs(offset);
            let mut lacking = (copied.start..log.start).filter(lacks);
            let names_all = lacking.all(|offset| range.contains(&at(offset)));
            let is_gap = log.start > end && range.end == seen.start;
            ("gap", is_gap && names_all)
        }
        Continuity::Diverged { at: from } => {
            let mut kept = (0..end).filter(|offset| at(*offset) < from && log.has(*offset));
            let is_prefix = !kept.any(|offset| differs(&offset));
            let only_lags = log.is_follower && copied.written.starts_with(&log.written);
            ("diverged", !is_same && !only_lags && is_prefix)
        }
        Continuity::Unknown => {
            let was_compared = seen.last_batch != Comparison::NotCompared;
            ("unknown", !(was_compared || has_last && has_epochs))
        }
    }
}

/// Changes the leader's log. `earlier` has every state that it has had.
fn step(leader: &mut Log, earlier: &[Log], random: &mut StdRng) {
    let next_epoch = leader.leader_epoch + 1;
    let end = leader.written.len();
    match random.random_range(0..10) {
        0..4 => {
            let new_end = end + random.random_range(1..4_usize);
            leader.written.resize(new_end, leader.leader_epoch);
        }
        4 => leader.lead(next_epoch),
        5 => {
            // An unclean election, of a replica that may have left the ISR before the last one.
            *leader = earlier[random.random_range(0..earlier.len())].clone();
            leader.lead(next_epoch);
        }
        6 => {
            leader.rebuild();
            leader.lead(next_epoch);
        }
        7 => leader.trim(random.random_range(leader.start..=end)),
        _ => leader.compact(random.random_range(leader.compacted_to..=end), random),
    }
}

#[test]
fn no_answer_contradicts_the_true_history() {
    let mut counts = BTreeMap::new();
    for seed in 0..SEEDS {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut leader = Log::default();
        leader.lead(0);
        let mut earlier = Vec::new();
        for _ in 0..STEPS {
            earlier.push(leader.clone());
            step(&mut leader, &earlier, random);
            let mut follower = earlier[random.random_range(0..earlier.len())].clone();
            follower.is_follower = true;
            for copied in &earlier {
                for log in [&leader, &follower] {
                    let copy = position(copied, random);
                    let seen = evidence(log, copied, &copy, random);
                    let (answer, is_true) = judge(log, copied, &copy, &seen);
                    assert!(
                        is_true,
                        "seed {seed}: {answer}\n{copy:?}\n{seen:?}\n{copied:?}\n{log:?}"
                    );
                    *counts.entry(answer).or_insert(0) += 1;
                }
            }
        }
    }
    let is_frequent = counts.values().all(|count| *count > 1_000);
    assert!(counts.len() == 5 && is_frequent, "{counts:?}");
}
