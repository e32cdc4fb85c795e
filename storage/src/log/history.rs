//! A log's history: when its batches were appended, and its window. A cut is a point in the log's
//! past, and the window is the range of cuts at which the state of the log's keys can still be
//! rebuilt exactly. Formats: `docs/contributing/formats.md`. Reasons:
//! `docs/contributing/adr/0022-append-times-and-the-window.md`.
//!
//! Invariants:
//! - Append times never decrease with offsets. A time is exact or absent: lost times leave a gap.
//! - No file of the log refers to truncated offsets: the times are truncated, durably, before the
//!   log is. The entries of the directory's files (`history/recent.rs`) name their leader epoch.
//! - The window is advanced on disk before compaction removes a record. If the log start offset
//!   differs from the one recorded in the window, the window advances as soon as the replica
//!   becomes leader, so a deletion needs no sync.
//! - An append touches memory only.
//!
//! This module knows nothing of keys, states or the clock. The caller decides when times are
//! written.

use std::sync::{Arc, OnceLock};

use ottla_protocol::batch::BatchHeader;
use ottla_protocol::types::Offset;

use super::Log;
use super::error::LogError;

mod expired;
mod format;
mod local_start;
mod recent;
mod shrink;
mod timeline;
mod times_file;
mod window;
mod writers;
mod writers_file;

#[cfg(test)]
mod tests;

pub use expired::Kept;
pub(super) use local_start::read_local_start;
pub use ottla_protocol::append_times::{AppendTimeMetadata, Removals, Span, WindowBound};
pub use recent::{FILES as RECENT_TIMES_FILES, NewTimes, RecentEntry, RecentTimes};
pub use shrink::Shrinking;
pub(super) use timeline::UnsyncedTimes;
pub use timeline::{Reached, Timeline};
pub(crate) use window::deleted_below;
pub(super) use window::{close_window, compacted_below, compaction_bound};

/// The files of a log's history, in its folder.
pub(super) const FILES: [&str; 6] = [
    times_file::NAME,
    window::AFTER_COMPACTION,
    window::AFTER_DELETION,
    local_start::NAME,
    writers::NAMES[0],
    writers::NAMES[1],
];

/// One replica's history, as needed for reading a topic's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct History {
    /// The current time. No later append by this leader gets an earlier one.
    pub now_ms: i64,
    /// The topic's creation time, if its id encodes one.
    pub created_ms: Option<i64>,
    /// The lowest offset at which this replica can rebuild the state exactly.
    pub window_offset: Offset,
    /// The earliest time for which the state can be rebuilt exactly; `None` if nothing was ever
    /// removed.
    pub window_ms: Option<i64>,
    /// Compaction has removed nothing at or above this offset. It is raised before records are
    /// removed.
    pub compacted_to: Offset,
    /// The end of this cluster's own compaction. `compacted_to` also covers that of a source.
    pub cleaned_to: Offset,
    /// The largest difference between a commit marker's append time and its timestamp. `None` if
    /// the only markers are from earlier releases, whose timestamps identify no transaction.
    pub marker_skew_ms: Option<i64>,
}

/// The log's owning handle to its timeline. Dropping it disables the timeline, because the
/// directory may then be reused by a new topic. It is created at its first use, because a broker
/// may have very many logs that were never written.
#[derive(Default)]
pub(super) struct OwnTimeline(OnceLock<Arc<Timeline>>);

impl Drop for OwnTimeline {
    fn drop(&mut self) {
        if let Some(timeline) = self.0.get() {
            timeline.memory.lock().is_gone = true;
        }
    }
}

impl Log {
    /// Returns the timeline, for use without the log's lock.
    pub fn timeline(&self) -> &Arc<Timeline> {
        let create = || Arc::new(Timeline::new(Arc::clone(&self.disk), &self.dir));
        self.timeline.0.get_or_init(create)
    }

    /// Returns the timeline, unless it has never been used and is therefore empty.
    pub fn used_timeline(&self) -> Option<&Arc<Timeline>> {
        self.timeline.0.get()
    }

    /// Returns the log's history. `stable_end` is the highest offset at which a state can be read.
    pub fn history(&self, stable_end: Offset, now_ms: i64) -> History {
        let mut memory = self.timeline().memory.lock();
        let now_ms = memory.tick(now_ms);
        let unnoted = self.unnoted_deletion(memory.deletion, stable_end, now_ms);
        let window = unnoted.unwrap_or(memory.deletion).max(memory.compaction);
        // The window file of an earlier release lacks this offset.
        let cleaned_to = memory.cleaned_to.max(self.compacted_to);
        History {
            now_ms,
            created_ms: self.topic_id.created_ms(),
            window_offset: window.cut,
            window_ms: window.time_ms,
            compacted_to: memory.compaction.below,
            cleaned_to: cleaned_to.min(memory.compaction.below),
            marker_skew_ms: memory.marker_skew_ms,
        }
    }

