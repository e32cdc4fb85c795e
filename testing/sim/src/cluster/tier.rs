//! Tiered topics on a cluster under the faults of [`super`], with an object store that fails,
//! hangs, answers late, and applies requests late or twice. Producers write with and without
//! transactions, and readers ask for any offset, time and leader epoch. Records leave through
//! DeleteRecords, retention, unclean elections, the deletion of a topic, and turning tiering off.
//!
//! The oracle has its own copy of each log (`tier/log.rs`), with which it checks every answer
//! (`tier/answers.rs`). When the faults end, every record must be readable, every replica must
//! release its segments, and the store must have no spare object (`tier/objects.rs`).

mod answers;
mod log;
mod objects;
mod query;
#[cfg(test)]
mod scripts;
mod store;
mod storm;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_controller::Command;
use ottla_controller::command::{ConfigAlteration, ConfigChange, ConfigOp};
use ottla_controller::record::ConfigResource;
use ottla_controller::tier::TierState;
use ottla_protocol::types::BrokerId;
use ottla_replica::partition::Partition;
use ottla_storage::disk::MemoryDisk;
use ottla_store::fake::Fake;
use ottla_tier::store::TierStore;
use rand::RngExt;

use super::machine::Machine;
use super::states::Counts;
use super::{Defect, Failure, World, config, create, machine_of};
use crate::model::Violation;
use crate::node::journal_bytes;
use log::{Log, Rules};
use query::{Answer, Asked, Fetch, Pending, Query};
use writer::Writer;

const ARCHIVE_URL: &str = "/simulated-archive";
const ARCHIVE_ID: &str = "1-1";
const OBJECT_BYTES: u64 = 2_048;
const MEMORY_BYTES: u64 = 128 << 10;
/// The longest wait for any condition. It exceeds the interval of sweeps, which is 1,000 rounds.
const WAIT_MAX: Duration = Duration::from_secs(130);
/// Without faults, a reader must get its next record within this time.
const READ_MAX: Duration = Duration::from_secs(20);

struct Run {
    world: World,
    store: Fake,
    /// Whether the brokers' configuration includes the topics in backups.
    is_archived: bool,
    logs: Vec<Log>,
    writers: Vec<Writer>,
    /// The queries in flight, each with the index of its log.
    pending: Vec<(usize, Pending)>,
    /// The state of each log's tier in the newest metadata.
    states: BTreeMap<&'static str, Arc<TierState>>,
    counts: Counts,
}

/// Runs the simulation for one seed to completion.
pub fn run(seed: u64, defect: Option<Defect>) -> Result<Counts, Failure> {
    let mut run = Run::new(seed, defect, None);
    match run.simulate() {
        Ok(()) => Ok(run.into_counts()),
        Err(violation) => Err(Failure {
            violation,
            history: run.world.history,
        }),
    }
}

fn wrong<T>(log: &Log, what: String) -> Result<T, Violation> {
    let name = log.name;
    let epoch = log.epoch.0;
    let bounds = log.bounds;
    let what = format!("{name} {what}; now in epoch {epoch} with {bounds:?}");
    Err(Violation::Answer { what })
}

fn replica(world: &World, id: BrokerId, log: &Log) -> Option<Arc<Partition>> {
    let broker = machine_of(&world.machines, id)?.broker()?;
    broker.replicas.partitions.get(log.name, 0)
}

