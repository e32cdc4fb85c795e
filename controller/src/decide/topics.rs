//! Topic creation and deletion. A topic is fully counted and validated before its replicas are
//! placed, so a hostile request is cheap to reject.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_protocol::topic_name;
use ottla_protocol::types::{BrokerId, LeaderEpoch, TopicId};
use rand::{Rng, RngExt};

use crate::command::{
    AssignmentError, CommandReply, CreateTopicError, CreateTopics, CreatedTopic, DeleteTopicError,
    DeletedTopic, LimitExceeded, NewTopic, TopicDefaults, TopicRef,
};
use crate::decide::configs::check_values;
use crate::decide::partitions::check_replicas;
use crate::decide::placement::BrokerRing;
use crate::decide::{Decision, Fitness, Limits, first_of_each};
use crate::image::{MetadataImage, TopicImage};
use crate::record::{ConfigResource, MetadataRecord, PartitionEpoch, PartitionRecord};

/// The partitions and topic names that a request has used so far.
#[derive(Default)]
struct Progress {
    partitions: usize,
    collision_keys: BTreeMap<String, Arc<str>>,
}

pub(super) fn create(
    fitness: Fitness<'_>,
    limits: &Limits,
    request: &CreateTopics,
    now_ms: i64,
    rng: &mut impl Rng,
) -> Decision {
    let image = fitness.image;
    let ring = BrokerRing::new(fitness);
    let mut progress = Progress::default();
    let mut records = Vec::new();
    let mut results = Vec::new();
    for (topic, is_duplicate) in first_of_each(&request.topics, |topic| &topic.name) {
        let name = topic.name.clone();
        let result = if is_duplicate {
            Err(CreateTopicError::DuplicateInRequest { name })
        } else {
            check(image, limits, request.defaults, topic, &ring, &mut progress).map(|shape| {
                if request.validate_only {
                    return created(topic, TopicId::ZERO, &shape);
                }
                let id = new_topic_id(image, now_ms, rng);
                let epoch = super::mirrors::first_epoch(&topic.name, &topic.configs);
                append_topic(
                    fitness,
                    topic,
                    (id, epoch),
                    &shape,
                    &ring,
                    rng,
                    &mut records,
                );
                created(topic, id, &shape)
            })
        };
        results.push((topic.name.clone(), result));
    }
    Decision {
        records,
        reply: CommandReply::TopicsCreated(results),
    }
}

/// Creates one topic with an unused id and a first leader epoch that the caller has chosen. The
/// topic must name its numbers of partitions and replicas.
pub(super) fn create_with_id(
    fitness: Fitness<'_>,
    limits: &Limits,
    topic: &NewTopic,
    id: TopicId,
    epoch: LeaderEpoch,
    rng: &mut impl Rng,
    records: &mut Vec<MetadataRecord>,
) -> Result<CreatedTopic, CreateTopicError> {
    let image = fitness.image;
    let ring = BrokerRing::new(fitness);
    let defaults = TopicDefaults {
        partitions: -1,
        replication_factor: -1,
    };
    let progress = &mut Progress::default();
    let shape = check(image, limits, defaults, topic, &ring, progress)?;
    append_topic(fitness, topic, (id, epoch), &shape, &ring, rng, records);
    Ok(created(topic, id, &shape))
}

/// The partition layout of a validated topic.
struct Shape {
    partitions: usize,
    replication_factor: usize,
    /// The replicas in partition order. If `None`, the controller places them.
    assignments: Option<Vec<Vec<BrokerId>>>,
}

