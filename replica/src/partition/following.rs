//! The follower's side of a partition: appends the leader's batches unchanged. Truncation of
//! records that the leader lacks is in `divergence.rs`.
//!
//! Every operation is rejected unless it belongs to the leader epoch that this replica knows,
//! because the roles may change while a response is in transit.

use ottla_config::Durability;
use ottla_protocol::append_times::Span;
use ottla_protocol::batch::RecordBatch;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_storage::log::{AppendAt, AppendTimeMetadata, Origin, Removals, WindowBound};

use super::state::FlushDue;
use super::{Dirtied, Effects, Inner, Partition, PartitionError};
use crate::clock::Times;
use crate::deletion::Reason;

/// The maximum number of batches per write.
const WRITE_BATCHES: usize = 512;
/// A follower that receives batches of this age is catching up.
const BACKLOG_AGE_MS: i64 = 2_000;

/// The position from which a follower fetches next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowFrom {
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
    /// The leader epoch of the follower's last record; `NONE` if its log is empty.
    pub last_epoch: LeaderEpoch,
    /// The first offset on the follower's disk.
    pub log_start_offset: Offset,
}

/// How far a follower has copied its leader's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowPositions {
    /// The end of the log.
    pub received: FollowFrom,
    /// The position that the follower may acknowledge. In the class `commit` it is the end of the
    /// flushed records. The other classes do not wait for the disk, on leaders or on followers.
    pub durable: FollowFrom,
}

/// The leader's offsets and metadata from a Fetch response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderOffsets {
    pub high_watermark: Offset,
    pub log_start_offset: Offset,
    /// The append-time metadata of the fetched batches. A leader of an earlier release sends none.
    pub append_metadata: Option<AppendTimeMetadata>,
    pub removals: Option<Removals>,
}

impl LeaderOffsets {
    /// Returns how far the leader has compacted the batches after `end`. If the leader sends no
    /// such metadata, it is inferred from gaps in the offsets.
    pub(super) fn compaction(
        &self,
        end: Offset,
        batches: &[RecordBatch],
        now_ms: i64,
    ) -> WindowBound {
        if let Some(append_metadata) = &self.append_metadata {
            return append_metadata.compaction;
        }
        if is_dense(end, batches) {
            WindowBound::default()
        } else {
            WindowBound {
                below: self.high_watermark,
                cut: self.high_watermark,
                time_ms: Some(now_ms),
            }
        }
    }
}

/// Whether the batches have a record at each offset from `end` on.
fn is_dense(mut end: Offset, batches: &[RecordBatch]) -> bool {
    batches.iter().map(RecordBatch::header).all(|header| {
        let from = std::mem::replace(&mut end, header.last_offset().next());
        end - from <= i64::from(header.record_count)
    })
}

/// The follow-up work after a follower's append.
#[derive(Debug, Default)]
pub struct Replicated {
    pub flush: FlushDue,
    pub dirtied: Option<Dirtied>,
    pub rolled: bool,
    /// The error, if only some batches were appended. Those still need to be flushed.
    pub error: Option<PartitionError>,
}

impl Partition {
    /// Returns the next fetch position, or `None` if this replica is the leader or its log is
    /// unavailable.
    pub fn follow_from(&self) -> Option<FollowFrom> {
        self.follow_positions().map(|positions| positions.received)
    }

    /// Like [`Partition::follow_from`], but also returns how much of the log is durable.
    pub fn follow_positions(&self) -> Option<FollowPositions> {
        let positions = self.with_lock_timeout(|inner, _| {
            let log = inner.log()?;
            let at = |offset: Offset| {
                let last = Offset(offset.0 - 1);
                let has_records = last >= log.log_start_offset();
                let last_epoch = has_records.then(|| log.leader_epochs().epoch_of(last));
                FollowFrom {
                    offset,
                    leader_epoch: inner.state.leader_epoch(),
                    last_epoch: last_epoch.flatten().unwrap_or(LeaderEpoch::NONE),
                    log_start_offset: log.local_log_start_offset(),
                }
            };
            let end = log.log_end_offset();
            let is_durable =
                inner.state.durability() != Durability::Commit || inner.state.is_flushed(end);
            let durable = if is_durable {
                end
            } else {
                inner.state.flushed_to()
            };
            Ok((!inner.state.is_led_here()).then(|| FollowPositions {
                received: at(end),
                durable: at(durable),
            }))
        });
        positions.ok().flatten()
    }

