//! The write path of a partition: appends, waiting for them to be committed, flushes and
//! checkpoints. A sync runs without the lock, between `begin_*` and `finish_flush`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use arc_swap::Guard;
use ottla_config::{Config, Durability, TopicConfig};
use ottla_protocol::batch::{BatchHeader, RecordBatch};
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_protocol::writers::Writer;
use ottla_storage::journal::{Committed, Journal};
use ottla_storage::log::{
    AppendAt, AppendError, FlushWork, Log, LogError, Origin, RecordValidator,
};
use ottla_storage::scheduler::WriteBack;

use super::refused::{is_out_of_order, is_sent_again};
use super::state::{FlushDue, FlushPolicy, Position};
use super::{
    CommitCondition, DiskError, Effects, Inner, LogSlot, Partition, PartitionError, copy_of,
};
use crate::blocking;
use crate::clock::Times;
use crate::log_dirs::LogDir;
use crate::purgatory::{LazyWait, ProduceWait};

/// The result of an append.
#[derive(Debug)]
pub struct Appended {
    pub base_offset: Offset,
    /// The condition that must hold before the append is acknowledged.
    pub commit_condition: CommitCondition,
    /// -1 on topics whose timestamps come from the producer.
    pub log_append_time_ms: i64,
    pub log_start_offset: Offset,
    /// Whether the commit condition already holds, so that the response need not wait.
    pub is_committed: bool,
    pub flush: FlushDue,
    /// Set if the append is not synced at once, and so needs write-back.
    pub dirtied: Option<Dirtied>,
    /// Set if the dirty budget is exhausted. The response must then wait for
    /// [`Partition::watch_flush`].
    pub slow: bool,
    /// Whether the append rolled a segment. A checkpoint would release that segment's memory.
    pub rolled: bool,
}

/// The growth of a log's bytes that are only in the page cache.
#[derive(Debug, Clone, Copy)]
pub struct Dirtied {
    pub(crate) added_bytes: u64,
    pub(crate) total_bytes: u64,
}

/// A pending write-back, and the dirty-budget position that it reaches.
pub(crate) struct PartitionWriteBack {
    pub(crate) ranges: Vec<WriteBack>,
    /// The log's dirty bytes that these ranges leave out.
    pub(crate) left_bytes: u64,
    pub(crate) position: u64,
}

/// A pending flush, created under the lock and run without it.
pub struct Flush {
    work: FlushWork,
    to: Position,
    is_checkpoint: bool,
    /// The position that is on disk after the flush, as counted by
    /// [`DirtyShare`](crate::dirty::DirtyShare).
    position: u64,
    /// The log's dirty bytes when the flush began.
    dirty_bytes: u64,
    /// Their ranges, if they are too many for a small flush.
    pub(crate) dirty: Vec<WriteBack>,
}

impl Flush {
    pub(crate) fn is_checkpoint(&self) -> bool {
        self.is_checkpoint
    }

    /// Returns what a commit of the journal leaves to write-back.
    pub(crate) fn dirtied(&self) -> Dirtied {
        Dirtied {
            added_bytes: self.journal_bytes(),
            total_bytes: self.dirty_bytes,
        }
    }

    /// Starts write-back without waiting, for when several flushes are run in sequence.
    pub fn start(&self) {
        self.work.start();
    }

    /// Syncs; blocks for as long as the disk takes.
    pub fn run(&self) -> std::io::Result<()> {
        self.work.run()
    }

    /// Makes flushes of [`Partition::begin_journal_flush`] durable with one sync. Those that are
    /// not [`Flush::is_journaled`] afterwards must still be run.
    pub(crate) fn commit<'a>(
        journal: &Journal,
        flushes: impl Iterator<Item = &'a mut Flush>,
    ) -> std::io::Result<Committed> {
        let mut works: Vec<_> = flushes.map(|flush| &mut flush.work).collect();
        FlushWork::commit(journal, &mut works)
    }

    /// Like [`Flush::run`] for each of these flushes of one log directory, with shared syncs.
    pub(crate) fn run_together<'a>(
        flushes: impl Iterator<Item = &'a Flush>,
    ) -> Vec<std::io::Result<()>> {
        let works: Vec<_> = flushes.map(|flush| &flush.work).collect();
        FlushWork::run_together(&works)
    }

    pub(crate) fn checkpoint_bytes(&self) -> usize {
        self.work.checkpoint_bytes()
    }

    pub(crate) fn journal_bytes(&self) -> u64 {
        self.work.journal_bytes()
    }

    pub(crate) fn is_journaled(&self) -> bool {
        self.work.is_journaled()
    }

    /// Returns the error, if the checkpoint has run and its files could not be written.
    pub fn checkpoint_error(&self) -> Option<std::io::Error> {
        self.work.checkpoint_error()
    }
}

