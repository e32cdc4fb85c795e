//! A log segment: one file of batches, with its indexes.
//!
//! A segment owns its file handle, its indexes and the end position of its data. (Past that
//! position the file may have preallocated space, or bytes from a failed write.) The handle and
//! indexes are loaded on first use and released when idle, except while the segment is being
//! appended to. Deciding when to roll or truncate, and writing index files, happen elsewhere.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use ottla_protocol::batch::BatchHeader;
use ottla_protocol::types::Offset;

use super::error::{AtPath, LogError};
use super::index::{self, OffsetEntry, SegmentIndex, TimeEntry};
use super::scan::{Found, LOOKUP_BYTES, Scan, ScanError, WALK_BYTES, Waits};
use crate::disk::{Disk, DiskFile, read_file};
use crate::layout::SegmentFile;

/// The index files of a segment.
pub(crate) const INDEX_FILES: [SegmentFile; 3] = [
    SegmentFile::OffsetIndex,
    SegmentFile::TimeIndex,
    SegmentFile::TransactionIndex,
];

/// No space is preallocated for a smaller segment, so that small partitions stay small.
const PREALLOCATE_FROM_BYTES: u64 = 64 << 10;
/// Space is preallocated in steps that double up to this size.
const PREALLOCATE_STEP_BYTES: u64 = 16 << 20;
/// When a log goes idle, an index with at most this many entries is dropped without being written,
/// and rebuilt from the log on demand.
const REBUILT_ENTRIES_MAX: usize = 64;
/// Neither Ottla nor Kafka writes a larger index file, so a larger one is not read.
pub(crate) const INDEX_FILE_BYTES_MAX: u64 = 256 << 20;

/// Returns the path of a segment's file, such as `DIR/00000000000000000042.log`.
pub(crate) fn path(dir: &str, offset: Offset, file: SegmentFile) -> String {
    format!("{dir}/{}", file.name(offset))
}

/// Adds a segment's path to the error of a disk operation or a scan. The path is formatted only if
/// there is an error.
pub(crate) trait InSegment<T> {
    fn in_segment(self, dir: &str, segment: &Segment) -> Result<T, LogError>;
}

impl<T, E: Into<ScanError>> InSegment<T> for Result<T, E> {
    #[inline]
    fn in_segment(self, dir: &str, segment: &Segment) -> Result<T, LogError> {
        self.map_err(|error| segment.error(dir, error.into()))
    }
}

#[derive(Default)]
pub(crate) struct Segment {
    pub(crate) base_offset: Offset,
    /// The size of the segment's batches. The file may be longer.
    pub(crate) size_bytes: u32,
    /// The size that the segment had when its log was opened.
    pub(crate) opened_bytes: u32,
    pub(crate) created_ms: i64,
    /// The first batch's maximum timestamp, once known.
    pub(crate) first_timestamp: Option<i64>,
    /// The cached largest timestamp of a sealed segment; -1 if no record has a timestamp.
    sealed_largest: Option<i64>,
    /// The largest record timestamp, if the records have been scanned for it; see `youngest.rs`.
    pub(crate) scanned_largest: Option<i64>,
    /// The index's largest timestamp when it was released. The active segment's index files may not
    /// have it yet.
    released_largest: Option<TimeEntry>,
    reserved_bytes: u64,
    /// The end of the zeros written ahead of the data; 0 if there are none.
    zeros_end: u64,
    /// The file has a temporary name during a compaction swap, so the handle must stay open.
    in_swap: bool,
    /// The index was released without being written to its files.
    unwritten: bool,
    /// Caches whether a sealed segment has no aborted transactions.
    without_aborted: OnceLock<bool>,
    /// Reads have verified that there are no two consecutive empty batches up to this position.
    empties_checked_to: AtomicU64,
    file: OnceLock<Arc<dyn DiskFile>>,
    // Boxed to keep `Segment` small, since a log may have many sealed segments.
    index: OnceLock<Box<SegmentIndex>>,
}

impl Segment {
    /// A segment whose file already exists.
    pub(crate) fn existing(base_offset: Offset, size_bytes: u32, now_ms: i64) -> Segment {
        Segment {
            base_offset,
            size_bytes,
            opened_bytes: size_bytes,
            created_ms: now_ms,
            ..Segment::default()
        }
    }

