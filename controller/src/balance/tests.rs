//! Tests of the planner, on examples and on seeded random clusters.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt, SeedableRng};

use super::*;

const GIB: u64 = 1 << 30;

/// Returns open brokers with the ids 0, 1, …, one for each letter of `racks`; `-` means no rack.
fn brokers(racks: &str) -> Vec<BrokerLoad> {
    let broker = |(id, rack): (i32, char)| BrokerLoad {
        id: BrokerId(id),
        rack: (rack != '-').then(|| Arc::from(rack.to_string())),
        role: Role::Open,
        capacity_bytes: None,
    };
    (0..).zip(racks.chars()).map(broker).collect()
}

fn partition(topic: &str, replicas: &[i32], size_bytes: u64) -> PartitionLoad {
    PartitionLoad {
        topic: Arc::from(topic),
        index: 0,
        replicas: replicas.iter().copied().map(BrokerId).collect(),
        size_bytes,
        has_leader: true,
        is_reassigning: false,
    }
}

fn carried_out(partitions: &[PartitionLoad], plan: &Plan) -> Vec<PartitionLoad> {
    let mut after = partitions.to_vec();
    for one in &plan.moves {
        after[one.partition].replicas.clone_from(&one.replicas);
    }
    after
}

fn copies(partitions: &[PartitionLoad], plan: &Plan) -> usize {
    let new = |one: &Move| {
        let old = &partitions[one.partition].replicas;
        one.replicas.iter().filter(|id| !old.contains(id)).count()
    };
    plan.moves.iter().map(new).sum()
}

fn spread(totals: &[Totals], of: impl Fn(&Totals) -> usize) -> usize {
    totals.iter().map(&of).max().unwrap() - totals.iter().map(&of).min().unwrap()
}

#[test]
fn new_brokers_get_their_share_and_nothing_else_is_copied() {
    let of_topic =
        |topic| (0..20).map(move |n| partition(topic, &[n % 3, (n + 1) % 3, (n + 2) % 3], GIB));
    let partitions: Vec<_> = ["a", "b", "c"].into_iter().flat_map(of_topic).collect();
    let brokers = brokers("-----");
    let plan = plan(&brokers, &partitions, Scope::All);
    let even = Totals {
        replicas: 36,
        leaders: 12,
        bytes: 36 * GIB,
    };
    assert_eq!(totals(&brokers, &partitions, &plan.moves), [even; 5]);
    assert_eq!(copies(&partitions, &plan), 2 * 36);
}

#[test]
fn leaders_are_spread_without_copying_anything() {
    let partitions = vec![partition("t", &[0, 1, 2], GIB); 111];
    let brokers = brokers("---");
    let plan = plan(&brokers, &partitions, Scope::All);
    let after = totals(&brokers, &partitions, &plan.moves);
    assert!(after.iter().all(|one| one.leaders == 37), "{after:?}");
    assert_eq!((plan.moves.len(), copies(&partitions, &plan)), (74, 0));
}

#[test]
fn large_partitions_are_exchanged_for_small_ones() {
    let sizes = [(0, 10 * GIB), (0, 10 * GIB), (1, GIB), (1, GIB)];
    let partitions = sizes.map(|(broker, size)| partition("t", &[broker], size));
    let brokers = brokers("--");
    assert_eq!(plan(&brokers, &partitions, Scope::Counts), Plan::default());
    let plan = plan(&brokers, &partitions, Scope::All);
    let even = Totals {
        replicas: 2,
        leaders: 2,
        bytes: 11 * GIB,
    };
    assert_eq!(totals(&brokers, &partitions, &plan.moves), [even; 2]);
}

#[test]
fn a_nearly_full_disk_is_relieved_and_gets_nothing_back() {
    let mut brokers = brokers("--");
    brokers[0].capacity_bytes = Some(12 * GIB);
    let partitions: Vec<_> = (0..20).map(|n| partition("t", &[n % 2], GIB)).collect();
    let plan = plan(&brokers, &partitions, Scope::All);
    assert_eq!(totals(&brokers, &partitions, &plan.moves)[0].bytes, 9 * GIB);
}

#[test]
fn a_replica_that_cannot_leave_is_reported_with_its_reason() {
    let mut brokers = brokers("abb");
    brokers[0].role = Role::Leaving;
    brokers[2].capacity_bytes = Some(GIB);
    let mut partitions = [
        partition("t", &[0, 1], 1),
        partition("t", &[0, 1, 2], 1),
        partition("t", &[0, 1], GIB),
        partition("t", &[0], 1),
    ];
    partitions[3].has_leader = false;
    let plan = plan(&brokers, &partitions, Scope::Leaving);
    let replicas = vec![BrokerId(2), BrokerId(1)];
    assert_eq!(
        plan.moves,
        [Move {
            partition: 0,
            replicas,
            loses_a_rack: true
        }]
    );
    let reasons = [
        (1, Obstacle::NoBroker),
        (2, Obstacle::NoSpace),
        (3, Obstacle::NoLeader),
    ];
    assert_eq!(plan.stuck, reasons.map(|(at, why)| (at, BrokerId(0), why)));
}