/// Derives the flush policy from the topic's durability class and Kafka's flush settings.
pub fn flush_policy(topic: &TopicConfig, config: &Config) -> FlushPolicy {
    let interval = (topic.durability == Durability::Interval)
        .then_some(Duration::from_millis(config.durability_interval_ms));
    let flush_ms = topic.flush_ms.map(Duration::from_millis);
    FlushPolicy {
        durability: topic.durability,
        records_max: topic.flush_messages,
        age_max: interval.into_iter().chain(flush_ms).min(),
    }
}

impl Partition {
    /// Returns the log validation and recompression to apply to a client's batch before it is
    /// appended.
    pub fn record_validator(&self) -> Guard<Arc<RecordValidator>> {
        self.record_validator.load()
    }

    /// Appends, as leader, one batch that [`Partition::record_validator`] has validated. If the
    /// batch is not committed immediately, `wait` is completed once it is committed or has failed.
    pub fn append_by(
        &self,
        writer: Option<&Arc<Writer>>,
        batch: RecordBatch,
        times: Times,
        wait: Option<&mut LazyWait<'_>>,
    ) -> Result<Appended, PartitionError> {
        self.append_from(Origin::Client, writer, batch, times, wait, |_| Ok(()))
    }

    /// Like [`Partition::append_by`], for an unknown writer.
    #[cfg(any(test, feature = "testing"))]
    pub fn append(
        &self,
        batch: RecordBatch,
        times: Times,
        wait: Option<&mut LazyWait<'_>>,
    ) -> Result<Appended, PartitionError> {
        self.append_by(None, batch, times, wait)
    }

    /// Like [`Partition::append_by`], but only if the log end offset is still `expected`.
    pub fn append_at_end(
        &self,
        expected: Offset,
        writer: Option<&Arc<Writer>>,
        batch: RecordBatch,
        times: Times,
        wait: Option<&mut LazyWait<'_>>,
    ) -> Result<Appended, PartitionError> {
        self.append_from(Origin::Client, writer, batch, times, wait, |inner| {
            inner.check_leads()?;
            match inner.log()?.log_end_offset() {
                end if end == expected => Ok(()),
                end => Err(PartitionError::EndsElsewhere(end)),
            }
        })
    }

    pub fn validates_schemas(&self) -> bool {
        let config = self.config.load();
        config.key_schema_validation || config.value_schema_validation
    }

    /// Notes a rejected batch that its client will retry, so that the next batch cannot overtake
    /// it.
    pub fn put_off(&self, header: &BatchHeader) {
        let noted = self.with_lock_timeout(|inner, _| {
            inner.refuse(header, Origin::Client);
            Ok(())
        });
        if noted.is_err() {
            self.refused.note(header);
        }
    }

    /// Appends a batch that the broker itself has produced; see [`Partition::watch_commit`].
    pub fn append_own(&self, batch: RecordBatch, times: Times) -> Result<Appended, PartitionError> {
        self.append_from(Origin::Coordinator, None, batch, times, None, |_| Ok(()))
    }

    /// Like [`Partition::append_own`], for a coordinator that was loaded in `epoch`. Fails in a
    /// later epoch, because another coordinator may have written and made this one's state stale.
    pub fn append_own_in(
        &self,
        epoch: LeaderEpoch,
        batch: RecordBatch,
        times: Times,
    ) -> Result<Appended, PartitionError> {
        let check = |inner: &Inner| {
            if inner.state.leader_epoch() == epoch {
                Ok(())
            } else {
                Err(PartitionError::NotLeader)
            }
        };
        self.append_from(Origin::Coordinator, None, batch, times, None, check)
    }

    /// Registers `wait`, to be completed when the commit condition holds or has failed. Returns
    /// false if there is nothing to wait for.
    pub fn watch_commit(&self, commit_condition: CommitCondition, wait: &Arc<ProduceWait>) -> bool {
        let watched = self.with_lock_timeout(|inner, _| {
            let pending = matches!(inner.is_committed(commit_condition), Ok(false));
            if pending {
                inner.await_commit(commit_condition, Arc::clone(wait));
            }
            Ok(pending)
        });
        watched.unwrap_or(false)
    }

