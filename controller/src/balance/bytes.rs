//! Relieves nearly full disks, and evens out the bytes that brokers store.

use std::cmp::Reverse;

use super::layout::Layout;
use super::{FULL_PERCENT, TARGET_PERCENT};

/// Brokers count as even if their bytes differ by less than this, or than a fifth of the mean.
const GAP_BYTES_MIN: u64 = 64 << 20;

impl Layout<'_> {
    /// Moves the largest replicas off each broker whose disk is nearly full.
    pub(super) fn relieve_full_disks(&mut self) -> bool {
        let mut has_changed = false;
        for from in self.open.clone() {
            if self.fits(from, 0, FULL_PERCENT) {
                continue;
            }
            let hosted = self.hosted.iter().flat_map(|topic| &topic[from]).copied();
            let mut hosted: Vec<_> = hosted
                .filter(|partition| self.size(*partition) > 0)
                .collect();
            hosted.sort_by_key(|partition| Reverse(self.size(*partition)));
            for partition in hosted {
                if !self.fits(from, 0, TARGET_PERCENT)
                    && let Some(to) = self.best_target(partition, from, TARGET_PERCENT)
                    && self.may_shift(partition, from, to)
                {
                    self.shift(partition, from, to);
                    has_changed = true;
                }
            }
        }
        has_changed
    }

    pub(super) fn even_out_bytes(&mut self) -> bool {
        let sum: u64 = self.open.iter().map(|at| self.totals[*at].bytes).sum();
        let gap = GAP_BYTES_MIN.max(sum / self.open.len().max(1) as u64 / 5);
        self.transfer_while_uneven(|it, at| (it.totals[at].bytes, 0), gap, Self::exchange)
    }

    /// Moves a large replica from the heavier broker to the lighter one. Unless the lighter one
    /// also has fewer replicas, a small replica goes the other way. No count gets less even.
    fn exchange(&mut self, heavy: usize, light: usize) -> bool {
        let gap = self.totals[heavy].bytes - self.totals[light].bytes;
        let smallest = |topic: usize| {
            let hosted = self.hosted[topic][light].iter().copied();
            let possible = hosted.filter(|partition| self.may_shift(*partition, light, heavy));
            possible.min_by_key(|partition| self.size(*partition))
        };
        let topics = 0..self.hosted.len();
        let spare = topics
            .clone()
            .filter(|topic| self.has_more_of(*topic, light, heavy));
        let spare = spare
            .filter_map(smallest)
            .min_by_key(|partition| self.size(*partition));
        let has_more = self.totals[heavy].replicas > self.totals[light].replicas;
        let mut best = None;
        for topic in topics.filter(|topic| !self.hosted[*topic][heavy].is_empty()) {
            let is_free = self.has_more_of(topic, heavy, light);
            let returned = [smallest(topic), spare.filter(|_| is_free)]
                .into_iter()
                .flatten();
            let small = match returned.min_by_key(|partition| self.size(*partition)) {
                _ if is_free && has_more => None,
                Some(small) => Some(small),
                None => continue,
            };
            let small_bytes = small.map_or(0, |small| self.size(small));
            for &large in &self.hosted[topic][heavy] {
                let net = self.size(large).saturating_sub(small_bytes);
                // The exchange must close a good part of the gap for the bytes that it copies.
                let gain = net.min(gap.saturating_sub(net));
                let is_worthwhile =
                    gain > 0 && gain >= (self.size(large) + small_bytes) / 4 && gain >= gap / 1_000;
                if is_worthwhile
                    && best.is_none_or(|(most, _, _)| gain > most)
                    && self.may_shift(large, heavy, light)
                    && self.fits(light, net, TARGET_PERCENT)
                {
                    best = Some((gain, large, small));
                }
            }
        }
        let Some((_, large, small)) = best else {
            return false;
        };
        self.shift(large, heavy, light);
        if let Some(small) = small {
            self.shift(small, light, heavy);
        }
        true
    }
}
