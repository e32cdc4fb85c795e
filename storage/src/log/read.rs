//! The read path: locates the bytes of a response without copying them from files.
//!
//! A response consists of whole batches, because no client may see a partial one, and starts at the
//! batch that contains the requested offset. It comes from the tail cache if that reaches back far
//! enough, and from ranges of segment files otherwise. A range may also cover batches in the tail
//! cache, which has the same bytes.
//!
//! Compaction leaves empty batches, and removes the last records of others. Some clients fetch the
//! same offset forever if a response has no record at or after it, and some fail on two consecutive
//! empty batches. A client read therefore skips such batches at its start, and ends before the next
//! two consecutive empty ones. Only if nothing else is left does the client get the last one, which
//! shows where the log ends. Non-blocking reads are in `cold.rs`.

mod base_offsets;

use std::borrow::Cow;
use std::io;

use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::Offset;

use super::Log;
use super::cold::{ColdRead, Resident, Wanted};
use super::control::MARKER_BYTES_MAX;
use super::error::{LogError, ReadError};
use super::index::{AbortedTransaction, SegmentIndex};
use super::scan::{Found, LOOKUP_BYTES, ScanError, Waits, cold};
use super::scrub::{DamagedRange, readable_range};
use super::segment::{InSegment, Segment};
use super::tail::TAIL_BYTES_MAX;
use crate::disk::{Disk, DiskFile, FileRange, RecordData};
use crate::scheduler::{self, Class};

/// One read spans at most this many segments.
pub(super) const SEGMENTS_MAX: usize = 4;
/// In a compacted range, many consecutive segments may hold no records for a client. This many
/// bytes of them count as one segment: five empty batches for each of 20,000 producers.
const SPARSE_BYTES_MAX: u64 = 8 << 20;

/// The result of a read.
#[derive(Clone, Debug, Default)]
pub struct LogRead {
    /// Whole batches, in order. Empty if no records are readable yet.
    pub data: Vec<RecordData>,
    pub size_bytes: u32,
    /// The offset to read from next.
    pub next_offset: Offset,
    /// Whether data was returned and more is available below the read's upper bound.
    pub is_partial: bool,
}

/// One segment's contribution to a read.
enum Piece {
    Records(FileRange, Offset),
    /// The segment has no record for a client within the readable range; this is its last batch.
    Empty(FileRange, Offset),
    /// No batch at or after the offset.
    Nothing,
    /// The next batch would exceed the read's size limit or upper offset.
    Enough,
}

/// The result of skipping batches that have no records for a client.
enum Passed {
    Records(Found),
    /// No records follow. Holds the last batch and the offset after it.
    Nothing(Found, Offset),
}

/// Whole batches of one segment.
struct SegmentRange {
    start: u64,
    end: u64,
    next_offset: Offset,
}

/// The part of an open segment that a read may use: up to its end, or to the next corrupt range.
struct OpenSegment<'a> {
    segment: &'a Segment,
    file: &'a dyn DiskFile,
    index: &'a SegmentIndex,
    end_position: u64,
    end_offset: Offset,
}

/// Reads the segments of a log, or of a snapshot of one.
pub(super) struct Reader<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) dir: &'a str,
    pub(super) interval_bytes: u32,
    pub(super) holes: &'a [DamagedRange],
    /// Below this offset there may be empty batches.
    pub(super) sparse_to: Offset,
    pub(super) record_limits: RecordLimits,
    pub(super) waits: Waits,
    /// Set if the reader holds no lock, and so can wait for its turn to load the batches.
    pub(super) loads_as: Option<Class>,
}

/// A segment with the offset where it ends.
#[derive(Clone, Copy)]
pub(super) struct SegmentRef<'a> {
    pub(super) segment: &'a Segment,
    pub(super) end: Offset,
}

impl Log {
    /// Reads every batch from `from` up to `upper` (exclusive: a high watermark, a last stable
    /// offset, or the log end). `max_bytes` is a soft limit when `at_least_one` is set: then the
    /// first batch is answered whole however large it is. Fails with `OffsetOutOfRange` when `from`
    /// is outside `readable_from..=log_end_offset`.
    pub fn read(
        &self,
        from: Offset,
        max_bytes: u32,
        upper: Offset,
        at_least_one: bool,
    ) -> Result<LogRead, ReadError> {
        let wanted = Wanted {
            from,
            max_bytes,
            upper,
            at_least_one,
            for_client: false,
        };
        self.read_with(&wanted, Waits::ForDisk)
    }

