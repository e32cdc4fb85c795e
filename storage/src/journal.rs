//! The write-ahead journal of a log directory: one sync makes appends to many logs durable.
//!
//! A log writes its batches to its segment as always, and keeps a copy in memory. A flush puts that
//! copy into one block of the journal, together with those of other logs, and syncs only that. No
//! segment is read, and an append takes none of the journal's locks. Two files take turns. When one
//! is full it is sealed, the segments that it covers are synced, and it is recycled. After a crash
//! [`replay`] writes back what the segments lack, before any log is opened.
//! Design: `docs/contributing/adr/0031-one-journal-for-each-log-directory.md`.
//!
//! Invariants:
//! - One block is written at a time, and no page of a synced block is written again. So only the
//!   last block can be torn.
//! - A file is recycled only after all segments that it covers are synced, and the older one first.
//! - Code that cuts, replaces or removes a segment, or renames a log's folder, calls
//!   [`Journal::release`] first. A replay therefore brings nothing back.
//! - The files name their run (`layout/run.rs`). A replay skips those of an earlier run.
//! - After a failed sync of the journal nothing more is written to it.
//!
//! Deliberately absent: threads, time, and the choice of the flushes that use the journal.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use ottla_protocol::types::{Offset, TopicId};
use parking_lot::Mutex;

use crate::disk::{Disk, DiskFile};
use crate::layout;

mod buffer;
mod covered;
mod file;
mod format;
mod read;
mod replay;
mod superseded;

pub use buffer::{APPEND_BYTES_MAX, FlushTiming};
pub(crate) use buffer::{Buffer, BufferBudget};
use covered::Covered;
use file::{JournalFile, WriteError};
pub use format::SegmentPosition;
use format::{Block, Identity};
pub use read::{DamagedBlock, Record, records, remains};
pub use replay::{
    KeptFiles, Replayed, SALVAGED_SUFFIX, STRAY_ORIGIN, preview, remove_replayed, replay,
};
pub(crate) use replay::{has_current_file, release_reserve};

/// The files of the journal, in the root of a log directory.
pub const FILES: [&str; 2] = ["ottla-journal-0", "ottla-journal-1"];

/// The recommended maximum total size of the appends in one commit.
pub const COMMIT_BYTES_MAX: u64 = 4 << 20;

/// Passed to [`Journal::release`] as the bound, to release all segments of a log.
pub const ALL_SEGMENTS: Offset = Offset(i64::MAX);
const RELEASES_PER_BLOCK: usize = 256;

/// The journal's files take at most one part in this many of the disk, and reserve the same amount
/// for a replay.
const DISK_FRACTION: u64 = 32;

/// Lock-free state shared between a log and the journal.
#[derive(Default)]
pub(crate) struct LogState {
    /// Counts how often the log released segments from the journal. An append that was prepared
    /// before a release is rejected.
    pub(crate) releases: AtomicU64,
    /// Set if a sync of the log's files failed, so that the journal may have the only durable copy.
    pub(crate) sync_failed: AtomicBool,
    /// Set once the log is closed, and therefore synced.
    pub(crate) is_closed: AtomicBool,
}

/// Whole batches of a segment, directly after the segment's durable part.
pub(crate) struct Append {
    pub(crate) folder: Arc<str>,
    pub(crate) topic_id: TopicId,
    pub(crate) base_offset: Offset,
    pub(crate) file: Arc<dyn DiskFile>,
    /// The position of the batches in the segment.
    pub(crate) position: u32,
    pub(crate) batches: Buffer,
    /// Whether the folder, or a name in it, is not synced yet.
    pub(crate) has_new_names: bool,
    pub(crate) log: Arc<LogState>,
    /// The value of [`LogState::releases`] when this append was prepared.
    pub(crate) releases: u64,
}

