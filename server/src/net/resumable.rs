//! A connection's future that another thread can poll in place of its task.
//!
//! The thread that has committed a lone record does so to send the responses without waking a
//! network thread. It polls with the task's waker, so sockets and timers still wake the task. The
//! future asks [`is_on_other_thread`] before it starts anything new, and leaves that to its task.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering::AcqRel, Ordering::Acquire};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use ottla_broker::observe::panics;
use ottla_broker::request::reply::CloseReason;
use parking_lot::Mutex;
use tokio::runtime::Handle;

/// The future will look at its signal before it waits again, and so needs no wake-up.
const BUSY: u8 = 0;
const WAITING: u8 = 1;
const RAISED: u8 = 2;

thread_local! {
    static IS_RESUMING: Cell<bool> = const { Cell::new(false) };
}

/// Whether the calling code runs in [`Signal::resume`], and not in its task.
pub(super) fn is_on_other_thread() -> bool {
    IS_RESUMING.get()
}

enum State {
    Running(Pin<Box<dyn Future<Output = CloseReason> + Send>>),
    Ended(CloseReason),
}

/// The part of a connection's task that other threads can reach. Only the task keeps it alive.
pub(super) struct Resumable {
    state: Mutex<State>,
    signal: Arc<Signal>,
}

/// Tells a connection that it has work.
pub(super) struct Signal {
    /// [`BUSY`], [`WAITING`] or [`RAISED`].
    phase: AtomicU8,
    task: Waker,
    runtime: Handle,
    future: Weak<Resumable>,
}

impl Resumable {
    /// Prepares the calling task for [`Resumable::run`].
    pub(super) async fn new() -> Arc<Resumable> {
        let task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        Arc::new_cyclic(|future| Resumable {
            state: Mutex::new(State::Ended(CloseReason::Shutdown)),
            signal: Arc::new(Signal {
                phase: AtomicU8::new(BUSY),
                task,
                runtime: Handle::current(),
                future: Weak::clone(future),
            }),
        })
    }

    pub(super) fn signal(&self) -> Arc<Signal> {
        Arc::clone(&self.signal)
    }

    /// Runs the future to its end, in the task that has called [`Resumable::new`].
    pub(super) fn run(
        self: Arc<Self>,
        future: impl Future<Output = CloseReason> + Send + 'static,
    ) -> impl Future<Output = CloseReason> {
        *self.state.lock() = State::Running(Box::pin(future));
        poll_fn(move |cx| self.state.lock().poll(cx))
    }
}

impl State {
    /// A future that has ended or panicked is never polled again.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        let mut future = match std::mem::replace(self, State::Ended(CloseReason::Panic)) {
            State::Running(future) => future,
            State::Ended(reason) => {
                *self = State::Ended(reason);
                return Poll::Ready(reason);
            }
        };
        let polled = future.as_mut().poll(cx);
        *self = match polled {
            Poll::Ready(reason) => State::Ended(reason),
            Poll::Pending => State::Running(future),
        };
        polled
    }
}

impl Signal {
    pub(super) fn wake(&self) {
        if self.phase.swap(RAISED, AcqRel) == WAITING {
            self.task.wake_by_ref();
        }
    }

    /// Like [`Signal::wake`], but polls the future on this thread unless its task is running.
    pub(super) fn resume(&self) {
        if self.phase.swap(RAISED, AcqRel) != WAITING {
            return;
        }
        let future = self.future.upgrade();
        let state = future.as_ref().and_then(|one| one.state.try_lock());
        let polled = state.and_then(|mut state| {
            let _runtime = self.runtime.enter();
            IS_RESUMING.set(true);
            let polled = panics::catch(|| state.poll(&mut Context::from_waker(&self.task)));
            IS_RESUMING.set(false);
            polled
        });
        if polled != Some(Poll::Pending) {
            self.task.wake_by_ref();
        }
    }

    /// Completes once the signal has been raised. Cancel safe.
    pub(super) fn raised(&self) -> impl Future<Output = ()> {
        Raised(&self.phase)
    }
}

struct Raised<'a>(&'a AtomicU8);

impl Future for Raised<'_> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        if self.0.compare_exchange(BUSY, WAITING, AcqRel, Acquire) != Err(RAISED) {
            return Poll::Pending;
        }
        self.0.swap(BUSY, AcqRel);
        Poll::Ready(())
    }
}

impl Drop for Raised<'_> {
    fn drop(&mut self) {
        let _ = self.0.compare_exchange(WAITING, BUSY, AcqRel, Acquire);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Starts a task that calls `step` for each signal, until that returns a reason.
    fn start(
        runtime: &tokio::runtime::Runtime,
        mut step: impl FnMut() -> Option<CloseReason> + Send + 'static,
    ) -> (Arc<Signal>, tokio::task::JoinHandle<CloseReason>) {
        let (sender, signal) = mpsc::channel();
        let task = runtime.spawn(async move {
            let resumable = Resumable::new().await;
            let signal = resumable.signal();
            let future = async move {
                sender.send(Arc::clone(&signal)).unwrap();
                loop {
                    signal.raised().await;
                    if let Some(reason) = step() {
                        return reason;
                    }
                }
            };
            resumable.run(future).await
        });
        runtime.block_on(tokio::task::yield_now());
        (signal.recv().unwrap(), task)
    }

    /// Its tasks run only inside `block_on`.
    fn runtime() -> tokio::runtime::Runtime {
        (tokio::runtime::Builder::new_current_thread().build()).unwrap()
    }

    #[test]
    fn a_resumed_future_runs_at_once_and_its_task_gets_the_result() {
        let (runtime, (sender, steps)) = (runtime(), mpsc::channel());
        let mut reasons = [None, None, Some(CloseReason::Network)].into_iter();
        let (signal, task) = start(&runtime, move || {
            sender.send(is_on_other_thread()).unwrap();
            reasons.next().unwrap()
        });
        signal.resume();
        assert_eq!(steps.try_recv(), Ok(true));
        signal.wake();
        assert!(steps.try_recv().is_err());
        runtime.block_on(tokio::task::yield_now());
        assert_eq!(steps.try_recv(), Ok(false));
        (0..2).for_each(|_| signal.resume());
        assert_eq!(runtime.block_on(task).unwrap(), CloseReason::Network);
        signal.resume();
    }

    #[test]
    fn a_panic_on_the_resuming_thread_closes_only_the_connection() {
        let runtime = runtime();
        let (signal, task) = start(&runtime, || panic!("a handler has a bug"));
        signal.resume();
        assert!(!is_on_other_thread());
        assert_eq!(runtime.block_on(task).unwrap(), CloseReason::Panic);
    }
}
