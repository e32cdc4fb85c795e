//! Request latencies of about the last minute. The JMX exporter's metrics are quantiles, and
//! quantiles over all requests since startup would barely change.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::histogram::HistogramSnapshot;

const WINDOW: Duration = Duration::from_secs(30);

/// Latency histograms by API key.
pub(crate) type Latencies = BTreeMap<i16, HistogramSnapshot>;

/// Two earlier snapshots of the latency histograms, taken at least [`WINDOW`] apart.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    older: Latencies,
    newer: Latencies,
    newer_at: Option<Instant>,
}

impl Recent {
    /// Returns the latencies recorded since the older snapshot, and rotates the snapshots if
    /// [`WINDOW`] has passed.
    pub(crate) fn of(&mut self, mut all: Latencies, now: Instant) -> Latencies {
        if self.newer_at.is_none_or(|at| now >= at + WINDOW) {
            self.older = std::mem::replace(&mut self.newer, all.clone());
            self.newer_at = Some(now);
        }
        for (key, earlier) in &self.older {
            all.entry(*key).or_default().subtract(earlier);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_requests_are_forgotten_after_a_while() {
        let (metrics, start) = (crate::Metrics::new(), Instant::now());
        let median = |at| metrics.recent_requests(start + at)[&0].quantile_ms(0.5);
        (0..100).for_each(|_| metrics.request(0, Duration::from_millis(800)));
        assert_eq!(median(Duration::ZERO), Some(750.0));
        metrics.request(0, Duration::from_micros(1200));
        assert_eq!(median(WINDOW), Some(1.5));
        assert_eq!(median(WINDOW * 2), None);
    }
}