/// The result of a journal commit.
#[derive(Debug, Default)]
pub struct Committed {
    /// For each append, whether the journal made it durable. The others need a sync of their own.
    pub(crate) taken: Vec<bool>,
    /// The bytes written, including headers and padding.
    pub written_bytes: u64,
    /// The error if the journal could not be written, in which case it accepted no append.
    pub write_error: Option<io::Error>,
    /// Whether a file was sealed, in which case the caller should schedule [`Journal::recycle`].
    pub sealed: bool,
}

/// One use of a journal file, from its start to its recycling.
struct Generation {
    file: JournalFile,
    covered: Covered,
}

#[derive(Default)]
struct Writer {
    active: Option<Generation>,
    sealed: Option<Generation>,
    /// Recycled files, in the order of their sequence numbers.
    recycled: VecDeque<JournalFile>,
    files_created: usize,
    disk_bytes: u64,
    block: Block,
    /// Set if the last attempt to recycle failed, so that commits do not wait for another one.
    recycling_failed: bool,
    /// Set after a failed sync of the journal or after closing it. Nothing more is written then.
    is_stopped: bool,
}

/// The journal of one log directory. It has no files before its first commit.
pub struct Journal {
    disk: Arc<dyn Disk>,
    /// A value in every block that clients do not know, so that record data cannot be mistaken for
    /// a block.
    salt: AtomicU64,
    /// The number of the directory's current run, or 0 if it has none.
    run: AtomicU32,
    /// The total size of both files. With 0, the journal accepts no appends.
    size_bytes: AtomicU64,
    pub(crate) buffers: Arc<BufferBudget>,
    /// Serialises recycling. Locked before `writer`.
    recycling: Mutex<()>,
    writer: Mutex<Writer>,
}

impl Journal {
    /// Creates the journal of a log directory. The directory's earlier journal must be replayed and
    /// removed before the first commit.
    pub fn new(disk: Arc<dyn Disk>) -> Journal {
        Journal {
            disk,
            salt: AtomicU64::new(0),
            run: AtomicU32::new(0),
            size_bytes: AtomicU64::new(0),
            buffers: Arc::default(),
            recycling: Mutex::default(),
            writer: Mutex::default(),
        }
    }

    /// Sets the salt, which must be a random number.
    pub fn set_salt(&self, salt: u64) {
        self.salt.store(salt, Ordering::Relaxed);
    }

    /// Sets the number that [`layout::begin_run`] returned, once. A file that is in use gets it
    /// when it is recycled.
    pub fn set_run(&self, run: u32) {
        self.run.store(run, Ordering::Relaxed);
    }

    /// Sets the total size. With 0 the journal accepts no more appends, and keeps its content until
    /// that is recycled.
    pub fn set_size_bytes(&self, size_bytes: u64) {
        self.size_bytes.store(size_bytes, Ordering::Relaxed);
    }

    /// Limits the memory of the batches that wait for a commit. A log whose batches do not fit
    /// syncs its own segment.
    pub fn set_buffers_max_bytes(&self, max_bytes: usize) {
        self.buffers.limit_bytes.store(max_bytes, Ordering::Relaxed);
    }

    /// Returns the memory of the batches that wait for a commit.
    pub fn buffered_bytes(&self) -> usize {
        self.buffers.used_bytes.load(Ordering::Relaxed)
    }

    pub fn is_enabled(&self) -> bool {
        self.size_bytes.load(Ordering::Relaxed) > 0
    }

