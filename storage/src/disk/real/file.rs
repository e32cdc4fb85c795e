//! One file of the real disk: its path, a descriptor that is opened and closed on demand, and the
//! maps of its chunks that are in use.
//!
//! Invariants:
//!
//! - A descriptor is closed only while it is unused. If it has unsynced writes, they are synced
//!   first, or the next sync of the file depends on a later `syncfs` (`disk/real/syncfs.rs`).
//!   So a write-back error cannot be lost between a close and the next open.
//! - After a failed sync or write-back, every later or concurrent sync of the file fails too,
//!   because the kernel reports an error only once per descriptor.
//! - Lock order: `maps`, then the disk's registry, then `path` and `open`, then `sync_lock`.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IoSlice};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use ottla_os::CachedRead;
use rustix::fs::OFlags;
use rustix::io::Errno;

use super::super::budget::{Evict, Permit};
use super::super::mmap::{self, Map, chunk_start};
use super::super::{DiskFile, VIEW_BYTES_MIN, WHOLE_FILE_BYTES, parent, read_exact_at};
use super::Shared;
use crate::scheduler::Scheduler;
use crate::sync::{AtomicBool, AtomicU64, AtomicUsize, Mutex};

/// The size of one request to read ahead. The kernel cuts a request to the device's read-ahead
/// window, and this is its default.
const READ_AHEAD_STEP_BYTES: u64 = 128 << 10;
/// The kernel takes at most this many parts in one call (UIO_MAXIOV).
const PARTS_MAX: usize = 1024;
const COPY_SIZE_BYTES: usize = 1 << 20;
/// Errors that mean a write-back never started and the pages are unchanged: out of memory,
/// interrupted by a signal, or a call that the kernel or a sandbox does not support.
const NOT_BEGUN: [Errno; 7] = [
    Errno::NOMEM,
    Errno::AGAIN,
    Errno::INTR,
    Errno::NOSYS,
    Errno::OPNOTSUPP,
    Errno::INVAL,
    Errno::PERM,
];

pub(super) struct RealFile {
    weak_self: Weak<RealFile>,
    shared: Arc<Shared>,
    path: Mutex<String>,
    removed: AtomicBool,
    /// Set once this process has created or synced the file, so that any data of an earlier process
    /// is on disk.
    synced: AtomicBool,
    sync_failed: AtomicBool,
    /// The number of the `syncfs` that covers the writes of closed descriptors, or 0. It is set
    /// while `open` is locked.
    awaited_syncfs: AtomicU64,
    /// Held during a system call that can report a write error.
    sync_lock: Mutex<()>,
    last_used: AtomicU64,
    open: Mutex<Option<Arc<OpenFile>>>,
    maps: Mutex<BTreeMap<u64, Weak<Map>>>,
}

/// An open descriptor, counted by the budget.
pub(super) struct OpenFile {
    descriptor: OwnedFd,
    writable: bool,
    /// Whether this descriptor was written to since its last sync began. The flag is per
    /// descriptor, because a truncation may replace the descriptor while the old one is being
    /// synced.
    dirty: AtomicBool,
    /// The number of [`PinnedFile`]s. The budget counts them as one descriptor.
    pins: AtomicUsize,
    /// Whether the kernel reads ahead for this descriptor.
    reads_ahead: AtomicBool,
    _permit: Permit,
}

impl OpenFile {
    pub(super) fn new(descriptor: OwnedFd, writable: bool, permit: Permit) -> OpenFile {
        OpenFile {
            descriptor,
            writable,
            dirty: AtomicBool::new(false),
            pins: AtomicUsize::new(0),
            reads_ahead: AtomicBool::new(true),
            _permit: permit,
        }
    }

