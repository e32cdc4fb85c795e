//! Retention: finds the oldest segments that have expired, and removes them from the log.
//!
//! There are three steps, because the new log start offset must be durable before any file is
//! deleted. [`Log::expired`] computes the new start, and the caller writes it to the directory's
//! checkpoint file. Then the caller calls [`Log::advance_log_start_offset`] and
//! [`Log::delete_segments_below_log_start`]. Whole segments are removed, oldest first. Their files
//! are renamed to `*.deleted`, which recovery deletes; a read in progress keeps its file
//! descriptor. Nothing above the high watermark or the last checkpoint is ever deleted. A segment
//! whose records may be newer than its batch headers claim is kept until the records have been
//! scanned ([`Log::pending_age_check`]). The caller decides when to run retention and when to
//! delete the renamed files.

use std::io;
use std::sync::Arc;

use ottla_protocol::types::Offset;

use super::Log;
use super::error::{AtPath, LogError};
use super::segment::{INDEX_FILES, path};
use super::youngest::AgeCheck;
use crate::disk::{Disk, DiskFile, remove_if_exists};
use crate::layout::SegmentFile;
use crate::scheduler;

/// Kafka's suffix for files that have been removed from the log.
pub(crate) const DELETED_SUFFIX: &str = ".deleted";

/// The retention limits. With neither set, everything above the log start offset is kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    pub max_age_ms: Option<i64>,
    pub max_bytes: Option<u64>,
}

impl Retention {
    /// Whether a log of `total_bytes` still reaches the size limit without its `oldest_bytes`.
    pub fn is_exceeded_without(&self, total_bytes: u64, oldest_bytes: u64) -> bool {
        let excess = self.max_bytes.map(|most| total_bytes.saturating_sub(most));
        excess.is_some_and(|excess| excess >= oldest_bytes)
    }

    /// Whether records that are not younger than `time_ms` have expired.
    pub fn is_too_old(&self, time_ms: i64, now_ms: i64) -> bool {
        let age_ms = now_ms.saturating_sub(time_ms);
        self.max_age_ms.is_some_and(|most| age_ms > most)
    }
}

/// Why a segment has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The segment is below the log start offset.
    LogStart,
    Size,
    Age,
}

impl Reason {
    pub const ALL: [Reason; 3] = [Reason::LogStart, Reason::Size, Reason::Age];

    pub fn name(self) -> &'static str {
        match self {
            Reason::LogStart => "log start",
            Reason::Size => "size",
            Reason::Age => "age",
        }
    }
}

/// The oldest segments of a log, which have expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expired {
    /// The log start offset after their removal.
    pub log_start_offset: Offset,
    /// The reason and size in bytes of each segment, oldest first.
    pub segments: Vec<(Reason, u64)>,
}

/// Up to this size, files are removed without a look at each.
const AT_ONCE_BYTES_MAX: u64 = 8 << 20;

/// Files that have been removed from a log and await deletion.
#[must_use = "the files stay on the disk until they are removed"]
pub struct OldFiles {
    disk: Arc<dyn Disk>,
    pub paths: Vec<String>,
    /// A file that a rename has replaced. The thread that drops this handle frees its space.
    pub replaced: Option<Arc<dyn DiskFile>>,
    pub segments: usize,
    pub size_bytes: u64,
}

impl OldFiles {
    pub(super) fn none(disk: &Arc<dyn Disk>) -> OldFiles {
        OldFiles {
            disk: Arc::clone(disk),
            paths: Vec::new(),
            replaced: None,
            segments: 0,
            size_bytes: 0,
        }
    }

    /// The disk that holds the files.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Deletes the files. A file that is already gone, for example with its topic, is not an error.
    pub fn remove(&self) -> io::Result<()> {
        self.remove_in_steps(&|| true)
    }

    /// Like [`OldFiles::remove`], but until `is_urgent`, large files are freed in steps that wait
    /// for their turn on the disk.
    pub fn remove_in_steps(&self, is_urgent: &dyn Fn() -> bool) -> io::Result<()> {
        if let Some(replaced) = &self.replaced {
            forget_in_steps(&**replaced);
            scheduler::free_in_steps(&**replaced, is_urgent);
        }
        self.paths.iter().try_for_each(|path| {
            if self.size_bytes > AT_ONCE_BYTES_MAX {
                scheduler::remove_in_steps(&*self.disk, path, is_urgent)
            } else {
                remove_if_exists(&*self.disk, path)
            }
        })
    }
}

