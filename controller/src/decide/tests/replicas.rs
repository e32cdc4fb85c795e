//! How fencing, unfencing and restarting brokers affect the ISR and leader of replicated
//! partitions.

use super::*;

/// Three brokers and a partition on all of them, led by the first.
pub(super) fn shared() -> (Cluster, TopicId) {
    let mut cluster = Cluster::with_brokers(3);
    let topic = NewTopic {
        assignments: vec![(0, ids(&[1, 2, 3]))],
        ..topic("t")
    };
    let id = cluster.create(topic).unwrap().topic_id;
    (cluster, id)
}

pub(super) fn epoch(cluster: &Cluster, id: i32) -> BrokerEpoch {
    cluster.image.brokers.get(BrokerId(id)).unwrap().epoch
}

/// Leader, ISR and leader epoch.
pub(super) fn state(cluster: &Cluster, id: TopicId) -> (i32, Vec<i32>, i32) {
    let p = &cluster.image.topics.by_id(id).unwrap().partitions[0];
    let isr = p.isr.iter().map(|id| id.0).collect();
    (p.leader.0, isr, p.leader_epoch.0)
}

pub(super) fn fence(cluster: &mut Cluster, id: i32) {
    let (broker_id, broker_epoch) = (BrokerId(id), epoch(cluster, id));
    let command = Command::FenceBroker {
        broker_id,
        broker_epoch,
    };
    let (_, reply) = cluster.run(&command);
    assert_eq!(reply, CommandReply::FencingChanged(Ok(())));
    let (records, _) = cluster.run(&command);
    assert_eq!(records, [], "once is enough");
}

pub(super) fn unfence(cluster: &mut Cluster, id: i32) {
    let (broker_id, broker_epoch) = (BrokerId(id), epoch(cluster, id));
    let (_, reply) = cluster.run(&Command::UnfenceBroker {
        broker_id,
        broker_epoch,
    });
    assert_eq!(reply, CommandReply::FencingChanged(Ok(())));
}

#[test]
fn a_fenced_broker_leaves_every_isr_and_the_last_one_stays_named() {
    let (mut cluster, id) = shared();
    fence(&mut cluster, 1);
    assert_eq!(state(&cluster, id), (2, vec![2, 3], 1));
    fence(&mut cluster, 3);
    assert_eq!(state(&cluster, id), (2, vec![2], 1));
    fence(&mut cluster, 2);
    assert_eq!(state(&cluster, id), (-1, vec![2], 2));
    // A replica that may lack records is not elected.
    unfence(&mut cluster, 1);
    assert_eq!(state(&cluster, id), (-1, vec![2], 2));
    unfence(&mut cluster, 2);
    assert_eq!(state(&cluster, id), (2, vec![2], 3));
}

#[test]
fn a_broker_that_starts_anew_comes_back_as_a_follower_where_others_go_on() {
    let (mut cluster, id) = shared();
    cluster.run(&Command::RegisterBroker(registration(1, 2)));
    assert_eq!(state(&cluster, id), (2, vec![2, 3], 1));
    assert_eq!(eligible(&cluster, id), [1]);
    // The leader confirms the removal, and then the restarted replica is no longer eligible.
    let p = cluster.image.topics.partition(id, 0).unwrap();
    let confirmation = IsrChange {
        topic_id: id,
        partition: 0,
        leader_epoch: p.leader_epoch,
        partition_epoch: p.partition_epoch,
        isr: Vec::from([2, 3].map(|id| (BrokerId(id), epoch(&cluster, id)))),
    };
    cluster.run(&Command::AlterPartitions(AlterPartitions {
        broker_id: BrokerId(2),
        broker_epoch: epoch(&cluster, 2),
        partitions: vec![confirmation],
    }));
    fence(&mut cluster, 2);
    fence(&mut cluster, 3);
    assert_eq!(state(&cluster, id), (-1, vec![3], 3));
    cluster.run(&Command::RegisterBroker(registration(3, 2)));
    assert_eq!(state(&cluster, id), (3, vec![3], 4));
}

