//! Simulates state queries at random cuts on a cluster under fault injection. The workload has
//! keyed records with tombstones and transactions, retention, DeleteRecords, compaction and
//! snapshots. Each result must equal a plain replay of the log into a map, or be a refusal that the
//! model also allows.
//!
//! The expiry of tombstones whose key occurs in several partitions is tested in [`super::bank`].

mod queries;
mod reference;
mod writer;
mod writer_names;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::clock::Clock as _;
use ottla_replica::flusher::Job;
use ottla_replica::partition::Partition;
use ottla_replica::scope::Scope;
use ottla_replica::task::Task as _;
use ottla_state::query::{Answer, Reply, Request};
use ottla_state::{Brokers, StateError, TopicLayout};
use rand::RngExt;

use super::machine::Machine;
use super::requests::{answers, layout_of_any};
use super::{Defect, Failure, World, config, create, machine_of};
use crate::model::Violation;
use reference::ReferenceModel;
use writer::Writer;

const FAULT_PHASE: Duration = Duration::from_secs(25);
const TIMEOUT_MS: i64 = 1_000;
const HEAL_MAX: Duration = Duration::from_secs(120);
const TOPICS: [&str; 2] = ["accounts", "orders"];
/// The number of partitions per topic.
const PARTITIONS: usize = 2;
const KEYS: u8 = 24;
/// The maximum error of the producers' clocks. Only append times give the correct cut.
const TIMESTAMP_ERROR_MS: i64 = 200;

/// A topic index and a partition index.
type TopicPartition = (usize, usize);

fn topic_partitions() -> impl Iterator<Item = TopicPartition> {
    (0..TOPICS.len()).flat_map(|topic| (0..PARTITIONS).map(move |index| (topic, index)))
}

/// Event counters of a run, by name.
pub type Counts = BTreeMap<&'static str, u64>;

struct States {
    world: World,
    reference: ReferenceModel,
    writers: Vec<Writer>,
    /// Whether a key may be written to any partition. Tombstones expire only if this is false.
    scatters: bool,
    /// `ottla.state.window.ms` of each topic.
    windows_ms: [i64; 2],
    /// When the log cleaner last ran on any broker.
    compacted_ms: i64,
    created_ms: i64,
    /// When the current query started.
    asked_ms: i64,
    /// Whether the current query reached a deposed leader that still acts as the leader.
    has_asked_deposed: bool,
    /// Two brokers that are partitioned from each other until the given time, which is long enough
    /// for one to lose its leaderships.
    disconnected_pair: Option<([BrokerId; 2], Duration)>,
    is_stormy: bool,
    /// A violation that occurred while a query was waiting.
    broken: Option<Violation>,
    counts: Counts,
}

/// Runs the simulation for one seed to completion.
pub fn run(seed: u64, defect: Option<Defect>) -> Result<Counts, Failure> {
    let mut states = States::new(seed, defect);
    match states.simulate() {
        Ok(()) => Ok(states.counts),
        Err(violation) => Err(Failure {
            violation,
            history: states.world.history,
        }),
    }
}

fn wrong<T>(what: String) -> Result<T, Violation> {
    Err(Violation::Answer { what })
}

impl World {
    /// Returns the machine of a partition's leader according to the newest metadata.
    fn leader_machine(&self, topic: &str, index: usize) -> Option<&Machine> {
        machine_of(&self.machines, self.known.get(topic)?.get(index)?.leader)
    }

    fn leader_replica(&self, tp: TopicPartition) -> Option<Arc<Partition>> {
        replica(self.leader_machine(TOPICS[tp.0], tp.1)?, tp)
    }
}

fn replica(machine: &Machine, (topic, index): TopicPartition) -> Option<Arc<Partition>> {
    machine
        .broker()?
        .replicas
        .partitions
        .get(TOPICS[topic], index as i32)
}

