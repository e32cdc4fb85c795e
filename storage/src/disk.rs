//! The disk abstraction under the log: directories, files, and file handles that outlive a request.
//!
//! Paths are relative to the root of one log directory, separated by `/`, and contain no `.` or
//! `..`. Two implementations share one conformance suite (`disk/tests.rs`): [`RealDisk`] on a file
//! system, and [`MemoryDisk`], which drops and tears unsynced writes on demand, determined by a
//! seed.
//!
//! The contract:
//!
//! - `write_at` writes everything or fails. After an error the range's content is undefined.
//! - Written data survives a process crash immediately, and a power failure only after `sync_data`.
//!   A created, renamed or removed name survives a power failure only after `sync_dir` on its
//!   directory.
//! - After a failed `sync_data`, nothing written since the last successful one can be trusted: the
//!   kernel marks those pages clean, so a second sync may succeed without writing the data. Never
//!   retry; poison the log. Such pages outlive the process, so the next process to open the file
//!   calls `forget_clean` before reading. A failed write-back is remembered and fails the next
//!   `sync_data`, although the kernel reports it only once.
//! - `preallocate` reserves space without changing the file's length, so a full disk is reported
//!   then and not at the write.
//! - A view stays valid after its file is truncated, replaced or removed. An implementation that
//!   maps files copies a file with live views before it truncates it.
//! - A [`FileRange`] keeps its descriptor open, however many other files are used in the meantime.
//! - When descriptors run out, idle files are closed. Only if there are none does an open fail
//!   ([`is_out_of_descriptors`]). No other operation fails for that reason. `sync_dir` does
//!   only on a file system that may ignore `syncfs`, if another thread takes its spare descriptor.
//!
//! This layer deliberately has no async, buffering or retries, and knows nothing of segments or
//! checkpoints.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::frame::Body;

use crate::scheduler::{Scheduler, WITHOUT_DEVICE};

mod absent;
mod budget;
mod lock;
pub mod memory;
mod mmap;
mod overlay;
mod real;

#[cfg(test)]
mod tests;

pub use absent::AbsentDisk;
pub use budget::Budget;
pub use lock::{DirectoryLock, LockError};
pub use memory::MemoryDisk;
pub use overlay::OverlayDisk;
pub use real::RealDisk;

/// Whether an open failed for lack of file descriptors or memory. A sync itself never returns this
/// error, so the unsynced data is intact and can be synced later.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let code = error.raw_os_error();
    code == Some(Errno::MFILE.raw_os_error())
        || code == Some(Errno::NFILE.raw_os_error())
        || error
            .get_ref()
            .is_some_and(|inner| inner.is::<NoMemoryToOpen>())
}

/// The error for an open that failed with ENOMEM. The error code alone would not distinguish it
/// from ENOMEM in a sync.
#[derive(Debug, thiserror::Error)]
#[error("out of memory while opening a file")]
pub(crate) struct NoMemoryToOpen;

/// Clones an I/O error, preserving its OS error code.
pub(crate) fn clone_error(error: &io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(code) => io::Error::from_raw_os_error(code),
        None if is_out_of_descriptors(error) => {
            io::Error::new(io::ErrorKind::OutOfMemory, NoMemoryToOpen)
        }
        None => io::Error::new(error.kind(), error.to_string()),
    }
}

/// Below this size, copying is cheaper than mapping; see `docs/contributing/adr/0003` and
/// `scripts/bench views`.
pub const VIEW_BYTES_MIN: u64 = 64 << 10;

/// A length that exceeds that of any file Ottla writes.
pub(crate) const WHOLE_FILE_BYTES: u64 = 1 << 40;

/// One name in a directory. `len_bytes` is zero for directories.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    pub name: String,
    pub is_dir: bool,
    pub len_bytes: u64,
}

/// A permit to keep a file unsynced. It is held until its last clone is dropped.
pub type UnsyncedPermit = Arc<dyn Send + Sync>;

