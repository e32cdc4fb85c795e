//! Replica placement when brokers are down, and when a topic's replication factor changes.

use super::replicas::fence;
use super::*;

const TWO_RACKS: [(i32, Option<&str>); 4] = [
    (1, Some("a")),
    (2, Some("a")),
    (3, Some("b")),
    (4, Some("b")),
];

/// Returns the partitions resized to `factor` replicas each. All old replicas are in sync, and the
/// first is the leader.
fn resized(live: &[(i32, Option<&str>)], partitions: &[&[i32]], factor: usize) -> Vec<Vec<i32>> {
    let replicas = || partitions.iter().flat_map(|replicas| ids(replicas));
    let live = live.iter().map(|(id, rack)| (BrokerId(*id), *rack));
    let mut change = FactorChange::new(live, replicas(), replicas());
    let place = |old: &&[i32]| {
        let new = change.place(ids(old), &ids(old), BrokerId(old[0]), factor);
        new.iter().map(|id| id.0).collect()
    };
    partitions.iter().map(place).collect()
}

#[test]
fn added_replicas_go_to_another_rack_and_spread_evenly() {
    let grown = resized(&TWO_RACKS, &[&[1], &[2], &[3], &[4]], 2);
    assert_eq!(grown, [[1, 3], [2, 4], [3, 1], [4, 2]]);
    let no_racks = [(1, None), (2, None), (3, None)];
    let grown = resized(&no_racks, &[&[1], &[2], &[3]], 2);
    assert_eq!(grown, [[1, 2], [2, 3], [3, 1]]);
}

#[test]
fn no_replica_is_added_on_a_dead_broker() {
    let live = &TWO_RACKS[..3];
    assert_eq!(resized(live, &[&[1], &[4]], 2), [[1, 3], [4, 2]]);
    assert_eq!(resized(live, &[&[1]], 4), [[1, 3, 2]]);
}

#[test]
fn the_replicas_that_stay_include_the_leader_and_both_racks() {
    let shrunk = resized(&TWO_RACKS, &[&[1, 2, 3], &[3, 4, 2], &[1, 3, 4]], 2);
    assert_eq!(shrunk, [[1, 3], [3, 2], [1, 4]]);
}

#[test]
fn replicas_in_sync_stay_even_in_one_rack_or_on_a_dead_broker() {
    let live = TWO_RACKS.iter().map(|(id, rack)| (BrokerId(*id), *rack));
    let mut change = FactorChange::new(live, std::iter::empty(), std::iter::empty());
    let kept = change.place(ids(&[3, 1, 2]), &ids(&[1, 2]), BrokerId(1), 2);
    assert_eq!(kept, ids(&[1, 2]));
    let kept = change.place(ids(&[1, 9, 3]), &ids(&[9]), BrokerId::NONE, 1);
    assert_eq!(kept, ids(&[9]));
}

#[test]
fn a_fenced_broker_gets_replicas_of_a_new_topic_only_if_too_few_are_alive() {
    let mut cluster = Cluster::with_brokers(3);
    fence(&mut cluster, 2);
    let create = |cluster: &mut Cluster, name: &str, replication_factor| {
        let wanted = NewTopic {
            replication_factor,
            ..topic(name)
        };
        let id = cluster.create(wanted).ok()?.topic_id;
        Some(cluster.image.topics.by_id(id).unwrap().partitions.clone())
    };
    for p in create(&mut cluster, "two", 2).unwrap() {
        assert!(!p.replicas.contains(&BrokerId(2)), "{p:?}");
    }
    for p in create(&mut cluster, "three", 3).unwrap() {
        assert_eq!(p.replicas, [p.isr.clone(), ids(&[2])].concat());
        assert_eq!((p.isr.len(), p.leader), (2, p.replicas[0]));
    }
    assert_eq!(create(&mut cluster, "four", 4), None);
    fence(&mut cluster, 1);
    fence(&mut cluster, 3);
    assert_eq!(create(&mut cluster, "leaderless", 1), None);
}
