//! Cold reads for fetches whose records are not in memory. The read runs on a thread that may block
//! on the disk and then wakes the fetch. The fetch itself checks whether the result is still valid.

use std::sync::{Arc, Weak};

use ottla_protocol::error::ErrorCode;
use ottla_replica::partition::{
    ColdPart, Partition, PartitionError, PartitionRead, ReadFrom, Warmed,
};
use ottla_replica::purgatory::Waiter;

use crate::broker::Broker;
use crate::request::result_slot::ResultSlot;
use crate::state::States;
use crate::state::views::Page;

/// The log may change during a read that does not hold the partition's lock. After this many
/// attempts the read takes the lock.
const ATTEMPTS_MAX: u32 = 8;

/// A fetch target whose read has to wait for the disk.
#[derive(Debug)]
pub(super) struct ColdTarget {
    pub(super) index: usize,
    pub(super) attempts: u32,
    /// The partition's change counter from before its data was found not to be in memory.
    pub(super) seen: u64,
    pub(super) partition: Arc<Partition>,
    pub(super) from: ReadFrom,
    pub(super) part: Part,
}

#[derive(Debug)]
pub(super) enum Part {
    OfLog(ColdPart),
    OfView(Page),
}

/// The outcome of a cold read, which is a read that had to wait for the disk.
pub(super) enum Outcome {
    Warmed(Warmed),
    /// The whole read was performed under the partition's lock.
    Read(Result<PartitionRead, PartitionError>),
    Viewed(Result<PartitionRead, ErrorCode>),
    /// The read panicked.
    Lost,
}

/// The outcome of a cold read, with the target's index and the number of attempts so far.
pub(super) struct ColdReadResult {
    pub(super) index: usize,
    pub(super) attempts: u32,
    pub(super) seen: u64,
    pub(super) outcome: Outcome,
}

/// A read that is queued for, or running on, a thread that may block on the disk. If this handle is
/// dropped before the read starts, the read is skipped.
pub(super) type Prefetch = ResultSlot<ColdReadResult>;

impl Outcome {
    fn size_bytes(&self) -> u64 {
        match self {
            Outcome::Warmed(warmed) => warmed.size_bytes(),
            Outcome::Read(Ok(read)) | Outcome::Viewed(Ok(read)) => read.size_bytes,
            Outcome::Read(Err(_)) | Outcome::Viewed(Err(_)) | Outcome::Lost => 0,
        }
    }
}

impl ColdTarget {
    fn read(self, states: &States) -> Outcome {
        match self.part {
            Part::OfLog(part) if self.attempts < ATTEMPTS_MAX => {
                Outcome::Warmed(self.partition.warm(part))
            }
            Part::OfLog(_) => Outcome::Read(self.partition.read(&self.from)),
            Part::OfView(page) => Outcome::Viewed(page.read(states, &self.from)),
        }
    }
}

/// Queues the read. `waiter` fires when its result is available.
pub(super) fn begin(broker: &Arc<Broker>, waiter: &Arc<Waiter>, cold: ColdTarget) -> Arc<Prefetch> {
    let prefetch = Prefetch::new(Arc::clone(waiter));
    let wanted = Arc::downgrade(&prefetch);
    // A weak reference, so that a queued job does not keep the logs of a stopped broker open.
    let states = Arc::downgrade(&broker.states);
    let clock = Arc::clone(&broker.clock);
    let metrics = Arc::clone(&broker.metrics);
    let began = broker.clock.now();
    let line = broker.replicas.flush.line_of(&cold.partition.log_dir());
    broker.replicas.cold_reads.push(line, move || {
        if let Some(states) = states.upgrade()
            && let Some(found_bytes) = run_read(&states, &wanted, cold)
        {
            let waited = clock.now().saturating_duration_since(began);
            metrics.cold_read(waited, found_bytes);
        }
    });
    prefetch
}

/// Performs the read and returns the number of bytes found, or `None` if the client's connection
/// was closed before the read started.
fn run_read(states: &States, wanted: &Weak<Prefetch>, cold: ColdTarget) -> Option<u64> {
    let prefetch = wanted.upgrade()?;
    let result = move |outcome| ColdReadResult {
        index: cold.index,
        attempts: cold.attempts + 1,
        seen: cold.seen,
        outcome,
    };
    let mut found_bytes = 0;
    prefetch.fill(result(Outcome::Lost), || {
        let outcome = cold.read(states);
        found_bytes = outcome.size_bytes();
        result(outcome)
    });
    Some(found_bytes)
}
