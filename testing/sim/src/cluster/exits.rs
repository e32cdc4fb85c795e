//! Checks the reason with which a broker has ended. The simulation starts every broker again, so no
//! other check notices a fatal exit that had no cause.

use ottla_controller::ControllerError;

use super::World;
use crate::model::Violation;

impl World {
    /// A controller may find that its log has diverged only after a voter has lost entries.
    pub(super) fn check_exit(&self, at: usize) -> Result<(), Violation> {
        let why = &self.machines[at].ended_by;
        if has_diverged(why) && self.summary.disks_lost + self.summary.disks_restored == 0 {
            let what = format!("no disk was replaced, but broker {} ended: {why}", at + 1);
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
    fn an_exit_as_diverged_fails_the_run_unless_a_disk_was_replaced() {
        let diverged = || ControllerError::Diverged { index: 41 };
        for (error, wipes, fails) in [
            (diverged(), false, true),
            (diverged(), true, false),
            (ControllerError::Stopped, false, false),
        ] {
            let mut world = World::new(1, None);
            world.found().unwrap();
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
