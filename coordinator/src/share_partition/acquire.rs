//! Hands out records to a member, one batch of the log at a time.
//!
//! Records that have failed often go out by themselves and in ever smaller ranges, so that a record
//! which crashes its consumer does not take its neighbours to the delivery limit.

use std::ops::Range;
use std::sync::Arc;

use ottla_protocol::types::Offset;

use super::{InFlight, ShareLimits, State};

/// The most offsets by which rounding up to the end of a batch may exceed the lock limit.
const OVERSHOOT_MAX: i64 = 10_000;

/// How a fetch applies its limit on the number of records (KIP-1206).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcquireMode {
    /// The limit is rounded up to the end of a batch. A range of the response ends at the first
    /// batch border after this many offsets.
    BatchOptimized {
        batch_size: i64,
    },
    RecordLimit,
}

/// Offsets that a member has acquired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcquiredRange {
    pub offsets: Range<Offset>,
    pub delivery_count: i16,
}

/// The progress of one fetch in one share partition.
#[derive(Debug)]
pub struct Acquisition {
    member: Arc<str>,
    mode: AcquireMode,
    /// The number of records that may still be acquired.
    remaining: i64,
    /// Offsets below this one have been considered.
    position: Offset,
    /// Whether the acquired records have failed often, so that no others may join them.
    is_isolated: bool,
    ranges: Vec<AcquiredRange>,
}

impl Acquisition {
    pub fn new(member: &Arc<str>, mode: AcquireMode, max_records: i64) -> Acquisition {
        Acquisition {
            member: Arc::clone(member),
            mode,
            remaining: max_records,
            position: Offset::ZERO,
            is_isolated: false,
            ranges: Vec::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    fn add(&mut self, offsets: Range<Offset>, delivery_count: i16) {
        self.remaining -= offsets.end - offsets.start;
        self.position = offsets.end;
        let size_max = match self.mode {
            AcquireMode::BatchOptimized { batch_size } if delivery_count == 1 => batch_size,
            _ => i64::MAX,
        };
        match self.ranges.last_mut() {
            Some(last)
                if last.offsets.end == offsets.start
                    && last.delivery_count == delivery_count
                    && last.offsets.end - last.offsets.start < size_max =>
            {
                last.offsets.end = offsets.end;
            }
            _ => self.ranges.push(AcquiredRange {
                offsets,
                delivery_count,
            }),
        }
    }
}

impl InFlight {
    /// The offset from which the lock limit allows no new records.
    fn limit(&self, limits: &ShareLimits) -> Offset {
        Offset(self.start.0.saturating_add(limits.max_record_locks.into()))
    }

    /// Returns the lowest offset that can be handed out, which may be beyond the end of the log.
    pub fn first_available(&self, limits: &ShareLimits) -> Option<Offset> {
        self.available_from(self.start, limits)
    }

    fn available_from(&self, from: Offset, limits: &ShareLimits) -> Option<Offset> {
        let mut ranges = self.ranges_from(from);
        let inside = ranges.find(|(_, delivery)| delivery.state == State::Available);
        let after = || Some(self.end_offset()).filter(|end| *end < self.limit(limits));
        inside.map(|(offsets, _)| offsets.start).or_else(after)
    }

    /// Returns the offset whose batch `acquisition` needs next, or `None` if it is complete.
    pub fn next_offset(&self, acquisition: &Acquisition, limits: &ShareLimits) -> Option<Offset> {
        if acquisition.remaining <= 0 {
            return None;
        }
        self.available_from(acquisition.position, limits)
    }

    /// Acquires the available records among `batch`, the offsets of one batch of the log. Returns
    /// true if there were any.
    pub fn acquire(
        &mut self,
        acquisition: &mut Acquisition,
        batch: Range<Offset>,
        limits: &ShareLimits,
        now_ms: i64,
    ) -> bool {
        let mut has_acquired = false;
        let is_exact = acquisition.mode == AcquireMode::RecordLimit;
        while let Some(first) = self.available_from(acquisition.position.max(batch.start), limits)
            && first < batch.end
            && (acquisition.remaining > 0 || !(is_exact || acquisition.is_isolated))
        {
            let (mut end, count, first_size) = match self.ranges_from(first).next() {
                Some((offsets, delivery)) => (offsets.end, delivery.count, delivery.first_size),
                None if is_exact => (self.limit(limits), 0, 0),
                None => (self.limit(limits) + OVERSHOOT_MAX, 0, 0),
            };
            let isolated_size = isolated_size(count, first_size, limits);
            if acquisition.is_empty() {
                acquisition.is_isolated = isolated_size.is_some();
                acquisition.remaining =
                    acquisition.remaining.min(isolated_size.unwrap_or(i64::MAX));
            } else if acquisition.is_isolated != isolated_size.is_some() || isolated_size == Some(1)
            {
                acquisition.remaining = 0;
                break;
            }
            end = end.min(batch.end);
            if is_exact || acquisition.is_isolated {
                end = end.min(first + acquisition.remaining);
            }
            let count = count.saturating_add(1);
            let state = State::Acquired {
                member: Arc::clone(&acquisition.member),
                until_ms: now_ms.saturating_add(limits.lock_duration_ms.into()),
            };
            self.update(first..end, |delivery, _| {
                delivery.state = state.clone();
                delivery.count = count;
            });
            self.counts.acquired += (end - first) as u64;
            acquisition.add(first..end, count);
            has_acquired = true;
        }
        acquisition.position = acquisition.position.max(batch.end);
        has_acquired
    }

    /// Completes an acquisition, and returns its ranges in ascending order.
    pub fn finish(&mut self, acquisition: Acquisition) -> Vec<AcquiredRange> {
        let ranges = acquisition.ranges.iter();
        for range in ranges.filter(|range| range.delivery_count == 1) {
            let size = range.offsets.end - range.offsets.start;
            self.update(range.offsets.clone(), |it, _| it.first_size = size);
        }
        acquisition.ranges
    }
}

/// Returns how many records go out together after `count` deliveries, or `None` if they need no
/// special treatment yet.
fn isolated_size(count: i16, first_size: i64, limits: &ShareLimits) -> Option<i64> {
    let limit = limits.delivery_count_limit;
    let from = ((limit + 1) / 2).max(2);
    if count < from {
        None
    } else if count >= limit - 1 {
        Some(1)
    } else {
        Some((first_size >> (count - from + 1)).max(1))
    }
}
