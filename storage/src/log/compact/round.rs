//! One compaction round over one log, without its lock: reads the dirty part into the offset map,
//! then rewrites each group of segments.
//!
//! The sources are sealed, immutable files. If one disappears (retention, truncation, topic
//! deletion), the round ends. A round's memory is the map, a write buffer, a read buffer and twice
//! the largest batch.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use ottla_protocol::batch::{BATCH_HEADER_BYTES, BatchHeader, CheckedBatch, RecordBatchView};
use ottla_protocol::record::{RecordError, Records};
use ottla_protocol::types::Offset;

use super::CompactionError;
use super::offset_map::{KeyHash, OffsetMap};
use super::plan::{Cleanable, Extent, groups};
use super::read_buffer::ReadBuffer;
use super::rewrite::{ActiveProducers, Counts, Decision, Rewrite, TombstoneGuard};
use super::transactions::{Marker, PassedTransactions};
use crate::disk::{Disk, DiskFile, open_empty, read_file, remove_if_exists};
use crate::layout::SegmentFile;
use crate::log::error::{AtPath, Fault, LogError};
use crate::log::headers::Headers;
use crate::log::index::{self, AbortedTransaction, SegmentIndex};
use crate::log::scan::Found;
use crate::log::segment::path;
use crate::log::{Log, LogConfig, Timeline, WindowBound, control};
use crate::scheduler::{self, Class, WriteBack};

/// The suffix of an output file that is being written, as in Kafka.
const CLEANED_SUFFIX: &str = ".cleaned";
/// Batches are found and read through a buffer of at least this size.
const BUFFER_BYTES_MIN: usize = 64 << 10;
const WRITE_BACK_BYTES: u64 = 1 << 20;
const TRANSACTION_INDEX_BYTES_MAX: u64 = 256 << 20;

pub(super) fn cleaned_path(dir: &str, base: Offset) -> String {
    format!("{}{CLEANED_SUFFIX}", path(dir, base, SegmentFile::Log))
}

/// The resource limits of a round, and the current time.
#[derive(Clone, Copy, Debug)]
pub struct CompactionLimits {
    /// The memory for the offset map.
    pub map_memory_bytes: usize,
    pub map_load_factor: f64,
    /// The size of the read buffer and of the write buffer.
    pub io_buffer_bytes: usize,
    pub delete_retention_ms: i64,
    pub now_ms: i64,
    /// A random key for hashing record keys.
    pub hash_key: (u64, u64),
}

/// The throttle callback, called with the number of bytes about to be read or written. It may
/// sleep, and returns false to abort the round.
pub type Pace<'a> = &'a mut dyn FnMut(u64) -> bool;

/// The statistics of a compaction round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionStats {
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub records_read: u64,
    pub records_kept: u64,
    pub keyless: u64,
    /// Batches that were copied because their records cannot be read.
    pub unreadable: u64,
    /// The number of keys in the offset map.
    pub keys: u64,
    /// Whether the offset map filled up before the end of the dirty part. The next round continues
    /// from there.
    pub map_full: bool,
    /// Whether a tombstone was kept because the [`TombstoneGuard`] has not cleared it.
    pub is_guarded: bool,
}

/// A segment that the compaction round reads.
#[derive(Clone, Debug)]
struct Source {
    extent: Extent,
    /// See [`Cleanable::period_ms`]. An empty segment inherits the period of the previous one.
    period: i64,
    /// The segment's transaction index entries, if they were in memory.
    aborted: Option<Vec<AbortedTransaction>>,
}

/// A running compaction round.
pub(super) struct Compaction {
    disk: Arc<dyn Disk>,
    dir: Arc<str>,
    limits: CompactionLimits,
    pub(super) guard: Option<Arc<TombstoneGuard>>,
    config: Arc<LogConfig>,
    sources: Vec<Source>,
    /// The segments after the sources, which may hold markers of transactions that began in the
    /// sources.
    later: Vec<Source>,
    first_dirty: Offset,
    /// The offset at which the round ends. It is lowered when the map fills up.
    pub(super) end_offset: Offset,
    /// The last offset that the offset map covers.
    latest: Offset,
    producers: ActiveProducers,
    map: OffsetMap,
    transactions: PassedTransactions,
    groups: std::vec::IntoIter<Range<usize>>,
    /// Whether durable batches follow the cleanable range.
    followed: bool,
    /// The last non-empty source, if no batch follows the round's range.
    last_source: Option<usize>,
    pub(super) truncations: u64,
    pub(super) stats: CompactionStats,
    window: Window,
}

