//! Reads a process's resource usage from `/proc`: memory, file descriptors, memory maps, threads
//! and CPU time.

use anyhow::{Context as _, Result};
use std::time::Duration;

/// A snapshot of one process's resource usage.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub resident_bytes: u64,
    pub descriptors: usize,
    pub maps: usize,
    pub threads: usize,
    /// The CPU time since the process started.
    pub cpu: Duration,
}

impl std::fmt::Display for Usage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{:.1} MiB resident, {} descriptors, {} maps, {} threads, {:?} of CPU",
            self.resident_bytes as f64 / f64::from(1 << 20),
            self.descriptors,
            self.maps,
            self.threads,
            self.cpu
        )
    }
}

/// Returns the resource usage of a running process.
pub fn of(pid: u32) -> Result<Usage> {
    let status = read(pid, "status")?;
    let field = |name: &str| -> Result<u64> {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let number = line.and_then(|line| line.split_whitespace().next());
        Ok(number.with_context(|| format!("no {name}"))?.parse()?)
    };
    Ok(Usage {
        resident_bytes: field("VmRSS:")? * 1024,
        descriptors: descriptors(pid)?,
        maps: read(pid, "maps")?.lines().count(),
        threads: field("Threads:")?.try_into()?,
        cpu: cpu(pid)?,
    })
}

pub fn descriptors(pid: u32) -> Result<usize> {
    Ok(std::fs::read_dir(format!("/proc/{pid}/fd"))?.count())
}

/// User and system time, in the kernel's ticks of 10 ms.
fn cpu(pid: u32) -> Result<Duration> {
    let stat = read(pid, "stat")?;
    // The program name may contain any character, but ends at the last parenthesis.
    let (_, fields) = stat.rsplit_once(") ").context("no name in stat")?;
    let ticks: u64 = fields
        .split(' ')
        .skip(11)
        .take(2)
        .map(str::parse::<u64>)
        .sum::<Result<u64, _>>()?;
    Ok(Duration::from_millis(ticks * 10))
}

/// Returns the number of voluntary context switches of a process's threads, and whether all threads
/// are sleeping.
pub fn sleeps(pid: u32) -> Result<(u64, bool)> {
    let (mut count, mut all_sleep) = (0, true);
    for thread in ottla_testkit::process::threads_of(pid)? {
        // A thread may have ended since it was listed.
        let status = read(thread, "status").unwrap_or_default();
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
        count += field("voluntary_ctxt_switches:").map_or(Ok(0), |it| it.trim().parse())?;
        all_sleep &= !field("State:").is_some_and(|state| state.trim().starts_with('R'));
    }
    Ok((count, all_sleep))
}

fn read(pid: u32, file: &str) -> Result<String> {
    let path = format!("/proc/{pid}/{file}");
    std::fs::read_to_string(&path).with_context(|| path)
}
