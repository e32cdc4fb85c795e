//! A limit on memory that all connections share. The broker has one for requests and one for
//! responses.
//!
//! Each connection gets a few KiB without accounting and must claim anything more: memory for a
//! larger request before receiving it, and for a larger read buffer. A connection stops reading
//! while there is no memory for its request, so only its own client waits. A response already
//! exists when it is counted, so an exhausted budget makes the following responses small.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

/// Parts of a response up to this size are not counted.
pub const UNCOUNTED_RESPONSE_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub struct MemoryBudget {
    bytes_max: u64,
    claimed_bytes: AtomicU64,
}

/// A reservation of memory, released on drop.
#[derive(Debug)]
pub struct Claim {
    memory: Arc<MemoryBudget>,
    bytes: u64,
}

struct Counted {
    bytes: Bytes,
    _claim: Option<Claim>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl MemoryBudget {
    pub fn new(bytes_max: u64) -> Arc<MemoryBudget> {
        Arc::new(MemoryBudget {
            bytes_max,
            claimed_bytes: AtomicU64::new(0),
        })
    }

    /// Claims memory, or returns `None` if too much is in use. A request larger than the whole
    /// limit is admitted when no other memory is claimed.
    pub fn claim(self: &Arc<Self>, bytes: usize) -> Option<Claim> {
        let bytes = bytes as u64;
        self.claim_if(bytes, |claimed| {
            claimed == 0 || claimed + bytes <= self.bytes_max
        })
    }

    /// Claims memory that only improves performance. It leaves half of the limit for required
    /// claims.
    pub fn claim_spare(self: &Arc<Self>, bytes: usize) -> Option<Claim> {
        let bytes = bytes as u64;
        self.claim_if(bytes, |claimed| claimed + bytes <= self.bytes_max / 2)
    }

    /// Counts `bytes` until their last slice is dropped, even if that exceeds the limit.
    pub fn count(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        let claim = self.claim_if(bytes.len() as u64, |_| true);
        Bytes::from_owner(Counted {
            bytes,
            _claim: claim,
        })
    }

    pub fn is_exhausted(&self) -> bool {
        self.claimed_bytes() >= self.bytes_max
    }

    /// Returns the size limit for a response that is copied into memory and may have `bytes_max`.
    pub fn response_bytes_max(&self, bytes_max: u32) -> u32 {
        match self.is_exhausted() {
            true => bytes_max.min(UNCOUNTED_RESPONSE_BYTES as u32),
            false => bytes_max,
        }
    }

    fn claim_if(self: &Arc<Self>, bytes: u64, fits: impl Fn(u64) -> bool) -> Option<Claim> {
        let fits = |claimed: u64| fits(claimed).then_some(claimed + bytes);
        self.claimed_bytes
            .try_update(Ordering::AcqRel, Ordering::Acquire, fits)
            .ok()?;
        Some(Claim {
            memory: Arc::clone(self),
            bytes,
        })
    }

    pub fn claimed_bytes(&self) -> u64 {
        self.claimed_bytes.load(Ordering::Relaxed)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.memory
            .claimed_bytes
            .fetch_sub(self.bytes, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_are_granted_up_to_the_bound_and_given_back() {
        let memory = MemoryBudget::new(100);
        let first = memory.claim(60).expect("there is room");
        let second = memory.claim(40).expect("exactly full");
        assert!(memory.claim(1).is_none());
        drop(first);
        assert!(memory.claim(61).is_none());
        assert!(memory.claim(60).is_some());
        drop(second);
        assert_eq!(memory.claimed_bytes(), 0);
    }

    #[test]
    fn responses_are_small_until_the_counted_ones_are_sent() {
        let memory = MemoryBudget::new(100);
        let unsent = memory.count(Bytes::from(vec![0; 150])).slice(140..);
        assert_eq!(memory.response_bytes_max(8 << 20), 64 << 10);
        drop(unsent);
        assert_eq!(memory.response_bytes_max(8 << 20), 8 << 20);
    }

    #[test]
    fn what_is_only_faster_takes_no_more_than_half() {
        let memory = MemoryBudget::new(100);
        assert!(memory.claim_spare(51).is_none());
        let spare = memory.claim_spare(50).expect("half");
        assert!(memory.claim_spare(1).is_none());
        assert!(memory.claim(50).is_some());
        drop(spare);
        assert_eq!(memory.claimed_bytes(), 0);
    }

    #[test]
    fn a_request_larger_than_the_bound_gets_through_when_it_is_alone() {
        let memory = MemoryBudget::new(100);
        let small = memory.claim(1).expect("there is room");
        assert!(memory.claim(500).is_none());
        drop(small);
        assert!(memory.claim(500).is_some());
    }
}