    /// Like [`Log::read`], for clients. Empty batches are handled as the module documentation
    /// describes.
    pub fn read_records(
        &self,
        from: Offset,
        max_bytes: u32,
        upper: Offset,
        at_least_one: bool,
    ) -> Result<LogRead, ReadError> {
        let wanted = Wanted {
            from,
            max_bytes,
            upper,
            at_least_one,
            for_client: true,
        };
        self.read_with(&wanted, Waits::ForDisk)
    }

    /// Like [`Log::read_records`], or [`Log::read`] if `for_client` is false, but never blocks on
    /// the disk.
    pub fn read_resident(
        &self,
        from: Offset,
        max_bytes: u32,
        upper: Offset,
        at_least_one: bool,
        for_client: bool,
    ) -> Result<Resident<LogRead>, ReadError> {
        let wanted = Wanted {
            from,
            max_bytes,
            upper: upper.min(self.log_end_offset),
            at_least_one,
            for_client,
        };
        let read = self.read_with(&wanted, Waits::ForNothing);
        Resident::of(read, || ColdRead::of_records(self, wanted))
    }

    /// Notes that a reader has caught up after a response of this size. Unless the response was
    /// large, the next batches are kept in the tail cache.
    pub fn note_caught_up(&self, answer_bytes: u32) {
        if answer_bytes as usize <= TAIL_BYTES_MAX / 2 {
            self.tail.want();
        }
    }

    fn read_with(&self, wanted: &Wanted, waits: Waits) -> Result<LogRead, ReadError> {
        let from = wanted.from;
        self.check_range(from)?;
        let upper = wanted.upper.min(self.log_end_offset);
        if from == self.log_end_offset {
            self.tail.want();
        }
        // A response that is already full must not open the files of its remaining partitions.
        if from >= upper || (wanted.max_bytes == 0 && !wanted.at_least_one) {
            return Ok(LogRead {
                next_offset: from,
                ..LogRead::default()
            });
        }
        let max_bytes = wanted.max_bytes;
        let at_least_one = wanted.at_least_one;
        if let Some(tail) = self.tail.read(from, max_bytes, upper, at_least_one) {
            let data = tail.data.into_iter().map(RecordData::Bytes);
            return Ok(LogRead {
                data: data.collect(),
                size_bytes: tail.size_bytes,
                next_offset: tail.next_offset,
                is_partial: tail.size_bytes > 0 && tail.next_offset < upper,
            });
        }
        let wanted = Wanted { upper, ..*wanted };
        self.reader(waits).read(self.places(from), &wanted)
    }

