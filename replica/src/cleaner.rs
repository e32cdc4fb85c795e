//! The log cleaner: it chooses the next log to compact, and handles logs that cannot be compacted.
//!
//! Each log directory has one low-priority [`CleanerTask`], so a stalled disk does not delay the
//! logs of other disks. The task first compacts the logs that an administrator asked for, and then
//! those that are due, the dirtiest first. A corrupt log is marked uncleanable and skipped until an
//! administrator asks for it again. A disk error is retried in the next round. The tasks share
//! `log.cleaner.io.max.bytes.per.second` and the memory for keys equally.
//!
//! The compaction algorithm itself is in `ottla_storage`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_metrics::CleanerSample;
use ottla_protocol::types::TopicId;
use ottla_storage::log::OldFiles;
use ottla_storage::log::compact::{
    Cleanable, CompactionError, CompactionLimits, CompactionStats, compact,
};
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::StdRng;

use crate::clock::Clock;
use crate::flusher::{FlushQueue, Job};
use crate::hold::Hold;
use crate::live_config::LiveConfig;
use crate::partition::map::PartitionMap;
use crate::partition::{Partition, PartitionError};
use crate::retention::Retention;
use crate::scope::ScopedLogs;
use crate::task::{Executor, Notifier, Task};
use crate::tombstones::{TombstoneGuards, Waiter};

mod pace;

pub(crate) use pace::Throttle;
pub use pace::YieldPolicy;

type Id = (TopicId, i32);

/// The reason why an administrator's compaction request was rejected.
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
    /// By the number of the task.
    max_dirty_percent: Mutex<BTreeMap<usize, u64>>,
}

/// The state of compaction in one broker.
pub struct Cleaner {
    partitions: Arc<PartitionMap>,
    live_config: Arc<LiveConfig>,
    asked: Mutex<BTreeSet<Id>>,
    /// The partitions that are being compacted.
    at_work_on: Mutex<BTreeSet<Id>>,
    /// The logs that cannot be compacted, with the error.
    uncleanable: Mutex<BTreeMap<Id, String>>,
    counters: Counters,
    /// One for the task of each log directory.
    notifiers: Vec<Arc<Notifier>>,
}

/// A log that is due for compaction.
struct Candidate {
    partition: Arc<Partition>,
    ratio: f64,
}

impl Cleaner {
    pub(crate) fn new(
        partitions: Arc<PartitionMap>,
        live_config: Arc<LiveConfig>,
        log_dirs: usize,
    ) -> Cleaner {
        Cleaner {
            notifiers: (0..log_dirs).map(|_| Arc::default()).collect(),
            partitions,
            live_config,
            asked: Mutex::default(),
            at_work_on: Mutex::default(),
            uncleanable: Mutex::default(),
            counters: Counters::default(),
        }
    }

    /// Requests compaction of all currently committed records of a topic as soon as possible,
    /// regardless of the dirty ratio. Returns the number of its partitions on this broker.
    pub fn compact_topic(&self, topic: &str) -> Result<usize, CompactRefused> {
        if !self.live_config.get().log_cleaner.enable {
            return Err(CompactRefused::Disabled);
        }
        let hosted = self.partitions.topic(topic);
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

    /// Whether the partition is being compacted. Once a move has started, no new round begins.
    pub fn is_at_work_on(&self, partition: &Partition) -> bool {
        self.at_work_on.lock().contains(&id(partition))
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
                    "a log cannot be compacted; it is marked as uncleanable until compaction is \
                     requested"
                );
                let mut uncleanable = self.uncleanable.lock();
                uncleanable.insert(id(partition), error.to_string());
            }
            _ => {
                tracing::warn!(?partition, %error, "compaction of a log failed and will be retried")
            }
        }
        self.counters.sample.lock().failures += 1;
    }

    /// Returns the logs that are marked as uncleanable, with their errors.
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

