//! The throughput of one broker under the replayer, until the last acknowledgement and until the
//! disk has everything.

use anyhow::Result;
use std::time::Instant;

use crate::peer::Kind;
use crate::runner::Run;
use crate::target::Target;
use crate::tier::rate;
use crate::{disk, replay, stored};

const SECONDS_MAX: f64 = 8.0;
const BYTES_ON_DISK: f64 = 3e9;
/// A volume gets what it can write in this time.
const SECONDS_OF_VOLUME: f64 = 6.0;
const SECONDS_OF_LOOP: f64 = 1.5;

/// A row's name, its batch size and its number of partitions.
const ROWS: [(&str, usize, i32); 3] = [
    ("16 KB", 16_384, 12),
    ("200 KB", 200_000, 64),
    ("1 MB", 1_000_000, 12),
];

pub(super) fn measure(run: &mut Run<'_>, target: &Target) -> Result<()> {
    let of_volume = target.volumes.first().map(|it| it.megabytes_per_second());
    let bytes = run.amount(of_volume.map_or(BYTES_ON_DISK, |mb| mb * 1e6 * SECONDS_OF_VOLUME));
    let mut of_last_row = 0.0;
    for (name, batch_bytes, partitions) in ROWS {
        let topic = target.topic(partitions, &[])?;
        let load = replay::Load {
            connections: partitions as usize,
            partitions,
            acks: -1,
            time_max: Some(run.span(SECONDS_MAX)),
            ..replay::Load::new(&target.bootstrap, &topic, batch_bytes, bytes)
        };
        if !run.warming {
            run.settle(target)?;
        }
        let (done, synced) = target.writing(bytes, || {
            let (done, acknowledged) = (replay::run(&load)?, Instant::now());
            target.sync()?;
            let synced = rate(done.bytes, done.elapsed + acknowledged.elapsed());
            Ok((done, synced))
        })?;
        stored::check(&target.bootstrap, &topic, done.records)?;
        let acknowledged = rate(done.bytes, done.elapsed);
        run.add(&format!("{name}: until acknowledged, MB/s"), acknowledged);
        if target.scratch.is_some() {
            run.add(&format!("{name}: until synced, MB/s"), synced);
        }
        of_last_row = synced;
        target.clean()?;
    }
    if let Some(folder) = target.scratch.as_ref().filter(|_| run.kind == Kind::Ottla) {
        let span = run.span(SECONDS_OF_LOOP);
        let bare = disk::best_durable_loop(folder, span, || run.settle(target))?;
        run.add("the best durable loop, MB/s", bare);
        run.add("1 MB: until synced, share of that loop", of_last_row / bare);
    }
    Ok(())
}
