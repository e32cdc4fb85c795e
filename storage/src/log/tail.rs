//! The tail cache: the newest batches of a log as reference-counted bytes, for caught-up readers.
//!
//! A read near the log end enables the cache for the next [`INTEREST_BYTES`] of appends, so a
//! partition without such readers pays nothing. All tail caches of a log directory share one byte
//! budget. When it is exhausted, a cache evicts its own oldest batches; evicting from other logs
//! would need their locks. Invariant: the batches are contiguous, and the last one ends at the log
//! end offset.
//!
//! Batches are copied, so that they do not pin the socket buffer they arrived in. Large batches and
//! large responses are served from the file, where `sendfile` saves more than its system calls
//! cost.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{Bytes, BytesMut};
use ottla_protocol::batch::RecordBatch;
use ottla_protocol::types::Offset;

use crate::lazy::Lazy;
use crate::sync::{AtomicU64, AtomicUsize};

/// The cache is dropped once this many bytes have been appended since the last read near the log
/// end.
const INTEREST_BYTES: u64 = 2 * TAIL_BYTES_MAX as u64;
/// The maximum size of one log's cache.
pub(super) const TAIL_BYTES_MAX: usize = 128 << 10;
const BATCH_BYTES_MAX: usize = 64 << 10;
/// Caught-up readers have fetched a batch by this age. Without the limit, a thousand slow logs
/// would fill the budget.
const AGE_MS_MAX: u64 = 1_000;
/// The overhead per batch: its entry, its reference count and the allocator's headers.
const ENTRY_BYTES: usize = 128;
/// Adjacent batches below this size are concatenated in a response, because each piece has a fixed
/// cost.
const JOIN_BELOW_BYTES: usize = 2 << 10;

/// The byte budget shared by tail caches.
#[derive(Debug)]
pub struct TailBudget {
    limit_bytes: usize,
    used_bytes: AtomicUsize,
}

/// Two budgets are equal only if they are the same one.
impl PartialEq for TailBudget {
    fn eq(&self, other: &TailBudget) -> bool {
        std::ptr::eq(self, other)
    }
}

impl TailBudget {
    pub fn new(limit_bytes: usize) -> Arc<TailBudget> {
        Arc::new(TailBudget {
            limit_bytes,
            used_bytes: AtomicUsize::new(0),
        })
    }

    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }

    fn reserve(&self, bytes: usize) -> bool {
        self.used_bytes
            .try_update(Relaxed, Relaxed, |used| {
                let total = used.checked_add(bytes)?;
                (total <= self.limit_bytes).then_some(total)
            })
            .is_ok()
    }

    fn release(&self, bytes: usize) {
        self.used_bytes.fetch_sub(bytes, Relaxed);
    }
}

#[derive(Debug)]
struct TailBatch {
    base_offset: Offset,
    last_offset: Offset,
    appended_ms: i64,
    bytes: Bytes,
}

/// The tail cache of one log.
#[derive(Debug)]
pub(crate) struct Tail {
    budget: Arc<TailBudget>,
    batches: Lazy<VecDeque<TailBatch>>,
    bytes: usize,
    appended_bytes: u64,
    /// Batches are cached until `appended_bytes` reaches this value.
    wanted_until: AtomicU64,
}

/// The result of a read from the tail cache.
pub(crate) struct TailRead {
    pub(crate) data: Vec<Bytes>,
    pub(crate) size_bytes: u32,
    pub(crate) next_offset: Offset,
}

impl Tail {
    pub(crate) fn new(budget: Arc<TailBudget>) -> Tail {
        Tail {
            budget,
            batches: Lazy::default(),
            bytes: 0,
            appended_bytes: 0,
            wanted_until: AtomicU64::new(0),
        }
    }

    /// Enables caching of the next appends, because a reader is at the log end.
    pub(crate) fn want(&self) {
        self.wanted_until
            .store(self.appended_bytes + INTEREST_BYTES, Relaxed);
    }

