//! Fault injection: which faults occur for a seed, and how often.

use std::time::Duration;

use ottla_storage::disk::memory::{Crash, InjectedError, Injection, MemoryDisk, Operation};
use ottla_storage::layout;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;

use super::operator::OperatorPlan;
use super::{Defect, World};

/// The fault rates that swarm testing chose for this seed. Each kind of fault occurs once in that
/// many steps on average, or never if the value is 0.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) brokers: i32,
    pub(super) topics: u32,
    /// Whether the first topic has durability class `memory`. All other topics have class `commit`.
    pub(super) is_class_memory: bool,
    pub(super) operator_plan: OperatorPlan,
    kills: u32,
    stops: u32,
    freezes: u32,
    power_cuts: u32,
    blackouts: u32,
    new_disks: u32,
    disk_faults: u32,
    cuts: u32,
    clock_jumps: u32,
    slow_disks: u32,
    narrow_links: u32,
    /// One in this many processes starts before its name resolves.
    stale_names: u32,
}

/// Picks a random fault interval. Returns 0 half of the time, which disables that kind of fault.
pub(super) fn fault_interval(rng: &mut StdRng, every: u32) -> u32 {
    match rng.random_bool(0.5) {
        true => every * rng.random_range(1..=4),
        false => 0,
    }
}

impl Plan {
    pub(super) fn of(rng: &mut StdRng) -> Plan {
        Plan {
            brokers: [3, 3, 3, 5][rng.random_range(0..4)],
            topics: rng.random_range(1..=3),
            is_class_memory: false,
            operator_plan: OperatorPlan::default(),
            kills: fault_interval(rng, 500),
            stops: fault_interval(rng, 1_000),
            freezes: fault_interval(rng, 700),
            power_cuts: fault_interval(rng, 700),
            blackouts: fault_interval(rng, 2_500),
            new_disks: fault_interval(rng, 1_000),
            disk_faults: fault_interval(rng, 1_500),
            cuts: fault_interval(rng, 400),
            clock_jumps: fault_interval(rng, 1_000),
            slow_disks: fault_interval(rng, 200),
            narrow_links: 0,
            stale_names: 0,
        }
    }

    /// Adds the faults of the links between brokers, which only the simulation `cluster` has.
    pub(super) fn add_link_faults(&mut self, rng: &mut StdRng) {
        self.narrow_links = fault_interval(rng, 1_500);
        self.stale_names = fault_interval(rng, 2);
    }

    pub(super) fn has_clock_jumps(&self) -> bool {
        self.clock_jumps > 0
    }

    /// Adapts the plan to state queries, whose times are meaningless if clocks jump by an hour.
    pub(super) fn for_states(self) -> Plan {
        Plan {
            is_class_memory: false,
            clock_jumps: 0,
            ..self
        }
    }

    /// Adapts the plan to the simulations of operations and of a share group, which do without
    /// class `memory`: operations move the leaders that it relies on.
    pub(super) fn for_operations(self, brokers: i32) -> Plan {
        Plan {
            brokers,
            blackouts: if self.is_class_memory {
                0
            } else {
                self.blackouts
            },
            is_class_memory: false,
            ..self
        }
    }

    /// Adapts the plan to topics whose acknowledged records may be on one disk only.
    pub(super) fn without_new_disks(self) -> Plan {
        Plan {
            new_disks: 0,
            ..self
        }
    }

    /// Adapts the plan to durability class `memory`, which loses nothing as long as one replica
    /// keeps its page cache. Unsynced data is therefore lost only in blackouts, which spare one
    /// machine.
    pub(super) fn in_class_memory(self) -> Plan {
        Plan {
            is_class_memory: true,
            blackouts: 1_500,
            power_cuts: 0,
            new_disks: 0,
            disk_faults: 0,
            ..self
        }
    }
}

impl World {
    pub(super) fn occurs(&mut self, every: u32) -> bool {
        every > 0 && self.rng.random_ratio(1, every)
    }

    pub(super) fn victim(&mut self) -> usize {
        self.rng.random_range(0..self.machines.len())
    }

