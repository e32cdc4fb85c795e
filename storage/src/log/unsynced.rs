//! Syncs the files of many logs of one disk together, with one call where the disk allows it.

use std::io;
use std::sync::Arc;

use crate::disk::{Disk, DiskFile, WHOLE_FILE_BYTES};

/// While large flushes wait for their turn, up to this many folders are synced one by one. A
/// `syncfs` would hand all the waiting bytes to the device at once, and commits would queue behind
/// them.
const SINGLY_IF_BACKLOGGED_MAX: usize = 256;

/// One point in time at which files that were written before it become durable.
pub(super) struct Barrier<'a> {
    disk: &'a dyn Disk,
    /// Whether [`Disk::sync_folders`] has succeeded. Otherwise each file needs its own sync.
    is_passed: bool,
}

impl<'a> Barrier<'a> {
    /// Tries to sync all folders at once. Nothing counts as durable before it has been passed to
    /// [`Barrier::files`] or [`Barrier::names`].
    pub(super) fn over(disk: &'a dyn Disk, folders: &[&str]) -> Barrier<'a> {
        if folders.len() <= SINGLY_IF_BACKLOGGED_MAX && disk.scheduler().load().is_backlogged() {
            return Barrier::singly(disk);
        }
        // An error may concern another program's file, so each log then syncs its own.
        let is_passed = disk.sync_folders(folders).is_ok();
        Barrier { disk, is_passed }
    }

    /// Returns a barrier at which each file is synced by itself.
    pub(super) fn singly(disk: &'a dyn Disk) -> Barrier<'a> {
        Barrier {
            disk,
            is_passed: false,
        }
    }

    pub(super) fn is_passed(&self) -> bool {
        self.is_passed
    }

    /// Ensures that the files are durable. Their handles must have been held since the writes,
    /// because only a descriptor reliably reports a write error: `syncfs` reports none before Linux
    /// 5.8, and later only those since the previous `syncfs`.
    pub(super) fn files(&self, files: &[Arc<dyn DiskFile>]) -> io::Result<()> {
        for file in files {
            let beyond_end = WHOLE_FILE_BYTES..WHOLE_FILE_BYTES + 1;
            // The file remembers a write error, so the sync fails with it too.
            if !self.is_passed || file.finish_write_back(beyond_end).is_err() {
                file.sync_data()?;
            }
        }
        Ok(())
    }

    /// Ensures that the names in one of the folders, or in the root, are durable.
    pub(super) fn names(&self, dir: &str) -> io::Result<()> {
        if self.is_passed {
            Ok(())
        } else {
            self.disk.sync_dir(dir)
        }
    }
}
