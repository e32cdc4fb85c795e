//! The cache of chunks on disk: one file for each chunk, in the first log directory that is online.
//!
//! The files are never synced. They are verified like a download whenever they are read, so a
//! damaged one only costs that download. A start empties the cache, and it shrinks as the disk
//! fills.

mod admission;

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use bytes::Bytes;
use ottla_replica::log_dirs::{LogDir, LogDirs};
use ottla_storage::disk::{open_empty, read_exact_at};
use ottla_storage::layout::TIER_CACHE_DIR;
use parking_lot::Mutex;

use crate::cache::Key;
use admission::Admission;

/// A small file counts as this much, which also bounds the number of files.
const FILE_BYTES_MIN: u64 = 16 << 10;

/// Only the read task calls the methods that block on the disk.
pub(crate) struct DiskCache {
    dir: Option<Arc<LogDir>>,
    files: Mutex<Files>,
    admission: Mutex<Admission>,
    size_bytes: AtomicU64,
}

#[derive(Default)]
struct Files {
    /// The size and the last use of each file.
    known: BTreeMap<Key, (u64, u64)>,
    /// The keys of `known`, least recently used first.
    order: BTreeMap<u64, Key>,
    uses: u64,
}

fn path(key: &Key) -> String {
    let id = key.topic_id.0.simple();
    format!(
        "{TIER_CACHE_DIR}/{id}-{:016x}-{}",
        key.checksum, key.position
    )
}

impl Files {
    fn touch(&mut self, key: Key, size_bytes: u64) {
        self.uses += 1;
        if let Some((_, used)) = self.known.insert(key, (size_bytes, self.uses)) {
            self.order.remove(&used);
        }
        self.order.insert(self.uses, key);
    }
}

impl DiskCache {
    pub(crate) fn new(log_dirs: &LogDirs) -> DiskCache {
        DiskCache {
            dir: log_dirs.online().next().cloned(),
            files: Mutex::default(),
            admission: Mutex::default(),
            size_bytes: AtomicU64::new(0),
        }
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Relaxed)
    }

    fn dir(&self) -> Option<&LogDir> {
        self.dir.as_deref().filter(|dir| dir.is_online())
    }

    /// Removes the files of an earlier run. One that stays is never read.
    pub(crate) fn remove_leftovers(&self) {
        if let Some(dir) = self.dir() {
            let _ = dir.disk.remove_dir_all(TIER_CACHE_DIR);
        }
    }

    pub(crate) fn read(&self, key: &Key) -> Option<Bytes> {
        let mut files = self.files.lock();
        let (size_bytes, _) = *files.known.get(key)?;
        files.touch(*key, size_bytes);
        let file = self.dir()?.disk.open(&path(key)).ok()?;
        read_exact_at(&*file, 0..size_bytes).ok()
    }

    pub(crate) fn write(&self, key: Key, bytes: &[u8], limit_bytes: u64, now: Instant) {
        let size_bytes = bytes.len() as u64;
        let counted_bytes = size_bytes.max(FILE_BYTES_MIN);
        let rest_bytes = self.affordable(limit_bytes).checked_sub(counted_bytes);
        let (Some(dir), Some(rest_bytes)) = (self.dir(), rest_bytes) else {
            return;
        };
        if !(self.admission.lock()).admits(key, counted_bytes, rest_bytes, now) {
            return;
        }
        self.remove(&key);
        self.shrink_to(rest_bytes);
        self.files.lock().touch(key, size_bytes);
        self.size_bytes.fetch_add(counted_bytes, Relaxed);
        let write = || -> io::Result<()> {
            dir.disk.create_dir(TIER_CACHE_DIR)?;
            open_empty(&*dir.disk, &path(&key))?.write_at(0, &[IoSlice::new(bytes)])
        };
        if let Err(error) = write() {
            tracing::debug!(%error, "could not write to the cache of tiered records");
            self.remove(&key);
        }
    }

    /// Lowers the limit to half of the disk's spare space. The cache must not make a disk short of
    /// space, because such a disk gives up deleted topics and held records.
    fn affordable(&self, limit_bytes: u64) -> u64 {
        let spare_bytes = self.dir().map_or(0, |dir| dir.space.spare_bytes());
        limit_bytes.min(spare_bytes / 2)
    }

    /// Applies a lowered limit, and gives space back as the disk fills.
    pub(crate) fn apply_limit(&self, limit_bytes: u64) {
        self.shrink_to(self.affordable(limit_bytes));
    }

    fn shrink_to(&self, limit_bytes: u64) {
        while self.size_bytes() > limit_bytes {
            let oldest = self.files.lock().order.values().next().copied();
            let Some(key) = oldest else { return };
            self.remove(&key);
        }
    }

    fn remove(&self, key: &Key) {
        let mut files = self.files.lock();
        let Some((size_bytes, used)) = files.known.remove(key) else {
            return;
        };
        files.order.remove(&used);
        self.size_bytes
            .fetch_sub(size_bytes.max(FILE_BYTES_MIN), Relaxed);
        if let Some(dir) = self.dir() {
            // The next start removes a file that stays.
            let _ = dir.disk.remove(&path(key));
        }
    }
}
