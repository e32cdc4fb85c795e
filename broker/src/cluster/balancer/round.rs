//! One round of the balancer, as a pure function: which goals to pursue, and which moves to start.

use std::collections::BTreeMap;

use ottla_controller::MetadataImage;
use ottla_controller::balance::{self, BrokerLoad, PartitionLoad, Role, Scope};
use ottla_controller::command::Reassignment;
use ottla_controller::image::{PartitionImage, TopicImage};
use ottla_protocol::disk_usage::DiskUsage;
use ottla_protocol::types::BrokerId;

/// The maximum number of the balancer's moves in progress. All share one rate limit, so with more
/// of them each would take longer and hold its disk space longer.
const MOVES_MAX: usize = 256;
/// Continuous balancing starts when two brokers differ by more than this many replicas, or
/// preferred leaders, and by more than `SPREAD_PERCENT` of the larger number. Smaller differences
/// come from creating topics or moving a partition by hand, and are not worth copying data.
const SPREAD_MIN: usize = 2;
const SPREAD_PERCENT: usize = 20;

pub(super) struct Round {
    pub(super) moves: Vec<Reassignment>,
    pub(super) cause: &'static str,
    pub(super) is_balancing: bool,
    /// Whether the brokers lead uneven numbers of partitions now, as after a restart.
    pub(super) wants_elections: bool,
    /// The nodes that are being decommissioned and have no replicas left.
    pub(super) emptied: Vec<BrokerId>,
    /// Why decommissions cannot continue.
    pub(super) obstacles: Vec<String>,
}

impl Round {
    /// `gone` lists the brokers that have been offline for too long. `was_balancing` is the
    /// `is_balancing` of the previous round.
    pub(super) fn plan(
        image: &MetadataImage,
        usage: &DiskUsage,
        gone: &[BrokerId],
        is_continuous: bool,
        was_balancing: bool,
    ) -> Round {
        let assigned = image.topics.all().flat_map(|topic| {
            (0i32..)
                .zip(&topic.partitions)
                .map(move |(index, p)| (&**topic, index, p))
        });
        let assigned: Vec<(&TopicImage, i32, &PartitionImage)> = assigned.collect();
        let partitions = assigned.iter().map(|(topic, index, p)| PartitionLoad {
            topic: topic.name.clone(),
            index: *index,
            replicas: p.target_replicas(),
            size_bytes: usage.partition_bytes(&topic.name, *index),
            has_leader: p.leader != BrokerId::NONE,
            is_reassigning: p.is_reassigning(),
        });
        let partitions: Vec<_> = partitions.collect();
        let brokers = brokers(image, usage, gone);
        // A broker that restarts or is under maintenance will soon take its share again.
        let is_calm = image.brokers.iter().all(|broker| {
            let state = image.nodes.of(broker.id);
            let is_at_work = usage.space_of(broker.id).is_some() && !state.is_drained;
            is_at_work || state.is_decommissioning || gone.contains(&broker.id)
        });
        let (scope, cause) = if !(is_continuous && is_calm) {
            (Scope::Leaving, "a broker is leaving")
        } else if was_balancing || is_uneven(&brokers, &partitions) {
            (Scope::Counts, "the brokers are unevenly loaded")
        } else {
            (
                Scope::Repairs,
                "a broker is leaving, a disk is filling, or replicas share a rack",
            )
        };
        let mut plan = balance::plan(&brokers, &partitions, scope);
        let is_balancing =
            scope == Scope::Counts && !plan.moves.is_empty() || was_balancing && !is_calm;

        let is_leaving = |id: &BrokerId| {
            brokers
                .iter()
                .any(|one| one.id == *id && one.role == Role::Leaving)
        };
        plan.moves
            .sort_by_key(|one| !partitions[one.partition].replicas.iter().any(is_leaving));
        // Moves that wait for an offline broker copy nothing, and must not keep the others out.
        let is_copying = |key: &&_| {
            let &&(topic, index) = key;
            let p = image.topics.partition(topic, index);
            p.is_some_and(|p| {
                p.adding
                    .iter()
                    .chain([&p.leader])
                    .all(|id| image.brokers.is_alive(*id))
            })
        };
        let copying = image
            .topics
            .limited_moves()
            .iter()
            .filter(is_copying)
            .count();
        plan.moves.truncate(MOVES_MAX.saturating_sub(copying));
        let moves = plan.moves.into_iter().map(|one| Reassignment {
            topic_id: assigned[one.partition].0.id,
            partition: partitions[one.partition].index,
            replicas: Some(one.replicas),
            expected: Some(partitions[one.partition].replicas.clone()),
        });

        let is_decommissioning = |id: &BrokerId| image.nodes.of(*id).is_decommissioning;
        let stuck = plan
            .stuck
            .iter()
            .filter(|(_, id, _)| is_decommissioning(id));
        let stuck = stuck.map(|(at, id, why)| {
            let PartitionLoad { topic, index, .. } = &partitions[*at];
            format!("{topic}-{index} cannot leave broker {id}: {why}")
        });
        let moving = assigned
            .iter()
            .filter(|(.., p)| p.removing.iter().any(is_decommissioning));
        let waiting = moving.filter_map(|(topic, index, p)| {
            Some(format!(
                "the move of {}-{index} {}",
                topic.name,
                waits_for(image, p)?
            ))
        });
        let is_empty = |id: &BrokerId| assigned.iter().all(|(.., p)| !p.replicas.contains(id));
        let nodes = image.nodes.iter().map(|(id, _)| id);
        let open = brokers.iter().filter(|one| one.role == Role::Open);
        let mut led = BTreeMap::from_iter(open.map(|one| (one.id, 0)));
        for (.., p) in &assigned {
            led.entry(p.leader).and_modify(|count| *count += 1);
        }
        Round {
            wants_elections: is_continuous && is_spread(led.values().copied()),
            moves: moves.collect(),
            cause,
            is_balancing,
            emptied: nodes.filter(is_decommissioning).filter(is_empty).collect(),
            obstacles: stuck.chain(waiting).collect(),
        }
    }
}

