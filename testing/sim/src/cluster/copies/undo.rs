//! An undo of a faulty job, among good writers, transactions and deletions. The writers go on
//! during the undo, and leaders are killed. It uses the real client on simulated threads.

pub mod live;
mod model;
mod writers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ottla_admin::corrections::undo::{
    Action, Choice, Line, Mode, Period, Report, Rules, Side as Winner, Undo,
};
use ottla_client::cluster::{ClientOptions, Cluster};
use ottla_client::error::{Error, Outcome, Reason};
use ottla_client::state::Remote;
use ottla_client::topics;
use ottla_platform::{sleep, spawn};
use ottla_protocol::batch::Compression;
use ottla_registry::codec::Decoder;
use ottla_state::At;
use ottla_storage::disk::memory::Crash;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::host::client_options;
use super::oracle::Side;
use super::scenario::Scenario;
use super::shared::{Phase, Shared};
use super::site::{BROKERS, address};
use super::{OPERATOR_WAIT_MAX, Run, WAIT_MAX};
use crate::cluster::Failure;
use crate::cluster::states::Counts;
use crate::model::Violation;
use model::{JOB, PARTITIONS, TOPIC};
use writers::{Writer, retried};

/// With this memory, a plan takes several passes.
const LITTLE_MEMORY_BYTES: usize = 8_000;

/// Runs the simulation for one seed to completion.
pub fn run(seed: u64) -> Result<Counts, Failure> {
    run_script(seed, Scenario::default(), Script::run)
}

/// The work of the operator's thread.
type Work = fn(&Script) -> Outcome;

fn run_script(seed: u64, scenario: Scenario, work: Work) -> Result<Counts, Failure> {
    let mut run = Run::new(scenario, None, StdRng::seed_from_u64(seed));
    run.writers.clear();
    let _entered = run.operator.enter();
    match simulate(&mut run, seed, work) {
        Ok(()) => Ok(run.counts()),
        Err(violation) => {
            let history = std::mem::take(&mut *run.shared.history.lock());
            Err(Failure { violation, history })
        }
    }
}

fn simulate(run: &mut Run, seed: u64, work: Work) -> Result<(), Violation> {
    run.sites[0].start_machines();
    run.wait("the cluster", WAIT_MAX, Run::are_all_up)?;
    let is_appending = Arc::<AtomicBool>::default();
    let script = Script {
        seed,
        shared: Arc::clone(&run.shared),
        is_appending: Arc::clone(&is_appending),
    };
    let thread = move || {
        let failure = work(&script).err();
        script.shared.control.lock().violation = failure.map(|error| Violation::Answer {
            what: error.summary(),
        });
        script.shared.set_phase(Phase::Done);
    };
    spawn("operator", thread).expect("a thread can be started");
    let mut kills = seed % 3;
    while run.shared.phase() != Phase::Done {
        if run.now() > OPERATOR_WAIT_MAX {
            return Err(Violation::Stuck {
                what: "the undo does not end".to_owned(),
            });
        }
        run.step()?;
        let leader = run.sites[0].leader((TOPIC, run.rng.random_range(0..PARTITIONS)));
        if kills > 0
            && is_appending.load(Relaxed)
            && run.rng.random_ratio(1, 30)
            && let Some(at) = leader.and_then(|id| usize::try_from(id.0 - 1).ok())
        {
            kills -= 1;
            run.shared.count("leaders killed during an undo", 1);
            run.sites[0].world.crash(at, Crash::Process);
            run.run_for(Duration::from_secs(3))?;
            run.sites[0].start_machines();
            run.wait("the cluster", WAIT_MAX, Run::are_all_up)?;
        }
    }
    Ok(())
}

struct Script {
    seed: u64,
    shared: Arc<Shared>,
    is_appending: Arc<AtomicBool>,
}

fn options(client_id: &str) -> ClientOptions {
    let addresses = (1..=BROKERS).map(|node| address(Side::East, node));
    client_options(addresses.collect(), client_id, Duration::from_secs(5))
}

fn connect() -> Outcome<Cluster> {
    Cluster::connect(options("undo"))
}

fn create_topic() -> Outcome {
    let settings = [
        ("cleanup.policy", "compact"),
        ("ottla.state.window.ms", "3600000"),
    ];
    let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let topic = topics::new_topic(TOPIC, PARTITIONS, 3, &settings);
    retried(|| topics::create(&mut connect()?, topic.clone(), false)).map(drop)
}

