//! Operator actions, in addition to the faults: replacing a log directory, removing a partition
//! directory, restoring a disk from a snapshot, reusing a broker ID, reassigning partitions and
//! electing preferred leaders. Also full and stalled disks.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::Duration;

use ottla_broker::cluster::controller_driver::ControllerQueue;
use ottla_broker::cluster::controller_handle::ControllerHandle as _;
use ottla_controller::Command;
use ottla_controller::command::{ConfigAlteration, ConfigChange, ConfigOp, Reassignment};
use ottla_controller::raft::Recovery;
use ottla_controller::record::ConfigResource;
use ottla_protocol::types::BrokerId;
use ottla_storage::disk::memory::{Crash, MemoryDisk};
use ottla_storage::disk::{Disk, read_file};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use super::faults::fault_interval;
use super::{Defect, World};
use crate::model::Violation;

/// At the highest rate, a partition is reassigned once in this many steps on average.
pub(super) const REASSIGN_EVERY: u32 = 500;

/// How often each kind of operator action occurs: once in that many steps on average, or never if
/// the value is 0.
#[derive(Debug, Clone, Default)]
pub(super) struct OperatorPlan {
    /// Each broker has two log directories.
    pub(super) has_two_dirs: bool,
    pub(super) losses: u32,
    pub(super) reassignments: u32,
    pub(super) full_disks: u32,
    hung_disks: u32,
    /// The rate of attempts to finalise the feature level. If nonzero, the cluster starts at level
    /// 0.
    pub(super) upgrades: u32,
}

impl OperatorPlan {
    pub(super) fn of(rng: &mut StdRng) -> OperatorPlan {
        OperatorPlan {
            has_two_dirs: rng.random_ratio(1, 3),
            losses: fault_interval(rng, 300),
            reassignments: fault_interval(rng, REASSIGN_EVERY),
            full_disks: fault_interval(rng, 1_500),
            hung_disks: fault_interval(rng, 1_500),
            upgrades: if rng.random_ratio(1, 5) { 3_000 } else { 0 },
        }
    }
}

impl World {
    /// Randomly performs operator actions in this step.
    pub(super) fn operate(&mut self) {
        let operator_plan = self.plan.operator_plan.clone();
        if self.occurs(operator_plan.losses) {
            self.lose_data();
        }
        if self.occurs(operator_plan.reassignments) {
            self.reassign();
            self.elect_preferred();
        }
        if self.occurs(operator_plan.full_disks) {
            let at = self.victim();
            let leaves_space = self.rng.random();
            let lasts = Duration::from_millis(self.rng.random_range(500..9_000));
            self.fill_disk(at, leaves_space, lasts);
        }
        if self.occurs(operator_plan.hung_disks) {
            let at = self.victim();
            let lasts = Duration::from_millis(self.rng.random_range(500..9_000));
            self.hang_disk(at, lasts);
        }
        if self.occurs(operator_plan.upgrades) {
            self.finalize();
        }
        for machine in &mut self.machines {
            if machine
                .full_until
                .take_if(|until| *until <= self.clock.elapsed())
                .is_some()
            {
                machine
                    .disks()
                    .for_each(|disk| disk.set_capacity_bytes(None));
            }
        }
    }

    /// Fills a machine's disks. With `leaves_space` some space stays free, but less than the
    /// threshold at which records are rejected.
    pub(super) fn fill_disk(&mut self, at: usize, leaves_space: bool, lasts: Duration) {
        let free_bytes = if leaves_space {
            super::REJECT_BYTES / 2
        } else {
            0
        };
        self.limit_disk(at, free_bytes, lasts);
        self.summary.full_disks += 1;
        self.note(format!(
            "broker {}: full for {lasts:?}, {leaves_space}",
            at + 1
        ));
    }

    /// Leaves only `free_bytes` on each of a machine's disks.
    pub(super) fn limit_disk(&mut self, at: usize, free_bytes: u64, lasts: Duration) {
        let machine = &mut self.machines[at];
        machine.has_cause_to_exit = true;
        machine.full_until = Some(self.clock.elapsed() + lasts);
        for disk in machine.disks() {
            disk.set_capacity_bytes(Some(u64::MAX));
            let used = u64::MAX - disk.free_bytes().expect("the disk works");
            disk.set_capacity_bytes(Some(used + free_bytes));
        }
    }