    /// Caches the batch that was just appended.
    pub(crate) fn push(&mut self, batch: &RecordBatch, now_ms: i64) {
        let len = batch.size_bytes() + ENTRY_BYTES;
        self.appended_bytes += len as u64;
        if len > BATCH_BYTES_MAX || self.appended_bytes > self.wanted_until.load(Relaxed) {
            self.clear();
            return;
        }
        let is_old = |first: &TailBatch| first.appended_ms.abs_diff(now_ms) > AGE_MS_MAX;
        while self.bytes + len > TAIL_BYTES_MAX || self.batches.front().is_some_and(is_old) {
            self.drop_oldest();
        }
        while !self.budget.reserve(len) {
            if !self.drop_oldest() {
                return;
            }
        }
        self.bytes += len;
        self.batches.push_back(TailBatch {
            base_offset: batch.header().base_offset,
            last_offset: batch.header().last_offset(),
            appended_ms: now_ms,
            bytes: Bytes::copy_from_slice(batch.bytes()),
        });
    }

    fn drop_oldest(&mut self) -> bool {
        let Some(oldest) = self.batches.pop_front() else {
            return false;
        };
        let len = oldest.bytes.len() + ENTRY_BYTES;
        self.bytes -= len;
        self.budget.release(len);
        true
    }

    pub(crate) fn clear(&mut self) {
        // Every append without a reader gets here, so avoid touching the budget, whose cache line
        // all cores share.
        if self.bytes > 0 {
            self.budget.release(std::mem::take(&mut self.bytes));
        }
        self.batches = Lazy::default();
    }

    /// Returns whole batches, from the one that contains `from` up to `upper`. Returns `None` if
    /// the cache does not reach back to `from`.
    pub(crate) fn read(
        &self,
        from: Offset,
        max_bytes: u32,
        upper: Offset,
        at_least_one: bool,
    ) -> Option<TailRead> {
        if self
            .batches
            .front()
            .is_none_or(|first| first.base_offset > from)
        {
            return None;
        }
        self.want();
        let first = self
            .batches
            .partition_point(|batch| batch.last_offset < from);
        let mut read = TailRead {
            data: Vec::new(),
            size_bytes: 0,
            next_offset: from,
        };
        let mut take = 0;
        for batch in self.batches.range(first..) {
            let size = read.size_bytes as usize + batch.bytes.len();
            let fits = size <= max_bytes as usize || (take == 0 && at_least_one);
            if batch.last_offset >= upper || !fits {
                break;
            }
            take += 1;
            read.size_bytes = size as u32;
            read.next_offset = batch.last_offset.next();
        }
        read.data = joined(
            self.batches
                .range(first..first + take)
                .map(|batch| &batch.bytes),
        );
        Some(read)
    }
}

