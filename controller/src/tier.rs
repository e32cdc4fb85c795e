//! The state of a partition's remote tier. The metadata has a few numbers and the name of an index;
//! the index and the records are in the object store.
//!
//! Only the partition's current leader can change the state, so every later leader knows all of the
//! tier. Only a failback's truncation moves the end of the tier back. Its records are a prefix of
//! every later leader's log.

use std::sync::Arc;

use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TierState {
    /// The log start offset. It may be above the end of the index.
    pub start: Offset,
    pub index: TierIndex,
}

/// A summary of the tier's index.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TierIndex {
    /// Increases with every change of this summary.
    pub version: u64,
    /// The name of the index's root object, if there is an index.
    pub root: Option<Arc<str>>,
    /// The offset after the last record in the tier.
    pub end: Offset,
    /// The leader epoch of the record before `end`.
    pub last_epoch: Option<LeaderEpoch>,
    pub size_bytes: u64,
    pub objects: u64,
    /// The age and size of the first object, so that a check of retention reads nothing.
    pub oldest_ms: i64,
    pub oldest_bytes: u64,
    /// The end that the tier had when tiering was last turned off and its records were deleted.
    pub dropped_to: Offset,
    /// An object that ends at or below this offset is never added to the index unless the leader
    /// has just written it, because a request to delete it may be under way.
    pub swept_to: Offset,
}

impl TierState {
    /// Returns the offset below which every record is in the tier or deleted.
    pub fn covered_to(&self) -> Offset {
        self.start.max(self.index.end)
    }

    /// Whether the tier has records that clients can read.
    pub fn has_records(&self) -> bool {
        self.start < self.index.end
    }

    pub fn is_newer_than(&self, other: &TierState) -> bool {
        (self.index.version, self.start) > (other.index.version, other.start)
    }
}

/// A leader's request to change the tier of its partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TierChange {
    pub topic_id: TopicId,
    pub partition: i32,
    pub leader_epoch: LeaderEpoch,
    /// The log start offset is raised to at least this.
    pub start: Offset,
    /// The version of the index that the leader knows, and the index that replaces it.
    pub index: Option<(u64, TierIndex)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum TierChangeError {
    #[error("the partition does not exist")]
    UnknownPartition,
    #[error("the partition has a new leader epoch")]
    FencedLeaderEpoch,
    #[error("the index of the tier has changed in the meantime")]
    StaleVersion,
    #[error("the new index ends before the current one, or has no higher version")]
    GoesBack,
}
