//! Virtual time. Only the simulation advances it, and all parts of a simulated broker see the same
//! time.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ottla_replica::clock::Clock;

/// The wall clock time at the start of a simulation. It is an arbitrary date on which all simulated
/// records are created, so that retention does not delete them.
pub(crate) const WALL_BASE_MS: i64 = 1_790_000_000_000;

pub struct SimClock {
    base: Instant,
    elapsed_nanos: Arc<AtomicU64>,
    wall_error_ms: AtomicI64,
}

impl Default for SimClock {
    // An `Instant` can only be created from the real clock. Only differences between instants
    // matter.
    #[allow(clippy::disallowed_methods)]
    fn default() -> SimClock {
        SimClock {
            base: Instant::now(),
            elapsed_nanos: Arc::default(),
            wall_error_ms: AtomicI64::new(0),
        }
    }
}

impl SimClock {
    /// Returns a clock for another machine. It shares the elapsed time but has its own wall clock
    /// error.
    pub fn beside(&self) -> SimClock {
        SimClock {
            base: self.base,
            elapsed_nanos: Arc::clone(&self.elapsed_nanos),
            wall_error_ms: AtomicI64::new(0),
        }
    }

    pub fn set_wall_error_ms(&self, error_ms: i64) {
        self.wall_error_ms.store(error_ms, Ordering::Relaxed);
    }

    pub fn advance(&self, by: Duration) {
        let nanos = u64::try_from(by.as_nanos()).unwrap_or(u64::MAX);
        self.elapsed_nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    /// Returns the time since the simulation started.
    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.elapsed_nanos.load(Ordering::Relaxed))
    }
}

impl Clock for SimClock {
    fn now(&self) -> Instant {
        self.base + self.elapsed()
    }

    fn wall_ms(&self) -> i64 {
        let error_ms = self.wall_error_ms.load(Ordering::Relaxed);
        WALL_BASE_MS + error_ms + i64::try_from(self.elapsed().as_millis()).unwrap_or(i64::MAX)
    }
}
