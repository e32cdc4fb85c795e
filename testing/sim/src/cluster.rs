//! A seeded simulation of several brokers: a metadata quorum, replicated partitions, groups and
//! their clients, with machine and network faults.
//!
//! Time advances in small steps, and in each step every running process does its due work. The
//! faults are: killed, stopped or frozen processes, power failures of one machine or of all, a disk
//! replaced by an empty one, one-way network partitions, delayed, lost or reordered messages, disk
//! errors, wall clock jumps, and operator actions (`cluster/operator.rs`). When the faults end, all
//! replicas must get back in sync without intervention, be byte-identical, and contain everything
//! that was acknowledged to a client.
//!
//! Most seeds have short timeouts, so that their faults cause many failovers. One in eight has only
//! faults below the default timeouts instead, and judges overreaction (`cluster/slowness.rs`).
//!
//! A [`Defect`] breaks one rule on purpose.

pub mod bank;
mod checks;
mod clients;
pub mod copies;
mod defects;
mod exits;
mod failovers;
mod faults;
mod fetcher;
mod founder;
mod greetings;
mod leftovers;
mod machine;
mod network;
mod new_topics;
pub mod operations;
mod operator;
mod plain_producer;
pub mod queue;
mod replacements;
mod requests;
pub mod restarts;
mod scenarios;
pub mod single;
mod slowness;
pub mod states;
pub mod tier;
mod txn_sender;
mod upgrades;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ottla_broker::cluster::controller_handle::ControllerHandle as _;
use ottla_broker::cluster::inter_broker::Channel;
use ottla_config::Config;
use ottla_controller::command::{CreateTopics, NewTopic, TopicDefaults};
use ottla_controller::image::PartitionImage;
use ottla_controller::{Command, CommandReply, MetadataImage};
use ottla_coordinator::{OFFSETS_TOPIC, SHARE_STATE_TOPIC};
use ottla_protocol::types::{BrokerId, Offset, TopicId};
use ottla_storage::disk::MemoryDisk;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt, SeedableRng};

use crate::clock::SimClock;
use crate::consumer::Consumer;
use crate::group_model::GroupModel;
use crate::link::Link;
use crate::member::Member;
use crate::model::{Model, Violation};
use crate::node::journal_bytes;
use crate::producer::Producer;
use crate::transactor::{self, Ledger, Transactor};
use clients::{Client, Role};
pub use defects::Defect;
use faults::Plan;
pub use fetcher::StreamCounts;
use fetcher::{Leader, SimFetcher};
use founder::Founder;
use greetings::InFlightHeartbeat;
use leftovers::Leftovers;
use machine::{Machine, Process};
use network::{Network, Payload};
use operator::OperatorPlan;

/// How long faults are injected.
const FAULT_PHASE: Duration = Duration::from_secs(40);
/// How much longer the default session is than the one that the simulations configure.
const DEFAULT_SESSION_ADDS: Duration = Duration::from_millis(7_500);
/// The timeout for each startup step.
const STARTUP_STEP_MAX: Duration = Duration::from_secs(60);

/// The inter-broker channels that the network carries, with those of share groups last.
const CHANNELS: [Channel; 6] = [
    Channel::AddPartitions,
    Channel::Markers,
    Channel::Balancer,
    Channel::ShareState,
    Channel::DeadLetters,
    Channel::Lag,
];

/// Brokers reject records when less disk space than this is free.
const REJECT_BYTES: u64 = 64 << 20;

