//! Ensures one process per log directory, with a lock file that contains the holder's pid.
//!
//! The lock is a record lock of the open file description (`F_OFD_SETLK`), so it also excludes a
//! second open within the same process. It conflicts with the record lock that Kafka and earlier
//! releases take, so none of them starts on a directory that another is using. It is released when
//! the process exits. There must be no second lock: NFS turns `flock` into a record lock, which
//! would conflict with the first.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use ottla_os::try_lock_description;
use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;

/// The lock file's name, as in Kafka.
const LOCK_FILE: &str = ".lock";
const PID_SIZE_BYTES_MAX: usize = 20;

/// The lock on a log directory, released on drop.
#[derive(Debug)]
pub struct DirectoryLock {
    _file: OwnedFd,
}

#[derive(Debug, thiserror::Error)]
pub enum LockError {
    #[error("in use by {}", describe(*.holder_pid))]
    Held { holder_pid: Option<u32> },
    #[error("cannot be locked: {0}")]
    Io(#[source] io::Error),
}

fn describe(pid: Option<u32>) -> String {
    pid.map_or_else(
        || "another process".to_owned(),
        |pid| format!("process {pid}"),
    )
}

impl DirectoryLock {
    /// Locks an existing directory. If it is already locked, the error names the holder.
    pub fn acquire(root: &Path) -> Result<DirectoryLock, LockError> {
        let io = |error: Errno| LockError::Io(error.into());
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC;
        let mode = Mode::RUSR | Mode::WUSR | Mode::RGRP | Mode::ROTH;
        let file = rustix::fs::openat(CWD, root.join(LOCK_FILE), flags, mode).map_err(io)?;
        if !try_lock_description(file.as_fd()).map_err(LockError::Io)? {
            return Err(held(&file));
        }
        rustix::fs::ftruncate(&file, 0).map_err(io)?;
        // On a full disk the lock still holds; only the pid cannot be written.
        match rustix::io::pwrite(&file, std::process::id().to_string().as_bytes(), 0) {
            Ok(_) | Err(Errno::NOSPC | Errno::DQUOT) => Ok(DirectoryLock { _file: file }),
            Err(error) => Err(io(error)),
        }
    }
}

fn held(file: &OwnedFd) -> LockError {
    let holder_pid = holder(file);
    LockError::Held { holder_pid }
}

/// Reads the holder's pid. Returns `None` if the holder is not an Ottla broker.
fn holder(file: &OwnedFd) -> Option<u32> {
    let mut text = [0; PID_SIZE_BYTES_MAX];
    let len = rustix::io::pread(file, &mut text, 0).ok()?;
    std::str::from_utf8(&text[..len]).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use rustix::fs::FlockOperation::NonBlockingLockExclusive;

    use super::*;

    fn open_lock_file(root: &Path) -> OwnedFd {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC;
        rustix::fs::openat(CWD, root.join(LOCK_FILE), flags, Mode::RWXU).unwrap()
    }

    #[test]
    fn the_lock_and_the_record_lock_of_kafka_and_earlier_releases_exclude_each_other() {
        let dir = tempfile::tempdir().unwrap();
        let other = open_lock_file(dir.path());
        let lock = DirectoryLock::acquire(dir.path()).unwrap();
        // Closing another descriptor of the file must not release the lock.
        drop(open_lock_file(dir.path()));
        rustix::fs::fcntl_lock(&other, NonBlockingLockExclusive).unwrap_err();
        drop(lock);
        rustix::fs::fcntl_lock(&other, NonBlockingLockExclusive).unwrap();
        let error = DirectoryLock::acquire(dir.path()).unwrap_err();
        assert!(matches!(error, LockError::Held { .. }), "{error}");
    }

    #[test]
    fn no_flock_is_taken_because_on_nfs_it_would_conflict_with_the_record_lock() {
        let dir = tempfile::tempdir().unwrap();
        let _lock = DirectoryLock::acquire(dir.path()).unwrap();
        rustix::fs::flock(open_lock_file(dir.path()), NonBlockingLockExclusive).unwrap();
    }

    #[test]
    fn a_second_opener_learns_who_holds_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let lock = DirectoryLock::acquire(dir.path()).unwrap();
        let error = DirectoryLock::acquire(dir.path()).unwrap_err();
        assert!(
            matches!(&error, LockError::Held { holder_pid: Some(pid), .. }
            if *pid == std::process::id())
        );
        assert!(
            error
                .to_string()
                .contains(&format!("process {}", std::process::id()))
        );
        drop(lock);
        DirectoryLock::acquire(dir.path()).unwrap();
    }

    #[test]
    fn a_lock_file_that_names_nobody_does_not_matter() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(
            dir.path().join(LOCK_FILE),
            "not a pid, and rather a long text",
        )
        .unwrap();
        drop(DirectoryLock::acquire(dir.path()).unwrap());
    }
}
