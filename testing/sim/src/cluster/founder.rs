//! A cluster that node 1 has formed alone, and that has grown beyond node 1's configuration. Node 1
//! then loses its disk, sometimes while no other node can reach it.
//!
//! It must join its cluster if a member can reach it. Otherwise it forms a second cluster, which
//! must stop when it meets the first. The operator then empties the disk again.

use std::time::Duration;

use ottla_broker::cluster::controller_handle::ControllerHandle as _;
use ottla_broker::cluster::peers::MembershipState;
use ottla_controller::command::NodeChange;
use ottla_controller::{Command, ControllerError};
use rand::RngExt as _;

use super::machine::{Machine, Process};
use super::network::{Payload, SimMessage};
use super::{Defect, World, config, machine_of};
use crate::model::Violation;
use crate::node::journal_bytes;

/// Node 1 loses its disk once in this many steps on average.
const WIPE_EVERY: u32 = 1_000;
/// The longest time until a peer's attempt to connect reaches a new process.
const CONNECT_MS_MAX: u64 = 1_100;
/// The time that a node needs to start, to listen for its peers, and to form a cluster.
const CUT_OFF: Duration = Duration::from_secs(5);
/// A second cluster must stop when it has been connected to the first one's leader for this long.
const STOP_MAX: Duration = Duration::from_secs(2);

/// What the checks know about the current process of node 1.
#[derive(Default)]
pub(super) struct Founder {
    /// Whether the configuration has `controller.quorum.voters` instead of bootstrap servers.
    is_static: bool,
    process: u64,
    /// Whether the process started without metadata, and has not yet formed or joined a cluster.
    is_undecided: bool,
    /// Whether a member of the cluster could reach the process at all times while it was undecided.
    was_reachable: bool,
    /// The time since which the process has run a second cluster in sight of the first.
    in_sight_since: Option<Duration>,
    /// The time until which the network is not repaired, so that the node forms a second cluster.
    cut_off_until: Duration,
}

impl World {
    /// In about one seed in five, replaces node 1 by one whose configuration names only itself.
    pub(super) fn plan_founder(&mut self, seed: u64) {
        match self.defect {
            Some(Defect::FoundersDoNotListen | Defect::SecondClustersKeepRunning) => {
                self.plan.operator_plan.upgrades = 0;
            }
            // A single node starts at the newest level, which would keep the old nodes out.
            None if seed % 4 == 1 && self.plan.operator_plan.upgrades == 0 => {}
            _ => return,
        }
        let is_static = self.rng.random();
        let settings: &[_] = if is_static {
            &[("controller.quorum.voters", "1@broker-1:9093")]
        } else {
            &[
                ("controller.quorum.voters", ""),
                ("controller.quorum.bootstrap.servers", "localhost:9093"),
            ]
        };
        let mut config = config(1, self.plan.brokers, journal_bytes(seed), settings);
        // With a configured id, the second cluster has the id of the first.
        config.cluster_id = self.rng.random_bool(0.5).then(|| "configured".to_owned());
        self.machines[0] = Machine::new(self.machines[0].id, config, &self.clock, seed);
        self.founder = Some(Founder {
            is_static,
            ..Founder::default()
        });
    }

    /// Makes all nodes voters. A founder with bootstrap servers does that without a command.
    pub(super) fn outgrow_founder(&mut self) -> Result<(), Violation> {
        let Some(founder) = &self.founder else {
            return Ok(());
        };
        for machine in self.machines[1..].iter().filter(|_| founder.is_static) {
            let node_id = machine.id;
            let change = NodeChange::AddVoter;
            self.command(Command::ChangeNode { node_id, change });
        }
        self.run_until("grown quorum", |world| {
            let queues = world.machines.iter().filter_map(Machine::event_queue);
            let grown = queues.filter(|it| it.voter_addresses().len() == world.machines.len());
            grown.count() == world.machines.len()
        })?;
        self.machines[0].is_outgrown = true;
        Ok(())
    }

    /// Randomly gives node 1 an empty disk in this step.
    pub(super) fn wipe_founder(&mut self) {
        if self.founder.is_none() || !self.occurs(WIPE_EVERY) || !self.may_lose_a_copy() {
            return;
        }
        self.wipe(0);
        if self.rng.random_bool(0.7) {
            self.note("broker 1 is cut off");
            for other in &self.machines {
                self.network.cut(other.id, self.machines[0].id);
                self.network.cut(self.machines[0].id, other.id);
            }
            if let Some(founder) = &mut self.founder {
                founder.cut_off_until = self.clock.elapsed() + CUT_OFF;
            }
        }
    }