    /// Creates the file of a new, empty segment.
    pub(crate) fn create(
        disk: &dyn Disk,
        dir: &str,
        base_offset: Offset,
        now_ms: i64,
    ) -> Result<Segment, LogError> {
        let path = path(dir, base_offset, SegmentFile::Log);
        let file = disk.create(&path).at_path(&path)?;
        let segment = Segment::existing(base_offset, 0, now_ms);
        let _ = segment.file.set(file);
        let _ = segment.index.set(Box::new(SegmentIndex::empty()));
        Ok(segment)
    }

    /// The output of a compaction, which does not have its final name yet.
    pub(crate) fn rewritten(
        base_offset: Offset,
        size_bytes: u32,
        created_ms: i64,
        file: Arc<dyn DiskFile>,
        index: SegmentIndex,
    ) -> Segment {
        Segment {
            opened_bytes: 0,
            in_swap: true,
            file: OnceLock::from(file),
            index: OnceLock::from(Box::new(index)),
            ..Segment::existing(base_offset, size_bytes, created_ms)
        }
    }

    /// Returns a copy for a reader that does not hold the log's lock. If the index is loaded, the
    /// copy has only the entries for `offset` and the following `bytes`.
    pub(crate) fn excerpt(&self, offset: Offset, bytes: u64) -> Segment {
        let index = self.loaded_index();
        let index = index.map(|index| Box::new(index.excerpt(self.relative(offset), bytes)));
        Segment {
            index: index.map_or_else(OnceLock::new, OnceLock::from),
            ..self.without_index()
        }
    }

    /// Like [`Self::excerpt`], but without an index.
    pub(crate) fn without_index(&self) -> Segment {
        Segment {
            opened_bytes: self.opened_bytes,
            in_swap: self.in_swap,
            unwritten: self.unwritten,
            released_largest: self.released_largest,
            empties_checked_to: AtomicU64::new(self.empties_checked_to.load(Relaxed)),
            file: self
                .file
                .get()
                .cloned()
                .map_or_else(OnceLock::new, OnceLock::from),
            ..Segment::existing(self.base_offset, self.size_bytes, self.created_ms)
        }
    }

    /// Adopts the handle, index and cached facts that a reader loaded into an excerpt, if the
    /// segment is unchanged.
    pub(crate) fn adopt(&self, excerpt: Segment, partial_index: bool) {
        if excerpt.size_bytes != self.size_bytes || excerpt.unwritten != self.unwritten {
            return;
        }
        let checked_to = excerpt.empties_checked_to.into_inner();
        self.empties_checked_to.fetch_max(checked_to, Relaxed);
        if let Some(file) = excerpt.file.into_inner() {
            let _ = self.file.set(file);
        }
        if let Some(index) = excerpt.index.into_inner().filter(|_| !partial_index) {
            let _ = self.index.set(index);
        }
        if let Some(without) = excerpt.without_aborted.into_inner() {
            let _ = self.without_aborted.set(without);
        }
    }

    /// Whether the segment has no aborted transactions; `None` if that is not cached and the index
    /// must be consulted.
    pub(crate) fn known_without_aborted(&self) -> Option<bool> {
        self.without_aborted.get().copied()
    }

    pub(crate) fn set_final_name(&mut self) {
        self.in_swap = false;
    }

    pub(crate) fn relative(&self, offset: Offset) -> u32 {
        let relative = (offset.0 - self.base_offset.0).clamp(0, i64::from(u32::MAX));
        relative as u32
    }

    pub(crate) fn path(&self, dir: &str) -> String {
        path(dir, self.base_offset, SegmentFile::Log)
    }

    pub(crate) fn error(&self, dir: &str, error: ScanError) -> LogError {
        let path = self.path(dir);
        match error {
            ScanError::Io(source) => LogError::Io { path, source },
            ScanError::Bad { position, fault } => LogError::Corrupt {
                path,
                position,
                fault,
            },
        }
    }

