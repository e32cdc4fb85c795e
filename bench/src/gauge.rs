//! Measures the usage of the brokers, the machine's CPUs and the data disk during a load.

use anyhow::Result;
use std::fs;
use std::path::Path;
use std::time::Instant;

use crate::process::{Meter, machine_ticks};
use crate::target::Target;

#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub seconds: f64,
    /// The brokers' CPU time, as a [`Meter`] counts it.
    pub cpu_seconds: f64,
    /// The share of total CPU time that was not idle, over all processes.
    pub busy_percent: f64,
    /// The share of total CPU time that the brokers' JIT compiler threads used.
    pub compiling_percent: f64,
    /// Completed flush requests and writes per second, over all processes.
    pub disk: Option<[f64; 2]>,
}

pub struct Gauge<'a> {
    folder: Option<&'a Path>,
    disk: Option<[f64; 2]>,
    ticks: Vec<f64>,
    meter: Meter,
    began: Instant,
}

impl Gauge<'_> {
    pub fn start(target: &Target) -> Result<Gauge<'_>> {
        let folder = target.scratch.as_deref();
        Ok(Gauge {
            folder,
            meter: Meter::start(&target.pids)?,
            disk: folder.and_then(disk_counts),
            ticks: machine_ticks(),
            began: Instant::now(),
        })
    }

    pub fn read(&self) -> Result<Usage> {
        let seconds = self.began.elapsed().as_secs_f64();
        let ticks = machine_ticks().into_iter().zip(&self.ticks);
        let ticks: Vec<f64> = ticks.map(|(now, before)| now - before).collect();
        let idle: f64 = ticks.iter().skip(3).take(2).sum();
        let disk = self.disk.zip(self.folder.and_then(disk_counts));
        let (cpu_seconds, compiling) = self.meter.working_and_compiling()?;
        let cpus = std::thread::available_parallelism()?.get() as f64;
        Ok(Usage {
            seconds,
            cpu_seconds,
            busy_percent: 100.0 - idle * 100.0 / ticks.iter().sum::<f64>().max(1.0),
            compiling_percent: compiling * 100.0 / (seconds * cpus),
            disk: disk.map(|(before, now)| [0, 1].map(|at| (now[at] - before[at]) / seconds)),
        })
    }
}

/// Returns the disk's flush and write counts, or `None` if the directory is not on a block device,
/// as with tmpfs.
fn disk_counts(folder: &Path) -> Option<[f64; 2]> {
    let device = rustix::fs::stat(folder).ok()?.st_dev;
    let device = [rustix::fs::major(device), rustix::fs::minor(device)];
    flushes_and_writes(&fs::read_to_string("/proc/diskstats").ok()?, device)
}

fn flushes_and_writes(diskstats: &str, device: [u32; 2]) -> Option<[f64; 2]> {
    let device = device.map(|number| number.to_string());
    let mut lines = diskstats.lines().map(|line| line.split_whitespace());
    let fields: Vec<_> = lines
        .find(|line| line.clone().take(2).eq(&device))?
        .collect();
    Some([fields.get(18)?.parse().ok()?, fields.get(7)?.parse().ok()?])
}

#[cfg(test)]
mod tests {
    #[test]
    fn flushes_and_writes_are_those_of_the_device() {
        let text = " 254 0 vda 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17\n \
                    254 16 vdb 21 22 23 24 25 26 27 28 29 30 31 32 33 34 35 36 37\n";
        assert_eq!(
            super::flushes_and_writes(text, [254, 16]),
            Some([36.0, 25.0])
        );
        assert_eq!(super::flushes_and_writes(text, [254, 1]), None);
    }
}
