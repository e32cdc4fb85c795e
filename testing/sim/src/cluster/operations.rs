//! Simulates the operations that change a cluster, under the faults of [`super`]: changes of
//! voters, drains, cordons, decommissions, throttles, continuous balancing, moves between log
//! directories, and deletions that are undone.
//!
//! The checks of the cluster simulation apply throughout. When the faults end, every decommission
//! must finish and the balancer must come to rest. Then the quorum is recovered on a node that has
//! missed some metadata, and all records are checked again.

use ottla_storage::layout::{self, Owner};
use std::sync::Arc;
use std::time::Duration;

use ottla_broker::cluster::controller_handle::ControllerHandle as _;
use ottla_controller::command::{ConfigAlteration, ConfigChange, ConfigOp, NodeChange, TopicRef};
use ottla_controller::record::{ConfigResource, NodeState};
use ottla_controller::{Command, MetadataImage};
use ottla_protocol::types::BrokerId;
use ottla_replica::log_dirs::LogDir;
use ottla_replica::partition::Partition;
use ottla_storage::disk::memory::Crash;
use rand::RngExt;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use super::operator::remove_folder;
use super::states::Counts;
use super::{FAULT_PHASE, Failure, World};
use crate::model::Violation;

const BROKERS: i32 = 5;
/// An operation starts once in this many steps on average.
const OPERATION_EVERY: u32 = 250;
/// A broker with two log directories is asked to move a replica once in this many steps on average.
const LOG_DIR_MOVE_EVERY: u32 = 100;
/// The balancer is at rest if it has started no move for this long.
const REST: Duration = Duration::from_secs(12);

struct Operations {
    world: World,
    /// The nodes that may lose their vote. The others remain a quorum that survives a lost disk.
    removable: Vec<BrokerId>,
    counts: Counts,
}

/// Runs the simulation for one seed to completion.
pub fn run(seed: u64) -> Result<Counts, Failure> {
    let mut world = World::with_plan(seed, None, |plan| {
        *plan = plan.clone().for_operations(BROKERS);
        plan.operator_plan.has_two_dirs = seed % 2 == 1;
    });
    world.add_second_disks();
    let mut removable: Vec<_> = (1..=BROKERS).map(BrokerId).collect();
    removable.shuffle(&mut world.rng);
    removable.truncate(2);
    let mut operations = Operations {
        world,
        removable,
        counts: Counts::new(),
    };
    match operations.simulate() {
        Ok(()) => Ok(operations.counts),
        Err(violation) => Err(Failure {
            violation,
            history: operations.world.history,
        }),
    }
}

impl Operations {
    fn simulate(&mut self) -> Result<(), Violation> {
        self.world.begin()?;
        let faults_end = self.world.clock.elapsed() + FAULT_PHASE;
        while self.world.clock.elapsed() < faults_end {
            self.world.inject_faults();
            if self.world.occurs(OPERATION_EVERY) {
                self.operate();
            }
            let moving = self.move_between_log_dirs();
            self.world.step()?;
            if moving.is_some_and(|(replica, to)| Arc::ptr_eq(&replica.log_dir(), &to)) {
                self.count("moves between log directories", 1);
            }
        }
        self.world.heal_faults();
        self.finish_operations()?;
        self.world.verify()?;
        self.check_rest()?;
        self.recover_quorum()?;
        self.count("records acknowledged", self.world.model.acked());
        Ok(())
    }

    fn count(&mut self, what: &'static str, count: u64) {
        *self.counts.entry(what).or_default() += count;
    }

    fn state_of(&self, id: BrokerId) -> NodeState {
        let image = self.world.newest_image();
        image
            .map(|image| image.nodes.of(id).clone())
            .unwrap_or_default()
    }

    fn change(&mut self, node_id: BrokerId, change: NodeChange) {
        self.world.note(format!("node {node_id}: {change:?}"));
        self.world.command(Command::ChangeNode { node_id, change });
    }

    fn configure(&mut self, resource: ConfigResource, key: &str, value: Option<&str>) {
        self.world.note(format!("{resource}: {key}={value:?}"));
        let operation = value.map_or(ConfigOp::Delete, |value| ConfigOp::Set(value.into()));
        let change = ConfigChange::Incremental(vec![(key.into(), operation)]);
        self.world.command(Command::AlterConfigs {
            resources: vec![ConfigAlteration { resource, change }],
            validate_only: false,
        });
    }

