//! Copies logs batch by batch. Batch ranges are fetched from Ottla or Apache Kafka, and written to
//! Ottla topics that have the key [`MIRROR_OF`] (mirrors). Links, archives and restores are built
//! on this module.
//!
//! Each call makes one attempt and returns a result for every partition, so a failing partition
//! does not block the others.

mod fetch;
mod write;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ottla_protocol::append_times::{AppendTimeMetadata, Removals};
use ottla_protocol::batch::{BatchHeader, RecordBatchView};
use ottla_protocol::error::ErrorCode;

pub use ottla_protocol::mirror::MIRROR_OF;

use crate::cluster::offsets::{At, Leaders};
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
    /// [`ottla_protocol::private_tags::REMOVALS_TAG`], encoded; a mirror does not take it.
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
        Some((below.0, removals.map_or(below, |told| told.purged_below).0))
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

    pub fn headers(&self) -> impl Iterator<Item = BatchHeader> {
        let mut rest = &self.batches[..];
        std::iter::from_fn(move || {
            let batch = RecordBatchView::parse(rest).ok()?;
            rest = &rest[batch.size_bytes()..];
            Some(*batch.header())
        })
    }

    /// Truncates the range at `end`. If `end` lies inside a batch, the range ends before that
    /// batch.
    pub fn cut_at(&mut self, mut end: i64) {
        if end >= self.end {
            return;
        }
        let mut size_bytes = 0;
        for header in self.headers() {
            if header.last_offset().0 >= end {
                end = end.min(header.base_offset.0);
                break;
            }
            size_bytes += header.size_bytes();
        }
        self.batches.truncate(size_bytes);
        self.end = end.max(self.from);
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

/// Groups partitions by broker. Partitions without a broker are listed under -1.
fn by_broker<'a, T>(
    brokers: &Leaders,
    asked: impl Iterator<Item = (&'a At, T)>,
) -> BTreeMap<i32, Vec<(&'a At, T)>> {
    let mut grouped = BTreeMap::<_, Vec<_>>::new();
    for (at, what) in asked {
        let broker = brokers.get(at).copied().unwrap_or(-1);
        grouped.entry(broker).or_default().push((at, what));
    }
    grouped
}

fn named((topic, partition): &At) -> String {
    format!("\"{topic}\" partition {partition}")
}

fn no_leader(at: &At) -> Error {
    let why = "no broker answers as its leader";
    Error::broker(&named(at), ErrorCode::LEADER_NOT_AVAILABLE.0, Some(why))
}
