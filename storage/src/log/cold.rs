//! Non-blocking reads, and the deferred work for data that is not in memory.
//!
//! A read that needs cold data (a batch header outside the page cache, or an index or file that is
//! not open) returns a [`ColdRead`]: a snapshot of the segments that the read may span. A thread
//! that may block runs it without the log's lock. The log then adopts the loaded handles and
//! indexes, and the reader uses the result if the log has not changed. The caller provides threads
//! and retries.

use std::sync::Arc;

use ottla_protocol::record::RecordLimits;
use ottla_protocol::types::Offset;

use super::Log;
use super::checkpoint::Writer;
use super::error::ReadError;
use super::index::AbortedTransaction;
use super::read::{LogRead, Reader, SegmentRef};
use super::recover::aborted_in_last;
use super::scan::Waits;
use super::scrub::DamagedRange;
use super::segment::Segment;
use crate::disk::Disk;
use crate::scheduler::Class;
use crate::sync::Mutex;

/// The maximum number of segments whose aborted transactions are loaded at once.
const ABORTED_SEGMENTS_MAX: usize = 256;

/// The result of a non-blocking read.
#[derive(Debug)]
pub enum Resident<T> {
    Found(T),
    /// The read needs data that is not in memory, and must run on a thread that may block.
    Cold(Box<ColdRead>),
}

/// The parameters of a read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    pub(super) from: Offset,
    pub(super) max_bytes: u32,
    pub(super) upper: Offset,
    pub(super) at_least_one: bool,
    /// Whether the reader is a client, which must not be sent batches without records.
    pub(super) for_client: bool,
}

/// A read that must wait for the disk. It holds no lock and works on a snapshot of the log.
pub struct ColdRead {
    disk: Arc<dyn Disk>,
    dir: Arc<str>,
    interval_bytes: u32,
    holes: Vec<DamagedRange>,
    sparse_to: Offset,
    record_limits: RecordLimits,
    stamp: Stamp,
    segments: Vec<Excerpt>,
    /// The records to read. `None` if only the aborted transactions are needed.
    wanted: Option<Wanted>,
    /// All segments up to the requested ones, for rebuilding lost transaction indexes.
    before: Vec<Segment>,
    producer_count_max: usize,
    /// The aborted transactions rebuilt from the log, with each segment's base offset and size.
    aborted: Mutex<Vec<(Offset, u32, Vec<AbortedTransaction>)>>,
}

/// Identifies the log, and the generation of its files, from which a result was read.
#[derive(Clone)]
pub struct Stamp {
    log: Arc<Mutex<Writer>>,
    generation: u64,
}

struct Excerpt {
    segment: Segment,
    end: Offset,
    /// Whether the segment's index has only the entries that this read needs.
    partial: bool,
    sealed: bool,
}

impl<T> Resident<T> {
    pub(super) fn of(
        found: Result<T, ReadError>,
        cold: impl FnOnce() -> ColdRead,
    ) -> Result<Resident<T>, ReadError> {
        match found {
            Ok(found) => Ok(Resident::Found(found)),
            Err(error) if error.is_cold() => Ok(Resident::Cold(Box::new(cold()))),
            Err(error) => Err(error),
        }
    }
}