/// One log directory.
pub trait Disk: Send + Sync + 'static {
    /// Creates an empty file; fails with `AlreadyExists` if the name is taken.
    fn create(&self, path: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>>;
    fn exists(&self, path: &str) -> io::Result<bool>;
    /// Creates one directory, or succeeds if it already exists. The parent must exist.
    fn create_dir(&self, path: &str) -> io::Result<()>;
    /// The entries of a directory, sorted by name; `""` is the root.
    fn list(&self, dir: &str) -> io::Result<Vec<DirEntry>>;
    /// Renames atomically. Replaces an existing file at `to`, or an empty directory if `from` is a
    /// directory.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &str) -> io::Result<()>;
    fn remove_dir_all(&self, path: &str) -> io::Result<()>;
    /// Makes the names in a directory survive a power failure; `""` is the root. It needs no free
    /// descriptor, because the caller could not undo its changes to the names.
    fn sync_dir(&self, path: &str) -> io::Result<()>;
    /// Makes all written data survive a power failure. Intended for startup: a failed write of an
    /// earlier process is not reported here, but its data is missing when read after
    /// `forget_clean`. Fails with `Unsupported` where one call is not known to reach every file;
    /// the caller then syncs the files itself.
    fn sync_all(&self) -> io::Result<()> {
        sync_below(self, "")
    }
    /// Makes the files in these folders of the root survive a power failure, and the names in them
    /// and in the root, at the cost of about one sync. Missing folders are skipped. It may miss a
    /// write error, so the caller checks each file with [`DiskFile::finish_write_back`]. Fails with
    /// `Unsupported` if the caller should sync the files itself, as it should for a few folders.
    fn sync_folders(&self, _folders: &[&str]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Returns a file's modification time in milliseconds since 1970, or `None` if it is unknown.
    fn modified_ms(&self, path: &str) -> io::Result<Option<i64>>;
    /// Sets a file's modification time, so that a copy appears as old as its original. This is a
    /// hint.
    fn set_modified_ms(&self, path: &str, modified_ms: i64) -> io::Result<()>;
    /// If very many files are open, closes the descriptors of those unused since the last call.
    /// They are reopened on demand. This is a hint, meant to be called every few seconds. It may
    /// sync the file system in order to close files with unsynced writes. Synced files beyond the
    /// budget are closed as soon as they are not in use.
    fn close_idle(&self) {}
    /// Returns a permit to keep one more file unsynced for a long time. Returns `None` if such a
    /// file must stay open and descriptors are too scarce.
    fn permit_unsynced(&self) -> Option<UnsyncedPermit> {
        Some(Arc::new(()))
    }
    /// Counts how often the limit of open files has closed a file with unsynced writes or denied a
    /// permit.
    fn open_files_exceeded(&self) -> u64 {
        0
    }
    /// Returns the space available to this process, which excludes the file system's reserve.
    fn free_bytes(&self) -> io::Result<u64>;
    /// The size of the whole file system.
    fn total_bytes(&self) -> io::Result<u64>;
    fn scheduler(&self) -> &Scheduler {
        &WITHOUT_DEVICE
    }
}

/// Removes everything in a directory, in the order of the names.
fn remove_entries(disk: &dyn Disk, dir: &str) -> io::Result<()> {
    for entry in disk.list(dir)? {
        let child = format!("{dir}/{}", entry.name);
        if entry.is_dir {
            disk.remove_dir_all(&child)?
        } else {
            disk.remove(&child)?
        }
    }
    Ok(())
}

fn sync_below<D: Disk + ?Sized>(disk: &D, dir: &str) -> io::Result<()> {
    for entry in disk.list(dir)? {
        let path = match dir {
            "" => entry.name,
            _ => format!("{dir}/{}", entry.name),
        };
        if entry.is_dir {
            sync_below(disk, &path)?
        } else {
            disk.open(&path)?.sync_data()?
        }
    }
    disk.sync_dir(dir)
}

/// An open file. It can be shared between threads: every method takes `&self` and an explicit
/// position.
pub trait DiskFile: Send + Sync + 'static {
    /// Writes the parts consecutively, starting at `position`. Writes all bytes or returns an
    /// error.
    fn write_at(&self, position: u64, parts: &[IoSlice<'_>]) -> io::Result<()>;
    /// Reads from `position` into `into`, and returns the number of bytes read. That is less than
    /// the buffer's length only at the end of the file.
    fn read_at(&self, position: u64, into: &mut [u8]) -> io::Result<usize>;
    /// Like `read_at`, but reads only cached bytes and never waits for the disk, so it may return
    /// fewer than the file has. Returns `None` if the first byte is not cached or that cannot be
    /// determined.
    fn read_at_if_resident(&self, position: u64, into: &mut [u8]) -> io::Result<Option<usize>>;
    fn len_bytes(&self) -> io::Result<u64>;
    /// Reserves space for the first `len_bytes` without changing the length. On a full disk nothing
    /// is reserved, and earlier reservations may be released. Must not run concurrently with a
    /// write.
    fn preallocate(&self, len_bytes: u64) -> io::Result<()>;
    /// Like `preallocate`, but a failure keeps the earlier reservation and possibly part of the new
    /// one. Only for a handle returned by [`DiskFile::pin`].
    fn preallocate_more(&self, len_bytes: u64) -> io::Result<()> {
        self.preallocate(len_bytes)
    }
    /// Truncates or zero-extends the file to `len_bytes`, and releases space reserved beyond that.
    fn truncate(&self, len_bytes: u64) -> io::Result<()>;
    /// Like `truncate`, for bytes that no reader has ever seen, so that memory maps of the file
    /// need no protection.
    fn trim(&self, len_bytes: u64) -> io::Result<()> {
        self.truncate(len_bytes)
    }
    fn sync_data(&self) -> io::Result<()>;
    /// Starts write-back of a range without waiting. This is a hint and guarantees nothing.
    fn start_write_back(&self, range: Range<u64>) -> io::Result<()>;
    /// Starts write-back of a range if necessary and waits for it. This does not guarantee
    /// durability, but an error is as serious as a failed sync, and also fails the next sync.
    fn finish_write_back(&self, range: Range<u64>) -> io::Result<()>;
    /// Drops the file's clean pages from the cache, so that the next read returns what the disk
    /// holds. The two can differ after a failed sync of an earlier process. Unsynced writes are
    /// kept. It applies to the whole file, because for a range the kernel keeps the boundary pages.
    fn forget_clean(&self) -> io::Result<()>;
    /// Drops a range that was read once from the cache. This is a hint.
    fn forget_range(&self, range: Range<u64>) -> io::Result<()>;
    /// Returns bytes that are written and will not be rewritten. They are mapped if the range is
    /// large enough and the system allows it, and copied otherwise. Fails with `UnexpectedEof` if
    /// the range extends past the end of the file.
    fn view(&self, range: Range<u64>) -> io::Result<Bytes>;
    /// Whether the whole range is cached. It starts no read, and returns `true` if unknown.
    fn is_resident(&self, range: Range<u64>) -> bool;
    /// Reads a range into the cache and waits for that. This is a hint.
    fn load(&self, _range: Range<u64>) {}
    /// Stops the kernel's read-ahead for this file, which would run on whichever thread reads next
    /// and without a permit. The readers then use [`crate::scheduler::load_ahead`].
    fn stop_read_ahead(&self) {}
    /// Whether the file has no name, and nobody in any process has it open except through this
    /// handle. Only for a handle returned by [`DiskFile::pin`].
    fn is_unreachable(&self) -> bool {
        false
    }
    /// Returns the scheduler of the file's disk.
    fn scheduler(&self) -> &Scheduler {
        &WITHOUT_DEVICE
    }
    /// Enables or disables direct I/O, if the file system supports it. Reads and writes must then
    /// be page-aligned, in memory too. Only for a pinned file that is not shared.
    fn set_direct(&self, _is_direct: bool) {}
    /// Returns the descriptor for `sendfile`, or `None` unless the file is pinned and has one.
    fn fd(&self) -> Option<BorrowedFd<'_>>;
    /// Returns a handle to the same file that keeps the descriptor open while it lives.
    fn pin(self: Arc<Self>) -> io::Result<Arc<dyn DiskFile>>;
    /// Returns how many more files the process can afford to pin. This is a soft limit. Only for a
    /// handle returned by [`DiskFile::pin`].
    fn pins_left(&self) -> usize {
        usize::MAX
    }
}

/// A byte range of a file to be sent to a socket. Created by [`FileRange::new`], which pins the
/// file.
#[derive(Clone)]
pub struct FileRange {
    pub file: Arc<dyn DiskFile>,
    pub position: u64,
    pub len_bytes: u32,
}

impl FileRange {
    pub fn new(file: &Arc<dyn DiskFile>, position: u64, len_bytes: u32) -> io::Result<FileRange> {
        Ok(FileRange {
            file: Arc::clone(file).pin()?,
            position,
            len_bytes,
        })
    }

    /// Returns the descriptor, or `None` on a disk without descriptors. The caller then uses
    /// [`FileRange::read`].
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.file.fd()
    }

    pub fn range(&self) -> Range<u64> {
        self.position..self.position + u64::from(self.len_bytes)
    }

    /// Returns a copy of the range's bytes. Fails with `UnexpectedEof` if the file was truncated.
    pub fn read(&self) -> io::Result<Bytes> {
        read_exact_at(&*self.file, self.range())
    }
}

impl std::fmt::Debug for FileRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FileRange({:?})", self.range())
    }
}

