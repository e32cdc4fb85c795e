//! SIGINT and SIGTERM, which ask a node to shut down.

use std::io;
use std::time::Duration;

use rustix::process;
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

    /// Waits up to `timeout`, and returns the signal that arrived.
    pub fn wait_for(&mut self, timeout: Duration) -> Option<process::Signal> {
        self.wait_or(async { tokio::time::sleep(timeout).await })
            .err()
    }

    /// Waits for `other`. Returns the signal as an error if one arrives first.
    pub(crate) fn wait_or<T>(
        &mut self,
        other: impl Future<Output = T>,
    ) -> Result<T, process::Signal> {
        self.runtime.block_on(async {
            tokio::select! {
                _ = self.interrupt.recv() => Err(process::Signal::INT),
                _ = self.terminate.recv() => Err(process::Signal::TERM),
                result = other => Ok(result),
            }
        })
    }
}
