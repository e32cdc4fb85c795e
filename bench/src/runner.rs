//! Runs parts on one broker, or alternately on two. Each broker under test is called a side.
//!
//! Parts that only send load share one warm cluster per side, and delete their topics after each
//! run. A failed run gives no figures; its brokers are replaced, and the benchmark continues.

use anyhow::{Context as _, Result, ensure};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, Setup};
use crate::options::Options;
use crate::parts::{self, Group, Needs, Part, Work};
use crate::peer::{Kind, Peer, Places};
use crate::process::{self, Steal};
use crate::report::Report;
use crate::results::{Measured, Results};
use crate::target::{Durability, Target};
use crate::wire::Client;
use crate::{disk, page, volume};

/// The factor by which the warm-up is longer for a newly started JVM.
pub(crate) const COLD_FACTOR: u32 = 3;

/// The parameters of one run of a part, and the report for its figures.
pub(crate) struct Run<'a> {
    pub(crate) options: &'a Options,
    pub(crate) kind: Kind,
    pub(crate) places: &'a Places,
    pub(crate) durability: Durability,
    pub(crate) scale: f64,
    /// The warm-up time, which is zero for Ottla.
    pub(crate) warm_up: Duration,
    /// Whether this is a warm-up run, whose figures are discarded.
    pub(crate) warming: bool,
    pub(crate) report: Report,
    /// A stopped broker whose many files are deleted only after the last run, because ext4 creates
    /// files slowly right after thousands were deleted.
    pub(crate) ended: Option<Peer>,
}

