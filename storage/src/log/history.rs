//! What a log knows of its past: when its batches were appended, and from which cut on the state of
//! its keys can still be rebuilt exactly (the window).
//! Formats: `docs/internals/formats.md`. Reasons: `docs/adr/0022-append-times-and-the-window.md`.
//!
//! Invariants:
//! - Times never decrease with offsets. A time is exact or absent: what is lost is a gap.
//! - No file speaks of offsets that were cut off: times are cut, durably, before the log is.
//! - The window has moved on the disk before compaction removes a record. A log start that the
//!   window does not name moves it as soon as the replica leads, so a deletion needs no sync.
//! - An append touches memory only.
//!
//! Deliberately absent: keys and states, the clock, and when times are written.

use std::sync::Arc;

use ottla_protocol::batch::BatchHeader;
use ottla_protocol::types::Offset;

use super::Log;
use super::error::LogError;

mod expired;
mod format;
mod shrink;
mod timeline;
mod times_file;
mod window;

#[cfg(test)]
mod tests;

pub use expired::Kept;
pub use ottla_protocol::append_times::{Edge, Heritage, Removals, Span};
pub use shrink::Shrinking;
pub use timeline::{Reached, Timeline};
pub(super) use window::{close_window, compacted_below};

/// What the state of a topic needs to know of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct History {
    /// No later append of this leader gets an earlier time.
    pub now_ms: i64,
    /// When the topic was created, if its id tells.
    pub created_ms: Option<i64>,
    /// The least cut that is exact on this replica.
    pub window_offset: Offset,
    /// The least time that is; `None`: nothing was ever removed.
    pub window_ms: Option<i64>,
    /// At and above, compaction has removed nothing. Raised before it does.
    pub compacted_to: Offset,
    /// How far the append time of a commit marker lies from its timestamp at most; `None`: there is
    /// none but those of earlier releases, whose timestamps name no transaction.
    pub marker_skew_ms: Option<i64>,
}

/// A log's hold on its timeline. Once the log is gone its directory may be that of a new topic.
pub(super) struct OwnTimeline(pub(super) Arc<Timeline>);

impl Drop for OwnTimeline {
    fn drop(&mut self) {
        self.0.memory.lock().is_gone = true;
    }
}

impl Log {
    /// For what is done without the log's lock.
    pub fn timeline(&self) -> &Arc<Timeline> {
        &self.timeline.0
    }

    /// `stable_end`: the latest cut.
    pub fn history(&self, stable_end: Offset, now_ms: i64) -> History {
        let mut memory = self.timeline().memory.lock();
        let now_ms = memory.tick(now_ms);
        let unnoted = self.unnoted_deletion(memory.deletion, stable_end, now_ms);
        let window = unnoted.unwrap_or(memory.deletion).max(memory.compaction);
        History {
            now_ms,
            created_ms: self.topic_id.created_ms(),
            window_offset: window.cut,
            window_ms: window.time_ms,
            compacted_to: memory.compaction.below,
            marker_skew_ms: memory.marker_skew_ms,
        }
    }

    /// For a leader: if the log start is not the one that the window names, the window begins now.
    pub fn note_deletion(&mut self, stable_end: Offset, now_ms: i64) {
        let mut memory = self.timeline().memory.lock();
        let now_ms = memory.tick(now_ms);
        if let Some(edge) = self.unnoted_deletion(memory.deletion, stable_end, now_ms) {
            memory.deletion = edge;
            memory.earlier.clear();
            memory.pins.clear();
        }
    }

    fn unnoted_deletion(&self, noted: Edge, stable_end: Offset, now_ms: i64) -> Option<Edge> {
        (noted.below != self.log_start_offset).then(|| Edge {
            below: self.log_start_offset,
            cut: stable_end.max(self.log_start_offset),
            time_ms: Some(now_ms),
        })
    }

    /// This log's leader has appended a batch.
    pub(super) fn note_time(&mut self, header: &BatchHeader, commits: bool, now_ms: i64) {
        if !self.config.keeps_history {
            return;
        }
        let mut memory = self.timeline().memory.lock();
        let time_ms = memory.appended(header.base_offset..self.log_end_offset, now_ms);
        if commits {
            memory.note_marker(header, time_ms);
        }
    }

