//! Simulates nodes of two feature levels in one cluster: nodes are upgraded and rolled back, and at
//! the end the level is finalised.
//!
//! All nodes run this release's code. A node that simulates level 0 announces no version, and
//! fields unknown to level 0 are removed from its heartbeats and commands in both directions.
//! `scripts/upgrade-test` runs the real old binary.

use std::time::Duration;

use ottla_broker::cluster::controller_handle::ControllerHandle as _;
use ottla_broker::cluster::peers::Greeting;
use ottla_controller::Command;
use ottla_controller::command::{FeatureUpdate, FeatureUpdateMode};
use ottla_controller::version::{Level, OTTLA_VERSION, Version};
use ottla_protocol::types::BrokerId;
use ottla_storage::disk::memory::Crash;
use rand::RngExt as _;

use super::machine::Machine;
use super::network::Payload;
use super::{World, machine_of};
use crate::model::Violation;

impl World {
    /// Randomly upgrades or rolls back a node's binary before it restarts.
    pub(super) fn choose_binary(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if self.plan.operator_plan.upgrades > 0 && machine.number > 0 && self.rng.random() {
            machine.is_old = !machine.is_old && !self.is_finalizing;
        }
    }

    /// Requests to finalise the feature level. The controller must refuse while any node is old. No
    /// node is rolled back after this call.
    pub(super) fn finalize(&mut self) {
        // A controller of level 0 does not know the feature.
        let is_new =
            |id: BrokerId| machine_of(&self.machines, id).is_some_and(|machine| !machine.is_old);
        let controller = self.controller().cloned();
        let Some(controller) = controller.filter(|one| one.quorum().leader.is_some_and(is_new))
        else {
            return;
        };
        self.is_finalizing = true;
        let command = Command::UpdateFeatures {
            updates: vec![FeatureUpdate {
                name: OTTLA_VERSION.into(),
                level: Level::NEWEST.0,
                mode: FeatureUpdateMode::Upgrade,
            }],
            validate_only: false,
        };
        controller.submit_forwarded(command, Box::new(drop));
    }

    fn is_finalized(&self) -> bool {
        let image = self.newest_image();
        image.is_some_and(|image| Level::of(&image) == Level::NEWEST)
    }

    /// Upgrades the remaining nodes of the recovered cluster and finalises the feature level.
    pub(super) fn finish_upgrade(&mut self) -> Result<(), Violation> {
        if self.plan.operator_plan.upgrades == 0 {
            return Ok(());
        }
        self.is_finalizing = true;
        while let Some(at) = self.machines.iter().position(|machine| machine.is_old) {
            if self.is_finalized() {
                let what = format!("the level is finalised, and node {} is old", at + 1);
                return Err(Violation::Answer { what });
            }
            self.crash(at, Crash::Process);
            self.machines[at].is_old = false;
            // Let the other nodes first learn that this node's process has ended.
            self.machines[at].off_until = self.clock.elapsed() + Duration::from_millis(100);
            self.run_until("upgraded node", |world| world.machines[at].up().is_some())?;
            self.verify()?;
        }
        // The controller refuses until it has a heartbeat from every node.
        for _ in 0..5 {
            self.finalize();
            self.run_for(Duration::from_millis(200))?;
        }
        self.run_until("finalised level", World::is_finalized)?;
        self.summary.upgrades += 1;
        Ok(())
    }
}

/// Removes the fields unknown to level 0 from a heartbeat if the sender or the receiver is old.
pub(super) fn downgrade_greeting(greeting: &mut Greeting, from: &Machine, to: &Machine) {
    if from.is_old {
        greeting.version = Version::unannounced();
    }
    if from.is_old || to.is_old {
        greeting.log_end = None;
        greeting.settings = None;
        greeting.voter_addresses.clear();
        greeting.broker_epoch = None;
    }
    if let Some(heartbeat) = greeting
        .heartbeat
        .as_mut()
        .filter(|_| from.is_old || to.is_old)
    {
        heartbeat.disk_problem = None;
    }
}

/// Clears the fields unknown to level 0 in a command from or to an old node.
pub(super) fn downgrade_message(what: &mut Payload) {
    match what {
        Payload::Command {
            command: Command::DoubtLogs { is_intact, .. },
            ..
        } => *is_intact = false,
        Payload::Command {
            command: Command::ElectLongest { partitions },
            ..
        } => {
            let replicas = partitions.iter_mut().flat_map(|one| &mut one.replicas);
            replicas.for_each(|replica| replica.is_intact = false);
        }
        _ => {}
    }
}
