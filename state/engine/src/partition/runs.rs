//! Builds a large set of offsets from ascending ranges. Consecutive offsets take almost no memory,
//! also while the set grows.

use std::ops::Range;

use ottla_state::Offsets;

/// The number of runs after which the newest part of the set is compressed.
const FRESH_RUNS_MAX: usize = if cfg!(test) { 3 } else { 1 << 16 };

#[derive(Default)]
pub(super) struct Runs {
    compressed: Offsets,
    fresh: Offsets,
    fresh_runs: usize,
    /// The last run, which the next range may extend.
    open: Range<i64>,
}

impl Runs {
    pub(super) fn push(&mut self, range: Range<i64>) {
        if range.is_empty() {
            return;
        }
        if range.start == self.open.end {
            self.open.end = range.end;
            return;
        }
        self.fresh
            .insert_range(std::mem::replace(&mut self.open, range));
        self.fresh_runs += 1;
        if self.fresh_runs == FRESH_RUNS_MAX {
            self.compressed |= &std::mem::take(&mut self.fresh).compressed();
            self.fresh_runs = 0;
        }
    }

    pub(super) fn finish(mut self) -> Offsets {
        self.fresh.insert_range(self.open);
        self.compressed |= &self.fresh;
        self.compressed.compressed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_billion_offsets_with_a_few_gaps_stay_small() {
        let mut runs = Runs::default();
        // The offsets cross 2^32, where the set starts a new bitmap.
        let first = (1 << 32) - 500_000_000;
        for batch in (0..1_000_000).filter(|batch| batch % 100_000 != 7) {
            runs.push(first + batch * 1000..first + (batch + 1) * 1000);
        }
        let offsets = runs.finish();
        assert_eq!(offsets.len(), 1_000_000_000 - 10_000);
        assert!(offsets.size_bytes() < 300_000, "{}", offsets.size_bytes());
        let around_gap = Vec::from_iter(offsets.iter_from(first + 6999).take(2));
        assert_eq!(around_gap, [first + 6999, first + 8000]);
        let ranks = [0, first, first + 1, first + 8000, i64::MAX].map(|at| offsets.rank(at));
        assert_eq!(ranks, [0, 0, 1, 7000, offsets.len()]);
        let some = Offsets::from_iter([0, first + 7500, 1 << 32]);
        assert_eq!(&offsets & &some, Offsets::from_iter([1 << 32]));
    }
}
