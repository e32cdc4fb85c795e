//! Reconciliation: moves a member from its current tasks to its target assignment.
//!
//! The member first gives up the tasks that are not in its target, while it stays behind the target
//! epoch. It then moves to the target epoch and receives the tasks that are free. An active task is
//! free when no other member has it active. No task is free while another member of the same
//! process has it in any role, because those members share one state directory.
//!
//! A task that only changes its role on a member is never taken away in between, so that the member
//! keeps its state: an active task becomes a standby task at once, and a standby task stays one
//! until it can become active.

use std::collections::BTreeSet;

use super::member::Member;
use crate::command::{ByTask, Task, Tasks};
use crate::records::{CurrentTasks, TaskState};

/// The target of a member's reconciliation.
pub(super) struct Goal<'a> {
    pub(super) epoch: i32,
    pub(super) target: &'a Tasks,
    /// The tasks that the client reports, or `None` if it reports no change.
    pub(super) owned: Option<&'a Tasks>,
}

impl Goal<'_> {
    /// A client that reports nothing is assumed to have all of `revoking`.
    fn still_has(&self, revoking: &Tasks) -> bool {
        self.owned.is_none_or(|owned| revoking.overlaps(owned))
    }
}

/// Returns the member's tasks after one step, or `None` if no step is possible. `others` are the
/// other members of the group.
pub(super) fn reconcile<'a>(
    member: &Member,
    others: impl Iterator<Item = &'a Member>,
    goal: &Goal<'_>,
) -> Option<CurrentTasks> {
    let current = &member.current;
    let is_unrevoked = current.state == TaskState::Unrevoked;
    if member.is_reconciled_to(goal.epoch) || (is_unrevoked && goal.still_has(&current.revoking)) {
        return None;
    }
    let has = &current.assigned;
    let target = goal.target;
    let taken = taken_by_others(member, others, target);
    let is_free = |task: Task<'_>| !taken.contains(&task);
    let stays = |task: Task<'_>| target.standby.contains(task) || target.active.contains(task);
    let mut assigned = Tasks {
        active: has.active.filter(|task| target.active.contains(task)),
        standby: has.standby.filter(stays),
        ..Tasks::default()
    };
    let mut revoking = Tasks {
        active: has.active.filter(|task| !target.active.contains(task)),
        standby: has.standby.filter(|task| !stays(task)),
        warmup: has.warmup.clone(),
    };
    let (epoch, state);
    if !revoking.is_empty() && goal.still_has(&revoking) {
        let demoted = revoking.active.iter();
        let demoted = demoted.filter(|task| target.standby.contains(*task) && is_free(*task));
        assigned.standby.extend(demoted);
        // A second revocation in a row gets an epoch, and so a rebalance timeout, of its own.
        epoch = current.epoch.saturating_add(i32::from(is_unrevoked));
        state = TaskState::Unrevoked;
    } else {
        revoking = Tasks::default();
        let active = target.active.iter().filter(|task| is_free(*task));
        assigned.active.extend(active);
        let standby = target.standby.iter().filter(|task| is_free(*task));
        assigned.standby = assigned.standby.filter(|it| !assigned.active.contains(it));
        assigned.standby.extend(standby);
        epoch = goal.epoch;
        state = match assigned == *target {
            true => TaskState::Stable,
            false => TaskState::Unreleased,
        };
    }
    let mut assigned_at = ByTask::new();
    for (id, partition) in assigned.active.iter().chain(revoking.active.iter()) {
        let is_kept = has.active.contains((id, partition));
        let since = current.assigned_at((id, partition)).filter(|_| is_kept);
        let epochs = assigned_at.entry(id.to_owned()).or_default();
        epochs.insert(partition, since.unwrap_or(goal.epoch));
    }
    let next = CurrentTasks {
        epoch: epoch.min(goal.epoch),
        previous_epoch: current.epoch,
        state,
        assigned,
        revoking,
        assigned_at,
    };
    (next != *current).then_some(next)
}

/// Returns the tasks of `target` that the member may not start yet.
fn taken_by_others<'a>(
    member: &Member,
    others: impl Iterator<Item = &'a Member>,
    target: &Tasks,
) -> BTreeSet<Task<'a>> {
    let mut taken = BTreeSet::new();
    for other in others {
        let is_same_process = other.metadata.process_id == member.metadata.process_id;
        for tasks in [&other.current.assigned, &other.current.revoking] {
            if is_same_process {
                taken.extend(tasks.roles().into_iter().flat_map(|set| set.iter()));
            } else {
                taken.extend(tasks.active.iter().filter(|it| target.active.contains(*it)));
            }
        }
    }
    taken
}
