//! Tests of changes to the remote tiers of partitions.

use super::*;
use crate::record::{decode_batch, encode_batch};
use crate::tier::{TierChange, TierChangeError, TierIndex, TierState};

fn index(version: u64, end: i64) -> TierIndex {
    TierIndex {
        version,
        root: Some(Arc::from("root")),
        end: Offset(end),
        ..TierIndex::default()
    }
}

fn alter(cluster: &mut Cluster, change: TierChange) -> Result<TierState, TierChangeError> {
    let (records, CommandReply::TierAltered(result)) = cluster.run(&Command::AlterTier(change))
    else {
        panic!("the reply is of another command");
    };
    assert_eq!(records.len(), usize::from(result.is_ok()));
    result
}

/// Returns a cluster whose only partition has a tier of version 1 up to offset 10, and a change
/// that changes nothing.
fn tiered() -> (Cluster, TierChange) {
    let mut cluster = Cluster::with_brokers(3);
    let new = NewTopic {
        assignments: vec![(0, ids(&[1, 2]))],
        ..topic("a")
    };
    let nothing = TierChange {
        topic_id: cluster.create(new).unwrap().topic_id,
        partition: 0,
        leader_epoch: LeaderEpoch(0),
        start: Offset::ZERO,
        index: None,
    };
    alter(&mut cluster, replacing(&nothing, 0, index(1, 10))).unwrap();
    (cluster, nothing)
}

fn replacing(nothing: &TierChange, known_version: u64, index: TierIndex) -> TierChange {
    TierChange {
        index: Some((known_version, index)),
        ..nothing.clone()
    }
}

fn stored(image: &MetadataImage, of: &TierChange) -> TierState {
    let partition = image.topics.partition(of.topic_id, 0).unwrap();
    TierState::clone(partition.tier.as_ref().unwrap())
}

#[test]
fn an_index_replaces_only_the_version_that_the_leader_knows_and_never_ends_earlier() {
    let (mut cluster, nothing) = tiered();
    let table = [
        (0, index(2, 20), TierChangeError::StaleVersion),
        (2, index(3, 20), TierChangeError::StaleVersion),
        (1, index(1, 20), TierChangeError::GoesBack),
        (1, index(2, 9), TierChangeError::GoesBack),
    ];
    for (known_version, index, error) in table {
        let change = TierChange {
            start: Offset(5),
            ..replacing(&nothing, known_version, index)
        };
        assert_eq!(alter(&mut cluster, change), Err(error));
    }
    assert_eq!(stored(&cluster.image, &nothing).start, Offset::ZERO);
    let merged = alter(&mut cluster, replacing(&nothing, 1, index(2, 10))).unwrap();
    assert_eq!(merged.index, index(2, 10));
    assert_eq!(stored(&cluster.image, &nothing), merged);
}

#[test]
fn a_dropped_tier_must_record_its_former_end() {
    let (mut cluster, nothing) = tiered();
    let dropped = |to| TierIndex {
        version: 2,
        dropped_to: Offset(to),
        ..TierIndex::default()
    };
    let refused = alter(&mut cluster, replacing(&nothing, 1, dropped(9)));
    assert_eq!(refused, Err(TierChangeError::GoesBack));
    let state = alter(&mut cluster, replacing(&nothing, 1, dropped(10))).unwrap();
    assert!(!state.has_records());
}

#[test]
fn the_start_only_rises_and_may_pass_the_end() {
    let (mut cluster, nothing) = tiered();
    for (asked, expected) in [(4, 4), (2, 4), (15, 15)] {
        let change = TierChange {
            start: Offset(asked),
            ..nothing.clone()
        };
        let state = alter(&mut cluster, change).unwrap();
        assert_eq!((state.start, state.index), (Offset(expected), index(1, 10)));
    }
}

#[test]
fn a_former_leader_is_fenced_and_the_tier_survives_elections_and_moves() {
    let (mut cluster, nothing) = tiered();
    let before = stored(&cluster.image, &nothing);
    let broker_id = BrokerId(1);
    cluster.run(&Command::UnregisterBroker { broker_id });
    cluster.run(&Command::Reassign {
        partitions: vec![Reassignment {
            topic_id: nothing.topic_id,
            partition: 0,
            replicas: Some(ids(&[2, 3])),
            expected: None,
        }],
        may_change_factor: true,
        is_limited: false,
    });
    let partition = cluster.image.topics.partition(nothing.topic_id, 0).unwrap();
    assert!(partition.is_reassigning());
    let current = TierChange {
        leader_epoch: partition.leader_epoch,
        ..nothing.clone()
    };
    let late = alter(&mut cluster, replacing(&nothing, 1, index(2, 20)));
    assert_eq!(late, Err(TierChangeError::FencedLeaderEpoch));
    assert_eq!(stored(&cluster.image, &nothing), before);
    alter(&mut cluster, replacing(&current, 1, index(2, 20))).unwrap();
    let unknown = TierChange {
        partition: 1,
        ..current
    };
    let refused = alter(&mut cluster, unknown);
    assert_eq!(refused, Err(TierChangeError::UnknownPartition));
}

#[test]
fn a_snapshot_keeps_the_tiers() {
    let (cluster, nothing) = tiered();
    let mut image = MetadataImage::empty();
    for record in decode_batch(&encode_batch(&cluster.image.snapshot())).unwrap() {
        image.apply(&record);
    }
    assert_eq!(stored(&image, &nothing).index, index(1, 10));
    assert_eq!(image.topics, cluster.image.topics);
}

#[test]
fn a_change_of_the_tier_alone_is_no_change_of_the_partition() {
    let (mut cluster, nothing) = tiered();
    let before = cluster.image.clone();
    alter(&mut cluster, replacing(&nothing, 1, index(2, 20))).unwrap();
    let delta = MetadataDelta::between(&before, &cluster.image);
    assert_eq!(delta.tiers_changed, BTreeSet::from([(nothing.topic_id, 0)]));
    assert!(delta.partitions_changed.is_empty());
}