    /// Starts a random operation. The controller may refuse it, or lose it in a failover.
    fn operate(&mut self) {
        let rng = &mut self.world.rng;
        let any = BrokerId(rng.random_range(1..=BROKERS));
        let removable = *self.removable.choose(rng).unwrap_or(&any);
        let is_on = rng.random_bool(0.5);
        let kind = rng.random_range(0..16);
        let all = ConfigResource::BrokerDefault;
        if self.state_of(removable).decommissioned_dirs.is_some() {
            return self.replace(removable);
        }
        match kind {
            0 => self.change(any, NodeChange::Drain),
            1 => self.change(any, NodeChange::Undrain),
            2 | 3 => self.change(removable, NodeChange::RemoveVoter),
            4 => self.change(removable, NodeChange::AddVoter),
            5 | 6 => {
                self.world.machines[removable.0 as usize - 1].has_cause_to_exit = true;
                self.change(removable, NodeChange::Decommission);
            }
            7 if self.state_of(removable).is_decommissioning => {
                self.count("cancelled decommissions", 1);
                self.change(removable, NodeChange::CancelDecommission);
            }
            7 | 8 => {
                self.configure(all.clone(), "ottla.balance.offline.ms", Some("2000"));
                self.configure(all, "ottla.balance", Some("continuous"));
            }
            9 => self.configure(
                all,
                "ottla.move.max.bytes.per.second",
                is_on.then_some("5000"),
            ),
            10 => self.configure(
                ConfigResource::Broker(any),
                "cordoned.log.dirs",
                is_on.then_some("*"),
            ),
            11 | 12 => self.delete_topic(),
            13 | 14 => self.undelete_topics(),
            _ => self.throttle(any, is_on.then_some("3000")),
        }
    }

    /// Sometimes asks a broker to move a replica, and returns that replica and its destination.
    fn move_between_log_dirs(&mut self) -> Option<(Arc<Partition>, Arc<LogDir>)> {
        let world = &mut self.world;
        if !world.plan.operator_plan.has_two_dirs || !world.occurs(LOG_DIR_MOVE_EVERY) {
            return None;
        }
        let at = world.victim();
        let replicas = &world.machines[at].broker()?.replicas;
        let mut all = replicas.partitions.all();
        all.sort_by_key(|replica| (Arc::clone(&replica.topic), replica.index));
        let replica = Arc::clone(all.choose(&mut world.rng)?);
        let to = replicas
            .log_dirs
            .online()
            .find(|dir| dir.path != replica.log_dir().path);
        let to = Arc::clone(to?);
        replicas.mover.ask(&replica, &to).ok()?;
        world.note(format!(
            "broker {} moves {} to {}",
            at + 1,
            replica.topic,
            to.path
        ));
        Some((replica, to))
    }

    fn delete_topic(&mut self) {
        let world = &mut self.world;
        // A full disk would purge the topic, and its records would then be lost by design.
        if world.plan.operator_plan.full_disks == 0
            && let Some(name) = world.topics.choose(&mut world.rng)
        {
            let topics = vec![TopicRef::Name(name.as_str().into())];
            world.note(format!("delete {topics:?}"));
            world.command(Command::HideTopics {
                topics,
                retention_ms: i64::MAX,
            });
        }
    }

    fn undelete_topics(&mut self) {
        let image = self.world.newest_image();
        for (_, deletion) in image.iter().flat_map(|image| image.topics.hidden()) {
            self.count("undeletions", 1);
            self.world.note(format!("undelete {}", deletion.name));
            self.world.command(Command::UndeleteTopic {
                name: Arc::clone(&deletion.name),
                topic_id: None,
                validate_only: false,
            });
        }
    }

    /// Restarts the brokers on which a rename met a stalled disk and left a replica offline.
    fn restart_for_offline_replicas(&mut self) {
        for at in 0..BROKERS as usize {
            let replicas = self.world.machines[at]
                .broker()
                .map(|it| it.replicas.partitions.all());
            if replicas.is_some_and(|all| all.iter().any(|one| one.is_offline())) {
                self.count("restarts for offline replicas", 1);
                self.world.crash(at, Crash::Process);
            }
        }
    }

    /// Restarts the brokers whose decommission was cancelled after it had finished, because a
    /// broker registers only at startup.
    fn restart_unregistered(&mut self) {
        for at in 0..BROKERS as usize {
            let machine = &self.world.machines[at];
            let id = machine.id;
            let image = machine.broker().map(|broker| broker.metadata.image());
            if image.is_some_and(|it| it.brokers.get(id).is_none() && !it.nodes.of(id).is_leaving())
            {
                self.world.crash(at, Crash::Process);
            }
        }
    }

    /// Sets or removes Kafka's throttles on one broker.
    fn throttle(&mut self, broker: BrokerId, rate: Option<&str>) {
        for side in ["leader", "follower"] {
            let topic = ConfigResource::Topic(self.world.topics[0].as_str().into());
            self.configure(
                topic,
                &format!("{side}.replication.throttled.replicas"),
                Some("*"),
            );
            self.configure(
                ConfigResource::Broker(broker),
                &format!("{side}.replication.throttled.rate"),
                rate,
            );
        }
    }

    /// Gives a decommissioned machine empty disks, so that it joins as a new node.
    fn replace(&mut self, id: BrokerId) {
        let at = id.0 as usize - 1;
        let former = self.state_of(id).decommissioned_dirs.unwrap_or_default();
        // The metadata may be stale, so check that the machine still has its former disk.
        let owner = layout::owner(&self.world.machines[at].disk);
        if matches!(owner, Ok(Owner::Ours(it)) if former.contains(&it.directory_id.0)) {
            self.count("decommissions", 1);
            self.world.wipe(at);
        }
    }

