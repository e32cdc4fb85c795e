//! ListOffsets by timestamp: finds the first record at or after a timestamp, or the record with the
//! maximum timestamp.
//!
//! A search selects the segment by its largest timestamp, then uses the time index, the offset
//! index and a scan of headers. Only the batch that may hold the result is decompressed. Corrupt
//! records inside that batch are not an error here: the batch's first offset is returned as the
//! best approximation.
//!
//! All of this may block on the disk, so it runs without the log's lock, on a snapshot of the log
//! ([`TimeSearch`]). The log then adopts the loaded indexes, or reports that it has changed in the
//! meantime.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::batch::{BatchHeader, RecordBatchView, TimestampType};
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::{LeaderEpoch, Offset};

use super::Log;
use super::cold::Stamp;
use super::error::{LogError, ReadError};
use super::index::{self, OffsetEntry, SegmentIndex};
use super::scan::{LOOKUP_BYTES, WALK_BYTES};
use super::segment::{InSegment, Segment};
use crate::disk::Disk;

/// The result of a search by timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampOffset {
    pub offset: Offset,
    pub timestamp: i64,
    pub leader_epoch: LeaderEpoch,
}

/// The record to search for, among those below an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ByTime {
    /// The first record, in offset order, with at least this timestamp.
    AtLeast(i64),
    /// The record with the maximum timestamp; the first one if there are several.
    Youngest,
}

/// A search that may block on the disk. It holds no lock and works on a snapshot of the log.
pub struct TimeSearch {
    disk: Arc<dyn Disk>,
    dir: Arc<str>,
    interval_bytes: u32,
    record_limits: RecordLimits,
    stamp: Stamp,
    from: Offset,
    by: ByTime,
    upper: Offset,
    segments: Vec<Excerpt>,
}

struct Excerpt {
    /// The segment, without an index unless the search loads one.
    segment: Segment,
    known: IndexHint,
}

/// The largest timestamp of a segment.
enum Largest<'a> {
    /// The timestamp according to the batch headers.
    Claimed(&'a Excerpt),
    /// The timestamp of this actual record.
    Found(TimestampOffset),
}

/// The information that the log's in-memory index has on a segment.
#[derive(Clone, Copy)]
enum IndexHint {
    Nothing,
    /// The segment's largest timestamp.
    Largest(i64),
    /// The largest timestamp, and the index entry at which to start the search.
    Place(i64, Option<OffsetEntry>),
    NoTime,
}

impl IndexHint {
    fn of(segment: &Segment, by: ByTime) -> IndexHint {
        let Some(index) = segment.loaded_index() else {
            let largest = segment.known_largest();
            return largest.map_or(IndexHint::Nothing, |entry| {
                IndexHint::Largest(entry.timestamp)
            });
        };
        match index.largest {
            None => IndexHint::NoTime,
            Some(largest) => {
                let wanted = match by {
                    ByTime::AtLeast(timestamp) => timestamp,
                    ByTime::Youngest => largest.timestamp,
                };
                IndexHint::Place(largest.timestamp, place(index, wanted))
            }
        }
    }
}

/// Returns an index entry before which no record reaches `timestamp`.
fn place(index: &SegmentIndex, timestamp: i64) -> Option<OffsetEntry> {
    index.entry_at(index.offset_before_time(timestamp))
}

impl Log {
    /// The first record, in offset order, below `upper` whose timestamp is at least `timestamp`.
    pub fn offset_for_timestamp(
        &self,
        timestamp: i64,
        upper: Offset,
    ) -> Result<Option<TimestampOffset>, ReadError> {
        self.search_now(ByTime::AtLeast(timestamp), upper)
    }

    /// The record with the largest timestamp; the first of them if there are several.
    pub fn max_timestamp(&self) -> Result<Option<TimestampOffset>, ReadError> {
        self.search_now(ByTime::Youngest, self.log_end_offset)
    }

    fn search_now(&self, by: ByTime, upper: Offset) -> Result<Option<TimestampOffset>, ReadError> {
        let search = self.search_by_time(by, upper);
        let found = search.run();
        self.adopt_search(search);
        found
    }

    /// Prepares a search that can run without the log.
    pub fn search_by_time(&self, by: ByTime, upper: Offset) -> TimeSearch {
        self.search_between(by, self.local_log_start_offset, upper)
    }

