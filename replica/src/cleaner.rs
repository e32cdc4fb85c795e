//! Compaction of logs: which one is next, and what becomes of those that cannot be compacted.
//!
//! One thread of low priority for each log directory runs [`Cleaner::run`], so that a disk that
//! hangs holds nobody else's logs. It looks at all logs of compacted topics there and works on
//! those that are due, the dirtiest first, and on those that an administrator asked for
//! before these. A log whose bytes contradict themselves is marked and left alone until somebody
//! asks for it again; errors of the disk are tried again with the next look. Reading and writing
//! is held to `log.cleaner.io.max.bytes.per.second`; of that and of the memory for keys each
//! thread has an equal share.
//! Deliberately absent: how a log is compacted (`ottla_storage`), threads and sleep (the caller's).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ottla_metrics::CleanerSample;
use ottla_protocol::types::{Offset, TopicId};
use ottla_storage::log::OldFiles;
use ottla_storage::log::compact::{
    Cleanable, CompactionError, CompactionLimits, CompactionStats, LogAccess as _, TombstoneGuard,
    compact,
};
use parking_lot::Mutex;
use rand::Rng;

use crate::flusher::Job;
use crate::housekeeper::Scope;
use crate::manager::ReplicaManager;
use crate::partition::{Partition, PartitionError};
use crate::task::Notifier;

mod pace;

pub(crate) use pace::Throttle;
pub use pace::{Courtesy, Pause};

type Id = (TopicId, i32);

/// Who waits for tombstones to be cleared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Waiter {
    Compaction,
    Retention,
}

/// Why an administrator's wish was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CompactRefused {
    #[error("there is no such topic on this broker")]
    UnknownTopic,
    #[error("its cleanup.policy does not contain compact")]
    NotCompacted,
    #[error("log.cleaner.enable is false")]
    Disabled,
}

#[derive(Debug, Default)]
struct Counters {
    sample: Mutex<CleanerSample>,
    /// By log directory, or for all of them.
    max_dirty_percent: Mutex<BTreeMap<Option<Arc<str>>, u64>>,
}

/// The state of compaction in one broker.
#[derive(Default)]
pub struct Cleaner {
    asked: Mutex<BTreeSet<Id>>,
    /// Rounds are under way there.
    at_work_on: Mutex<BTreeSet<Id>>,
    /// Logs that no round gets through, and why.
    uncleanable: Mutex<BTreeMap<Id, String>>,
    counters: Counters,
    stopping: AtomicBool,
    /// One for the task of each log directory.
    notifiers: Vec<Arc<Notifier>>,
    on_guarded: OnceLock<Box<dyn Fn(TopicId, Waiter) + Send + Sync>>,
}

/// A log that is due.
struct Candidate {
    partition: Arc<Partition>,
    ratio: f64,
}

impl Cleaner {
    pub(crate) fn new(log_dirs: usize) -> Cleaner {
        Cleaner {
            notifiers: (0..log_dirs).map(|_| Arc::default()).collect(),
            ..Cleaner::default()
        }
    }

    /// The notifier of a log directory, by its number. A request for compaction notifies all.
    pub fn notifier(&self, log_dir: usize) -> Arc<Notifier> {
        Arc::clone(&self.notifiers[log_dir])
    }

    /// From now on the tombstones of topics with several partitions expire only after
    /// [`Partition::guard_tombstones`] has cleared them. `check` hears where some wait for that.
    pub fn guard_tombstones(&self, check: impl Fn(TopicId, Waiter) + Send + Sync + 'static) {
        let _ = self.on_guarded.set(Box::new(check));
    }

    /// `None` where tombstones need no clearing. The first guard of a partition clears nothing.
    pub(crate) fn guard_of(
        &self,
        replicas: &ReplicaManager,
        partition: &Partition,
    ) -> Option<Arc<TombstoneGuard>> {
        self.on_guarded.get()?;
        if !partition.config().cleanup_policy.compact || !may_share_keys(replicas, partition) {
            return None;
        }
        if partition.tombstone_guard().is_none() {
            partition.guard_tombstones(TombstoneGuard::new(|_| false, Offset::ZERO));
        }
        partition.tombstone_guard()
    }

