//! Other replicas for a partition (KIP-455). The new ones are added first and the old ones go when
//! all new ones are in sync; until then the partition has both, and the way back is open.

use std::collections::BTreeSet;

use ottla_protocol::types::{BrokerId, TopicId};

use crate::command::{AssignmentError, CommandReply, ReassignError, Reassignment};
use crate::decide::Decision;
use crate::elect::elect;
use crate::image::{MetadataImage, PartitionImage};
use crate::record::{MetadataRecord, PartitionEpoch, PartitionRecord};

pub(super) fn reassign(
    image: &MetadataImage,
    partitions: &[Reassignment],
    may_change_factor: bool,
) -> Decision {
    let mut records = Vec::new();
    let decided = partitions.iter().map(|wanted| {
        let topic = image.topics.by_id(wanted.topic_id);
        let p = topic.and_then(|topic| topic.partition(wanted.partition));
        let p = p.ok_or(ReassignError::UnknownPartition)?;
        let next = match &wanted.replicas {
            Some(replicas) => begin(image, p, wanted.partition, replicas, may_change_factor)?,
            None => cancel(image, p)?,
        };
        let next = finished(image, &next).unwrap_or(next);
        if next != *p {
            records.push(replace(wanted.topic_id, wanted.partition, p, next));
        }
        Ok(())
    });
    let reply = CommandReply::PartitionsReassigned(decided.collect());
    Decision { records, reply }
}

/// The replicas as they were before the reassignment that is under way.
fn original(p: &PartitionImage) -> Vec<BrokerId> {
    let stays = |id: &BrokerId| !p.adding.contains(id);
    p.replicas.iter().copied().filter(stays).collect()
}

fn begin(
    image: &MetadataImage,
    p: &PartitionImage,
    partition: i32,
    target: &[BrokerId],
    may_change_factor: bool,
) -> Result<PartitionImage, ReassignError> {
    if target.is_empty() {
        return Err(AssignmentError::NoReplica { partition }.into());
    }
    let mut seen = BTreeSet::new();
    for broker in target.iter().copied() {
        if image.brokers.get(broker).is_none() {
            return Err(AssignmentError::UnknownBroker { partition, broker }.into());
        }
        if !seen.insert(broker) {
            return Err(AssignmentError::DuplicateReplica { partition, broker }.into());
        }
    }
    let original = original(p);
    if !may_change_factor && original.len() != target.len() {
        return Err(ReassignError::OtherFactor {
            current: original.len(),
            wanted: target.len(),
        });
    }
    let without = |one: &[BrokerId], other: &[BrokerId]| -> Vec<BrokerId> {
        one.iter()
            .copied()
            .filter(|id| !other.contains(id))
            .collect()
    };
    let removing = without(&original, target);
    let replicas = target.iter().chain(&removing).copied().collect();
    Ok(PartitionImage {
        adding: without(target, &original),
        removing,
        ..of_replicas(image, p, replicas)
    })
}

fn cancel(image: &MetadataImage, p: &PartitionImage) -> Result<PartitionImage, ReassignError> {
    if p.adding.is_empty() && p.removing.is_empty() {
        return Err(ReassignError::NotUnderWay);
    }
    let back = of_replicas(image, p, original(p));
    // Only new replicas are left of those that have everything: they cannot go now.
    if back.isr.is_empty() {
        return Err(ReassignError::NobodyLeft);
    }
    Ok(back)
}

/// The partition with these replicas only, and nothing under way.
fn of_replicas(
    image: &MetadataImage,
    p: &PartitionImage,
    replicas: Vec<BrokerId>,
) -> PartitionImage {
    let here = |ids: &[BrokerId]| -> Vec<BrokerId> {
        ids.iter()
            .copied()
            .filter(|id| replicas.contains(id))
            .collect()
    };
    let isr = here(&p.isr);
    PartitionImage {
        leader: elect(&replicas, &isr, p.leader, |id| image.brokers.is_alive(id)),
        elr: here(&p.elr),
        isr,
        replicas,
        adding: Vec::new(),
        removing: Vec::new(),
        ..p.clone()
    }
}

/// The end of a reassignment, if all new replicas are in sync and one of those that stay can lead.
pub(super) fn finished(image: &MetadataImage, p: &PartitionImage) -> Option<PartitionImage> {
    let is_complete = p.adding.iter().all(|id| p.isr.contains(id));
    if (p.adding.is_empty() && p.removing.is_empty()) || !is_complete {
        return None;
    }
    let stays = |id: &BrokerId| !p.removing.contains(id);
    let replicas = p.replicas.iter().copied().filter(stays).collect();
    Some(of_replicas(image, p, replicas)).filter(|done| done.leader != BrokerId::NONE)
}

/// The record that puts `next` in the place of `p`. Who is no replica any more must not be heard as
/// one, so the leader epoch grows.
pub(super) fn replace(
    topic_id: TopicId,
    partition: i32,
    p: &PartitionImage,
    next: PartitionImage,
) -> MetadataRecord {
    let loses_one = p.replicas.iter().any(|id| !next.replicas.contains(id));
    let leader_epoch = match loses_one || next.leader != p.leader {
        true => p.leader_epoch.successor(),
        false => p.leader_epoch,
    };
    MetadataRecord::Partition(PartitionRecord {
        topic_id,
        partition,
        replicas: next.replicas,
        isr: next.isr,
        elr: next.elr,
        adding: next.adding,
        removing: next.removing,
        leader: next.leader,
        leader_epoch,
        partition_epoch: PartitionEpoch(p.partition_epoch.0.saturating_add(1)),
    })
}