/// The statistics of a run, for reports and coverage checks.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Summary {
    pub trace_hash: u64,
    pub steps: u64,
    pub simulated_ms: u64,
    pub acked: u64,
    pub observed: u64,
    pub commits: u64,
    /// Transactions whose commit was acknowledged.
    pub transactions: u64,
    pub kills: u32,
    pub stops: u32,
    pub freezes: u32,
    pub power_cuts: u32,
    pub blackouts: u32,
    pub disks_lost: u32,
    pub disk_faults: u32,
    pub cuts: u32,
    pub clock_jumps: u32,
    pub slow_disks: u32,
    pub narrow_links: u32,
    pub stale_names: u32,
    /// Faults below the default timeouts, and the ISR shrinks that have let writes go on in them.
    pub mild_faults: u32,
    pub early_shrinks: u32,
    pub clusters_replaced: u32,
    pub quorum_recoveries: u32,
    /// Losses of a single log directory or partition directory.
    pub logs_lost: u32,
    pub disks_restored: u32,
    pub two_pass_copies: u32,
    pub topics_recreated: u32,
    pub ids_reused: u32,
    /// Starts with an empty disk of the node that had formed the cluster alone.
    pub founders_wiped: u32,
    /// Those of them after which the node formed a second cluster.
    pub second_clusters: u32,
    pub reassignments: u32,
    pub full_disks: u32,
    pub hung_disks: u32,
    /// Upgrades from feature level 0, with nodes of both levels running during the fault phase.
    pub upgrades: u32,
    /// Crashes of all machines after which one stayed away until the others had elected a leader.
    pub machines_kept_away: u32,
    pub failovers_after_deletions: u32,
    /// The sum of the partitions' leader epochs at the end.
    pub leaderships: u64,
    pub streams: StreamCounts,
}

struct World {
    rng: StdRng,
    plan: Plan,
    defect: Option<Defect>,
    /// Without leases an isolated leader keeps serving, and `acks=all` must still be safe.
    has_leases: bool,
    /// The time by which the session timeout exceeds the usual one of the simulations.
    added_session: Duration,
    /// Transaction markers from other brokers to this broker are delayed until this time.
    markers_wait: (BrokerId, Duration),
    clock: Arc<SimClock>,
    network: Arc<Network>,
    machines: Vec<Machine>,
    clients: Vec<Client>,
    topics: Vec<String>,
    model: Model,
    groups: GroupModel,
    ledger: Ledger,
    /// Connections that clients have abandoned, with requests that the broker has yet to read.
    abandoned: Vec<(Link, usize, u64)>,
    next_greeting: Duration,
    greetings: Vec<InFlightHeartbeat>,
    /// Whether a disk was lost and the replicas have not all been in sync since.
    is_copy_missing: bool,
    /// Whether an operator has requested to finalise the feature level.
    is_finalizing: bool,
    /// Present if node 1 has formed the cluster alone.
    founder: Option<Founder>,
    summary: Summary,
    trace: u64,
    history: Vec<String>,
    /// The metadata offset up to which `history` is written. `known` has each topic's partitions at
    /// that offset.
    noted: Offset,
    known: BTreeMap<String, Vec<PartitionImage>>,
    /// The highest high watermark that the first partition of each topic has reached.
    committed: BTreeMap<TopicId, Offset>,
    /// The last observed log end offset of each replica of those partitions.
    ends: BTreeMap<(TopicId, BrokerId), Offset>,
}

/// A violated guarantee, with the events that preceded it.
#[derive(Debug)]
pub struct Failure {
    pub violation: Violation,
    history: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{}", self.violation)?;
        self.history
            .iter()
            .try_for_each(|line| writeln!(out, "  {line}"))
    }
}

/// Runs the simulation for one seed to completion.
pub fn run(seed: u64, defect: Option<Defect>) -> Result<Summary, Failure> {
    let mut world = World::new(seed, defect);
    let simulated = match defect.map_or(seed % 8 == 4, Defect::needs_mild_faults) {
        true => world.simulate_mild_faults(seed),
        false => world.simulate(seed),
    };
    match simulated {
        Ok(()) => Ok(world.summarize()),
        Err(violation) => Err(Failure {
            violation,
            history: world.history,
        }),
    }
}

impl World {
    fn new(seed: u64, defect: Option<Defect>) -> World {
        World::with_plan(seed, defect, |_| {})
    }

