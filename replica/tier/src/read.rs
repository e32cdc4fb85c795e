//! Reads records that only the tier has. A read uses nothing but memory, so it can run on a network
//! thread. If the records are not there, it starts their download and the caller is woken later.

use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, Wake, Waker, ready};

use ottla_platform::Signal;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::Offset;
use ottla_replica::partition::{
    Isolation, Partition, PartitionError, PartitionRead, ReadFrom, TieredRead,
};
use ottla_storage::archive::{Piece, PieceLayout, batches};
use ottla_storage::disk::RecordData;
use ottla_storage::log::{AppendTimeMetadata, is_foreign_abort};

use crate::index::{Entry, Root};
use crate::jobs::TICK;
use crate::loader::Polled;
use crate::status::Suspect;
use crate::{PartitionId, Tier, TierError};

/// The number of chunks that are loaded ahead of a sequential reader. It exceeds the default number
/// of reader threads, so that they stay busy while the reader waits for one slow download.
const AHEAD_CHUNKS: usize = 20;
/// Encoded append times that are larger than this have spans.
const UNTIMED_BYTES_MAX: usize = 256;

/// Wakes a thread that blocks in [`Tier::block_on`]. The thread may be a simulated one.
#[derive(Default)]
struct Wakeups(Signal);

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        self.0.notify();
    }
}

/// Copies the batches of a read out of the cache. A reader that keeps them needs this, because they
/// hold their whole chunk, which counts against the memory budget.
pub fn detached(mut read: PartitionRead) -> PartitionRead {
    for data in &mut read.data {
        if let RecordData::Bytes(bytes) = data {
            *bytes = bytes.to_vec().into();
        }
    }
    read
}

/// Whether a whole piece stands for lost offsets that an operator has skipped. It has no append
/// times, and a compaction bound at its own end. The same is true of a link's gap, but that ends
/// with an empty batch or a mirror's abort marker, and a repair writes neither.
fn is_skipped(piece: &Piece, append_metadata: Option<&[u8]>) -> bool {
    let end = Offset(piece.offsets.end);
    let has_bound = append_metadata
        .filter(|bytes| bytes.len() <= UNTIMED_BYTES_MAX)
        .and_then(AppendTimeMetadata::decode)
        .is_some_and(|it| {
            it.spans.is_empty() && it.compaction.below == end && it.compaction.cut == end
        });
    has_bound
        && batches(&piece.batches)
            .all(|batch| batch.is_control() && !batch.check().is_ok_and(is_foreign_abort))
}

/// Adds an empty batch to a consumer's read that has passed over offsets and found no batch after
/// them, because a consumer learns its next offset only from batches. As in a local log, only a
/// read with `at_least_one` gets it.
fn with_progress(mut read: PartitionRead, from: &ReadFrom) -> PartitionRead {
    let is_consumer = matches!(
        from.isolation,
        Isolation::ReadUncommitted | Isolation::ReadCommitted
    );
    if is_consumer && from.at_least_one && read.size_bytes == 0 && read.next_offset > from.offset {
        let empty = BatchBuilder::new().base_offset(Offset(read.next_offset.0 - 1));
        let empty = empty.last_offset_delta(0).build();
        let empty = empty.expect("a batch without records can always be built");
        let bytes = empty.freeze();
        read.size_bytes = bytes.len() as u64;
        read.data.push(RecordData::Bytes(bytes));
    }
    read
}

/// The batches that one read has collected.
struct Collected {
    read: PartitionRead,
    times: AppendTimeMetadata,
    is_full: bool,
    is_sequential: bool,
}

