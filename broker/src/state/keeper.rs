//! Maintains the key indexes and scheduled snapshots that topics are configured to have. This also
//! runs on followers, so that a new leader already has both.

use ottla_replica::task::{Executor, Notifier, Task};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_config::TopicConfig;
use ottla_protocol::types::TopicId;
use ottla_replica::partition::Partition;
use ottla_state::Refusal;
use ottla_state_engine::partition::QueryContext;

use super::indexes::{AFTER_FAILURE, Wanted};
use super::{States, with_context};

/// How often to check for due snapshots and abandoned jobs.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const INDEX_INTERVAL: Duration = Duration::from_millis(100);
/// How often every partition's directory is checked for expired snapshots. An idle task also sleeps
/// this long, and is woken by new metadata or new jobs.
pub(super) const EXPIRY_INTERVAL: Duration = Duration::from_secs(300);

/// The partitions that have a particular configuration, recomputed when the metadata changes.
#[derive(Default)]
struct Selection {
    seen: Option<u64>,
    partitions: Vec<Wanted>,
}

impl Selection {
    /// Recomputes the partitions if the metadata has changed, and returns whether it did.
    fn refresh(&mut self, states: &States, wants: fn(&TopicConfig) -> bool) -> bool {
        let applied = states.metadata.applied();
        if self.seen.replace(applied) == Some(applied) {
            return false;
        }
        self.partitions.clear();
        for topic in states.partitions.topics() {
            let hosted = topic
                .partitions
                .iter()
                .flatten()
                .filter(|one| wants(&one.config()));
            self.partitions
                .extend(hosted.map(|one| (Arc::clone(one), topic.partitions.len() as i32)));
        }
        true
    }
}

pub(crate) struct IndexMaintainer {
    states: Arc<States>,
    notifier: Arc<Notifier>,
    selection: Selection,
    /// The end of the backoff after a failure. New metadata does not shorten it.
    retry_at: Option<Instant>,
}

impl Task for IndexMaintainer {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let delay = self.update(executor);
        Some(executor.now() + delay)
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.notifier))
    }
}

impl IndexMaintainer {
    pub(crate) fn new(states: Arc<States>) -> IndexMaintainer {
        let notifier = Arc::<Notifier>::default();
        states.metadata.subscribe(Arc::clone(&notifier));
        IndexMaintainer {
            states,
            notifier,
            selection: Selection::default(),
            retry_at: None,
        }
    }

    /// Updates the key indexes and returns how long to wait before the next update.
    pub(super) fn update(&mut self, executor: &dyn Executor) -> Duration {
        let states = &*self.states;
        let watch = |_| !executor.is_stopping();
        let indexes = &states.indexes;
        let now = states.clock.now();
        if let Some(until) = self.retry_at.filter(|until| *until > now) {
            return until - now;
        }
        let has_changed = self.selection.refresh(states, |topic| topic.state_index);
        if self.selection.partitions.is_empty() {
            if has_changed {
                indexes.destroy();
            }
            return EXPIRY_INTERVAL;
        }
        let Err(error) = indexes.follow(states, &self.selection.partitions, &watch) else {
            return INDEX_INTERVAL;
        };
        tracing::warn!(
            %error,
            "the key indexes failed; lookups scan the logs until the indexes are rebuilt"
        );
        indexes.destroy();
        self.retry_at = Some(states.clock.now() + AFTER_FAILURE);
        AFTER_FAILURE
    }
}

pub(crate) struct SnapshotScheduler {
    states: Arc<States>,
    selection: Selection,
    /// The time of each partition's last snapshot or attempt.
    last_snapshots_ms: BTreeMap<(TopicId, i32), i64>,
    expired_at: Option<Instant>,
}

impl Task for SnapshotScheduler {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let delay = self.update(executor);
        Some(executor.now() + delay)
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.states.jobs.reaper))
    }
}

impl SnapshotScheduler {
    pub(crate) fn new(states: Arc<States>) -> SnapshotScheduler {
        states.metadata.subscribe(Arc::clone(&states.jobs.reaper));
        SnapshotScheduler {
            states,
            selection: Selection::default(),
            last_snapshots_ms: BTreeMap::new(),
            expired_at: None,
        }
    }

    /// Takes the snapshots that are due, deletes expired ones, and returns how long to wait before
    /// the next check.
    pub(super) fn update(&mut self, executor: &dyn Executor) -> Duration {
        let states = &*self.states;
        let watch = |_| !executor.is_stopping();
        let now = states.clock.now();
        states.jobs.forget_abandoned(now);
        if self
            .selection
            .refresh(states, |topic| topic.state_snapshot_interval_ms > 0)
        {
            let selection = self.selection.partitions.iter();
            let ids: BTreeSet<_> = selection
                .map(|(one, _)| (one.topic_id, one.index))
                .collect();
            self.last_snapshots_ms.retain(|id, _| ids.contains(id));
        }
        for (partition, count) in &self.selection.partitions {
            let now_ms = states.clock.wall_ms();
            let due_ms = now_ms.saturating_sub(partition.config().state_snapshot_interval_ms);
            let last_ms = self
                .last_snapshots_ms
                .entry((partition.topic_id, partition.index))
                .or_insert(i64::MIN);
            if *last_ms > due_ms {
                continue;
            }
            match with_context(states, partition, &watch, |context| {
                take_if_due(context, due_ms, *count)
            }) {
                Ok(recent_ms) => *last_ms = recent_ms.unwrap_or(now_ms),
                Err(Refusal::NotNow(_)) => {}
                Err(error) => {
                    tracing::warn!(?partition, %error, "could not take a state snapshot");
                    *last_ms = now_ms;
                }
            }
        }
        if now >= *self.expired_at.get_or_insert(now) + EXPIRY_INTERVAL {
            self.expired_at = Some(now);
            expire_all(states);
        }
        if self.selection.partitions.is_empty() && states.jobs.count() == 0 {
            EXPIRY_INTERVAL
        } else {
            CHECK_INTERVAL
        }
    }
}

/// Takes a snapshot unless a recent enough one exists, in which case it returns that snapshot's
/// time.
fn take_if_due(
    context: &QueryContext<'_>,
    due_ms: i64,
    partition_count: i32,
) -> Result<Option<i64>, Refusal> {
    match context
        .snapshots
        .expire(context.replica, context.expiry)?
        .pop()
    {
        Some(newest) if newest.taken_ms > due_ms => Ok(Some(newest.taken_ms)),
        _ => context
            .snapshots
            .take(context, partition_count)
            .map(|_| None),
    }
}

fn expire_all(states: &States) {
    states.snapshots.close_all();
    for partition in states.partitions.all() {
        expire_snapshots(states, &partition);
    }
}

pub(super) fn expire_snapshots(states: &States, partition: &Partition) {
    let expire =
        |context: &QueryContext<'_>| context.snapshots.expire(context.replica, context.expiry);
    if !partition.is_offline()
        && let Err(error @ Refusal::Failed(_)) = with_context(states, partition, &|_| true, expire)
    {
        tracing::warn!(?partition, %error, "could not delete expired state snapshots");
    }
}
