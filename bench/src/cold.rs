//! Benchmarks a consumer that catches up on data that is only on disk, while a producer keeps
//! running.
//!
//! The old data is evicted from the page cache by syncing each file and calling `fadvise`. The
//! broker's disk reads are then counted, to prove that the data was cold.

use anyhow::{Context as _, Result};
use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use crate::report::Report;
use crate::target::Target;
use crate::{drain, paced, process, replay, stored};

const BATCH_BYTES: usize = 262_144;

/// A producer writes `bytes_per_second` during the read. It is first measured `alone`.
pub(crate) fn measure(
    target: &Target,
    bytes: u64,
    bytes_per_second: f64,
    alone: Duration,
    report: &mut Report,
) -> Result<()> {
    let topic = target.topic(1, &[])?;
    let fill = replay::Load::new(&target.bootstrap, &topic, BATCH_BYTES, bytes);
    let written = replay::run(&fill)?;
    chill(&target.log_dir()?.join(format!("{topic}-0")))?;
    let old = drain::Load::whole(&target.bootstrap, &topic, BATCH_BYTES, written.records)?;
    let pid = *target.pids.first().context("the broker's process")?;
    let catch_up = || {
        let before = process::read_bytes(pid)?;
        Ok((drain::run(&old)?, process::read_bytes(pid)? - before))
    };
    let name = "during the catch-up";
    let ((read, from_disk), cpu, _) = target.writing(bytes, || {
        paced::beside(target, bytes_per_second, alone, name, report, catch_up)
    })?;
    stored::agree(&target.bootstrap, &topic, written.records, read.records)?;
    let mut add = |figure: &str, value: f64| report.add(figure, value);
    let gigabytes = read.bytes as f64 / 1e9;
    add(
        "catch-up, MB/s",
        gigabytes * 1000.0 / read.elapsed.as_secs_f64(),
    );
    add(
        "catch-up: of it read from the disk, %",
        from_disk as f64 / read.bytes as f64 * 100.0,
    );
    add(
        "catch-up: broker CPU-s/GB, the producer's included",
        cpu / gigabytes,
    );
    Ok(())
}

/// Evicts all files below `folder` from the page cache.
pub(crate) fn chill(folder: &Path) -> Result<()> {
    for entry in fs::read_dir(folder).with_context(|| folder.display().to_string())? {
        let path = entry?.path();
        if path.is_dir() {
            chill(&path)?;
            continue;
        }
        let file = match File::open(path) {
            // A checkpoint has removed an old snapshot.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            file => file?,
        };
        file.sync_all()?;
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    Ok(())
}