#[test]
fn an_isr_changes_only_as_the_leader_of_now_says_and_with_members_that_have_not_restarted() {
    let (mut cluster, id) = shared();
    let all: Vec<(BrokerId, BrokerEpoch)> = (1..=3)
        .map(|id| (BrokerId(id), epoch(&cluster, id)))
        .collect();
    let change = |cluster: &Cluster, isr: &[(BrokerId, BrokerEpoch)]| {
        let p = &cluster.image.topics.by_id(id).unwrap().partitions[0];
        IsrChange {
            topic_id: id,
            partition: 0,
            leader_epoch: p.leader_epoch,
            partition_epoch: p.partition_epoch,
            isr: isr.to_vec(),
        }
    };
    let ask = |cluster: &mut Cluster, from: usize, change: IsrChange| {
        let (broker_id, broker_epoch) = all[from];
        let (_, reply) = cluster.run(&Command::AlterPartitions(AlterPartitions {
            broker_id,
            broker_epoch,
            partitions: vec![change],
        }));
        match reply {
            CommandReply::PartitionsAltered(mut results) => results.remove(0),
            other => panic!("{other:?}"),
        }
    };
    let fewer = change(&cluster, &all[..2]);
    assert_eq!(ask(&mut cluster, 0, fewer.clone()), Ok(()));
    assert_eq!(state(&cluster, id), (1, vec![1, 2], 0));
    let again = ask(&mut cluster, 0, fewer.clone());
    assert_eq!(again, Err(AlterPartitionError::Outdated));
    let all_again = change(&cluster, &all);
    let other = ask(&mut cluster, 1, all_again.clone());
    assert_eq!(other, Err(AlterPartitionError::NotLeader));
    for isr in [&all[1..], &[], &[all[0], all[0]]] {
        let bad = change(&cluster, isr);
        let refused = ask(&mut cluster, 0, bad);
        assert_eq!(refused, Err(AlterPartitionError::InvalidIsr));
    }
    cluster.run(&Command::RegisterBroker(registration(3, 2)));
    let broker = BrokerId(3);
    let refused = ask(&mut cluster, 0, all_again);
    assert_eq!(refused, Err(AlterPartitionError::Ineligible { broker }));
    let back = [all[0], all[1], (broker, epoch(&cluster, 3))];
    let back = change(&cluster, &back);
    assert_eq!(ask(&mut cluster, 0, back), Ok(()));
    assert_eq!(state(&cluster, id), (1, vec![1, 2, 3], 0));
}

#[test]
fn a_late_copy_of_a_rejected_isr_expansion_is_rejected_after_the_follower_is_unfenced() {
    let (mut cluster, id) = shared();
    fence(&mut cluster, 3);
    let p = cluster.image.topics.partition(id, 0).unwrap();
    let expansion = IsrChange {
        topic_id: id,
        partition: 0,
        leader_epoch: p.leader_epoch,
        partition_epoch: p.partition_epoch,
        isr: Vec::from([1, 2, 3].map(|id| (BrokerId(id), epoch(&cluster, id)))),
    };
    let command = Command::AlterPartitions(AlterPartitions {
        broker_id: BrokerId(1),
        broker_epoch: epoch(&cluster, 1),
        partitions: vec![expansion],
    });
    let rejected = |error: AlterPartitionError| CommandReply::PartitionsAltered(vec![Err(error)]);
    let broker = BrokerId(3);
    let (_, reply) = cluster.run(&command);
    assert_eq!(reply, rejected(AlterPartitionError::Ineligible { broker }));
    unfence(&mut cluster, 3);
    let (records, reply) = cluster.run(&command);
    assert_eq!(reply, rejected(AlterPartitionError::Outdated));
    assert_eq!(records, []);
    assert_eq!(state(&cluster, id), (1, vec![1, 2], 0));
    // A new proposal is accepted.
    assert_eq!(in_sync(&mut cluster, id, &[1, 2, 3]), Ok(()));
    assert_eq!(state(&cluster, id), (1, vec![1, 2, 3], 0));
}