    /// Randomly injects or heals faults in this step.
    pub(super) fn inject_faults(&mut self) {
        let plan = self.plan.clone();
        if self.occurs(plan.kills) {
            let at = self.victim();
            self.summary.kills += 1;
            self.crash(at, Crash::Process);
        }
        if self.occurs(plan.stops) {
            let at = self.victim();
            if let Some(up) = self.machines[at].up_mut() {
                up.leave();
                self.summary.stops += 1;
                self.note(format!("broker {} is to stop", at + 1));
            }
        }
        if self.occurs(plan.freezes) {
            let at = self.victim();
            let ms = self.rng.random_range(100..6_000);
            self.machines[at].frozen_until = self.clock.elapsed() + Duration::from_millis(ms);
            self.note(format!("broker {} freezes for {ms} ms", at + 1));
            self.summary.freezes += 1;
        }
        if self.occurs(plan.power_cuts) {
            let at = self.victim();
            self.cut_power(at);
            self.summary.power_cuts += 1;
        }
        if self.occurs(plan.blackouts) {
            self.crash_all();
        }
        if self.occurs(plan.new_disks) {
            self.replace_disk();
        }
        self.inject_other_faults(&plan);
    }

    fn inject_other_faults(&mut self, plan: &Plan) {
        if self.occurs(plan.disk_faults) {
            let (operation, error) = [
                (Operation::Write, InjectedError::NoSpace),
                (Operation::Write, InjectedError::Io),
                (Operation::Sync, InjectedError::Io),
            ][self.rng.random_range(0..3)];
            let at = self.victim();
            self.machines[at].has_cause_to_exit = true;
            let disks = self.machines[at].disks();
            if let Some(disk) = disks.choose(&mut self.rng) {
                disk.inject(Injection::once(operation, error));
            }
            self.note(format!(
                "broker {}: {operation:?} will fail, {error:?}",
                at + 1
            ));
            self.summary.disk_faults += 1;
        }
        if self.occurs(plan.cuts) {
            self.cut_network();
        } else if self.rng.random_ratio(1, 400) && !self.keeps_founder_cut_off() {
            self.network.reconnect();
            self.note("the network is whole");
        }
        if self.occurs(plan.slow_disks) {
            let at = self.victim();
            let ms = self.rng.random_range(10..2_000);
            self.machines[at].slow_until = self.clock.elapsed() + Duration::from_millis(ms);
            self.summary.slow_disks += 1;
        }
        if self.occurs(plan.narrow_links) {
            let at = self.victim();
            let lasts = Duration::from_millis(self.rng.random_range(500..6_000));
            self.machines[at].narrow_until = self.clock.elapsed() + lasts;
            self.note(format!("broker {}: narrow links for {lasts:?}", at + 1));
            self.summary.narrow_links += 1;
        }
        if self.occurs(plan.clock_jumps) {
            let at = self.victim();
            let error_ms = self.rng.random_range(-3_600_000..3_600_000);
            self.machines[at].clock.set_wall_error_ms(error_ms);
            self.summary.clock_jumps += 1;
        }
        if self.rng.random_ratio(1, 500) {
            let loss_every = [0, 0, 3, 30][self.rng.random_range(0..4)];
            let delay_max_ms = [1, 5, 50, 300][self.rng.random_range(0..4)];
            self.network.set_conditions(loss_every, delay_max_ms);
        }
    }

    /// Cuts one direction between two brokers, both directions, or all links of one broker.
    fn cut_network(&mut self) {
        let at = self.victim();
        let other = self.victim();
        let one = self.machines[at].id;
        let other = self.machines[other].id;
        let kind = self.rng.random_range(0..3);
        self.note(format!("cut of kind {kind}: {one} {other}"));
        match kind {
            0 => self.network.cut(one, other),
            1 => {
                self.network.cut(one, other);
                self.network.cut(other, one);
            }
            _ => self.isolate(at),
        }
        self.summary.cuts += 1;
    }

    /// Cuts all links of one broker to the others. Its clients still reach it.
    pub(super) fn isolate(&self, at: usize) {
        let id = self.machines[at].id;
        for machine in &self.machines {
            self.network.cut(id, machine.id);
            self.network.cut(machine.id, id);
        }
    }

    /// Sometimes gives a process that has just started a new address, as a pod gets one.
    pub(super) fn maybe_change_address(&mut self, at: usize) {
        if self.occurs(self.plan.stale_names) {
            let lasts = Duration::from_millis(self.rng.random_range(500..6_000));
            self.make_name_stale(at, lasts);
        }
    }

    pub(super) fn make_name_stale(&mut self, at: usize, lasts: Duration) {
        self.machines[at].stale_until = self.clock.elapsed() + lasts;
        self.note(format!("broker {}: a stale name for {lasts:?}", at + 1));
        self.summary.stale_names += 1;
    }

