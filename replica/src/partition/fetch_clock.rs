//! When a follower has last fetched. Its fetch session keeps these times once for all its idle
//! partitions, in a [`FetchClock`], so that a fetch need not visit them.
//!
//! A partition uses the clock only while the follower's position is at the leader's log end. The
//! partition stops using it when the log end, the position or the leader epoch changes. The session
//! takes it away before it counts a request that changes or removes the partition, and after an
//! error. The clock of a closed session stands still, so its follower becomes silent.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A gap between fetches that counts as silence. It is longer than the default fetch wait, and
/// shorter than the time needed to replace a leader.
pub(super) const SILENCE: Duration = Duration::from_millis(750);
const DOUBT: Duration = Duration::from_millis(200);

/// The times that a follower's fetches prove.
#[derive(Debug, Clone, Copy)]
pub(super) struct FetchTimes {
    pub(super) fetched_at: Instant,
    /// The last time at which it is known to have followed this leader. A fetch that arrives after
    /// a silence may have waited in a socket while this broker was paused and replaced, so fetches
    /// prove nothing until `doubted_until`.
    pub(super) followed_at: Instant,
    doubted_until: Instant,
}

impl FetchTimes {
    pub(super) fn first(now: Instant) -> FetchTimes {
        FetchTimes {
            fetched_at: now,
            followed_at: now,
            doubted_until: now,
        }
    }

    /// Returns the times after another fetch.
    pub(super) fn next(self, now: Instant) -> FetchTimes {
        if now > self.fetched_at + SILENCE {
            FetchTimes {
                fetched_at: now,
                followed_at: self.fetched_at,
                doubted_until: now + DOUBT,
            }
        } else if now < self.doubted_until {
            FetchTimes {
                fetched_at: now,
                ..self
            }
        } else {
            FetchTimes::first(now)
        }
    }

    /// Whether these times doubt the follower's fetches at least as much as `other`.
    pub(super) fn has_doubts_of(&self, other: &FetchTimes) -> bool {
        self.followed_at <= other.followed_at && self.doubted_until >= other.doubted_until
    }
}

/// The fetch times of one follower's session; see the module documentation.
#[derive(Debug)]
pub struct FetchClock {
    times: Mutex<FetchTimes>,
    /// Whether the ISR check has found no recent fetch. Written under the lock of `times`.
    is_silent: AtomicBool,
    is_listed: AtomicBool,
}

impl FetchClock {
    /// Creates the clock of a session whose first request arrived at `now`.
    pub fn new(now: Instant) -> FetchClock {
        FetchClock {
            times: Mutex::new(FetchTimes::first(now)),
            is_silent: AtomicBool::new(false),
            is_listed: AtomicBool::new(false),
        }
    }

    /// Counts a request of the session.
    pub fn fetched(&self, now: Instant) {
        let mut times = self.times.lock();
        *times = times.next(now);
        self.is_silent.store(false, Ordering::Release);
    }

    pub(super) fn times(&self) -> FetchTimes {
        *self.times.lock()
    }

    pub(super) fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Acquire)
    }

    /// Returns true once for each time that the session has had no request for `limit`.
    pub(super) fn falls_silent(&self, limit: Duration, now: Instant) -> bool {
        let times = self.times.lock();
        now.saturating_duration_since(times.fetched_at) >= limit
            && !self.is_silent.swap(true, Ordering::AcqRel)
    }

    /// Returns true on the first call, after which the caller adds the clock to the ISR check.
    pub(super) fn needs_listing(&self) -> bool {
        !self.is_listed.swap(true, Ordering::AcqRel)
    }
}
