//! Computes a consumer's lag at an offset: the number of unread records and the age of the oldest
//! one. It reads as a fetch does: the partition is locked only for the index lookup, and data on
//! disk is read without the lock.

mod in_tier;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ottla_protocol::batch::{RecordBatchView, TimestampType};
use ottla_protocol::lag::lag;
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use ottla_storage::disk::{RecordData, read_exact_at};

use ottla_replica::partition::{Isolation, Partition, PartitionRead, ReadFrom, Reading};
use ottla_tier::Tier;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use in_tier::TieredTimes;

/// The maximum number of batches without records (transaction markers, or batches emptied by
/// compaction) to skip.
const EMPTY_BATCHES_MAX: usize = 16;

/// The maximum number of cold read attempts while the log's files keep changing.
const ATTEMPTS_MAX: usize = 4;
/// How long batch timestamps are cached. They expire because compaction may remove a batch.
const TIMES_KEPT: Duration = Duration::from_secs(300);
const TIMES_MAX: usize = 100_000;

/// The unread records after a committed offset.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Unread {
    pub(super) lag: i64,
    written_ms: Option<i64>,
}

impl Unread {
    /// Returns `None` if the partition is offline or is not led by this broker.
    pub(super) fn of(
        partition: &Partition,
        committed: i64,
        times: &BatchTimes,
        tier: &Tier,
        now: Instant,
    ) -> Option<Unread> {
        let marks = partition.offsets_at_epoch(LeaderEpoch::NONE).ok()?;
        let start = marks.log_start_offset.0;
        let end = marks.high_watermark.0;
        let mut written_ms = None;
        let has_record = |from| {
            let tiered = times.1.first(tier, partition, Offset(from), now);
            let first = tiered.unwrap_or_else(|| times.first(partition, Offset(from), now));
            if let First::At(time @ 0..) = first {
                written_ms = Some(time);
            }
            first != First::None
        };
        let lag = lag(committed, start, end, has_record);
        Some(Unread { lag, written_ms })
    }

    /// Returns the age of the oldest unread batch, or `None` if it has no timestamp. A timestamp in
    /// the future counts as zero lag.
    pub(super) fn seconds(&self, now_ms: i64) -> Option<f64> {
        match self.lag {
            0 => Some(0.0),
            _ => Some(now_ms.saturating_sub(self.written_ms?).max(0) as f64 / 1000.0),
        }
    }
}

fn read(partition: &Partition, offset: Offset) -> Option<PartitionRead> {
    let start = partition.marks().ok()?.log_start_offset;
    let from = ReadFrom {
        offset: offset.max(start),
        max_bytes: 1,
        at_least_one: true,
        isolation: Isolation::ReadUncommitted,
        current_leader_epoch: LeaderEpoch::NONE,
        last_fetched_epoch: LeaderEpoch::NONE,
        allows_follower: false,
    };
    let mut warmed = None;
    for _ in 0..ATTEMPTS_MAX {
        match partition.read_resident(&from, warmed).ok()? {
            Reading::Found(read) => return Some(read),
            Reading::Cold(part) => warmed = Some(partition.warm(part)),
        }
    }
    None
}

/// The result of looking for the first record at or after an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum First {
    /// A record with this timestamp was found.
    At(i64),
    None,
    /// The log could not be read, or too many batches without records come first.
    Unknown,
}

/// A cache of the batch timestamps at recently sampled group offsets. Without it, a group that is
/// stalled on 10,000 partitions would make every scrape open that many files and evict the files
/// that producers use.
#[derive(Default)]
pub(crate) struct BatchTimes(Mutex<Known>, TieredTimes);

#[derive(Default)]
struct Known {
    times: BTreeMap<(TopicId, i32, Offset), i64>,
    until: Option<Instant>,
}

impl BatchTimes {
    fn first(&self, partition: &Partition, offset: Offset, now: Instant) -> First {
        let place = (partition.topic_id, partition.index, offset);
        let mut known = self.0.lock();
        if known.until.is_none_or(|until| now >= until) || known.times.len() >= TIMES_MAX {
            known.times.clear();
            known.until = Some(now + TIMES_KEPT);
        }
        if let Some(time) = known.times.get(&place) {
            return First::At(*time);
        }
        drop(known);
        let first = search(partition, offset).unwrap_or(First::Unknown);
        if let First::At(time) = first {
            self.0.lock().times.insert(place, time);
        }
        first
    }
}

/// Scans for the first record at or after `offset`. Returns `None` if a read fails.
fn search(partition: &Partition, offset: Offset) -> Option<First> {
    let mut next = offset;
    for _ in 0..EMPTY_BATCHES_MAX {
        let read = read(partition, next)?;
        for data in &read.data {
            let bytes = match data {
                RecordData::Bytes(bytes) => bytes.clone(),
                RecordData::File(range) => read_exact_at(&*range.file, range.range()).ok()?,
            };
            let batch = RecordBatchView::parse(&bytes).ok()?;
            let batch = partition.check_crc(batch).ok()?;
            if batch.is_control() {
                continue;
            }
            // In nearly all batches every offset has a record, so the header is sufficient.
            let header = batch.header();
            if next == offset && header.record_count == header.last_offset_delta.saturating_add(1) {
                return Some(First::At(match header.timestamp_type() {
                    TimestampType::LogAppendTime => header.max_timestamp,
                    TimestampType::CreateTime => header.base_timestamp,
                }));
            }
            let records = Records::of(batch, RecordLimits::default()).ok()?;
            let mut unread = records.flatten().filter(|record| record.offset >= offset);
            if let Some(record) = unread.next() {
                return Some(First::At(record.timestamp));
            }
        }
        if read.next_offset <= next {
            return Some(First::None);
        }
        next = read.next_offset;
    }
    Some(First::Unknown)
}
