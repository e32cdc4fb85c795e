//! The scheduler of one log directory's disk. It keeps the device's queue short, so that a commit
//! does not wait behind megabytes of other work.
//!
//! Commits take no permit. Every [`Class`] of other work takes a [`Permit`] for the bytes that it
//! hands to the device, and holds it until they are written or read. `scheduler/budget.rs` has the
//! decisions, and `scheduler/transfers.rs` the loops that move bytes under permits.
//! Design: `docs/contributing/adr/0043-one-scheduler-for-each-disk.md`.
//!
//! A thread holds at most one permit. It holds no partition's lock while it waits for one, and does
//! nothing but disk I/O while it has one.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

mod budget;
#[cfg(test)]
mod tests;
mod transfers;

pub use budget::{ALWAYS_JOURNALED_BYTES, AppendRate, Class, JournalCredit, Load, SMALL_BYTES};
use budget::{ByteBudget, Grant};
pub use transfers::{WriteBack, load, load_ahead, write_back};
pub(crate) use transfers::{free_in_steps, remove_in_steps};

/// The scheduler of disks that have no device of their own.
pub(crate) static WITHOUT_DEVICE: LazyLock<Scheduler> = LazyLock::new(Scheduler::default);

/// The place in which a waiting thread gets its grant.
#[derive(Default)]
struct Waiter {
    grant: Mutex<Option<Grant>>,
    granted: Condvar,
}

pub struct Scheduler {
    budget: Mutex<ByteBudget<Arc<Waiter>>>,
    /// Copies of the budget's values, for paths that must not take its lock.
    in_flight_bytes: AtomicU64,
    /// It is 0 while it is unknown.
    bytes_per_second: AtomicU64,
    small_bytes: AtomicU32,
}

impl Default for Scheduler {
    fn default() -> Scheduler {
        Scheduler {
            budget: Mutex::new(ByteBudget::new(SMALL_BYTES)),
            in_flight_bytes: AtomicU64::new(0),
            bytes_per_second: AtomicU64::new(0),
            small_bytes: AtomicU32::new(SMALL_BYTES),
        }
    }
}

/// The right to have some bytes in the device's queue. Dropping it lets the next transfer start.
#[must_use = "the bytes count as transferred when the permit is dropped"]
pub struct Permit<'a> {
    scheduler: &'a Scheduler,
    grant: Grant,
    took: Option<Duration>,
}

impl Scheduler {
    /// Blocks until the class has its turn. The permit may be for fewer bytes than were wanted.
    pub fn acquire(&self, class: Class, wanted_bytes: u64) -> Permit<'_> {
        let mut budget = self.budget.lock();
        if let Some(grant) = budget.try_start(class, wanted_bytes) {
            return self.permit(&budget, grant);
        }
        let waiter = Arc::new(Waiter::default());
        budget.enqueue(class, wanted_bytes, Arc::clone(&waiter));
        self.start_waiters(&mut budget);
        drop(budget);
        let mut slot = waiter.grant.lock();
        loop {
            if let Some(grant) = slot.take() {
                return Permit {
                    scheduler: self,
                    grant,
                    took: None,
                };
            }
            waiter.granted.wait(&mut slot);
        }
    }

    /// Returns a permit for all of the bytes if they are at most half of the budget, and the disk
    /// has no other work or is very fast and gets no commits. Its holder may keep it during a sync.
    pub fn acquire_if_idle(&self, class: Class, bytes: u64) -> Option<Permit<'_>> {
        let mut budget = self.budget.lock();
        let grant = budget.start_if_idle(class, bytes)?;
        Some(self.permit(&budget, grant))
    }

    fn permit(&self, budget: &ByteBudget<Arc<Waiter>>, grant: Grant) -> Permit<'_> {
        self.in_flight_bytes
            .store(budget.load().in_flight_bytes, Relaxed);
        Permit {
            scheduler: self,
            grant,
            took: None,
        }
    }

    fn start_waiters(&self, budget: &mut ByteBudget<Arc<Waiter>>) {
        while let Some((waiter, grant)) = budget.start_next() {
            *waiter.grant.lock() = Some(grant);
            waiter.granted.notify_one();
        }
        let load = budget.load();
        let bytes_per_second = load.bytes_in(Duration::from_secs(1)).unwrap_or(0);
        self.in_flight_bytes.store(load.in_flight_bytes, Relaxed);
        self.bytes_per_second.store(bytes_per_second, Relaxed);
    }

    /// Reports a commit of `bytes`, which began while `ahead_bytes` were in flight.
    pub fn note_commit(&self, ahead_bytes: u64, bytes: u64, took: Duration) {
        let mut budget = self.budget.lock();
        budget.note_commit(ahead_bytes, bytes, took);
        self.start_waiters(&mut budget);
    }

    pub fn load(&self) -> Load {
        self.budget.lock().load()
    }

    pub fn in_flight_bytes(&self) -> u64 {
        self.in_flight_bytes.load(Relaxed)
    }

    /// Returns an estimate of the disk's throughput, or `None` if it is unused or very fast.
    pub fn bytes_per_second(&self) -> Option<u64> {
        Some(self.bytes_per_second.load(Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Returns the most that a small flush has. It takes no permit.
    pub fn small_bytes(&self) -> u32 {
        self.small_bytes.load(Relaxed)
    }

    /// Scales all sizes to this size of a small flush. The simulator lowers it, because its batches
    /// are tiny.
    pub fn scale_to(&self, small_bytes: u32) {
        self.small_bytes.store(small_bytes, Relaxed);
        self.budget.lock().scale_to(small_bytes);
    }
}

impl Permit<'_> {
    pub fn bytes(&self) -> u64 {
        self.grant.bytes
    }

    /// Releases the permit, and reports how long the device took to write its bytes.
    fn wrote_in(mut self, took: Duration) {
        self.took = Some(took);
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut budget = self.scheduler.budget.lock();
        budget.finish(self.grant, self.took);
        self.scheduler.start_waiters(&mut budget);
    }
}
