//! A share group on a cluster under the faults of [`super`]. Its workers consume what the cluster
//! simulation's producers write, including the transactions that they abort. The workers accept,
//! release, reject and renew records, let locks expire, crash and close.
//!
//! The seed chooses the group's settings, and `queue/oracle.rs` has the checks. When the faults
//! end, the lag must reach 0. Then every machine loses power, and no record may come back.
//! Finally a log loses its tail (`queue/lost_tail.rs`).

mod coordinator;
mod log;
mod lost_tail;
mod oracle;
#[cfg(test)]
mod scripts;
mod session;
mod worker;

use std::time::Duration;

use ottla_controller::Command;
use ottla_controller::command::{ConfigAlteration, ConfigChange, ConfigOp};
use ottla_controller::record::ConfigResource;
use ottla_coordinator::SHARE_STATE_TOPIC;
use ottla_protocol::messages as api;
use ottla_protocol::messages::describe_share_group_offsets_request as describe;
use ottla_replica::clock::Clock as _;
use ottla_storage::disk::memory::Crash;
use rand::RngExt;

use super::machine::Machine;
use super::operator::OperatorPlan;
use super::states::Counts;
use super::{Defect, Failure, World, config, create};
use crate::model::Violation;
use crate::node::journal_bytes;
use crate::transactor;
use coordinator::Coordinator;
use oracle::Oracle;
use worker::Worker;

const FAULT_PHASE: Duration = Duration::from_secs(20);
/// Without faults, the lag must reach 0 within this time.
const DRAIN_MAX: Duration = Duration::from_secs(60);
/// The default of `message.timestamp.after.max.ms`, which the dead-letter topic has.
const TIMESTAMP_AFTER_MAX_MS: i64 = 3_600_000;
const GROUP: &str = "workers";
const DEAD_LETTER_TOPIC: &str = "dlq.workers";

/// Short times and a small lock limit, so that a run reaches them often.
const BROKER_SETTINGS: [(&str, &str); 8] = [
    ("group.share.min.heartbeat.interval.ms", "300"),
    ("group.share.heartbeat.interval.ms", "300"),
    ("group.share.min.session.timeout.ms", "3000"),
    ("group.share.session.timeout.ms", "3000"),
    ("group.share.min.record.lock.duration.ms", "1000"),
    ("group.share.partition.max.record.locks", "100"),
    ("share.coordinator.state.topic.num.partitions", "2"),
    ("share.coordinator.write.timeout.ms", "1500"),
];

/// The settings of the group.
#[derive(Clone, Copy, Debug)]
struct Settings {
    lock: Duration,
    delivery_limit: i16,
    /// The pause before the second delivery.
    pause: Duration,
    starts_at_end: bool,
    is_read_committed: bool,
    has_dead_letters: bool,
    copies_records: bool,
}

impl Settings {
    /// Any eight consecutive seeds have every value of each setting.
    fn of(seed: u64) -> Settings {
        let one_in = |count: u64| seed.is_multiple_of(count);
        Settings {
            lock: Duration::from_secs(if one_in(5) { 2 } else { 1 }),
            delivery_limit: [2, 3, 5][(seed % 3) as usize],
            pause: Duration::from_millis(if seed % 7 < 3 { 100 } else { 0 }),
            starts_at_end: seed % 5 == 2,
            is_read_committed: seed % 8 < 4,
            has_dead_letters: one_in(2),
            copies_records: one_in(4),
        }
    }

    /// Returns the pause after `count` deliveries. It doubles twice.
    fn pause_after(&self, count: i16) -> Duration {
        self.pause * (1 << (count.clamp(1, 3) - 1))
    }

    /// Returns the settings that the brokers get, and changes these into what the oracle expects.
    fn split_by(&mut self, defect: Option<Defect>) -> Settings {
        let mut given = *self;
        match defect {
            Some(Defect::GroupsStartAtTheEnd) => {
                given.starts_at_end = true;
                self.starts_at_end = false;
            }
            Some(Defect::AbortedRecordsAreDelivered) => {
                given.is_read_committed = false;
                self.is_read_committed = true;
            }
            Some(Defect::DeadLettersAreNotWritten) => {
                given.has_dead_letters = false;
                self.has_dead_letters = true;
            }
            Some(Defect::DeadLettersAreRefused) => {
                given.has_dead_letters = true;
                self.has_dead_letters = true;
            }
            Some(Defect::PausesAreSkipped) => {
                given.pause = Duration::ZERO;
                self.pause = Duration::from_millis(100);
            }
            Some(Defect::LocksEndEarly) => self.lock *= 2,
            _ => {}
        }
        given
    }

