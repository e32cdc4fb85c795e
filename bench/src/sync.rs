//! Measures the cost of a sync on this disk, without a broker, after an append to a growing file,
//! to a preallocated file and to a prewritten file.
//!
//! The three alternate within each round, so that background load affects all equally. Small syncs
//! of class `commit` use a prewritten file; ADR 12 explains why larger ones do not.

use anyhow::{Context as _, Result};
use hdrhistogram::Histogram;
use rustix::fs::FallocateFlags;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Instant;

const SIZES_BYTES: [usize; 4] = [4 << 10, 16 << 10, 128 << 10, 1 << 20];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tail {
    Growing,
    Reserved,
    Prewritten,
}

const TAILS: [Tail; 3] = [Tail::Growing, Tail::Reserved, Tail::Prewritten];

fn open(folder: &Path, tail: Tail, len_bytes: u64) -> Result<File> {
    let path = folder.join(format!("{tail:?}"));
    let file = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    match tail {
        Tail::Growing => {}
        Tail::Reserved => {
            rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, len_bytes)?;
        }
        Tail::Prewritten => {
            let zeros = vec![0; 1 << 20];
            for position in (0..len_bytes).step_by(zeros.len()) {
                file.write_all_at(&zeros, position)?;
            }
        }
    }
    file.sync_all()?;
    Ok(file)
}

/// The durations of the syncs and of the writes to one file, in microseconds.
type Times = (Histogram<u64>, Histogram<u64>);

/// Appends `rounds` times to a file of each kind, and returns the durations in the same order.
fn measure(folder: &Path, tails: &[Tail], size: usize, rounds: u32) -> Result<Vec<Times>> {
    let folder = tempfile::tempdir_in(folder)?;
    let payload = vec![b'x'; size];
    let len_bytes = (size as u64 * u64::from(rounds)).next_multiple_of(1 << 20);
    let mut files = Vec::new();
    for tail in tails {
        let times: Times = (Histogram::new(3)?, Histogram::new(3)?);
        files.push((open(folder.path(), *tail, len_bytes)?, times));
    }
    for round in 0..u64::from(rounds) {
        for (file, (syncs, writes)) in &mut files {
            let began = Instant::now();
            file.write_all_at(&payload, round * size as u64)?;
            let written = Instant::now();
            file.sync_data()?;
            syncs.record(written.elapsed().as_micros() as u64)?;
            writes.record((written - began).as_micros() as u64)?;
        }
    }
    Ok(files.into_iter().map(|(_, times)| times).collect())
}

/// Returns the microseconds of the cheapest kind of sync: 4 KiB in a prewritten file.
pub fn smallest_us(folder: &Path, rounds: u32) -> Result<Histogram<u64>> {
    let mut times = measure(folder, &[Tail::Prewritten], SIZES_BYTES[0], rounds)?;
    Ok(times.remove(0).0)
}

/// Measures each size with the three kinds of file, and prints a table.
pub fn run(folder: &Path, rounds: u32) -> Result<()> {
    println!("| written before the sync | tail | median, us | 99th percentile, us | write, us |");
    println!("|---|---|---|---|---|");
    for size in SIZES_BYTES {
        for (tail, (syncs, writes)) in TAILS.iter().zip(measure(folder, &TAILS, size, rounds)?) {
            println!(
                "| {} KiB | {tail:?} | {} | {} | {} |",
                size >> 10,
                syncs.value_at_quantile(0.5),
                syncs.value_at_quantile(0.99),
                writes.value_at_quantile(0.5),
            );
        }
    }
    Ok(())
}
