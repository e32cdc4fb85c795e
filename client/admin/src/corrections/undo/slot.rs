//! What an undo keeps of one key while it reads the key's records.

use ottla_state::topic::RecordPosition;

use super::gaps::Gap;
use super::history::{CopiedHeaders, Undone};
use super::replay::{Replay, Skipped};
use crate::append_order::AppendOrder;
use crate::version::Version;

/// What a replay has met among the records of a key.
#[derive(Clone, Default)]
pub(super) struct Notes {
    /// The number of chosen writes, and the sum of the hashes of their positions.
    pub(super) writes: u64,
    pub(super) writes_hash: u64,
    /// The chosen writes, if the topic has transactions.
    pub(super) skipped: Vec<(RecordPosition, Skipped)>,
    pub(super) has_undecodable: bool,
    pub(super) has_event: bool,
    /// An earlier undo may have corrected a sum already.
    pub(super) has_doubtful_sum: bool,
    /// A later write has deleted the key, or retention has.
    pub(super) is_gone: bool,
    /// A correction follows a chosen write.
    pub(super) is_corrected: bool,
    /// The number of corrections that meet the conditions, but are not chosen. An exact copy of a
    /// correction from before the period cannot be told from these.
    pub(super) omitted: u64,
    pub(super) undone: Undone,
}

#[derive(Default)]
pub(super) struct Slot {
    pub(super) replay: Replay,
    pub(super) notes: Notes,
    /// Set for a key that is in several partitions.
    pub(super) partitions: Vec<i32>,
    pub(super) has_undecided: bool,
    /// A record in an open transaction meets the conditions.
    pub(super) has_open_write: bool,
    /// The positions of the key's aborted corrections that no replayed record has followed yet.
    pub(super) aborted: Vec<RecordPosition>,
    /// A write follows an aborted correction, and its writer may have read that.
    pub(super) may_build_on_aborted: bool,
    /// The last record that was read, in the order of partitions and offsets.
    pub(super) last_read: Option<RecordPosition>,
    /// The number of records that were read. A key with many is probably still being written.
    pub(super) records: u32,
    pub(super) gap: Gap,
    pub(super) has_initial: bool,
    /// One of the records meets the conditions, even if it changes nothing.
    pub(super) has_chosen: bool,
    /// The replay ends in the key's value in the latest state, or in a deletion.
    pub(super) is_current: bool,
    /// The records must be read again, because they are in several partitions, or because an
    /// earlier undo has written the key since its first chosen write.
    pub(super) needs_buffer: bool,
    /// The records of such a key. They are replayed when all are read.
    pub(super) buffered: AppendOrder<Version>,
    pub(super) buffered_bytes: usize,
    /// The records do not fit in memory, so the slot has none.
    pub(super) is_too_large: bool,
    pub(super) copied_headers: CopiedHeaders,
}

impl Slot {
    pub(super) fn size_bytes(&self) -> usize {
        self.replay.size_bytes()
            + self.buffered_bytes
            + size_of_val(&self.notes.skipped[..])
            + self.notes.undone.size_bytes()
    }

    /// Notes the key's next committed record.
    pub(super) fn pass_aborted(&mut self, next: RecordPosition, is_correction: bool) {
        let count = self.aborted.len();
        (self.aborted).retain(|it| it.partition != next.partition || *it > next);
        self.may_build_on_aborted |= self.aborted.len() < count && !is_correction;
    }

    /// Whether the undo cannot tell what the key would be without the chosen writes.
    pub(super) fn is_unknown(&self) -> bool {
        self.gap == Gap::InPeriod || self.gap == Gap::OutsidePeriod && self.has_chosen
    }
}
