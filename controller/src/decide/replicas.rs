//! ISR shrinking and expansion at the leader's request (AlterPartition), and preferred leader
//! election.

use ottla_protocol::types::{BrokerId, TopicId};

use crate::command::{
    AlterPartitionError, AlterPartitions, CommandReply, ElectLeaderError, IsrChange,
};
use crate::decide::leader_election::{self, ElectionRules, LeaderAndIsr, change};
use crate::decide::{Decision, Fitness, Limits, Work, reassignment};
use crate::image::{MetadataImage, PartitionImage};
use crate::record::{MetadataRecord, PartitionChangeRecord, PartitionEpoch};

type ElectionResult = Result<LeaderAndIsr, ElectLeaderError>;

/// Decides each ISR change independently. The leader's epochs must be current: a proposed ISR is
/// accepted only if it was derived from the latest one.
///
/// The rejection of an ISR expansion must be final, because the leader then advances its high
/// watermark without the proposed replica, while a copy of the request may still be on its way over
/// an abandoned connection. Only `Ineligible` can cease to apply, when the broker is unfenced, so
/// that rejection bumps the partition epoch.
pub(super) fn alter(fitness: Fitness<'_>, limits: &Limits, request: &AlterPartitions) -> Decision {
    let image = fitness.image;
    let leader = request.broker_id;
    let registered = image.brokers.get(leader);
    let is_current = registered.is_some_and(|broker| broker.epoch == request.broker_epoch);
    let mut records = Vec::new();
    let decided = request.partitions.iter().map(|wanted| {
        let found = image.topics.partition(wanted.topic_id, wanted.partition);
        let p = found.ok_or(AlterPartitionError::UnknownPartition)?;
        if !is_current || p.leader != leader || p.leader_epoch != wanted.leader_epoch {
            return Err(AlterPartitionError::NotLeader);
        }
        let checked = check_isr(image, p, leader, wanted);
        let expands = wanted.isr.iter().any(|(id, _)| !p.isr.contains(id));
        if expands && matches!(checked, Err(AlterPartitionError::Ineligible { .. })) {
            records.push(bump_partition_epoch(wanted.topic_id, wanted.partition, p));
        }
        let isr = checked?;
        let topic = image.topics.by_id(wanted.topic_id);
        let name = topic.map_or("", |topic| &*topic.name);
        let rules = ElectionRules::of(image, limits, name);
        let next = leader_election::with_isr(p, isr, rules);
        let altered = PartitionImage {
            isr: next.isr.clone(),
            elr: next.elr.clone(),
            ..p.clone()
        };
        let id = wanted.topic_id;
        let index = wanted.partition;
        match reassignment::finished(fitness, (id, index), &altered, rules) {
            Some(mut finished) => {
                if image.topics.limited_moves().contains(&(id, index)) {
                    reassignment::elect_first(fitness, (id, index), &mut finished);
                }
                records.push(reassignment::replace(id, index, p, finished));
            }
            None => records.extend(change(id, index, p, next)),
        }
        Ok(())
    });
    let reply = CommandReply::PartitionsAltered(decided.collect());
    Decision { records, reply }
}

/// Returns the record that changes only the partition epoch, which makes all earlier proposals
/// stale.
fn bump_partition_epoch(topic_id: TopicId, partition: i32, p: &PartitionImage) -> MetadataRecord {
    MetadataRecord::PartitionChange(PartitionChangeRecord {
        topic_id,
        partition,
        isr: p.isr.clone(),
        elr: p.elr.clone(),
        leader: p.leader,
        leader_epoch: p.leader_epoch,
        partition_epoch: PartitionEpoch(p.partition_epoch.0.saturating_add(1)),
    })
}

fn check_isr(
    image: &MetadataImage,
    p: &PartitionImage,
    leader: BrokerId,
    wanted: &IsrChange,
) -> Result<Vec<BrokerId>, AlterPartitionError> {
    if p.partition_epoch != wanted.partition_epoch {
        return Err(AlterPartitionError::Outdated);
    }
    let named = |id: &BrokerId| wanted.isr.iter().filter(|(member, _)| member == id).count();
    let all_replicas = wanted.isr.iter().all(|(id, _)| p.replicas.contains(id));
    if !all_replicas || named(&leader) != 1 || wanted.isr.iter().any(|(id, _)| named(id) != 1) {
        return Err(AlterPartitionError::InvalidIsr);
    }
    for (broker, epoch) in wanted.isr.iter().copied() {
        let registered = image.brokers.get(broker);
        if !registered.is_some_and(|known| !known.fenced && known.epoch == epoch) {
            return Err(AlterPartitionError::Ineligible { broker });
        }
    }
    Ok(wanted.isr.iter().map(|(id, _)| *id).collect())
}

pub(super) fn elect_preferred(
    fitness: Fitness<'_>,
    limits: &Limits,
    partitions: &[(TopicId, i32)],
) -> Decision {
    let image = fitness.image;
    let asked = partitions.iter().map(|key| (*key, *key));
    decide_each(image, limits, asked, |p, _, key| {
        let preferred = p.replicas.first().copied().unwrap_or(BrokerId::NONE);
        if !p.isr.contains(&preferred) || !image.brokers.is_alive(preferred) {
            return Err(ElectLeaderError::NotAvailable);
        }
        if p.leader == preferred {
            return Err(ElectLeaderError::NotNeeded);
        }
        if !fitness.is_fit(preferred, Work::Leader(key)) {
            return Err(ElectLeaderError::NotAvailable);
        }
        Ok(LeaderAndIsr {
            isr: p.isr.clone(),
            elr: p.elr.clone(),
            leader: preferred,
        })
    })
}

/// Runs an independent leader election for each requested partition.
pub(super) fn decide_each<T>(
    image: &MetadataImage,
    limits: &Limits,
    asked: impl Iterator<Item = ((TopicId, i32), T)>,
    mut next: impl FnMut(&PartitionImage, ElectionRules, T) -> ElectionResult,
) -> Decision {
    let mut records = Vec::new();
    let decided = asked.map(|((topic_id, index), detail)| {
        let topic = image.topics.by_id(topic_id);
        let found = topic.and_then(|topic| Some((topic, topic.partition(index)?)));
        let (topic, p) = found.ok_or(ElectLeaderError::UnknownPartition)?;
        let next = next(p, ElectionRules::of(image, limits, &topic.name), detail)?;
        records.extend(change(topic_id, index, p, next));
        Ok(())
    });
    let reply = CommandReply::LeadersElected(decided.collect());
    Decision { records, reply }
}
