//! Broker registration, fencing and unfencing, and their effect on partitions. A new process of a
//! known broker replaces the old one. `broker/src/cluster/peers/processes.rs` has checked before
//! that the old process has exited or has lost its session.
//!
//! A broker that is fenced or has restarted is removed, in the same decision, from every ISR that
//! has other live members. It rejoins by fetching. If no other member is alive, the ISR is left
//! unchanged: every member has all acknowledged records, and the first to return becomes leader. A
//! broker that returns with different log directories has lost its data and leads no partition that
//! has other replicas. The rules are in `leader_election.rs`.

use std::collections::BTreeSet;

use ottla_protocol::types::BrokerId;

use crate::command::{
    BrokerNotRegistered, CommandReply, FencingError, RegisterBroker, RegisterBrokerError,
};
use crate::decide::leader_election::{self, Departure, ElectionRules, change};
use crate::decide::{Decision, Fitness, Limits};
use crate::image::{MetadataImage, PartitionImage};
use crate::record::{BrokerEpoch, BrokerRegistrationRecord, MetadataRecord, NodeState};
use crate::services::BrokerServices;
use crate::version::Level;

/// Registers a broker. A new incarnation gets a new broker epoch, and the partitions it leads get
/// new leader epochs. This distinguishes records that an earlier process acknowledged but lost from
/// records that the new process writes at the same offsets.
pub(super) fn register(
    fitness: Fitness<'_>,
    limits: &Limits,
    request: &RegisterBroker,
) -> Decision {
    let image = fitness.image;
    if let Err(error) = check_registration(image, limits, request) {
        return Decision::unchanged(CommandReply::BrokerRegistered(Err(error)));
    }
    let broker_id = request.broker_id;
    let known = image.brokers.get(broker_id);
    let repeated = known.filter(|known| known.incarnation_id == request.incarnation_id);
    // The epoch is the position of this registration record, so it exceeds every earlier epoch.
    let broker_epoch = repeated.map_or(BrokerEpoch(image.applied.0 + 1), |known| known.epoch);
    let registration = BrokerRegistrationRecord {
        broker_id,
        broker_epoch,
        incarnation_id: request.incarnation_id,
        endpoints: request.endpoints.clone(),
        features: request.features.clone(),
        rack: request.rack.clone(),
        log_dirs: request.log_dirs.clone(),
        fenced: false,
    };
    let mut records = vec![MetadataRecord::BrokerRegistration(registration)];
    if image.nodes.of(broker_id).decommissioned_dirs.is_some() {
        // The broker has other disks, so it is a new node that reuses the id.
        records.push(MetadataRecord::Node {
            node_id: broker_id,
            state: NodeState::default(),
        });
    }
    if repeated.is_none() {
        let has_lost = known.is_some_and(|known| {
            let has = |dir: &uuid::Uuid| request.log_dirs.contains(dir);
            !known.log_dirs.is_empty() && !known.log_dirs.iter().any(has)
        });
        let others = |p: &PartitionImage| {
            let mut others = p.isr.iter().filter(|id| **id != broker_id);
            others.any(|id| image.brokers.is_alive(*id))
        };
        // A broker that is the last live ISR member stays leader, unless its disk was replaced.
        let concerned = |p: &PartitionImage| others(p) || (has_lost && p.replicas.len() > 1);
        let departure = if has_lost {
            Departure::LostData
        } else if Level::of(image) >= Level::CONFIRMED_REMOVALS {
            Departure::Restarted
        } else {
            Departure::Offline
        };
        remove_from_isrs(
            fitness,
            limits,
            broker_id,
            departure,
            concerned,
            &mut records,
        );
        records.push(MetadataRecord::LeaderEpochsBumped { broker_id });
        elect_for_leaderless(image, limits, broker_id, has_lost, &mut records);
    }
    Decision {
        records,
        reply: CommandReply::BrokerRegistered(Ok(broker_epoch)),
    }
}

fn check_registration(
    image: &MetadataImage,
    limits: &Limits,
    request: &RegisterBroker,
) -> Result<(), RegisterBrokerError> {
    if request
        .cluster_id
        .as_ref()
        .is_some_and(|id| *id != image.cluster_id)
    {
        let actual = image.cluster_id.clone();
        return Err(RegisterBrokerError::InconsistentClusterId { actual });
    }
    if request.broker_id.0 < 0 {
        return Err(RegisterBrokerError::InvalidBrokerId);
    }
    let former_dirs = &image.nodes.of(request.broker_id).decommissioned_dirs;
    if former_dirs
        .iter()
        .flatten()
        .any(|dir| request.log_dirs.contains(dir))
    {
        return Err(RegisterBrokerError::Decommissioned(request.broker_id));
    }
    let max = limits.registration_items_max;
    let items = [
        request.endpoints.len(),
        request.features.len(),
        request.log_dirs.len(),
    ];
    if items.into_iter().any(|count| count > max) {
        return Err(RegisterBrokerError::TooLarge { max });
    }
    let listeners: BTreeSet<_> = request.endpoints.iter().map(|e| &e.listener).collect();
    if listeners.is_empty() || listeners.len() != request.endpoints.len() {
        return Err(RegisterBrokerError::InvalidEndpoints);
    }
    for (name, level) in image.features.iter() {
        let runs = |range: &crate::record::FeatureRange| {
            range.name == *name && (range.min..=range.max).contains(&level)
        };
        if !request.features.iter().any(runs) {
            return Err(RegisterBrokerError::UnsupportedFeature {
                name: name.clone(),
                level,
            });
        }
    }
    Ok(())
}

