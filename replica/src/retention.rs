//! Retention: deletes the segments that no policy keeps.
//!
//! Each log maintenance thread has one [`RetentionRunner`]. A round computes new log start offsets,
//! checkpoints all of them in one write, advances the logs, removes the segments below (including
//! those left by DeleteRecords), and deletes their files after `file.delete.delay.ms`. After a
//! crash at any point, a log starts at its old or its new offset. If a segment may be younger than
//! its batch headers claim, its records are scanned first, a few megabytes per call.
//!
//! `ottla_storage` finds the expired segments, `crate::deletion` decides which of them may go, and
//! `crate::log_starts` writes the checkpoint.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_storage::log::{AgeCheck, Expired, OldFiles};
use parking_lot::Mutex;

use crate::clock::Clock;
use crate::deletion::skips_file_delay;
use crate::flusher::{FlushQueue, Job};
use crate::log_dirs::LogDir;
use crate::log_starts::LogStarts;
use crate::partition::{Partition, PartitionError};
use crate::scope::ScopedLogs;
use crate::task::Notifier;
use crate::tombstones::{TombstoneGuards, Waiter};
use ottla_config::Config;
use ottla_metrics::Metrics;

/// The delay before the first retention check, as in Kafka.
const FIRST_CHECK_AFTER: Duration = Duration::from_secs(30);
/// The retry interval after a failed write, or when a checkpoint must come first.
const RETRY_EVERY: Duration = Duration::from_secs(2);
/// The number of bytes scanned per call, before other tasks get to run.
const WALK_BYTES: u64 = 8 << 20;

/// The files that are scheduled for deletion.
#[derive(Default)]
pub struct Retention {
    trash: Mutex<Trash>,
    notifier: Arc<Notifier>,
}

/// Files removed from their logs, keyed by deletion time. The sequence number distinguishes equal
/// times.
#[derive(Default)]
struct Trash {
    files: BTreeMap<(Instant, u64), OldFiles>,
    count: u64,
}

impl Retention {
    /// Returns the notifier that is notified when files are scheduled for deletion.
    pub(crate) fn notifier(&self) -> Arc<Notifier> {
        Arc::clone(&self.notifier)
    }

    /// Schedules the files for deletion at `at`. With `None`, this process never deletes them, and
    /// the next startup does.
    pub fn discard(&self, old: OldFiles, at: Option<Instant>) {
        let Some(at) = at.filter(|_| !old.is_empty()) else {
            return;
        };
        let mut trash = self.trash.lock();
        trash.count += 1;
        let key = (at, trash.count);
        trash.files.insert(key, old);
        drop(trash);
        // Wake the retention task, so that it recomputes its next deadline.
        self.notifier.notify();
    }

    /// Removes the segments below a log's local start, and schedules their files for deletion.
    /// Returns whether a checkpoint would allow more to be removed.
    pub fn remove_old_segments(
        &self,
        partition: &Partition,
        now: Instant,
    ) -> Result<bool, PartitionError> {
        let (old, more) = partition.delete_old_segments()?;
        schedule_deletion(self, partition, old, now);
        Ok(more)
    }

    /// Takes all scheduled files, due or not.
    fn all(&self) -> Vec<OldFiles> {
        let files = std::mem::take(&mut self.trash.lock().files);
        files.into_values().collect()
    }

    /// Takes the files that are due, and returns when the next ones are.
    fn due(&self, now: Instant) -> (Vec<OldFiles>, Option<Instant>) {
        let mut trash = self.trash.lock();
        let mut due = Vec::new();
        while let Some(first) = trash.files.first_entry() {
            let at = first.key().0;
            if at > now {
                return (due, Some(at));
            }
            due.push(first.remove());
        }
        (due, None)
    }
}

/// A partition and its expired segments.
type Found = (Arc<Partition>, Expired);

/// The parts of the broker that retention works on.
pub(crate) struct RetentionParts {
    pub(crate) logs: ScopedLogs,
    pub(crate) retention: Arc<Retention>,
    pub(crate) tombstones: Arc<TombstoneGuards>,
    pub(crate) log_starts: Arc<LogStarts>,
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) clock: Arc<dyn Clock>,
}

/// Runs retention; see the module documentation.
pub(crate) struct RetentionRunner {
    parts: RetentionParts,
    next_check: Instant,
    check_every: Duration,
    /// The new log start offsets that could not be checkpointed.
    unsaved: Vec<Found>,
    /// The logs whose segments below the log start offset cannot be removed until a checkpoint.
    held_up: Vec<Arc<Partition>>,
    /// The segments whose records are being scanned for their age.
    age_checks: VecDeque<(Arc<Partition>, AgeCheck)>,
    next_retry: Option<Instant>,
}

impl RetentionRunner {
    pub(crate) fn new(parts: RetentionParts, config: &Config, now: Instant) -> RetentionRunner {
        let check_every = Duration::from_millis(config.log_retention_check_interval_ms);
        RetentionRunner {
            parts,
            next_check: now + check_every.min(FIRST_CHECK_AFTER),
            check_every,
            unsaved: Vec::new(),
            held_up: Vec::new(),
            age_checks: VecDeque::new(),
            next_retry: None,
        }
    }

    /// Makes the next check due immediately, because disk space is low.
    pub(crate) fn hurry(&mut self, now: Instant) {
        self.next_check = self.next_check.min(now);
    }