    /// The segments that one read from an offset may span.
    pub(super) fn places(&self, from: Offset) -> impl Iterator<Item = SegmentRef<'_>> {
        let mut left = SEGMENTS_MAX;
        let mut sparse_bytes = 0;
        let places = (self.segment_of(from)..self.segments.len()).map(|at| SegmentRef {
            segment: &self.segments[at],
            end: self.segment_end(at),
        });
        let full = places.filter(|place| place.segment.size_bytes > 0);
        full.take_while(move |place| {
            let takes = left > 0;
            sparse_bytes += u64::from(place.segment.size_bytes);
            if takes && (place.end > self.sparse_to || sparse_bytes >= SPARSE_BYTES_MAX) {
                left -= 1;
                sparse_bytes = 0;
            }
            takes
        })
    }

    fn reader(&self, waits: Waits) -> Reader<'_> {
        Reader {
            disk: &*self.disk,
            dir: &self.dir,
            interval_bytes: self.config.index_interval_bytes,
            holes: &self.holes,
            sparse_to: self.sparse_to,
            record_limits: self.config.record_limits,
            waits,
            loads_as: None,
        }
    }

    fn check_range(&self, offset: Offset) -> Result<(), ReadError> {
        let is_there = offset >= self.local_log_start_offset || offset >= self.readable_from();
        if is_there && offset <= self.log_end_offset {
            Ok(())
        } else {
            Err(self.out_of_range(offset).into())
        }
    }

    pub(super) fn index(&self, at: usize) -> Result<&SegmentIndex, LogError> {
        let interval_bytes = self.config.index_interval_bytes;
        self.segments[at].index(&*self.disk, &self.dir, interval_bytes)
    }

    /// The aborted transactions that a read_committed consumer must know for what it reads in
    /// `from..upper`, ordered by first offset.
    pub fn aborted_transactions(
        &self,
        from: Offset,
        upper: Offset,
    ) -> Result<Vec<AbortedTransaction>, ReadError> {
        self.aborted_with(from, upper, Waits::ForDisk)
    }

    /// Like [`Log::aborted_transactions`], but never blocks on the disk.
    pub fn aborted_transactions_resident(
        &self,
        from: Offset,
        upper: Offset,
    ) -> Result<Resident<Vec<AbortedTransaction>>, ReadError> {
        let found = self.aborted_with(from, upper, Waits::ForNothing);
        Resident::of(found, || ColdRead::of_aborted(self, from))
    }

    fn aborted_with(
        &self,
        from: Offset,
        upper: Offset,
        waits: Waits,
    ) -> Result<Vec<AbortedTransaction>, ReadError> {
        let mut found = Vec::new();
        'segments: for at in self.segment_of(from)..self.segments.len() {
            if waits == Waits::ForNothing && !self.is_aborted_loaded(at) {
                return Err(LogError::io(self.segments[at].path(&self.dir), cold()).into());
            }
            for entry in self.aborted_in(at)?.iter() {
                if entry.last_offset >= from && entry.first_offset < upper {
                    found.push(*entry);
                }
                if entry.last_stable_offset >= upper {
                    break 'segments;
                }
            }
        }
        found.sort_by_key(|entry| entry.first_offset);
        Ok(found)
    }

    /// Whether the aborted transactions of a segment are in memory.
    pub(super) fn is_aborted_loaded(&self, at: usize) -> bool {
        let segment = &self.segments[at];
        let sealed = at + 1 < self.segments.len();
        let loaded = segment.loaded_index();
        loaded.is_some_and(|index| index.aborted_known)
            || (sealed && segment.known_without_aborted() == Some(true))
    }

    fn aborted_in(&self, at: usize) -> Result<Cow<'_, [AbortedTransaction]>, ReadError> {
        let sealed = at + 1 < self.segments.len();
        if sealed && self.segments[at].is_without_aborted(&*self.disk, &self.dir) {
            return Ok(Cow::Borrowed(&[]));
        }
        let index = self.index(at)?;
        if index.aborted_known {
            Ok(Cow::Borrowed(&index.aborted))
        } else {
            Ok(Cow::Owned(self.aborted_from_log(at)?))
        }
    }
}

