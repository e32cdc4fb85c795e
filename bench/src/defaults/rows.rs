//! The rows of the comparison and their figures, as they are saved.

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;

use crate::peer::Kind;
use crate::target::Durability;

/// The rates of the open loops, in records per second.
pub(super) const RATES: [(f64, &str); 2] = [(2_000.0, "2,000"), (10_000.0, "10,000")];

/// Above these shares of the machine's CPU time, a broker is considered CPU-starved.
const BUSY_PERCENT: f64 = 90.0;
const COMPILING_PERCENT: f64 = 5.0;
/// If an open loop overruns its planned duration by more than this, requests were queueing.
const OVERRUN_PERCENT: f64 = 10.0;

/// The shape of the workload.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum,
)]
pub(super) enum Shape {
    #[value(name = "1")]
    One,
    #[value(name = "64")]
    Dozens,
    #[value(name = "1000")]
    Thousand,
    /// Requests of 1 MB to eight partitions of one broker
    Large,
}

impl Shape {
    /// Returns the shapes in run order. A thousand partitions come last, because ext4 creates files
    /// slowly right after many were deleted.
    pub(super) fn all_with(brokers: usize) -> &'static [Shape] {
        match brokers {
            1 => &[Shape::One, Shape::Dozens, Shape::Large, Shape::Thousand],
            _ => &[Shape::One, Shape::Dozens, Shape::Thousand],
        }
    }

    pub(super) fn partitions(self) -> i32 {
        match self {
            Shape::One => 1,
            Shape::Dozens => 64,
            Shape::Thousand => 1000,
            Shape::Large => 8,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Shape::One => "1",
            Shape::Dozens => "64",
            Shape::Thousand => "1,000",
            Shape::Large => "8, requests of 1 MB",
        }
    }
}

#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum,
)]
pub(super) enum Side {
    /// Ottla on the disk as it is
    Fast,
    /// Ottla with 2 ms more for each sync; needs strace
    Slow,
    /// Ottla without syncs, on three brokers
    Memory,
    /// Apache Kafka
    Kafka,
}

impl Side {
    pub(super) fn all_with(brokers: usize) -> &'static [Side] {
        match brokers {
            1 => &[Side::Fast, Side::Slow, Side::Kafka],
            _ => &[Side::Fast, Side::Slow, Side::Memory, Side::Kafka],
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Side::Fast => "Ottla",
            Side::Slow => "Ottla, slow disk",
            Side::Memory => "Ottla, class `memory`",
            Side::Kafka => Kind::ApacheKafka.name(),
        }
    }

    pub(super) fn kind(self) -> Kind {
        match self {
            Side::Kafka => Kind::ApacheKafka,
            _ => Kind::Ottla,
        }
    }

    pub(super) fn durability(self) -> Durability {
        match self {
            Side::Fast | Side::Slow => Durability::Commit,
            Side::Memory | Side::Kafka => Durability::Memory,
        }
    }

    pub(super) fn sync_delay(self) -> Duration {
        Duration::from_millis(if self == Side::Slow { 2 } else { 0 })
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) brokers: usize,
    pub(super) shape: Shape,
    pub(super) side: Side,
    pub(super) conditions: Vec<String>,
    pub(super) steal_percent: f64,
    /// `None` if the row failed.
    pub(super) figures: Option<Figures>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Figures {
    /// One result for each of [`RATES`]; empty for [`Shape::Large`].
    pub(super) open_loops: Vec<OpenLoop>,
    pub(super) peak: Peak,
    /// The result of the bare loop (the baseline without a broker), for the sides that sync.
    pub(super) bare: Option<Bare>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct OpenLoop {
    pub(super) median_ms: f64,
    pub(super) p99_ms: f64,
    /// Whether some records got no response, so that the true latencies may be higher.
    pub(super) was_cut_off: bool,
    /// The disk's flush requests and writes per second.
    pub(super) disk: Option<[f64; 2]>,
    pub(super) busy_percent: f64,
    pub(super) compiling_percent: f64,
    /// By how much the time until the last response exceeded the plan.
    pub(super) overrun_percent: f64,
}

impl OpenLoop {
    pub(super) fn is_starved(&self) -> bool {
        self.was_cut_off
            || self.busy_percent > BUSY_PERCENT
            || self.compiling_percent > COMPILING_PERCENT
            || self.overrun_percent > OVERRUN_PERCENT
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Peak {
    pub(super) megabytes_per_second: f64,
    pub(super) cpu_seconds_per_gigabyte: f64,
    /// The mean size of the stored batches, if known.
    pub(super) batch_bytes: Option<usize>,
    pub(super) busy_percent: f64,
    pub(super) compiling_percent: f64,
}

impl Figures {
    /// Whether the brokers were CPU-starved at the peak. Busy CPUs are expected there and do not
    /// count, but brokers that were starved in the lightest open loop are starved at the peak too.
    pub(super) fn peak_is_starved(&self) -> bool {
        self.peak.compiling_percent > COMPILING_PERCENT
            || self.open_loops.first().is_some_and(OpenLoop::is_starved)
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Bare {
    pub(super) megabytes_per_second: f64,
    pub(super) cpu_seconds_per_gigabyte: f64,
    /// The median response time with one record in flight: one write and one sync.
    pub(super) sync_ms: f64,
}

/// All rows, in table order.
#[derive(Default)]
pub(super) struct Rows(Vec<Row>);

impl Rows {
    pub(super) fn open(folder: &Path) -> Result<Rows> {
        let path = folder.join("defaults.json");
        if !path.exists() {
            return Ok(Rows::default());
        }
        let advice = || format!("{}: delete it, or choose another --out", path.display());
        Ok(Rows(
            serde_json::from_slice(&std::fs::read(&path)?).with_context(advice)?,
        ))
    }

    pub(super) fn all(&self) -> &[Row] {
        &self.0
    }

    pub(super) fn figures(&self, brokers: usize, shape: Shape, side: Side) -> Option<&Figures> {
        let found = self
            .0
            .iter()
            .find(|row| row.key() == (brokers, shape, side));
        found?.figures.as_ref()
    }

    pub(super) fn replace(&mut self, row: Row) {
        self.0.retain(|other| other.key() != row.key());
        self.0.push(row);
        self.0.sort_by_key(Row::key);
    }

    /// Serialises one row per line, so that a diff shows which rows were rerun.
    pub(super) fn json(&self) -> Result<String> {
        let lines = self.0.iter().map(serde_json::to_string);
        let lines = lines.collect::<Result<Vec<_>, _>>()?;
        Ok(format!("[\n{}\n]\n", lines.join(",\n")))
    }
}

impl Row {
    fn key(&self) -> (usize, Shape, Side) {
        (self.brokers, self.shape, self.side)
    }
}
