//! The lists of partitions that log maintenance must visit, so that it does not visit the others.
//!
//! A partition is on each list at most once. It is taken off before the visit locks it, so a change
//! is either seen by that visit or lists the partition again.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;

use super::{Inner, Partition};
use crate::log_dirs::LogDir;

/// A reason to visit a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Chore {
    /// Its append times or its state window may have changed.
    WriteHistory,
    /// Its log has grown since its last checkpoint.
    Checkpoint,
    /// It was accessed, and may have memory to release once it is idle.
    Release,
}

impl Chore {
    fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// The listed partitions, by the path of their log directory.
type Lists = BTreeMap<Arc<str>, Vec<Weak<Partition>>>;

/// One broker's lists, for each [`Chore`].
#[derive(Default)]
pub(crate) struct Chores([Mutex<Lists>; 3]);

/// A partition's membership of the lists.
#[derive(Default)]
pub(super) struct Listing {
    entry: OnceLock<Weak<Partition>>,
    /// One bit for each list that has the partition.
    bits: AtomicU8,
}

impl Chores {
    /// Empties a directory's list, and returns its partitions in the order of their listing.
    pub(crate) fn take(&self, chore: Chore, dir: &Arc<LogDir>) -> Vec<Arc<Partition>> {
        let listed = self.0[chore as usize].lock().remove(&dir.path);
        let mut partitions = Vec::new();
        for partition in listed.iter().flatten().filter_map(Weak::upgrade) {
            // A partition that has moved is on the lists of its new directory.
            if partition.is_in(dir) {
                let bits = &partition.listing.bits;
                bits.fetch_and(!chore.bit(), Ordering::SeqCst);
                partitions.push(partition);
            }
        }
        partitions
    }

    /// Returns the partitions of a directory's list, and leaves them there.
    pub(crate) fn peek(&self, chore: Chore, dir: &Arc<LogDir>) -> Vec<Arc<Partition>> {
        let listed = self.0[chore as usize].lock().get(&dir.path).cloned();
        let partitions = listed.iter().flatten().filter_map(Weak::upgrade);
        partitions.filter(|one| one.is_in(dir)).collect()
    }
}

impl Partition {
    /// Makes a new partition known to log maintenance.
    pub(crate) fn begin_chores(self: &Arc<Self>) {
        let _ = self.listing.entry.set(Arc::downgrade(self));
        self.list(Chore::WriteHistory);
        self.list(Chore::Release);
    }

    /// Puts a partition that has just moved on the lists of its new directory. The former
    /// directory may fail or stall, and then nobody empties its lists.
    pub(super) fn move_chores(&self) {
        self.listing.bits.store(0, Ordering::SeqCst);
        for chore in [Chore::WriteHistory, Chore::Checkpoint, Chore::Release] {
            self.list(chore);
        }
    }

    /// Puts the partition on a list. If it is there already, this only reads.
    pub(super) fn list(&self, chore: Chore) {
        let Listing { entry, bits } = &self.listing;
        if bits.load(Ordering::SeqCst) & chore.bit() == 0
            && let Some(entry) = entry.get()
            && bits.fetch_or(chore.bit(), Ordering::SeqCst) & chore.bit() == 0
        {
            let path = Arc::clone(&self.place.load().path);
            let mut lists = self.context.chores.0[chore as usize].lock();
            lists.entry(path).or_default().push(Weak::clone(entry));
        }
    }

    /// Notes that the append times or the state window have changed without an append.
    pub(super) fn history_changed(&self, inner: &Inner) {
        inner.dir_assignment.marks_moved.raise();
        self.list(Chore::WriteHistory);
    }
}
