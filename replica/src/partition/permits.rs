//! Collects a partition's guards for `crate::deletion`. They are read under the partition's lock,
//! so a removal that keeps the lock takes effect on the log that it was decided for.

use ottla_protocol::continuity::{self, Continuity, Epochs, Evidence, Position};
use ottla_protocol::types::Offset;

use super::{Inner, Partition, PartitionError};
use crate::deletion::{Guards, Permit, Reason, decide};
use crate::hold::CopyEnd;

/// Returns the offset below which a copy that has reported this end has the records of this log, or
/// `None` if that is not known of any offset.
fn copied_to(inner: &Inner, (end, epoch): CopyEnd) -> Option<Offset> {
    let log = inner.log().ok()?;
    let high_watermark = inner.state.high_watermark();
    // The copy may be ahead of this replica. The leader of its epoch had every prefix of it too.
    let copy = Position {
        end: end.min(high_watermark),
        checked_in: epoch,
        ..Position::default()
    };
    let known = epoch.min(log.leader_epochs().latest());
    let epochs = match known.and_then(|epoch| log.end_offset_for_epoch(epoch)) {
        Some((epoch, end)) => Epochs::EndOf { epoch, end },
        None => Epochs::Unknown,
    };
    let evidence = Evidence {
        start: log.log_start_offset(),
        high_watermark,
        end: log.log_end_offset(),
        compacted_to: log.timeline().compaction().below,
        is_follower: !inner.state.is_led_here(),
        leader_epoch: Some(inner.state.leader_epoch()),
        epochs,
        ..Evidence::default()
    };
    match continuity::check(&copy, &evidence) {
        Continuity::Continues => Some(copy.end),
        Continuity::Diverged { at } => Some(at),
        Continuity::LeaderBehind | Continuity::Gap(_) | Continuity::Unknown => None,
    }
}

impl Partition {
    /// Returns the guards that every removal from this replica has.
    pub fn guards(&self) -> Result<Guards, PartitionError> {
        self.with_lock_timeout(|inner, effects| {
            effects.found_nothing = true;
            Ok(self.guards_of(inner))
        })
    }

    /// Decides a removal of the records below `end` that takes effect through the metadata.
    pub fn permit(&self, reason: Reason, end: Offset) -> Result<Permit, PartitionError> {
        self.with_lock_timeout(|inner, effects| {
            effects.found_nothing = true;
            inner.log()?;
            Ok(self.decide(inner, reason, end))
        })
    }

    pub(super) fn guards_of(&self, inner: &Inner) -> Guards {
        let hold = &self.context.hold;
        let config = &inner.config;
        let lacks_from = |progress: Option<CopyEnd>| {
            let copied_to = progress.and_then(|progress| copied_to(inner, progress));
            copied_to.unwrap_or(Offset::ZERO)
        };
        let archive = || lacks_from(hold.backup_end(self.key()));
        let table = || lacks_from(hold.table_end(self.key()));
        Guards {
            archive: hold.is_archived(&self.topic).then(archive),
            table: config.table.kind.is_some().then(table),
            state_window: (config.state_window_ms > 0).then_some(Offset::ZERO),
            tier: inner.is_retained_by_tier().then(|| inner.tier_covered_to()),
            restore: config.is_being_restored.then_some(Offset::ZERO),
            is_low: inner.dir_assignment.space.state().is_low(),
            ..Guards::default()
        }
    }

    /// Decides the removal of the records from the log start offset up to `end`.
    pub(super) fn decide(&self, inner: &Inner, reason: Reason, end: Offset) -> Permit {
        let start = inner.log_start_offset().unwrap_or_default();
        decide(reason, start..end, self.guards_of(inner))
    }

    /// Advances the log start offset towards `end`. The result is empty if it has not moved.
    pub(super) fn advance_log_start(
        &self,
        inner: &mut Inner,
        reason: Reason,
        end: Offset,
    ) -> Result<Permit, PartitionError> {
        let permit = self.decide(inner, reason, end);
        inner.log_mut()?.advance_log_start_offset(&permit)?;
        self.context.hold.note_overrides(self, &permit);
        Ok(permit)
    }
}
