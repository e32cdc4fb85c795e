//! Copies of logs, batch for batch: stretches are fetched from Ottla or Apache Kafka, and written
//! to topics of Ottla that have the key [`MIRROR_OF`]. Links, archives and restores stand on this.
//!
//! Each call is one attempt with an answer for every partition: one that fails holds up no other.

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

/// The last version of Fetch and of Produce that names topics.
const VERSION_MAX: i16 = 12;

/// The offsets `from..end` of one partition, with markers and aborted records.
#[derive(Clone, Debug, Default)]
pub struct Stretch {
    /// The offset that was asked for. A mirror takes the stretch only if its log ends here.
    pub from: i64,
    /// Where this lies beyond the last batch, a mirror gets an empty batch that ends here.
    pub end: i64,
    /// Whole batches. The first may begin before `from`, where a log start lies inside it.
    pub batches: Bytes,
    /// Append times and window, encoded; Apache Kafka has none.
    pub heritage: Option<Bytes>,
    /// [`ottla_protocol::private_tags::REMOVALS_TAG`], encoded; a mirror does not take it.
    pub removals: Option<Bytes>,
    /// A mirror's start rises to this, and to `end` at most.
    pub log_start_offset: i64,
    pub high_watermark: i64,
    pub last_stable_offset: i64,
    /// The records are gone, and the last stable offset is not known. A mirror aborts the
    /// transactions that are open before them.
    pub is_lost: bool,
}

impl Stretch {
    /// Below the first offset the log was compacted, and below the second it may have removed
    /// tombstones and markers. Apache Kafka tells neither.
    pub fn compaction(&self) -> Option<(i64, i64)> {
        let below = AppendTimeMetadata::decode(self.heritage.as_ref()?)?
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

    /// Drops what reaches beyond `end`. A cut inside a batch ends before that batch.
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

/// Of one fetch. A batch that is larger comes all the same.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// While there is nothing to read.
    pub wait: Duration,
    pub partition_bytes: usize,
    /// From each broker.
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

/// Broker -1 gets the partitions that have none.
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
