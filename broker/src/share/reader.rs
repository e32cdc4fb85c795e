//! Reads the log for a share partition, in chunks that serve several fetches.
//!
//! A fetch needs the offsets of each batch before it can acquire them, so the bytes are read into
//! memory. One chunk is kept while fetches use it. A read that would block on the disk runs in the
//! background. A read from the remote tier holds no thread: its download wakes the fetches like an
//! append.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};

use bytes::Bytes;
use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::partition::{
    Isolation, Partition, PartitionError, PartitionRead, ReadFrom, Reading, TieredRead,
};
use ottla_replica::purgatory::Waiter;
use ottla_storage::disk::RecordData;
use ottla_tier::{Tier, TierError};

use super::context::{Background, ShareContext};
use crate::errors::ToErrorCode;

/// The size of one read. A larger batch is still read whole.
const CHUNK_BYTES: u32 = 256 << 10;
/// The log may change during a read that does not hold the partition's lock. After this many
/// attempts the read takes the lock.
const ATTEMPTS_MAX: usize = 8;

/// A batch that consumers of the group may see.
#[derive(Clone)]
pub(super) struct Batch {
    pub(super) offsets: Range<Offset>,
    pub(super) bytes: Bytes,
}

/// The batches within `offsets`, without the empty and the aborted ones.
pub(super) struct Chunk {
    pub(super) offsets: Range<Offset>,
    batches: Vec<Batch>,
    /// Whether the size of the read ended the chunk, and not the end of the log.
    is_partial: bool,
}

fn read_from(offset: Offset, isolation: Isolation) -> ReadFrom {
    ReadFrom {
        offset,
        max_bytes: CHUNK_BYTES,
        at_least_one: true,
        isolation,
        current_leader_epoch: LeaderEpoch::NONE,
        last_fetched_epoch: LeaderEpoch::NONE,
        allows_follower: false,
    }
}

/// Why a read has no chunk.
pub(super) enum NoChunk {
    /// Only the remote tier has the offset.
    Tiered(Box<TieredRead>),
    Failed(ErrorCode),
}

impl From<PartitionError> for NoChunk {
    fn from(error: PartitionError) -> NoChunk {
        match error {
            PartitionError::Tiered(tiered) => NoChunk::Tiered(tiered),
            error => NoChunk::Failed(error.error_code()),
        }
    }
}

impl Chunk {
    /// Reads a chunk of the local log. It may block on the disk, but without the partition's lock.
    pub(super) fn read(
        log: &Partition,
        offset: Offset,
        isolation: Isolation,
    ) -> Result<Chunk, NoChunk> {
        let from = read_from(offset, isolation);
        let mut warmed = None;
        for _ in 0..ATTEMPTS_MAX {
            match log.read_resident(&from, warmed.take())? {
                Reading::Found(read) => {
                    return Chunk::of(log, offset, read).map_err(NoChunk::Failed);
                }
                Reading::Cold(part) => warmed = Some(log.warm(part)),
            }
        }
        Chunk::of(log, offset, log.read(&from)?).map_err(NoChunk::Failed)
    }

    /// Reads a chunk from the tier's cache, or starts its download.
    pub(super) fn poll_tier(
        tier: &Tier,
        tiered: &TieredRead,
        log: &Partition,
        offset: Offset,
        isolation: Isolation,
        waker: &Waker,
    ) -> Poll<Result<Result<Chunk, ErrorCode>, TierError>> {
        let read = tier.poll_read(log, &read_from(offset, isolation), tiered, waker);
        read.map_ok(|read| Chunk::of(log, offset, ottla_tier::detached(read)))
    }

    fn of(log: &Partition, offset: Offset, read: PartitionRead) -> Result<Chunk, ErrorCode> {
        let mut batches = Vec::new();
        for data in read.data {
            let mut rest = match data {
                RecordData::Bytes(bytes) => bytes,
                RecordData::File(range) => {
                    range.read().map_err(|_| ErrorCode::KAFKA_STORAGE_ERROR)?
                }
            };
            while !rest.is_empty() {
                let view = RecordBatchView::parse(&rest).map_err(|_| ErrorCode::CORRUPT_MESSAGE)?;
                let header = *view.header();
                let is_aborted = header.is_transactional()
                    && read.aborted.iter().any(|one| {
                        one.producer_id == header.producer_id
                            && (one.first_offset..one.last_offset).contains(&header.base_offset)
                    });
                // Records are archived on the strength of the header, so it must be intact.
                if log.check_crc(view).is_err() {
                    return Chunk::before_corrupt_batch(offset, batches);
                }
                let bytes = rest.split_to(header.size_bytes());
                if header.record_count > 0 && !is_aborted {
                    let offsets = header.base_offset..header.last_offset().next();
                    batches.push(Batch { offsets, bytes });
                }
            }
        }
        Ok(Chunk {
            offsets: offset..read.next_offset,
            batches,
            is_partial: read.is_partial,
        })
    }

