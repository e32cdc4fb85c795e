//! The scenarios that reuse other benchmarks, at the sizes given in the table.

use anyhow::{Result, ensure};
use std::collections::HashMap;
use std::time::Duration;

use super::{Turn, records};
use crate::groups::{Crowd, Rebalance};
use crate::member::Wish;
use crate::peer::{Kind, Peer};
use crate::spread::Topics;
use crate::target::Target;
use crate::traffic::{self, Load};
use crate::{
    cold, commits, compaction, density, fsync, process, real_client, recovery, transactions,
};

const WAVES: usize = 5;

pub(super) fn synced(turn: &mut Turn<'_>, target: &Target) -> Result<()> {
    let span = turn.span(60.0);
    fsync::measure(target, 50, 4, span.as_secs_f64(), &mut turn.report)?;
    let load = Load {
        partitions: 4,
        producers: 50,
        settings: &[("linger.ms", "0"), ("acks", "all")],
        ..Load::paced(10_000.0, span)
    };
    let done = traffic::run(target, &load)?;
    turn.latency("open loop: produce", &done.produce_us, &[50.0, 99.0]);
    turn.latency("open loop: end to end", &done.end_to_end_us, &[99.0]);
    Ok(())
}

pub(super) fn cold_read(turn: &mut Turn<'_>, target: &Target) -> Result<()> {
    let alone = turn.span(10.0);
    cold::measure(target, turn.amount(8e9), 20e6, alone, &mut turn.report)
}

pub(super) fn dense(turn: &mut Turn<'_>) -> Result<()> {
    let settle = Duration::from_secs(turn.count(45) as u64);
    let idle = turn
        .span(60.0)
        .max(Duration::from_secs(turn.count(20) as u64));
    partitions(turn, 100, 100, settle, idle)
}

pub(super) fn partitions(
    turn: &mut Turn<'_>,
    topics: usize,
    partitions: i32,
    settle: Duration,
    idle: Duration,
) -> Result<()> {
    let topics = Topics {
        name: "many".to_owned(),
        topics: turn.count(topics) as i32,
        partitions,
    };
    turn.add("topics", topics.topics.into());
    turn.add("partitions", (topics.topics * partitions).into());
    let load = density::Load {
        topics,
        rounds: 2,
        settle,
        idle,
        durability: turn.durability,
    };
    turn.ended = Some(density::turn(
        &load,
        turn.kind,
        turn.places,
        &mut turn.report,
    )?);
    Ok(())
}

pub(super) fn large_group(turn: &mut Turn<'_>, target: &Target) -> Result<()> {
    let members = turn.count(1000).max(10);
    let topic = target.topic(members as i32, &[])?;
    let wave = members.div_ceil(10 * WAVES);
    let warming = turn.warming;
    for protocol in ["classic", "consumer"] {
        let mut crowd = Crowd::connect(target, &topic, members as i32, members + wave * WAVES)?;
        crowd.membership.classic = protocol == "classic";
        let mut add = |figure: &str, value| turn.add(&format!("{protocol}: {figure}"), value);
        let ((), cpu) = target.cpu_of(|| {
            // The first member, with its short session timeout, is the one that dies.
            let usual = std::mem::replace(&mut crowd.membership.session_timeout_ms, 6000);
            crowd.join(1).membership.session_timeout_ms = usual;
            add("all join, s", crowd.join(members - 1).stable()?.seconds);
            if warming {
                // Skip the rest during warm-up, because it is mostly waiting.
                return crowd.end(wave, Wish::Leave).stable().map(drop);
            }
            add("one dies, s", crowd.end(1, Wish::Die).stable()?.seconds);
            let mut all = Rebalance::default();
            for _ in 0..WAVES {
                let one = crowd.end(wave, Wish::Leave).join(wave).stable()?;
                all.seconds += one.seconds;
                all.paused_seconds += one.paused_seconds;
            }
            add("a tenth is replaced, s", all.seconds);
            add("mean pause of a partition in that, s", all.paused_seconds);
            add(
                "a tenth leaves, s",
                crowd.end(members / 10, Wish::Leave).stable()?.seconds,
            );
            Ok(())
        })?;
        add("CPU-s of all that", cpu);
        crowd.disperse()?;
    }
    if target.kind == Kind::Ottla {
        let mut crowd = Crowd::connect(target, &topic, members as i32, 5 * members)?;
        let seconds = crowd.join(5 * members).stable()?.seconds;
        turn.add("classic: five times as many join, s", seconds);
        crowd.disperse()?;
    }
    Ok(())
}

pub(super) fn offset_commits(turn: &mut Turn<'_>, target: &Target) -> Result<()> {
    let groups = turn.count(200);
    let mut load = commits::Load::prepare(target, groups)?;
    load.partitions = 10;
    let rate = load.warm_up(50 * groups as u64)?;
    load.commits = turn.amount(30.0 * rate);
    commits::measure(target, &load, &mut turn.report)
}

pub(super) fn transact(turn: &mut Turn<'_>, target: &Target) -> Result<()> {
    transactions::measure(
        target,
        8,
        turn.span(30.0),
        turn.count(1000),
        &mut turn.report,
    )
}

pub(super) fn compact(turn: &mut Turn<'_>, target: &Target) -> Result<()> {
    let (bytes, alone) = (turn.amount(5e9), turn.span(10.0));
    let (topic, written) = compaction::measure(target, bytes, 10, alone, &mut turn.report)?;
    let number = |bytes: &[u8]| bytes.first_chunk().copied().map(u64::from_be_bytes);
    let mut read = HashMap::new();
    real_client::consume(&target.bootstrap, &topic, 1, |key, value| {
        read.extend(number(key).zip(number(value)))
    })?;
    ensure!(read == written, "incomplete: a key has lost its last value");
    Ok(())
}

pub(super) fn first_start(turn: &mut Turn<'_>) -> Result<()> {
    recovery::first_start(turn.kind, turn.places, turn.durability, &mut turn.report).map(drop)
}

pub(super) fn crash(turn: &mut Turn<'_>) -> Result<()> {
    let (peer, gigabytes) = (
        Peer::start(turn.kind, turn.places)?,
        turn.amount(1e4) as f64 / 1e3,
    );
    recovery::killed(peer, turn.durability, gigabytes, &mut turn.report)
}

pub(super) fn resident_megabytes(peer: &Peer) -> Result<f64> {
    Ok(process::resident_bytes(peer.pid())? as f64 / 1e6)
}

pub(super) fn memory(turn: &mut Turn<'_>) -> Result<()> {
    let peer = Peer::start(turn.kind, turn.places)?;
    let target = Target::of(&peer, turn.durability);
    std::thread::sleep(Duration::from_secs(2));
    turn.add("idle, MB", resident_megabytes(&peer)?);
    let records = turn.amount(2e6);
    traffic::run(
        &target,
        &Load {
            records,
            ..Load::PLAIN
        },
    )?;
    turn.add("after S1, MB", resident_megabytes(&peer)?);
    traffic::run(&target, &records::fan_out_load(turn))?;
    turn.add("after S5, MB", resident_megabytes(&peer)?);
    turn.add(
        "peak, MB",
        process::peak_resident_bytes(peer.pid())? as f64 / 1e6,
    );
    Ok(())
}
