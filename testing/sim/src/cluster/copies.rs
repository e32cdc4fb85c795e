//! Two clusters whose topics have backups, a tier, a link and tables at once, under the faults of
//! [`super`] and those of `copies/faults.rs`. A seed picks its features in `copies/scenario.rs`.
//!
//! Each broker runs the real services on simulated threads (`copies/host.rs`). An operator, on
//! threads of its own, uses the same functions as the command line, and reads every copy for the
//! oracle (`copies/oracle.rs`). The simulator's own thread steps the brokers, the producers and the
//! stores, and injects the faults. Some runs end with a mishap (`copies/mishaps.rs`).
//! `copies/avoided.rs` lists what no run does.

mod avoided;
mod defects;
mod faults;
pub(super) mod host;
mod mishaps;
mod operator;
mod oracle;
mod routes;
mod scenario;
mod shared;
mod site;
pub mod undo;
mod writer;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::states::Counts;
use super::{Defect, Failure, mix};
use crate::blocking::{Process, Scheduler};
use crate::model::Violation;
use defects::Planted;
use operator::Operator;
use oracle::{Side, Verdict};
use routes::Wires;
use scenario::Scenario;
use shared::{Phase, Shared};
use site::Site;
use writer::Writer;

/// The steps are twice as long as those of a single cluster, because there are six brokers.
const STEPS_MS: [u64; 4] = [5, 10, 10, 15];
/// How often the threads may wake each other within a step.
const ROUNDS_PER_STEP: usize = 3;
/// The longest wait for the brokers.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The longest wait for the operator, who gives up much earlier unless a command hangs.
const OPERATOR_WAIT_MAX: Duration = Duration::from_secs(900);
/// The names of the threads that exist only for a link, a table or a running request.
const TEMPORARY_THREADS: [&str; 4] = ["link-", "tables-commit", "tables-read", "scoped"];

struct Run {
    rng: StdRng,
    shared: Arc<Shared>,
    /// The clusters, in the order of [`Side`]. A run without a link has only the east.
    sites: Vec<Site>,
    writers: Vec<Writer>,
    planted: Planted,
    /// The clusters cannot reach each other until this time.
    split_until: Duration,
    operator: Process,
    clone_operator: Option<Process>,
    /// It is the last field, because it must outlive every process.
    scheduler: Rc<Scheduler>,
}

/// Runs the simulation for one seed to completion.
pub fn run(seed: u64, defect: Option<Defect>) -> Result<Counts, Failure> {
    let mut rng = StdRng::seed_from_u64(seed);
    let scenario = match defect {
        Some(defect) => defects::scenario_for(defect),
        None => Scenario::of(seed, &mut rng),
    };
    complete(Run::new(scenario, defect, rng))
}

/// Runs the scenario of a defect without planting it, to show that the defect is what fails.
pub fn run_without(seed: u64, defect: Defect) -> Result<Counts, Failure> {
    let rng = StdRng::seed_from_u64(seed);
    complete(Run::new(defects::scenario_for(defect), None, rng))
}

fn complete(mut run: Run) -> Result<Counts, Failure> {
    // No code may fall back to real threads, clocks or sockets, wherever it is called from.
    let _entered = run.operator.enter();
    match run.simulate() {
        Ok(()) => Ok(run.counts()),
        Err(violation) => {
            let history = std::mem::take(&mut *run.shared.history.lock());
            Err(Failure { violation, history })
        }
    }
}

impl Run {
    fn new(scenario: Scenario, defect: Option<Defect>, mut rng: StdRng) -> Run {
        let shared = Arc::new(Shared::new(scenario, defect, &mut rng));
        shared.note(format!("{:?}", shared.scenario));
        let scheduler = Rc::new(Scheduler::default());
        let mut sites = Vec::new();
        for side in shared.scenario.sides() {
            sites.push(Site::new(side, &shared, &scheduler, rng.random()));
        }
        Run {
            sites,
            writers: Writer::all_for(&shared.scenario),
            planted: Planted::new(defect),
            split_until: Duration::ZERO,
            operator: scheduler.process("operator", &shared.clock, rng.random()),
            clone_operator: None,
            scheduler,
            shared,
            rng,
        }
    }

    fn simulate(&mut self) -> Result<(), Violation> {
        self.sites.iter_mut().for_each(Site::start_machines);
        self.wait("the clusters", WAIT_MAX, Run::are_all_up)?;
        self.start_operator(Operator::work);
        self.wait_for_phase(Phase::Faults)?;
        self.planted.plant(&self.sites[0]);
        self.inject_faults()?;
        self.heal_faults();
        self.shared.set_phase(Phase::Healed);
        self.wait_for_phase(Phase::Idle)?;
        if let Some(side) = self.shared.scenario.recovery {
            self.recover_quorum(side)?;
        }
        self.shared.set_phase(Phase::Audit);
        self.wait_for_phase(Phase::Done)?;
        self.wait_for_threads()
    }

