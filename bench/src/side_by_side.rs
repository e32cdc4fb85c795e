//! Runs fresh Ottla and Apache Kafka brokers alternately under the same load.
//!
//! Each run starts a broker on an empty directory, warms it up with unmeasured load (for the JVM's
//! JIT compiler), and then measures every figure. Each pair of runs gives a ratio, and the result
//! is the median over the pairs. The main figure is the broker's CPU-seconds per GB, because wall
//! time on a shared machine mostly reflects other workloads.

use ottla_client::blocking::Access;
use ottla_protocol::batch::{Compression, RecordBatchView};
use ottla_protocol::record::{RecordLimits, inspect};

use crate::options::Common;
use crate::peer::{Kind, Peer, Places};
use crate::report::Report;
use crate::target::Durability;
use crate::{ballast, drain, process, replay, stored};
use anyhow::Result;
use std::time::Duration;

#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    #[command(flatten)]
    pub common: Common,
    #[arg(long, default_value_t = 3)]
    pub pairs: u32,
    /// GB that each measured row moves
    #[arg(long, default_value_t = 2.0)]
    pub gigabytes: f64,
    /// GB moved before each row, not counted
    #[arg(long, default_value_t = 0.5)]
    pub warm_up: f64,
    /// Durability class of both brokers
    #[arg(long, default_value = "memory")]
    pub durability: Durability,
}

/// A listener of the broker.
pub(crate) struct Way {
    /// The suffix that is added to the names of this listener's result rows.
    pub(crate) name: &'static str,
    pub(crate) address: String,
    pub(crate) access: Access,
}

impl Way {
    pub(crate) fn plain(peer: &Peer) -> Way {
        Way {
            name: "",
            address: peer.bootstrap.clone(),
            access: Access::default(),
        }
    }
}

const GB: f64 = 1e9;
const RECORD_BYTES: usize = 1000;
/// The CPU-seconds for which an in-process measurement runs to be accurate enough.
const WALKED_SECONDS: f64 = 0.3;

/// The two batch sizes: typical of a client tuned for latency, and of one tuned for throughput.
const BATCHES: [(&str, usize); 2] = [("16 KB", 16_384), ("1 MB", 1_000_000)];

pub fn run(plan: &Plan) -> Result<()> {
    plan.common.say(plan.durability);
    plan.common
        .run_alternately(plan.pairs, |kind, places, report| {
            run_once(plan, kind, places, report)?;
            match kind {
                Kind::Ottla => walk(report),
                Kind::ApacheKafka => Ok(()),
            }
        })
}

/// Measures the cost of iterating over a batch's records alone, with the broker's code in this
/// process.
fn walk(report: &mut Report) -> Result<()> {
    let own = std::process::id();
    for codec in Compression::ALL {
        for record_bytes in [RECORD_BYTES, 100] {
            let (batch, records) = replay::batch_in(codec, BATCHES[0].1, record_bytes)?;
            let text_bytes = f64::from(records) * record_bytes as f64;
            let (mut passes, before) = (0.0, process::cpu_seconds(own)?);
            let used = loop {
                for _ in 0..1000 {
                    let view = RecordBatchView::parse(&batch)?;
                    inspect(view, RecordLimits::default(), |record| {
                        std::hint::black_box(record.timestamp);
                    })?;
                }
                passes += 1000.0;
                let used = process::cpu_seconds(own)? - before;
                if used >= WALKED_SECONDS {
                    break used;
                }
            };
            let codec = codec.name();
            let row = format!("walk 16 KB {codec}, records of {record_bytes} B: CPU-s/GB");
            report.add(Kind::Ottla, &row, used * GB / (passes * text_bytes));
        }
    }
    Ok(())
}

/// One broker's run: start, idle figures, warm-up, all rows, and stop.
fn run_once(plan: &Plan, kind: Kind, places: &Places, report: &mut Report) -> Result<()> {
    let mut peer = Peer::start(kind, places)?;
    report.add(
        kind,
        "ready on an empty folder, ms",
        peer.ready.as_secs_f64() * 1000.0,
    );
    std::thread::sleep(Duration::from_secs(2));
    let idle = process::resident_bytes(peer.pid())? as f64 / 1e6;
    report.add(kind, "resident when idle, MB", idle);
    let ((), cpu, _) = peer.cpu_of(|| crate::nap(Duration::from_secs(5)))?;
    report.add(kind, "CPU when idle, % of a core", cpu / 5.0 * 100.0);
    both_sizes(plan, &peer, &Way::plain(&peer), report)?;
    compressed(plan, &peer, report)?;
    let peak = process::peak_resident_bytes(peer.pid())? as f64 / 1e6;
    report.add(kind, "most resident memory, MB", peak);
    peer.stop()?;
    Ok(())
}