    pub(crate) fn file(&self, disk: &dyn Disk, dir: &str) -> Result<&Arc<dyn DiskFile>, LogError> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }
        let file = disk.open(&self.path(dir)).in_segment(dir, self)?;
        Ok(self.file.get_or_init(|| file))
    }

    /// Returns the indexes, loading them from their files, or rebuilding them from the log if the
    /// files are missing or corrupt.
    pub(crate) fn index(
        &self,
        disk: &dyn Disk,
        dir: &str,
        interval_bytes: u32,
    ) -> Result<&SegmentIndex, LogError> {
        if let Some(index) = self.index.get() {
            return Ok(index);
        }
        let loaded = if self.unwritten {
            None
        } else {
            self.load_index(disk, dir)
        };
        let mut index = match loaded {
            Some(index) => index,
            None => self.rebuild_index(disk, dir, interval_bytes)?,
        };
        if self.unwritten {
            // An unwritten index is released only if it has no aborted transactions.
            index.aborted = Vec::new();
            index.aborted_known = true;
        }
        index.largest = self.released_largest.or(index.largest);
        Ok(self.index.get_or_init(|| Box::new(index)))
    }

    pub(crate) fn loaded_index(&self) -> Option<&SegmentIndex> {
        self.index.get().map(|index| &**index)
    }

    pub(crate) fn loaded_index_mut(&mut self) -> Option<&mut SegmentIndex> {
        self.index.get_mut().map(|index| &mut **index)
    }

    pub(crate) fn set_index(&mut self, index: SegmentIndex) {
        self.index = OnceLock::from(Box::new(index));
    }

    /// Loads the index files. Returns `None` if one is missing, corrupt or stale. The transaction
    /// index exists only if there are aborted transactions.
    pub(crate) fn load_index(&self, disk: &dyn Disk, dir: &str) -> Option<SegmentIndex> {
        let offsets = self.read_index(disk, dir, SegmentFile::OffsetIndex).ok()?;
        let offsets = index::decode_offsets(&offsets, self.size_bytes)?;
        let times = self.read_index(disk, dir, SegmentFile::TimeIndex).ok()?;
        let times = index::decode_times(&times)?;
        let aborted = match self.read_index(disk, dir, SegmentFile::TransactionIndex) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            bytes => index::decode_aborted(&bytes.ok()?, self.base_offset)?,
        };
        let mut index = SegmentIndex {
            largest: times.last().copied(),
            offsets,
            times,
            aborted,
            ..SegmentIndex::empty()
        };
        index.persisted = index.fully_persisted(self.size_bytes);
        Some(index)
    }

    fn read_index(&self, disk: &dyn Disk, dir: &str, kind: SegmentFile) -> io::Result<Vec<u8>> {
        let path = path(dir, self.base_offset, kind);
        read_file(disk, &path, INDEX_FILE_BYTES_MAX)
    }

    /// Rebuilds the offset and time indexes from the batch headers. Corrupt ranges are skipped; a
    /// read that needs them reports the error. Aborted transactions are loaded if their file is
    /// valid, and otherwise left for the log to rebuild.
    fn rebuild_index(
        &self,
        disk: &dyn Disk,
        dir: &str,
        interval_bytes: u32,
    ) -> Result<SegmentIndex, LogError> {
        let mut index = SegmentIndex::empty();
        let file = self.file(disk, dir)?;
        let mut buffer = vec![0; WALK_BYTES];
        let mut scan = self.scan(&**file, 0, &mut buffer);
        while let Some(found) = scan.next_readable().in_segment(dir, self)? {
            let last = self.relative(found.header.last_offset());
            let largest = index::largest_timestamp(&found.header);
            index.observe(found.position as u32, last, largest, interval_bytes);
        }
        index.close_times();
        let whole = disk.exists(&path(dir, self.base_offset, SegmentFile::OffsetIndex));
        // The offset index is written last. Without it, the transaction index may be incomplete.
        let aborted = match whole {
            Ok(true) => self.read_index(disk, dir, SegmentFile::TransactionIndex),
            _ => Err(io::ErrorKind::NotFound.into()),
        };
        let aborted = aborted.ok();
        let aborted = aborted.and_then(|bytes| index::decode_aborted(&bytes, self.base_offset));
        index.aborted_known = aborted.is_some();
        index.aborted = aborted.unwrap_or_default();
        Ok(index)
    }

    pub(crate) fn scan<'a>(
        &self,
        file: &'a dyn DiskFile,
        position: u64,
        buffer: &'a mut [u8],
    ) -> Scan<'a> {
        Scan::new(
            file,
            position,
            u64::from(self.size_bytes),
            self.base_offset,
            buffer,
        )
    }

    /// Records a batch that has been written at the end of the segment.
    pub(crate) fn observe(&mut self, position: u32, header: &BatchHeader, interval_bytes: u32) {
        let last = self.relative(header.last_offset());
        if position == 0 {
            self.first_timestamp = Some(header.max_timestamp);
        }
        self.size_bytes = self.size_bytes.max(position + header.size_bytes() as u32);
        if let Some(index) = self.index.get_mut() {
            let largest = index::largest_timestamp(header);
            index.observe(position, last, largest, interval_bytes);
        }
    }

    /// The batch that contains `offset`, or the first one after it; `None` beyond the last.
    pub(crate) fn locate(
        &self,
        file: &dyn DiskFile,
        index: &SegmentIndex,
        offset: Offset,
    ) -> Result<Option<Found>, ScanError> {
        self.locate_from(file, index, offset, 0, Waits::ForDisk)
    }

    /// Like [`Self::locate`], given that a batch below the offset starts at position `floor`.
    pub(crate) fn locate_from(
        &self,
        file: &dyn DiskFile,
        index: &SegmentIndex,
        offset: Offset,
        floor: u64,
        waits: Waits,
    ) -> Result<Option<Found>, ScanError> {
        let mut buffer = [0; LOOKUP_BYTES];
        let mut scan = self.scan(file, 0, &mut buffer).that(waits);
        let indexed = self.verified(&mut scan, index.entry_at(self.relative(offset)))?;
        scan.position = indexed.max(floor);
        while let Some(found) = scan.next()? {
            if found.header.last_offset() >= offset {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Returns the position in an index entry if the batch there matches the entry, and 0
    /// otherwise.
    pub(crate) fn verified(
        &self,
        scan: &mut Scan<'_>,
        entry: Option<OffsetEntry>,
    ) -> io::Result<u64> {
        let Some(entry) = entry else { return Ok(0) };
        let position = u64::from(entry.position);
        let found = scan.parse(position)?;
        let same = found.is_ok_and(|f| self.relative(f.header.last_offset()) == entry.relative);
        Ok(if same { position } else { 0 })
    }

    /// The maximum timestamp of the first batch, from which the segment's age counts.
    pub(crate) fn first_timestamp(&mut self, disk: &dyn Disk, dir: &str) -> Result<i64, LogError> {
        if let Some(known) = self.first_timestamp {
            return Ok(known);
        }
        let file = self.file(disk, dir)?;
        let mut buffer = [0; LOOKUP_BYTES];
        let first = self.scan(&**file, 0, &mut buffer).parse(0);
        let first = first.in_segment(dir, self)?;
        let timestamp = first.map_or(-1, |found| found.header.max_timestamp);
        self.first_timestamp = Some(timestamp);
        Ok(timestamp)
    }

    /// The largest timestamp of a sealed segment, or -1 if no record has one. It is cached, so that
    /// checking old segments does not load their indexes every time.
    pub(crate) fn sealed_largest(
        &mut self,
        disk: &dyn Disk,
        dir: &str,
        interval_bytes: u32,
    ) -> Result<i64, LogError> {
        if let Some(known) = self.sealed_largest {
            return Ok(known);
        }
        let index = self.index(disk, dir, interval_bytes)?;
        let largest = index.largest.map_or(-1, |entry| entry.timestamp);
        self.sealed_largest = Some(largest);
        Ok(largest)
    }

    /// Clears the values cached for a sealed segment, because it becomes active again.
    pub(crate) fn forget_sealed(&mut self) {
        self.sealed_largest = None;
        self.scanned_largest = None;
        self.without_aborted = OnceLock::new();
        self.empties_checked_to = AtomicU64::new(0);
    }

    /// Whether the segment is known to have no two consecutive empty batches before `end`.
    pub(crate) fn are_empties_checked(&self, end: u64) -> bool {
        end <= self.empties_checked_to.load(Relaxed)
    }

    /// Records that a range, which starts with a non-empty batch, has no two consecutive empty
    /// batches.
    pub(crate) fn set_empties_checked(&self, range: Range<u64>) {
        if range.start <= self.empties_checked_to.load(Relaxed) {
            self.empties_checked_to.fetch_max(range.end, Relaxed);
        }
    }

    /// Whether a sealed segment has no abort marker. Does not load the index, because a read may
    /// have to check every later segment.
    pub(crate) fn is_without_aborted(&self, disk: &dyn Disk, dir: &str) -> bool {
        *self.without_aborted.get_or_init(|| {
            if let Some(index) = self.loaded_index() {
                return index.aborted_known && index.aborted.is_empty();
            }
            let there = |kind| disk.exists(&path(dir, self.base_offset, kind));
            // If the offset index exists, the other indexes are complete.
            matches!(there(SegmentFile::OffsetIndex), Ok(true))
                && matches!(there(SegmentFile::TransactionIndex), Ok(false))
        })
    }

    /// Ensures that space is preallocated up to `end`, and a bounded step beyond.
    pub(crate) fn reserve(
        &mut self,
        end: u64,
        segment_size_bytes: u32,
        whole: bool,
    ) -> io::Result<()> {
        if end <= self.reserved_bytes || (end < PREALLOCATE_FROM_BYTES && !whole) {
            return Ok(());
        }
        let Some(file) = self.file.get() else {
            return Ok(());
        };
        let most = u64::from(segment_size_bytes).max(end);
        let step = self
            .reserved_bytes
            .clamp(4 * PREALLOCATE_FROM_BYTES, PREALLOCATE_STEP_BYTES);
        let target = if whole {
            most
        } else {
            (self.reserved_bytes.max(u64::from(self.size_bytes)) + step).clamp(end, most)
        };
        let reserved = match file.preallocate(target) {
            // A file system without preallocation is not an error; the write reports any lack of
            // space.
            Err(error) if error.kind() == io::ErrorKind::Unsupported => target,
            // The disk is nearly full, so preallocate only the space needed now.
            Err(error) if error.kind() == io::ErrorKind::StorageFull && target > end => {
                file.preallocate(end)?;
                end
            }
            other => other.map(|()| target)?,
        };
        self.reserved_bytes = reserved;
        Ok(())
    }

    /// Frees the preallocated space after the data.
    pub(crate) fn release_reserve(&mut self) -> io::Result<()> {
        if self.reserved_bytes > u64::from(self.size_bytes)
            && let Some(file) = self.file.get()
        {
            file.trim(u64::from(self.size_bytes))?;
        }
        self.reserved_bytes = 0;
        Ok(())
    }

    pub(crate) fn forget_reserve(&mut self) {
        self.reserved_bytes = 0;
        self.zeros_end = 0;
    }

    /// Whether zeros have been written after the data.
    pub(crate) fn has_zeros(&self) -> bool {
        self.zeros_end > u64::from(self.size_bytes)
    }

    pub(crate) fn zeros_end(&self) -> u64 {
        self.zeros_end.max(u64::from(self.size_bytes))
    }

    pub(crate) fn set_zeros(&mut self, end: u64) {
        self.zeros_end = end;
        // Space that has been written is allocated.
        self.reserved_bytes = self.reserved_bytes.max(end);
    }

    /// Returns the file handle, if the file is open.
    pub(crate) fn open_file(&self) -> Option<&Arc<dyn DiskFile>> {
        self.file.get()
    }

    /// Releases the file handle and index, which can be loaded again. A sealed segment keeps its
    /// index until the index files are written.
    pub(crate) fn release(&mut self, sealed: bool) {
        if !self.in_swap {
            self.file = OnceLock::new();
        }
        let Some(index) = self.index.get() else {
            return;
        };
        let written = index.persisted.covers(index);
        if written || (!sealed && index.is_cheap(REBUILT_ENTRIES_MAX)) {
            self.released_largest = index.largest;
            self.unwritten = !written;
            self.index = OnceLock::new();
        }
    }

    /// Whether the index was released without being written to its files.
    pub(crate) fn is_unwritten(&self) -> bool {
        self.unwritten && self.index.get().is_none()
    }

    /// The largest timestamp, if it is known without reading a file.
    pub(crate) fn known_largest(&self) -> Option<TimeEntry> {
        match self.index.get() {
            Some(index) => index.largest,
            None => self.released_largest,
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.index.get().map_or(0, |index| index.heap_bytes())
    }
}
