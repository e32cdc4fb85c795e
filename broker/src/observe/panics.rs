//! The panic policy of a server: a panic terminates the process, unless it happens inside
//! [`catch`].
//!
//! The panic hook enforces this, so the rule covers every thread and task, whichever crate starts
//! it. Only work on behalf of a single client runs inside `catch`: that client's request fails, and
//! no background task is lost. Shared state that such work may leave inconsistent recovers on its
//! own: a partition goes offline, and a coordinator is reloaded
//! (`broker/src/coordinators/runtime/shard.rs`).

use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::task::Poll;

use crate::observe::logging::ALWAYS;

thread_local! {
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
}

/// Installs a hook that logs every panic and terminates the process unless the panic will be
/// caught. `is_caught_elsewhere` reports this for crates that cannot call [`catch`].
pub fn install_hook(is_caught_elsewhere: fn() -> bool) {
    std::panic::set_hook(Box::new(move |panic| {
        log(panic);
        if IS_CATCHING.get() || is_caught_elsewhere() {
            return;
        }
        tracing::error!(
            target: ALWAYS,
            thread = std::thread::current().name(),
            // Repeat the panic message, because the log rate limit may have dropped the previous
            // line.
            panic = %panic,
            "fatal error: a thread panicked, so the process is terminated; start it again, and \
             report the panic as a bug"
        );
        // Abort, because a clean shutdown would wait for the panicking thread and would mark
        // possibly inconsistent logs as clean. `exit` would run RocksDB's destructors while other
        // threads are still running.
        std::process::abort();
    }));
}

fn log(panic: &PanicHookInfo<'_>) {
    let backtrace = Backtrace::capture();
    let captured = backtrace.status() == BacktraceStatus::Captured;
    tracing::error!(
        target: ALWAYS,
        thread = std::thread::current().name(),
        place = panic.location().map(tracing::field::display),
        backtrace = captured.then(|| tracing::field::display(&backtrace)),
        "panic: {}",
        panic.payload_as_str().unwrap_or("no message")
    );
}

/// Runs work for a single client. Returns `None` if it panicked.
pub fn catch<T>(work: impl FnOnce() -> T) -> Option<T> {
    let was_catching = IS_CATCHING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_CATCHING.set(was_catching);
    result.ok()
}

/// Like [`catch`], for a future. Tasks that the future spawns are not covered.
pub fn catch_async<F: Future>(work: F) -> impl Future<Output = Option<F::Output>> {
    let mut work = Box::pin(work);
    poll_fn(move |context| match catch(|| work.as_mut().poll(context)) {
        Some(polled) => polled.map(Some),
        None => Poll::Ready(None),
    })
}
