//! Metadata history: reconstructs the image at any time that the retained metadata log covers.
//!
//! Every image is built from a snapshot and the entries after it. This module only adds a stopping
//! point. `raft/history.rs` loads the snapshot and the entries from disk.

use ottla_protocol::types::Offset;

use crate::image::MetadataImage;
use crate::record::MetadataRecord;

/// One entry of the metadata log.
pub(crate) struct HistoryEntry {
    pub(crate) position: Offset,
    /// Raft's term.
    pub(crate) term: u64,
    /// The leader's wall-clock time; `None` for Raft's own entries.
    pub(crate) proposed_at_ms: Option<i64>,
    pub(crate) records: Vec<MetadataRecord>,
}

/// The result of looking up the metadata at a point in time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Past {
    Image(Box<MetadataImage>),
    /// The time precedes the retained history. A snapshot has no timestamp, so the history begins
    /// with the first timestamped entry after it. `oldest_ms` is `None` if there is no such entry
    /// yet.
    Forgotten {
        oldest_ms: Option<i64>,
    },
}

/// Replays entries until the first one that was proposed after `time_ms`. All later entries are
/// ignored, even if a later leader's clock gave them earlier timestamps, so the result is an image
/// that really existed.
pub(crate) fn replay(mut image: MetadataImage, entries: &[HistoryEntry], time_ms: i64) -> Past {
    let oldest_ms = entries.iter().find_map(|entry| entry.proposed_at_ms);
    if oldest_ms.is_none_or(|oldest_ms| time_ms < oldest_ms) {
        return Past::Forgotten { oldest_ms };
    }
    let is_past = |entry: &&HistoryEntry| entry.proposed_at_ms.is_none_or(|ms| ms <= time_ms);
    for entry in entries.iter().take_while(is_past) {
        entry.records.iter().for_each(|record| image.apply(record));
        image.applied = entry.position;
        image.term = entry.term;
    }
    Past::Image(Box::new(image))
}
