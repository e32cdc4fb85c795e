//! Benchmarks a backup to a directory, its restore and a link, against `cp` and `sync` of the same
//! bytes on the same disk. Each run starts with an empty page cache.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tempfile::TempDir;

use crate::cold::chill;
use crate::http::printed;
use crate::peer::{Kind, Peer, Places};
use crate::replay;
use crate::runner::Run;

const TOPIC: &str = "kept";
const PARTITIONS: i32 = 8;
const LINK_TIMEOUT: Duration = Duration::from_secs(1_800);

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    let (places, gigabytes) = (run.places, 10.0 * run.scale);
    let source = filled(places, gigabytes)?;
    let (expected, logs) = (ends(&source)?, source.folder().join("data"));
    let folder = TempDir::with_prefix_in("archive-", &places.data)?;
    let (archive, url) = (folder.path(), &*folder.path().to_string_lossy());
    let target = Peer::start(Kind::Ottla, places)?;
    let link = seconds(&logs, || catch_up(&source, &target))?;
    drop(target);
    let backup = seconds(&logs, || {
        printed(source.ottla().args(["backup", "create", url]))
    })?;
    drop(source);
    let copy = TempDir::with_prefix_in("copy-", &places.data)?;
    let disk = seconds(archive, || {
        printed(
            Command::new("cp")
                .args(["-r", "--reflink=never", url])
                .arg(copy.path()),
        )?;
        printed(Command::new("sync").arg("-f").arg(copy.path()))
    })?;
    drop(copy);
    let target = Peer::start(Kind::Ottla, places)?;
    let restore = seconds(archive, || {
        printed(target.ottla().args(["backup", "restore", url]))
    })?;
    ensure!(
        ends(&target)? == expected,
        "the restored topic ends elsewhere"
    );
    run.add("cp and sync, MB/s", gigabytes * 1e3 / disk);
    for (name, took) in [("backup", backup), ("restore", restore), ("link", link)] {
        run.add(&format!("{name}, times that rate"), disk / took);
    }
    Ok(())
}

fn catch_up(source: &Peer, target: &Peer) -> Result<()> {
    let (from, expected, began) = (&source.bootstrap, ends(source)?, Instant::now());
    let words = ["link", "create", "l", "--from", from, "--topics", TOPIC];
    printed(target.ottla().args(words))?;
    while !ends(target).is_ok_and(|ends| ends == expected) {
        ensure!(began.elapsed() < LINK_TIMEOUT, "the link does not catch up");
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn filled(places: &Places, gigabytes: f64) -> Result<Peer> {
    let peer = Peer::start(Kind::Ottla, places)?;
    peer.client()?.create_topic(TOPIC, PARTITIONS, &[])?;
    replay::run(&replay::Load {
        connections: PARTITIONS.try_into()?,
        partitions: PARTITIONS,
        ..replay::Load::new(&peer.bootstrap, TOPIC, 65_536, (gigabytes * 1e9) as u64)
    })?;
    Ok(peer)
}

fn ends(peer: &Peer) -> Result<Vec<i64>> {
    peer.client()?.wait_for_ends(TOPIC, PARTITIONS)
}

fn seconds<T>(input: &Path, work: impl FnOnce() -> Result<T>) -> Result<f64> {
    chill(input)?;
    let began = Instant::now();
    work()?;
    Ok(began.elapsed().as_secs_f64())
}
