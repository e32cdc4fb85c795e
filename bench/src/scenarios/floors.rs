//! The minimum performance required of every release, as Ottla-only scenarios with limits.

use anyhow::{Result, ensure};
use std::time::Duration;

use super::sized::{self, resident_megabytes};
use super::table::Limit::{self, AtLeast, AtMost};
use super::table::Work::{Loads, Starts};
use super::table::{Book, Needs, Scenario, Syncs};
use super::{Choice, Run, cluster, records};
use crate::peer::{Kind, Peer};
use crate::target::{Durability, Target};
use crate::traffic::{self, Load};
use crate::{real_client, replay, replicas, stored};

#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    #[command(flatten)]
    choice: Choice,
    /// How long the sustained load lasts, such as 4h
    #[arg(long, default_value = "20s", value_parser = humantime::parse_duration)]
    sustain: Duration,
}

pub fn run(Plan { choice, sustain }: Plan) -> Result<()> {
    ensure!(
        choice.common.only != Some(Kind::ApacheKafka),
        "the floors are Ottla's: `scenarios` measures Apache Kafka"
    );
    let plan = super::Plan {
        choice,
        pairs: 1,
        warm_up: 0,
        durability: Durability::Commit,
        against: None,
        bootstrap: None,
        pid: Vec::new(),
        sustain,
    };
    plan.run(&FLOORS, vec![Kind::Ottla])
}

const FLOORS: Book = Book {
    name: "floors",
    preface: "# Floors\n\nEvery release must keep these limits in the default durability class. A \
              figure beyond its limit is bold and fails the command.\nClients are librdkafka on \
              the same machine; latency counts from when a record was due. Sizes are those of \
              scale 1.\n",
    limits: LIMITS,
    scenarios: TABLE,
};

const LIMITS: &[(&str, &str, Limit)] = &[
    ("F1", "one partition, 100 B: records/s", AtLeast(100_000.0)),
    (
        "F1",
        "16 partitions, 100 B, encoded once: records/s",
        AtLeast(1_000_000.0),
    ),
    ("F1", "16 partitions, 1 KB: MB/s", AtLeast(120.0)),
    ("F1", "consume one partition, 1 KB: MB/s", AtLeast(100.0)),
    ("F2", "consumers that got records", AtLeast(100.0)),
    ("F3", "written and read: MB/s", AtLeast(10.0)),
    ("F3", "CPU, % of a core", AtMost(20.0)),
    ("F4", "acks=1: produce p50, ms", AtMost(5.0)),
    ("F4", "acks=1: produce p95, ms", AtMost(10.0)),
    ("F4", "acks=all: produce p95, ms", AtMost(25.0)),
    ("F4", "acks=all: produce p99, ms", AtMost(50.0)),
    ("F4", "acks=all: end to end p95, ms", AtMost(10.0)),
    ("F4", "follower lag p95, ms", AtMost(20.0)),
    ("F5", "idle: CPU, % of a core", AtMost(5.0)),
    ("F5", "resident with the first GB, MB", AtMost(50.0)),
    ("F5", "for each further GB, MB", AtMost(1.0)),
    ("F6", "topics", AtLeast(1_000.0)),
    ("F6", "partitions", AtLeast(10_000.0)),
    ("F6", "idle: resident beyond the base, MB", AtMost(64.0)),
    ("F6", "idle: CPU, % of a core", AtMost(5.0)),
];

const TABLE: &[Scenario] = &[
    Scenario {
        id: "F1",
        title: "Throughput",
        what: "One producer writes with `acks=all` and librdkafka's default batches, and then \
               one consumer reads. At about a million small records per second, librdkafka \
               itself needs two cores, so that limit is measured with pre-encoded batches of 16 \
               KB.",
        syncs: Syncs::Always,
        work: Loads(Needs::Address, throughput),
    },
    Scenario {
        id: "F2",
        title: "Consumers in a group",
        what: "100 consumers share 100 partitions and read each record once.",
        syncs: Syncs::Always,
        work: Loads(Needs::Address, group),
    },
    Scenario {
        id: "F3",
        title: "Sustained, normal load",
        what: "A producer with 5 ms of linger sends records of 1 KB to one partition at 11 MB/s, \
               and a consumer reads at the tail. The limits are meant to hold for hours, which \
               `--sustain 4h` checks.",
        syncs: Syncs::Always,
        work: Starts(sustained),
    },
    Scenario {
        id: "F4",
        title: "Latency with three brokers",
        what: "A producer without linger sends 1,000 records of 1 KB per second to twelve \
               partitions with three replicas, for 10 s with `acks=1` and for 10 s with \
               `acks=all`. Follower lag is the time from an acknowledgement with `acks=1` until \
               a consumer receives the record, which happens only once all replicas have it. The \
               run with 5,000 records per second has no limit, because all three brokers share \
               one disk and its syncs.",
        syncs: Syncs::Always,
        work: Starts(latency),
    },
    Scenario {
        id: "F5",
        title: "Memory and idleness",
        what: "A new broker receives 1 GB in pre-encoded batches of 16 KB, and then another 4 \
               GB.",
        syncs: Syncs::Always,
        work: Starts(footprint),
    },
    Scenario {
        id: "F6",
        title: "Topics and partitions",
        what: "The benchmark writes to each partition, restarts the broker, and reads the \
               records back.",
        syncs: Syncs::Always,
        work: Starts(partitions),
    },
];

