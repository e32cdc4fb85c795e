//! The operator of both clusters. It runs on simulated threads, and calls the functions behind the
//! command line, each time on new connections.
//!
//! It sets the copies up, and then changes and reads them during the faults, when any command may
//! fail. Afterwards every check must pass in the end (`operator/audit.rs`).

mod audit;
mod commands;
mod failover;
mod mishaps;
mod names;
mod reads;
mod restores;

use std::sync::Arc;
use std::time::Duration;

use ottla_client::cluster::{ClientOptions, Cluster};
use ottla_client::configuration::{self, Changed, Resource};
use ottla_client::error::{Error, Reason};
use ottla_client::topics;
use ottla_platform::{now, sleep};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::host::client_options;
use super::oracle::{Archive, Finding, Side, TableKind, Topic, Verdict};
use super::shared::{Phase, Shared};
use super::site::{BROKERS, address};
use crate::model::Violation;

/// The `--timeout` of every command.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a check may fail without faults. The services back off for up to 30 seconds.
const PATIENCE: Duration = Duration::from_secs(90);
/// The scenarios of defects have few faults, and are expected to fail.
const PATIENCE_WITH_DEFECT: Duration = Duration::from_secs(25);

pub(super) struct Operator {
    shared: Arc<Shared>,
    rng: StdRng,
}

/// An action of the operator.
#[derive(Clone, Copy)]
struct Command {
    /// The name under which its successes are counted.
    name: &'static str,
    run: fn(&mut Operator) -> Verdict,
}

impl Command {
    fn new(name: &'static str, run: fn(&mut Operator) -> Verdict) -> Command {
        Command { name, run }
    }
}

impl From<Error> for Finding {
    fn from(error: Error) -> Finding {
        Finding::NotYet(error.summary())
    }
}

/// Returns the addresses of a cluster's brokers, beginning with the one at index `first`.
fn addresses(side: Side, first: usize) -> Vec<String> {
    let mut addresses = Vec::from_iter((1..=BROKERS).map(|node| address(side, node)));
    addresses.rotate_left(first);
    addresses
}

fn table_setting(table: Option<TableKind>) -> &'static str {
    match table {
        None => "none",
        Some(TableKind::Log) => "log",
        Some(TableKind::State) => "state",
    }
}

fn settings_of(topic: &Topic) -> Vec<(String, String)> {
    let retention_ms = topic.retention_ms.unwrap_or(-1).to_string();
    let tombstones_ms = topic.tombstones_ms.unwrap_or(86_400_000).to_string();
    let mut settings = vec![
        ("retention.ms", retention_ms.as_str()),
        ("segment.ms", "1000"),
        ("ottla.table", table_setting(topic.table)),
        ("ottla.table.format", "raw"),
        ("ottla.table.commit.interval.ms", "2500"),
        ("ottla.table.snapshot.retention.ms", "8000"),
    ];
    if topic.is_compacted {
        settings.push(("cleanup.policy", "compact"));
        settings.push(("delete.retention.ms", tombstones_ms.as_str()));
        settings.push(("min.cleanable.dirty.ratio", "0.1"));
    }
    if topic.is_tiered {
        settings.push(("remote.storage.enable", "true"));
        settings.push(("local.retention.ms", "2000"));
    }
    if topic.allows_unclean {
        settings.push(("min.insync.replicas", "1"));
        settings.push(("unclean.leader.election.enable", "true"));
    }
    let owned = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
    settings.into_iter().map(owned).collect()
}

impl Operator {
    pub(super) fn new(shared: &Arc<Shared>, seed: u64) -> Operator {
        Operator {
            shared: Arc::clone(shared),
            rng: StdRng::seed_from_u64(seed),
        }
    }

    /// Runs `work` on a new thread. If it fails, the run ends.
    pub(super) fn start(mut self, work: impl FnOnce(&mut Operator) -> Verdict + Send + 'static) {
        self.shared.control.lock().operators += 1;
        let thread = move || {
            let violation = match work(&mut self) {
                Ok(()) => None,
                Err(Finding::Wrong(what)) => Some(Violation::Answer { what }),
                Err(Finding::NotYet(what)) => Some(Violation::Stuck { what }),
            };
            let mut control = self.shared.control.lock();
            control.operators -= 1;
            control.violation = control.violation.take().or(violation);
        };
        ottla_platform::spawn("operator", thread).expect("a thread can be started");
    }