    /// Appends a batch if `check`, which runs under the same lock, succeeds.
    pub(super) fn append_from(
        &self,
        origin: Origin,
        writer: Option<&Arc<Writer>>,
        batch: RecordBatch,
        times: Times,
        wait: Option<&mut LazyWait<'_>>,
        check: impl FnOnce(&Inner) -> Result<(), PartitionError>,
    ) -> Result<Appended, PartitionError> {
        let header = *batch.header();
        let times = if origin.is_client() {
            let now_ms = self.ordered_ms(std::slice::from_ref(&batch), times.now_ms);
            Times { now_ms, ..times }
        } else {
            times
        };
        let appended = self.with_append_lock(|inner, effects| {
            self.note_refused(inner);
            let dir = self.place.load();
            let Some(_inside) = dir.enter() else {
                inner.refuse(&header, origin);
                return Ok(Err(PartitionError::DiskStalled));
            };
            if let Err(error) = check(inner) {
                inner.refuse(&header, origin);
                return Ok(Err(error));
            }
            Ok(inner.written_by(writer, |inner| {
                self.append_locked(inner, effects, origin, batch, times, wait)
            }))
        });
        appended.unwrap_or_else(|error| {
            self.refused_without_lock([header], origin);
            Err(error)
        })
    }

    /// Like `with_lock_timeout`, for work that writes to a segment and may so wait for the disk.
    fn with_append_lock<T>(
        &self,
        f: impl FnOnce(&mut Inner, &mut Effects) -> Result<T, PartitionError>,
    ) -> Result<T, PartitionError> {
        let may_wait = self.place.load().appends_may_wait();
        blocking::run_if(may_wait, || self.with_lock_timeout(f))
    }

    /// Notes batches that were rejected because the lock was unavailable, so that later batches
    /// cannot overtake them.
    fn refused_without_lock(&self, headers: impl IntoIterator<Item = BatchHeader>, origin: Origin) {
        if origin.is_client() {
            headers
                .into_iter()
                .for_each(|header| self.refused.note(&header));
        }
    }

    fn note_refused(&self, inner: &mut Inner) {
        for header in self.refused.take().values() {
            if let Ok(log) = inner.log_mut() {
                log.refused(header);
            }
        }
    }