    fn entries(&self) -> Vec<(&'static str, String)> {
        let ms = |time: Duration| time.as_millis().to_string();
        let mut entries = vec![
            ("share.record.lock.duration.ms", ms(self.lock)),
            (
                "share.delivery.count.limit",
                self.delivery_limit.to_string(),
            ),
            (
                "errors.deadletterqueue.copy.record.enable",
                self.copies_records.to_string(),
            ),
        ];
        if !self.pause.is_zero() {
            entries.push(("ottla.share.retry.backoff.ms", ms(self.pause)));
            entries.push((
                "ottla.share.retry.backoff.max.ms",
                ms(self.pause_after(i16::MAX)),
            ));
        }
        if !self.starts_at_end {
            entries.push(("share.auto.offset.reset", "earliest".into()));
        }
        if self.is_read_committed {
            entries.push(("share.isolation.level", "read_committed".into()));
        }
        if self.has_dead_letters {
            entries.push((
                "errors.deadletterqueue.topic.name",
                DEAD_LETTER_TOPIC.into(),
            ));
        }
        entries
    }
}

struct Queue<'a> {
    world: &'a mut World,
    oracle: Oracle,
    workers: Vec<Worker>,
    /// Asks for the start offsets and the lag.
    observer: Coordinator,
    /// Whether the last description showed no lag in any partition.
    is_drained: bool,
    is_observed: bool,
}

/// Runs the simulation for one seed to completion.
pub fn run(seed: u64, defect: Option<Defect>) -> Result<Counts, Failure> {
    let mut world = new_world(seed, defect);
    let counts = Queue::begin(&mut world, Settings::of(seed)).and_then(Queue::simulate);
    counts.map_err(|violation| Failure {
        violation,
        history: world.history,
    })
}

fn new_world(seed: u64, defect: Option<Defect>) -> World {
    let mut world = World::with_plan(seed, defect, |plan| {
        *plan = plan.clone().for_operations(plan.brokers);
        plan.topics = plan.topics.min(2);
    });
    // Without a lease, a deposed leader hands out records that its successor has finished.
    world.has_leases = true;
    world.model.former_leaders_answer = false;
    world.plan.operator_plan = OperatorPlan::of(&mut world.rng);
    world.plan.operator_plan.losses = 0;
    world.plan.operator_plan.upgrades = 0;
    for machine in &mut world.machines {
        let brokers = world.plan.brokers;
        let config = config(machine.id.0, brokers, journal_bytes(seed), &BROKER_SETTINGS);
        *machine = Machine::new(machine.id, config, &world.clock, world.rng.random());
    }
    world
}