    /// The operator's first thread, which lasts for the whole run.
    pub(super) fn work(&mut self) -> Verdict {
        self.set_up()?;
        self.shared.set_phase(Phase::Faults);
        for commands in [self.commands_for_records(), self.inspections()] {
            let other = Operator::new(&self.shared, self.rng.random());
            other.start(move |it| it.repeat(&commands, Duration::MAX));
        }
        // The settings do not change during a failover.
        let commands = self.commands_for_settings();
        if let Some(failover) = self.shared.scenario.failover {
            let lasts = Duration::from_millis(self.rng.random_range(4_000..14_000));
            self.repeat(&commands, lasts)?;
            self.fail_over(failover)?;
        } else {
            self.repeat(&commands, Duration::MAX)?;
        }
        self.wait(|shared| shared.phase() == Phase::Healed && shared.control.lock().operators == 1);
        self.shared.set_phase(Phase::Idle);
        self.wait(|shared| shared.phase() == Phase::Audit);
        self.audit()?;
        self.shared.set_phase(Phase::Done);
        Ok(())
    }

    fn set_up(&mut self) -> Verdict {
        let topics = self.shared.scenario.topics.clone();
        for topic in &topics {
            let replicas = if topic.allows_unclean { 2 } else { 3 };
            let settings = settings_of(topic);
            let new = topics::new_topic(topic.name, topic.partitions, replicas, &settings);
            self.until(|it| {
                match topics::create(&mut it.connect(Side::East)?, new.clone(), false) {
                    Err(error) if error.reason == Reason::TopicExists => Ok(()),
                    created => Ok(created?),
                }
            })?;
        }
        if self.shared.scenario.has_link() {
            self.until(|it| it.create_link(Side::West))?;
        }
        for topic in &topics {
            let unlimited = topic.copy_keeps_all.then_some(-1);
            if let Some(ms) = topic.copy_retention_ms.or(unlimited) {
                let (resource, ms) = (Resource::Topic(topic.name), ms.to_string());
                self.until(|it| it.set(Side::West, &resource, "retention.ms", &ms))?;
            }
        }
        self.shared.control.lock().holds_producers = false;
        for side in self.shared.scenario.sides() {
            self.until(|it| it.check_stores_are_initialized(side))?;
            if !self.shared.scenario.has_early_faults {
                self.until(|it| it.check_copies_have_begun(side))?;
            }
        }
        let is_early = self.shared.scenario.has_early_faults;
        self.shared
            .count("runs with early faults", u64::from(is_early));
        Ok(())
    }

    /// Until then no copy is set up, and a broker with other URLs could initialize its own stores.
    fn check_stores_are_initialized(&self, side: Side) -> Verdict {
        let scenario = &self.shared.scenario;
        let stores = self.shared.stores(side);
        let first_file = match scenario.is_archived {
            true => "keeper/bulletin.json",
            false => "keeper/mark-",
        };
        let is_first_file = |path: &String| path.starts_with(first_file);
        let has_archive = stores.archive.lock().objects.keys().any(is_first_file);
        let needs_tables = scenario.topics_in(side).iter().any(|it| it.table.is_some());
        if !has_archive || (needs_tables && stores.tables.lock().objects.is_empty()) {
            let what = format!("the stores of {side} are not initialized");
            return Err(Finding::NotYet(what));
        }
        Ok(())
    }

