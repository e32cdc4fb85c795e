//! Backpressure on dirty bytes: tracks per log directory how much written data has not reached the
//! disk.
//!
//! The durability classes `interval` and `memory` acknowledge from the page cache. Unchecked, a
//! producer that is faster than the disk fills the cache until the kernel blocks all writers at
//! once. Each directory therefore has a budget. While it is exhausted, a batch is acknowledged only
//! once it is on disk, and its connection starts no further requests except those that arrived
//! together with it. Each producer is thus slowed individually to the disk's speed. The class
//! `commit` waits for the disk anyway.
//!
//! The budget counts bytes that were appended and are neither synced nor known to be written back.
//! It only throttles producers and guarantees nothing: only a sync makes records durable.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The dirty-bytes budget of one log directory.
#[derive(Debug)]
pub struct DirtyBudget {
    limit_bytes: AtomicU64,
    used_bytes: AtomicU64,
    appended_bytes: AtomicU64,
    /// The value of `appended_bytes` at the start of this second and of the previous one.
    earlier_bytes: [AtomicU64; 2],
}

impl Default for DirtyBudget {
    fn default() -> DirtyBudget {
        DirtyBudget {
            limit_bytes: AtomicU64::new(u64::MAX),
            used_bytes: AtomicU64::new(0),
            appended_bytes: AtomicU64::new(0),
            earlier_bytes: Default::default(),
        }
    }
}

impl DirtyBudget {
    pub fn set_limit(&self, bytes: u64) {
        self.limit_bytes.store(bytes, Relaxed);
    }

    pub fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Relaxed)
    }

    /// Returns the total bytes appended to the directory's partitions since startup, dirty or not.
    pub fn appended_bytes(&self) -> u64 {
        self.appended_bytes.load(Relaxed)
    }

    pub(crate) fn a_second_passed(&self) {
        let [this, last] = &self.earlier_bytes;
        last.store(this.swap(self.appended_bytes(), Relaxed), Relaxed);
    }

    /// Whether nothing has been appended for at least a second.
    pub fn is_quiet(&self) -> bool {
        self.earlier_bytes[1].load(Relaxed) == self.appended_bytes()
    }

    pub fn is_spent(&self) -> bool {
        self.used_bytes() > self.limit_bytes.load(Relaxed)
    }
}

/// One partition's use of the budget. Positions count the bytes appended since the log was opened.
#[derive(Debug)]
pub struct DirtyShare {
    budget: Arc<DirtyBudget>,
    appended: u64,
    clean: u64,
}

impl DirtyShare {
    pub fn new(budget: &Arc<DirtyBudget>) -> DirtyShare {
        DirtyShare {
            budget: Arc::clone(budget),
            appended: 0,
            clean: 0,
        }
    }

    pub fn appended(&mut self, bytes: u64) {
        self.appended += bytes;
        self.budget.used_bytes.fetch_add(bytes, Relaxed);
        self.budget.appended_bytes.fetch_add(bytes, Relaxed);
    }

    /// Returns the position after the last append.
    pub fn position(&self) -> u64 {
        self.appended
    }

    /// Releases the bytes up to `position`, which have reached the disk.
    pub fn clean_to(&mut self, position: u64) {
        let freed = position.min(self.appended).saturating_sub(self.clean);
        self.clean += freed;
        self.budget.used_bytes.fetch_sub(freed, Relaxed);
    }

    pub fn is_spent(&self) -> bool {
        self.budget.is_spent()
    }
}

impl Drop for DirtyShare {
    fn drop(&mut self) {
        self.clean_to(self.appended);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_use_one_budget_and_give_back_what_is_clean() {
        let budget = Arc::new(DirtyBudget::default());
        budget.set_limit(100);
        let (mut a, mut b) = (DirtyShare::new(&budget), DirtyShare::new(&budget));
        a.appended(60);
        b.appended(40);
        assert!(!budget.is_spent(), "it is used up to the limit");
        a.appended(1);
        assert!(budget.is_spent());
        a.clean_to(50);
        a.clean_to(30);
        assert_eq!(budget.used_bytes(), 51, "what is clean stays clean");
        b.clean_to(1_000);
        assert_eq!(budget.used_bytes(), 11);
        drop(a);
        assert_eq!(budget.used_bytes(), 0);
        drop(b);
        assert_eq!(budget.used_bytes(), 0);
        assert_eq!(budget.appended_bytes(), 101);
    }

    #[test]
    fn it_is_quiet_after_a_whole_second_without_appends() {
        let budget = Arc::new(DirtyBudget::default());
        assert!(budget.is_quiet());
        DirtyShare::new(&budget).appended(1);
        for _ in 0..2 {
            assert!(!budget.is_quiet());
            budget.a_second_passed();
        }
        assert!(budget.is_quiet());
    }
}