impl States {
    fn new(seed: u64, defect: Option<Defect>) -> States {
        let mut world = World::new(seed, defect);
        world.plan = world.plan.clone().for_states();
        world.has_leases = true;
        let rng = &mut world.rng;
        let skew_ms = [0, 0, 40][rng.random_range(0..3)];
        let more = [
            ("log.retention.check.interval.ms", "4000"),
            ("log.flush.offset.checkpoint.interval.ms", "3000"),
            (
                "log.cleaner.dedupe.buffer.size",
                ["240", "100000"][rng.random_range(0..2)],
            ),
        ];
        for machine in &mut world.machines {
            let config = config(
                machine.id.0,
                world.plan.brokers,
                crate::node::journal_bytes(seed),
                &more,
            );
            *machine = Machine::new(machine.id, config, &world.clock, rng.random());
            machine
                .clock
                .set_wall_error_ms(rng.random_range(0..=skew_ms));
        }
        for machine in &mut world.machines {
            // The simulation runs these background tasks itself: the model must see each
            // compaction, and a check of tombstones needs simulated time to pass.
            machine.taken_over = &["cleaner", "state-tombstones"];
        }
        States {
            reference: ReferenceModel::new(skew_ms),
            writers: (0..5).map(Writer::new).collect(),
            scatters: rng.random_ratio(1, 3),
            windows_ms: [(); 2].map(|()| [0, 1_500, 6_000][rng.random_range(0..3)]),
            compacted_ms: 0,
            created_ms: 0,
            asked_ms: 0,
            has_asked_deposed: false,
            disconnected_pair: None,
            is_stormy: true,
            broken: None,
            counts: Counts::new(),
            world,
        }
    }

    fn count(&mut self, what: &'static str, times: impl Into<u64>) {
        *self.counts.entry(what).or_default() += times.into();
    }

    fn simulate(&mut self) -> Result<(), Violation> {
        self.begin()?;
        let faults_end = self.world.clock.elapsed() + FAULT_PHASE;
        while self.world.clock.elapsed() < faults_end {
            self.step()?;
            if self.world.rng.random_ratio(1, 15) {
                self.run_query()?;
            }
        }
        self.is_stormy = false;
        self.world.heal_faults();
        while self
            .world
            .machines
            .iter()
            .any(|machine| machine.up().is_none())
            && self.world.clock.elapsed() < faults_end + HEAL_MAX
        {
            self.step()?;
        }
        let mut in_a_row = 0;
        while in_a_row < 30 {
            self.step()?;
            match self.run_query()? {
                None => in_a_row += 1,
                Some(why) if self.world.clock.elapsed() > faults_end + HEAL_MAX => {
                    let what = format!("{why}: {}", self.world.state());
                    return Err(Violation::Stuck { what });
                }
                Some(_) => in_a_row = 0,
            }
        }
        let leaderships = TOPICS.iter().flat_map(|topic| &self.world.known[*topic]);
        let leaderships = leaderships.map(|one| one.leader_epoch.0.unsigned_abs());
        self.count("changes of leaders", leaderships.sum::<u32>());
        self.count(
            "records",
            topic_partitions()
                .map(|tp| self.reference.end(tp) as u64)
                .sum::<u64>(),
        );
        self.count(
            "simulated ms",
            self.world.clock.elapsed().as_millis() as u64,
        );
        Ok(())
    }

    /// Starts the cluster and creates the topics. The first is compacted; the second has old
    /// records deleted, and may be compacted too.
    fn begin(&mut self) -> Result<(), Violation> {
        self.world.found()?;
        let rng = &mut self.world.rng;
        let mut wanted = create(&TOPICS.map(str::to_owned));
        let policies = [
            "compact",
            ["delete", "compact,delete"][rng.random_range(0..2)],
        ];
        for (at, topic) in wanted.topics.iter_mut().enumerate() {
            let window_ms = match self.world.defect {
                Some(Defect::CompactionIgnoresTheWindow) => 0,
                _ => self.windows_ms[at],
            };
            let configs = [
                ("cleanup.policy", policies[at]),
                ("segment.ms", "700"),
                ("retention.bytes", ["-1", "20000"][rng.random_range(0..2)]),
                ("min.cleanable.dirty.ratio", "0.01"),
                (
                    "delete.retention.ms",
                    if self.scatters { "3600000" } else { "500" },
                ),
                ("ottla.state.window.ms", &window_ms.to_string()),
            ];
            topic.partitions = PARTITIONS as i32;
            topic
                .configs
                .extend(configs.map(|(key, value)| (key.into(), value.into())));
        }
        self.reference.began_ms = self.world.clock.wall_ms();
        self.world.create_topics(wanted)?;
        self.created_ms = self.world.clock.wall_ms();
        Ok(())
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.count("steps", true);
        if self.is_stormy {
            self.world.inject_faults();
            self.keep_pair_disconnected();
        }
        self.world.step()?;
        for writer in &mut self.writers {
            writer.act(&mut self.world, &mut self.reference, self.scatters)?;
        }
        self.reference.observe(&self.world)?;
        if self.world.rng.random_ratio(1, 100) {
            self.compact()?;
        }
        Ok(())
    }