    fn check_copies_have_begun(&self, side: Side) -> Verdict {
        let shared = &self.shared;
        let stores = shared.stores(side);
        let now_ms = shared.now_ms();
        let backups = shared.oracle.lock().kept_backups(Archive::Of(side), now_ms);
        for topic in shared.scenario.topics_in(side) {
            let name = topic.name;
            let extents = backups.last().and_then(|backup| backup.topics.get(name));
            let has_backup = extents.is_some_and(|all| all.iter().all(|it| it.end > 0));
            let is_of_table = |path: &String| path.starts_with(name) && path.contains("/data/");
            let has_table = stores.tables.lock().objects.keys().any(is_of_table);
            if (shared.scenario.is_archived && !has_backup) || (topic.table.is_some() && !has_table)
            {
                let what = format!("the copies of {name} in {side} have not begun");
                return Err(Finding::NotYet(what));
            }
        }
        Ok(())
    }

    /// Runs random commands until the faults end, or for the time `lasts`.
    fn repeat(&mut self, commands: &[Command], lasts: Duration) -> Verdict {
        let began = now();
        loop {
            sleep(Duration::from_millis(self.rng.random_range(500..2_500)));
            if self.shared.phase() != Phase::Faults || ottla_platform::elapsed(began) >= lasts {
                return Ok(());
            }
            if let Some(command) = commands.choose(&mut self.rng) {
                let outcome = (command.run)(self);
                self.note_outcome(command.name, outcome)?;
            }
        }
    }

    /// Counts a command that has succeeded. Only a broken rule is an error.
    fn note_outcome(&self, name: &'static str, outcome: Verdict) -> Verdict {
        match outcome {
            Ok(()) => self.shared.count(name, 1),
            Err(Finding::NotYet(why)) => self.note(format!("one of the {name} fails: {why}")),
            Err(wrong) => return Err(wrong),
        }
        Ok(())
    }

    /// Repeats an attempt until it succeeds. After the faults it has only a limited time.
    fn until<T>(&mut self, mut attempt: impl FnMut(&mut Operator) -> Verdict<T>) -> Verdict<T> {
        let patience = self
            .shared
            .defect
            .map_or(PATIENCE, |_| PATIENCE_WITH_DEFECT);
        let mut give_up_at = now() + patience;
        let mut noted = String::new();
        loop {
            let why = match attempt(self) {
                Err(Finding::NotYet(why)) => why,
                outcome => return outcome,
            };
            if self.shared.phase() == Phase::Faults {
                give_up_at = now() + patience;
            } else if now() > give_up_at {
                return Err(Finding::NotYet(why));
            }
            if why != noted {
                self.note(format!("tries again, because {why}"));
                noted = why;
            }
            sleep(RETRY_DELAY);
        }
    }

    fn wait(&self, is_so: impl Fn(&Shared) -> bool) {
        while !is_so(&self.shared) {
            sleep(Duration::from_millis(100));
        }
    }

    fn note(&self, what: impl std::fmt::Display) {
        self.shared.note(format!("operator: {what}"));
    }

    /// Returns the cluster to which the producers write.
    fn source(&self) -> Side {
        self.shared.control.lock().source
    }

    fn any_side(&mut self) -> Side {
        let sides = self.shared.scenario.sides();
        sides[self.rng.random_range(0..sides.len())]
    }

    fn any_topic(&mut self, side: Side, fits: impl Fn(&Topic) -> bool) -> Verdict<Topic> {
        let mut topics = self.shared.scenario.topics_in(side);
        topics.retain(fits);
        let topic = topics.choose(&mut self.rng).copied();
        topic.ok_or_else(|| Finding::NotYet("no topic fits".to_owned()))
    }

    fn options(&mut self, side: Side) -> ClientOptions {
        let first = self.rng.random_range(0..BROKERS as usize);
        client_options(addresses(side, first), "operator", TIMEOUT)
    }

    fn connect(&mut self, side: Side) -> Verdict<Cluster> {
        Ok(Cluster::connect(self.options(side))?)
    }

    fn set(&mut self, side: Side, resource: &Resource<'_>, key: &str, value: &str) -> Verdict {
        let shown = resource.shown();
        self.note(format!("sets {key}={value} for {shown} in {side}"));
        let changed = Changed::from([(key.to_owned(), Some(value.to_owned()))]);
        let mut cluster = self.connect(side)?;
        Ok(configuration::change(
            resource,
            &changed,
            false,
            &mut cluster,
        )?)
    }
}