impl Drop for Tail {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Concatenates runs of small pieces.
fn joined<'a>(pieces: impl Iterator<Item = &'a Bytes> + Clone) -> Vec<Bytes> {
    let mut out: Vec<Bytes> = Vec::with_capacity(pieces.clone().count().min(16));
    let mut run = BytesMut::new();
    let mut pieces = pieces.peekable();
    while let Some(piece) = pieces.next() {
        let small = |bytes: &Bytes| bytes.len() < JOIN_BELOW_BYTES;
        let joins_next = pieces.peek().is_some_and(|next| small(next));
        if small(piece) && (!run.is_empty() || joins_next) {
            run.extend_from_slice(piece);
            continue;
        }
        if !run.is_empty() {
            out.push(run.split().freeze());
        }
        out.push(piece.clone());
    }
    if !run.is_empty() {
        out.push(run.freeze());
    }
    out
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use ottla_protocol::batch::BatchBuilder;
    use ottla_protocol::types::LeaderEpoch;

    use super::*;

    fn batch(offset: i64, payload_bytes: usize) -> RecordBatch {
        let value = vec![b'x'; payload_bytes];
        let mut builder = BatchBuilder::new();
        builder.append(0, None, Some(&value), &[]);
        let mut batch = builder.build().unwrap();
        batch.stamp(Offset(offset), LeaderEpoch(0));
        batch
    }

    fn read_all(tail: &Tail, from: i64) -> Option<(Vec<u8>, Offset)> {
        let read = tail.read(Offset(from), u32::MAX, Offset(i64::MAX), true)?;
        Some((read.data.concat(), read.next_offset))
    }

    #[test]
    fn nothing_is_kept_until_somebody_reads_at_the_end() {
        let budget = TailBudget::new(1 << 20);
        let mut tail = Tail::new(Arc::clone(&budget));
        tail.push(&batch(0, 10), 0);
        assert_eq!(budget.used_bytes(), 0);
        tail.want();
        tail.push(&batch(1, 10), 0);
        assert!(budget.used_bytes() > 0);
        assert!(read_all(&tail, 0).is_none());
        assert!(read_all(&tail, 1).is_some());
    }

    #[test]
    fn interest_ends_when_much_was_appended_and_nobody_came() {
        let budget = TailBudget::new(1 << 30);
        let mut tail = Tail::new(Arc::clone(&budget));
        tail.want();
        for offset in 0..100 {
            tail.push(&batch(offset, 10 << 10), 0);
        }
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn old_batches_go_and_a_large_one_leaves_no_gap() {
        let mut tail = Tail::new(TailBudget::new(1 << 20));
        tail.want();
        for offset in 0..3 {
            tail.push(&batch(offset, 10), offset * 600);
        }
        assert!(read_all(&tail, 0).is_none() && read_all(&tail, 1).is_some());
        tail.push(&batch(3, BATCH_BYTES_MAX), 1_200);
        tail.push(&batch(4, 10), 1_200);
        assert!(read_all(&tail, 2).is_none() && read_all(&tail, 4).is_some());
    }

    #[test]
    fn answers_are_whole_batches_below_the_bound_and_within_the_size() {
        let mut tail = Tail::new(TailBudget::new(1 << 20));
        tail.want();
        let mut wanted = Vec::new();
        for offset in 0..20 {
            let batch = batch(offset, 100);
            wanted.push(batch.bytes().to_vec());
            tail.push(&batch, 0);
        }
        let (all, next) = read_all(&tail, 3).unwrap();
        assert_eq!((all, next), (wanted[3..].concat(), Offset(20)));
        let size = wanted[0].len() as u32;
        let two = tail
            .read(Offset(0), size * 2 + 5, Offset(20), true)
            .unwrap();
        assert_eq!((two.size_bytes, two.next_offset), (size * 2, Offset(2)));
        let none = tail.read(Offset(0), size - 1, Offset(20), false).unwrap();
        assert_eq!((none.size_bytes, none.next_offset), (0, Offset(0)));
        let one = tail.read(Offset(0), 1, Offset(20), true).unwrap();
        assert_eq!(one.next_offset, Offset(1));
        let bounded = tail.read(Offset(0), u32::MAX, Offset(5), true).unwrap();
        assert_eq!(bounded.next_offset, Offset(5));
        let beyond = tail.read(Offset(20), u32::MAX, Offset(20), true).unwrap();
        assert_eq!(beyond.size_bytes, 0);
    }

    #[test]
    fn a_spent_budget_drops_the_oldest_batches() {
        let budget = TailBudget::new(10_000);
        let mut tail = Tail::new(Arc::clone(&budget));
        tail.want();
        for offset in 0..100 {
            tail.push(&batch(offset, 1_000), 0);
            assert!(budget.used_bytes() <= 10_000);
        }
        assert!(read_all(&tail, 90).is_none());
        assert!(read_all(&tail, 95).is_some());
        drop(tail);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn large_batches_are_shared_and_small_neighbours_joined() {
        let mut tail = Tail::new(TailBudget::new(1 << 20));
        tail.want();
        for offset in 0..4 {
            tail.push(&batch(offset, 50), 0);
        }
        tail.push(&batch(4, 40 << 10), 0);
        tail.push(&batch(5, 50), 0);
        let read = tail.read(Offset(0), u32::MAX, Offset(6), true).unwrap();
        assert_eq!(read.data.len(), 3);
        assert_eq!(read.data[1].as_ptr(), tail.batches[4].bytes.as_ptr());
    }
}
