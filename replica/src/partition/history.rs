//! The partition's support for topic state, on leaders and followers: the append times of its
//! records, and the cuts that can still be rebuilt. Nothing here waits for the disk while holding
//! the lock.
//!
//! Only the leader moves the window after a deletion, and followers copy its value. A follower
//! whose own retention was ahead moves the window when it becomes leader, because that is when its
//! readers lose the records.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_protocol::batch::RecordBatch;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_protocol::writers::Writer;
use ottla_storage::log::{
    AppendTimeMetadata, History, Kept, Log, NewTimes, Reached, Timeline, WindowBound,
};

use super::{Chore, Inner, Isolation, Partition, PartitionContext, PartitionError};
use crate::log_dirs::LogDir;

/// The minimum time for which retention keeps the records that a state reader has pinned. A reader
/// that is idle for longer may lose expired records.
const PIN_MIN_MS: i64 = 10_000;

pub(super) fn is_for_states(config: &ottla_config::TopicConfig) -> bool {
    config.cleanup_policy.compact || config.state_window_ms > 0
}

impl Partition {
    /// Returns the log end offset that the leader had at `time_ms`, which may exceed the high
    /// watermark, and whether record timestamps had to be used instead of append times. A time
    /// after the last committed record is rejected until the followers have fetched again.
    pub fn offset_at(&self, time_ms: i64) -> Result<(Offset, bool), PartitionError> {
        self.offset_from(self.reached(time_ms)?, time_ms)
    }

    /// Like [`Partition::offset_at`], given what the append times say about `time_ms`.
    pub fn offset_from(
        &self,
        reached: Reached,
        time_ms: i64,
    ) -> Result<(Offset, bool), PartitionError> {
        let found = self.resolve(reached, time_ms)?;
        self.with_lock_timeout(|inner, _| {
            let is_last = inner.state.is_led_here() && found.0 >= inner.state.high_watermark();
            if is_last && self.may_have_been_replaced(inner, time_ms) {
                Err(PartitionError::Unconfirmed)
            } else {
                Ok(found)
            }
        })
    }

    /// Whether another leader may have been elected by `time_ms`. An isolated leader cannot know
    /// what its successor had appended by then.
    fn may_have_been_replaced(&self, inner: &Inner, time_ms: i64) -> bool {
        let clock = &self.context.clock;
        let age_ms = clock.wall_ms().saturating_sub(time_ms);
        let age = Duration::from_millis(age_ms.unsigned_abs());
        age_ms > 0 && !inner.state.insync.is_followed_within(age, clock.now())
    }

    pub(super) fn find_offset_at(&self, time_ms: i64) -> Result<(Offset, bool), PartitionError> {
        self.resolve(self.reached(time_ms)?, time_ms)
    }

    fn resolve(&self, reached: Reached, time_ms: i64) -> Result<(Offset, bool), PartitionError> {
        let unknown = match reached {
            Reached::Exactly(offset) => return Ok((offset, false)),
            Reached::Within(unknown) => unknown,
        };
        let younger = self.search_with(|inner| {
            let search = inner.log()?.search_younger(time_ms, &unknown);
            Ok((search, unknown.end))
        })?;
        Ok((younger.map_or(unknown.end, |found| found.offset), true))
    }

    pub(super) fn reached(&self, time_ms: i64) -> Result<Reached, PartitionError> {
        let log = self.with_lock_timeout(|inner, _| {
            let log = inner.log()?;
            Ok(log.readable_from()..log.log_end_offset())
        })?;
        Ok(self.timeline()?.reached(time_ms, log)?)
    }

    /// Returns what this replica's append times say about the log end offset at `time_ms`, for a
    /// log that begins at `start`, below the local start.
    pub fn reached_from(&self, start: Offset, time_ms: i64) -> Result<Reached, PartitionError> {
        let end = self.marks()?.log_end_offset;
        Ok(self.timeline()?.reached(time_ms, start.min(end)..end)?)
    }