/// The effect of a compaction round on the log's window: the range of past points (cuts) at which
/// the state of its keys can be rebuilt exactly.
struct Window {
    timeline: Option<Arc<Timeline>>,
    /// The batch headers from the dirty part to the log end.
    headers: Headers,
    decided_to: Offset,
    decided_ms: i64,
    /// The offset after the last marker of the transactions whose records are in the offset map.
    markers_end: Offset,
    /// Whether the round removed records that the state at an earlier point needs, so that the
    /// window must advance.
    moves: bool,
    purged_below: Offset,
}

impl Window {
    fn of(log: &Log, cleanable: &Cleanable) -> Window {
        Window {
            timeline: log.config.keeps_history.then(|| Arc::clone(log.timeline())),
            headers: log.headers(cleanable.first_dirty..log.log_end_offset),
            decided_to: cleanable.decided_to,
            decided_ms: cleanable.decided_ms,
            markers_end: Offset::ZERO,
            moves: false,
            purged_below: Offset::ZERO,
        }
    }

    /// Searches from `end` for the markers of the `unfinished` transactions. Returns the first
    /// offset of the earliest one whose outcome is not yet visible to all cuts in the window.
    fn first_undecided(
        &mut self,
        mut unfinished: BTreeMap<i64, Offset>,
        end: Offset,
        pace: Pace<'_>,
    ) -> Result<Option<Offset>, CompactionError> {
        let mut undecided = Vec::new();
        self.headers.skip_to(end);
        while !unfinished.is_empty()
            && let Some(header) = self.headers.next()?
        {
            if !pace(BATCH_HEADER_BYTES as u64) {
                return Err(CompactionError::Stopped);
            }
            if header.is_control()
                && header.base_offset >= end
                && let Some(first) = unfinished.remove(&header.producer_id.0)
            {
                if header.base_offset < self.decided_to {
                    self.markers_end = header.base_offset.next()
                } else {
                    undecided.push(first)
                }
            }
        }
        Ok(undecided.into_iter().min())
    }
}

/// A rewritten and synced group of segments that has not been swapped in yet.
pub(super) struct Rewritten {
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) extents: Vec<Extent>,
    pub(super) size_bytes: u32,
    pub(super) index: SegmentIndex,
    pub(super) truncations: u64,
}

impl Log {
    fn sources(&mut self, period_ms: Option<i64>) -> Result<Vec<Source>, LogError> {
        let mut all = Vec::with_capacity(self.segments.len());
        let mut period = 0;
        for at in 0..self.segments.len() {
            self.ensure_aborted_known(at)?;
            if let Some(period_ms) = period_ms
                && self.segments[at].size_bytes > 0
            {
                period = self.largest_timestamp(at)? / period_ms.max(1);
            }
            let segment = &self.segments[at];
            let aborted = segment.loaded_index().map(|index| index.aborted.clone());
            let extent = Extent {
                base_offset: segment.base_offset,
                end_offset: self.segment_end(at),
                size_bytes: u64::from(segment.size_bytes),
            };
            all.push(Source {
                extent,
                period,
                aborted,
            });
        }
        Ok(all)
    }