impl Reader<'_> {
    /// Reads from consecutive segments, starting at the first.
    pub(super) fn read<'a>(
        &self,
        places: impl Iterator<Item = SegmentRef<'a>>,
        wanted: &Wanted,
    ) -> Result<LogRead, ReadError> {
        let mut read = LogRead {
            next_offset: wanted.from,
            ..LogRead::default()
        };
        let mut last_empty = None;
        for place in places {
            let rest = Wanted {
                from: read.next_offset,
                max_bytes: wanted.max_bytes.saturating_sub(read.size_bytes),
                at_least_one: wanted.at_least_one && read.data.is_empty(),
                ..*wanted
            };
            match self.read_segment(place, rest)? {
                Piece::Records(range, next_offset) => {
                    read.take(range, next_offset);
                    if next_offset < place.end || read.data.len() == SEGMENTS_MAX {
                        break;
                    }
                }
                Piece::Empty(range, next_offset) if read.data.is_empty() => {
                    last_empty = Some((range, next_offset));
                    // Corruption or a limit keeps the read from reaching the rest of the segment.
                    if next_offset < place.end {
                        break;
                    }
                }
                // Compaction may have removed a segment's last offsets, so continue in the next
                // segment.
                Piece::Nothing => {}
                Piece::Empty(..) | Piece::Enough => break,
            }
        }
        // Return the empty batch only with `at_least_one`. Other readers get it on a later read
        // that has the flag.
        if let Some((range, next_offset)) = last_empty
            && read.data.is_empty()
            && wanted.at_least_one
        {
            read.take(range, next_offset);
        }
        read.is_partial = !read.data.is_empty() && read.next_offset < wanted.upper;
        Ok(read)
    }

    fn read_segment(&self, place: SegmentRef<'_>, mut wanted: Wanted) -> Result<Piece, ReadError> {
        let segment = place.segment;
        let (file, index) = self.open(segment)?;
        let clear = readable_range(self.holes, segment, wanted.from)?;
        let found = segment.locate_from(&**file, index, wanted.from, clear.floor, self.waits);
        let Some(mut first) = found.in_segment(self.dir, segment)? else {
            return Ok(Piece::Nothing);
        };
        let whole = (u64::from(segment.size_bytes), place.end);
        let (end_position, end_offset) = clear.until.unwrap_or(whole);
        let open = OpenSegment {
            segment,
            file: &**file,
            index,
            end_position,
            end_offset,
        };
        Self::check_first(&open, &first).in_segment(self.dir, segment)?;
        wanted.upper = wanted.upper.min(end_offset);
        let range = |batch_range: &SegmentRange| {
            let len_bytes = (batch_range.end - batch_range.start) as u32;
            FileRange::new(file, batch_range.start, len_bytes).in_segment(self.dir, segment)
        };
        let passes = wanted.for_client
            && first.header.last_offset() < wanted.upper
            && self
                .is_over(&**file, &first, wanted.from)
                .in_segment(self.dir, segment)?;
        if passes {
            let passed = self.pass(&open, first, wanted.upper);
            match passed.in_segment(self.dir, segment)? {
                Passed::Records(next) => first = next,
                Passed::Nothing(last, next_offset) => {
                    return Ok(Piece::Empty(range(&SegmentRange::of(&last))?, next_offset));
                }
            }
        }
        let batches = self.batch_range(&open, &first, &wanted);
        let Some(mut batches) = batches.in_segment(self.dir, segment)? else {
            return Ok(Piece::Enough);
        };
        if let Some(class) = self.loads_as {
            scheduler::load_ahead(class, &**file, batches.start..batches.end);
        }
        self.end_before_damage(&open, &mut batches)
            .in_segment(self.dir, segment)?;
        if wanted.for_client {
            self.end_before_two_empty(&open, &first, &mut batches)
                .in_segment(self.dir, segment)?;
        }
        Ok(Piece::Records(range(&batches)?, batches.next_offset))
    }

    /// Skips a batch, and the empty batches that follow it in the segment.
    fn pass(
        &self,
        open: &OpenSegment<'_>,
        first: Found,
        upper: Offset,
    ) -> Result<Passed, ScanError> {
        let mut buffer = [0; LOOKUP_BYTES];
        let scan = open.segment.scan(open.file, first.end(), &mut buffer);
        let mut scan = scan.that(self.waits);
        let mut last = first;
        while scan.position < open.end_position {
            match scan.next()? {
                Some(next) if next.header.last_offset() < upper => last = next,
                _ => return Ok(Passed::Nothing(last, last.header.last_offset().next())),
            }
            if !last.is_empty() {
                return Ok(Passed::Records(last));
            }
        }
        Ok(Passed::Nothing(last, open.end_offset))
    }

    fn open<'a>(
        &self,
        segment: &'a Segment,
    ) -> Result<(&'a std::sync::Arc<dyn DiskFile>, &'a SegmentIndex), LogError> {
        if self.waits == Waits::ForNothing {
            return match (segment.open_file(), segment.loaded_index()) {
                (Some(file), Some(index)) => Ok((file, index)),
                _ => Err(LogError::io(segment.path(self.dir), cold())),
            };
        }
        let file = segment.file(self.disk, self.dir)?;
        let index = segment.index(self.disk, self.dir, self.interval_bytes)?;
        Ok((file, index))
    }

    /// Whether a batch has no record at or after `from`. The batch is decompressed only if `from`
    /// is inside it and it has lost records, and never on a thread that must not block.
    fn is_over(&self, file: &dyn DiskFile, found: &Found, from: Offset) -> io::Result<bool> {
        let header = &found.header;
        let whole = header.record_count > header.last_offset_delta;
        if found.is_empty() || whole || header.base_offset >= from {
            return Ok(found.is_empty());
        }
        if self.waits == Waits::ForNothing {
            return Err(cold());
        }
        let bytes = file.view(found.position..found.end())?;
        let records = RecordBatchView::parse(&bytes).ok();
        let records = records.and_then(|view| Records::open(view, self.record_limits).ok());
        let Some(mut records) = records else {
            return Ok(false);
        };
        while let Some(record) = records.next_ref() {
            if record.map_or(true, |record| record.offset >= from) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Ends the range before two consecutive empty batches, which clients must not see. `first` is
    /// the range's first batch, which has records.
    fn end_before_two_empty(
        &self,
        open: &OpenSegment<'_>,
        first: &Found,
        batch_range: &mut SegmentRange,
    ) -> Result<(), ScanError> {
        let segment = open.segment;
        if first.header.base_offset >= self.sparse_to
            || segment.are_empties_checked(batch_range.end)
        {
            return Ok(());
        }
        // With large batches, read little more than the headers.
        let mut buffer = [0; LOOKUP_BYTES];
        let bytes = if first.header.size_bytes() > LOOKUP_BYTES {
            MARKER_BYTES_MAX
        } else {
            LOOKUP_BYTES
        };
        let scan = segment.scan(open.file, batch_range.start, &mut buffer[..bytes]);
        let mut scan = scan.that(self.waits);
        let mut empty: Option<Found> = None;
        while scan.position < batch_range.end
            && let Some(found) = scan.next()?
            && found.header.base_offset < self.sparse_to
        {
            match empty.filter(|_| found.is_empty()) {
                Some(first) => {
                    batch_range.end = first.position;
                    batch_range.next_offset = first.header.base_offset;
                    break;
                }
                None => empty = found.is_empty().then_some(found),
            }
        }
        segment.set_empties_checked(batch_range.start..batch_range.end);
        Ok(())
    }

    /// Returns as many whole batches from `first` on as the limits allow.
    fn batch_range(
        &self,
        open: &OpenSegment<'_>,
        first: &Found,
        wanted: &Wanted,
    ) -> Result<Option<SegmentRange>, ScanError> {
        let segment = open.segment;
        let max_bytes = u64::from(wanted.max_bytes);
        let first_size = first.end() - first.position;
        let fits = first_size <= max_bytes || wanted.at_least_one;
        if first.header.last_offset() >= wanted.upper || !fits {
            return Ok(None);
        }
        let limit = first.position + max_bytes.max(first_size);
        if limit >= open.end_position && wanted.upper >= open.end_offset {
            return Ok(Some(SegmentRange {
                start: first.position,
                end: open.end_position,
                next_offset: open.end_offset,
            }));
        }
        let mut batch_range = SegmentRange::of(first);
        // Skip to the last index entry that is certainly inside, and walk from there.
        let upper = (wanted.upper.0 - segment.base_offset.0).max(0) as u64;
        let mut buffer = [0; LOOKUP_BYTES];
        let mut scan = segment.scan(open.file, 0, &mut buffer).that(self.waits);
        let skip_to = open.index.entry_before(limit, upper);
        let skip_to = skip_to.filter(|entry| u64::from(entry.position) > batch_range.start);
        scan.position = segment.verified(&mut scan, skip_to)?.max(batch_range.start);
        while scan.position < open.end_position
            && let Some(found) = scan.next()?
        {
            if found.end() > limit || found.header.last_offset() >= wanted.upper {
                // All batches before the index entry that was skipped to are within the limits,
                // even if this one is not.
                if found.position > batch_range.end {
                    batch_range.end = found.position;
                    batch_range.next_offset = found.header.base_offset;
                }
                break;
            }
            batch_range.end = found.end();
            batch_range.next_offset = found.header.last_offset().next();
        }
        Ok(Some(batch_range))
    }
}

impl SegmentRange {
    /// Returns the range of a single batch.
    fn of(found: &Found) -> SegmentRange {
        SegmentRange {
            start: found.position,
            end: found.end(),
            next_offset: found.header.last_offset().next(),
        }
    }
}

impl LogRead {
    fn take(&mut self, range: FileRange, next_offset: Offset) {
        self.size_bytes += range.len_bytes;
        self.next_offset = next_offset;
        self.data.push(RecordData::File(range));
    }
}

impl ReadError {
    /// Whether a non-blocking read failed because it would have blocked; see [`cold`].
    pub(super) fn is_cold(&self) -> bool {
        matches!(self, ReadError::Io { source, .. } if source.kind() == io::ErrorKind::WouldBlock)
    }
}
