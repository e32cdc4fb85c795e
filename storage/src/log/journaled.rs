//! The log's side of its directory's journal: decides which flushes can use the journal, and
//! releases segments from it before any change to bytes that it may cover.
//!
//! The journal takes the active segment's bytes after the durable end, from memory
//! (`journaled/buffered.rs`). A flush syncs the log's own files if those bytes are not in memory,
//! or if it must make more durable (an earlier segment, a truncation, a renamed folder).

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use ottla_protocol::types::Offset;

use super::error::{AtPath, LogError};
use super::{FlushWork, Log};
use crate::disk::UnsyncedPermit;
use crate::journal::{ALL_SEGMENTS, Append, Committed, Journal, LogState};

mod buffered;

pub(super) use buffered::Buffered;

/// A position in a log's files: a segment's base offset, and a byte position in it.
pub(super) type FilePosition = (Offset, u32);

/// A log's handle to the journal.
pub(super) struct JournalLink {
    journal: Arc<Journal>,
    /// Allocated by its first use, which a log without records never has.
    state: OnceLock<Arc<LogState>>,
    /// Held from a journaled flush until the next sync of the log's own files.
    pub(super) permit: Option<UnsyncedPermit>,
}

/// A clone shares the state, so it allocates the state first.
impl Clone for JournalLink {
    fn clone(&self) -> JournalLink {
        JournalLink {
            journal: Arc::clone(&self.journal),
            state: OnceLock::from(Arc::clone(self.state())),
            permit: self.permit.clone(),
        }
    }
}

impl JournalLink {
    pub(super) fn state(&self) -> &Arc<LogState> {
        self.state.get_or_init(Arc::default)
    }

    /// Releases the segments below `below`, which must be synced or about to be deleted. Blocks on
    /// disk I/O.
    pub(super) fn release(&self, folder: &str, below: Offset) -> io::Result<()> {
        self.state().releases.fetch_add(1, Ordering::AcqRel);
        self.journal.release(folder, below)
    }
}

/// Invalidates pending journal appends, because the folder may be reused by another log.
impl Drop for Log {
    fn drop(&mut self) {
        if let Some(link) = &self.journal {
            link.state().releases.fetch_add(1, Ordering::AcqRel);
        }
    }
}

impl Log {
    /// Lets flushes use the journal of the log's disk. The log must be fully synced.
    pub fn use_journal(&mut self, journal: Arc<Journal>) {
        self.durable = self.files_end();
        self.drop_buffered();
        self.journal = Some(JournalLink {
            journal,
            state: OnceLock::new(),
            permit: None,
        });
    }

    pub(super) fn files_end(&self) -> FilePosition {
        let active = self.segments.last();
        active.map_or((self.log_end_offset, 0), |one| {
            (one.base_offset, one.size_bytes)
        })
    }

    /// Keeps a batch for the journal that was written to the active segment at `position`.
    pub(super) fn buffer(&mut self, position: u32, batch: &[u8]) {
        let link = self.journal.as_ref();
        let link = link.filter(|link| link.journal.is_enabled());
        if let (Some(link), Some(active)) = (link, self.segments.last()) {
            self.buffered.get_mut().push(
                (active.base_offset, position),
                batch,
                &link.journal.buffers,
                self.config.flush_timing,
            );
        }
    }

    /// Lets the journal take the batches that follow a flush which begins now.
    pub(super) fn resume_buffering(&self) {
        self.buffered.lock().resume_at(self.files_end());
    }

    /// Drops the batches in memory, because they may no longer be those of the segment.
    pub(super) fn drop_buffered(&mut self) {
        let end = self.files_end();
        let buffered = self.buffered.get_mut();
        if buffered.is_allocated() || end != (Offset::ZERO, 0) {
            **buffered = Buffered::at(end);
        }
    }

    /// Records that all data before `end` is synced or in the journal.
    pub(super) fn advance_durable(&mut self, end: FilePosition) {
        self.durable = self.durable.max(end);
        self.buffered.get_mut().drop_before(self.durable);
    }

    /// Like [`Log::begin_flush`], for [`FlushWork::commit`]. Returns `None` unless the journal can
    /// take all non-durable data and that is at most `max_bytes`.
    pub fn begin_journal_flush(&self, max_bytes: u32) -> Option<FlushWork> {
        let link = self.journal.as_ref()?;
        let active = self.segments.last()?;
        let (base_offset, from) = self.durable;
        // A replay can recreate a new folder, but cannot redo a rename.
        let is_renamed = self.directory.new && !self.directory.metadata_unsynced;
        let fits = base_offset == active.base_offset
            && (1..=max_bytes).contains(&active.size_bytes.saturating_sub(from));
        if !fits || is_renamed || self.poisoned || self.trim_pending || self.zeros.has_trims() {
            return None;
        }
        if !self.buffered.lock().spans(self.durable, self.files_end()) {
            return None;
        }
        let permit = link
            .permit
            .clone()
            .or_else(|| self.disk.permit_unsynced())?;
        let append = Append {
            folder: Arc::clone(&self.dir),
            topic_id: self.topic_id,
            base_offset,
            file: Arc::clone(active.open_file()?),
            position: from,
            batches: self.buffered.lock().take(),
            has_new_names: self.directory.changes > self.directory.synced,
            log: Arc::clone(link.state()),
            releases: link.state().releases.load(Ordering::Acquire),
        };
        let mut work = self.begin_flush();
        work.permit = Some(permit);
        work.append = Some(append);
        Some(work)
    }

    /// Syncs the segments if the journal may cover any, and releases all of them. Call it before
    /// truncating the log or renaming its folder. Blocks on disk I/O.
    pub fn leave_journal(&mut self) -> Result<(), LogError> {
        let Some(link) = self.journal.clone() else {
            return Ok(());
        };
        // Invalidate pending appends first, so that none enters the journal after the check below.
        link.state().releases.fetch_add(1, Ordering::AcqRel);
        if !link.journal.covers(&self.dir) {
            return Ok(());
        }
        self.flush_now()?;
        self.release_from_journal(ALL_SEGMENTS)
    }

    /// Releases the segments below `below`, which must be synced. Blocks on disk I/O if the journal
    /// covers any.
    pub(super) fn release_from_journal(&self, below: Offset) -> Result<(), LogError> {
        let released = self
            .journal
            .as_ref()
            .map(|link| link.release(&self.dir, below));
        released.unwrap_or(Ok(())).at_path(&self.dir)
    }
}

impl FlushWork {
    /// Returns the number of bytes that [`FlushWork::commit`] would copy.
    pub fn journal_bytes(&self) -> u64 {
        let append = self.append.as_ref();
        append.map_or(0, |one| one.batches.bytes().len() as u64)
    }

    /// Makes several flushes from [`Log::begin_journal_flush`] durable together, instead of
    /// [`FlushWork::run`]. Those that are not [`FlushWork::is_journaled`] afterwards must still be
    /// run. An error is a failed sync and applies to all of them.
    pub fn commit(journal: &Journal, works: &mut [&mut FlushWork]) -> io::Result<Committed> {
        let appends: Vec<_> = works.iter().flat_map(|work| &work.append).collect();
        assert_eq!(
            appends.len(),
            works.len(),
            "every flush must come from begin_journal_flush"
        );
        let committed = journal.commit(&appends)?;
        for (work, taken) in works.iter_mut().zip(&committed.taken) {
            work.is_journaled = *taken;
        }
        Ok(committed)
    }

    pub fn is_journaled(&self) -> bool {
        self.is_journaled
    }
}
