//! Raft's storage: entries, hard state, snapshots and membership.
//!
//! This module defines the order in which they become durable, and recovers from a crash between
//! any two steps:
//!
//! - An installed snapshot is on disk before the entries it replaces are deleted. At the next
//!   startup, a log that does not reach the snapshot, or contradicts it, is reset to start after
//!   it.
//! - The hard state is stored before the entries. An entry is thus never on disk without its term,
//!   so a node cannot vote again in that term. The accompanying commit index is stored only later.
//! - A snapshot is written before entries are dropped: from memory up to the second-newest
//!   snapshot, and from disk up to the oldest retained one.
//! - A node that joins a quorum has no snapshot until the leader sends one. Until then it has
//!   neither entries nor a vote, so after a crash it simply starts over.
//! - A new node writes its first snapshot (index 1, term 1, empty image) last. Nothing is
//!   acknowledged before that, so after a crash it simply starts over.

use std::cell::Cell;
use std::sync::Arc;

use ottla_storage::disk::{Disk, MemoryDisk, read_file};
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::error::{ControllerError, damaged};
use super::history::History;
use super::log::EntryLog;
use super::state::{self, DIRECTORY, StoredSnapshot};
use crate::image::MetadataImage;
use crate::record::{MetadataRecord, encode_batch};

/// The index and term of the bootstrap snapshot. Because the log starts after it, a node that joins
/// later with an empty log cannot catch up from entries alone and must install a snapshot.
const BOOTSTRAP: u64 = 1;

pub(super) struct Store {
    disk: Arc<dyn Disk>,
    log: EntryLog,
    hard_state: HardState,
    /// Members as of the last applied entry.
    members: ConfState,
    /// The newest snapshot on disk.
    snapshot: SnapshotMetadata,
    /// The index and term of the last entry that is no longer available to Raft: those of the
    /// second-newest snapshot.
    before_log: (u64, u64),
    /// Size of the entries after the newest snapshot.
    bytes_since_snapshot: usize,
    /// Set when a peer needs a newer snapshot than the stored one.
    snapshot_wanted: Cell<bool>,
}