fn check(
    image: &MetadataImage,
    limits: &Limits,
    defaults: TopicDefaults,
    topic: &NewTopic,
    ring: &BrokerRing,
    progress: &mut Progress,
) -> Result<Shape, CreateTopicError> {
    topic_name::validate(&topic.name)?;
    if topic_name::hidden_id(&topic.name).is_some() {
        let name = topic.name.clone();
        return Err(CreateTopicError::ReservedName { name });
    }
    if image.topics.by_name(&topic.name).is_some() {
        return Err(CreateTopicError::AlreadyExists {
            name: topic.name.clone(),
        });
    }
    let key = topic.name.replace('.', "_");
    let existing = image
        .topics
        .colliding(&topic.name)
        .map(|topic| topic.name.clone());
    if let Some(existing) = existing.or_else(|| progress.collision_keys.get(&key).cloned()) {
        let name = topic.name.clone();
        return Err(CreateTopicError::NameCollision { name, existing });
    }
    check_values(limits, &topic.configs)?;
    let shape = if topic.assignments.is_empty() {
        counted_shape(defaults, topic, ring)?
    } else {
        assigned_shape(image, topic)?
    };
    check_partition_limits(image, limits, progress.partitions, shape.partitions)?;
    progress.partitions += shape.partitions;
    progress.collision_keys.insert(key, topic.name.clone());
    Ok(shape)
}

pub(super) fn check_partition_limits(
    image: &MetadataImage,
    limits: &Limits,
    used_by_request: usize,
    wanted: usize,
) -> Result<(), LimitExceeded> {
    let in_request = used_by_request.saturating_add(wanted);
    if in_request > limits.partitions_per_request_max {
        let max = limits.partitions_per_request_max;
        return Err(LimitExceeded::PartitionsPerRequest { max });
    }
    if in_request.saturating_add(image.topics.partition_count()) > limits.partitions_max {
        return Err(LimitExceeded::PartitionsTotal {
            max: limits.partitions_max,
        });
    }
    Ok(())
}

fn counted_shape(
    defaults: TopicDefaults,
    topic: &NewTopic,
    ring: &BrokerRing,
) -> Result<Shape, CreateTopicError> {
    let requested = if topic.partitions == -1 {
        defaults.partitions
    } else {
        topic.partitions
    };
    let partitions = usize::try_from(requested)
        .ok()
        .filter(|partitions| *partitions > 0)
        .ok_or(CreateTopicError::InvalidPartitions { requested })?;
    let requested = match topic.replication_factor {
        -1 => defaults.replication_factor,
        given => given,
    };
    let replication_factor = usize::try_from(requested)
        .ok()
        .filter(|factor| *factor > 0)
        .ok_or(CreateTopicError::InvalidReplicationFactor { requested })?;
    if replication_factor > ring.len() {
        return Err(CreateTopicError::NotEnoughBrokers {
            requested,
            alive: ring.len(),
        });
    }
    Ok(Shape {
        partitions,
        replication_factor,
        assignments: None,
    })
}

fn assigned_shape(image: &MetadataImage, topic: &NewTopic) -> Result<Shape, CreateTopicError> {
    if topic.partitions != -1 || topic.replication_factor != -1 {
        return Err(CreateTopicError::CountsWithAssignment);
    }
    let by_partition: BTreeMap<i32, &Vec<BrokerId>> = topic
        .assignments
        .iter()
        .map(|(partition, replicas)| (*partition, replicas))
        .collect();
    let consecutive = (0i32..)
        .zip(by_partition.keys())
        .all(|(want, have)| want == *have);
    if !consecutive || by_partition.len() != topic.assignments.len() {
        return Err(AssignmentError::NotConsecutive.into());
    }
    let assignments: Vec<Vec<BrokerId>> = by_partition.into_values().cloned().collect();
    let replication_factor = assignments[0].len();
    check_replicas(image, 0, &assignments, replication_factor, &[])?;
    Ok(Shape {
        partitions: assignments.len(),
        replication_factor,
        assignments: Some(assignments),
    })
}

fn created(topic: &NewTopic, topic_id: TopicId, shape: &Shape) -> CreatedTopic {
    CreatedTopic {
        topic_id,
        // The partition count and replication factor came from an i32 and an i16, or are bounded by
        // the limits and the number of brokers.
        partitions: i32::try_from(shape.partitions).unwrap_or(i32::MAX),
        replication_factor: i16::try_from(shape.replication_factor).unwrap_or(i16::MAX),
        configs: topic.configs.clone(),
    }
}

