//! The faults that concern copies: stores that fail, hang or are unmounted, low disks, a split
//! between the clusters, a broker with other settings, unclean elections, and a lost quorum.

use std::sync::Arc;
use std::time::Duration;

use ottla_protocol::types::BrokerId;
use ottla_storage::disk::memory::Crash;
use ottla_store::fake::{Fault, Faults};
use rand::RngExt as _;

use super::operator::Operator;
use super::oracle::Side;
use super::scenario::{RETENTION_MS, unclean_topic};
use super::site::{BROKERS, WARNING_BYTES};
use super::{Run, WAIT_MAX};
use crate::cluster::operator::remove_folder;
use crate::model::Violation;

const FAULT_PHASE: Duration = Duration::from_secs(24);
const SECOND: Duration = Duration::from_secs(1);
/// How long the follower is down before an unclean election. A backup is written meanwhile.
const LAG: Duration = Duration::from_millis(5_500);
/// How much longer it is down after a trim. A backup records the trim meanwhile.
const TRIM_LAG: Duration = Duration::from_secs(5);
/// How long the first leader is down after it. The new leader reuses its offsets meanwhile.
const ABSENCE: Duration = Duration::from_secs(8);
/// How long the aimed faults may wait for elections in total. If the stopped broker was the active
/// controller, an election takes about eight seconds, because the started voter waits for it.
const DELAY_MAX: Duration = Duration::from_secs(20);
/// The index of the broker that gets other settings. It is the lowest, which writes the manifests.
const ODD_BROKER: usize = 0;

/// A fault that is aimed, and so does not occur at random.
#[derive(Clone, Copy)]
enum Aimed {
    LongOutage(Side),
    OddBroker,
    /// Stops the leader or the follower of the unclean topic, and starts the other.
    Stop {
        is_leader: bool,
    },
    SlowBackup,
    HoldProducers(bool),
    /// Deletes all records of the unclean topic.
    Trim,
    StartBoth,
}

/// The indexes of the two machines that have the unclean topic, in their first roles.
#[derive(Clone, Copy)]
struct Replicas {
    leader: usize,
    follower: usize,
}

impl Run {
    /// Runs the phase of faults.
    pub(super) fn inject_faults(&mut self) -> Result<(), Violation> {
        let mut script = self.script();
        let replicas = self.unclean_replicas();
        let faults_end = self.now() + FAULT_PHASE;
        // The rest of the script is delayed until this machine leads the unclean topic.
        let mut successor: Option<usize> = None;
        let mut delay = Duration::ZERO;
        while self.now() < faults_end + delay {
            let now = self.now();
            successor = successor.filter(|at| delay < DELAY_MAX && !self.leads_unclean_topic(*at));
            while successor.is_none()
                && let Some((_, aimed)) = script.pop_if(|(at, _)| *at + delay <= now)
            {
                self.aim(aimed, replicas);
                if let Aimed::Stop { is_leader } = aimed {
                    successor = replicas.map(|it| if is_leader { it.follower } else { it.leader });
                }
            }
            for side in self.shared.scenario.sides() {
                self.disturb_machines(side);
                self.disturb_stores(side);
            }
            let scenario = &self.shared.scenario;
            if scenario.has_machine_faults && scenario.has_link() && self.rng.random_ratio(1, 1_200)
            {
                let lasts = self.some_seconds(1, 8);
                self.split_until = self.now() + lasts;
                self.shared.note(format!("a split lasts {lasts:?}"));
                self.shared.count("splits between the clusters", 1);
            }
            self.step()?;
            if successor.is_some() {
                delay += self.now().saturating_sub(now);
            }
        }
        Ok(())
    }

    fn leads_unclean_topic(&self, at: usize) -> bool {
        let east = &self.sites[0];
        east.leader((unclean_topic().name, 0)) == Some(east.world.machines[at].id)
    }

    pub(super) fn heal_faults(&mut self) {
        self.split_until = Duration::ZERO;
        for side in self.shared.scenario.sides() {
            self.heal_stores(side);
            let site = self.site_mut(side);
            site.world.heal_faults();
            for machine in &mut site.world.machines {
                machine.off_until = Duration::ZERO;
            }
            site.start_machines();
        }
        if let Some((side, _)) = self.shared.scenario.odd_broker {
            self.sites[side as usize].reconfigure(ODD_BROKER, &self.shared.scenario, None);
        }
    }

    fn some_seconds(&mut self, least: u64, most: u64) -> Duration {
        Duration::from_millis(self.rng.random_range(1_000 * least..=1_000 * most))
    }

