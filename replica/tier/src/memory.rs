//! The one memory budget of tiered storage. Memory is reserved before it is filled, and counts
//! until its last user has dropped it, which may be a response that a slow client is still reading.
//!
//! A reader holds a root, a page and a head while it waits for its chunk. Each of these leaves an
//! eighth of the budget to the next, because many readers would otherwise fill the budget and all
//! wait. Readers together leave an eighth to the copies, which would otherwise let the disk fill.
//! Only a single value that is larger than an eighth of the budget can exceed it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;

/// What memory is used for, in the order in which a reader needs it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Root,
    Page,
    Head,
    Chunk,
    Copy,
}

/// The eighths of the budget that each part of the index may take, together with the earlier parts.
const INDEX_SHARES: [(Purpose, u64); 3] =
    [(Purpose::Root, 3), (Purpose::Page, 4), (Purpose::Head, 5)];

pub(crate) struct Memory {
    limit_bytes: u64,
    /// The reserved bytes for each [`Purpose`].
    used_bytes: [AtomicU64; 5],
}

pub(crate) struct Reservation {
    memory: Arc<Memory>,
    purpose: Purpose,
    size_bytes: u64,
}

impl Memory {
    pub(crate) fn new(limit_bytes: u64) -> Arc<Memory> {
        Arc::new(Memory {
            limit_bytes,
            used_bytes: Default::default(),
        })
    }

    pub(crate) fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_up_to(Purpose::Copy)
    }

    fn used_up_to(&self, last: Purpose) -> u64 {
        let used = self.used_bytes[..=last as usize].iter();
        used.map(|bytes| bytes.load(Relaxed)).sum()
    }

    /// Whether a value fits, if the purposes up to `last` may take `eighths` of the budget. A large
    /// value needs only one eighth, so that it can be loaded at all.
    fn fits(&self, size_bytes: u64, last: Purpose, eighths: u64) -> bool {
        let eighth_bytes = self.limit_bytes / 8;
        self.used_up_to(last) + size_bytes.min(eighth_bytes) <= eighth_bytes * eighths
    }

    /// Whether a part of the index fits into the index's share. Anything else does.
    pub(crate) fn has_index_capacity(&self, purpose: Purpose, size_bytes: u64) -> bool {
        let mut shares = INDEX_SHARES.into_iter();
        shares.all(|(last, eighths)| last < purpose || self.fits(size_bytes, last, eighths))
    }

    pub(crate) fn has_capacity(&self, purpose: Purpose, size_bytes: u64) -> bool {
        let fits_purpose = match purpose {
            // Copies need these too, so they get more room than the records of slow readers.
            Purpose::Root | Purpose::Page => self.fits(size_bytes, Purpose::Chunk, 7),
            Purpose::Head | Purpose::Chunk => self.fits(size_bytes, Purpose::Chunk, 6),
            // Together, copies may take half of the budget.
            Purpose::Copy => match self.used_bytes[Purpose::Copy as usize].load(Relaxed) {
                0 => true,
                bytes => {
                    bytes + size_bytes <= self.limit_bytes / 2
                        && self.used_bytes() + size_bytes <= self.limit_bytes
                }
            },
        };
        fits_purpose
            && self.has_index_capacity(purpose, size_bytes)
            && self.fits(size_bytes, Purpose::Copy, 8)
    }

    /// Reserves without checking for room. A large part of the index counts as an eighth of the
    /// budget, so that it leaves room for its records.
    pub(crate) fn reserve(self: &Arc<Self>, purpose: Purpose, size_bytes: u64) -> Reservation {
        let size_bytes = match purpose < Purpose::Chunk {
            true => size_bytes.min(self.limit_bytes / 8),
            false => size_bytes,
        };
        self.used_bytes[purpose as usize].fetch_add(size_bytes, Relaxed);
        Reservation {
            memory: Arc::clone(self),
            purpose,
            size_bytes,
        }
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
        self.memory.used_bytes[self.purpose as usize].fetch_sub(self.size_bytes, Relaxed);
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
