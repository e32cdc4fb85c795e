//! Until when the controller surely takes this broker for the leader of its partitions. Afterwards
//! it may have been replaced: what it alone acknowledged would be lost, so it stops to. Writes for
//! all replicas need no lease: the replicas would not take them.
//!
//! `broker/src/peers/heartbeats.rs` earns it.

use std::time::Instant;

use parking_lot::Mutex;

/// See the module documentation. That of a broker which is alone has no end.
#[derive(Default)]
pub struct Lease(Mutex<Option<Instant>>);

impl Lease {
    /// `None`: without end.
    pub fn lasts_until(&self, end: Option<Instant>) {
        *self.0.lock() = end;
    }

    pub fn holds(&self, now: Instant) -> bool {
        self.0.lock().is_none_or(|end| now < end)
    }
}
