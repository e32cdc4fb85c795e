//! The samples of each part, as they are saved, and the files that are written from them.

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::{Part, page};
use crate::options::in_clone;
use crate::pages;

/// The folder of the published results.
pub(super) const MANUAL: &str = "docs/contributing/benchmarks";

/// The figures that the headline and the aims refer to.
pub(super) const CPU: &str = "broker CPU, % of a core";
pub(super) const MEMORY: &str = "broker memory, MB";
pub(super) const P99: &str = "99th percentile from send to receipt, ms";
pub(super) const SYNC: &str = "median of a sync, ms";

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Section {
    pub(super) part: Part,
    /// The number of partitions of an equal load, or 0.
    pub(super) partitions: i32,
    pub(super) title: String,
    /// The sentences that describe the load.
    pub(super) load: String,
    pub(super) conditions: String,
    /// What is compared. Ratios are those of the first column to each other one.
    pub(super) columns: Vec<String>,
    pub(super) figures: Vec<Figure>,
    /// The samples that describe the circumstances, and are not compared.
    pub(super) notes: BTreeMap<String, Vec<f64>>,
    /// The columns that did not sustain the offered rate in at least one load.
    pub(super) behind: BTreeSet<String>,
    /// Why the part did not finish.
    pub(super) failure: Option<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Figure {
    pub(super) name: String,
    /// The samples by column. Those with the same index are a pair.
    samples: BTreeMap<String, Vec<f64>>,
}

impl Figure {
    pub(super) fn of(&self, column: &str) -> &[f64] {
        self.samples.get(column).map_or(&[], Vec::as_slice)
    }
}

impl Section {
    pub(super) fn new(part: Part, partitions: i32, conditions: String) -> Section {
        Section {
            part,
            partitions,
            title: format!("{part:?}"),
            load: String::new(),
            conditions,
            columns: Vec::new(),
            figures: Vec::new(),
            notes: BTreeMap::new(),
            behind: BTreeSet::new(),
            failure: Some("it was interrupted".to_owned()),
        }
    }

    pub(super) fn add(&mut self, name: &str, column: &str, value: f64) {
        eprintln!("{column}: {name}: {value:.2}");
        if !self.columns.iter().any(|known| known == column) {
            self.columns.push(column.to_owned());
        }
        let known = self.figures.iter().position(|figure| figure.name == name);
        let index = known.unwrap_or_else(|| {
            self.figures.push(Figure {
                name: name.to_owned(),
                samples: BTreeMap::new(),
            });
            self.figures.len() - 1
        });
        let samples = &mut self.figures[index].samples;
        samples.entry(column.to_owned()).or_default().push(value);
    }

    pub(super) fn note(&mut self, name: &str, value: f64) {
        let samples = self.notes.entry(name.to_owned()).or_default();
        samples.extend(value.is_finite().then_some(value));
    }

    /// Returns the ratio of each pair, of the first column to `other`. There are none if one of the
    /// two fell behind, because their loads were then not equal.
    pub(super) fn ratios(&self, figure: &Figure, other: &str) -> Vec<f64> {
        let first = &self.columns[0];
        if first == other || self.behind.contains(first) || self.behind.contains(other) {
            return Vec::new();
        }
        let pairs = figure.of(first).iter().zip(figure.of(other));
        pairs.map(|(own, other)| own / other).collect()
    }
}

pub(super) struct Results {
    folder: PathBuf,
    pub(super) sections: Vec<Section>,
}

impl Results {
    /// Begins with the sections that are saved in `folder` if `keeps` is set, and else with none.
    pub(super) fn open(folder: &Path, keeps: bool) -> Result<Results> {
        let (path, mut sections) = (folder.join("defaults.json"), Vec::new());
        if keeps && path.exists() {
            let advice = || format!("{}: delete it, or choose another --out", path.display());
            sections = serde_json::from_slice(&std::fs::read(&path)?).with_context(advice)?;
        }
        let folder = folder.canonicalize()?;
        Ok(Results { folder, sections })
    }

    pub(super) fn replace(&mut self, section: Section) {
        let key = |section: &Section| (section.part, section.partitions);
        self.sections.retain(|other| key(other) != key(&section));
        self.sections.push(section);
        self.sections.sort_by_key(key);
    }

    /// Serialises one section per line, so that a diff shows which parts were rerun.
    pub(super) fn json(&self) -> Result<String> {
        let lines = self.sections.iter().map(serde_json::to_string);
        let lines = lines.collect::<Result<Vec<_>, _>>()?;
        Ok(format!("[\n{}\n]\n", lines.join(",\n")))
    }

    /// Writes the samples and their page. Published results also go to the page for users and to
    /// the README, once all equal loads have finished.
    pub(super) fn save(&self) -> Result<()> {
        let Results { folder, sections } = self;
        ensure!(!sections.is_empty(), "no results in {}", folder.display());
        pages::write(&folder.join("defaults.json"), &self.json()?)?;
        let text = include_str!("preface.txt").to_owned() + &page::sections(sections);
        pages::write(&folder.join("defaults.md"), &text)?;
        let is_published = in_clone(MANUAL)
            .canonicalize()
            .is_ok_and(|it| it == *folder);
        if let Some(headline) = page::headline(sections).filter(|_| is_published) {
            pages::write_part("README.md", "defaults", &headline)?;
            let summary = headline + &page::other_parts(sections);
            pages::write_part("docs/reference/benchmarks.md", "defaults", &summary)?;
        }
        Ok(())
    }
}