    /// Collects the state that a round needs, so that the rest can run without the log.
    pub(super) fn begin_compaction(
        &mut self,
        cleanable: &Cleanable,
        limits: CompactionLimits,
    ) -> Result<Compaction, LogError> {
        self.check_usable()?;
        let mut all = self.sources(cleanable.period_ms)?;
        let end_offset = cleanable.first_uncleanable;
        let later = all.split_off(all.partition_point(|one| one.extent.end_offset <= end_offset));
        let is_durable =
            |one: &Source| one.extent.size_bytes > 0 && one.extent.base_offset < self.checkpointed;
        let followed = later.iter().any(is_durable);
        let wanted = (end_offset - cleanable.first_dirty).max(0) as u64;
        Ok(Compaction {
            disk: Arc::clone(&self.disk),
            dir: Arc::clone(&self.dir),
            config: Arc::clone(&self.config),
            sources: all,
            later,
            first_dirty: cleanable.first_dirty,
            end_offset,
            latest: Offset(end_offset.0 - 1),
            producers: ActiveProducers::of(self),
            map: OffsetMap::new(
                cleanable.first_dirty,
                wanted,
                limits.map_memory_bytes,
                limits.map_load_factor,
                limits.hash_key,
            ),
            limits,
            guard: None,
            transactions: PassedTransactions::default(),
            groups: Vec::new().into_iter(),
            followed,
            last_source: None,
            truncations: self.truncations,
            stats: CompactionStats::default(),
            window: Window::of(self, cleanable),
        })
    }

    /// Ensures that a segment's aborted transactions are known, rebuilding its indexes if a crash
    /// lost them.
    pub(in crate::log) fn ensure_aborted_known(&mut self, at: usize) -> Result<(), LogError> {
        if self.lacks_index(at)? {
            self.index(at)?;
        }
        let loaded = self.segments[at].loaded_index();
        if loaded.is_none_or(|index| index.aborted_known) {
            return Ok(());
        }
        let aborted = self.aborted_from_log(at)?;
        if let Some(index) = self.segments[at].loaded_index_mut() {
            index.aborted = aborted;
            index.aborted_known = true;
        }
        Ok(())
    }

    fn lacks_index(&self, at: usize) -> Result<bool, LogError> {
        let segment = &self.segments[at];
        if segment.loaded_index().is_some() {
            return Ok(false);
        }
        // The offset index is written last, so if it exists, a missing transaction index means that
        // there are no aborted transactions.
        let path = path(&self.dir, segment.base_offset, SegmentFile::OffsetIndex);
        Ok(!self.disk.exists(&path).at_path(&path)?)
    }
}

impl Compaction {
    /// Builds the offset map from the dirty part. Call it once, before any rewriting.
    pub(super) fn build_map(&mut self, pace: Pace<'_>) -> Result<(), CompactionError> {
        let aborted = self.aborted_transactions()?;
        self.transactions = PassedTransactions::new(aborted.iter().copied());
        let unfinished = self.fill_map(&aborted, pace)?;
        let end = self.end_offset;
        if let Some(first) = self.window.first_undecided(unfinished, end, pace)? {
            // Rebuild the offset map up to the first undecided transaction. Any transaction
            // unfinished at that point has its marker below the old end, or among the markers just
            // found.
            self.window.markers_end = self.window.markers_end.max(end);
            self.end_offset = first.max(self.first_dirty);
            self.latest = Offset(self.end_offset.0 - 1);
            self.stats.map_full = false;
            if self.end_offset == self.first_dirty {
                return Ok(());
            }
            self.map.clear();
            self.fill_map(&aborted, pace)?;
        }
        self.stats.keys = self.map.len() as u64;
        self.plan_groups();
        Ok(())
    }

    /// Fills the offset map with the keys of the dirty part. Returns the first offsets of the
    /// transactions whose markers come after the part that was read.
    fn fill_map(
        &mut self,
        aborted: &[AbortedTransaction],
        pace: Pace<'_>,
    ) -> Result<BTreeMap<i64, Offset>, CompactionError> {
        let dirty = |entry: &&AbortedTransaction| entry.last_offset >= self.first_dirty;
        let mut passed = PassedTransactions::new(aborted.iter().filter(dirty).copied());
        let first = self
            .sources
            .partition_point(|source| source.extent.end_offset <= self.first_dirty);
        for at in first..self.sources.len() {
            let mut reader = Reader::open(self, at)?;
            while !self.stats.map_full && reader.advance(pace, &mut self.stats)? {
                let batch = reader.batch()?;
                if batch.header().base_offset >= self.end_offset {
                    return Ok(passed.into_unfinished());
                }
                if batch.last_offset() < self.first_dirty {
                    continue;
                }
                if let Some(last) = self.map_batch(batch, &mut passed, &reader)? {
                    self.latest = last;
                    self.end_offset = last.next();
                    self.stats.map_full = true;
                }
            }
        }
        Ok(passed.into_unfinished())
    }

