//! The past of the cluster: the image at any time that the kept metadata log covers.
//!
//! Reconstruction is the only way an image is ever made: a snapshot and the entries after it. This
//! file adds nothing to that but a place to stop. `raft/history.rs` brings both from the disk.

use ottla_protocol::types::Offset;

use crate::image::MetadataImage;
use crate::record::MetadataRecord;

/// One entry of the metadata log.
pub(crate) struct HistoryEntry {
    pub(crate) position: Offset,
    /// Raft's term.
    pub(crate) term: u64,
    /// The leader's wall time; `None` for entries that the quorum itself made.
    pub(crate) proposed_at_ms: Option<i64>,
    pub(crate) records: Vec<MetadataRecord>,
}

/// What the log says of a time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Past {
    Image(Box<MetadataImage>),
    /// A snapshot bears no time, so the past begins with the first entry after it that does.
    /// `None`: there is no such entry yet.
    Forgotten {
        oldest_ms: Option<i64>,
    },
}

/// Replays up to the first entry that was proposed after `time_ms`. What follows that one does not
/// count, whatever the clock of a later leader said: the result is an image that there was.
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
