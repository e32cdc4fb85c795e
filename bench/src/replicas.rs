//! Measures the cluster's cost per gigabyte with three brokers on this machine that replicate a
//! topic, and a producer with acks=all. Each run starts a fresh cluster and warms it up.

use crate::options::Common;
use crate::peer::{Kind, Peer, Places, free_port};
use crate::report::Report;
use crate::target::{Durability, Target};
use crate::{replay, stored};
use anyhow::Result;

#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    #[command(flatten)]
    common: Common,
    #[arg(long, default_value_t = 3)]
    pairs: u32,
    /// GB that each measured row moves
    #[arg(long, default_value_t = 1.0)]
    gigabytes: f64,
    /// Durability class of both clusters
    #[arg(long, default_value = "memory")]
    durability: Durability,
}

const GB: f64 = 1e9;

/// The loads: name, batch size, number of connections, and fraction of `--gigabytes`.
const LOADS: [(&str, usize, usize, f64); 3] = [
    ("1 KB from 32 producers", 1_000, 32, 0.2),
    ("16 KB", 16_384, 1, 1.0),
    ("1 MB", 1_000_000, 1, 1.0),
];

pub fn run(plan: &Plan) -> Result<()> {
    plan.common.say(plan.durability);
    plan.common
        .run_alternately(plan.pairs, |kind, places, report| {
            let peers = start(kind, places, &[])?;
            measure(plan, &Target::of_all(&peers, plan.durability), report)
        })
}

/// The ports of a broker, and lines of its configuration.
type Settings = ((u16, u16), Vec<String>);

/// Returns the ports and the configuration lines of each of the three brokers.
fn settings(kind: Kind) -> Result<Vec<Settings>> {
    let mut ports = Vec::new();
    for _ in 0..3 {
        ports.push((free_port()?, free_port()?, free_port()?));
    }
    // Kafka's second port is that of its controller, Ottla's that of HTTP.
    let controller = |(_, second, third): (u16, u16, u16)| match kind {
        Kind::Ottla => third,
        Kind::ApacheKafka => second,
    };
    let voters = (1..)
        .zip(&ports)
        .map(|(n, ports)| format!("{n}@127.0.0.1:{}", controller(*ports)));
    let voters = voters.collect::<Vec<_>>().join(",");
    let settings = (1..).zip(&ports).map(|(n, ports)| {
        let (client, second, _) = *ports;
        let controller = controller(*ports);
        let lines = vec![
            format!("node.id={n}"),
            format!("listeners=PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{controller}"),
            "controller.listener.names=CONTROLLER".to_owned(),
            format!("controller.quorum.voters={voters}"),
            "default.replication.factor=3".to_owned(),
            "min.insync.replicas=2".to_owned(),
        ];
        ((client, second), lines)
    });
    Ok(settings.collect())
}

/// Starts a fresh cluster of three, with additional lines of `server.properties`.
pub fn start(kind: Kind, places: &Places, further: &[String]) -> Result<Vec<Peer>> {
    // Start the brokers concurrently, because none is ready until a majority is running.
    std::thread::scope(|scope| {
        let start = |((port, second_port), lines): Settings| {
            Peer::start_at(kind, places, port, second_port, [&lines, further].concat())
        };
        let starting = settings(kind)?.into_iter();
        let starting: Vec<_> = starting
            .map(|one| scope.spawn(move || start(one)))
            .collect();
        starting.into_iter().map(crate::joined).collect()
    })
}

fn measure(plan: &Plan, target: &Target, report: &mut Report) -> Result<()> {
    let kind = target.kind;
    for (name, batch_bytes, connections, share) in LOADS {
        let bytes = (plan.gigabytes * share * GB) as u64;
        let mut load = replay::Load {
            connections,
            acks: -1,
            ..target.replay(batch_bytes, bytes / 2)?
        };
        let warm_up = replay::run(&load)?;
        load.total_bytes = bytes;
        let (written, cpu) = target.writing(bytes, || target.cpu_of(|| replay::run(&load)))?;
        let records = warm_up.records + written.records;
        stored::check(&load.bootstrap, &load.topic, records)?;
        let gigabytes = written.bytes as f64 / GB;
        let used = cpu / gigabytes;
        let rate = gigabytes * 1000.0 / written.elapsed.as_secs_f64();
        let p99_ms = written.latency_us.value_at_quantile(0.99) as f64 / 1000.0;
        report.add(kind, &format!("{name}: CPU-s/GB of all brokers"), used);
        report.add(kind, &format!("{name}: MB/s"), rate);
        report.add(kind, &format!("{name}: p99 of an answer, ms"), p99_ms);
    }
    Ok(())
}
