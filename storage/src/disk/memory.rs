//! An in-memory disk with seeded power failures, for the simulator and tests. Without the fault
//! model it also serves a broker that is configured to store nothing.
//!
//! It holds a tree of directories and files, each with its visible state and the state that would
//! survive a power failure. After a crash all earlier handles fail, because the process that held
//! them is gone.
//!
//! The model is stricter than ext4: syncing a file does not sync its name, the names in a directory
//! survive independently of each other, and unsynced writes survive in any combination, torn at 512
//! bytes, 4 KiB or single bytes. The same seed and operations give the same outcome, which
//! [`MemoryDisk::trace_hash`] verifies. Syncs can be made to block until released. Time and slow
//! operations are deliberately not modelled.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::{DirEntry, Disk, DiskFile};
use crate::scheduler::Scheduler;

mod content;
mod faults;
mod tree;

#[cfg(test)]
mod tests;

use content::Content;
pub use faults::{Crash, InjectedError, Injection, Operation};
use faults::{CrashPlan, Faults};
use tree::{Node, Tree};

/// A disk in memory. Clones share the content.
#[derive(Clone)]
pub struct MemoryDisk {
    shared: Arc<Shared>,
}

struct Shared {
    /// Whether the fault model is enabled. If not, nothing is recorded for crashes and no fault can
    /// be injected.
    tracked: bool,
    resident: AtomicBool,
    cache_misses: CacheMisses,
    /// Incremented by each crash; a handle of an older generation is dead.
    generation: AtomicU64,
    state: Mutex<State>,
    /// While true, syncs of files and directories block.
    hangs: Mutex<bool>,
    /// How long each of these syncs takes otherwise.
    sync_time: Mutex<Duration>,
    resumed: Condvar,
    scheduler: Scheduler,
}

/// The simulation of page cache misses.
#[derive(Default)]
struct CacheMisses {
    every: AtomicU64,
    drawn: AtomicU64,
    waiting_reads: AtomicU64,
}

