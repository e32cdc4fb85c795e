//! Retention: which of the oldest segments nobody has to keep, and how they leave the log.
//!
//! Three steps, because the new log start must be durable before a file goes: [`Log::expired`] says
//! where the log could begin, the caller writes that into the directory's checkpoint file, then
//! [`Log::advance_log_start_offset`] and [`Log::delete_segments_below_log_start`] follow.
//! Segments leave oldest first and whole. Their files are renamed to `*.deleted`, which recovery
//! removes; whoever reads from one of them keeps its descriptor. Nothing above the high watermark,
//! or above the last checkpoint, is ever deleted; nor what may be younger than it claims, before
//! somebody has looked ([`Log::age_in_doubt`]).
//! Deliberately absent: when to look, and when the renamed files are removed.

use std::io;
use std::sync::Arc;

use ottla_protocol::types::Offset;

use super::Log;
use super::checkpoint::remove_if_there;
use super::error::LogError;
use super::segment::{INDEX_FILES, path};
use super::youngest::AgeCheck;
use crate::disk::{Disk, DiskFile};
use crate::layout::SegmentFile;

/// The suffix of files that have left the log; Kafka's.
pub(crate) const DELETED_SUFFIX: &str = ".deleted";

/// What must be kept. Neither limit: everything above the log start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    pub max_age_ms: Option<i64>,
    pub max_bytes: Option<u64>,
}

/// Why a segment need not be kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// It lies below the log start.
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

/// The oldest segments that need not be kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expired {
    /// Where the log begins without them.
    pub log_start_offset: Offset,
    /// Oldest first, with their bytes.
    pub segments: Vec<(Reason, u64)>,
}

/// Files that belong to no log any more.
#[must_use = "the files stay on the disk until they are removed"]
pub struct OldFiles {
    disk: Arc<dyn Disk>,
    pub paths: Vec<String>,
    /// Its name is another file's already: the thread that drops it frees its space.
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

    /// Where they are.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Gives the space back. What is gone already (with its topic, say) is no error.
    pub fn remove(&self) -> io::Result<()> {
        if let Some(replaced) = &self.replaced {
            forget_in_steps(&**replaced);
        }
        self.paths
            .iter()
            .try_for_each(|path| remove_if_there(&*self.disk, path))
    }
}

