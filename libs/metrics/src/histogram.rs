//! A lock-free latency histogram with fixed buckets in 1-2-5 steps from 10 microseconds to 20
//! seconds. Recording a value costs two relaxed atomic additions and a search over twenty limits.
//!
//! Invariant: the count is computed as the sum of the buckets, so the two always agree within a
//! snapshot.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::striped::Striped;

/// The upper limits of the buckets. Longer durations go into one additional bucket.
pub const LIMITS_MICROS: [u64; 20] = [
    10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000,
    500_000, 1_000_000, 2_000_000, 5_000_000, 10_000_000, 20_000_000,
];

const BUCKETS: usize = LIMITS_MICROS.len() + 1;

#[derive(Debug, Default)]
pub struct Histogram(Striped<Stripe>);

#[derive(Debug, Default)]
struct Stripe {
    buckets: [AtomicU64; BUCKETS],
    sum_micros: AtomicU64,
}

impl Histogram {
    pub fn record(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let index = LIMITS_MICROS.partition_point(|limit| *limit < micros);
        let stripe = self.0.own();
        stripe.buckets[index].fetch_add(1, Ordering::Relaxed);
        stripe.sum_micros.fetch_add(micros, Ordering::Relaxed);
    }

    pub fn snapshot(&self) -> HistogramSnapshot {
        let mut all = HistogramSnapshot::default();
        for stripe in self.0.all() {
            for (count, bucket) in all.counts.iter_mut().zip(&stripe.buckets) {
                *count += bucket.load(Ordering::Relaxed);
            }
            let micros = stripe.sum_micros.load(Ordering::Relaxed);
            all.sum_micros = all.sum_micros.wrapping_add(micros);
        }
        all
    }
}

/// A snapshot of a histogram.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistogramSnapshot {
    counts: [u64; BUCKETS],
    sum_micros: u64,
}

impl HistogramSnapshot {
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    pub fn sum_seconds(&self) -> f64 {
        self.sum_micros as f64 / 1e6
    }

    pub fn add(&mut self, other: &HistogramSnapshot) {
        for (count, other) in self.counts.iter_mut().zip(other.counts) {
            *count = count.saturating_add(other);
        }
        self.sum_micros = self.sum_micros.saturating_add(other.sum_micros);
    }

    pub fn subtract(&mut self, earlier: &HistogramSnapshot) {
        for (count, earlier) in self.counts.iter_mut().zip(earlier.counts) {
            *count = count.saturating_sub(earlier);
        }
        self.sum_micros = self.sum_micros.saturating_sub(earlier.sum_micros);
    }

    /// Estimates a quantile by linear interpolation within its bucket. Returns `None` if the
    /// histogram is empty.
    pub fn quantile_ms(&self, quantile: f64) -> Option<f64> {
        let mut rank = quantile * self.count() as f64;
        let mut lower = 0.0;
        for (limit, count) in LIMITS_MICROS.into_iter().zip(self.counts) {
            let upper = limit as f64 / 1e3;
            let count = count as f64;
            if rank < count {
                return Some(lower + (upper - lower) * rank / count);
            }
            rank -= count;
            lower = upper;
        }
        (self.count() > 0).then_some(lower)
    }

    /// Returns each bucket's upper limit in seconds and its non-cumulative count. The last limit is
    /// infinite.
    pub fn buckets(&self) -> Vec<(f64, u64)> {
        let limits = LIMITS_MICROS
            .iter()
            .map(|micros| *micros as f64 / 1e6)
            .chain([f64::INFINITY]);
        limits.zip(self.counts).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_on_a_limit_belongs_below_it() {
        let histogram = Histogram::default();
        for micros in [0, 10, 11, 20, 20_000_000, 20_000_001] {
            histogram.record(Duration::from_micros(micros));
        }
        let snapshot = histogram.snapshot();
        assert_eq!(snapshot.counts[0], 2);
        assert_eq!(snapshot.counts[1], 2);
        assert_eq!(snapshot.counts[BUCKETS - 2], 1);
        assert_eq!(snapshot.counts[BUCKETS - 1], 1);
        assert_eq!(snapshot.count(), 6);
        assert!((snapshot.sum_seconds() - 40.000_042).abs() < 1e-9);
    }

    #[test]
    fn nothing_is_lost_when_several_threads_record() {
        let histogram = Histogram::default();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for micros in 0..10_000 {
                        histogram.record(Duration::from_micros(micros));
                    }
                });
            }
        });
        assert_eq!(histogram.snapshot().count(), 40_000);
    }
}
