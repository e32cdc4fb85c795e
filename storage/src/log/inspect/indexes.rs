//! Compares a segment's index files with its batches, in the same pass as the scan.
//!
//! An offset entry must point to the start of a batch whose base offset is not above the entry's
//! offset. A time entry must not be older than any record before it, and its timestamp must occur
//! in its batch. The transaction index must list every aborted transaction whose records and marker
//! are present.

use ottla_protocol::batch::BatchHeader;
use ottla_protocol::types::Offset;

use crate::disk::{Disk, read_file};
use crate::layout::SegmentFile;
use crate::log::index::{self, AbortedTransaction, OffsetEntry, TimeEntry};
use crate::log::segment::{INDEX_FILE_BYTES_MAX, path};

/// One index file's entries, and the scan's progress through them.
enum State<T> {
    Missing,
    Invalid,
    Entries { entries: Vec<T>, next: usize },
}

pub(super) struct Indexes {
    base: Offset,
    offsets: State<OffsetEntry>,
    times: State<TimeEntry>,
    aborted: State<AbortedTransaction>,
    /// The largest timestamp so far.
    newest: i64,
    wrong_offset: Option<(u64, u64)>,
    wrong_time: Option<(u64, u64)>,
    /// Whether an entry is valid but does not name its batch's last offset, as the log's own
    /// lookups expect.
    pub(super) inexact: bool,
}

/// A problem in an index file, with its byte range.
pub(super) struct IndexProblem {
    pub(super) kind: SegmentFile,
    pub(super) missing: bool,
    pub(super) bytes: Option<(u64, u64)>,
    pub(super) what: &'static str,
}

impl Indexes {
    pub(super) fn load(disk: &dyn Disk, dir: &str, base: Offset, size_bytes: u32) -> Indexes {
        let read = |kind| read_file(disk, &path(dir, base, kind), INDEX_FILE_BYTES_MAX);
        let offsets = state(read(SegmentFile::OffsetIndex), |bytes| {
            index::decode_offsets(bytes, size_bytes)
        });
        let times = state(read(SegmentFile::TimeIndex), index::decode_times);
        let aborted = state(read(SegmentFile::TransactionIndex), |bytes| {
            index::decode_aborted(bytes, base)
        });
        Indexes {
            base,
            offsets,
            times,
            aborted,
            newest: -1,
            wrong_offset: None,
            wrong_time: None,
            inexact: false,
        }
    }

    pub(super) fn observe(&mut self, position: u64, header: &BatchHeader) {
        let first = (header.base_offset.0 - self.base.0).max(0);
        let last = header.last_offset().0 - self.base.0;
        if let State::Entries { entries, next } = &mut self.offsets {
            while let Some(entry) = entries.get(*next) {
                let here = u64::from(entry.position);
                if here > position {
                    break;
                }
                let leads = here == position && first <= i64::from(entry.relative);
                if !leads {
                    self.wrong_offset.get_or_insert_with(|| place(*next, 8));
                }
                self.inexact |= leads && i64::from(entry.relative) != last;
                *next += 1;
            }
        }
        if let State::Entries { entries, next } = &mut self.times {
            while let Some(entry) = entries.get(*next) {
                let relative = i64::from(entry.relative);
                if relative > last {
                    break;
                }
                let inside = relative >= first && header.max_timestamp >= entry.timestamp;
                if !inside || self.newest > entry.timestamp {
                    self.wrong_time.get_or_insert_with(|| place(*next, 12));
                }
                *next += 1;
            }
        }
        // An entry may, but need not, have the timestamp of records that compaction has since
        // removed.
        self.newest = self.newest.max(index::largest_timestamp(header));
    }

    /// Skips the entries that point into damaged bytes, which are not an error in the index.
    pub(super) fn skip(&mut self, until: u64, until_offset: Offset) {
        if let State::Entries { entries, next } = &mut self.offsets {
            while entries
                .get(*next)
                .is_some_and(|entry| u64::from(entry.position) < until)
            {
                *next += 1;
            }
        }
        let relative = until_offset.0 - self.base.0;
        if let State::Entries { entries, next } = &mut self.times {
            while let Some(entry) = entries.get(*next) {
                if i64::from(entry.relative) >= relative {
                    break;
                }
                self.newest = self.newest.max(entry.timestamp);
                *next += 1;
            }
        }
    }

    /// Returns the problems found. `aborted` has the segment's aborted transactions from the scan,
    /// and `end` is its end offset.
    pub(super) fn finish(self, aborted: &[AbortedTransaction], end: Offset) -> Vec<IndexProblem> {
        let mut wrong = Vec::new();
        let mut push = |kind, missing, bytes, what| {
            wrong.push(IndexProblem {
                kind,
                missing,
                bytes,
                what,
            });
        };
        let kind = SegmentFile::OffsetIndex;
        match self.offsets {
            State::Missing => push(kind, true, None, "the file is missing"),
            State::Invalid => push(kind, false, None, "the file has an invalid format"),
            State::Entries { entries, next } => {
                let left = (next < entries.len()).then(|| place(next, 8));
                if let Some(bytes) = self.wrong_offset.or(left) {
                    let what = "an entry does not point to the batch with its offset";
                    push(kind, false, Some(bytes), what);
                }
            }
        }
        let kind = SegmentFile::TimeIndex;
        match self.times {
            State::Missing => push(kind, true, None, "the file is missing"),
            State::Invalid => push(kind, false, None, "the file has an invalid format"),
            State::Entries { entries, next } => {
                let left = (next < entries.len()).then(|| place(next, 12));
                if let Some(bytes) = self.wrong_time.or(left) {
                    let what = "an entry contradicts the timestamps of the log";
                    push(kind, false, Some(bytes), what);
                }
            }
        }
        if let Some((missing, what)) = compare_aborted(&self.aborted, aborted, end) {
            push(SegmentFile::TransactionIndex, missing, None, what);
        }
        wrong
    }
}

fn compare_aborted(
    file: &State<AbortedTransaction>,
    found: &[AbortedTransaction],
    end: Offset,
) -> Option<(bool, &'static str)> {
    let key = |one: &AbortedTransaction| (one.producer_id, one.first_offset, one.last_offset);
    let entries = match file {
        State::Missing if found.is_empty() => return None,
        State::Missing => {
            return Some((
                true,
                "the file is missing, but the segment has aborted transactions",
            ));
        }
        State::Invalid => return Some((false, "the file has an invalid format")),
        State::Entries { entries, .. } => entries,
    };
    if entries.iter().any(|entry| entry.last_offset >= end) {
        return Some((false, "an entry refers to another segment"));
    }
    let named = |wanted| entries.iter().any(|entry| key(entry) == key(wanted));
    if found.iter().all(named) {
        None
    } else {
        Some((false, "an aborted transaction is missing"))
    }
}

fn state<T>(bytes: std::io::Result<Vec<u8>>, decode: impl Fn(&[u8]) -> Option<Vec<T>>) -> State<T> {
    match bytes {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => State::Missing,
        bytes => match bytes.ok().and_then(|bytes| decode(&bytes)) {
            Some(entries) => State::Entries { entries, next: 0 },
            None => State::Invalid,
        },
    }
}

fn place(entry: usize, bytes: u64) -> (u64, u64) {
    let from = entry as u64 * bytes;
    (from, from + bytes)
}
