//! A scenario in which one voter sees a broker's process exit, but not the start of its next one,
//! and then becomes the quorum leader. The exit is no reason to fence the new process.

use std::sync::Arc;
use std::time::Duration;

use ottla_broker::cluster::controller_handle::ControllerHandle as _;
use ottla_protocol::types::BrokerId;
use ottla_storage::disk::memory::Crash;

use super::{Failure, World};
use crate::model::Violation;

/// Every node learns of an exit within this time.
const EXIT_NOTICED: Duration = Duration::from_millis(50);
/// This is longer than an election and a lease, and shorter than a session.
const WATCHED: Duration = Duration::from_secs(2);

/// Runs the scenario for one seed. Returns whether the intended voter won the election.
pub fn run(seed: u64) -> Result<bool, Failure> {
    let mut world = World::with_plan(seed, None, |plan| plan.brokers = 5);
    world.has_leases = true;
    world.use_default_session();
    world.restart_unseen().map_err(|violation| Failure {
        violation,
        history: world.history,
    })
}

impl World {
    fn restart_unseen(&mut self) -> Result<bool, Violation> {
        self.begin()?;
        self.run_for(Duration::from_secs(1))?;
        let leader = self.quorum_leader().ok_or_else(|| Violation::Stuck {
            what: format!("the quorum has no leader: {}", self.state()),
        })?;
        // After an exit of the leader, the voter with the lowest id campaigns first.
        let others = Vec::from_iter((0..self.machines.len()).filter(|at| *at != leader));
        let (successor, restarted) = (others[0], others[others.len() - 1]);
        let id = |at: usize| BrokerId(at as i32 + 1);

        // The refused connection is still reported, but no heartbeat passes.
        self.network.cut(id(successor), id(restarted));
        self.crash(restarted, Crash::Process);
        self.run_for(EXIT_NOTICED)?;
        if self.machines[restarted].is_down() {
            self.start(restarted);
        }
        self.run_until("lease", |world| {
            let broker = world.machines[restarted].broker();
            broker.is_some_and(|it| it.controller.lease().holds(it.clock.now()))
        })?;

        let down = Arc::new(());
        self.machines[leader].kept_down = Arc::downgrade(&down);
        self.crash(leader, Crash::Process);
        self.run_for(WATCHED)?;
        if self.is_fenced(id(restarted)) || !self.is_fenced(id(leader)) {
            let what = format!("not only broker {} is fenced: {}", id(leader), self.state());
            return Err(Violation::Answer { what });
        }
        let has_won = self.quorum_leader() == Some(successor);
        drop(down);
        self.heal_faults();
        self.verify()?;
        Ok(has_won)
    }

    /// Returns the index of a machine that takes itself for the quorum leader.
    fn quorum_leader(&self) -> Option<usize> {
        self.machines.iter().position(|machine| {
            let queue = machine.event_queue();
            queue.is_some_and(|queue| queue.quorum().leader == Some(machine.id))
        })
    }

    fn is_fenced(&self, id: BrokerId) -> bool {
        let image = self.newest_image();
        image.is_some_and(|image| image.brokers.get(id).is_some_and(|broker| broker.fenced))
    }
}
