//! What a reader at some offset has not read: how many records, and how old the oldest is. Found as
//! a fetch finds it: the partition is locked for the look at its index, what is on the disk is read
//! without.

use ottla_protocol::batch::{BATCH_HEADER_BYTES, BatchHeader, RecordBatchView};
use ottla_protocol::lag::lag;
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_storage::disk::{RecordData, read_exact_at};

use ottla_replica::partition::{Isolation, Partition, PartitionRead, ReadFrom};

/// Batches without records (markers, or compacted away) that are passed over.
const EMPTY_BATCHES_MAX: usize = 16;

/// The lag in a partition, which ends at its high watermark.
pub(super) fn lag_in(partition: &Partition, committed: i64) -> Option<i64> {
    let marks = partition.marks().ok()?;
    let (start, end) = (marks.log_start_offset.0, marks.high_watermark.0);
    let has_record = |from| {
        // Nearly always the last offset is a record's, and answers for whoever is before it.
        let last = header(partition, Offset(end - 1));
        let is_full = |last: BatchHeader| {
            !last.is_control() && last.record_count == last.last_offset_delta.saturating_add(1)
        };
        last.is_some_and(is_full) || first_record(partition, Offset(from)) != First::None
    };
    Some(lag(committed, start, end, has_record))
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
    };
    partition.read(&from).ok()
}

/// Of the batch at `offset`, or of the next one.
fn header(partition: &Partition, offset: Offset) -> Option<BatchHeader> {
    match read(partition, offset)?.data.first()? {
        RecordData::Bytes(bytes) => BatchHeader::parse(bytes).ok(),
        RecordData::File(range) => {
            let end = range.position + BATCH_HEADER_BYTES as u64;
            let bytes = read_exact_at(&*range.file, range.position..end).ok()?;
            BatchHeader::parse(&bytes).ok()
        }
    }
}

/// When the batch at `offset` was written, by its header: at most the batch's own span before the
/// record there. `None`: there is none, or it carries no time.
pub(super) fn batch_time(partition: &Partition, offset: Offset) -> Option<i64> {
    let header = header(partition, offset)?;
    let is_append_time = header.attributes & LOG_APPEND_TIME != 0;
    let time = if is_append_time {
        header.max_timestamp
    } else {
        header.base_timestamp
    };
    (time >= 0).then_some(time)
}

/// The bit of a batch whose records were stamped by the broker.
const LOG_APPEND_TIME: i16 = 0b1000;

/// The first record at or after some offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum First {
    /// With its timestamp.
    At(i64),
    None,
    /// It could not be read, or is far behind batches without records.
    Unknown,
}

/// When the first record at or after `offset` was written. `None`: there is none, or it carries no
/// time. Reads the whole batch.
pub(super) fn record_time(partition: &Partition, offset: Offset) -> Option<i64> {
    match first_record(partition, offset) {
        First::At(time) if time >= 0 => Some(time),
        _ => None,
    }
}

fn first_record(partition: &Partition, offset: Offset) -> First {
    search(partition, offset).unwrap_or(First::Unknown)
}

/// `None`: something could not be read.
fn search(partition: &Partition, offset: Offset) -> Option<First> {
    let mut next = offset;
    for _ in 0..EMPTY_BATCHES_MAX {
        let read = read(partition, next)?;
        for data in &read.data {
            let bytes = match data {
                RecordData::Bytes(bytes) => bytes.clone(),
                RecordData::File(range) => {
                    let end = range.position + u64::from(range.len_bytes);
                    read_exact_at(&*range.file, range.position..end).ok()?
                }
            };
            let batch = RecordBatchView::parse(&bytes).ok()?;
            if batch.is_control() {
                continue;
            }
            let records = Records::open(batch, RecordLimits::default()).ok()?;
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

/// A record from the future is not behind.
pub(super) fn seconds_since(written_ms: i64, now_ms: i64) -> f64 {
    now_ms.saturating_sub(written_ms).max(0) as f64 / 1000.0
}