pub(crate) fn both_sizes(plan: &Plan, peer: &Peer, way: &Way, report: &mut Report) -> Result<()> {
    for (size, batch_bytes) in BATCHES {
        let name = format!("{size}{}", way.name);
        let topic = format!("warm-{}", name.replace(' ', "-"));
        let warm_up = plan.warm_up * GB;
        produce(plan, peer, way, &topic, batch_bytes, warm_up)?;
        fetch(peer, way, &topic, batch_bytes, warm_up)?;
        batches(plan, peer, way, &name, batch_bytes, report)?;
    }
    Ok(())
}

/// Measures one batch size: produces to a topic, and then fetches it while it is in the page cache.
fn batches(
    plan: &Plan,
    peer: &Peer,
    way: &Way,
    name: &str,
    batch_bytes: usize,
    report: &mut Report,
) -> Result<()> {
    let topic = format!("measured-{}", name.replace(' ', "-"));
    let total = plan.gigabytes * GB;
    let mut rows = |row: &str, bytes: u64, elapsed: Duration, cpu: f64, own: f64| {
        let gigabytes = bytes as f64 / GB;
        let row = format!("{row} {name}");
        report.add(
            peer.kind,
            &format!("{row}: broker CPU-s/GB"),
            cpu / gigabytes,
        );
        report.add(
            peer.kind,
            &format!("{row}: client CPU-s/GB"),
            own / gigabytes,
        );
        let rate = gigabytes * 1000.0 / elapsed.as_secs_f64();
        report.add(peer.kind, &format!("{row}: MB/s"), rate);
    };
    let write = || peer.cpu_of(|| produce(plan, peer, way, &topic, batch_bytes, total));
    let (written, cpu, own) = ballast::during(peer.folder(), total as u64, write)?;
    rows("produce", written.bytes, written.elapsed, cpu, own);
    let (read, cpu, own) = peer.cpu_of(|| fetch(peer, way, &topic, batch_bytes, total))?;
    rows("fetch", read.bytes, read.elapsed, cpu, own);
    stored::check(&peer.bootstrap, &topic, written.records)?;
    let p99_ms = written.latency_us.value_at_quantile(0.99) as f64 / 1000.0;
    report.add(
        peer.kind,
        &format!("produce {name}: p99 of an answer, ms"),
        p99_ms,
    );
    Ok(())
}

/// Measures the cost of validating 16 KB batches in each codec, and the remaining cost for a known
/// client whose batches the broker does not decompress.
fn compressed(plan: &Plan, peer: &Peer, report: &mut Report) -> Result<()> {
    let known = Some(("apache-kafka-java".to_owned(), "4.4.0".to_owned()));
    for codec in &Compression::ALL[1..] {
        let topic = codec.name();
        create(plan, peer, topic)?;
        for (software, whose) in [(None, ""), (known.clone(), ", known client")] {
            if peer.kind == Kind::ApacheKafka && software.is_some() {
                continue;
            }
            let load = |gigabytes: f64| replay::Load {
                codec: *codec,
                software: software.clone(),
                ..load(peer, topic, BATCHES[0].1, gigabytes * GB)
            };
            replay::run(&load(plan.warm_up))?;
            let (written, cpu, _) = peer.cpu_of(|| replay::run(&load(plan.gigabytes)))?;
            let row = format!("produce 16 KB {topic}{whose}: broker CPU-s/GB of text");
            report.add(peer.kind, &row, cpu * GB / written.bytes as f64);
        }
    }
    Ok(())
}

fn create(plan: &Plan, peer: &Peer, topic: &str) -> Result<()> {
    let configs = &plan.durability.of_topic(peer.kind);
    peer.client()?.create_topic(topic, 1, configs)
}

fn produce(
    plan: &Plan,
    peer: &Peer,
    way: &Way,
    topic: &str,
    batch_bytes: usize,
    total_bytes: f64,
) -> Result<replay::Outcome> {
    create(plan, peer, topic)?;
    let mut load = load(peer, topic, batch_bytes, total_bytes);
    load.bootstrap.clone_from(&way.address);
    replay::run_with(&load, &way.access)
}

fn load(peer: &Peer, topic: &str, batch_bytes: usize, total_bytes: f64) -> replay::Load {
    replay::Load::new(&peer.bootstrap, topic, batch_bytes, total_bytes as u64)
}

/// Reads back what [`produce`] has written.
fn fetch(
    peer: &Peer,
    way: &Way,
    topic: &str,
    batch_bytes: usize,
    total: f64,
) -> Result<drain::Outcome> {
    let records = peer.client()?.end_offset(topic, 0)?.unsigned_abs();
    let mut load = drain::Load::whole(&way.address, topic, batch_bytes, records)?;
    load.fetch_bytes = 4 << 20;
    load.total_bytes = total as u64;
    drain::run_with(&load, &way.access)
}
