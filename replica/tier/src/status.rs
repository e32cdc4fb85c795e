//! The counters and the current problems of tiered storage. Each problem is on the broker's board
//! for as long as it is kept here. Nothing here waits for the store, so the figures keep moving
//! while it hangs.

mod backlog;
mod damage;
mod reads;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ottla_protocol::health;
use ottla_protocol::loss::Loss;
use ottla_protocol::tiering::TierReads;
use ottla_protocol::types::Offset;
use ottla_replica::partition::Partition;
use ottla_replica::partition::map::PartitionMap;
use ottla_service::{Board, CopyKind, Failure, FailureKind, Reporter};
use parking_lot::Mutex;

use crate::{PartitionId, Tier, TierError};
use backlog::Backlog;
use damage::Damage;
pub(crate) use damage::Suspect;
use reads::Reads;

#[derive(Debug, Default)]
pub struct Counters {
    /// The size of the objects that this broker has written.
    pub copied_bytes: AtomicU64,
    pub downloaded_bytes: AtomicU64,
    pub deleted_objects: AtomicU64,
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

impl Activity {
    fn duty(self) -> &'static str {
        match self {
            Activity::Maintaining => "maintaining the tier",
            Activity::Checking => "checking the tier",
            Activity::Reading => "reading from the tier",
        }
    }
}

/// A failure that has not cleared.
#[derive(Clone, Debug)]
pub struct Problem {
    pub partition: PartitionId,
    pub error: TierError,
}

/// The last error of an activity that has not succeeded since.
struct LastError {
    error: TierError,
    at: Instant,
    reporter: Reporter,
}

pub struct Status {
    pub counters: Counters,
    pub(crate) board: Board,
    partitions: Arc<PartitionMap>,
    failures: Mutex<BTreeMap<(PartitionId, Activity), LastError>>,
    /// The key has the checksum in the object's name.
    damage: Mutex<BTreeMap<(PartitionId, u64), Damage>>,
    backlogs: Mutex<BTreeMap<PartitionId, (Backlog, Reporter)>>,
    /// The partitions in which the last sweep has found gaps.
    gaps: Mutex<BTreeMap<PartitionId, Reporter>>,
    reads: Mutex<BTreeMap<PartitionId, Reads>>,
}

pub(crate) fn failure(error: &TierError) -> Failure {
    let (kind, problem) = match error {
        TierError::Store(_) => (FailureKind::Store, health::TIER_STORE_FAILING),
        TierError::Damaged(_) => (FailureKind::Permanent, health::TIER_OBJECTS_DAMAGED),
        _ => (FailureKind::Transient, health::TIER_FAILING),
    };
    Failure {
        kind,
        id: problem.id,
        cause: error.to_string(),
        hint: None,
    }
}

impl Status {
    pub(crate) fn new(board: Board, partitions: Arc<PartitionMap>) -> Status {
        Status {
            counters: Counters::default(),
            board,
            partitions,
            failures: Mutex::default(),
            damage: Mutex::default(),
            backlogs: Mutex::default(),
            gaps: Mutex::default(),
            reads: Mutex::default(),
        }
    }

    fn reporter(&self, (topic_id, index): PartitionId, duty: &'static str) -> Reporter {
        let name = match self.partitions.topic_by_id(topic_id) {
            Some(topic) => format!("{}-{index}", topic.name),
            None => format!("{topic_id}-{index}"),
        };
        self.board.reporter(CopyKind::Tier, duty, &name)
    }

    /// Records the outcome of an activity.
    pub(crate) fn note(
        &self,
        partition: PartitionId,
        activity: Activity,
        error: Option<&TierError>,
        now: Instant,
    ) {
        if let Some(TierError::Superseded(why)) = error {
            return tracing::debug!(?partition, %why, "the work on a tier was interrupted");
        }
        let key = (partition, activity);
        let mut failures = self.failures.lock();
        let known = failures.remove(&key).map(|last| last.reporter);
        let Some(error) = error.cloned() else {
            return known.iter().for_each(Reporter::succeeded);
        };
        let reporter = known.unwrap_or_else(|| self.reporter(partition, activity.duty()));
        reporter.failed(failure(&error), now);
        let last = LastError {
            error,
            at: now,
            reporter,
        };
        failures.insert(key, last);
    }

