//! Partition reassignment (KIP-455). The new replicas are added first. The old ones are removed
//! once all new replicas, and at least `min.insync.replicas` of the target replicas, are in the
//! ISR. Until then the partition has both sets, and the reassignment can be cancelled or replaced.
//! It also waits while a new replica's broker is unfit, or while only an unfit broker could take
//! over from a leader that is removed.
//!
//! Only `finished` removes a replica that is in the ISR or the ELR. When a reassignment is
//! cancelled or replaced, an ISR or ELR member that it had added stays in `adding` and is also put
//! in `removing`: it belongs neither to the original replicas nor to the target.
//!
//! A pending reassignment completes when the leader proposes an ISR, which may equal the current
//! one (`broker/src/cluster/isr_and_elections/reassignments.rs`). A leader election does not
//! complete it: the new leader may still report data loss, and then the old replicas are needed.

use ottla_protocol::types::{BrokerId, TopicId};

use crate::command::{AssignmentError, CommandReply, ReassignError, Reassignment};
use crate::decide::leader_election::ElectionRules;
use crate::decide::partitions::check_replicas;
use crate::decide::{Decision, Fitness, Limits, Unfitness, Work};
use crate::image::{MetadataImage, PartitionImage};
use crate::record::{MetadataRecord, PartitionEpoch};
use crate::version::Level;

pub(super) fn reassign(
    fitness: Fitness<'_>,
    limits: &Limits,
    partitions: &[Reassignment],
    may_change_factor: bool,
    is_limited: bool,
) -> Decision {
    let image = fitness.image;
    let mut records = Vec::new();
    let decided = partitions.iter().map(|wanted| {
        let topic = image.topics.by_id(wanted.topic_id);
        let found = topic.and_then(|topic| Some((topic, topic.partition(wanted.partition)?)));
        let (topic, p) = found.ok_or(ReassignError::UnknownPartition)?;
        if wanted
            .expected
            .as_ref()
            .is_some_and(|expected| *expected != p.target_replicas())
        {
            return Ok(());
        }
        // As in Kafka, a user's own placement may name an unfit broker. Ottla's plans may not. A
        // cordoned broker has an error of its own, from `begin`.
        let is_unfit = |id: &BrokerId| {
            let unfitness = fitness.unfitness(*id, Work::NewReplica);
            is_limited && unfitness.is_some_and(|why| why != Unfitness::Cordoned)
        };
        if let Some(broker) = wanted.new_replicas(image).find(is_unfit) {
            return Err(wanted.unfit(broker));
        }
        let rules = ElectionRules::of(image, limits, &topic.name);
        let next = match &wanted.replicas {
            Some(replicas) => begin(image, p, wanted.partition, replicas, may_change_factor)?,
            None => cancel(p, rules)?,
        };
        let key = (wanted.topic_id, wanted.partition);
        let mut next = finished(fitness, key, &next, rules).unwrap_or(next);
        let is_reassigning = next.is_reassigning();
        if is_limited && !is_reassigning {
            elect_first(fitness, key, &mut next);
        }
        let Reassignment {
            topic_id,
            partition,
            ..
        } = *wanted;
        if next != *p {
            records.push(replace(topic_id, partition, p, next));
        }
        if is_limited && is_reassigning && Level::of(image) >= Level::OPERATIONS {
            records.push(MetadataRecord::LimitedMove {
                topic_id,
                partition,
            });
        }
        Ok(())
    });
    let reply = CommandReply::PartitionsReassigned(decided.collect());
    Decision { records, reply }
}

impl Reassignment {
    /// Returns the brokers that would get a replica that they do not have yet.
    pub fn new_replicas(&self, image: &MetadataImage) -> impl Iterator<Item = BrokerId> {
        let current = image.topics.partition(self.topic_id, self.partition);
        let wanted = self.replicas.iter().flatten().copied();
        wanted.filter(move |id| current.is_some_and(|p| !p.replicas.contains(id)))
    }

    /// Returns the error for a plan that names an unfit broker. It is the error for an unknown
    /// broker, which nodes of every level can read.
    pub fn unfit(&self, broker: BrokerId) -> ReassignError {
        let partition = self.partition;
        AssignmentError::UnknownBroker { partition, broker }.into()
    }
}

/// Makes the first replica the leader if it is in sync and fit to lead.
pub(super) fn elect_first(fitness: Fitness<'_>, key: (TopicId, i32), p: &mut PartitionImage) {
    let can_lead = |id: &BrokerId| p.isr.contains(id) && fitness.is_fit(*id, Work::Leader(key));
    let first = p.replicas.first().copied().filter(can_lead);
    if let Some(first) = first.filter(|_| p.leader != BrokerId::NONE) {
        p.leader = first;
    }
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
    check_replicas(
        image,
        partition,
        &[target.to_vec()],
        target.len(),
        &p.replicas,
    )?;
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
    fitness: Fitness<'_>,
    key: (TopicId, i32),
    p: &PartitionImage,
    rules: ElectionRules,
) -> Option<PartitionImage> {
    if !p.is_reassigning() {
        return None;
    }
    let replicas = p.target_replicas();
    let isr = without(&p.isr, &p.removing);
    let is_ready = |id: &BrokerId| isr.contains(id) && fitness.is_fit(*id, Work::Follower(key));
    let new_are_ready = without(&p.adding, &p.removing).iter().all(is_ready);
    if !new_are_ready || isr.len() < rules.min_isr.min(replicas.len()) {
        return None;
    }
    let stays = isr.contains(&p.leader) && fitness.image.brokers.is_alive(p.leader);
    let leader = match stays {
        true => p.leader,
        false => fitness.best_leader(key, &replicas, &isr)?,
    };
    // A drained broker can serve, so a move does not wait for the end of its maintenance.
    let unfitness = |id| fitness.unfitness(id, Work::Leader(key));
    if unfitness(leader) > unfitness(p.leader).max(Some(Unfitness::Drained)) {
        return None;
    }
    // With enough in-sync replicas the high watermark advances again, so the ELR is cleared.
    Some(PartitionImage {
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
    mut next: PartitionImage,
) -> MetadataRecord {
    let loses_one = p.replicas.iter().any(|id| !next.replicas.contains(id));
    next.leader_epoch = if loses_one || next.leader != p.leader {
        p.leader_epoch.successor()
    } else {
        p.leader_epoch
    };
    next.partition_epoch = PartitionEpoch(p.partition_epoch.0.saturating_add(1));
    next.into_record(topic_id, partition)
}