impl Store {
    /// Opens the stored state. On an empty disk, bootstraps a new quorum of `members`, or waits to
    /// join one if `members` is `None`. Returns the image of the newest snapshot; later entries are
    /// applied once Raft reports them as committed.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        members: Option<&ConfState>,
    ) -> Result<(Store, MetadataImage), ControllerError> {
        create_directory(&*disk)?;
        let indexes = state::list_snapshots(&*disk)?;
        if indexes.is_empty() {
            // A crash during bootstrap leaves no entries, so entries without a snapshot are an
            // error.
            if EntryLog::exists(&*disk)? {
                return Err(ControllerError::NoSnapshot);
            }
            return match members {
                Some(founders) => {
                    bootstrap(&*disk, founders, &MetadataImage::empty().snapshot())?;
                    Store::open(disk, members)
                }
                None => Ok((Store::joining(disk)?, MetadataImage::empty())),
            };
        }
        let hard_state = state::load_hard_state(&*disk)?
            .ok_or_else(|| damaged(DIRECTORY, "there is no hard state file"))?;
        let (newest, before) = readable_snapshots(&*disk, &indexes)?;
        let image = image_of(&newest)?;
        let mut store = Store {
            log: EntryLog::open(disk.clone(), before.0, newest.metadata.index)?,
            disk,
            hard_state,
            members: newest.metadata.conf_state.clone().unwrap_or_default(),
            snapshot: newest.metadata,
            before_log: before,
            bytes_since_snapshot: 0,
            snapshot_wanted: Cell::new(false),
        };
        store.join_log_and_snapshot()?;
        store.check_hard_state()?;
        Ok((store, image))
    }

    fn joining(disk: Arc<dyn Disk>) -> Result<Store, ControllerError> {
        let mut log = EntryLog::open(Arc::clone(&disk), 0, 0)?;
        log.restart_at(1)?;
        Ok(Store {
            disk,
            log,
            hard_state: HardState::default(),
            members: ConfState::default(),
            snapshot: SnapshotMetadata::default(),
            before_log: (0, 0),
            bytes_since_snapshot: 0,
            snapshot_wanted: Cell::new(false),
        })
    }

    /// Whether this node is still waiting for a leader to add it to the quorum.
    pub(super) fn is_joining(&self) -> bool {
        self.snapshot.index == 0
    }

    /// Whether no entry has been appended since the quorum was bootstrapped.
    pub(super) fn is_untouched(&self) -> bool {
        self.last().0 <= BOOTSTRAP
    }

    /// Reconciles the log with the snapshots after a crash at any point.
    fn join_log_and_snapshot(&mut self) -> Result<(), ControllerError> {
        let newest = (self.snapshot.index, self.snapshot.term);
        let contradicts = self
            .log
            .get(newest.0)
            .is_some_and(|entry| entry.term != newest.1);
        if self.log.next_index() <= newest.0 || contradicts {
            self.log.restart_at(newest.0 + 1)?;
        }
        let first = self.log.first_index().unwrap_or(newest.0 + 1);
        if first > newest.0 + 1 {
            return Err(damaged(
                DIRECTORY,
                "entries between the snapshot and the log are missing",
            ));
        }
        // After a snapshot was installed, the log does not reach back to the previous snapshot.
        if first > self.before_log.0 + 1 {
            self.before_log = newest;
            self.log.release_through(newest.0);
        }
        self.count_bytes_since_snapshot();
        Ok(())
    }

    fn count_bytes_since_snapshot(&mut self) {
        let after = self
            .log
            .range(self.snapshot.index + 1, self.log.next_index());
        self.bytes_since_snapshot = after.map(entry_bytes).sum();
    }

    /// Checks the hard state against the log. The two were stored at different times before a
    /// crash.
    fn check_hard_state(&mut self) -> Result<(), ControllerError> {
        let last = self.last();
        if self.hard_state.commit > last.0 {
            return Err(damaged(
                DIRECTORY,
                "entries that were committed are missing from the log",
            ));
        }
        if self.hard_state.term < last.1 {
            return Err(damaged(
                DIRECTORY,
                "the Raft hard state has an older term than the log",
            ));
        }
        self.hard_state.commit = self.hard_state.commit.max(self.snapshot.index);
        Ok(())
    }

    /// Index and term of the last entry.
    pub(super) fn last(&self) -> (u64, u64) {
        let last = self.log.next_index() - 1;
        self.log
            .get(last)
            .map_or(self.before_log, |entry| (entry.index, entry.term))
    }

    pub(super) fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    pub(super) fn members(&self) -> &ConfState {
        &self.members
    }

    pub(super) fn set_members(&mut self, members: ConfState) {
        self.members = members;
    }

    /// Requests a new snapshot, because peers need one that lists the current members.
    pub(super) fn want_snapshot(&self) {
        self.snapshot_wanted.set(true);
    }

    pub(super) fn snapshot_index(&self) -> u64 {
        self.snapshot.index
    }

    pub(super) fn first_index(&self) -> u64 {
        self.before_log.0 + 1
    }

    pub(super) fn last_index(&self) -> u64 {
        self.last().0
    }

    pub(super) fn entry(&self, index: u64) -> Option<&Entry> {
        self.log.get(index)
    }

    /// Returns the retained history up to the index `applied`.
    pub(super) fn history(&self, applied: u64) -> Result<History, ControllerError> {
        // After a snapshot was installed, the log does not reach back to earlier snapshots.
        let mut snapshots = state::list_snapshots(&*self.disk)?.into_iter();
        let snapshot = snapshots.find(|index| index + 1 >= self.log.first_on_disk());
        let snapshot = snapshot.ok_or(ControllerError::NoSnapshot)?;
        Ok(History {
            disk: Arc::clone(&self.disk),
            snapshot,
            entries: self.log.locate(snapshot + 1, applied)?,
        })
    }

    pub(super) fn bytes_since_snapshot(&self) -> usize {
        self.bytes_since_snapshot
    }

    pub(super) fn snapshot_wanted(&self) -> bool {
        self.snapshot_wanted.get()
    }

    /// Updates the hard state, and syncs it if the term or vote changed. The commit index alone can
    /// be learned again.
    pub(super) fn save_hard_state(&mut self, new: &HardState) -> Result<(), ControllerError> {
        let vote_or_term = (new.term, new.vote) != (self.hard_state.term, self.hard_state.vote);
        if vote_or_term {
            // The new commit index refers to entries that are not written yet. If it were stored
            // now, a crash could leave the entries that they replace marked as committed.
            let mut stored = new.clone();
            stored.commit = self.hard_state.commit;
            state::store_hard_state(&*self.disk, &stored)?;
        }
        self.hard_state = new.clone();
        Ok(())
    }

    /// Stores the commit index, so that the next startup detects a log that has lost committed
    /// entries. That is its only purpose, so it is stored only when that is cheap.
    pub(super) fn save_commit(&mut self, commit: u64) -> Result<(), ControllerError> {
        self.hard_state.commit = commit;
        state::store_hard_state(&*self.disk, &self.hard_state)
    }

    pub(super) fn append(&mut self, entries: &[Entry]) -> Result<(), ControllerError> {
        self.log.append(entries)?;
        self.bytes_since_snapshot += entries.iter().map(entry_bytes).sum::<usize>();
        Ok(())
    }

    /// Replaces all stored state with the leader's snapshot.
    pub(super) fn install(
        &mut self,
        snapshot: &Snapshot,
    ) -> Result<MetadataImage, ControllerError> {
        let stored = StoredSnapshot {
            metadata: snapshot.metadata.clone().unwrap_or_default(),
            data: snapshot.data.clone(),
        };
        let index = stored.metadata.index;
        let image = image_of(&stored)?;
        state::store_snapshot(&*self.disk, &stored)?;
        self.log.restart_at(index + 1)?;
        self.before_log = (index, stored.metadata.term);
        self.members = stored.metadata.conf_state.clone().unwrap_or_default();
        self.snapshot = stored.metadata;
        self.bytes_since_snapshot = 0;
        Ok(image)
    }

    /// Writes a snapshot of the image, which must be that of the last applied entry, and drops the
    /// entries that only older snapshots need.
    pub(super) fn compact(&mut self, image: &MetadataImage) -> Result<(), ControllerError> {
        let index = image.applied.0.unsigned_abs();
        if index <= self.snapshot.index {
            self.snapshot_wanted.set(false);
            return Ok(());
        }
        let metadata = SnapshotMetadata {
            conf_state: Some(self.members.clone()),
            index,
            term: image.term,
        };
        let data = encode_batch(&super::versions::snapshot_records(image));
        let stored = StoredSnapshot {
            metadata: metadata.clone(),
            data,
        };
        let oldest = state::store_snapshot(&*self.disk, &stored)?;
        self.snapshot_wanted.set(false);
        self.before_log = (self.snapshot.index, self.snapshot.term);
        self.snapshot = metadata;
        self.log.release_through(self.before_log.0);
        self.log.delete_through(oldest)?;
        self.count_bytes_since_snapshot();
        self.save_commit(index)
    }
}

