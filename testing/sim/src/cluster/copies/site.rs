//! One of the two clusters: its brokers' configuration, and the watch on its metadata that tells
//! the oracle about unclean elections.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::Config;
use ottla_controller::MetadataImage;
use ottla_controller::image::TopicImage;
use ottla_protocol::types::{BrokerId, LeaderEpoch, TopicId};
use ottla_storage::disk::memory::Crash;
use rand::RngExt as _;

use super::host::CopyHost;
use super::oracle::{Place, Side};
use super::scenario::{Oddity, Scenario};
use super::shared::{
    OTHER_ARCHIVE_URL, OTHER_TABLES_URL, STORE_TIMEOUT_MS, Shared, archive_url, tables_url,
};
use crate::blocking::Scheduler;
use crate::cluster::machine::Machine;
use crate::cluster::network::Network;
use crate::cluster::operator::OperatorPlan;
use crate::cluster::{REJECT_BYTES, World, machine_of};
use crate::model::Violation;
use crate::node::journal_bytes;

pub(super) const BROKERS: i32 = 3;
/// A disk is low below this many free bytes.
pub(super) const WARNING_BYTES: u64 = 4 * REJECT_BYTES;
/// The beginning of the names of restored topics.
pub(super) const RESTORED: &str = "restored-";
/// The replicas' offsets are sampled once in this many steps.
const SAMPLE_STEPS: u64 = 16;

pub(super) struct Site {
    pub(super) side: Side,
    pub(super) world: World,
    /// The names of the machines.
    pub(super) hosts: Vec<String>,
    /// The newest metadata that any broker has had.
    pub(super) image: Option<Arc<MetadataImage>>,
    /// The time at which the present fault of the stores ends.
    pub(super) stores_fail_until: Option<Duration>,
    seed: u64,
    /// The number of each running broker's process at the last step.
    processes: BTreeMap<BrokerId, u64>,
    /// The last line of the history about each partition.
    described: BTreeMap<(TopicId, i32), String>,
    unsafe_elections: BTreeMap<(TopicId, i32), LeaderEpoch>,
    /// All replicas of a partition have been seen to have the records below this offset.
    safe_to: BTreeMap<(TopicId, i32), i64>,
}

/// The names end in `.invalid`, so no real host has them.
pub(super) fn address(side: Side, node: i32) -> String {
    format!("{side}{node}.invalid:9092")
}

fn config(scenario: &Scenario, side: Side, node: i32, seed: u64, odd: Option<Oddity>) -> Config {
    let (archive_url, tables_url) = match odd {
        Some(Oddity::NoUrls) => (String::new(), String::new()),
        Some(Oddity::OtherUrls) => (OTHER_ARCHIVE_URL.to_owned(), OTHER_TABLES_URL.to_owned()),
        Some(Oddity::OtherTopics) | None => (archive_url(side), tables_url(side)),
    };
    let is_archived = scenario.is_archived && odd != Some(Oddity::OtherTopics);
    let archived = if is_archived { "" } else { "none" };
    let undelete_ms = if scenario.has_deletions {
        "900000"
    } else {
        "0"
    };
    let advertised = format!("PLAINTEXT://{}", address(side, node));
    let excluded = format!("{RESTORED}.*,set-aside-.*");
    let keep_ms = scenario.keep_ms.unwrap_or(-1).to_string();
    let store_timeout_ms = STORE_TIMEOUT_MS.to_string();
    let warning_bytes = WARNING_BYTES.to_string();
    let mut settings = vec![
        ("advertised.listeners", advertised.as_str()),
        ("default.replication.factor", "3"),
        ("log.cleaner.backoff.ms", "1000"),
        ("log.cleaner.dedupe.buffer.size", "100000"),
        ("log.retention.check.interval.ms", "1000"),
        ("log.segment.delete.delay.ms", "500"),
        ("ottla.archive.interval.ms", "3000"),
        ("ottla.archive.keep.ms", keep_ms.as_str()),
        ("ottla.archive.topics", archived),
        ("ottla.archive.topics.exclude", excluded.as_str()),
        ("ottla.archive.url", archive_url.as_str()),
        ("ottla.deleted.topics.retention.ms", undelete_ms),
        ("ottla.disk.warning.free.bytes", warning_bytes.as_str()),
        ("ottla.memory.bytes", "268435456"),
        ("ottla.table.url", tables_url.as_str()),
        ("ottla.tier.cache.bytes", "0"),
        ("ottla.tier.memory.bytes", "4194304"),
        ("ottla.tier.object.bytes", "8192"),
        ("ottla.tier.request.timeout.ms", store_timeout_ms.as_str()),
        ("remote.log.manager.task.interval.ms", "300"),
        ("remote.log.storage.system.enable", "true"),
    ];
    if scenario.has_acls {
        let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        settings.push(("authorizer.class.name", authorizer));
        settings.push(("super.users", "User:ANONYMOUS"));
    }
    crate::cluster::config(node, BROKERS, journal_bytes(seed), &settings)
}