    /// Advances the log's window past the states that this round makes impossible to rebuild. Call
    /// it before swapping in a group that ends at `group_end`, and at the end of the round. Blocks
    /// on disk I/O.
    pub(super) fn move_window(&self, group_end: Option<Offset>) -> Result<(), CompactionError> {
        let Some(timeline) = &self.window.timeline else {
            return Ok(());
        };
        let mut bound = WindowBound {
            below: self.end_offset.max(group_end.unwrap_or_default()),
            ..WindowBound::default()
        };
        if self.window.moves {
            bound.cut = self.end_offset.max(self.window.markers_end);
            let time_ms = timeline.time_of(bound.cut, self.limits.now_ms)?;
            bound.time_ms = Some(time_ms.min(self.window.decided_ms));
        }
        timeline.note_cleaned_to(bound.below);
        Ok(timeline.note_compaction(bound, self.window.purged_below)?)
    }

    /// Adds a batch's keys to the offset map. If the map fills up, returns the last offset that it
    /// covers.
    fn map_batch(
        &mut self,
        view: CheckedBatch<'_>,
        passed: &mut PassedTransactions,
        reader: &Reader,
    ) -> Result<Option<Offset>, CompactionError> {
        let header = view.header();
        if header.is_control() {
            if let Some(end) = control::end_transaction(view)
                && passed.marker(header, end) == Marker::Contradiction
            {
                return Err(reader.unknown_abort());
            }
            return Ok(None);
        }
        if passed.batch(header) {
            return Ok(None);
        }
        let Ok(keys) = self.keys_of(view) else {
            // An unreadable batch is kept unchanged and must not supersede other records.
            return Ok(None);
        };
        self.map.check_offsets(&keys, header.last_offset());
        self.map.load_slots(&keys);
        for (key, offset) in keys {
            if !self.map.put(key, offset) {
                return Ok(Some(Offset(offset.0 - 1)));
            }
        }
        Ok(None)
    }

    /// Returns the key hashes of a batch, or an error if any record is unreadable.
    fn keys_of(&self, view: CheckedBatch<'_>) -> Result<Vec<(KeyHash, Offset)>, RecordError> {
        let mut keys = Vec::new();
        let mut records = Records::of(view, self.config.record_limits)?;
        while let Some(record) = records.next_ref() {
            let record = record?;
            if let Some(key) = record.key()
                && record.offset >= self.first_dirty
            {
                keys.push((self.map.hash(key), record.offset));
            }
        }
        Ok(keys)
    }

    fn plan_groups(&mut self) {
        let end = self.end_offset;
        let count = self
            .sources
            .partition_point(|source| source.extent.base_offset < end);
        let extents: Vec<Extent> = self.sources[..count].iter().map(|one| one.extent).collect();
        let holds = |extent: &Extent| extent.size_bytes > 0;
        let followed = self.followed || self.sources[count..].iter().any(|one| holds(&one.extent));
        self.last_source = extents.iter().rposition(holds).filter(|_| !followed);
        let entries_max =
            u64::from(self.config.segment_index_bytes) / index::TIME_ENTRY_BYTES as u64;
        let size_bytes_max = u64::from(self.config.segment_size_bytes.min(i32::MAX as u32));
        let interval_bytes = u64::from(self.config.index_interval_bytes);
        let mut all = Vec::new();
        let mut first = 0;
        for same in self.sources[..count].chunk_by(|one, next| one.period == next.period) {
            let extents = &extents[first..first + same.len()];
            let found = groups(extents, size_bytes_max, entries_max, interval_bytes);
            all.extend(found.iter().map(|it| first + it.start..first + it.end));
            first += same.len();
        }
        self.groups = all.into_iter();
    }

    /// Returns the aborted transactions that affect the sources.
    fn aborted_transactions(&self) -> Result<Vec<AbortedTransaction>, CompactionError> {
        let mut all = Vec::new();
        for source in self.sources.iter().chain(&self.later) {
            let base = source.extent.base_offset;
            let entries = match &source.aborted {
                Some(entries) => entries.clone(),
                None => self.read_transaction_index(base)?,
            };
            all.extend(
                entries
                    .into_iter()
                    .filter(|entry| entry.first_offset < self.end_offset),
            );
        }
        Ok(all)
    }

