//! Records that retention has taken from clients, and that stay on the disk for states.
//!
//! The log remembers its earlier starts, each with the time at which it was reached, so the state
//! at a time has what the log held then. A reader of a state also pins the start that it reads
//! from. Any other deletion ends both.

use ottla_protocol::append_times::{Edge, Removals};
use ottla_protocol::types::Offset;

use super::timeline::Memory;
use crate::log::Log;

/// Beyond so many earlier starts the oldest are given up.
const EARLIER_MAX: usize = 1 << 16;
/// So many go to a follower in one answer.
const SENT_MAX: usize = 256;
/// Readers cannot keep expired records for longer.
const PINNED_MAX_MS: i64 = 60 * 60 * 1_000;

/// Until when readers need a log start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pin {
    until_ms: i64,
    /// Set once retention has passed that start.
    limit_ms: i64,
}

/// How far back a log reaches with its expired records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// Readers that have begun can go on from here.
    pub readable_from: Offset,
    /// Where the window begins: the log start then, the least cut and the least time.
    pub oldest: Edge,
    /// Compaction has removed records that earlier cuts need.
    pub exact_from: Offset,
}

impl Log {
    /// Those whose records this replica has.
    fn earlier<'a>(&self, memory: &'a Memory) -> &'a [Edge] {
        let first = self.segments_start();
        &memory.earlier[memory.earlier.partition_point(|edge| edge.below < first)..]
    }

    /// The log start at the beginning of the window.
    pub fn window_start(&self) -> Offset {
        let memory = self.timeline().memory.lock();
        let oldest = self.earlier(&memory).first().map(|edge| edge.below);
        oldest.map_or(self.log_start_offset, |at| at.min(self.log_start_offset))
    }

    /// Below, segments may be deleted.
    pub fn readable_from(&self) -> Offset {
        let start = self.window_start();
        let memory = self.timeline().memory.lock();
        let pinned = memory.pins.range(self.segments_start()..).next();
        pinned.map_or(start, |(at, _)| start.min(*at))
    }

    /// `stable_end`: the latest cut.
    pub fn kept(&self, stable_end: Offset, now_ms: i64) -> Kept {
        let readable_from = self.readable_from();
        let memory = self.timeline().memory.lock();
        let unnoted = self.unnoted_deletion(memory.deletion, stable_end, now_ms);
        let oldest = unnoted.or_else(|| self.earlier(&memory).first().copied());
        let oldest = oldest.unwrap_or(memory.deletion);
        Kept {
            readable_from,
            oldest: Edge {
                below: oldest.below,
                ..oldest.max(memory.compaction)
            },
            exact_from: memory.compaction.cut,
        }
    }

    /// The log start after the last deletion that `has_happened`, or the oldest that is known.
    pub fn start_after(&self, has_happened: impl Fn(&Edge) -> bool) -> Offset {
        let memory = self.timeline().memory.lock();
        if memory.deletion.below != self.log_start_offset || has_happened(&memory.deletion) {
            return self.log_start_offset;
        }
        let earlier = self.earlier(&memory);
        let then = earlier.iter().rfind(|edge| has_happened(edge));
        let then = then.or_else(|| earlier.first());
        then.map_or(self.log_start_offset, |edge| edge.below)
    }

    /// A reader needs the records from `start` on, if they are still there.
    pub fn pin(&self, start: Offset, until_ms: i64) {
        if !(self.readable_from()..=self.log_start_offset).contains(&start) {
            return;
        }
        let mut memory = self.timeline().memory.lock();
        let limit_ms = memory.pins.get(&start).map_or(i64::MAX, |pin| pin.limit_ms);
        memory.pins.insert(start, Pin { until_ms, limit_ms });
    }

    /// For a leader whose retention has moved the log start. `has_window`: the start before it
    /// stays in the window.
    pub fn note_expiry(&mut self, has_window: bool, stable_end: Offset, now_ms: i64) {
        let mut memory = self.timeline().memory.lock();
        let now_ms = memory.tick(now_ms);
        let Some(edge) = self.unnoted_deletion(memory.deletion, stable_end, now_ms) else {
            return;
        };
        let before = std::mem::replace(&mut memory.deletion, edge);
        match has_window && before.below < edge.below {
            true => memory.earlier.push(before),
            false => memory.earlier.clear(),
        }
        let excess = memory.earlier.len().saturating_sub(EARLIER_MAX);
        memory.earlier.drain(..excess);
    }

    /// Gives up the starts that no state from `oldest_ms` on needs, and the pins that are over.
    pub fn release_expired(&mut self, oldest_ms: i64, now_ms: i64) {
        let window_start = self.window_start();
        let memory = &mut *self.timeline().memory.lock();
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

    /// Nothing below `offset` is kept for states any more.
    pub fn forget_expired(&mut self, offset: Offset) {
        let mut memory = self.timeline().memory.lock();
        memory.earlier.retain(|edge| edge.below >= offset);
        memory.pins.retain(|start, _| *start >= offset);
    }

    /// For a copy that asks for `from`; `None` where it would say nothing new.
    pub fn removals(&self, from: Offset) -> Option<Removals> {
        let memory = self.timeline().memory.lock();
        let earlier = self.earlier(&memory);
        if earlier.is_empty() && from >= memory.compaction.below {
            return None;
        }
        // The copy knows the deletions from before it had that offset.
        let known = earlier.partition_point(|edge| edge.cut < from);
        let first = known.saturating_sub(1);
        Some(Removals {
            purged_below: memory.purged_below,
            kept_from: earlier.first().unwrap_or(&memory.deletion).below,
            earlier: earlier[first.max(earlier.len().saturating_sub(SENT_MAX))..].to_vec(),
        })
    }

    /// A follower takes its leader's last deletion and the starts before it. Where it has missed
    /// some, its window begins with the first that it is told.
    pub fn inherit_starts(&mut self, deletion: Edge, removals: Option<&Removals>) {
        let memory = &mut *self.timeline().memory.lock();
        let own = std::mem::replace(&mut memory.deletion, deletion);
        let Some((told, first)) = removals.and_then(|told| Some((told, told.earlier.first()?)))
        else {
            return memory.earlier.clear();
        };
        memory.earlier.push(own);
        let shared = memory.earlier.iter().rposition(|edge| edge == first);
        memory.earlier.truncate(shared.unwrap_or(0));
        memory.earlier.extend(&told.earlier);
        let gone = memory
            .earlier
            .partition_point(|edge| edge.below < told.kept_from);
        memory.earlier.drain(..gone);
    }
}
