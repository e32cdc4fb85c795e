//! Resolves `latest` for a mirror with transactions. Its partitions are copied independently, so a
//! valid state exists only up to the time that its link has reported as complete.

use super::cutter::{CATCH_UP, Cutter, is_following};
use super::resolved_cut::ResolvedCut;
use super::window::Window;
use crate::brokers::Backoff;
use crate::query::{CutPoint, CutPosition};
use crate::{Refusal, StateError};

/// The search for open transactions goes back at most this far.
const OPEN_MAX_MS: i64 = 24 * 60 * 60 * 1_000;

fn copied_ms(positions: &[CutPosition]) -> Option<i64> {
    let of_each = positions.iter().map(|one| one.bounds.copied_ms);
    of_each.min().flatten()
}

impl Cutter<'_> {
    pub(super) fn latest_of_mirror(
        &mut self,
        mut positions: Vec<CutPosition>,
    ) -> Result<ResolvedCut, StateError> {
        let until = self.brokers.now() + CATCH_UP;
        let mut backoff = Backoff::default();
        // A single partition is consistent by itself, unless the link finds that the source has
        // more partitions.
        let is_alone =
            |all: &[CutPosition]| matches!(all, [only] if only.bounds.counted_ms.is_none());
        while !is_alone(&positions) && copied_ms(&positions).is_none() && self.brokers.now() < until
        {
            backoff.wait(self.brokers)?;
            positions = self.positions(|_| CutPoint::Latest)?;
        }
        let window = Window::of(&positions);
        if positions.iter().all(|one| is_following(&one.bounds))
            && let Some(cut) = self.if_copied(window.to_ms)?
        {
            // The cut may not include all records, because timestamps can be in the future.
            return if !cut.has_all_below(&positions) && self.is_at_rest(&positions)? {
                self.by_markers(&positions, None)
            } else {
                Ok(cut)
            };
        }
        let mut why = "no running link has shown that this copy has whole transactions; wait for \
                       its link or restore, or promote it";
        if let Some(copied_ms) = copied_ms(&positions) {
            let time_ms = self.last_settled(copied_ms)?;
            if let Some(cut) = self.without_expired(time_ms)? {
                return Ok(cut);
            }
            why = "the last time at which this copy had whole transactions cannot be rebuilt; a \
                   compacted copy needs an ottla.state.window.ms for that";
        }
        if is_alone(&positions) {
            return self.by_markers(&positions, None);
        }
        let offsets = window.to;
        let why = format!(
            "{why}. The offsets {offsets} identify all records of this copy, which may have \
                 parts of transactions"
        );
        Err(self.layout.refused(0, Refusal::Failed(why)))
    }

    fn if_copied(&mut self, time_ms: i64) -> Result<Option<ResolvedCut>, StateError> {
        match self.by_time(time_ms) {
            Err(StateError::OutsideWindow { .. } | StateError::Future { .. })
            | Err(StateError::Refused {
                refusal: Refusal::Failed(_),
                ..
            }) => Ok(None),
            cut => cut.map(Some),
        }
    }

    /// Resolves the cut at `time_ms` without the records that retention has removed since, which
    /// are not part of the latest state anyway. Returns `None` if compaction has passed the cut.
    fn without_expired(&mut self, time_ms: i64) -> Result<Option<ResolvedCut>, StateError> {
        let allowed = std::mem::replace(&mut self.allows_partial, true);
        let cut = self.if_copied(time_ms);
        self.allows_partial = allowed;
        let cut = cut?;
        let positions = self.positions(|_| CutPoint::Latest)?;
        let is_exact = |cut: &ResolvedCut| {
            let mut pairs = cut.bases.iter().zip(&positions);
            pairs.all(|(basis, position)| {
                basis.end == 0 || position.bounds.kept().exact_from <= basis.whole_to()
            })
        };
        Ok(cut.filter(|cut| allowed || is_exact(cut)))
    }

    /// Returns true if the source had these end offsets at one instant, without an open
    /// transaction.
    fn is_at_rest(&mut self, before: &[CutPosition]) -> Result<bool, StateError> {
        let again = self.positions(|_| CutPoint::Latest)?;
        let is_same = |(now, then): (&CutPosition, &CutPosition)| {
            [now.bounds.log_end, now.bounds.last_stable] == [then.offset; 2]
        };
        let since_ms = before.iter().map(|one| one.bounds.now_ms).min();
        Ok(copied_ms(&again) >= since_ms && again.iter().zip(before).all(is_same))
    }

    /// Returns the latest time up to `high_ms` that precedes all transactions that are still open.
    fn last_settled(&mut self, mut high_ms: i64) -> Result<i64, StateError> {
        let mut low_ms = high_ms.saturating_sub(OPEN_MAX_MS);
        let mut time_ms = high_ms;
        while low_ms < high_ms {
            let positions = self.positions(|_| CutPoint::Time(time_ms))?;
            if positions
                .iter()
                .all(|it| it.offset <= it.bounds.last_stable)
            {
                low_ms = time_ms
            } else {
                high_ms = time_ms - 1
            }
            time_ms = high_ms - (high_ms - low_ms) / 2;
        }
        Ok(high_ms)
    }
}
