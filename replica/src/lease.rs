//! Until when the controller surely takes this broker for the leader of its partitions. Afterwards
//! it may have been replaced: what it alone acknowledged would be lost, so it stops to. Writes for
//! all replicas need no lease: the replicas would not take them.
//!
//! `broker/src/peers/heartbeats.rs` earns it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

/// See the module documentation. That of a broker which is alone has no end.
#[derive(Default)]
pub struct Lease {
    end: Mutex<Option<Instant>>,
    is_stalled: AtomicBool,
}

impl Lease {
    /// `None`: without end.
    pub fn lasts_until(&self, end: Option<Instant>) {
        *self.end.lock() = end;
    }

    pub fn holds(&self, now: Instant) -> bool {
        !self.is_stalled() && self.end.lock().is_none_or(|end| now < end)
    }

    /// A broker that cannot write its metadata log does not learn that it was replaced.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Ordering::Release);
    }

    pub fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Acquire)
    }
}
