//! The partition's side of log compaction: determines the cleanable range, and runs a round that
//! has a permit. If a round leaves the log poisoned, the partition goes offline, as after a failed
//! sync.

use std::cell::RefCell;
use std::sync::Arc;

use ottla_protocol::types::Offset;
use ottla_storage::log::compact::{
    Cleanable, CompactionError, CompactionLimits, CompactionPolicy, CompactionStats, LogAccess,
    Pace, TombstoneGuard,
};
use ottla_storage::log::{Log, OldFiles, Reached};

use super::{GuardedLog, LogSlot, Partition, PartitionError};
use crate::deletion::{Guard, Guards, Permit, Reason, Rule, decide};

/// A compaction round that the guards allow.
pub struct PermittedRound<'a> {
    partition: &'a Partition,
    pub cleanable: Cleanable,
    permit: RefCell<Permit>,
}

/// The progress of the compaction that `ottla.compact.to` requests.
#[derive(Clone, Copy)]
pub struct ForcedCompaction {
    pub done_to: Offset,
    pub(crate) end: Offset,
    /// Whether the active segment has none of the records.
    pub(crate) is_sealed: bool,
}

impl PermittedRound<'_> {
    /// Compacts the cleanable range. Blocks on disk I/O.
    pub fn run(
        &self,
        limits: CompactionLimits,
        pace: Pace<'_>,
        old_files: &mut dyn FnMut(OldFiles),
    ) -> Result<CompactionStats, CompactionError> {
        #[expect(clippy::disallowed_methods, reason = "the round has a permit")]
        let stats =
            ottla_storage::log::compact::compact(self, &self.cleanable, limits, pace, old_files)?;
        if stats.records_kept < stats.records_read {
            let hold = &self.partition.context.hold;
            hold.note_overrides(self.partition, &self.permit.borrow());
        }
        Ok(stats)
    }
}

impl LogAccess for PermittedRound<'_> {
    fn with_log<T>(&self, f: impl FnOnce(&mut Log) -> T) -> Option<T> {
        self.partition.with_log(|log| f(log))
    }

    fn tombstone_guard(&self) -> Option<Arc<TombstoneGuard>> {
        let keeps = self.permit.borrow().rule(Guard::Tombstones) == Rule::Keeps;
        self.partition.tombstone_guard().filter(|_| keeps)
    }

    /// A round may take hours, and a hold may begin meanwhile. A round that has overridden a hold
    /// for space is finished, because only then does the archiver stop reading this replica.
    fn may_replace(&self) -> bool {
        let before = *self.permit.borrow().guards();
        let now = self
            .partition
            .with(|inner, _| self.partition.guards_of(inner));
        let guards = Guards {
            state_window: before.state_window,
            follower: before.follower,
            is_low: before.is_low || now.is_low,
            ..now
        };
        let end = self.cleanable.first_uncleanable;
        let permit = decide(Reason::Compaction, Offset::ZERO..end, guards);
        let is_whole = permit.end() == end;
        self.permit.replace(permit);
        is_whole
    }
}

impl Partition {
    /// Runs `f` on the locked log. Returns `None` if the log is offline or closed.
    pub fn with_log<T>(&self, f: impl FnOnce(&mut GuardedLog) -> T) -> Option<T> {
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

    /// Returns the round that could run now, or `None` if the topic is not compacted.
    pub fn next_round(&self, now_ms: i64) -> Result<Option<PermittedRound<'_>>, PartitionError> {
        let config = self.config();
        if !config.cleanup_policy.compact {
            return Ok(None);
        }
        // A record that was, or may have been, appended within `ottla.state.window.ms` does not
        // supersede older ones.
        let has_window = config.state_window_ms > 0;
        let old_ms = now_ms.saturating_sub(config.state_window_ms);
        let state_window = match has_window.then(|| self.reached(old_ms)).transpose()? {
            None => None,
            Some(Reached::Exactly(offset)) => Some(offset),
            // Apache Kafka sends no append times, so cuts of its mirrors use record timestamps.
            Some(Reached::Within(_)) if self.marks()?.leader_epoch.is_of_mirror() => {
                Some(self.find_offset_at(old_ms)?.0)
            }
            Some(Reached::Within(unknown)) => Some(unknown.start),
        };
        self.with(|inner, _| {
            let policy = CompactionPolicy {
                min_lag_ms: inner.config.min_compaction_lag_ms,
                max_lag_ms: inner.config.max_compaction_lag_ms,
            };
            let guards = Guards {
                state_window,
                follower: inner.state.insync.copied_to(self.context.clock.now()),
                ..self.guards_of(inner)
            };
            // The records below the log start offset may be kept for the state window.
            let committed = Offset::ZERO..inner.state.high_watermark();
            let permit = decide(Reason::Compaction, committed, guards);
            let cleanable = Cleanable {
                decided_ms: if has_window { old_ms } else { i64::MAX },
                period_ms: super::retaining::period_ms(&config),
                ..inner.log_mut()?.cleanable(&policy, permit.end(), now_ms)?
            };
            Ok(Some(PermittedRound {
                partition: self,
                cleanable,
                permit: RefCell::new(permit),
            }))
        })
    }

    /// Returns the guard that was last set with [`Partition::guard_tombstones`].
    pub(crate) fn tombstone_guard(&self) -> Option<Arc<TombstoneGuard>> {
        self.tombstone_guard.load_full()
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

    /// Returns how far the log is compacted towards its offset in `ottla.compact.to`, if it has
    /// reached that offset.
    pub fn forced_compaction(&self) -> Option<ForcedCompaction> {
        let end = Offset(*self.config().compact_to.get(&self.index)?);
        self.with(|inner, effects| {
            effects.found_nothing = true;
            let log = inner.log().ok().filter(|it| end <= it.log_end_offset())?;
            Some(ForcedCompaction {
                done_to: log.compacted_to().min(end),
                end,
                is_sealed: log.active_segment_base() >= Some(end),
            })
        })
    }

    /// Rolls the active segment, so that all committed records can be compacted.
    pub fn seal_active_segment(&self, now_ms: i64) -> Result<(), PartitionError> {
        self.with(|inner, _| Ok(inner.log_mut()?.seal_active_segment(now_ms)?))
    }
}
