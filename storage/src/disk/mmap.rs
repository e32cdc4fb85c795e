//! Read-only memory maps of sealed file ranges, exposed as `Bytes`. This is the only `unsafe` code
//! outside `storage/os/`.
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
use memmap2::{Mmap, MmapOptions};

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
        ottla_os::populate(&self.map, start..end)?;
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
