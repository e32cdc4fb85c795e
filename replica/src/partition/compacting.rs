//! The partition's side of log compaction: determines the cleanable range, and gives the cleaner
//! access to the log. If a round leaves the log poisoned, the partition goes offline, as after a
//! failed sync.

use std::sync::Arc;

use ottla_protocol::types::Offset;
use ottla_storage::log::compact::{Cleanable, CompactionPolicy, LogAccess, TombstoneGuard};
use ottla_storage::log::{Log, Reached};

use super::{LogSlot, Partition, PartitionError};

impl LogAccess for Partition {
    fn with_log<T>(&self, f: impl FnOnce(&mut Log) -> T) -> Option<T> {
        self.with(|inner, effects| {
            let log = inner.log_mut().ok()?;
            let result = f(log);
            if log.poisoned() {
                tracing::error!(
                    partition = ?self,
                    "the partition is offline: compaction could not replace its segment files"
                );
                self.leave(inner, LogSlot::Offline, effects);
            }
            Some(result)
        })
    }

    fn tombstone_guard(&self) -> Option<Arc<TombstoneGuard>> {
        self.tombstone_guard.load_full()
    }
}

impl Partition {
    /// Returns the range that a compaction round may clean. Returns `None` if the topic is not
    /// compacted, or while a follower is replicating the compacted part.
    pub fn cleanable(
        &self,
        held_from: Option<Offset>,
        now_ms: i64,
    ) -> Result<Option<Cleanable>, PartitionError> {
        let config = self.config();
        if !config.cleanup_policy.compact || config.is_being_restored {
            return Ok(None);
        }
        // A record that was, or may have been, appended within `ottla.state.window.ms` does not
        // supersede older ones.
        let has_window = config.state_window_ms > 0;
        let old_ms = now_ms.saturating_sub(config.state_window_ms);
        let old_end = match has_window.then(|| self.reached(old_ms)).transpose()? {
            None => Offset(i64::MAX),
            Some(Reached::Exactly(offset)) => offset,
            // Apache Kafka sends no append times, so cuts of its mirrors use record timestamps.
            Some(Reached::Within(_)) if self.marks()?.leader_epoch.is_of_mirror() => {
                self.find_offset_at(old_ms)?.0
            }
            Some(Reached::Within(unknown)) => unknown.start,
        };
        self.with(|inner, _| {
            let policy = CompactionPolicy {
                min_lag_ms: inner.config.min_compaction_lag_ms,
                max_lag_ms: inner.config.max_compaction_lag_ms,
            };
            let end = inner.state.high_watermark().min(old_end);
            let end = held_from.map_or(end, |from| from.min(end));
            // A follower that is catching up must see every tombstone and transaction marker for
            // the records it has.
            let copied_to = inner.state.insync.copied_to(self.context.clock.now());
            let log = inner.log_mut()?;
            if copied_to.is_some_and(|copied_to| copied_to < log.compacted_to()) {
                return Ok(None);
            }
            let end = copied_to.map_or(end, |copied_to| copied_to.min(end));
            Ok(Some(Cleanable {
                decided_ms: if has_window { old_ms } else { i64::MAX },
                period_ms: super::retaining::period_ms(&config),
                ..log.cleanable(&policy, end, now_ms)?
            }))
        })
    }

    /// From the next round on, only the tombstones that `guard` clears expire.
    pub fn guard_tombstones(&self, guard: TombstoneGuard) {
        self.tombstone_guard.store(Some(Arc::new(guard)));
    }

    /// Returns the log end offset, if this replica is in the ISR.
    pub fn in_sync_end_offset(&self) -> Option<Offset> {
        self.with(|inner, _| {
            let assignment = inner.state.insync.assignment();
            let log = inner.log().ok()?;
            let is_in_sync = assignment.isr.contains(&assignment.me);
            is_in_sync.then(|| log.log_end_offset())
        })
    }

    /// Rolls the active segment, so that all committed records can be compacted.
    pub fn seal_active_segment(&self, now_ms: i64) -> Result<(), PartitionError> {
        self.with(|inner, _| Ok(inner.log_mut()?.seal_active_segment(now_ms)?))
    }
}
