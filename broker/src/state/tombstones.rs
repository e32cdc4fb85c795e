//! Determines which tombstones compaction and retention may remove, in compacted topics where a key
//! may occur in several partitions.
//!
//! A check reads the whole topic. It runs when the cleaner or retention meets a tombstone that has
//! not been cleared for removal. For the cleaner it runs at most twice per `delete.retention.ms`,
//! which is often enough that no tombstone expires late.

use ottla_replica::task::{self, Task};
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

/// The pause after a check is this many times its duration, which limits the share of time spent on
/// one topic.
const SHARE: u32 = 20;
const AFTER_FAILURE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Default)]
struct Schedule {
    is_wanted: bool,
    not_before: Option<Instant>,
    /// The earliest time of the next check if retention requests it.
    soonest: Option<Instant>,
}

/// The topics for which a check was requested or that were checked recently.
#[derive(Default)]
pub struct TombstoneChecks(Mutex<BTreeMap<TopicId, Schedule>>);

impl TombstoneChecks {
    fn take_requests(&self, states: &States) {
        let mut schedules = self.0.lock();
        for (topic, waiter) in states.tombstone_guards.take_requests() {
            let schedule = schedules.entry(topic).or_default();
            schedule.is_wanted = true;
            if waiter == Waiter::Retention {
                schedule.not_before = schedule.soonest;
            }
        }
    }

    /// Checks one topic that is due. Returns how long to wait for the next check, if any is
    /// requested.
    pub fn run(&self, states: &States, brokers: &mut dyn Brokers) -> Option<Duration> {
        self.take_requests(states);
        let began = states.clock.now();
        let mut schedules = self.0.lock();
        schedules.retain(|_, schedule| schedule.is_wanted || schedule.not_before > Some(began));
        let wanted = schedules
            .iter_mut()
            .filter(|(_, schedule)| schedule.is_wanted);
        let (&topic, schedule) = wanted.min_by_key(|(_, schedule)| schedule.not_before)?;
        if let Some(at) = schedule.not_before.filter(|at| *at > began) {
            return Some(at - began);
        }
        schedule.is_wanted = false;
        drop(schedules);
        let checked = check(states, brokers, topic);
        self.take_requests(states);
        let now = states.clock.now();
        let mut schedules = self.0.lock();
        let schedule = schedules.entry(topic).or_default();
        schedule.is_wanted |= checked.is_err();
        let rest = checked.unwrap_or_else(|error| {
            tracing::info!(%topic, %error, "could not read the topic to check its tombstones; \
                 they are kept until a check succeeds");
            AFTER_FAILURE
        });
        schedule.soonest = Some(now + (now - began) * SHARE);
        schedule.not_before = Some(now + rest).max(schedule.soonest);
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
        let offsets = cleared.offsets;
        let cleared_to = Offset(cleared.cleared_to);
        let may_expire = move |offset: Offset| offsets.contains(offset.0);
        partition.guard_tombstones(TombstoneGuard::new(may_expire, cleared_to));
        rest_ms = partition.config().delete_retention_ms.unsigned_abs() / 2;
    }
    Ok(Duration::from_millis(rest_ms.min(DAY_MS)))
}

/// Runs the tombstone checks that the cleaner and retention request. Tombstones are protected from
/// removal only once this task has been created.
pub(crate) fn check_task(states: Arc<States>) -> impl Task {
    task::from_fn(Some(states.tombstone_guards.serve()), move |executor| {
        let mut client = ClusterClient::new(&states, executor);
        let delay = states.tombstones.run(&states, &mut client)?;
        Some(executor.now() + delay)
    })
}