    /// Runs `work` on a new thread of the operator.
    fn start_operator(&mut self, work: impl FnOnce(&mut Operator) -> Verdict + Send + 'static) {
        let operator = Operator::new(&self.shared, self.rng.random());
        let _entered = self.operator.enter();
        operator.start(work);
    }

    fn now(&self) -> Duration {
        self.shared.clock.elapsed()
    }

    fn step(&mut self) -> Result<(), Violation> {
        let passed_ms = STEPS_MS[self.rng.random_range(0..STEPS_MS.len())];
        self.shared.clock.advance(Duration::from_millis(passed_ms));
        self.carry_out_order();
        self.planted.step(&self.sites);
        for site in &mut self.sites {
            site.step(&self.shared)?;
        }
        let mut is_writing = [false; 2];
        for writer in &mut self.writers {
            writer.act(&self.sites, &self.shared, &mut self.rng)?;
            is_writing[writer.side as usize] |= !writer.is_idle();
        }
        self.shared.control.lock().is_writing = is_writing;
        self.shared.step_stores();
        self.scheduler.sockets().deliver(&Wires {
            sites: &self.sites,
            is_split: self.now() < self.split_until,
            defect: self.shared.defect,
        });
        for _ in 0..ROUNDS_PER_STEP {
            let has_run = self.scheduler.run(&mut self.rng);
            let panicked = |name: String| Violation::Answer {
                what: format!("the thread {name} has panicked"),
            };
            if !has_run.map_err(panicked)? {
                break;
            }
        }
        let violation = self.shared.control.lock().violation.take();
        violation.map_or(Ok(()), Err)
    }

    fn wait(
        &mut self,
        what: &str,
        longest: Duration,
        is_so: impl Fn(&Run) -> bool,
    ) -> Result<(), Violation> {
        let give_up_at = self.now() + longest;
        while !is_so(self) {
            if self.now() > give_up_at {
                let threads = self.scheduler.thread_names();
                let states = Vec::from_iter(self.sites.iter().map(|site| site.world.state()));
                let what = format!("waited in vain for {what}: {threads:?} {}", states.concat());
                return Err(Violation::Stuck { what });
            }
            (0..8).try_for_each(|_| self.step())?;
        }
        Ok(())
    }

    fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        let until = self.now() + time;
        self.wait("the end of a pause", WAIT_MAX, |run| run.now() >= until)
    }

    fn wait_for_phase(&mut self, phase: Phase) -> Result<(), Violation> {
        let what = format!("the operator to reach the phase {phase:?}");
        self.wait(&what, OPERATOR_WAIT_MAX, |run| run.shared.phase() == phase)
    }

    fn are_all_up(&self) -> bool {
        let mut machines = self.sites.iter().flat_map(|site| &site.world.machines);
        machines.all(|machine| machine.up().is_some())
    }

    /// Checks that the threads of the deleted links and tables end.
    fn wait_for_threads(&mut self) -> Result<(), Violation> {
        self.wait("the end of all temporary threads", WAIT_MAX, |run| {
            // The losses of a link are reported after its deletion too.
            let is_temporary = |name: &String| {
                TEMPORARY_THREADS.iter().any(|it| name.starts_with(*it))
                    && !name.starts_with("link-losses")
            };
            !run.scheduler.thread_names().iter().any(is_temporary)
        })
    }

    fn site_mut(&mut self, side: Side) -> &mut Site {
        &mut self.sites[side as usize]
    }

    /// Returns what has happened. The count `trace` differs between any two runs that differ.
    fn counts(&self) -> Counts {
        let shared = &self.shared;
        let hash = |hash: u64, line: &String| line.bytes().map(u64::from).fold(hash, mix);
        let mut trace = shared.history.lock().iter().fold(0, hash);
        for store in shared.all_stores() {
            let store = store.lock();
            trace = store.requests.iter().fold(trace, hash);
            shared.count("requests to the stores", store.requests.len() as u64);
            let of_tiers = store
                .requests
                .iter()
                .filter(|it| it.starts_with("put tier/"));
            shared.count("indexes of tiers written", of_tiers.count() as u64);
            for (&what, &count) in &store.counts {
                shared.count(what, count);
            }
        }
        for Site { world, .. } in &self.sites {
            let disks = world.machines.iter().map(|it| it.disk.trace_hash());
            trace = disks.fold(trace, mix);
            let summary = &world.summary;
            let crashes = summary.kills + summary.power_cuts + summary.blackouts;
            shared.count("broker crashes", crashes.into());
            shared.count("broker freezes", summary.freezes.into());
            shared.count("network cuts", summary.cuts.into());
            shared.count("disks lost", summary.disks_lost.into());
        }
        // The counts of many seeds are added.
        shared.count("trace", trace >> 32);
        shared.count("simulated ms", self.now().as_millis() as u64);
        shared.counts.lock().clone()
    }
}
