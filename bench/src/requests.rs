//! Counts the requests that three brokers send to their bucket while records trickle into many
//! tiered partitions, and prices them.

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_client::blocking::Access;
use ottla_testkit::s3::{ACCESS_KEY, BUCKET, S3, SECRET};

use crate::peer::{Kind, Peer};
use crate::runner::Run;
use crate::tier::proxy::Proxy;
use crate::wire::{owned, with_retries};
use crate::{cluster, nap, replay};

struct Plan {
    partitions: i32,
    /// The divisor of the brokers' intervals and the producer's pause.
    speed: u32,
}

const ROUNDS: usize = 3;
const TOPIC: &str = "trickle";
const BACKUP_INTERVAL_MS: u32 = 300_000;
/// The keys that [`Plan::speed`] divides, with their defaults.
const INTERVALS_MS: [(&str, u32); 3] = [
    ("ottla.archive.interval.ms", BACKUP_INTERVAL_MS),
    ("remote.log.manager.task.interval.ms", 30_000),
    ("ottla.tier.request.timeout.ms", 120_000),
];
const PRODUCER_PAUSE: Duration = Duration::from_secs(30);
/// The first backups after the first records may have begun before them, list all partitions, or
/// overlap with the tier's first sweeps.
const WARM_UP_BACKUPS: usize = 3;
const BACKUPS_PER_MONTH: f64 = 730.0 * 3_600_000.0 / BACKUP_INTERVAL_MS as f64;
/// The dollars for 1,000 requests to S3 Standard in US East.
const PRICES: [(&str, f64); 4] = [
    ("PUT", 0.005),
    ("LIST", 0.005),
    ("GET", 0.0004),
    ("DELETE", 0.0),
];

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    let s3 = S3::begin_in(&run.places.data).context("scripts/s3-server installs SeaweedFS")?;
    s3.wait_until_ready()?;
    let proxy = Proxy::start(s3.port, Duration::ZERO)?;
    let plan = &Plan {
        partitions: run.count(200) as i32,
        speed: (10.0 / run.scale).clamp(1.0, 60.0) as u32,
    };
    let peers = cluster::start_three(Kind::Ottla, [run.places; 3], &settings(plan, proxy.port))?;
    trickle(plan, &peers[0], &proxy).with_context(|| peers[0].log_tail())?;
    let lines = proxy.request_lines().clone();
    let backups = lines.split_inclusive(|line| is_manifest(line));
    for requests in backups.skip(WARM_UP_BACKUPS).take(ROUNDS) {
        let mut dollars = 0.0;
        for (name, price) in PRICES {
            let count = requests.iter().filter(|line| verb(line) == name).count() as f64;
            run.add(&format!("{name} for each backup"), count);
            dollars += count * price / 1000.0 * BACKUPS_PER_MONTH;
        }
        run.add("dollars a month", dollars);
    }
    Ok(())
}

fn settings(plan: &Plan, port: u16) -> Vec<String> {
    let mut lines = vec![
        format!("ottla.archive.url=s3://{BUCKET}/a?endpoint=http://127.0.0.1:{port}"),
        format!("ottla.archive.access.key.id={ACCESS_KEY}"),
        format!("ottla.archive.secret.access.key={SECRET}"),
        "ottla.archive.keep.ms=604800000".to_owned(),
        "remote.log.storage.system.enable=true".to_owned(),
        "ottla.disk.warning.free.bytes=0".to_owned(),
    ];
    lines.extend(INTERVALS_MS.map(|(key, ms)| format!("{key}={}", ms / plan.speed)));
    lines
}

/// Writes one record to each partition after each pause, until enough backups are complete. The
/// proxy keeps only the requests since each partition has had a record.
fn trickle(plan: &Plan, peer: &Peer, proxy: &Proxy) -> Result<()> {
    let configs = owned(&[
        ("remote.storage.enable", "true"),
        ("retention.ms", "31536000000"),
        ("local.retention.ms", "86400000"),
    ]);
    let mut client = peer.client()?;
    with_retries(|| {
        let names = [TOPIC.to_owned()];
        let refused = client.create_replicated(&names, plan.partitions, 3, &configs)?;
        ensure!(refused.is_empty(), "{refused:?}");
        Ok(())
    })?;
    with_retries(|| produce(peer))?;
    proxy.request_lines().clear();
    let wanted = WARM_UP_BACKUPS + ROUNDS;
    let interval = Duration::from_millis((BACKUP_INTERVAL_MS / plan.speed).into());
    let deadline = Instant::now() + interval * 2 * wanted as u32 + Duration::from_secs(60);
    loop {
        let done = proxy
            .request_lines()
            .iter()
            .filter(|it| is_manifest(it))
            .count();
        if done >= wanted {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "only {done} backups were written"
        );
        with_retries(|| produce(peer))?;
        nap(PRODUCER_PAUSE / plan.speed)?;
    }
}

fn produce(peer: &Peer) -> Result<()> {
    let (batch, _) = replay::batch(300, 200)?;
    let mut answer = Vec::new();
    for (address, partitions) in peer.client()?.leaders(TOPIC, 2)? {
        let mut stream = replay::connect(&address, &Access::default())?;
        for partition in &partitions {
            stream.write_all(&replay::frame(TOPIC, *partition, -1, &batch)?)?;
        }
        for _ in partitions {
            replay::receive(&mut stream, TOPIC, &mut answer)?;
        }
    }
    Ok(())
}

fn verb(request_line: &str) -> &str {
    if request_line.contains("list-type=") {
        return "LIST";
    }
    request_line.split(' ').next().unwrap_or_default()
}

fn is_manifest(request_line: &str) -> bool {
    verb(request_line) == "PUT" && request_line.contains("/manifests/")
}