fn entry_bytes(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + 64
}

pub(super) fn create_directory(disk: &dyn Disk) -> Result<(), ControllerError> {
    disk.create_dir(DIRECTORY)
        .map_err(ControllerError::io(DIRECTORY))?;
    disk.sync_dir("").map_err(ControllerError::io(DIRECTORY))
}

/// Returns the files (name in the controller's directory, and contents) of a single-node quorum
/// whose first snapshot holds these records.
pub(super) fn files_of(
    members: &ConfState,
    records: &[MetadataRecord],
) -> Result<Vec<(String, Vec<u8>)>, ControllerError> {
    let disk = MemoryDisk::volatile();
    create_directory(&disk)?;
    bootstrap(&disk, members, records)?;
    let io = |source| ControllerError::io(DIRECTORY)(source);
    let mut files = Vec::new();
    for entry in disk.list(DIRECTORY).map_err(io)? {
        let path = format!("{DIRECTORY}/{}", entry.name);
        files.push((entry.name, read_file(&disk, &path, u64::MAX).map_err(io)?));
    }
    Ok(files)
}

fn bootstrap(
    disk: &dyn Disk,
    members: &ConfState,
    records: &[MetadataRecord],
) -> Result<(), ControllerError> {
    let hard_state = HardState {
        term: BOOTSTRAP,
        vote: 0,
        commit: BOOTSTRAP,
    };
    state::store_hard_state(disk, &hard_state)?;
    let metadata = SnapshotMetadata {
        conf_state: Some(members.clone()),
        index: BOOTSTRAP,
        term: BOOTSTRAP,
    };
    let data = encode_batch(records);
    state::store_snapshot(disk, &StoredSnapshot { metadata, data })?;
    Ok(())
}

