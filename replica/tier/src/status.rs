//! The counters and the current problems of tiered storage, for metrics and health checks. Nothing
//! here waits for the store, so the figures keep moving while it hangs.

mod backlog;
mod damage;
mod reads;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ottla_protocol::tiering::TierReads;
use ottla_protocol::types::Offset;
use parking_lot::Mutex;

use crate::{PartitionId, Tier, TierError};
use backlog::Backlog;
use damage::Damage;
pub(crate) use damage::Suspect;
use reads::Reads;

const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct Counters {
    /// The size of the objects that this broker has written.
    pub copied_bytes: AtomicU64,
    pub downloaded_bytes: AtomicU64,
    pub deleted_objects: AtomicU64,
    pub failures: AtomicU64,
}

impl Counters {
    pub(crate) fn count_download(&self, size_bytes: u64) {
        self.downloaded_bytes.fetch_add(size_bytes, Relaxed);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    /// Copying, releasing segments, or deleting objects.
    Maintaining,
    /// Comparing the index with a listing of the store.
    Checking,
    /// Downloading for a reader. Damage that a reader finds is kept separately, for each object.
    Reading,
}

/// A failure that has not cleared.
#[derive(Clone, Debug)]
pub struct Problem {
    pub partition: PartitionId,
    pub error: TierError,
}

#[derive(Default)]
pub struct Status {
    pub counters: Counters,
    /// The last error of each activity that has not succeeded since, and its time.
    failures: Mutex<BTreeMap<(PartitionId, Activity), (TierError, Instant)>>,
    /// The key has the checksum in the object's name.
    damage: Mutex<BTreeMap<(PartitionId, u64), Damage>>,
    /// When a failure of the store was last logged. Such a failure affects all partitions at once.
    store_logged_at: Mutex<Option<Instant>>,
    backlogs: Mutex<BTreeMap<PartitionId, Backlog>>,
    reads: Mutex<BTreeMap<PartitionId, Reads>>,
}

fn log((topic_id, partition): PartitionId, error: &TierError) {
    tracing::error!(%topic_id, partition, "tiered storage has failed: {error}");
}

impl Status {
    /// Records the outcome of an activity. A new problem is logged.
    pub(crate) fn note(
        &self,
        partition: PartitionId,
        activity: Activity,
        error: Option<&TierError>,
        now: Instant,
    ) {
        let key = (partition, activity);
        let error = match error {
            None => return drop(self.failures.lock().remove(&key)),
            Some(TierError::Superseded(why)) => {
                return tracing::debug!(?partition, %why, "the work on a tier was interrupted");
            }
            Some(error) => error,
        };
        self.counters.failures.fetch_add(1, Relaxed);
        let known = self.failures.lock().insert(key, (error.clone(), now));
        let should_log = match error {
            TierError::Store(_) => {
                let mut logged_at = self.store_logged_at.lock();
                let is_due = logged_at.is_none_or(|at| now >= at + LOG_INTERVAL);
                is_due && logged_at.insert(now) == &now
            }
            _ => known.is_none_or(|(known, _)| known != *error),
        };
        if should_log {
            log(partition, error);
        }
    }

    /// Returns the problems. Several may have the same error.
    pub fn problems(&self) -> Vec<Problem> {
        let problem = |partition: PartitionId, error: &TierError| Problem {
            partition,
            error: error.clone(),
        };
        let mut all = Vec::new();
        for ((of, _), (error, _)) in self.failures.lock().iter() {
            all.push(problem(*of, error));
        }
        for ((of, _), damage) in self.damage.lock().iter() {
            all.push(problem(*of, &damage.error));
        }
        all
    }

    /// Records that a partition's records below `from` are copied, and that those below `due_to`
    /// are due. It is `None` if nothing is due, or if this broker is not the leader.
    pub(crate) fn note_due(
        &self,
        partition: PartitionId,
        from: Offset,
        due_to: Option<Offset>,
        now: Instant,
    ) {
        let mut backlogs = self.backlogs.lock();
        let Some(due_to) = due_to else {
            return drop(backlogs.remove(&partition));
        };
        let backlog = backlogs.entry(partition);
        let backlog = backlog.or_insert_with(|| Backlog::new(from, now));
        backlog.note(from..due_to, now);
    }

