//! The leader of a mirror partition. It appends batch ranges of another log as a follower would,
//! and acknowledges them like a producer's batches. The leader epoch determines whether a partition
//! is a mirror.
//!
//! After a mirror is released, the leader aborts the transactions that the source's producers left
//! open before it accepts any writes.

use ottla_protocol::batch::RecordBatch;
use ottla_protocol::mirror::Placement;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_storage::log::{AppendTimeMetadata, BadBatchRange, BatchRange, Origin, WindowBound};

use super::state::FlushDue;
use super::{
    Appended, CommitCondition, Effects, Inner, LeaderOffsets, Partition, PartitionError, Replicated,
};
use crate::clock::Times;
use crate::deletion::{Guard, Reason, Rule};

/// A batch range is appended in steps of about this many bytes. The partition's lock is released
/// between them, so that consumers and followers can read.
const STEP_BYTES: usize = 1 << 20;

impl Partition {
    /// Appends a range of the source's batches to a mirror. Blocks on the disk, and after an error
    /// some of the batches may have been appended. Also returns true if the log start offset
    /// advanced, which the caller must make durable. `arrange` is called with the disk work of each
    /// step.
    pub fn append_batch_range(
        &self,
        BatchRange {
            at,
            batches,
            append_metadata,
        }: BatchRange,
        arrange: impl Fn(Replicated),
        times: Times,
    ) -> Result<(Appended, bool), PartitionError> {
        let (epoch, batches) = self.with_lock_timeout(|inner, _| {
            let epoch = inner.state.leader_epoch();
            inner.check_mirrors(epoch, at.from)?;
            Ok((epoch, inner.log()?.fit(&at, batches, epoch)?))
        })?;
        let source = LeaderOffsets {
            high_watermark: at.high_watermark.max(at.end),
            log_start_offset: at.log_start_offset,
            append_metadata,
            removals: None,
        };
        // No local replica has ever had the tombstones that the source has removed.
        self.inherit_compaction(gaps(&at, &source, &batches, times.now_ms), Offset::ZERO)?;
        let mut rest = batches.into_iter();
        let mut end = at.from;
        while let Some(step) = next_step(&mut rest) {
            let mut done = Replicated::default();
            let stepped = self.with_lock_timeout(|inner, effects| {
                inner.check_mirrors(epoch, end)?;
                inner.check_enough()?;
                inner
                    .dir_assignment
                    .admit(step.iter().map(|batch| batch.size_bytes() as u64).sum())?;
                let appended = self.append_copies_as_leader(inner, effects, step, times, &mut done);
                match &source.append_metadata {
                    Some(append_metadata) => inner.log_mut()?.inherit_times(append_metadata),
                    None => inner.log_mut()?.note_untimed_copies(),
                }
                appended.and(Ok(inner.log()?.log_end_offset()))
            });
            arrange(done);
            // Write the append times at every step: one second of a restore may cover a month of
            // them.
            self.write_history();
            end = stepped?;
        }
        self.with_lock_timeout(|inner, effects| {
            inner.check_mirrors(epoch, end)?;
            let has_risen =
                self.follow_start(inner, &at, source.append_metadata.as_ref(), effects)?;
            let mut appended = inner.end_with_condition()?;
            appended.slow = inner.is_to_be_slowed(Origin::Client);
            if appended.slow && inner.state.hurry() {
                appended.flush = FlushDue::Now;
            }
            Ok((appended, has_risen))
        })
    }

    /// Appends, as leader, batches that already carry their offsets and the current leader epoch.
    pub(super) fn append_copies_as_leader(
        &self,
        inner: &mut Inner,
        effects: &mut Effects,
        batches: Vec<RecordBatch>,
        times: Times,
        done: &mut Replicated,
    ) -> Result<(), PartitionError> {
        let dir = self.place.load();
        let _inside = dir.enter().ok_or(PartitionError::DiskStalled)?;
        let before = inner.state.log_end();
        let start = inner.log()?.local_log_start_offset();
        let records = batches
            .iter()
            .map(|batch| batch.header().record_count as u64)
            .sum();
        // Like `begin_with`, but without resetting the high watermark.
        if let Some(first) = batches
            .first()
            .filter(|first| first.header().base_offset < start)
        {
            let permit = self.decide(inner, Reason::Replication, first.header().base_offset);
            inner.log_mut()?.truncate_fully_and_start_at(&permit)?;
        }
        let appended = self.append_copies(inner, effects, batches, times, done);
        if inner.log()?.local_log_start_offset() < start {
            let permit = self.decide(inner, Reason::Replication, start);
            let log = inner.log_mut()?;
            if log.log_end_offset() < start {
                log.truncate_fully_and_start_at(&permit)?
            } else {
                log.advance_log_start_offset(&permit)?
            }
        }
        let size_bytes = inner.state.log_end().bytes - before.bytes;
        self.note_append(size_bytes, effects);
        appended.inspect(|()| self.counters.produced(records, size_bytes))
    }