impl Run {
    /// The seed chooses the number of brokers, unless `brokers` does.
    fn new(seed: u64, defect: Option<Defect>, brokers: Option<i32>) -> Run {
        let mut world = World::with_plan(seed, defect, |plan| {
            let brokers = brokers.unwrap_or(plan.brokers);
            *plan = plan.clone().for_operations(brokers).for_states();
        });
        // Without a lease, a deposed leader serves records that its successor has deleted.
        world.has_leases = true;
        let store = store::new(&world.clock, world.rng.random(), defect);
        let is_archived = seed % 2 == 1;
        let memory_bytes = match defect {
            Some(Defect::TheBudgetIsIgnored) => 100 * MEMORY_BYTES,
            _ => MEMORY_BYTES,
        };
        let numbers = [OBJECT_BYTES, memory_bytes, store::TIMEOUT_MS].map(|it| it.to_string());
        let settings = [
            ("remote.log.storage.system.enable", "true"),
            ("ottla.archive.url", ARCHIVE_URL),
            ("ottla.archive.id", ARCHIVE_ID),
            (
                "ottla.archive.topics",
                if is_archived { "" } else { "none" },
            ),
            ("ottla.tier.object.bytes", numbers[0].as_str()),
            ("ottla.tier.memory.bytes", numbers[1].as_str()),
            ("ottla.tier.request.timeout.ms", numbers[2].as_str()),
            (
                "ottla.tier.cache.bytes",
                if seed % 3 == 1 { "20000" } else { "0" },
            ),
            ("remote.log.manager.task.interval.ms", "100"),
            ("log.retention.check.interval.ms", "1000"),
            ("log.segment.delete.delay.ms", "500"),
            ("log.cleaner.backoff.ms", "1000"),
        ];
        for machine in &mut world.machines {
            let config = config(
                machine.id.0,
                world.plan.brokers,
                journal_bytes(seed),
                &settings,
            );
            *machine = Machine::new(machine.id, config, &world.clock, world.rng.random());
            machine.services.tier_store = Some(TierStore {
                store: store.store(&machine.id.to_string()),
                has_backup: store::has_backup,
                standing: Arc::new(|| ottla_store::owner::Standing::Unowned),
            });
            machine.second_disk = (seed % 5 == 3).then(|| MemoryDisk::with_seed(seed));
        }
        Run {
            world,
            store,
            is_archived,
            logs: Vec::new(),
            writers: Vec::new(),
            pending: Vec::new(),
            states: BTreeMap::new(),
            counts: Counts::new(),
        }
    }

    /// Creates a tiered topic. `configs` take precedence over those that follow from `rules`.
    fn create(
        &mut self,
        name: &'static str,
        rules: Rules,
        configs: &[(&str, &str)],
    ) -> Result<(), Violation> {
        let retention_ms = rules.retention_ms.unwrap_or(-1).to_string();
        let retention_bytes = rules.retention_bytes.map_or(-1, |it| it as i64).to_string();
        let mut all = vec![
            ("remote.storage.enable", "true"),
            ("remote.log.delete.on.disable", "true"),
            ("retention.ms", retention_ms.as_str()),
            ("retention.bytes", retention_bytes.as_str()),
        ];
        let mut wanted = create(&[name.to_owned()]);
        if rules.is_unclean {
            wanted.topics[0].replication_factor = 2;
            all.push(("min.insync.replicas", "1"));
            all.push(("unclean.leader.election.enable", "true"));
        }
        for (key, value) in all.iter().chain(configs) {
            wanted.topics[0]
                .configs
                .insert((*key).into(), (*value).into());
        }
        self.world.create_topics(wanted)?;
        self.run_until("the topic", |run| run.world.known.contains_key(name))?;
        let image = self
            .world
            .newest_image()
            .expect("no fault has occurred yet");
        let topic = image.topics.by_name(name).expect("the topic was created");
        self.logs.push(Log::new(name, topic.id, rules));
        Ok(())
    }

    /// Asks for a change of a topic's configuration. The request may be lost.
    fn configure(&mut self, at: usize, configs: &[(&str, &str)]) {
        let name = self.logs[at].name;
        self.world.note(format!("{name} is to get {configs:?}"));
        let mut changes = Vec::new();
        for &(key, value) in configs {
            changes.push((key.into(), ConfigOp::Set(value.into())));
        }
        self.world.command(Command::AlterConfigs {
            resources: vec![ConfigAlteration {
                resource: ConfigResource::Topic(name.into()),
                change: ConfigChange::Incremental(changes),
            }],
            validate_only: false,
        });
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.store.step();
        self.world.step()?;
        self.check_store()?;
        self.observe()?;
        if self.is_archived && self.world.summary.steps.is_multiple_of(32) {
            self.report_backups();
        }
        for writer in &mut self.writers {
            writer.act(&mut self.world, &mut self.logs)?;
        }
        for (at, mut pending) in std::mem::take(&mut self.pending) {
            match pending.poll(&self.world)? {
                Some(answer) => drop(self.check(at, &pending.asked, &answer)?),
                None => self.pending.push((at, pending)),
            }
        }
        for broker in self.world.machines.iter().filter_map(Machine::broker) {
            let id = broker.node_id;
            let used_bytes = broker.tier.memory_bytes();
            if used_bytes > MEMORY_BYTES {
                let what = format!("broker {id} exceeds its memory budget with {used_bytes} bytes");
                return Err(Violation::Answer { what });
            }
        }
        Ok(())
    }

