//! Starts threads. In a simulation, the simulator decides when each of them runs.

use std::sync::Arc;
use std::{io, panic, thread};

use parking_lot::Mutex;

use crate::{Signal, SimulatedThread, enter, simulated};

/// Starts a thread that is never joined.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let builder = thread::Builder::new().name(name.to_owned());
    builder.spawn(as_child(name, work)).map(drop)
}

/// Like [`std::thread::scope`].
pub fn scope<'env, T>(run: impl for<'scope> FnOnce(&Scope<'scope, 'env>) -> T) -> T {
    thread::scope(|threads| {
        let scope = Scope {
            threads,
            ends: Mutex::default(),
        };
        let result = run(&scope);
        scope.wait_for_all();
        result
    })
}

pub struct Scope<'scope, 'env> {
    threads: &'scope thread::Scope<'scope, 'env>,
    /// Each is notified once, when its thread ends.
    ends: Mutex<Vec<Arc<Signal>>>,
}

impl<'scope> Scope<'scope, '_> {
    pub fn spawn<T: Send + 'scope>(
        &self,
        work: impl FnOnce() -> T + Send + 'scope,
    ) -> ScopedThread<'scope, T> {
        let end = Arc::new(Signal::default());
        let notify = NotifyOnDrop(Arc::clone(&end));
        let work = move || {
            let _notify = notify;
            work()
        };
        let handle = self.threads.spawn(as_child("scoped", work));
        self.ends.lock().push(Arc::clone(&end));
        ScopedThread { handle, end }
    }

    /// The standard library joins without telling the simulator, so the threads must end first.
    fn wait_for_all(&self) {
        let ends = self.ends.lock().clone();
        for end in ends {
            end.wait(0, None);
        }
    }
}

impl Drop for Scope<'_, '_> {
    fn drop(&mut self) {
        self.wait_for_all();
    }
}

pub struct ScopedThread<'scope, T> {
    handle: thread::ScopedJoinHandle<'scope, T>,
    end: Arc<Signal>,
}

impl<T> ScopedThread<'_, T> {
    pub fn is_finished(&self) -> bool {
        self.end.count() > 0
    }

    /// Waits for the thread's result. A panic of the thread continues in the caller.
    pub fn join(self) -> T {
        self.end.wait(0, None);
        let result = self.handle.join();
        result.unwrap_or_else(|payload| panic::resume_unwind(payload))
    }
}

struct NotifyOnDrop(Arc<Signal>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.notify();
    }
}

struct EndOnDrop(Arc<dyn SimulatedThread>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// Returns the body of a thread that belongs to the caller's simulation, if there is one.
fn as_child<T, F: FnOnce() -> T>(name: &str, work: F) -> impl FnOnce() -> T + use<T, F> {
    let child = simulated::current().map(|parent| EndOnDrop(parent.child(name)));
    move || {
        let Some(child) = child else { return work() };
        let _entered = enter(Arc::clone(&child.0));
        // If `begin` unwinds, this binding makes `work` be dropped before the thread ends.
        let pending = work;
        child.0.begin();
        pending()
    }
}
