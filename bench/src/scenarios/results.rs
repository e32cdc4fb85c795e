//! Every sample of the last run of each scenario, in a file, and the page that follows from it.
//! Aims and descriptions are not saved: they are the table's.

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::table::{Aim, Book, Scenario, Syncs};
use super::{Plan, Side, plot};
use crate::peer::Kind;
use crate::process;
use crate::report::{Report, median, short};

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
    /// By side and turn. A failed turn leaves a gap, so that pairs stay pairs.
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

    pub(super) fn add(&mut self, side: usize, turn: usize, report: &Report) {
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
            self.figures[index].samples[side][turn] = value.is_finite().then_some(value);
        }
    }

    /// The aims that apply, each with the samples it is about. Ratios are aims beside Kafka only.
    fn aims(&self, scenario: &Scenario) -> Vec<(&'static str, Aim, Vec<f64>)> {
        let beside_kafka = self
            .sides
            .get(1)
            .is_some_and(|name| name == Kind::ApacheKafka.name());
        let aims = scenario
            .aims
            .iter()
            .filter(|(_, aim)| beside_kafka || !aim.is_ratio());
        let with_samples = |&(name, aim): &(&'static str, Aim)| {
            let samples = match self.figures.iter().find(|figure| figure.name == name) {
                Some(figure) if aim.is_ratio() => figure.ratios(),
                Some(figure) => figure.of(0),
                None => Vec::new(),
            };
            (name, aim, samples)
        };
        aims.map(with_samples).collect()
    }

    /// What was not measured is not met.
    pub(super) fn missed(&self, scenario: &Scenario) -> Vec<String> {
        let missed = self
            .aims(scenario)
            .into_iter()
            .filter(|(_, aim, samples)| !aim.is_met(samples));
        missed
            .map(|(name, aim, _)| format!("not met: {name} {aim}"))
            .collect()
    }

    pub(super) fn section(&self, scenario: &Scenario) -> String {
        let Scenario {
            id, title, what, ..
        } = scenario;
        let warm_up = self
            .warm_up_seconds
            .map(|seconds| format!(", warm-up {seconds} s"));
        let steal = self
            .steal_percent
            .map(|percent| format!("; the host took {percent:.0} % of the CPUs"));
        let mut text = format!(
            "## {id}: {title}\n\n{what}\n\nDurability: {}.\n\
             Scale {}, turns {}{}, load average before {:.1}{}.\n\n",
            self.durability.join("; "),
            self.scale,
            self.turns,
            warm_up.unwrap_or_default(),
            self.load_average,
            steal.unwrap_or_default(),
        );
        let paired = self.sides.len() == 2;
        let ratio = if paired { " | ratio" } else { "" };
        text += &format!("| figure | {}{ratio} | aim |\n", self.sides.join(" | "));
        text += &format!("{}|\n", "|---".repeat(if paired { 5 } else { 3 }));
        let aims = self.aims(scenario);
        for figure in &self.figures {
            let mut cells = vec![figure.name.clone(), cell(&figure.of(0))];
            if paired {
                cells.extend([cell(&figure.of(1)), cell(&figure.ratios())]);
            }
            let own = aims.iter().filter(|(name, ..)| *name == figure.name);
            let verdicts = own.map(|(_, aim, samples)| match aim.is_met(samples) {
                true => format!("{aim} met"),
                false if samples.is_empty() => aim.to_string(),
                false => format!("**{aim} missed**"),
            });
            cells.push(verdicts.collect::<Vec<_>>().join(", "));
            text += &format!("| {} |\n", cells.join(" | "));
        }
        // Where no turn came to its end, the failures say it all.
        let aims = aims.iter().filter(|_| !self.figures.is_empty());
        for (name, aim, _) in aims.filter(|(.., samples)| samples.is_empty()) {
            text += &format!("\nNot measured: {name} {aim}.\n");
        }
        for failure in &self.failures {
            text += &format!("\n**{failure}**\n");
        }
        text
    }
}

/// The least, the median and the most.
fn spread(samples: &[f64]) -> Option<[f64; 3]> {
    let all = || samples.iter().copied();
    Some([
        all().reduce(f64::min)?,
        median(samples)?,
        all().reduce(f64::max)?,
    ])
}

fn cell(samples: &[f64]) -> String {
    match spread(samples).map(|three| three.map(short)) {
        None => "-".to_owned(),
        Some([least, median, most]) if least == most => median,
        Some([least, median, most]) => format!("{median} ({least}–{most})"),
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
        // A line for each scenario, so that a diff shows which were run again.
        let line = |(id, one)| Ok(format!("{id:?}: {}", serde_json::to_string(one)?));
        let lines = self.by_id.iter().map(line).collect::<Result<Vec<_>>>()?;
        self.write("json", &format!("{{\n{}\n}}\n", lines.join(",\n")))?;
        let (mut sections, mut rows, mut absent) = (String::new(), Vec::new(), Vec::new());
        let mut machines = BTreeMap::<_, Vec<_>>::new();
        let (mut aims, mut met) = (0, 0);
        for scenario in self.book.scenarios {
            let Some(measured) = self.by_id.get(scenario.id) else {
                absent.push(scenario.id);
                continue;
            };
            machines
                .entry(&measured.machine)
                .or_default()
                .push(scenario.id);
            sections += &format!("\n{}", measured.section(scenario));
            for (name, aim, samples) in measured.aims(scenario) {
                aims += 1;
                met += usize::from(aim.is_met(&samples));
                if let Some(ratios) = spread(&samples).filter(|_| aim.is_ratio()) {
                    rows.push(plot::Row {
                        id: scenario.id,
                        name,
                        aim,
                        ratios,
                    });
                }
            }
        }
        let Book { name, preface, .. } = self.book;
        let mut page = format!(
            "{preface}\n`scripts/bench {name}` writes this page from [{name}.json]({name}.json). \
             {met} of {aims} aims are met.\n"
        );
        for (machine, ids) in machines {
            page += &format!("\nMeasured with {machine}: {}.\n", ids.join(", "));
        }
        if !absent.is_empty() {
            page += &format!("\nNot run: {}.\n", absent.join(", "));
        }
        if !rows.is_empty() {
            self.write("svg", &plot::draw(&rows))?;
            page += &format!("\n![The ratios of the tables below, and their aims]({name}.svg)\n");
        }
        self.write("md", &(page + &sections))
    }

    /// Whole or not at all: a run may be interrupted.
    fn write(&self, extension: &str, text: &str) -> Result<()> {
        let (partial, path) = (self.path("partial"), self.path(extension));
        let written = fs::write(&partial, text).and_then(|()| fs::rename(&partial, &path));
        written.with_context(|| format!("cannot write {}", path.display()))
    }
}
