//! Partition reassignment (KIP-455). The new replicas are added first. The old ones are removed
//! once all new replicas, and at least `min.insync.replicas` of the target replicas, are in the
//! ISR. Until then the partition has both sets, and the reassignment can be cancelled or replaced.
//!
//! Only `finished` removes a replica that is in the ISR or the ELR. When a reassignment is
//! cancelled or replaced, an ISR or ELR member that it had added stays in `adding` and is also put
//! in `removing`: it belongs neither to the original replicas nor to the target.
//!
//! A pending reassignment completes when the leader proposes an ISR, which may equal the current
//! one (`broker/src/isr_and_elections/reassignments.rs`). A leader election does not complete it:
//! the new leader may still report data loss, and then the old replicas are needed.

use std::collections::BTreeSet;

use ottla_protocol::types::{BrokerId, TopicId};

use crate::command::{AssignmentError, CommandReply, ReassignError, Reassignment};
use crate::decide::leader_election::ElectionRules;
use crate::decide::{Decision, Limits};
use crate::elect::elect;
use crate::image::{MetadataImage, PartitionImage};
use crate::record::{MetadataRecord, PartitionEpoch, PartitionRecord};

pub(super) fn reassign(
    image: &MetadataImage,
    limits: &Limits,
    partitions: &[Reassignment],
    may_change_factor: bool,
) -> Decision {
    let mut records = Vec::new();
    let decided = partitions.iter().map(|wanted| {
        let topic = image.topics.by_id(wanted.topic_id);
        let found = topic.and_then(|topic| Some((topic, topic.partition(wanted.partition)?)));
        let (topic, p) = found.ok_or(ReassignError::UnknownPartition)?;
        let rules = ElectionRules::of(image, limits, &topic.name);
        let next = match &wanted.replicas {
            Some(replicas) => begin(image, p, wanted.partition, replicas, may_change_factor)?,
            None => cancel(p, rules)?,
        };
        let next = finished(image, &next, rules).unwrap_or(next);
        if next != *p {
            records.push(replace(wanted.topic_id, wanted.partition, p, next));
        }
        Ok(())
    });
    let reply = CommandReply::PartitionsReassigned(decided.collect());
    Decision { records, reply }
}

fn without(ids: &[BrokerId], others: &[BrokerId]) -> Vec<BrokerId> {
    let stays = |id: &BrokerId| !others.contains(id);
    ids.iter().copied().filter(stays).collect()
}

/// Returns the replicas that the partition had before the ongoing reassignment.
fn original(p: &PartitionImage) -> Vec<BrokerId> {
    without(&p.replicas, &p.adding)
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
    let current = original(p).len();
    if !may_change_factor && current != target.len() {
        let wanted = target.len();
        return Err(ReassignError::OtherFactor { current, wanted });
    }
    Ok(with_target(p, target))
}

/// Cancels a reassignment by reassigning to the original replicas, which waits like any other
/// reassignment.
fn cancel(p: &PartitionImage, rules: ElectionRules) -> Result<PartitionImage, ReassignError> {
    if !p.is_reassigning() {
        return Err(ReassignError::NotUnderWay);
    }
    // Kafka rejects this case unless unclean elections are allowed, and loses records if they are.
    let only_new_in_sync = !p.isr.is_empty() && without(&p.isr, &p.adding).is_empty();
    if only_new_in_sync && !rules.unclean {
        return Err(ReassignError::NobodyLeft);
    }
    Ok(with_target(p, &original(p)))
}

/// Returns the partition with a reassignment to `target` in progress. Its leader, ISR and ELR are
/// unchanged.
fn with_target(p: &PartitionImage, target: &[BrokerId]) -> PartitionImage {
    let original = original(p);
    let mut abandoned = without(&p.adding, target);
    abandoned.retain(|id| p.isr.contains(id) || p.elr.contains(id));
    let adding = [without(target, &original), abandoned.clone()].concat();
    let removing = [without(&original, target), abandoned].concat();
    PartitionImage {
        replicas: [target, &removing[..]].concat(),
        adding,
        removing,
        ..p.clone()
    }
}

/// Returns the partition with its reassignment completed, or `None` if there is no reassignment or
/// it cannot complete yet.
pub(super) fn finished(
    image: &MetadataImage,
    p: &PartitionImage,
    rules: ElectionRules,
) -> Option<PartitionImage> {
    if !p.is_reassigning() {
        return None;
    }
    let replicas = without(&p.replicas, &p.removing);
    let isr = without(&p.isr, &p.removing);
    let new_are_in_sync = without(&without(&p.adding, &p.removing), &isr).is_empty();
    if !new_are_in_sync || isr.len() < rules.min_isr.min(replicas.len()) {
        return None;
    }
    let leader = elect(&replicas, &isr, p.leader, |id| image.brokers.is_alive(id));
    // With enough in-sync replicas the high watermark advances again, so the ELR is cleared.
    (leader != BrokerId::NONE).then(|| PartitionImage {
        replicas,
        isr,
        elr: Vec::new(),
        adding: Vec::new(),
        removing: Vec::new(),
        leader,
        ..p.clone()
    })
}

/// Returns the record that replaces `p` with `next`. If a replica is removed, the leader epoch is
/// bumped to fence that replica.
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
