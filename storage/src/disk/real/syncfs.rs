//! The `syncfs` calls of one log directory, and what they prove about files that were closed with
//! unsynced writes.
//!
//! The kernel may forget the write error of a file that has no descriptor. A recent kernel also
//! reports such an error to the next `syncfs`, once, and without naming the file. So the calls are
//! serialised and numbered, and a closed file's writes are durable once a call that began after the
//! close has succeeded. After a failed call, no later one proves anything about such a file, and no
//! more files are closed unsynced.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use parking_lot::Mutex;
use rustix::io::Errno;

/// From Linux 5.8 on, `syncfs` reports failed writes of data, and from 5.17 on also those of the
/// file system's own journal.
const REPORTS_ERRORS_FROM: (u32, u32) = (5, 17);

#[derive(Default)]
pub(super) struct Syncfs {
    reports_errors: bool,
    /// Whether files may be closed with unsynced writes.
    is_relied_on: AtomicBool,
    /// The number of the last call that has begun. The first one has the number 1.
    begun: AtomicU64,
    /// The number of the last call before any failure.
    succeeded: AtomicU64,
    has_failed: AtomicBool,
    running: Mutex<()>,
}

fn release_reports_errors(release: &str) -> bool {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    let mut next = || numbers.next().and_then(|text| text.parse::<u32>().ok());
    let version = next().zip(next());
    version.is_some_and(|version| version >= REPORTS_ERRORS_FROM)
}

impl Syncfs {
    pub(super) fn new(is_honoured: bool) -> Syncfs {
        let release = ottla_os::kernel_file("/proc/sys/kernel/osrelease".as_ref());
        Syncfs {
            reports_errors: is_honoured && release_reports_errors(&release),
            ..Syncfs::default()
        }
    }

    /// Allows files to be closed with unsynced writes from now on. Returns false if their write
    /// errors could be lost.
    pub(super) fn rely_on(&self) -> bool {
        self.is_relied_on.store(self.reports_errors, SeqCst);
        self.next_number().is_some()
    }

    /// Returns the number of the call that will cover a file which is closed now, or `None` if the
    /// file must be synced first.
    pub(super) fn next_number(&self) -> Option<u64> {
        let may_close = self.is_relied_on.load(SeqCst) && !self.has_failed.load(SeqCst);
        may_close.then(|| self.begun.load(SeqCst) + 1)
    }

    pub(super) fn run(&self, root: &OwnedFd) -> io::Result<()> {
        let _running = self.running.lock();
        self.record(|| ottla_os::sync_file_system(root.as_fd()))
    }

    /// Makes the writes that wait for the call with this number durable. Concurrent callers share
    /// one call.
    pub(super) fn run_through(&self, number: u64, root: &OwnedFd) -> io::Result<()> {
        if self.covers(number) {
            return Ok(());
        }
        let _running = self.running.lock();
        self.check(number)?;
        if self.covers(number) {
            return Ok(());
        }
        self.record(|| ottla_os::sync_file_system(root.as_fd()))
    }

    /// Fails if the writes that wait for the call with this number may be lost.
    pub(super) fn check(&self, number: u64) -> io::Result<()> {
        if self.has_failed.load(SeqCst) && !self.covers(number) {
            return Err(Errno::IO.into());
        }
        Ok(())
    }

    fn covers(&self, number: u64) -> bool {
        number <= self.succeeded.load(SeqCst)
    }

