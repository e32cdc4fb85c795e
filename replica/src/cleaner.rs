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
use ottla_protocol::types::Offset;
use ottla_storage::log::OldFiles;
use ottla_storage::log::compact::{CompactionError, CompactionLimits, CompactionStats};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::clock::Clock;
use crate::flusher::{FlushQueue, Job};
use crate::following::Key;
use crate::live_config::LiveConfig;
use crate::log_dirs::LogDirs;
use crate::partition::map::PartitionMap;
use crate::partition::{Partition, PartitionError, PermittedRound};
use crate::retention::Retention;
use crate::scope::ScopedLogs;
use crate::task::{Executor, Notifier, Task};
use crate::tombstones::{TombstoneGuards, Waiter};

mod pace;

pub(crate) use pace::Throttle;
pub use pace::YieldPolicy;

/// The shortest time between two checks of a request that is not complete.
const REQUEST_CHECK_MIN: Duration = Duration::from_millis(20);

/// The reason why an administrator's compaction request was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CompactRefused {
    #[error("there is no such topic on this broker")]
    UnknownTopic,
    #[error("the topic's cleanup.policy does not contain compact")]
    NotCompacted,
    #[error("log.cleaner.enable is false")]
    Disabled,
}

/// The state of compaction in one broker.
pub struct Cleaner {
    partitions: Arc<PartitionMap>,
    live_config: Arc<LiveConfig>,
    requested: Mutex<BTreeMap<Key, Request>>,
    /// The partitions that are being compacted.
    in_progress: Mutex<BTreeSet<Key>>,
    /// The logs that cannot be compacted, with the error.
    uncleanable: Mutex<BTreeMap<Key, String>>,
    sample: Mutex<CleanerSample>,
    /// The highest dirty ratio that each cleaner task found in its last scan, by task number.
    dirty_percents: Mutex<BTreeMap<usize, u64>>,
    /// The notifiers that wake the cleaner tasks, one for each log directory.
    notifiers: Vec<Arc<Notifier>>,
}

/// An administrator's request to compact a log. It stays until the log is compacted up to `end`,
/// because a follower learns only with its next fetch that the latest records are committed.
#[derive(Clone, Copy, Default)]
struct Request {
    /// When the first round ran.
    started: Option<Instant>,
    /// The log end offset. It is taken when the replica is in the ISR, and so has every
    /// acknowledged record.
    end: Option<Offset>,
}

/// A log that is due for compaction.
struct Candidate {
    partition: Arc<Partition>,
    ratio: f64,
}

impl Cleaner {
    pub(crate) fn new(
        partitions: &Arc<PartitionMap>,
        live_config: &Arc<LiveConfig>,
        log_dirs: &LogDirs,
    ) -> Cleaner {
        Cleaner {
            notifiers: log_dirs.iter().map(|_| Arc::default()).collect(),
            partitions: Arc::clone(partitions),
            live_config: Arc::clone(live_config),
            requested: Mutex::default(),
            in_progress: Mutex::default(),
            uncleanable: Mutex::default(),
            sample: Mutex::default(),
            dirty_percents: Mutex::default(),
        }
    }

    /// Requests compaction of all current records of a topic as soon as possible, regardless of
    /// the dirty ratio. Returns the number of its partitions on this broker.
    pub fn compact_topic(&self, topic: &str) -> Result<usize, CompactRefused> {
        let partitions = self.compactable(topic)?;
        let mut requested = self.requested.lock();
        requested.extend(partitions.iter().map(|it| (it.key(), Request::default())));
        drop(requested);
        self.notifiers.iter().for_each(|notifier| notifier.notify());
        Ok(partitions.len())
    }

    /// Returns the partitions for which [`Cleaner::compact_topic`] would request compaction.
    pub fn compactable(&self, topic: &str) -> Result<Vec<Arc<Partition>>, CompactRefused> {
        if !self.live_config.get().log_cleaner.enable {
            return Err(CompactRefused::Disabled);
        }
        let hosted = self.partitions.topic(topic).filter(|it| !it.is_hidden());
        let hosted = hosted.ok_or(CompactRefused::UnknownTopic)?;
        let partitions: Vec<_> = hosted.partitions.iter().flatten().collect();
        if partitions.is_empty() {
            return Err(CompactRefused::UnknownTopic);
        }
        let compacted = |partition: &&Arc<Partition>| partition.config().cleanup_policy.compact;
        if !partitions.iter().any(compacted) {
            return Err(CompactRefused::NotCompacted);
        }
        Ok(partitions.into_iter().cloned().collect())
    }