    /// Crashes all brokers at once.
    fn crash_all(&mut self) {
        let mut spared = None;
        let is_fully_replicated = self.is_in_sync();
        if self.plan.is_class_memory {
            let Some(longest) = self.longest_log() else {
                return;
            };
            spared = Some(longest);
        }
        for at in 0..self.machines.len() {
            if spared == Some(at) {
                self.crash(at, Crash::Process);
            } else if self.defect == Some(Defect::UncleanStartsAreTrusted) {
                // No write is torn, so the false clean-shutdown marker is the only fault.
                let image = self.machines[at]
                    .broker()
                    .map(|broker| broker.metadata.image());
                let own = image.and_then(|image| image.brokers.get(self.machines[at].id).cloned());
                self.crash(at, Crash::PowerLossOfAllUnsynced);
                for (disk, own) in self.machines[at].disks().zip(own.iter().cycle()) {
                    // Writing the marker fails on a full disk.
                    let _ = layout::write_clean_shutdown(disk, own.epoch.0);
                }
            } else {
                self.cut_power(at);
            }
        }
        self.summary.blackouts += 1;
        // One machine that lost power may stay off for a while and also lose its disks.
        let at = self.victim();
        if spared.is_some_and(|spared| spared != at) && is_fully_replicated && self.rng.random() {
            self.is_copy_missing = true;
            self.wipe(at);
            self.machines[at].off_until = self.clock.elapsed() + Duration::from_secs(4);
        }
    }

    /// Returns the leader of the first topic if it is serving. Its log has all acknowledged
    /// records.
    fn longest_log(&self) -> Option<usize> {
        let topic = self.topics.first()?;
        let leader = self.known.get(topic)?.first()?.leader;
        let at = self
            .machines
            .iter()
            .position(|machine| machine.id == leader)?;
        let replica = self.machines[at]
            .broker()?
            .replicas
            .partitions
            .get(topic, 0)?;
        replica.is_led_here().then_some(at)
    }

    fn cut_power(&mut self, at: usize) {
        let seed = self.rng.random();
        self.crash(at, Crash::PowerLoss { seed });
    }

    pub(super) fn crash(&mut self, at: usize, crash: Crash) {
        self.note(format!("broker {}: {crash:?}", at + 1));
        self.end_process(at, matches!(crash, Crash::Process));
        self.machines[at].disks().for_each(|disk| disk.crash(crash));
    }

    /// Cleans up after a broker's process has ended for any reason.
    pub(super) fn end_process(&mut self, at: usize, machine_runs: bool) {
        let machine = &mut self.machines[at];
        machine.crash(Crash::Process);
        machine.hung_until = Duration::ZERO;
        machine.frozen_until = Duration::ZERO;
        let id = machine.id;
        let others = self.machines.iter().map(|machine| machine.id);
        let others: Vec<_> = others.filter(|other| *other != id).collect();
        self.network.process_ended(id, &others, machine_runs);
    }

    /// Returns whether a machine may lose data now, and if so records the loss. Acknowledged
    /// records are on two machines, so one may lose them; the next loss must wait until all
    /// replicas are in sync again.
    pub(super) fn may_lose_a_copy(&mut self) -> bool {
        self.is_copy_missing &= !self.is_in_sync();
        !std::mem::replace(&mut self.is_copy_missing, true)
    }

    pub(super) fn wipe(&mut self, at: usize) {
        self.crash(at, Crash::Process);
        let machine = &mut self.machines[at];
        for disk in [&mut machine.disk]
            .into_iter()
            .chain(&mut machine.second_disk)
        {
            *disk = MemoryDisk::with_seed(self.rng.random());
        }
        self.summary.disks_lost += 1;
        self.note(format!("broker {} gets an empty disk", at + 1));
    }

    /// Replaces one machine's disks with empty ones.
    fn replace_disk(&mut self) {
        if !self.may_lose_a_copy() {
            return;
        }
        let at = self.victim();
        self.wipe(at);
        // Often cut another machine's power too, so that the survivors may be the replicas that
        // were lagging.
        let other = self.victim();
        if other != at && self.rng.random_bool(0.7) {
            self.cut_power(other);
        }
    }

    /// Heals all faults.
    pub(super) fn heal_faults(&mut self) {
        self.note("all is calm");
        self.network.reconnect();
        self.network.set_conditions(0, 2);
        self.plan.stale_names = 0;
        for at in 0..self.machines.len() {
            for disk in self.machines[at].disks() {
                disk.clear_injections();
                disk.set_capacity_bytes(None);
            }
            self.machines[at].hung_until = Duration::ZERO;
            self.machines[at].frozen_until = Duration::ZERO;
            self.machines[at].slow_until = Duration::ZERO;
            self.machines[at].narrow_until = Duration::ZERO;
            self.machines[at].stale_until = Duration::ZERO;
            // Partitions that went offline with a failed disk need a broker restart to come back.
            if self.summary.disk_faults + self.summary.full_disks > 0
                && !self.machines[at].is_down()
            {
                self.crash(at, Crash::Process);
            }
        }
    }
}