impl Site {
    pub(super) fn new(side: Side, shared: &Shared, scheduler: &Rc<Scheduler>, seed: u64) -> Site {
        let scenario = &shared.scenario;
        let mut world = World::with_plan(seed, None, |plan| {
            *plan = plan.clone().for_operations(BROKERS).for_states();
            if !scenario.loses_disks {
                *plan = plan.clone().without_new_disks();
            }
        });
        world.clock = Arc::clone(&shared.clock);
        world.network = Network::new(&shared.clock, world.rng.random());
        if scenario.has_machine_faults {
            let mut plan = OperatorPlan::of(&mut world.rng);
            plan.upgrades = 0;
            plan.losses *= u32::from(scenario.loses_disks);
            plan.full_disks *= u32::from(scenario.has_low_disks);
            world.plan.operator_plan = plan;
        }
        // These topics are reassigned.
        for topic in scenario.topics_in(side) {
            if !topic.allows_unclean {
                world.topics.push(topic.name.to_owned());
            }
        }
        let pairs = [shared.stores(side), &shared.other_stores];
        let stores = pairs.map(|stores| [stores.archive.clone(), stores.tables.clone()]);
        let mut hosts = Vec::new();
        for machine in &mut world.machines {
            let id = machine.id;
            let name = format!("{side}{}", id.0);
            let config = config(scenario, side, id.0, seed, None);
            *machine = Machine::new(id, config, &shared.clock, world.rng.random());
            machine.taken_over = &["state-tombstones"];
            machine.copy_host = Some(CopyHost {
                name: name.clone(),
                stores: stores.concat(),
                scheduler: Rc::clone(scheduler),
            });
            hosts.push(name);
        }
        Site {
            side,
            world,
            hosts,
            image: None,
            stores_fail_until: None,
            seed,
            processes: BTreeMap::new(),
            described: BTreeMap::new(),
            unsafe_elections: BTreeMap::new(),
            safe_to: BTreeMap::new(),
        }
    }

    /// Starts the machines that are down without a reason to stay so.
    pub(super) fn start_machines(&mut self) {
        for at in 0..self.world.machines.len() {
            let machine = &self.world.machines[at];
            if machine.is_down() && machine.may_start() {
                self.world.start(at);
            }
        }
    }

    /// Restarts a broker with other settings than its peers, or with theirs.
    pub(super) fn reconfigure(&mut self, at: usize, scenario: &Scenario, odd: Option<Oddity>) {
        let machine = &mut self.world.machines[at];
        let id = machine.id;
        machine.config = Arc::new(config(scenario, self.side, id.0, self.seed, odd));
        self.world.note(format!("broker {id} gets {odd:?}"));
        self.world.crash(at, Crash::Process);
        self.start_machines();
    }

    pub(super) fn topic(&self, name: &str) -> Option<&TopicImage> {
        let topic = self.image.as_ref()?.topics.by_name(name);
        topic.map(|topic| &**topic)
    }

    pub(super) fn leader(&self, place: Place) -> Option<BrokerId> {
        Some(self.topic(place.0)?.partition(place.1)?.leader)
    }

    pub(super) fn step(&mut self, shared: &Shared) -> Result<(), Violation> {
        self.world.summary.steps += 1;
        let worked = self.world.run_brokers();
        for machine in &self.world.machines {
            if let Some(copies) = machine.up().and_then(|up| up.copies.as_ref()) {
                copies.process.set_frozen(machine.is_paused());
            }
            let before = self.processes.remove(&machine.id);
            let process = machine.up().map(|_| machine.number);
            if let Some(number) = process {
                self.processes.insert(machine.id, number);
            }
            if before.is_some() && before != process {
                let now_ms = shared.now_ms();
                let crash = (self.side, now_ms);
                shared.oracle.lock().events.crashes_ms.push(crash);
            }
        }
        let applied = self.image.as_ref().map(|image| image.applied);
        let newest = self.world.newest_image();
        if let Some(image) = newest.filter(|image| Some(image.applied) > applied) {
            self.note_metadata(&image, shared);
            self.image = Some(image);
        }
        self.sample_log_starts(shared);
        if self.world.summary.steps.is_multiple_of(SAMPLE_STEPS) {
            self.sample_replicas(shared);
            if shared.scenario.has_deletions {
                self.restart_for_offline_replicas();
            }
        }
        for line in self.world.history.drain(..) {
            let what = line.split_once(": ").map_or("", |(_, what)| what);
            shared.note(format!("{}: {what}", self.side));
        }
        worked
    }