    /// Opens an existing file for reading and writing, or only for reading on a read-only file
    /// system.
    pub(super) fn open(shared: &Shared, path: &str, permit: Permit) -> io::Result<OpenFile> {
        match shared.open_file(path, OFlags::RDWR) {
            Ok(descriptor) => Ok(OpenFile::new(descriptor, true, permit)),
            Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => Ok(OpenFile::new(
                shared.open_file(path, OFlags::RDONLY)?,
                false,
                permit,
            )),
            Err(error) => Err(error),
        }
    }

    /// Reads cached bytes with a single call. Cached bytes after a gap are not worth a second one.
    fn read_if_resident(&self, position: u64, into: &mut [u8]) -> io::Result<Option<usize>> {
        match ottla_os::read_cached(self.descriptor.as_fd(), position, into)? {
            CachedRead::Read(read) => Ok(Some(read)),
            CachedRead::NotCached | CachedRead::Unsupported => Ok(None),
        }
    }

    fn stop_read_ahead(&self) {
        if self.reads_ahead.swap(false, Relaxed) {
            ottla_os::stop_read_ahead(self.descriptor.as_fd());
        }
    }

    /// Hands the reads of a whole range to the device, and waits for none of them.
    fn start_reads(&self, range: Range<u64>) {
        for start in range.clone().step_by(READ_AHEAD_STEP_BYTES as usize) {
            let end = range.end.min(start + READ_AHEAD_STEP_BYTES);
            ottla_os::start_read(self.descriptor.as_fd(), start..end);
        }
    }

    fn len_bytes(&self) -> io::Result<u64> {
        let stat = rustix::fs::fstat(&self.descriptor)?;
        Ok(u64::try_from(stat.st_size).unwrap_or(0))
    }

    /// Whether a `syncfs` of the root reaches this file.
    fn is_on_device_of(&self, shared: &Shared) -> bool {
        rustix::fs::fstat(&self.descriptor).is_ok_and(|stat| stat.st_dev == shared.device)
    }

    fn to_write(&self) -> io::Result<&OwnedFd> {
        if self.writable {
            Ok(&self.descriptor)
        } else {
            Err(ErrorKind::ReadOnlyFilesystem.into())
        }
    }
}

impl RealFile {
    pub(super) fn new(shared: &Arc<Shared>, path: &str) -> Arc<RealFile> {
        Arc::new_cyclic(|weak_self| RealFile {
            weak_self: Weak::clone(weak_self),
            shared: Arc::clone(shared),
            path: Mutex::new(path.to_owned()),
            removed: AtomicBool::new(false),
            synced: AtomicBool::new(false),
            sync_failed: AtomicBool::new(false),
            awaited_syncfs: AtomicU64::new(0),
            sync_lock: Mutex::new(()),
            last_used: AtomicU64::new(shared.budget.files.now()),
            open: Mutex::default(),
            maps: Mutex::default(),
        })
    }

    /// Acquires a permit for one descriptor of this file. Takes none of this file's locks, but may
    /// run evictions.
    pub(super) fn permit(&self) -> Permit {
        let weak_self: Weak<RealFile> = Weak::clone(&self.weak_self);
        self.shared.budget.files.acquire(weak_self)
    }

    pub(super) fn set_open(&self, file: OpenFile) {
        *self.open.lock() = Some(Arc::new(file));
    }

    pub(super) fn set_synced(&self) {
        self.synced.store(true, Relaxed);
    }

    pub(super) fn set_path(&self, path: &str) {
        path.clone_into(&mut self.path.lock());
    }

    /// Marks the file's name as removed or reused, so that the file can no longer be reopened.
    pub(super) fn set_removed(&self) {
        self.removed.store(true, Relaxed);
    }

