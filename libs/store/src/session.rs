//! What one user of a store has for itself: its threads, and the calls for which it waits.
//!
//! Each kind of request has its own threads. Writes that hang therefore delay no read, and the read
//! of an index does not wait behind downloads of records.

use std::time::Instant;

use parking_lot::Mutex;

use crate::backend::Answer;
use crate::pending::Completion;
use crate::pool::Pool;
use crate::{Operation, StoreError, StoreErrorKind};

/// Reads up to this size, such as those of indexes and heads, have their own threads.
const SMALL_READ_BYTES: u64 = 256 << 10;

/// The limits on the requests of a session that run at the same time.
#[derive(Clone, Copy, Debug)]
pub struct Threads {
    /// The limit for small reads, and the limit for large ones.
    pub reads: usize,
    /// The limit for writes and deletions, the limit for listings, and the limit for jobs.
    pub writes: usize,
}

/// A caller that blocks has one request at a time, so these limits are reached only if the store
/// hangs. The most parallel caller is a restore, with up to 64 threads.
impl Default for Threads {
    fn default() -> Threads {
        Threads {
            reads: 64,
            writes: 64,
        }
    }
}

#[derive(Default)]
struct Waits {
    is_cancelled: bool,
    /// The calls for which threads wait or have waited, with the start of each wait.
    calls: Vec<(Instant, Completion<Answer>)>,
}

pub(crate) struct Session {
    small_reads: Pool,
    large_reads: Pool,
    listings: Pool,
    writes: Pool,
    pub(crate) jobs: Pool,
    waits: Mutex<Waits>,
}

impl Session {
    pub(crate) fn new(name: &str, threads: Threads) -> Session {
        Session {
            small_reads: Pool::new(format!("{name}-get"), threads.reads),
            large_reads: Pool::new(format!("{name}-get"), threads.reads),
            listings: Pool::new(format!("{name}-list"), threads.writes),
            writes: Pool::new(format!("{name}-put"), threads.writes),
            jobs: Pool::new(format!("{name}-job"), threads.writes),
            waits: Mutex::default(),
        }
    }

    pub(crate) fn pool_for(&self, operation: &Operation) -> &Pool {
        match operation {
            Operation::Get(range) if range.end.saturating_sub(range.start) <= SMALL_READ_BYTES => {
                &self.small_reads
            }
            Operation::Get(_) => &self.large_reads,
            Operation::List { .. } => &self.listings,
            Operation::Put(_) | Operation::Create(_) | Operation::Delete | Operation::Prepare => {
                &self.writes
            }
        }
    }

    pub(crate) fn add_wait(&self, began: Instant, call: Completion<Answer>) {
        let mut waits = self.waits.lock();
        if waits.is_cancelled {
            return call.complete(cancelled());
        }
        waits.calls.retain(|(_, call)| !call.is_abandoned());
        waits.calls.push((began, call));
    }

    pub(crate) fn oldest_wait(&self) -> Option<Instant> {
        let waits = self.waits.lock();
        let open = waits.calls.iter().filter(|(_, call)| !call.is_abandoned());
        open.map(|(began, _)| *began).min()
    }

    pub(crate) fn cancel(&self) {
        let mut waits = self.waits.lock();
        waits.is_cancelled = true;
        for (_, call) in waits.calls.drain(..) {
            call.complete(cancelled());
        }
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.waits.lock().is_cancelled
    }
}

pub(crate) fn cancelled() -> Answer {
    let why = "the operation was cancelled";
    Err(StoreError::new(StoreErrorKind::Cancelled, why))
}