impl CacheMisses {
    fn is_miss(&self) -> bool {
        let every = self.every.load(Relaxed);
        if every == 0 {
            return false;
        }
        // A mixed Weyl sequence is random enough to simulate a page cache.
        let step = 0x9E37_79B9_7F4A_7C15_u64;
        let drawn = self.drawn.fetch_add(step, Relaxed).wrapping_add(step);
        let mixed = (drawn ^ (drawn >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        (mixed ^ (mixed >> 27)).is_multiple_of(every)
    }
}

struct State {
    tree: Tree,
    faults: Faults,
}

struct MemoryFile {
    shared: Arc<Shared>,
    generation: u64,
    path: String,
    content: Arc<Mutex<Content>>,
}

impl Shared {
    fn wait_while_hanging(&self) {
        let sync_time = *self.sync_time.lock();
        let mut hangs = self.hangs.lock();
        if !sync_time.is_zero() {
            self.resumed.wait_for(&mut hangs, sync_time);
        }
        while *hangs {
            self.resumed.wait(&mut hangs);
        }
    }
}

impl Default for MemoryDisk {
    fn default() -> MemoryDisk {
        MemoryDisk::new()
    }
}

impl MemoryDisk {
    /// A disk with the full fault model and seed 0.
    pub fn new() -> MemoryDisk {
        MemoryDisk::with_seed(0)
    }

    /// Creates a disk whose `seed` determines what a failed sync leaves on it. A crash has its own
    /// seed.
    pub fn with_seed(seed: u64) -> MemoryDisk {
        MemoryDisk::build(true, seed)
    }

    /// Creates a disk for real use rather than tests: it has no fault model, and syncs are free.
    pub fn volatile() -> MemoryDisk {
        MemoryDisk::build(false, 0)
    }

    fn build(tracked: bool, seed: u64) -> MemoryDisk {
        let state = State {
            tree: Tree::new(tracked),
            faults: Faults::new(seed),
        };
        MemoryDisk {
            shared: Arc::new(Shared {
                scheduler: Scheduler::default(),
                tracked,
                resident: AtomicBool::new(true),
                cache_misses: CacheMisses::default(),
                generation: AtomicU64::new(0),
                state: Mutex::new(state),
                hangs: Mutex::new(false),
                sync_time: Mutex::default(),
                resumed: Condvar::new(),
            }),
        }
    }

    /// Simulates a process crash or power failure, and a restart. Earlier handles fail from now on,
    /// and injected errors and a pending [`MemoryDisk::halt_after`] are cleared.
    pub fn crash(&self, crash: Crash) {
        assert!(
            self.shared.tracked,
            "a volatile disk cannot simulate a crash"
        );
        self.shared.generation.fetch_add(1, Relaxed);
        let state = &mut *self.shared.state.lock();
        state.faults.restart();
        if let Some(mut plan) = CrashPlan::new(crash, state.faults.operations) {
            state.tree.crash(&mut plan);
        }
        state.faults.trace(b'!', "", &[]);
    }

    /// How many operations that change the disk have succeeded or failed so far.
    pub fn operations(&self) -> u64 {
        self.shared.state.lock().faults.operations
    }

    /// Allows `count` more modifying operations. Every later operation fails as if the process had
    /// died, until [`MemoryDisk::crash`]. To test every crash point of a scenario, run it once,
    /// take the difference of [`MemoryDisk::operations`], and run it again for each count.
    pub fn halt_after(&self, count: u64) {
        self.shared.state.lock().faults.halt_after(count);
    }

    /// Whether [`MemoryDisk::halt_after`] has taken effect.
    pub fn halted(&self) -> bool {
        self.shared.state.lock().faults.halted
    }

    pub fn inject(&self, injection: Injection) {
        self.shared.state.lock().faults.injections.push(injection);
    }

    pub fn clear_injections(&self) {
        self.shared.state.lock().faults.injections.clear();
    }

    /// While set, every modifying operation fails with `ReadOnlyFilesystem`.
    pub fn set_read_only(&self, read_only: bool) {
        self.shared.state.lock().faults.read_only = read_only;
    }

    /// While set, names keep their case but lookups ignore it, as on macOS by default.
    pub fn set_ignores_case(&self, ignores_case: bool) {
        self.shared.state.lock().tree.ignores_case = ignores_case;
    }

    /// Simulates a stalled disk: while set, syncs of files and directories block.
    pub fn set_hanging(&self, hangs: bool) {
        *self.shared.hangs.lock() = hangs;
        self.shared.resumed.notify_all();
    }

    /// Simulates a slow disk: each sync of a file or a directory blocks for this long.
    pub fn set_sync_time(&self, time: Duration) {
        *self.shared.sync_time.lock() = time;
    }

    /// Writes and reservations beyond the capacity fail with `StorageFull`.
    pub fn set_capacity_bytes(&self, capacity_bytes: Option<u64>) {
        self.shared.state.lock().faults.capacity_bytes = capacity_bytes;
    }

    /// Sets the result of `is_resident`, and whether non-blocking reads find any data.
    pub fn set_resident(&self, resident: bool) {
        self.shared.resident.store(resident, Relaxed);
    }

    /// Makes one in `every` non-blocking reads miss the cache, chosen by `seed`. 0 disables this.
    pub fn set_cold_every(&self, every: u64, seed: u64) {
        self.shared.cache_misses.drawn.store(seed, Relaxed);
        self.shared.cache_misses.every.store(every, Relaxed);
    }

    /// Returns the number of blocking reads so far, which would have waited for a real disk if
    /// nothing was cached.
    pub fn waiting_reads(&self) -> u64 {
        self.shared.cache_misses.waiting_reads.load(Relaxed)
    }

    /// Silently changes bytes, both synced and unsynced, to simulate bit rot or a misdirected
    /// write. It is not counted as an operation, and no fault applies to it.
    pub fn corrupt(&self, path: &str, position: u64, bytes: &[u8]) -> io::Result<()> {
        let content = self.shared.state.lock().tree.file(path)?;
        content.lock().overwrite(position, bytes);
        Ok(())
    }

    /// Returns a hash of all operations on this disk, which is equal for equal histories.
    pub fn trace_hash(&self) -> u64 {
        self.shared.state.lock().faults.trace_hash
    }

    fn handle(&self, path: &str, content: Arc<Mutex<Content>>) -> Arc<dyn DiskFile> {
        Arc::new(MemoryFile {
            shared: Arc::clone(&self.shared),
            generation: self.shared.generation.load(Relaxed),
            path: path.to_owned(),
            content,
        })
    }

    /// Applies a change to the tree, unless an injected fault fails it.
    fn change<T>(
        &self,
        operation: Operation,
        path: &str,
        change: impl FnOnce(&mut Tree, u64) -> io::Result<T>,
    ) -> io::Result<T> {
        super::check_path(path)?;
        let state = &mut *self.shared.state.lock();
        let sequence = if self.shared.tracked {
            state.faults.begin(operation, path, &[])?
        } else {
            0
        };
        change(&mut state.tree, sequence)
    }

    fn look<T>(&self, path: &str, look: impl FnOnce(&Tree) -> io::Result<T>) -> io::Result<T> {
        super::check_path(path)?;
        let state = &mut *self.shared.state.lock();
        if self.shared.tracked {
            state.faults.begin_read(path)?;
        }
        look(&state.tree)
    }
}

/// The capacity that a disk without a limit reports.
const UNLIMITED_BYTES: u64 = 1 << 50;

impl Disk for MemoryDisk {
    fn scheduler(&self) -> &Scheduler {
        &self.shared.scheduler
    }

    fn create(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        let content = self.change(Operation::Create, path, |tree, sequence| {
            let content = Arc::new(Mutex::new(Content::new(self.shared.tracked)));
            tree.insert(path, Node::File(Arc::clone(&content)), sequence)?;
            Ok(content)
        })?;
        Ok(self.handle(path, content))
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        let content = self.look(path, |tree| tree.file(path))?;
        self.shared.state.lock().faults.begin_open(path)?;
        Ok(self.handle(path, content))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.look(path, |tree| Ok(tree.node(path).is_ok()))
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        match self.look(path, |tree| tree.dir(path)) {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        self.change(Operation::Create, path, |tree, sequence| {
            tree.insert(path, Node::Dir(Arc::default()), sequence)
        })
    }

    fn list(&self, dir: &str) -> io::Result<Vec<DirEntry>> {
        self.look(dir, |tree| tree.list(dir))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        super::check_path(to)?;
        self.change(Operation::Rename, from, |tree, sequence| {
            tree.rename(from, to, sequence)
        })
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.change(Operation::Remove, path, |tree, sequence| {
            tree.file(path)?;
            tree.unlink(path, sequence)
        })
    }

    /// Removes one name per operation, innermost first, so that a crash can leave the removal
    /// incomplete.
    fn remove_dir_all(&self, path: &str) -> io::Result<()> {
        super::remove_entries(self, path)?;
        self.change(Operation::Remove, path, |tree, sequence| {
            tree.unlink(path, sequence)
        })
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.shared.wait_while_hanging();
        self.change(Operation::SyncDir, path, |tree, _| tree.sync_dir(path))
    }

    /// This is one operation. It takes two folders already, so that small simulations meet it.
    fn sync_folders(&self, folders: &[&str]) -> io::Result<()> {
        if folders.len() < 2 {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.shared.wait_while_hanging();
        self.change(Operation::SyncDir, "", |tree, _| {
            for folder in folders {
                let Ok(entries) = tree.list(folder) else {
                    continue;
                };
                for entry in entries.iter().filter(|entry| !entry.is_dir) {
                    tree.file(&format!("{folder}/{}", entry.name))?
                        .lock()
                        .sync();
                }
                tree.sync_dir(folder)?;
            }
            tree.sync_dir("")
        })
    }

    fn modified_ms(&self, _path: &str) -> io::Result<Option<i64>> {
        Ok(None)
    }

    fn set_modified_ms(&self, _path: &str, _modified_ms: i64) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let state = self.shared.state.lock();
        Ok(match state.faults.capacity_bytes {
            Some(capacity) => capacity.saturating_sub(state.tree.used_bytes()),
            None => UNLIMITED_BYTES,
        })
    }

    fn total_bytes(&self) -> io::Result<u64> {
        let state = self.shared.state.lock();
        Ok(state.faults.capacity_bytes.unwrap_or(UNLIMITED_BYTES))
    }
}

impl MemoryFile {
    /// Counts and traces a change; the sequence number orders it among all changes of the disk.
    /// `grown_to`: the length or reservation the file would reach, checked against the capacity.
    fn begin(
        &self,
        operation: Operation,
        parts: &[IoSlice<'_>],
        grown_to: Option<u64>,
    ) -> io::Result<u64> {
        self.check_alive()?;
        if !self.shared.tracked {
            return Ok(0);
        }
        let state = &mut *self.shared.state.lock();
        let sequence = state.faults.begin(operation, &self.path, parts)?;
        if let (Some(capacity), Some(size)) = (state.faults.capacity_bytes, grown_to) {
            let growth = size.saturating_sub(self.content.lock().allocated_bytes());
            if growth > 0 && state.tree.used_bytes() + growth > capacity {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        Ok(sequence)
    }

    fn begin_read(&self) -> io::Result<()> {
        self.check_alive()?;
        if self.shared.tracked {
            self.shared.state.lock().faults.begin_read(&self.path)
        } else {
            Ok(())
        }
    }

    fn check_alive(&self) -> io::Result<()> {
        if self.generation == self.shared.generation.load(Relaxed) {
            Ok(())
        } else {
            Err(faults::crashed_error())
        }
    }
}

impl DiskFile for MemoryFile {
    fn write_at(&self, position: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let end = position + len as u64;
        match self.begin(Operation::Write, parts, Some(end)) {
            Ok(sequence) => {
                self.content.lock().write(position, parts, len, sequence);
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                // A full disk accepts part of the write before it fails.
                let all = content::joined(parts);
                let half = [IoSlice::new(&all[..len / 2])];
                let sequence = self.shared.state.lock().faults.operations;
                self.content
                    .lock()
                    .write(position, &half, len / 2, sequence);
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    fn read_at(&self, position: u64, into: &mut [u8]) -> io::Result<usize> {
        self.begin_read()?;
        self.shared.cache_misses.waiting_reads.fetch_add(1, Relaxed);
        Ok(self.content.lock().read(position, into))
    }

    fn read_at_if_resident(&self, position: u64, into: &mut [u8]) -> io::Result<Option<usize>> {
        self.check_alive()?;
        if !self.shared.resident.load(Relaxed) || self.shared.cache_misses.is_miss() {
            return Ok(None);
        }
        self.begin_read()?;
        Ok(Some(self.content.lock().read(position, into)))
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.check_alive()?;
        Ok(self.content.lock().len_bytes())
    }

    fn preallocate(&self, len_bytes: u64) -> io::Result<()> {
        self.begin(Operation::Preallocate, &[], Some(len_bytes))?;
        self.content.lock().reserve(len_bytes);
        Ok(())
    }

    fn truncate(&self, len_bytes: u64) -> io::Result<()> {
        let sequence = self.begin(Operation::Truncate, &[], Some(len_bytes))?;
        self.content.lock().truncate(len_bytes, sequence);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.shared.wait_while_hanging();
        match self.begin(Operation::Sync, &[], None) {
            Ok(_) => {
                self.content.lock().sync();
                Ok(())
            }
            // The file could not be reopened, so no sync was attempted.
            Err(error) if super::is_out_of_descriptors(&error) => Err(error),
            Err(error) => {
                // A sync that fails because of the disk, and not because the process died, persists
                // some of the data and marks all of it clean.
                if self.shared.tracked && self.check_alive().is_ok() {
                    let state = &mut *self.shared.state.lock();
                    if !state.faults.halted {
                        self.content
                            .lock()
                            .lose_unsynced(&mut state.faults.failed_sync_plan());
                    }
                }
                Err(error)
            }
        }
    }

    fn start_write_back(&self, _range: Range<u64>) -> io::Result<()> {
        self.check_alive()
    }

    fn finish_write_back(&self, _range: Range<u64>) -> io::Result<()> {
        self.check_alive()
    }

    fn forget_clean(&self) -> io::Result<()> {
        self.check_alive()?;
        self.content.lock().forget_clean();
        Ok(())
    }

    fn forget_range(&self, _range: Range<u64>) -> io::Result<()> {
        self.check_alive()
    }

    fn view(&self, range: Range<u64>) -> io::Result<Bytes> {
        super::read_exact_at(self, range)
    }

    fn is_resident(&self, _range: Range<u64>) -> bool {
        self.shared.resident.load(Relaxed)
    }

    fn scheduler(&self) -> &Scheduler {
        &self.shared.scheduler
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    fn pin(self: Arc<Self>) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self)
    }
}
