//! SIGINT and SIGTERM, which ask a node to shut down.

use std::io;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The handlers of both signals. Until they are installed, a signal ends the process at once.
pub struct Signals {
    runtime: Runtime,
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    pub fn listen() -> io::Result<Signals> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build()?;
        let _entered = runtime.enter();
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            runtime,
        })
    }

    /// Waits up to `timeout`, and returns whether a signal arrived.
    pub fn wait_for(&mut self, timeout: Duration) -> bool {
        self.wait_or(async { tokio::time::sleep(timeout).await })
            .is_none()
    }

    /// Waits for `other`. Returns `None` if a signal arrives first.
    pub(crate) fn wait_or<T>(&mut self, other: impl Future<Output = T>) -> Option<T> {
        self.runtime.block_on(async {
            tokio::select! {
                _ = self.interrupt.recv() => None,
                _ = self.terminate.recv() => None,
                result = other => Some(result),
            }
        })
    }
}
