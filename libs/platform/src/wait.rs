//! The ways in which a thread waits. All of them park the thread, so a simulation runs the same
//! code as a real process.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::{now, simulated};

struct Unparker(Thread);

impl Wake for Unparker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs a future on the calling thread. Returns `None` if it is not ready by `deadline`.
pub fn block_on<T>(future: impl Future<Output = T>, deadline: Option<Instant>) -> Option<T> {
    let simulated = simulated::current();
    let waker = match &simulated {
        Some(thread) => thread.waker(),
        None => Waker::from(Arc::new(Unparker(thread::current()))),
    };
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(value);
        }
        let remaining = deadline.map(|at| at.saturating_duration_since(now()));
        match (&simulated, remaining) {
            (_, Some(Duration::ZERO)) => return None,
            (Some(thread), _) => thread.park(deadline),
            (None, Some(remaining)) => thread::park_timeout(remaining),
            (None, None) => thread::park(),
        }
    }
}

pub fn sleep(duration: Duration) {
    block_on(std::future::pending::<()>(), now().checked_add(duration));
}

/// Tells waiting threads that something has changed.
///
/// A thread reads [`count`](Self::count), checks its condition, and then waits with that count. It
/// therefore misses no notification that came in between.
#[derive(Default)]
pub struct Signal(Mutex<Waiters>);

#[derive(Default)]
struct Waiters {
    count: u64,
    next_id: u64,
    wakers: Vec<(u64, Waker)>,
}

impl Signal {
    /// Returns the number of notifications so far.
    pub fn count(&self) -> u64 {
        self.0.lock().count
    }

    /// Wakes all waiting threads.
    pub fn notify(&self) {
        let mut waiters = self.0.lock();
        waiters.count += 1;
        let wakers = std::mem::take(&mut waiters.wakers);
        drop(waiters);
        wakers.into_iter().for_each(|(_, waker)| waker.wake());
    }

    /// Waits until the count differs from `seen`. Returns false if `deadline` passed first.
    pub fn wait(&self, seen: u64, deadline: Option<Instant>) -> bool {
        let mut id = None;
        let is_notified = std::future::poll_fn(|context| {
            let mut waiters = self.0.lock();
            if waiters.count != seen {
                return Poll::Ready(());
            }
            if id.is_none() {
                let new_id = waiters.next_id;
                waiters.next_id += 1;
                waiters.wakers.push((new_id, context.waker().clone()));
                id = Some(new_id);
            }
            Poll::Pending
        });
        let is_notified = block_on(is_notified, deadline).is_some();
        if !is_notified {
            self.0.lock().wakers.retain(|(other, _)| Some(*other) != id);
        }
        is_notified
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notification_before_the_wait_is_not_missed() {
        let signal = Signal::default();
        let seen = signal.count();
        signal.notify();
        assert!(signal.wait(seen, None));
    }

    #[test]
    fn a_wait_that_times_out_leaves_no_waker_behind() {
        let signal = Signal::default();
        assert!(!signal.wait(0, Some(now() + Duration::from_millis(1))));
        assert!(signal.0.lock().wakers.is_empty());
    }

    #[test]
    fn a_notification_wakes_every_waiting_thread() {
        let signal = Signal::default();
        crate::scope(|scope| {
            let threads = [(); 3].map(|()| scope.spawn(|| signal.wait(0, None)));
            while signal.0.lock().wakers.len() < threads.len() {
                thread::yield_now();
            }
            signal.notify();
            assert!(threads.into_iter().all(crate::ScopedThread::join));
        });
    }
}
