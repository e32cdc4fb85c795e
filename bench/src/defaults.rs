//! Compares Ottla and Apache Kafka with their default settings, in parts that can run alone.
//! `docs/contributing/benchmarks/README.md` has the method.
//!
//! Each part has a section in the results, which is saved after every load. A part that fails says
//! so in its section, and the run continues with the next.

mod aims;
mod clients;
mod equal;
mod idle;
mod neighbours;
mod page;
mod peak;
mod results;
mod run;

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use crate::http::printed;
use crate::options::{Common, in_clone};
use crate::peer::{Kind, Places};
use crate::process;
use results::Results;
use run::{Run, Side};

/// The duration of an equal load, which exceeds two checkpoint intervals.
const SECONDS: f64 = 130.0;
const PARTITIONS: i32 = 1000;
const PAIRS: u32 = 3;

#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    /// The parts to run [default: all]
    parts: Vec<Part>,
    #[command(flatten)]
    common: Common,
    /// The numbers of partitions of the equal load, comma-separated; `large` is the part `peak`.
    /// Unless parts are named, only these rows run, with librdkafka
    #[arg(long, value_delimiter = ',', value_parser = ["1", "64", "1000", "large"])]
    rows: Vec<String>,
    /// Run only with this number of brokers [default: both]
    #[arg(long, value_parser = ["1", "3"])]
    brokers: Option<String>,
    /// Run only these sides, comma-separated [default: fast,kafka, and kafka-sync at the peak]
    #[arg(long, value_delimiter = ',', conflicts_with = "only")]
    sides: Vec<Side>,
    /// Duration of each equal load; the loads of the other parts are in proportion
    #[arg(long, default_value_t = SECONDS, value_parser = |text: &str| within(text, 0.05, 600.0))]
    seconds: f64,
    /// Multiply all durations and sizes, for a quick trial
    #[arg(long, default_value_t = 1.0, value_parser = |text: &str| within(text, 0.001, 1.0))]
    scale: f64,
    /// Loads on each side
    #[arg(long, default_value_t = PAIRS, value_parser = clap::value_parser!(u32).range(1..))]
    pairs: u32,
    /// Records a second of the equal load [default: 1000 on one broker; on three, 100 with Java
    /// and 25 with librdkafka]
    #[arg(long, value_parser = clap::value_parser!(u32).range(10..=50_000))]
    rate: Option<u32>,
    /// Warm-up seconds for Kafka before each part; twice as long for three brokers
    #[arg(long, default_value_t = 45)]
    warm_up: u32,
    /// A further setting of Ottla's brokers; may be given several times
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Directory of the results and their page, where parts that are not measured again are kept
    /// [default: docs/contributing/benchmarks; with --only, --rows, --brokers, --sides, --set, or
    /// shorter or fewer loads the data directory, where no parts are kept]
    #[arg(long)]
    out: Option<PathBuf>,
    /// Measure nothing: write the pages again from the saved results
    #[arg(long)]
    render: bool,
}

fn within(text: &str, least: f64, most: f64) -> Result<f64> {
    let number = text.parse()?;
    ensure!(
        (least..=most).contains(&number),
        "it is from {least} to {most}"
    );
    Ok(number)
}

/// The parts, in the order in which they run.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum,
)]
enum Part {
    /// The equal load on one broker, with Java's clients
    Java1,
    /// The equal load on one broker, with librdkafka
    Librdkafka1,
    /// The equal load on three brokers, with Java's clients
    Java3,
    /// The equal load on three brokers, with librdkafka
    Librdkafka3,
    /// The replayer's throughput, also with TLS and at equal durability; needs openssl
    Peak,
    /// A small producer beside a bulk producer, a catch-up reader, a tier reader and a move
    Neighbours,
    /// 100,000 idle partitions
    Idle,
}

impl Part {
    const EQUAL: [Part; 4] = [
        Part::Java1,
        Part::Librdkafka1,
        Part::Java3,
        Part::Librdkafka3,
    ];

    /// Returns the number of brokers. `Neighbours` also has cases with three.
    fn brokers(self) -> usize {
        match self {
            Part::Java3 | Part::Librdkafka3 => 3,
            _ => 1,
        }
    }

    fn uses_java(self) -> bool {
        matches!(self, Part::Java1 | Part::Java3)
    }
}

