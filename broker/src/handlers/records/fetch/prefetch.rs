//! Cold reads for fetches whose records are not in memory. The read runs on a thread that may block
//! on the disk and then wakes the fetch. The fetch itself checks whether the result is still valid.

use std::sync::{Arc, Weak};

use ottla_protocol::error::ErrorCode;
use ottla_replica::partition::{
    ColdPart, Partition, PartitionError, PartitionRead, ReadFrom, Warmed,
};
use ottla_replica::purgatory::Waiter;
use ottla_replica::sync::Mutex;

use crate::broker::Broker;
use crate::views::Page;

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

/// The outcome of a cold read.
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

/// A cold read in progress. If it is dropped before the read starts, the read is skipped.
pub(super) struct Prefetch {
    waiter: Arc<Waiter>,
    cold_result: Mutex<Option<ColdReadResult>>,
}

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
    fn read(self, broker: &Broker) -> Outcome {
        match self.part {
            Part::OfLog(part) if self.attempts < ATTEMPTS_MAX => {
                Outcome::Warmed(self.partition.warm(part))
            }
            Part::OfLog(_) => Outcome::Read(self.partition.read(&self.from)),
            Part::OfView(page) => Outcome::Viewed(page.read(&broker.states, &self.from)),
        }
    }
}

impl Prefetch {
    pub(super) fn begin(
        broker: &Arc<Broker>,
        waiter: &Arc<Waiter>,
        cold: ColdTarget,
    ) -> Arc<Prefetch> {
        let warming = Arc::new(Prefetch {
            waiter: Arc::clone(waiter),
            cold_result: Mutex::new(None),
        });
        let wanted = Arc::downgrade(&warming);
        let (reader, began) = (Arc::downgrade(broker), broker.clock.now());
        let line = broker.replicas.flush.line_of(&cold.partition.log_dir());
        broker.replicas.cold_reads.push(line, move || {
            if let Some(broker) = reader.upgrade()
                && let Some(found_bytes) = carry_out(&broker, &wanted, cold)
            {
                let waited = broker.clock.now().saturating_duration_since(began);
                broker.metrics.cold_read(waited, found_bytes);
            }
        });
        warming
    }

    /// Takes the result, or returns `None` while the read is in progress.
    pub(super) fn take(&self) -> Option<ColdReadResult> {
        self.cold_result.lock().take()
    }
}

/// Performs the read and returns the number of bytes found, or `None` if the connection was closed
/// first.
fn carry_out(broker: &Broker, wanted: &Weak<Prefetch>, cold: ColdTarget) -> Option<u64> {
    let warming = wanted.upgrade()?;
    let mut notifier = NotifyOnDrop {
        warming,
        cold_result: Some(ColdReadResult {
            index: cold.index,
            attempts: cold.attempts + 1,
            seen: cold.seen,
            outcome: Outcome::Lost,
        }),
    };
    let outcome = cold.read(broker);
    let found_bytes = outcome.size_bytes();
    if let Some(cold_result) = &mut notifier.cold_result {
        cold_result.outcome = outcome;
    }
    Some(found_bytes)
}

/// Stores the result and wakes the fetch when dropped, so that the fetch also completes if the read
/// panics.
struct NotifyOnDrop {
    warming: Arc<Prefetch>,
    cold_result: Option<ColdReadResult>,
}

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        *self.warming.cold_result.lock() = self.cold_result.take();
        self.warming.waiter.fire();
    }
}