    fn opened(&self) -> io::Result<Arc<OpenFile>> {
        self.last_used
            .store(self.shared.budget.files.now(), Relaxed);
        if let Some(file) = &*self.open.lock() {
            return Ok(Arc::clone(file));
        }
        self.shared.with_eviction_retry(|| {
            let permit = self.permit();
            // The registry is held so that a rename cannot come between the path and the open.
            let _registry = self.shared.registry.lock();
            let mut open = self.open.lock();
            if let Some(file) = &*open {
                return Ok(Arc::clone(file));
            }
            if self.removed.load(Relaxed) {
                return Err(ErrorKind::NotFound.into());
            }
            let file = Arc::new(OpenFile::open(&self.shared, &self.path.lock(), permit)?);
            *open = Some(Arc::clone(&file));
            Ok(file)
        })
    }

    /// Whether the file is closed, and needs no sync except the `syncfs` that it may await.
    fn is_closed_and_synced(&self) -> bool {
        self.synced.load(Relaxed) && !self.sync_failed.load(Relaxed) && self.open.lock().is_none()
    }

    /// Returns the chunk's live map, or creates one. Maps are not cached, because a sequential
    /// reader requests the next range before it drops the previous one.
    fn map(&self, position: u64) -> io::Result<Arc<Map>> {
        let start = chunk_start(position);
        // Hold the lock, because a concurrent truncation must see every live map.
        let mut maps = self.maps.lock();
        if let Some(map) = maps.get(&start).and_then(Weak::upgrade) {
            return Ok(map);
        }
        let permit = self.shared.budget.maps.take();
        let permit = permit.ok_or(ErrorKind::OutOfMemory)?;
        let file = self.opened()?;
        let new = Arc::new(Map::new(file.descriptor.as_fd(), start, permit)?);
        maps.retain(|_, map| map.strong_count() > 0);
        maps.insert(start, Arc::downgrade(&new));
        Ok(new)
    }

    /// Copies the first `len_bytes` to a new, synced file under the same name. Existing views keep
    /// the old file.
    fn replace_by_copy(&self, old: &OpenFile, len_bytes: u64) -> io::Result<()> {
        self.shared
            .with_eviction_retry(|| self.try_to_replace(old, len_bytes))
    }

    fn try_to_replace(&self, old: &OpenFile, len_bytes: u64) -> io::Result<()> {
        let permit = self.permit();
        let _registry = self.shared.registry.lock();
        if self.removed.load(Relaxed) {
            return Err(ErrorKind::NotFound.into());
        }
        let path = self.path.lock();
        let temporary = format!("{path}.truncating");
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC;
        let new = OpenFile::new(self.shared.open_file(&temporary, flags)?, true, permit);
        copy(old, &new, len_bytes)?;
        ottla_os::sync_data(new.descriptor.as_fd())?;
        let root = &self.shared.root;
        rustix::fs::renameat(root, &temporary, root, &*path)?;
        self.shared.sync_dir(parent(&path))?;
        *self.open.lock() = Some(Arc::new(new));
        Ok(())
    }