    /// Builds a world whose plan `adapt` has changed.
    fn with_plan(seed: u64, defect: Option<Defect>, adapt: impl FnOnce(&mut Plan)) -> World {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut plan = Plan::of(&mut rng);
        let needs_memory_class = matches!(
            defect,
            Some(
                Defect::UncleanStartsAreTrusted
                    | Defect::LogsAreNotCompared
                    | Defect::EmptyElrsNeverElect
            )
        );
        if needs_memory_class || (defect.is_none() && seed % 8 == 7) {
            plan = plan.in_class_memory();
        }
        if defect.is_some_and(Defect::needs_three_brokers) {
            plan.brokers = 3;
        }
        adapt(&mut plan);
        let clock = Arc::new(SimClock::default());
        let settings = defect.map(Defect::settings).unwrap_or_default();
        let machine = |n: i32| {
            let config = config(n, plan.brokers, journal_bytes(seed), settings);
            Machine::new(BrokerId(n), config, &clock, seed ^ n.unsigned_abs() as u64)
        };
        let mut model = Model::default();
        model.leaders_change = true;
        let has_leases = defect.is_some() || seed % 3 != 2;
        model.former_leaders_answer = !has_leases;
        World {
            machines: (1..=plan.brokers).map(machine).collect(),
            network: Network::new(&clock, rng.random()),
            clock,
            clients: Vec::new(),
            topics: Vec::new(),
            model,
            groups: GroupModel::default(),
            ledger: Ledger::default(),
            abandoned: Vec::new(),
            next_greeting: Duration::ZERO,
            greetings: Vec::new(),
            is_copy_missing: false,
            is_finalizing: false,
            founder: None,
            summary: Summary::default(),
            trace: seed,
            history: Vec::new(),
            noted: Offset(0),
            known: BTreeMap::new(),
            committed: BTreeMap::new(),
            ends: BTreeMap::new(),
            defect,
            has_leases,
            added_session: Duration::ZERO,
            markers_wait: (BrokerId::NONE, Duration::ZERO),
            plan,
            rng,
        }
    }

    /// Gives each machine a second log directory, if the plan has one.
    fn add_second_disks(&mut self) {
        if self.plan.operator_plan.has_two_dirs {
            for machine in &mut self.machines {
                machine.second_disk = Some(MemoryDisk::with_seed(self.rng.random()));
            }
        }
    }

    /// Removes `broker.session.timeout.ms` from the brokers' configurations.
    fn use_default_session(&mut self) {
        self.added_session = DEFAULT_SESSION_ADDS;
        for machine in &mut self.machines {
            Arc::make_mut(&mut machine.config)
                .replication
                .session_timeout_ms = None;
        }
    }

    fn simulate_mild_faults(&mut self, seed: u64) -> Result<(), Violation> {
        self.has_leases = true;
        self.model.former_leaders_answer = false;
        for machine in &mut self.machines {
            let lag = [("replica.lag.time.max.ms", "30000")];
            let config = config(machine.id.0, self.plan.brokers, journal_bytes(seed), &lag);
            machine.config = Arc::new(config);
        }
        if self.defect != Some(Defect::SilenceFencesEarly) {
            self.use_default_session();
        }
        self.simulate_slowness()?;
        self.restart_with_stale_name()?;
        self.create_topic_beside_full_disk()?;
        self.replace_cluster()
    }