    fn before_corrupt_batch(offset: Offset, batches: Vec<Batch>) -> Result<Chunk, ErrorCode> {
        let last = batches.last().ok_or(ErrorCode::CORRUPT_MESSAGE)?;
        Ok(Chunk {
            offsets: offset..last.offsets.end,
            batches,
            is_partial: true,
        })
    }

    /// Returns the batches that have offsets at or after `offset`.
    pub(super) fn from(&self, offset: Offset) -> &[Batch] {
        let passed = self.batches.partition_point(|it| it.offsets.end <= offset);
        &self.batches[passed..]
    }

    /// Whether at least `min_bytes` follow `offset`, or more than one read returns.
    pub(super) fn has_bytes(&self, offset: Offset, min_bytes: usize) -> bool {
        let sizes = self.from(offset).iter().map(|batch| batch.bytes.len());
        self.is_partial || sizes.sum::<usize>() >= min_bytes
    }
}

/// The cached chunk of one share partition.
#[derive(Default)]
pub(super) struct Reader {
    chunk: Option<Chunk>,
    was_used: bool,
    reading: Option<Background<Result<Chunk, NoChunk>>>,
    /// The fetch that started the last read from the disk.
    started_by: Weak<Waiter>,
}

impl Reader {
    /// Returns the chunk that contains `offset`. Returns `None` if it is being read from the disk,
    /// if the tier has not delivered it yet, or if the log ends there. The end of a read from the
    /// disk fires `waiter`, and the `fetch` that started it.
    pub(super) fn chunk_at(
        &mut self,
        context: &ShareContext,
        log: &Arc<Partition>,
        offset: Offset,
        isolation: Isolation,
        waiter: &Arc<Waiter>,
        fetch: &Arc<Waiter>,
    ) -> Result<Option<&Chunk>, ErrorCode> {
        self.was_used = true;
        if let Some(result) = self.reading.as_ref().and_then(|slot| slot.take()) {
            self.reading = None;
            match result.ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)? {
                Ok(chunk) => self.chunk = Some(chunk),
                // The segment has just been released, so the read below goes to the tier.
                Err(NoChunk::Tiered(_)) => {}
                Err(NoChunk::Failed(error)) => return Err(error),
            }
        }
        let contains = |chunk: &&Chunk| chunk.offsets.contains(&offset);
        if self.chunk.as_ref().filter(contains).is_none() && self.reading.is_none() {
            match log.read_resident(&read_from(offset, isolation), None) {
                Ok(Reading::Found(read)) => self.chunk = Some(Chunk::of(log, offset, read)?),
                Ok(Reading::Cold(_)) => {
                    let read = move |log: &Partition| Chunk::read(log, offset, isolation);
                    self.reading = Some(context.in_background(log, waiter, Some(fetch), read));
                    self.started_by = Arc::downgrade(fetch);
                }
                Err(PartitionError::Tiered(tiered)) => {
                    let waker = Waker::from(Arc::clone(log));
                    match Chunk::poll_tier(&context.tier, &tiered, log, offset, isolation, &waker) {
                        Poll::Ready(Ok(chunk)) => self.chunk = Some(chunk?),
                        Poll::Ready(Err(TierError::Damaged(_))) => {
                            return Err(ErrorCode::CORRUPT_MESSAGE);
                        }
                        // An error for a store that is down would make members retry at once.
                        Poll::Ready(Err(_)) | Poll::Pending => {}
                    }
                }
                Err(error) => return Err(error.error_code()),
            }
        }
        Ok(self.chunk.as_ref().filter(contains))
    }

    /// Whether `fetch` has started a read whose result has not been taken.
    pub(super) fn is_reading_for(&self, fetch: &Arc<Waiter>) -> bool {
        self.reading.is_some() && self.started_by.as_ptr() == Arc::as_ptr(fetch)
    }

    /// Drops a chunk that ended with the log if the log has grown to `end` since, so that the next
    /// read includes the newer records.
    pub(super) fn forget_if_outdated(&mut self, end: Offset) {
        self.chunk
            .take_if(|chunk| !chunk.is_partial && chunk.offsets.end < end);
    }

    /// Drops the chunk unless it was used since the last call.
    pub(super) fn forget_if_unused(&mut self) {
        if !std::mem::take(&mut self.was_used) {
            self.chunk = None;
        }
    }
}
