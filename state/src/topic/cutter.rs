//! Resolves a cut, as a user specifies it, to offsets that the logs can still rebuild (the window).

use std::sync::Arc;
use std::time::Duration;

use super::resolved_cut::{ResolvedCut, find, of_each};
use super::window::{Window, check};
use super::{decided, foreign, torn};
use crate::brokers::{Backoff, Leaders};
use crate::query::{Basis, Bounds, CutPoint, CutPosition, Query};
use crate::{At, Brokers, Cut, Refusal, StateError, TopicLayout};

/// How long a cut waits for slower clocks, and for a link to catch up.
pub(super) const CATCH_UP: Duration = Duration::from_secs(3);
const MIRROR_LAGS: &str = "the link has not shown that this copy has all records and transactions \
                           of that time; choose an earlier time or offsets, or ask the source";

/// Resolves cuts of one topic.
pub(super) struct Cutter<'a> {
    pub(super) brokers: &'a mut dyn Brokers,
    leaders: Arc<Leaders>,
    pub(super) layout: TopicLayout,
    /// If set, a cut that is too old to be rebuilt exactly is answered from the records that the
    /// logs still have.
    pub(super) allows_partial: bool,
    /// The highest partition count that any leader has reported.
    partition_count: usize,
}

impl<'a> Cutter<'a> {
    pub(super) fn new(brokers: &'a mut dyn Brokers, topic: &str) -> Result<Self, StateError> {
        let (leaders, layout) = find(brokers, topic)?;
        Ok(Cutter {
            brokers,
            leaders: Arc::new(leaders),
            layout,
            allows_partial: false,
            partition_count: 0,
        })
    }

    pub(super) fn positions(
        &mut self,
        point: impl Fn(usize) -> CutPoint,
    ) -> Result<Vec<CutPosition>, StateError> {
        let queries = of_each(&self.layout, |at| Query::CutPosition(point(at)));
        let positions: Vec<CutPosition> = self.leaders.ask(self.brokers, &queries)?;
        let counts = positions.iter().map(|one| one.bounds.partition_count);
        self.partition_count = counts.fold(self.partition_count, usize::max);
        Ok(positions)
    }

    /// Resolves a cut. It retries if partitions were added meanwhile, because they may have records
    /// of the cut's transactions.
    pub(super) fn at(&mut self, at: &At) -> Result<ResolvedCut, StateError> {
        let mut backoff = Backoff::default();
        loop {
            let cut = self.in_known_partitions(at);
            if self.partition_count <= self.layout.partitions.len() {
                return cut;
            }
            let why = "a broker does not know all partitions of the topic yet";
            backoff.wait_or_fail(self.brokers, why)?;
            let (leaders, layout) = find(self.brokers, &self.layout.name)?;
            self.leaders = Arc::new(leaders);
            self.layout = layout;
            self.partition_count = 0;
        }
    }

    fn in_known_partitions(&mut self, at: &At) -> Result<ResolvedCut, StateError> {
        match at {
            At::Latest => self.latest(),
            At::Time(time_ms) => self.by_time(*time_ms),
            At::Age(age_ms) => {
                let now_ms = Window::of(&self.positions(|_| CutPoint::Latest)?).to_ms;
                self.by_time(now_ms.saturating_sub(*age_ms))
            }
            At::Offsets(Cut(named)) if named.len() > self.layout.partitions.len() => {
                Err(StateError::Partitions {
                    named: named.len(),
                    count: self.layout.partitions.len(),
                })
            }
            // Partitions that were added later were empty at this cut.
            At::Offsets(Cut(named)) => {
                let positions =
                    self.positions(|at| CutPoint::Offset(named.get(at).copied().unwrap_or(0)))?;
                self.by_markers(&positions, None)
            }
        }
    }

