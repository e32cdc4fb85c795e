//! A set of futures that one background task polls. They are few, so every wake-up polls all of
//! them. A future that waits for a time or for memory needs no waker, because the task also runs
//! every [`TICK`] while it has any.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use ottla_replica::task::Notifier;

pub(crate) const TICK: Duration = Duration::from_millis(50);

pub(crate) type Job<T> = Pin<Box<dyn Future<Output = T> + Send>>;

struct Notifies(Arc<Notifier>);

impl Wake for Notifies {
    fn wake(self: Arc<Self>) {
        self.0.notify();
    }
}

fn waker_of(notifier: &Arc<Notifier>) -> Waker {
    Waker::from(Arc::new(Notifies(Arc::clone(notifier))))
}

pub(crate) struct Jobs<T> {
    running: Vec<Job<T>>,
    waker: Waker,
}

impl<T> Jobs<T> {
    pub(crate) fn new(notifier: &Arc<Notifier>) -> Jobs<T> {
        Jobs {
            running: Vec::new(),
            waker: waker_of(notifier),
        }
    }

    pub(crate) fn push(&mut self, job: Job<T>) {
        self.running.push(job);
    }

    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }

    /// Polls every job, and returns the results of those that have ended.
    pub(crate) fn poll(&mut self) -> Vec<T> {
        let mut context = Context::from_waker(&self.waker);
        let mut results = Vec::new();
        self.running
            .retain_mut(|job| match job.as_mut().poll(&mut context) {
                Poll::Ready(result) => {
                    results.push(result);
                    false
                }
                Poll::Pending => true,
            });
        results
    }
}

/// Waits until `attempt` succeeds. It is repeated at least every [`TICK`].
pub(crate) async fn until<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    poll_fn(|_| attempt().map_or(Poll::Pending, Poll::Ready)).await
}
