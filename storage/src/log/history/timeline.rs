//! A log's append times. The newest are in memory, and the rest are in a file that is open only
//! while it is read or written. The timeline is shared, so that no thread waits for that file while
//! holding the log's lock.
//!
//! Lock order: the log's lock, `files`, `memory`. `memory` is never held during disk I/O.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use ottla_protocol::append_times::{AppendTimeMetadata, Span, WindowBound};
use ottla_protocol::batch::BatchHeader;
use ottla_protocol::types::Offset;
use parking_lot::Mutex;

use super::expired::Pin;
use super::format::PAGE_BYTES;
use super::times_file::{NAME, TimesFile};
use super::window::AFTER_DELETION;
use super::writers::{RecentWriters, WriterFiles};
use crate::disk::{Disk, DiskFile, open_or_create};
use crate::log::error::{AtPath, LogError};
use crate::log::unsynced::Barrier;

/// The maximum number of unwritten spans. While the disk rejects writes, further times are dropped.
const UNWRITTEN_MAX: usize = 1 << 16;
/// This many unwritten spans go to the log's own file and not to the directory's, which bounds the
/// memory that they take until the next checkpoint.
const OWN_WRITE_COUNT: usize = 128;
/// The number of written spans that stay in memory, for followers that lag slightly.
const KEPT_MAX: usize = 256;
/// The minimum number of spans read from the file at a time.
const STEP_COUNT: usize = 1 << 10;
/// The approximate maximum number of spans that accompany one read of batches.
const APPEND_METADATA_MAX: usize = 1 << 20;

/// The log end offset at some point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reached {
    Exactly(Offset),
    /// The offset is within this range, whose append times are unknown.
    Within(Range<Offset>),
}

/// A log's append times; see the module documentation.
pub struct Timeline {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) files: Mutex<Files>,
    pub(super) memory: Mutex<Memory>,
}

/// The state of the timeline's files.
#[derive(Default)]
pub(super) struct Files {
    pub(super) dir: Arc<str>,
    pub(super) len_bytes: u64,
    /// The number of times the append times file was truncated.
    pub(super) truncations: u64,
    /// The number of writes to the append times file and the deletion file.
    pub(super) writes: u64,
    /// The append times below this offset are known to be synced.
    synced_to: Offset,
    pub(super) times_unsynced: bool,
    pub(super) deletion: WindowBound,
    pub(super) earlier: Vec<WindowBound>,
    pub(super) deletion_unsynced: bool,
    pub(super) compaction: WindowBound,
    pub(super) purged_below: Offset,
    pub(super) cleaned_to: Offset,
    /// The number of leading pages of the append times file that have no times left to drop.
    pub(super) thin_pages: u64,
    pub(super) writers: Option<Box<WriterFiles>>,
}

/// The files of a timeline that were written and still need a sync.
pub(in crate::log) struct UnsyncedTimes {
    timeline: Arc<Timeline>,
    files: Vec<Arc<dyn DiskFile>>,
    /// The counters of [`Files`] after the write.
    writes: u64,
    truncations: u64,
    end: Offset,
}

