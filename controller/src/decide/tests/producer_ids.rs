//! Tests of the random steps that keep the producer ids of different clusters apart.

use ottla_protocol::mirror::MIRROR_OF;

use super::*;

/// Returns the first id of a new block.
fn allocate(cluster: &mut Cluster) -> i64 {
    let command = Command::AllocateProducerIds {
        broker_id: BrokerId(1),
        broker_epoch: cluster.image.brokers.get(BrokerId(1)).unwrap().epoch,
    };
    match cluster.run(&command).1 {
        CommandReply::ProducerIdsAllocated(Ok(block)) => block.first.0,
        other => panic!("{other:?}"),
    }
}

fn configure(cluster: &mut Cluster, key: &str, op: ConfigOp) {
    let change = ConfigChange::Incremental(vec![(key.into(), op)]);
    let topic = ConfigResource::Topic("a".into());
    cluster.alter(topic, change).1.unwrap();
}

#[test]
fn clusters_with_the_same_metadata_issue_different_ids() {
    // An adopted cluster, or one of an earlier release, has counted from 0.
    for next_producer_id in [ProducerId(0), ProducerId(5_000)] {
        let [one, other] = [1, 2].map(|seed| {
            let mut cluster = Cluster::with_brokers(1);
            cluster.rng = StdRng::seed_from_u64(seed);
            cluster.image.next_producer_id = next_producer_id;
            allocate(&mut cluster)
        });
        assert!(one.min(other) >= PRODUCER_ID_STEP_MIN, "{one} and {other}");
        assert!(one.abs_diff(other) > 1_000_000_000, "{one} and {other}");
    }
}

#[test]
fn a_cluster_that_is_put_back_to_an_older_copy_issues_other_ids() {
    let mut cluster = Cluster::with_brokers(1);
    allocate(&mut cluster);
    let copy = cluster.image.clone();
    let lost = [(); 3].map(|()| allocate(&mut cluster));
    cluster.image = copy;
    for _ in 0..3 {
        let first = allocate(&mut cluster);
        assert!(lost.iter().all(|it| it.abs_diff(first) >= 1_000), "{first}");
    }
}

#[test]
fn the_release_of_a_mirror_advances_the_ids_and_other_changes_do_not() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.create(topic("a")).unwrap();
    let first = allocate(&mut cluster);
    configure(&mut cluster, MIRROR_OF, ConfigOp::Set("restore:x".into()));
    configure(&mut cluster, "retention.ms", ConfigOp::Set("1".into()));
    assert!(allocate(&mut cluster) < first + PRODUCER_ID_STEP_MIN);
    configure(&mut cluster, MIRROR_OF, ConfigOp::Delete);
    let released = allocate(&mut cluster);
    assert!(released > first + PRODUCER_ID_STEP_MIN);
    configure(&mut cluster, MIRROR_OF, ConfigOp::Delete);
    assert!(allocate(&mut cluster) < released + PRODUCER_ID_STEP_MIN);
}

#[test]
fn ids_never_go_back_and_stay_exact_in_json_after_any_number_of_steps() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut next = ProducerId(0);
    for count in 0..100_000 {
        let advanced = random_step(next, &mut rng);
        let step_min = if count < 40_000 {
            PRODUCER_ID_STEP_MIN
        } else {
            0
        };
        assert!(advanced.0 - next.0 >= step_min, "step {count}");
        next = advanced;
    }
    assert!(next.0 + 1_000_000_000_000 < 1 << 53);
}
