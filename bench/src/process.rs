//! Reads a process's resource usage from `/proc`.

use anyhow::{Context as _, Result};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Ticks per second of the times in `/proc/PID/stat`; fixed on Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// User and system time of a process so far, in seconds.
pub(crate) fn cpu_seconds(pid: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The process name in parentheses may contain any character, so fields are counted from after
    // it.
    let (_, fields) = stat.rsplit_once(") ").context("a stat line has a name")?;
    let field = |index: usize| {
        fields
            .split(' ')
            .nth(index)
            .and_then(|text| text.parse().ok())
    };
    let (user, system): (f64, f64) = (field(11).context("utime")?, field(12).context("stime")?);
    Ok((user + system) / TICKS_PER_SECOND)
}

/// Measures the CPU time of processes since its creation, from the scheduler's per-thread
/// nanoseconds. A JVM's JIT compiler threads are excluded, because a long-running broker no longer
/// pays for them.
pub(crate) struct Meter {
    pids: Vec<u32>,
    by_thread: BTreeMap<PathBuf, f64>,
    by_ticks: f64,
}

impl Meter {
    pub(crate) fn start(pids: &[u32]) -> Result<Meter> {
        let (mut by_thread, mut by_ticks) = (BTreeMap::new(), 0.0);
        for pid in pids {
            by_ticks += cpu_seconds(*pid).with_context(|| format!("there is no process {pid}"))?;
            for thread in fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
                // A thread may exit while it is being read.
                if let Ok(seconds) = scheduled_seconds(&thread.path()) {
                    by_thread.insert(thread.path(), seconds);
                }
            }
        }
        Ok(Meter {
            pids: pids.to_vec(),
            by_thread,
            by_ticks,
        })
    }

    /// Returns the CPU-seconds since the start, or NaN if there are no processes.
    pub(crate) fn seconds(&self) -> Result<f64> {
        Ok(self.working_and_compiling()?.0)
    }

    /// Returns the same as `seconds`, and the CPU-seconds of the JIT compiler threads.
    pub(crate) fn working_and_compiling(&self) -> Result<(f64, f64)> {
        if self.pids.is_empty() {
            return Ok((f64::NAN, f64::NAN));
        }
        let now = Meter::start(&self.pids)?;
        let since = |(thread, seconds)| seconds - self.by_thread.get(thread).unwrap_or(&0.0);
        let exact: f64 = now.by_thread.iter().map(since).sum();
        // Only the tick counts include threads that have exited. User and system time are each
        // rounded down, so a difference of more than two ticks is the work of such threads.
        let coarse = now.by_ticks - self.by_ticks;
        let rounding = 2.0 * self.pids.len() as f64 / TICKS_PER_SECOND;
        let all = if coarse > exact + rounding {
            coarse
        } else {
            exact
        };
        let compiles = |thread: &Path| {
            fs::read(thread.join("comm")).is_ok_and(|name| name.ends_with(b" CompilerThre\n"))
        };
        let compilers = now.by_thread.iter().filter(|(thread, _)| compiles(thread));
        let compiling: f64 = compilers.map(since).sum();
        Ok((all - compiling, compiling))
    }
}

fn scheduled_seconds(thread: &Path) -> Result<f64> {
    let text = fs::read_to_string(thread.join("schedstat"))?;
    Ok(text.split(' ').next().context("a time")?.parse::<f64>()? / 1e9)
}

/// CPU time of the calling thread so far.
pub(crate) fn thread_cpu_seconds() -> Result<f64> {
    // Sleep briefly, because the scheduler updates a thread's time when it leaves the core.
    std::thread::sleep(std::time::Duration::from_micros(1));
    scheduled_seconds(Path::new("/proc/thread-self"))
}

/// Describes the machine's processors, memory and kernel.
pub(crate) fn machine() -> Result<String> {
    let processors = fs::read_to_string("/proc/cpuinfo")?;
    let model = processors
        .lines()
        .find_map(|line| line.strip_prefix("model name\t: "));
    let release = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    Ok(format!(
        "{} CPUs ({}), {:.0} GB of memory, Linux {}",
        std::thread::available_parallelism()?,
        model.unwrap_or(std::env::consts::ARCH),
        machine_bytes("MemTotal:")? as f64 / 1e9,
        release.split('.').take(2).collect::<Vec<_>>().join("."),
    ))
}

