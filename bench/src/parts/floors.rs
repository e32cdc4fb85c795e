//! The loads of the minimum performance that every release must have.

use anyhow::Result;

use super::sized::{self, resident_megabytes};
use super::{records, replicated};
use crate::cluster::Setup;
use crate::peer::Peer;
use crate::runner::Run;
use crate::target::Target;
use crate::traffic::{self, Load};
use crate::{real_client, replay, stored};

/// librdkafka's defaults.
const DEFAULTS: &[(&str, &str)] = &[
    ("batch.size", "1000000"),
    ("acks", "all"),
    ("max.in.flight", "1000000"),
];

pub(super) fn throughput(run: &mut Run<'_>, target: &Target) -> Result<()> {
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

pub(super) fn group(run: &mut Run<'_>, target: &Target) -> Result<()> {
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

pub(super) fn sustained(run: &mut Run<'_>) -> Result<()> {
    let peer = Peer::start(run.kind, run.places)?;
    let target = Target::of(&peer, run.durability);
    let topic = target.topic(1, &[("retention.bytes", "1000000000")])?;
    let load = Load {
        expires: true,
        settings: DEFAULTS,
        ..Load::paced(11_000.0, run.options.sustain)
    };
    let done = traffic::run_on(&target, &topic, &load, || Ok(()))?;
    run.add("lasted, s", done.used.seconds);
    run.paced("written and read", load.bytes(), &done);
    run.add("resident in the end, MB", resident_megabytes(&peer)?);
    Ok(())
}

pub(super) fn footprint(run: &mut Run<'_>) -> Result<()> {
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

pub(super) fn latency(run: &mut Run<'_>) -> Result<()> {
    let cluster = run.start(&Setup::THREE)?;
    let target = cluster.target(run.durability);
    replicated::open_loop(run, &target, "", 1000.0, run.span(10.0))?;
    replicated::open_loop(run, &target, "at 5,000: ", replicated::RATE, run.span(10.0))
}

pub(super) fn partitions(run: &mut Run<'_>) -> Result<()> {
    sized::partitions(run, 1000, 10, run.span(20.0), run.span(10.0))
}
