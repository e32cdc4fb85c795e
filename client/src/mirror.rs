//! Copies logs batch by batch. Batch ranges are fetched from Ottla or Apache Kafka, and written to
//! Ottla topics that have the key [`MIRROR_OF`] (mirrors). Links, archives and restores are built
//! on this module.
//!
//! Each call makes one attempt and returns a result for every partition, so a failing partition
//! does not block the others.

mod fetch;
mod write;

use std::time::Duration;

use bytes::Bytes;
use ottla_protocol::append_times::{AppendTimeMetadata, Removals};
use ottla_protocol::batch::{BatchHeader, RecordBatchView};
use ottla_protocol::error::ErrorCode;

pub use ottla_protocol::mirror::MIRROR_OF;

use crate::cluster::offsets::At;
use crate::error::Error;

/// The last version of Fetch and of Produce that identifies topics by name.
const VERSION_MAX: i16 = 12;

/// The batches at offsets `from..end` of one partition, including transaction markers and aborted
/// records.
#[derive(Clone, Debug, Default)]
pub struct BatchRange {
    /// The requested offset. A mirror accepts the range only if its log ends at this offset.
    pub from: i64,
    /// The end offset. If it lies beyond the last batch, the mirror gets an empty batch that ends
    /// here.
    pub end: i64,
    /// Whole batches. The first may begin before `from` if a log start offset lies inside it.
    pub batches: Bytes,
    /// The encoded append times and state window. Apache Kafka sends none.
    pub append_metadata: Option<Bytes>,
    /// The encoded value of [`ottla_protocol::private_tags::REMOVALS_TAG`], which reports what
    /// compaction has removed from the source. It is not written to a mirror.
    pub removals: Option<Bytes>,
    /// The mirror's log start offset advances to this offset, but not beyond `end`.
    pub log_start_offset: i64,
    pub high_watermark: i64,
    pub last_stable_offset: i64,
    /// The source no longer has these records, and the last stable offset is unknown. A mirror
    /// aborts the transactions that are open before this range.
    pub is_lost: bool,
}

impl BatchRange {
    /// Returns the offset below which the source log was compacted, and the offset below which it
    /// may have removed tombstones and transaction markers. Apache Kafka reports neither.
    pub fn compaction(&self) -> Option<(i64, i64)> {
        let below = AppendTimeMetadata::decode(self.append_metadata.as_ref()?)?
            .compaction
            .below;
        let removals = self.removals.as_deref().and_then(Removals::decode);
        Some((
            below.0,
            removals.map_or(below, |removals| removals.purged_below).0,
        ))
    }

    pub fn lost(from: i64, end: i64) -> Self {
        Self {
            from,
            end,
            is_lost: true,
            ..Self::default()
        }
    }

    pub fn is_empty(&self) -> bool {
        self.end == self.from
    }

    /// Whether each offset has a record.
    pub fn is_dense(&self) -> bool {
        let records = self.headers().map(|one| i64::from(one.record_count));
        records.sum::<i64>() >= self.end - self.from
    }

    /// Whether the broker has records here but has sent none, as it does while they are on their
    /// way from a remote tier. For offsets that compaction has emptied, Ottla sends append times.
    pub fn is_withheld(&self) -> bool {
        self.is_empty() && self.from < self.high_watermark && self.append_metadata.is_none()
    }

    pub fn headers(&self) -> impl Iterator<Item = BatchHeader> {
        let mut rest = &self.batches[..];
        std::iter::from_fn(move || {
            let batch = RecordBatchView::parse(rest).ok()?;
            rest = &rest[batch.size_bytes()..];
            Some(*batch.header())
        })
    }
}

/// The limits of one fetch. A batch that exceeds them is still returned.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// How long the broker waits if there are no records.
    pub wait: Duration,
    pub partition_bytes: usize,
    /// The limit per broker.
    pub total_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            wait: Duration::ZERO,
            partition_bytes: 8 << 20,
            total_bytes: 32 << 20,
        }
    }
}

fn named((topic, partition): &At) -> String {
    format!("\"{topic}\" partition {partition}")
}

fn no_leader(at: &At) -> Error {
    let why = "the partition has no reachable leader";
    Error::broker(&named(at), ErrorCode::LEADER_NOT_AVAILABLE.0, Some(why))
}