    /// Returns the position to report in a log comparison. Unlike in [`Partition::follow_from`], an
    /// emptied log has the epoch of its last deleted record, which shows the history it belongs to.
    pub fn end_for_comparison(&self) -> Option<FollowFrom> {
        let mut from = self.follow_from()?;
        if from.last_epoch == LeaderEpoch::NONE {
            let deleted = self.epoch_before(from.offset).ok()?;
            from.last_epoch = deleted.unwrap_or(LeaderEpoch::NONE);
        }
        Some(from)
    }

    /// Returns the last fetched epoch with which a leader can check the start of an empty log: that
    /// of the record before it.
    ///
    /// A crash can lose that epoch. The answer is then 0, which diverges from a leader that has
    /// records of a later epoch below the start. A replica in the ISR or ELR has been checked
    /// before, and keeps its end offset because it may be elected.
    #[cold]
    pub(crate) fn epoch_of_empty_log(&self) -> Result<LeaderEpoch, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            let log = inner.log()?;
            let start = log.log_start_offset();
            if start == Offset::ZERO || start < log.log_end_offset() {
                return Ok(LeaderEpoch::NONE);
            }
            let unknown = match inner.state.insync.assignment().needs_proof() {
                true => LeaderEpoch::NONE,
                false => LeaderEpoch(0),
            };
            Ok(log.epoch_before_start().unwrap_or(unknown))
        })
    }

    /// Appends the batches fetched from the leader of `epoch`, skipping those that the log already
    /// has.
    pub fn append_as_follower(
        &self,
        epoch: LeaderEpoch,
        batches: Vec<RecordBatch>,
        leader: LeaderOffsets,
        times: Times,
    ) -> Result<Replicated, PartitionError> {
        let end = self.marks()?.log_end_offset;
        let compaction = leader.compaction(end, &batches, times.now_ms);
        // The leader does not say who has compacted. Only in a mirror is it usually the source.
        if compaction.below > end && !epoch.is_of_mirror() && !is_dense(end, &batches) {
            self.timeline()?.note_cleaned_to(compaction.below);
        }
        let purged_below = leader
            .removals
            .as_ref()
            .map(|removals| removals.purged_below);
        self.inherit_compaction(compaction, purged_below.unwrap_or(compaction.below))?;
        // A crash right after catching up must not lose the writers of the whole backlog.
        let has_old_writers = leader.append_metadata.as_ref().is_some_and(|it| {
            let is_old = |span: &Span| span.time_ms < times.now_ms - BACKLOG_AGE_MS;
            !it.writers.is_empty() && it.spans.first().is_some_and(is_old)
        });
        let (done, is_crowded) = self.with_lock_timeout(|inner, effects| {
            inner.check_follows(epoch)?;
            inner.check_not_paused()?;
            if batches
                .first()
                .is_some_and(|first| first.header().base_offset < end)
            {
                // Apply the leader's log start offset first. It may empty the log, which
                // `begin_with` must see.
                self.apply_leader_offsets(inner, &leader, effects)?;
            }
            let mut done = Replicated::default();
            let appended = self.append_copies(inner, effects, batches, times, &mut done);
            // Take over the metadata even if only some batches were written.
            if let Some(append_metadata) = &leader.append_metadata {
                let log = inner.log_mut()?;
                log.inherit_times(append_metadata);
                log.inherit_starts(append_metadata.deletion, leader.removals.as_ref());
                self.history_changed(inner);
            }
            if let Err(error) = appended {
                if inner.log()?.log_end_offset() == end {
                    return Err(error);
                }
                done.error = Some(error);
            }
            self.apply_leader_offsets(inner, &leader, effects)?;
            Ok((done, inner.log()?.timeline().is_crowded()))
        })?;
        if is_crowded || has_old_writers {
            self.write_history();
        }
        Ok(done)
    }

    pub(super) fn append_copies(
        &self,
        inner: &mut Inner,
        effects: &mut Effects,
        batches: Vec<RecordBatch>,
        times: Times,
        done: &mut Replicated,
    ) -> Result<(), PartitionError> {
        inner.used |= !batches.is_empty();
        let at = AppendAt {
            leader_epoch: inner.state.leader_epoch(),
            now_ms: times.now_ms,
            origin: Origin::Replica,
        };
        let mut batches = batches.into_iter();
        for count in 0.. {
            if count % WRITE_BATCHES == 0 {
                let next = ..batches.len().min(WRITE_BATCHES);
                inner
                    .log_mut()?
                    .write_ahead(&mut batches.as_mut_slice()[next], &at);
            }
            let Some(batch) = batches.next() else { break };
            if batch.header().last_offset() < inner.log()?.log_end_offset() {
                continue;
            }
            self.begin_with(inner, batch.header().base_offset)?;
            let log = inner.log_mut()?;
            let end_before = log.log_end_offset();
            let appended = log.append(batch, &at);
            let appended = appended.map_err(|error| self.not_written(inner, error, effects))?;
            // The offsets need not be contiguous: compaction leaves gaps in the leader's log.
            debug_assert!(
                appended.base_offset >= end_before && !appended.duplicate,
                "a follower appends each batch once, and after its log end {end_before}"
            );
            let size_bytes = u64::from(appended.size_bytes);
            inner.dir_assignment.space.took(size_bytes);
            inner.dirty.appended(size_bytes);
            let end = appended.last_offset.next();
            let (readable, due) = inner.state.appended(end, size_bytes, times.now);
            self.became_readable(inner, readable, effects);
            if due != FlushDue::No {
                done.flush = due;
            }
            done.rolled |= appended.rolled;
            let earlier_bytes = done.dirtied.map_or(0, |dirtied| dirtied.added_bytes);
            done.dirtied = inner.dirtied(earlier_bytes + size_bytes);
        }
        Ok(())
    }

    fn apply_leader_offsets(
        &self,
        inner: &mut Inner,
        leader: &LeaderOffsets,
        effects: &mut Effects,
    ) -> Result<(), PartitionError> {
        let before = inner.state.high_watermark();
        inner
            .state
            .update_follower_high_watermark(leader.high_watermark);
        let high_watermark = inner.state.high_watermark();
        let log = inner.log_mut()?;
        if high_watermark > before {
            log.high_watermark_advanced(high_watermark);
            self.changed();
            self.fetches.lock().fire_all(&mut effects.fetches);
        }
        let start = leader.log_start_offset.min(log.log_end_offset());
        if start > log.log_start_offset() {
            self.advance_log_start(inner, Reason::Replication, start)?;
            self.fire_fetches(effects);
        }
        Ok(())
    }

    /// Whether the leader may have removed a tombstone or a transaction marker that this replica
    /// has not seen. A leader of release 0.2.0 does not report its removals. For such a leader
    /// this is assumed if it has compacted past the end of this log and the last local record is
    /// older than `delete.retention.ms`. Blocks on disk I/O.
    pub fn may_miss_deletions(
        &self,
        leader: &LeaderOffsets,
        now_ms: i64,
    ) -> Result<bool, PartitionError> {
        let compacted_to = leader
            .append_metadata
            .as_ref()
            .map(|one| one.compaction.below);
        let marks = self.marks()?;
        let end = marks.log_end_offset;
        // A mirror inherits its source's compaction point before it has the records.
        let is_passed = compacted_to > Some(end) && leader.high_watermark > end;
        if !is_passed || marks.log_start_offset == end {
            return Ok(false);
        }
        if let Some(removals) = &leader.removals {
            return Ok(removals.purged_below > end);
        }
        let appended_ms = self.append_times(&[Offset(end.0 - 1)])?.pop().flatten();
        let retention_ms = self.config().delete_retention_ms;
        Ok(appended_ms.is_none_or(|ms| now_ms.saturating_sub(ms) >= retention_ms))
    }

    /// Truncates the log fully and restarts it at `offset`, the log start offset of the leader of
    /// `epoch`, which has none of this replica's records left. Blocks on disk I/O.
    pub fn truncate_fully_and_start_at(
        &self,
        epoch: LeaderEpoch,
        offset: Offset,
    ) -> Result<(), PartitionError> {
        self.with(|inner, _| {
            inner.check_follows(epoch)?;
            inner.check_not_paused()?;
            let permit = self.decide(inner, Reason::Replication, offset);
            inner.log_mut()?.truncate_fully_and_start_at(&permit)?;
            inner.state.restarted(offset);
            self.changed();
            Ok(())
        })
    }

    /// Whether records are acknowledged only after they are flushed.
    pub fn waits_for_disk(&self) -> bool {
        self.config().durability == Durability::Commit
    }

    /// DeleteRecords may have put the leader's log start offset inside a batch. An empty replica
    /// then restarts at that batch's base offset, appends the whole batch, and learns the log start
    /// offset again. Blocks on disk I/O in that case.
    fn begin_with(&self, inner: &mut Inner, base_offset: Offset) -> Result<(), PartitionError> {
        let log = inner.log()?;
        if base_offset < log.log_end_offset()
            && log.local_log_start_offset() == log.log_end_offset()
        {
            let permit = self.decide(inner, Reason::Replication, base_offset);
            inner.log_mut()?.truncate_fully_and_start_at(&permit)?;
            inner.state.restarted(base_offset);
        }
        Ok(())
    }
}

impl Inner {
    pub(super) fn check_follows(&self, epoch: LeaderEpoch) -> Result<(), PartitionError> {
        if !self.state.is_led_here() && self.state.leader_epoch() == epoch {
            Ok(())
        } else {
            Err(PartitionError::NotLeader)
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