    /// Appends several batches of one client in order, like [`Partition::append_by`], combining
    /// them into one write where possible.
    pub fn append_run(
        &self,
        writer: Option<&Arc<Writer>>,
        mut batches: Vec<RecordBatch>,
        times: Times,
        waits: &mut [LazyWait<'_>],
    ) -> Vec<Result<Appended, PartitionError>> {
        let origin = Origin::Client;
        let now_ms = self.ordered_ms(&batches, times.now_ms);
        let times = Times { now_ms, ..times };
        let headers: Vec<_> = batches.iter().map(|batch| *batch.header()).collect();
        let appended = self.with_append_lock(|inner, effects| {
            self.note_refused(inner);
            let dir = self.place.load();
            let Some(_inside) = dir.enter() else {
                headers
                    .iter()
                    .for_each(|header| inner.refuse(header, origin));
                let refused = headers.iter().map(|_| Err(PartitionError::DiskStalled));
                return Ok(refused.collect());
            };
            let by_all = waits.iter().any(LazyWait::is_for_all);
            if batches.len() > 1 && inner.may_write_ahead(by_all) {
                inner.write_ahead(&mut batches, origin, times.now_ms);
            }
            let appended = inner.written_by(writer, |inner| {
                batches
                    .into_iter()
                    .zip(waits)
                    .map(|(batch, wait)| {
                        self.append_locked(inner, effects, origin, batch, times, Some(wait))
                    })
                    .collect()
            });
            if let Ok(log) = inner.log_mut() {
                log.end_ahead();
            }
            Ok(appended)
        });
        appended.unwrap_or_else(|_| {
            self.refused_without_lock(headers.iter().copied(), origin);
            headers
                .iter()
                .map(|_| Err(PartitionError::DiskStalled))
                .collect()
        })
    }

    /// Returns whether all in-sync replicas must have a write before it is acknowledged, which is
    /// also true of `acks=1` in the lease's grace period. After that period, it rejects writes that
    /// the leader would acknowledge alone, and writes that wait for a silent follower.
    fn check_lease(
        &self,
        inner: &mut Inner,
        by_all: bool,
        now: Instant,
    ) -> Result<bool, PartitionError> {
        self.check_followers_fetch(inner)?;
        let lease = &self.context.lease;
        let insync = &mut inner.state.insync;
        if !insync.is_replicated() || lease.holds(now) {
            insync.has_acknowledged_alone |= !by_all;
            return Ok(by_all);
        }
        let is_in_grace = lease.is_in_grace(now);
        if !(by_all || (is_in_grace && insync.is_enough())) {
            return Err(PartitionError::NotLeader);
        }
        if !is_in_grace && insync.waits_for_controller(now) {
            return Err(PartitionError::InMinority);
        }
        Ok(true)
    }

    /// Checks and appends a batch. Returns whether all in-sync replicas must have it before the
    /// response, and its position in the log.
    fn check_and_write(
        &self,
        inner: &mut Inner,
        effects: &mut Effects,
        batch: RecordBatch,
        at: &AppendAt,
        now: Instant,
        wait: Option<&LazyWait<'_>>,
    ) -> Result<(bool, ottla_storage::log::Appended), PartitionError> {
        let by_all = inner.may_append(at.origin, &batch, wait)?;
        let by_all = self.check_lease(inner, by_all, now)?;
        if at.origin.is_client() {
            self.check_first_batch(inner, batch.header(), now)?;
        }
        let appended = inner.log_mut()?.append(batch, at);
        let done = appended.map_err(|error| self.not_written(inner, error, effects))?;
        Ok((by_all, done))
    }

    /// Notes a rejected batch, and returns the error to send to its producer.
    fn refusal(
        &self,
        inner: &mut Inner,
        header: &BatchHeader,
        origin: Origin,
        error: PartitionError,
    ) -> PartitionError {
        if is_sent_again(&error) {
            inner.refuse(header, origin);
        }
        if is_out_of_order(&error) {
            self.check_not_stale_leader(inner).err().unwrap_or(error)
        } else {
            error
        }
    }

    fn append_locked(
        &self,
        inner: &mut Inner,
        effects: &mut Effects,
        origin: Origin,
        batch: RecordBatch,
        times: Times,
        wait: Option<&mut LazyWait<'_>>,
    ) -> Result<Appended, PartitionError> {
        let at = inner.append_at(origin, times.now_ms);
        let header = *batch.header();
        let appended = self.check_and_write(inner, effects, batch, &at, times.now, wait.as_deref());
        let (by_all, done) =
            appended.map_err(|error| self.refusal(inner, &header, origin, error))?;
        inner.dir_assignment.space.took(u64::from(done.size_bytes));
        let end_offset = done.last_offset.next();
        let mut flush = FlushDue::No;
        let mut slow = false;
        let records = end_offset - done.base_offset;
        if done.duplicate {
            self.counters.produced(0, 0);
        } else {
            let size_bytes = u64::from(done.size_bytes);
            self.counters.produced(records as u64, size_bytes);
            inner.dirty.appended(size_bytes);
            let (readable, due) = inner.state.appended(end_offset, size_bytes, times.now);
            slow = inner.is_to_be_slowed(origin);
            let hurries = slow && inner.state.hurry();
            flush = if hurries { FlushDue::Now } else { due };
            self.note_append(size_bytes, effects);
            self.became_readable(inner, readable, effects);
        }
        let commit_condition = CommitCondition {
            end: end_offset,
            leader_epoch: at.leader_epoch,
            by_all,
        };
        let is_committed = matches!(inner.is_committed(commit_condition), Ok(true));
        if let (false, Some(wait)) = (is_committed, wait) {
            inner.await_commit(commit_condition, wait.add_one());
        }
        Ok(Appended {
            base_offset: done.base_offset,
            commit_condition,
            log_append_time_ms: done.log_append_time_ms,
            log_start_offset: inner.log()?.log_start_offset(),
            is_committed,
            flush,
            dirtied: inner.dirtied(u64::from(done.size_bytes)),
            slow,
            rolled: done.rolled,
        })
    }

    /// Wakes delayed follower fetches, which can read an append immediately.
    pub(super) fn note_append(&self, bytes: u64, effects: &mut Effects) {
        self.appends.fetch_add(1, Ordering::AcqRel);
        let mut followers = self.follower_fetches.lock();
        followers.credit(bytes, &mut effects.fetches);
    }

    /// Converts an append error, and reports it to the log directory if it is an I/O error.
    pub(super) fn not_written(
        &self,
        inner: &Inner,
        error: AppendError,
        effects: &mut Effects,
    ) -> PartitionError {
        if let AppendError::Log(LogError::Io { path, source }) = &error {
            tracing::warn!(partition = ?self, %error, "could not write records to the log");
            let copy = copy_of(source);
            let dir = Arc::clone(inner.dir_assignment.dir());
            effects.disk_error = Some((dir, DiskError::Written(path.clone(), copy)));
        }
        error.into()
    }

    pub(super) fn became_readable(&self, inner: &mut Inner, bytes: u64, effects: &mut Effects) {
        if bytes == 0 {
            return;
        }
        self.count_change();
        let high_watermark = inner.state.high_watermark();
        let ended = inner
            .log_mut()
            .map(|log| log.high_watermark_advanced(high_watermark));
        let mut fetches = self.fetches.lock();
        match ended {
            // A transaction marker is small but may make many records readable, so wake all
            // fetches.
            Ok(true) => fetches.fire_all(&mut effects.fetches),
            _ => fetches.credit(bytes, &mut effects.fetches),
        }
        drop(fetches);
        if self.context.is_rack_aware {
            self.follower_fetches.lock().fire_all(&mut effects.fetches);
        } else if inner.state.insync.is_replicated() {
            self.follower_fetches.lock().mark_sessions();
        }
        while let Some(waits) = inner.produces.allocated()
            && let Some((_, wait)) = waits.pop_front_if(|(at, _)| *at <= high_watermark)
        {
            effects.produces.push(wait);
        }
    }

    /// Returns whether the commit condition holds, or an error if this replica can no longer
    /// guarantee it.
    pub fn is_committed(&self, commit_condition: CommitCondition) -> Result<bool, PartitionError> {
        self.with_lock_timeout(|inner, _| inner.is_committed(commit_condition))
    }

    /// Registers `wait`, to be completed when all records before `end_offset` are flushed or the
    /// flush has failed. Returns false if there is nothing to wait for.
    pub fn watch_flush(&self, end_offset: Offset, wait: &Arc<ProduceWait>) -> bool {
        let watched = self.with_lock_timeout(|inner, _| {
            let pending = inner.log().is_ok() && !inner.state.is_flushed(end_offset);
            if pending {
                insert(&mut inner.slowed, end_offset, Arc::clone(wait));
            }
            Ok(pending)
        });
        watched.unwrap_or(false)
    }

    /// Whether everything before `end_offset` is on the disk.
    pub fn is_flushed(&self, end_offset: Offset) -> Result<bool, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            inner.log()?;
            Ok(inner.state.is_flushed(end_offset))
        })
    }

    /// Takes at most `max_bytes` of the log's dirty bytes for write-back. Returns `None` if the log
    /// is no longer in `dir`.
    pub(crate) fn begin_write_back(
        &self,
        dir: &Arc<LogDir>,
        max_bytes: u64,
    ) -> Option<PartitionWriteBack> {
        self.with(|inner, _| {
            let is_here = Arc::ptr_eq(inner.dir_assignment.dir(), dir);
            let log = inner.log_mut().ok().filter(|_| is_here)?;
            let ranges = log.take_dirty(max_bytes);
            let left_bytes = log.dirty_bytes();
            Some(PartitionWriteBack {
                ranges,
                left_bytes,
                position: inner.dirty.position().saturating_sub(left_bytes),
            })
        })
    }

    /// Releases the bytes of a completed write-back from the dirty budget.
    pub(crate) fn wrote_back(&self, position: u64) {
        self.with(|inner, _| inner.dirty.clean_to(position));
    }

    /// Returns the bytes that the next flush will make durable.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.with(|inner, _| inner.state.unflushed_bytes())
    }

    /// Like [`Partition::unflushed_bytes`], but returns `None` instead of waiting for the lock.
    pub(crate) fn try_unflushed_bytes(&self) -> Option<u64> {
        let inner = self.inner.try_lock()?;
        Some(inner.state.unflushed_bytes())
    }

    /// Starts the flush of a queued partition. Returns `None` if the log is gone or flushes are
    /// paused.
    pub fn begin_flush(&self) -> Option<Flush> {
        self.with(|inner, _| {
            if inner.is_paused {
                inner.is_flush_deferred = true;
                return None;
            }
            let work = inner.log().ok()?.begin_flush();
            Some(Flush {
                dirty: inner.ranges_of_large_flush(),
                ..inner.flush_begins(work)
            })
        })
    }

    /// Takes the log's dirty bytes for the write-back that precedes `flush`, unless they are few.
    /// Unless it is a checkpoint, the flush then covers all appends so far, since its sync writes
    /// them anyway.
    pub(crate) fn extend_flush(&self, flush: &mut Flush) -> Option<PartitionWriteBack> {
        self.with(|inner, _| {
            let small_bytes = u64::from(inner.dir_assignment.disk.scheduler().small_bytes());
            let (position, is_paused) = (inner.dirty.position(), inner.is_paused);
            let log = inner.log_mut().ok()?;
            if is_paused || log.poisoned() || log.was_truncated_since(&flush.work) {
                return None;
            }
            let taken = (log.dirty_bytes() > small_bytes).then(|| PartitionWriteBack {
                ranges: log.take_all_dirty(),
                left_bytes: 0,
                position,
            });
            if !flush.is_checkpoint {
                flush.work = log.begin_flush();
                flush.to = inner.state.flush_extends();
                flush.position = position;
            }
            taken
        })
    }

    /// Starts a flush through the journal of `dir`. With `None`, the partition stays queued and
    /// needs [`Partition::begin_flush`].
    pub(crate) fn begin_journal_flush(&self, dir: &Arc<LogDir>, usual_bytes: u32) -> Option<Flush> {
        let small_bytes = dir.disk.scheduler().small_bytes();
        self.with(|inner, _| {
            if inner.is_paused || !Arc::ptr_eq(inner.dir_assignment.dir(), dir) {
                return None;
            }
            let max_bytes = inner.credit.flush_bytes_max(usual_bytes, small_bytes);
            let work = inner.log().ok()?.begin_journal_flush(max_bytes)?;
            (inner.credit).note(work.journal_bytes() as u32, usual_bytes, small_bytes);
            Some(inner.flush_begins(work))
        })
    }

    /// Completes a flush, and returns the next one to schedule. A failed sync takes the partition
    /// offline, because the disk's content is unknown and a second sync would hide that. A flush
    /// that lacked a file descriptor was never attempted and is retried.
    pub fn finish_flush(
        &self,
        flush: Flush,
        result: std::io::Result<()>,
        now: Instant,
    ) -> FlushDue {
        self.with(|inner, effects| {
            inner.flushing = inner.flushing.saturating_sub(1);
            let failed = result.is_err();
            let Ok(log) = inner.log_mut() else {
                return FlushDue::No;
            };
            let was_cut = log.was_truncated_since(&flush.work);
            let was_superseded = flush.work.was_superseded();
            log.finish_flush(flush.work, result);
            if log.poisoned() {
                self.leave(inner, LogSlot::Offline, effects);
                return FlushDue::No;
            }
            if failed && flush.is_checkpoint {
                inner.state.checkpoint_postponed();
                return FlushDue::No;
            }
            if failed {
                return inner.state.flush_postponed(now);
            }
            if was_superseded {
                inner.state.checkpoint_postponed();
            }
            inner.dirty.clean_to(flush.position);
            // After a truncation, the flushed offsets may belong to different records.
            let to = if was_cut {
                inner.state.flushed_position()
            } else {
                flush.to
            };
            let (readable, due) = if flush.is_checkpoint {
                (inner.state.synced(to), FlushDue::No)
            } else {
                inner.state.flushed(to, now)
            };
            self.became_readable(inner, readable, effects);
            inner.wake_slowed(effects);
            due
        })
    }

    /// Writes zeros ahead to make the next small syncs cheap, if responses wait for syncs
    /// ([`ottla_storage::log::Log::write_zeros_ahead`]). Call it after a flush and its responses.
    pub fn write_zeros_ahead(&self) -> Option<WriteBack> {
        let wanted =
            |inner: &Inner| !inner.is_paused && inner.state.durability() == Durability::Commit;
        self.with(|inner, _| {
            if wanted(inner) {
                inner.log_mut().ok()?.write_zeros_ahead()
            } else {
                None
            }
        })
    }

    /// Defers the flush that an append requested, instead of queueing it. The next append or a
    /// short timer requests it again.
    pub fn defer_flush(&self, now: Instant) -> FlushDue {
        let due = self.with_lock_timeout(|inner, _| Ok(inner.state.flush_deferred(now)));
        due.unwrap_or(FlushDue::Now)
    }

    /// Handles the expiry of the flush timer. Returns true if the caller must queue the partition.
    pub fn on_flush_timer(&self) -> bool {
        self.with(|inner, _| inner.log().is_ok() && inner.state.on_timer())
    }

    /// Starts a flush that also writes the checkpoint's files. It may run concurrently with an
    /// ordinary flush. Returns `None` if there is nothing to do.
    pub fn begin_checkpoint(&self) -> Option<Flush> {
        self.checkpoint_with(Log::begin_checkpoint)
    }

    /// Starts a checkpoint of an idle log, after which its indexes can be released.
    pub fn begin_idle_checkpoint(&self) -> Option<Flush> {
        self.checkpoint_with(Log::begin_idle_checkpoint)
    }

    fn checkpoint_with(&self, begin: impl FnOnce(&Log) -> FlushWork) -> Option<Flush> {
        self.with(|inner, _| {
            if inner.is_paused {
                return None;
            }
            let work = begin(inner.log().ok()?);
            let to = inner.state.checkpoint_begins();
            if work.is_empty() {
                return None;
            }
            inner.flushing += 1;
            Some(Flush {
                work,
                to,
                is_checkpoint: true,
                position: inner.dirty.position(),
                dirty_bytes: inner.dirty_bytes(),
                dirty: inner.ranges_of_large_flush(),
            })
        })
    }

    /// Returns the bytes appended since the last checkpoint began, which recovery would have to
    /// validate after a crash.
    pub fn unchecked_bytes(&self) -> u64 {
        self.with(|inner, effects| {
            let bytes = inner.log().map_or(0, |_| inner.state.unchecked_bytes());
            effects.found_nothing = bytes == 0;
            bytes
        })
    }
}