impl UnsyncedTimes {
    /// Makes the times durable, once the names in the log's folder are.
    pub(in crate::log) fn sync(self, barrier: &Barrier<'_>) -> io::Result<()> {
        barrier.files(&self.files)?;
        let mut files = self.timeline.files.lock();
        if files.truncations == self.truncations {
            files.synced_to = files.synced_to.max(self.end);
        }
        if files.writes == self.writes {
            files.times_unsynced = false;
            files.deletion_unsynced = false;
        }
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct Memory {
    /// The last span before those in `recent`.
    before: Span,
    recent: Vec<Span>,
    /// The number of `recent` spans that are in the file. `sealed` also counts those being written.
    written: usize,
    sealed: usize,
    /// The number of `recent` spans that were collected for the directory's file (`recent.rs`).
    collected: usize,
    /// The latest append time assigned or reported. Later appends never get an earlier one.
    pub(super) clock_ms: i64,
    /// The log end offset and the time at which the log was opened.
    opened: Span,
    pub(super) marker_skew_ms: Option<i64>,
    pub(super) deletion: WindowBound,
    /// The deletions before `deletion` whose records are kept for state reads, oldest first.
    pub(super) earlier: Vec<WindowBound>,
    /// The state readers' claims on expired records, by the log start offset that they read from.
    pub(super) pins: BTreeMap<Offset, Pin>,
    pub(super) compaction: WindowBound,
    /// All tombstones and markers that compaction removed as expired were below this offset.
    pub(super) purged_below: Offset,
    /// The part of `compaction` that is this cluster's own, and not that of a mirror's source.
    pub(super) cleaned_to: Offset,
    /// The offset below which the file has been checked for unneeded times.
    pub(super) shrunk_to: Offset,
    pub(super) writers: Option<Box<RecentWriters>>,
    pub(super) is_gone: bool,
}

impl Memory {
    pub(super) fn tick(&mut self, now_ms: i64) -> i64 {
        self.clock_ms = self.clock_ms.max(now_ms);
        self.clock_ms
    }

    pub(super) fn last(&self) -> Span {
        self.recent.last().copied().unwrap_or(self.before)
    }

    fn unwritten(&self) -> usize {
        self.recent.len() - self.written
    }

    /// Returns the spans that are neither written nor collected, for the directory's file. Returns
    /// `None` if they belong in the log's own file. The first ones do, because recovery takes a
    /// folder without that file for one of an earlier release.
    pub(super) fn collect(&mut self) -> Option<&[Span]> {
        let has_file = self.written > 0 || self.before != Span::default();
        if !has_file || self.unwritten() >= OWN_WRITE_COUNT {
            return None;
        }
        let from = self.collected.max(self.written);
        self.collected = self.recent.len();
        self.sealed = self.recent.len();
        Some(&self.recent[from..])
    }

    fn push(&mut self, span: Span) {
        match self.recent[self.sealed..].last_mut() {
            Some(last) if (last.end, last.time_ms) == (span.from, span.time_ms) => {
                last.end = span.end;
            }
            _ => self.recent.push(span),
        }
    }

    /// Returns an upper time bound for the batches that had no append times when the log was
    /// opened.
    fn bound(&self) -> Option<Span> {
        let last = self.last();
        (self.opened.end > last.end).then(|| Span {
            time_ms: self.opened.time_ms.max(last.time_ms),
            ..self.opened
        })
    }

    /// Notes that batches without times were copied up to `end`. They may be older than the opening
    /// of the log.
    pub(super) fn copied_untimed(&mut self, end: Offset) {
        if end > self.opened.end.max(self.last().end) {
            self.opened = Span::default();
        }
    }

    /// Records an append, and returns the time assigned to the offsets.
    pub(super) fn appended(&mut self, offsets: Range<Offset>, now_ms: i64) -> i64 {
        let from = offsets.start;
        let end = offsets.end;
        let time_ms = self.tick(now_ms);
        if self.unwritten() < UNWRITTEN_MAX {
            self.recent.extend(self.bound());
            self.push(Span { from, end, time_ms });
        }
        time_ms
    }

    pub(super) fn note_marker(&mut self, header: &BatchHeader, time_ms: i64) {
        let skew_ms = time_ms
            .saturating_sub(header.max_timestamp)
            .saturating_abs();
        self.marker_skew_ms = self.marker_skew_ms.max(Some(skew_ms));
    }

    /// Adds the new parts of another log's spans, up to this log's end.
    pub(super) fn copied(&mut self, spans: &[Span], log_end: Offset) {
        if self.unwritten() >= UNWRITTEN_MAX {
            return;
        }
        for span in spans.iter().take_while(|span| span.from < log_end) {
            let last = self.last();
            let time_ms = span.time_ms;
            let from = span.from.max(last.end);
            let end = span.end.min(log_end);
            if end > last.end && time_ms >= last.time_ms {
                self.push(Span { from, end, time_ms });
                self.tick(time_ms);
            }
        }
    }

    fn forget_written(&mut self, but: usize) {
        let count = self.written.saturating_sub(but);
        self.before = self
            .recent
            .drain(..count)
            .next_back()
            .unwrap_or(self.before);
        self.written -= count;
        self.sealed -= count;
        self.collected = self.collected.saturating_sub(count);
        self.recent.shrink_to(2 * self.recent.len());
    }

    fn append_metadata(&self, offsets: &Range<Offset>, spans: &[Span]) -> AppendTimeMetadata {
        let is_compacted = !offsets.is_empty() && offsets.start < self.compaction.below;
        let spans = if offsets.is_empty() { &[] } else { spans };
        let spans = &spans[spans.partition_point(|span| is_below(span, offsets.start))..];
        AppendTimeMetadata {
            deletion: self.deletion,
            compaction: if is_compacted {
                self.compaction
            } else {
                WindowBound::default()
            },
            marker_skew_ms: self.marker_skew_ms,
            spans: spans[..spans.partition_point(|span| span.from < offsets.end)].to_vec(),
            writers: Vec::new(),
        }
    }
}

/// Whether the span lies below `offset`. An empty span belongs to the batch after it.
fn is_below(span: &Span, offset: Offset) -> bool {
    span.from < offset && span.end <= offset
}

impl Files {
    pub(super) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.dir)
    }
}

