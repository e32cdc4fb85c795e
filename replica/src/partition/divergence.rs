//! Log truncation on a follower that has records which its leader lacks.
//!
//! Uncommitted records are truncated. Committed records are never deleted: the follower objects,
//! and a leader that has acknowledged nothing since the logs diverged resigns, so that the longer
//! log is elected. Otherwise, and after an unclean leader election, the follower moves the records
//! to the quarantine before it truncates.

use ottla_controller::record::UnsafeElection;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_storage::log::EpochHistory;

use super::{Partition, PartitionError};
use crate::trust::Trust;

/// A leader's response that its log diverges from the follower's (the diverging epoch of a Fetch
/// response).
#[derive(Debug, Clone, Copy)]
pub struct Divergence {
    /// The leader's records of this epoch and all earlier ones end at `end_offset`.
    pub epoch: LeaderEpoch,
    pub end_offset: Offset,
    /// Set if the follower has already objected at this offset and the leader has not resigned.
    pub overruled: Option<Offset>,
    /// The partition's last election that may have lost committed records.
    pub unsafe_election: Option<UnsafeElection>,
}

/// The outcome of a follower's handling of a [`Divergence`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Truncation {
    /// The log was truncated to this offset.
    Done(Offset),
    /// The log was truncated to this offset, and the removed records are in this quarantine folder.
    Quarantined(Offset, String),
    /// The log was not truncated, because it has committed records from this offset on.
    Refused(Offset),
}

impl Partition {
    /// Truncates the log to match the leader of `epoch`, unless that would delete committed
    /// records. Blocks on disk I/O.
    pub fn truncate_to_leader(
        &self,
        epoch: LeaderEpoch,
        divergence: Divergence,
        now_ms: i64,
    ) -> Result<Truncation, PartitionError> {
        self.with(|inner, _| {
            inner.check_follows(epoch)?;
            inner.check_not_paused()?;
            let high_watermark = inner.state.high_watermark();
            let is_tiered = inner.is_retained_by_tier();
            let log = inner.log_mut()?;
            let mut end = divergence.end_offset.min(log.log_end_offset());
            // If the diverging epoch ends earlier in the local log than in the leader's, the local
            // records after its end are not the leader's either.
            if let Some((_, own)) = log.end_offset_for_epoch(divergence.epoch) {
                end = end.min(own);
            }
            // The leader needs this offset to tell whether it has acknowledged records since.
            let diverges_at = end;
            let end = end.max(log.local_log_start_offset());
            // A follower's high watermark lags, and a crash sets it back. Every record lost in an
            // unsafe election therefore counts as committed.
            let first_epoch = log.leader_epochs().epoch_of(end);
            let lost_by = divergence.unsafe_election.filter(|election| {
                end < log.log_end_offset() && Some(election.leader_epoch) > first_epoch
            });
            let is_unclean = lost_by.is_some_and(|election| election.is_unclean);
            let is_committed = end < high_watermark || lost_by.is_some();
            if is_committed && !is_unclean && divergence.overruled != Some(diverges_at) {
                return Ok(Truncation::Refused(diverges_at));
            }
            let kept = is_committed.then(|| log.quarantine_from(end, now_ms));
            let kept = kept.transpose()?;
            assert!(
                end >= high_watermark || kept.is_some(),
                "records below the high watermark {high_watermark} must be in the quarantine \
                 before the log is truncated to {end}"
            );
            // The leader may have other records at offsets that this replica has already removed.
            // The log then starts earlier again, unless a tier has those offsets.
            log.truncate_to(match is_tiered {
                true => end,
                false => end.min(divergence.end_offset),
            })?;
            let end = log.log_end_offset();
            inner.state.truncated(end);
            self.changed();
            Ok(match kept {
                Some(folder) => Truncation::Quarantined(end, folder),
                None => Truncation::Done(end),
            })
        })
    }

    /// Handles a follower that has committed records from `offset` on which this leader of `epoch`
    /// lacks. Returns true if the leader resigns, in which case it blocks on disk I/O.
    pub fn resign(&self, epoch: LeaderEpoch, offset: Offset) -> Result<bool, PartitionError> {
        self.with_lock_timeout(|inner, effects| {
            inner.check_leads()?;
            inner.check_not_paused()?;
            let state = &inner.state;
            let began = inner.state.epoch_start_offset();
            let has_acknowledged =
                began.max(state.high_watermark()) > offset || state.insync.has_acknowledged_alone;
            if state.leader_epoch() != epoch || has_acknowledged {
                return Ok(false);
            }
            // Truncate the records of this leader epoch, because they would make this log win the
            // log comparison in the next election.
            let began = began.max(state.high_watermark());
            let log = inner.log_mut()?;
            log.truncate_to(began)?;
            log.forget_unused_epochs();
            let end = log.log_end_offset();
            inner.state.insync.distrust();
            inner.state.truncated(end);
            inner.fire_produces(effects);
            self.announce_change(effects);
            Ok(true)
        })
    }

    /// Returns the leader epochs of the log, if this replica leads in `epoch` and its in-sync
    /// followers have accepted the log. Until then it may yet resign in favour of a longer log.
    pub fn accepted_leader_epochs(&self, epoch: LeaderEpoch) -> Option<EpochHistory> {
        let epochs = self.with_lock_timeout(|inner, _| {
            inner.check_epoch(epoch)?;
            let epochs = inner.log()?.leader_epochs();
            Ok(inner.state.insync.is_log_accepted().then(|| epochs.clone()))
        });
        epochs.ok().flatten()
    }

    /// Returns the trust in this replica's log. It counts as suspect while its disk is stalled.
    pub fn trust(&self) -> Trust {
        let trust = self.with_lock_timeout(|inner, effects| {
            effects.found_nothing = true;
            Ok(inner.state.insync.assignment().trust)
        });
        trust.unwrap_or(Trust::Suspect)
    }

    /// Returns the trust level to report to the controller, if the controller relies on this
    /// replica more than its log justifies. An offline log is suspect.
    pub(crate) fn doubt(&self) -> Option<Trust> {
        let doubt = self.with_lock_timeout(|inner, effects| {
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
