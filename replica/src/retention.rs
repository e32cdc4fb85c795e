//! Retention: segments that no policy keeps leave their logs.
//!
//! One [`Keeper`] lives in each housekeeper's thread. A round wants new log starts, saves all of
//! them with one write of their file, moves the logs there, takes the segments below out (also
//! those that DeleteRecords has left behind) and removes their files after `file.delete.delay.ms`.
//! A crash anywhere leaves a log that begins at its old or its new start. Where a segment may be
//! younger than it claims, its records are walked first, some megabytes in each call.
//! Deliberately absent: what a log must keep (`ottla_storage`), the file (`crate::log_starts`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_storage::log::{AgeCheck, Expired, OldFiles};
use parking_lot::Mutex;

use crate::clock::Clock;
use crate::flusher::{FlushQueue, Job};
use crate::hold::Hold;
use crate::log_dirs::{LogDir, Room};
use crate::log_starts::LogStarts;
use crate::partition::{Look, Partition, PartitionError};
use crate::scope::ScopedLogs;
use crate::task::Notifier;
use crate::tombstones::{TombstoneGuards, Waiter};
use ottla_config::Config;
use ottla_metrics::Metrics;

/// Kafka waits as long before it looks for the first time.
const FIRST_CHECK_AFTER: Duration = Duration::from_secs(30);
/// After a failed write, or when a checkpoint must come first.
const RETRY_EVERY: Duration = Duration::from_secs(2);
/// So much is walked before others get their turn.
const WALK_BYTES: u64 = 8 << 20;

/// What waits for its time.
#[derive(Default)]
pub struct Retention {
    trash: Mutex<Trash>,
    notifier: Arc<Notifier>,
}

/// Files that have left their logs, by when they are to be removed; the number keeps equal times
/// apart.
#[derive(Default)]
struct Trash {
    files: BTreeMap<(Instant, u64), OldFiles>,
    count: u64,
}

impl Retention {
    /// It is notified when files are scheduled for removal.
    pub(crate) fn notifier(&self) -> Arc<Notifier> {
        Arc::clone(&self.notifier)
    }

    /// The files are to be removed at that time; `None` is never, as far as this process lasts:
    /// the next start removes them.
    pub fn discard(&self, old: OldFiles, at: Option<Instant>) {
        let Some(at) = at.filter(|_| !old.is_empty()) else {
            return;
        };
        let mut trash = self.trash.lock();
        trash.count += 1;
        let key = (at, trash.count);
        trash.files.insert(key, old);
        drop(trash);
        // So that the keeper knows when to come again.
        self.notifier.notify();
    }

    /// Everything, whenever it is due.
    fn all(&self) -> Vec<OldFiles> {
        let files = std::mem::take(&mut self.trash.lock().files);
        files.into_values().collect()
    }

    /// What is due, and when the rest is.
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

/// A log and the segments that it need not keep.
type Found = (Arc<Partition>, Expired);

/// The parts of the broker that retention works on.
pub(crate) struct KeeperParts {
    pub(crate) logs: ScopedLogs,
    pub(crate) retention: Arc<Retention>,
    pub(crate) hold: Arc<Hold>,
    pub(crate) tombstones: Arc<TombstoneGuards>,
    pub(crate) log_starts: Arc<LogStarts>,
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) clock: Arc<dyn Clock>,
}

/// Does the work of retention; see the module's description.
pub(crate) struct Keeper {
    parts: KeeperParts,
    next_check: Instant,
    check_every: Duration,
    /// Log starts that could not be saved.
    unsaved: Vec<Found>,
    /// Logs with segments below their start, which a checkpoint keeps for now.
    held_up: Vec<Arc<Partition>>,
    /// Segments whose records are being walked.
    doubts: VecDeque<(Arc<Partition>, AgeCheck)>,
    next_retry: Option<Instant>,
}

impl Keeper {
    pub(crate) fn new(parts: KeeperParts, config: &Config, now: Instant) -> Keeper {
        let check_every = Duration::from_millis(config.log_retention_check_interval_ms);
        Keeper {
            parts,
            next_check: now + check_every.min(FIRST_CHECK_AFTER),
            check_every,
            unsaved: Vec::new(),
            held_up: Vec::new(),
            doubts: VecDeque::new(),
            next_retry: None,
        }
    }

