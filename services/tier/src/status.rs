//! The counters and the current problems of tiered storage, for metrics and health checks. Nothing
//! here waits for the store, so the figures keep moving while it hangs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::{PartitionId, TierError};

/// A failure to read counts as a problem for this long, unless the object is read again.
const READ_PROBLEM_KEPT: Duration = Duration::from_secs(600);
/// After this time without another failure, a read that the store has failed is no problem any more.
const STORE_PROBLEM_KEPT: Duration = Duration::from_secs(10);
const PROBLEMS_MAX: usize = 1_000;
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct Counters {
    /// The size of the objects that this broker has written.
    pub copied_bytes: AtomicU64,
    pub downloaded_bytes: AtomicU64,
    /// The bytes of tiered records that readers have got.
    pub served_bytes: AtomicU64,
    /// The reads that got their records from memory.
    pub memory_hits: AtomicU64,
    /// The chunks that were loaded from the cache on disk.
    pub disk_hits: AtomicU64,
    /// The chunks that were downloaded.
    pub misses: AtomicU64,
    pub deleted_objects: AtomicU64,
    pub failures: AtomicU64,
}

impl Counters {
    pub(crate) fn count_download(&self, size_bytes: u64) {
        self.downloaded_bytes.fetch_add(size_bytes, Relaxed);
    }

    pub(crate) fn count_served(&self, size_bytes: u64) {
        self.served_bytes.fetch_add(size_bytes, Relaxed);
        self.memory_hits
            .fetch_add(u64::from(size_bytes > 0), Relaxed);
    }

    pub(crate) fn count_chunk(&self, is_download: bool) {
        let counter = match is_download {
            true => &self.misses,
            false => &self.disk_hits,
        };
        counter.fetch_add(1, Relaxed);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    /// Copying, releasing segments, or deleting objects.
    Maintaining,
    /// Comparing the index with a listing of the store.
    Checking,
    /// Reading the object with this checksum.
    Reading(u64),
}

/// A failure that has not cleared.
#[derive(Clone, Debug)]
pub struct Problem {
    pub partition: PartitionId,
    pub error: TierError,
    /// Whether a reader has met it, and not the maintenance of the tier.
    pub is_of_read: bool,
    pub since: Instant,
    last: Instant,
}

#[derive(Default)]
pub struct Status {
    pub counters: Counters,
    problems: Mutex<BTreeMap<(PartitionId, Activity), Problem>>,
    /// When a failure of the store was last logged. Such a failure affects all partitions at once.
    store_logged_at: Mutex<Option<Instant>>,
    waiting_since: Mutex<BTreeMap<PartitionId, Instant>>,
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
        let mut problems = self.problems.lock();
        let error = match error {
            None => return drop(problems.remove(&key)),
            Some(TierError::Superseded(why)) => {
                return tracing::debug!(?partition, %why, "the work on a tier was interrupted");
            }
            Some(error) => error,
        };
        self.counters.failures.fetch_add(1, Relaxed);
        let known = problems.remove(&key);
        if problems.len() >= PROBLEMS_MAX {
            return;
        }
        let should_log = match error {
            TierError::Store(_) => {
                let mut logged_at = self.store_logged_at.lock();
                let is_due = logged_at.is_none_or(|at| now >= at + LOG_INTERVAL);
                is_due && logged_at.insert(now) == &now
            }
            _ => known.as_ref().is_none_or(|known| known.error != *error),
        };
        if should_log {
            let (topic_id, index) = partition;
            tracing::error!(%topic_id, partition = index, "tiered storage has failed: {error}");
        }
        let problem = Problem {
            partition,
            error: error.clone(),
            is_of_read: matches!(activity, Activity::Reading(_)),
            since: known.map_or(now, |known| known.since),
            last: now,
        };
        problems.insert(key, problem);
    }

    /// Drops the problems that no longer apply. `is_tiered` tells whether a partition still has a
    /// replica here.
    pub(crate) fn retain(&self, is_tiered: impl Fn(&PartitionId) -> bool, now: Instant) {
        self.problems.lock().retain(|(partition, _), problem| {
            let kept = match problem.error {
                TierError::Store(_) => STORE_PROBLEM_KEPT,
                _ => READ_PROBLEM_KEPT,
            };
            is_tiered(partition) && (!problem.is_of_read || now < problem.last + kept)
        });
        self.waiting_since.lock().retain(|it, _| is_tiered(it));
    }

    pub fn problems(&self) -> Vec<Problem> {
        self.problems.lock().values().cloned().collect()
    }

    /// Records whether a partition that this broker leads has records that are due for copying.
    pub(crate) fn note_waiting(&self, partition: PartitionId, is_waiting: bool, now: Instant) {
        let mut waiting_since = self.waiting_since.lock();
        if is_waiting {
            waiting_since.entry(partition).or_insert(now);
        } else {
            waiting_since.remove(&partition);
        }
    }

    /// Returns for how long the partition has had records that are due for copying, without any
    /// being copied.
    pub fn stalled_for(&self, partition: PartitionId, now: Instant) -> Duration {
        let since = self.waiting_since.lock().get(&partition).copied();
        since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }
}