#[test]
fn leadership_returns_to_the_preferred_replica_when_it_is_in_sync() {
    let (mut cluster, id) = shared();
    let elect = |cluster: &mut Cluster| {
        let partitions = vec![(id, 0)];
        match cluster.run(&Command::elect_preferred(partitions)).1 {
            CommandReply::LeadersElected(mut results) => results.remove(0),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(elect(&mut cluster), Err(ElectLeaderError::NotNeeded));
    fence(&mut cluster, 1);
    unfence(&mut cluster, 1);
    assert_eq!(elect(&mut cluster), Err(ElectLeaderError::NotAvailable));
    let p = cluster.image.topics.by_id(id).unwrap().partitions[0].clone();
    let isr = (1..=3).map(|id| (BrokerId(id), epoch(&cluster, id)));
    let isr = isr.collect();
    let (broker_id, broker_epoch) = (BrokerId(2), epoch(&cluster, 2));
    cluster.run(&Command::AlterPartitions(AlterPartitions {
        broker_id,
        broker_epoch,
        partitions: vec![IsrChange {
            topic_id: id,
            partition: 0,
            leader_epoch: p.leader_epoch,
            partition_epoch: p.partition_epoch,
            isr,
        }],
    }));
    assert_eq!(elect(&mut cluster), Ok(()));
    assert_eq!(state(&cluster, id), (1, vec![1, 2, 3], 2));
}

/// Submits an ISR change from the leader.
pub(super) fn in_sync(
    cluster: &mut Cluster,
    id: TopicId,
    isr: &[i32],
) -> Result<(), AlterPartitionError> {
    let p = cluster.image.topics.by_id(id).unwrap().partitions[0].clone();
    let change = IsrChange {
        topic_id: id,
        partition: 0,
        leader_epoch: p.leader_epoch,
        partition_epoch: p.partition_epoch,
        isr: ids(isr)
            .into_iter()
            .map(|member| (member, epoch(cluster, member.0)))
            .collect(),
    };
    let command = Command::AlterPartitions(AlterPartitions {
        broker_id: p.leader,
        broker_epoch: epoch(cluster, p.leader.0),
        partitions: vec![change],
    });
    match cluster.run(&command).1 {
        CommandReply::PartitionsAltered(mut results) => results.remove(0),
        other => panic!("{other:?}"),
    }
}

pub(super) fn eligible(cluster: &Cluster, id: TopicId) -> Vec<i32> {
    let p = &cluster.image.topics.by_id(id).unwrap().partitions[0];
    p.elr.iter().map(|id| id.0).collect()
}

#[test]
fn who_left_when_nothing_more_could_be_committed_may_lead_when_nobody_in_sync_is_there() {
    let (mut cluster, id) = shared();
    cluster.limits.min_insync_replicas = 2;
    fence(&mut cluster, 1);
    assert_eq!(eligible(&cluster, id), [0; 0], "two go on without it");
    fence(&mut cluster, 2);
    assert_eq!(
        (state(&cluster, id).1, eligible(&cluster, id)),
        (vec![3], vec![2])
    );
    fence(&mut cluster, 3);
    assert_eq!(state(&cluster, id), (-1, vec![3], 3));
    // Broker 1 lacks records that the other two have committed.
    unfence(&mut cluster, 1);
    assert_eq!(state(&cluster, id).0, -1);
    unfence(&mut cluster, 2);
    assert_eq!(state(&cluster, id), (2, vec![2], 4));
    assert_eq!(eligible(&cluster, id), [3]);
    assert_eq!(in_sync(&mut cluster, id, &[1, 2]), Ok(()));
    assert_eq!(eligible(&cluster, id), [0; 0]);
}

#[test]
fn a_broker_with_a_new_disk_leads_nothing_that_it_shared() {
    let (mut cluster, id) = shared();
    cluster.limits.min_insync_replicas = 2;
    let alone = NewTopic {
        assignments: vec![(0, ids(&[3]))],
        ..topic("alone")
    };
    let alone = cluster.create(alone).unwrap().topic_id;
    for broker in 1..=3 {
        fence(&mut cluster, broker);
    }
    let mut anew = registration(3, 2);
    anew.log_dirs = vec![Uuid::from_u128(99)];
    cluster.run(&Command::RegisterBroker(anew));
    assert_eq!(state(&cluster, id), (-1, vec![], 3));
    assert_eq!(state(&cluster, alone).0, 3, "nobody else has it");
    assert_eq!(eligible(&cluster, id), [2], "it is waited for");
}

#[test]
fn who_may_miss_records_leads_only_when_that_is_asked_for() {
    let (mut cluster, id) = shared();
    for broker in 1..=3 {
        fence(&mut cluster, broker);
    }
    unfence(&mut cluster, 1);
    let elect = |cluster: &mut Cluster| {
        let partitions = vec![(id, 0)];
        match cluster.run(&Command::elect_unclean(partitions)).1 {
            CommandReply::LeadersElected(mut results) => results.remove(0),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(state(&cluster, id).0, -1);
    assert_eq!(elect(&mut cluster), Ok(()));
    assert_eq!(state(&cluster, id), (1, vec![1], 4));
    assert_eq!(elect(&mut cluster), Err(ElectLeaderError::NotNeeded));
    fence(&mut cluster, 1);
    assert_eq!(elect(&mut cluster), Err(ElectLeaderError::NobodyThere));
    // With unclean elections enabled, the live replicas compare their logs.
    cluster.limits.unclean_elections = true;
    unfence(&mut cluster, 3);
    assert_eq!(state(&cluster, id).1, [0; 0]);
}

#[test]
fn leadership_leaves_a_troubled_disk_for_a_sound_one_in_sync_and_does_not_return() {
    let (mut cluster, id) = shared();
    let troubled = |brokers: &[i32]| {
        let disk_problem = DiskProblem {
            partitions: [(id, 0)].into(),
            ..DiskProblem::default()
        };
        DiskProblems(
            ids(brokers)
                .into_iter()
                .map(|id| (id, disk_problem.clone()))
                .collect(),
        )
    };
    cluster.reports.disk_problems = troubled(&[1, 2, 3]);
    cluster.run(&Command::HandOver);
    assert_eq!(state(&cluster, id).0, 1, "it goes on serving reads");
    cluster.reports.disk_problems = troubled(&[1, 2]);
    cluster.run(&Command::HandOver);
    assert_eq!(state(&cluster, id), (3, vec![1, 2, 3], 1));
    for (disk_problems, leader) in [(troubled(&[1]), 3), (troubled(&[2]), 1)] {
        cluster.reports.disk_problems = disk_problems;
        cluster.run(&Command::elect_preferred(vec![(id, 0)]));
        assert_eq!(state(&cluster, id).0, leader);
    }
    assert_eq!(in_sync(&mut cluster, id, &[1]), Ok(()));
    cluster.reports.disk_problems = troubled(&[1]);
    cluster.run(&Command::HandOver);
    assert_eq!(state(&cluster, id).0, 1, "no other replica is in sync");
}

#[test]
fn only_the_current_leader_records_a_deletion_and_it_outlives_elections_and_snapshots() {
    let (mut cluster, id) = shared();
    let deleted = |leader_epoch, before| crate::record::DeletedRecords {
        leader_epoch: LeaderEpoch(leader_epoch),
        before: Offset(before),
    };
    let delete = |cluster: &mut Cluster, asked: &[crate::record::DeletedRecords]| {
        let partitions = asked.iter().map(|deleted| RecordDeletion {
            topic_id: id,
            partition: 0,
            deleted: *deleted,
        });
        let partitions = partitions.collect();
        let (_, reply) = cluster.run(&Command::DeleteRecords { partitions });
        let image = MetadataImage::from_snapshot(&cluster.image.snapshot(), Offset::ZERO, 0);
        (
            reply,
            image.topics.partition(id, 0).unwrap().deleted_records,
        )
    };
    let altered = |results: &[_]| CommandReply::PartitionsAltered(results.to_vec());
    assert_eq!(
        delete(&mut cluster, &[deleted(0, 60), deleted(0, 50)]),
        (altered(&[Ok(()), Ok(())]), Some(deleted(0, 60)))
    );
    fence(&mut cluster, 1);
    let stale = Err(AlterPartitionError::NotLeader);
    assert_eq!(
        delete(&mut cluster, &[deleted(0, 70)]),
        (altered(&[stale]), Some(deleted(0, 60)))
    );
    assert_eq!(
        delete(&mut cluster, &[deleted(1, 55)]),
        (altered(&[Ok(())]), Some(deleted(1, 55)))
    );
}