impl Run<'_> {
    pub(crate) fn add(&mut self, figure: &str, value: f64) {
        self.report.add(figure, value);
    }

    /// Scales a number of bytes or records.
    pub(crate) fn amount(&self, full: f64) -> u64 {
        (full * self.scale).ceil() as u64
    }

    /// Scales a number of partitions, members or groups.
    pub(crate) fn count(&self, full: usize) -> usize {
        (full as f64 * (self.scale * 10.0).min(1.0)).ceil() as usize
    }

    pub(crate) fn span(&self, full_seconds: f64) -> Duration {
        Duration::from_secs_f64(full_seconds * self.scale)
    }

    pub(crate) fn start(&self, setup: &Setup) -> Result<Cluster> {
        Cluster::start(self.kind, self.places, setup, self.options.volume_speed)
    }

    /// Waits until the brokers and their disks have finished earlier work.
    pub(crate) fn settle(&self, target: &Target) -> Result<()> {
        target.settle(self.calm())
    }

    /// Returns the time for which a disk's syncs must be quick before it counts as settled.
    fn calm(&self) -> Duration {
        Duration::from_millis(self.count(1000) as u64)
    }

    /// Runs small unmeasured loads, at least once and until the warm-up time has passed.
    pub(crate) fn warm(&self, mut work: impl FnMut(&mut Run<'_>) -> Result<()>) -> Result<()> {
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

/// One broker under test, which is one column of the tables.
pub(crate) struct Side {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) places: Places,
    ended: Vec<Peer>,
    shared: Option<(Setup, Cluster)>,
    /// The part that the shared brokers have been warmed up for.
    warm_for: Option<&'static str>,
}

impl Side {
    fn run_once(&mut self, options: &Options, part: &Part) -> Result<Report> {
        let places = self.places.clone();
        let mut run = Run {
            options,
            kind: self.kind,
            places: &places,
            durability: part.durability(self.kind, options),
            scale: options.scale,
            warm_up: options.warm_up * u32::from(self.kind != Kind::Ottla),
            warming: false,
            report: Report::default(),
            ended: None,
        };
        let (setup, load) = match &part.work {
            Work::Starts(work) => {
                disk::settle(&places.data, run.calm())?;
                work(&mut run)?;
                self.ended.extend(run.ended);
                return Ok(run.report);
            }
            Work::Loads(_, setup, load) => (setup, load),
        };
        let mut target = self.target(&run, setup)?;
        let cleanly = |run: &mut Run<'_>, target: &Target| target.cleaned_after(load(run, target));
        if self.warm_for != Some(part.id) {
            if self.warm_for.replace(part.id).is_none() {
                run.warm_up *= COLD_FACTOR;
            }
            let scratch = target.scratch.take();
            run.warm(|run| cleanly(run, &target))?;
            target.scratch = scratch;
        }
        run.settle(&target)?;
        cleanly(&mut run, &target)?;
        // The other side's run must not pay for this one.
        run.settle(&target)?;
        Ok(run.report)
    }

    fn target(&mut self, run: &Run<'_>, setup: &Setup) -> Result<Target> {
        let Options { bootstrap, pid, .. } = run.options;
        if let Some(bootstrap) = bootstrap {
            let mut target = Target::running(self.kind, bootstrap, pid, run.durability);
            // Only a process ID shows that the broker is on this machine.
            target.scratch = pid.first().map(|_| self.places.data.clone());
            return Ok(target);
        }
        if let Some((_, cluster)) = &self.shared {
            return Ok(cluster.target(run.durability));
        }
        self.warm_for = None;
        let (_, cluster) = self.shared.insert((*setup, run.start(setup)?));
        Ok(cluster.target(run.durability))
    }

    /// Ends the shared brokers unless the part can use them.
    fn prepare(&mut self, part: &Part) {
        let is_wanted = |setup: &Setup| matches!(&part.work, Work::Loads(_, it, _) if it == setup);
        self.shared.take_if(|(setup, _)| !is_wanted(setup));
    }
}

pub fn run(options: &Options) -> Result<()> {
    let (chosen, places) = (parts::choose(&options.parts)?, options.places()?);
    let mut results = Results::open(options.publish, &places.data)?;
    if chosen.is_empty() && options.publish {
        return results.save();
    } else if chosen.is_empty() {
        println!("{}", parts::list());
        return Ok(());
    }
    if options.bootstrap.is_none() && chosen.iter().any(|part| part.needs_volume()) {
        volume::enter_own_namespace()?;
    }
    process::allow_all_descriptors()?;
    let _awake = options.awake.then(process::keep_cpus_awake).transpose()?;
    let mut sides = sides(options, &places)?;
    let mut failures = Vec::new();
    for part in chosen {
        sides.iter_mut().for_each(|side| side.prepare(part));
        let takes_part = |side: &&mut Side| part.is_compared() || side.kind == Kind::Ottla;
        let mut sides = Vec::from_iter(sides.iter_mut().filter(takes_part));
        if let Some(why) = left_out(options, part, sides.len()) {
            println!("{} is left out: {why}.\n", part.id);
            continue;
        }
        let measured = measure(options, part, &mut sides)?;
        println!("{}", page::section(part, &measured));
        let mut wrong = measured.failures.clone();
        wrong.extend(measured.beyond_limits(part));
        failures.extend(wrong.iter().map(|what| format!("{}: {what}", part.id)));
        results.replace(part, measured)?;
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn sides(options: &Options, places: &Places) -> Result<Vec<Side>> {
    let side = |name: &str, kind, ottla: &Path| {
        let is_needed = kind == Kind::Ottla && options.bootstrap.is_none();
        let missing = format!("there is no binary of Ottla at {}", ottla.display());
        ensure!(!is_needed || ottla.is_file(), missing);
        Ok(Side {
            name: name.to_owned(),
            kind,
            places: Places {
                ottla: std::path::absolute(ottla)?,
                ..places.clone()
            },
            ended: Vec::new(),
            shared: None,
            warm_for: None,
        })
    };
    let usual = |kind: Kind| side(kind.name(), kind, &places.ottla);
    if let Some(bootstrap) = &options.bootstrap {
        process::Meter::start(&options.pid).context("--pid")?;
        let kind = Client::connect(bootstrap).and_then(|mut client| client.kind());
        let only = side(bootstrap, kind.context("--bootstrap")?, &places.ottla)?;
        return Ok(vec![only]);
    }
    let mut sides = vec![usual(options.only.unwrap_or(Kind::Ottla))?];
    match (&options.against, options.only) {
        (Some(other), _) => sides.push(side("the other Ottla", Kind::Ottla, other)?),
        (None, None) => sides.push(usual(Kind::ApacheKafka)?),
        (None, Some(_)) => {}
    }
    Ok(sides)
}

fn left_out(options: &Options, part: &Part, sides: usize) -> Option<&'static str> {
    if sides == 0 {
        return Some("it measures only Ottla");
    }
    let bootstrap = options.bootstrap.as_ref()?;
    match part.work {
        Work::Starts(_) => Some("it must start or kill the broker"),
        Work::Loads(Needs::OwnBrokers, ..) => Some("it needs the broker's files or settings"),
        Work::Loads(Needs::OneBroker, ..) => {
            // If the broker does not respond, the part is not skipped, and its run fails.
            let brokers = Client::connect(bootstrap).ok()?.brokers().ok()?;
            (brokers.len() > 1).then_some("its client speaks to one broker, not to a cluster")
        }
        Work::Loads(Needs::Address, ..) => None,
    }
}

fn measure(options: &Options, part: &Part, sides: &mut [&mut Side]) -> Result<Measured> {
    let is_short = matches!(part.group, Group::Headline | Group::Disks | Group::Equal);
    let pairs = options.pairs.unwrap_or(if is_short { 3 } else { 1 }) as usize;
    let mut measured = Measured::new(options, part, sides, pairs)?;
    let steal = Steal::begin();
    for pair in 0..pairs {
        // The sides take turns to run first.
        for place in 0..sides.len() {
            let column = (pair + place) % sides.len();
            let (side, began) = (&mut sides[column], Instant::now());
            let name = format!("run {} of {}", pair + 1, side.name);
            eprint!("-- {}, {name}: ", part.id);
            match side.run_once(options, part) {
                Ok(report) => measured.add(column, pair, &report),
                Err(error) => {
                    let said = side.shared.take().map(|(_, brokers)| brokers.log_tails());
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