/// Returns the newest readable snapshot, and the index and term of the one before it.
fn readable_snapshots(
    disk: &dyn Disk,
    indexes: &[u64],
) -> Result<(StoredSnapshot, (u64, u64)), ControllerError> {
    let mut newest = None;
    let mut failure = ControllerError::NoSnapshot;
    for index in indexes.iter().rev() {
        match (state::load_snapshot(disk, *index), newest.take()) {
            (Ok(snapshot), None) => newest = Some(snapshot),
            (Ok(before), Some(newest)) => {
                return Ok((newest, (before.metadata.index, before.metadata.term)));
            }
            (Err(error @ ControllerError::Damaged { .. }), found) => {
                tracing::warn!(%error, "a metadata snapshot is damaged; renaming it to *.damaged");
                state::set_aside(disk, *index)?;
                newest = found;
                failure = error;
            }
            // A snapshot written by another release is not damaged, so do not fall back to an older
            // one.
            (Err(error), _) => return Err(error),
        }
    }
    let newest = newest.ok_or(failure)?;
    let before = (newest.metadata.index, newest.metadata.term);
    Ok((newest, before))
}

pub(super) fn image_of(snapshot: &StoredSnapshot) -> Result<MetadataImage, ControllerError> {
    let index = snapshot.metadata.index;
    snapshot
        .image()
        .map_err(|source| ControllerError::UnreadableEntry { index, source })
}

/// Returns whether the node is a voter, and whether it is a learner.
fn role(members: &ConfState, id: u64) -> (bool, bool) {
    (members.voters.contains(&id), members.learners.contains(&id))
}

impl Storage for Store {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(
            self.hard_state.clone(),
            self.members.clone(),
        ))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first_index() {
            return Err(StorageError::Compacted.into());
        }
        let max_size = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0;
        let mut entries = Vec::new();
        for entry in self.log.range(low, high) {
            size += entry_bytes(entry) as u64;
            if size > max_size && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        if entries.is_empty() && low < high {
            return Err(StorageError::Unavailable.into());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.before_log.0 {
            return Ok(self.before_log.1);
        }
        if index < self.before_log.0 {
            return Err(StorageError::Compacted.into());
        }
        self.log
            .get(index)
            .map(|entry| entry.term)
            .ok_or(StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first_index())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_index())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        // The receiver takes its role from the snapshot, and ignores a snapshot that does not list
        // it.
        let stored = self.snapshot.conf_state.as_ref();
        let is_current = stored.is_some_and(|stored| role(stored, to) == role(&self.members, to));
        if self.snapshot.index < request_index || !is_current {
            self.snapshot_wanted.set(true);
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        match state::load_snapshot(&*self.disk, self.snapshot.index) {
            Ok(snapshot) => Ok(snapshot.into_raft()),
            Err(error) => {
                tracing::error!(%error, "could not load the metadata snapshot for a peer");
                Err(StorageError::SnapshotTemporarilyUnavailable.into())
            }
        }
    }
}
