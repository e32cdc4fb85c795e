//! Measures a disk without a broker: whether it has settled, and the most that it can make durable.

use anyhow::Result;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use rustix::fs::{FallocateFlags, Mode, OFlags};
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

const PAGE_BYTES: usize = 4 << 10;
const WRITE_BYTES: usize = 1 << 20;
/// A small sync that takes longer has waited for other work.
const QUICK: Duration = Duration::from_millis(20);
const SETTLE_MAX: Duration = Duration::from_secs(60);
/// A loop that overwrites zeros has this many bytes in all its files.
const ZEROS_BYTES: u64 = 128 << 20;
const RESERVE_STEP_BYTES: u64 = 16 << 20;

/// Makes everything on the folder's file system durable.
pub(crate) fn sync(folder: &Path) -> Result<()> {
    Ok(rustix::fs::syncfs(File::open(folder)?)?)
}

/// Syncs the file system, and waits until small syncs have been quick for the time `calm`. A disk
/// goes on with the writes and deletions of a run after the run has ended.
pub(crate) fn settle(folder: &Path, calm: Duration) -> Result<()> {
    sync(folder)?;
    let file = tempfile::tempfile_in(folder)?;
    let (began, mut calm_since) = (Instant::now(), Instant::now());
    while calm_since.elapsed() < calm && began.elapsed() < SETTLE_MAX.min(60 * calm) {
        let before = Instant::now();
        file.write_all_at(&[1; PAGE_BYTES], 0)?;
        file.sync_data()?;
        if before.elapsed() > QUICK {
            calm_since = Instant::now();
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// A way to make writes of 1 MiB durable.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    /// Append into reserved space and call `fdatasync`, as a segment does.
    Buffered,
    /// Append into reserved space with `O_DIRECT` and `O_DSYNC`.
    Direct,
    /// Like `Direct`, but overwrite zeros.
    OverZeros,
}

/// The ways, each with its number of files and threads.
const LOOPS: [(Way, u64); 6] = [
    (Way::Buffered, 8),
    (Way::Buffered, 64),
    (Way::Direct, 4),
    (Way::Direct, 16),
    (Way::OverZeros, 4),
    (Way::OverZeros, 16),
];

/// Runs each loop for `span`, after `settle`. Returns the MB/s of the best.
pub(crate) fn best_durable_loop(
    folder: &Path,
    span: Duration,
    settle: impl Fn() -> Result<()>,
) -> Result<f64> {
    let mut allocation = vec![0; WRITE_BYTES + PAGE_BYTES];
    StdRng::seed_from_u64(1).fill_bytes(&mut allocation);
    let data = &allocation[allocation.as_ptr().align_offset(PAGE_BYTES)..][..WRITE_BYTES];
    let mut best = 0.0f64;
    for (way, count) in LOOPS {
        let ring_bytes = (way == Way::OverZeros).then_some(ZEROS_BYTES / count);
        let files = (0..count).map(|_| create(folder, way, data, ring_bytes.unwrap_or(0)));
        let files = files.collect::<Result<Vec<_>>>()?;
        settle()?;
        let began = Instant::now();
        let bytes = std::thread::scope(|scope| {
            let work = |file| scope.spawn(move || write(file, way, data, ring_bytes, began + span));
            let threads = Vec::from_iter(files.iter().map(work));
            threads.into_iter().map(crate::joined).sum::<Result<u64>>()
        })?;
        best = best.max(bytes as f64 / 1e6 / began.elapsed().as_secs_f64());
    }
    Ok(best)
}

/// Creates a file without a name, and writes its first `len_bytes`.
fn create(folder: &Path, way: Way, data: &[u8], len_bytes: u64) -> Result<File> {
    let mut flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    flags.set(OFlags::DIRECT | OFlags::DSYNC, way != Way::Buffered);
    let file = File::from(rustix::fs::open(folder, flags, Mode::RUSR | Mode::WUSR)?);
    for position in (0..len_bytes).step_by(WRITE_BYTES) {
        file.write_all_at(data, position)?;
    }
    Ok(file)
}

/// Returns the bytes that it has made durable until `end`.
fn write(file: &File, way: Way, data: &[u8], ring: Option<u64>, end: Instant) -> Result<u64> {
    let mut bytes = 0;
    while bytes == 0 || Instant::now() < end {
        if ring.is_none() && bytes % RESERVE_STEP_BYTES == 0 {
            rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, bytes, RESERVE_STEP_BYTES)?;
        }
        file.write_all_at(data, ring.map_or(bytes, |ring_bytes| bytes % ring_bytes))?;
        if way == Way::Buffered {
            file.sync_data()?;
        }
        bytes += data.len() as u64;
    }
    Ok(bytes)
}
