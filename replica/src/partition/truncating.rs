//! Applies the truncation of a failback, which the metadata has. Every replica does that by itself
//! before it serves in the truncation's leader epoch, also after it was down. The command has set
//! the records aside before, so they do not go to the quarantine.
//!
//! The leader epoch of the last record tells whether a log has been truncated already.

use ottla_controller::record::LogTruncation;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_storage::log::Log;

use super::{Effects, Inner, LogSlot, Partition, PartitionError};

/// Whether the log still has offsets that the truncation removes. A crash can lose the epoch of the
/// last record of an empty log. `previous_epoch`, in which the replica has been until now, then
/// takes its place.
pub(crate) fn is_due(
    log: &Log,
    truncation: LogTruncation,
    previous_epoch: Option<LeaderEpoch>,
) -> bool {
    let end = log.log_end_offset();
    let last_epoch = match log.log_start_offset() < end {
        true => log.leader_epochs().epoch_of(Offset(end.0 - 1)),
        false => log.epoch_before_start(),
    };
    let last_epoch = last_epoch.or(previous_epoch);
    truncation.offset < end && last_epoch.is_some_and(|epoch| epoch < truncation.leader_epoch)
}

impl Partition {
    /// Whether the assignment that has this truncation will remove records.
    pub(crate) fn awaits_truncation(&self, truncation: LogTruncation) -> bool {
        let awaits = self.with_lock_timeout(|inner, _| {
            let epoch = inner.state.leader_epoch();
            Ok(is_due(inner.log()?, truncation, Some(epoch)))
        });
        awaits.unwrap_or(false)
    }

    /// Returns the last truncation of a failback.
    pub fn truncation(&self) -> Result<Option<LogTruncation>, PartitionError> {
        self.with_lock_timeout(|inner, _| Ok(inner.truncation()))
    }

    /// Blocks on the disk if the truncation is due. A log that cannot be truncated goes offline
    /// until the next start, because it must not serve the removed records.
    pub(super) fn apply_truncation(
        &self,
        inner: &mut Inner,
        previous_epoch: Option<LeaderEpoch>,
        effects: &mut Effects,
    ) {
        let truncation = inner.truncation();
        let (Some(truncation), Ok(log)) = (truncation, inner.log()) else {
            return;
        };
        if !is_due(log, truncation, previous_epoch) {
            return;
        }
        let offset = truncation.offset;
        match inner.truncate_before_epoch(offset) {
            Ok(()) => {
                tracing::info!(partition = ?self, %offset, "truncated the log for a failback");
                self.announce_change(effects);
            }
            Err(error) => {
                tracing::error!(
                    partition = ?self, %offset, %error,
                    "the partition is offline, because it could not be truncated for a failback"
                );
                self.leave(inner, LogSlot::Offline, effects);
            }
        }
    }
}

impl Inner {
    fn truncate_before_epoch(&mut self, offset: Offset) -> Result<(), PartitionError> {
        self.check_not_paused()?;
        let led_epoch = self.state.is_led_here().then(|| self.state.leader_epoch());
        let log = self.log_mut()?;
        log.truncate_to(offset)?;
        if let Some(epoch) = led_epoch {
            log.assign_leader_epoch(epoch);
        }
        let end = log.log_end_offset();
        self.state.truncated_before_epoch(end);
        Ok(())
    }

    fn truncation(&self) -> Option<LogTruncation> {
        self.state
            .insync
            .assignment()
            .truncation
            .as_deref()
            .copied()
    }

    /// Returns the offset at which the leader must still truncate the tier.
    pub(super) fn pending_tier_truncation(&self) -> Option<Offset> {
        let truncation = self.truncation()?;
        let is_pending = truncation.is_pending_in(self.tier.as_deref()?);
        is_pending.then_some(truncation.offset)
    }
}
