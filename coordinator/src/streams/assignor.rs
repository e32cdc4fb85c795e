//! The sticky assignor. It spreads the tasks evenly over the members and, within that limit, leaves
//! each task where its state already is.
//!
//! Invariants: every task is active on exactly one member; the members' numbers of active tasks
//! differ by at most one; no process has a task twice; and a stateful task has the configured
//! number of standby tasks if there are enough processes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::layout::Layout;
use crate::command::{ByTask, Task, Tasks};

/// A member as the assignor sees it.
pub(super) struct Candidate<'a> {
    pub(super) process_id: &'a str,
    pub(super) assigned: &'a Tasks,
    /// How much of each task's state the member has on its disk.
    pub(super) offsets: &'a ByTask<i64>,
}

/// Why a member has the state of a task. Lower values mean more recent state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Active,
    Standby,
    OnDisk,
}

#[derive(Default)]
struct Placement {
    /// The members that have the task's state, the best first.
    claims: Vec<(Claim, Reverse<i64>, usize)>,
    /// The processes to which the task has been assigned. The first one has the active task.
    processes: Vec<usize>,
}

/// Returns the target assignment of each of `members`, of which there must be at least one.
pub(super) fn assign(layout: &Layout, members: &[Candidate<'_>], standbys: usize) -> Vec<Tasks> {
    let mut tasks = placements(layout, members);
    let mut loads = Loads::new(members);
    // In this order, a member that must give up tasks keeps some of each subtopology.
    let mut interleaved: Vec<(Task<'_>, &mut Placement)> =
        tasks.iter_mut().map(|(task, it)| (*task, it)).collect();
    interleaved.sort_by_key(|((id, partition), _)| (*partition, *id));
    let count = interleaved.len();
    loads.share_out(count);
    for claim in [Claim::Active, Claim::OnDisk] {
        for (task, placement) in &mut interleaved {
            if placement.processes.is_empty() {
                loads.place_with_state(*task, placement, claim);
            }
        }
    }
    for (task, placement) in &mut tasks {
        if placement.processes.is_empty() {
            loads.place_active(*task, placement);
        }
    }

    let copies = standbys.saturating_add(1).min(loads.processes.len());
    tasks.retain(|(id, _), _| layout.parts.get(*id).is_some_and(|part| part.is_stateful));
    loads.share_out(count + tasks.len() * (copies - 1));
    for (task, placement) in &mut tasks {
        while placement.processes.len() < copies
            && loads.place_with_state(*task, placement, Claim::OnDisk)
        {}
    }
    for (task, placement) in &mut tasks {
        for _ in placement.processes.len()..copies {
            loads.place_standby(*task, placement);
        }
    }
    loads.targets
}

fn placements<'a>(layout: &'a Layout, members: &[Candidate<'a>]) -> BTreeMap<Task<'a>, Placement> {
    let parts = layout.parts.iter();
    let tasks = parts.flat_map(|(id, part)| (0..part.tasks).map(move |at| (id.as_str(), at)));
    let mut tasks: BTreeMap<_, _> = tasks.map(|task| (task, Placement::default())).collect();
    for (at, member) in members.iter().enumerate() {
        let active = member.assigned.active.iter().map(|it| (it, Claim::Active));
        let standby = member
            .assigned
            .standby
            .iter()
            .map(|it| (it, Claim::Standby));
        let on_disk = member.offsets.iter().flat_map(|(id, offsets)| {
            let partitions = offsets.keys();
            partitions.map(move |partition| ((id.as_str(), *partition), Claim::OnDisk))
        });
        for (task, claim) in active.chain(standby).chain(on_disk) {
            let offset = member.offsets.get(task.0).and_then(|it| it.get(&task.1));
            let offset = Reverse(offset.copied().unwrap_or(0));
            if let Some(placement) = tasks.get_mut(&task) {
                placement.claims.push((claim, offset, at));
            }
        }
    }
    tasks.values_mut().for_each(|it| it.claims.sort_unstable());
    tasks
}

#[derive(Default)]
struct Process {
    tasks: usize,
    /// The task count and index of each member, the least loaded first.
    members: BTreeSet<(usize, usize)>,
}

impl Process {
    /// Returns the number of tasks per member, as a fixed-point number.
    fn load(&self) -> usize {
        (self.tasks << 20) / self.members.len()
    }
}

/// The assignment so far, ordered so that the least loaded process and member are found quickly.
struct Loads {
    targets: Vec<Tasks>,
    /// The process and the task count of each member.
    members: Vec<(usize, usize)>,
    processes: Vec<Process>,
    /// The load and index of each process.
    by_load: BTreeSet<(usize, usize)>,
    /// The number of tasks that every member may have.
    share: usize,
    /// The number of members that may still take one task more than `share`.
    extras: usize,
}

impl Loads {
    fn new(candidates: &[Candidate<'_>]) -> Loads {
        let mut indexes = BTreeMap::new();
        let mut processes: Vec<Process> = Vec::new();
        let mut members = Vec::new();
        for (at, candidate) in candidates.iter().enumerate() {
            let process = *indexes.entry(candidate.process_id).or_insert_with(|| {
                processes.push(Process::default());
                processes.len() - 1
            });
            processes[process].members.insert((0, at));
            members.push((process, 0));
        }
        Loads {
            targets: vec![Tasks::default(); members.len()],
            by_load: (0..processes.len()).map(|at| (0, at)).collect(),
            members,
            processes,
            share: 0,
            extras: 0,
        }
    }

    /// Sets the members' shares for a total of `tasks`, including those assigned so far.
    fn share_out(&mut self, tasks: usize) {
        self.share = tasks / self.members.len();
        let above = self.members.iter().filter(|(_, count)| *count > self.share);
        self.extras = (tasks % self.members.len()).saturating_sub(above.count());
        let loads = self.processes.iter().map(Process::load);
        self.by_load = loads.zip(0..).collect();
    }

    fn has_capacity(&self, member: usize) -> bool {
        let (_, count) = self.members[member];
        count < self.share || (count == self.share && self.extras > 0)
    }

    /// Assigns the task to the member with the most recent state that has room for it. Returns
    /// false if no member with at least the claim `weakest` has room.
    fn place_with_state(&mut self, task: Task<'_>, it: &mut Placement, weakest: Claim) -> bool {
        let found = it.claims.iter().find(|(claim, _, member)| {
            let (process, _) = self.members[*member];
            *claim <= weakest && self.has_capacity(*member) && !it.processes.contains(&process)
        });
        let Some(&(_, _, member)) = found else {
            return false;
        };
        self.place(task, it, member);
        true
    }

    /// Assigns an active task to the least loaded process that has a member with room. The shares
    /// add up to the number of tasks, so there is one.
    fn place_active(&mut self, task: Task<'_>, placement: &mut Placement) {
        // A process without room never gets room again, so it stays out of the set.
        while let Some((_, process)) = self.by_load.pop_first() {
            if let Some(member) = self
                .least_loaded(process)
                .filter(|it| self.has_capacity(*it))
            {
                return self.place(task, placement, member);
            }
        }
    }

    /// Assigns a standby task to the least loaded process that does not have the task yet.
    fn place_standby(&mut self, task: Task<'_>, placement: &mut Placement) {
        let mut processes = self.by_load.iter().map(|(_, process)| *process);
        let process = processes.find(|process| !placement.processes.contains(process));
        if let Some(member) = process.and_then(|process| self.least_loaded(process)) {
            self.place(task, placement, member);
        }
    }

    fn least_loaded(&self, process: usize) -> Option<usize> {
        self.processes[process].members.first().map(|(_, at)| *at)
    }

    fn place(&mut self, (id, partition): Task<'_>, placement: &mut Placement, member: usize) {
        let (at, count) = self.members[member];
        let target = &mut self.targets[member];
        if placement.processes.is_empty() {
            target.active.add(id, [partition]);
        } else {
            target.standby.add(id, [partition]);
        }
        placement.processes.push(at);
        if count == self.share {
            self.extras = self.extras.saturating_sub(1);
        }
        self.members[member] = (at, count + 1);
        let process = &mut self.processes[at];
        self.by_load.remove(&(process.load(), at));
        process.tasks += 1;
        process.members.remove(&(count, member));
        process.members.insert((count + 1, member));
        self.by_load.insert((process.load(), at));
    }
}
