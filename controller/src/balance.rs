//! Plans the moves of replicas that empty a broker, keep racks apart and even out the load.
//!
//! The planner is a pure function of plain values, so the balancer in the broker and the command
//! line use the same code. Its goals, from the most to the least important, are:
//!
//! 1. No replica stays on a leaving broker.
//! 2. A partition's replicas are in as many racks as possible.
//! 3. No disk is nearly full.
//! 4. Brokers have equally many replicas of each topic, and then equally many in total.
//! 5. Brokers store similar numbers of bytes.
//! 6. Brokers are the preferred leaders of equally many partitions, per topic and in total.
//!
//! Every step improves one goal and worsens no more important one. The planner therefore
//! terminates, and a cluster that has carried out a plan gets an empty one.

mod bytes;
mod counts;
mod layout;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_protocol::types::BrokerId;

use layout::Layout;

/// A broker gets no replica for the sake of balance if it would then use more of its capacity.
const TARGET_PERCENT: u64 = 75;
/// A broker that uses more of its capacity gives up replicas until it is at `TARGET_PERCENT`.
pub const FULL_PERCENT: u64 = 80;
/// The replicas of a leaving broker may fill the others up to this share of their capacity.
const LAST_RESORT_PERCENT: u64 = 90;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Open,
    /// The broker keeps its replicas and gets no new ones, for example because it is cordoned.
    Closed,
    Leaving,
}

#[derive(Clone, Debug)]
pub struct BrokerLoad {
    pub id: BrokerId,
    pub rack: Option<Arc<str>>,
    pub role: Role,
    /// The space for all logs of the broker, if it is known.
    pub capacity_bytes: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct PartitionLoad {
    pub topic: Arc<str>,
    pub index: i32,
    /// The replicas, or the target of an ongoing reassignment. A broker that is not among the
    /// planner's brokers counts as closed.
    pub replicas: Vec<BrokerId>,
    pub size_bytes: u64,
    /// A partition without a leader cannot be copied.
    pub has_leader: bool,
    /// A partition that is being reassigned is moved again only to get off a leaving broker.
    pub is_reassigning: bool,
}

/// How many of the goals a plan pursues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Only the leaving brokers are emptied.
    Leaving,
    /// Racks are also repaired, and nearly full disks relieved.
    Repairs,
    /// The numbers of replicas and leaders are also evened out.
    Counts,
    /// The bytes are also evened out.
    All,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The position of the partition in the planner's input.
    pub partition: usize,
    /// The new replicas, of which the first is the preferred leader.
    pub replicas: Vec<BrokerId>,
    /// Whether the new replicas are in fewer racks than the old ones.
    pub loses_a_rack: bool,
}

/// The reason why a replica cannot get off a leaving broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("the partition has no leader to copy it from")]
    NoLeader,
    #[error("every other broker is offline, is cordoned or already has a replica of the partition")]
    NoBroker,
    #[error("no other broker has enough free disk space")]
    NoSpace,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub moves: Vec<Move>,
    /// The replicas that stay on a leaving broker, each with its partition's position in the input.
    pub stuck: Vec<(usize, BrokerId, Obstacle)>,
}

/// The load of one broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub replicas: usize,
    /// The partitions whose first replica is on the broker.
    pub leaders: usize,
    pub bytes: u64,
}

pub fn plan(brokers: &[BrokerLoad], partitions: &[PartitionLoad], scope: Scope) -> Plan {
    let mut layout = Layout::new(brokers, partitions);
    let stuck = layout.empty_leaving_brokers();
    let mut has_changed = scope >= Scope::Repairs;
    while has_changed {
        has_changed = layout.separate_racks() | layout.relieve_full_disks();
        if scope >= Scope::Counts {
            has_changed |= layout.even_out_replicas();
        }
        if scope >= Scope::All {
            has_changed |= layout.even_out_bytes();
        }
    }
    if scope >= Scope::Counts {
        while layout.even_out_leaders() {}
    }
    Plan {
        moves: layout.into_moves(),
        stuck,
    }
}

/// Reorders the replica lists of one topic's partitions, so that their brokers are the preferred
/// leaders of equally many.
pub fn spread_leaders(assignments: &mut [Vec<BrokerId>]) {
    let ids = BTreeSet::from_iter(assignments.iter().flatten().copied());
    let broker = |id| BrokerLoad {
        id,
        rack: None,
        role: Role::Open,
        capacity_bytes: None,
    };
    let brokers: Vec<_> = ids.into_iter().map(broker).collect();
    let partitions = (0..)
        .zip(&*assignments)
        .map(|(index, replicas)| PartitionLoad {
            topic: Arc::from(""),
            index,
            replicas: replicas.clone(),
            size_bytes: 0,
            has_leader: true,
            is_reassigning: false,
        });
    let partitions: Vec<_> = partitions.collect();
    let mut layout = Layout::new(&brokers, &partitions);
    while layout.even_out_leaders() {}
    for one in layout.into_moves() {
        assignments[one.partition] = one.replicas;
    }
}

/// Returns the load of each of `brokers` after `moves`.
pub fn totals(brokers: &[BrokerLoad], partitions: &[PartitionLoad], moves: &[Move]) -> Vec<Totals> {
    let mut moved = partitions.to_vec();
    for one in moves {
        moved[one.partition].replicas.clone_from(&one.replicas);
    }
    let mut totals = Layout::new(brokers, &moved).totals;
    totals.truncate(brokers.len());
    totals
}
