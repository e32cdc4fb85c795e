//! Keeps memory warm for a measured write.
//!
//! A virtual machine returns free pages to its host within seconds, and the next access to them
//! costs several times as much as the write itself. Memory that is freed all at once before a run
//! would be cold again before the slower broker needs it. A ballast file therefore holds the pages,
//! and releases them at the rate at which the page cache grows.

use anyhow::Result;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use crate::process::machine_bytes;

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// How many bytes the ballast releases ahead of the page cache's growth: more than a broker writes
/// between two polls.
const AHEAD_BYTES: u64 = 96 << 20;
/// The largest page size of the page cache. Truncating inside such a page would split it.
const STEP_BYTES: u64 = 2 << 20;

/// Runs `work`, which is expected to write `bytes` bytes, while a ballast file releases warm memory
/// for it.
pub(crate) fn during<T>(folder: &Path, bytes: u64, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let held = bytes.min(machine_bytes("MemAvailable:")? / 2);
    let mut file = tempfile::tempfile_in(folder)?;
    // Reading a sparse file fills the page cache without any disk writes.
    file.set_len(held + held.min(AHEAD_BYTES))?;
    let mut chunk = vec![0; 256 << 10];
    while file.read(&mut chunk)? > 0 {}
    file.set_len(held)?;
    let (working, ended) = mpsc::channel();
    std::thread::scope(|scope| {
        let releasing = scope.spawn(move || release(&file, held, &ended));
        let result = work();
        drop(working);
        crate::joined(releasing).and(result)
    })
}

fn release(file: &File, mut held: u64, ended: &Receiver<()>) -> Result<()> {
    loop {
        let before = machine_bytes("Cached:")?;
        if ended.recv_timeout(LOOK_EVERY) != Err(RecvTimeoutError::Timeout) {
            return Ok(());
        }
        let steps = held / STEP_BYTES;
        held = held.saturating_sub(machine_bytes("Cached:")?.saturating_sub(before));
        if held / STEP_BYTES < steps {
            file.set_len(held / STEP_BYTES * STEP_BYTES)?;
        }
    }
}