    /// Returns the aimed faults with their times. The last element is the first.
    fn script(&mut self) -> Vec<(Duration, Aimed)> {
        let now = self.now();
        let scenario = self.shared.scenario.clone();
        let mut script = Vec::new();
        if let Some(side) = scenario.long_outage {
            script.push((now + self.some_seconds(1, 12), Aimed::LongOutage(side)));
        }
        if scenario.odd_broker.is_some() {
            script.push((now + self.some_seconds(0, 8), Aimed::OddBroker));
        }
        if let Some(overthrow) = scenario.overthrow {
            let mut election = now + self.some_seconds(1, 5) + LAG;
            script.push((election - LAG, Aimed::Stop { is_leader: false }));
            if overthrow.follows_trim {
                // No record follows the hole, so no batch is left to compare.
                script.push((election - SECOND / 2, Aimed::HoldProducers(true)));
                script.push((election, Aimed::Trim));
                election += TRIM_LAG;
                script.push((election, Aimed::HoldProducers(false)));
            }
            if overthrow.meets_backup {
                script.push((election - 2 * SECOND, Aimed::SlowBackup));
            }
            script.push((election, Aimed::Stop { is_leader: true }));
            if overthrow.meets_outage {
                script.push((election + SECOND / 100, Aimed::LongOutage(Side::East)));
            }
            let mut end = election + ABSENCE;
            if overthrow.is_reversed {
                script.push((end, Aimed::Stop { is_leader: false }));
                end += 4 * SECOND;
            }
            script.push((end, Aimed::StartBoth));
        }
        script.sort_by_key(|(at, _)| std::cmp::Reverse(*at));
        script
    }

    fn unclean_replicas(&self) -> Option<Replicas> {
        let partition = self.sites[0].topic(unclean_topic().name)?.partition(0)?;
        let mut others = partition.replicas.iter();
        let follower = others.find(|id| **id != partition.leader)?;
        let index = |id: BrokerId| usize::try_from(id.0 - 1).ok();
        Some(Replicas {
            leader: index(partition.leader)?,
            follower: index(*follower)?,
        })
    }

    fn aim(&mut self, aimed: Aimed, replicas: Option<Replicas>) {
        match (aimed, replicas) {
            (Aimed::LongOutage(side), _) => {
                let fault = [Fault::Fails, Fault::Hangs][self.rng.random_range(0..2)];
                let faults = Faults {
                    outage: Some(("", fault)),
                    ..Faults::default()
                };
                let lasts = Duration::from_millis(2 * RETENTION_MS.unsigned_abs()) + SECOND;
                self.fail_stores(side, None, &faults, lasts);
                self.shared.count("long outages of the stores", 1);
            }
            (Aimed::OddBroker, _) => {
                let scenario = &self.shared.scenario;
                if let Some((side, oddity)) = scenario.odd_broker {
                    self.sites[side as usize].reconfigure(ODD_BROKER, scenario, Some(oddity));
                    self.shared.count("brokers with other settings", 1);
                }
            }
            (Aimed::Stop { is_leader }, Some(Replicas { leader, follower })) => {
                let [stopped, started] = match is_leader {
                    true => [leader, follower],
                    false => [follower, leader],
                };
                let east = &mut self.sites[0];
                east.world.crash(stopped, Crash::Process);
                east.world.machines[stopped].off_until = Duration::MAX;
                east.world.machines[started].off_until = Duration::ZERO;
                east.start_machines();
            }
            (Aimed::SlowBackup, Some(Replicas { leader, follower })) => {
                // The backup is connected to the third broker, which outlives the election.
                let third = (0..BROKERS as usize).find(|at| ![leader, follower].contains(at));
                self.start_operator(move |it| it.back_up_slowly(third.unwrap_or(0)));
            }
            (Aimed::HoldProducers(holds), _) => self.shared.control.lock().holds_producers = holds,
            (Aimed::Trim, _) => self.start_operator(Operator::trim_unclean_topic),
            (Aimed::StartBoth, Some(Replicas { leader, follower })) => {
                let east = &mut self.sites[0];
                east.world.machines[leader].off_until = Duration::ZERO;
                east.world.machines[follower].off_until = Duration::ZERO;
                east.start_machines();
            }
            (_, None) => {}
        }
    }

    fn disturb_machines(&mut self, side: Side) {
        let scenario = &self.shared.scenario;
        let site = &mut self.sites[side as usize];
        let world = &mut site.world;
        if scenario.has_machine_faults {
            world.inject_faults();
        }
        world.operate();
        if world.summary.full_disks > 0 {
            self.shared.oracle.lock().events.low_disks.insert(side);
        }
        // A low disk overrides a hold only while the copies are behind.
        let every = site.stores_fail_until.map_or(1_000, |_| 300);
        if scenario.has_low_disks && world.occurs(every) {
            self.shared.oracle.lock().events.low_disks.insert(side);
            let lasts = Duration::from_millis(world.rng.random_range(2_000..6_000));
            let low = match world.rng.random_bool(0.5) {
                true => vec![world.victim()],
                false => Vec::from_iter(0..world.machines.len()),
            };
            for at in low {
                world.limit_disk(at, WARNING_BYTES / 2, lasts);
                world.note(format!("broker {}: low for {lasts:?}", at + 1));
            }
            self.shared.count("low disks", 1);
        }
    }

