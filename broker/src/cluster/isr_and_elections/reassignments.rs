//! The partition leader's part in completing a reassignment that is still pending although its new
//! replicas are in the ISR.
//!
//! The controller completes a reassignment when the leader proposes an ISR. After a leader
//! election, or after `min.insync.replicas` is lowered, the ISR may need no change, so the leader
//! proposes the current ISR. If the reassignment must still wait, the proposal writes no metadata
//! record.

use ottla_controller::Command;
use ottla_controller::command::{AlterPartitions, IsrChange};
use ottla_controller::image::PartitionImage;
use ottla_protocol::types::BrokerId;

use super::{PARTITIONS_MAX, Parts};

/// Builds a proposal of the current ISR for each partition that this broker leads and whose pending
/// reassignment has all its new replicas in the ISR.
pub(super) fn confirm_isr(parts: &Parts) -> Vec<Command> {
    let image = parts.metadata.image();
    let Some(own) = image.brokers.get(parts.node_id) else {
        return Vec::new();
    };
    let waits = |p: &PartitionImage| {
        let is_ready = |id: &BrokerId| p.isr.contains(id) || p.removing.contains(id);
        p.leader == own.id && p.is_reassigning() && p.adding.iter().all(is_ready)
    };
    let with_epoch = |id: &BrokerId| Some((*id, image.brokers.get(*id)?.epoch));
    let mut changes = Vec::new();
    let unsettled = parts.unsettled(&image).into_iter();
    for (topic, index, p) in unsettled.filter(|(.., p)| waits(p)) {
        let replica = parts.partitions.get(&topic.name, index);
        let leads = replica.is_some_and(|replica| {
            !replica.log_dir().hang.hangs()
                && replica.leadership().1 == p.leader_epoch
                && replica.is_led_here()
        });
        if leads && let Some(isr) = p.isr.iter().map(with_epoch).collect() {
            changes.push(IsrChange {
                topic_id: topic.id,
                partition: index,
                leader_epoch: p.leader_epoch,
                partition_epoch: p.partition_epoch,
                isr,
            });
        }
    }
    let command = |some: &[IsrChange]| {
        Command::AlterPartitions(AlterPartitions {
            broker_id: own.id,
            broker_epoch: own.epoch,
            partitions: some.to_vec(),
        })
    };
    changes.chunks(PARTITIONS_MAX).map(command).collect()
}

#[cfg(test)]
mod tests {
    use ottla_controller::command::{Reassignment, RegisterBroker};

    use super::*;
    use crate::cluster::isr_and_elections::reports_of_logs;
    use crate::handlers::testing::TestBroker;

    const TOPIC: i8 = 2;

    #[test]
    fn a_waiting_reassignment_finishes_when_min_insync_replicas_is_lowered() {
        let test = TestBroker::new();
        test.create_topic("t", 1);
        let parts = Parts::new(&test.replicas, &test.broker.controller);
        let submit = |command| parts.controller.submit(command, Box::new(drop));
        let first = test.image().brokers.get(BrokerId(1)).unwrap().clone();
        for id in [2, 3] {
            submit(Command::RegisterBroker(RegisterBroker {
                broker_id: BrokerId(id),
                cluster_id: None,
                incarnation_id: first.incarnation_id,
                endpoints: first.endpoints.clone(),
                features: first.features.clone(),
                rack: None,
                log_dirs: Vec::new(),
            }));
        }
        let topic = || test.image().topics.by_name("t").unwrap().clone();
        let reassign = |target: &[i32]| {
            let partitions = vec![Reassignment {
                topic_id: topic().id,
                partition: 0,
                replicas: Some(target.iter().copied().map(BrokerId).collect()),
                expected: None,
            }];
            submit(Command::Reassign {
                partitions,
                may_change_factor: true,
                is_limited: false,
            });
        };
        let propose = |isr: &[i32]| {
            let with_epoch = |id: &i32| {
                let member = test.image().brokers.get(BrokerId(*id)).unwrap().clone();
                (member.id, member.epoch)
            };
            submit(Command::AlterPartitions(AlterPartitions {
                broker_id: first.id,
                broker_epoch: first.epoch,
                partitions: vec![IsrChange {
                    topic_id: topic().id,
                    partition: 0,
                    leader_epoch: topic().partitions[0].leader_epoch,
                    partition_epoch: topic().partitions[0].partition_epoch,
                    isr: isr.iter().map(with_epoch).collect(),
                }],
            }));
        };
        test.set_config(TOPIC, "t", "min.insync.replicas", "2");
        reassign(&[1, 2, 3]);
        propose(&[1, 2, 3]);
        propose(&[1, 3]);
        reassign(&[1, 2]);
        let waiting = topic().partitions[0].clone();
        assert_eq!(waiting.removing, [BrokerId(3)]);
        reports_of_logs(&parts).into_iter().for_each(submit);
        assert_eq!(topic().partitions[0], waiting);

        test.set_config(TOPIC, "t", "min.insync.replicas", "1");
        reports_of_logs(&parts).into_iter().for_each(submit);
        assert_eq!(topic().partitions[0].replicas, [BrokerId(1), BrokerId(2)]);
        assert!(confirm_isr(&parts).is_empty());
    }
}
