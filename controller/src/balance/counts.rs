//! Evens out the numbers of replicas and of preferred leaders, within each topic and in total.

use std::cmp::Reverse;

use super::TARGET_PERCENT;
use super::layout::Layout;

impl Layout<'_> {
    /// Calls `transfer` for pairs of open brokers whose `load` differs by at least `gap`, the most
    /// different first, until it fails for all of them. The second part of a load breaks ties. A
    /// pair that has failed is not tried again. Returns whether any transfer succeeded.
    pub(super) fn transfer_while_uneven(
        &mut self,
        load: impl Fn(&Self, usize) -> (u64, u64),
        gap: u64,
        mut transfer: impl FnMut(&mut Self, usize, usize) -> bool,
    ) -> bool {
        let count = self.brokers.len();
        let mut has_failed = Vec::new();
        let mut has_changed = false;
        'sort: loop {
            let mut sorted: Vec<_> = self.open.iter().map(|at| (load(self, *at), *at)).collect();
            sorted.sort_unstable();
            for &((high, _), from) in sorted.iter().rev() {
                let lower = sorted
                    .iter()
                    .take_while(|((low, _), _)| low.saturating_add(gap) <= high);
                for &(_, to) in lower {
                    has_failed.resize(count * count, false);
                    if !has_failed[from * count + to] && transfer(self, from, to) {
                        has_changed = true;
                        continue 'sort;
                    }
                    has_failed[from * count + to] = true;
                }
            }
            return has_changed;
        }
    }

    /// Whether one replica of the topic can go from one broker to the other without making the
    /// topic less even.
    pub(super) fn has_more_of(&self, topic: usize, from: usize, to: usize) -> bool {
        self.hosted[topic][from].len() > self.hosted[topic][to].len()
    }

    pub(super) fn even_out_replicas(&mut self) -> bool {
        let topics = self.hosted.len();
        let mut has_changed = false;
        for topic in 0..topics {
            has_changed |= self.transfer_while_uneven(
                |it, at| {
                    (
                        it.hosted[topic][at].len() as u64,
                        it.totals[at].replicas as u64,
                    )
                },
                2,
                |it, from, to| it.shift_best(topic..=topic, from, to),
            );
        }
        has_changed
            | self.transfer_while_uneven(
                |it, at| (it.totals[at].replicas as u64, it.totals[at].bytes),
                2,
                |it, from, to| it.shift_best(0..topics, from, to),
            )
    }

    /// Moves the replica, among those of `topics`, whose size best evens out the brokers' bytes.
    fn shift_best(&mut self, topics: impl Iterator<Item = usize>, from: usize, to: usize) -> bool {
        let source = self.totals[from];
        let target = self.totals[to];
        let moves = source.replicas.saturating_sub(target.replicas).max(2) as u64;
        let ideal_bytes = source.bytes.saturating_sub(target.bytes) / moves;
        let topics = topics.filter(|topic| self.has_more_of(*topic, from, to));
        let hosted = topics.flat_map(|topic| &self.hosted[topic][from]).copied();
        let possible = hosted.filter(|&partition| {
            self.may_shift(partition, from, to)
                && self.fits(to, self.size(partition), TARGET_PERCENT)
        });
        // A leadership that moves along with its replica needs no later change.
        let wants_leader = source.leaders > target.leaders + 1;
        let best = possible.min_by_key(|&partition| {
            (
                Reverse(self.is_free_to_shift(partition, from, to)),
                self.size(partition).abs_diff(ideal_bytes),
                (self.replicas[partition][0] == from) != wants_leader,
            )
        });
        best.map(|partition| self.shift(partition, from, to))
            .is_some()
    }

    pub(super) fn even_out_leaders(&mut self) -> bool {
        let topics = self.hosted.len();
        let mut has_changed = false;
        for topic in 0..topics {
            has_changed |= self.transfer_while_uneven(
                |it, at| (it.leaders[topic][at] as u64, it.totals[at].leaders as u64),
                2,
                |it, from, to| it.pass_leadership(topic..topic + 1, from, to),
            );
        }
        has_changed
            | self.transfer_while_uneven(
                |it, at| (it.totals[at].leaders as u64, 0),
                2,
                |it, from, to| it.pass_leadership(0..topics, from, to),
            )
    }

    /// Gives `to` one more leadership and `from` one less. If the two share no suitable partition,
    /// a third broker takes a leadership from one and passes another on.
    fn pass_leadership(&mut self, topics: std::ops::Range<usize>, from: usize, to: usize) -> bool {
        for topic in topics {
            if self.leaders[topic][from] <= self.leaders[topic][to] {
                continue;
            }
            let movable = |at: usize| {
                self.hosted[topic][at]
                    .iter()
                    .copied()
                    .filter(|p| self.is_movable(*p))
            };
            let mut led = movable(from).filter(|p| self.replicas[*p][0] == from);
            if let Some(direct) = led.clone().find(|p| self.replicas[*p].contains(&to)) {
                self.prefer(direct, to);
                return true;
            }
            // For each broker, a partition that it leads and `to` could.
            let mut passable = vec![None; self.brokers.len()];
            movable(to).for_each(|p| passable[self.replicas[p][0]] = Some(p));
            let indirect = led.find_map(|first| {
                let mut followers = self.replicas[first][1..].iter();
                followers.find_map(|&via| Some((first, via, passable[via]?)))
            });
            if let Some((first, via, second)) = indirect {
                self.prefer(first, via);
                self.prefer(second, to);
                return true;
            }
        }
        false
    }
}