    fn read_into(&self, file: &OpenFile, position: u64, into: &mut [u8]) -> io::Result<usize> {
        // Without read-ahead, the kernel would read a walk over batch headers page by page.
        let end = position + into.len() as u64;
        if !file.reads_ahead.load(Relaxed)
            && !ottla_os::is_cached(file.descriptor.as_fd(), position..end)
        {
            file.start_reads(position..end.max(position + READ_AHEAD_STEP_BYTES));
        }
        let mut filled = 0;
        while filled < into.len() {
            let at = position + filled as u64;
            match rustix::io::pread(&file.descriptor, &mut into[filled..], at) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(filled)
    }

    fn sync(&self, file: &OpenFile) -> io::Result<()> {
        self.check_writes(|| {
            // Clear the dirty flag first, so that a write during the sync sets it again.
            file.dirty.store(false, Relaxed);
            ottla_os::sync_data(file.descriptor.as_fd())?;
            self.set_synced();
            Ok(())
        })
    }

    /// Runs a system call that can report a lost write. The kernel reports that only once per
    /// descriptor, to the first sync or write-back wait. The calls are therefore serialised and a
    /// failure is remembered, so that no other caller mistakes the missing error for success.
    fn check_writes(&self, check_writes: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let _alone = self.sync_lock.lock();
        if self.sync_failed.load(Relaxed) {
            return Err(Errno::IO.into());
        }
        check_writes().inspect_err(|_| self.sync_failed.store(true, Relaxed))
    }

    /// Starts write-back of a range. If the call reports a write error, the kernel will not report
    /// it again, so it is remembered.
    fn begin_write_back(&self, file: &OpenFile, range: Range<u64>) -> io::Result<()> {
        let begun = ottla_os::start_write_back(file.descriptor.as_fd(), range);
        begun.inspect_err(|error| {
            let made = Errno::from_io_error(error);
            if made.is_some_and(|error| !NOT_BEGUN.contains(&error)) {
                self.sync_failed.store(true, Relaxed);
            }
        })
    }

    fn wait_for_write_back(&self, file: &OpenFile, range: Range<u64>) -> io::Result<()> {
        // A range beyond every file has nothing to write, and only asks for errors.
        if range.start < WHOLE_FILE_BYTES {
            self.begin_write_back(file, range.clone())?;
        }
        self.check_writes(|| ottla_os::wait_for_write_back(file.descriptor.as_fd(), range))
    }

    /// Syncs open files with one `syncfs`. A file that it does not reach, or whose descriptor
    /// reports an error, stays unsynced.
    pub(super) fn sync_together(files: &[Arc<RealFile>], shared: &Shared) {
        let mut begun = Vec::new();
        for file in files.iter().filter(|file| !file.sync_failed.load(Relaxed)) {
            // The clone prevents an eviction while the flag is clear and the sync is unfinished.
            let open = file.open.lock().clone();
            if let Some(open) = open.filter(|open| open.is_on_device_of(shared)) {
                open.dirty.store(false, Relaxed);
                begun.push((file, open));
            }
        }
        let is_synced = !begun.is_empty() && shared.syncfs.run(&shared.root).is_ok();
        for (file, open) in begun {
            let beyond_end = WHOLE_FILE_BYTES..WHOLE_FILE_BYTES + 1;
            if is_synced && file.wait_for_write_back(&open, beyond_end).is_ok() {
                file.set_synced();
            } else {
                open.dirty.store(true, Relaxed);
            }
        }
    }

    /// Closes the descriptor if it is clean and unused since the budget's logical time `since`.
    /// Returns true if it was closed.
    pub(super) fn close_if_idle(&self, since: u64) -> bool {
        self.last_used() < since && !self.is_costly() && self.evict()
    }
}

impl Evict for RealFile {
    fn last_used(&self) -> u64 {
        self.last_used.load(Relaxed)
    }

    fn is_costly(&self) -> bool {
        let open = self.open.try_lock();
        open.is_some_and(|open| open.as_ref().is_some_and(|file| file.dirty.load(Relaxed)))
    }

    fn prepare(&self) {
        if self.shared.syncfs.next_number().is_none()
            && let Some(open) = self.open.try_lock()
            && let Some(file) = &*open
            && file.dirty.load(Relaxed)
        {
            // Starting the write-back is only a hint. The sync reports any failure.
            let _ = self.begin_write_back(file, 0..WHOLE_FILE_BYTES);
        }
    }

    fn evict(&self) -> bool {
        let Some(mut open) = self.open.try_lock() else {
            return false;
        };
        let Some(file) = &*open else { return false };
        if Arc::strong_count(file) > 1 || self.removed.load(Relaxed) {
            return false;
        }
        if file.dirty.load(Relaxed) {
            let number = self.shared.syncfs.next_number();
            match number.filter(|_| file.is_on_device_of(&self.shared)) {
                Some(number) => self.awaited_syncfs.store(number, Relaxed),
                // A failed sync is remembered and reported by the next one.
                None if self.sync(file).is_err() => return false,
                None => {}
            }
            self.shared.exceeded.fetch_add(1, Relaxed);
        }
        *open = None;
        true
    }
}

impl Drop for RealFile {
    fn drop(&mut self) {
        if *self.removed.get_mut() {
            return;
        }
        let mut registry = self.shared.registry.lock();
        let path = self.path.get_mut();
        if registry
            .get(path)
            .is_some_and(|known| Weak::ptr_eq(known, &self.weak_self))
        {
            registry.remove(path);
        }
    }
}

impl DiskFile for RealFile {
    fn write_at(&self, position: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        let file = self.opened()?;
        let result = write_all(file.to_write()?, position, parts);
        // Set the flag after the write. No eviction can intervene, because `file` is in use.
        file.dirty.store(true, Relaxed);
        result
    }