    /// Advances the log start offset towards that of the source. The writer learns from the
    /// response how far it got, and repeats the offset until the guards allow all of it.
    fn follow_start(
        &self,
        inner: &mut Inner,
        at: &Placement,
        append_metadata: Option<&AppendTimeMetadata>,
        effects: &mut Effects,
    ) -> Result<bool, PartitionError> {
        let start = at.log_start_offset.min(inner.state.high_watermark());
        let reason = match at.is_lost {
            _ if inner.config.is_being_restored => Reason::Restore,
            true => Reason::LinkGap,
            false => Reason::Link,
        };
        let permit = self.advance_log_start(inner, reason, start)?;
        let rises = !permit.is_empty();
        let keeps =
            inner.config.state_window_ms > 0 && permit.rule(Guard::StateWindow) == Rule::Keeps;
        let log = inner.log_mut()?;
        let start = log.log_start_offset();
        if keeps && rises {
            self.note_expiry(inner);
        } else if let Some(append_metadata) =
            append_metadata.filter(|it| it.deletion.below == start)
            && log.window_start() >= start
        {
            log.inherit(append_metadata);
            self.history_changed(inner);
        }
        if rises {
            self.note_deletion(inner);
            self.announce_change(effects);
        }
        Ok(rises)
    }

    /// Returns an empty append at the log end offset, whose commit condition covers the whole log.
    pub fn end_with_condition(&self, if_released: bool) -> Result<Appended, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            if if_released && !inner.takes_producers() {
                Err(PartitionError::Unreleased)
            } else {
                inner.end_with_condition()
            }
        })
    }

    /// On the leader of a released mirror, aborts the source's open transactions. Otherwise does
    /// nothing. A failure is retried by the next call.
    #[must_use = "the flush queue must arrange the disk work"]
    pub fn abort_foreign_transactions(&self, times: Times) -> Replicated {
        let mut done = Replicated::default();
        let aborted = self.with_lock_timeout(|inner, effects| {
            // The tier may know that some of the transactions are committed.
            if !inner.owes_aborts || inner.is_behind_tier {
                effects.found_nothing = true;
                return Ok(());
            }
            inner.check_not_paused()?;
            let epoch = inner.state.leader_epoch();
            let from = inner.log()?.log_end_offset();
            let markers = inner
                .log()?
                .foreign_aborts(epoch)
                .map_err(BadBatchRange::from)?;
            self.append_copies_as_leader(inner, effects, markers, times, &mut done)?;
            inner.log_mut()?.note_appended(from, times.now_ms);
            inner.owes_aborts = false;
            Ok(())
        });
        if let Err(error) = aborted {
            tracing::debug!(
                partition = ?self, %error,
                "could not abort the open transactions of the mirror's source yet"
            );
        }
        done
    }
}

/// Returns the oldest cut that stays exact, given the offsets of the batch range that have no
/// records because the source compacted or lost them.
fn gaps(
    at: &Placement,
    source: &LeaderOffsets,
    batches: &[RecordBatch],
    now_ms: i64,
) -> WindowBound {
    if at.end <= at.from.max(at.log_start_offset) {
        return WindowBound::default();
    }
    if at.is_lost {
        WindowBound {
            below: at.end,
            cut: at.end,
            time_ms: Some(now_ms),
        }
    } else {
        source.compaction(at.from.max(at.log_start_offset), batches, now_ms)
    }
}

fn next_step(rest: &mut impl Iterator<Item = RecordBatch>) -> Option<Vec<RecordBatch>> {
    let mut step = Vec::new();
    let mut size_bytes = 0;
    while size_bytes < STEP_BYTES
        && let Some(batch) = rest.next()
    {
        size_bytes += batch.size_bytes();
        step.push(batch);
    }
    (!step.is_empty()).then_some(step)
}

impl Inner {
    pub(super) fn is_mirror(&self) -> bool {
        self.state.leader_epoch().is_of_mirror()
    }

    /// Updates `owes_aborts`. Call it on every change between leader and follower.
    pub(super) fn look_for_foreign_transactions(&mut self) {
        self.owes_aborts = self.state.is_led_here()
            && !self.is_mirror()
            && self
                .log()
                .is_ok_and(|log| log.producers().foreign().next().is_some());
    }

    pub(super) fn takes_producers(&self) -> bool {
        !self.is_mirror() && !self.owes_aborts
    }

    /// Returns the error that explains why the partition rejects producers.
    #[cold]
    pub(super) fn closed_to(&self, origin: Origin) -> PartitionError {
        match self.is_mirror() && origin.is_client() {
            true if self.config.is_being_restored => PartitionError::BeingRestored,
            true => PartitionError::Mirror,
            false => PartitionError::Unreleased,
        }
    }

    fn check_mirrors(&self, epoch: LeaderEpoch, end: Offset) -> Result<(), PartitionError> {
        self.check_not_paused()?;
        self.check_leads()?;
        match self.log()?.log_end_offset() {
            _ if !self.is_mirror() => Err(PartitionError::NoMirror),
            _ if self.state.leader_epoch() != epoch => Err(PartitionError::NotLeader),
            other if other != end => Err(PartitionError::EndsElsewhere(other)),
            _ => Ok(()),
        }
    }

    fn end_with_condition(&self) -> Result<Appended, PartitionError> {
        self.check_leads()?;
        let marks = self.marks()?;
        Ok(Appended {
            base_offset: marks.log_end_offset,
            commit_condition: CommitCondition {
                end: marks.log_end_offset,
                leader_epoch: marks.leader_epoch,
                by_all: true,
            },
            log_append_time_ms: -1,
            log_start_offset: marks.log_start_offset,
            is_committed: marks.high_watermark == marks.log_end_offset,
            flush: FlushDue::No,
            dirtied: None,
            slow: false,
            rolled: false,
        })
    }
}