/// Compacts the logs in its scope that are due or were asked for.
pub struct CleanerTask {
    /// The number of its first log directory.
    pub(crate) number: usize,
    pub(crate) logs: ScopedLogs,
    pub(crate) cleaner: Arc<Cleaner>,
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) hold: Arc<Hold>,
    pub(crate) retention: Arc<Retention>,
    pub(crate) tombstones: Arc<TombstoneGuards>,
    pub(crate) live_config: Arc<LiveConfig>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) rng: Arc<Mutex<StdRng>>,
}

impl Task for CleanerTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let config = self.live_config.get();
        if config.log_cleaner.enable && config.log_cleaner.threads > 0 {
            self.compact_asked(executor);
            for candidate in self.candidates() {
                if executor.is_stopping() {
                    break;
                }
                self.compact_fully(&candidate.partition, executor);
            }
        }
        let thinned = if self.logs.take(|dir| &dir.log_start_moved) {
            self.logs.partitions()
        } else {
            compacted(&self.logs)
        };
        for partition in thinned {
            partition.shrink_history(&|| !executor.is_stopping());
        }
        Some(executor.now() + Duration::from_millis(config.log_cleaner.backoff_ms))
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.cleaner.notifiers[self.number]))
    }
}

impl CleanerTask {
    fn compact_asked(&self, executor: &dyn Executor) {
        for partition in self.take_asked() {
            self.cleaner.uncleanable.lock().remove(&id(&partition));
            if let Err(error) = self.seal(&partition) {
                tracing::warn!(?partition, %error, "could not roll the active segment of a log before compacting it");
            }
            self.compact_fully(&partition, executor);
        }
    }

    /// Takes the compaction requests for partitions in `scope`, and drops those for partitions that
    /// are no longer hosted.
    fn take_asked(&self) -> Vec<Arc<Partition>> {
        let mut taken = Vec::new();
        self.cleaner.asked.lock().retain(|id| {
            let partition = self.logs.all_partitions.get_by_id(*id);
            let stays = partition
                .as_ref()
                .is_some_and(|one| !self.logs.includes(one));
            taken.extend(partition.filter(|_| !stays));
            stays
        });
        taken
    }

    /// Returns the logs that are due for compaction, dirtiest first.
    fn candidates(&self) -> Vec<Candidate> {
        let now_ms = self.clock.wall_ms();
        let (mut due, mut dirtiest) = (Vec::new(), 0.0f64);
        for partition in compacted(&self.logs) {
            let Some(cleanable) = self.look(&partition, now_ms) else {
                continue;
            };
            let ratio = cleanable.dirty_ratio();
            dirtiest = dirtiest.max(ratio);
            if cleanable.is_due(partition.config().min_cleanable_dirty_ratio) {
                due.push(Candidate { partition, ratio });
            }
        }
        self.cleaner
            .uncleanable
            .lock()
            .retain(|id, _| self.logs.all_partitions.get_by_id(*id).is_some());
        let percent = (dirtiest * 100.0) as u64;
        let mut all = self.cleaner.counters.max_dirty_percent.lock();
        all.insert(self.number, percent);
        drop(all);
        due.sort_by(|a, b| b.ratio.total_cmp(&a.ratio));
        due
    }

    /// Returns the log's cleanable range, or `None` if the log is not compacted or cannot be
    /// cleaned now.
    fn look(&self, partition: &Arc<Partition>, now_ms: i64) -> Option<Cleanable> {
        // Records that are compacted away while the log is being moved could reappear in the copy.
        if self.cleaner.uncleanable.lock().contains_key(&id(partition)) || partition.is_moving() {
            return None;
        }
        match partition.cleanable(self.hold.on(partition), now_ms) {
            Ok(cleanable) => cleanable,
            Err(PartitionError::NotHosted | PartitionError::Offline) => None,
            Err(error) => {
                tracing::warn!(
                    ?partition,
                    %error,
                    "could not determine the cleanable range of a log"
                );
                None
            }
        }
    }

    /// Runs compaction rounds until the log is clean. More than one is needed if the offset map is
    /// too small.
    fn compact_fully(&self, partition: &Arc<Partition>, executor: &dyn Executor) {
        // Register before checking whether the log is being moved. The mover does these two steps
        // in the opposite order.
        self.cleaner.at_work_on.lock().insert(id(partition));
        self.compact_rounds(partition, executor);
        self.cleaner.at_work_on.lock().remove(&id(partition));
    }

