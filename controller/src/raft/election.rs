//! Makes Raft deterministic: election timeouts are derived from the seed, and ticks from the time
//! that callers pass in.
//!
//! Raft draws an election timeout from the thread's RNG whenever its role changes. After every call
//! into Raft, that timeout is overwritten with one computed here, so a run depends only on the
//! seed. The timeout is a hash, not the next value of an RNG, so the number of calls does not
//! matter.

use std::time::{Duration, Instant};

/// The maximum number of ticks delivered at once; further ticks are skipped. After a pause of the
/// whole process, catching up would make all other nodes appear silent to Raft.
const TICKS_AT_ONCE_MAX: u32 = 2;
/// How often a candidate's timeout can double. A voter syncs its vote before it answers, so on a
/// slow disk every vote would arrive after a constant timeout.
const DOUBLINGS_MAX: u32 = 3;

/// Returns a number of ticks above every timeout for `base`.
pub(super) fn timeout_bound(base: usize) -> usize {
    (2 * base) << DOUBLINGS_MAX
}

pub(super) struct Ticks {
    interval: Duration,
    last: Instant,
}

impl Ticks {
    pub(super) fn new(interval: Duration, now: Instant) -> Ticks {
        Ticks {
            interval,
            last: now,
        }
    }

    pub(super) fn next_at(&self) -> Instant {
        self.last + self.interval
    }

    /// Consumes the ticks that are due and returns their number.
    pub(super) fn take(&mut self, now: Instant) -> u32 {
        let elapsed = now.saturating_duration_since(self.last).as_nanos();
        let due = elapsed / self.interval.as_nanos().max(1);
        match u32::try_from(due) {
            Ok(due) if due <= TICKS_AT_ONCE_MAX => {
                self.last += self.interval * due;
                due
            }
            _ => {
                self.last = now;
                TICKS_AT_ONCE_MAX
            }
        }
    }
}

/// Chooses election timeouts for one node.
pub(super) struct Timeouts {
    seed: u64,
    /// The number of elections that this node has started.
    round: u64,
    /// How often this node has timed out as a candidate since it last knew a leader.
    expired: u32,
}

impl Timeouts {
    pub(super) fn new(seed: u64, raft_id: u64) -> Timeouts {
        Timeouts {
            seed: mix(seed ^ mix(raft_id)),
            round: 0,
            expired: 0,
        }
    }

    /// Switches to a different timeout, because the last election may have been a split vote.
    pub(super) fn election_began(&mut self) {
        self.round += 1;
    }

    pub(super) fn candidacy_expired(&mut self) {
        self.expired = DOUBLINGS_MAX.min(self.expired + 1);
    }

    pub(super) fn leader_is_known(&mut self) {
        self.expired = 0;
    }

    /// Returns how long a candidate waits for votes. The time doubles with each expired candidacy.
    pub(super) fn candidate_timeout(&self, term: u64, base: usize) -> usize {
        self.timeout(term, base << self.expired)
    }

    /// Returns a timeout in `base..2 * base` ticks, which is stable until the term or the round
    /// changes.
    pub(super) fn timeout(&self, term: u64, base: usize) -> usize {
        let drawn = mix(self.seed ^ mix(term) ^ mix(self.round.rotate_left(32)));
        base + (drawn % base as u64) as usize
    }
}

/// The SplitMix64 finaliser: a deterministic hash whose outputs look unrelated for different
/// inputs.
pub(super) fn mix(value: u64) -> u64 {
    let mut mixed = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;

    #[test]
    fn a_long_pause_is_not_made_up_for() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut ticks = Ticks::new(Duration::from_millis(100), start);
        let taken: Vec<u32> = [50, 100, 199, 300, 10_000, 10_050, 10_100]
            .iter()
            .map(|ms| ticks.take(at(*ms)))
            .collect();
        assert_eq!(taken, [0, 1, 0, 2, 2, 0, 1]);
        assert_eq!(ticks.next_at(), at(10_200));
    }

    #[test]
    fn timeouts_stay_in_range_and_differ_between_nodes_and_rounds() {
        let timeouts = |id| {
            let mut node = Timeouts::new(7, id);
            (0..20)
                .map(|term| {
                    node.election_began();
                    node.timeout(term, 10)
                })
                .collect::<Vec<_>>()
        };
        let one = timeouts(1);
        let two = timeouts(2);
        assert!(
            one.iter()
                .chain(&two)
                .all(|timeout| (10..20).contains(timeout))
        );
        assert_ne!(one, two);
        assert!(one.iter().any(|timeout| *timeout != one[0]));
        assert_eq!(one, timeouts(1));
    }
}
