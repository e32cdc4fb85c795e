//! Compares Ottla and Apache Kafka with their default settings, with few and many partitions, on
//! one broker and on three.
//!
//! The sides run alternately. Each side starts its brokers once for all rows with that broker
//! count. A failed row has no figures, and the run continues.

mod aims;
mod loads;
mod page;
mod rows;

use anyhow::{Context as _, Result, ensure};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::options::{Common, in_clone};
use crate::peer::{Kind, Peer, Places, free_port};
use crate::process::{self, Steal};
use crate::target::Target;
use crate::{pages, replicas};
use rows::{Row, Rows, Shape, Side};

#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    #[command(flatten)]
    common: Common,
    /// Run only these rows, comma-separated [default: all]
    #[arg(long, value_delimiter = ',')]
    rows: Vec<Shape>,
    /// Run only with this number of brokers [default: both]
    #[arg(long, value_parser = ["1", "3"])]
    brokers: Option<String>,
    /// Run only these sides, comma-separated [default: all]
    #[arg(long, value_delimiter = ',', conflicts_with = "only")]
    sides: Vec<Side>,
    /// Duration of each open loop; the peak load lasts half as long
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    seconds: f64,
    /// Warm-up seconds for a new Kafka broker; twice as long for three brokers
    #[arg(long, default_value_t = 20)]
    warm_up: u32,
    /// A further setting of Ottla's brokers; may be given several times
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Directory of the results and their page, where rows that are not measured again are kept
    /// [default: docs/contributing/benchmarks; with --only, --rows, --brokers, --sides or --set the
    /// data directory, where no rows are kept]
    #[arg(long)]
    out: Option<PathBuf>,
    /// Measure nothing: write the pages again from the saved results
    #[arg(long)]
    render: bool,
}

fn seconds(text: &str) -> Result<f64> {
    let seconds = text.parse()?;
    ensure!((0.05..=600.0).contains(&seconds), "it is from 0.05 to 600");
    Ok(seconds)
}

pub fn run(plan: &Plan) -> Result<()> {
    let (places, manual) = (
        plan.common.places()?,
        in_clone("docs/contributing/benchmarks"),
    );
    let out = match &plan.out {
        Some(out) => out,
        None if plan.is_whole() => &manual,
        None => &places.data,
    };
    std::fs::create_dir_all(out).with_context(|| format!("cannot make {}", out.display()))?;
    let mut rows = match plan.render || plan.out.is_some() {
        true => Rows::open(out)?,
        false => Rows::default(),
    };
    let failures = match plan.render {
        true => Vec::new(),
        false => plan.measure(&places, &mut rows, out)?,
    };
    pages::write(&out.join("defaults.md"), &page::whole(&rows))?;
    if out.canonicalize().ok() == manual.canonicalize().ok() {
        pages::write_summary("defaults", &page::summary(&rows))?;
    }
    println!("{}\n{}", page::tables(&rows), aims::table(&rows));
    if plan.common.json {
        println!("{}", rows.json()?);
    }
    eprintln!("-- saved in {}", out.join("defaults.md").display());
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// The running brokers of one side (Ottla in one configuration, or Kafka) of the comparison.
struct Run<'a> {
    side: Side,
    target: &'a Target,
    /// The duration of an open loop, which is a load that sends at a fixed rate.
    span: Duration,
}

impl Plan {
    fn is_whole(&self) -> bool {
        let all_sides = self.sides.is_empty() && self.common.only.is_none();
        all_sides && self.rows.is_empty() && self.brokers.is_none() && self.set.is_empty()
    }

    /// Returns the runs to measure: the broker count, the side, and the rows that share those
    /// brokers.
    fn runs(&self) -> Vec<(usize, Side, Vec<Shape>)> {
        let mut runs = Vec::new();
        for brokers in [1, 3] {
            let mut shapes = Shape::all_with(brokers).to_vec();
            shapes.retain(|shape| self.rows.is_empty() || self.rows.contains(shape));
            let wanted = |side: &&Side| {
                (self.sides.is_empty() || self.sides.contains(side))
                    && self.common.kinds().contains(&side.kind())
                    && self
                        .brokers
                        .as_ref()
                        .is_none_or(|only| *only == brokers.to_string())
                    && !shapes.is_empty()
            };
            let sides = Side::all_with(brokers).iter().filter(wanted);
            runs.extend(sides.map(|side| (brokers, *side, shapes.clone())));
        }
        runs
    }