    /// Whether the partition is being compacted. Once a move to another log directory has started,
    /// no new compaction round begins.
    pub fn is_compacting(&self, partition: &Partition) -> bool {
        self.in_progress.lock().contains(&partition.key())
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
                "compaction kept some batches unchanged because their records cannot be read"
            );
        }
        let mut sample = self.sample.lock();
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
                uncleanable.insert(partition.key(), error.to_string());
                partition.request_scrub();
            }
            _ => {
                tracing::warn!(?partition, %error, "compaction of a log failed and will be retried")
            }
        }
        self.sample.lock().failures += 1;
    }

    /// Returns the logs that are marked as uncleanable, with their errors.
    pub fn uncleanable(&self) -> BTreeMap<Key, String> {
        self.uncleanable.lock().clone()
    }

    pub fn sample(&self) -> CleanerSample {
        let dirtiest = self.dirty_percents.lock().values().copied().max();
        CleanerSample {
            uncleanable: self.uncleanable.lock().len() as u64,
            max_dirty_percent: dirtiest.unwrap_or(0),
            ..*self.sample.lock()
        }
    }
}

/// The task that compacts the logs of its directories, when they are due or an administrator has
/// requested it.
pub struct CleanerTask {
    /// The index of the task's first log directory, which identifies the task.
    pub(crate) number: usize,
    pub(crate) logs: ScopedLogs,
    pub(crate) cleaner: Arc<Cleaner>,
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) retention: Arc<Retention>,
    pub(crate) tombstones: Arc<TombstoneGuards>,
    pub(crate) live_config: Arc<LiveConfig>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) rng: Arc<Mutex<StdRng>>,
}

impl Task for CleanerTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let config = self.live_config.get();
        let mut pause = Duration::from_millis(config.log_cleaner.backoff_ms);
        if config.log_cleaner.enable && config.log_cleaner.threads > 0 {
            if let Some(started) = self.compact_requested(executor) {
                // Most requests wait for one fetch. One that waits longer is checked less often.
                let waited = executor.now().saturating_duration_since(started);
                pause = pause.min(REQUEST_CHECK_MIN.max(waited / 2));
            }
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
        Some(executor.now() + pause)
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.cleaner.notifiers[self.number]))
    }
}

impl CleanerTask {
    /// Works on the requests. Returns the start time of the latest one that is not complete.
    fn compact_requested(&self, executor: &dyn Executor) -> Option<Instant> {
        let mut latest = None;
        for (partition, mut request) in self.take_requested() {
            if !self.serve(&partition, &mut request, executor) {
                latest = latest.max(request.started);
                // A newer request for the same log takes the place of this one.
                let mut requested = self.cleaner.requested.lock();
                requested.entry(partition.key()).or_insert(request);
            }
        }
        latest
    }

    /// Compacts what can be compacted when the request is new, and the rest once all of it can.
    /// Returns whether the request is complete.
    fn serve(
        &self,
        partition: &Arc<Partition>,
        request: &mut Request,
        executor: &dyn Executor,
    ) -> bool {
        let is_new = request.started.is_none();
        if is_new {
            request.started = Some(executor.now());
            self.cleaner.uncleanable.lock().remove(&partition.key());
        }
        let had_end = request.end.is_some();
        request.end = request.end.or_else(|| partition.in_sync_end_offset());
        if is_new || had_end != request.end.is_some() {
            self.seal(partition);
        }
        let reaches_end = self
            .next_round(partition, self.clock.wall_ms())
            .zip(request.end)
            .is_some_and(|(round, end)| round.cleanable.first_uncleanable >= end);
        if is_new || reaches_end {
            self.compact_fully(partition, executor);
        }
        reaches_end
    }

    /// Takes the compaction requests for partitions in `scope`, and drops those for partitions that
    /// are no longer hosted or compacted.
    fn take_requested(&self) -> Vec<(Arc<Partition>, Request)> {
        let mut taken = Vec::new();
        self.cleaner.requested.lock().retain(|id, request| {
            let partition = self.logs.all_partitions.get_by_id(*id);
            let partition = partition.filter(|one| one.config().cleanup_policy.compact);
            let stays = partition
                .as_ref()
                .is_some_and(|one| !self.logs.includes(one));
            taken.extend(partition.filter(|_| !stays).map(|one| (one, *request)));
            stays
        });
        taken
    }