    /// Replaces the offsets of a partition's log that neither the tier nor the leader's disk has.
    pub(crate) fn note_gaps(&self, partition: &Partition, gaps: &[Range<i64>]) {
        let of = partition.key();
        let mut all = self.gaps.lock();
        if gaps.is_empty() {
            return drop(all.remove(&of));
        }
        let loss = |offsets| Loss::new(&partition.topic, of.0, of.1, offsets);
        let losses = gaps.iter().cloned().map(loss);
        let reporter = all.entry(of);
        let reporter = reporter.or_insert_with(|| self.reporter(of, Activity::Checking.duty()));
        reporter.set_losses(losses.collect());
    }

    /// Returns the problems. Several may have the same error.
    pub fn problems(&self) -> Vec<Problem> {
        let problem = |partition: PartitionId, error: &TierError| Problem {
            partition,
            error: error.clone(),
        };
        let mut all = Vec::new();
        for ((of, _), last) in self.failures.lock().iter() {
            all.push(problem(*of, &last.error));
        }
        for ((of, _), damage) in self.damage.lock().iter() {
            all.push(problem(*of, &damage.error));
        }
        all
    }

    /// Records the offsets that are due for copying. They are `None` if there are none, or if this
    /// broker is not the leader. The copying is overdue after `stall_max` without progress.
    pub(crate) fn note_due(
        &self,
        partition: PartitionId,
        due: Option<Range<Offset>>,
        stall_max: Duration,
        now: Instant,
    ) {
        let mut backlogs = self.backlogs.lock();
        let Some(due) = due else {
            return drop(backlogs.remove(&partition));
        };
        let (backlog, reporter) = backlogs.entry(partition).or_insert_with(|| {
            let reporter = self.reporter(partition, "copying to the tier");
            (Backlog::new(due.start, now), reporter)
        });
        backlog.note(due, now);
        let stalled_since = now - backlog.stalled_for(now);
        reporter.set_deadline(stalled_since.checked_add(stall_max));
    }

    /// Returns how long the record at `from`, the first one that the tier lacks, has been due.
    pub fn upload_lag(&self, partition: PartitionId, from: Offset, now: Instant) -> Duration {
        let backlogs = self.backlogs.lock();
        let since = backlogs.get(&partition).and_then(|it| it.0.due_since(from));
        since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// Returns for how long the partition has had records that are due for copying, without any
    /// being copied.
    pub fn stalled_for(&self, partition: PartitionId, now: Instant) -> Duration {
        let backlogs = self.backlogs.lock();
        let backlog = backlogs.get(&partition);
        backlog.map_or(Duration::ZERO, |it| it.0.stalled_for(now))
    }

    /// Returns why one of the partitions that `matches` accepts cannot release its segments. A wait
    /// counts from `least` on.
    pub fn obstacle(
        &self,
        matches: impl Fn(PartitionId) -> bool,
        least: Duration,
        now: Instant,
    ) -> Option<String> {
        let failure = self.failures.lock().iter().find_map(|(key, last)| {
            (key.1 == Activity::Maintaining && matches(key.0)).then(|| last.error.to_string())
        });
        failure.or_else(|| {
            let backlogs = self.backlogs.lock();
            let mut all = backlogs.iter().map(|(of, it)| (*of, it.0.stalled_for(now)));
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
        status.failures.lock().retain(|(of, activity), last| {
            is_tiered(of) && (*activity != Activity::Reading || now < last.at + kept)
        });
        status.damage.lock().retain(|(of, _), _| is_tiered(of));
        status.backlogs.lock().retain(|of, _| is_tiered(of));
        status.gaps.lock().retain(|of, _| is_tiered(of));
        status.reads.lock().retain(|of, _| is_tiered(of));
    }
}
