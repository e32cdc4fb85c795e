//! Advances a partition's log start offset for retention.
//!
//! A new log start offset is first checkpointed ([`Partition::checkpoint_marks`] includes it). Only
//! then does it take effect ([`Partition::log_start_saved`]) and are the segments below it deleted.
//! A log start offset that a client has seen therefore never moves back. Scheduling is in
//! `crate::retention`, and DeleteRecords is handled elsewhere.

use ottla_config::TopicConfig;
use ottla_protocol::types::Offset;
use ottla_storage::log::{AgeCheck, Expired, Log, LogError, OldFiles, Retention};

use super::{Inner, Partition, PartitionError};
use crate::deletion::{ALL_OFFSETS, Guard, Reason, Rule, decide};

/// Returns a topic's retention limits. There are none unless its cleanup policy contains `delete`.
pub(super) fn retention_of(config: &TopicConfig) -> Retention {
    if !config.cleanup_policy.delete {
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

/// Returns the offset up to which retention need not wait for tombstones. It may lie within a
/// segment, because two partitions may each have a tombstone for a value in the other. The wait
/// ends when the segment of such a value has expired too, and size-based retention never waits.
fn tombstones_from(
    log: &mut Log,
    config: &TopicConfig,
    cleared_to: Offset,
    end: Offset,
    now_ms: i64,
) -> Result<Offset, LogError> {
    // The wait is doubled, because the deletion of the hidden value may itself be delayed by a
    // tombstone that is waiting.
    let late_ms = period_ms(config).unwrap_or(0);
    let wait_ms = late_ms.saturating_add(config.segment_ms).saturating_mul(2);
    let mut overdue = retention_of(config);
    overdue.max_age_ms = overdue.max_age_ms.map(|ms| ms.saturating_add(wait_ms));
    let forced = log.expired(&overdue, end, now_ms)?;
    Ok(forced.map_or(cleared_to, |it| it.log_start_offset.max(cleared_to)))
}

/// Whether retention or compaction would have work in this replica if it had no hold. A follower's
/// retention does not count, because it adopts its leader's log start offset.
fn has_removable(
    inner: &mut Inner,
    config: &TopicConfig,
    now_ms: i64,
) -> Result<bool, PartitionError> {
    let retention = retention_of(config);
    let expires = config.cleanup_policy.delete && inner.state.is_led_here();
    let high_watermark = inner.state.high_watermark();
    if inner.is_retained_by_tier() {
        let index = inner.tier.as_ref().map(|tier| &tier.index);
        let index = index.filter(|index| expires && index.objects > 0);
        return Ok(index.is_some_and(|index| {
            retention.is_too_old(index.oldest_ms, now_ms)
                || retention.is_exceeded_without(index.size_bytes, index.oldest_bytes)
        }));
    }
    let log = inner.log_mut()?;
    let start = log.local_log_start_offset();
    let is_dirty = log.active_segment_base() > Some(start.max(log.compacted_to()));
    Ok(config.cleanup_policy.compact && is_dirty
        || expires && log.exceeding(&retention, high_watermark, now_ms)? > start)
}

fn reason_of(inner: &Inner) -> Reason {
    match inner.state.is_led_here() {
        true => Reason::Retention,
        false => Reason::FollowerRetention,
    }
}

impl Partition {
    /// Finds the expired segments, and requests a log start offset after them. From `cleared_to`
    /// on, a tombstone may hide a value in another partition.
    pub fn expire(
        &self,
        cleared_to: Option<Offset>,
        now_ms: i64,
    ) -> Result<RetentionCheck, PartitionError> {
        self.with(|inner, _| {
            // The state window may drop earlier log start offsets.
            self.list(super::Chore::WriteHistory);
            let config = self.config();
            let retention = retention_of(&config);
            let reason = reason_of(inner);
            let mut guards = self.guards_of(inner);
            let high_watermark = inner.state.high_watermark();
            let holds_all = [guards.archive, guards.table].contains(&Some(Offset::ZERO));
            let is_held_back = holds_all && has_removable(inner, &config, now_ms)?;
            let log = inner.log_mut()?;
            let since_ms = log.held_back_since_ms.unwrap_or(now_ms);
            log.held_back_since_ms = is_held_back.then_some(since_ms);
            let start = log.local_log_start_offset();
            let most = decide(reason, start..high_watermark, guards);
            log.requested_start = Offset::ZERO;
            log.release_expired(now_ms.saturating_sub(config.state_window_ms), now_ms);
            if most.rule(Guard::StateWindow) == Rule::Overrides {
                log.forget_expired(ALL_OFFSETS.end);
            }
            // The tier's task applies retention to a tiered log, and removes its segments.
            if guards.tier.is_some() {
                return Ok(RetentionCheck::default());
            }
            let end = most.end();
            let age_check = log.pending_age_check(&retention, end, now_ms)?;
            let mut expired = log.expired(&retention, end, now_ms)?;
            let wanted = expired.as_ref().map_or(start, |it| it.log_start_offset);
            if let Some(cleared_to) = cleared_to.filter(|to| *to < wanted) {
                guards.tombstones = Some(tombstones_from(log, &config, cleared_to, end, now_ms)?);
            }
            let permit = decide(reason, start..wanted, guards);
            let is_guarded = permit.end() < wanted;
            if is_guarded {
                let whole = log.expired(&retention, permit.end(), now_ms)?;
                expired = (!permit.is_empty() || whole.is_some()).then(|| Expired {
                    log_start_offset: permit.end(),
                    segments: whole.map_or_else(Vec::new, |it| it.segments),
                });
            }
            if expired.is_some() {
                log.requested_start = permit.end();
            }
            Ok(RetentionCheck {
                expired,
                age_check,
                is_guarded,
            })
        })
    }

    /// Returns since when each retention check has found records that are due for retention or
    /// compaction, while a hold has released nothing of this log.
    pub fn held_back_since_ms(&self) -> Option<i64> {
        let since_ms = self.with_lock_timeout(|inner, effects| {
            effects.found_nothing = true;
            Ok(inner.log_mut()?.held_back_since_ms)
        });
        since_ms.ok().flatten()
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
    /// Returns false if a truncation or a guard has come in between, and the log starts lower.
    pub fn log_start_saved(&self, offset: Offset) -> bool {
        self.with(|inner, effects| {
            let Ok(log) = inner.log_mut() else {
                return false;
            };
            let end = offset.min(std::mem::take(&mut log.requested_start));
            let reason = reason_of(inner);
            let permit = match self.advance_log_start(inner, reason, end) {
                Ok(permit) => permit,
                Err(error) => {
                    let partition = self;
                    tracing::error!(?partition, %error, "could not advance the log start offset");
                    return false;
                }
            };
            match permit.rule(Guard::StateWindow) {
                Rule::Overrides => self.note_deletion(inner),
                Rule::Keeps | Rule::Waits => self.note_expiry(inner),
            }
            self.announce_change(effects);
            permit.end() == offset
        })
    }

    /// See [`Log::note_saved_start`].
    pub(crate) fn note_saved_start(&self, saved: Offset) {
        self.with(|inner, effects| {
            effects.found_nothing = true;
            if let Ok(log) = inner.log_mut() {
                log.note_saved_start(saved);
            }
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
