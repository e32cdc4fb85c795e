//! Benchmarks the broker's cost of keeping a topic as an Iceberg table: for records that are new to
//! the table, and for a commit of a few changed keys.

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
use crate::peer::{Kind, Peer, Places};
use crate::process::{Meter, peak_resident_bytes};
use crate::report::median;
use crate::runner::Run;
use crate::wire::{self, owned};

const TOPIC: &str = "orders";
const CHANGED_KEYS: usize = 1_000;
const SEND_RECORDS: u64 = 5_000;

/// A fresh broker with one topic of one partition.
struct Table {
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

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    let (places, records) = (run.places, run.amount(3e6));
    for kind in ["log", "state"] {
        let load = |cpus| Table::with(places, |table| table.load(kind, records, cpus));
        let (on_one, on_two) = (load("0")?, load("0,1")?);
        let mut add = |figure: &str, value| run.add(&format!("{kind} table: {figure}"), value);
        add("MB per CPU second", on_two.per_cpu_second);
        let gain = on_two.per_second / on_one.per_second;
        add("rate, two CPUs to one", gain);
    }
    let (few, commits) = (
        run.amount(3e5).max(CHANGED_KEYS as u64),
        run.count(25) as u32,
    );
    let mut sizes = Vec::new();
    for (name, keys) in [("1x", few), ("10x", 10 * few)] {
        let figures = Table::with(places, |table| table.commits(keys, commits))?;
        for (figure, unit, value) in figures {
            run.add(&format!("{name} the keys: {figure}, {unit}"), value);
        }
        sizes.push(figures);
    }
    for ((figure, _, small), (.., large)) in sizes[0].into_iter().zip(sizes[1]) {
        run.add(&format!("{figure}, 10x to 1x"), large / small);
    }
    Ok(())
}

impl Table {
    fn with<T>(places: &Places, measure: impl FnOnce(&mut Table) -> Result<T>) -> Result<T> {
        let mut run = Table::start(places)?;
        let figures = measure(&mut run).with_context(|| run.peer.log_tail())?;
        run.peer.stop()?;
        Ok(figures)
    }

    fn start(places: &Places) -> Result<Table> {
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
        Ok(Table {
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
    fn load(&mut self, kind: &str, records: u64, cpus: &str) -> Result<Rates> {
        let mut size_bytes = 0;
        for first in (0..records).step_by(SEND_RECORDS as usize) {
            size_bytes += self.produce(first..records.min(first + SEND_RECORDS))?;
        }
        printed(Command::new("taskset").args(["-apc", cpus, &self.peer.pid().to_string()]))?;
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
        self.load("state", keys, "0,1")?;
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