/// The last close frees all pages of a file in one system call, and whoever wants that core waits
/// for milliseconds. Only a hint: the close frees what is left.
fn forget_in_steps(file: &dyn DiskFile) {
    /// The largest page of the page cache: one that a step cuts would stay.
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

/// Segments that go, oldest first, each with its place, its reason and its size in bytes.
type Going = Vec<(usize, Reason, u64)>;

/// What retention says of a segment.
enum Verdict {
    Goes(Reason),
    Stays,
    /// It goes if the records of this segment are as old as it claims.
    Doubtful(usize),
}

impl Log {
    /// The oldest segments that `retention` does not keep; `None` when there are none. When it
    /// keeps no segment at all, the active one is sealed, so that it can go as well.
    pub fn expired(
        &mut self,
        retention: &Retention,
        high_watermark: Offset,
        now_ms: i64,
    ) -> Result<Option<Expired>, LogError> {
        let (going, _) = self.judge(retention, high_watermark, now_ms)?;
        let Some(&(last, ..)) = going.last() else {
            return Ok(None);
        };
        let segments = going.iter().map(|(_, why, bytes)| (*why, *bytes)).collect();
        let log_start_offset = self.segment_end(last).max(self.log_start_offset);
        if last + 1 == self.segments.len() {
            self.load_active()?;
            self.roll(self.log_end_offset, now_ms)?;
        }
        Ok(Some(Expired {
            log_start_offset,
            segments,
        }))
    }

    /// The segment behind the expired ones, if it stays only because its claim to be too old is
    /// doubtful: its records are to be walked, and [`Log::note_age`] told.
    pub fn age_in_doubt(
        &mut self,
        retention: &Retention,
        high_watermark: Offset,
        now_ms: i64,
    ) -> Result<Option<AgeCheck>, LogError> {
        let (_, doubtful) = self.judge(retention, high_watermark, now_ms)?;
        Ok(doubtful.map(|at| self.age_check(at)))
    }

    /// The segments that go, oldest first, and the one behind them if it is doubtful.
    fn judge(
        &mut self,
        retention: &Retention,
        high_watermark: Offset,
        now_ms: i64,
    ) -> Result<(Going, Option<usize>), LogError> {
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
            // It has expired already, and stays for states.
            if !is_active && end <= self.log_start_offset && end > self.readable_from() {
                left_bytes -= size_bytes;
                continue;
            }
            let reason = match self.verdict(at, retention, left_bytes, now_ms)? {
                Verdict::Goes(reason) => reason,
                Verdict::Stays => break,
                Verdict::Doubtful(at) => return Ok((segments, Some(at))),
            };
            left_bytes -= size_bytes;
            segments.push((at, reason, size_bytes));
        }
        Ok((segments, None))
    }

    fn verdict(
        &mut self,
        at: usize,
        retention: &Retention,
        left_bytes: u64,
        now_ms: i64,
    ) -> Result<Verdict, LogError> {
        let is_active = at + 1 == self.segments.len();
        if !is_active && self.segment_end(at) <= self.log_start_offset {
            return Ok(Verdict::Goes(Reason::LogStart));
        }
        // A segment whose records were all superseded goes with the next one that holds any.
        let holds = |at: &usize| self.segments[*at].size_bytes > 0;
        let Some(at) = (at..self.segments.len()).find(holds) else {
            return Ok(Verdict::Stays);
        };
        let size_bytes = u64::from(self.segments[at].size_bytes);
        let excess = retention
            .max_bytes
            .map(|most| left_bytes.saturating_sub(most));
        if excess.is_some_and(|excess| excess >= size_bytes) {
            return Ok(Verdict::Goes(Reason::Size));
        }
        let Some(max_age_ms) = retention.max_age_ms else {
            return Ok(Verdict::Stays);
        };
        let is_old = |time_ms: i64| now_ms.saturating_sub(time_ms) > max_age_ms;
        let walked = self.segments[at].walked_largest;
        let youngest = self.largest_timestamp(at)?.max(walked.unwrap_or(-1));
        if youngest >= 0 && !is_old(youngest) {
            return Ok(Verdict::Stays);
        }
        // Records without a time are as old as their file, and no record is younger than it.
        Ok(match is_old(self.modified_ms(at)?) {
            true => Verdict::Goes(Reason::Age),
            false if youngest < 0 => Verdict::Stays,
            false if walked.is_some() => Verdict::Goes(Reason::Age),
            false => Verdict::Doubtful(at),
        })
    }

    /// When a segment was last written to.
    fn modified_ms(&self, at: usize) -> Result<i64, LogError> {
        let path = self.segments[at].path(&self.dir);
        let modified = self.disk.modified_ms(&path);
        let modified = modified.map_err(|error| LogError::io(path, error))?;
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

    /// Takes segments that lie wholly below the log start out of the log, oldest first. The active
    /// segment stays, and what states need, and what lies above the last checkpoint: the producer
    /// state could not be rebuilt without it. Reads that are under way keep their files. The
    /// caller has saved the log start before, and removes the files when it likes.
    pub fn delete_segments_below_log_start(&mut self) -> Result<OldFiles, LogError> {
        self.check_usable()?;
        let mut old = OldFiles::none(&self.disk);
        // A swap under way has segments of its own in hand: it is soon over.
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
            remove_if_there(&*self.disk, &snapshot).map_err(|e| LogError::io(snapshot, e))?;
            self.snapshots.remove(&base);
            let segment = self.segments.remove(0);
            self.size_bytes -= u64::from(segment.size_bytes);
            old.segments += 1;
            old.size_bytes += u64::from(segment.size_bytes);
        }
        Ok(old)
    }

    /// True when more could be deleted after a checkpoint.
    pub fn has_segments_below_log_start(&self) -> bool {
        self.segments.len() > 1 && self.segment_end(0) <= self.readable_from()
    }

    /// Seals the active segment, if there is anything in it: what is committed can be compacted
    /// then.
    pub fn seal_active_segment(&mut self, now_ms: i64) -> Result<(), LogError> {
        self.check_usable()?;
        if self.segments.last().is_some_and(|last| last.size_bytes > 0) {
            self.load_active()?;
            self.roll(self.log_end_offset, now_ms)?;
        }
        Ok(())
    }

    /// Moves the files of a segment out of the way.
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
