//! The memory in which batches wait for a commit of the journal, and its budget.
//!
//! A buffer is charged for its capacity from its first byte until it is dropped. It holds a copy,
//! so that a small batch does not keep the network buffer in which it arrived.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The most that the journal takes from one log at once. A larger flush syncs its own segment, so
/// that bulk data is written only once.
pub const APPEND_BYTES_MAX: u32 = 256 << 10;

/// The budget of a journal whose owner sets none.
const DEFAULT_LIMIT_BYTES: usize = 64 << 20;

/// How soon a log's appends are flushed, which decides whether they are kept for the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushTiming {
    /// Every append is flushed at once.
    Immediate,
    /// Appends are flushed after some time or number of records. They may fill only half of the
    /// budget, so that the other half remains for those that a response waits for.
    Delayed,
    /// No flush is scheduled, so nothing is kept.
    Never,
}

/// The budget of the buffers of one journal.
pub(crate) struct BufferBudget {
    pub(super) limit_bytes: AtomicUsize,
    pub(super) used_bytes: AtomicUsize,
}

impl Default for BufferBudget {
    fn default() -> BufferBudget {
        BufferBudget {
            limit_bytes: AtomicUsize::new(DEFAULT_LIMIT_BYTES),
            used_bytes: AtomicUsize::new(0),
        }
    }
}

impl BufferBudget {
    fn reserve(&self, bytes: usize, timing: FlushTiming) -> bool {
        let limit_bytes = match timing {
            FlushTiming::Immediate => self.limit_bytes.load(Relaxed),
            FlushTiming::Delayed => self.limit_bytes.load(Relaxed) / 2,
            FlushTiming::Never => return false,
        };
        let with = |used: usize| used.checked_add(bytes).filter(|all| *all <= limit_bytes);
        self.used_bytes.try_update(Relaxed, Relaxed, with).is_ok()
    }
}

/// Consecutive batches of one segment.
#[derive(Default)]
pub(crate) struct Buffer {
    bytes: Vec<u8>,
    charged_bytes: usize,
    budget: Option<Arc<BufferBudget>>,
}

impl Buffer {
    pub(crate) const fn new() -> Buffer {
        Buffer {
            bytes: Vec::new(),
            charged_bytes: 0,
            budget: None,
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Adds a batch, unless the buffer would exceed [`APPEND_BYTES_MAX`] or the budget. Every call
    /// must pass the same budget.
    pub(crate) fn push(
        &mut self,
        batch: &[u8],
        budget: &Arc<BufferBudget>,
        timing: FlushTiming,
    ) -> bool {
        let needed = self.bytes.len() + batch.len();
        if needed > self.charged_bytes {
            let capacity = needed.max(2 * self.charged_bytes);
            let capacity = capacity.min(APPEND_BYTES_MAX as usize);
            if needed > capacity || !budget.reserve(capacity - self.charged_bytes, timing) {
                return false;
            }
            self.budget.get_or_insert_with(|| Arc::clone(budget));
            self.charged_bytes = capacity;
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        self.bytes.extend_from_slice(batch);
        true
    }

    /// Removes the first `len_bytes`, which must end with a batch.
    pub(crate) fn remove_front(&mut self, len_bytes: usize) {
        self.bytes.drain(..len_bytes);
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Some(budget) = &self.budget {
            budget.used_bytes.fetch_sub(self.charged_bytes, Relaxed);
        }
    }
}
