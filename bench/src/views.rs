//! Measures the cost of reading a file into this process, without a broker: memory-mapped, and
//! copied into a buffer. ADR 3 draws the conclusions.
//!
//! The methods alternate over the same ranges, so that background load affects all equally. The
//! result is the lowest CPU time of several rounds. A copy costs several times more if the buffer
//! starts a few bytes after a page boundary, as the C library's large allocations do, so both
//! alignments are measured.

use anyhow::{Context as _, Result, ensure};
use ottla_storage::disk::{Budget, Disk, DiskFile, RealDisk};
use std::io::IoSlice;

use crate::runner::Run;

const SIZES_BYTES: [u64; 3] = [64 << 10, 256 << 10, 1 << 20];
const ROUNDS: usize = 5;

/// The access pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    /// Sequential ranges, reading every byte.
    Walk,
    /// Sequential ranges, reading only the first bytes of each.
    Headers,
    /// Like `Walk`, with the file not in the page cache.
    Cold,
    /// Independent ranges.
    Single,
}

const PASSES: [Pass; 4] = [Pass::Walk, Pass::Headers, Pass::Cold, Pass::Single];

/// Returns this thread's CPU time in nanoseconds.
fn cpu_time() -> Result<u64> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat")?;
    let first = text.split(' ').next().context("an empty schedstat")?;
    Ok(first.parse()?)
}

/// Checksums the bytes, like a log scan that verifies each batch's CRC.
fn look(pass: Pass, bytes: &[u8]) -> u32 {
    crc32c::crc32c(match pass {
        Pass::Headers => &bytes[..64],
        _ => bytes,
    })
}

/// How the file's bytes are accessed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    /// Read into a buffer that starts this many bytes after a page boundary.
    Read(usize),
    Mapped,
}

const WAYS: [Way; 3] = [Way::Read(0), Way::Read(16), Way::Mapped];
const PAGE_BYTES: usize = 4 << 10;

/// Returns the CPU-seconds per GB, and a checksum of the bytes read.
fn go_through(
    file: &dyn DiskFile,
    pass: Pass,
    size: u64,
    len_bytes: u64,
    way: Way,
) -> Result<(f64, u32)> {
    if pass == Pass::Cold {
        file.forget_clean()?;
    }
    let mut allocation = vec![0; size as usize + 2 * PAGE_BYTES];
    let page = allocation.as_ptr().align_offset(PAGE_BYTES);
    let (mut view, mut sum) = (None, 0u32);
    let began = cpu_time()?;
    for position in (0..len_bytes).step_by(size as usize) {
        let seen = match way {
            Way::Mapped => {
                if pass == Pass::Single {
                    view = None;
                }
                // The previous mapping is released after the new one is made, as in a log scan.
                look(pass, view.insert(file.view(position..position + size)?))
            }
            Way::Read(behind) => {
                let buffer = &mut allocation[page + behind..][..size as usize];
                let read = file.read_at(position, buffer)?;
                ensure!(read == buffer.len(), "the file is shorter than written");
                look(pass, buffer)
            }
        };
        sum = sum.wrapping_add(seen);
    }
    drop(view);
    let nanoseconds = cpu_time()? - began;
    Ok((nanoseconds as f64 / len_bytes as f64, sum))
}

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    let (folder, mebibytes) = (tempfile::tempdir_in(&run.places.data)?, run.amount(512.0));
    let disk = RealDisk::open(folder.path(), &Budget::for_process())?;
    let file = disk.create("segment")?;
    let piece: Vec<u8> = (0..1u32 << 20).map(|n| (n % 251) as u8).collect();
    for at in 0..mebibytes {
        file.write_at(at << 20, &[IoSlice::new(&piece)])?;
    }
    file.sync_data()?;
    for pass in PASSES {
        for size in SIZES_BYTES {
            let mut best = [f64::MAX; WAYS.len()];
            for _ in 0..ROUNDS {
                let mut sums = Vec::new();
                for (way, best) in WAYS.into_iter().zip(&mut best) {
                    let (seconds, sum) = go_through(&*file, pass, size, mebibytes << 20, way)?;
                    *best = seconds.min(*best);
                    sums.push(sum);
                }
                ensure!(sums.iter().all(|sum| *sum == sums[0]), "all see the same");
            }
            let [read, behind, mapped] = best;
            let row = format!("{pass:?}, {} KiB", size >> 10);
            run.add(&format!("{row}: read, CPU-s/GB"), read);
            run.add(&format!("{row}: misaligned, times that"), behind / read);
            run.add(&format!("{row}: mapped, times that"), mapped / read);
        }
    }
    Ok(())
}
