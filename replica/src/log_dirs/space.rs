//! Tracks the free space of a directory's disk. Below the warning threshold a warning is logged and
//! retention runs early. Below the reject threshold, client records and new topics are rejected.
//! The space below that threshold is reserved for the broker's own work: offset commits,
//! checkpoints and deletions.
//!
//! Free space is checked every second. Between checks, appended bytes are subtracted, so that a
//! fast writer cannot overshoot the threshold. A state ends slightly above the threshold at which
//! it began, to avoid flapping. This module has no clock and does not act on the state.

use std::io::{self, ErrorKind, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};

use ottla_config::disk_marks::DiskMarks;
use ottla_storage::disk::Disk;

/// The hysteresis: a state ends when the free space exceeds its threshold by 1/8.
const RETURN_PART: u64 = 8;
const PROBE: &str = ".ottla-probe";

/// The disk space state of an online directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum DiskSpace {
    Ok = 0,
    /// Free space is below the warning threshold.
    Low = 1,
    /// Free space is below the reject threshold.
    Full = 2,
    /// The file system is read-only.
    ReadOnly = 3,
}

impl DiskSpace {
    pub fn name(self) -> &'static str {
        match self {
            DiskSpace::Ok => "online",
            DiskSpace::Low => "low",
            DiskSpace::Full => "full",
            DiskSpace::ReadOnly => "read-only",
        }
    }

    pub fn takes_records(self) -> bool {
        matches!(self, DiskSpace::Ok | DiskSpace::Low)
    }

    /// Whether free space is below the warning threshold.
    pub fn is_low(self) -> bool {
        matches!(self, DiskSpace::Low | DiskSpace::Full)
    }

    fn from_number(number: u8) -> DiskSpace {
        match number {
            0 => DiskSpace::Ok,
            1 => DiskSpace::Low,
            2 => DiskSpace::Full,
            _ => DiskSpace::ReadOnly,
        }
    }

    /// Returns the next state for the given free space.
    fn next(self, free_bytes: u64, warning_bytes: u64, reject_bytes: u64) -> DiskSpace {
        let below = |mark: u64, within: bool| {
            let end = if within { mark / RETURN_PART } else { 0 };
            free_bytes < mark.saturating_add(end)
        };
        if below(reject_bytes, self == DiskSpace::Full) {
            DiskSpace::Full
        } else if below(warning_bytes, self != DiskSpace::Ok) {
            DiskSpace::Low
        } else {
            DiskSpace::Ok
        }
    }
}

/// The reason why a directory currently rejects client records or new partitions.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoSpace {
    #[error(
        "the disk of log directory {path} is full: {free_bytes} bytes are free, and records are \
         refused below {reject_bytes}"
    )]
    Full {
        path: Arc<str>,
        free_bytes: u64,
        reject_bytes: u64,
    },
    #[error("the file system of log directory {path} is read-only")]
    ReadOnly { path: Arc<str> },
    /// Only new partitions are rejected for this reason, not records.
    #[error("all log directories are cordoned (cordoned.log.dirs)")]
    Cordoned,
}

/// The last known space usage of a directory's disk.
#[derive(Debug)]
pub struct Space {
    state: AtomicU8,
    free_bytes: AtomicU64,
    total_bytes: AtomicU64,
    reject_bytes: AtomicU64,
    warning_bytes: AtomicU64,
    /// The bytes appended since the last check.
    taken_bytes: AtomicU64,
}

impl Default for Space {
    /// Assumes ample space until the first check.
    fn default() -> Space {
        Space {
            state: AtomicU8::new(DiskSpace::Ok as u8),
            free_bytes: AtomicU64::new(u64::MAX),
            total_bytes: AtomicU64::new(u64::MAX),
            reject_bytes: AtomicU64::new(0),
            warning_bytes: AtomicU64::new(0),
            taken_bytes: AtomicU64::new(0),
        }
    }
}

impl Space {
    pub fn state(&self) -> DiskSpace {
        DiskSpace::from_number(self.state.load(Relaxed))
    }