    /// Repeats `act` every second until the metadata is as `is_so` wants it.
    fn until(
        &mut self,
        what: &str,
        act: impl Fn(&mut Operations),
        is_so: impl Fn(&World, &MetadataImage) -> bool,
    ) -> Result<(), Violation> {
        for _ in 0..90 {
            act(self);
            self.world.run_for(Duration::from_secs(1))?;
            if self
                .world
                .newest_image()
                .is_some_and(|image| is_so(&self.world, &image))
            {
                return Ok(());
            }
        }
        let nodes = self
            .world
            .newest_image()
            .map(|image| Arc::clone(&image.nodes));
        let quorum = self.world.controller().map(|queue| queue.quorum());
        let what = format!("never {what}: {nodes:?} {quorum:?} {}", self.world.state());
        Err(Violation::Stuck { what })
    }

    /// Lifts all limits and lets the decommissions finish. Then all five nodes become voters again.
    fn finish_operations(&mut self) -> Result<(), Violation> {
        let ids = || (1..=BROKERS).map(BrokerId);
        let lift_limits = |it: &mut Operations| {
            it.undelete_topics();
            it.restart_for_offline_replicas();
            it.restart_unregistered();
            it.configure(
                ConfigResource::BrokerDefault,
                "ottla.move.max.bytes.per.second",
                None,
            );
            for id in ids() {
                it.configure(ConfigResource::Broker(id), "cordoned.log.dirs", None);
                it.throttle(id, None);
                let state = it.state_of(id);
                if state.decommissioned_dirs.is_some() {
                    it.replace(id);
                } else if state.is_drained {
                    it.change(id, NodeChange::Undrain);
                } else if state.votes == Some(false) && !state.is_decommissioning {
                    it.count("removed voters", 1);
                    it.change(id, NodeChange::AddVoter);
                }
            }
        };
        self.until("five ordinary voters", lift_limits, |world, image| {
            let voters = world
                .controller()
                .map_or(0, |queue| queue.quorum().voters.len());
            let is_ordinary = |id| {
                let state = image.nodes.of(id);
                let configs = image.configs.of(&ConfigResource::Broker(id));
                image.brokers.is_alive(id)
                    && configs.is_empty()
                    && !image.is_cordoned(id)
                    && !state.is_drained
                    && state.votes != Some(false)
            };
            let defaults = image.configs.of(&ConfigResource::BrokerDefault);
            voters == BROKERS as usize
                && !defaults.contains_key("ottla.move.max.bytes.per.second")
                && image.topics.hidden().next().is_none()
                && ids().all(is_ordinary)
        })
    }

    fn check_rest(&mut self) -> Result<(), Violation> {
        let turn_on = |it: &mut Operations| {
            it.configure(
                ConfigResource::BrokerDefault,
                "ottla.balance",
                Some("continuous"),
            );
        };
        self.until("balanced", turn_on, |world, image| {
            let partitions = || image.topics.iter().flat_map(|topic| &topic.partitions);
            let count = |id| {
                partitions()
                    .filter(|p| p.replicas.contains(&BrokerId(id)))
                    .count()
            };
            let counts = || (1..=BROKERS).map(count);
            world.is_fully_replicated() && counts().max() <= counts().min().map(|least| least + 2)
        })?;
        self.world.run_for(REST)?;
        let before = self.world.noted;
        self.world.run_for(REST)?;
        if self.world.noted != before {
            let what = format!("the balancer does not come to rest: {}", self.world.state());
            return Err(Violation::Stuck { what });
        }
        Ok(())
    }

    /// Recovers the quorum on a node that was down while the others went on. The others then start
    /// with their old metadata and must stop, and finally join without it.
    fn recover_quorum(&mut self) -> Result<(), Violation> {
        let world = &mut self.world;
        let survivor = world.victim();
        let others = || (0..BROKERS as usize).filter(move |at| *at != survivor);
        let stays_down = Arc::new(());
        world.machines[survivor].kept_down = Arc::downgrade(&stays_down);
        world.crash(survivor, Crash::Process);
        world.run_for(Duration::from_secs(3))?;
        for at in others() {
            world.machines[at].kept_down = Arc::downgrade(&stays_down);
            world.crash(at, Crash::Process);
        }
        world.recover_quorum_on(survivor)?;
        world.run_until("recovered node", |world| {
            world.machines[survivor].up().is_some()
        })?;
        others().for_each(|at| world.start(at));
        world.run_until("stop of the old voters", |world| {
            others().all(|at| world.machines[at].is_down())
        })?;
        for at in others() {
            if !world.machines[at].ended_by.contains("was recovered") {
                let what = format!("an old voter ended with: {}", world.machines[at].ended_by);
                return Err(Violation::Answer { what });
            }
            remove_folder(&world.machines[at].disk, "ottla-metadata");
        }
        drop(stays_down);
        world.run_until("rejoined nodes", |world| {
            world.machines.iter().all(|one| one.up().is_some())
        })?;
        world.verify()
    }
}