/// Raises the descriptor limit to its maximum. Thousands of members need a connection each, and
/// shells often allow only 1,024.
pub(crate) fn allow_all_descriptors() -> Result<()> {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// Resident memory now, in bytes.
pub(crate) fn resident_bytes(pid: u32) -> Result<u64> {
    bytes_in(&format!("/proc/{pid}/status"), "VmRSS:")
}

/// Returns the resident memory of a process that is not the page cache of its files, in bytes.
pub(crate) fn anonymous_bytes(pid: u32) -> Result<u64> {
    bytes_in(&format!("/proc/{pid}/status"), "RssAnon:")
}

/// Returns the peak resident memory of a process, in bytes.
pub(crate) fn peak_resident_bytes(pid: u32) -> Result<u64> {
    bytes_in(&format!("/proc/{pid}/status"), "VmHWM:")
}

/// Returns the value of `key` in `/proc/meminfo`, in bytes.
pub(crate) fn machine_bytes(key: &str) -> Result<u64> {
    bytes_in("/proc/meminfo", key)
}

fn bytes_in(file: &str, key: &str) -> Result<u64> {
    let status = fs::read_to_string(file)?;
    let line = status
        .lines()
        .find(|line| line.starts_with(key))
        .context("a status line")?;
    let kib: u64 = line
        .split_whitespace()
        .nth(1)
        .context("a number")?
        .parse()?;
    Ok(kib * 1024)
}

/// Returns the bytes read from disk on behalf of the process, including by `sendfile`.
pub(crate) fn read_bytes(pid: u32) -> Result<u64> {
    let io = fs::read_to_string(format!("/proc/{pid}/io"))?;
    let line = io
        .lines()
        .find_map(|line| line.strip_prefix("read_bytes: "));
    Ok(line.context("read_bytes")?.parse()?)
}

/// Returns the number of a process's open file descriptors.
pub(crate) fn open_descriptors(pid: u32) -> Result<usize> {
    Ok(fs::read_dir(format!("/proc/{pid}/fd"))?.count())
}

/// Returns the number of a process's memory mappings, including those of the program and its heap.
pub(crate) fn maps(pid: u32) -> Result<usize> {
    Ok(fs::read_to_string(format!("/proc/{pid}/maps"))?
        .lines()
        .count())
}

pub(crate) fn threads(pid: u32) -> Result<usize> {
    Ok(fs::read_dir(format!("/proc/{pid}/task"))?.count())
}

/// Returns the disk space allocated to the files below `folder`, including preallocated space.
pub(crate) fn allocated_bytes(folder: &Path) -> Result<u64> {
    let mut sum = 0;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        // A file may be deleted while it is being read.
        let Ok(metadata) = entry.metadata() else {
            continue;
        };
        sum += metadata.blocks() * 512;
        if metadata.is_dir() {
            sum += allocated_bytes(&entry.path())?;
        }
    }
    Ok(sum)
}

/// Returns the ticks of all CPUs: user, nice, system, idle, iowait, irq, softirq and steal.
fn machine_ticks() -> Vec<f64> {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    let columns = text.split_whitespace().skip(1).take(8);
    columns.filter_map(|ticks| ticks.parse().ok()).collect()
}

/// Measures CPU steal time since its creation. Above a few percent, the 99th percentile of a
/// latency reflects the host instead of the broker.
pub(crate) struct Steal([f64; 2]);

impl Steal {
    pub(crate) fn begin() -> Steal {
        let ticks = machine_ticks();
        let stolen = ticks.get(7).copied().unwrap_or(f64::NAN);
        Steal([stolen, ticks.iter().sum()])
    }

    pub(crate) fn percent(&self) -> f64 {
        let Steal([stolen, all]) = Steal::begin();
        (stolen - self.0[0]) / (all - self.0[1]) * 100.0
    }
}

/// Keeps idle CPUs from halting while the returned file is open. A busy host takes milliseconds to
/// wake a halted CPU.
pub(crate) fn keep_cpus_awake() -> Result<fs::File> {
    const PATH: &str = "/dev/cpu_dma_latency";
    let mut file = fs::File::options().write(true).open(PATH).context(PATH)?;
    std::io::Write::write_all(&mut file, &0i32.to_ne_bytes())?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    #[test]
    fn our_own_process_has_used_something() {
        let pid = std::process::id();
        assert!(super::cpu_seconds(pid).unwrap() >= 0.0);
        let resident = super::resident_bytes(pid).unwrap();
        assert!(resident > 100_000 && resident <= super::peak_resident_bytes(pid).unwrap());
    }
}
