//! A clock that returns the wall time at the broker's creation plus the monotonic time since then,
//! so that timeouts do not expire because the system clock was adjusted.

use std::time::{Duration, Instant};

use ottla_replica::clock::Clock;

#[derive(Clone, Copy, Debug)]
pub(crate) struct SteadyClock {
    began: Instant,
    began_ms: i64,
}

impl SteadyClock {
    pub(crate) fn new(clock: &dyn Clock) -> SteadyClock {
        SteadyClock {
            began: clock.now(),
            began_ms: clock.wall_ms(),
        }
    }

    pub(crate) fn ms(&self, now: Instant) -> i64 {
        let since = now.saturating_duration_since(self.began);
        let since_ms = i64::try_from(since.as_millis()).unwrap_or(i64::MAX);
        self.began_ms.saturating_add(since_ms)
    }

    pub(crate) fn instant(&self, at_ms: i64) -> Instant {
        let since_ms = u64::try_from(at_ms.saturating_sub(self.began_ms)).unwrap_or(0);
        self.began + Duration::from_millis(since_ms)
    }
}
