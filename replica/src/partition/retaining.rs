//! Advances a partition's log start offset for retention.
//!
//! A new log start offset is first checkpointed ([`Partition::checkpoint_marks`] includes it). Only
//! then does it take effect ([`Partition::log_start_saved`]) and are the segments below it deleted.
//! A log start offset that a client has seen therefore never moves back. Scheduling is in
//! `crate::retention`, and DeleteRecords is handled elsewhere.

use ottla_config::TopicConfig;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_storage::log::{AgeCheck, Expired, Log, LogError, OldFiles, Retention};

use super::{Partition, PartitionError};

/// Returns a topic's retention limits. There are none unless its cleanup policy contains `delete`.
pub(super) fn retention_of(config: &TopicConfig) -> Retention {
    if !config.cleanup_policy.delete || config.is_being_restored {
        return Retention::default();
    }
    let max_age_ms = config.retention_ms;
    Retention {
        max_age_ms: max_age_ms.map(|ms| i64::try_from(ms).unwrap_or(i64::MAX)),
        max_bytes: config.retention_bytes,
    }
}

/// Returns the largest age difference of records that compaction may merge into one segment, which
/// bounds how late retention can be.
pub(super) fn period_ms(config: &TopicConfig) -> Option<i64> {
    retention_of(config).max_age_ms.map(|ms| ms / 10)
}

/// The result of a retention check of one log.
#[derive(Default)]
pub struct RetentionCheck {
    pub expired: Option<Expired>,
    /// Set if the next segment's age must be verified first. Pass the result to
    /// [`Partition::note_age`].
    pub age_check: Option<AgeCheck>,
    /// Whether more records have expired but are waiting for their tombstones to be cleared.
    pub is_guarded: bool,
}

/// Applies retention, but stops the log start offset at `cleared_to`, even within a segment,
/// because two partitions may each have a tombstone for a value in the other. After `wait_ms`, the
/// segment of such a value has expired too, and the wait ends. Size-based retention never waits.
fn guarded(
    log: &mut Log,
    retention: &Retention,
    wait_ms: i64,
    cleared_to: Offset,
    end: Offset,
    now_ms: i64,
) -> Result<Option<Expired>, LogError> {
    let overdue = Retention {
        max_age_ms: retention.max_age_ms.map(|ms| ms.saturating_add(wait_ms)),
        ..*retention
    };
    let forced = log.expired(&overdue, end, now_ms)?;
    let start = forced.map_or(cleared_to, |it| it.log_start_offset.max(cleared_to));
    let whole = log.expired(retention, start, now_ms)?;
    let moves = start > log.local_log_start_offset();
    Ok((moves || whole.is_some()).then(|| Expired {
        log_start_offset: start.max(log.local_log_start_offset()),
        segments: whole.map_or_else(Vec::new, |it| it.segments),
    }))
}

impl Partition {
    /// Returns the newest leader epoch of this replica's log that is not above `epoch`, and the end
    /// of its records. Returns `None` if the log is unavailable or knows no epoch.
    pub(crate) fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let found = self.with_lock_timeout(|inner, effects| {
            effects.found_nothing = true;
            let log = inner.log()?;
            let latest = log.leader_epochs().latest();
            Ok(latest.and_then(|latest| log.end_offset_for_epoch(epoch.min(latest))))
        });
        found.ok().flatten()
    }

    /// Finds the expired segments, and requests a log start offset after them. From `cleared_to`
    /// on, a tombstone may hide a value in another partition.
    pub fn expire(
        &self,
        held_from: Option<Offset>,
        cleared_to: Option<Offset>,
        now_ms: i64,
    ) -> Result<RetentionCheck, PartitionError> {
        self.with(|inner, _| {
            let retention = retention_of(&inner.config);
            let high_watermark = inner.state.high_watermark();
            let window_ms = inner.config.state_window_ms;
            // The wait is doubled, because the deletion of the hidden value may itself be delayed
            // by a tombstone that is waiting.
            let late_ms = period_ms(&inner.config).unwrap_or(0);
            let wait_ms = late_ms
                .saturating_add(inner.config.segment_ms)
                .saturating_mul(2);
            let is_low = inner.dir_assignment.space.state().is_low();
            // On a follower, the leader determines when records leave the topic's state.
            let follows = window_ms > 0 && !is_low && !inner.state.is_led_here();
            let is_retained_by_tier = inner.is_retained_by_tier();
            let log = inner.log_mut()?;
            log.release_expired(now_ms.saturating_sub(window_ms), now_ms);
            if is_low {
                log.forget_expired(Offset(i64::MAX));
            }
            if is_retained_by_tier {
                return Ok(RetentionCheck::default());
            }
            let held_from = if follows {
                Some(Offset::ZERO)
            } else {
                held_from
            };
            // Records that DeleteRecords has left below the log start offset are of no use to an
            // archive.
            let held_from = held_from.map(|from| from.max(log.local_log_start_offset()));
            let end = held_from.map_or(high_watermark, |from| from.min(high_watermark));
            let age_check = log.pending_age_check(&retention, end, now_ms)?;
            let mut expired = log.expired(&retention, end, now_ms)?;
            let wanted = expired.as_ref().map(|expired| expired.log_start_offset);
            let cleared_to = cleared_to.map(|to| to.max(log.local_log_start_offset()));
            let stop = cleared_to.filter(|to| !is_low && wanted > Some(*to));
            if let Some(stop) = stop {
                expired = guarded(log, &retention, wait_ms, stop, end, now_ms)?;
            }
            if let Some(expired) = &expired {
                inner.log_start_wanted = inner.log_start_wanted.max(expired.log_start_offset);
            }
            Ok(RetentionCheck {
                expired,
                age_check,
                is_guarded: stop.is_some(),
            })
        })
    }

    /// Records the result of a completed scan of a segment's timestamps.
    pub fn note_age(&self, check: &AgeCheck) {
        self.with(|inner, _| {
            if let Ok(log) = inner.log_mut() {
                log.note_age(check);
            }
        });
    }

    /// Advances the log start offset to `offset`, once that or a later one has been checkpointed.
    pub fn log_start_saved(&self, offset: Offset) {
        self.with(|inner, effects| {
            let Ok(log) = inner.log_mut() else { return };
            if let Err(error) = log.advance_log_start_offset(offset) {
                tracing::error!(
                    partition = ?self,
                    %error,
                    "could not advance the log start offset"
                );
                return;
            }
            if inner.dir_assignment.space.state().is_low() {
                self.note_deletion(inner);
            } else {
                self.note_expiry(inner);
            }
            self.announce_change(effects);
        });
    }

    /// Removes the segments below the log start offset from the log. Returns their files, and
    /// whether a checkpoint would allow more to be removed.
    pub fn delete_old_segments(&self) -> Result<(OldFiles, bool), PartitionError> {
        self.with(|inner, _| {
            let log = inner.log_mut()?;
            let old = log.delete_segments_below_log_start()?;
            Ok((old, log.has_segments_below_log_start()))
        })
    }
}
