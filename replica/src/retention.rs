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

use crate::cleaner::Waiter;
use crate::flusher::Job;
use crate::housekeeper::Scope;
use crate::log_dirs::{LogDir, Room};
use crate::log_starts;
use crate::manager::ReplicaManager;
use crate::partition::{Look, Partition, PartitionError};
use crate::task::Notifier;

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
    pub fn notifier(&self) -> Arc<Notifier> {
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

/// Does the work of retention; see the module's description.
pub struct Keeper {
    scope: Scope,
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
    pub fn new(replicas: &ReplicaManager, scope: Scope, now: Instant) -> Keeper {
        let check_every = Duration::from_millis(replicas.config.log_retention_check_interval_ms);
        Keeper {
            scope,
            next_check: now + check_every.min(FIRST_CHECK_AFTER),
            check_every,
            unsaved: Vec::new(),
            held_up: Vec::new(),
            doubts: VecDeque::new(),
            next_retry: None,
        }
    }

    /// There is little room: looks now.
    pub fn hurry(&mut self, now: Instant) {
        self.next_check = self.next_check.min(now);
    }

    /// Does what is due; returns when it wants to be called again.
    pub fn run(&mut self, replicas: &Arc<ReplicaManager>, now: Instant) -> Instant {
        let check = now >= self.next_check;
        let mut logs = Vec::from_iter(self.walk());
        if check {
            self.next_check = now + self.check_every;
            self.unsaved.clear();
            logs = self.scope.partitions(replicas);
        }
        let mut found = self.look_for_expired(replicas, logs);
        if check || !found.is_empty() || self.next_retry.is_some_and(|at| now >= at) {
            self.next_retry = None;
            found.append(&mut self.unsaved);
            let mut moved = self.move_log_starts(replicas, found);
            moved.append(&mut self.held_up);
            self.delete(replicas, moved, now);
            if !self.unsaved.is_empty() || !self.held_up.is_empty() {
                self.next_retry = Some(now + RETRY_EVERY);
            }
        }
        let short = |dir: &Arc<LogDir>| dir.space.room() != Room::Ample;
        let (due, next_due) = match self.scope.online(replicas).iter().any(short) {
            // Readers keep the files they have open: nobody needs the delay.
            true => (replicas.retention.all(), None),
            false => replicas.retention.due(now),
        };
        for old in due {
            replicas.flush.push(Job::RemoveFiles(old));
        }
        let walk = (!self.doubts.is_empty()).then_some(now);
        let others = [self.next_retry, next_due, walk].into_iter().flatten();
        others.fold(self.next_check, Instant::min)
    }

    /// Every log is looked at; those with segments to lose want to begin behind these.
    fn look_for_expired(
        &mut self,
        replicas: &ReplicaManager,
        logs: Vec<Arc<Partition>>,
    ) -> Vec<Found> {
        let now_ms = replicas.clock.wall_ms();
        let mut found = Vec::new();
        for partition in logs {
            let held_from = replicas.hold.on(replicas, &partition);
            let guard = replicas.cleaner.guard_of(replicas, &partition);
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
                replicas.cleaner.ask_to_clear(&partition, Waiter::Retention);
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
    fn move_log_starts(
        &mut self,
        replicas: &ReplicaManager,
        found: Vec<Found>,
    ) -> Vec<Arc<Partition>> {
        if found.is_empty() {
            return Vec::new();
        }
        let (failed, error) = log_starts::write_all(replicas, &self.scope.online(replicas));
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
                replicas.hold.note_removal(replicas, &partition, start);
            }
            partition.log_start_saved(start);
            partition.write_history();
            replicas.metrics.expired(&expired.segments);
            moved.push(partition);
        }
        moved
    }

    fn delete(&mut self, replicas: &ReplicaManager, partitions: Vec<Arc<Partition>>, now: Instant) {
        let mut seen = BTreeSet::new();
        for partition in partitions {
            if !seen.insert(Arc::as_ptr(&partition)) {
                continue;
            }
            match partition.delete_old_segments() {
                Ok((old, more)) => {
                    throw_away(replicas, &partition, old, now);
                    if more {
                        replicas.flush.push(Job::Checkpoint(Arc::clone(&partition)));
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

fn throw_away(replicas: &ReplicaManager, partition: &Partition, old: OldFiles, now: Instant) {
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
    replicas.retention.discard(old, at);
}

#[cfg(test)]
mod tests;