/// Elects this broker as leader of the leaderless partitions that it is eligible to lead.
fn elect_for_leaderless(
    image: &MetadataImage,
    limits: &Limits,
    broker: BrokerId,
    has_lost: bool,
    records: &mut Vec<MetadataRecord>,
) {
    let alive = |id: BrokerId| image.brokers.is_alive(id);
    let forget = |p: &PartitionImage| {
        let mut p = p.clone();
        if has_lost && p.replicas.len() > 1 {
            p.isr.retain(|id| *id != broker);
            p.elr.retain(|id| *id != broker);
        }
        p
    };
    for topic in image.topics.all() {
        let rules = ElectionRules::of(image, limits, &topic.name);
        for (partition, p) in (0i32..).zip(&topic.partitions) {
            if p.leader == BrokerId::NONE {
                let next = leader_election::with_broker_online(&forget(p), broker, alive, rules);
                records.extend(next.and_then(|next| change(topic.id, partition, p, next)));
            }
        }
    }
}

/// Removes the broker from the cluster permanently.
pub(super) fn unregister(fitness: Fitness<'_>, limits: &Limits, broker_id: BrokerId) -> Decision {
    let image = fitness.image;
    if image.brokers.get(broker_id).is_none() {
        let reply = CommandReply::BrokerUnregistered(Err(BrokerNotRegistered(broker_id)));
        return Decision::unchanged(reply);
    }
    let mut records = vec![MetadataRecord::BrokerUnregistered { broker_id }];
    remove_from_isrs(
        fitness,
        limits,
        broker_id,
        Departure::Offline,
        |_| true,
        &mut records,
    );
    if image.nodes.of(broker_id).is_drained {
        let state = NodeState {
            is_drained: false,
            ..image.nodes.of(broker_id).clone()
        };
        records.push(MetadataRecord::Node {
            node_id: broker_id,
            state,
        });
    }
    Decision {
        records,
        reply: CommandReply::BrokerUnregistered(Ok(())),
    }
}

/// Fences or unfences a broker. A fenced broker is removed from the ISRs, and an unfenced one is
/// elected for the leaderless partitions that it may lead.
pub(super) fn set_fenced(
    fitness: Fitness<'_>,
    limits: &Limits,
    broker_id: BrokerId,
    epoch: BrokerEpoch,
    fenced: bool,
) -> Decision {
    let image = fitness.image;
    let mut records = Vec::new();
    let checked = check_epoch(image, broker_id, epoch);
    let was_fenced = !image.brokers.is_alive(broker_id);
    if checked.is_ok() && fenced != was_fenced {
        records.push(MetadataRecord::BrokerFencing { broker_id, fenced });
        if fenced {
            remove_from_isrs(
                fitness,
                limits,
                broker_id,
                Departure::Offline,
                |_| true,
                &mut records,
            );
        } else {
            elect_for_leaderless(image, limits, broker_id, false, &mut records);
        }
    }
    let reply = CommandReply::FencingChanged(checked);
    Decision { records, reply }
}

/// Records the services of a broker, if they have changed.
pub(super) fn report_services(
    image: &MetadataImage,
    broker_id: BrokerId,
    epoch: BrokerEpoch,
    services: &BrokerServices,
) -> Decision {
    let mut records = Vec::new();
    let checked = check_epoch(image, broker_id, epoch);
    if checked.is_ok() && image.services.of(broker_id) != Some(services) {
        records.push(MetadataRecord::Services {
            broker_id,
            services: services.clone(),
        });
    }
    let reply = CommandReply::ServicesReported(checked);
    Decision { records, reply }
}

fn check_epoch(
    image: &MetadataImage,
    broker_id: BrokerId,
    epoch: BrokerEpoch,
) -> Result<(), FencingError> {
    match image.brokers.get(broker_id) {
        None => Err(BrokerNotRegistered(broker_id).into()),
        Some(broker) if broker.epoch != epoch => Err(FencingError::StaleBrokerEpoch),
        Some(_) => Ok(()),
    }
}

/// Removes the broker from the ISR and elects a replacement leader, for each partition that
/// `concerned` accepts. The replacement is the fittest in-sync replica, even if none is fit.
fn remove_from_isrs(
    fitness: Fitness<'_>,
    limits: &Limits,
    broker_id: BrokerId,
    departure: Departure,
    concerned: impl Fn(&PartitionImage) -> bool,
    records: &mut Vec<MetadataRecord>,
) {
    let image = fitness.image;
    let alive = |id: BrokerId| image.brokers.is_alive(id);
    for topic in image.topics.all() {
        let rules = ElectionRules::of(image, limits, &topic.name);
        for (partition, p) in (0i32..).zip(&topic.partitions) {
            let has_part = p.leader == broker_id
                || p.isr.contains(&broker_id)
                || (departure == Departure::LostData && p.elr.contains(&broker_id));
            if has_part && concerned(p) {
                let mut next = leader_election::without(p, broker_id, departure, alive, rules);
                if ![p.leader, BrokerId::NONE].contains(&next.leader) {
                    let best = fitness.best_leader((topic.id, partition), &p.replicas, &next.isr);
                    next.leader = best.unwrap_or(next.leader);
                }
                records.extend(change(topic.id, partition, p, next));
            }
        }
    }
}