    /// Returns the offsets that such a reader can get only from the remote tier, if there are any.
    pub fn tiered_offsets(
        &self,
        isolation: Isolation,
    ) -> Result<Option<Range<Offset>>, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            let log = inner.log()?;
            let end = match isolation {
                Isolation::State => log.readable_from(),
                _ => log.local_log_start_offset(),
            };
            Ok(Some(log.log_start_offset()..end).filter(|offsets| !offsets.is_empty()))
        })
    }

    /// Adds the compaction point and the marker skew of records that only the remote tier has.
    /// Blocks on disk I/O.
    pub fn inherit_window(&self, window: &AppendTimeMetadata) -> Result<(), PartitionError> {
        self.inherit_compaction(window.compaction, Offset::ZERO)?;
        self.with_lock_timeout(|inner, _| {
            inner.log_mut()?.inherit_times(window);
            self.list(Chore::WriteHistory);
            Ok(())
        })
    }

    /// Returns the append times of `offsets`, which must be ascending. Unknown times are `None`.
    pub fn append_times(&self, offsets: &[Offset]) -> Result<Vec<Option<i64>>, PartitionError> {
        Ok(self.timeline()?.append_times(offsets)?)
    }

    /// Whether the topic has a state window, so that appends should name their writer.
    #[inline]
    pub fn keeps_writers(&self) -> bool {
        self.has_window.load(Ordering::Relaxed)
    }

    /// Returns the writers of `offsets`, which must be ascending. Unknown writers are `None`.
    pub fn writers(&self, offsets: &[Offset]) -> Result<Vec<Option<Arc<Writer>>>, PartitionError> {
        Ok(self.timeline()?.writers(offsets)?)
    }

    /// Returns the range of cuts that can be rebuilt. Does no disk I/O.
    pub fn history(&self, now_ms: i64) -> Result<History, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            let stable_end = inner.stable_end()?;
            let mut history = inner.log()?.history(stable_end, now_ms);
            if inner.state.is_led_here() {
                // Regardless of lost records, the latest state is by definition the leader's log.
                history.window_offset = history.window_offset.min(stable_end);
            }
            if inner.state.leader_epoch() >= LeaderEpoch::FIRST_OF_MIRROR {
                // A mirror's inherited records are older than its topic id.
                history.created_ms = None;
            }
            Ok(history)
        })
    }

    /// Like [`Partition::history`], but includes the expired records that are retained for state
    /// reads.
    pub fn kept(&self, now_ms: i64) -> Result<Kept, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            let stable_end = inner.stable_end()?;
            let mut kept = inner.log()?.kept(stable_end, now_ms);
            if inner.state.is_led_here() {
                kept.oldest.cut = kept.oldest.cut.min(stable_end);
                kept.exact_from = kept.exact_from.min(stable_end);
            }
            Ok(kept)
        })
    }

    /// Returns the log start offset after the last deletion that `has_happened` accepts.
    pub fn start_after(
        &self,
        has_happened: impl Fn(&WindowBound) -> bool,
    ) -> Result<Offset, PartitionError> {
        self.with_lock_timeout(|inner, _| Ok(inner.log()?.start_after(has_happened)))
    }

    /// Pins the records from `start` on for a state reader, so that retention keeps them for a
    /// while.
    pub fn pin(&self, start: Offset, now_ms: i64) -> Result<(), PartitionError> {
        self.with_lock_timeout(|inner, _| {
            let for_ms = inner.config.file_delete_delay_ms.max(PIN_MIN_MS);
            inner.log()?.pin(start, now_ms.saturating_add(for_ms));
            Ok(())
        })
    }

    /// Returns the append time for a client's batches. In a topic that is used for state, the time
    /// is ordered by key.
    pub(super) fn ordered_ms(&self, batches: &[RecordBatch], now_ms: i64) -> i64 {
        if !self.orders_keys.load(Ordering::Relaxed) {
            return now_ms;
        }
        let PartitionContext {
            key_order, clock, ..
        } = &*self.context;
        key_order.run_time_ms(self.topic_id, self.index, batches, &**clock, now_ms)
    }

    /// Returns the leader epoch of the record before `start`, if that is still the log start offset
    /// and this replica knows the epoch.
    pub fn epoch_before(&self, start: Offset) -> Result<Option<LeaderEpoch>, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            let log = inner.log()?;
            let epoch = log.epoch_before_start();
            Ok(epoch.filter(|_| log.log_start_offset() == start))
        })
    }

    /// Takes over the answer of [`Partition::epoch_before`] from the leader of `leader_epoch`.
    pub(crate) fn inherit_epoch_before(
        &self,
        leader_epoch: LeaderEpoch,
        start: Offset,
        epoch: LeaderEpoch,
    ) -> Result<(), PartitionError> {
        self.with(|inner, _| {
            inner.check_follows(leader_epoch)?;
            inner.log_mut()?.inherit_epoch_before(start, epoch);
            Ok(())
        })
    }

    pub(crate) fn timeline(&self) -> Result<Arc<Timeline>, PartitionError> {
        self.with_lock_timeout(|inner, _| Ok(Arc::clone(inner.log()?.timeline())))
    }

    /// On the leader, records a deletion in the history. Call it after the log start offset has
    /// moved, and when a leader epoch begins.
    pub(super) fn note_deletion(&self, inner: &mut Inner) {
        if inner.state.is_led_here()
            && let Ok(stable_end) = inner.stable_end()
            && let Ok(log) = inner.log_mut()
        {
            log.note_deletion(stable_end, self.context.clock.wall_ms());
            self.history_changed(inner);
        }
    }

    /// Like `note_deletion`, for a log start offset that retention has moved.
    pub(super) fn note_expiry(&self, inner: &mut Inner) {
        let has_window = inner.config.state_window_ms > 0;
        if inner.state.is_led_here()
            && let Ok(stable_end) = inner.stable_end()
            && let Ok(log) = inner.log_mut()
        {
            log.note_expiry(has_window, stable_end, self.context.clock.wall_ms());
            self.history_changed(inner);
        }
    }

    /// Records the leader's compaction point before its compacted batches are appended. Blocks on
    /// disk I/O.
    pub(super) fn inherit_compaction(
        &self,
        bound: WindowBound,
        purged_below: Offset,
    ) -> Result<(), PartitionError> {
        if bound == WindowBound::default() {
            return Ok(());
        }
        self.with_lock_timeout(|inner, _| Ok(inner.log_mut()?.create_now()?))?;
        Ok(self.timeline()?.note_compaction(bound, purged_below)?)
    }

    /// Writes the append times, the writers and the state window if they have changed, and removes
    /// the writers that have left the window. A failed write is retried next time and not reported,
    /// because record appends detect a faulty disk.
    pub(crate) fn write_history(&self) {
        self.write_history_unless(|_| false);
    }

    /// Like [`Partition::write_history`], but may add the append times to `new` instead, which the
    /// caller writes to the file of `dir`.
    pub(crate) fn collect_history(&self, dir: &Arc<LogDir>, new: &mut NewTimes) {
        self.write_history_unless(|log| self.is_in(dir) && log.collect_times(self.index, new));
    }

    /// `collect` runs under the lock, and returns whether it has taken care of the append times.
    fn write_history_unless(&self, collect: impl FnOnce(&Log) -> bool) {
        let found = self.with_lock_timeout(|inner, effects| {
            effects.found_nothing = true;
            let log = inner.log()?;
            let timeline = log.used_timeline().cloned();
            let window_ms = inner.config.state_window_ms;
            Ok(timeline.map(|timeline| (timeline, collect(log), window_ms)))
        });
        let (timeline, is_collected, window_ms) = match found {
            Ok(Some(found)) => found,
            Err(PartitionError::DiskStalled) => return self.list(Chore::WriteHistory),
            Ok(None) | Err(_) => return,
        };
        let written = if is_collected {
            timeline.write_bounds()
        } else {
            timeline.write()
        };
        let expired =
            timeline.expire_writers(self.context.clock.wall_ms().saturating_sub(window_ms));
        if let Err(error) = written.and(expired) {
            tracing::debug!(partition = ?self, %error, "could not write the append times of a log");
            self.list(Chore::WriteHistory);
        }
    }

    /// Drops the append times of deleted records. Must not run concurrently with compaction.
    pub(crate) fn shrink_history(&self, should_continue: &dyn Fn() -> bool) {
        let work = self.with(|inner, _| match inner.moving {
            None => inner.log().ok()?.begin_shrinking(),
            Some(_) => None,
        });
        if let Some(Err(error)) = work.map(|work| work.run(should_continue)) {
            tracing::info!(partition = ?self, %error, "could not remove old append times yet");
        }
    }
}

impl Inner {
    /// Runs a client's `append`, and records the writer of what it has added to the log.
    #[inline]
    pub(super) fn written_by<T>(
        &mut self,
        writer: Option<&Arc<Writer>>,
        append: impl FnOnce(&mut Inner) -> T,
    ) -> T {
        let writer = writer.filter(|_| self.config.state_window_ms > 0);
        let before = writer.and_then(|writer| Some((writer, self.log().ok()?.log_end_offset())));
        let appended = append(self);
        if let Some((writer, from)) = before
            && let Ok(log) = self.log_mut()
        {
            log.note_writer(from, writer);
        }
        appended
    }

    /// Returns the latest cut. On a new leader, this is the value it will reach once the followers
    /// have fetched.
    fn stable_end(&self) -> Result<Offset, PartitionError> {
        let mut end = self.state.high_watermark();
        if self.state.is_led_here() {
            end = end.max(self.state.epoch_start_offset());
        }
        Ok(self.log()?.last_stable_offset(end))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