impl Inner {
    fn flush_begins(&mut self, work: FlushWork) -> Flush {
        self.flushing += 1;
        Flush {
            work,
            to: self.state.flush_begins(),
            is_checkpoint: false,
            position: self.dirty.position(),
            dirty_bytes: self.dirty_bytes(),
            dirty: Vec::new(),
        }
    }

    fn dirty_bytes(&self) -> u64 {
        self.log().map_or(0, |log| log.dirty_bytes())
    }

    fn ranges_of_large_flush(&self) -> Vec<WriteBack> {
        let small_bytes = u64::from(self.dir_assignment.disk.scheduler().small_bytes());
        let log = self
            .log()
            .ok()
            .filter(|log| log.dirty_bytes() > small_bytes);
        log.map(|log| log.dirty_ranges()).unwrap_or_default()
    }

    /// Checks that the batch may be appended. Returns whether all in-sync replicas must have it
    /// before it is acknowledged, which is always the case for the broker's own batches.
    fn may_append(
        &mut self,
        origin: Origin,
        batch: &RecordBatch,
        wait: Option<&LazyWait<'_>>,
    ) -> Result<bool, PartitionError> {
        self.used = true;
        self.check_not_paused()?;
        self.check_leads()?;
        if !self.takes_producers() {
            return Err(self.closed_to(origin));
        }
        if self.config.is_returned && origin.is_client() {
            return Err(PartitionError::Mirror);
        }
        let by_all = wait.is_none_or(LazyWait::is_for_all);
        if by_all && (wait.is_some() || !origin.is_client()) {
            self.check_enough()?;
        }
        if origin.is_client() {
            self.dir_assignment.admit(batch.size_bytes() as u64)?;
        }
        Ok(by_all)
    }

