//! Read-only memory maps of sealed file ranges, exposed as `Bytes`. This is the only file in the
//! workspace with `unsafe`: the map itself, and the calls that rustix does not offer.
//!
//! A map can kill the process: touching a page beyond the end of its file, or one that the disk
//! cannot read, raises SIGBUS. Three rules prevent that:
//!
//! - A file with live maps is never truncated in place (`real.rs` replaces it with a copy).
//! - A range is populated (`MADV_POPULATE_READ`) before it is handed out. At that point the same
//!   faults are ordinary errors, and the caller falls back to a read, which reports the cause.
//! - No other process writes to a log directory, because it is locked.
//!
//! One risk remains: a page that the kernel evicts after it was populated, and that the disk cannot
//! read again. Plaintext fetches do not use maps; they use `sendfile`.

#![allow(unsafe_code)]

use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::Arc;

use bytes::Bytes;
use memmap2::{Advice, Mmap, MmapOptions};

use super::budget::Permit;

/// Maps start at multiples of this. Large, so that a 1 GiB segment takes 32 of the 65,530 maps
/// a process may have; a range that crosses from one to the next is copied.
pub(super) const CHUNK_SIZE_BYTES: u64 = 32 << 20;

/// One mapped chunk of a file.
pub(super) struct Map {
    map: Mmap,
    start: u64,
    _permit: Permit,
}

impl Map {
    /// Maps the chunk that contains `position`, including any part beyond the current end of the
    /// file.
    pub(super) fn new(fd: BorrowedFd<'_>, position: u64, permit: Permit) -> io::Result<Map> {
        let start = chunk_start(position);
        // SAFETY: the mapping is private to this process and read-only. Its bytes do not change
        // while they are borrowed: `DiskFile::view` is called only for bytes that are written and
        // will not be rewritten, `RealFile::truncate` does not shorten a mapped file, and the
        // directory lock keeps other processes out.
        let map = unsafe {
            MmapOptions::new()
                .offset(start)
                .len(CHUNK_SIZE_BYTES as usize)
                .map(fd.as_raw_fd())?
        };
        Ok(Map {
            map,
            start,
            _permit: permit,
        })
    }

    /// Populates and returns the bytes of `range`, which must lie in this chunk and within the
    /// file. After an error the range cannot be mapped safely, and the caller should read it
    /// instead.
    pub(super) fn view(self: &Arc<Map>, range: Range<u64>) -> io::Result<Bytes> {
        assert!(
            chunk_start(range.start) == self.start,
            "the range {range:?} starts outside the mapped chunk"
        );
        let start = (range.start - self.start) as usize;
        let end = (range.end - self.start) as usize;
        assert!(
            end <= self.map.len(),
            "the range {range:?} ends beyond the chunk mapped at {}",
            self.start
        );
        self.map
            .advise_range(Advice::PopulateRead, start, end - start)?;
        Ok(Bytes::from_owner(View {
            map: Arc::clone(self),
            range: start..end,
        }))
    }
}

/// Keeps its map alive as long as a buffer refers to it.
struct View {
    map: Arc<Map>,
    range: Range<usize>,
}

impl AsRef<[u8]> for View {
    fn as_ref(&self) -> &[u8] {
        &self.map.map[self.range.clone()]
    }
}

pub(super) fn chunk_start(position: u64) -> u64 {
    position - position % CHUNK_SIZE_BYTES
}

/// Starts write-back of the dirty pages of a range, and waits for none of them.
pub(super) fn start_write_back(fd: BorrowedFd<'_>, range: Range<u64>) -> io::Result<()> {
    sync_file_range(fd, range, libc::SYNC_FILE_RANGE_WRITE)
}

/// Waits for the pages of a range that are under write-back. This consumes any write error of the
/// descriptor, so a later sync does not report it again.
pub(super) fn wait_for_write_back(fd: BorrowedFd<'_>, range: Range<u64>) -> io::Result<()> {
    sync_file_range(fd, range, libc::SYNC_FILE_RANGE_WAIT_BEFORE)
}

/// Makes the allocator map every large block separately, so that freeing it returns the memory. By
/// default, glibc keeps freed blocks of up to 32 MiB in the arena of each thread.
pub fn map_large_allocations() {
    // SAFETY: takes numbers only, and glibc holds the allocator's lock while it sets the value.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
    }
}

/// Returns the allocator's free pages to the operating system. glibc otherwise keeps those that lie
/// between live blocks. It locks each arena in turn, so call it only after rare, large work.
pub fn release_free_memory() {
    // SAFETY: takes a number only, and glibc holds the lock of each arena while it trims that one.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}

fn sync_file_range(fd: BorrowedFd<'_>, range: Range<u64>, flags: libc::c_uint) -> io::Result<()> {
    let invalid = |_| io::Error::from(io::ErrorKind::InvalidInput);
    let offset = i64::try_from(range.start).map_err(invalid)?;
    let len = i64::try_from(range.end.saturating_sub(range.start)).map_err(invalid)?;
    if len == 0 {
        return Ok(()); // a length of zero would mean "to the end of the file"
    }
    // SAFETY: takes numbers only; `fd` is open for the duration of the call by its lifetime.
    match unsafe { libc::sync_file_range(fd.as_raw_fd(), offset, len, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Takes a write lock on the whole file that belongs to this open file description. Returns false
/// if another description or process holds a record lock on it.
pub(super) fn try_lock_description(fd: BorrowedFd<'_>) -> io::Result<bool> {
    // SAFETY: `flock` has only integer fields. Zeros mean the whole file, and the pid 0 that this
    // kind of lock requires.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = libc::F_WRLCK as libc::c_short;
    // SAFETY: the kernel only reads `lock`, which outlives the call; `fd` is open by its lifetime.
    if unsafe { libc::fcntl(fd.as_raw_fd(), libc::F_OFD_SETLK, &raw const lock) } == 0 {
        return Ok(true);
    }
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        Some(libc::EAGAIN | libc::EACCES) => Ok(false),
        _ => Err(error),
    }
}
