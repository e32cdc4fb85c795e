//! The task that runs the controller of this node.

use std::sync::Arc;

use ottla_replica::clock::Clock;
use ottla_replica::fatal::FatalError;
use ottla_replica::task::{self, Task};
use parking_lot::Mutex;

use super::ControllerDriver;

/// Runs the controller. A controller error is fatal for the broker, unless the error means that the
/// metadata disk has become read-only.
pub(crate) fn controller_task(
    driver: Arc<Mutex<ControllerDriver>>,
    clock: Arc<dyn Clock>,
    fatal: Arc<FatalError>,
) -> impl Task {
    let notifier = Arc::clone(&driver.lock().event_queue.notifier);
    let mut has_stopped = false;
    task::from_fn(Some(notifier), move |executor| {
        if has_stopped {
            return None;
        }
        let mut driver = driver.lock();
        let Err(error) = driver.run_once(executor.now(), clock.wall_ms()) else {
            return Some(driver.next_tick());
        };
        has_stopped = true;
        if error.is_read_only_disk() {
            // The broker keeps serving consumers as long as the disk is readable.
            tracing::error!(
                %error,
                "the disk of the metadata log is read-only: metadata cannot be changed until the \
                 broker is restarted with a writable disk"
            );
        } else {
            tracing::error!(%error, "the controller has stopped");
            let error = driver.event_queue.failure.get_or_init(|| Arc::new(error));
            fatal.set(error.to_string());
        }
        None
    })
}