    /// Prepares a search for the first record in `among` with a timestamp above `timestamp`.
    pub fn search_younger(&self, timestamp: i64, among: &Range<Offset>) -> TimeSearch {
        let by = ByTime::AtLeast(timestamp.saturating_add(1));
        self.search_between(by, among.start.max(self.readable_from()), among.end)
    }

    fn search_between(&self, by: ByTime, from: Offset, upper: Offset) -> TimeSearch {
        let upper = upper.min(self.log_end_offset);
        let segments = &self.segments[self.segment_of(from)..];
        let below = segments.iter().take_while(|one| one.base_offset < upper);
        TimeSearch {
            disk: Arc::clone(&self.disk),
            dir: Arc::clone(&self.dir),
            interval_bytes: self.config.index_interval_bytes,
            record_limits: self.config.record_limits,
            stamp: self.stamp(),
            from,
            by,
            upper,
            segments: below
                .map(|segment| Excerpt {
                    segment: segment.without_index(),
                    known: IndexHint::of(segment, by),
                })
                .collect(),
        }
    }

    /// Caches the indexes that a search has loaded. Returns false if its result is invalid, because
    /// the log or its files were replaced or its first segments were deleted.
    pub fn adopt_search(&self, search: TimeSearch) -> bool {
        let first = search.segments.first();
        let first = first.map(|excerpt| excerpt.segment.base_offset);
        if !self.is_at(&search.stamp) || first.is_some_and(|base| self.segment_at(base).is_none()) {
            return false;
        }
        for Excerpt { segment, .. } in search.segments {
            if let Some(at) = self.segment_at(segment.base_offset) {
                self.segments[at].adopt(segment, false);
            }
        }
        true
    }
}

impl TimeSearch {
    /// Runs the search, blocking on disk I/O.
    pub fn run(&self) -> Result<Option<TimestampOffset>, ReadError> {
        let found = match self.by {
            ByTime::AtLeast(timestamp) => self.first_at_least(timestamp)?,
            ByTime::Youngest => self.youngest()?,
        };
        Ok(found.filter(|found| found.offset < self.upper))
    }

    fn first_at_least(&self, timestamp: i64) -> Result<Option<TimestampOffset>, ReadError> {
        for excerpt in &self.segments {
            if self.largest(excerpt)? < Some(timestamp) {
                continue;
            }
            if let Some(found) = self.search_segment(excerpt, timestamp)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn youngest(&self) -> Result<Option<TimestampOffset>, ReadError> {
        let mut largest = Vec::with_capacity(self.segments.len());
        for excerpt in &self.segments {
            let claim = self.largest(excerpt)?;
            largest.extend(claim.map(|time| (time, Largest::Claimed(excerpt))));
        }
        loop {
            // Iterate in reverse, so that ties go to the first segment.
            let best = largest.iter_mut().rev().max_by_key(|(time, _)| *time);
            let Some((time, largest)) = best.filter(|(time, _)| *time >= 0) else {
                return Ok(None);
            };
            let excerpt = match largest {
                Largest::Found(found) => return Ok(Some(*found)),
                Largest::Claimed(excerpt) => *excerpt,
            };
            if let Some(found) = self.search_segment(excerpt, *time)? {
                return Ok(Some(found));
            }
            // An index may still refer to removed records, and a batch header may claim a timestamp
            // that none of its records has.
            match self.youngest_in(excerpt)? {
                Some(found) => (*time, *largest) = (found.timestamp, Largest::Found(found)),
                None => *time = -1,
            }
        }
    }

    /// Finds a segment's record with the maximum timestamp, in one scan.
    fn youngest_in(&self, excerpt: &Excerpt) -> Result<Option<TimestampOffset>, ReadError> {
        let segment = &excerpt.segment;
        let file = segment.file(&*self.disk, &self.dir)?;
        let mut buffer = vec![0; WALK_BYTES];
        let mut scan = segment.scan(&**file, 0, &mut buffer);
        let mut youngest = None;
        let mut least = 0;
        while let Some(found) = scan.next().in_segment(&self.dir, segment)? {
            let below = found.header.last_offset() < self.from;
            if index::largest_timestamp(&found.header) < least || below {
                continue;
            }
            scan.verify(&found).in_segment(&self.dir, segment)?;
            let read = || file.view(found.position..found.end());
            let record = search_batch(
                &found.header,
                read,
                self.by,
                least,
                self.from,
                self.record_limits,
            );
            let record = record.in_segment(&self.dir, segment)?;
            if let Some(record) = record {
                least = record.timestamp.saturating_add(1);
                youngest = Some(record);
            }
        }
        Ok(youngest)
    }

    /// The largest timestamp of a segment, if any record has one.
    fn largest(&self, excerpt: &Excerpt) -> Result<Option<i64>, LogError> {
        match excerpt.known {
            IndexHint::NoTime => Ok(None),
            IndexHint::Largest(largest) | IndexHint::Place(largest, _) => Ok(Some(largest)),
            IndexHint::Nothing => {
                let largest = self.index(excerpt)?.largest;
                Ok(largest.map(|entry| entry.timestamp))
            }
        }
    }

    fn index<'a>(&self, excerpt: &'a Excerpt) -> Result<&'a SegmentIndex, LogError> {
        excerpt
            .segment
            .index(&*self.disk, &self.dir, self.interval_bytes)
    }

