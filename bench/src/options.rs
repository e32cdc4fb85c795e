//! The command line of the benchmark.

use anyhow::{Context as _, Result, ensure};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::peer::{Kind, Places};
use crate::target::Durability;

/// Measures Ottla, alone or beside Apache Kafka.
#[derive(Clone, Debug, clap::Parser)]
#[command(name = "ottla-bench", version)]
pub struct Options {
    /// Parts or groups to run, in this order; without any, the command lists them
    pub(crate) parts: Vec<String>,
    /// Factor for bytes and durations; below 0.1 it also reduces partitions and members
    #[arg(long, default_value_t = 1.0, value_parser = factor)]
    pub(crate) scale: f64,
    /// Runs on each broker [default: 3, or 1 for a part that is long or has rounds of its own]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) pairs: Option<u32>,
    /// Warm-up of a JVM for each part; it is three times as long after the JVM has started
    #[arg(long, default_value = "20s", value_parser = humantime::parse_duration)]
    pub(crate) warm_up: Duration,
    /// Duration of the part floor-sustained, such as 4h
    #[arg(long, default_value = "20s", value_parser = humantime::parse_duration)]
    pub(crate) sustain: Duration,
    /// Durability of both brokers in the group `equal`
    #[arg(long, default_value = "memory")]
    pub(crate) durability: Durability,
    /// Factor for the throughput and the operations of the modelled volume; it divides the latency
    #[arg(long, default_value_t = 1.0, value_parser = factor)]
    pub(crate) volume_speed: f64,
    /// Measure only this broker
    #[arg(long)]
    pub(crate) only: Option<Kind>,
    /// Compare with another Ottla binary instead of Apache Kafka
    #[arg(long, value_name = "PATH", conflicts_with_all = ["only", "bootstrap"])]
    pub(crate) against: Option<PathBuf>,
    /// Measure a running Kafka-compatible broker, without TLS or authentication
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "only")]
    pub(crate) bootstrap: Option<String>,
    /// That broker's process ID, to measure CPU time; comma-separated for a cluster
    #[arg(long, requires = "bootstrap", value_delimiter = ',')]
    pub(crate) pid: Vec<u32>,
    /// The binary to measure [default: the one beside this program]
    #[arg(long, env = "OTTLA_BIN", value_name = "PATH")]
    ottla: Option<PathBuf>,
    /// A further setting of Ottla's brokers; may be given several times
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// The folder for the brokers' data, the results and their page [default: in the target folder]
    #[arg(long)]
    data: Option<PathBuf>,
    /// Keep idle CPUs from halting, for latencies in a virtual machine; needs root
    #[arg(long)]
    pub(crate) awake: bool,
    /// Save the results in the manual and the README; without parts, only write those pages again
    #[arg(long, conflicts_with_all = ["only", "against", "bootstrap", "set", "volume_speed"])]
    pub(crate) publish: bool,
}

fn factor(text: &str) -> Result<f64> {
    let factor = text.parse()?;
    ensure!((0.001..=100.0).contains(&factor), "it is from 0.001 to 100");
    Ok(factor)
}

impl Options {
    pub(crate) fn places(&self) -> Result<Places> {
        let own = std::env::current_exe()?;
        let beside = own.parent().context("this program has a folder")?;
        let or_beside = |given: &Option<PathBuf>, name| {
            std::path::absolute(given.clone().unwrap_or_else(|| beside.join(name)))
        };
        let data = or_beside(&self.data, "bench-data")?;
        std::fs::create_dir_all(&data)
            .with_context(|| format!("cannot make {}", data.display()))?;
        Ok(Places {
            ottla: or_beside(&self.ottla, "ottla")?,
            kafka_server: in_clone("scripts/kafka-server"),
            data,
            ottla_settings: self.set.clone(),
        })
    }
}

/// Resolves a path in the clone. scripts/bench runs in the clone's root, but this program may have
/// been built in another clone.
pub(crate) fn in_clone(path: &str) -> PathBuf {
    if Path::new("scripts/kafka-server").exists() {
        return path.into();
    }
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}