    fn simulate(&mut self, seed: u64) -> Result<(), Violation> {
        self.plan.operator_plan = OperatorPlan::of(&mut self.rng);
        if self.defect.is_none() {
            self.plan.add_link_faults(&mut self.rng);
            if seed % 4 == 2 {
                self.use_default_session();
            }
        }
        if self.defect == Some(Defect::ReassignmentsIgnoreMinIsr) {
            self.plan.operator_plan.reassignments = operator::REASSIGN_EVERY;
        }
        self.plan_founder(seed);
        if self.plan.is_class_memory {
            self.plan.operator_plan.losses = 0;
        }
        self.add_second_disks();
        let stays_at_level_0 = self.defect.is_some_and(Defect::is_rule_of_earlier_levels);
        // With two old nodes the cluster starts at feature level 0, whichever node bootstraps it.
        for machine in self.machines.iter_mut().take(2) {
            machine.is_old = self.plan.operator_plan.upgrades > 0 || stays_at_level_0;
        }
        self.begin()?;
        // A jump of the clock ends any transaction, and only a lease tells a coordinator that it
        // may have been replaced.
        if self.has_leases && self.defect.is_none() && !self.plan.has_clock_jumps() {
            self.add_lone_transactor();
        }
        self.outgrow_founder()?;
        if stays_at_level_0 {
            self.plan.operator_plan.upgrades = 0;
            self.machines.iter_mut().for_each(|it| it.is_old = false);
        }
        let faults_end = self.clock.elapsed() + FAULT_PHASE;
        let mut leftovers = Leftovers::new(self, seed);
        while self.clock.elapsed() < faults_end {
            self.inject_faults();
            self.operate();
            self.wipe_founder();
            self.step()?;
            leftovers.step(self)?;
        }
        self.heal_faults();
        self.wait_for_founder()?;
        self.verify()?;
        self.finish_upgrade()?;
        self.run_scenario()?;
        self.check_failover()
    }

    fn summarize(mut self) -> Summary {
        let hashes = self
            .machines
            .iter()
            .map(|machine| machine.disk.trace_hash());
        self.summary.trace_hash = hashes.fold(self.trace, mix);
        self.summary.acked = self.model.acked();
        self.summary.observed = self.model.observed();
        self.summary.commits += self.groups.commits();
        self.summary.transactions += self.ledger.committed();
        self.summary.simulated_ms = self.clock.elapsed().as_millis() as u64;
        self.summary
    }

    fn note(&mut self, what: impl fmt::Display) {
        let ms = self.clock.elapsed().as_millis();
        tracing::debug!("{ms} ms: {what}");
        self.history.push(format!("{ms} ms: {what}"));
    }

    fn newest_image(&self) -> Option<Arc<MetadataImage>> {
        let brokers = self.machines.iter().filter_map(|machine| machine.broker());
        let images = brokers.map(|broker| broker.metadata.image());
        images.max_by_key(|image| image.applied)
    }

    /// Records changes of the topics' metadata in the history, and checks their partition epochs.
    fn note_metadata(&mut self) -> Result<(), Violation> {
        let Some(image) = self.newest_image() else {
            return Ok(());
        };
        if image.applied <= self.noted {
            return Ok(());
        }
        self.noted = image.applied;
        for topic in image.topics.iter() {
            let mut now = topic.partitions.clone();
            // These change without a new partition epoch.
            for partition in &mut now {
                partition.tier = None;
                partition.deleted_records = None;
            }
            let before = self
                .known
                .insert(leftovers::history_name(topic), now.clone());
            if before.as_ref() == Some(&now) {
                continue;
            }
            self.note(format!("{} {now:?}", topic.name).replace("BrokerId", ""));
            if &*topic.name == OFFSETS_TOPIC
                && let Some(partition) = now.first()
            {
                self.groups.leader_epoch_began(partition.leader_epoch);
            }
            // Every change must increase the partition epoch, because committed metadata is never
            // lost.
            for (old, new) in before.iter().flatten().zip(&now) {
                let from = old.partition_epoch.0;
                let to = new.partition_epoch.0;
                if old != new && to <= from {
                    return Err(Violation::WentBack {
                        at: topic.name.to_string(),
                        what: "partition epoch",
                        from: from.into(),
                        to: to.into(),
                    });
                }
                let has_left = |id: &BrokerId| old.isr.contains(id) && !new.replicas.contains(id);
                let is_short = new.isr.len() < new.replicas.len().min(2);
                if to == from + 1 && is_short && old.replicas.iter().any(has_left) {
                    let what = format!("a move left {} below min.insync.replicas", topic.name);
                    return Err(Violation::Answer { what });
                }
            }
        }
        Ok(())
    }