    fn read_transaction_index(
        &self,
        base: Offset,
    ) -> Result<Vec<AbortedTransaction>, CompactionError> {
        let path = path(&self.dir, base, SegmentFile::TransactionIndex);
        let bytes = match read_file(&*self.disk, &path, TRANSACTION_INDEX_BYTES_MAX) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(CompactionError::io(&path, error)),
        };
        index::decode_aborted(&bytes, base).ok_or(CompactionError::Corrupt {
            path,
            position: 0,
            fault: Fault::Offsets,
        })
    }

    /// Rewrites the next group that changes. Returns `None` when no such group is left.
    pub(super) fn rewrite_next(
        &mut self,
        pace: Pace<'_>,
    ) -> Result<Option<Rewritten>, CompactionError> {
        while let Some(group) = self.groups.next() {
            let base = self.sources[group.start].extent.base_offset;
            let path = cleaned_path(&self.dir, base);
            let result = self.rewrite_group(group, &path, pace);
            if !matches!(result, Ok(Some(_))) {
                self.remove_output(base);
            }
            if let Some(rewritten) = result? {
                return Ok(Some(rewritten));
            }
        }
        Ok(None)
    }

    /// Removes the output of a group that is not swapped in. A failure is harmless, because
    /// recovery also removes the file.
    pub(super) fn remove_output(&self, base: Offset) {
        let _ = remove_if_exists(&*self.disk, &cleaned_path(&self.dir, base));
    }

    fn rewrite_group(
        &mut self,
        group: Range<usize>,
        path: &str,
        pace: Pace<'_>,
    ) -> Result<Option<Rewritten>, CompactionError> {
        let base = self.sources[group.start].extent.base_offset;
        let mut output = Output::create(self, path, base)?;
        let mut counts = Counts::default();
        let mut aborted = Vec::new();
        let mut changed = group.len() > 1;
        for at in group.clone() {
            changed |= self.rewrite_source(at, &mut output, &mut counts, &mut aborted, pace)?;
        }
        self.stats.records_read += counts.records_read;
        self.stats.records_kept += counts.records_kept;
        self.stats.keyless += counts.keyless;
        self.stats.unreadable += counts.unreadable;
        self.window.moves |= counts.records_kept < counts.records_read || counts.lost_commit;
        self.window.purged_below = self.window.purged_below.max(counts.purged_below);
        self.stats.is_guarded |= counts.is_guarded;
        if !changed {
            return Ok(None);
        }
        self.stats.written_bytes += output.position();
        let extents: Vec<Extent> = self.sources[group].iter().map(|one| one.extent).collect();
        let modified = extents
            .last()
            .and_then(|last| self.modified_ms(last.base_offset));
        let (file, size_bytes, index) = output.finish(aborted, modified, pace)?;
        Ok(Some(Rewritten {
            file,
            extents,
            size_bytes,
            index,
            truncations: self.truncations,
        }))
    }

    /// Rewrites one source segment into the output. Returns true if any batch was dropped or
    /// replaced.
    fn rewrite_source(
        &mut self,
        at: usize,
        output: &mut Output,
        counts: &mut Counts,
        aborted: &mut Vec<AbortedTransaction>,
        pace: Pace<'_>,
    ) -> Result<bool, CompactionError> {
        let mut reader = Reader::open(self, at)?;
        let is_last = self.last_source == Some(at);
        let mut changed = false;
        while reader.advance(pace, &mut self.stats)? {
            let batch = reader.batch()?;
            let mut rewrite = Rewrite {
                map: &self.map,
                latest: self.latest,
                producers: &self.producers,
                transactions: &mut self.transactions,
                now_ms: self.limits.now_ms,
                delete_retention_ms: self.limits.delete_retention_ms,
                guard: self.guard.as_deref(),
                record_limits: self.config.record_limits,
                counts,
                aborted,
            };
            let decision = rewrite.decide(batch, is_last && reader.at_end());
            match decision.map_err(|_| reader.unknown_abort())? {
                Decision::Copy => output.push(batch.header(), batch.bytes(), pace)?,
                Decision::Drop => changed = true,
                Decision::Replace(batch) => {
                    changed = true;
                    output.push(batch.header(), batch.bytes(), pace)?;
                }
            }
        }
        Ok(changed)
    }

    fn modified_ms(&self, base: Offset) -> Option<i64> {
        let path = path(&self.dir, base, SegmentFile::Log);
        self.disk.modified_ms(&path).ok().flatten()
    }
}