impl ColdRead {
    pub(super) fn of_records(log: &Log, wanted: Wanted) -> ColdRead {
        let excerpt = |place: SegmentRef<'_>| Excerpt {
            segment: place
                .segment
                .excerpt(wanted.from, u64::from(wanted.max_bytes)),
            end: place.end,
            partial: place.segment.loaded_index().is_some(),
            sealed: true,
        };
        let segments = log.places(wanted.from).map(excerpt).collect();
        ColdRead::new(log, segments, Some(wanted))
    }

    pub(super) fn of_aborted(log: &Log, from: Offset) -> ColdRead {
        let excerpt = |at: &usize| Excerpt {
            segment: log.segments[*at].without_index(),
            end: log.segment_end(*at),
            partial: false,
            sealed: *at + 1 < log.segments.len(),
        };
        let unknown: Vec<usize> = (log.segment_of(from)..log.segments.len())
            .filter(|&at| !log.is_aborted_loaded(at))
            .take(ABORTED_SEGMENTS_MAX)
            .collect();
        let all = unknown.last().map_or(0, |last| last + 1);
        let before = log.segments[..all].iter().map(Segment::without_index);
        ColdRead {
            before: before.collect(),
            ..ColdRead::new(log, unknown.iter().map(excerpt).collect(), None)
        }
    }

    fn new(log: &Log, segments: Vec<Excerpt>, wanted: Option<Wanted>) -> ColdRead {
        let here = |place: &&DamagedRange| {
            let base = |excerpt: &Excerpt| excerpt.segment.base_offset == place.base_offset;
            segments.iter().any(base)
        };
        ColdRead {
            disk: Arc::clone(&log.disk),
            dir: Arc::clone(&log.dir),
            interval_bytes: log.config.index_interval_bytes,
            holes: log.holes.iter().filter(here).cloned().collect(),
            sparse_to: log.sparse_to,
            record_limits: log.config.record_limits,
            stamp: log.stamp(),
            segments,
            wanted,
            before: Vec::new(),
            producer_count_max: log.config.producer_count_max,
            aborted: Mutex::new(Vec::new()),
        }
    }

    /// Returns the log and generation for which the result is valid.
    pub fn stamp(&self) -> &Stamp {
        &self.stamp
    }

    /// Performs the read, blocking on the disk. Returns `None` if no records were requested.
    pub fn run(&self) -> Result<Option<LogRead>, ReadError> {
        let disk = &*self.disk;
        let dir = &*self.dir;
        let Some(wanted) = &self.wanted else {
            for excerpt in &self.segments {
                let segment = &excerpt.segment;
                if !(excerpt.sealed && segment.is_without_aborted(disk, dir)) {
                    let index = segment.index(disk, dir, self.interval_bytes)?;
                    if !index.aborted_known {
                        self.find_aborted(segment)?;
                    }
                }
            }
            return Ok(None);
        };
        if let Some(first) = self.segments.first() {
            // An index that must be rebuilt is read with the kernel's read-ahead.
            first.segment.index(disk, dir, self.interval_bytes)?;
            first.segment.file(disk, dir)?.stop_read_ahead();
        }
        let reader = Reader {
            disk,
            dir,
            interval_bytes: self.interval_bytes,
            holes: &self.holes,
            sparse_to: self.sparse_to,
            record_limits: self.record_limits,
            waits: Waits::ForDisk,
            loads_as: Some(Class::ColdRead),
        };
        let places = self.segments.iter().map(|excerpt| SegmentRef {
            segment: &excerpt.segment,
            end: excerpt.end,
        });
        reader.read(places, wanted).map(Some)
    }

    /// Rebuilds the aborted transactions of a segment whose transaction index is lost, by scanning
    /// the log from its start.
    fn find_aborted(&self, of: &Segment) -> Result<(), ReadError> {
        let up_to = |one: &&Segment| one.base_offset <= of.base_offset;
        let segments: Vec<_> = self.before.iter().take_while(up_to).collect();
        let disk = &*self.disk;
        let count_max = self.producer_count_max;
        let aborted = aborted_in_last(disk, &self.dir, &segments, count_max)?;
        let found = (of.base_offset, of.size_bytes, aborted);
        self.aborted.lock().push(found);
        Ok(())
    }
}

impl Log {
    /// Caches the handles and indexes that a cold read has loaded. Returns false if the log or its
    /// files have been replaced since, in which case the result is invalid.
    pub fn adopt(&mut self, cold: ColdRead) -> bool {
        if !self.is_at(&cold.stamp) {
            return false;
        }
        let aborted = std::mem::take(&mut *cold.aborted.lock());
        for excerpt in cold.segments {
            if let Some(at) = self.segment_at(excerpt.segment.base_offset) {
                self.segments[at].adopt(excerpt.segment, excerpt.partial);
            }
        }
        for (base, size_bytes, aborted) in aborted {
            let at = self.segment_at(base);
            let segment = at.map(|at| &mut self.segments[at]);
            let same = segment.filter(|segment| segment.size_bytes == size_bytes);
            let index = same.and_then(Segment::loaded_index_mut);
            if let Some(index) = index.filter(|index| !index.aborted_known) {
                index.aborted = aborted;
                index.aborted_known = true;
            }
        }
        true
    }

    /// Returns the log's current identity and generation, for [`Log::is_at`].
    pub fn stamp(&self) -> Stamp {
        Stamp {
            log: Arc::clone(&self.writer),
            generation: self.generation,
        }
    }

    /// Whether no data below the log end has been replaced since `stamp` was taken.
    pub fn is_at(&self, stamp: &Stamp) -> bool {
        Arc::ptr_eq(&stamp.log, &self.writer) && stamp.generation == self.generation
    }

    pub(super) fn segment_at(&self, base: Offset) -> Option<usize> {
        self.segments
            .binary_search_by_key(&base, |segment| segment.base_offset)
            .ok()
    }
}

impl std::fmt::Debug for Stamp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Stamp({})", self.generation)
    }
}

impl std::fmt::Debug for ColdRead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ColdRead")
            .field("dir", &self.dir)
            .field("wanted", &self.wanted)
            .field("segments", &self.segments.len())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
