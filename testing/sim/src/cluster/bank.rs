//! A bank workload on a cluster under fault injection. Its tellers, which are transactional
//! producers, read balances that other tellers have committed and move money in transactions, while
//! partitions are added, configurations change, logs are compacted and clocks are skewed.
//!
//! The oracle is the application's own invariant: at any time the accounts add up to zero, and the
//! two counters that a teller writes with each transfer are equal. The oracle does not depend on
//! cuts or commit timestamps.

mod books;
mod teller;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ottla_controller::Command;
use ottla_controller::command::{ConfigAlteration, ConfigChange, ConfigOp, MorePartitions};
use ottla_controller::record::ConfigResource;
use ottla_protocol::types::BrokerId;
use ottla_replica::clock::Clock as _;
use ottla_replica::scope::Scope;
use ottla_replica::task::Task as _;
use ottla_state::query::{Answer, Reply, Request};
use ottla_state::topic::ResolvedCut;
use ottla_state::{At, Brokers, StateError, TopicLayout};
use rand::RngExt;

use super::machine::Machine;
use super::requests::{answers, layout_of_any};
use super::states::Counts;
use super::{Defect, Failure, World, config, create};
use crate::model::Violation;
use books::Books;
use teller::Teller;

const FAULT_PHASE: Duration = Duration::from_secs(20);
const TIMEOUT_MS: i64 = 1_000;
const TOPICS: [&str; 2] = ["checking", "savings"];
const PARTITIONS_MAX: usize = 5;
const TELLERS: u8 = 4;
/// The minimum time between the commit of a balance and its use by a teller. A smaller clock skew
/// preserves the causal order.
const THINK_MS: i64 = 40;
/// An audit that is answered goes on to slightly earlier times. The first query spends most of its
/// time waiting for open transactions and faults to end, and the others need not wait again.
const TIMES_PER_AUDIT: usize = 4;

struct Bank {
    world: World,
    books: Books,
    tellers: Vec<Teller>,
    skew_ms: i64,
    asked_ms: i64,
    /// A violation that occurred while a state query was waiting.
    broken: Option<Violation>,
    counts: Counts,
}

/// Runs the simulation for one seed to completion.
pub fn run(seed: u64, defect: Option<Defect>) -> Result<Counts, Failure> {
    let mut bank = Bank::new(seed, defect);
    match bank.simulate() {
        Ok(()) => Ok(bank.counts),
        Err(violation) => Err(Failure {
            violation,
            history: bank.world.history,
        }),
    }
}

impl Bank {
    fn new(seed: u64, defect: Option<Defect>) -> Bank {
        let mut world = World::new(seed, defect);
        world.plan = world.plan.clone().for_states();
        world.has_leases = true;
        let rng = &mut world.rng;
        let skew_ms = [0, THINK_MS - 5, 10 * THINK_MS][seed as usize % 3];
        let more = [("transaction.state.log.num.partitions", "3")];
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
        Bank {
            books: Books::new(&TOPICS[..rng.random_range(1..=2)]),
            tellers: (0..TELLERS).map(Teller::new).collect(),
            skew_ms,
            asked_ms: 0,
            broken: None,
            counts: Counts::new(),
            world,
        }
    }

    fn count(&mut self, what: &'static str, times: impl Into<u64>) {
        *self.counts.entry(what).or_default() += times.into();
    }

    fn simulate(&mut self) -> Result<(), Violation> {
        self.world.found()?;
        let mut wanted = create(&TOPICS.map(str::to_owned));
        for topic in &mut wanted.topics {
            let configs = [
                ("cleanup.policy", "compact"),
                ("segment.ms", "300"),
                ("min.cleanable.dirty.ratio", "0.01"),
                ("delete.retention.ms", "100"),
                ("ottla.state.window.ms", "800"),
            ];
            topic.partitions = 2;
            topic
                .configs
                .extend(configs.map(|(key, value)| (key.into(), value.into())));
        }
        self.world.create_topics(wanted)?;
        let faults_end = self.world.clock.elapsed() + FAULT_PHASE;
        while self.world.clock.elapsed() < faults_end {
            self.step()?;
            match self.world.rng.random_range(0..600) {
                0 => self.add_partition(),
                1 => self.change_setting(),
                2..8 => self.check_tombstones(),
                8..50 => self.audit()?,
                _ => {}
            }
            self.broken.take().map_or(Ok(()), Err)?;
        }
        self.count("transfers", self.books.committed);
        self.count(
            "simulated ms",
            self.world.clock.elapsed().as_millis() as u64,
        );
        Ok(())
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.world.inject_faults();
        let at = self.world.victim();
        if self.world.rng.random_ratio(1, 300) {
            let stall = Duration::from_millis(self.world.rng.random_range(50..300));
            let until = &mut self.world.machines[at].frozen_until;
            *until = (self.world.clock.elapsed() + stall).max(*until);
        }
        let now = self.world.clock.elapsed();
        if self.world.markers_wait.1 < now && self.world.rng.random_ratio(1, 50) {
            self.world.markers_wait =
                (self.world.machines[at].id, now + Duration::from_millis(400));
        }
        self.world.step()?;
        for teller in &mut self.tellers {
            teller.act(&mut self.world, &mut self.books)?;
        }
        self.books.read(&self.world)?;
        let machine = &self.world.machines[at];
        if self.world.rng.random_ratio(1, 30)
            && let Some(broker) = machine.broker().filter(|_| !machine.is_frozen())
        {
            if self.world.defect != Some(Defect::TombstonesExpireAlone) {
                broker.replicas.tombstones.serve();
            }
            broker
                .replicas
                .cleaner_task(Scope::All)
                .run(&crate::node::At(broker.clock.now()));
        }
        Ok(())
    }

