//! The queue of fetches that wait for records of one share partition.
//!
//! A record goes to one member, so an event wakes only the fetch that has waited longest. A fetch
//! that was woken and leaves records behind wakes the next one.

use std::collections::VecDeque;
use std::sync::Arc;

use ottla_replica::partition::Partition;
use ottla_replica::purgatory::{ConnectionSignal, FetchWait, Waiter, WatchKey};
use parking_lot::Mutex;

type Queue = Mutex<VecDeque<Arc<Waiter>>>;

pub(super) struct Fetchers {
    queue: Arc<Queue>,
    /// Fires once when the log has changed, until [`Fetchers::watch_log`] is called again.
    log_changed: Arc<Waiter>,
    log_signal: Arc<ConnectionSignal>,
    watch: (Arc<Partition>, WatchKey),
}

fn wake_first(queue: &Queue) {
    let first = queue.lock().pop_front();
    first.inspect(|waiter| waiter.fire());
}

impl Fetchers {
    pub(super) fn new(log: &Arc<Partition>) -> Fetchers {
        let queue = Arc::<Queue>::default();
        let woken = Arc::clone(&queue);
        let log_signal = ConnectionSignal::new(move || wake_first(&woken));
        let log_changed = Waiter::new(&log_signal);
        let key = log.watch(&FetchWait::new(Arc::clone(&log_changed), 0), log.changes());
        Fetchers {
            queue,
            log_changed,
            log_signal,
            watch: (Arc::clone(log), key),
        }
    }

    /// Makes the next change of the log wake a fetch. Call it before reading the log's offsets.
    pub(super) fn watch_log(&self) {
        self.log_signal.take();
        self.log_changed.rearm();
    }

    pub(super) fn has_log_changed(&self) -> bool {
        self.log_changed.fired()
    }

    pub(super) fn enter(&self, waiter: &Arc<Waiter>) {
        let mut queue = self.queue.lock();
        if !queue.iter().any(|one| Arc::ptr_eq(one, waiter)) {
            queue.push_back(Arc::clone(waiter));
        }
    }

    /// Removes a fetch from the queue. Returns false if it is not there because it was woken.
    pub(super) fn leave(&self, waiter: &Arc<Waiter>) -> bool {
        let mut queue = self.queue.lock();
        let index = queue.iter().position(|one| Arc::ptr_eq(one, waiter));
        index.and_then(|index| queue.remove(index)).is_some()
    }

    pub(super) fn wake_one(&self) {
        wake_first(&self.queue);
    }

    pub(super) fn wake_all(&self) {
        let all = std::mem::take(&mut *self.queue.lock());
        all.iter().for_each(|waiter| waiter.fire());
    }
}

impl Drop for Fetchers {
    fn drop(&mut self) {
        self.watch.0.unwatch(self.watch.1);
    }
}
