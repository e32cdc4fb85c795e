//! What the leader of partitions, and the leader of the quorum, has to ask the controller for:
//! other ISRs, leaders after an unclean start, and leaders where the operator wanted them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_config::InternalTopic;
use ottla_controller::command::{AlterPartitions, LogEnd, LogEnds, Reassignment, ReplicaEnd};
use ottla_controller::decide::FactorChange;
use ottla_controller::image::PartitionImage;
use ottla_controller::{Command, CommandReply, MetadataImage};
use ottla_coordinator::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use ottla_protocol::schema_id::SCHEMAS_TOPIC;
use ottla_protocol::types::{BrokerId, TopicId};
use ottla_replica::isr_changes;
use ottla_replica::trust::Trust;

use crate::broker::Broker;

/// So many partitions are asked for at once.
pub(crate) const PARTITIONS_MAX: usize = 1_000;

/// Proposes the ISRs that this broker's partitions want; `all`: also where followers may have
/// fallen silent.
pub fn propose_isr(broker: &Arc<Broker>, all: bool, now: Instant) {
    let mut changes = broker.replicas.isr_changes.take(all, now);
    let image = broker.metadata.image();
    let Some(own) = image.brokers.get(broker.node_id) else {
        return;
    };
    while !changes.is_empty() {
        let rest = changes.split_off(changes.len().min(PARTITIONS_MAX));
        let asked = std::mem::replace(&mut changes, rest);
        let partitions = asked.iter().map(|(_, change)| change.clone()).collect();
        let command = Command::AlterPartitions(AlterPartitions {
            broker_id: broker.node_id,
            broker_epoch: own.epoch,
            partitions,
        });
        let done = move |reply: CommandReply| {
            let results = match &reply {
                CommandReply::PartitionsAltered(results) => Some(&results[..]),
                _ => None,
            };
            isr_changes::answered(&asked, results);
        };
        broker.controller.submit(command, Box::new(done));
    }
}

/// What the controller has to hear of this broker's logs: which of them may have lost committed
/// records, and where those end that have no leader. Repeated until the metadata shows it.
pub fn reports_of_logs(broker: &Broker) -> Vec<Command> {
    let doubted = isr_changes::doubted(&broker.replicas.partitions);
    let doubts = [Trust::Suspect, Trust::Unproven]
        .into_iter()
        .flat_map(|trust| {
            let such = doubted.iter().filter(|(_, its)| *its == trust);
            let keys: Vec<_> = such.map(|(key, _)| *key).collect();
            let commands = keys.chunks(PARTITIONS_MAX).map(|some| Command::DoubtLogs {
                broker_id: broker.node_id,
                partitions: some.to_vec(),
                is_intact: trust == Trust::Unproven,
            });
            commands.collect::<Vec<_>>()
        });
    let ends = log_ends(broker);
    let elections = ends
        .chunks(PARTITIONS_MAX)
        .map(|some| Command::ElectLongest {
            partitions: some.to_vec(),
        });
    let confirmations = crate::reassignments::confirm_isr(broker);
    doubts.chain(elections).chain(confirmations).collect()
}

fn log_ends(broker: &Broker) -> Vec<LogEnds> {
    let (image, mut ends) = (broker.metadata.image(), Vec::new());
    let Some(own) = image.brokers.get(broker.node_id) else {
        return ends;
    };
    for topic in image.topics.iter() {
        for (index, p) in (0i32..)
            .zip(&topic.partitions)
            .filter(|(_, p)| p.leader == BrokerId::NONE)
        {
            let Some(replica) = broker.replicas.partitions.get(&topic.name, index) else {
                continue;
            };
            let from = replica.follow_from();
            let log = from.map(|from| LogEnd {
                start_offset: from.log_start_offset,
                last_epoch: from.last_epoch,
                end_offset: from.offset,
            });
            ends.push(LogEnds {
                topic_id: replica.topic_id,
                partition: index,
                // The replica's own: it may still be fetching in an earlier one.
                leader_epoch: from.map_or(p.leader_epoch, |from| from.leader_epoch),
                replicas: vec![ReplicaEnd {
                    broker_id: own.id,
                    broker_epoch: own.epoch,
                    log,
                    is_intact: replica.trust() != Trust::Suspect,
                }],
                is_overdue: false,
                waited: Duration::ZERO,
            });
        }
    }
    ends
}

