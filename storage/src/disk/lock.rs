//! Ensures one process per log directory, with a lock file that contains the holder's pid.
//!
//! Two kernel locks are taken on the file. `flock` belongs to the open file, so it also excludes a
//! second open within the same process. The record lock is the one that Kafka takes, so neither
//! Ottla nor Kafka starts on a directory that the other is using. Both are released when the
//! process exits.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{CWD, FlockOperation, Mode, OFlags};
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
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => return Err(held(&file)),
            locked => locked.map_err(io)?,
        }
        match rustix::fs::fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK | Errno::ACCESS) => return Err(held(&file)),
            locked => locked.map_err(io)?,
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
    use super::*;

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
