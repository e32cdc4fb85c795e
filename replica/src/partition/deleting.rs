//! DeleteRecords on a partition: the leader's deletion, the followers' progress with it, and the
//! deletions in the metadata that this replica may have missed.

use ottla_controller::record::DeletedRecords;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_storage::log::{Log, ReadError};

use super::{Effects, Inner, Partition, PartitionError};
use crate::deletion::Reason;

/// Returns the offset below which `deleted` covers the records of this log.
fn deleted_below(log: &Log, deleted: DeletedRecords) -> Offset {
    let mut epochs = log.leader_epochs().entries().iter();
    let later = epochs.find(|entry| entry.epoch > deleted.leader_epoch);
    let end = later.map_or_else(|| log.log_end_offset(), |entry| entry.start_offset);
    deleted.before.min(end)
}

impl Partition {
    /// Advances the log start offset to `before`, or to the high watermark, and returns the result
    /// (DeleteRecords). It never decreases. Readers lose the earlier records immediately; the
    /// caller must make the change durable.
    pub fn delete_records(&self, before: Option<Offset>) -> Result<Offset, PartitionError> {
        self.delete_before(Reason::DeleteRecords, before)
    }

    /// Like [`Partition::delete_records`], but stops at the guards that `reason` waits for.
    pub fn delete_before(
        &self,
        reason: Reason,
        before: Option<Offset>,
    ) -> Result<Offset, PartitionError> {
        self.with_lock_timeout(|inner, effects| {
            inner.check_not_paused()?;
            inner.check_leads()?;
            let marks = inner.marks()?;
            let before = before.unwrap_or(marks.high_watermark);
            if before < Offset::ZERO || before > marks.high_watermark {
                return Err(ReadError::OffsetOutOfRange {
                    offset: before,
                    log_start_offset: marks.log_start_offset,
                    log_end_offset: marks.high_watermark,
                }
                .into());
            }
            let permit = self.advance_log_start(inner, reason, before)?;
            if permit.is_empty() {
                self.history_changed(inner);
                return Ok(marks.log_start_offset);
            }
            self.note_deletion(inner);
            self.announce_change(effects);
            Ok(permit.end())
        })
    }

    /// Whether the metadata already says that the records below `before` are deleted.
    pub fn is_deletion_recorded(&self, before: Offset) -> bool {
        let is_recorded = self.with_lock_timeout(|inner, _| {
            let log = inner.log()?;
            let deleted = inner
                .state
                .insync
                .assignment()
                .deleted_records
                .as_deref()
                .copied();
            let below = deleted.map(|deleted| deleted_below(log, deleted));
            Ok(below.unwrap_or_default() >= before)
        });
        is_recorded.unwrap_or(false)
    }

    /// Whether all in-sync followers have deleted the records below `before`. Fails unless this
    /// replica leads in `epoch`.
    pub fn have_followers_deleted(
        &self,
        epoch: LeaderEpoch,
        before: Offset,
    ) -> Result<bool, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            inner.check_epoch(epoch)?;
            Ok(inner.state.insync.do_followers_start_at(before))
        })
    }

    /// Applies the deletion in the current assignment. A follower deletes only records that it
    /// knows to be committed, and gets the rest of the deletion from its leader.
    pub(super) fn apply_deleted_records(&self, inner: &mut Inner, effects: &mut Effects) {
        let deleted = inner
            .state
            .insync
            .assignment()
            .deleted_records
            .as_deref()
            .copied();
        let (Some(deleted), Ok(log)) = (deleted, inner.log()) else {
            return;
        };
        let mut start = deleted_below(log, deleted);
        if inner.check_leads().is_ok() {
            // Only committed records are deleted, but a new leader may not know that yet.
            let readable = inner.state.raise_high_watermark(start);
            self.became_readable(inner, readable, effects);
        }
        start = start.min(inner.state.high_watermark());
        let advanced = self.advance_log_start(inner, Reason::DeleteRecords, start);
        if advanced.is_ok_and(|permit| !permit.is_empty()) {
            self.note_deletion(inner);
            self.announce_change(effects);
        }
    }
}