impl Timeline {
    pub(in crate::log) fn new(disk: Arc<dyn Disk>, dir: &Arc<str>) -> Timeline {
        let files = Files {
            dir: Arc::clone(dir),
            ..Files::default()
        };
        Timeline {
            disk,
            files: Mutex::new(files),
            memory: Mutex::default(),
        }
    }

    pub(in crate::log) fn renamed(&self, dir: &str) {
        self.files.lock().dir = Arc::from(dir);
    }

    /// Whether the log still exists, and has that folder.
    pub(in crate::log) fn is_in(&self, dir: &str) -> bool {
        let has_folder = *self.files.lock().dir == *dir;
        has_folder && self.check_not_dropped().is_ok()
    }

    /// Returns the log's folder, unless the times below `end` are synced or the log was dropped.
    pub(super) fn folder_if_unsynced(&self, end: Offset) -> Option<Arc<str>> {
        let files = self.files.lock();
        let is_unsynced = files.synced_to < end && self.check_not_dropped().is_ok();
        is_unsynced.then(|| Arc::clone(&files.dir))
    }

    pub(in crate::log) fn release(&self) {
        let mut memory = self.memory.lock();
        memory.forget_written(0);
        if let Some(writers) = &mut memory.writers {
            writers.forget_written(0);
        }
    }

    pub(super) fn with_files<T>(
        &self,
        f: impl FnOnce(&mut Files) -> io::Result<T>,
    ) -> Result<T, LogError> {
        let mut files = self.files.lock();
        let done = self.check_not_dropped().and_then(|()| f(&mut files));
        done.at_path(&files.dir)
    }

    fn check_not_dropped(&self) -> io::Result<()> {
        match self.memory.lock().is_gone {
            true => Err(io::ErrorKind::NotFound.into()),
            false => Ok(()),
        }
    }

