//! Moves leadership away from brokers that are drained, or whose disk is stalled or full.
//!
//! Brokers report such disks in their heartbeats, which never block on a disk. `fitness.rs` chooses
//! the successors.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::types::{BrokerId, TopicId};
use serde::{Deserialize, Serialize};

use crate::command::ElectLeaderError;
use crate::decide::leader_election::LeaderAndIsr;
use crate::decide::replicas::decide_each;
use crate::decide::{Decision, Fitness, Limits, Unfitness, Work};

/// The data that one node currently cannot write to its disks.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskProblem {
    /// The metadata log is on a stalled or full disk.
    pub metadata: bool,
    /// The node cannot lead any partition. In this case `partitions` is empty.
    pub all: bool,
    pub partitions: BTreeSet<(TopicId, i32)>,
}

/// The latest disk problem report of each node that has a stalled or full disk.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct DiskProblems(pub BTreeMap<BrokerId, DiskProblem>);

impl DiskProblems {
    /// Whether that broker's replica of the partition cannot accept writes.
    pub fn affect(&self, broker: BrokerId, partition: (TopicId, i32)) -> bool {
        let disk_problem = self.0.get(&broker);
        disk_problem.is_some_and(|disk_problem| {
            disk_problem.all || disk_problem.partitions.contains(&partition)
        })
    }

    /// Whether that broker has no disk for a new replica.
    pub fn affect_all(&self, broker: BrokerId) -> bool {
        self.0
            .get(&broker)
            .is_some_and(|disk_problem| disk_problem.all)
    }

    pub fn affect_metadata(&self, node: BrokerId) -> bool {
        self.0
            .get(&node)
            .is_some_and(|disk_problem| disk_problem.metadata)
    }
}

/// Moves each leadership on a drained broker, or on a stalled or full disk, to another in-sync
/// replica. A partition without a better replica keeps its leader, which still serves reads and
/// deletions. A leader that is only unresponsive or unreachable keeps its partitions.
pub(super) fn hand_over(fitness: Fitness<'_>, limits: &Limits) -> Decision {
    let image = fitness.image;
    let reason_to_leave = |leader: BrokerId, key| {
        let has_disk_problem = fitness.reports.disk_problems.affect(leader, key);
        let drained = image
            .nodes
            .of(leader)
            .is_drained
            .then_some(Unfitness::Drained);
        has_disk_problem.then_some(Unfitness::Disk).or(drained)
    };
    let asked = image.topics.all().flat_map(|topic| {
        (0i32..).zip(&topic.partitions).filter_map(|(index, p)| {
            let key = (topic.id, index);
            Some((key, (key, reason_to_leave(p.leader, key)?)))
        })
    });
    decide_each(image, limits, asked, |p, _, (key, reason)| {
        let best = fitness.best_leader(key, &p.replicas, &p.isr);
        let leader = best.filter(|id| fitness.unfitness(*id, Work::Leader(key)) < Some(reason));
        Ok(LeaderAndIsr {
            isr: p.isr.clone(),
            elr: p.elr.clone(),
            leader: leader.ok_or(ElectLeaderError::NobodyThere)?,
        })
    })
}