    fn note_metadata(&mut self, image: &MetadataImage, shared: &Shared) {
        for topic in image.topics.iter() {
            let name: &str = &topic.name;
            if name.starts_with(RESTORED) {
                continue;
            }
            for (index, partition) in (0..).zip(&topic.partitions) {
                let of = (topic.id, index);
                let isr = Vec::from_iter(partition.isr.iter().map(|id| id.0));
                let epoch = partition.leader_epoch.0;
                let line = format!("leader {} in epoch {epoch}, ISR {isr:?}", partition.leader);
                if self.described.get(&of) != Some(&line) {
                    self.world.note(format!("{name}-{index} has {line}"));
                    self.described.insert(of, line);
                }
                if let Some(election) = image.topics.last_unsafe_election(topic.id, index)
                    && self.unsafe_elections.get(&of) != Some(&election.leader_epoch)
                {
                    self.unsafe_elections.insert(of, election.leader_epoch);
                    // In any other topic the election must keep all acknowledged records.
                    let mut topics = shared.scenario.topics.iter();
                    let may_lose = self.side == Side::East
                        && topics.any(|it| it.name == name && it.allows_unclean);
                    shared.count("unclean elections", u64::from(may_lose));
                    self.note_unclean_event(topic, index, may_lose, shared);
                }
            }
        }
    }

    fn note_unclean_event(&self, topic: &TopicImage, index: i32, may_lose: bool, shared: &Shared) {
        let name: &str = &topic.name;
        let side = self.side;
        let mut oracle = shared.oracle.lock();
        oracle.events.unclean.insert((side, name.to_owned()));
        shared.note(format!("{side}: {name}-{index} has an unclean event"));
        let written = shared.scenario.topics.iter().find(|it| it.name == name);
        if let Some(written) = written.filter(|_| may_lose) {
            let from = self.safe_to.get(&(topic.id, index)).copied().unwrap_or(0);
            shared.note(format!("its records from {from} on may be lost"));
            oracle.ledger.void(side, (written.name, index), from);
        }
    }

    /// Notes that the cluster goes on with older metadata, and that any log may be truncated.
    pub(super) fn note_recovery(&mut self, shared: &Shared) {
        let Some(image) = self.image.take() else {
            return;
        };
        for topic in image.topics.iter() {
            for index in 0..topic.partitions.len() as i32 {
                self.note_unclean_event(topic, index, true, shared);
            }
        }
    }

    /// Tells the oracle how far the topics that a link may read have been trimmed.
    fn sample_log_starts(&self, shared: &Shared) {
        let now_ms = shared.now_ms();
        let events = &mut shared.oracle.lock().events;
        for topic in shared.scenario.topics.iter().filter(|it| it.is_linked) {
            let brokers = self.world.machines.iter().filter_map(Machine::broker);
            for hosted in brokers.filter_map(|it| it.replicas.partitions.topic(topic.name)) {
                for replica in hosted.partitions.iter().flatten() {
                    if let Ok(marks) = replica.marks() {
                        let place = (topic.name, replica.index);
                        events.note_log_start(self.side, place, marks.log_start_offset.0, now_ms);
                    }
                }
            }
        }
    }

    fn sample_replicas(&mut self, shared: &Shared) {
        let Some(image) = &self.image else {
            return;
        };
        let topics = shared.scenario.topics.iter();
        for topic in topics.filter_map(|topic| image.topics.by_name(topic.name)) {
            for (index, partition) in (0..).zip(&topic.partitions) {
                let high_watermark = |id: &BrokerId| {
                    let broker = machine_of(&self.world.machines, *id)?.broker()?;
                    let hosted = broker.replicas.partitions.topic_by_id(topic.id)?;
                    let marks = hosted.partition(index)?.marks().ok()?;
                    Some(marks.high_watermark.0)
                };
                // The minimum is `None` if any replica is down.
                let lowest = partition.replicas.iter().map(high_watermark).min();
                if let Some(Some(lowest)) = lowest
                    && partition.isr.len() == partition.replicas.len()
                {
                    self.safe_to.insert((topic.id, index), lowest);
                }
            }
        }
    }

    /// The rename for a deletion or an undelete leaves a replica offline if its disk is stalled.
    fn restart_for_offline_replicas(&mut self) {
        for at in 0..self.world.machines.len() {
            let machine = &self.world.machines[at];
            let broker = machine.broker().filter(|_| !machine.is_frozen());
            let replicas = broker.map(|broker| broker.replicas.partitions.all());
            if replicas.is_some_and(|all| all.iter().any(|one| one.is_offline())) {
                self.world.crash(at, Crash::Process);
            }
        }
    }
}