fn append_topic(
    fitness: Fitness<'_>,
    topic: &NewTopic,
    (topic_id, epoch): (TopicId, LeaderEpoch),
    shape: &Shape,
    ring: &BrokerRing,
    rng: &mut impl Rng,
    records: &mut Vec<MetadataRecord>,
) {
    records.push(MetadataRecord::Topic {
        topic_id,
        name: topic.name.clone(),
    });
    let assignments = match &shape.assignments {
        Some(assignments) => assignments.clone(),
        None => ring.place(0, shape.partitions, shape.replication_factor, rng),
    };
    append_partitions(fitness, topic_id, 0, epoch, assignments, records);
    for (name, value) in &topic.configs {
        records.push(MetadataRecord::Config {
            resource: ConfigResource::Topic(topic.name.clone()),
            name: name.clone(),
            value: Some(value.clone()),
        });
    }
}

/// Appends the records for new partitions, starting at `first`. The logs are empty, so all live
/// replicas start in the ISR. The others join it once they have fetched.
pub(super) fn append_partitions(
    fitness: Fitness<'_>,
    topic_id: TopicId,
    first: i32,
    leader_epoch: LeaderEpoch,
    assignments: Vec<Vec<BrokerId>>,
    records: &mut Vec<MetadataRecord>,
) {
    let image = fitness.image;
    for (partition, replicas) in (first..).zip(assignments) {
        let alive = |id: BrokerId| image.brokers.is_alive(id);
        let mut isr: Vec<BrokerId> = replicas.iter().copied().filter(|id| alive(*id)).collect();
        if isr.is_empty() {
            isr.extend(replicas.first());
        }
        let leader = fitness.best_leader((topic_id, partition), &replicas, &isr);
        records.push(MetadataRecord::Partition(PartitionRecord {
            topic_id,
            partition,
            replicas,
            isr,
            elr: Vec::new(),
            adding: Vec::new(),
            removing: Vec::new(),
            leader: leader.unwrap_or(BrokerId::NONE),
            leader_epoch,
            partition_epoch: PartitionEpoch(0),
        }));
    }
}

/// Generates an unused, time-based topic id (UUID version 7). Kafka reserves no such ids, and their
/// text form begins with a letter.
fn new_topic_id(image: &MetadataImage, now_ms: i64, rng: &mut impl Rng) -> TopicId {
    loop {
        let uuid = uuid::Builder::from_unix_timestamp_millis(now_ms.unsigned_abs(), &rng.random());
        let id = TopicId(uuid.into_uuid());
        if image.topics.by_id(id).is_none() {
            return id;
        }
    }
}

pub(super) fn delete(image: &MetadataImage, topics: &[TopicRef]) -> Decision {
    delete_with(image, topics, |topic, records| {
        records.push(MetadataRecord::RemoveTopic { topic_id: topic.id });
    })
}

/// Checks a request to delete topics, and calls `remove` for each topic that it names correctly.
pub(super) fn delete_with(
    image: &MetadataImage,
    topics: &[TopicRef],
    remove: impl Fn(&TopicImage, &mut Vec<MetadataRecord>),
) -> Decision {
    let resolved = |topic: &TopicRef| match topic {
        TopicRef::Name(name) => image.topics.by_name(name),
        TopicRef::Id(id) => image.topics.visible_by_id(*id),
    };
    let mut asked = BTreeMap::<TopicId, usize>::new();
    for topic in topics.iter().filter_map(resolved) {
        *asked.entry(topic.id).or_default() += 1;
    }
    let mut records = Vec::new();
    let mut results = Vec::with_capacity(topics.len());
    for topic in topics {
        let result = match (resolved(topic), topic) {
            (None, TopicRef::Name(name)) => {
                Err(DeleteTopicError::UnknownName { name: name.clone() })
            }
            (None, TopicRef::Id(id)) => Err(DeleteTopicError::UnknownId { id: *id }),
            (Some(found), _) if asked[&found.id] > 1 => Err(DeleteTopicError::DuplicateInRequest),
            (Some(found), _) => {
                remove(found, &mut records);
                Ok(DeletedTopic {
                    topic_id: found.id,
                    name: found.name.clone(),
                })
            }
        };
        results.push((topic.clone(), result));
    }
    Decision {
        records,
        reply: CommandReply::TopicsDeleted(results),
    }
}
