//! Measures a broker's startup time, at its first start and after `kill -9`.

use crate::peer::{Kind, Peer, Places};
use crate::report::Report;
use crate::target::{Durability, Target};
use crate::{replay, stored};
use anyhow::Result;
use std::time::Instant;

const KILLED_PARTITIONS: i32 = 20;

fn load(peer: &Peer, topic: &str, partitions: i32, total_bytes: u64, batch: usize) -> replay::Load {
    replay::Load {
        connections: partitions as usize,
        partitions,
        acks: -1,
        ..replay::Load::new(&peer.bootstrap, topic, batch, total_bytes)
    }
}

pub(crate) fn first_start(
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
        "start on an empty folder to the first acknowledged record, ms",
        first_ack.as_secs_f64() * 1000.0,
    );
    stored::check(&peer.bootstrap, &topic, written.records)?;
    Ok(peer)
}

pub(crate) fn killed(
    mut peer: Peer,
    durability: Durability,
    gigabytes: f64,
    report: &mut Report,
) -> Result<()> {
    let target = Target::of(&peer, durability);
    let mut add = |figure: &str, value| report.add(figure, value);
    let topic = target.topic(KILLED_PARTITIONS, &[])?;
    let bytes = (gigabytes * 1e9) as u64;
    let fill = load(&peer, &topic, KILLED_PARTITIONS, bytes, 262_144);
    let written = target.writing(bytes, || replay::run(&fill))?;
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
    // No record may be lost even without a sync, because a kill does not empty the page cache.
    stored::check(&peer.bootstrap, &topic, written.records + next.records)
}