    /// There is little room: looks now.
    pub(crate) fn hurry(&mut self, now: Instant) {
        self.next_check = self.next_check.min(now);
    }

    /// Does what is due; returns when it wants to be called again.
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
        let short = |dir: &Arc<LogDir>| dir.space.room() != Room::Ample;
        let (due, next_due) = match self.parts.logs.online().iter().any(short) {
            // Readers keep the files they have open: nobody needs the delay.
            true => (self.parts.retention.all(), None),
            false => self.parts.retention.due(now),
        };
        for old in due {
            self.parts.flush.push(Job::RemoveFiles(old));
        }
        let walk = (!self.doubts.is_empty()).then_some(now);
        let others = [self.next_retry, next_due, walk].into_iter().flatten();
        others.fold(self.next_check, Instant::min)
    }

    /// Every log is looked at; those with segments to lose want to begin behind these.
    fn look_for_expired(&mut self, logs: Vec<Arc<Partition>>) -> Vec<Found> {
        let now_ms = self.parts.clock.wall_ms();
        let mut found = Vec::new();
        for partition in logs {
            let held_from = self.parts.hold.on(&partition);
            let guard = self
                .parts
                .tombstones
                .guard_of(&self.parts.logs.all_partitions, &partition);
            let cleared_to = guard.map(|guard| guard.cleared_to);
            let Look {
                expired,
                doubt,
                is_guarded,
            } = match partition.expire(held_from, cleared_to, now_ms) {
                Ok(looked) => looked,
                Err(PartitionError::NotHosted | PartitionError::Offline) => continue,
                Err(error) => {
                    tracing::warn!(?partition, %error, "retention could not look at a log");
                    continue;
                }
            };
            if is_guarded {
                self.parts
                    .tombstones
                    .request_check(&partition, Waiter::Retention);
            }
            let walked = |doubt: &(Arc<Partition>, _)| Arc::ptr_eq(&doubt.0, &partition);
            if let Some(doubt) = doubt.filter(|_| !self.doubts.iter().any(walked)) {
                self.doubts.push_back((Arc::clone(&partition), doubt));
            }
            found.extend(expired.map(|expired| (partition, expired)));
        }
        found
    }

    /// Walks on through a segment; answers its log when that is done.
    fn walk(&mut self) -> Option<Arc<Partition>> {
        let (partition, check) = self.doubts.front_mut()?;
        match check.step(WALK_BYTES) {
            Ok(false) => return None,
            Ok(true) => partition.note_age(check),
            // It stays, and the next look begins anew.
            Err(error) => {
                tracing::warn!(?partition, %error, "the age of a segment could not be found out");
                self.doubts.pop_front();
                return None;
            }
        }
        self.doubts.pop_front().map(|(partition, _)| partition)
    }

    /// Saves the new log starts, then moves the logs there.
    fn move_log_starts(&mut self, found: Vec<Found>) -> Vec<Arc<Partition>> {
        if found.is_empty() {
            return Vec::new();
        }
        let (failed, error) = self.parts.log_starts.write_all(&self.parts.logs.online());
        if let Some(error) = error {
            tracing::warn!(%error, "log starts could not be saved: nothing is deleted there");
        }
        let mut moved = Vec::new();
        for (partition, expired) in found {
            if failed.iter().any(|dir| partition.is_in(dir)) {
                self.unsaved.push((partition, expired));
                continue;
            }
            let start = expired.log_start_offset;
            // Otherwise DeleteRecords or the leader has taken the records before.
            if partition
                .marks()
                .is_ok_and(|it| it.log_start_offset < start)
            {
                self.parts.hold.note_removal(&partition, start);
            }
            partition.log_start_saved(start);
            partition.write_history();
            self.parts.metrics.expired(&expired.segments);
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
            match partition.delete_old_segments() {
                Ok((old, more)) => {
                    throw_away(&self.parts.retention, &partition, old, now);
                    if more {
                        self.parts
                            .flush
                            .push(Job::Checkpoint(Arc::clone(&partition)));
                        self.held_up.push(partition);
                    }
                }
                Err(PartitionError::NotHosted | PartitionError::Offline) => {}
                Err(error) => {
                    tracing::warn!(?partition, %error, "old segments could not be taken away");
                }
            }
        }
    }
}

fn throw_away(retention: &Retention, partition: &Partition, old: OldFiles, now: Instant) {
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