    pub(crate) fn ask_to_clear(&self, partition: &Partition, waiter: Waiter) {
        if let Some(check) = self.on_guarded.get() {
            check(partition.topic_id, waiter);
        }
    }

    /// Ends a round under way as soon as it reads or writes again.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Compacts a topic as soon as possible, however clean it is, everything that is committed
    /// now; answers how many partitions that concerns here.
    pub fn compact_topic(
        &self,
        replicas: &ReplicaManager,
        topic: &str,
    ) -> Result<usize, CompactRefused> {
        if !replicas.live_config().log_cleaner.enable {
            return Err(CompactRefused::Disabled);
        }
        let hosted = replicas.partitions.topic(topic);
        let hosted = hosted.ok_or(CompactRefused::UnknownTopic)?;
        let partitions: Vec<_> = hosted.partitions.iter().flatten().collect();
        let compacted = |partition: &&&Arc<Partition>| partition.config().cleanup_policy.compact;
        if partitions.iter().find(compacted).is_none() {
            return Err(CompactRefused::NotCompacted);
        }
        let mut asked = self.asked.lock();
        asked.extend(partitions.iter().map(|partition| id(partition)));
        drop(asked);
        self.notifiers.iter().for_each(|notifier| notifier.notify());
        Ok(partitions.len())
    }

    /// Looks at every log there and compacts what is due; returns when to look again.
    pub fn run(&self, replicas: &Arc<ReplicaManager>, scope: &Scope, pause: Pause<'_>) -> Instant {
        let config = replicas.live_config();
        if config.log_cleaner.enable && config.log_cleaner.threads > 0 {
            self.compact_asked(replicas, scope, pause);
            for candidate in self.candidates(replicas, scope) {
                if self.is_stopping() {
                    break;
                }
                self.compact_fully(replicas, &candidate.partition, pause);
            }
        }
        let begins_later = scope.take(replicas, |dir| &dir.log_start_moved);
        let thinned = match begins_later {
            true => scope.partitions(replicas),
            false => compacted(replicas, scope),
        };
        for partition in thinned {
            partition.shrink_history(&|| !self.is_stopping());
        }
        replicas.clock.now() + Duration::from_millis(config.log_cleaner.backoff_ms)
    }

    fn compact_asked(&self, replicas: &Arc<ReplicaManager>, scope: &Scope, pause: Pause<'_>) {
        for partition in self.take_asked(replicas, scope) {
            self.uncleanable.lock().remove(&id(&partition));
            if let Err(error) = seal(replicas, &partition) {
                tracing::warn!(?partition, %error, "a log to be compacted could not be sealed");
            }
            self.compact_fully(replicas, &partition, pause);
        }
    }

    /// What was asked for here; what is gone is forgotten.
    fn take_asked(&self, replicas: &ReplicaManager, scope: &Scope) -> Vec<Arc<Partition>> {
        let mut taken = Vec::new();
        self.asked.lock().retain(|id| {
            let partition = hosted(replicas, *id);
            let stays = partition.as_ref().is_some_and(|one| !scope.includes(one));
            taken.extend(partition.filter(|_| !stays));
            stays
        });
        taken
    }

    /// Logs that are due, the dirtiest first.
    fn candidates(&self, replicas: &ReplicaManager, scope: &Scope) -> Vec<Candidate> {
        let now_ms = replicas.clock.wall_ms();
        let (mut due, mut dirtiest) = (Vec::new(), 0.0f64);
        for partition in compacted(replicas, scope) {
            let Some(cleanable) = self.look(replicas, &partition, now_ms) else {
                continue;
            };
            let ratio = cleanable.dirty_ratio();
            dirtiest = dirtiest.max(ratio);
            if cleanable.is_due(partition.config().min_cleanable_dirty_ratio) {
                due.push(Candidate { partition, ratio });
            }
        }
        self.uncleanable
            .lock()
            .retain(|id, _| hosted(replicas, *id).is_some());
        let percent = (dirtiest * 100.0) as u64;
        let mut all = self.counters.max_dirty_percent.lock();
        all.insert(scope.path(), percent);
        drop(all);
        due.sort_by(|a, b| b.ratio.total_cmp(&a.ratio));
        due
    }