    /// Returns the logs that are due for compaction, dirtiest first. Below its offset in
    /// `ottla.compact.to`, a log is due whenever a segment may be compacted: a later request then
    /// does not delay an earlier one.
    fn candidates(&self) -> Vec<Candidate> {
        let now_ms = self.clock.wall_ms();
        let mut due = Vec::new();
        let mut dirtiest = 0.0f64;
        for partition in compacted(&self.logs) {
            let forced = partition
                .forced_compaction()
                .filter(|it| it.done_to < it.end);
            if forced.is_some_and(|it| !it.is_sealed) {
                self.seal(&partition);
            }
            let Some(cleanable) = self.next_round(&partition, now_ms).map(|it| it.cleanable) else {
                continue;
            };
            let ratio = cleanable.dirty_ratio();
            dirtiest = dirtiest.max(ratio);
            let min_ratio = forced.map_or(partition.config().min_cleanable_dirty_ratio, |_| 0.0);
            if cleanable.is_due(min_ratio) {
                due.push(Candidate { partition, ratio });
            }
        }
        self.cleaner
            .uncleanable
            .lock()
            .retain(|id, _| self.logs.all_partitions.get_by_id(*id).is_some());
        let percent = (dirtiest * 100.0) as u64;
        self.cleaner
            .dirty_percents
            .lock()
            .insert(self.number, percent);
        due.sort_by(|a, b| b.ratio.total_cmp(&a.ratio));
        due
    }

    /// Returns `None` if the log is not compacted or cannot be cleaned now.
    fn next_round<'a>(&self, partition: &'a Partition, now_ms: i64) -> Option<PermittedRound<'a>> {
        // Records that are compacted away while the log is being moved could reappear in the copy.
        if self
            .cleaner
            .uncleanable
            .lock()
            .contains_key(&partition.key())
            || partition.is_moving()
        {
            return None;
        }
        match partition.next_round(now_ms) {
            Ok(round) => round,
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
        self.cleaner.in_progress.lock().insert(partition.key());
        self.compact_rounds(partition, executor);
        self.cleaner.in_progress.lock().remove(&partition.key());
    }

    fn compact_rounds(&self, partition: &Arc<Partition>, executor: &dyn Executor) {
        loop {
            let now_ms = self.clock.wall_ms();
            let Some(round) = self.next_round(partition, now_ms) else {
                return;
            };
            if round.cleanable.dirty_bytes == 0 {
                return;
            }
            match self.round(partition, &round, executor) {
                Ok(stats) if stats.map_full => {}
                Ok(_) => return,
                Err(error) => return self.cleaner.failed(partition, &error),
            }
        }
    }

    fn round(
        &self,
        partition: &Arc<Partition>,
        round: &PermittedRound<'_>,
        executor: &dyn Executor,
    ) -> Result<CompactionStats, CompactionError> {
        let config = self.live_config.get();
        let topic = partition.config();
        // The cleaner tasks of all directories share the configured memory and I/O rate equally.
        let threads = self.logs.all_dirs.iter().len();
        let limits = CompactionLimits {
            map_memory_bytes: config.log_cleaner.dedupe_buffer_size / threads,
            map_load_factor: config.log_cleaner.io_buffer_load_factor,
            // `log.cleaner.io.buffer.size` is split between a read buffer and a write buffer.
            io_buffer_bytes: config.log_cleaner.io_buffer_size / 2,
            delete_retention_ms: topic.delete_retention_ms,
            now_ms: self.clock.wall_ms(),
            hash_key: self.rng.lock().random(),
        };
        let began = self.clock.now();
        let share = config.log_cleaner.io_max_bytes_per_second / threads as f64;
        let mut throttle = Throttle::new(share, began);
        let yield_policy = YieldPolicy::default();
        let mut pace = |bytes| {
            yield_policy.let_others_run(&*self.clock);
            throttle.wait(bytes, &*self.clock, executor)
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
        let stats = round.run(limits, &mut pace, &mut old_files)?;
        if stats.is_guarded {
            self.tombstones.request_check(partition, Waiter::Compaction);
        }
        // The checkpoint writes the new indexes.
        self.flush.push(Job::Checkpoint(Arc::clone(partition)));
        let took = self.clock.now().saturating_duration_since(began);
        self.cleaner.succeeded(partition, &stats, took);
        Ok(stats)
    }

    /// Rolls the active segment and checkpoints the log, so that a round can compact all of it.
    fn seal(&self, partition: &Arc<Partition>) {
        match partition.seal_active_segment(self.clock.wall_ms()) {
            Ok(()) => self.flush.run(Job::Checkpoint(Arc::clone(partition))),
            Err(error) => tracing::warn!(
                ?partition, %error,
                "could not roll the active segment of a log before compacting it"
            ),
        }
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

#[cfg(test)]
mod tests;