    /// Makes a node that is down the only voter, and starts it.
    pub(super) fn recover_quorum_on(&mut self, survivor: usize) -> Result<(), Violation> {
        self.summary.quorum_recoveries += 1;
        let machine = &self.machines[survivor];
        let recovered = Recovery::plan(&machine.disk, machine.id)
            .and_then(|recovery| recovery.execute(Arc::new(machine.disk.clone()), &mut self.rng));
        recovered.map_err(|error| Violation::Answer {
            what: format!("the recovery failed: {error}"),
        })?;
        self.crash(survivor, Crash::PowerLossOfAllUnsynced);
        self.start(survivor);
        Ok(())
    }

    pub(super) fn hang_disk(&mut self, at: usize, lasts: Duration) {
        if self.machines[at].up().is_some() {
            self.machines[at].hung_until = self.clock.elapsed() + lasts;
            self.summary.hung_disks += 1;
            self.note(format!("broker {}: its disks hang for {lasts:?}", at + 1));
        }
    }

    /// Returns the event queue of the active controller, if it is running.
    pub(super) fn controller(&self) -> Option<&Arc<ControllerQueue>> {
        let running = self.machines.iter().filter(|machine| !machine.is_frozen());
        let mut leaders =
            running.filter_map(|machine| Some((machine.id, &machine.up()?.event_queue)));
        let found = leaders.find(|(id, event_queue)| event_queue.quorum().leader == Some(*id));
        found.map(|(_, event_queue)| event_queue)
    }

    pub(super) fn command(&self, command: Command) {
        if let Some(controller) = self.controller() {
            controller.submit_forwarded(command, Box::new(drop));
        }
    }

    pub(super) fn elect_preferred(&mut self) {
        if let Some(image) = self.newest_image() {
            let partitions = image.topics.iter().map(|topic| (topic.id, 0)).collect();
            self.command(Command::elect_preferred(partitions));
        }
    }

    /// Reassigns a partition to two or three random brokers, including brokers that are down.
    fn reassign(&mut self) {
        // Skip a topic of class `memory`: a blackout spares its leader, which must remain a
        // replica.
        let topics = &self.topics[usize::from(self.plan.is_class_memory)..];
        let (Some(image), Some(name)) = (self.newest_image(), topics.choose(&mut self.rng)) else {
            return;
        };
        let Some(topic) = image.topics.by_name(name) else {
            return;
        };
        let mut replicas: Vec<BrokerId> = self.machines.iter().map(|machine| machine.id).collect();
        replicas.shuffle(&mut self.rng);
        replicas.truncate(self.rng.random_range(2..=3));
        let is_careless = self.defect == Some(Defect::ReassignmentsIgnoreMinIsr);
        if is_careless {
            // The defect matters only if the move keeps a replica that is not in sync.
            let partition = &topic.partitions[0];
            let mut behind = partition.replicas.iter();
            match behind.find(|id| !partition.isr.contains(id)) {
                Some(id) if partition.isr.len() == 2 => replicas = vec![partition.leader, *id],
                _ => return,
            }
        }
        self.note(format!("{} is to move to {replicas:?}", topic.name));
        let min_isr = |op: ConfigOp| Command::AlterConfigs {
            resources: vec![ConfigAlteration {
                resource: ConfigResource::Topic(Arc::clone(&topic.name)),
                change: ConfigChange::Incremental(vec![("min.insync.replicas".into(), op)]),
            }],
            validate_only: false,
        };
        if is_careless {
            self.command(min_isr(ConfigOp::Set("1".into())));
        }
        self.command(Command::Reassign {
            partitions: vec![Reassignment {
                topic_id: topic.id,
                partition: 0,
                replicas: Some(replicas),
                expected: None,
            }],
            may_change_factor: true,
            is_limited: false,
        });
        if is_careless {
            self.command(min_isr(ConfigOp::Delete));
        }
        self.summary.reassignments += 1;
    }

    /// Whether all nodes have the whole metadata log, and agree on its leader.
    fn is_quorum_caught_up(&self) -> bool {
        let Some(quorum) = self.controller().map(|event_queue| event_queue.quorum()) else {
            return false;
        };
        let agrees = |machine: &super::Machine| {
            let known = machine
                .event_queue()
                .map(|event_queue| event_queue.quorum().leader_epoch);
            known == Some(quorum.leader_epoch)
        };
        let mut ends = quorum.voters.iter().map(|voter| voter.log_end_offset);
        quorum.voters.len() == self.machines.len()
            && ends.all(|end| end == Some(quorum.high_watermark))
            && self.machines.iter().all(agrees)
    }

