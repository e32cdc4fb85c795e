//! The leader lease: the time until which the controller is certain to regard this broker as the
//! leader of its partitions. After that the broker may have been replaced, and records that only it
//! has acknowledged would be lost, so it stops acknowledging them alone. Writes with `acks=all`
//! need no lease, because the followers would not replicate them.
//!
//! A *grace period* follows the lease, in which silence alone does not get the broker fenced. The
//! broker then treats `acks=1` as `acks=all`, so that a short gap neither fails nor loses a write.
//!
//! `broker/src/cluster/peers/heartbeats.rs` renews the lease.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;

/// The leader lease; see the module documentation. The lease of a single-node cluster never
/// expires.
#[derive(Default)]
pub struct Lease {
    /// Every network thread reads this for every append with `acks=1`, so it has no lock.
    end: ArcSwapOption<Instant>,
    grace_us: AtomicU64,
    is_stalled: AtomicBool,
    is_behind: AtomicBool,
}

impl Lease {
    /// Sets the expiry time. With `None` the lease never expires.
    pub fn lasts_until(&self, end: Option<Instant>) {
        self.end.store(end.map(Arc::new));
    }

    pub fn set_grace(&self, grace: Duration) {
        let grace_us = u64::try_from(grace.as_micros()).unwrap_or(u64::MAX);
        self.grace_us.store(grace_us, Ordering::Release);
    }

    pub fn holds(&self, now: Instant) -> bool {
        self.holds_with(Duration::ZERO, now)
    }

    /// Whether the lease holds, or at least its grace period does.
    pub fn is_in_grace(&self, now: Instant) -> bool {
        let grace_us = self.grace_us.load(Ordering::Acquire);
        self.holds_with(Duration::from_micros(grace_us), now)
    }

    fn holds_with(&self, grace: Duration, now: Instant) -> bool {
        !self.is_suspended()
            && self
                .end
                .load()
                .as_deref()
                .is_none_or(|end| now < *end + grace)
    }

    /// Suspends or resumes the lease. A broker that cannot write its metadata log would not learn
    /// that it was replaced.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Ordering::Release);
    }

    /// Suspends or resumes the lease of a broker that has missed metadata after a failed write.
    pub fn set_behind(&self, is_behind: bool) {
        self.is_behind.store(is_behind, Ordering::Release);
    }

    /// Whether the broker cannot write its metadata log, or has not caught up since.
    pub fn is_suspended(&self) -> bool {
        self.is_stalled() || self.is_behind.load(Ordering::Acquire)
    }

    pub fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{Clock as _, RealClock};

    #[test]
    fn a_reader_keeps_neither_other_readers_nor_a_renewal_waiting() {
        let lease = Lease::default();
        let now = RealClock.now();
        let later = now + Duration::from_secs(1);
        assert!(lease.holds(later));
        lease.lasts_until(Some(now));
        let reading = lease.end.load();
        assert!(!lease.holds(now));
        lease.lasts_until(Some(later));
        assert!(lease.holds(now) && !lease.holds(later));
        assert_eq!(reading.as_deref(), Some(&now));
    }
}
