//! Maintains the key indexes and scheduled snapshots that topics are configured to have. This also
//! runs on followers, so that a new leader already has both.

use ottla_replica::task::{Executor, Notifier, Task};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_config::TopicConfig;
use ottla_protocol::types::TopicId;
use ottla_state::Refusal;
use ottla_state_engine::partition::QueryContext;

use super::indexes::{AFTER_FAILURE, Wanted};
use super::{States, at_desk};

/// How often to check for due snapshots and abandoned jobs.
const LOOK: Duration = Duration::from_secs(1);
const INDEX_TURN: Duration = Duration::from_millis(100);
/// How often every partition's directory is checked for expired snapshots. An idle task also sleeps
/// this long, and is woken by new metadata or new jobs.
const EXPIRY_TURN: Duration = Duration::from_secs(300);

/// The partitions that have a particular configuration, recomputed when the metadata changes.
#[derive(Default)]
struct Chosen {
    seen: Option<u64>,
    partitions: Vec<Wanted>,
}

impl Chosen {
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
    chosen: Chosen,
    /// The end of the backoff after a failure. New metadata does not shorten it.
    rests_until: Option<Instant>,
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
            chosen: Chosen::default(),
            rests_until: None,
        }
    }

    /// Runs one round and returns how long to wait before the next.
    pub(super) fn update(&mut self, executor: &dyn Executor) -> Duration {
        let states = &*self.states;
        let watch = |_| !executor.is_stopping();
        let (indexes, now) = (&states.indexes, states.clock.now());
        if let Some(until) = self.rests_until.filter(|until| *until > now) {
            return until - now;
        }
        let is_news = self.chosen.refresh(states, |topic| topic.state_index);
        if self.chosen.partitions.is_empty() {
            if is_news {
                indexes.destroy();
            }
            return EXPIRY_TURN;
        }
        let Err(error) = indexes.follow(states, &self.chosen.partitions, &watch) else {
            return INDEX_TURN;
        };
        tracing::warn!(%error, "keys are looked for in the logs until their indexes are made anew");
        indexes.destroy();
        self.rests_until = Some(states.clock.now() + AFTER_FAILURE);
        AFTER_FAILURE
    }
}

pub(crate) struct SnapshotScheduler {
    states: Arc<States>,
    chosen: Chosen,
    /// The time of each partition's last snapshot or attempt.
    turns_ms: BTreeMap<(TopicId, i32), i64>,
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
            chosen: Chosen::default(),
            turns_ms: BTreeMap::new(),
            expired_at: None,
        }
    }

    /// Runs one round and returns how long to wait before the next.
    pub(super) fn update(&mut self, executor: &dyn Executor) -> Duration {
        let states = &*self.states;
        let watch = |_| !executor.is_stopping();
        let now = states.clock.now();
        states.jobs.forget_abandoned(now);
        if self
            .chosen
            .refresh(states, |topic| topic.state_snapshot_interval_ms > 0)
        {
            let chosen = self.chosen.partitions.iter();
            let ids: BTreeSet<_> = chosen.map(|(one, _)| (one.topic_id, one.index)).collect();
            self.turns_ms.retain(|id, _| ids.contains(id));
        }
        for (partition, count) in &self.chosen.partitions {
            let now_ms = states.clock.wall_ms();
            let due_ms = now_ms.saturating_sub(partition.config().state_snapshot_interval_ms);
            let turn_ms = self
                .turns_ms
                .entry((partition.topic_id, partition.index))
                .or_insert(i64::MIN);
            if *turn_ms > due_ms {
                continue;
            }
            match at_desk(states, partition, &watch, |desk| {
                take_if_due(desk, due_ms, *count)
            }) {
                Ok(recent_ms) => *turn_ms = recent_ms.unwrap_or(now_ms),
                Err(Refusal::NotNow(_)) => {}
                Err(error) => {
                    tracing::warn!(?partition, %error, "no snapshot of the state was taken");
                    *turn_ms = now_ms;
                }
            }
        }
        if now >= *self.expired_at.get_or_insert(now) + EXPIRY_TURN {
            self.expired_at = Some(now);
            expire_all(states);
        }
        match self.chosen.partitions.is_empty() && states.jobs.count() == 0 {
            true => EXPIRY_TURN,
            false => LOOK,
        }
    }
}

/// Takes a snapshot unless a recent enough one exists, in which case it returns that snapshot's
/// time.
fn take_if_due(
    desk: &QueryContext<'_>,
    due_ms: i64,
    partition_count: i32,
) -> Result<Option<i64>, Refusal> {
    match desk.snapshots.expire(desk.replica, desk.expiry)?.pop() {
        Some(newest) if newest.taken_ms > due_ms => Ok(Some(newest.taken_ms)),
        _ => desk.snapshots.take(desk, partition_count).map(|_| None),
    }
}

fn expire_all(states: &States) {
    states.snapshots.close_all();
    for partition in states.partitions.all() {
        let expire = |desk: &QueryContext<'_>| desk.snapshots.expire(desk.replica, desk.expiry);
        if !partition.is_offline()
            && let Err(error @ Refusal::Failed(_)) = at_desk(states, &partition, &|_| true, expire)
        {
            tracing::warn!(?partition, %error, "old snapshots of the state were not removed");
        }
    }
}