/// Leads partitions back to their first replicas, where they are led elsewhere. One broker does it
/// for all.
pub fn elect_preferred(broker: &Arc<Broker>) {
    let config = broker.live_config();
    if !config.replication.leader_rebalance || !speaks_for_all(broker) {
        return;
    }
    let mut partitions = misplaced(&broker.metadata.image());
    partitions.truncate(PARTITIONS_MAX);
    if partitions.is_empty() {
        return;
    }
    tracing::info!(
        partitions = partitions.len(),
        "partitions are given back to their preferred leaders"
    );
    let command = Command::elect_preferred(partitions);
    broker.controller.submit(command, Box::new(drop));
}

/// Gives the topics of coordinators and schemas the replicas that they should have, as brokers
/// join: their first broker made them alone.
pub fn grow_internal_topics(broker: &Arc<Broker>) {
    if speaks_for_all(broker) {
        grow(broker, SCHEMAS_TOPIC, &broker.config.offsets_topic);
        grow(broker, OFFSETS_TOPIC, &broker.config.offsets_topic);
        grow(
            broker,
            TRANSACTIONS_TOPIC,
            &broker.config.transactions.topic,
        );
    }
}

fn grow(broker: &Arc<Broker>, topic: &'static str, wanted: &InternalTopic) {
    let image = broker.metadata.image();
    let factor = usize::try_from(wanted.replication_factor).unwrap_or(1);
    let wanted = factor.min(image.brokers.alive().count());
    let Some(topic) = image.topics.by_name(topic) else {
        return;
    };
    let is_short = |p: &PartitionImage| !p.is_reassigning() && p.replicas.len() < wanted;
    if !topic.partitions.iter().any(is_short) {
        return;
    }
    let all = image.topics.iter().flat_map(|topic| &topic.partitions);
    let mut change = FactorChange::new(
        image.brokers.alive().map(|it| (it.id, it.rack.as_deref())),
        topic.partitions.iter().flat_map(|p| &p.replicas).copied(),
        all.flat_map(|p| &p.replicas).copied(),
    );
    let short = (0i32..).zip(&topic.partitions).filter(|(_, p)| is_short(p));
    let partitions = short.map(|(index, p)| Reassignment {
        topic_id: topic.id,
        partition: index,
        replicas: Some(change.place(p.replicas.clone(), &p.isr, p.leader, wanted)),
    });
    let partitions = partitions.collect();
    tracing::info!(
        topic = &*topic.name,
        replicas = wanted,
        "a topic gets more replicas"
    );
    let command = Command::Reassign {
        partitions,
        may_change_factor: true,
    };
    broker.controller.submit(command, Box::new(drop));
}

/// The first of the brokers that are there looks after what belongs to none.
fn speaks_for_all(broker: &Broker) -> bool {
    let image = broker.metadata.image();
    let first = image.brokers.alive().next().map(|first| first.id);
    first == Some(broker.node_id)
}

/// Partitions whose first replica is in sync and does not lead.
fn misplaced(image: &MetadataImage) -> Vec<(TopicId, i32)> {
    let topics = image.topics.iter();
    let misplaced = topics.flat_map(|topic| {
        let partitions = (0i32..).zip(&topic.partitions);
        let wrong = partitions.filter(|(_, partition)| {
            let first = partition.replicas.first().copied();
            let first = first.unwrap_or(BrokerId::NONE);
            partition.leader != first && partition.isr.contains(&first)
        });
        wrong.map(|(index, _)| (topic.id, index))
    });
    misplaced.collect()
}