/// librdkafka's defaults.
const DEFAULTS: &[(&str, &str)] = &[
    ("batch.size", "1000000"),
    ("acks", "all"),
    ("max.in.flight", "1000000"),
];

fn throughput(run: &mut Run<'_>, target: &Target) -> Result<()> {
    for (row, partitions, record_bytes, records) in [
        ("one partition, 100 B", 1, 100, 3e6),
        ("16 partitions, 100 B", 16, 100, 5e6),
        ("16 partitions, 1 KB", 16, 1000, 1e6),
    ] {
        let load = Load {
            partitions,
            record_bytes,
            records: run.amount(records),
            settings: DEFAULTS,
            ..Load::PLAIN
        };
        let done = traffic::run(target, &load)?;
        run.add(
            &format!("{row}: records/s"),
            load.records as f64 / done.used.seconds,
        );
        run.moved(row, load.bytes(), done.used.seconds, done.used.cpu_seconds);
    }
    let small = replay::Load {
        topic: target.topic(16, &[])?,
        partitions: 16,
        connections: 16,
        record_bytes: 100,
        acks: -1,
        ..target.replay(16_384, run.amount(1e9))?
    };
    let done = replay::run(&small)?;
    stored::check(&target.bootstrap, &small.topic, done.records)?;
    let rate = done.records as f64 / done.elapsed.as_secs_f64();
    run.add("16 partitions, 100 B, encoded once: records/s", rate);
    let fill = target.replay(16_384, run.amount(1e9))?;
    let written = replay::run(&fill)?.records;
    let row = "consume one partition, 1 KB";
    records::consume(run, target, row, &fill.topic, written).map(drop)
}

fn group(run: &mut Run<'_>, target: &Target) -> Result<()> {
    let members = run.count(100);
    let load = Load {
        partitions: members as i32,
        records: run.amount(1e4),
        ..Load::PLAIN
    };
    let topic = target.topic(load.partitions, &[])?;
    let group = real_client::Group::join(&target.bootstrap, &target.group(), &topic, members)?;
    traffic::run_on(target, &topic, &load, || Ok(()))?;
    let read = group.read(load.all_records())?;
    run.add(
        "consumers that got records",
        read.iter().filter(|records| **records > 0).count() as f64,
    );
    stored::agree(
        &target.bootstrap,
        &topic,
        load.all_records(),
        read.iter().sum(),
    )
}

fn sustained(run: &mut Run<'_>) -> Result<()> {
    let peer = Peer::start(run.kind, run.places)?;
    let target = Target::of(&peer, run.durability);
    let topic = target.topic(1, &[("retention.bytes", "1000000000")])?;
    let load = Load {
        expires: true,
        settings: DEFAULTS,
        ..Load::paced(11_000.0, run.sustain)
    };
    let done = traffic::run_on(&target, &topic, &load, || Ok(()))?;
    run.add("lasted, s", done.used.seconds);
    run.moved(
        "written and read",
        load.bytes(),
        done.used.seconds,
        done.used.cpu_seconds,
    );
    run.add(
        "CPU, % of a core",
        done.used.cpu_seconds * 100.0 / done.used.seconds,
    );
    run.latency("end to end", &done.end_to_end_us, &[50.0, 99.0]);
    run.add("resident in the end, MB", resident_megabytes(&peer)?);
    Ok(())
}

fn footprint(run: &mut Run<'_>) -> Result<()> {
    let peer = Peer::start(run.kind, run.places)?;
    let target = Target::of(&peer, run.durability);
    let fill = replay::Load {
        in_flight: 64,
        ..target.replay(16_384, run.amount(1e9))?
    };
    let first = replay::run(&fill)?;
    let rest = run.span(3.0);
    run.add("idle: CPU, % of a core", target.idle_percent(rest)?);
    let base = resident_megabytes(&peer)?;
    run.add("resident with the first GB, MB", base);
    let more = replay::run(&replay::Load {
        total_bytes: run.amount(4e9),
        ..fill.clone()
    })?;
    std::thread::sleep(rest);
    let growth = resident_megabytes(&peer)? - base;
    run.add("for each further GB, MB", growth * 1e9 / more.bytes as f64);
    stored::check(&peer.bootstrap, &fill.topic, first.records + more.records)
}

fn latency(run: &mut Run<'_>) -> Result<()> {
    let peers = replicas::start(run.kind, run.places, &[])?;
    let target = Target::of_all(&peers, run.durability);
    cluster::open_loop(run, &target, "", 1000.0, run.span(10.0))?;
    cluster::open_loop(run, &target, "at 5,000: ", cluster::RATE, run.span(10.0))
}

fn partitions(run: &mut Run<'_>) -> Result<()> {
    sized::partitions(run, 1000, 10, run.span(20.0), run.span(10.0))
}