    fn keep_pair_disconnected(&mut self) {
        let world = &mut self.world;
        let now = world.clock.elapsed();
        if world.rng.random_ratio(1, 4_000) {
            let pair = [(); 2].map(|()| BrokerId(world.rng.random_range(1..=world.plan.brokers)));
            self.disconnected_pair = Some((pair, now + Duration::from_secs(4)));
            world.note(format!("{pair:?} do not hear each other for 4 s"));
        }
        if let Some(([one, other], _)) = self.disconnected_pair.filter(|(_, until)| now < *until) {
            world.network.cut(one, other);
            world.network.cut(other, one);
        }
    }

    fn compact(&mut self) -> Result<(), Violation> {
        let is_copied = |tp: TopicPartition| {
            let assigned = &self.world.known.get(TOPICS[tp.0])?[tp.1].replicas;
            let mut compacted = Offset::ZERO;
            let mut copied = Offset(i64::MAX);
            for id in assigned {
                let replica = replica(machine_of(&self.world.machines, *id)?, tp)?;
                compacted = compacted.max(replica.checkpoint_marks()?.compacted_to);
                copied = copied.min(replica.marks().ok()?.high_watermark);
            }
            Some(compacted <= copied)
        };
        if !self.scatters && !topic_partitions().all(|tp| is_copied(tp) == Some(true)) {
            return Ok(());
        }
        let rng = &mut self.world.rng;
        let machine = &self.world.machines[rng.random_range(0..self.world.machines.len())];
        let Some(broker) = machine.broker().filter(|_| !machine.is_frozen()).cloned() else {
            return Ok(());
        };
        let replicas = &broker.replicas;
        let cleaner = &broker.replicas.cleaner;
        if rng.random_ratio(1, 3) {
            let topic = rng.random_range(0..2);
            let _ = cleaner.compact_topic(TOPICS[topic]);
            // A forced compaction syncs first, and could remove the records that this sync commits
            // before the model has seen them.
            for own in (0..PARTITIONS).filter_map(|index| replica(machine, (topic, index))) {
                replicas.flush.run(Job::Checkpoint(own));
            }
            self.reference.observe(&self.world)?;
        }
        let before = cleaner.sample().rounds;
        broker
            .replicas
            .cleaner_task(Scope::All)
            .run(&crate::node::At(broker.clock.now()));
        self.compacted_ms = self.world.clock.wall_ms();
        self.world
            .note(format!("broker {} compacts", broker.node_id));
        self.count("rounds of compaction", cleaner.sample().rounds - before);
        Ok(())
    }
}

impl Brokers for States {
    fn layout(&mut self, name: Option<&str>) -> Result<Vec<TopicLayout>, StateError> {
        layout_of_any(&mut self.world, name)
    }

    fn call(&mut self, id: BrokerId, request: Request) -> Result<Reply, StateError> {
        if self.world.rng.random_ratio(1, 8) {
            self.pause(Duration::from_millis(1));
        }
        let mut answers = answers(&self.world, id, request)?;
        let machine = machine_of(&self.world.machines, id);
        self.has_asked_deposed |= topic_partitions().any(|tp| {
            let leader = self.world.leader_machine(TOPICS[tp.0], tp.1);
            let own = machine.and_then(|machine| replica(machine, tp));
            leader.is_none_or(|leader| leader.id != id) && own.is_some_and(|own| own.is_led_here())
        });
        for answer in answers.iter_mut().flatten() {
            match (answer, self.world.defect) {
                (Answer::Commits(all), Some(Defect::TornTransactionsCount)) => all.clear(),
                (Answer::CutPosition(position), Some(Defect::WindowsAreNotTold)) => {
                    position.bounds.window_ms = None;
                    if let Some(kept) = &mut position.bounds.with_expired {
                        kept.window_ms = None;
                    }
                }
                _ => {}
            }
        }
        Ok(Reply::Done(answers))
    }

    fn now(&self) -> Instant {
        self.world.clock.now()
    }

    fn pause(&mut self, pause: Duration) {
        let until = self.now() + pause;
        while self.now() < until {
            let broken = self.step().err();
            self.broken = self.broken.take().or(broken);
        }
    }

    /// Limits the wait for a query during the fault phase, which is too short to wait for every
    /// result.
    fn progress(&mut self, _: u64, _: u64) -> bool {
        !self.is_stormy || self.world.clock.wall_ms() < self.asked_ms + TIMEOUT_MS
    }
}