    /// Numbers a call and records its result. No other call may be running.
    fn record(&self, call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let number = self.begun.fetch_add(1, SeqCst) + 1;
        call().inspect_err(|_| self.has_failed.store(true, SeqCst))?;
        if !self.has_failed.load(SeqCst) {
            self.succeeded.store(number, SeqCst);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::sync::Arc;

    use super::super::RealDisk;
    use super::*;
    use crate::disk::{Budget, Disk, DiskFile};

    #[test]
    fn only_a_recent_kernel_is_trusted_to_report_errors() {
        for release in ["5.17.0", "6.1.0-18-amd64\n", "10.0-rc1"] {
            assert!(release_reports_errors(release), "{release}");
        }
        for release in ["5.15.0-91-generic", "4.18.0-553.el8", "6", ""] {
            assert!(!release_reports_errors(release), "{release}");
        }
    }

    #[test]
    fn a_call_that_is_running_does_not_cover_a_file_that_is_closed_meanwhile() {
        let syncfs = Syncfs {
            reports_errors: true,
            ..Syncfs::default()
        };
        assert!(syncfs.rely_on());
        let before = syncfs.next_number().unwrap();
        let mut meanwhile = None;
        let call = || {
            meanwhile = syncfs.next_number();
            Ok(())
        };
        syncfs.record(call).unwrap();
        assert!(syncfs.covers(before) && !syncfs.covers(meanwhile.unwrap()));
    }

    fn written(disk: &RealDisk, prefix: &str, count: usize) -> Vec<Arc<dyn DiskFile>> {
        let write = |index| {
            let file = disk.create(&format!("{prefix}{index}")).unwrap();
            file.write_at(0, &[IoSlice::new(b"x")]).unwrap();
            file
        };
        (0..count).map(write).collect()
    }

    #[test]
    fn files_that_were_closed_unsynced_share_one_call_and_fail_with_it() {
        let root = tempfile::tempdir().unwrap();
        let budget = Budget::new(4, 4);
        let disk = RealDisk::open(root.path(), &budget).unwrap();
        let syncfs = &disk.shared.syncfs;
        if !syncfs.rely_on() {
            ottla_testkit::needs::not_checked("syncfs reports no write errors here");
            return;
        }
        let synced = written(&disk, "synced", 40);
        assert!(budget.open_files() <= 4 && disk.open_files_exceeded() >= 36);
        assert_eq!(syncfs.begun.load(SeqCst), 0);
        synced.iter().for_each(|file| file.sync_data().unwrap());
        assert_eq!(syncfs.begun.load(SeqCst), 1);

        let doubtful = written(&disk, "doubtful", 40);
        assert!(syncfs.record(|| Err(Errno::IO.into())).is_err());
        // The kernel reports the error only once.
        disk.sync_all().unwrap();
        assert!(doubtful[0].finish_write_back(0..1).is_err());
        doubtful[1].write_at(1, &[IoSlice::new(b"y")]).unwrap();
        assert!(doubtful[..2].iter().all(|file| file.sync_data().is_err()));
        synced[0].sync_data().unwrap();
        let later = written(&disk, "later", 10);
        later.iter().for_each(|file| file.sync_data().unwrap());
    }

    #[test]
    fn many_files_that_were_written_once_are_closed_after_one_call() {
        let root = tempfile::tempdir().unwrap();
        let budget = Budget::new(2_000, 4);
        let disk = RealDisk::open(root.path(), &budget).unwrap();
        if !disk.shared.honours_syncfs {
            ottla_testkit::needs::not_checked("syncfs is not used here (set TMPDIR to ext4)");
            return;
        }
        assert_idle_files_are_closed(&disk, &budget);
    }

    #[test]
    fn many_files_that_were_written_once_are_closed_on_tmpfs_too() {
        let root = tempfile::tempdir_in("/dev/shm").unwrap();
        let budget = Budget::new(2_000, 4);
        let disk = RealDisk::open(root.path(), &budget).unwrap();
        assert_idle_files_are_closed(&disk, &budget);
    }

    fn assert_idle_files_are_closed(disk: &RealDisk, budget: &Budget) {
        let files = written(disk, "f", 700);
        for _ in 0..3 {
            disk.close_idle();
        }
        assert_eq!(budget.open_files(), 700, "they may still be active");
        for _ in 0..5 {
            disk.close_idle();
            assert_eq!(budget.open_files(), 512);
        }
        for file in &files {
            file.finish_write_back(0..1).unwrap();
        }
        assert_eq!(budget.open_files(), 512, "a check opens no synced file");
        assert_eq!(disk.shared.syncfs.begun.load(SeqCst), 1);
        assert_eq!(disk.open_files_exceeded(), 0);
    }
}
