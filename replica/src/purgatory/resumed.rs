//! Lets the thread that has committed a lone record send its responses too.
//!
//! At a low rate, waking a network thread costs more CPU time than the response itself. The thread
//! therefore collects the first few signals that it raises. If it has nothing else to do, it runs
//! their connections itself. Otherwise it wakes them as usual.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::ConnectionSignal;

/// A producer and a consumer. More connections are served sooner by the network threads.
const SIGNALS_MAX: usize = 2;

thread_local! {
    static COLLECTED: RefCell<Option<Vec<Arc<ConnectionSignal>>>> = const { RefCell::new(None) };
}

/// Signals that are raised, and whose owners do not know it yet. Dropping it wakes them.
pub(crate) struct Raised(Vec<Arc<ConnectionSignal>>);

impl Raised {
    /// Runs `work`, and returns the signals that it has raised, unless they are too many.
    pub(crate) fn during(work: impl FnOnce()) -> Raised {
        COLLECTED.set(Some(Vec::new()));
        work();
        Raised(COLLECTED.take().unwrap_or_default())
    }

    /// Runs the owners on this thread.
    pub(crate) fn resume_here(mut self) {
        for signal in std::mem::take(&mut self.0) {
            signal.resume.as_ref().unwrap_or(&signal.wake)();
        }
    }
}

impl Drop for Raised {
    fn drop(&mut self) {
        self.0.iter().for_each(|signal| (signal.wake)());
    }
}

/// Like [`ConnectionSignal::raise`], but leaves the wake-up to the thread's collection, if any.
pub(super) fn raise(signal: &Arc<ConnectionSignal>) {
    if signal.raised.swap(true, Ordering::AcqRel) {
        return;
    }
    let mut too_many = None;
    let is_collected = signal.resume.is_some()
        && COLLECTED.with_borrow_mut(|collected| {
            too_many = collected.take_if(|signals| signals.len() == SIGNALS_MAX);
            let signals = collected.as_mut();
            signals.map(|all| all.push(Arc::clone(signal))).is_some()
        });
    drop(too_many.map(Raised));
    if !is_collected {
        (signal.wake)();
    }
}