    /// Runs the work that is due. Returns the time of the next run.
    pub(crate) fn run(&mut self, now: Instant) -> Instant {
        let check = now >= self.next_check;
        let mut logs = Vec::from_iter(self.walk());
        if check {
            self.next_check = now + self.check_every;
            self.unsaved.clear();
            logs = self.parts.logs.partitions();
        }
        let mut found = self.look_for_expired(logs);
        if check || !found.is_empty() || self.next_retry.is_some_and(|at| now >= at) {
            self.next_retry = None;
            found.append(&mut self.unsaved);
            let mut moved = self.move_log_starts(found);
            moved.append(&mut self.held_up);
            self.delete(moved, now);
            if !self.unsaved.is_empty() || !self.held_up.is_empty() {
                self.next_retry = Some(now + RETRY_EVERY);
            }
        }
        let skips_delay = |dir: &Arc<LogDir>| skips_file_delay(dir.space.state());
        let (due, next_due) = if self.parts.logs.online().iter().any(skips_delay) {
            (self.parts.retention.all(), None)
        } else {
            self.parts.retention.due(now)
        };
        for old in due {
            self.parts.flush.push(Job::RemoveFiles(old));
        }
        let walk = (!self.age_checks.is_empty()).then_some(now);
        let others = [self.next_retry, next_due, walk].into_iter().flatten();
        others.fold(self.next_check, Instant::min)
    }

    /// Checks each log, and returns those with expired segments, which now request a later log
    /// start offset.
    fn look_for_expired(&mut self, logs: Vec<Arc<Partition>>) -> Vec<Found> {
        let now_ms = self.parts.clock.wall_ms();
        let mut found = Vec::new();
        for partition in logs {
            let guard = self
                .parts
                .tombstones
                .guard_of(&self.parts.logs.all_partitions, &partition);
            let cleared_to = guard.map(|guard| guard.cleared_to);
            let check = match partition.expire(cleared_to, now_ms) {
                Ok(check) => check,
                Err(PartitionError::NotHosted | PartitionError::Offline) => continue,
                Err(error) => {
                    tracing::warn!(?partition, %error, "the retention check of a log failed");
                    continue;
                }
            };
            if check.is_guarded {
                self.parts
                    .tombstones
                    .request_check(&partition, Waiter::Retention);
            }
            let walked = |age_check: &(Arc<Partition>, _)| Arc::ptr_eq(&age_check.0, &partition);
            if let Some(age_check) = check
                .age_check
                .filter(|_| !self.age_checks.iter().any(walked))
            {
                self.age_checks
                    .push_back((Arc::clone(&partition), age_check));
            }
            found.extend(check.expired.map(|expired| (partition, expired)));
        }
        found
    }

    /// Continues the scan of a segment's records. Returns its partition once the scan is complete.
    fn walk(&mut self) -> Option<Arc<Partition>> {
        let (partition, check) = self.age_checks.front_mut()?;
        match check.step(WALK_BYTES) {
            Ok(false) => return None,
            Ok(true) => partition.note_age(check),
            // The segment is kept, and the next check restarts the scan.
            Err(error) => {
                tracing::warn!(?partition, %error, "could not determine the age of a segment");
                self.age_checks.pop_front();
                return None;
            }
        }
        self.age_checks.pop_front().map(|(partition, _)| partition)
    }

    /// Checkpoints the new log start offsets, then advances the logs to them.
    fn move_log_starts(&mut self, found: Vec<Found>) -> Vec<Arc<Partition>> {
        if found.is_empty() {
            return Vec::new();
        }
        let write = |dir: Arc<LogDir>| self.parts.log_starts.write(&dir).err().zip(Some(dir));
        let online = self.parts.logs.online();
        let failed: Vec<_> = online.into_iter().filter_map(write).collect();
        if let Some((error, _)) = failed.first() {
            tracing::warn!(%error, "could not checkpoint the log start offsets: retention deletes \
                 nothing in that directory");
        }
        let mut moved = Vec::new();
        for (partition, expired) in found {
            if failed.iter().any(|(_, dir)| partition.is_in(dir)) {
                self.unsaved.push((partition, expired));
                continue;
            }
            if partition.log_start_saved(expired.log_start_offset) {
                self.parts.metrics.expired(&expired.segments);
            }
            partition.write_history();
            moved.push(partition);
        }
        moved
    }

    fn delete(&mut self, partitions: Vec<Arc<Partition>>, now: Instant) {
        let mut seen = BTreeSet::new();
        for partition in partitions {
            if !seen.insert(Arc::as_ptr(&partition)) {
                continue;
            }
            match self.parts.retention.remove_old_segments(&partition, now) {
                Ok(more) => {
                    if more {
                        self.parts
                            .flush
                            .push(Job::Checkpoint(Arc::clone(&partition)));
                        self.held_up.push(partition);
                    }
                }
                Err(PartitionError::NotHosted | PartitionError::Offline) => {}
                Err(error) => {
                    tracing::warn!(?partition, %error, "could not remove expired segments");
                }
            }
        }
    }
}

fn schedule_deletion(retention: &Retention, partition: &Partition, old: OldFiles, now: Instant) {
    if old.is_empty() {
        return;
    }
    tracing::info!(
        ?partition,
        segments = old.segments,
        size_bytes = old.size_bytes,
        "deleted old segments"
    );
    let delay_ms = partition.config().file_delete_delay_ms.unsigned_abs();
    let at = now.checked_add(Duration::from_millis(delay_ms));
    retention.discard(old, at);
}

#[cfg(test)]
mod tests;