    /// Stands in for the archiver, for which retention waits: reports a backup of all committed
    /// records to each broker.
    fn report_backups(&self) {
        for broker in self.world.machines.iter().filter_map(Machine::broker) {
            let replicas = &broker.replicas;
            replicas.hold.release(self.logs.iter().filter_map(|log| {
                let topic = replicas.partitions.topic_by_id(log.id)?;
                let marks = topic.partition(0)?.marks().ok()?;
                let end = (marks.high_watermark, Some(marks.leader_epoch));
                Some((log.id, 0, vec![end]))
            }));
        }
    }

    fn observe(&mut self) -> Result<(), Violation> {
        let mut logs = self.logs.iter_mut().filter(|log| !log.is_deleted);
        logs.try_for_each(|log| log.observe(&self.world))
    }

    /// Checks an answer. Returns the offset after the records in it, if it has any.
    fn check(
        &mut self,
        at: usize,
        asked: &Asked,
        answer: &Answer,
    ) -> Result<Option<i64>, Violation> {
        // Another request may have moved the start of the log since the last step.
        self.logs[at].observe(&self.world)?;
        answers::check(&mut self.logs[at], asked, answer, &mut self.counts)
    }

    /// Follows the newest metadata, and checks that the store has what it lists.
    fn check_store(&mut self) -> Result<(), Violation> {
        let image = self.world.newest_image();
        let Some(image) = image.filter(|image| image.applied >= self.world.noted) else {
            return Ok(());
        };
        for log in &mut self.logs {
            let topic = image.topics.by_name(log.name);
            log.is_deleted = topic.is_none();
            let Some(state) = topic.and_then(|topic| topic.partitions[0].tier.clone()) else {
                continue;
            };
            log.tiered_to = log.tiered_to.max(state.index.end.0);
            if self.states.insert(log.name, Arc::clone(&state)).as_ref() != Some(&state) {
                let index = &state.index;
                let name = log.name;
                let version = index.version;
                let start = state.start;
                let end = index.end;
                self.world
                    .note(format!("tier {version} of {name} has {start}..{end}"));
            }
            if self.world.summary.steps.is_multiple_of(128)
                && let Some(lack) = objects::lack(&self.store.lock().objects, log, &state)
            {
                return wrong(
                    log,
                    format!("is tiered, but the store lacks {lack}: {state:?}"),
                );
            }
        }
        Ok(())
    }

    fn send(&mut self, at: usize, broker: BrokerId, query: Query) {
        if let Query::DeleteBefore(offset) = query {
            let name = self.logs[at].name;
            self.world.note(format!(
                "broker {broker} is to delete {name} below {offset}"
            ));
        }
        let pending = query.send(&self.world, &mut self.logs[at], broker);
        self.pending.extend(pending.map(|pending| (at, pending)));
    }

    /// Sends a query to the leader and waits for the answer, without checking it.
    fn ask(&mut self, at: usize, query: Query) -> Result<Option<(Asked, Answer)>, Violation> {
        self.step()?;
        let leader = self.logs[at].leader;
        let Some(mut pending) = query.send(&self.world, &mut self.logs[at], leader) else {
            return Ok(None);
        };
        let answer = self.wait_for_answer(&mut pending)?;
        Ok(Some((pending.asked, answer)))
    }

    fn wait_for_answer(&mut self, pending: &mut Pending) -> Result<Answer, Violation> {
        loop {
            if let Some(answer) = pending.poll(&self.world)? {
                return Ok(answer);
            }
            self.step()?;
        }
    }

