//! Repeatedly kills the broker with `kill -9` while a producer runs. No acknowledged record may be
//! lost, duplicated or reordered.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::numbers::{self, PARTITIONS, TOPIC};
use ottla_compat_tests::rust_client::{self as client, Producer};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::tier::quick_or_long;
use ottla_testkit::wait::let_pass;
use rand::{RngExt as _, SeedableRng as _};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

fn one_round(
    broker: Broker,
    producer: &Producer,
    next: &AtomicU64,
    run_for: Duration,
) -> Result<Settings> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let sender = scope.spawn(|| numbers::send(producer, next, &stop));
        // The kill must interrupt producing, so wait until this broker has acknowledged a record.
        let progressed = numbers::wait_for_more(producer, 1).is_ok();
        let_pass(run_for);
        let settings = broker.kill();
        stop.store(true, Ordering::Relaxed);
        sender.join().expect("the sender does not panic")?;
        ensure!(progressed, "nothing was acknowledged in a minute");
        settings
    })
}

#[test]
fn kills_lose_nothing_acknowledged_and_duplicate_nothing() -> Result<()> {
    kills(quick_or_long(5, 20), "commit")
}

/// Acknowledged records are in the page cache, which survives a process kill even without a sync.
#[test]
fn kills_lose_nothing_acknowledged_in_classes_interval_and_memory() -> Result<()> {
    kills(quick_or_long(2, 5), "interval")?;
    kills(quick_or_long(2, 5), "memory")
}

fn kills(rounds: u32, class: &str) -> Result<()> {
    let folder = tempfile::tempdir()?;
    // Use small segments, so that kills also interrupt segment rolls.
    let settings = Settings::new(folder.path())?
        .with("log.segment.bytes", 1 << 20)
        .with("ottla.durability", class);
    let mut broker = Broker::start(settings)?;
    let bootstrap = broker.bootstrap().to_owned();
    client::create_topic(&bootstrap, TOPIC, PARTITIONS, &[])?;
    let producer = Producer::retrying(&bootstrap)?;
    let seed = rand::make_rng::<rand::rngs::StdRng>().random::<u64>();
    println!("seed {seed}");
    let mut rng = rand::rngs::StdRng::seed_from_u64(seed);
    let next = AtomicU64::new(0);
    for round in 0..rounds {
        let run_for = Duration::from_millis(rng.random_range(1..200));
        let settings = one_round(broker, &producer, &next, run_for)?;
        let started = Instant::now();
        broker = Broker::start(settings).with_context(|| format!("round {round}"))?;
        let ready = started.elapsed();
        // Take the deliveries before reading, because the producer keeps running.
        let deliveries = producer.deliveries.all();
        let partitions = numbers::read(&bootstrap).with_context(|| format!("round {round}"))?;
        let acknowledged =
            numbers::check(&deliveries, &partitions).with_context(|| format!("round {round}"))?;
        println!("{class}, round {round}: {acknowledged} acknowledged, ready again in {ready:?}");
    }
    producer.flush(Duration::from_secs(60))?;
    let partitions = numbers::read(&bootstrap)?;
    let acknowledged = numbers::check(&producer.deliveries.all(), &partitions)?;
    let stored: usize = partitions.iter().map(Vec::len).sum();
    ensure!(
        stored == acknowledged,
        "{stored} stored, {acknowledged} acknowledged in the end"
    );
    ensure!(
        stored as u64 == next.load(Ordering::Relaxed),
        "not everything sent has arrived"
    );
    broker.stop()?;
    Ok(())
}
