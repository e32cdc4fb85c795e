//! The one memory budget of tiered storage. Memory is reserved before it is filled, and counts
//! until its last user has dropped it, which may be a response that a slow client is still reading.
//!
//! Records for readers leave a quarter of the budget free, and indexes an eighth. A copy therefore
//! never waits for slow readers, which would let the disk fill. Only a single value that is larger
//! than an eighth of the budget can exceed it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;

pub(crate) struct Memory {
    limit_bytes: u64,
    used_bytes: AtomicU64,
    /// The part of `used_bytes` that the leader's copies take.
    copying_bytes: AtomicU64,
}

pub(crate) struct Reservation {
    memory: Arc<Memory>,
    size_bytes: u64,
    is_for_copying: bool,
}

impl Memory {
    pub(crate) fn new(limit_bytes: u64) -> Arc<Memory> {
        Arc::new(Memory {
            limit_bytes,
            used_bytes: AtomicU64::new(0),
            copying_bytes: AtomicU64::new(0),
        })
    }

    pub(crate) fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Relaxed)
    }

    /// Whether this much more fits, if everything but the copies may take `eighths` of the budget.
    fn fits(&self, size_bytes: u64, eighths: u64) -> bool {
        let total_bytes = self.used_bytes() + size_bytes;
        let reading_bytes = total_bytes.saturating_sub(self.copying_bytes.load(Relaxed));
        total_bytes <= self.limit_bytes && reading_bytes <= self.limit_bytes / 8 * eighths
    }

    /// Whether this much more fits for a reader. A batch that is larger than half of the budget
    /// needs only that half, so that it can be read at all.
    pub(crate) fn has_room(&self, size_bytes: u64) -> bool {
        self.fits(size_bytes.min(self.limit_bytes / 2), 6)
    }

    /// Whether a root or a page fits. Copies need them too, so they get more room than records.
    pub(crate) fn has_room_for_index(&self, size_bytes: u64) -> bool {
        self.fits(size_bytes.min(self.limit_bytes / 8), 7)
            && self.fits(size_bytes.min(self.limit_bytes / 2), 8)
    }

    /// Reserves without checking for room.
    pub(crate) fn reserve(self: &Arc<Self>, size_bytes: u64) -> Reservation {
        self.used_bytes.fetch_add(size_bytes, Relaxed);
        Reservation {
            memory: Arc::clone(self),
            size_bytes,
            is_for_copying: false,
        }
    }

    /// Reserves for a copy. Together, copies may take half of the budget.
    pub(crate) fn reserve_for_copying(self: &Arc<Self>, size_bytes: u64) -> Option<Reservation> {
        let copying_bytes = self.copying_bytes.load(Relaxed);
        let needed_bytes = match copying_bytes {
            0 => size_bytes.min(self.limit_bytes / 8),
            _ => size_bytes,
        };
        if copying_bytes + needed_bytes > self.limit_bytes / 2 || !self.fits(needed_bytes, 8) {
            return None;
        }
        self.copying_bytes.fetch_add(size_bytes, Relaxed);
        let mut reservation = self.reserve(size_bytes);
        reservation.is_for_copying = true;
        Some(reservation)
    }
}

impl Reservation {
    /// Returns the same bytes, which hold this reservation until the last slice of them is dropped.
    pub(crate) fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Reserved {
            bytes,
            _reservation: self,
        })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.memory.used_bytes.fetch_sub(self.size_bytes, Relaxed);
        if self.is_for_copying {
            let copying_bytes = &self.memory.copying_bytes;
            copying_bytes.fetch_sub(self.size_bytes, Relaxed);
        }
    }
}

struct Reserved {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
