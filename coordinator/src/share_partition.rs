//! [`InFlight`]: the state of every record of a share partition between the start offset and the
//! last record that was handed out. The partition's leader keeps it in memory.
//!
//! The offsets are kept as adjacent ranges without holes. A change takes effect at once and marks
//! its range as unstored; the broker takes these changes and sends them to the share coordinator.
//! Acquiring is not stored, so locked records are available again after a change of leader.
//!
//! Invariant: an offset has one state, so at most one member holds it. A finished offset never
//! changes again.

mod acknowledge;
mod acquire;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use ottla_protocol::types::Offset;

use crate::share_state::{DeliveryState, StateBatch};
pub use acknowledge::{Acknowledgement, check_acknowledgements};
pub use acquire::{AcquireMode, AcquiredRange, Acquisition};

/// The settings of a share group that decide what happens to its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareLimits {
    pub lock_duration_ms: i32,
    pub delivery_count_limit: i16,
    /// The largest span from the start offset at which new records are still handed out.
    pub max_record_locks: i32,
    pub allows_renew: bool,
    pub has_dead_letters: bool,
    /// The pause before the second delivery, which doubles for each further one. 0 means none.
    pub retry_backoff_ms: i64,
    pub retry_backoff_max_ms: i64,
}

impl ShareLimits {
    /// The time from which a record that was delivered `count` times may be delivered again.
    fn retry_at_ms(&self, count: i16, now_ms: i64) -> Option<i64> {
        let factor = 1i64 << (count.clamp(1, 40) - 1);
        let pause_ms = self.retry_backoff_ms.saturating_mul(factor);
        let pause_ms = pause_ms.min(self.retry_backoff_max_ms.max(self.retry_backoff_ms));
        (count > 0 && pause_ms > 0).then(|| now_ms.saturating_add(pause_ms))
    }
}

/// Why a record gets a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadLetterCause {
    Rejected,
    DeliveryLimit,
}

/// Consecutive records whose dead letters must be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetters {
    pub offsets: Range<Offset>,
    pub delivery_count: i16,
    pub cause: DeadLetterCause,
}

/// The numbers of records to which something has happened, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub acquired: u64,
    pub accepted: u64,
    pub released: u64,
    pub rejected: u64,
    pub renewed: u64,
    pub lock_expired: u64,
    pub limit_reached: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Available,
    /// The records become available at this time.
    Paused {
        until_ms: i64,
    },
    Acquired {
        member: Arc<str>,
        until_ms: i64,
    },
    Acknowledged,
    Archiving(DeadLetterCause),
    Archived,
}

impl State {
    fn is_final(&self) -> bool {
        matches!(self, State::Acknowledged | State::Archived)
    }

    fn is_held_by(&self, holder: &str) -> bool {
        matches!(self, State::Acquired { member, .. } if **member == *holder)
    }

    fn deadline_ms(&self) -> Option<i64> {
        match self {
            State::Paused { until_ms } | State::Acquired { until_ms, .. } => Some(*until_ms),
            _ => None,
        }
    }
}

/// What consecutive offsets have in common.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Delivery {
    state: State,
    count: i16,
    /// The number of offsets that were first handed out together with these. Records that fail
    /// repeatedly go out in fractions of it.
    first_size: i64,
    is_unstored: bool,
}

impl Delivery {
    const NEVER: Delivery = Delivery {
        state: State::Available,
        count: 0,
        first_size: 0,
        is_unstored: false,
    };

    fn set(&mut self, state: State) {
        if state.is_final() {
            self.first_size = 0;
        }
        self.state = state;
        self.is_unstored = true;
    }

    fn give_up(&mut self, cause: DeadLetterCause, limits: &ShareLimits) {
        self.set(if limits.has_dead_letters {
            State::Archiving(cause)
        } else {
            State::Archived
        });
    }

    /// Ends a delivery that was not accepted. Returns true if it was the last one.
    fn release(&mut self, limits: &ShareLimits, now_ms: i64) -> bool {
        let is_last = self.count >= limits.delivery_count_limit;
        if is_last {
            self.give_up(DeadLetterCause::DeliveryLimit, limits);
        } else {
            self.set(waiting(self.count, limits, now_ms));
        }
        is_last
    }
}

fn waiting(count: i16, limits: &ShareLimits, now_ms: i64) -> State {
    let retry_at_ms = limits.retry_at_ms(count, now_ms);
    retry_at_ms.map_or(State::Available, |until_ms| State::Paused { until_ms })
}