fn brokers(image: &MetadataImage, usage: &DiskUsage, gone: &[BrokerId]) -> Vec<BrokerLoad> {
    let load = image.brokers.iter().map(|broker| {
        let id = broker.id;
        let space = usage.space_of(id).filter(|_| !broker.fenced);
        let role = if image.nodes.of(id).is_decommissioning || gone.contains(&id) {
            Role::Leaving
        } else if space.is_some_and(|space| space.takes_replicas) && !image.is_cordoned(id) {
            Role::Open
        } else {
            Role::Closed
        };
        BrokerLoad {
            id,
            rack: broker.rack.clone(),
            role,
            capacity_bytes: space.and_then(|space| space.capacity_bytes),
        }
    });
    let mut load: Vec<_> = load.collect();
    // An operator may have unregistered a broker in the middle of its decommission.
    let unregistered = image
        .nodes
        .iter()
        .filter(|(id, state)| state.is_decommissioning && image.brokers.get(*id).is_none());
    load.extend(unregistered.map(|(id, _)| BrokerLoad {
        id,
        rack: None,
        role: Role::Leaving,
        capacity_bytes: None,
    }));
    load
}

fn is_uneven(brokers: &[BrokerLoad], partitions: &[PartitionLoad]) -> bool {
    let totals = balance::totals(brokers, partitions, &[]);
    let open = brokers
        .iter()
        .zip(&totals)
        .filter(|(one, _)| one.role == Role::Open);
    is_spread(open.clone().map(|(_, totals)| totals.replicas))
        || is_spread(open.map(|(_, totals)| totals.leaders))
}

fn is_spread(counts: impl Iterator<Item = usize> + Clone) -> bool {
    let most = counts.clone().max().unwrap_or(0);
    most - counts.min().unwrap_or(0) > SPREAD_MIN.max(most * SPREAD_PERCENT / 100)
}

/// Returns what an ongoing move is waiting for, unless it is simply copying.
fn waits_for(image: &MetadataImage, p: &PartitionImage) -> Option<String> {
    if p.leader == BrokerId::NONE {
        return Some("waits for the partition to have a leader".to_owned());
    }
    let is_new = |id: &&BrokerId| p.adding.contains(id) && !p.removing.contains(id);
    let is_copying = p
        .replicas
        .iter()
        .filter(is_new)
        .any(|id| !p.isr.contains(id));
    // Once the new replicas are in sync, only `min.insync.replicas` can hold the move back.
    let is_awaited = |id: &&BrokerId| is_new(id) || !is_copying && !p.removing.contains(id);
    let offline = p
        .replicas
        .iter()
        .filter(is_awaited)
        .find(|id| !image.brokers.is_alive(**id))?;
    Some(format!("waits for broker {offline}, which is offline"))
}