    /// `None`: not compacted, or nothing that could be done about it.
    fn look(
        &self,
        replicas: &ReplicaManager,
        partition: &Arc<Partition>,
        now_ms: i64,
    ) -> Option<Cleanable> {
        // What is compacted while it is copied may come back to life in the copy.
        if self.uncleanable.lock().contains_key(&id(partition)) || partition.is_moving() {
            return None;
        }
        match partition.cleanable(replicas.hold.on(replicas, partition), now_ms) {
            Ok(cleanable) => cleanable,
            Err(PartitionError::NotHosted | PartitionError::Offline) => None,
            Err(error) => {
                tracing::warn!(?partition, %error, "compaction could not look at a log");
                None
            }
        }
    }

    /// Rounds until nothing is dirty: more than one when the table of keys is too small.
    fn compact_fully(
        &self,
        replicas: &Arc<ReplicaManager>,
        partition: &Arc<Partition>,
        pause: Pause<'_>,
    ) {
        // Before the look whether it is being moved: the mover looks the other way round.
        self.at_work_on.lock().insert(id(partition));
        self.compact_rounds(replicas, partition, pause);
        self.at_work_on.lock().remove(&id(partition));
    }

    /// Whether a round is under way there. A move that began before sees none begin.
    pub fn is_at_work_on(&self, partition: &Partition) -> bool {
        self.at_work_on.lock().contains(&id(partition))
    }

    fn compact_rounds(
        &self,
        replicas: &Arc<ReplicaManager>,
        partition: &Arc<Partition>,
        pause: Pause<'_>,
    ) {
        loop {
            let now_ms = replicas.clock.wall_ms();
            let Some(cleanable) = self.look(replicas, partition, now_ms) else {
                return;
            };
            if cleanable.dirty_bytes == 0 {
                return;
            }
            match self.round(replicas, partition, &cleanable, pause) {
                Ok(stats) if stats.map_full => {}
                Ok(_) => return,
                Err(error) => return self.failed(partition, &error),
            }
        }
    }

    fn round(
        &self,
        replicas: &Arc<ReplicaManager>,
        partition: &Arc<Partition>,
        cleanable: &Cleanable,
        pause: Pause<'_>,
    ) -> Result<CompactionStats, CompactionError> {
        let config = replicas.live_config();
        let topic = partition.config();
        let limits = CompactionLimits {
            map_memory_bytes: config.log_cleaner.dedupe_buffer_size / threads(replicas),
            map_load_factor: config.log_cleaner.io_buffer_load_factor,
            // One for reading and one for writing.
            io_buffer_bytes: config.log_cleaner.io_buffer_size / 2,
            delete_retention_ms: topic.delete_retention_ms,
            now_ms: replicas.clock.wall_ms(),
            hash_key: replicas.rng.lock().random(),
        };
        let began = replicas.clock.now();
        let share = config.log_cleaner.io_max_bytes_per_second / threads(replicas) as f64;
        let mut throttle = Throttle::new(share, began);
        let courtesy = Courtesy::default();
        let mut pace = |bytes| {
            courtesy.let_others_run(&*replicas.clock);
            let wait = throttle.passed(bytes, replicas.clock.now());
            (wait.is_zero() || pause(wait)) && !self.is_stopping()
        };
        let delay = Duration::from_millis(topic.file_delete_delay_ms.unsigned_abs());
        let mut old_files = |old: OldFiles| {
            if old.replaced.is_some() {
                return replicas.flush.push(Job::RemoveFiles(old));
            }
            let at = replicas.clock.now().checked_add(delay);
            replicas.retention.discard(old, at);
        };
        self.guard_of(replicas, partition);
        let stats = compact(&**partition, cleanable, limits, &mut pace, &mut old_files)?;
        if stats.is_guarded {
            self.ask_to_clear(partition, Waiter::Compaction);
        }
        if stats.records_kept < stats.records_read {
            let end = cleanable.first_uncleanable;
            replicas.hold.note_removal(replicas, partition, end);
        }
        // It writes the new indexes.
        replicas.flush.push(Job::Checkpoint(Arc::clone(partition)));
        let took = replicas.clock.now().saturating_duration_since(began);
        self.succeeded(partition, &stats, took);
        Ok(stats)
    }

