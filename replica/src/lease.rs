//! The leader lease: the time until which the controller is certain to regard this broker as the
//! leader of its partitions. After that the broker may have been replaced, and records that only it
//! has acknowledged would be lost, so it stops acknowledging them. Writes with `acks=all` need no
//! lease, because the followers would not replicate them.
//!
//! `broker/src/cluster/peers/heartbeats.rs` renews the lease.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

/// The leader lease; see the module documentation. The lease of a single-node cluster never
/// expires.
#[derive(Default)]
pub struct Lease {
    end: Mutex<Option<Instant>>,
    is_stalled: AtomicBool,
    is_behind: AtomicBool,
}

impl Lease {
    /// Sets the expiry time. With `None` the lease never expires.
    pub fn lasts_until(&self, end: Option<Instant>) {
        *self.end.lock() = end;
    }

    pub fn holds(&self, now: Instant) -> bool {
        !self.is_stalled()
            && !self.is_behind.load(Ordering::Acquire)
            && self.end.lock().is_none_or(|end| now < end)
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

    pub fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Acquire)
    }
}