/// Removes a folder that no log uses, and frees its files as [`OldFiles::remove_in_steps`] does.
pub fn remove_folder(disk: &dyn Disk, path: &str, is_urgent: &dyn Fn() -> bool) -> io::Result<()> {
    let entries = disk.list(path)?;
    for large in entries.iter().filter(|it| it.len_bytes > AT_ONCE_BYTES_MAX) {
        scheduler::remove_in_steps(disk, &format!("{path}/{}", large.name), is_urgent)?;
    }
    disk.remove_dir_all(path)
}

/// Evicts a file's pages in small steps. Otherwise the last close frees all of them in one system
/// call, which occupies the core for milliseconds. This is only a hint; the close frees the rest.
fn forget_in_steps(file: &dyn DiskFile) {
    /// The largest page size in the page cache. A page that straddles two steps would not be
    /// evicted.
    const STEP_BYTES: u64 = 2 << 20;
    for start in (0..file.len_bytes().unwrap_or(0)).step_by(STEP_BYTES as usize) {
        let _ = file.forget_range(start..start + STEP_BYTES);
        std::thread::yield_now();
    }
}

impl std::fmt::Debug for OldFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "OldFiles({:?})", self.paths)
    }
}

/// The index, reason and size in bytes of each expired segment, oldest first.
type ExpiredSegments = Vec<(usize, Reason, u64)>;

/// The retention decision for a segment.
enum Decision {
    Delete(Reason),
    Keep,
    /// The segment has expired if the records of the segment with this index are as old as their
    /// batch headers claim.
    VerifyAge(usize),
}

impl Log {
    /// Returns the oldest segments that have expired under `retention`, or `None`. If all segments
    /// have expired, the active one is rolled so that it can be deleted too.
    pub fn expired(
        &mut self,
        retention: &Retention,
        high_watermark: Offset,
        now_ms: i64,
    ) -> Result<Option<Expired>, LogError> {
        let (going, _) = self.find_expired(retention, high_watermark, now_ms)?;
        let Some(&(last, ..)) = going.last() else {
            return Ok(None);
        };
        let segments = going.iter().map(|(_, why, bytes)| (*why, *bytes)).collect();
        let log_start_offset = self.segment_end(last).max(self.local_log_start_offset);
        if last + 1 == self.segments.len() {
            self.load_active()?;
            self.roll(self.log_end_offset, now_ms)?;
        }
        Ok(Some(Expired {
            log_start_offset,
            segments,
        }))
    }

    /// Returns a check of the first segment after the expired ones, if it is kept only because its
    /// age is unverified. The caller runs the check and passes it to [`Log::note_age`].
    pub fn pending_age_check(
        &mut self,
        retention: &Retention,
        high_watermark: Offset,
        now_ms: i64,
    ) -> Result<Option<AgeCheck>, LogError> {
        let (_, doubtful) = self.find_expired(retention, high_watermark, now_ms)?;
        Ok(doubtful.map(|at| self.age_check(at)))
    }

    /// Returns the expired segments, oldest first, and the next segment if its age must be
    /// verified.
    fn find_expired(
        &mut self,
        retention: &Retention,
        high_watermark: Offset,
        now_ms: i64,
    ) -> Result<(ExpiredSegments, Option<usize>), LogError> {
        self.check_usable()?;
        let mut segments = Vec::new();
        let mut left_bytes = self.size_bytes;
        for at in 0..self.segments.len() {
            let is_active = at + 1 == self.segments.len();
            let empty = self.segments[at].size_bytes == 0;
            if self.segment_end(at) > high_watermark || (empty && is_active) {
                break;
            }
            let size_bytes = u64::from(self.segments[at].size_bytes);
            let end = self.segment_end(at);
            // The segment has already expired, and is kept only for reads of past states.
            if !is_active && end <= self.local_log_start_offset && end > self.readable_from() {
                left_bytes -= size_bytes;
                continue;
            }
            let reason = match self.decide(at, retention, left_bytes, now_ms)? {
                Decision::Delete(reason) => reason,
                Decision::Keep => break,
                Decision::VerifyAge(at) => return Ok((segments, Some(at))),
            };
            left_bytes -= size_bytes;
            segments.push((at, reason, size_bytes));
        }
        Ok((segments, None))
    }

