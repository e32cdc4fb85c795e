//! Changes to the state of a node: its vote, draining, cordoning and decommissioning.
//!
//! A decision records only what is wanted. The quorum leader then changes the voters
//! (`raft/members.rs`) and the balancer moves the replicas, so both continue after a failover. The
//! checks that need the state of the quorum are in `raft/voters.rs`.

use std::collections::BTreeSet;

use ottla_protocol::types::{BrokerId, TopicId};

use crate::command::{CommandReply, NodeChange, NodeError, Reassignment};
use crate::decide::{Decision, Fitness, Limits, disks, reassignment, replicas};
use crate::image::{MetadataImage, PartitionImage};
use crate::record::{MetadataRecord, NodeState};
use crate::version::Level;

pub(super) fn change(
    fitness: Fitness<'_>,
    limits: &Limits,
    node_id: BrokerId,
    change: NodeChange,
) -> Decision {
    let image = fitness.image;
    let state = match next_state(image, node_id, change) {
        Ok(state) => state,
        Err(error) => return Decision::unchanged(CommandReply::NodeChanged(Err(error))),
    };
    let mut records = Vec::new();
    if state != *image.nodes.of(node_id) {
        let record = MetadataRecord::Node { node_id, state };
        let mut next = image.clone();
        next.apply(&record);
        records.push(record);
        let fitness = Fitness {
            image: &next,
            ..fitness
        };
        records.extend(effects(fitness, limits, node_id, change));
    }
    let reply = CommandReply::NodeChanged(Ok(()));
    Decision { records, reply }
}

fn next_state(
    image: &MetadataImage,
    id: BrokerId,
    change: NodeChange,
) -> Result<NodeState, NodeError> {
    let mut state = image.nodes.of(id).clone();
    let broker = image.brokers.get(id);
    match change {
        NodeChange::AddVoter if state.is_leaving() => return Err(NodeError::Decommissioned(id)),
        NodeChange::AddVoter => state.votes = Some(true),
        NodeChange::RemoveVoter => state.votes = Some(false),
        NodeChange::Drain | NodeChange::Undrain | NodeChange::Cordoned(_) if broker.is_none() => {
            return Err(NodeError::UnknownBroker(id));
        }
        NodeChange::Drain => state.is_drained = true,
        NodeChange::Undrain => state.is_drained = false,
        NodeChange::Cordoned(is_cordoned) => state.is_cordoned = is_cordoned,
        NodeChange::UnregisterController => state.controller_address = None,
        NodeChange::Decommission if state.is_leaving() => {}
        NodeChange::Decommission => {
            check_remaining_brokers(image, id)?;
            state.is_decommissioning = true;
        }
        NodeChange::CancelDecommission if state.is_leaving() => {
            state.is_decommissioning = false;
            state.decommissioned_dirs = None;
        }
        NodeChange::FinishDecommission if state.is_decommissioning => {
            if partitions(image).any(|(_, p)| p.replicas.contains(&id)) {
                return Err(NodeError::InUse(id));
            }
            let dirs = broker.map(|broker| broker.log_dirs.clone());
            state = NodeState {
                votes: Some(false),
                decommissioned_dirs: Some(dirs.unwrap_or_default()),
                ..NodeState::default()
            };
        }
        NodeChange::CancelDecommission | NodeChange::FinishDecommission => {
            return Err(NodeError::NotDecommissioning(id));
        }
    }
    Ok(state)
}

/// Returns the record that makes a new value of a broker's `cordoned.log.dirs` apply to the very
/// next placement. The broker's own report corrects it if one of its directories has failed.
pub(super) fn cordon(image: &MetadataImage, id: BrokerId, dirs: &str) -> Option<MetadataRecord> {
    let dirs = BTreeSet::from_iter(dirs.split(',').map(str::trim).filter(|dir| !dir.is_empty()));
    let is_cordoned =
        dirs.contains("*") || dirs.len() >= image.brokers.get(id)?.log_dirs.len().max(1);
    let state = image.nodes.of(id);
    (state.is_cordoned != is_cordoned && Level::of(image) >= Level::OPERATIONS).then(|| {
        MetadataRecord::Node {
            node_id: id,
            state: NodeState {
                is_cordoned,
                ..state.clone()
            },
        }
    })
}

/// Returns the records that follow from the node's new state, which the image already has.
fn effects(
    fitness: Fitness<'_>,
    limits: &Limits,
    id: BrokerId,
    change: NodeChange,
) -> Vec<MetadataRecord> {
    let image = fitness.image;
    match change {
        NodeChange::Drain => disks::hand_over(fitness, limits).records,
        NodeChange::Undrain => {
            let own = partitions(image).filter(|(_, p)| p.replicas.first() == Some(&id));
            let own: Vec<_> = own.map(|(key, _)| key).collect();
            replicas::elect_preferred(fitness, limits, &own).records
        }
        NodeChange::CancelDecommission => {
            let moves = partitions(image).filter(|(key, p)| {
                p.removing.contains(&id) && image.topics.limited_moves().contains(key)
            });
            let cancellations = moves.map(|((topic_id, partition), _)| Reassignment {
                topic_id,
                partition,
                replicas: None,
                expected: None,
            });
            let cancellations: Vec<_> = cancellations.collect();
            reassignment::reassign(fitness, limits, &cancellations, true, false).records
        }
        NodeChange::FinishDecommission if image.brokers.get(id).is_some() => {
            vec![MetadataRecord::BrokerUnregistered { broker_id: id }]
        }
        _ => Vec::new(),
    }
}

fn partitions(image: &MetadataImage) -> impl Iterator<Item = ((TopicId, i32), &PartitionImage)> {
    image.topics.all().flat_map(|topic| {
        let indexed = (0i32..).zip(&topic.partitions);
        indexed.map(|(index, p)| ((topic.id, index), p))
    })
}

/// Checks that the other brokers can hold every partition that has a replica on broker `id`.
fn check_remaining_brokers(image: &MetadataImage, id: BrokerId) -> Result<(), NodeError> {
    let others = image.brokers.iter().map(|broker| broker.id);
    let others = others.filter(|other| *other != id && !image.nodes.of(*other).is_leaving());
    let (cordoned, open): (Vec<_>, Vec<_>) = others.partition(|other| image.is_cordoned(*other));
    for topic in image.topics.all() {
        for p in topic.partitions.iter().filter(|p| p.replicas.contains(&id)) {
            let replicas = p.target_replicas();
            let staying = replicas.iter().filter(|other| cordoned.contains(other));
            let brokers = open.len() + staying.count();
            if brokers < replicas.len() {
                return Err(NodeError::NotEnoughBrokers {
                    topic: topic.name.clone(),
                    replicas: replicas.len(),
                    brokers,
                });
            }
        }
    }
    if open.is_empty() && image.brokers.get(id).is_some() {
        return Err(NodeError::LastBroker(id));
    }
    Ok(())
}