    fn search_segment(
        &self,
        excerpt: &Excerpt,
        timestamp: i64,
    ) -> Result<Option<TimestampOffset>, ReadError> {
        let segment = &excerpt.segment;
        let file = segment.file(&*self.disk, &self.dir)?;
        let entry = match excerpt.known {
            IndexHint::Place(_, entry) => entry,
            _ => place(self.index(excerpt)?, timestamp),
        };
        let mut buffer = [0; LOOKUP_BYTES];
        let mut scan = segment.scan(&**file, 0, &mut buffer);
        scan.position = segment
            .verified(&mut scan, entry)
            .in_segment(&self.dir, segment)?;
        loop {
            let found = scan.next().in_segment(&self.dir, segment)?;
            let Some(found) = found else { return Ok(None) };
            let below = found.header.last_offset() < self.from;
            if index::largest_timestamp(&found.header) < timestamp || below {
                continue;
            }
            scan.verify(&found).in_segment(&self.dir, segment)?;
            let read = || file.view(found.position..found.end());
            let record = search_batch(
                &found.header,
                read,
                self.by,
                timestamp,
                self.from,
                self.record_limits,
            );
            let record = record.in_segment(&self.dir, segment)?;
            if record.is_some() {
                return Ok(record);
            }
        }
    }
}

/// Returns a batch's first record at or after `timestamp` and the offset `from`. In a search for
/// the maximum timestamp, returns the one with the largest timestamp instead. `read` returns the
/// batch's bytes, and is called only if they are needed.
pub fn search_batch(
    header: &BatchHeader,
    read: impl FnOnce() -> std::io::Result<Bytes>,
    by: ByTime,
    timestamp: i64,
    from: Offset,
    record_limits: RecordLimits,
) -> std::io::Result<Option<TimestampOffset>> {
    let leader_epoch = header.leader_epoch;
    let whole_batch = TimestampOffset {
        offset: header.base_offset.max(from),
        timestamp: header.max_timestamp,
        leader_epoch,
    };
    if header.timestamp_type() == TimestampType::LogAppendTime {
        return Ok(Some(whole_batch));
    }
    let bytes = read()?;
    let records = RecordBatchView::parse(&bytes)
        .ok()
        .and_then(|view| Records::open(view, record_limits).ok());
    let Some(mut records) = records else {
        return Ok(Some(whole_batch));
    };
    let mut best = None;
    let mut least = timestamp;
    while let Some(record) = records.next_ref() {
        let Ok(record) = record else {
            return Ok(best.or(Some(whole_batch)));
        };
        if record.timestamp < least || record.offset < from {
            continue;
        }
        best = Some(TimestampOffset {
            offset: record.offset,
            timestamp: record.timestamp,
            leader_epoch,
        });
        if by != ByTime::Youngest {
            break;
        }
        least = record.timestamp.saturating_add(1);
    }
    Ok(best)
}

impl std::fmt::Debug for TimeSearch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let dir = &self.dir;
        let segments = self.segments.len();
        write!(
            f,
            "TimeSearch({:?} in {segments} segments of {dir})",
            self.by
        )
    }
}
