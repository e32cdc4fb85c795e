//! Adds partitions to topics, and validates replica assignments supplied by a client.

use std::collections::BTreeSet;

use ottla_protocol::types::BrokerId;
use rand::Rng;

use crate::command::{AssignmentError, CommandReply, CreatePartitionsError, MorePartitions};
use crate::decide::placement::BrokerRing;
use crate::decide::topics::{append_partitions, check_partition_limits};
use crate::decide::{Decision, Fitness, Limits, first_of_each};
use crate::image::{MetadataImage, TopicImage};
use crate::record::ConfigResource;
use crate::version::Level;

pub(super) fn create(
    fitness: Fitness<'_>,
    limits: &Limits,
    topics: &[MorePartitions],
    validate_only: bool,
    rng: &mut impl Rng,
) -> Decision {
    let image = fitness.image;
    let ring = BrokerRing::new(fitness);
    let mut used = 0;
    let mut records = Vec::new();
    let mut results = Vec::new();
    for (request, is_duplicate) in first_of_each(topics, |topic| &topic.name) {
        let name = request.name.clone();
        let result = if is_duplicate {
            Err(CreatePartitionsError::DuplicateInRequest { name })
        } else {
            check(image, limits, request, &ring, used).map(|(topic, added)| {
                used += added;
                if validate_only {
                    return;
                }
                let current = topic.partitions.len();
                let assignments = match &request.assignments {
                    Some(assignments) => assignments.clone(),
                    None => ring.place(current, added, replication_factor(topic), rng),
                };
                let first = request.count - added as i32;
                let configs = image.configs.of(&ConfigResource::Topic(topic.name.clone()));
                let epoch = super::mirrors::first_epoch(&topic.name, configs);
                append_partitions(fitness, topic.id, first, epoch, assignments, &mut records);
            })
        };
        results.push((request.name.clone(), result));
    }
    Decision {
        records,
        reply: CommandReply::PartitionsCreated(results),
    }
}

/// Returns the number of replicas for new partitions. As in Kafka it is that of the first
/// partition, but without the replicas that a move is removing.
fn replication_factor(topic: &TopicImage) -> usize {
    topic
        .partitions
        .first()
        .map_or(1, |partition| partition.target_replicas().len())
}

/// Validates the request. Returns the topic and the number of partitions to add.
fn check<'a>(
    image: &'a MetadataImage,
    limits: &Limits,
    request: &MorePartitions,
    ring: &BrokerRing,
    used: usize,
) -> Result<(&'a TopicImage, usize), CreatePartitionsError> {
    let Some(topic) = image.topics.by_name(&request.name) else {
        return Err(CreatePartitionsError::UnknownTopic {
            name: request.name.clone(),
        });
    };
    let current = topic.partitions.len() as i32;
    if request.count <= current {
        let name = request.name.clone();
        let requested = request.count;
        return Err(CreatePartitionsError::NotAnIncrease {
            name,
            current,
            requested,
        });
    }
    let added = request.count - current;
    check_partition_limits(image, limits, used, added as usize)?;
    let needed = replication_factor(topic);
    match &request.assignments {
        Some(assignments) => {
            if assignments.len() != added as usize {
                let assigned = assignments.len();
                return Err(AssignmentError::WrongCount { assigned, added }.into());
            }
            // Kafka counts all replicas of a partition that is being moved, so that passes too.
            let listed = topic.partitions.first().map(|first| first.replicas.len());
            let listed = listed.filter(|count| assignments.iter().all(|one| one.len() == *count));
            check_replicas(image, current, assignments, listed.unwrap_or(needed), &[])?;
        }
        None if needed > ring.len() => {
            return Err(CreatePartitionsError::NotEnoughBrokers {
                needed,
                alive: ring.len(),
            });
        }
        None => {}
    }
    Ok((topic, added as usize))
}

/// Validates a client's replica assignment for the partitions `first`, `first + 1`, … A cordoned
/// broker may appear only if it is one of the `current` replicas.
pub(super) fn check_replicas(
    image: &MetadataImage,
    first: i32,
    assignments: &[Vec<BrokerId>],
    expected: usize,
    current: &[BrokerId],
) -> Result<(), AssignmentError> {
    for (partition, replicas) in (first..).zip(assignments) {
        if replicas.is_empty() {
            return Err(AssignmentError::NoReplica { partition });
        }
        let mut seen = BTreeSet::new();
        for broker in replicas.iter().copied() {
            if image.brokers.get(broker).is_none() {
                return Err(AssignmentError::UnknownBroker { partition, broker });
            }
            // A node of an earlier release could not read this error.
            if Level::of(image) >= Level::OPERATIONS
                && image.is_cordoned(broker)
                && !current.contains(&broker)
            {
                return Err(AssignmentError::Cordoned { partition, broker });
            }
            if !seen.insert(broker) {
                return Err(AssignmentError::DuplicateReplica { partition, broker });
            }
        }
        if replicas.len() != expected {
            let replicas = replicas.len();
            return Err(AssignmentError::UnevenReplicas {
                partition,
                replicas,
                expected,
            });
        }
    }
    Ok(())
}