/// Reads the batches of one source segment and verifies their CRCs.
struct Reader {
    file: Arc<dyn DiskFile>,
    path: String,
    base_offset: Offset,
    end_offset: Offset,
    size_bytes: u64,
    /// The position of the next batch. `expected` is its minimum base offset.
    position: u64,
    expected: Offset,
    /// The buffered part of the file from `start` on; `buffer_bytes` is the size of the next read.
    /// It is a copy, because unmapping would occupy a core, and delay producers, for milliseconds.
    view: ReadBuffer,
    start: u64,
    buffer_bytes: usize,
    /// The file range of the current batch.
    current: Range<u64>,
}

impl Reader {
    fn open(compaction: &Compaction, at: usize) -> Result<Reader, CompactionError> {
        let extent = compaction.sources[at].extent;
        let path = path(&compaction.dir, extent.base_offset, SegmentFile::Log);
        let file = compaction.disk.open(&path);
        let file = file.map_err(|error| CompactionError::io_or_overtaken(&path, error))?;
        Ok(Reader {
            file,
            path,
            base_offset: extent.base_offset,
            end_offset: extent.end_offset,
            size_bytes: extent.size_bytes,
            position: 0,
            expected: extent.base_offset,
            view: ReadBuffer::default(),
            start: 0,
            buffer_bytes: compaction.limits.io_buffer_bytes.max(BUFFER_BYTES_MIN),
            current: 0..0,
        })
    }

    /// Advances to the next batch. Returns false at the end.
    fn advance(
        &mut self,
        pace: Pace<'_>,
        stats: &mut CompactionStats,
    ) -> Result<bool, CompactionError> {
        if self.at_end() {
            return Ok(false);
        }
        let position = self.position;
        let head = self.window(BATCH_HEADER_BYTES, pace, stats)?;
        let header = BatchHeader::parse(head).map_err(|error| self.bad(error.into()))?;
        let checked =
            Found { position, header }.check(self.size_bytes, self.base_offset, self.expected);
        checked.map_err(|fault| self.bad(fault))?;
        // With a damaged base offset, an old value would replace the newer ones of its key.
        if header.last_offset() >= self.end_offset {
            return Err(self.bad(Fault::Offsets));
        }
        self.window(header.size_bytes(), pace, stats)?;
        self.position += header.size_bytes() as u64;
        self.expected = header.last_offset().next();
        self.current = position..self.position;
        Ok(true)
    }

    /// Verifies and returns the current batch.
    fn batch(&self) -> Result<CheckedBatch<'_>, CompactionError> {
        let from = (self.current.start - self.start) as usize;
        let to = (self.current.end - self.start) as usize;
        let bytes = self.view.get(from..to).unwrap_or_default();
        let batch = RecordBatchView::parse(bytes).and_then(RecordBatchView::check);
        batch.map_err(|error| CompactionError::Corrupt {
            path: self.path.clone(),
            position: self.current.start,
            fault: error.into(),
        })
    }

    /// Whether the current batch is the file's last.
    fn at_end(&self) -> bool {
        self.position >= self.size_bytes
    }

    /// Returns `need` bytes from the current position, reading more if necessary.
    fn window(
        &mut self,
        need: usize,
        pace: Pace<'_>,
        stats: &mut CompactionStats,
    ) -> Result<&[u8], CompactionError> {
        let end = self.start + self.view.len() as u64;
        if self.position < self.start || self.position + need as u64 > end {
            let left = usize::try_from(self.size_bytes - self.position).unwrap_or(usize::MAX);
            let want = need.max(self.buffer_bytes).min(left);
            if !pace(want as u64) {
                return Err(CompactionError::Stopped);
            }
            let range = self.position..self.position + want as u64;
            scheduler::load_ahead(Class::Compaction, &*self.file, range);
            let read = self.view.read(&*self.file, self.position, want);
            read.map_err(|error| CompactionError::io_or_overtaken(&self.path, error))?;
            self.start = self.position;
            stats.read_bytes += want as u64;
        }
        let from = (self.position - self.start) as usize;
        match self.view.get(from..from + need) {
            Some(bytes) => Ok(bytes),
            None => Err(self.bad(Fault::CutOff)),
        }
    }

    fn bad(&self, fault: Fault) -> CompactionError {
        CompactionError::Corrupt {
            path: self.path.clone(),
            position: self.position,
            fault,
        }
    }

    fn unknown_abort(&self) -> CompactionError {
        CompactionError::UnknownAbort {
            path: self.path.clone(),
            position: self.current.start,
        }
    }
}

