//! The interface through which a simulator replaces the operating system for a thread.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

/// One thread of a simulated process.
///
/// To end the threads of a killed process, [`begin`](Self::begin) and [`park`](Self::park) unwind
/// the stack. `park` must not do that to a thread that is already unwinding.
pub trait SimulatedThread: Send + Sync {
    fn now(&self) -> Instant;
    fn wall_ms(&self) -> i64;
    fn fill_random(&self, bytes: &mut [u8]);

    /// Lets other threads run until this one is woken or `deadline` has passed. It returns at once
    /// if the thread was woken since it last parked.
    fn park(&self, deadline: Option<Instant>);
    fn waker(&self) -> Waker;

    /// Registers another thread of the same process.
    fn child(&self, name: &str) -> Arc<dyn SimulatedThread>;
    /// A new thread calls this first. It returns when the thread may run.
    fn begin(&self);
    /// A thread calls this last, also when it unwinds.
    fn end(&self);

    /// Connects to `host:port` in the simulated network.
    fn connect(&self, address: &str, timeout: Duration) -> io::Result<Box<dyn SimulatedSocket>>;
}

/// A blocking connection in the simulated network.
pub trait SimulatedSocket: io::Read + io::Write + Send + Sync {
    fn set_read_timeout(&self, timeout: Duration);
}

/// Opens a simulated connection. Returns `None` if the calling thread is not simulated.
pub fn connect_simulated(
    address: &str,
    timeout: Duration,
) -> Option<io::Result<Box<dyn SimulatedSocket>>> {
    Some(current()?.connect(address, timeout))
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn SimulatedThread>>> = const { RefCell::new(None) };
}

pub(crate) fn current() -> Option<Arc<dyn SimulatedThread>> {
    CURRENT.try_with(|it| it.borrow().clone()).ok().flatten()
}

/// Makes the calling thread act as `thread` until the result is dropped.
#[must_use]
pub fn enter(thread: Arc<dyn SimulatedThread>) -> Entered {
    Entered(CURRENT.replace(Some(thread)))
}

/// Restores the thread's earlier role when it is dropped.
pub struct Entered(Option<Arc<dyn SimulatedThread>>);

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}
