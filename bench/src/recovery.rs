//! How long a broker is away: a first start, a clean restart with many partitions, and one after
//! `kill -9`.

use crate::options::Common;
use crate::peer::{Kind, Peer, Places};
use crate::report::Report;
use crate::target::{Durability, Target};
use crate::{replay, stored};
use anyhow::{Result, ensure};
use std::time::Instant;

#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    #[command(flatten)]
    common: Common,
    #[arg(long, default_value_t = 1)]
    pairs: u32,
    #[arg(long, default_value_t = 1000)]
    partitions: i32,
    #[arg(long, default_value_t = 4.0)]
    gigabytes: f64,
}

const KILLED_PARTITIONS: i32 = 20;

pub fn run(plan: &Plan) -> Result<()> {
    println!("each as it comes: Ottla syncs before it answers, Kafka does not");
    plan.common.in_turns(plan.pairs, |kind, places, report| {
        let durability = match kind {
            Kind::Ottla => Durability::Commit,
            Kind::ApacheKafka => Durability::Memory,
        };
        let peer = first_start(kind, places, durability, report)?;
        clean_restart(peer, plan.partitions, report)?;
        killed(
            Peer::start(kind, places)?,
            durability,
            plan.gigabytes,
            report,
        )
    })
}

fn load(peer: &Peer, topic: &str, partitions: i32, total_bytes: u64, batch: usize) -> replay::Load {
    replay::Load {
        connections: partitions as usize,
        partitions,
        acks: -1,
        ..replay::Load::new(&peer.bootstrap, topic, batch, total_bytes)
    }
}

pub fn first_start(
    kind: Kind,
    places: &Places,
    durability: Durability,
    report: &mut Report,
) -> Result<Peer> {
    let peer = Peer::start(kind, places)?;
    let started = Instant::now();
    let topic = Target::of(&peer, durability).topic(1, &[])?;
    let written = replay::run(&load(&peer, &topic, 1, 1, 2000))?;
    let first_ack = peer.ready + started.elapsed();
    report.add(
        kind,
        "start on an empty folder to the first acknowledged record, ms",
        first_ack.as_secs_f64() * 1000.0,
    );
    stored::check(&peer.bootstrap, &topic, written.records)?;
    Ok(peer)
}

fn clean_restart(mut peer: Peer, partitions: i32, report: &mut Report) -> Result<()> {
    let kind = peer.kind;
    let create = Instant::now();
    peer.client()?.create_topic("many", partitions, &[])?;
    let seconds = create.elapsed().as_secs_f64();
    report.add(kind, &format!("create {partitions} partitions, s"), seconds);
    let first = Instant::now();
    replay::run(&load(&peer, "many", partitions, 1, 2000))?;
    let seconds = first.elapsed().as_secs_f64();
    report.add(kind, "first batch into each of them, s", seconds);
    let stopped = peer.stop()?.as_secs_f64();
    report.add(kind, "clean shutdown with them, s", stopped);
    let ready = peer.start_again()?.as_secs_f64();
    report.add(kind, "start again with them, s", ready);
    let resident = crate::process::resident_bytes(peer.pid())? as f64 / 1e6;
    report.add(kind, "resident memory with them, MB", resident);
    let ends = peer.client()?.wait_for_ends("many", partitions)?;
    let empty = ends.iter().filter(|end| **end == 0).count();
    ensure!(empty == 0, "{empty} partitions are empty after the restart");
    peer.stop()?;
    Ok(())
}

pub fn killed(
    mut peer: Peer,
    durability: Durability,
    gigabytes: f64,
    report: &mut Report,
) -> Result<()> {
    let target = Target::of(&peer, durability);
    let mut add = |figure: &str, value| report.add(target.kind, figure, value);
    let topic = target.topic(KILLED_PARTITIONS, &[])?;
    let fill = load(
        &peer,
        &topic,
        KILLED_PARTITIONS,
        (gigabytes * 1e9) as u64,
        262_144,
    );
    let written = target.writing(fill.total_bytes, || replay::run(&fill))?;
    peer.kill()?;
    add(
        "acks=all, 256 KB batches: MB/s",
        written.bytes as f64 / 1e6 / written.elapsed.as_secs_f64(),
    );
    let ready = peer.start_again()?;
    let since = Instant::now();
    add(
        &format!("start after kill -9 with {gigabytes} GB, s"),
        ready.as_secs_f64(),
    );
    peer.client()?.wait_for_ends(&topic, KILLED_PARTITIONS)?;
    let next = replay::run(&load(&peer, &topic, 1, 1, 2000))?;
    let away = (ready + since.elapsed()).as_secs_f64();
    add(
        "first produce after that, ms",
        next.elapsed.as_secs_f64() * 1000.0,
    );
    add(
        "start after kill -9 to the first acknowledged record, s",
        away,
    );
    // Also without a sync: a kill alone does not empty the page cache.
    stored::check(&peer.bootstrap, &topic, written.records + next.records)
}