    /// Starts all brokers and waits until they have formed a cluster.
    fn found(&mut self) -> Result<(), Violation> {
        for at in 0..self.machines.len() {
            if self.machines[at].is_down() {
                self.start(at);
            }
        }
        self.run_until("a cluster", |world| {
            world.machines.iter().all(|machine| machine.up().is_some())
        })
    }

    /// Starts the cluster, creates the topics and adds the clients.
    fn begin(&mut self) -> Result<(), Violation> {
        self.found()?;
        let topics = (0..self.plan.topics).map(|n| format!("t{n}"));
        self.topics = topics.collect();
        let ledger = transactor::TOPICS.map(str::to_owned);
        let mut wanted = create(&[&self.topics[..], &ledger].concat());
        if self.plan.is_class_memory {
            wanted.topics[0]
                .configs
                .insert("ottla.durability".into(), "memory".into());
        }
        self.create_topics(wanted)?;
        self.add_clients();
        Ok(())
    }

    fn create_topics(&mut self, wanted: CreateTopics) -> Result<(), Violation> {
        let created = Arc::new(Mutex::new(None));
        let answered = Arc::clone(&created);
        let done = move |reply| *answered.lock() = Some(reply);
        let command = Command::CreateTopics(wanted);
        if let Some(event_queue) = self.machines[0].event_queue() {
            event_queue.submit(command, Box::new(done));
        }
        self.run_until("topics", |_| created.lock().is_some())?;
        let reply = created.lock().take();
        let is_created = |reply: &CommandReply| match reply {
            CommandReply::TopicsCreated(topics) => topics.iter().all(|(_, made)| made.is_ok()),
            _ => false,
        };
        if !reply.as_ref().is_some_and(is_created) {
            let what = format!("topics were not created: {reply:?}");
            return Err(Violation::Answer { what });
        }
        Ok(())
    }

    fn add_clients(&mut self) {
        for (number, topic) in (1u32..).zip(self.topics.clone()) {
            let mut strict = Producer::new(2 * number, -1);
            if self.defect == Some(Defect::OneAckIsEnough) {
                strict.acks = 1;
            }
            // This producer's records may be lost with their leader, which makes the replicas' logs
            // diverge.
            let mut acks_one = Producer::new(2 * number + 1, 1);
            acks_one.counts_on_acks = false;
            let mut consumer = Consumer::default();
            consumer.positions.insert((topic.clone(), 0), 0);
            for mut producer in [strict, acks_one] {
                producer.topic_created(&topic, 1);
                self.add_client(Role::Producer(Box::new(producer)));
            }
            self.add_client(Role::Consumer(Box::new(consumer)));
        }
        for member in [
            Member::standalone("standalone"),
            Member::of_group("team"),
            Member::of_group("team"),
        ] {
            self.add_client(Role::Member(Box::new(member)));
        }
        for is_new in [false, true, self.rng.random()] {
            let mut transactor = Transactor::new(is_new);
            transactor.commits_beside = self.defect == Some(Defect::OffsetsAreCommittedBeside);
            self.add_client(Role::Transactor(Box::new(transactor)));
        }
    }

    fn add_lone_transactor(&mut self) {
        self.add_client(Role::Transactor(Box::new(Transactor::lone())));
    }

    fn add_client(&mut self, role: Role) {
        let line = None;
        self.clients.push(Client { role, at: 0, line });
    }

    fn run_until(
        &mut self,
        what: &str,
        condition: impl Fn(&World) -> bool,
    ) -> Result<(), Violation> {
        let give_up_at = self.clock.elapsed() + STARTUP_STEP_MAX;
        while !condition(self) {
            self.step()?;
            if self.clock.elapsed() > give_up_at {
                let what = format!("no {what} after {STARTUP_STEP_MAX:?}: {}", self.state());
                return Err(Violation::Stuck { what });
            }
        }
        Ok(())
    }