    /// Measures all rows, saving the results after each. Returns the failures.
    fn measure(&self, places: &Places, rows: &mut Rows, out: &Path) -> Result<Vec<String>> {
        let runs = self.runs();
        ensure!(
            !runs.is_empty(),
            "no row is left: `large` has one broker, and `memory` three"
        );
        process::allow_all_descriptors()?;
        let _awake = self
            .common
            .awake
            .then(process::keep_cpus_awake)
            .transpose()?;
        let (began, mut failures) = (Instant::now(), Vec::new());
        let span = Duration::from_secs_f64(self.seconds);
        for (brokers, side, shapes) in runs {
            let name = format!("{}, brokers: {brokers}", side.name());
            let conditions = self.conditions(side, places)?;
            let peers = self.start(side, brokers, places).context(name.clone())?;
            let target = &Target::of_all(&peers, side.durability());
            let run = Run { side, target, span };
            let warmed = run.warm_up(self.warm_up_of(side, brokers));
            warmed.with_context(|| format!("{name}, warming up: {}", peers[0].log_tail()))?;
            for shape in shapes {
                let (name, steal) = (
                    format!("{name}, partitions: {}", shape.name()),
                    Steal::begin(),
                );
                let figures = run.measure(shape).inspect_err(|error| {
                    eprintln!("FAILED: {error:#}\n{}", peers[0].log_tail());
                    failures.push(format!("{name} failed: {}", error.root_cause()));
                });
                rows.replace(Row {
                    brokers,
                    shape,
                    side,
                    conditions: conditions.clone(),
                    steal_percent: steal.percent(),
                    figures: figures.ok(),
                });
                pages::write(&out.join("defaults.json"), &rows.json()?)?;
                eprintln!("-- after {:.0} s: {name}", began.elapsed().as_secs_f64());
            }
        }
        Ok(failures)
    }

    fn start(&self, side: Side, brokers: usize, places: &Places) -> Result<Vec<Peer>> {
        let places = Places {
            sync_delay: side.sync_delay(),
            ..places.clone()
        };
        // One row's files must be deleted before the next row starts.
        let mut settings = vec!["log.segment.delete.delay.ms=100".to_owned()];
        match side.kind() {
            Kind::Ottla => settings.extend_from_slice(&self.set),
            Kind::ApacheKafka => settings.push("log.initial.task.delay.ms=100".to_owned()),
        }
        if brokers > 1 {
            return replicas::start(side.kind(), &places, &settings);
        }
        let peer = Peer::start_at(side.kind(), &places, free_port()?, free_port()?, settings)?;
        Ok(vec![peer])
    }

    fn warm_up_of(&self, side: Side, brokers: usize) -> Duration {
        let factor = match (side.kind(), brokers) {
            (Kind::Ottla, _) => 0,
            (Kind::ApacheKafka, 1) => 1,
            (Kind::ApacheKafka, _) => 2,
        };
        Duration::from_secs(u64::from(self.warm_up) * factor)
    }

    /// Describes how a side's rows are measured, as sentences for the page.
    fn conditions(&self, side: Side, places: &Places) -> Result<Vec<String>> {
        let (_, client) = rdkafka::util::get_rdkafka_version();
        let (machine, seconds) = (process::machine()?, self.seconds);
        let mut said = vec![
            format!("Brokers and clients (librdkafka {client}) share {machine}."),
            format!(
                "Each figure is from one run: {seconds} s of an open loop, or at most {} s of the \
                 peak.",
                seconds / 2.0
            ),
        ];
        if self.common.awake {
            said.push("Idle CPUs are kept awake.".to_owned());
        }
        if side.kind() == Kind::ApacheKafka {
            let [one, three] = [1, 3].map(|brokers| self.warm_up_of(side, brokers).as_secs());
            said.push(format!(
                "Apache Kafka {} is warmed up for {one} s, and three brokers for {three} s.",
                places.kafka_version()?
            ));
        } else if !self.set.is_empty() {
            said.push(format!("Ottla has `{}`.", self.set.join("`, `")));
        }
        Ok(said)
    }
}
