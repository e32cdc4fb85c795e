//! What a manifest records about the base of a compacted partition: the copy of the whole log with
//! which its generation began. Writers decide from it when the next base is due, without a listing.

use serde::{Deserialize, Serialize};

/// It has the default value for other partitions, and in the backups of clusters below level 2.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Base {
    /// The time of the generation's first backup.
    pub time_ms: i64,
    /// The time of the last backup in the generation before, or 0. A prune keeps that backup until
    /// it has verified this generation.
    pub replaces_ms: i64,
    /// The objects of the generation's first backup.
    pub first: Volume,
    /// The objects that later backups have added.
    pub added: Volume,
    /// The start of the log's window before the base was copied, or 0 if that is unknown.
    pub window_offset: i64,
    /// The offset below which tombstones had expired by then, or 0 if that is unknown.
    pub purged_below: i64,
    /// How far the compaction that `ottla.compact.to` requests had finished by then.
    #[serde(skip_serializing_if = "is_zero")]
    pub forced_to: i64,
    /// Whether the leader changed after the replaced backup, and its log was shown to continue it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub continues_backup: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub objects: u64,
    pub size_bytes: u64,
}

fn is_zero(offset: &i64) -> bool {
    *offset == 0
}

impl Volume {
    pub(crate) fn add(&mut self, objects: u64, size_bytes: u64) {
        self.objects = self.objects.saturating_add(objects);
        self.size_bytes = self.size_bytes.saturating_add(size_bytes);
    }
}
