//! Remembers since when the records of a partition have been due for copying.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

use ottla_protocol::types::Offset;

const STEPS_MAX: usize = 32;

pub(super) struct Backlog {
    /// Ascending ends of the offsets that are due, each with the time at which they became due.
    steps: VecDeque<(Offset, Instant)>,
    /// The first offset that the tier lacks, and since when it has been that one.
    front: (Offset, Instant),
}

impl Backlog {
    pub(super) fn new(from: Offset, now: Instant) -> Backlog {
        Backlog {
            steps: VecDeque::new(),
            front: (from, now),
        }
    }

    pub(super) fn note(&mut self, due: Range<Offset>, now: Instant) {
        if due.start != self.front.0 {
            self.front = (due.start, now);
        }
        self.steps.retain(|(end, _)| *end > due.start);
        if self.steps.back().is_none_or(|(end, _)| *end < due.end) {
            self.steps.push_back((due.end, now));
        }
        if self.steps.len() > STEPS_MAX {
            // The merged step keeps the earlier time, so the lag is never understated.
            let span = |at: &usize| self.steps[at + 2].1 - self.steps[*at].1;
            let at = (0..STEPS_MAX - 1).min_by_key(span).unwrap_or(0);
            self.steps[at].0 = self.steps[at + 1].0;
            self.steps.remove(at + 1);
        }
    }

    pub(super) fn due_since(&self, offset: Offset) -> Option<Instant> {
        let step = self.steps.iter().find(|(end, _)| *end > offset);
        step.map(|(_, since)| *since)
    }

    pub(super) fn stalled_for(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.front.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_ends_a_stall_but_the_lag_stays_until_the_old_records_are_copied() {
        let began = Instant::now();
        let at = |second: i64| began + Duration::from_secs(second as u64);
        let mut backlog = Backlog::new(Offset(0), began);
        for second in 0..1000 {
            backlog.note(Offset(0)..Offset(second + 1), at(second));
        }
        assert_eq!(backlog.steps.len(), STEPS_MAX);
        assert_eq!(backlog.stalled_for(at(1000)).as_secs(), 1000);
        assert_eq!(backlog.due_since(Offset(0)), Some(began));

        backlog.note(Offset(500)..Offset(1000), at(1000));
        assert_eq!(backlog.stalled_for(at(1001)).as_secs(), 1);
        let since = backlog.due_since(Offset(500)).unwrap();
        assert!((at(400)..=at(500)).contains(&since), "{:?}", since - began);
        assert_eq!(backlog.due_since(Offset(1000)), None);
    }
}
