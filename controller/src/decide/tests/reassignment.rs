//! Tests of partition reassignment.

use super::replicas::{fence, in_sync, shared, unfence};
use super::*;

fn reassign(
    cluster: &mut Cluster,
    id: TopicId,
    replicas: Option<&[i32]>,
) -> Result<(), ReassignError> {
    let command = Command::Reassign {
        partitions: vec![Reassignment {
            topic_id: id,
            partition: 0,
            replicas: replicas.map(ids),
            expected: None,
        }],
        may_change_factor: true,
        is_limited: false,
    };
    match cluster.run(&command).1 {
        CommandReply::PartitionsReassigned(mut results) => results.remove(0),
        other => panic!("{other:?}"),
    }
}

/// Returns the replicas, the adding and removing replicas, the ISR, and the leader with its epoch.
fn state(cluster: &Cluster, id: TopicId) -> [Vec<i32>; 5] {
    let p = &cluster.image.topics.by_id(id).unwrap().partitions[0];
    let numbers = |ids: &[BrokerId]| ids.iter().map(|id| id.0).collect();
    let leader = vec![p.leader.0, p.leader_epoch.0];
    let [replicas, adding, removing, isr] =
        [&p.replicas, &p.adding, &p.removing, &p.isr].map(|ids| numbers(ids));
    [replicas, adding, removing, isr, leader]
}

fn join(cluster: &mut Cluster, id: TopicId, isr: &[i32]) {
    assert_eq!(in_sync(cluster, id, isr), Ok(()));
}

#[test]
fn old_replicas_go_when_all_new_ones_are_in_sync() {
    let (mut cluster, id) = shared();
    for broker in 4..=5 {
        cluster.run(&Command::RegisterBroker(registration(broker, 1)));
    }
    assert_eq!(reassign(&mut cluster, id, Some(&[4, 5, 3])), Ok(()));
    let under_way = [
        vec![4, 5, 3, 1, 2],
        vec![4, 5],
        vec![1, 2],
        vec![1, 2, 3],
        vec![1, 0],
    ];
    assert_eq!(state(&cluster, id), under_way);
    join(&mut cluster, id, &[1, 2, 3, 4]);
    assert_eq!(state(&cluster, id)[1], [4, 5], "one is missing");
    join(&mut cluster, id, &[1, 2, 3, 4, 5]);
    let done = [vec![4, 5, 3], vec![], vec![], vec![3, 4, 5], vec![4, 1]];
    assert_eq!(state(&cluster, id), done);
}

#[test]
fn a_reassignment_can_be_undone_and_replicas_can_only_go() {
    let (mut cluster, id) = shared();
    cluster.run(&Command::RegisterBroker(registration(4, 1)));
    assert_eq!(
        reassign(&mut cluster, id, None),
        Err(ReassignError::NotUnderWay)
    );
    reassign(&mut cluster, id, Some(&[4, 2])).unwrap();
    assert_eq!(reassign(&mut cluster, id, None), Ok(()));
    let back = [vec![2, 1, 3], vec![], vec![], vec![1, 2, 3], vec![1, 1]];
    assert_eq!(state(&cluster, id), back);
    assert_eq!(reassign(&mut cluster, id, Some(&[3, 2])), Ok(()));
    let fewer = [vec![3, 2], vec![], vec![], vec![2, 3], vec![3, 2]];
    assert_eq!(state(&cluster, id), fewer);
    let unknown = AssignmentError::UnknownBroker {
        partition: 0,
        broker: BrokerId(9),
    };
    assert_eq!(reassign(&mut cluster, id, Some(&[9])), Err(unknown.into()));
}

/// Brokers 1 to 5 and a partition on the first three, with `min.insync.replicas=2`.
fn needing_two() -> (Cluster, TopicId) {
    let (mut cluster, id) = shared();
    for broker in 4..=5 {
        cluster.run(&Command::RegisterBroker(registration(broker, 1)));
    }
    cluster.limits.min_insync_replicas = 2;
    (cluster, id)
}

#[test]
fn a_replica_is_not_removed_before_enough_of_the_target_are_in_sync() {
    let (mut cluster, id) = needing_two();
    fence(&mut cluster, 2);
    assert_eq!(reassign(&mut cluster, id, Some(&[1, 2])), Ok(()));
    let waiting = [vec![1, 2, 3], vec![], vec![3], vec![1, 3], vec![1, 0]];
    assert_eq!(state(&cluster, id), waiting);
    unfence(&mut cluster, 2);
    assert_eq!(state(&cluster, id)[2], [3]);
    join(&mut cluster, id, &[1, 3, 2]);
    let done = [vec![1, 2], vec![], vec![], vec![1, 2], vec![1, 1]];
    assert_eq!(state(&cluster, id), done);
}

#[test]
fn a_broker_that_restarts_is_not_left_as_the_only_replica_before_it_proposes_an_isr() {
    let (mut cluster, id) = needing_two();
    for broker in [3, 1, 2] {
        fence(&mut cluster, broker);
    }
    assert_eq!(reassign(&mut cluster, id, Some(&[2])), Ok(()));
    cluster.run(&Command::RegisterBroker(registration(2, 2)));
    let [_, _, removing, _, leader] = state(&cluster, id);
    assert_eq!((removing, leader[0]), (vec![1, 3], 2));
    join(&mut cluster, id, &[2]);
    assert_eq!(state(&cluster, id)[..4], [vec![2], vec![], vec![], vec![2]]);
}

#[test]
fn replacing_a_reassignment_keeps_a_new_replica_that_alone_is_in_sync() {
    let (mut cluster, id) = needing_two();
    reassign(&mut cluster, id, Some(&[4, 5])).unwrap();
    join(&mut cluster, id, &[1, 2, 3, 4]);
    for broker in 1..=3 {
        fence(&mut cluster, broker);
    }
    let refused = reassign(&mut cluster, id, None);
    assert_eq!(refused, Err(ReassignError::NobodyLeft));
    assert_eq!(reassign(&mut cluster, id, Some(&[1, 5])), Ok(()));
    let [replicas, _, removing, isr, leader] = state(&cluster, id);
    assert_eq!((replicas, removing), (vec![1, 5, 2, 3, 4], vec![2, 3, 4]));
    assert_eq!((isr, leader[0]), (vec![4], 4));
    unfence(&mut cluster, 1);
    join(&mut cluster, id, &[4, 1, 5]);
    let done = [vec![1, 5], vec![], vec![], vec![1, 5]];
    assert_eq!(state(&cluster, id)[..4], done);
}

#[test]
fn a_cancelled_reassignment_keeps_new_replicas_until_enough_old_ones_are_in_sync() {
    let (mut cluster, id) = needing_two();
    reassign(&mut cluster, id, Some(&[4, 5])).unwrap();
    join(&mut cluster, id, &[1, 4]);
    let waiting = [vec![1, 2, 3, 4], vec![4], vec![4], vec![1, 4]];
    for _ in 0..2 {
        assert_eq!(reassign(&mut cluster, id, None), Ok(()));
        assert_eq!(state(&cluster, id)[..4], waiting);
    }
    join(&mut cluster, id, &[1, 2]);
    let back = [vec![1, 2, 3], vec![], vec![], vec![1, 2]];
    assert_eq!(state(&cluster, id)[..4], back);
}