    /// Advances time by one step, in which the brokers and clients do their due work.
    fn step(&mut self) -> Result<(), Violation> {
        self.summary.steps += 1;
        let passed = [1, 2, 5, 10][self.rng.random_range(0..4)];
        self.clock.advance(Duration::from_millis(passed));
        self.run_brokers()?;
        self.note_metadata()?;
        self.check_leases()?;
        self.check_isrs()?;
        self.read_abandoned_connections();
        for at in 0..self.clients.len() {
            // Run transactional clients more often: a transaction takes many sequential round
            // trips.
            let is_busy = matches!(self.clients[at].role, Role::Transactor(_));
            if self.rng.random_ratio(1, if is_busy { 2 } else { 8 }) {
                self.step_client(at)?;
            }
        }
        Ok(())
    }

    /// Lets the brokers exchange their messages and do their due work.
    fn run_brokers(&mut self) -> Result<(), Violation> {
        self.deliver_messages();
        self.deliver_greetings();
        let mut order: Vec<usize> = (0..self.machines.len()).collect();
        order.shuffle(&mut self.rng);
        for at in order {
            if self.machines[at].is_down() {
                if self.rng.random_ratio(1, 200) && self.machines[at].may_start() {
                    self.start(at);
                    match self.machines[at].is_down() {
                        true => self.check_exit(at)?,
                        false => self.maybe_change_address(at),
                    }
                }
            } else if self.machines[at].probe_disks() {
                let _span = tracing::error_span!("broker", id = at + 1).entered();
                self.work(at)?;
                self.follow(at)?;
                self.send_to_other_brokers(at)?;
            }
        }
        self.watch_founder()?;
        self.greet();
        Ok(())
    }

    fn deliver_messages(&mut self) {
        while let Some(mut packet) = self.network.next() {
            let machine = machine_of(&self.machines, packet.to);
            let ends = [machine, machine_of(&self.machines, packet.from)];
            if ends.into_iter().flatten().any(|machine| machine.is_old) {
                upgrades::downgrade_message(&mut packet.what);
            }
            if let (Some(defect), Some(machine)) = (self.defect, machine)
                && !defect.corrupt_message(&mut packet.what, machine)
            {
                continue;
            }
            // As in the server, a refused connection is not reported once a new process has one.
            if let (Payload::Ended(_), [Some(to), Some(from)]) = (&packet.what, ends)
                && !from.is_down()
                && self.are_connected(from, to)
            {
                continue;
            }
            let machine = machine.filter(|to| founder::receives(to, &packet, &self.machines));
            // For a frozen process the message stays in its event queue until it resumes.
            self.network
                .deliver(packet, machine.and_then(|machine| machine.event_queue()));
        }
    }

    fn are_connected(&self, one: &Machine, other: &Machine) -> bool {
        self.is_reachable(one, other)
            && one.connected_at.max(other.connected_at) <= self.clock.elapsed()
    }

    fn is_reachable(&self, one: &Machine, other: &Machine) -> bool {
        self.network.is_open(one.id, other.id) && self.network.is_open(other.id, one.id)
    }

    fn start(&mut self, at: usize) {
        self.choose_binary(at);
        let machine = &mut self.machines[at];
        let mut process_rng = machine.process_rng(&mut self.rng, self.defect);
        let started = machine.start(&self.network, &mut process_rng);
        self.note(format!("broker {} starts: {started:?}", at + 1));
        if let Err(why) = started {
            self.machines[at].ended_by = why;
            self.end_process(at, false);
        }
    }

