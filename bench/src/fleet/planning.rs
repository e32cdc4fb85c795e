//! Measures the balancer's planner in this process, for a cluster that has grown from 90 brokers
//! to 100.

use anyhow::{Result, ensure};
use ottla_controller::balance::{self, BrokerLoad, PartitionLoad, Role, Scope};
use ottla_protocol::types::BrokerId;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::sync::Arc;
use std::time::Instant;

use crate::report::Report;

const BROKERS: i32 = 100;
/// The brokers with lower ids have all replicas. This is a multiple of `RACKS`.
const OLD_BROKERS: i32 = 90;
const RACKS: i32 = 5;
/// The topics have these numbers of partitions in turn.
const TOPIC_SIZES: [i32; 6] = [1, 3, 12, 24, 60, 400];

pub(super) fn measure(partition_count: usize, report: &mut Report) -> Result<()> {
    let brokers: Vec<_> = (0..BROKERS).map(broker).collect();
    let partitions = partitions(partition_count);
    let began = Instant::now();
    let plan = balance::plan(&brokers, &partitions, Scope::All);
    let took = began.elapsed().as_secs_f64();
    ensure!(
        plan.moves.iter().all(|one| !one.loses_a_rack),
        "the plan puts a partition into fewer racks"
    );
    let totals = balance::totals(&brokers, &partitions, &plan.moves);
    let fewest = totals.iter().map(|one| one.replicas).min().unwrap_or(0);
    let mean = 3.0 * partition_count as f64 / f64::from(BROKERS);
    for (figure, value) in [
        ("partitions", partition_count as f64),
        ("seconds", took),
        ("partitions changed", plan.moves.len() as f64),
        ("fewest replicas on a broker / mean", fewest as f64 / mean),
    ] {
        report.add(&format!("plan: {figure}"), value);
    }
    Ok(())
}

fn broker(id: i32) -> BrokerLoad {
    BrokerLoad {
        id: BrokerId(id),
        rack: Some(format!("rack-{}", id % RACKS).into()),
        role: Role::Open,
        capacity_bytes: Some(4 << 40),
    }
}

/// Returns partitions that have three replicas in three racks. They are the same in every run.
fn partitions(count: usize) -> Vec<PartitionLoad> {
    let mut rng = StdRng::seed_from_u64(1);
    let mut partitions = Vec::with_capacity(count);
    let mut leader = 0;
    for (number, size) in TOPIC_SIZES.into_iter().cycle().enumerate() {
        if partitions.len() >= count {
            break;
        }
        let topic: Arc<str> = format!("topic-{number}").into();
        let typical_bytes = 1_u64 << rng.random_range(20..=31);
        for index in 0..size {
            leader = (leader + 1) % OLD_BROKERS;
            let mut in_rack = |ahead: i32| {
                let step = RACKS * rng.random_range(0..OLD_BROKERS / RACKS);
                BrokerId((leader + ahead + step) % OLD_BROKERS)
            };
            partitions.push(PartitionLoad {
                topic: Arc::clone(&topic),
                index,
                replicas: vec![BrokerId(leader), in_rack(1), in_rack(2)],
                size_bytes: typical_bytes / 2 + rng.random_range(0..typical_bytes),
                has_leader: true,
                is_reassigning: false,
            });
        }
    }
    partitions.truncate(count);
    partitions
}
