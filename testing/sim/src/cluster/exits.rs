//! Checks the reason with which a broker has ended. The simulation starts every broker again, so no
//! other check notices a fatal exit that had no cause.

use ottla_controller::ControllerError;

use super::{Summary, World};
use crate::model::Violation;

impl World {
    /// A process may end with an error only after a fault of its own disks, after its decommission,
    /// or after an operator has replaced a node's data. Only the last makes a log diverge.
    pub(super) fn check_exit(&self, at: usize) -> Result<(), Violation> {
        let machine = &self.machines[at];
        let why = &machine.ended_by;
        let Summary {
            disks_lost,
            disks_restored,
            quorum_recoveries,
            ..
        } = self.summary;
        let is_provoked = match has_diverged(why) {
            true => disks_lost + disks_restored > 0,
            false => {
                machine.has_cause_to_exit || disks_lost + disks_restored + quorum_recoveries > 0
            }
        };
        if !(why.is_empty() || is_provoked) {
            let what = format!("broker {} ended without a cause: {why}", at + 1);
            return Err(Violation::Answer { what });
        }
        Ok(())
    }
}

/// Only the text of a fatal error is kept, and it may name any offset.
fn has_diverged(why: &str) -> bool {
    let without_digits = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
    let diverged = ControllerError::Diverged { index: 0 }.to_string();
    without_digits(why).contains(&without_digits(&diverged))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn an_exit_fails_the_run_unless_a_fault_explains_it() {
        let diverged = || ControllerError::Diverged { index: 41 };
        for (error, had_disk_fault, wipes, fails) in [
            (diverged(), true, false, true),
            (diverged(), false, true, false),
            (ControllerError::Stopped, false, false, true),
            (ControllerError::Stopped, true, false, false),
        ] {
            let mut world = World::new(1, None);
            world.found().unwrap();
            world.machines[0].has_cause_to_exit = had_disk_fault;
            if wipes {
                world.wipe(1);
            }
            let broker = world.machines[0].broker().unwrap();
            broker.replicas.fatal.set(error.to_string());
            assert_eq!(world.work(0).is_err(), fails, "{error}");
            assert!(world.machines[0].is_down());
        }
    }
}
