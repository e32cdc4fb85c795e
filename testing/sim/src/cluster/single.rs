//! A cluster of one machine, whose broker is its own controller.
//!
//! With no other machine to wait for, the steps are finer than those of a larger cluster: the
//! controller, the flusher, the timers and each client run one at a time, in any order. The faults
//! are a process crash at any moment, a power loss that keeps, drops or tears unsynced writes,
//! failed writes and syncs, a full disk, broken connections, bytes that arrive in pieces of any
//! size, and a stale or missing state store of the groups.
//!
//! One random number generator makes every decision, so equal seeds give equal traces, which a test
//! checks. A run ends with a recovery phase: faults stop, all requests in flight must complete, and
//! then every partition is read in full and checked against the model.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{Config, ListenerName};
use ottla_coordinator::OFFSETS_TOPIC;
use ottla_protocol::types::BrokerId;
use ottla_replica::clock::Clock;
use ottla_storage::disk::memory::{Crash, InjectedError, Injection, Operation};
use ottla_storage::image::{MemoryStore, StateStore as _};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::machine::{Machine, Process};
use super::mix;
use super::network::Network;
use crate::admin::Admin;
use crate::clock::SimClock;
use crate::consumer::Consumer;
use crate::consumer_member::ConsumerMember;
use crate::group_model::GroupModel;
use crate::link::Link;
use crate::member::{self, Member};
use crate::model::{Model, Violation};
use crate::producer::Producer;

/// The number of steps with fault injection. `RECOVERY_STEPS_MAX` limits the steps for recovery.
const FAULT_STEPS: u32 = 600;
const RECOVERY_STEPS_MAX: u32 = 20_000;

/// The parameters that swarm testing chose for this seed.
#[derive(Debug, Clone)]
struct Plan {
    producers: u32,
    consumers: u32,
    members: u32,
    standalones: u32,
    consumer_members: u32,
    crash_every: u32,
    power_loss: bool,
    disk_faults: bool,
    /// One in this many page cache lookups misses; 0 means never.
    cold_every: u64,
    piece_bytes_max: usize,
    /// The segment size from which zeros are written ahead of the log end.
    zeros_from_bytes: u32,
}

impl Plan {
    fn of(seed: u64, rng: &mut StdRng) -> Plan {
        Plan {
            producers: rng.random_range(1..=3),
            consumers: rng.random_range(1..=2),
            members: rng.random_range(0..=3),
            standalones: rng.random_range(0..=2),
            consumer_members: rng.random_range(0..=3),
            crash_every: [60, 150, 400][rng.random_range(0..3)],
            power_loss: rng.random_bool(0.6),
            disk_faults: rng.random_bool(0.3),
            piece_bytes_max: [40, 500, 100_000][rng.random_range(0..3)],
            cold_every: [0, 1, 2, 20][rng.random_range(0..4)],
            zeros_from_bytes: [100, 300, 1_000, u32::MAX][(seed % 4) as usize],
        }
    }
}

/// The connection number of the client that reads everything at the end.
const CHECKER: u16 = 9_999;

enum Role {
    Producer(Producer),
    Consumer(Consumer),
    Admin(Admin),
    Member(Member),
    ConsumerMember(ConsumerMember),
}

struct Client {
    role: Role,
    link: Option<Link>,
}

/// The statistics of a run, for reports and coverage checks.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Summary {
    pub trace_hash: u64,
    pub acked: u64,
    pub observed: u64,
    pub crashes: u32,
    pub power_losses: u32,
    pub clean_stops: u32,
    pub disk_faults: u32,
    pub tails_lost: u32,
    pub commits: u64,
    pub joins: u64,
    pub handovers: u64,
    pub images_lost: u32,
    pub images_set_back: u32,
    /// Bytes of zeros written ahead of the log end.
    pub zeros_bytes: u64,
    pub topics_created: u32,
    pub topics_deleted: u32,
    pub simulated_ms: u64,
}

struct World {
    rng: StdRng,
    plan: Plan,
    clock: Arc<SimClock>,
    network: Arc<Network>,
    machine: Machine,
    /// The machine's state store.
    images: MemoryStore,
    clients: Vec<Client>,
    model: Model,
    groups: GroupModel,
    epochs: BTreeMap<(String, i32), i32>,
    /// Whether unsynced records may have been lost. The extent is known only after the next start.
    tail_at_risk: bool,
    summary: Summary,
    trace: u64,
}