fn of_source(source: &str, from: &At, to: &At) -> Outcome<Undo> {
    let choice = Choice {
        headers: Vec::from_iter(format!("source={source}").parse()),
        ..Choice::default()
    };
    let resolve = || {
        let mut cluster = connect()?;
        let brokers = &mut Remote::new(&mut cluster);
        Ok(Period::resolve(
            brokers,
            &[TOPIC.to_owned()],
            [from, to],
            &choice,
        )?)
    };
    Ok(Undo {
        periods: retried(resolve)?,
        choice,
        rules: Rules::default(),
        mode: Mode::Whole,
        side: Winner::Later,
        plan: None,
    })
}

fn time_between() -> At {
    sleep(Duration::from_millis(20));
    let time = At::Time(ottla_platform::wall_ms());
    sleep(Duration::from_millis(20));
    time
}

impl Script {
    /// In these runs, the writes of a key go to two partitions.
    fn scatters(&self) -> bool {
        self.seed % 4 == 3
    }

    fn run(&self) -> Outcome {
        create_topic()?;
        let mut writer = Writer::new(connect()?, self.seed, self.scatters());
        writer.create_keys()?;
        let from = time_between();
        (0..7).try_for_each(|_| writer.write(0.5))?;
        let middle = time_between();
        (0..7).try_for_each(|_| writer.write(0.5))?;
        let to = time_between();
        // In these runs, the operator first misses the start of the job.
        let partial = of_source(JOB, &middle, &to)?;
        if self.seed.is_multiple_of(3) {
            retried(|| self.undo(&partial))?;
        }
        (0..4).try_for_each(|_| writer.write(0.0))?;
        let calm = time_between();
        let races = self.seed % 5 * 2;
        let undo = of_source(JOB, &from, &to)?;
        ottla_platform::scope(|scope| {
            let concurrent = scope.spawn(|| writer.race(races, &self.is_appending));
            retried(|| self.undo(&undo))?;
            concurrent.join()
        })?;
        let (again, conflicts) = retried(|| self.undo(&undo))?;
        if again.keys > 0 {
            return Err(Error::invalid_input(format!(
                "a second run has changed keys: {again:?}"
            )));
        }
        // The corrections have the headers of good writes, but are none of theirs.
        let end = time_between();
        let of_shop = of_source("shop", &calm, &end)?;
        if races == 0 && retried(|| self.undo(&of_shop))?.0.writes > 0 {
            return Err(Error::invalid_input(
                "an undo has chosen the records of an earlier one",
            ));
        }
        let histories = retried(|| model::histories(&mut connect()?))?;
        let partial_from = ottla_client::cut::name(&partial.periods[0].from);
        model::check(&histories, &conflicts, &partial_from, &self.shared)
            .map_err(Error::invalid_input)
    }

    /// Applies the undo, and returns the keys with conflicts.
    fn undo(&self, undo: &Undo) -> Outcome<(Report, BTreeSet<Vec<u8>>)> {
        let mut cluster = connect()?;
        let mut for_states = connect()?;
        let is_small = self.seed.is_multiple_of(2);
        let memory_bytes = if is_small {
            LITTLE_MEMORY_BYTES
        } else {
            usize::MAX
        };
        let brokers = &mut Remote::new(&mut for_states).within(memory_bytes);
        let mut appender = undo.begin(connect()?, Compression::None)?;
        let mut conflicts = BTreeSet::new();
        let list = |line: Line<'_>| -> Outcome {
            if line.change.action == Action::Conflict {
                conflicts.insert(line.key.to_vec());
            } else {
                self.is_appending.store(true, Relaxed);
            }
            Ok(())
        };
        let codec = &mut Decoder::default();
        let prepared = undo.prepare(brokers, &mut cluster, codec, Some(&mut appender), list);
        let transaction = appender.into_transaction().expect("the undo is not live");
        let outcome = prepared.and_then(|prepared| Ok((prepared, transaction.commit()?)));
        self.is_appending.store(false, Relaxed);
        let (prepared, committed) = outcome.inspect_err(|error| {
            self.shared.note(error.summary());
            let is_by_leader = error.summary().contains("its writer has not seen");
            self.shared
                .count("undos that a leader refused", is_by_leader.into());
            let is_by_client = error.reason == Reason::KeyWrittenSincePlan && !is_by_leader;
            self.shared
                .count("undos that the client aborted", is_by_client.into());
        })?;
        let report = prepared.report(&mut cluster, Some(&committed));
        self.shared.count("keys corrected", report.keys);
        Ok((report, conflicts))
    }
}
