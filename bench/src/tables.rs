//! Benchmarks the broker's cost of keeping a topic as an Iceberg table: for records that are new to
//! the table, and for a commit of a few changed keys.
//! `docs/contributing/benchmarks/features.md` has the method.

mod orders;
mod snapshots;

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_client::producer::{DeliveryResult, Producer};
use ottla_client::record::Record;
use ottla_state::Cut;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::http::printed;
use crate::nap;
use crate::options::Common;
use crate::peer::{Kind, Peer, Places};
use crate::process::{Meter, peak_resident_bytes};
use crate::report::{Report, median};
use crate::wire::{self, owned};

#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    #[command(flatten)]
    common: Common,
    /// Records of about 200 bytes for each measurement of throughput
    #[arg(long, default_value_t = 3_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    records: u64,
    /// Keys of the small table; the large one has ten times as many
    #[arg(long, default_value_t = 300_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(CHANGED_KEYS as u64..))]
    keys: u64,
    /// Commits of changed keys for each table
    #[arg(long, default_value_t = 25, value_parser = clap::value_parser!(u32).range(1..))]
    commits: u32,
    /// Pairs of runs on one and on two CPUs, for each kind of table
    #[arg(long, default_value_t = 3)]
    pairs: u32,
}

const TOPIC: &str = "orders";
const CHANGED_KEYS: usize = 1_000;
const SEND_RECORDS: u64 = 5_000;

/// A fresh broker with one topic of one partition.
struct Run {
    peer: Peer,
    /// The broker's `ottla.table.url`.
    directory: TempDir,
    producer: Producer,
    schema_id: i32,
    chance: StdRng,
    end_offset: i64,
}

/// The MB that got into a table.
struct Rates {
    per_cpu_second: f64,
    per_second: f64,
}

pub fn run(plan: &Plan) -> Result<()> {
    plan.common.print(|places| {
        let mut report = Report::default();
        let mut add = |figure: &str, value| report.add(Kind::Ottla, figure, value);
        for kind in ["log", "state"] {
            eprintln!("-- ottla.table={kind}");
            let rates = Run::with(places, |run| run.load(kind, plan.records, None))?;
            add(
                &format!("{kind} table: MB per CPU second"),
                rates.per_cpu_second,
            );
            let mut ratios = Vec::new();
            for _ in 0..plan.pairs {
                let on = |cpus| Run::with(places, |run| run.load(kind, plan.records, Some(cpus)));
                let on_one = on("0")?.per_second;
                ratios.push(on("0,1")?.per_second / on_one);
            }
            if let Some(ratio) = median(&ratios) {
                add(&format!("{kind} table: rate, two CPUs to one"), ratio);
            }
        }
        let mut sizes = Vec::new();
        for (name, keys) in [("1x", plan.keys), ("10x", 10 * plan.keys)] {
            eprintln!("-- {keys} keys");
            let figures = Run::with(places, |run| run.commits(keys, plan.commits))?;
            for (figure, unit, value) in figures {
                add(&format!("{name} the keys: {figure}, {unit}"), value);
            }
            sizes.push(figures);
        }
        for ((figure, _, small), (.., large)) in sizes[0].into_iter().zip(sizes[1]) {
            add(&format!("{figure}, 10x to 1x"), large / small);
        }
        Ok(report)
    })
}

impl Run {
    fn with<T>(places: &Places, measure: impl FnOnce(&mut Run) -> Result<T>) -> Result<T> {
        let mut run = Run::start(places)?;
        let figures = measure(&mut run).with_context(|| run.peer.log_tail())?;
        run.peer.stop()?;
        Ok(figures)
    }

    fn start(places: &Places) -> Result<Run> {
        let directory = TempDir::with_prefix_in("tables-", std::path::absolute(&places.data)?)?;
        let url = format!("ottla.table.url={}", directory.path().display());
        let peer = Peer::start_with(Kind::Ottla, places, &[&url])?;
        peer.client()?.create_topic(TOPIC, 1, &[])?;
        let http = peer.http();
        let url = format!("http://{http}/schema-registry/subjects/{TOPIC}-value/versions");
        let body = json!({"schema": orders::SCHEMA}).to_string();
        let mut curl = Command::new("curl");
        let registered = printed(curl.args(["-sSf", "--noproxy", "*", "--json", &body, &url]))?;
        let schema_id = serde_json::from_str::<Value>(&registered)?["id"].as_i64();
        let cluster = wire::cluster(&peer.bootstrap)?;
        Ok(Run {
            peer,
            directory,
            producer: Producer::new(cluster),
            schema_id: schema_id.context("the schema has no id")?.try_into()?,
            chance: StdRng::seed_from_u64(1),
            end_offset: 0,
        })
    }