/// Runs the simulation for one seed to completion.
pub fn run(seed: u64) -> Result<Summary, Violation> {
    let mut world = World::new(seed);
    for _ in 0..FAULT_STEPS {
        world.step_with_faults()?;
    }
    world.heal_faults()?;
    world.verify()?;
    world.summary.trace_hash = world.trace ^ world.machine.disk.trace_hash();
    world.summary.acked = world.model.acked();
    world.summary.observed = world.model.observed();
    world.summary.commits = world.groups.commits();
    world.summary.joins = world.groups.joins();
    world.summary.handovers = world.groups.handovers();
    world.summary.zeros_bytes = world.machine.metrics.snapshot().zeros_bytes;
    world.summary.simulated_ms =
        u64::try_from(world.clock.elapsed().as_millis()).unwrap_or(u64::MAX);
    Ok(world.summary)
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = StdRng::seed_from_u64(seed);
        let plan = Plan::of(seed, &mut rng);
        let clock = Arc::new(SimClock::default());
        let images = MemoryStore::new();
        let mut machine = Machine::new(BrokerId(1), config(seed), &clock, seed);
        machine.disk.set_cold_every(plan.cold_every, seed);
        machine.state_store = Some(images.clone());
        machine.zeros_from_bytes = plan.zeros_from_bytes;
        let mut clients = Vec::new();
        for number in 1..=plan.producers {
            let acks = if rng.random_bool(0.7) { -1 } else { 1 };
            clients.push(Role::Producer(Producer::new(number, acks)));
        }
        clients.extend((0..plan.consumers).map(|_| Role::Consumer(Consumer::default())));
        clients.push(Role::Admin(Admin::default()));
        clients.extend((0..plan.members).map(|_| Role::Member(Member::of_group("team"))));
        for number in 0..plan.standalones {
            clients.push(Role::Member(Member::standalone(&format!(
                "standalone-{number}"
            ))));
        }
        if plan.consumer_members > 0 {
            // This client creates the topic, and its FindCoordinator request creates the offsets
            // topic.
            clients.push(Role::Member(Member::standalone("standalone")));
        }
        let consumer_members = (0..plan.consumer_members).map(ConsumerMember::new);
        clients.extend(consumer_members.map(Role::ConsumerMember));
        let mut world = World {
            network: Network::new(&clock, seed),
            clock,
            machine,
            images,
            clients: clients
                .into_iter()
                .map(|role| Client { role, link: None })
                .collect(),
            model: Model::default(),
            groups: GroupModel::default(),
            epochs: BTreeMap::new(),
            tail_at_risk: false,
            summary: Summary::default(),
            trace: seed,
            plan,
            rng,
        };
        world.boot();
        world
    }

    fn step_with_faults(&mut self) -> Result<(), Violation> {
        if self.rng.random_ratio(1, self.plan.crash_every) {
            self.go_down()?;
        }
        if self.machine.is_down() && self.rng.random_bool(0.3) {
            self.machine.disk.clear_injections();
            self.boot_and_check()?;
        }
        if self.plan.disk_faults && self.rng.random_ratio(1, 150) {
            self.break_the_disk();
        }
        if self.rng.random_ratio(1, 60) {
            let victim = self.rng.random_range(0..self.clients.len());
            self.disconnect(victim);
        }
        self.step()
    }

    /// Runs one random step of normal operation.
    fn step(&mut self) -> Result<(), Violation> {
        match self.rng.random_range(0..10) {
            0 => self.let_time_pass(),
            1 => {
                if let Some(node) = self.machine.node_mut() {
                    node.run_flusher(&mut self.rng);
                    node.run_cold_read();
                }
            }
            2 => {
                let failed = self
                    .machine
                    .node_mut()
                    .and_then(|node| node.run_controller().err());
                if failed.is_some() {
                    self.crash(Crash::Process)?;
                }
            }
            _ => {
                let at = self.rng.random_range(0..self.clients.len());
                self.step_client(at)?;
            }
        }
        Ok(())
    }

    fn let_time_pass(&mut self) {
        let ms = [1, 5, 20, 200, 3_000][self.rng.random_range(0..5)];
        self.clock
            .advance(Duration::from_millis(self.rng.random_range(0..=ms)));
        if let Some(node) = self.machine.node_mut() {
            node.tick();
        }
        // Sync the state store. A power failure, or an old copy of the directory, reverts to this
        // state.
        if self.rng.random_bool(0.2) {
            let _ = self.images.sync();
        }
    }

    /// Runs one step of a client: sends requests, delivers some bytes and checks the responses.
    fn step_client(&mut self, at: usize) -> Result<(), Violation> {
        let Some(broker) = self.machine.broker() else {
            return Ok(());
        };
        let client = &mut self.clients[at];
        let number = u16::try_from(at).unwrap_or(u16::MAX);
        let link = client
            .link
            .get_or_insert_with(|| Link::open(broker, number, ListenerName::new("PLAINTEXT")));
        client.role.act(link, &mut self.groups, &mut self.rng);
        let piece = self.rng.random_range(1..=self.plan.piece_bytes_max);
        let open = link.deliver(piece, self.clock.now());
        self.trace = mix(self.trace, link.outstanding_bytes() as u64);
        while let Some(frame) = link.receive() {
            self.trace = frame
                .iter()
                .fold(self.trace, |hash, byte| mix(hash, u64::from(*byte)));
            match &mut client.role {
                Role::Producer(producer) => producer.receive(frame, &mut self.model)?,
                Role::Consumer(consumer) => consumer.receive(frame, &mut self.model)?,
                Role::Admin(admin) => admin.receive(frame)?,
                Role::Member(member) => member.receive(frame, &mut self.groups)?,
                Role::ConsumerMember(member) => member.receive(frame, &mut self.groups)?,
            }
        }
        if !open {
            self.disconnect(at);
        }
        self.announce_topic_changes();
        Ok(())
    }

    /// Announces the admin client's topic creations and deletions to the other clients.
    fn announce_topic_changes(&mut self) {
        let mut created = Vec::new();
        let mut deleted = Vec::new();
        for client in &mut self.clients {
            if let Role::Admin(admin) = &mut client.role {
                created.append(&mut admin.created);
                deleted.append(&mut admin.deleting);
            }
        }
        for topic in deleted {
            self.summary.topics_deleted += 1;
            self.model.topic_deleted(&topic);
            self.epochs.retain(|(name, _), _| *name != topic);
            for client in &mut self.clients {
                match &mut client.role {
                    Role::Producer(producer) => producer.topic_deleted(&topic),
                    Role::Consumer(consumer) => consumer.topic_deleted(&topic),
                    Role::Admin(_) | Role::Member(_) | Role::ConsumerMember(_) => {}
                }
            }
        }
        for (topic, partitions) in created {
            self.summary.topics_created += 1;
            for client in &mut self.clients {
                match &mut client.role {
                    Role::Producer(producer) => producer.topic_created(&topic, partitions),
                    Role::Consumer(consumer) => {
                        for partition in 0..partitions {
                            consumer
                                .positions
                                .entry((topic.clone(), partition))
                                .or_insert(0);
                        }
                    }
                    Role::Admin(_) | Role::Member(_) | Role::ConsumerMember(_) => {}
                }
            }
        }
    }

    fn disconnect(&mut self, at: usize) {
        let client = &mut self.clients[at];
        if client.link.take().is_none() {
            return;
        }
        match &mut client.role {
            Role::Producer(producer) => producer.disconnected(),
            Role::Consumer(consumer) => consumer.disconnected(),
            Role::Admin(admin) => admin.disconnected(),
            Role::Member(member) => member.disconnected(),
            Role::ConsumerMember(member) => member.disconnected(),
        }
    }

    fn break_the_disk(&mut self) {
        let (operation, error) = [
            (Operation::Write, InjectedError::NoSpace),
            (Operation::Write, InjectedError::Io),
            (Operation::Sync, InjectedError::Io),
            (Operation::Create, InjectedError::NoSpace),
        ][self.rng.random_range(0..4)];
        self.machine.disk.inject(Injection::once(operation, error));
        self.summary.disk_faults += 1;
    }

    fn go_down(&mut self) -> Result<(), Violation> {
        if self.machine.is_down() {
            return Ok(());
        }
        match self.rng.random_range(0..3) {
            0 => {
                self.disconnect_all();
                self.machine.stop();
                self.summary.clean_stops += 1;
                self.tail_at_risk |= self.plan.disk_faults;
                self.damage_state_store();
                Ok(())
            }
            1 if self.plan.power_loss => {
                let seed = self.rng.random();
                self.crash(Crash::PowerLoss { seed })
            }
            _ => self.crash(Crash::Process),
        }
    }

    fn crash(&mut self, crash: Crash) -> Result<(), Violation> {
        self.disconnect_all();
        self.machine.crash(crash);
        // Data that a failed sync did not persist is lost in a process crash too.
        self.tail_at_risk |= self.plan.disk_faults;
        match crash {
            Crash::Process => {
                self.damage_state_store();
                self.summary.crashes += 1;
            }
            _ => {
                // The state store loses its unsynced writes.
                self.images.crash();
                self.damage_state_store();
                self.summary.power_losses += 1;
                self.tail_at_risk = true;
                self.boot_and_check()?;
            }
        }
        Ok(())
    }

    /// Randomly deletes or reverts the group state store, which the broker must not assume to be
    /// present or current.
    fn damage_state_store(&mut self) {
        match self.rng.random_range(0..4) {
            0 => {
                self.images.lose_everything();
                self.summary.images_lost += 1;
            }
            1 => {
                self.images.crash();
                self.summary.images_set_back += 1;
            }
            _ => {}
        }
    }

    fn disconnect_all(&mut self) {
        (0..self.clients.len()).for_each(|at| self.disconnect(at));
    }

    /// Starts the broker from the current disk contents. Returns whether it is running.
    fn boot(&mut self) -> bool {
        let mut started = self.machine.start(&self.network, &mut self.rng);
        while started.is_ok() && matches!(self.machine.process, Process::Joining(..)) {
            started = self.machine.step(&mut self.rng, None);
        }
        if started.is_err() {
            self.machine.crash(Crash::Process);
        }
        started.is_ok()
    }

    /// Starts the broker, and checks that every partition that it leads has a new leader epoch.
    fn boot_and_check(&mut self) -> Result<(), Violation> {
        if !self.boot() {
            return Ok(());
        }
        if std::mem::take(&mut self.tail_at_risk) {
            self.forget_lost_tails();
        }
        let Some(broker) = self.machine.broker() else {
            return Ok(());
        };
        if let Some(partition) = broker.coordinators.groups.diverged_partitions().first() {
            let what = format!("the groups of partition {partition} are not what its log says");
            return Err(Violation::Answer { what });
        }
        for partition in broker.replicas.partitions.all() {
            let Ok(marks) = partition.marks() else {
                continue;
            };
            let key = (partition.topic.to_string(), partition.index);
            let epoch = marks.leader_epoch.0;
            if let Some(before) = self.epochs.insert(key.clone(), epoch)
                && epoch <= before
            {
                let at = format!("{}-{}", key.0, key.1);
                let from = before.into();
                let to = epoch.into();
                return Err(Violation::WentBack {
                    at,
                    what: "leader epoch at start",
                    from,
                    to,
                });
            }
        }
        Ok(())
    }

    /// Removes lost records from the model, but only for topics whose durability class allows
    /// losing unsynced records in a power failure.
    fn forget_lost_tails(&mut self) {
        let Some(broker) = self.machine.broker() else {
            return;
        };
        for partition in broker.replicas.partitions.all() {
            if !crate::admin::may_lose_its_tail(&partition.topic) {
                continue;
            }
            let Ok(marks) = partition.marks() else {
                continue;
            };
            let end = marks.log_end_offset.0;
            self.summary.tails_lost += 1;
            self.model.tail_lost(&partition.topic, partition.index, end);
            for client in &mut self.clients {
                if let Role::Consumer(consumer) = &mut client.role {
                    let key = (partition.topic.to_string(), partition.index);
                    consumer
                        .positions
                        .entry(key)
                        .and_modify(|at| *at = (*at).min(end));
                }
            }
        }
    }

    /// Stops injecting faults. All requests must then complete.
    fn heal_faults(&mut self) -> Result<(), Violation> {
        self.machine.disk.clear_injections();
        // A partition that went offline after a disk fault needs a broker restart to come back.
        if self.plan.disk_faults || self.machine.is_down() {
            self.crash(Crash::Process)?;
            self.boot_and_check()?;
        }
        for _ in 0..RECOVERY_STEPS_MAX {
            self.step()?;
            let done = self.clients.iter().all(|client| match &client.role {
                Role::Producer(producer) => producer.is_done(),
                Role::Consumer(_) => true,
                Role::Admin(admin) => admin.is_done(),
                Role::Member(member) => member.is_done(),
                Role::ConsumerMember(member) => member.is_done(),
            });
            if done {
                return Ok(());
            }
            for client in &mut self.clients {
                match &mut client.role {
                    Role::Producer(producer) => producer.retire(),
                    Role::Admin(admin) => admin.retire(),
                    Role::Member(member) => member.retire(),
                    Role::ConsumerMember(member) => member.retire(),
                    Role::Consumer(_) => {}
                }
            }
        }
        Err(Violation::Stuck {
            what: "requests did not finish after all faults had ended".into(),
        })
    }

    /// Checks all committed offsets and the full contents of all logs against the models.
    fn verify(&mut self) -> Result<(), Violation> {
        self.check_groups()?;
        self.check_logs()
    }

    fn check_groups(&mut self) -> Result<(), Violation> {
        let Some(node) = self.machine.node_mut() else {
            return Ok(());
        };
        let mut link = Link::open(&node.broker, CHECKER, ListenerName::new("PLAINTEXT"));
        for key in self.groups.keys() {
            let at_least = self.groups.at_least(&key);
            link.send(&member::encode_fetch(&key));
            for _ in 0..RECOVERY_STEPS_MAX {
                link.deliver(usize::MAX, self.clock.now());
                if let Some(frame) = link.receive() {
                    member::fetched(frame, &key, at_least, &mut self.groups)?;
                    break;
                }
                node.run_flusher(&mut self.rng);
            }
        }
        Ok(())
    }

    /// Returns every partition that clients produce to, with its high watermark.
    fn ends(&self) -> Result<Vec<(String, i32, i64)>, Violation> {
        let Some(broker) = self.machine.broker() else {
            return Err(Violation::Stuck {
                what: "the broker does not start".into(),
            });
        };
        let mut ends = Vec::new();
        for partition in broker.replicas.partitions.all() {
            let name = partition.topic.to_string();
            // The offsets topic is checked through the groups' committed offsets.
            if name == OFFSETS_TOPIC {
                continue;
            }
            match partition.marks() {
                Ok(marks) => ends.push((name, partition.index, marks.high_watermark.0)),
                Err(error) => {
                    let what = format!("{name} is offline: {error}");
                    return Err(Violation::Stuck { what });
                }
            }
        }
        Ok(ends)
    }

    fn check_logs(&mut self) -> Result<(), Violation> {
        let partitions = self.ends()?;
        let Some(node) = self.machine.node_mut() else {
            return Ok(());
        };
        let mut reader = Consumer::default();
        for (topic, index, _) in &partitions {
            reader.positions.insert((topic.clone(), *index), 0);
        }
        let mut link = Link::open(&node.broker, CHECKER, ListenerName::new("PLAINTEXT"));
        for _ in 0..RECOVERY_STEPS_MAX {
            let behind = |(topic, index, end): &(String, i32, i64)| {
                reader
                    .positions
                    .get(&(topic.clone(), *index))
                    .is_some_and(|at| at < end)
            };
            if !partitions.iter().any(behind) {
                break;
            }
            reader.pump(&mut link, &mut self.rng);
            node.run_cold_read();
            link.deliver(usize::MAX, self.clock.now());
            while let Some(frame) = link.receive() {
                reader.receive(frame, &mut self.model)?;
            }
            self.clock.advance(Duration::from_millis(50));
        }
        for (topic, index, end) in &partitions {
            let read_to = reader
                .positions
                .get(&(topic.clone(), *index))
                .copied()
                .unwrap_or(0);
            if read_to < *end {
                let what =
                    format!("{topic}-{index} can be read to {read_to}, not to its end {end}");
                return Err(Violation::Stuck { what });
            }
            self.model
                .finish(topic, *index, reader.contents(topic, *index))?;
        }
        Ok(())
    }
}

