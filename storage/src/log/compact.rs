//! Log compaction: keeps the last record of each key, and eventually nothing of a deleted key.
//!
//! A round works on sealed segments that are checkpointed, replicated and free of open
//! transactions. [`compact`] proceeds in steps, so that the log's lock is held only briefly:
//!
//! - [`Log::cleanable`](super::Log::cleanable) has determined the cleanable range, and the source
//!   segments are collected.
//! - Without the lock, the dirty part is read into a bounded offset map of key hashes, and each
//!   group of segments is rewritten into a `.cleaned` file (`rewrite.rs` decides on each batch).
//! - Each group is swapped in as `swap.rs` describes, oldest first.
//! - The log records how far the round got.
//!
//! Invariants: offsets, order and leader epochs are those of the sources, and a key's older values
//! are removed before its tombstone is. As in Kafka, a segment whose records are all superseded is
//! left as an empty file, and two kinds of batches are kept without records: the last batch of each
//! active producer, for its sequence number, and the log's last batch, which shows readers where
//! the log ends. A batch whose records cannot be decoded is copied unchanged, and a CRC mismatch
//! fails the round. The caller chooses which log to compact and when, provides the thread and the
//! time, and throttles the I/O.

mod drive;
mod offset_map;
mod plan;
mod read_buffer;
mod rewrite;
mod round;
mod swap;
mod transactions;

pub use drive::{LogAccess, compact};
pub use plan::{Cleanable, CompactionPolicy};
pub use rewrite::TombstoneGuard;
pub use round::{CompactionLimits, CompactionStats, Pace};
use swap::Swap;
pub(super) use swap::{PendingSwap, SWAP_SUFFIX, complete_swaps};

use std::io;

use thiserror::Error;

use super::error::{Fault, LogError};

/// The reason why a compaction round ended early. Groups that were already swapped in remain.
#[derive(Debug, Error)]
pub enum CompactionError {
    /// The caller stopped the round.
    #[error("compaction was stopped")]
    Stopped,
    /// Segments were deleted or truncated during the round. A new round will see the current log.
    #[error("the log changed during compaction")]
    Overtaken,
    #[error("{path}: {source}")]
    Io { path: String, source: io::Error },
    /// A batch is corrupt, so no later round would get any further.
    #[error("{path}: no batch can be read at position {position}: {fault}")]
    Corrupt {
        path: String,
        position: u64,
        fault: Fault,
    },
    /// An abort marker's transaction is in no transaction index, so its records were treated as
    /// committed.
    #[error(
        "{path}: the transaction aborted at position {position} is missing from the \
         transaction index"
    )]
    UnknownAbort { path: String, position: u64 },
    #[error(
        "{path}: the compacted segment would be larger than {} bytes",
        i32::MAX
    )]
    TooLarge { path: String },
    #[error(transparent)]
    Log(#[from] LogError),
}

impl CompactionError {
    /// Whether the error is permanent: another round would fail at the same position.
    pub fn is_lasting(&self) -> bool {
        matches!(
            self,
            CompactionError::Corrupt { .. }
                | CompactionError::UnknownAbort { .. }
                | CompactionError::TooLarge { .. }
        )
    }

    /// Like [`CompactionError::io`], for a file that retention, a truncation or the topic's
    /// deletion may have removed during the round.
    fn io_or_overtaken(path: &str, source: io::Error) -> CompactionError {
        match source.kind() {
            io::ErrorKind::NotFound => CompactionError::Overtaken,
            _ => CompactionError::io(path, source),
        }
    }

    fn io(path: &str, source: io::Error) -> CompactionError {
        CompactionError::Io {
            path: path.to_owned(),
            source,
        }
    }
}