    /// Runs until `obstacle`, which describes what is still missing, returns `None`.
    fn wait(&mut self, obstacle: impl Fn(&Run) -> Option<String>) -> Result<(), Violation> {
        let give_up_at = self.world.clock.elapsed() + WAIT_MAX;
        while let Some(what) = obstacle(self) {
            if self.world.clock.elapsed() > give_up_at {
                let what = format!("{what}: {}", self.describe());
                return Err(Violation::Stuck { what });
            }
            (0..16).try_for_each(|_| self.step())?;
        }
        Ok(())
    }

    fn run_until(&mut self, what: &str, is_so: impl Fn(&Run) -> bool) -> Result<(), Violation> {
        self.wait(|run| (!is_so(run)).then(|| format!("waited in vain for {what}")))
    }

    fn retire_writers(&mut self) -> Result<(), Violation> {
        self.writers.iter_mut().for_each(|it| it.is_retired = true);
        self.run_until("the last writes", |run| {
            let is_complete = |log: &Log| log.is_deleted || log.acknowledged.is_empty();
            run.writers.iter().all(Writer::is_done) && run.logs.iter().all(is_complete)
        })
    }

    /// Waits until all records are tiered, all segments released, and all garbage deleted.
    fn settle(&mut self) -> Result<(), Violation> {
        self.wait(|run| {
            let Some(image) = run.world.newest_image() else {
                return Some("no broker runs".to_owned());
            };
            run.logs.iter().find_map(|log| {
                let what = run.unfinished(&image, log)?;
                Some(format!("{}: {what}", log.name))
            })
        })
    }

    /// Reads every log from its start to its end.
    fn read_all(&mut self) -> Result<(), Violation> {
        for at in 0..self.logs.len() {
            let mut offset = 0;
            let mut since = self.world.clock.elapsed();
            loop {
                let log = &self.logs[at];
                offset = offset.max(log.bounds.kept_from);
                if offset >= log.bounds.end || log.is_deleted {
                    break;
                }
                if self.world.clock.elapsed() > since + READ_MAX {
                    return wrong(
                        log,
                        format!("is unreadable at {offset}: {}", self.describe()),
                    );
                }
                let fetch = Fetch {
                    offset,
                    max_bytes: 1 << 20,
                    is_read_committed: log.bounds.losses == 0,
                };
                if let Some((asked, answer)) = self.ask(at, Query::Fetch(fetch))?
                    && let Some(next) = self.check(at, &asked, &answer)?
                {
                    offset = next;
                    since = self.world.clock.elapsed();
                }
            }
        }
        Ok(())
    }

    /// Describes the cluster and the problems of its tiers for a failure report.
    fn describe(&self) -> String {
        let brokers = self.world.machines.iter().filter_map(Machine::broker);
        let problems = brokers.flat_map(|broker| broker.tier.status.problems());
        let problems = Vec::from_iter(problems.map(|problem| problem.error.to_string()));
        format!("{problems:?} {}", self.world.state())
    }

    fn into_counts(self) -> Counts {
        let (summary, store) = (&self.world.summary, self.store.lock());
        let sum = |count: fn(&Log) -> u64| self.logs.iter().map(count).sum::<u64>();
        let dropped = self.states.values().filter(|it| it.index.dropped_to.0 > 0);
        let crashes = summary.kills + summary.power_cuts + summary.blackouts;
        let mut counts = self.counts.clone();
        counts.extend(&store.counts);
        counts.extend([
            ("requests to the store", store.requests.len() as u64),
            ("records tiered", sum(|log| log.tiered_to.unsigned_abs())),
            ("tails lost", sum(|log| log.bounds.losses)),
            (
                "leaders behind the tier",
                sum(|log| log.behind_in.is_some().into()),
            ),
            ("topics deleted", sum(|log| log.is_deleted.into())),
            ("tiers turned off", dropped.count() as u64),
            ("broker crashes", crashes.into()),
            ("disks lost", summary.disks_lost.into()),
            ("reassignments", summary.reassignments.into()),
            (
                "simulated ms",
                self.world.clock.elapsed().as_millis() as u64,
            ),
        ]);
        counts
    }
}