impl Role {
    fn act(&mut self, link: &mut Link, groups: &mut GroupModel, rng: &mut StdRng) {
        match self {
            Role::Producer(producer) => producer.act(link, rng),
            Role::Consumer(consumer) => consumer.pump(link, rng),
            Role::Admin(admin) => admin.act(link, rng),
            Role::Member(member) => member.act(link, groups, rng),
            Role::ConsumerMember(member) => member.act(link, groups, rng),
        }
    }
}

/// Returns Kafka's default configuration, with limits that are small enough to be reached.
fn config(seed: u64) -> Config {
    let pairs = [
        ("node.id", "1"),
        ("process.roles", "broker,controller"),
        ("listeners", "PLAINTEXT://localhost:9092"),
        ("log.dirs", "simulated"),
        ("auto.create.topics.enable", "false"),
        ("ottla.journal.bytes", crate::node::journal_bytes(seed)),
        ("log.flush.offset.checkpoint.interval.ms", "11000"),
        ("offsets.topic.num.partitions", "2"),
        ("group.initial.rebalance.delay.ms", "0"),
        ("group.consumer.min.heartbeat.interval.ms", "500"),
        ("group.consumer.heartbeat.interval.ms", "1000"),
        ("group.consumer.min.session.timeout.ms", "5000"),
        ("group.consumer.session.timeout.ms", "10000"),
    ];
    Config::from_pairs(pairs).expect("the simulated configuration is valid")
}
