//! Passes one result from the code that produces it to a future.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

struct Slot<T> {
    result: Option<T>,
    waker: Option<Waker>,
    size_bytes: u64,
}

/// A result that may come later, or never. Dropping it abandons the work.
pub struct Pending<T> {
    slot: Arc<Mutex<Slot<T>>>,
    /// The work that waits for a thread, which is freed as soon as it is abandoned.
    pub(crate) _queued: Option<Arc<dyn Send + Sync>>,
}

/// Delivers the result of a [`Pending`].
pub struct Completion<T>(Weak<Mutex<Slot<T>>>);

impl<T> Default for Pending<T> {
    fn default() -> Pending<T> {
        let slot = Slot {
            result: None,
            waker: None,
            size_bytes: 0,
        };
        Pending {
            slot: Arc::new(Mutex::new(slot)),
            _queued: None,
        }
    }
}

impl<T> Pending<T> {
    /// If there are several completions, the first result counts.
    pub fn completion(&self) -> Completion<T> {
        Completion(Arc::downgrade(&self.slot))
    }

    /// Returns the sum that was passed to [`Completion::will_transfer`].
    pub(crate) fn size_bytes(&self) -> u64 {
        self.slot.lock().size_bytes
    }
}

impl<T> Future for Pending<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let mut slot = self.slot.lock();
        if let Some(result) = slot.result.take() {
            return Poll::Ready(result);
        }
        slot.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

impl<T> Completion<T> {
    pub fn complete(self, result: T) {
        let Some(slot) = self.0.upgrade() else { return };
        let mut slot = slot.lock();
        slot.result.get_or_insert(result);
        let waker = slot.waker.take();
        drop(slot);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Whether nobody waits for the result any more.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.0.strong_count() == 0
    }

    /// Asks the caller for the time that these bytes need.
    pub(crate) fn will_transfer(&self, size_bytes: u64) {
        if let Some(slot) = self.0.upgrade() {
            slot.lock().size_bytes += size_bytes;
        }
    }
}