    /// Returns how long the record at `from`, the first one that the tier lacks, has been due.
    pub fn upload_lag(&self, partition: PartitionId, from: Offset, now: Instant) -> Duration {
        let backlogs = self.backlogs.lock();
        let since = backlogs.get(&partition).and_then(|it| it.due_since(from));
        since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// Returns the partitions that this broker leads and that have records due for copying.
    pub fn waiting(&self) -> Vec<PartitionId> {
        self.backlogs.lock().keys().copied().collect()
    }

    /// Returns for how long the partition has had records that are due for copying, without any
    /// being copied.
    pub fn stalled_for(&self, partition: PartitionId, now: Instant) -> Duration {
        let backlogs = self.backlogs.lock();
        let backlog = backlogs.get(&partition);
        backlog.map_or(Duration::ZERO, |it| it.stalled_for(now))
    }

    /// Returns why one of the partitions that `matches` accepts cannot release its segments. A wait
    /// counts from `least` on.
    pub fn obstacle(
        &self,
        matches: impl Fn(PartitionId) -> bool,
        least: Duration,
        now: Instant,
    ) -> Option<String> {
        let failure = self.failures.lock().iter().find_map(|(key, (error, _))| {
            (key.1 == Activity::Maintaining && matches(key.0)).then(|| error.to_string())
        });
        failure.or_else(|| {
            let backlogs = self.backlogs.lock();
            let mut all = backlogs.iter().map(|(of, it)| (*of, it.stalled_for(now)));
            let (_, stalled) = all.find(|(of, stalled)| *stalled >= least && matches(*of))?;
            let seconds = stalled.as_secs();
            Some(format!("no upload has completed for {seconds} s"))
        })
    }

    /// Counts a chunk that was loaded into memory, from the store or from the cache on disk.
    pub(crate) fn count_chunk(&self, partition: PartitionId, size_bytes: u64, is_download: bool) {
        let mut reads = self.reads.lock();
        let reads = reads.entry(partition).or_default();
        reads.count_chunk(size_bytes, is_download);
    }

    pub(crate) fn count_served(&self, partition: PartitionId, size_bytes: u64) {
        let mut reads = self.reads.lock();
        reads.entry(partition).or_default().count_served(size_bytes);
    }

    pub fn reads(&self, partition: PartitionId) -> TierReads {
        let reads = self.reads.lock();
        let served = reads.get(&partition).map(|reads| reads.served);
        served.unwrap_or_default()
    }
}

impl Tier {
    /// Forgets the partitions that have no tiered replica here, and the failed downloads that no
    /// reader has repeated.
    pub(crate) fn prune_status(&self, now: Instant) {
        let image = self.metadata.image();
        let config = self.config();
        let status = &self.status;
        let is_tiered = |(id, index): &PartitionId| {
            let topic = self.partitions.topic_by_id(*id);
            let replica = topic.as_ref().filter(|it| !it.is_hidden());
            let assigned = image.topics.by_id(*id).and_then(|it| it.partition(*index));
            replica
                .and_then(|it| it.partition(*index))
                .is_some_and(|it| {
                    it.config().tiering.is_enabled || assigned.is_some_and(|it| it.tier.is_some())
                })
        };
        // The next attempt on a store that hangs fails only after the timeout.
        let kept = config.tier.request_timeout + config.tier.task_interval;
        status.failures.lock().retain(|(of, activity), (_, at)| {
            is_tiered(of) && (*activity != Activity::Reading || now < *at + kept)
        });
        status.damage.lock().retain(|(of, _), _| is_tiered(of));
        status.backlogs.lock().retain(|of, _| is_tiered(of));
        status.reads.lock().retain(|of, _| is_tiered(of));
    }
}