pub fn run(plan: &Plan) -> Result<()> {
    let places = plan.common.places()?;
    let out = match &plan.out {
        Some(out) => out.clone(),
        None if plan.follows_the_method() => in_clone(results::MANUAL),
        None => places.data.clone(),
    };
    std::fs::create_dir_all(&out).with_context(|| format!("cannot make {}", out.display()))?;
    let keeps = plan.render || plan.out.is_some() || plan.follows_the_method();
    let mut results = Results::open(&out, keeps)?;
    let failures = match plan.render {
        true => Vec::new(),
        false => plan.measure(&places, &mut results)?,
    };
    results.save()?;
    let sections = &results.sections;
    println!("{}\n{}", page::sections(sections), aims::table(sections));
    if plan.common.json {
        println!("{}", results.json()?);
    }
    eprintln!("-- saved in {}", out.join("defaults.md").display());
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

impl Plan {
    /// Whether the results may be published.
    fn follows_the_method(&self) -> bool {
        let all_sides = self.sides.is_empty() && self.common.only.is_none();
        let all_rows = self.rows.is_empty() && self.brokers.is_none();
        all_sides && all_rows && self.set.is_empty() && self.size() >= 1.0 && self.pairs >= PAIRS
    }

    /// Returns the factor for the durations of all loads.
    fn size(&self) -> f64 {
        self.seconds * self.scale / SECONDS
    }

    fn span(&self, seconds: f64) -> Duration {
        Duration::from_secs_f64(seconds * self.size())
    }

    /// Scales a number of bytes or partitions. It never grows, so that disk use stays bounded.
    fn amount(&self, whole: f64) -> u64 {
        (whole * self.size().min(1.0)).round().max(1.0) as u64
    }

    fn allows_brokers(&self, count: usize) -> bool {
        self.brokers.iter().all(|only| *only == count.to_string())
    }

    /// Returns the sides of a part. The first is compared with the others.
    fn sides_of(&self, part: Part) -> Vec<Side> {
        let mut sides = self.sides.clone();
        if sides.is_empty() {
            sides.extend([Side::Fast, Side::Kafka]);
            sides.extend((part == Part::Peak).then_some(Side::KafkaSync));
        }
        sides.sort();
        sides.dedup();
        sides.retain(|side| self.common.kinds().contains(&side.kind()));
        if matches!(part, Part::Neighbours | Part::Idle) {
            sides.retain(|side| side.kind() == Kind::Ottla);
            sides.truncate(1);
        }
        sides
    }

    /// Returns the parts to run, each with its number of partitions if it is an equal load.
    fn chosen(&self) -> Vec<(Part, i32)> {
        let mut counts = Vec::from_iter(self.rows.iter().flat_map(|row| row.parse::<i32>()));
        let is_chosen = |part: Part| match part {
            _ if !self.parts.is_empty() => self.parts.contains(&part),
            Part::Librdkafka1 | Part::Librdkafka3 if !counts.is_empty() => true,
            Part::Peak if self.rows.iter().any(|row| row == "large") => true,
            _ => self.rows.is_empty(),
        };
        let mut parts = <Part as clap::ValueEnum>::value_variants().to_vec();
        parts.retain(|part| is_chosen(*part) && !self.sides_of(*part).is_empty());
        parts.retain(|part| *part == Part::Neighbours || self.allows_brokers(part.brokers()));
        if counts.is_empty() {
            counts.push(PARTITIONS);
        }
        let rows = |part: Part| match Part::EQUAL.contains(&part) {
            true => counts.iter().map(|count| (part, *count)).collect(),
            false => vec![(part, 0)],
        };
        parts.into_iter().flat_map(rows).collect()
    }

    /// Measures the chosen parts, and returns their failures.
    fn measure(&self, places: &Places, results: &mut Results) -> Result<Vec<String>> {
        let chosen = self.chosen();
        ensure!(!chosen.is_empty(), "these options leave no part to run");
        process::allow_all_descriptors()?;
        let awake = self.common.awake.then(process::keep_cpus_awake);
        let _awake = awake.transpose()?;
        // The equal loads with one number of brokers share them, and so Kafka's compiled code.
        let (mut shared, mut failures) = (Vec::new(), Vec::new());
        for (part, partitions) in chosen {
            let mut run = Run::begin(self, places, results, part, partitions)?;
            if !Part::EQUAL.contains(&part) {
                shared.clear();
            }
            let outcome = match part {
                Part::Peak => peak::measure(&mut run),
                Part::Neighbours => neighbours::measure(&mut run),
                Part::Idle => idle::measure(&mut run),
                _ => equal::measure(&mut run, &mut shared),
            };
            run.section.failure = outcome.err().map(|error| {
                eprintln!("FAILED: {error:#}");
                shared.clear();
                let cause = error.root_cause().to_string();
                failures.push(format!("{part:?} failed: {cause}"));
                cause.lines().next().unwrap_or_default().to_owned()
            });
            run.save()?;
        }
        Ok(failures)
    }

    /// Describes the date, the programs and the machine, for the page.
    fn conditions(&self, places: &Places, part: Part) -> Result<String> {
        let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let version = printed(std::process::Command::new(&places.ottla).arg("--version"))?;
        let mut text = format!("Measured on {} with {}", &now[..10], version.trim());
        if !self.set.is_empty() {
            text += &format!(" with `{}`", self.set.join("`, `"));
        }
        if self
            .sides_of(part)
            .iter()
            .any(|side| side.kind() != Kind::Ottla)
        {
            text += &format!(" and Apache Kafka {}", places.kafka_version()?);
        }
        text += &format!(", on {}.", process::machine()?);
        if self.common.awake {
            text += " Idle CPUs are kept awake.";
        }
        Ok(text)
    }
}
