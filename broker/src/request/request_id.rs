//! The identity of the request that a thread works on. Log lines and spans derive their trace ids
//! from it.

use std::cell::Cell;

use twox_hash::XxHash3_128;

thread_local! {
    static CURRENT: Cell<Option<RequestId>> = const { Cell::new(None) };
}

/// Identifies a request by its connection and its sequence number on that connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestId {
    pub(crate) salt: u64,
    pub(crate) connection: u64,
    pub(crate) number: u64,
}

impl RequestId {
    /// Returns the request that this thread is working on.
    pub(crate) fn current() -> Option<RequestId> {
        CURRENT.get()
    }

    /// Makes this the thread's current request until the returned guard is dropped.
    pub(crate) fn enter(self) -> Entered {
        Entered(CURRENT.replace(Some(self)))
    }

    /// Returns the ids of the span that covers the whole request.
    pub(crate) fn ids(self) -> SpanIds {
        let place = u128::from(self.connection) << 64 | u128::from(self.number);
        let trace = XxHash3_128::oneshot_with_seed(self.salt, &place.to_be_bytes());
        // The span id is never zero, and leaves room for the consecutive ids of its child spans.
        let span = (trace >> 65) as u64 + 1;
        SpanIds { trace, span }
    }
}

/// A guard that restores the thread's previous request when dropped.
pub(crate) struct Entered(Option<RequestId>);

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.0);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SpanIds {
    pub(crate) trace: u128,
    pub(crate) span: u64,
}
