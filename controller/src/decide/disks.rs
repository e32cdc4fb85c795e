//! Moves leadership away from brokers that are drained, or whose disk is stalled or full.
//!
//! Brokers report such disks in their heartbeats, which never block on a disk. The reports are not
//! replicated: every voter receives them, and the active controller adds them to its commands.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::types::{BrokerId, TopicId};
use serde::{Deserialize, Serialize};

use crate::command::ElectLeaderError;
use crate::decide::leader_election::LeaderAndIsr;
use crate::decide::replicas::decide_each;
use crate::decide::{Decision, Limits};
use crate::image::MetadataImage;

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

    pub fn affect_metadata(&self, node: BrokerId) -> bool {
        self.0
            .get(&node)
            .is_some_and(|disk_problem| disk_problem.metadata)
    }
}

/// Moves each leadership on a drained broker, or on a stalled or full disk, to another in-sync
/// replica. A partition without a better replica keeps its leader, which still serves reads and
/// deletions. A drained broker is better than one with a stalled or full disk.
pub(super) fn hand_over(
    image: &MetadataImage,
    limits: &Limits,
    disk_problems: &DiskProblems,
) -> Decision {
    let unfitness =
        |id: BrokerId, key| (disk_problems.affect(id, key), image.nodes.of(id).is_drained);
    let affected = image.topics.all().flat_map(|topic| {
        let partitions = (0i32..).zip(&topic.partitions);
        let leaders = partitions.map(|(index, p)| ((topic.id, index), p.leader));
        leaders.filter(|(key, leader)| unfitness(*leader, *key) != (false, false))
    });
    let asked = affected.map(|(key, _)| (key, key));
    decide_each(image, limits, asked, |p, _, key| {
        let can_lead = |id: &BrokerId| {
            p.isr.contains(id)
                && image.brokers.is_alive(*id)
                && !disk_problems.affect(*id, key)
                && unfitness(*id, key) < unfitness(p.leader, key)
        };
        let candidates = p.replicas.iter().copied().filter(can_lead);
        let leader = candidates.min_by_key(|id| unfitness(*id, key));
        Ok(LeaderAndIsr {
            isr: p.isr.clone(),
            elr: p.elr.clone(),
            leader: leader.ok_or(ElectLeaderError::NobodyThere)?,
        })
    })
}
