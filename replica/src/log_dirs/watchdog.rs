//! Detects a stalled disk even when no request accesses it: a probe file is written and synced
//! periodically, and another thread checks how long the probe has been running.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How often each log directory is probed on a broker in a multi-node cluster.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A disk counts as stalled if a probe takes longer than this.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The start time of the running probe, if any.
#[derive(Debug, Default)]
pub struct Watchdog(Mutex<Option<Instant>>);

impl Watchdog {
    pub fn probe_begins(&self, now: Instant) {
        self.0.lock().get_or_insert(now);
    }

    pub fn probe_ended(&self) {
        *self.0.lock() = None;
    }

    pub fn has_expired(&self, now: Instant) -> bool {
        self.has_run_for(PROBE_TIMEOUT, now)
    }

    /// Whether a probe has been running for longer than `timeout`.
    pub fn has_run_for(&self, timeout: Duration, now: Instant) -> bool {
        self.0.lock().is_some_and(|began| now > began + timeout)
    }
}