    /// Returns the free space as of the last check.
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Relaxed)
    }

    /// Returns the free space above both thresholds, as of the last check.
    pub fn spare_bytes(&self) -> u64 {
        let mark = self.warning_bytes.load(Relaxed).max(self.reject_bytes());
        match self.state() {
            DiskSpace::Ok => self.free_bytes().saturating_sub(mark),
            DiskSpace::Low | DiskSpace::Full | DiskSpace::ReadOnly => 0,
        }
    }

    pub fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Relaxed)
    }

    pub(super) fn reject_bytes(&self) -> u64 {
        self.reject_bytes.load(Relaxed)
    }

    /// Whether a client may write this many bytes.
    pub(super) fn admits(&self, bytes: u64) -> bool {
        let gone = self.taken_bytes.load(Relaxed).saturating_add(bytes);
        let left = self.free_bytes().saturating_sub(gone);
        self.state().takes_records() && left >= self.reject_bytes()
    }

    /// Accounts for bytes that were written.
    pub fn took(&self, bytes: u64) {
        self.taken_bytes.fetch_add(bytes, Relaxed);
    }

    /// Marks the file system as read-only after a rejected write. The next check probes it with a
    /// write.
    pub fn set_read_only(&self) {
        self.state.store(DiskSpace::ReadOnly as u8, Relaxed);
    }

    /// Checks the disk's free space. Returns the previous and the new state.
    pub fn look(&self, disk: &dyn Disk, marks: &DiskMarks) -> io::Result<(DiskSpace, DiskSpace)> {
        let before = self.state();
        self.taken_bytes.store(0, Relaxed);
        let free = disk.free_bytes()?;
        let total = disk.total_bytes()?;
        let warning = marks.warning(total);
        let reject = marks.reject(total);
        self.free_bytes.store(free, Relaxed);
        self.total_bytes.store(total, Relaxed);
        self.reject_bytes.store(reject, Relaxed);
        self.warning_bytes.store(warning, Relaxed);
        let now = match before {
            DiskSpace::ReadOnly if is_read_only(disk) => DiskSpace::ReadOnly,
            before => before.next(free, warning, reject),
        };
        self.state.store(now as u8, Relaxed);
        Ok((before, now))
    }
}

fn is_read_only(disk: &dyn Disk) -> bool {
    let refused = probe(disk).err().map(|error| error.kind());
    refused == Some(ErrorKind::ReadOnlyFilesystem)
}

/// Tests the directory by writing and syncing a small file.
pub(super) fn probe(disk: &dyn Disk) -> io::Result<()> {
    match disk.remove(PROBE) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        other => other?,
    }
    let file = disk.create(PROBE)?;
    let tried = file
        .write_at(0, &[IoSlice::new(b"?")])
        .and_then(|()| file.sync_data());
    let removed = disk.remove(PROBE);
    tried.and(removed)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use ottla_storage::disk::MemoryDisk;

    use super::*;

    #[test]
    fn states_begin_at_their_marks_and_end_a_little_above() {
        let mut state = DiskSpace::Ok;
        let mut step = |free| {
            state = state.next(free, 800, 80);
            state
        };
        assert_eq!(step(800), DiskSpace::Ok);
        assert_eq!(step(799), DiskSpace::Low);
        assert_eq!(step(899), DiskSpace::Low, "not yet");
        assert_eq!(step(900), DiskSpace::Ok);
        assert_eq!(step(79), DiskSpace::Full);
        assert_eq!(step(89), DiskSpace::Full);
        assert_eq!(step(90), DiskSpace::Low);
        assert_eq!(step(80), DiskSpace::Low);
        assert_eq!(step(10_000), DiskSpace::Ok);
        assert_eq!(state.next(5, 0, 0), DiskSpace::Ok, "marks of 0 are none");
    }

    #[test]
    fn what_was_appended_since_the_last_look_counts() {
        let disk = MemoryDisk::new();
        disk.set_capacity_bytes(Some(10_000));
        let space = Space::default();
        assert!(space.admits(u64::MAX / 2), "nothing is known yet");
        let marks = DiskMarks {
            warning_bytes: Some(2_000),
            reject_bytes: Some(1_000),
        };
        assert_eq!(
            space.look(&disk, &marks).unwrap(),
            (DiskSpace::Ok, DiskSpace::Ok)
        );
        assert!(space.admits(9_000) && !space.admits(9_001));
        assert_eq!(space.spare_bytes(), 8_000);
        space.took(8_500);
        assert!(space.admits(500) && !space.admits(501));
        space.look(&disk, &marks).unwrap();
        assert!(space.admits(9_000), "it went elsewhere");
        disk.set_capacity_bytes(Some(999));
        assert_eq!(
            space.look(&disk, &marks).unwrap(),
            (DiskSpace::Ok, DiskSpace::Full)
        );
        assert!(!space.admits(0));
    }

    #[test]
    fn a_read_only_disk_is_tried_until_it_takes_a_write() {
        let disk = MemoryDisk::new();
        let space = Space::default();
        let marks = DiskMarks::default();
        disk.set_read_only(true);
        space.set_read_only();
        assert!(!space.admits(1));
        let (_, now) = space.look(&disk, &marks).unwrap();
        assert_eq!(now, DiskSpace::ReadOnly);
        disk.set_read_only(false);
        let (before, now) = space.look(&disk, &marks).unwrap();
        assert_eq!((before, now), (DiskSpace::ReadOnly, DiskSpace::Ok));
        assert!(space.admits(1) && !disk.exists(PROBE).unwrap());
    }
}