impl Collected {
    /// Adds the batches of a piece that lie in `offsets`, as far as the size limit allows.
    fn add(&mut self, layout: &PieceLayout, piece: Piece, from: &ReadFrom) {
        let mut size_bytes = 0;
        let mut end = piece.offsets.end;
        for batch in batches(&piece.batches) {
            let total_bytes = self.read.size_bytes + (size_bytes + batch.size_bytes()) as u64;
            let is_first = self.read.size_bytes == 0 && size_bytes == 0;
            if total_bytes > u64::from(from.max_bytes) && !(is_first && from.at_least_one) {
                self.is_full = true;
                end = batch.base_offset().0.max(piece.offsets.start);
                break;
            }
            size_bytes += batch.size_bytes();
        }
        if size_bytes > 0 {
            let data = RecordData::Bytes(piece.batches.slice(..size_bytes));
            self.read.data.push(data);
            self.read.size_bytes += size_bytes as u64;
        }
        if from.isolation == Isolation::Verbatim
            && let Some(bytes) = &layout.append_metadata
        {
            let mut timed = Piece {
                append_metadata: AppendTimeMetadata::decode(bytes),
                ..piece
            };
            timed.trim(&(timed.offsets.start..end));
            let times = timed.append_metadata.unwrap_or_default();
            self.times.compaction = self.times.compaction.max(times.compaction);
            self.times.marker_skew_ms = self.times.marker_skew_ms.max(times.marker_skew_ms);
            self.times.spans.extend(times.spans);
        }
        self.read.next_offset = Offset(end);
    }

    fn is_done(&self, upper: i64) -> bool {
        self.is_full || self.read.next_offset.0 >= upper
    }
}

impl Tier {
    /// Serves a read for which the partition has returned [`PartitionError::Tiered`]. If the result
    /// is pending or the store has failed, `waker` is woken when another attempt is worthwhile.
    pub fn poll_read(
        &self,
        partition: &Partition,
        from: &ReadFrom,
        tiered: &TieredRead,
        waker: &Waker,
    ) -> Polled<PartitionRead> {
        let of = partition.key();
        let result = ready!(self.collect(of, from, tiered, waker));
        Poll::Ready(match result {
            Ok(read) if read.size_bytes == 0 && read.next_offset >= tiered.local_start => {
                // Compaction or a repair has emptied the last offsets of the tier, which is rare
                // enough to wait for the disk here.
                let offset = read.next_offset;
                let local = partition.read(&ReadFrom { offset, ..*from })?;
                Ok(with_progress(local, from))
            }
            Ok(read) => {
                self.status.count_served(of, read.size_bytes);
                Ok(with_progress(read, from))
            }
            Err(error) => {
                let error = error.unless_stale(partition);
                if !matches!(error, TierError::Damaged(_)) {
                    self.wake_soon(waker);
                }
                Err(error)
            }
        })
    }

    /// Reads from a partition, from its tier if necessary, and blocks meanwhile. `read_local` is
    /// the caller's way of reading the local log. `should_continue` is asked while waiting.
    pub fn read_blocking(
        &self,
        partition: &Partition,
        from: &ReadFrom,
        read_local: impl Fn() -> Result<PartitionRead, PartitionError>,
        should_continue: impl Fn() -> bool,
    ) -> Result<Result<PartitionRead, PartitionError>, TierError> {
        self.block_on(should_continue, |waker| match read_local() {
            Err(PartitionError::Tiered(tiered)) => {
                self.poll_read(partition, from, &tiered, waker).map_ok(Ok)
            }
            local => Poll::Ready(Ok(local)),
        })
    }

    /// Blocks the thread until `poll` is ready or `should_continue` returns false.
    pub(crate) fn block_on<T>(
        &self,
        should_continue: impl Fn() -> bool,
        mut poll: impl FnMut(&Waker) -> Polled<T>,
    ) -> Result<T, TierError> {
        let wakeups = Arc::<Wakeups>::default();
        let waker = Waker::from(Arc::clone(&wakeups));
        loop {
            let seen = wakeups.0.count();
            if let Poll::Ready(result) = poll(&waker) {
                return result;
            }
            if !should_continue() {
                return Err(TierError::superseded("the read was cancelled"));
            }
            wakeups.0.wait(seen, Some(ottla_platform::now() + TICK));
        }
    }