impl Queue<'_> {
    /// Starts the cluster and its producers, and configures the group.
    fn begin(world: &mut World, mut settings: Settings) -> Result<Queue<'_>, Violation> {
        world.begin()?;
        let given = settings.split_by(world.defect);
        world.note(format!("{given:?}"));
        let mut letters = create(&[DEAD_LETTER_TOPIC.to_owned()]);
        if world.defect != Some(Defect::DeadLettersAreRefused) {
            let configs = &mut letters.topics[0].configs;
            configs.insert("errors.deadletterqueue.group.enable".into(), "true".into());
        }
        world.create_topics(letters)?;
        let group = ConfigResource::Group(GROUP.into());
        let entries = given.entries().into_iter();
        let entries = entries.map(|(key, value)| (key.into(), ConfigOp::Set(value.into())));
        world.command(Command::AlterConfigs {
            resources: vec![ConfigAlteration {
                resource: group.clone(),
                change: ConfigChange::Incremental(entries.collect()),
            }],
            validate_only: false,
        });
        world.run_until("settings of the group", |world| {
            let mut brokers = world.machines.iter().filter_map(Machine::broker);
            brokers.all(|broker| !broker.metadata.image().configs.of(&group).is_empty())
        })?;
        // The group finds records when it begins.
        world.run_for(Duration::from_secs(1))?;
        let image = world.newest_image().expect("no fault has occurred yet");
        let names = world.topics.iter().map(String::as_str);
        let topics = names.chain(transactor::TOPICS).map(|name| {
            let topic = image.topics.by_name(name).expect("the topic was created");
            (topic.id.0, name.to_owned())
        });
        let oracle = Oracle::new(settings, topics);
        let count = world.rng.random_range(4..=8);
        let workers = (0..count).map(|_| Worker::new(&mut world.rng)).collect();
        Ok(Queue {
            world,
            oracle,
            workers,
            observer: Coordinator::default(),
            is_drained: false,
            is_observed: true,
        })
    }

    fn simulate(mut self) -> Result<Counts, Violation> {
        let faults_end = self.world.clock.elapsed() + FAULT_PHASE;
        while self.world.clock.elapsed() < faults_end {
            self.world.inject_faults();
            self.world.operate();
            self.step()?;
        }
        self.world.heal_faults();
        self.workers.iter_mut().for_each(Worker::become_reliable);
        self.step()?;
        self.world.verify()?;
        self.drain()?;
        self.world.run_until("full ISRs", World::is_in_sync)?;
        for at in 0..self.world.machines.len() {
            self.world.crash(at, Crash::PowerLossOfAllUnsynced);
        }
        self.drain()?;
        self.oracle.check_outcomes()?;
        self.lose_tail()?;
        let states = self
            .world
            .known
            .get(SHARE_STATE_TOPIC)
            .into_iter()
            .flatten();
        let moves = states.map(|partition| partition.leader_epoch.0.unsigned_abs());
        self.oracle
            .count("leader epochs of the share state", moves.sum::<u32>());
        let summary = &self.world.summary;
        let crashes = summary.kills + summary.power_cuts + summary.blackouts;
        self.oracle.count("broker crashes", crashes);
        self.oracle.count("network partitions", summary.cuts);
        let ms = self.world.clock.elapsed().as_millis() as u64;
        self.oracle.count("simulated ms", ms);
        Ok(self.oracle.into_counts())
    }

    fn step(&mut self) -> Result<(), Violation> {
        // A connection keeps its broker in memory, so it must end before the next process starts.
        for worker in &mut self.workers {
            worker.drop_broken_connections(self.world, &mut self.oracle);
        }
        self.world.step()?;
        self.oracle.read_logs(self.world)?;
        for worker in &mut self.workers {
            worker.act(self.world, &mut self.oracle)?;
        }
        if self.is_observed {
            self.observe()?;
        }
        Ok(())
    }

    /// Describes the group's offsets from time to time.
    fn observe(&mut self) -> Result<(), Violation> {
        let request = self.world.rng.random_ratio(1, 20).then(|| {
            let group = describe::DescribeShareGroupOffsetsRequestGroup::default();
            let group = group.with_group_id(group_id()).with_topics(None);
            api::DescribeShareGroupOffsetsRequest::default().with_groups(vec![group])
        });
        let Some(response) = self.observer.call(self.world, 1, request)? else {
            return Ok(());
        };
        if response.groups.iter().any(|group| group.error_code != 0) {
            self.observer.forget();
        }
        let mut drained = 0;
        for topic in response.groups.iter().flat_map(|group| &group.topics) {
            for partition in topic.partitions.iter().filter(|it| it.error_code == 0) {
                let start = partition.start_offset;
                let now = self.world.clock.elapsed();
                let is_at_end = self.oracle.start_reported(topic.topic_id, start, now)?;
                drained += usize::from(is_at_end && partition.lag == 0);
            }
        }
        self.is_drained = drained == self.oracle.topics().count();
        Ok(())
    }

    /// Runs until the lag is 0 and the workers have fetched from every partition without an error.
    fn drain(&mut self) -> Result<(), Violation> {
        let began = self.world.clock.elapsed();
        self.observer = Coordinator::default();
        self.is_drained = false;
        while !(self.is_drained && self.oracle.were_all_fetched_since(began)) {
            self.step()?;
            // The clocks stay wrong until the group stalls, so that the run tests their skew too.
            let is_stalled = self.world.clock.elapsed() > began + DRAIN_MAX / 2;
            if is_stalled && self.oracle.settings.has_dead_letters {
                self.limit_clock_skew();
            }
            if self.world.clock.elapsed() > began + DRAIN_MAX {
                let oracle = self.oracle.state();
                let cluster = self.world.state();
                let what = format!("the lag does not reach 0: {oracle} {cluster}");
                return Err(Violation::Stuck { what });
            }
        }
        // A fetch may have ended while its share partition was still loading.
        let until = self.world.clock.elapsed() + Duration::from_millis(500);
        while self.world.clock.elapsed() < until {
            self.step()?;
        }
        Ok(())
    }

    /// Advances each wall clock that is so far behind another that its broker refuses the other's
    /// dead letters with `INVALID_TIMESTAMP`. Clock jumps outlast the other faults, and the records
    /// rightly wait until an operator corrects the clock.
    fn limit_clock_skew(&mut self) {
        let true_ms = self.world.clock.wall_ms();
        let machines = self.world.machines.iter();
        let errors_ms = Vec::from_iter(machines.map(|it| it.clock.wall_ms() - true_ms));
        let fastest_ms = errors_ms.iter().copied().max().unwrap_or(0);
        let least_ms = fastest_ms - TIMESTAMP_AFTER_MAX_MS;
        for (at, error_ms) in errors_ms.into_iter().enumerate() {
            if error_ms < least_ms {
                self.world.machines[at].clock.set_wall_error_ms(least_ms);
                let by_ms = least_ms - error_ms;
                let note = format!("the clock of broker {} is advanced by {by_ms} ms", at + 1);
                self.world.note(note);
            }
        }
    }
}

fn group_id() -> api::GroupId {
    api::GroupId(api::StrBytes::from_static_str(GROUP))
}
