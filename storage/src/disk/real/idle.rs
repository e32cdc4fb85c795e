//! The periodic sweep that closes the descriptors of idle files, and warns if the active files
//! exceed the budget.
//!
//! A file with unsynced writes is synced before the sweep closes it, because the kernel may
//! otherwise forget a write error. One `syncfs` serves all such files, and each descriptor is then
//! checked for an error. Where `syncfs` is not reliable, they stay open until their log syncs them.
//! That does not apply to tmpfs, which has no write-back that could fail.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use super::Shared;
use super::file::RealFile;
use crate::disk::budget::Evict as _;

/// Within the budget, idle files are not closed while the process has at most this many open.
const IDLE_FILES_KEPT: usize = 512;
/// A file with unsynced writes counts as idle only after this many sweeps.
const UNSYNCED_IDLE_SWEEPS: usize = 3;
/// This many descriptors are not worth a `syncfs`.
const UNSYNCED_SLACK: usize = 16;
/// The number of sweeps between two warnings.
const WARN_EVERY_SWEEPS: u32 = 300;

#[derive(Default)]
pub(super) struct Sweeps {
    /// The budget's logical times of the last sweeps, the newest first.
    times: [u64; UNSYNCED_IDLE_SWEEPS],
    /// The value of `Shared::exceeded` at the last warning.
    warned: u64,
    until_warning: u32,
}

impl Shared {
    pub(super) fn close_idle(&self) {
        let times = self.begin_sweep();
        self.close_excess();
        let surplus = self.budget.open_files().saturating_sub(IDLE_FILES_KEPT);
        if surplus == 0 {
            return;
        }
        let mut files = self.files();
        let surplus = close(&files, times[0], surplus);
        if surplus <= UNSYNCED_SLACK || !(self.honours_syncfs || self.is_in_memory) {
            return;
        }
        files.retain(|file| file.is_costly());
        let unsynced = files.len();
        files.retain(|file| file.last_used() < times[UNSYNCED_IDLE_SWEEPS - 1]);
        // `syncfs` writes the pages of active files too, which would then be written again soon.
        if files.len() > UNSYNCED_SLACK && 2 * files.len() >= unsynced {
            RealFile::sync_together(&files, self);
            close(&files, times[0], surplus);
        }
    }

    /// Closes synced files beyond the budget, the least recently used first. Responses in flight
    /// can exceed the budget, which otherwise evicts their files only when another file is opened.
    fn close_excess(&self) {
        let open_files_max = self.budget.open_files_max();
        let excess = self.budget.open_files().saturating_sub(open_files_max);
        if excess > 0 {
            let mut files = self.files();
            files.sort_by_cached_key(|file| file.last_used());
            close(&files, u64::MAX, excess);
        }
    }

    /// Returns the disk's files. The registry's lock is released before the caller locks a file or
    /// drops a last handle.
    fn files(&self) -> Vec<Arc<RealFile>> {
        let registry = self.registry.lock();
        registry.values().filter_map(Weak::upgrade).collect()
    }

    /// Returns the times of the earlier sweeps.
    fn begin_sweep(&self) -> [u64; UNSYNCED_IDLE_SWEEPS] {
        let now = self.budget.files.tick();
        let open_files_max = self.budget.open_files_max();
        let exceeded = self.exceeded.load(Relaxed);
        let mut sweeps = self.sweeps.lock();
        sweeps.until_warning = sweeps.until_warning.saturating_sub(1);
        if exceeded > sweeps.warned && sweeps.until_warning == 0 {
            tracing::warn!(
                open_files_max,
                times = exceeded - sweeps.warned,
                "more partitions are being written than files may be open, which slows writes; \
                 raise ulimit -n, and ottla.max.open.files if it is set"
            );
            sweeps.warned = exceeded;
            sweeps.until_warning = WARN_EVERY_SWEEPS;
        }
        let earlier = sweeps.times;
        sweeps.times.rotate_right(1);
        sweeps.times[0] = now;
        earlier
    }
}

/// Closes up to `surplus` synced files that are unused since `since`, and returns the rest of the
/// surplus.
fn close(files: &[Arc<RealFile>], since: u64, surplus: usize) -> usize {
    let closed = files.iter().filter(|file| file.close_if_idle(since));
    surplus - closed.take(surplus).count()
}
