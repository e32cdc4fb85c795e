//! What happens when a follower has records that its leader lacks.
//!
//! Uncommitted records are cut off. Committed ones are never deleted: the follower objects, and a
//! leader that has acknowledged nothing since the logs diverged resigns, so that the longer log is
//! elected. Otherwise, and after an unclean election, the follower moves them to the quarantine.

use ottla_controller::record::UnsafeElection;
use ottla_protocol::types::{LeaderEpoch, Offset};

use super::{Partition, PartitionError};
use crate::trust::Trust;

/// A leader's answer that its history is another than the follower's.
#[derive(Debug, Clone, Copy)]
pub struct Divergence {
    /// The leader's records of this epoch, and of all before it, end at `end_offset`.
    pub epoch: LeaderEpoch,
    pub end_offset: Offset,
    /// The leader has answered an objection at this offset, and stays.
    pub overruled: Option<Offset>,
    /// The partition's last election that may have lost committed records.
    pub unsafe_election: Option<UnsafeElection>,
}

/// What a follower has done about a [`Divergence`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Truncation {
    /// The log ends here now.
    Done(Offset),
    /// The same, and the records are in this folder.
    Quarantined(Offset, String),
    /// The log is unchanged: it has committed records from here on.
    Refused(Offset),
}

impl Partition {
    /// Brings the log in line with the leader of `epoch`, or refuses to. Blocks on the disk.
    pub fn truncate_to_leader(
        &self,
        epoch: LeaderEpoch,
        divergence: Divergence,
        now_ms: i64,
    ) -> Result<Truncation, PartitionError> {
        self.with(|inner, _| {
            inner.check_follows(epoch)?;
            inner.check_not_held()?;
            let high_watermark = inner.state.high_watermark();
            let log = inner.log_mut()?;
            let mut end = divergence.end_offset.min(log.log_end_offset());
            // Where this replica's history of that epoch ends earlier, the rest is not the
            // leader's.
            if let Some((_, own)) = log.end_offset_for_epoch(divergence.epoch) {
                end = end.min(own);
            }
            let end = end.max(log.log_start_offset());
            // The high watermark lags, and a crash sets it back. So all that such an election has
            // lost counts as committed.
            let first_epoch = log.leader_epochs().epoch_of(end);
            let lost_by = divergence.unsafe_election.filter(|election| {
                end < log.log_end_offset() && Some(election.leader_epoch) > first_epoch
            });
            let is_unclean = lost_by.is_some_and(|election| election.is_unclean);
            let is_committed = end < high_watermark || lost_by.is_some();
            if is_committed && !is_unclean && divergence.overruled != Some(end) {
                return Ok(Truncation::Refused(end));
            }
            let kept = is_committed.then(|| log.quarantine_from(end, now_ms));
            let kept = kept.transpose()?;
            log.truncate_to(end)?;
            let end = log.log_end_offset();
            inner.state.truncated(end);
            self.changed();
            Ok(match kept {
                Some(folder) => Truncation::Quarantined(end, folder),
                None => Truncation::Done(end),
            })
        })
    }

    /// A follower has committed records from `offset` on that this leader of `epoch` lacks. True if
    /// it resigns. Blocks on the disk then.
    pub fn resign(&self, epoch: LeaderEpoch, offset: Offset) -> Result<bool, PartitionError> {
        self.with_soon(|inner, effects| {
            inner.check_leads()?;
            inner.check_not_held()?;
            let (state, began) = (&inner.state, inner.state.epoch_start_offset());
            let has_acknowledged =
                began.max(state.high_watermark()) > offset || state.insync.has_acknowledged_alone;
            if state.leader_epoch() != epoch || has_acknowledged {
                return Ok(false);
            }
            // Records of this epoch would make this log win the comparison.
            let began = began.max(state.high_watermark());
            let log = inner.log_mut()?;
            log.truncate_to(began)?;
            log.forget_unused_epochs();
            let end = log.log_end_offset();
            inner.state.insync.distrust();
            inner.state.truncated(end);
            inner.fire_produces(effects);
            self.changed();
            self.fire_fetches(effects);
            Ok(true)
        })
    }

    /// Taken to be suspect while its disk hangs.
    pub fn trust(&self) -> Trust {
        let trust = self.with_soon(|inner, effects| {
            effects.found_nothing = true;
            Ok(inner.state.insync.assignment().trust)
        });
        trust.unwrap_or(Trust::Suspect)
    }

    /// What the controller must hear because it relies on this replica. An offline log is suspect.
    pub(crate) fn doubt(&self) -> Option<Trust> {
        let doubt = self.with_soon(|inner, effects| {
            effects.found_nothing = true;
            let assignment = inner.state.insync.assignment();
            Ok(match inner.log() {
                Ok(_) => assignment.is_doubted().then_some(assignment.trust),
                Err(PartitionError::Offline) => assignment.is_relied_on().then_some(Trust::Suspect),
                Err(_) => None,
            })
        });
        doubt.ok().flatten()
    }
}
