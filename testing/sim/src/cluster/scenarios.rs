//! Single faults with an exactly known outcome, injected into the recovered cluster: a leader's
//! disk stalls or fills up, a leader starts without its log although all metadata says that it has
//! the log, and a voter that has lost metadata starts together with a lagging voter.

use std::sync::Arc;
use std::time::Duration;

use ottla_controller::Command;
use ottla_controller::command::{ConfigAlteration, ConfigChange, ConfigOp};
use ottla_controller::record::ConfigResource;
use ottla_protocol::types::BrokerId;
use ottla_storage::checkpoint;
use ottla_storage::disk::Disk as _;
use ottla_storage::disk::memory::Crash;
use rand::RngExt as _;

use super::operator::{copy, remove_folder};
use super::{Defect, World};
use crate::model::Violation;

/// The timeout for a leader change. Detecting a stalled disk takes five seconds, and the quorum may
/// then need an election too.
const HANDOVER_MAX: Duration = Duration::from_secs(10);

impl World {
    /// Runs one of the scenarios for most seeds. A defect that needs a scenario always gets it.
    pub(super) fn run_scenario(&mut self) -> Result<(), Violation> {
        let drawn: i32 = self.rng.random_range(0..12);
        let scenario = match self.defect {
            Some(Defect::FollowersDeleteCommitted) => 2,
            Some(Defect::RestoredVotersElect) => 3,
            // These two are planted in the same way, and each must be found by its own scenario.
            Some(Defect::RestartedReplicasAreNotEligible) => 5,
            Some(Defect::DeletionsAreNotRecorded) => 7,
            Some(Defect::SickDisksKeepLeading) => 9,
            _ => drawn,
        };
        match scenario {
            0 => self.fail_leader_disk(true),
            1 => self.fail_leader_disk(false),
            2 => self.erase_leader(),
            9 => self.stall_metadata_of_leader(),
            3 | 4
                if self.machines.len() == 3
                    && self.machines.iter().all(|machine| !machine.is_old) =>
            {
                self.roll_back_voter()
            }
            5 | 6 | 10 | 11 => self.lose_all_and_keep_one_away(),
            7 | 8 => self.fail_after_deleting_records(),
            _ => Ok(()),
        }
    }

    fn leader(&self) -> BrokerId {
        self.known[&self.topics[0]][0].leader
    }

    /// Stalls or fills the leader's disk. Another replica must take over, and a preferred leader
    /// election must not move the leadership back.
    fn fail_leader_disk(&mut self, hangs: bool) -> Result<(), Violation> {
        self.elect_preferred();
        self.run_for(Duration::from_millis(200))?;
        let leader = self.leader();
        let at = leader.0 as usize - 1;
        let handover_max = HANDOVER_MAX + self.added_session;
        let lasts = 2 * handover_max;
        match hangs {
            true => self.hang_disk(at, lasts),
            false => self.fill_disk(at, true, lasts),
        }
        let give_up_at = self.clock.elapsed() + handover_max;
        self.run_until("hand-over", |world| {
            world.leader() != leader || world.clock.elapsed() > give_up_at
        })?;
        self.elect_preferred();
        for _ in 0..100 {
            if self.leader() == leader {
                let what = format!("broker {leader} leads without a disk: {}", self.state());
                return Err(Violation::Stuck { what });
            }
            self.step()?;
        }
        self.heal_faults();
        self.verify()
    }

    /// Fills the leader's disk to the last byte for a moment, so that it cannot write the metadata
    /// that names its successor. It must not hold a lease while it takes itself for the leader.
    fn stall_metadata_of_leader(&mut self) -> Result<(), Violation> {
        let leader = self.leader();
        let at = leader.0 as usize - 1;
        self.fill_disk(at, false, HANDOVER_MAX + self.added_session);
        self.run_until("hand-over", |world| world.leader() != leader)?;
        // The record of the hand-over must first reach the former leader.
        self.run_for(Duration::from_millis(500))?;
        for step in 0..400 {
            if step == 100 {
                let disks = self.machines[at].disks();
                disks.for_each(|disk| disk.set_capacity_bytes(None));
            }
            self.step()?;
            let Some(broker) = self.machines[at].broker() else {
                continue;
            };
            let replica = broker.replicas.partitions.get(&self.topics[0], 0);
            if replica.is_some_and(|replica| replica.is_led_here())
                && self.leader() != leader
                && self.has_leases
                && broker.replicas.lease.holds(broker.clock.now())
            {
                let what = format!("broker {leader} was replaced, and still has its lease");
                return Err(Violation::Answer { what });
            }
        }
        self.heal_faults();
        self.verify()
    }

