//! The newest append times of all logs of a directory, so that one write makes them survive a
//! killed process. Each log's own file gets them with its next checkpoint.
//!
//! Two files take turns. They are never synced, and their entries are read only at startup.
//!
//! Invariants:
//! - A file is removed only after its times are synced in the logs' own files.
//! - An entry names the topic id, the partition and the leader epoch of its last record. Two logs
//!   that have a record of the same epoch are equal up to it, so an entry counts only as far as the
//!   log has that epoch. Nothing must be written here when a log is truncated, moved or deleted,
//!   and a stale file is harmless.
//!
//! The caller decides when times are written and when the files take turns.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::{BufMut, BytesMut};
use ottla_protocol::append_times::{Span, optional, put_times, read_spans};
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use ottla_protocol::wire::Reader;
use parking_lot::Mutex;

use super::Timeline;
use super::format::checked;
use crate::disk::{Disk, DiskFile, open_or_create, read_file, remove_if_exists};
use crate::log::Log;
use crate::log::unsynced::Barrier;

#[cfg(test)]
mod tests;

/// The files, in the root of a log directory.
pub const FILES: [&str; 2] = ["ottla-append-times-0", "ottla-append-times-1"];
/// A file of this size takes no more entries, which bounds the memory of the next startup.
const FILE_BYTES_MAX: u64 = 128 << 20;
/// The maximum number of logs whose own files are open at a time.
const SYNCED_TOGETHER_MAX: usize = 1 << 10;

/// A topic id and a partition index.
type Key = (TopicId, i32);
/// The timeline of a log, and the offset up to which a file has its times.
type Covered = (Arc<Timeline>, Offset);

/// The entries for one write.
#[derive(Default)]
pub struct NewTimes {
    bytes: BytesMut,
    logs: Vec<(Key, Covered)>,
}

/// The append times of one log that one write has added.
pub struct RecentEntry {
    pub key: Key,
    pub last_epoch: LeaderEpoch,
    pub marker_skew_ms: Option<i64>,
    pub spans: Vec<Span>,
}

/// One use of a file, from its first entry to its removal.
#[derive(Default)]
struct Generation {
    exists: bool,
    file: Option<Arc<dyn DiskFile>>,
    len_bytes: u64,
    logs: BTreeMap<Key, Covered>,
}

/// The recent append times of one log directory; see the module documentation.
pub struct RecentTimes {
    disk: Arc<dyn Disk>,
    is_enabled: AtomicBool,
    /// Set once all logs have taken over the entries of the previous run.
    is_started: AtomicBool,
    /// Set once a log is offline. The files may then have the only copy of its times.
    is_frozen: AtomicBool,
    current: AtomicUsize,
    generations: [Mutex<Generation>; 2],
    /// The encoded entries of the previous run, by log.
    found: Mutex<BTreeMap<Key, Vec<u8>>>,
}

impl Log {
    /// Adds the append times that no file has yet to `new`. Returns false if they must be written
    /// with [`Timeline::write`] instead. Does no disk I/O.
    pub fn collect_times(&self, partition: i32, new: &mut NewTimes) -> bool {
        let mut memory = self.timeline().memory.lock();
        let marker_skew_ms = memory.marker_skew_ms;
        let Some(spans) = memory.collect() else {
            return false;
        };
        let Some(end) = spans.last().map(|last| last.end) else {
            return true;
        };
        let Some(last_epoch) = self.epochs.epoch_of(Offset(end.0 - 1)) else {
            return false;
        };
        let entry = RecentEntry {
            key: (self.topic_id, partition),
            last_epoch,
            marker_skew_ms,
            spans: spans.to_vec(),
        };
        entry.put(&mut new.bytes);
        let covered = (Arc::clone(self.timeline()), end);
        new.logs.push((entry.key, covered));
        true
    }

    /// Takes over the times of the records that this log still has.
    fn restore_times(&self, mut entries: Vec<RecentEntry>) {
        let log_end = self.log_end_offset;
        let mut epochs = self.epochs.preceded_by(&self.deleted_epochs);
        epochs.truncate_from_end(log_end);
        entries.sort_by_key(|entry| entry.spans.first().map(|first| first.from));
        let mut memory = self.timeline().memory.lock();
        for entry in entries {
            let mut known = epochs.entries().iter();
            if known.any(|one| one.epoch == entry.last_epoch)
                && let Some((_, end)) = epochs.end_offset_for(entry.last_epoch, log_end)
            {
                memory.copied(&entry.spans, end);
                memory.marker_skew_ms = memory.marker_skew_ms.max(entry.marker_skew_ms);
            }
        }
        drop(memory);
        // The markers that still lack a time now have a later lower bound. Reads report corruption.
        let _ = self.note_untimed_markers();
    }
}

impl RecentEntry {
    fn put(&self, out: &mut BytesMut) {
        let mut body = BytesMut::new();
        body.put_slice(self.key.0.0.as_bytes());
        body.put_i32(self.key.1);
        body.put_i32(self.last_epoch.0);
        put_times(&mut body, self.marker_skew_ms, &self.spans, usize::MAX);
        out.put_u32(body.len() as u32);
        out.put_u32(crc32c::crc32c(&body));
        out.put_slice(&body);
    }

    /// Returns `None` at the end, and for an entry that is torn or damaged.
    pub(in crate::log) fn read(reader: &mut Reader<'_>) -> Option<RecentEntry> {
        let len = usize::try_from(reader.i32().ok()?).ok()?;
        let body = &mut checked(reader, len)?;
        Some(RecentEntry {
            key: (body.topic_id().ok()?, body.i32().ok()?),
            last_epoch: LeaderEpoch(body.i32().ok()?),
            marker_skew_ms: optional(body)?,
            spans: read_spans(body)?,
        })
    }
}