    fn read_at(&self, position: u64, into: &mut [u8]) -> io::Result<usize> {
        self.read_into(&*self.opened()?, position, into)
    }

    fn read_at_if_resident(&self, position: u64, into: &mut [u8]) -> io::Result<Option<usize>> {
        self.last_used
            .store(self.shared.budget.files.now(), Relaxed);
        // Opening the file, or waiting for another thread to open it, could block on the disk.
        let open = self.open.try_lock().and_then(|open| open.clone());
        match open {
            Some(file) => file.read_if_resident(position, into),
            None => Ok(None),
        }
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.opened()?.len_bytes()
    }

    fn preallocate(&self, len_bytes: u64) -> io::Result<()> {
        let file = self.opened()?;
        match ottla_os::reserve(file.to_write()?.as_fd(), len_bytes) {
            Ok(()) => Ok(()),
            // ext4 keeps a partial reservation, which would leave the disk full for all other
            // files, so release it.
            Err(error @ Errno::NOSPC) => {
                rustix::fs::ftruncate(file.to_write()?, file.len_bytes()?)?;
                Err(error.into())
            }
            Err(error) => Err(error.into()),
        }
    }

    fn truncate(&self, len_bytes: u64) -> io::Result<()> {
        let file = self.opened()?;
        let descriptor = file.to_write()?;
        // Hold the lock to the end, because a map created in the meantime would refer to the old
        // file.
        let mut maps = self.maps.lock();
        let cut = |start: u64| start + mmap::CHUNK_SIZE_BYTES > len_bytes;
        let is_seen = |(start, map): (&u64, &Weak<Map>)| cut(*start) && map.strong_count() > 0;
        if maps.iter().any(is_seen) && len_bytes < file.len_bytes()? {
            maps.clear(); // the chunks before the truncation point also belong to the old file
            return self.replace_by_copy(&file, len_bytes);
        }
        rustix::fs::ftruncate(descriptor, len_bytes)?;
        file.dirty.store(true, Relaxed);
        Ok(())
    }