    /// Returns what an append leaves to write-back. In the class `commit`, its flush decides that.
    pub(super) fn dirtied(&self, added_bytes: u64) -> Option<Dirtied> {
        (self.state.durability() != Durability::Commit).then(|| Dirtied {
            added_bytes,
            total_bytes: self.dirty_bytes(),
        })
    }

    fn append_at(&self, origin: Origin, now_ms: i64) -> AppendAt {
        AppendAt {
            leader_epoch: self.state.leader_epoch(),
            now_ms,
            origin,
        }
    }

    /// Whether batches may be written before they are individually accepted. A batch that is
    /// written and then rejected is truncated, but a power failure may bring it back, and it could
    /// not be distinguished from what the leader writes at that offset in the same epoch.
    fn may_write_ahead(&self, by_all: bool) -> bool {
        self.check_leads().is_ok()
            && self.takes_producers()
            && !self.config.is_returned
            && (!by_all || self.check_enough().is_ok())
    }

    /// Writes the batches that are about to be appended, unless writes are paused or the disk lacks
    /// space.
    fn write_ahead(&mut self, batches: &mut [RecordBatch], origin: Origin, now_ms: i64) {
        let size_bytes: u64 = batches.iter().map(|batch| batch.size_bytes() as u64).sum();
        if self.check_not_paused().is_err() || self.dir_assignment.admit(size_bytes).is_err() {
            return;
        }
        let at = self.append_at(origin, now_ms);
        if let Ok(log) = self.log_mut() {
            log.write_ahead(batches, &at);
        }
    }