    /// Returns the root for a read, once this broker's metadata lists the records below the local
    /// start or is known to be recent.
    pub(crate) fn poll_root_for(
        &self,
        of: PartitionId,
        tiered: &TieredRead,
        waker: &Waker,
    ) -> Polled<Arc<Root>> {
        match &tiered.state {
            Some(state) => self.poll_root(of, state, waker),
            None => Poll::Ready(Err(TierError::superseded(
                "this broker does not know the partition's tier yet",
            ))),
        }
    }

    fn collect(
        &self,
        of: PartitionId,
        from: &ReadFrom,
        tiered: &TieredRead,
        waker: &Waker,
    ) -> Polled<PartitionRead> {
        let visible_end = tiered.marks.upper(from.isolation);
        let upper = tiered.local_start.min(visible_end).0;
        let mut collected = Collected {
            read: PartitionRead::nothing(tiered.marks, from.offset, None),
            times: tiered.window.clone(),
            is_full: from.max_bytes == 0 && !from.at_least_one,
            is_sequential: false,
        };
        let root = ready!(self.poll_root_for(of, tiered, waker))?;
        // One read returns the batches of one object, and passes over objects without any.
        while collected.read.size_bytes == 0 && !collected.is_done(upper) {
            let offset = collected.read.next_offset.0;
            let add = |entry: &Entry| match entry.from > offset {
                true => Poll::Ready(Err(self.gap(of, offset..entry.from))),
                false => self.collect_from(of, entry, from, upper, &mut collected, waker),
            };
            match ready!(self.poll_entry(of, &root, offset, waker, add))? {
                Some(added) => ready!(added)?,
                None => return Poll::Ready(Err(self.gap(of, offset..upper))),
            }
        }
        let Collected {
            mut read,
            times,
            is_sequential,
            ..
        } = collected;
        if read.size_bytes > 0 {
            let count = if is_sequential { AHEAD_CHUNKS } else { 2 };
            let _ = self.read_ahead(of, &root, read.next_offset.0..upper, count);
        }
        read.is_partial = read.size_bytes > 0 && read.next_offset < visible_end;
        read.append_metadata = (from.isolation == Isolation::Verbatim).then(|| Box::new(times));
        Poll::Ready(Ok(read))
    }

    /// Reports offsets below the local start for which the index has no object.
    pub(crate) fn gap(&self, of: PartitionId, offsets: Range<i64>) -> TierError {
        let first = offsets.start;
        let last = offsets.end - 1;
        let text = format!("neither this broker's disk nor the tier has offsets {first} to {last}");
        let error = TierError::Damaged(text.into());
        let gap = Suspect::Gap(offsets);
        let now = self.clock.now();
        self.status.note_read(of, gap, Some(&error), now);
        error
    }

    /// Collects the batches of one object. Once there are some, it waits for no further chunk.
    fn collect_from(
        &self,
        of: PartitionId,
        entry: &Entry,
        from: &ReadFrom,
        upper: i64,
        collected: &mut Collected,
        waker: &Waker,
    ) -> Polled<()> {
        let start = collected.read.next_offset.0;
        let head = ready!(self.poll_head(of, entry, waker))?;
        for chunk in self.chunks(&head).filter(|chunk| chunk.end() > start) {
            let (bytes, is_sequential) = match self.poll_chunk(of, entry, &chunk, waker) {
                Poll::Ready(Ok(found)) => found,
                _ if collected.read.size_bytes > 0 => break,
                other => return other.map_ok(drop),
            };
            collected.is_sequential |= is_sequential;
            for layout in chunk.pieces().iter().filter(|it| it.offsets.end > start) {
                let mut piece = Piece {
                    offsets: layout.offsets.clone(),
                    batches: chunk.batches_of(layout, &bytes),
                    ..Piece::default()
                };
                // A consumer sees the gap in the offsets, but a state would just have other values.
                if from.isolation == Isolation::State
                    && !collected.is_done(upper)
                    && is_skipped(&piece, layout.append_metadata.as_deref())
                {
                    if collected.read.size_bytes > 0 {
                        return Poll::Ready(Ok(()));
                    }
                    let (first, last) = (piece.offsets.start, piece.offsets.end - 1);
                    let text =
                        format!("offsets {first} to {last} are lost, and a repair skipped them");
                    return Poll::Ready(Err(TierError::Damaged(text.into())));
                }
                if piece.offsets.start < start || piece.offsets.end > upper {
                    piece.trim(&(start..upper));
                }
                if !collected.is_done(upper) {
                    collected.add(layout, piece, from);
                }
            }
            if collected.is_done(upper) {
                break;
            }
        }
        if matches!(
            from.isolation,
            Isolation::ReadCommitted | Isolation::StableCopy
        ) {
            collected.read.aborted = entry.aborted_in(&(start..collected.read.next_offset.0));
        }
        Poll::Ready(Ok(()))
    }

