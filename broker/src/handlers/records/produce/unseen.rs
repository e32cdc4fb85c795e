//! The conditional append by keys: a batch is refused if one of its keys has a record that its
//! writer has not seen, whether that record is committed or not.
//!
//! The validation pool scans the log without the partition's lock. The append then scans, under the
//! lock, only what has arrived since.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_protocol::batch::{BatchHeader, RecordBatch, RecordBatchView};
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::partition::{Isolation, Partition, PartitionError, ReadFrom, Reading};
use ottla_state::Seen;
use ottla_storage::disk::RecordData;
use ottla_storage::log::Log;

const READ_BYTES: u32 = 1 << 20;
/// The most memory for the keys of a batch, and the part of it that a key takes beside its bytes.
const KEYS_BYTES_MAX: usize = 16 << 20;
const KEY_BYTES: usize = 64;
/// The most bytes of other writers' records that are scanned without the lock, and with it.
const SCANNED_BYTES_MAX: usize = 1 << 30;
const LOCKED_BYTES_MAX: usize = 4 << 20;

/// The search for the keys of one batch.
pub(super) struct KeyCheck {
    /// The search holds only as long as this leader epoch lasts.
    pub(super) epoch: LeaderEpoch,
    header: BatchHeader,
    keys: BTreeSet<Vec<u8>>,
    seen: Arc<Seen>,
    limits: RecordLimits,
    next_offset: Offset,
    remaining_bytes: usize,
}

fn unchecked(why: impl ToString) -> PartitionError {
    PartitionError::Unchecked(why.to_string())
}

impl KeyCheck {
    /// Scans the log up to its present end. It blocks on the disk.
    pub(super) fn begin(
        partition: &Partition,
        batch: &RecordBatch,
        seen: Arc<Seen>,
        limits: RecordLimits,
    ) -> Result<KeyCheck, PartitionError> {
        let mut check = KeyCheck {
            epoch: partition.marks()?.leader_epoch,
            header: *batch.header(),
            keys: keys_of(batch, limits)?,
            next_offset: Offset(seen.next_unseen(0)),
            seen,
            limits,
            remaining_bytes: SCANNED_BYTES_MAX,
        };
        let mut warmed = None;
        loop {
            let from = ReadFrom {
                offset: check.next_offset,
                max_bytes: READ_BYTES,
                at_least_one: true,
                isolation: Isolation::All,
                current_leader_epoch: LeaderEpoch::NONE,
                last_fetched_epoch: LeaderEpoch::NONE,
                allows_follower: false,
            };
            let read = match partition.read_resident(&from, warmed.take())? {
                Reading::Found(read) => read,
                Reading::Cold(cold) => {
                    warmed = Some(partition.warm(cold));
                    continue;
                }
            };
            check.scan(read.data).map_err(|error| match error {
                PartitionError::Overtaken => unchecked("they are more than 1 GiB"),
                error => error,
            })?;
            if read.size_bytes == 0 || check.next_offset >= read.marks.log_end_offset {
                return Ok(check);
            }
        }
    }

    /// Scans the rest of the log. The caller holds the partition's lock until it has appended.
    pub(super) fn finish(mut self, log: &Log) -> Result<(), PartitionError> {
        self.remaining_bytes = LOCKED_BYTES_MAX;
        let end = log.log_end_offset();
        while self.next_offset < end {
            let read = log.read(self.next_offset, READ_BYTES, end, true)?;
            if read.data.is_empty() {
                break;
            }
            self.scan(read.data)?;
        }
        Ok(())
    }

    fn scan(&mut self, data: Vec<RecordData>) -> Result<(), PartitionError> {
        for piece in data {
            let bytes = match piece {
                RecordData::Bytes(bytes) => bytes,
                RecordData::File(range) => range.file.view(range.range()).map_err(unchecked)?,
            };
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let batch = RecordBatchView::parse(rest).map_err(unchecked)?;
                rest = &rest[batch.size_bytes()..];
                let end = batch.last_offset().next();
                if end > self.next_offset {
                    self.scan_batch(batch)?;
                    self.next_offset = Offset(self.seen.next_unseen(end.0));
                }
            }
        }
        Ok(())
    }

    fn scan_batch(&mut self, batch: RecordBatchView<'_>) -> Result<(), PartitionError> {
        let producer = |header: &BatchHeader| (header.producer_id, header.producer_epoch);
        // The writer's own batches include this one, if it is being sent again.
        let is_own =
            self.header.producer_id.0 >= 0 && producer(batch.header()) == producer(&self.header);
        if is_own || batch.is_control() {
            return Ok(());
        }
        let mut records = Records::open(batch, self.limits).map_err(unchecked)?;
        while let Some(record) = records.next_ref() {
            let record = record.map_err(unchecked)?;
            if record.key().is_some_and(|key| self.keys.contains(key))
                && self.seen.next_unseen(record.offset.0) == record.offset.0
            {
                return Err(PartitionError::KeyWritten(record.offset));
            }
            let remaining = self.remaining_bytes.checked_sub(record.size_bytes());
            self.remaining_bytes = remaining.ok_or(PartitionError::Overtaken)?;
        }
        Ok(())
    }
}

fn keys_of(batch: &RecordBatch, limits: RecordLimits) -> Result<BTreeSet<Vec<u8>>, PartitionError> {
    let mut keys = BTreeSet::new();
    let mut size_bytes = 0;
    let mut records = Records::of(batch.checked(), limits).map_err(unchecked)?;
    while let Some(record) = records.next_ref() {
        if let Some(key) = record.map_err(unchecked)?.key() {
            size_bytes += KEY_BYTES + key.len();
            if size_bytes > KEYS_BYTES_MAX {
                return Err(unchecked("the batch has too many keys"));
            }
            keys.insert(key.to_vec());
        }
    }
    Ok(keys)
}