    /// Runs one step of a broker, or of its attempt to form or join the cluster.
    fn work(&mut self, at: usize) -> Result<(), Violation> {
        let defect = self.defect;
        let worked = if matches!(self.machines[at].process, Process::Empty) {
            let me = &self.machines[at];
            let others = self.machines.iter().filter(|other| other.id != me.id);
            let connected = others.filter(|other| self.are_connected(me, other));
            let greetings = connected.filter_map(|other| Some((other.id, other.greeting(me.id)?)));
            let greetings: BTreeMap<_, _> = greetings.collect();
            let mut process_rng = me.process_rng(&mut self.rng, defect);
            self.machines[at].begin(&greetings, &self.network, &mut process_rng, defect)
        } else {
            self.machines[at].step(&mut self.rng, defect)
        };
        let machine = &mut self.machines[at];
        if worked.is_err() || machine.is_down() {
            machine.ended_by = worked.err().unwrap_or_default();
            let why = machine.ended_by.clone();
            self.note(format!("broker {} ended: {why}", at + 1));
            self.end_process(at, true);
            self.check_exit(at)?;
        }
        Ok(())
    }

    /// Fetches from all leaders that this broker follows.
    fn follow(&mut self, at: usize) -> Result<(), Violation> {
        let id = self.machines[at].id;
        let defect = self.defect;
        let leaders: Vec<_> = (0..self.machines.len())
            .filter(|other| *other != at)
            .collect();
        let Some(mut fetchers) = self.machines[at]
            .up_mut()
            .map(|up| std::mem::take(&mut up.fetchers))
        else {
            return Ok(());
        };
        let Some(me) = self.machines[at].broker() else {
            return Ok(());
        };
        if fetchers.is_empty() {
            let following = &me.replicas.following;
            following.spread_over(SimFetcher::per_leader(id));
        }
        let mut counts = self.summary.streams;
        for other in leaders {
            let machine = &self.machines[other];
            let mut leader = self.reachability(id, machine);
            if let Some(leader) = leader.as_mut().filter(|_| machine.is_link_busy()) {
                (leader.hears, leader.is_heard) = (false, false);
            }
            let fetcher = fetchers
                .entry(machine.id)
                .or_insert_with(|| SimFetcher::new(id, machine.id));
            fetcher.step(me, leader, defect, &mut counts)?;
        }
        self.summary.streams = counts;
        if let Some(up) = self.machines[at].up_mut() {
            up.fetchers = fetchers;
        }
        Ok(())
    }

    /// Sends this broker's inter-broker requests.
    fn send_to_other_brokers(&mut self, at: usize) -> Result<(), Violation> {
        let id = self.machines[at].id;
        let defect = self.defect;
        let Some(mut txn_sender) = self.machines[at]
            .up_mut()
            .map(|up| std::mem::take(&mut up.txn_sender))
        else {
            return Ok(());
        };
        // Only share groups use the last channels here, and only once their state topic exists.
        let has_shares = self.known.contains_key(SHARE_STATE_TOPIC);
        let channels = &CHANNELS[..if has_shares { CHANNELS.len() } else { 3 }];
        if let Some(me) = self.machines[at].broker() {
            for machine in &self.machines {
                // Only the balancer sends requests to its own broker.
                let is_used = |kind: &&Channel| machine.id != id || **kind == Channel::Balancer;
                for kind in channels.iter().filter(is_used).copied() {
                    let line = (machine.id, kind);
                    let (slow, until) = self.markers_wait;
                    if line == (slow, Channel::Markers) && self.clock.elapsed() < until {
                        continue;
                    }
                    let mut other = self.reachability(id, machine);
                    if let (Some(other), Some(Defect::UnreachableBrokersLead)) =
                        (&mut other, defect)
                    {
                        other.hears |= kind == Channel::Balancer;
                    }
                    txn_sender.step(me, line, other, defect)?;
                }
            }
        }
        if let Some(up) = self.machines[at].up_mut() {
            up.txn_sender = txn_sender;
        }
        Ok(())
    }