    fn trim(&self, len_bytes: u64) -> io::Result<()> {
        let file = self.opened()?;
        rustix::fs::ftruncate(file.to_write()?, len_bytes)?;
        file.dirty.store(true, Relaxed);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        if !self.is_closed_and_synced() {
            match self.opened() {
                Ok(file) => self.sync(&file)?,
                // The file was removed and its descriptor is closed, so no data is left to sync.
                Err(_) if self.removed.load(Relaxed) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        // This comes last, because the descriptor may have been closed just before the check above.
        let number = self.awaited_syncfs.load(Relaxed);
        self.shared.syncfs.run_through(number, &self.shared.root)
    }

    fn start_write_back(&self, range: Range<u64>) -> io::Result<()> {
        let file = self.opened()?;
        self.begin_write_back(&file, range)
    }

    fn finish_write_back(&self, range: Range<u64>) -> io::Result<()> {
        if !self.is_closed_and_synced() {
            self.wait_for_write_back(&*self.opened()?, range)?;
        }
        self.shared.syncfs.check(self.awaited_syncfs.load(Relaxed))
    }

    fn forget_clean(&self) -> io::Result<()> {
        let file = self.opened()?;
        ottla_os::drop_cached(file.descriptor.as_fd(), 0, None)
    }

    fn forget_range(&self, range: Range<u64>) -> io::Result<()> {
        let Some(len) = NonZeroU64::new(range.end.saturating_sub(range.start)) else {
            return Ok(());
        };
        let file = self.opened()?;
        ottla_os::drop_cached(file.descriptor.as_fd(), range.start, Some(len))
    }

    fn view(&self, range: Range<u64>) -> io::Result<Bytes> {
        let len_bytes = range.end.saturating_sub(range.start);
        if range.end > self.len_bytes()? {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let one_chunk = range.end <= chunk_start(range.start) + mmap::CHUNK_SIZE_BYTES;
        if len_bytes >= VIEW_BYTES_MIN && one_chunk && !ottla_os::IS_PORTABLE {
            // If mapping fails for any reason, the read below either succeeds or reports the cause.
            let mapped = self
                .map(range.start)
                .and_then(|map| map.view(range.clone()));
            // The file may have been truncated since its length was checked, and the next append
            // would then write into the view's last page. From now on the map prevents truncation
            // in place.
            if let Ok(bytes) = mapped
                && range.end <= self.len_bytes()?
            {
                return Ok(bytes);
            }
        }
        read_exact_at(self, range)
    }

    fn is_resident(&self, range: Range<u64>) -> bool {
        let Ok(file) = self.opened() else { return true };
        ottla_os::is_cached(file.descriptor.as_fd(), range)
    }

    fn load(&self, range: Range<u64>) {
        if let Ok(file) = self.opened() {
            file.stop_read_ahead();
            file.start_reads(range.clone());
            // Reading a byte waits for its request.
            let last = range.end.checked_sub(1);
            for position in range.step_by(READ_AHEAD_STEP_BYTES as usize).chain(last) {
                let _ = rustix::io::pread(&file.descriptor, &mut [0], position);
            }
        }
    }

    fn stop_read_ahead(&self) {
        if let Ok(file) = self.opened() {
            file.stop_read_ahead();
        }
    }

    fn scheduler(&self) -> &Scheduler {
        &self.shared.scheduler
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None // the descriptor may be closed at any time; only a pinned file exposes one
    }

    fn pin(self: Arc<Self>) -> io::Result<Arc<dyn DiskFile>> {
        let open = self.opened()?;
        if open.pins.fetch_add(1, Relaxed) == 0 {
            self.shared.budget.pinned.fetch_add(1, Relaxed);
        }
        Ok(Arc::new(PinnedFile { file: self, open }))
    }
}

/// A file whose descriptor stays open.
struct PinnedFile {
    file: Arc<RealFile>,
    open: Arc<OpenFile>,
}

impl Drop for PinnedFile {
    fn drop(&mut self) {
        if self.open.pins.fetch_sub(1, Relaxed) == 1 {
            self.file.shared.budget.pinned.fetch_sub(1, Relaxed);
        }
    }
}

impl DiskFile for PinnedFile {
    fn write_at(&self, position: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        self.file.write_at(position, parts)
    }
    fn read_at(&self, position: u64, into: &mut [u8]) -> io::Result<usize> {
        self.file.read_into(&self.open, position, into)
    }
    fn read_at_if_resident(&self, position: u64, into: &mut [u8]) -> io::Result<Option<usize>> {
        self.open.read_if_resident(position, into)
    }
    fn len_bytes(&self) -> io::Result<u64> {
        self.open.len_bytes()
    }
    fn preallocate(&self, len_bytes: u64) -> io::Result<()> {
        self.file.preallocate(len_bytes)
    }
    fn truncate(&self, len_bytes: u64) -> io::Result<()> {
        self.file.truncate(len_bytes)
    }
    fn trim(&self, len_bytes: u64) -> io::Result<()> {
        self.file.trim(len_bytes)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }
    fn start_write_back(&self, range: Range<u64>) -> io::Result<()> {
        self.file.start_write_back(range)
    }
    fn finish_write_back(&self, range: Range<u64>) -> io::Result<()> {
        self.file.finish_write_back(range)
    }
    fn forget_clean(&self) -> io::Result<()> {
        self.file.forget_clean()
    }

    fn forget_range(&self, range: Range<u64>) -> io::Result<()> {
        self.file.forget_range(range)
    }
    fn view(&self, range: Range<u64>) -> io::Result<Bytes> {
        self.file.view(range)
    }
    fn is_resident(&self, range: Range<u64>) -> bool {
        self.file.is_resident(range)
    }
    fn load(&self, range: Range<u64>) {
        self.file.load(range);
    }
    fn stop_read_ahead(&self) {
        self.open.stop_read_ahead();
    }
    fn is_unreachable(&self) -> bool {
        let descriptor = self.open.descriptor.as_fd();
        // A file without a name cannot get a new user, so the answer stays true.
        self.file.removed.load(Relaxed)
            && Arc::strong_count(&self.file) == 1
            && (self.file.maps.lock().values()).all(|map| map.strong_count() == 0)
            && rustix::fs::fstat(descriptor).is_ok_and(|stat| stat.st_nlink == 0)
            && ottla_os::is_only_descriptor(descriptor)
    }
    fn scheduler(&self) -> &Scheduler {
        self.file.scheduler()
    }
    fn preallocate_more(&self, len_bytes: u64) -> io::Result<()> {
        Ok(ottla_os::reserve(self.open.to_write()?.as_fd(), len_bytes)?)
    }
    fn set_direct(&self, is_direct: bool) {
        ottla_os::set_direct(self.open.descriptor.as_fd(), is_direct);
    }
    fn fd(&self) -> Option<BorrowedFd<'_>> {
        Some(self.open.descriptor.as_fd())
    }
    fn pin(self: Arc<Self>) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self)
    }
    fn pins_left(&self) -> usize {
        self.file.shared.budget.pins_left()
    }
}

/// Writes everything, in as few calls as the kernel allows.
fn write_all(to: &OwnedFd, mut position: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
    for group in parts.chunks(PARTS_MAX) {
        let mut wanted: usize = group.iter().map(|part| part.len()).sum();
        if wanted == 0 {
            continue;
        }
        let mut written = write_some(to, position, group)?;
        position += written as u64;
        if written == wanted {
            continue;
        }
        // A short write is rare: a signal, or a full disk. Continue from where it stopped, which
        // reports any error.
        let mut copied = group.to_vec();
        let mut rest = copied.as_mut_slice();
        while written < wanted {
            IoSlice::advance_slices(&mut rest, written);
            wanted -= written;
            written = write_some(to, position, rest)?;
            position += written as u64;
        }
    }
    Ok(())
}

fn write_some(to: &OwnedFd, position: u64, parts: &[IoSlice<'_>]) -> io::Result<usize> {
    loop {
        let result = match parts {
            [part] => rustix::io::pwrite(to, part, position),
            _ => rustix::io::pwritev(to, parts, position),
        };
        match result {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => return Ok(written),
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

fn copy(from: &OpenFile, to: &OpenFile, len_bytes: u64) -> io::Result<()> {
    let mut buffer = vec![0; COPY_SIZE_BYTES];
    let mut position = 0;
    while position < len_bytes {
        let wanted = (len_bytes - position).min(COPY_SIZE_BYTES as u64) as usize;
        let read = match rustix::io::pread(&from.descriptor, &mut buffer[..wanted], position) {
            Err(Errno::INTR) => continue,
            other => other?,
        };
        if read == 0 {
            break;
        }
        write_all(&to.descriptor, position, &[IoSlice::new(&buffer[..read])])?;
        position += read as u64;
    }
    Ok(rustix::fs::ftruncate(&to.descriptor, len_bytes)?)
}

#[cfg(test)]
mod schedules;
