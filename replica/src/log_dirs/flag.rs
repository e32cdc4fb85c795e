//! News for a thread that would otherwise go through all partitions of a directory to find none.

use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Default)]
pub(crate) struct Flag(AtomicBool);

impl Flag {
    /// Only reads while it is up, so that appends on several cores share its cache line. Call it
    /// with the partition's lock: who takes the flag then finds the change behind that lock.
    pub(crate) fn raise(&self) {
        if !self.0.load(Ordering::SeqCst) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    /// Before the partitions are looked at: what changes meanwhile raises it again.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Ordering::SeqCst)
    }
}