    /// Writes an order for each number, and returns the bytes of their keys and values.
    fn produce(&mut self, numbers: impl Iterator<Item = u64>) -> Result<usize> {
        let order = |number| orders::order(self.schema_id, number, &mut self.chance);
        let records = Vec::from_iter(numbers.map(order));
        for result in self.producer.send(TOPIC, &records)? {
            match result {
                DeliveryResult::Stored { offset, .. } => self.end_offset = offset + 1,
                DeliveryResult::Refused(error) | DeliveryResult::Unknown(error) => Err(error)?,
            }
        }
        let size = |record: &Record| record.key.iter().chain(&record.value).map(Vec::len).sum();
        Ok(records.iter().map(size).fold(0, usize::saturating_add))
    }

    fn wait_for_commit(&self) -> Result<Value> {
        let cut = Cut(vec![self.end_offset]).to_string();
        snapshots::wait_for(self.directory.path(), &cut)
    }

    /// Writes records with distinct keys, and then turns the table on. From then on the broker runs
    /// only on `cpus`.
    fn load(&mut self, kind: &str, records: u64, cpus: Option<&str>) -> Result<Rates> {
        let mut size_bytes = 0;
        for first in (0..records).step_by(SEND_RECORDS as usize) {
            size_bytes += self.produce(first..records.min(first + SEND_RECORDS))?;
        }
        if let Some(cpus) = cpus {
            printed(Command::new("taskset").args(["-apc", cpus, &self.peer.pid().to_string()]))?;
        }
        let began = Instant::now();
        let meter = Meter::start(&[self.peer.pid()])?;
        let settings = [
            ("ottla.table", kind),
            ("ottla.table.commit.interval.ms", "1000"),
        ];
        self.peer.client()?.set_topic(TOPIC, &owned(&settings))?;
        let summary = self.wait_for_commit()?;
        let seconds = meter.seconds()?;
        // Records that do not fit the schema would go to the table of errors, at another cost.
        let is_whole = summary["ottla.rows"].as_str() == Some(&records.to_string());
        ensure!(is_whole, "the table lacks rows: {summary}");
        let size_mb = size_bytes as f64 / 1e6;
        Ok(Rates {
            per_cpu_second: size_mb / seconds,
            per_second: size_mb / began.elapsed().as_secs_f64(),
        })
    }

    /// Changes random keys of a state table, and returns the figures with their names and units.
    fn commits(&mut self, keys: u64, count: u32) -> Result<[(&'static str, &'static str, f64); 5]> {
        self.load("state", keys, None)?;
        let (mut times_ms, mut sizes_kb) = (Vec::new(), Vec::new());
        let mut known = snapshots::files(self.directory.path())?;
        let mut meter = Meter::start(&[self.peer.pid()])?;
        for _ in 0..count {
            let changed = rand::seq::index::sample(&mut self.chance, keys as usize, CHANGED_KEYS);
            self.produce(changed.into_iter().map(|number| number as u64))?;
            self.wait_for_commit()?;
            // Work that follows a commit, such as deleting old files, belongs to it.
            nap(Duration::from_millis(200))?;
            times_ms.push(meter.seconds()? * 1e3);
            meter = Meter::start(&[self.peer.pid()])?;
            let files = snapshots::files(self.directory.path())?;
            let added = files.iter().filter(|(path, _)| !known.contains_key(*path));
            sizes_kb.push(added.map(|(_, size_bytes)| *size_bytes as f64 / 1e3).sum());
            known = files;
        }
        let mean = |samples: &[f64]| samples.iter().sum::<f64>() / f64::from(count);
        let middle = |samples: &[f64]| median(samples).context("no commits");
        let peak_mb = peak_resident_bytes(self.peer.pid())? as f64 / 1e6;
        Ok([
            ("median CPU time of a commit", "ms", middle(&times_ms)?),
            ("mean CPU time of a commit", "ms", mean(&times_ms)),
            ("median size of a commit", "KB", middle(&sizes_kb)?),
            ("mean size of a commit", "KB", mean(&sizes_kb)),
            ("peak resident memory", "MB", peak_mb),
        ])
    }
}