/// The in-flight records of one share partition; see the module documentation.
#[derive(Debug)]
pub struct InFlight {
    start: Offset,
    /// The ranges by the offset after their last one. Each begins where its predecessor ends.
    ranges: BTreeMap<Offset, Delivery>,
    has_changes: bool,
    /// No lock and no pause ends before this time.
    next_deadline_ms: Option<i64>,
    counts: Counts,
}

impl InFlight {
    /// Builds the state from what the share coordinator has stored. Pauses begin again.
    pub fn load(start: Offset, stored: &[StateBatch], limits: &ShareLimits, now_ms: i64) -> Self {
        let mut in_flight = InFlight {
            start,
            ranges: BTreeMap::new(),
            has_changes: false,
            next_deadline_ms: None,
            counts: Counts::default(),
        };
        for batch in stored {
            let count = batch.delivery_count;
            let state = match batch.state {
                DeliveryState::Available => waiting(count, limits, now_ms),
                DeliveryState::Acknowledged => State::Acknowledged,
                DeliveryState::Archiving if count >= limits.delivery_count_limit => {
                    State::Archiving(DeadLetterCause::DeliveryLimit)
                }
                DeliveryState::Archiving => State::Archiving(DeadLetterCause::Rejected),
                DeliveryState::Archived => State::Archived,
            };
            let offsets = batch.first_offset..batch.last_offset.next();
            in_flight.update(offsets, |delivery, size| {
                delivery.state = state.clone();
                delivery.count = count;
                delivery.first_size = size;
            });
        }
        in_flight
    }

    /// Every record below this offset is finished.
    pub fn start_offset(&self) -> Offset {
        self.start
    }

    /// The offset after the last record that was handed out.
    pub fn end_offset(&self) -> Offset {
        let last = self.ranges.last_key_value();
        last.map_or(self.start, |(end, _)| *end)
    }

    /// Visits the ranges that have offsets at or after `from`, cut at `from`.
    fn ranges_from(&self, from: Offset) -> impl Iterator<Item = (Range<Offset>, &Delivery)> {
        let mut first = from.max(self.start);
        let ranges = self.ranges.range(first.next()..);
        ranges.map(move |(end, delivery)| (std::mem::replace(&mut first, *end)..*end, delivery))
    }

    /// Makes `at` the end of a range, unless it is the start offset.
    fn split(&mut self, at: Offset) {
        if at > self.start {
            let covering = self.ranges.range(at..).next();
            let delivery = covering.map_or(Delivery::NEVER, |(_, delivery)| delivery.clone());
            self.ranges.insert(at, delivery);
        }
    }

    /// Calls `change` with each range within `offsets` and its size. Offsets after the end are
    /// added as never delivered.
    fn update(&mut self, offsets: Range<Offset>, mut change: impl FnMut(&mut Delivery, i64)) {
        let from = offsets.start.max(self.start);
        if offsets.end <= from {
            return;
        }
        self.split(from);
        self.split(offsets.end);
        let mut first = from;
        for (end, delivery) in self.ranges.range_mut(from.next()..=offsets.end) {
            change(delivery, *end - std::mem::replace(&mut first, *end));
            self.has_changes |= delivery.is_unstored;
            if let Some(at_ms) = delivery.state.deadline_ms() {
                self.next_deadline_ms = Some(self.next_deadline_ms.unwrap_or(at_ms).min(at_ms));
            }
        }
        self.merge(from..offsets.end);
        while let Some(first) = self.ranges.first_entry()
            && first.get().state.is_final()
        {
            self.start = first.remove_entry().0;
        }
    }

    fn update_all(&mut self, change: impl FnMut(&mut Delivery, i64)) {
        self.update(self.start..self.end_offset(), change);
    }

    /// Joins equal neighbours that meet within `offsets` or at one of its borders.
    fn merge(&mut self, offsets: Range<Offset>) {
        let ranges = self.ranges.range(offsets.start..);
        let pairs = ranges.clone().zip(ranges.skip(1));
        let pairs = pairs.take_while(|((end, _), _)| **end <= offsets.end);
        let equal = pairs.filter(|((_, left), (_, right))| left == right);
        for end in Vec::from_iter(equal.map(|((end, _), _)| *end)) {
            self.ranges.remove(&end);
        }
    }