    /// Resolves the latest cut. It is the high watermarks if they all held at one instant without
    /// an open transaction. Otherwise, or if retention may change the state that they identify, the
    /// cut is by the current time.
    fn latest(&mut self) -> Result<ResolvedCut, StateError> {
        let first = self.positions(|_| CutPoint::Latest)?;
        let needs_time = !is_mirror(&first) && first.iter().any(|one| one.bounds.keeps_expired);
        if !(has_transactions(&first) || needs_time) || !by_stamps(&first) {
            return self.by_markers(&first, None);
        }
        if is_mirror(&first) {
            return self.latest_of_mirror(first);
        }
        let is_settled =
            |position: &CutPosition| position.bounds.last_stable == position.bounds.log_end;
        if !needs_time && first.iter().all(is_settled) {
            let cut = self.by_markers(&first, None)?;
            let again = self.positions(|_| CutPoint::Latest)?;
            let is_same =
                |(now, then): (&CutPosition, &CutPosition)| now.bounds.log_end == then.offset;
            if first.len() == 1 || again.iter().zip(&first).all(is_same) {
                return Ok(cut);
            }
        }
        let until = self.brokers.now() + CATCH_UP;
        let mut backoff = Backoff::default();
        while self.brokers.now() < until {
            let clocks = self.positions(|_| CutPoint::Latest)?.into_iter();
            match self.by_time(clocks.map(|one| one.bounds.now_ms).max().unwrap_or(0)) {
                Ok(cut) if cut.has_all_below(&first) => return Ok(cut),
                // The cut at that time misses records, because a transaction's decision timestamp
                // or a deletion is later. Retry with a later time.
                Ok(_) | Err(StateError::OutsideWindow { .. }) => backoff.wait(self.brokers)?,
                Err(StateError::Future { .. }) => break,
                Err(error) => return Err(error),
            };
        }
        // The brokers' clocks are too far apart to cut by time.
        self.by_markers(&first, None)
    }

    pub(super) fn by_time(&mut self, mut time_ms: i64) -> Result<ResolvedCut, StateError> {
        let positions = self.caught_up_positions(time_ms)?;
        if !by_stamps(&positions) {
            return self.by_markers(&positions, Some(time_ms));
        }
        let plain = self.resolve_cut(&positions, Some(time_ms), bases_of(&positions))?;
        let mut has_markers = has_transactions(&positions);
        if plain.by_timestamps
            && let Some(found_ms) = foreign::unambiguous(self.brokers, &self.layout, time_ms)?
        {
            time_ms = found_ms;
            has_markers = true;
        }
        if !has_markers {
            return Ok(plain);
        }
        // The coordinators of a mirror's transactions are in the source cluster.
        if !is_mirror(&positions) {
            let now_ms = decided::wait(self.brokers, &self.layout, time_ms)?;
            if now_ms <= time_ms {
                return Err(StateError::Future { time_ms, now_ms });
            }
        }
        let positions = self.confirmed_positions(CutPoint::Stamp(time_ms))?;
        let mut cut = self.resolve_cut(&positions, Some(time_ms), bases_of(&positions))?;
        cut.may_have_open_transactions = true;
        cut.by_timestamps |= plain.by_timestamps;
        Ok(cut)
    }

    /// Waits until a mirror has caught up to `time_ms`. The clock cannot show that: only a later
    /// record or a report from its link can.
    fn caught_up_positions(&mut self, time_ms: i64) -> Result<Vec<CutPosition>, StateError> {
        let lags = |CutPosition { bounds, offset, .. }: &CutPosition| {
            let is_behind = *offset >= bounds.high_watermark && bounds.copied_ms < Some(time_ms);
            let may_lack_partitions = bounds.counted_ms.is_some_and(|ms| ms < time_ms);
            bounds.is_mirror
                && time_ms < bounds.now_ms
                && (is_behind || may_lack_partitions || *offset > bounds.last_stable)
        };
        let until = self.brokers.now() + CATCH_UP;
        let mut backoff = Backoff::default();
        loop {
            let positions = self.positions(|_| CutPoint::Time(time_ms))?;
            let Some(at) = positions.iter().position(lags) else {
                return Ok(positions);
            };
            if !is_following(&positions[at].bounds) || self.brokers.now() >= until {
                self.resolve_cut(&positions, Some(time_ms), bases_of(&positions))?;
                let refusal = Refusal::Failed(MIRROR_LAGS.to_owned());
                return Err(self.layout.refused(at, refusal));
            }
            backoff.wait(self.brokers)?;
        }
    }