    /// Makes one broker lose data, or takes a disk snapshot for a later restore. The next loss must
    /// wait until all replicas are in sync again.
    fn lose_data(&mut self) {
        let at = self.victim();
        let kind = self.rng.random_range(0..5);
        if kind >= 3 && self.machines[at].snapshot.is_none() {
            let copies = self.machines[at]
                .disks()
                .map(|disk| copy(disk, 0))
                .collect();
            self.machines[at].snapshot = Some(copies);
            return;
        }
        if !self.is_quorum_caught_up() || !self.may_lose_a_copy() {
            return;
        }
        if kind == 0 {
            self.reuse_id(at);
            return;
        }
        // Usually crash all brokers: if the others keep running, this broker simply returns as a
        // follower.
        match self.rng.random_bool(0.7) {
            true => (0..self.machines.len()).for_each(|at| self.crash(at, Crash::Process)),
            false => self.crash(at, Crash::Process),
        }
        if let Some(snapshot) = self.machines[at].snapshot.take_if(|_| kind >= 3) {
            return self.restore(at, &snapshot);
        }
        let machine = &mut self.machines[at];
        let seed = self.rng.random();
        if let Some(second) = machine.second_disk.as_mut().filter(|_| kind == 1) {
            *second = MemoryDisk::with_seed(seed);
            self.summary.logs_lost += 1;
            self.note(format!("broker {} loses its second directory", at + 1));
        } else {
            machine.disks().for_each(|disk| remove_folder(disk, "t0-0"));
            self.summary.logs_lost += 1;
            self.note(format!("broker {} loses the folder of t0", at + 1));
        }
    }

    /// Restores the disks of a broker that is down from `snapshot`.
    pub(super) fn restore(&mut self, at: usize, snapshot: &[MemoryDisk]) {
        let machine = &mut self.machines[at];
        let seed = self.rng.random();
        machine.disk = copy(&snapshot[0], seed);
        machine.second_disk = snapshot.get(1).map(|disk| copy(disk, seed));
        self.summary.disks_restored += 1;
        self.note(format!("broker {} is restored from a snapshot", at + 1));
    }

    /// Unregisters the broker. A machine with empty disks then reuses its ID.
    fn reuse_id(&mut self, at: usize) {
        let broker_id = self.machines[at].id;
        self.wipe(at);
        let Some(controller) = self.controller().cloned() else {
            return;
        };
        // Keeps the machine down until the callback is dropped: on the response, or when the
        // controller's process ends.
        let pending = Arc::new(());
        self.machines[at].kept_down = Arc::downgrade(&pending);
        let done = move |_| drop(pending);
        controller.submit_forwarded(Command::UnregisterBroker { broker_id }, Box::new(done));
        self.summary.ids_reused += 1;
        self.note(format!("broker {broker_id} is unregistered"));
    }
}

pub(super) fn remove_folder(disk: &MemoryDisk, folder: &str) {
    disk.clear_injections();
    if disk.exists(folder).unwrap_or(false) {
        let removed = disk.remove_dir_all(folder).and_then(|()| disk.sync_dir(""));
        removed.expect("the disk works");
    }
}

/// Copies a disk, like a volume snapshot.
pub(super) fn copy(from: &MemoryDisk, seed: u64) -> MemoryDisk {
    let to = MemoryDisk::with_seed(seed);
    let copied = copy_folder(from, &to, "").and_then(|()| to.sync_all());
    copied.expect("the disks work");
    to
}

fn copy_folder(from: &MemoryDisk, to: &MemoryDisk, folder: &str) -> io::Result<()> {
    for entry in from.list(folder)? {
        let path = format!("{folder}/{}", entry.name);
        let path = path.trim_start_matches('/');
        if entry.is_dir {
            to.create_dir(path)?;
            copy_folder(from, to, path)?;
        } else {
            let bytes = read_file(from, path, u64::from(u32::MAX))?;
            to.create(path)?.write_at(0, &[IoSlice::new(&bytes)])?;
        }
    }
    Ok(())
}
