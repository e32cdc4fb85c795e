//! Passes the result of a disk read or a remote call to the request that waits for it.

use std::sync::Arc;
use std::time::Instant;

use ottla_replica::purgatory::Waiter;
use ottla_replica::sync::Mutex;

use crate::request::reply::Parked;

/// Holds a result from the time it is computed until the request takes it.
pub(crate) struct ResultSlot<T> {
    waiter: Arc<Waiter>,
    result: Mutex<Option<T>>,
}

impl<T> ResultSlot<T> {
    pub(crate) fn new(waiter: Arc<Waiter>) -> Arc<ResultSlot<T>> {
        let result = Mutex::new(None);
        Arc::new(ResultSlot { waiter, result })
    }

    /// Stores the result of `work`, or `on_panic` if `work` panics, and wakes the request.
    pub(crate) fn fill(&self, on_panic: T, work: impl FnOnce() -> T) {
        let mut notifier = NotifyOnDrop {
            slot: self,
            result: Some(on_panic),
        };
        notifier.result = Some(work());
    }

    /// Stores the result and wakes the request.
    pub(crate) fn set(&self, result: T) {
        *self.result.lock() = Some(result);
        self.waiter.fire();
    }

    /// Takes the result, or returns `None` while the work is in progress.
    pub(crate) fn take(&self) -> Option<T> {
        self.result.lock().take()
    }
}

/// Stores the result and wakes the request when dropped, which also happens during a panic.
struct NotifyOnDrop<'a, T> {
    slot: &'a ResultSlot<T>,
    result: Option<T>,
}

impl<T> Drop for NotifyOnDrop<'_, T> {
    fn drop(&mut self) {
        *self.slot.result.lock() = self.result.take();
        self.slot.waiter.fire();
    }
}

impl<T: Send> Parked<T> for Arc<ResultSlot<T>> {
    fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    /// There is no timeout: the request waits as long as the read takes.
    fn deadline(&self) -> Option<Instant> {
        None
    }

    fn resume(&mut self, _now: Instant) -> Option<T> {
        self.waiter.rearm();
        self.take()
    }
}
