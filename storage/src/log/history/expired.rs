//! Expired records, which retention has hidden from clients but which stay on disk for state reads.
//!
//! The log remembers its earlier start offsets and when each was reached, so the state at a given
//! time includes the records that the log held then. A state reader also pins the start offset that
//! it reads from. Any deletion other than retention discards both.

use ottla_protocol::append_times::{Removals, WindowBound};
use ottla_protocol::types::Offset;

use super::timeline::Memory;
use crate::log::Log;

/// The maximum number of earlier log start offsets that a log remembers. The oldest are dropped.
const EARLIER_MAX: usize = 1 << 16;
/// The maximum number of earlier start offsets sent to a follower in one response.
const SENT_MAX: usize = 256;
/// The maximum time for which readers can pin expired records.
const PINNED_MAX_MS: i64 = 60 * 60 * 1_000;

/// A state reader's claim on the records from a log start offset on, which delays their deletion
/// until it expires.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pin {
    until_ms: i64,
    /// The hard limit of the pin, set once retention has passed that start offset.
    limit_ms: i64,
}

/// How far back a log reaches, including its expired records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The lowest offset from which ongoing reads can continue.
    pub readable_from: Offset,
    /// The oldest state that can be rebuilt: the log start offset, the log end offset and the time
    /// at that point.
    pub oldest: WindowBound,
    /// The lowest offset at which the state is unaffected by compaction.
    pub exact_from: Offset,
}