fn random_cluster(rng: &mut StdRng, is_plain: bool) -> (Vec<BrokerLoad>, Vec<PartitionLoad>) {
    let count = rng.random_range(3..9);
    let letters: &[u8] = if is_plain { b"-" } else { b"abc-" };
    let letter = |_| char::from(letters[rng.random_range(0..letters.len())]);
    let mut brokers = brokers(&(0..count).map(letter).collect::<String>());
    for broker in brokers.iter_mut().filter(|_| !is_plain) {
        broker.role = [Role::Leaving, Role::Closed]
            .get(rng.random_range(0..8))
            .copied()
            .unwrap_or(Role::Open);
        broker.capacity_bytes = rng.random_bool(0.4).then(|| rng.random_range(1..200) * GIB);
    }
    let mut partitions = Vec::new();
    for topic in 0..rng.random_range(1..8) {
        let factor = rng.random_range(1..=3);
        let mut ids: Vec<i32> = (0..rng.random_range(3..=count)).collect();
        for _ in 0..rng.random_range(1..20) {
            ids.shuffle(rng);
            let size_bytes = rng.random_range(0..1000) << rng.random_range(0..25);
            let mut one = partition(&topic.to_string(), &ids[..factor], size_bytes);
            one.has_leader = is_plain || rng.random_bool(0.95);
            partitions.push(one);
        }
    }
    (brokers, partitions)
}

#[test]
fn a_plan_keeps_the_rules_and_the_next_plan_is_empty() {
    for seed in 0..1_000 {
        let (brokers, before) = random_cluster(&mut StdRng::seed_from_u64(seed), false);
        let scope = [Scope::Leaving, Scope::Repairs, Scope::Counts, Scope::All][seed as usize % 4];
        let first = plan(&brokers, &before, scope);
        let role = |id: &BrokerId| brokers[id.0 as usize].role;
        for one in &first.moves {
            let old = &before[one.partition];
            assert!(old.has_leader, "seed {seed}");
            assert_eq!(
                BTreeSet::from_iter(&one.replicas).len(),
                old.replicas.len(),
                "seed {seed}"
            );
            let mut added = one.replicas.iter().filter(|id| !old.replicas.contains(id));
            assert!(added.all(|id| role(id) == Role::Open), "seed {seed}");
            let mut removed = old.replicas.iter().filter(|id| !one.replicas.contains(id));
            assert!(removed.all(|id| role(id) != Role::Closed), "seed {seed}");
            let had_to_move = old.replicas.iter().any(|id| role(id) == Role::Leaving);
            assert!(had_to_move || !one.loses_a_rack, "seed {seed}");
        }
        let loads =
            totals(&brokers, &before, &[])
                .into_iter()
                .zip(totals(&brokers, &before, &first.moves));
        for (broker, (old, new)) in brokers.iter().zip(loads) {
            let limit = broker
                .capacity_bytes
                .map_or(u64::MAX, |bytes| bytes * 9 / 10);
            assert!(new.bytes <= limit.max(old.bytes), "seed {seed}");
            let stuck = first.stuck.iter().filter(|(_, id, _)| *id == broker.id);
            assert!(
                broker.role != Role::Leaving || new.replicas == stuck.count(),
                "seed {seed}"
            );
        }
        // Moves can make room for a replica that was stuck.
        if first
            .stuck
            .iter()
            .all(|(_, _, why)| *why != Obstacle::NoSpace)
        {
            let second = plan(&brokers, &carried_out(&before, &first), scope);
            assert_eq!(second.moves, [], "seed {seed}");
        }
    }
}

#[test]
fn without_racks_or_limits_every_count_is_even() {
    for seed in 0..300 {
        let (brokers, before) = random_cluster(&mut StdRng::seed_from_u64(seed), true);
        let after = carried_out(&before, &plan(&brokers, &before, Scope::All));
        let mut topics = BTreeMap::from([(Arc::from("all"), after.clone())]);
        for one in after {
            topics.entry(one.topic.clone()).or_default().push(one);
        }
        for (topic, partitions) in topics {
            let totals = totals(&brokers, &partitions, &[]);
            assert!(
                spread(&totals, |one| one.replicas) <= 1,
                "seed {seed}, {topic}: {totals:?}"
            );
            assert!(
                spread(&totals, |one| one.leaders) <= 2,
                "seed {seed}, {topic}: {totals:?}"
            );
        }
    }
}

#[test]
fn replicas_in_one_rack_are_separated() {
    let partitions = vec![partition("t", &[0, 1, 2], 1); 4];
    let plan = plan(&brokers("aaabc"), &partitions, Scope::Repairs);
    for one in carried_out(&partitions, &plan) {
        assert!(one.replicas.contains(&BrokerId(3)) && one.replicas.contains(&BrokerId(4)));
    }
}

#[test]
fn a_broker_without_any_space_gets_not_even_empty_replicas() {
    let brokers = [(1, 1 << 30), (2, 0)].map(|(id, capacity_bytes)| BrokerLoad {
        id: BrokerId(id),
        rack: None,
        role: Role::Open,
        capacity_bytes: Some(capacity_bytes),
    });
    let partitions = [0, 1].map(|index| PartitionLoad {
        topic: Arc::from("t"),
        index,
        replicas: vec![BrokerId(1)],
        size_bytes: 0,
        has_leader: true,
        is_reassigning: false,
    });
    assert_eq!(plan(&brokers, &partitions, Scope::All).moves, []);
}
