//! Lets another thread read the applied part of the metadata log. The controller only hands out
//! file locations, so a history query never delays an election.
//!
//! Applied entries are never overwritten. A new snapshot may delete their files in the meantime, in
//! which case the read fails and can be retried.

use std::sync::Arc;

use ottla_storage::disk::{Disk, RecordData};
use raft::eraftpb::Entry;

use super::error::ControllerError;
use super::log::{decode_entries, proposed_at_ms};
use super::store::image_of;
use super::{decode_entry, position, state};
use crate::reconstruct::{HistoryEntry, Past, replay};

pub struct History {
    pub(super) disk: Arc<dyn Disk>,
    /// The index of the oldest snapshot that the log continues from.
    pub(super) snapshot: u64,
    pub(super) entries: Vec<RecordData>,
}

impl History {
    /// Reconstructs the metadata as of `time_ms`. Blocks on disk I/O.
    pub fn at(&self, time_ms: i64) -> Result<Past, ControllerError> {
        let image = image_of(&state::load_snapshot(&*self.disk, self.snapshot)?)?;
        let entries = decode_entries(&self.entries)?.into_iter();
        let entries: Result<Vec<_>, _> = entries.map(|entry| history_entry(&entry)).collect();
        Ok(replay(image, &entries?, time_ms))
    }
}

fn history_entry(entry: &Entry) -> Result<HistoryEntry, ControllerError> {
    Ok(HistoryEntry {
        position: position(entry.index),
        term: entry.term,
        proposed_at_ms: Some(proposed_at_ms(entry)).filter(|ms| *ms > 0),
        records: decode_entry(entry)?,
    })
}
