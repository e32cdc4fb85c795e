//! The clock abstraction. Core code never reads the system time: it receives an `Instant` or a
//! `&dyn Clock`. This module has the trait and the only implementation that reads the real clocks.
//! The simulator has its own.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The time of an operation on both clocks.
#[derive(Debug, Clone, Copy)]
pub struct Times {
    /// Monotonic time, as from [`Clock::now`].
    pub now: Instant,
    /// Milliseconds since the Unix epoch, as from [`Clock::wall_ms`].
    pub now_ms: i64,
}

/// A source of monotonic and wall-clock time. Both are cheap enough to read once per request.
pub trait Clock: Send + Sync {
    /// Monotonic time: deadlines, timeouts, latencies.
    fn now(&self) -> Instant;
    /// Milliseconds since the Unix epoch: record timestamps and nothing else.
    fn wall_ms(&self) -> i64;

    /// Reads the monotonic clock, and then the wall clock.
    fn times(&self) -> Times {
        Times {
            now: self.now(),
            now_ms: self.wall_ms(),
        }
    }

    /// Waits until the millisecond `time_ms` has passed and returns the new wall-clock time. A
    /// manually advanced clock cannot wait and returns `time_ms`.
    fn wait_past(&self, time_ms: i64) -> i64 {
        time_ms
    }
}

/// The clocks of the operating system.
#[derive(Debug, Default, Clone, Copy)]
pub struct RealClock;

#[allow(clippy::disallowed_methods)] // the only place that reads the real clocks
impl Clock for RealClock {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall_ms(&self) -> i64 {
        let since_epoch = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or(Duration::ZERO);
        i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX)
    }

    fn wait_past(&self, time_ms: i64) -> i64 {
        for _ in (0..20).take_while(|_| self.wall_ms() == time_ms) {
            std::thread::sleep(Duration::from_micros(100));
        }
        self.wall_ms()
    }
}

/// Returns `now + ms` for a timeout supplied by a client, clamped to between zero and one day.
pub fn deadline_after_ms(now: Instant, ms: i32) -> Instant {
    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    let ms = u64::try_from(ms).unwrap_or(0).min(DAY_MS);
    now + Duration::from_millis(ms)
}
