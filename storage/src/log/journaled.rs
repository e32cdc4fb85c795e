//! A log's side of its directory's journal: which flushes the journal can take, and the releases
//! that precede every change to bytes that it may cover.
//!
//! The journal takes the bytes of the active segment behind the durable end. A flush that has more
//! to make durable (an earlier segment, a cut, a renamed folder) syncs the log's own files.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_protocol::types::Offset;

use super::error::LogError;
use super::{FlushWork, Log};
use crate::disk::UnsyncedPermit;
use crate::journal::{ALL_SEGMENTS, Append, Committed, Journal, LogState};

/// A place in a log's files: the base offset of a segment, and a position in it.
pub(super) type FilePosition = (Offset, u32);

/// A log's hold on the journal.
#[derive(Clone)]
pub(super) struct JournalLink {
    journal: Arc<Journal>,
    pub(super) state: Arc<LogState>,
    /// From a flush through the journal until the next sync of the log's own files.
    pub(super) permit: Option<UnsyncedPermit>,
}

impl JournalLink {
    /// The segments below `below` are synced, or about to be deleted. Blocks on the disk.
    pub(super) fn release(&self, folder: &str, below: Offset) -> io::Result<()> {
        self.state.releases.fetch_add(1, Ordering::AcqRel);
        self.journal.release(folder, below)
    }
}

/// Once the log is gone its folder may be that of another log.
impl Drop for Log {
    fn drop(&mut self) {
        if let Some(link) = &self.journal {
            link.state.releases.fetch_add(1, Ordering::AcqRel);
        }
    }
}

impl Log {
    /// From now on flushes may use the journal of the log's disk. The log is synced.
    pub fn use_journal(&mut self, journal: Arc<Journal>) {
        self.durable = self.files_end();
        let state = Arc::default();
        self.journal = Some(JournalLink {
            journal,
            state,
            permit: None,
        });
    }

    pub(super) fn files_end(&self) -> FilePosition {
        let active = self.segments.last();
        active.map_or((self.log_end_offset, 0), |one| {
            (one.base_offset, one.size_bytes)
        })
    }

    /// [`Log::begin_flush`] for [`FlushWork::commit`], if the journal can take all that is not
    /// durable and that is `max_bytes` at most.
    pub fn begin_journal_flush(&self, max_bytes: u32) -> Option<FlushWork> {
        let (link, active) = (self.journal.as_ref()?, self.segments.last()?);
        let (base_offset, from) = self.durable;
        // A replay can make a new folder again, but it cannot repeat a rename.
        let is_renamed = self.directory.new && !self.directory.metadata_unsynced;
        let fits = base_offset == active.base_offset
            && (1..=max_bytes).contains(&active.size_bytes.saturating_sub(from));
        if !fits || is_renamed || self.poisoned || self.cut_pending || self.zeros.has_cuts() {
            return None;
        }
        let append = Append {
            folder: Arc::clone(&self.dir),
            topic_id: self.topic_id,
            base_offset,
            file: Arc::clone(active.open_file()?),
            range: from..active.size_bytes,
            has_new_names: self.directory.changes > self.directory.synced,
            log: Arc::clone(&link.state),
            releases: link.state.releases.load(Ordering::Acquire),
        };
        let permit = link
            .permit
            .clone()
            .or_else(|| self.disk.permit_unsynced())?;
        let mut work = self.begin_flush();
        work.permit = Some(permit);
        work.append = Some(append);
        Some(work)
    }

    /// Syncs the segments if the journal may cover any, and releases all of them: for whoever cuts
    /// the log or renames its folder. Blocks on the disk.
    pub fn leave_journal(&mut self) -> Result<(), LogError> {
        let Some(link) = self.journal.clone() else {
            return Ok(());
        };
        // No append that was begun gets into the journal after the look at it.
        link.state.releases.fetch_add(1, Ordering::AcqRel);
        if !link.journal.covers(&self.dir) {
            return Ok(());
        }
        self.flush_now()?;
        self.release_from_journal(ALL_SEGMENTS)
    }

    /// The segments below `below` are synced. Blocks on the disk if the journal covers any.
    pub(super) fn release_from_journal(&self, below: Offset) -> Result<(), LogError> {
        let released = self
            .journal
            .as_ref()
            .map(|link| link.release(&self.dir, below));
        released
            .unwrap_or(Ok(()))
            .map_err(|error| LogError::io(&*self.dir, error))
    }
}

impl FlushWork {
    /// What [`FlushWork::commit`] would copy.
    pub fn journal_bytes(&self) -> u64 {
        self.append.as_ref().map_or(0, |one| one.range.len() as u64)
    }

    /// Makes works of [`Log::begin_journal_flush`] durable together, in place of
    /// [`FlushWork::run`]. Those that are not [`FlushWork::is_journaled`] afterwards must still be
    /// run. An error is a failed sync, and the result of all of them.
    pub fn commit(journal: &Journal, works: &mut [&mut FlushWork]) -> io::Result<Committed> {
        let appends: Vec<_> = works.iter().flat_map(|work| &work.append).collect();
        assert_eq!(appends.len(), works.len(), "all were begun for the journal");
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