impl Log {
    /// Returns the earlier start offsets whose records this replica still has.
    fn earlier<'a>(&self, memory: &'a Memory) -> &'a [WindowBound] {
        let first = self.segments_start();
        &memory.earlier[memory.earlier.partition_point(|bound| bound.below < first)..]
    }

    /// Returns the log start offset of the oldest state that can still be rebuilt.
    pub fn window_start(&self) -> Offset {
        let Some(timeline) = self.used_timeline() else {
            return self.local_log_start_offset;
        };
        let memory = timeline.memory.lock();
        let oldest = self.earlier(&memory).first().map(|bound| bound.below);
        oldest.map_or(self.local_log_start_offset, |at| {
            at.min(self.local_log_start_offset)
        })
    }

    /// Returns the lowest offset needed for past states or by a reader in progress. Segments below
    /// it may be deleted.
    pub fn readable_from(&self) -> Offset {
        let start = self.window_start();
        let Some(timeline) = self.used_timeline() else {
            return start;
        };
        let memory = timeline.memory.lock();
        let pinned = memory.pins.range(self.segments_start()..).next();
        // The tier has all records from its start on, so such a reader needs no local segment.
        let pinned = pinned.filter(|(at, _)| self.tier_start.is_none_or(|tier| **at < tier));
        pinned.map_or(start, |(at, _)| start.min(*at))
    }

    /// Returns how far back the log reaches. `stable_end` is the highest offset at which a state
    /// can be read.
    pub fn kept(&self, stable_end: Offset, now_ms: i64) -> Kept {
        let readable_from = self.readable_from().min(self.log_start_offset());
        let memory = self.timeline().memory.lock();
        let unnoted = self.unnoted_deletion(memory.deletion, stable_end, now_ms);
        let oldest = unnoted.or_else(|| self.earlier(&memory).first().copied());
        let oldest = oldest.unwrap_or(memory.deletion);
        Kept {
            readable_from,
            oldest: WindowBound {
                below: oldest.below,
                ..oldest.max(memory.compaction)
            },
            exact_from: memory.compaction.cut,
        }
    }

    /// Returns the log start offset after the last deletion for which `has_happened` is true, or
    /// else the oldest known one.
    pub fn start_after(&self, has_happened: impl Fn(&WindowBound) -> bool) -> Offset {
        let memory = self.timeline().memory.lock();
        let start = self.log_start_offset();
        if memory.deletion.below != start || has_happened(&memory.deletion) {
            return start;
        }
        let earlier = self.earlier(&memory);
        let then = earlier.iter().rfind(|bound| has_happened(bound));
        let then = then.or_else(|| earlier.first());
        then.map_or(start, |bound| bound.below)
    }

    /// Keeps the records from `start` on from being deleted until `until_ms`, for a state reader,
    /// if they still exist.
    pub fn pin(&self, start: Offset, until_ms: i64) {
        if !(self.readable_from()..=self.local_log_start_offset).contains(&start) {
            return;
        }
        let mut memory = self.timeline().memory.lock();
        let limit_ms = memory.pins.get(&start).map_or(i64::MAX, |pin| pin.limit_ms);
        memory.pins.insert(start, Pin { until_ms, limit_ms });
    }

    /// On a leader, records that retention has advanced the log start offset. With `has_window`,
    /// the records from the previous start on stay available for past states.
    pub fn note_expiry(&mut self, has_window: bool, stable_end: Offset, now_ms: i64) {
        let mut memory = self.timeline().memory.lock();
        let now_ms = memory.tick(now_ms);
        let Some(bound) = self.unnoted_deletion(memory.deletion, stable_end, now_ms) else {
            return;
        };
        let before = std::mem::replace(&mut memory.deletion, bound);
        if has_window && before.below < bound.below {
            memory.earlier.push(before)
        } else {
            memory.earlier.clear()
        }
        let excess = memory.earlier.len().saturating_sub(EARLIER_MAX);
        memory.earlier.drain(..excess);
    }

    /// Drops the start offsets that no state from `oldest_ms` on needs, and the expired pins.
    pub fn release_expired(&mut self, oldest_ms: i64, now_ms: i64) {
        let window_start = self.window_start();
        let Some(timeline) = self.used_timeline() else {
            return;
        };
        let memory = &mut *timeline.memory.lock();
        let successors = memory.earlier.iter().chain([&memory.deletion]).skip(1);
        let passed = successors.take_while(|next| next.time_ms <= Some(oldest_ms));
        memory.earlier.drain(..passed.count());
        memory.pins.retain(|start, pin| {
            if *start < window_start {
                pin.limit_ms = pin.limit_ms.min(now_ms.saturating_add(PINNED_MAX_MS));
            }
            now_ms < pin.until_ms.min(pin.limit_ms)
        });
    }

    /// Stops keeping records below `offset` for state reads.
    pub fn forget_expired(&mut self, offset: Offset) {
        let Some(timeline) = self.used_timeline() else {
            return;
        };
        let mut memory = timeline.memory.lock();
        memory.earlier.retain(|bound| bound.below >= offset);
        memory.pins.retain(|start, _| *start >= offset);
    }

    /// Returns the removals to send to a replica that fetches from `from`, or `None` if there is
    /// nothing new.
    pub fn removals(&self, from: Offset) -> Option<Removals> {
        let memory = self.timeline().memory.lock();
        let earlier = self.earlier(&memory);
        if earlier.is_empty() && from >= memory.compaction.below {
            return None;
        }
        // The replica already knows the deletions that happened before it reached that offset.
        let known = earlier.partition_point(|bound| bound.cut < from);
        let first = known.saturating_sub(1);
        Some(Removals {
            purged_below: memory.purged_below,
            kept_from: earlier.first().unwrap_or(&memory.deletion).below,
            earlier: earlier[first.max(earlier.len().saturating_sub(SENT_MAX))..].to_vec(),
        })
    }

    /// On a follower, applies the leader's last deletion and the earlier start offsets. If the
    /// follower has missed some, its window begins with the first one received.
    pub fn inherit_starts(&mut self, deletion: WindowBound, removals: Option<&Removals>) {
        let memory = &mut *self.timeline().memory.lock();
        let own = std::mem::replace(&mut memory.deletion, deletion);
        let Some((told, first)) = removals.and_then(|told| Some((told, told.earlier.first()?)))
        else {
            return memory.earlier.clear();
        };
        memory.earlier.push(own);
        let shared = memory.earlier.iter().rposition(|bound| bound == first);
        memory.earlier.truncate(shared.unwrap_or(0));
        memory.earlier.extend(&told.earlier);
        let gone = memory
            .earlier
            .partition_point(|bound| bound.below < told.kept_from);
        memory.earlier.drain(..gone);
    }
}