    /// Makes the appends durable with one write and one sync. An error is a failed sync.
    pub(crate) fn commit(&self, appends: &[&Append]) -> io::Result<Committed> {
        let mut writer = self.writer.lock();
        // A running `syncfs` may take as long as other writers make it, so the caller decides
        // whether to wait for one. Otherwise the logs sync their own segments in the meantime.
        if self.needs_file(&writer) && !self.recycling.is_locked() {
            // Recycle now: one sync of all segments is faster than a separate sync for each.
            drop(writer);
            let _ = self.recycle();
            writer = self.writer.lock();
        }
        let mut committed = Committed {
            sealed: self.is_full(&writer) && writer.seal(),
            ..Committed::default()
        };
        if self.is_full(&writer) || writer.is_stopped {
            return Ok(committed);
        }
        if let Err(error) = self.activate(&mut writer) {
            committed.write_error = Some(error);
            return Ok(committed);
        }
        let step_bytes = self.file_bytes(&writer) / 4;
        let Writer { active, block, .. } = &mut *writer;
        let active = active.as_mut().expect("activate ensures an active file");
        block.clear();
        let taken: Vec<bool> = appends.iter().map(|one| copy(one, block)).collect();
        if block.is_empty() {
            return Ok(committed);
        }
        // Record the segments as covered first, because even a failed write may reach the disk.
        for (append, _) in appends.iter().zip(&taken).filter(|(_, taken)| **taken) {
            active.covered.add(append);
        }
        let reserved = active.file.reserve(block, active.covered.overhead_bytes());
        let reserved = reserved.map_err(WriteError::Write);
        match reserved.and_then(|()| active.file.append(block, step_bytes)) {
            Ok(written_bytes) => {
                (committed.taken, committed.written_bytes) = (taken, written_bytes)
            }
            Err(WriteError::Write(error)) => committed.write_error = Some(error),
            Err(WriteError::Sync(error)) => {
                writer.is_stopped = true;
                return Err(error);
            }
        }
        Ok(committed)
    }

    /// If both files are full, blocks until one is recycled, so that the next commit has room. If
    /// that fails, the commit accepts no append.
    pub fn wait_for_room(&self) {
        let needs_file = self.needs_file(&self.writer.lock());
        if needs_file {
            let _ = self.recycle();
        }
    }

    /// Whether a replay would write to the folder.
    pub(crate) fn covers(&self, folder: &str) -> bool {
        self.writer.lock().covers(folder, ALL_SEGMENTS)
    }

    /// Ensures that no replay writes to the folder's segments with a base offset below `below`. Any
    /// of them that remain must already be synced. Blocks on disk I/O if the journal covers one of
    /// them.
    pub fn release(&self, folder: &str, below: Offset) -> io::Result<()> {
        self.release_in_one_block(&[folder], below)
    }

    /// Like [`Journal::release`] for all segments of many folders, but with few syncs.
    pub fn release_folders(&self, folders: &[String]) -> io::Result<()> {
        let folders = Vec::from_iter(folders.iter().map(String::as_str));
        let mut blocks = folders.chunks(RELEASES_PER_BLOCK);
        blocks.try_for_each(|folders| self.release_in_one_block(folders, ALL_SEGMENTS))
    }

    fn release_in_one_block(&self, folders: &[&str], below: Offset) -> io::Result<()> {
        let mut writer = self.writer.lock();
        let covers_any = |writer: &Writer| folders.iter().any(|one| writer.covers(one, below));
        if !covers_any(&writer) {
            return Ok(());
        }
        if self.activate(&mut writer).is_ok() {
            let Writer { active, block, .. } = &mut *writer;
            block.clear();
            folders
                .iter()
                .for_each(|folder| block.push_release(folder, below));
            match active
                .as_mut()
                .expect("activate ensures an active file")
                .file
                .append(block, 0)
            {
                Ok(_) => {
                    for generation in writer.generations() {
                        folders
                            .iter()
                            .for_each(|one| generation.covered.remove(one, below));
                    }
                    return Ok(());
                }
                Err(WriteError::Write(_)) => {}
                Err(WriteError::Sync(error)) => {
                    writer.is_stopped = true;
                    return Err(error);
                }
            }
        }
        // The release record could not be written. Recycle instead, which needs no disk space.
        drop(writer);
        self.recycle_while(covers_any)
    }

    /// Seals the current file, unless the other one is still waiting to be recycled. Returns true
    /// if there is a file for [`Journal::recycle`].
    pub fn seal(&self) -> bool {
        let mut writer = self.writer.lock();
        writer.seal();
        writer.sealed.is_some()
    }