    /// Queries leaders that are confirmed to have all markers written before this call.
    fn confirmed_positions(&mut self, point: CutPoint) -> Result<Vec<CutPosition>, StateError> {
        let mut backoff = Backoff::default();
        loop {
            let before = self.leaders.changes();
            if self.layout.partitions.iter().any(|one| one.all.len() > 1) {
                let latest = of_each(&self.layout, |_| Query::CutPosition(CutPoint::Latest));
                decided::confirm(self.brokers, &self.leaders, latest)?;
            }
            let positions = self.positions(|_| point)?;
            // After a leader change, the broker that answered may not be the one that was
            // confirmed.
            if self.leaders.changes() == before {
                return Ok(positions);
            }
            backoff.wait_or_fail(self.brokers, "the partition leaders keep changing")?;
        }
    }

    /// Builds a cut in which a transaction counts only if all its markers are below the cut.
    pub(super) fn by_markers(
        &mut self,
        positions: &[CutPosition],
        time_ms: Option<i64>,
    ) -> Result<ResolvedCut, StateError> {
        let mut bases = bases_of(positions);
        let cut = self.resolve_cut(positions, time_ms, bases.clone())?;
        if positions
            .iter()
            .all(|one| one.bounds.marker_skew_ms.is_none())
        {
            return Ok(cut);
        }
        torn::find(self.brokers, &self.layout, time_ms, &mut bases)?;
        self.resolve_cut(positions, time_ms, bases)
    }

    fn resolve_cut(
        &self,
        positions: &[CutPosition],
        time_ms: Option<i64>,
        mut bases: Vec<Basis>,
    ) -> Result<ResolvedCut, StateError> {
        match check(&self.layout.name, positions, time_ms, &bases) {
            Err(StateError::OutsideWindow { .. })
                if self.allows_partial && by_stamps(positions) =>
            {
                bases.iter_mut().for_each(|basis| basis.is_partial = true);
            }
            checked => checked?,
        }
        Ok(ResolvedCut {
            topic: self.layout.name.clone(),
            topic_id: self.layout.id,
            time_ms,
            by_timestamps: positions.iter().any(|position| position.by_timestamps),
            may_have_open_transactions: has_transactions(positions),
            is_archived: false,
            may_have_expired: false,
            complete_from: Window::of(positions).from,
            proven_key: None,
            has_times: by_stamps(positions),
            bases: bases.into(),
            leaders: Arc::clone(&self.leaders),
        })
    }
}

impl ResolvedCut {
    pub(super) fn has_all_below(&self, positions: &[CutPosition]) -> bool {
        let mut pairs = self.bases.iter().zip(positions);
        pairs.all(|(basis, position)| basis.whole_to() >= position.offset)
    }
}

fn bases_of(positions: &[CutPosition]) -> Vec<Basis> {
    let basis = |position: &CutPosition| Basis {
        start: position
            .start
            .unwrap_or(position.bounds.log_start)
            .min(position.offset),
        end: position.offset,
        epoch: position.epoch,
        torn: position.torn.clone(),
        plain_end: position.plain_end,
        partition_count: positions.len() as i32,
        is_partial: false,
    };
    positions.iter().map(basis).collect()
}

fn has_transactions(positions: &[CutPosition]) -> bool {
    let has_any =
        |position: &CutPosition| position.bounds.has_transactions() || position.ends_in_transaction;
    positions.iter().any(has_any)
}

pub(super) fn by_stamps(positions: &[CutPosition]) -> bool {
    positions
        .iter()
        .all(|position| position.bounds.cuts_by_stamps)
}

fn is_mirror(positions: &[CutPosition]) -> bool {
    positions.iter().any(|position| position.bounds.is_mirror)
}

/// Returns true if the mirror's link had caught up recently, so that waiting may help.
pub(super) fn is_following(bounds: &Bounds) -> bool {
    bounds.copied_ms >= Some(bounds.now_ms.saturating_sub(CATCH_UP.as_millis() as i64))
}