    fn disturb_stores(&mut self, side: Side) {
        if let Some(until) = self.sites[side as usize].stores_fail_until {
            if until <= self.now() {
                self.heal_stores(side);
            }
            return;
        }
        if !self.shared.scenario.has_store_faults || !self.rng.random_ratio(1, 400) {
            return;
        }
        let rng = &mut self.rng;
        let requests = ["", "put", "create", "get", "list", "delete"][rng.random_range(0..6)];
        let fault = [Fault::Fails, Fault::Hangs, Fault::AppliesLate][rng.random_range(0..3)];
        let broker = rng.random_range(0..BROKERS as usize);
        let mut host = rng.random_ratio(1, 3).then_some(broker);
        let mut faults = Faults::default();
        let what = match rng.random_range(0..4) {
            0 | 1 => {
                faults.delay_ms = 0..=[5, 20, 100][rng.random_range(0..3)];
                faults.fault_every = [10, 40][rng.random_range(0..2)];
                "unreliable stores"
            }
            2 => {
                faults.outage = Some((requests, fault));
                "outages of the stores"
            }
            _ => {
                faults.is_unmounted = true;
                host = Some(broker);
                "unmounted stores"
            }
        };
        let lasts = self.some_seconds(2, 7);
        self.fail_stores(side, host, &faults, lasts);
        self.shared.count(what, 1);
    }

    /// Gives both stores of a cluster these faults, for one broker or for all their users.
    fn fail_stores(&mut self, side: Side, host: Option<usize>, faults: &Faults, lasts: Duration) {
        let until = self.now() + lasts;
        let site = &mut self.sites[side as usize];
        site.stores_fail_until = Some(until);
        let host = host.map(|at| site.hosts[at].as_str());
        let stores = self.shared.stores(side);
        for store in [&stores.archive, &stores.tables] {
            let mut state = store.lock();
            match host {
                Some(host) => drop(state.faults_of.insert(host.to_owned(), faults.clone())),
                None => state.faults = faults.clone(),
            }
        }
        let whom = host.unwrap_or("all");
        let what = format!("{side}: for {lasts:?} the stores give {whom} {faults:?}");
        self.shared.note(what);
    }

    fn heal_stores(&mut self, side: Side) {
        self.site_mut(side).stores_fail_until = None;
        let stores = self.shared.stores(side);
        for store in [&stores.archive, &stores.tables] {
            let mut state = store.lock();
            state.faults = Faults::default();
            state.faults_of.clear();
        }
        self.shared.note(format!("{side}: the stores work"));
    }

    /// Recovers a cluster's quorum on a node that was down while the others went on.
    pub(super) fn recover_quorum(&mut self, side: Side) -> Result<(), Violation> {
        self.shared.control.lock().holds_transactions = true;
        self.wait("a whole cluster", WAIT_MAX, |run| {
            let is_done = |it: &super::Writer| it.is_idle() || !it.is_transactional;
            run.writers.iter().all(is_done) && run.sites[side as usize].world.is_in_sync()
        })?;
        self.run_for(SECOND)?;
        let stays_down = Arc::new(());
        let world = &mut self.site_mut(side).world;
        let survivor = world.victim();
        let others = || (0..BROKERS as usize).filter(move |at| *at != survivor);
        world.machines[survivor].kept_down = Arc::downgrade(&stays_down);
        world.crash(survivor, Crash::Process);
        self.run_for(2 * SECOND)?;
        let site = &mut self.sites[side as usize];
        for at in others() {
            site.world.machines[at].kept_down = Arc::downgrade(&stays_down);
            site.world.crash(at, Crash::Process);
            remove_folder(&site.world.machines[at].disk, "ottla-metadata");
        }
        site.note_recovery(&self.shared);
        site.world.recover_quorum_on(survivor)?;
        self.wait("the recovered node", WAIT_MAX, |run| {
            let machines = &run.sites[side as usize].world.machines;
            machines[survivor].up().is_some()
        })?;
        drop(stays_down);
        self.site_mut(side).start_machines();
        self.wait("the other nodes", WAIT_MAX, Run::are_all_up)?;
        self.shared.control.lock().holds_transactions = false;
        self.shared.count("quorum recoveries", 1);
        self.run_for(4 * SECOND)
    }
}
