//! The flags shared by all benchmarks that start brokers, and the alternating runs that they
//! configure.

use anyhow::{Context as _, Result};
use std::path::{Path, PathBuf};

use crate::peer::{Kind, Peer, Places};
use crate::process::{Steal, keep_cpus_awake, load_average};
use crate::report::Report;
use crate::target::{Durability, Target};

#[derive(Clone, Debug, clap::Args)]
pub struct Common {
    /// Measure only this broker
    #[arg(long)]
    pub only: Option<Kind>,
    /// The binary to measure [default: the one beside this program]
    #[arg(long, env = "OTTLA_BIN", value_name = "PATH")]
    pub ottla: Option<PathBuf>,
    /// Where the brokers keep their data while they are measured [default: the target folder]
    #[arg(long)]
    pub data: Option<PathBuf>,
    /// Also print the figures as JSON
    #[arg(long)]
    pub json: bool,
    /// Keep idle CPUs from halting, for latencies in a virtual machine; needs root
    #[arg(long)]
    pub awake: bool,
}

impl Common {
    pub fn places(&self) -> Result<Places> {
        let own = std::env::current_exe()?;
        let beside = own.parent().context("this program has a folder")?;
        let or_beside =
            |given: &Option<PathBuf>, name| given.clone().unwrap_or_else(|| beside.join(name));
        let data = or_beside(&self.data, "bench-data");
        std::fs::create_dir_all(&data)
            .with_context(|| format!("cannot make {}", data.display()))?;
        Ok(Places {
            ottla: or_beside(&self.ottla, "ottla"),
            kafka_server: in_clone("scripts/kafka-server"),
            data,
            sync_delay: std::time::Duration::ZERO,
        })
    }

    /// Runs the brokers alternately and prints the figures. After a failed run, no further pair
    /// starts.
    pub fn run_alternately(
        &self,
        pairs: u32,
        run: impl Fn(Kind, &Places, &mut Report) -> Result<()>,
    ) -> Result<()> {
        let mut failures = Vec::new();
        self.print(|places| {
            let mut report = Report::default();
            for pair in 1..=pairs {
                for kind in self.kinds() {
                    eprintln!("-- pair {pair}/{pairs}: {}", kind.name());
                    if let Err(error) = run(kind, places, &mut report) {
                        failures.push(format!("run {pair} of {} failed: {error:#}", kind.name()));
                    }
                }
                if !failures.is_empty() {
                    break;
                }
            }
            Ok(report)
        })?;
        anyhow::ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    }

    /// Like `run_alternately`, for a load on one fresh broker with these settings.
    pub fn loading(
        &self,
        pairs: u32,
        settings: &[&str],
        durability: Durability,
        load: impl Fn(&Target, &mut Report) -> Result<()>,
    ) -> Result<()> {
        self.say(durability);
        self.run_alternately(pairs, |kind, places, report| {
            let mut peer = Peer::start_with(kind, places, settings)?;
            load(&Target::of(&peer, durability), report).with_context(|| peer.log_tail())?;
            peer.stop().map(drop)
        })
    }

    pub fn say(&self, durability: Durability) {
        for kind in self.kinds() {
            println!("records on {}: {}", kind.name(), durability.describe(kind));
        }
    }

    /// Prints the figures of one run.
    pub fn print(&self, run: impl FnOnce(&Places) -> Result<Report>) -> Result<()> {
        let _awake = self.awake.then(keep_cpus_awake).transpose()?;
        let (before, steal) = (load_average(), Steal::begin());
        let report = run(&self.places()?)?;
        println!("{}", report.table());
        println!(
            "load average: {before:.1} before, {:.1} after; the host took {:.1} % of the CPUs",
            load_average(),
            steal.percent()
        );
        if self.json {
            println!("{}", serde_json::to_string_pretty(&report.lines())?);
        }
        Ok(())
    }

    pub fn kinds(&self) -> Vec<Kind> {
        match self.only {
            Some(kind) => vec![kind],
            None => vec![Kind::Ottla, Kind::ApacheKafka],
        }
    }
}

/// Resolves a path in the clone. scripts/bench runs in the clone's root, but this program may have
/// been built in another clone.
pub fn in_clone(path: &str) -> PathBuf {
    if Path::new("scripts/kafka-server").exists() {
        return path.into();
    }
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}
