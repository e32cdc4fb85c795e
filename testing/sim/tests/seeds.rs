//! Runs the single-broker simulation for many seeds, and checks that a seed is reproducible.

use std::sync::atomic::{AtomicU64, Ordering};

use ottla_sim::cluster::single::{self, Summary};
use ottla_testkit::tier::quick_or_long;

/// Coverage counters. Each event must occur more than once in 20 seeds, or the generator
/// has a blind spot.
#[derive(Default)]
struct Met {
    acked: AtomicU64,
    observed: AtomicU64,
    crashes: AtomicU64,
    power_losses: AtomicU64,
    clean_stops: AtomicU64,
    disk_faults: AtomicU64,
    topics_deleted: AtomicU64,
    commits: AtomicU64,
    joins: AtomicU64,
    handovers: AtomicU64,
    images_lost: AtomicU64,
    images_set_back: AtomicU64,
    zeros_bytes: AtomicU64,
}

impl Met {
    fn add(&self, summary: &Summary) {
        let add = |to: &AtomicU64, by: u64| to.fetch_add(by, Ordering::Relaxed);
        add(&self.acked, summary.acked);
        add(&self.observed, summary.observed);
        add(&self.crashes, summary.crashes.into());
        add(&self.power_losses, summary.power_losses.into());
        add(&self.clean_stops, summary.clean_stops.into());
        add(&self.disk_faults, summary.disk_faults.into());
        add(&self.topics_deleted, summary.topics_deleted.into());
        add(&self.commits, summary.commits);
        add(&self.joins, summary.joins);
        add(&self.handovers, summary.handovers);
        add(&self.images_lost, summary.images_lost.into());
        add(&self.images_set_back, summary.images_set_back.into());
        add(&self.zeros_bytes, summary.zeros_bytes);
    }
}

#[test]
fn hundreds_of_seeds_keep_every_promise() {
    let seeds = quick_or_long(300, 1_000);
    let next = AtomicU64::new(0);
    let met = Met::default();
    let workers = std::thread::available_parallelism().map_or(2, usize::from);
    let failures: Vec<String> = std::thread::scope(|scope| {
        let work = || {
            let mut failures = Vec::new();
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= seeds {
                    return failures;
                }
                match single::run(seed) {
                    Ok(summary) => met.add(&summary),
                    Err(violation) => failures.push(format!("seed {seed}: {violation}")),
                }
            }
        };
        let workers: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap())
            .collect()
    });
    assert!(
        failures.is_empty(),
        "{} seeds failed:\n{}",
        failures.len(),
        failures.join("\n")
    );
    for (what, count) in [
        ("records were acknowledged", met.acked),
        ("records were read", met.observed),
        ("processes were killed", met.crashes),
        ("power was lost", met.power_losses),
        ("brokers were stopped", met.clean_stops),
        ("disks failed", met.disk_faults),
        ("topics were deleted", met.topics_deleted),
        ("offsets were committed", met.commits),
        ("members joined", met.joins),
        ("partitions were handed over", met.handovers),
        ("images were lost", met.images_lost),
        ("images were set back", met.images_set_back),
        ("zeros were written ahead", met.zeros_bytes),
    ] {
        let count = count.into_inner();
        println!("{what}: {count}");
        assert!(
            count > seeds / 20,
            "too seldom in {seeds} worlds: {what}: {count}"
        );
    }
}

/// Regression seeds beyond the first thousand. They cover the model mistaking a group coordinator
/// response for a newer one.
#[test]
fn seeds_that_once_failed_keep_every_promise() {
    for seed in [3_128, 5_092] {
        if let Err(violation) = single::run(seed) {
            panic!("seed {seed}: {violation}");
        }
    }
}

#[test]
fn a_seed_repeats_exactly() {
    for seed in [1, 7, 42, 1_000_003] {
        let (first, second) = (single::run(seed).unwrap(), single::run(seed).unwrap());
        assert_eq!(first, second, "seed {seed}");
    }
    assert_ne!(
        single::run(1).unwrap().trace_hash,
        single::run(2).unwrap().trace_hash
    );
}