    fn any_topic(&mut self) -> &'static str {
        self.books.topics[self.world.rng.random_range(0..self.books.topics.len())]
    }

    fn add_partition(&mut self) {
        let name = self.any_topic();
        let count = self.world.known.get(name).map_or(PARTITIONS_MAX, Vec::len);
        if count < PARTITIONS_MAX {
            let more = MorePartitions {
                name: name.into(),
                count: count as i32 + 1,
                assignments: None,
            };
            self.world.command(Command::CreatePartitions {
                topics: vec![more],
                validate_only: false,
            });
            self.count("added partitions", true);
        }
    }

    fn change_setting(&mut self) {
        let key =
            ["delete.retention.ms", "ottla.state.window.ms"][self.world.rng.random_range(0..2)];
        let value = ["0", "100", "800", "3000"][self.world.rng.random_range(0..4)];
        let resource = ConfigResource::Topic(self.any_topic().into());
        let change = ConfigChange::Incremental(vec![(key.into(), ConfigOp::Set(value.into()))]);
        self.world.command(Command::AlterConfigs {
            resources: vec![ConfigAlteration { resource, change }],
            validate_only: false,
        });
    }

    /// Runs a random broker's tombstone check, which has a background thread in production.
    fn check_tombstones(&mut self) {
        let at = self.world.victim();
        let machine = &self.world.machines[at];
        if let Some(broker) = machine.broker().filter(|_| !machine.is_frozen()).cloned() {
            self.asked_ms = self.world.clock.wall_ms();
            broker.states.tombstones.run(&broker.states, self);
        }
    }

    fn audit(&mut self) -> Result<(), Violation> {
        let now_ms = self.world.clock.wall_ms();
        if self.world.rng.random_ratio(1, 4) && self.books.topics.len() == 1 {
            return self.audit_at(&At::Latest).map(drop);
        }
        let mut time_ms = now_ms - self.world.rng.random_range(1..1_000);
        for _ in 0..TIMES_PER_AUDIT {
            if !self.audit_at(&At::Time(time_ms))? {
                break;
            }
            time_ms -= self.world.rng.random_range(10..50);
        }
        Ok(())
    }

    /// Checks the invariant in one state. Returns false if the cluster has not answered.
    fn audit_at(&mut self, at: &At) -> Result<bool, Violation> {
        self.asked_ms = self.world.clock.wall_ms();
        let Ok(state) = self.state(at) else {
            self.count("without an answer", true);
            return Ok(false);
        };
        let value = |key: [u8; 2]| state.get(&key[..]).copied().unwrap_or(0);
        let is_fully_replicated =
            (0..TELLERS).all(|teller| value([b'l', teller]) == value([b'r', teller]));
        let accounts = state.iter().filter(|(key, _)| key[0] == b'a');
        let sum: i64 = accounts.clone().map(|(_, balance)| balance).sum();
        let is_causal = self.skew_ms < THINK_MS;
        self.count("sums", is_causal && accounts.count() > 0);
        self.count("states beyond the skew", !is_causal);
        match is_fully_replicated && (sum == 0 || !is_causal) {
            true => Ok(true),
            false => Err(Violation::Answer {
                what: format!(
                    "at {at:?}, asked at {}: the sum is {sum} in {state:?}",
                    self.asked_ms
                ),
            }),
        }
    }

    fn state(&mut self, at: &At) -> Result<BTreeMap<Vec<u8>, i64>, StateError> {
        let mut all = BTreeMap::new();
        for topic in self.books.topics {
            let state = ResolvedCut::at(self, topic, at)?.state(self, &[])?;
            let mut entries = state.records().entries();
            while let Some(entry) = entries.next(self)? {
                let key = entry.record.key.unwrap_or_default().to_vec();
                all.insert(key, books::number(entry.record.value.as_deref()));
            }
        }
        Ok(all)
    }
}

impl Brokers for Bank {
    fn layout(&mut self, name: Option<&str>) -> Result<Vec<TopicLayout>, StateError> {
        layout_of_any(&mut self.world, name)
    }

    fn call(&mut self, id: BrokerId, request: Request) -> Result<Reply, StateError> {
        if self.world.rng.random_ratio(1, 8) {
            self.pause(Duration::from_millis(1));
        }
        let mut answers = answers(&self.world, id, request)?;
        for answer in answers.iter_mut().flatten() {
            if let (Answer::CutPosition(position), Some(Defect::CutsGoByMarkers)) =
                (answer, self.world.defect)
            {
                position.bounds.cuts_by_stamps = false;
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

    fn progress(&mut self, _: u64, _: u64) -> bool {
        self.world.clock.wall_ms() < self.asked_ms + TIMEOUT_MS
    }
}