/// The record bytes of a response: in memory, or still in a file.
#[derive(Clone, Debug)]
pub enum RecordData {
    Bytes(Bytes),
    File(FileRange),
}

impl Body for RecordData {
    fn len(&self) -> usize {
        match self {
            RecordData::Bytes(bytes) => bytes.len(),
            RecordData::File(range) => range.len_bytes as usize,
        }
    }
}

/// Reads exactly `range`; `UnexpectedEof` when the file ends before it.
pub fn read_exact_at(file: &dyn DiskFile, range: Range<u64>) -> io::Result<Bytes> {
    let len = usize::try_from(range.end.saturating_sub(range.start))
        .map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    // The length is checked against the file first, so a wrong range does not become a huge buffer.
    if range.end > file.len_bytes()? {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let mut buffer = vec![0; len];
    if file.read_at(range.start, &mut buffer)? < len {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(buffer.into())
}

/// Reads a whole small file; `InvalidData` when it is longer than `max_bytes`.
pub fn read_file(disk: &dyn Disk, path: &str, max_bytes: u64) -> io::Result<Vec<u8>> {
    let file = disk.open(path)?;
    let len_bytes = file.len_bytes()?;
    if len_bytes > max_bytes {
        let message =
            format!("{path} is {len_bytes} bytes long, which exceeds the limit of {max_bytes}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    let mut content = vec![0; len_bytes as usize];
    let read = file.read_at(0, &mut content)?;
    content.truncate(read);
    Ok(content)
}

/// Replaces a small file atomically: after a crash it has either the old or the new content. The
/// caller must serialise writers of the same path, because they share `PATH.tmp`.
pub fn write_file_atomically(disk: &dyn Disk, path: &str, content: &[u8]) -> io::Result<()> {
    let temporary = format!("{path}.tmp");
    remove_if_exists(disk, &temporary)?;
    let file = disk.create(&temporary)?;
    file.write_at(0, &[IoSlice::new(content)])?;
    file.sync_data()?;
    disk.rename(&temporary, path)?;
    disk.sync_dir(parent(path))
}

/// Replaces a file's content and syncs it. A crash may leave the file empty or torn.
pub(crate) fn write_file_in_place(disk: &dyn Disk, path: &str, content: &[u8]) -> io::Result<()> {
    let file = open_empty(disk, path)?;
    file.write_at(0, &[IoSlice::new(content)])?;
    file.sync_data()
}

/// Creates a file, or opens it and discards its content.
pub fn open_empty(disk: &dyn Disk, path: &str) -> io::Result<Arc<dyn DiskFile>> {
    let file = open_or_create(disk, path)?;
    file.truncate(0)?;
    Ok(file)
}

pub(crate) fn open_or_create(disk: &dyn Disk, path: &str) -> io::Result<Arc<dyn DiskFile>> {
    match disk.create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => disk.open(path),
        other => other,
    }
}

pub(crate) fn remove_if_exists(disk: &dyn Disk, path: &str) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// The directory part of a path; `""` for a name in the root.
pub fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

/// Rejects a path that would escape the root. Paths come from Ottla's own layout code, so this only
/// guards against bugs.
pub(crate) fn check_path(path: &str) -> io::Result<()> {
    let sound =
        |part: &str| !part.is_empty() && part != "." && part != ".." && !part.contains('\0');
    if path.is_empty() || path.split('/').all(sound) {
        return Ok(());
    }
    let message = format!("the path {path:?} is not inside a log directory");
    Err(io::Error::new(io::ErrorKind::InvalidInput, message))
}
