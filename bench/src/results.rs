//! The file of results: all samples of each part's last measurement. Limits and descriptions are
//! not stored; they come from the table of parts.

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use crate::http::printed;
use crate::options::{Options, in_clone};
use crate::parts::{Limit, Part};
use crate::peer::Kind;
use crate::report::{Report, median};
use crate::runner::Side;
use crate::{page, process};

/// If an open loop's median latency is higher than this, the broker is not keeping up.
const QUEUED_MS: f64 = 100.0;

#[derive(Serialize, Deserialize)]
pub(crate) struct Measured {
    pub(crate) sides: Vec<String>,
    /// The programs and the machine.
    pub(crate) conditions: String,
    /// The date, and the options that change the figures.
    pub(crate) method: String,
    pub(crate) scale: f64,
    #[serde(default)]
    has_other_volume_speed: bool,
    pub(crate) pairs: usize,
    pub(crate) steal_percent: Option<f64>,
    pub(crate) figures: Vec<Figure>,
    pub(crate) failures: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Figure {
    pub(crate) name: String,
    /// The samples by side and run. A failed run leaves a gap, so that pairs stay aligned.
    samples: [Vec<Option<f64>>; 2],
}

impl Figure {
    pub(crate) fn of(&self, side: usize) -> Vec<f64> {
        self.samples[side].iter().flatten().copied().collect()
    }

    pub(crate) fn ratios(&self) -> Vec<f64> {
        let pairs = self.samples[0].iter().zip(&self.samples[1]);
        let ratios = pairs.filter_map(|(ours, theirs)| Some((*ours)? / (*theirs)?));
        ratios.filter(|ratio| ratio.is_finite()).collect()
    }
}

fn version(side: &Side) -> Result<String> {
    Ok(match side.kind {
        Kind::Ottla => printed(Command::new(&side.places.ottla).arg("--version"))?,
        Kind::ApacheKafka => format!("Apache Kafka {}", side.places.kafka_version()?),
    })
}

impl Measured {
    pub(crate) fn new(
        options: &Options,
        part: &Part,
        sides: &[&mut Side],
        pairs: usize,
    ) -> Result<Measured> {
        let mut programs = Vec::new();
        for side in sides.iter().filter(|_| options.bootstrap.is_none()) {
            programs.push(version(side)?.trim().to_owned());
        }
        let (_, client) = rdkafka::util::get_rdkafka_version();
        programs.push(format!("librdkafka {client}"));
        let mut method = humantime::format_rfc3339(SystemTime::now()).to_string()[..10].to_owned();
        method += &format!(", scale {}, runs of each broker: {pairs}", options.scale);
        if part.takes_durability() {
            method += &format!(", durability: {}", options.durability.promise());
        }
        if sides.iter().any(|side| side.kind != Kind::Ottla) {
            method += &format!(", warm-up: {} s", options.warm_up.as_secs());
        }
        let has_other_volume_speed = part.needs_volume() && options.volume_speed != 1.0;
        if has_other_volume_speed {
            method += &format!(", speed of the volume: {}", options.volume_speed);
        }
        method.extend(options.awake.then_some(", idle CPUs kept awake"));
        method.extend(options.set.iter().map(|line| format!(", `{line}`")));
        Ok(Measured {
            sides: sides.iter().map(|side| side.name.clone()).collect(),
            conditions: format!("{} on {}", programs.join(", "), process::machine()?),
            method,
            scale: options.scale,
            has_other_volume_speed,
            pairs,
            steal_percent: None,
            figures: Vec::new(),
            failures: Vec::new(),
        })
    }

    pub(crate) fn add(&mut self, side: usize, run: usize, report: &Report) {
        for (name, value) in report.medians() {
            let known = self.figures.iter().position(|one| one.name == name);
            let index = known.unwrap_or_else(|| {
                self.figures.push(Figure {
                    name: name.to_owned(),
                    samples: [vec![None; self.pairs], vec![None; self.pairs]],
                });
                self.figures.len() - 1
            });
            self.figures[index].samples[side][run] = value.is_finite().then_some(value);
        }
    }

    pub(crate) fn figure(&self, name: &str) -> Option<&Figure> {
        self.figures.iter().find(|figure| figure.name == name)
    }

    /// Whether a side fell behind in an open loop. Only open-loop medians have this suffix.
    pub(crate) fn was_starved(&self, side: usize) -> bool {
        let mut figures = self.figures.iter();
        figures.any(|one| one.name.ends_with(" p50, ms") && median(&one.of(side)) > Some(QUEUED_MS))
    }

    /// Returns the part's limits. They are set for the volume's standard speed only.
    pub(crate) fn limits(&self, part: &Part) -> &'static [(&'static str, Limit)] {
        match self.has_other_volume_speed {
            true => &[],
            false => part.limits,
        }
    }

    /// Lists the limits that the first side has missed, unless that is not Ottla or the scale is so
    /// small that the run only tries the part. A figure that was not measured counts as missed.
    pub(crate) fn beyond_limits(&self, part: &Part) -> Vec<String> {
        let applies = self.sides[0] == Kind::Ottla.name() && self.scale >= 0.1;
        let samples = |name| self.figure(name).map_or(Vec::new(), |one| one.of(0));
        let limits = self.limits(part).iter();
        let missed = limits.filter(|(name, limit)| applies && !limit.is_met(&samples(name)));
        let told = missed.map(|(name, limit)| format!("not met: {name} {limit}"));
        told.collect()
    }
}

pub(crate) struct Results {
    is_published: bool,
    file: PathBuf,
    page: PathBuf,
    by_id: BTreeMap<String, Measured>,
}

impl Results {
    /// Reads the published results, or those in the folder `data`.
    pub(crate) fn open(is_published: bool, data: &Path) -> Result<Results> {
        let [file, page] = match is_published {
            true => ["bench/results.json", "docs/reference/benchmarks.md"].map(in_clone),
            false => ["results.json", "results.md"].map(|name| data.join(name)),
        };
        let mut by_id = BTreeMap::new();
        if file.exists() {
            let advice = || format!("cannot read {}; delete it", file.display());
            by_id = serde_json::from_slice(&fs::read(&file)?).with_context(advice)?;
        }
        Ok(Results {
            is_published,
            file,
            page,
            by_id,
        })
    }

    pub(crate) fn replace(&mut self, part: &Part, measured: Measured) -> Result<()> {
        self.by_id.insert(part.id.to_owned(), measured);
        self.save()
    }

    pub(crate) fn save(&self) -> Result<()> {
        // Each part has a line, so that a diff shows which were measured again.
        let line = |(id, one)| Ok(format!("{id:?}: {}", serde_json::to_string(one)?));
        let lines = self.by_id.iter().map(line).collect::<Result<Vec<_>>>()?;
        write(&self.file, &format!("{{\n{}\n}}\n", lines.join(",\n")))?;
        write(&self.page, &page::whole(&self.by_id))?;
        eprintln!("-- saved in {}", self.page.display());
        if let Some(table) = page::headline(&self.by_id).filter(|_| self.is_published) {
            let readme = in_clone("README.md");
            let text = page::with_headline(&fs::read_to_string(&readme)?, &table)?;
            write(&readme, &text)?;
        }
        Ok(())
    }
}

/// Writes a file atomically, because a run may be interrupted.
fn write(path: &Path, text: &str) -> Result<()> {
    let partial = path.with_extension("partial");
    let written = fs::write(&partial, text).and_then(|()| fs::rename(&partial, path));
    written.with_context(|| format!("cannot write {}", path.display()))
}