    /// Returns the broker on `machine`, with its current reachability from broker `id`.
    fn reachability<'a>(&self, id: BrokerId, machine: &'a Machine) -> Option<Leader<'a>> {
        machine.broker().map(|broker| Leader {
            broker,
            process: machine.number,
            runs: !machine.is_frozen(),
            hears: self.network.is_open(id, machine.id)
                && (id == machine.id || !machine.has_stale_name()),
            is_heard: self.network.is_open(machine.id, id),
        })
    }

    /// Describes the state of the cluster for a failure report.
    fn state(&self) -> String {
        let machine = |machine: &Machine| {
            let process = match &machine.process {
                Process::Down => &*format!("down ({})", machine.ended_by),
                Process::Empty => "empty",
                Process::Joining(..) => "arriving",
                Process::Up(_) => "up",
            };
            let quorum = machine
                .event_queue()
                .map(|event_queue| event_queue.quorum());
            let leader = quorum.and_then(|quorum| quorum.leader);
            let mut partitions = Vec::new();
            for partition in machine
                .broker()
                .iter()
                .flat_map(|b| b.replicas.partitions.all())
            {
                let marks = partition.marks();
                let marks = marks.map(|m| {
                    let offsets = [m.last_stable_offset, m.high_watermark, m.log_end_offset];
                    (m.leader_epoch.0, offsets.map(|offset| offset.0))
                });
                partitions.push(format!("{}: {marks:?}", partition.topic));
            }
            format!(
                "{} {process}, leader {leader:?}, {partitions:?}",
                machine.id
            )
        };
        let machines: Vec<_> = self.machines.iter().map(machine).collect();
        let image = self.machines.iter().find_map(|machine| machine.broker());
        let image = image.map(|broker| broker.metadata.image());
        let topics: Vec<_> = image
            .iter()
            .flat_map(|image| image.topics.iter())
            .map(|topic| format!("{} {:?}", topic.name, topic.partitions))
            .collect();
        let busy = self.clients.iter().filter(|client| !client.role.is_done());
        let busy: Vec<_> = busy.map(|client| client.role.name()).collect();
        format!("{busy:?} {machines:#?} {topics:#?}")
    }
}

fn machine_of(machines: &[Machine], id: BrokerId) -> Option<&Machine> {
    machines.iter().find(|machine| machine.id == id)
}

/// Builds a request for topics with one partition and three replicas each.
fn create(topics: &[String]) -> CreateTopics {
    let topic = |name: &String| NewTopic {
        name: Arc::from(name.as_str()),
        partitions: 1,
        replication_factor: 3,
        assignments: Vec::new(),
        configs: BTreeMap::new(),
    };
    CreateTopics {
        topics: topics.iter().map(topic).collect(),
        defaults: TopicDefaults {
            partitions: 1,
            replication_factor: 3,
        },
        validate_only: false,
    }
}

fn config(node: i32, brokers: i32, journal_bytes: &str, more: &[(&str, &str)]) -> Config {
    let voters = (1..=brokers).map(|n| format!("{n}@broker-{n}:9093"));
    let voters = voters.collect::<Vec<_>>().join(",");
    let node = node.to_string();
    let reject_bytes = REJECT_BYTES.to_string();
    let pairs = [
        ("node.id", &*node),
        ("process.roles", "broker,controller"),
        (
            "listeners",
            "PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093",
        ),
        ("advertised.listeners", "PLAINTEXT://localhost:9092"),
        ("controller.listener.names", "CONTROLLER"),
        ("controller.quorum.voters", &voters),
        ("log.dirs", "simulated"),
        ("auto.create.topics.enable", "false"),
        ("min.insync.replicas", "2"),
        ("ottla.disk.reject.free.bytes", &reject_bytes),
        ("ottla.journal.bytes", journal_bytes),
        ("broker.session.timeout.ms", "1500"),
        ("replica.lag.time.max.ms", "3000"),
        ("log.flush.offset.checkpoint.interval.ms", "11000"),
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.num.partitions", "1"),
        ("transaction.state.log.min.isr", "2"),
    ];
    Config::from_pairs(pairs.iter().chain(more).copied())
        .expect("the simulated configuration is valid")
}

fn mix(hash: u64, value: u64) -> u64 {
    (hash ^ value)
        .wrapping_mul(0x0000_0100_0000_01b3)
        .rotate_left(5)
}