    /// Stops the cluster and removes the last leader's log, together with the checkpoint files that
    /// would reveal the loss. The followers must not truncate their records.
    fn erase_leader(&mut self) -> Result<(), Violation> {
        // Remove the clients: until the leader resigns, it answers consumers with
        // OFFSET_OUT_OF_RANGE.
        self.clients.clear();
        let last = self.leader().0 as usize - 1;
        let replicas = self.known[&self.topics[0]][0].replicas.clone();
        let mut order: Vec<usize> = (0..self.machines.len()).collect();
        order.sort_by_key(|at| (!replicas.contains(&self.machines[*at].id), *at == last));
        let down = Arc::new(());
        for at in order {
            self.machines[at].kept_down = Arc::downgrade(&down);
            self.machines[at]
                .up_mut()
                .into_iter()
                .for_each(|up| up.leave());
            self.run_until("stop", |world| world.machines[at].is_down())?;
        }
        if self.defect == Some(Defect::FollowersDeleteCommitted) {
            for disk in self.machines.iter().flat_map(|machine| machine.disks()) {
                let _ = disk.remove(checkpoint::HIGH_WATERMARKS);
            }
        }
        for disk in self.machines[last].disks() {
            remove_folder(disk, "t0-0");
            // The file does not exist in a directory without logs.
            let _ = disk.remove(checkpoint::RECOVERY_POINTS);
        }
        self.note(format!("broker {} loses t0, and cannot know it", last + 1));
        self.summary.logs_lost += 1;
        // The ISR checks do not hold while this broker leads.
        self.committed.clear();
        self.is_copy_missing = true;
        drop(down);
        self.found()?;
        self.verify()
    }

    /// The third voter stops; the other two commit more metadata and then crash. The first restarts
    /// with an empty disk or an older copy. The second restarts later, and the quorum must not
    /// commit anything without it.
    fn roll_back_voter(&mut self) -> Result<(), Violation> {
        let old = Vec::from_iter(self.machines[0].disks().map(|disk| copy(disk, 0)));
        self.change_metadata("1000")?;
        let down = Arc::new(());
        let late = Arc::new(());
        for (machine, until) in self.machines.iter_mut().zip([&down, &late, &down]) {
            machine.kept_down = Arc::downgrade(until);
        }
        self.machines[2]
            .up_mut()
            .into_iter()
            .for_each(|up| up.leave());
        self.run_until("stop", |world| world.machines[2].is_down())?;
        self.change_metadata("2000")?;
        (0..2).for_each(|at| self.crash(at, Crash::Process));
        self.is_copy_missing = true;
        match self.rng.random() {
            true => self.wipe(0),
            false => self.restore(0, &old),
        }
        drop(down);
        self.run_for(Duration::from_secs(10))?;
        drop(late);
        self.found()?;
        self.verify()
    }

    fn change_metadata(&mut self, value: &str) -> Result<(), Violation> {
        self.run_until("controller", |world| world.controller().is_some())?;
        let set = ("file.delete.delay.ms".into(), ConfigOp::Set(value.into()));
        self.command(Command::AlterConfigs {
            resources: vec![ConfigAlteration {
                resource: ConfigResource::Topic(self.topics[0].as_str().into()),
                change: ConfigChange::Incremental(vec![set]),
            }],
            validate_only: false,
        });
        self.run_for(Duration::from_secs(2))
    }

    pub(super) fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        let until = self.clock.elapsed() + time;
        self.run_until("end of a pause", |world| world.clock.elapsed() >= until)
    }
}