    /// Syncs the segments that the sealed file covers, and prepares the file for reuse. Commits
    /// continue in the meantime. After an error the file keeps its content.
    pub fn recycle(&self) -> io::Result<()> {
        let _recycling = self.recycling.lock();
        let recycled = self.recycle_sealed(false);
        self.writer.lock().recycling_failed = recycled.is_err();
        recycled
    }

    /// Recycles both files, and cuts off their old blocks, which otherwise stay until they are
    /// overwritten. Afterwards the files have no batch that was committed before this call.
    pub fn erase(&self) -> io::Result<()> {
        let _recycling = self.recycling.lock();
        let mut writer = self.writer.lock();
        if writer.is_stopped {
            return Err(io::Error::other("the journal is stopped"));
        }
        writer.recycled.iter_mut().try_for_each(JournalFile::cut)?;
        drop(writer);
        let erased = FILES.iter().try_for_each(|_| {
            self.seal();
            self.recycle_sealed(true)
        });
        self.writer.lock().recycling_failed = erased.is_err();
        erased
    }

    fn recycle_sealed(&self, cuts: bool) -> io::Result<()> {
        let writer = self.writer.lock();
        let Some(sealed) = &writer.sealed else {
            return Ok(());
        };
        let mut file = sealed.file.clone();
        let covered = sealed.covered.clone();
        drop(writer);
        covered.sync(&*self.disk)?;
        let writer = self.writer.lock();
        // Check again under the lock, to ignore logs that were released in the meantime.
        let failed = writer.sealed.as_ref().and_then(|one| one.covered.failed());
        if let Some(folder) = failed {
            return Err(io::Error::other(format!(
                "an earlier sync of the log in {folder} failed"
            )));
        }
        drop(writer);
        // The two files alternate, so each one's sequence number advances by two.
        file.restart(self.identity(file.sequence() + 2))?;
        let cut = if cuts { file.cut() } else { Ok(()) };
        let mut writer = self.writer.lock();
        writer.sealed = None;
        writer.recycled.push_back(file);
        cut
    }

    fn recycle_while(&self, is_needed: impl Fn(&Writer) -> bool) -> io::Result<()> {
        while is_needed(&self.writer.lock()) {
            self.seal();
            self.recycle()?;
        }
        Ok(())
    }

    /// For a clean shutdown: syncs what the journal covers and removes its files.
    pub fn close(&self) -> io::Result<()> {
        self.writer.lock().is_stopped = true;
        self.recycle_while(|writer| writer.active.is_some() || writer.sealed.is_some())?;
        let mut writer = self.writer.lock();
        writer.recycled.clear();
        let mut made = FILES[..std::mem::take(&mut writer.files_created)].iter();
        made.try_for_each(|path| file::remove(&*self.disk, path, None))
    }

    fn file_bytes(&self, writer: &Writer) -> u64 {
        let size_bytes = self.size_bytes.load(Ordering::Relaxed);
        size_bytes.min(writer.disk_bytes / DISK_FRACTION) / 2
    }

    fn is_full(&self, writer: &Writer) -> bool {
        let active = writer.active.as_ref();
        active.is_some_and(|active| active.file.used_bytes() > self.file_bytes(writer))
    }

    /// Whether both files are full, and recycling one is expected to succeed.
    fn needs_file(&self, writer: &Writer) -> bool {
        self.is_full(writer) && writer.sealed.is_some() && !writer.recycling_failed
    }

    fn identity(&self, sequence: u64) -> Identity {
        let run = Identity::sequence_before(self.run.load(Ordering::Relaxed));
        Identity {
            sequence: run | sequence,
            salt: self.salt.load(Ordering::Relaxed),
        }
    }

    /// Makes sure that there is a file to write to.
    fn activate(&self, writer: &mut Writer) -> io::Result<()> {
        if writer.is_stopped {
            return Err(io::Error::other("the journal is stopped"));
        }
        if writer.active.is_some() {
            return Ok(());
        }
        let file = match writer.recycled.pop_front() {
            Some(file) => file,
            None => self.make_file(writer)?,
        };
        let covered = Covered::default();
        writer.active = Some(Generation { file, covered });
        Ok(())
    }

