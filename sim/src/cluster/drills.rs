//! Single faults in the healed cluster, whose outcome is known exactly: a leader's disk hangs or
//! fills up, and a leader starts without its log although all says that it has it.

use std::time::Duration;

use ottla_protocol::types::BrokerId;
use ottla_storage::checkpoint;
use ottla_storage::disk::Disk as _;
use rand::Rng as _;

use super::operator::remove_folder;
use super::{Defect, World};
use crate::model::Violation;

/// A disk is known to hang after five seconds; then the quorum may have to elect, too.
const HAND_OVER_MAX: Duration = Duration::from_secs(10);

impl World {
    /// One world in four has a drill.
    pub(super) fn drill(&mut self) -> Result<(), Violation> {
        match self.rng.random_range(0..12) {
            0 => self.trouble_leader(true),
            1 => self.trouble_leader(false),
            2 => self.erase_leader(),
            _ => Ok(()),
        }
    }

    fn leader(&self) -> BrokerId {
        self.known[&self.topics[0]][0].leader
    }

    /// Another replica takes over, and no preferred election brings the partition back.
    fn trouble_leader(&mut self, hangs: bool) -> Result<(), Violation> {
        self.elect_preferred();
        self.run_for(Duration::from_millis(200))?;
        let leader = self.leader();
        let (at, lasts) = (leader.0 as usize - 1, 2 * HAND_OVER_MAX);
        match hangs {
            true => self.hang_disk(at, lasts),
            false => self.fill_disk(at, true, lasts),
        }
        let give_up_at = self.clock.elapsed() + HAND_OVER_MAX;
        self.run_until("hand-over", |world| {
            world.leader() != leader || world.clock.elapsed() > give_up_at
        })?;
        self.elect_preferred();
        for _ in 0..100 {
            if self.leader() == leader {
                let what = format!("broker {leader} leads without a disk: {}", self.state());
                return Err(Violation::Stuck { what });
            }
            self.turn()?;
        }
        self.calm_down();
        self.judge()
    }

    /// The cluster is stopped, and an operator removes the last leader's log together with the
    /// checkpoint files that would tell. Its followers must not delete their records.
    fn erase_leader(&mut self) -> Result<(), Violation> {
        // Until it resigns, the leader tells consumers that their offsets are out of range.
        self.clients.clear();
        let last = self.leader().0 as usize - 1;
        let replicas = self.known[&self.topics[0]][0].replicas.clone();
        let mut order: Vec<usize> = (0..self.seats.len()).collect();
        order.sort_by_key(|at| (!replicas.contains(&self.seats[*at].id), *at == last));
        let down = std::sync::Arc::new(());
        for at in order {
            self.seats[at].kept_down = std::sync::Arc::downgrade(&down);
            self.seats[at]
                .up_mut()
                .into_iter()
                .for_each(|up| up.leave());
            self.run_until("stop", |world| world.seats[at].is_down())?;
        }
        if self.defect == Some(Defect::FollowersDeleteCommitted) {
            for disk in self.seats.iter().flat_map(|seat| seat.disks()) {
                let _ = disk.remove(checkpoint::HIGH_WATERMARKS);
            }
        }
        for disk in self.seats[last].disks() {
            remove_folder(disk, "t0-0");
            // A directory without logs has no such file.
            let _ = disk.remove(checkpoint::RECOVERY_POINTS);
        }
        self.note(format!("broker {} loses t0, and cannot know it", last + 1));
        self.summary.logs_lost += 1;
        // No check of the ISRs holds while it leads.
        self.committed.clear();
        self.is_copy_missing = true;
        drop(down);
        self.found()?;
        self.judge()
    }

    pub(super) fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        let until = self.clock.elapsed() + time;
        self.run_until("end of a pause", |world| world.clock.elapsed() >= until)
    }
}
