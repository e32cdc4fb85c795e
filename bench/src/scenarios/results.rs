//! Stores all samples of each scenario's last run in a file, and generates the page from them.
//! Limits and descriptions are not stored; they come from the scenario table.

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::table::{Book, SCENARIOS, Scenario, Syncs};
use super::{Plan, Side, plot};
use crate::options::in_clone;
use crate::peer::Kind;
use crate::report::{Report, cell, median, spread};
use crate::{pages, process};

/// If an open loop's median latency is higher than this, the broker is not keeping up.
const QUEUED_MS: f64 = 100.0;

#[derive(Serialize, Deserialize)]
pub(super) struct Measured {
    sides: Vec<String>,
    durability: Vec<String>,
    machine: String,
    load_average: f64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) steal_percent: Option<f64>,
    scale: f64,
    turns: usize,
    warm_up_seconds: Option<u32>,
    figures: Vec<Figure>,
    pub(super) failures: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Figure {
    name: String,
    /// The samples by side and run. A failed run leaves a gap, so that pairs stay aligned.
    samples: [Vec<Option<f64>>; 2],
}

impl Figure {
    fn of(&self, side: usize) -> Vec<f64> {
        self.samples[side].iter().flatten().copied().collect()
    }

    fn ratios(&self) -> Vec<f64> {
        let pairs = self.samples[0].iter().zip(&self.samples[1]);
        let ratios = pairs.filter_map(|(ours, theirs)| Some((*ours)? / (*theirs)?));
        ratios.filter(|ratio| ratio.is_finite()).collect()
    }
}

impl Measured {
    pub(super) fn new(plan: &Plan, scenario: &Scenario, sides: &[Side]) -> Result<Measured> {
        let durability = |side: &Side| {
            let besides = match (scenario.syncs, side.kind) {
                (Syncs::Coordinator, Kind::Ottla) => " for records, and its coordinator syncs",
                (Syncs::Coordinator, _) => " for records, and its coordinator's defaults",
                _ => "",
            };
            let records = plan.durability_of(scenario).describe(side.kind);
            format!("{} with {records}{besides}", side.name)
        };
        let (_, client) = rdkafka::util::get_rdkafka_version();
        let mut machine = format!("{}, librdkafka {client}", process::machine()?);
        if plan.choice.common.awake {
            machine += ", idle CPUs kept awake";
        }
        let other = sides.iter().find(|side| side.kind != Kind::Ottla);
        if let Some(kafka) = other.filter(|_| plan.bootstrap.is_none()) {
            machine += &format!(", Apache Kafka {}", kafka.places.kafka_version()?);
        }
        Ok(Measured {
            sides: sides.iter().map(|side| side.name.clone()).collect(),
            durability: sides.iter().map(durability).collect(),
            machine,
            load_average: process::load_average(),
            steal_percent: None,
            scale: plan.choice.scale,
            turns: plan.pairs as usize,
            warm_up_seconds: other.map(|_| plan.warm_up),
            figures: Vec::new(),
            failures: Vec::new(),
        })
    }

    pub(super) fn add(&mut self, side: usize, run: usize, report: &Report) {
        for line in report.lines() {
            let value = line.kafka.unwrap_or(line.ottla);
            let known = self.figures.iter().position(|one| one.name == line.figure);
            let index = known.unwrap_or_else(|| {
                let samples = [vec![None; self.turns], vec![None; self.turns]];
                self.figures.push(Figure {
                    name: line.figure,
                    samples,
                });
                self.figures.len() - 1
            });
            self.figures[index].samples[side][run] = value.is_finite().then_some(value);
        }
    }

    fn figure(&self, name: &str) -> Option<&Figure> {
        self.figures.iter().find(|figure| figure.name == name)
    }

    fn is_beside_kafka(&self) -> bool {
        self.sides
            .get(1)
            .is_some_and(|name| name == Kind::ApacheKafka.name())
    }

    /// Whether Kafka fell behind in an open loop. Only open-loop medians have names with this
    /// suffix.
    fn kafka_was_starved(&self) -> bool {
        let mut medians = self
            .figures
            .iter()
            .filter(|one| one.name.ends_with(" p50, ms"));
        self.is_beside_kafka() && medians.any(|one| median(&one.of(1)) > Some(QUEUED_MS))
    }

    /// Lists the limits that were missed. A figure that was not measured counts as missed.
    pub(super) fn beyond_limits(&self, book: &Book, scenario: &Scenario) -> Vec<String> {
        let mut limits = book.limits_of(scenario);
        limits.retain(|(name, limit)| {
            !self
                .figure(name)
                .is_some_and(|one| limit.is_met(&one.of(0)))
        });
        let told = |(name, limit)| format!("not met: {name} {limit}");
        limits.into_iter().map(told).collect()
    }

    /// Returns this scenario's rows for the plot.
    fn plotted(&self, scenario: &Scenario) -> Vec<plot::Row> {
        if !self.is_beside_kafka() || self.kafka_was_starved() {
            return Vec::new();
        }
        let own = plot::FIGURES.iter().filter(|(id, _)| *id == scenario.id);
        let row = |&(id, name)| {
            let ratios = spread(&self.figure(name)?.ratios())?;
            Some(plot::Row { id, name, ratios })
        };
        own.filter_map(row).collect()
    }

