//! Follows the records that a topic gets after the cut of a plan.

use std::time::{Duration, Instant};

use ottla_client::error::Outcome;
use ottla_protocol::record::RecordRef;
use ottla_state::topic::{Pages, RecordPosition, ResolvedCut};
use ottla_state::{Brokers, Offsets, Seen};

use super::passes::compacted_meanwhile;
use super::records::Records;

/// To learn whether a transaction has ended, a leader reads its log from that transaction on. That
/// may take long, so it is not done before every append.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Receives the records of the tail. After an error it may get some of them again.
pub(super) trait Follower {
    fn committed(&mut self, partition: i32, record: &RecordRef<'_>) -> Outcome;
    /// Returns whether the outcome of a record in an open transaction matters.
    fn undecided(&mut self, key: &[u8]) -> bool;
    /// The following calls of [`Follower::undecided`] name all records that still are.
    fn forget_undecided(&mut self);
}

pub(super) struct Tail {
    cut: ResolvedCut,
    /// The undecided records below the cut whose outcome matters.
    undecided: Vec<Offsets>,
    /// The undo's own records, which need not be read.
    own: Vec<Offsets>,
    next_recheck: Option<Instant>,
}

impl Tail {
    pub(super) fn after(records: &Records) -> Tail {
        Tail {
            cut: records.latest.cut.clone(),
            undecided: records.undecided(),
            own: vec![Offsets::default(); records.log_starts.len()],
            next_recheck: None,
        }
    }

    pub(super) fn skip(&mut self, RecordPosition { partition, offset }: RecordPosition) {
        self.own[partition as usize].insert(offset);
    }

    /// Returns the condition for an append. The follower must append no key that is undecided.
    pub(super) fn seen(&self) -> Vec<Seen> {
        let seen = |end| Seen {
            end,
            undecided: Offsets::default(),
        };
        self.cut.offsets().0.into_iter().map(seen).collect()
    }

    /// Reads up to the high watermarks, and returns the number of other writers' records.
    pub(super) fn catch_up(
        &mut self,
        brokers: &mut dyn Brokers,
        follower: &mut dyn Follower,
    ) -> Outcome<u64> {
        let rechecks = self.next_recheck <= Some(brokers.now());
        let cut = self.cut.advanced(brokers)?;
        let mut wanted = Vec::new();
        let mut firsts = cut.offsets().0;
        for (at, old) in self.cut.bases().iter().enumerate() {
            let mut offsets = &Offsets::of_range(old.end..firsts[at]) - &self.own[at];
            if rechecks {
                offsets |= &self.undecided[at];
            }
            firsts[at] = offsets.first().unwrap_or(firsts[at]);
            wanted.push(offsets);
        }
        let mut count = 0;
        if wanted.iter().any(|offsets| !offsets.is_empty()) {
            let all = cut.committed(brokers, &firsts)?;
            if all.iter().any(|committed| committed.removed > 0) {
                return Err(compacted_meanwhile());
            }
            let pairs = || all.iter().zip(&wanted);
            let records = Vec::from_iter(pairs().map(|(all, wanted)| &all.records & wanted));
            count = records.iter().map(Offsets::len).sum();
            let mut pages = Pages::of(&cut, &records);
            while let Some(page) = pages.next(brokers)? {
                page.each(|record| follower.committed(page.partition, record))?;
            }
            let undecided = Vec::from_iter(pairs().map(|(all, wanted)| &all.undecided & wanted));
            self.read_undecided(brokers, &cut, &undecided, rechecks, follower)?;
        }
        self.cut = cut;
        Ok(count)
    }

    fn read_undecided(
        &mut self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
        offsets: &[Offsets],
        rechecks: bool,
        follower: &mut dyn Follower,
    ) -> Outcome {
        let mut kept = vec![Offsets::default(); offsets.len()];
        if rechecks {
            // After an error, this must be repeated before anything is appended.
            self.next_recheck = None;
            follower.forget_undecided();
        }
        let keys = Pages::of(cut, offsets).keys_only();
        keys.visit(brokers, |position, record| {
            if record.key().is_some_and(|key| follower.undecided(key)) {
                kept[position.partition as usize].insert(position.offset);
            }
        })?;
        if rechecks {
            self.next_recheck = Some(brokers.now() + RECHECK_INTERVAL);
            self.undecided = kept;
        } else {
            let pairs = self.undecided.iter_mut().zip(&kept);
            pairs.for_each(|(all, new)| *all |= new);
        }
        Ok(())
    }
}
