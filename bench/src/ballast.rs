//! Warm memory for a measured write.
//!
//! A virtual machine gives free pages back to its host within seconds, and whoever touches them
//! next pays several times the cost of the write. Memory that is freed all at once before a run
//! would be cold again before the slower broker needs it. So a file holds the pages, and lets go of
//! as many as the page cache has grown by.

use anyhow::Result;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use crate::process::machine_bytes;

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// More than a broker writes between two looks.
const AHEAD_BYTES: u64 = 96 << 20;
/// The largest page of the page cache: a cut inside one would split it.
const STEP_BYTES: u64 = 2 << 20;

/// Runs `work`, which is expected to write so many bytes.
pub fn during<T>(folder: &Path, bytes: u64, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let held = bytes.min(machine_bytes("MemAvailable:")? / 2);
    let mut file = tempfile::tempfile_in(folder)?;
    // Holes that are read fill the page cache, and leave the disk nothing to write.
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