    /// On a leader, restarts the window (the range of past states that can be rebuilt) at the
    /// current time if the log start offset has changed since the last recorded deletion.
    pub fn note_deletion(&mut self, stable_end: Offset, now_ms: i64) {
        if self.used_timeline().is_none() && self.log_start_offset() == Offset::ZERO {
            return;
        }
        let mut memory = self.timeline().memory.lock();
        let now_ms = memory.tick(now_ms);
        if let Some(bound) = self.unnoted_deletion(memory.deletion, stable_end, now_ms) {
            memory.deletion = bound;
            memory.earlier.clear();
            memory.pins.clear();
        }
    }

    fn unnoted_deletion(
        &self,
        noted: WindowBound,
        stable_end: Offset,
        now_ms: i64,
    ) -> Option<WindowBound> {
        let start = self.log_start_offset();
        (noted.below != start).then(|| WindowBound {
            below: start,
            cut: stable_end.max(start),
            time_ms: Some(now_ms),
        })
    }

    /// Records the append time of a batch that this log's leader has appended.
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

    /// Records append times for the batches from `from` on, which the leader created but appended
    /// like replicated ones.
    pub fn note_appended(&mut self, from: Offset, now_ms: i64) {
        let mut memory = self.timeline().memory.lock();
        memory.appended(from..self.log_end_offset, now_ms);
    }

    /// Applies the append-time metadata of another log's batches after they were appended. Its
    /// compaction bound must be applied beforehand, with [`Timeline::note_compaction`].
    pub fn inherit(&mut self, append_metadata: &AppendTimeMetadata) {
        self.inherit_times(append_metadata);
        let mut memory = self.timeline().memory.lock();
        if std::mem::replace(&mut memory.deletion, append_metadata.deletion)
            != append_metadata.deletion
        {
            memory.earlier.clear();
        }
    }

    /// Notes that batches were appended from a log that provides no append times.
    pub fn note_untimed_copies(&mut self) {
        self.timeline()
            .memory
            .lock()
            .copied_untimed(self.log_end_offset);
    }

    /// Like [`Log::inherit`], for a mirror, whose log start offset may differ from its source's.
    pub fn inherit_times(&mut self, append_metadata: &AppendTimeMetadata) {
        self.inherit_writers(&append_metadata.writers);
        let mut memory = self.timeline().memory.lock();
        memory.copied(&append_metadata.spans, self.log_end_offset);
        memory.copied_untimed(self.log_end_offset);
        memory.marker_skew_ms = memory.marker_skew_ms.max(append_metadata.marker_skew_ms);
    }

    /// Loads the window files before recovery, which deletes the segments that no past state needs.
    /// `names` lists the directory's files. Returns false if the compaction window file is damaged.
    pub(super) fn open_window(&mut self, names: &[String]) -> Result<bool, LogError> {
        let has = |name: &str| names.iter().any(|one| one == name);
        Ok(!self.config.keeps_history || self.timeline().load_window(&has)?)
    }

    /// Loads the append times after recovery. `is_sound` is the result of [`Log::open_window`].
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
        timeline.load_writers(&has, self.log_end_offset)?;
        // Versions without window files recorded a compaction only some seconds after it.
        let is_older = self.topic_id.created_ms().is_none()
            && !has(times_file::NAME)
            && !has(window::AFTER_COMPACTION);
        if !is_sound || (is_older && self.config.compacted && self.segments.len() > 1) {
            self.assume_compaction(self.active_segment_base().unwrap_or_default());
        }
        if !is_older {
            // Ignore corruption here; reads will report it.
            let _ = self.note_untimed_markers();
        }
        Ok(())
    }

    /// Markers whose append times were lost in a crash count as appended at their timestamps,
    /// clamped between the last known time and this startup.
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
        let mut headers = self.headers_from(last.end.max(self.local_log_start_offset))?;
        while let Some(header) = headers.next()? {
            if header.is_control() {
                let mut memory = self.timeline().memory.lock();
                let time_ms = header.max_timestamp.clamp(last.time_ms, memory.clock_ms);
                memory.note_marker(&header, time_ms);
            }
        }
        Ok(())
    }

    /// Advances the window if the cleaner checkpoint shows a compaction that the window files do
    /// not record.
    pub(super) fn check_window(&mut self) {
        let noted = self.timeline().compaction().below;
        if self.config.keeps_history && self.compacted_to > noted.max(self.local_log_start_offset) {
            let sealed = self.active_segment_base().unwrap_or_default();
            self.assume_compaction(sealed.max(self.compacted_to));
        }
    }

    /// Assumes a compaction below `below`. It is unknown which records superseded the missing ones,
    /// so no state before this startup counts as exact.
    fn assume_compaction(&mut self, below: Offset) {
        let mut memory = self.timeline().memory.lock();
        memory.purged_below = memory.purged_below.max(below);
        memory.cleaned_to = memory.cleaned_to.max(below);
        memory.compaction = memory.compaction.max(WindowBound {
            below,
            cut: self.log_end_offset,
            time_ms: Some(memory.clock_ms),
        });
    }
}
