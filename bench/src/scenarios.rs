//! Runs a table of scenarios against one broker, or alternately against two. Each broker under test
//! is called a side.
//!
//! Scenarios that only send load share one warm broker per side, and delete their topics after each
//! run. A failed run gives no figures; its broker is replaced, and the benchmark continues.

mod cluster;
pub mod floors;
mod plot;
mod records;
mod results;
mod sized;
mod table;

use anyhow::{Context as _, Result, bail, ensure};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::options::{Common, in_clone};
use crate::peer::{Kind, Peer, Places};
use crate::process::{Steal, keep_cpus_awake};
use crate::report::Report;
use crate::target::{Durability, Target};
use crate::wire::Client;
use results::{Measured, Results};
use table::{Book, Needs, Scenario, Syncs, Work};

/// The settings of shared brokers on both sides: files are deleted promptly, and groups use short
/// timers.
const SETTINGS: [&str; 7] = [
    "log.retention.check.interval.ms=1000",
    "log.segment.delete.delay.ms=100",
    "group.initial.rebalance.delay.ms=0",
    "group.consumer.min.heartbeat.interval.ms=500",
    "group.consumer.heartbeat.interval.ms=500",
    "group.consumer.min.session.timeout.ms=6000",
    "group.consumer.session.timeout.ms=6000",
];

/// The factor by which the warm-up is longer for a newly started JVM.
const COLD_FACTOR: u32 = 4;

/// The options shared by `scenarios` and `floors`.
#[derive(Clone, Debug, clap::Args)]
pub struct Choice {
    /// Scenarios to run, in this order [default: all]
    ids: Vec<String>,
    #[command(flatten)]
    common: Common,
    /// Scale factor for bytes and durations; below 0.1 it also reduces partitions and members
    #[arg(long, default_value_t = 1.0, value_parser = factor)]
    scale: f64,
    /// Directory of the results and their page [default: docs/contributing/benchmarks; with --only,
    /// --against or --bootstrap the data directory]
    #[arg(long)]
    out: Option<PathBuf>,
    /// Measure nothing: write the page again from the saved results
    #[arg(long)]
    render: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    #[command(flatten)]
    choice: Choice,
    /// Number of runs of each side
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pairs: u32,
    /// Warm-up seconds of a JVM for each scenario; four times as long after it starts
    #[arg(long, default_value_t = 30)]
    warm_up: u32,
    /// Durability class on both sides, unless the scenario sets it
    #[arg(long, default_value = "memory")]
    durability: Durability,
    /// Compare with another Ottla binary instead of Apache Kafka
    #[arg(long, value_name = "PATH", conflicts_with_all = ["only", "bootstrap"])]
    against: Option<PathBuf>,
    /// Measure a running Kafka-compatible broker, without TLS or authentication
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "only")]
    bootstrap: Option<String>,
    /// The broker's process ID, to measure CPU time; comma-separated for a cluster
    #[arg(long, requires = "bootstrap", value_delimiter = ',')]
    pid: Vec<u32>,
    #[arg(skip)]
    sustain: Duration,
}

fn factor(text: &str) -> Result<f64> {
    let factor = text.parse()?;
    ensure!((0.001..=100.0).contains(&factor), "it is from 0.001 to 100");
    Ok(factor)
}

/// The parameters of one run of a scenario, and the report for its figures.
struct Run<'a> {
    kind: Kind,
    places: &'a Places,
    durability: Durability,
    scale: f64,
    /// The warm-up time, which is zero for Ottla.
    warm_up: Duration,
    sustain: Duration,
    /// Whether this is a warm-up run, whose figures are discarded.
    warming: bool,
    report: Report,
    /// A stopped broker whose many files are deleted only after the last run, because ext4 creates
    /// files slowly right after thousands were deleted.
    ended: Option<Peer>,
}

impl Run<'_> {
    fn add(&mut self, figure: &str, value: f64) {
        self.report.add(self.kind, figure, value);
    }

    /// Scales a number of bytes or records.
    fn amount(&self, full: f64) -> u64 {
        (full * self.scale).ceil() as u64
    }

    /// Scales a number of partitions, members or groups.
    fn count(&self, full: usize) -> usize {
        (full as f64 * (self.scale * 10.0).min(1.0)).ceil() as usize
    }

    fn span(&self, full_seconds: f64) -> Duration {
        Duration::from_secs_f64(full_seconds * self.scale)
    }

    /// Runs small unmeasured loads, at least once and until the warm-up time has passed.
    fn warm(&self, mut work: impl FnMut(&mut Run<'_>) -> Result<()>) -> Result<()> {
        let began = Instant::now();
        loop {
            let (scale, report) = (self.scale / 4.0, Report::default());
            work(&mut Run {
                scale,
                report,
                ended: None,
                warming: true,
                ..*self
            })
            .context("while warming up")?;
            if began.elapsed() >= self.warm_up {
                return Ok(());
            }
        }
    }
}

