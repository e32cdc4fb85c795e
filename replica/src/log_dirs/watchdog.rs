//! Detects a stalled disk even when no request accesses it: a probe file is written and synced
//! periodically, and another thread checks how long the probe has been running.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How often each log directory is probed on a broker in a multi-node cluster.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A disk counts as stalled if a probe takes longer than this.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// A disk counts as slow after [`PROBES_IN_A_ROW`] probes that take longer than this, and until as
/// many do not.
const SLOW_PROBE: Duration = Duration::from_millis(150);
const PROBES_IN_A_ROW: u32 = 5;

#[derive(Debug, Default)]
pub struct Watchdog {
    /// The start time of the running probe, if any.
    began: Mutex<Option<Instant>>,
    is_slow: AtomicBool,
    /// The number of probes in a row that have contradicted `is_slow`.
    other_probes: AtomicU32,
}

impl Watchdog {
    pub fn probe_begins(&self, now: Instant) {
        self.began.lock().get_or_insert(now);
    }

    pub fn probe_ended(&self) {
        *self.began.lock() = None;
    }

    /// Notes the time that a probe has taken. Returns true if that changes [`Watchdog::is_slow`].
    pub fn probe_took(&self, took: Duration) -> bool {
        let is_other = (took > SLOW_PROBE) != self.is_slow();
        let count = u32::from(is_other) * (self.other_probes.load(Relaxed) + 1);
        let changes = count == PROBES_IN_A_ROW;
        self.other_probes.store(count % PROBES_IN_A_ROW, Relaxed);
        self.is_slow.fetch_xor(changes, Relaxed);
        changes
    }

    pub fn is_slow(&self) -> bool {
        self.is_slow.load(Relaxed)
    }

    pub fn has_expired(&self, now: Instant) -> bool {
        self.has_run_for(PROBE_TIMEOUT, now)
    }

    /// Whether a probe has been running for longer than `timeout`.
    pub fn has_run_for(&self, timeout: Duration, now: Instant) -> bool {
        self.began.lock().is_some_and(|began| now > began + timeout)
    }
}