    pub(super) fn keeps_founder_cut_off(&self) -> bool {
        let until = self.founder.as_ref().map(|founder| founder.cut_off_until);
        until.is_some_and(|until| self.clock.elapsed() < until)
    }

    /// Checks node 1 after each step, and empties its disk when its second cluster has stopped.
    pub(super) fn watch_founder(&mut self) -> Result<(), Violation> {
        let Some(mut founder) = self.founder.take_if(|_| self.machines[0].is_outgrown) else {
            return Ok(());
        };
        self.check_founding(&mut founder)?;
        self.check_second_cluster(&mut founder)?;
        self.founder = Some(founder);
        let machine = &self.machines[0];
        // Some restarts come before the operator does.
        if machine.is_down()
            && (machine.ended_by).contains(&ControllerError::SecondCluster.to_string())
            && self.rng.random_ratio(1, 200)
        {
            self.discard_second_cluster();
        }
        Ok(())
    }

    /// Waits until node 1 is back in its cluster, which may take the operator.
    pub(super) fn wait_for_founder(&mut self) -> Result<(), Violation> {
        self.run_until("founder", |world| {
            world.founder.is_none() || world.machines[0].up().is_some()
        })
    }

    fn discard_second_cluster(&mut self) {
        self.machines[0].ended_by.clear();
        self.wipe(0);
    }

    fn check_founding(&mut self, founder: &mut Founder) -> Result<(), Violation> {
        let is_empty = matches!(self.machines[0].process, Process::Empty);
        if founder.process != self.machines[0].number {
            founder.process = self.machines[0].number;
            founder.is_undecided = is_empty;
            founder.was_reachable = true;
            if is_empty {
                let delay = Duration::from_millis(self.rng.random_range(0..=CONNECT_MS_MAX));
                self.machines[0].connected_at = self.clock.elapsed() + delay;
                self.summary.founders_wiped += 1;
            }
        }
        if !founder.is_undecided {
            return Ok(());
        }
        let own = &self.machines[0];
        founder.is_undecided = is_empty;
        founder.was_reachable &= self.machines[1..].iter().any(|other| {
            let greeting = other.greeting(own.id);
            // A node that has decided may have taken a cluster id of its own.
            let is_member = greeting.is_some_and(|it| {
                it.membership == MembershipState::Member && !(is_empty && own.rejects(&it))
            });
            is_member && self.is_reachable(own, other)
        });
        if !own.is_second_cluster() {
            return Ok(());
        }
        self.note("broker 1 forms a second cluster");
        self.summary.second_clusters += 1;
        if founder.was_reachable {
            let what = "node 1 has formed a second cluster although its own could reach it".into();
            return Err(Violation::Answer { what });
        }
        Ok(())
    }

    fn check_second_cluster(&mut self, founder: &mut Founder) -> Result<(), Violation> {
        let own = &self.machines[0];
        let quorum = (own.is_second_cluster() && !own.is_frozen())
            .then(|| Some(self.controller()?.quorum()))
            .flatten();
        let in_sight = quorum.filter(|quorum| {
            let leader = quorum.leader.and_then(|id| machine_of(&self.machines, id));
            leader.is_some_and(|leader| self.are_connected(own, leader))
        });
        let now = self.clock.elapsed();
        let Some(quorum) = in_sight else {
            founder.in_sight_since = None;
            return Ok(());
        };
        if now - *founder.in_sight_since.get_or_insert(now) < STOP_MAX {
            return Ok(());
        }
        if quorum.voters.iter().any(|voter| voter.id == own.id) {
            let what = "node 1 runs a second cluster although the first has it as a voter".into();
            return Err(Violation::Answer { what });
        }
        // Node 1 had lost its vote before, so only the operator can tell.
        self.discard_second_cluster();
        Ok(())
    }
}

/// Whether node `to` gets the message. A real connection starts with a greeting, which stops a
/// second cluster before any command. Raft messages can precede a greeting that shows a claim.
pub(super) fn receives(to: &Machine, message: &SimMessage, machines: &[Machine]) -> bool {
    if !to.is_second_cluster() {
        return true;
    }
    let greeting = machine_of(machines, message.from).and_then(|from| from.greeting(to.id));
    matches!(message.what, Payload::Raft(_)) && greeting.is_some_and(|it| !to.rejects(&it))
}