    fn table(&self, book: &Book, scenario: &Scenario) -> String {
        let (paired, limits) = (self.sides.len() == 2, book.limits_of(scenario));
        let ratio = if paired { " | ratio" } else { "" };
        let limit = if limits.is_empty() { "" } else { " | limit" };
        let mut text = pages::head(&format!(
            "figure | {}{ratio}{limit}",
            self.sides.join(" | ")
        ));
        let starved = self.kafka_was_starved();
        for figure in &self.figures {
            let mut cells = vec![figure.name.clone(), cell(&figure.of(0))];
            if paired {
                let marked = starved && !figure.name.starts_with("the bare loop's ack");
                let mark = if marked { " †" } else { "" };
                cells.extend([cell(&figure.of(1)) + mark, cell(&figure.ratios()) + mark]);
            }
            if !limits.is_empty() {
                let own = limits.iter().find(|(name, _)| *name == figure.name);
                cells.push(match own {
                    Some((_, limit)) if limit.is_met(&figure.of(0)) => limit.to_string(),
                    Some((_, limit)) => format!("**{limit}**"),
                    None => String::new(),
                });
            }
            text += &format!("| {} |\n", cells.join(" | "));
        }
        if starved {
            text += "\n† Kafka was starved here: it did not keep up with the open loop. These \
                     figures do not show what it does with enough CPUs and a warm JVM.\n";
        }
        text
    }

    pub(super) fn section(&self, book: &Book, scenario: &Scenario) -> String {
        let Scenario {
            id, title, what, ..
        } = scenario;
        let warm_up = self
            .warm_up_seconds
            .map(|seconds| format!(" Warm-up: {seconds} s."));
        let steal = self
            .steal_percent
            .map(|percent| format!(" CPU time stolen by the hypervisor: {percent:.0} %."));
        let mut text = format!(
            "## {id}: {title}\n\n{what}\n\nDurability: {}.\n\
             Scale: {}. Runs per broker: {}.{} Load average before the run: {:.1}.{}\n\n",
            self.durability.join("; "),
            self.scale,
            self.turns,
            warm_up.unwrap_or_default(),
            self.load_average,
            steal.unwrap_or_default(),
        );
        text += &self.table(book, scenario);
        for failure in &self.failures {
            text += &format!("\n**{failure}**\n");
        }
        text
    }
}

pub(super) struct Results<'a> {
    book: &'a Book,
    folder: &'a Path,
    by_id: BTreeMap<String, Measured>,
}

impl<'a> Results<'a> {
    pub(super) fn open(book: &'a Book, folder: &'a Path) -> Result<Results<'a>> {
        fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
        let mut results = Results {
            book,
            folder,
            by_id: BTreeMap::new(),
        };
        let path = results.path("json");
        if path.exists() {
            let advice = || format!("{}: delete it, or choose another --out", path.display());
            results.by_id = serde_json::from_slice(&fs::read(&path)?).with_context(advice)?;
        }
        Ok(results)
    }

    pub(super) fn path(&self, extension: &str) -> PathBuf {
        self.folder.join(self.book.name).with_extension(extension)
    }

    pub(super) fn replace(&mut self, scenario: &Scenario, measured: Measured) -> Result<()> {
        self.by_id.insert(scenario.id.to_owned(), measured);
        self.save()
    }

    pub(super) fn save(&self) -> Result<()> {
        ensure!(
            !self.by_id.is_empty(),
            "no results in {}",
            self.folder.display()
        );
        // Write one scenario per line, so that a diff shows which were rerun.
        let line = |(id, one)| Ok(format!("{id:?}: {}", serde_json::to_string(one)?));
        let lines = self.by_id.iter().map(line).collect::<Result<Vec<_>>>()?;
        self.write("json", &format!("{{\n{}\n}}\n", lines.join(",\n")))?;
        let (mut sections, mut rows, mut absent) = (String::new(), Vec::new(), Vec::new());
        let mut machines = BTreeMap::<_, Vec<_>>::new();
        for scenario in self.book.scenarios {
            let Some(measured) = self.by_id.get(scenario.id) else {
                absent.push(scenario.id);
                continue;
            };
            machines
                .entry(&measured.machine)
                .or_default()
                .push(scenario.id);
            sections += &format!("\n{}", measured.section(self.book, scenario));
            rows.extend(measured.plotted(scenario));
        }
        let Book { name, preface, .. } = self.book;
        let mut page = format!(
            "{preface}\n`scripts/bench {name}` writes this page from [{name}.json]({name}.json).\n"
        );
        for (machine, ids) in machines {
            page += &format!("\nMeasured with {machine}: {}.\n", ids.join(", "));
        }
        if !absent.is_empty() {
            page += &format!("\nNot run: {}.\n", absent.join(", "));
        }
        if !rows.is_empty() {
            self.write("svg", &plot::draw(&rows))?;
            page += &format!("\n![The main ratios of the tables below]({name}.svg)\n");
        }
        let manual = in_clone("docs/contributing/benchmarks").canonicalize().ok();
        if *name == SCENARIOS.name && self.folder.canonicalize().ok() == manual {
            pages::write_part("docs/reference/benchmarks.md", name, &self.summary())?;
        }
        self.write("md", &(page + &sections))
    }

    /// Returns the figures that `summary.txt` selects, as the table for the page of results.
    fn summary(&self) -> String {
        let row = |line: &str| {
            let (id, rest) = line.split_once(" | ")?;
            let (name, label) = rest.split_once(" | ")?;
            let measured = self.by_id.get(id).filter(|one| one.is_beside_kafka())?;
            let figure = measured.figure(name)?;
            let [ottla, kafka] = [0, 1].map(|side| cell(&figure.of(side)));
            let mark = if measured.kafka_was_starved() {
                " †"
            } else {
                ""
            };
            Some(format!("| {label} | {ottla} | {kafka}{mark} | {id} |\n"))
        };
        let rows: String = include_str!("summary.txt")
            .lines()
            .filter_map(row)
            .collect();
        pages::head("measurement | Ottla | Kafka | scenario") + &rows
    }

    fn write(&self, extension: &str, text: &str) -> Result<()> {
        pages::write(&self.path(extension), text)
    }
}