    /// Notifies the log that a client's batch was rejected.
    pub(super) fn refuse(&mut self, header: &BatchHeader, origin: Origin) {
        if let (true, Ok(log)) = (origin.is_client(), self.log_mut()) {
            log.refused(header);
        }
    }

    /// Checks a commit condition. It fails once its leader epoch has ended, because the new leader
    /// may have other records at those offsets.
    fn is_committed(&self, commit_condition: CommitCondition) -> Result<bool, PartitionError> {
        self.log()?;
        self.check_leads()?;
        if commit_condition.leader_epoch != self.state.leader_epoch() {
            return Err(PartitionError::NotLeader);
        }
        let reached = if commit_condition.by_all {
            self.state.high_watermark()
        } else {
            self.state.kept_here()
        };
        match reached >= commit_condition.end {
            true => Ok(true),
            false if commit_condition.by_all && !self.state.insync.is_enough() => {
                Err(PartitionError::TooFewInSyncAfterAppend)
            }
            false => Ok(false),
        }
    }

    /// Registers `wait` for the high watermark, or for the flush if only the leader must have the
    /// records.
    fn await_commit(&mut self, commit_condition: CommitCondition, wait: Arc<ProduceWait>) {
        let waits = if commit_condition.by_all {
            &mut self.produces
        } else {
            &mut self.slowed
        };
        insert(waits, commit_condition.end, wait);
    }