    fn make_file(&self, writer: &mut Writer) -> io::Result<JournalFile> {
        if writer.files_created == 0 {
            // Raise the directory's format, because earlier releases would ignore a journal.
            layout::raise_format(&*self.disk)?;
            writer.disk_bytes = self.disk.total_bytes()?;
        }
        let before = writer.sealed.as_ref().map_or(0, |one| one.file.sequence());
        let path = FILES[writer.files_created];
        let file = JournalFile::create(&*self.disk, path, self.identity(before + 1));
        let file = file.inspect_err(|_| drop(file::remove(&*self.disk, path, None)))?;
        writer.files_created += 1;
        Ok(file)
    }
}

impl Writer {
    fn generations(&mut self) -> impl Iterator<Item = &mut Generation> {
        self.active.iter_mut().chain(&mut self.sealed)
    }

    fn covers(&self, folder: &str, below: Offset) -> bool {
        let mut generations = self.active.iter().chain(&self.sealed);
        generations.any(|one| one.covered.contains(folder, below))
    }

    /// Seals the active file. Returns false if there is none, or if a sealed file already exists.
    fn seal(&mut self) -> bool {
        if self.sealed.is_some() || self.active.is_none() {
            return false;
        }
        self.sealed = self.active.take();
        self.block = Block::default();
        true
    }
}

/// Copies the batches into the block. Returns false if the log has been released since, in which
/// case its own sync determines the outcome.
fn copy(append: &Append, block: &mut Block) -> bool {
    if append.log.releases.load(Ordering::Acquire) != append.releases {
        return false;
    }
    let place = SegmentPosition {
        folder: &append.folder,
        topic_id: append.topic_id,
        base_offset: append.base_offset,
        position: append.position,
    };
    block.push_append(&place, append.batches.bytes());
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MemoryDisk;

    fn with_both_files_full() -> Journal {
        let journal = Journal::new(Arc::new(MemoryDisk::new()));
        journal.set_size_bytes(1);
        journal.activate(&mut journal.writer.lock()).unwrap();
        assert!(journal.seal());
        journal.activate(&mut journal.writer.lock()).unwrap();
        journal
    }

    #[test]
    fn a_wait_for_room_frees_a_file_and_blocks_only_if_both_are_full() {
        let journal = with_both_files_full();
        journal.set_size_bytes(1 << 20);
        journal.writer.lock().disk_bytes = 1 << 30;
        let running = journal.recycling.lock();
        journal.wait_for_room();
        journal.set_size_bytes(1);
        let (sender, started) = std::sync::mpsc::channel();
        let sealed = std::thread::scope(|scope| {
            let commit = scope.spawn(|| {
                let status = std::fs::canonicalize("/proc/thread-self/status");
                sender.send(status.ok()).unwrap();
                journal.wait_for_room();
                let _next = journal.recycling.lock();
                journal.commit(&[]).unwrap().sealed
            });
            // The thread sleeps only on the lock of the running recycling. A system without `/proc`
            // shows only that the thread has started.
            if let Some(status) = started.recv().unwrap() {
                ottla_testkit::wait::until(|| {
                    let text = std::fs::read_to_string(&status).unwrap();
                    text.contains("State:\tS")
                });
            }
            drop(running);
            commit.join().unwrap()
        });
        assert!(sealed, "the commit has moved on to the free file");
    }

    #[test]
    fn a_commit_that_finds_both_files_full_does_not_wait_for_a_running_recycling() {
        let journal = with_both_files_full();
        let running = journal.recycling.lock();
        assert!(!journal.commit(&[]).unwrap().sealed);
        drop(running);
        assert!(journal.commit(&[]).unwrap().sealed, "it recycles by itself");
    }
}
