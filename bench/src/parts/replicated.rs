//! The loads of three fully replicating brokers: peak throughput, latency and failover.

use anyhow::{Result, ensure};
use std::time::Duration;

use crate::cluster::Setup;
use crate::paced::quantile_ms;
use crate::peer::Peer;
use crate::report::median;
use crate::runner::{COLD_FACTOR, Run};
use crate::target::Target;
use crate::traffic::{self, Load};

const PARTITIONS: i32 = 12;
pub(super) const RATE: f64 = 5000.0;

pub(super) fn measure(run: &mut Run<'_>) -> Result<()> {
    let mut cluster = run.start(&Setup::THREE)?;
    let target = cluster.target(run.durability);
    let peers = &mut cluster.peers;
    let steady = |run: &mut Run<'_>| {
        let load = Load {
            partitions: PARTITIONS,
            records: run.amount(2e6),
            settings: &[("acks", "all")],
            ..Load::PLAIN
        };
        let done = traffic::run(&target, &load)?;
        run.moved(
            "peak",
            load.bytes(),
            done.used.seconds,
            done.used.cpu_seconds,
        );
        target.clean()?;
        open_loop(run, &target, "", RATE, run.span(60.0))
    };
    run.warm_up *= COLD_FACTOR;
    run.warm(steady)?;
    run.settle(&target)?;
    steady(run)?;
    let mut waits = Vec::new();
    for kill in 0..run.amount(30.0) as usize {
        if kill > 0 {
            peers[2].start_again()?;
        }
        // Kill each broker in turn, and do not bootstrap from the one that has just restarted.
        peers.rotate_left(1);
        waits.push(failover(run, peers)?);
    }
    run.add("failover, ms: median", median(&waits).unwrap_or(f64::NAN));
    run.add(
        "failover, ms: longest",
        waits.into_iter().fold(0.0, f64::max),
    );
    Ok(())
}

/// Runs an open loop. The names of its figures start with `prefix`.
pub(super) fn open_loop(
    run: &mut Run<'_>,
    target: &Target,
    prefix: &str,
    rate: f64,
    span: Duration,
) -> Result<()> {
    for acks in ["all", "1"] {
        let load = Load {
            partitions: PARTITIONS,
            lag: acks == "1",
            settings: &[("linger.ms", "0"), ("acks", acks)],
            ..Load::paced(rate, span)
        };
        let done = traffic::run(target, &load)?;
        let mut add = |row: &str, late_us| {
            run.latency(&format!("{prefix}{row}"), late_us, &[50.0, 95.0, 99.0])
        };
        add(&format!("acks={acks}: produce"), &done.produce_us);
        match load.lag {
            true => add("follower lag", &done.lag_us),
            false => add("acks=all: end to end", &done.end_to_end_us),
        }
        target.clean()?;
    }
    Ok(())
}

/// Kills the last broker under load, and returns the highest record latency in milliseconds.
fn failover(run: &Run<'_>, peers: &mut [Peer]) -> Result<f64> {
    let mut target = Target::of_all(peers, run.durability);
    target.pids.clear();
    let topic = target.topic(PARTITIONS, &[])?;
    let leads = target
        .client()?
        .leaders(&topic, 3)?
        .contains_key(&peers[2].bootstrap);
    ensure!(leads, "the broker to be killed leads nothing");
    let load = Load {
        partitions: PARTITIONS,
        consumers: 0,
        // Retries must not create duplicates, and the client's backoff must not be counted against
        // the brokers.
        settings: &[
            ("acks", "all"),
            ("enable.idempotence", "true"),
            ("retry.backoff.ms", "10"),
            ("retry.backoff.max.ms", "100"),
            ("reconnect.backoff.ms", "10"),
            ("reconnect.backoff.max.ms", "100"),
        ],
        ..Load::paced(RATE, Duration::from_secs(2))
    };
    let done = traffic::run_on(&target, &topic, &load, || {
        std::thread::sleep(Duration::from_secs(1));
        peers[2].kill()
    })?;
    Ok(quantile_ms(&done.produce_us, 1.0))
}
