//! The applied part of the metadata log, lent to another thread: the controller only says where it
//! lies, so that no election waits for somebody who looks into the past.
//!
//! Applied entries are never overwritten. A new snapshot may remove their files meanwhile; then the
//! reading fails and can be repeated.

use std::sync::Arc;

use ottla_storage::disk::{Disk, RecordData};
use raft::eraftpb::{Entry, EntryType};

use super::error::ControllerError;
use super::log::{decode_entries, proposed_at_ms};
use super::store::image_of;
use super::{decode_entry, position, state};
use crate::reconstruct::{HistoryEntry, Past, replay};

pub struct History {
    pub(super) disk: Arc<dyn Disk>,
    /// The oldest one from which the log goes on.
    pub(super) snapshot: u64,
    pub(super) entries: Vec<RecordData>,
}

impl History {
    /// Waits for the disk.
    pub fn at(&self, time_ms: i64) -> Result<Past, ControllerError> {
        let image = image_of(&state::load_snapshot(&*self.disk, self.snapshot)?)?;
        let entries = decode_entries(&self.entries)?.into_iter();
        let entries: Result<Vec<_>, _> = entries.map(|entry| history_entry(&entry)).collect();
        Ok(replay(image, &entries?, time_ms))
    }
}

fn history_entry(entry: &Entry) -> Result<HistoryEntry, ControllerError> {
    let normal = EntryType::from_i32(entry.entry_type) == Some(EntryType::EntryNormal);
    Ok(HistoryEntry {
        position: position(entry.index),
        term: entry.term,
        proposed_at_ms: Some(proposed_at_ms(entry)).filter(|ms| *ms > 0),
        records: if normal {
            decode_entry(entry)?
        } else {
            Vec::new()
        },
    })
}