    fn compact_rounds(&self, partition: &Arc<Partition>, executor: &dyn Executor) {
        loop {
            let now_ms = self.clock.wall_ms();
            let Some(cleanable) = self.look(partition, now_ms) else {
                return;
            };
            if cleanable.dirty_bytes == 0 {
                return;
            }
            match self.round(partition, &cleanable, executor) {
                Ok(stats) if stats.map_full => {}
                Ok(_) => return,
                Err(error) => return self.cleaner.failed(partition, &error),
            }
        }
    }

    fn round(
        &self,
        partition: &Arc<Partition>,
        cleanable: &Cleanable,
        executor: &dyn Executor,
    ) -> Result<CompactionStats, CompactionError> {
        let config = self.live_config.get();
        let topic = partition.config();
        // The tasks of all directories share what the configuration allows.
        let threads = self.logs.all_dirs.iter().len();
        let limits = CompactionLimits {
            map_memory_bytes: config.log_cleaner.dedupe_buffer_size / threads,
            map_load_factor: config.log_cleaner.io_buffer_load_factor,
            // The size is split between a read buffer and a write buffer.
            io_buffer_bytes: config.log_cleaner.io_buffer_size / 2,
            delete_retention_ms: topic.delete_retention_ms,
            now_ms: self.clock.wall_ms(),
            hash_key: self.rng.lock().random(),
        };
        let began = self.clock.now();
        let share = config.log_cleaner.io_max_bytes_per_second / threads as f64;
        let mut throttle = Throttle::new(share, began);
        let courtesy = YieldPolicy::default();
        let mut pace = |bytes| {
            courtesy.let_others_run(&*self.clock);
            let wait = throttle.passed(bytes, self.clock.now());
            (wait.is_zero() || executor.sleep(wait)) && !executor.is_stopping()
        };
        let delay = Duration::from_millis(topic.file_delete_delay_ms.unsigned_abs());
        let mut old_files = |old: OldFiles| {
            if old.replaced.is_some() {
                return self.flush.push(Job::RemoveFiles(old));
            }
            let at = self.clock.now().checked_add(delay);
            self.retention.discard(old, at);
        };
        self.tombstones
            .guard_of(&self.logs.all_partitions, partition);
        let stats = compact(&**partition, cleanable, limits, &mut pace, &mut old_files)?;
        if stats.is_guarded {
            self.tombstones.request_check(partition, Waiter::Compaction);
        }
        if stats.records_kept < stats.records_read {
            let end = cleanable.first_uncleanable;
            self.hold.note_removal(partition, end);
        }
        // The checkpoint writes the new indexes.
        self.flush.push(Job::Checkpoint(Arc::clone(partition)));
        let took = self.clock.now().saturating_duration_since(began);
        self.cleaner.succeeded(partition, &stats, took);
        Ok(stats)
    }

    /// Rolls the active segment and checkpoints the log, so that a round can compact all of it.
    fn seal(&self, partition: &Arc<Partition>) -> Result<(), PartitionError> {
        partition.seal_active_segment(self.clock.wall_ms())?;
        self.flush.run(Job::Checkpoint(Arc::clone(partition)));
        Ok(())
    }
}

/// Returns the partitions of compacted topics in `scope`. Filters by topic, so thousands of
/// partitions of other topics are skipped without being visited.
fn compacted(logs: &ScopedLogs) -> Vec<Arc<Partition>> {
    let topics = logs.all_partitions.topics();
    let partitions = topics.iter().flat_map(|topic| {
        let here = topic
            .partitions
            .iter()
            .flatten()
            .filter(|one| logs.includes(one));
        here.take_while(|one| one.config().cleanup_policy.compact)
    });
    partitions.cloned().collect()
}

fn id(partition: &Partition) -> Id {
    (partition.topic_id, partition.index)
}

#[cfg(test)]
mod tests;