    /// Archives offsets that have no record to deliver: aborted ones, and gaps in the log. Offsets
    /// that a member holds are left to that member.
    pub fn skip(&mut self, offsets: Range<Offset>) {
        self.update(offsets, |delivery, _| {
            if matches!(delivery.state, State::Available | State::Paused { .. }) {
                delivery.set(State::Archived);
            }
        });
    }

    /// Archives the offsets that retention has removed. Their pending dead letters are still
    /// written.
    pub fn advance_to_log_start(&mut self, log_start: Offset) {
        self.update(self.start..log_start, |delivery, _| {
            if !delivery.state.is_final() && !matches!(delivery.state, State::Archiving(_)) {
                delivery.set(State::Archived);
            }
        });
    }

    /// Releases the records that `member` holds.
    pub fn release_all(&mut self, member: &str, limits: &ShareLimits, now_ms: i64) {
        let mut counts = self.counts;
        self.update_all(|delivery, size| {
            if delivery.state.is_held_by(member) {
                counts.released += size as u64;
                counts.limit_reached += size as u64 * u64::from(delivery.release(limits, now_ms));
            }
        });
        self.counts = counts;
    }

    /// Ends the locks and the pauses that are due. Returns false if none can be due.
    pub fn tick(&mut self, limits: &ShareLimits, now_ms: i64) -> bool {
        if self.next_deadline_ms.is_none_or(|at_ms| at_ms > now_ms) {
            return false;
        }
        self.next_deadline_ms = None;
        let mut counts = self.counts;
        self.update_all(|delivery, size| match delivery.state {
            State::Paused { until_ms } if until_ms <= now_ms => delivery.state = State::Available,
            State::Acquired { until_ms, .. } if until_ms <= now_ms => {
                counts.lock_expired += size as u64;
                counts.limit_reached += size as u64 * u64::from(delivery.release(limits, now_ms));
            }
            _ => {}
        });
        self.counts = counts;
        true
    }

    /// Whether the start offset or a range has changed since [`InFlight::take_changes`].
    pub fn has_changes(&self) -> bool {
        self.has_changes
    }

    /// Returns the ranges above the start offset that must be stored.
    pub fn take_changes(&mut self) -> Vec<StateBatch> {
        let ranges = self.ranges_from(self.start);
        let unstored = ranges.filter(|(_, delivery)| delivery.is_unstored);
        let batches = Vec::from_iter(unstored.map(|(offsets, delivery)| {
            let (state, delivery_count) = match delivery.state {
                State::Available | State::Paused { .. } => {
                    (DeliveryState::Available, delivery.count)
                }
                // The records were released and acquired again. Only the release is stored.
                State::Acquired { .. } => (DeliveryState::Available, delivery.count - 1),
                State::Acknowledged => (DeliveryState::Acknowledged, delivery.count),
                State::Archiving(_) => (DeliveryState::Archiving, delivery.count),
                State::Archived => (DeliveryState::Archived, delivery.count),
            };
            StateBatch {
                first_offset: offsets.start,
                last_offset: offsets.end + -1,
                state,
                delivery_count,
            }
        }));
        for batch in &batches {
            let offsets = batch.first_offset..batch.last_offset.next();
            self.update(offsets, |delivery, _| delivery.is_unstored = false);
        }
        self.has_changes = false;
        batches
    }

    /// Returns the records that wait for their dead letters, in the order of their offsets.
    pub fn dead_letters(&self) -> impl Iterator<Item = DeadLetters> {
        let ranges = self.ranges_from(self.start);
        ranges.filter_map(|(offsets, delivery)| match delivery.state {
            State::Archiving(cause) => Some(DeadLetters {
                offsets,
                delivery_count: delivery.count,
                cause,
            }),
            _ => None,
        })
    }

    /// Archives records whose dead letters are stored.
    pub fn dead_letters_stored(&mut self, offsets: Range<Offset>) {
        self.update(offsets, |delivery, _| {
            if matches!(delivery.state, State::Archiving(_)) {
                delivery.set(State::Archived);
            }
        });
    }

    /// Whether loading the stored state would lose nothing: there is no unstored change, no lock,
    /// no pause and no pending dead letter.
    pub fn is_idle(&self) -> bool {
        let is_idle = |it: &Delivery| it.state.is_final() || it.state == State::Available;
        !self.has_changes && self.ranges.values().all(is_idle)
    }

    /// Returns the counts since the last call.
    pub fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }
}

#[cfg(test)]
mod tests;