/// One broker under test, which is one column of the result tables.
struct Side {
    name: String,
    kind: Kind,
    places: Places,
    ended: Vec<Peer>,
    shared: Option<Peer>,
    /// The settings that the shared broker was started with, in addition to [`SETTINGS`].
    settings: &'static [&'static str],
    /// The scenario that the shared broker has been warmed up for.
    warm_for: Option<&'static str>,
}

impl Side {
    fn run_once(&mut self, plan: &Plan, scenario: &Scenario) -> Result<Report> {
        let places = self.places.clone();
        let warm_up = u64::from(plan.warm_up) * u64::from(self.kind != Kind::Ottla);
        let mut run = Run {
            kind: self.kind,
            places: &places,
            durability: plan.durability_of(scenario),
            scale: plan.choice.scale,
            warm_up: Duration::from_secs(warm_up),
            sustain: plan.sustain,
            warming: false,
            report: Report::default(),
            ended: None,
        };
        let load = match scenario.work {
            Work::Starts(work) => {
                work(&mut run)?;
                self.ended.extend(run.ended);
                return Ok(run.report);
            }
            Work::Loads(_, load) => load,
        };
        let mut target = self.target(plan, run.durability)?;
        let cleanly = |run: &mut Run<'_>, target: &Target| target.cleaned_after(load(run, target));
        if self.warm_for != Some(scenario.id) {
            if self.warm_for.replace(scenario.id).is_none() {
                run.warm_up *= COLD_FACTOR;
            }
            let scratch = target.scratch.take();
            run.warm(|run| cleanly(run, &target))?;
            target.scratch = scratch;
            target.settle()?;
        }
        cleanly(&mut run, &target)?;
        target.settle()?;
        Ok(run.report)
    }

    fn target(&mut self, plan: &Plan, durability: Durability) -> Result<Target> {
        if let Some(bootstrap) = &plan.bootstrap {
            let mut target = Target::running(self.kind, bootstrap, &plan.pid, durability);
            // Only a process ID shows that the broker is on this machine.
            target.scratch = plan.pid.first().map(|_| self.places.data.clone());
            return Ok(target);
        }
        if let Some(peer) = &self.shared {
            return Ok(Target::of(peer, durability));
        }
        let mut settings = [&SETTINGS, self.settings].concat();
        if self.kind == Kind::ApacheKafka {
            // Otherwise Kafka deletes no files in its first 30 seconds.
            settings.push("log.initial.task.delay.ms=100");
        }
        let peer = Peer::start_with(self.kind, &self.places, &settings)?;
        self.warm_for = None;
        Ok(Target::of(self.shared.insert(peer), durability))
    }

    /// Ends the shared broker unless the scenario can use it.
    fn prepare(&mut self, scenario: &Scenario) {
        let settings = match scenario.work {
            Work::Starts(_) => None,
            Work::Loads(Needs::Files(settings), _) => Some(settings),
            Work::Loads(..) => Some(&[][..]),
        };
        if settings != Some(self.settings) {
            self.shared = None;
        }
        self.settings = settings.unwrap_or_default();
    }
}

pub fn run(plan: &Plan) -> Result<()> {
    plan.run(&table::SCENARIOS, plan.choice.common.kinds())
}

