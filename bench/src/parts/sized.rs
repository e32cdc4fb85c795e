//! The parts that run a load generator of another module at a given size.

use anyhow::{Result, ensure};
use std::collections::HashMap;
use std::time::Duration;

use super::{CPU, MEMORY};
use crate::groups::{Crowd, Rebalance};
use crate::member::Wish;
use crate::peer::{Kind, Peer};
use crate::runner::Run;
use crate::spread::{self, Topics};
use crate::target::Target;
use crate::{
    cold, commits, compaction, density, nap, process, real_client, recovery, replay, transactions,
};

const WAVES: usize = 5;

pub(super) fn cold_read(run: &mut Run<'_>, target: &Target) -> Result<()> {
    let alone = run.span(10.0);
    cold::measure(target, run.amount(8e9), 20e6, alone, &mut run.report)
}

pub(super) fn dense(run: &mut Run<'_>) -> Result<()> {
    let settle = Duration::from_secs(run.count(45) as u64);
    let idle = run
        .span(60.0)
        .max(Duration::from_secs(run.count(20) as u64));
    partitions(run, 100, 100, settle, idle)
}

pub(super) fn partitions(
    run: &mut Run<'_>,
    topics: usize,
    partitions: i32,
    settle: Duration,
    idle: Duration,
) -> Result<()> {
    let topics = Topics {
        name: "many".to_owned(),
        topics: run.count(topics) as i32,
        partitions,
    };
    run.add("topics", topics.topics.into());
    run.add("partitions", (topics.topics * partitions).into());
    let load = density::Load {
        topics,
        rounds: 2,
        settle,
        idle,
        durability: run.durability,
    };
    run.ended = Some(density::run_once(
        &load,
        run.kind,
        run.places,
        &mut run.report,
    )?);
    Ok(())
}

pub(super) fn large_group(run: &mut Run<'_>, target: &Target) -> Result<()> {
    let members = run.count(1000).max(10);
    let topic = target.topic(members as i32, &[])?;
    let wave = members.div_ceil(10 * WAVES);
    let warming = run.warming;
    for protocol in ["classic", "consumer"] {
        let mut crowd = Crowd::connect(target, &topic, members as i32, members + wave * WAVES)?;
        crowd.membership.classic = protocol == "classic";
        let mut add = |figure: &str, value| run.add(&format!("{protocol}: {figure}"), value);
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
        run.add("classic: five times as many join, s", seconds);
        crowd.disperse()?;
    }
    Ok(())
}

pub(super) fn offset_commits(run: &mut Run<'_>, target: &Target) -> Result<()> {
    let groups = run.count(200);
    let mut load = commits::Load::prepare(target, groups)?;
    load.partitions = 10;
    let rate = load.warm_up(50 * groups as u64)?;
    load.commits = run.amount(30.0 * rate);
    commits::measure(target, &load, &mut run.report)
}

pub(super) fn transact(run: &mut Run<'_>, target: &Target) -> Result<()> {
    transactions::measure(target, 8, run.span(30.0), run.count(1000), &mut run.report)
}

pub(super) fn compact(run: &mut Run<'_>, target: &Target) -> Result<()> {
    let (bytes, alone) = (run.amount(5e9), run.span(10.0));
    let (topic, written) = compaction::measure(target, bytes, 10, alone, &mut run.report)?;
    let number = |bytes: &[u8]| bytes.first_chunk().copied().map(u64::from_be_bytes);
    let mut read = HashMap::new();
    real_client::consume(&target.bootstrap, &topic, 1, |key, value| {
        read.extend(number(key).zip(number(value)))
    })?;
    ensure!(read == written, "incomplete: a key has lost its last value");
    Ok(())
}

pub(super) fn first_start(run: &mut Run<'_>) -> Result<()> {
    let peer = recovery::first_start(run.kind, run.places, run.durability, &mut run.report)?;
    nap(Duration::from_secs(2).min(run.span(20.0)))?;
    run.add("resident memory, MB", resident_megabytes(&peer)?);
    Ok(())
}

pub(super) fn crash(run: &mut Run<'_>) -> Result<()> {
    let (peer, gigabytes) = (
        Peer::start(run.kind, run.places)?,
        run.amount(1e4) as f64 / 1e3,
    );
    recovery::killed(peer, run.durability, gigabytes, &mut run.report)
}

pub(super) fn resident_megabytes(peer: &Peer) -> Result<f64> {
    Ok(process::resident_bytes(peer.pid())? as f64 / 1e6)
}

pub(super) fn idle(run: &mut Run<'_>) -> Result<()> {
    // The sample includes a checkpoint.
    let (each, span) = (run.count(10_000) as i32, run.span(60.0));
    let peer = Peer::start(run.kind, run.places)?;
    let (target, (batch, _)) = (
        Target::of(&peer, run.durability),
        replay::batch(1000, 1000)?,
    );
    for _ in 0..10 {
        let topic = target.topic(each, &[])?;
        spread::write_some(&target.bootstrap, &topic, vec![each - 1], &batch)?;
    }
    nap(span / 4)?;
    run.add(CPU, target.idle_percent(span)?);
    run.add(MEMORY, resident_megabytes(&peer)?);
    Ok(())
}
