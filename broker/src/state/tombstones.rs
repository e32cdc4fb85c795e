//! Determines which tombstones compaction and retention may remove, in compacted topics where a key
//! may occur in several partitions.
//!
//! A check reads the whole topic. It runs when the cleaner or retention meets a tombstone that has
//! not been cleared for removal. For the cleaner it runs at most twice per `delete.retention.ms`,
//! which is often enough that no tombstone expires late.

use ottla_replica::task::{Executor, Notifier, Task};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::types::{Offset, TopicId};
use ottla_replica::tombstones::Waiter;
use ottla_state::topic::expendable_tombstones;
use ottla_state::{Brokers, StateError};
use ottla_storage::log::compact::TombstoneGuard;
use parking_lot::Mutex;

use super::States;
use super::client::ClusterClient;

/// The checks of one topic take at most about one part in this many of the elapsed time.
const SHARE: u32 = 20;
const AFTER_FAILURE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Default)]
struct Turn {
    is_wanted: bool,
    not_before: Option<Instant>,
    /// The earliest time of the next check if retention requests it.
    soonest: Option<Instant>,
}

/// The topics for which a check was requested or that were checked recently.
#[derive(Default)]
pub struct TombstoneChecks(Mutex<BTreeMap<TopicId, Turn>>);

impl TombstoneChecks {
    fn take_requests(&self, states: &States) {
        let mut turns = self.0.lock();
        for (topic, waiter) in states.tombstone_guards.take_requests() {
            let turn = turns.entry(topic).or_default();
            turn.is_wanted = true;
            if waiter == Waiter::Retention {
                turn.not_before = turn.soonest;
            }
        }
    }

    /// Checks one topic that is due. Returns how long to wait for the next check, if any is
    /// requested.
    pub fn run(&self, states: &States, brokers: &mut dyn Brokers) -> Option<Duration> {
        self.take_requests(states);
        let began = states.clock.now();
        let mut turns = self.0.lock();
        turns.retain(|_, turn| turn.is_wanted || turn.not_before > Some(began));
        let wanted = turns.iter_mut().filter(|(_, turn)| turn.is_wanted);
        let (&topic, turn) = wanted.min_by_key(|(_, turn)| turn.not_before)?;
        if let Some(at) = turn.not_before.filter(|at| *at > began) {
            return Some(at - began);
        }
        turn.is_wanted = false;
        drop(turns);
        let checked = check(states, brokers, topic);
        self.take_requests(states);
        let (now, mut turns) = (states.clock.now(), self.0.lock());
        let turn = turns.entry(topic).or_default();
        turn.is_wanted |= checked.is_err();
        let rest = checked.unwrap_or_else(|error| {
            tracing::info!(%topic, %error, "tombstones do not expire until the topic can be read");
            AFTER_FAILURE
        });
        turn.soonest = Some(now + (now - began) * SHARE);
        turn.not_before = Some(now + rest).max(turn.soonest);
        Some(Duration::ZERO)
    }
}

/// Checks one topic and returns how long its next check may be delayed.
fn check(states: &States, brokers: &mut dyn Brokers, id: TopicId) -> Result<Duration, StateError> {
    const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
    let Some(topic) = states.partitions.topic_by_id(id) else {
        return Ok(Duration::ZERO);
    };
    let expendable = expendable_tombstones(brokers, &topic.name)?;
    let mut rest_ms = 0;
    for (partition, cleared) in topic.partitions.iter().zip(expendable) {
        let Some(partition) = partition else { continue };
        let (offsets, cleared_to) = (cleared.offsets, Offset(cleared.cleared_to));
        let may_expire = move |offset: Offset| offsets.contains(offset.0);
        partition.guard_tombstones(TombstoneGuard::new(may_expire, cleared_to));
        rest_ms = partition.config().delete_retention_ms.unsigned_abs() / 2;
    }
    Ok(Duration::from_millis(rest_ms.min(DAY_MS)))
}

/// Runs the checks that the cleaner and retention ask for. Tombstones are guarded once it exists.
pub(crate) struct TombstoneTask {
    states: Arc<States>,
    notifier: Arc<Notifier>,
}

impl TombstoneTask {
    pub(crate) fn new(states: Arc<States>) -> TombstoneTask {
        let notifier = states.tombstone_guards.serve();
        TombstoneTask { states, notifier }
    }
}

impl Task for TombstoneTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let mut client = ClusterClient::new(&self.states, executor);
        let delay = self.states.tombstones.run(&self.states, &mut client)?;
        Some(executor.now() + delay)
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.notifier))
    }
}
