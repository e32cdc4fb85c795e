//! A dirty flag per directory, so that background scans of its partitions can be skipped.

use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Default)]
pub(crate) struct Flag(AtomicBool);

impl Flag {
    /// Sets the flag. If it is already set, this only reads, so appends on several cores can share
    /// its cache line. Call it under the partition's lock, so that the thread that clears the flag
    /// sees the change once it takes that lock.
    pub(crate) fn raise(&self) {
        if !self.0.load(Ordering::SeqCst) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    /// Clears the flag and returns its value. Call it before scanning the partitions, so that
    /// concurrent changes set it again.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Ordering::SeqCst)
    }
}
