//! The task that runs the controller of this node.

use std::sync::Arc;
use std::time::Instant;

use ottla_replica::clock::Clock;
use ottla_replica::fatal::FatalError;
use ottla_replica::task::{Executor, Notifier, Task};
use parking_lot::Mutex;

use super::ControllerDriver;

/// An error of the controller is fatal for the broker, unless the disk can still be read.
pub(crate) struct ControllerTask {
    pub(crate) driver: Arc<Mutex<ControllerDriver>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) fatal: Arc<FatalError>,
    pub(crate) has_stopped: bool,
}

impl Task for ControllerTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        if self.has_stopped {
            return None;
        }
        let mut driver = self.driver.lock();
        let Err(error) = driver.turn(executor.now(), self.clock.wall_ms()) else {
            return Some(driver.next_tick());
        };
        self.has_stopped = true;
        if error.is_of_a_read_only_disk() {
            // The broker goes on serving consumers for as long as the disk can be read.
            tracing::error!(
                %error,
                "the disk of the metadata log is read-only: until the broker is started \
                 again with a disk that takes writes, nothing can be changed"
            );
        } else {
            tracing::error!(%error, "the controller has stopped");
            let error = driver.event_queue.failure.get_or_init(|| Arc::new(error));
            self.fatal.set(error.to_string());
        }
        None
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.driver.lock().event_queue.notifier))
    }
}