/// The `.cleaned` file into which a group of segments is rewritten.
struct Output {
    disk: Arc<dyn Disk>,
    path: String,
    file: Arc<dyn DiskFile>,
    base_offset: Offset,
    index: SegmentIndex,
    index_interval_bytes: u32,
    written: u64,
    buffer: Vec<u8>,
    buffer_bytes: usize,
}

impl Output {
    fn create(
        compaction: &Compaction,
        path: &str,
        base_offset: Offset,
    ) -> Result<Output, CompactionError> {
        let disk = Arc::clone(&compaction.disk);
        let file = open_empty(&*disk, path);
        let file = file.map_err(|error| CompactionError::io_or_overtaken(path, error))?;
        Ok(Output {
            disk,
            path: path.to_owned(),
            file,
            base_offset,
            index: SegmentIndex::empty(),
            index_interval_bytes: compaction.config.index_interval_bytes,
            written: 0,
            buffer: Vec::new(),
            buffer_bytes: compaction.limits.io_buffer_bytes.max(BUFFER_BYTES_MIN),
        })
    }

    fn position(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    fn push(
        &mut self,
        header: &BatchHeader,
        bytes: &[u8],
        pace: Pace<'_>,
    ) -> Result<(), CompactionError> {
        let position = self.position();
        if position + bytes.len() as u64 > i32::MAX as u64 {
            let path = self.path.clone();
            return Err(CompactionError::TooLarge { path });
        }
        let relative = (header.last_offset() - self.base_offset) as u32;
        // Do not index an empty batch, because Kafka's index verification tool expects a record for
        // each entry.
        let interval_bytes = match header.record_count {
            0 => u32::MAX,
            _ => self.index_interval_bytes,
        };
        let largest = index::largest_timestamp(header);
        self.index
            .observe(position as u32, relative, largest, interval_bytes);
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= self.buffer_bytes {
            self.write(pace)
        } else {
            Ok(())
        }
    }

    fn write(&mut self, pace: Pace<'_>) -> Result<(), CompactionError> {
        if !pace(self.buffer.len() as u64) {
            return Err(CompactionError::Stopped);
        }
        let parts = [IoSlice::new(&self.buffer)];
        let written = self.file.write_at(self.written, &parts);
        written.map_err(|error| CompactionError::io(&self.path, error))?;
        let piece_start = |position: u64| position - position % WRITE_BACK_BYTES;
        let whole = piece_start(self.written)..piece_start(self.position());
        let whole = WriteBack::new(Arc::clone(&self.file), whole);
        // The sync reports any failure.
        let _ = scheduler::write_back(Class::Compaction, vec![whole], None);
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Syncs the file, and sets its modification time to that of its newest source.
    fn finish(
        mut self,
        aborted: Vec<AbortedTransaction>,
        modified_ms: Option<i64>,
        pace: Pace<'_>,
    ) -> Result<(Arc<dyn DiskFile>, u32, SegmentIndex), CompactionError> {
        if !self.buffer.is_empty() {
            self.write(pace)?;
        }
        let synced = self.file.sync_data();
        synced.map_err(|error| CompactionError::io(&self.path, error))?;
        if let Some(modified_ms) = modified_ms {
            // A failure is harmless: only retention of records without timestamps uses this time.
            let _ = self.disk.set_modified_ms(&self.path, modified_ms);
        }
        self.index.close_times();
        self.index.aborted = aborted;
        Ok((self.file, self.written as u32, self.index))
    }
}