    /// Opens the file, recreating it if it was deleted. Its lost content becomes a gap up to the
    /// next page.
    pub(super) fn open(&self, files: &Files) -> io::Result<TimesFile> {
        let path = files.path(NAME);
        let file = match self.disk.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                open_or_create(&*self.disk, &path)?
            }
            other => other?,
        };
        self.check_not_dropped()?;
        let len_bytes = if file.len_bytes()? < files.len_bytes {
            files.len_bytes.next_multiple_of(PAGE_BYTES)
        } else {
            files.len_bytes
        };
        Ok(TimesFile { file, len_bytes })
    }

    pub(super) fn load_times(
        &self,
        exists: bool,
        end: Offset,
        now_ms: i64,
    ) -> Result<(), LogError> {
        if exists {
            self.with_files(|files| {
                let mut file = self.open(files)?;
                file.len_bytes = file.file.len_bytes()?;
                self.truncate_file(files, file, end)
            })?;
        }
        let mut memory = self.memory.lock();
        let last_ms = memory.last().time_ms;
        memory.opened = Span {
            from: end,
            end,
            time_ms: memory.tick(now_ms.max(last_ms)),
        };
        Ok(())
    }

    /// Durably truncates the times and the writers of offsets at or above `end`.
    pub(in crate::log) fn truncate(&self, end: Offset) -> Result<(), LogError> {
        self.with_files(|files| {
            self.truncate_writers(files, end)?;
            let memory = self.memory.lock();
            let has_collected = memory.collected > memory.written;
            drop(memory);
            if has_collected {
                // An entry in the directory's file is void if its last leader epoch is truncated.
                let _ = self.write_files(files, false);
            }
            let memory = self.memory.lock();
            let unwritten = memory.recent[memory.written..].to_vec();
            drop(memory);
            if files.len_bytes > 0 || !unwritten.is_empty() {
                let file = self.open(files)?;
                self.truncate_file(files, file, end)?;
            }
            let mut memory = self.memory.lock();
            memory.copied(&unwritten, end);
            memory.opened.end = memory.opened.end.min(end);
            memory.opened.from = memory.opened.end;
            Ok(())
        })
    }

    /// Truncates the file after the last whole frame below `end`, and rewrites the surviving part
    /// of the next frame.
    fn truncate_file(&self, files: &mut Files, mut file: TimesFile, end: Offset) -> io::Result<()> {
        let mut len_bytes = 0;
        let mut before = Span::default();
        let mut skew_ms = None;
        let mut rest = Vec::new();
        'pages: for page in (0..=file.page_of(|span| span.from < end)?).rev() {
            for frame in file.frames(page)?.into_iter().rev() {
                skew_ms = skew_ms.max(frame.marker_skew_ms);
                if let Some(last) = frame.spans.last().filter(|last| is_below(last, end)) {
                    len_bytes = page * PAGE_BYTES + frame.end_bytes;
                    before = *last;
                    break 'pages;
                }
                rest = frame.spans;
            }
        }
        files.truncations += 1;
        files.synced_to = files.synced_to.min(end);
        let mut kept = Memory {
            before,
            ..Memory::default()
        };
        kept.copied(&rest, end);
        if file.file.len_bytes()? > len_bytes || file.len_bytes > len_bytes {
            file.file.truncate(len_bytes)?;
            file.len_bytes = len_bytes;
            // On a full disk these times become a gap, because the log must still open.
            if file.append(skew_ms, &kept.recent).is_ok() {
                len_bytes = file.len_bytes;
                before = kept.last();
            }
            file.file.sync_data()?;
        }
        files.len_bytes = len_bytes;
        files.thin_pages = files.thin_pages.min(len_bytes / PAGE_BYTES);
        let mut memory = self.memory.lock();
        memory.before = before;
        memory.recent = Vec::new();
        memory.written = 0;
        memory.sealed = 0;
        memory.collected = 0;
        memory.marker_skew_ms = memory.marker_skew_ms.max(skew_ms);
        Ok(())
    }

    /// Whether more append times or writers are waiting for [`Timeline::write`] than a leader
    /// produces in a few seconds.
    pub fn is_crowded(&self) -> bool {
        let memory = self.memory.lock();
        memory.unwritten() >= UNWRITTEN_MAX / 16
            || memory.writers.as_ref().is_some_and(|it| it.is_crowded())
    }

    /// Whether there are append times that the log's own file lacks.
    pub fn has_unwritten(&self) -> bool {
        self.memory.lock().unwritten() > 0
    }

    /// Writes new data without a sync, so that it survives a process crash.
    pub fn write(&self) -> Result<(), LogError> {
        self.with_files(|files| self.write_files(files, false))
    }

    /// Writes and syncs new data, so that it survives a power failure once the directory is synced.
    pub(in crate::log) fn sync(&self) -> Result<(), LogError> {
        self.with_files(|files| self.write_files(files, true))
    }

    /// Like [`Timeline::write`], but only for the window and the writers.
    pub fn write_bounds(&self) -> Result<(), LogError> {
        self.with_files(|files| {
            self.write_window(files, false)?;
            self.write_writers(files)
        })
    }

    /// Writes new data, and returns what the caller must sync.
    pub(in crate::log) fn write_for_sync(self: &Arc<Self>) -> Result<UnsyncedTimes, LogError> {
        self.with_files(|files| {
            self.write_window(files, false)?;
            let end = self.memory.lock().last().end;
            let mut unsynced = Vec::from_iter(self.write_times(files, true)?);
            if files.deletion_unsynced {
                unsynced.push(open_or_create(&*self.disk, &files.path(AFTER_DELETION))?);
            }
            Ok(UnsyncedTimes {
                timeline: Arc::clone(self),
                files: unsynced,
                writes: files.writes,
                truncations: files.truncations,
                end,
            })
        })
    }

    fn write_files(&self, files: &mut Files, syncs: bool) -> io::Result<()> {
        // Write the window files first, because an append times file implies that they were
        // maintained.
        self.write_window(files, syncs)?;
        if let Some(file) = self.write_times(files, syncs)?.filter(|_| syncs) {
            file.sync_data()?;
            files.times_unsynced = false;
        }
        self.write_writers(files)?;
        if syncs {
            self.sync_writers(files)?;
        }
        Ok(())
    }

    /// Writes the new append times. Returns the file if there were any, or if it `syncs` and has
    /// unsynced ones.
    fn write_times(&self, files: &mut Files, syncs: bool) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let mut memory = self.memory.lock();
        memory.sealed = memory.recent.len();
        let spans = memory.recent[memory.written..].to_vec();
        let skew_ms = memory.marker_skew_ms;
        drop(memory);
        if spans.is_empty() && !(syncs && files.times_unsynced) {
            return Ok(None);
        }
        let mut file = self.open(files)?;
        file.append(skew_ms, &spans)?;
        files.len_bytes = file.len_bytes;
        files.writes += 1;
        files.times_unsynced = true;
        let mut memory = self.memory.lock();
        memory.written += spans.len();
        memory.forget_written(spans.len().min(KEPT_MAX));
        Ok(Some(file.file))
    }

    /// Returns the last span that satisfies `is_before`, and some of the following spans (at least
    /// one, if any exists).
    fn around(&self, is_before: impl Fn(&Span) -> bool) -> Result<(Span, Vec<Span>), LogError> {
        let split = |first: Span, mut spans: Vec<Span>| {
            let count = spans.partition_point(&is_before);
            let before = spans.drain(..count).next_back();
            (before.unwrap_or(first), spans)
        };
        let newest = |memory: &Memory, from: usize| -> Vec<Span> {
            memory.recent[from..]
                .iter()
                .copied()
                .chain(memory.bound())
                .collect()
        };
        let memory = self.memory.lock();
        if memory.before == Span::default() || is_before(&memory.before) {
            return Ok(split(memory.before, newest(&memory, 0)));
        }
        drop(memory);
        self.with_files(|files| {
            let file = self.open(files)?;
            let mut spans = Vec::new();
            for page in file.page_of(&is_before)?..file.pages() {
                spans.extend(file.spans(page)?);
                if spans.len() >= STEP_COUNT && !spans.last().is_some_and(&is_before) {
                    return Ok(split(Span::default(), spans));
                }
            }
            let memory = self.memory.lock();
            spans.extend(newest(&memory, memory.written));
            Ok(split(Span::default(), spans))
        })
    }

    /// Returns the log end offset at `time_ms`, for a log with the offsets `log`. May block on disk
    /// I/O.
    pub fn reached(&self, time_ms: i64, log: Range<Offset>) -> Result<Reached, LogError> {
        let (before, after) = self.around(|span| span.time_ms <= time_ms)?;
        let most = after.first().map_or(log.end, |next| next.from);
        let most = most.clamp(log.start, log.end);
        let memory = self.memory.lock();
        // A recorded deletion or compaction also shows the log end offset at its time.
        let bounds = [memory.deletion, memory.compaction].into_iter();
        let passed = bounds.filter(|bound| bound.time_ms.is_some_and(|at| at <= time_ms));
        let least = passed.map(|bound| bound.cut).fold(before.end, Offset::max);
        Ok(match least.max(log.start) {
            least if least < most => Reached::Within(least..most),
            _ => Reached::Exactly(most),
        })
    }

    /// Returns the append times of `offsets`, which must be ascending. Unknown times are `None`.
    /// May block on disk I/O.
    pub fn append_times(&self, offsets: &[Offset]) -> Result<Vec<Option<i64>>, LogError> {
        let mut times = Vec::with_capacity(offsets.len());
        while let Some(next) = offsets.get(times.len()) {
            let (_, spans) = self.around(|span| span.end <= *next)?;
            let known = times.len();
            times.extend(offsets[known..].iter().map_while(|offset| {
                let span = spans.get(spans.partition_point(|span| span.end <= *offset))?;
                Some((span.from <= *offset).then_some(span.time_ms))
            }));
            if times.len() == known {
                times.resize(offsets.len(), None);
            }
        }
        Ok(times)
    }

    /// Returns the earliest known time by which all offsets below `end` had been appended.
    pub(in crate::log) fn time_of(&self, end: Offset, now_ms: i64) -> Result<i64, LogError> {
        let (_, after) = self.around(|span| span.end < end)?;
        let known = after.first().map(|span| span.time_ms);
        Ok(known.unwrap_or_else(|| self.memory.lock().tick(now_ms)))
    }

    /// Returns the append-time metadata for these offsets, if it is in memory.
    pub(super) fn append_times_resident(
        &self,
        offsets: &Range<Offset>,
    ) -> Option<AppendTimeMetadata> {
        let memory = self.memory.lock();
        (offsets.is_empty() || memory.before.end <= offsets.start)
            .then(|| memory.append_metadata(offsets, &memory.recent))
    }

    /// Returns the append-time metadata for these offsets, blocking on disk I/O if necessary. Call
    /// it after reading the batches. Unreadable times are omitted, so that the records can still be
    /// copied.
    pub fn append_metadata(&self, offsets: &Range<Offset>) -> AppendTimeMetadata {
        if let Some(append_metadata) = self.append_times_resident(offsets) {
            return append_metadata;
        }
        let mut spans = Vec::new();
        let mut next = offsets.start;
        while next < offsets.end
            && spans.len() < APPEND_METADATA_MAX
            && let Ok((_, more)) = self.around(|span| is_below(span, next))
            && let Some(last) = more.last().filter(|last| last.end > next)
        {
            next = last.end;
            spans.extend(more);
        }
        self.memory.lock().append_metadata(offsets, &spans)
    }
}

impl std::fmt::Debug for Timeline {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Timeline(to {:?})", self.memory.lock().last())
    }
}