impl RecentTimes {
    pub fn new(disk: Arc<dyn Disk>) -> RecentTimes {
        RecentTimes {
            disk,
            is_enabled: AtomicBool::new(false),
            is_started: AtomicBool::new(false),
            is_frozen: AtomicBool::new(false),
            current: AtomicUsize::new(0),
            generations: Default::default(),
            found: Mutex::default(),
        }
    }

    /// Reads the files of the previous run, each up to its first invalid entry. Call it before any
    /// log is opened. After an error the files are kept for the next startup.
    pub fn load(&self) -> io::Result<()> {
        let mut found = self.found.lock();
        for (path, generation) in FILES.into_iter().zip(&self.generations) {
            let bytes = match read_file(&*self.disk, path, FILE_BYTES_MAX) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                read => read.inspect_err(|_| self.freeze())?,
            };
            let mut reader = Reader::new(&bytes);
            let mut valid = 0;
            while let Some(entry) = RecentEntry::read(&mut reader) {
                let encoded = &bytes[valid..reader.position()];
                let known = found.entry(entry.key).or_default();
                known.extend_from_slice(encoded);
                valid = reader.position();
            }
            let mut generation = generation.lock();
            generation.exists = true;
            generation.len_bytes = valid as u64;
        }
        Ok(())
    }

    /// Gives a log that was just opened its times from the previous run.
    pub fn restore(&self, log: &Log, partition: i32) {
        let key = (log.topic_id, partition);
        let Some(bytes) = self.found.lock().remove(&key) else {
            return;
        };
        let mut reader = Reader::new(&bytes);
        log.restore_times(std::iter::from_fn(|| RecentEntry::read(&mut reader)).collect());
        let end = log.timeline().memory.lock().last().end;
        for generation in &self.generations {
            let covered = (Arc::clone(log.timeline()), end);
            generation.lock().logs.insert(key, covered);
        }
    }

    /// Notes that all logs of the directory have been opened.
    pub fn start(&self) {
        self.found.lock().clear();
        self.is_started.store(true, Ordering::SeqCst);
    }

    /// Sets whether the feature level allows the files.
    pub fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.store(is_enabled, Ordering::SeqCst);
    }

    /// Keeps the files as they are until the next startup. Call it before a log is dropped that
    /// will be opened again, and whose own files cannot be written.
    pub fn freeze(&self) {
        self.is_frozen.store(true, Ordering::SeqCst);
    }

    /// Whether the caller should use [`RecentTimes::append`], and not the logs' own files.
    pub fn takes_times(&self) -> bool {
        self.is_enabled.load(Ordering::SeqCst) && self.may_change()
    }

    fn may_change(&self) -> bool {
        self.is_started.load(Ordering::SeqCst) && !self.is_frozen.load(Ordering::SeqCst)
    }

    /// Writes the times with one call, without a sync. After an error the caller must write the
    /// logs' own files.
    pub fn append(&self, new: NewTimes) -> io::Result<()> {
        if new.logs.is_empty() {
            return Ok(());
        }
        let current = self.current.load(Ordering::SeqCst);
        let generation = &mut *self.generations[current].lock();
        let end = generation.len_bytes + new.bytes.len() as u64;
        if end > FILE_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let file = match generation.file.take() {
            Some(file) => file,
            None => open_or_create(&*self.disk, FILES[current])?,
        };
        generation.exists = true;
        file.write_at(generation.len_bytes, &[IoSlice::new(&new.bytes)])?;
        generation.file = Some(file);
        generation.len_bytes = end;
        generation.logs.extend(new.logs);
        Ok(())
    }

    /// Whether [`RecentTimes::rotate`] has anything to do.
    pub fn has_files(&self) -> bool {
        let exists = |one: &Mutex<Generation>| one.try_lock().is_some_and(|one| one.exists);
        self.may_change() && self.generations.iter().any(exists)
    }

    /// Removes the older file, and continues in a new one of its name. Blocks on the disk for logs
    /// that have had no checkpoint since they were last written to that file.
    pub fn rotate(&self) -> io::Result<()> {
        let older = 1 - self.current.load(Ordering::SeqCst);
        self.remove(older)?;
        self.current.store(older, Ordering::SeqCst);
        Ok(())
    }

    /// Removes both files, for a clean shutdown.
    pub fn close(&self) -> io::Result<()> {
        (0..FILES.len()).try_for_each(|number| self.remove(number))
    }

    fn remove(&self, number: usize) -> io::Result<()> {
        let mut generation = self.generations[number].lock();
        if generation.exists {
            let logs: Vec<&Covered> = generation.logs.values().collect();
            for chunk in logs.chunks(SYNCED_TOGETHER_MAX) {
                self.sync_own_files(chunk)?;
            }
            // This comes last, because a log that went offline was skipped like a deleted one.
            if !self.may_change() {
                return Ok(());
            }
            remove_if_exists(&*self.disk, FILES[number])?;
        }
        *generation = Generation::default();
        Ok(())
    }

    fn sync_own_files(&self, logs: &[&Covered]) -> io::Result<()> {
        let mut written = Vec::new();
        for (timeline, end) in logs.iter().copied() {
            if let Some(folder) = timeline.folder_if_unsynced(*end) {
                let times = timeline.write_for_sync().map_err(io::Error::other)?;
                written.push((folder, times));
            }
        }
        let folders: Vec<&str> = written.iter().map(|(folder, _)| &**folder).collect();
        let barrier = Barrier::over(&*self.disk, &folders);
        for (folder, times) in written {
            barrier.names(&folder)?;
            times.sync(&barrier)?;
        }
        Ok(())
    }
}