    fn decide(
        &mut self,
        at: usize,
        retention: &Retention,
        left_bytes: u64,
        now_ms: i64,
    ) -> Result<Decision, LogError> {
        let is_active = at + 1 == self.segments.len();
        if !is_active && self.segment_end(at) <= self.local_log_start_offset {
            return Ok(Decision::Delete(Reason::LogStart));
        }
        // A segment emptied by compaction expires with the next non-empty one.
        let holds = |at: &usize| self.segments[*at].size_bytes > 0;
        let Some(at) = (at..self.segments.len()).find(holds) else {
            return Ok(Decision::Keep);
        };
        let size_bytes = u64::from(self.segments[at].size_bytes);
        if retention.is_exceeded_without(left_bytes, size_bytes) {
            return Ok(Decision::Delete(Reason::Size));
        }
        if retention.max_age_ms.is_none() {
            return Ok(Decision::Keep);
        }
        let is_old = |time_ms: i64| retention.is_too_old(time_ms, now_ms);
        let walked = self.segments[at].scanned_largest;
        let youngest = self.largest_timestamp(at)?.max(walked.unwrap_or(-1));
        if youngest >= 0 && !is_old(youngest) {
            return Ok(Decision::Keep);
        }
        // Records without a timestamp are as old as their file, and no record is newer than its
        // file.
        Ok(match is_old(self.modified_ms(at)?) {
            true => Decision::Delete(Reason::Age),
            false if youngest < 0 => Decision::Keep,
            false if walked.is_some() => Decision::Delete(Reason::Age),
            false => Decision::VerifyAge(at),
        })
    }

    /// When a segment was last written to.
    pub(super) fn modified_ms(&self, at: usize) -> Result<i64, LogError> {
        let path = self.segments[at].path(&self.dir);
        let modified = self.disk.modified_ms(&path).at_path(&path)?;
        Ok(modified.unwrap_or(self.segments[at].created_ms))
    }

    /// The largest timestamp in a segment, or -1.
    pub(super) fn largest_timestamp(&mut self, at: usize) -> Result<i64, LogError> {
        if at + 1 == self.segments.len() {
            let largest = match self.segments[at].known_largest() {
                None => self.index(at)?.largest,
                known => known,
            };
            return Ok(largest.map_or(-1, |entry| entry.timestamp));
        }
        let interval_bytes = self.config.index_interval_bytes;
        self.segments[at].sealed_largest(&*self.disk, &self.dir, interval_bytes)
    }

    /// Removes the segments that are entirely below the log start offset, oldest first. It keeps
    /// the active segment, segments needed for reads of past states, and segments above the last
    /// checkpoint, which are needed to rebuild the producer state. Reads in progress keep their
    /// files open. The caller must have checkpointed the log start offset, and may delete the
    /// returned files at any time.
    pub fn delete_segments_below_log_start(&mut self) -> Result<OldFiles, LogError> {
        self.check_usable()?;
        let mut old = OldFiles::none(&self.disk);
        // A compaction swap in progress refers to segments and will finish soon, so delete nothing
        // yet.
        let deletable = match self.swap {
            None => self.readable_from().min(self.checkpointed),
            Some(_) => Offset::ZERO,
        };
        let first_kept = self.segment_of(deletable);
        if first_kept > 0 {
            self.release_from_journal(self.segments[first_kept].base_offset)?;
        }
        while self.segments.len() > 1 && self.segment_end(0) <= deletable {
            let base = self.segments[0].base_offset;
            self.rename_segment_files(base, &mut old.paths)?;
            let snapshot = path(&self.dir, base, SegmentFile::ProducerSnapshot);
            remove_if_exists(&*self.disk, &snapshot).at_path(&snapshot)?;
            self.snapshots.remove(&base);
            let segment = self.segments.remove(0);
            self.size_bytes -= u64::from(segment.size_bytes);
            old.segments += 1;
            old.size_bytes += u64::from(segment.size_bytes);
        }
        Ok(old)
    }

    /// Whether segments below the log start offset remain, which can be deleted after a checkpoint.
    pub fn has_segments_below_log_start(&self) -> bool {
        self.segments.len() > 1 && self.segment_end(0) <= self.readable_from()
    }

    /// Rolls the active segment unless it is empty, so that its committed records can be compacted.
    pub fn seal_active_segment(&mut self, now_ms: i64) -> Result<(), LogError> {
        self.check_usable()?;
        if self.segments.last().is_some_and(|last| last.size_bytes > 0) {
            self.load_active()?;
            self.roll(self.log_end_offset, now_ms)?;
        }
        Ok(())
    }

    /// Renames a segment's files to `*.deleted`.
    pub(super) fn rename_segment_files(
        &self,
        base: Offset,
        renamed: &mut Vec<String>,
    ) -> Result<(), LogError> {
        for kind in [SegmentFile::Log].iter().chain(&INDEX_FILES) {
            let from = path(&self.dir, base, *kind);
            let to = format!("{from}{DELETED_SUFFIX}");
            match self.disk.rename(&from, &to) {
                Ok(()) => renamed.push(to),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(LogError::io(from, error)),
            }
        }
        Ok(())
    }
}