    /// Starts loading up to `count` chunks of `offsets`, and the heads of their objects. It loads
    /// one head more, so that the next call can go on at once.
    fn read_ahead(
        &self,
        of: PartitionId,
        root: &Root,
        offsets: Range<i64>,
        mut count: usize,
    ) -> Polled<()> {
        let mut next = offsets.start;
        let mut heads = count;
        while next < offsets.end && heads > 0 {
            let load = |entry: &Entry| {
                let head = self.poll_head(of, entry, Waker::noop());
                if count == 0 {
                    return offsets.end;
                }
                let Poll::Ready(Ok(head)) = head else {
                    count = count.saturating_sub(4);
                    return entry.end();
                };
                for chunk in self.chunks(&head).filter(|chunk| chunk.end() > next) {
                    let is_wanted = count > 0 && chunk.pieces()[0].offsets.start < offsets.end;
                    let has_started = is_wanted && self.load_ahead(of, entry, chunk);
                    count = if has_started { count - 1 } else { 0 };
                }
                entry.end()
            };
            let end = ready!(self.poll_entry(of, root, next, Waker::noop(), load))?;
            next = end.unwrap_or(offsets.end);
            heads -= 1;
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::types::ProducerId;
    use ottla_storage::log::{Marker, WindowBound};

    use super::*;

    fn marker(coordinator_epoch: i32) -> Vec<u8> {
        let marker = Marker {
            producer_id: ProducerId(7),
            producer_epoch: 0,
            committed: false,
            coordinator_epoch,
            stamp_ms: None,
        };
        marker.batch(1).unwrap().bytes().to_vec()
    }

    /// Judges an untimed piece that ends at offset 20, and has a compaction bound at `bound`.
    fn counts_as_skipped(bound: i64, bytes: Vec<u8>) -> bool {
        let metadata = AppendTimeMetadata {
            compaction: WindowBound {
                below: Offset(bound),
                cut: Offset(bound),
                time_ms: Some(1),
            },
            ..AppendTimeMetadata::default()
        };
        let piece = Piece {
            offsets: 10..20,
            batches: bytes.into(),
            ..Piece::default()
        };
        is_skipped(&piece, Some(&metadata.encode()[..]))
    }

    #[test]
    fn the_gap_of_a_link_is_not_taken_for_offsets_that_a_repair_skipped() {
        assert!(counts_as_skipped(20, Vec::new()));
        assert!(counts_as_skipped(20, marker(0)));
        assert!(!counts_as_skipped(30, Vec::new()));

        let empty = BatchBuilder::new().base_offset(Offset(19));
        let empty = empty.last_offset_delta(0).build().unwrap();
        assert!(!counts_as_skipped(20, empty.bytes().to_vec()));
        // A mirror's own aborts have this coordinator epoch, and may fill a short gap.
        assert!(!counts_as_skipped(20, marker(-2)));
    }
}