    pub(super) fn check_enough(&self) -> Result<(), PartitionError> {
        let insync = &self.state.insync;
        if insync.is_enough() {
            Ok(())
        } else {
            Err(PartitionError::TooFewInSync {
                in_sync: insync.assignment().isr.len(),
            })
        }
    }

    /// Wakes the produce requests whose records are now flushed.
    pub(super) fn wake_slowed(&mut self, effects: &mut Effects) {
        let flushed = self.state.flushed_to();
        while let Some(waits) = self.slowed.allocated()
            && let Some((_, wait)) = waits.pop_front_if(|(at, _)| *at <= flushed)
        {
            effects.produces.push(wait);
        }
    }

    /// Whether to throttle this append: it is from a client, its durability class does not wait for
    /// the disk, and the dirty budget is exhausted or the disk is behind.
    pub(super) fn is_to_be_slowed(&self, origin: Origin) -> bool {
        origin.is_client()
            && match self.state.durability() {
                Durability::Commit => false,
                Durability::Interval => self.dirty.is_spent() || self.is_disk_behind(),
                Durability::Memory => self.dirty.is_spent(),
            }
    }

    /// Whether the disk has so much to write that a sync would be late, and this log contributes.
    fn is_disk_behind(&self) -> bool {
        let dir = self.dir_assignment.dir();
        let scheduler = dir.disk.scheduler();
        self.state.unflushed_bytes() > u64::from(scheduler.small_bytes())
            && (scheduler.bytes_per_second()).is_some_and(|bytes| dir.dirty.used_bytes() > bytes)
    }
}

/// Inserts a wait in offset order. A duplicate batch may wait for an offset before the newest one.
fn insert(
    waits: &mut VecDeque<(Offset, Arc<ProduceWait>)>,
    end_offset: Offset,
    wait: Arc<ProduceWait>,
) {
    let at = waits.partition_point(|(offset, _)| *offset <= end_offset);
    waits.insert(at, (end_offset, wait));
}