impl Plan {
    fn run(&self, book: &Book, kinds: Vec<Kind>) -> Result<()> {
        let Choice { ids, common, .. } = &self.choice;
        let (chosen, places) = (book.choose(ids)?, common.places()?);
        let aside = common.only.is_some() || self.against.is_some() || self.bootstrap.is_some();
        let out = match &self.choice.out {
            Some(out) => out.clone(),
            None if aside => places.data.clone(),
            None => in_clone("docs/contributing/benchmarks"),
        };
        let mut results = Results::open(book, &out)?;
        if self.choice.render {
            return results.save();
        }
        std::fs::create_dir_all(&places.data).context("--data")?;
        crate::process::allow_all_descriptors()?;
        let _awake = common.awake.then(keep_cpus_awake).transpose()?;
        let mut sides = self.sides(&places, kinds)?;
        let mut failures = Vec::new();
        for scenario in chosen {
            if let Some(why) = self.left_out(scenario) {
                println!("{} is left out: {why}.\n", scenario.id);
                continue;
            }
            let measured = self.measure(scenario, &mut sides)?;
            println!("{}", measured.section(book, scenario));
            if common.json {
                println!("{}", serde_json::to_string(&measured)?);
            }
            let mut wrong = measured.failures.clone();
            wrong.extend(measured.beyond_limits(book, scenario));
            failures.extend(wrong.iter().map(|what| format!("{}: {what}", scenario.id)));
            results.replace(scenario, measured)?;
            eprintln!("-- saved in {}", results.path("md").display());
        }
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    }

    fn sides(&self, places: &Places, kinds: Vec<Kind>) -> Result<Vec<Side>> {
        let side = |name: &str, kind, ottla: &PathBuf| {
            if kind == Kind::Ottla && self.bootstrap.is_none() && !ottla.is_file() {
                bail!("there is no binary of Ottla at {}", ottla.display());
            }
            Ok(Side {
                name: name.to_owned(),
                kind,
                places: Places {
                    ottla: std::path::absolute(ottla)?,
                    ..places.clone()
                },
                ended: Vec::new(),
                shared: None,
                settings: &[],
                warm_for: None,
            })
        };
        let usual = |kind: Kind| side(kind.name(), kind, &places.ottla);
        if let Some(bootstrap) = &self.bootstrap {
            crate::process::Meter::start(&self.pid).context("--pid")?;
            let kind = Client::connect(bootstrap).and_then(|mut client| client.kind());
            return Ok(vec![side(
                bootstrap,
                kind.context("--bootstrap")?,
                &places.ottla,
            )?]);
        }
        match &self.against {
            Some(other) => Ok(vec![
                usual(Kind::Ottla)?,
                side("the other Ottla", Kind::Ottla, other)?,
            ]),
            None => kinds.into_iter().map(usual).collect(),
        }
    }

    fn left_out(&self, scenario: &Scenario) -> Option<&'static str> {
        let bootstrap = self.bootstrap.as_ref()?;
        match scenario.work {
            Work::Starts(_) => Some("it must start or kill the broker"),
            Work::Loads(Needs::Files(_), _) => Some("it needs the broker's files"),
            Work::Loads(Needs::OneBroker, _) => {
                // If the broker does not respond, the scenario is not skipped, and its run fails.
                let brokers = Client::connect(bootstrap).ok()?.brokers().ok()?;
                (brokers.len() > 1).then_some("its client speaks to one broker, not to a cluster")
            }
            Work::Loads(Needs::Address, _) => None,
        }
    }

    fn durability_of(&self, scenario: &Scenario) -> Durability {
        match scenario.syncs {
            Syncs::Always => Durability::Commit,
            Syncs::AsChosen | Syncs::Coordinator => self.durability,
        }
    }

    fn measure(&self, scenario: &Scenario, sides: &mut [Side]) -> Result<Measured> {
        let mut measured = Measured::new(self, scenario, sides)?;
        sides.iter_mut().for_each(|side| side.prepare(scenario));
        let steal = Steal::begin();
        for pair in 0..self.pairs as usize {
            // Alternate which side runs first.
            for place in 0..sides.len() {
                let column = (pair + place) % sides.len();
                let (side, began) = (&mut sides[column], Instant::now());
                let name = format!("run {} of {}", pair + 1, side.name);
                eprint!("-- {}, {name}: ", scenario.id);
                match side.run_once(self, scenario) {
                    Ok(report) => measured.add(column, pair, &report),
                    Err(error) => {
                        let said = side.shared.take().map(|peer| peer.log_tail());
                        eprintln!("FAILED: {error:#}\n{}", said.unwrap_or_default());
                        let cause = error.root_cause().to_string();
                        let cause = cause.lines().next().unwrap_or_default();
                        measured.failures.push(format!("{name} failed: {cause}"));
                    }
                }
                eprintln!("{:.1} s", began.elapsed().as_secs_f64());
            }
        }
        measured.steal_percent = Some(steal.percent());
        Ok(measured)
    }
}
