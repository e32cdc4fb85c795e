//! Finds a disk that hangs when no request meets it: a small file is written and synced at
//! intervals, and another thread sees for how long that has been under way.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How often a log directory of a cluster's broker is probed.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A disk that keeps a probe for longer hangs.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// When the probe that is under way began.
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
        self.0
            .lock()
            .is_some_and(|began| now > began + PROBE_TIMEOUT)
    }
}