    /// What lies from `from` on was appended like copies, but made by this log's leader.
    pub fn note_appended(&mut self, from: Offset, now_ms: i64) {
        let mut memory = self.timeline().memory.lock();
        memory.appended(from..self.log_end_offset, now_ms);
    }

    /// Takes over what came with batches of another log, after they were appended. What compaction
    /// did to them comes first: [`Timeline::note_compaction`].
    pub fn inherit(&mut self, heritage: &Heritage) {
        self.inherit_times(heritage);
        let mut memory = self.timeline().memory.lock();
        if std::mem::replace(&mut memory.deletion, heritage.deletion) != heritage.deletion {
            memory.earlier.clear();
        }
    }

    /// Batches of a log that tells no times were appended.
    pub fn note_untimed_copies(&mut self) {
        self.timeline()
            .memory
            .lock()
            .copied_untimed(self.log_end_offset);
    }

    /// [`Log::inherit`] for a mirror, whose log start need not be that of its source.
    pub fn inherit_times(&mut self, heritage: &Heritage) {
        let mut memory = self.timeline().memory.lock();
        memory.copied(&heritage.spans, self.log_end_offset);
        memory.copied_untimed(self.log_end_offset);
        memory.marker_skew_ms = memory.marker_skew_ms.max(heritage.marker_skew_ms);
    }

    /// Before recovery, which deletes the segments below the window. `names`: the files in the
    /// directory. False when the file of compaction is damaged.
    pub(super) fn open_window(&mut self, names: &[String]) -> Result<bool, LogError> {
        let has = |name: &str| names.iter().any(|one| one == name);
        Ok(!self.config.keeps_history || self.timeline().load_window(&has)?)
    }

    /// Reads the append times, after recovery. `is_sound`: what [`Log::open_window`] answered.
    pub(super) fn open_history(
        &mut self,
        names: &[String],
        is_sound: bool,
        now_ms: i64,
    ) -> Result<(), LogError> {
        if !self.config.keeps_history {
            return Ok(());
        }
        let has = |name: &str| names.iter().any(|one| one == name);
        let timeline = self.timeline();
        timeline.load_times(has(times_file::NAME), self.log_end_offset, now_ms)?;
        // Versions without a window told of a compaction only some seconds after it.
        let is_older = self.topic_id.created_ms().is_none()
            && !has(times_file::NAME)
            && !has(window::AFTER_COMPACTION);
        if !is_sound || (is_older && self.config.compacted && self.segments.len() > 1) {
            self.assume_compaction(self.active_segment_base().unwrap_or_default());
        }
        if !is_older {
            // Damage is for readers to report.
            let _ = self.note_untimed_markers();
        }
        Ok(())
    }

    /// Markers whose times a crash has lost count as appended at their timestamps, held between the
    /// last known time and this start.
    fn note_untimed_markers(&self) -> Result<(), LogError> {
        let last = self.timeline().memory.lock().last();
        let had_markers = || {
            self.producers
                .iter()
                .any(|(_, entry)| entry.coordinator_epoch >= 0)
        };
        if last.end >= self.log_end_offset || !had_markers() {
            return Ok(());
        }
        let mut headers = self.headers_from(last.end.max(self.log_start_offset))?;
        while let Some(header) = headers.next()? {
            if header.is_control() {
                let mut memory = self.timeline().memory.lock();
                let time_ms = header.max_timestamp.clamp(last.time_ms, memory.clock_ms);
                memory.note_marker(&header, time_ms);
            }
        }
        Ok(())
    }

    /// The directory's checkpoint file may know of a compaction that the window does not.
    pub(super) fn check_window(&mut self) {
        let noted = self.timeline().compaction().below;
        if self.config.keeps_history && self.compacted_to > noted.max(self.log_start_offset) {
            let sealed = self.active_segment_base().unwrap_or_default();
            self.assume_compaction(sealed.max(self.compacted_to));
        }
    }

    /// Nobody knows what took the place of the records that are missing: the window begins with
    /// this start.
    fn assume_compaction(&mut self, below: Offset) {
        let mut memory = self.timeline().memory.lock();
        memory.purged_below = memory.purged_below.max(below);
        memory.compaction = memory.compaction.max(Edge {
            below,
            cut: self.log_end_offset,
            time_ms: Some(memory.clock_ms),
        });
    }
}