    fn succeeded(&self, partition: &Partition, stats: &CompactionStats, took: Duration) {
        let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        tracing::info!(
            ?partition,
            read_bytes = stats.read_bytes,
            written_bytes = stats.written_bytes,
            records_read = stats.records_read,
            records_kept = stats.records_kept,
            keys = stats.keys,
            took_ms,
            "compacted a log"
        );
        if stats.unreadable > 0 {
            tracing::error!(
                ?partition,
                batches = stats.unreadable,
                "batches were kept as they are because their records cannot be read"
            );
        }
        let mut sample = self.counters.sample.lock();
        sample.rounds += 1;
        sample.read_bytes += stats.read_bytes;
        sample.written_bytes += stats.written_bytes;
        sample.records_read += stats.records_read;
        sample.records_kept += stats.records_kept;
        sample.unreadable += stats.unreadable;
        sample.last_round_ms = took_ms;
    }

    fn failed(&self, partition: &Arc<Partition>, error: &CompactionError) {
        match error {
            CompactionError::Stopped | CompactionError::Overtaken => return,
            // The partition was deleted or moved away meanwhile, with its files.
            _ if !partition.is_hosted() => return,
            lasting if lasting.is_lasting() => {
                tracing::error!(
                    ?partition, %error,
                    "a log cannot be compacted; it is left alone until compaction is asked for"
                );
                let mut uncleanable = self.uncleanable.lock();
                uncleanable.insert(id(partition), error.to_string());
            }
            _ => tracing::warn!(?partition, %error, "a log was not compacted; it is tried again"),
        }
        self.counters.sample.lock().failures += 1;
    }

    /// The logs that are left alone, and why.
    pub fn uncleanable(&self) -> BTreeMap<Id, String> {
        self.uncleanable.lock().clone()
    }

    fn max_dirty_percent(&self) -> u64 {
        let all = self.counters.max_dirty_percent.lock();
        all.values().copied().max().unwrap_or(0)
    }

    pub fn sample(&self) -> CleanerSample {
        CleanerSample {
            uncleanable: self.uncleanable.lock().len() as u64,
            max_dirty_percent: self.max_dirty_percent(),
            ..*self.counters.sample.lock()
        }
    }
}

/// The coordinators write each of their keys to one partition.
fn may_share_keys(replicas: &ReplicaManager, partition: &Partition) -> bool {
    let topic = replicas.partitions.topic_by_id(partition.topic_id);
    topic.is_some_and(|topic| topic.partitions.len() > 1)
        && !["__consumer_offsets", "__transaction_state"].contains(&&*partition.topic)
}

/// Those that share what the configuration allows.
fn threads(replicas: &ReplicaManager) -> usize {
    replicas.log_dirs.iter().len().max(1)
}

/// Goes by topic: ten thousand partitions that are not compacted are not even looked at.
fn compacted(replicas: &ReplicaManager, scope: &Scope) -> Vec<Arc<Partition>> {
    let topics = replicas.partitions.topics();
    let partitions = topics.iter().flat_map(|topic| {
        let here = topic
            .partitions
            .iter()
            .flatten()
            .filter(|one| scope.includes(one));
        here.take_while(|one| one.config().cleanup_policy.compact)
    });
    partitions.cloned().collect()
}

pub(crate) fn hosted(replicas: &ReplicaManager, (topic, index): Id) -> Option<Arc<Partition>> {
    replicas
        .partitions
        .topic_by_id(topic)?
        .partition(index)
        .cloned()
}

fn id(partition: &Partition) -> Id {
    (partition.topic_id, partition.index)
}

/// Seals the active segment and checkpoints the log, so that a round may touch all of it.
fn seal(replicas: &Arc<ReplicaManager>, partition: &Arc<Partition>) -> Result<(), PartitionError> {
    partition.seal_active_segment(replicas.clock.wall_ms())?;
    replicas.flush.run(Job::Checkpoint(Arc::clone(partition)));
    Ok(())
}

#[cfg(test)]
mod tests;
