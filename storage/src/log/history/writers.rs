//! Who has written a log's batches. The newest writers are in memory, and the rest are in two files
//! that take turns. A log for which no writer was noted has neither. Reasons:
//! `docs/contributing/adr/0044-writers-beside-the-append-times.md`.
//!
//! Invariants:
//! - A writer is right or unknown. The files are truncated, durably, before the log is, and again
//!   when the log is opened.
//! - A file is emptied durably before it is removed, because a crash can undo the removal after the
//!   log was truncated.
//! - An append touches memory only, and that memory is bounded.
//!
//! The caller decides which batches have a writer, and how long it is kept.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use ottla_protocol::append_times::AppendTimeMetadata;
use ottla_protocol::types::Offset;
use ottla_protocol::writers::{Writer, WriterRun};

use super::timeline::{Files, Timeline};
use super::writers_file::{WritersFile, clip};
use crate::disk::{open_empty, open_or_create, remove_if_exists};
use crate::log::Log;
use crate::log::error::LogError;

#[cfg(test)]
mod tests;

/// The older file, and the one that gets new runs.
pub(super) const NAMES: [&str; 2] = ["writers-old", "writers"];
const OLD: usize = 0;
const CURRENT: usize = 1;

/// The limits on what waits for the next write. Further writers are unknown.
const UNWRITTEN_RUNS_MAX: usize = 1 << 16;
const UNWRITTEN_WRITERS_MAX: usize = 1 << 10;
/// The number of written runs that stay in memory, for followers that lag slightly.
const KEPT_MAX: usize = 256;
/// The approximate limits on the runs that accompany one read of batches.
const READ_RUNS_MAX: usize = 1 << 18;
const READ_PAGES_MAX: usize = 512;

/// The newest runs.
#[derive(Default)]
pub(super) struct RecentWriters {
    /// The runs of lower offsets are only in the files.
    from: Offset,
    runs: Vec<WriterRun>,
    /// The number of `runs` that are in a file. `sealed` also counts those being written.
    written: usize,
    sealed: usize,
    /// The writers of the runs that were added since the last write.
    writers: BTreeSet<Arc<Writer>>,
}

/// The state of the files, in the order of [`NAMES`]. It is `None` for one that does not exist.
pub(super) type WriterFiles = [Option<FileState>; 2];

#[derive(Clone, Copy, Default)]
pub(super) struct FileState {
    len_bytes: u64,
    /// None of the file's runs was appended to the log after this time.
    last_ms: i64,
    is_unsynced: bool,
}

impl RecentWriters {
    fn unwritten(&self) -> usize {
        self.runs.len() - self.written
    }

    /// Adds the offsets that lie above all known ones.
    fn push(&mut self, offsets: Range<Offset>, writer: &Arc<Writer>) {
        let known_to = self.runs.last().map_or(self.from, |last| last.end);
        let Range { start, end } = offsets;
        let from = start.max(known_to);
        if from >= end {
            return;
        }
        if let Some(last) = self.runs[self.sealed..].last_mut()
            && last.end == from
            && last.writer == *writer
        {
            last.end = end;
            return;
        }
        let writer = self.writers.get(writer).cloned().unwrap_or_else(|| {
            self.writers.insert(Arc::clone(writer));
            Arc::clone(writer)
        });
        self.runs.push(WriterRun { from, end, writer });
    }

    fn is_full(&self) -> bool {
        self.unwritten() >= UNWRITTEN_RUNS_MAX || self.writers.len() >= UNWRITTEN_WRITERS_MAX
    }

    /// Whether a follower should write now, so that its next response finds room.
    pub(super) fn is_crowded(&self) -> bool {
        self.unwritten() >= UNWRITTEN_RUNS_MAX / 16 || self.is_full()
    }

    pub(super) fn forget_written(&mut self, but: usize) {
        let count = self.written.saturating_sub(but);
        let last = self.runs.drain(..count).next_back();
        self.from = last.map_or(self.from, |last| last.end);
        self.written -= count;
        self.sealed -= count;
        self.runs.shrink_to(2 * self.runs.len());
    }

    fn runs_in(&self, offsets: &Range<Offset>) -> &[WriterRun] {
        let runs = &self.runs[self.runs.partition_point(|run| run.end <= offsets.start)..];
        &runs[..runs.partition_point(|run| run.from < offsets.end)]
    }
}

impl Log {
    /// On a leader, records that `writer` has sent the batches from `from` to the log end.
    pub fn note_writer(&mut self, from: Offset, writer: &Arc<Writer>) {
        let mut memory = self.timeline().memory.lock();
        let recent = memory.writers.get_or_insert_default();
        let has_room = !recent.is_full()
            || (recent.unwritten() < UNWRITTEN_RUNS_MAX && recent.writers.contains(writer));
        if has_room {
            recent.push(from..self.log_end_offset, writer);
        }
    }

    /// Takes over the writers of another log's batches, after these were appended.
    pub(super) fn inherit_writers(&mut self, runs: &[WriterRun]) {
        if runs.is_empty() {
            return;
        }
        let mut memory = self.timeline().memory.lock();
        let recent = memory.writers.get_or_insert_default();
        if !recent.is_full() {
            for run in runs {
                recent.push(run.from..run.end.min(self.log_end_offset), &run.writer);
            }
        }
    }
}

impl Timeline {
    /// Opens one of the files. Returns `None` if it does not exist.
    fn open_writers(&self, files: &Files, which: usize) -> io::Result<Option<WritersFile>> {
        let Some(FileState { len_bytes, .. }) = files.writers.as_ref().and_then(|all| all[which])
        else {
            return Ok(None);
        };
        match self.disk.open(&files.path(NAMES[which])) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(|file| Some(WritersFile { file, len_bytes })),
        }
    }

    /// Loads the files after recovery, for a log that ends at `end`.
    pub(super) fn load_writers(
        &self,
        has: &dyn Fn(&str) -> bool,
        end: Offset,
    ) -> Result<(), LogError> {
        if !NAMES.into_iter().any(has) {
            return Ok(());
        }
        self.with_files(|files| {
            let mut all = WriterFiles::default();
            for which in [OLD, CURRENT].into_iter().filter(|it| has(NAMES[*it])) {
                all[which] = Some(FileState {
                    len_bytes: self.disk.open(&files.path(NAMES[which]))?.len_bytes()?,
                    ..FileState::default()
                });
            }
            files.writers = Some(Box::new(all));
            self.memory.lock().writers = Some(Box::new(RecentWriters {
                from: end,
                ..RecentWriters::default()
            }));
            self.truncate_writers(files, end)
        })
    }

    /// Durably removes the writers of the offsets from `end` on.
    pub(super) fn truncate_writers(&self, files: &mut Files, end: Offset) -> io::Result<()> {
        for which in [CURRENT, OLD] {
            if let Some(mut file) = self.open_writers(files, which)?
                && let Some(state) = files.writers.as_mut().and_then(|all| all[which].as_mut())
            {
                state.last_ms = file.truncate(end)?;
                state.len_bytes = file.len_bytes;
                // The sync is needed even without a change: an earlier one may have failed.
                file.file.sync_data()?;
            }
        }
        if let Some(recent) = &mut self.memory.lock().writers {
            recent.forget_written(0);
            clip(&mut recent.runs, end);
            recent.sealed = 0;
            recent.from = recent.from.min(end);
        }
        Ok(())
    }

    /// Writes the new runs, without a sync.
    pub(super) fn write_writers(&self, files: &mut Files) -> io::Result<()> {
        let mut memory = self.memory.lock();
        let time_ms = memory.clock_ms;
        let Some(recent) = memory.writers.as_mut().filter(|it| it.unwritten() > 0) else {
            return Ok(());
        };
        recent.sealed = recent.runs.len();
        let runs = recent.runs[recent.written..].to_vec();
        drop(memory);
        let path = files.path(NAMES[CURRENT]);
        let slot = &mut files.writers.get_or_insert_default()[CURRENT];
        let file = match slot {
            Some(_) => open_or_create(&*self.disk, &path)?,
            None => open_empty(&*self.disk, &path)?,
        };
        // A failed write may leave runs in the file, so a truncation must know that it exists.
        let state = slot.get_or_insert_default();
        state.is_unsynced = true;
        let len_bytes = state.len_bytes;
        let mut file = WritersFile { file, len_bytes };
        file.append(&runs, time_ms)?;
        state.len_bytes = file.len_bytes;
        state.last_ms = time_ms;
        if let Some(recent) = &mut self.memory.lock().writers {
            recent.written += runs.len();
            recent.forget_written(runs.len().min(KEPT_MAX));
            recent.writers.clear();
        }
        Ok(())
    }

    pub(super) fn sync_writers(&self, files: &mut Files) -> io::Result<()> {
        for which in [OLD, CURRENT] {
            if let Some(state) = files.writers.as_ref().and_then(|all| all[which])
                && state.is_unsynced
                && let Some(file) = self.open_writers(files, which)?
            {
                file.file.sync_data()?;
                self.disk.sync_dir(&files.dir)?;
                files.writers.get_or_insert_default()[which] = Some(FileState {
                    is_unsynced: false,
                    ..state
                });
            }
        }
        Ok(())
    }

    /// Removes the older file if all its batches were appended by `oldest_ms`. The current file
    /// then takes its place, so each file covers about one window. May block on disk I/O.
    pub fn expire_writers(&self, oldest_ms: i64) -> Result<(), LogError> {
        if self.memory.lock().writers.is_none() {
            return Ok(());
        }
        self.with_files(|files| {
            while let Some(all) = files.writers.as_deref().copied() {
                let [old_path, path] = NAMES.map(|name| files.path(name));
                files.writers = match all {
                    [Some(old), _] if old.last_ms > oldest_ms => break,
                    [Some(_), current] => {
                        if let Some(old) = self.open_writers(files, OLD)? {
                            old.file.truncate(0)?;
                            old.file.sync_data()?;
                        }
                        remove_if_exists(&*self.disk, &old_path)?;
                        Some(Box::new([None, current]))
                    }
                    [None, Some(mut current)] => {
                        if self.disk.exists(&path)? {
                            self.disk.rename(&path, &old_path)?;
                        }
                        current.is_unsynced = true;
                        Some(Box::new([Some(current), None]))
                    }
                    [None, None] => {
                        self.memory.lock().writers.take_if(|it| it.unwritten() == 0);
                        None
                    }
                };
            }
            Ok(())
        })
    }

    /// Returns the next runs that overlap `offsets`: those in memory, or those of one page.
    fn next_runs(&self, offsets: &Range<Offset>) -> Result<Vec<WriterRun>, LogError> {
        if let Some(runs) = self.writers_resident(offsets) {
            return Ok(runs);
        }
        self.with_files(|files| {
            for which in [OLD, CURRENT] {
                if let Some(file) = self.open_writers(files, which)? {
                    let mut runs = file.runs_from(offsets.start)?;
                    if !runs.is_empty() {
                        clip(&mut runs, offsets.end);
                        return Ok(runs);
                    }
                }
            }
            let memory = self.memory.lock();
            let recent = memory.writers.as_ref();
            Ok(recent.map_or_else(Vec::new, |it| it.runs_in(offsets).to_vec()))
        })
    }

    /// Returns the runs that overlap `offsets`, if they are in memory.
    fn writers_resident(&self, offsets: &Range<Offset>) -> Option<Vec<WriterRun>> {
        match &self.memory.lock().writers {
            Some(recent) if !offsets.is_empty() => {
                (recent.from <= offsets.start).then(|| recent.runs_in(offsets).to_vec())
            }
            _ => Some(Vec::new()),
        }
    }

    /// Returns the runs that overlap `offsets`, blocking on disk I/O if necessary. Call it after
    /// reading the batches. Unreadable runs are omitted, so that the records can still be copied.
    fn writer_runs(&self, offsets: &Range<Offset>) -> Vec<WriterRun> {
        let mut runs = Vec::new();
        let mut rest = offsets.clone();
        for _ in 0..READ_PAGES_MAX {
            let more = self.next_runs(&rest).unwrap_or_default();
            let Some(last) = more.last().filter(|_| runs.len() < READ_RUNS_MAX) else {
                break;
            };
            rest.start = last.end;
            runs.extend(more);
        }
        runs
    }

    /// Like [`Timeline::append_metadata`], with the writers, for a copy within the cluster.
    pub fn replica_metadata(&self, offsets: &Range<Offset>) -> AppendTimeMetadata {
        AppendTimeMetadata {
            writers: self.writer_runs(offsets),
            ..self.append_metadata(offsets)
        }
    }

    /// Returns [`Timeline::replica_metadata`], if all of it is in memory.
    pub fn replica_metadata_resident(&self, offsets: &Range<Offset>) -> Option<AppendTimeMetadata> {
        Some(AppendTimeMetadata {
            writers: self.writers_resident(offsets)?,
            ..self.append_times_resident(offsets)?
        })
    }

    /// Returns the writers of `offsets`, which must be ascending. Unknown writers are `None`. May
    /// block on disk I/O.
    pub fn writers(&self, offsets: &[Offset]) -> Result<Vec<Option<Arc<Writer>>>, LogError> {
        let mut writers = Vec::with_capacity(offsets.len());
        while let Some((next, last)) = offsets.get(writers.len()).zip(offsets.last()) {
            let runs = self.next_runs(&(*next..last.next()))?;
            let known = writers.len();
            writers.extend(offsets[known..].iter().map_while(|offset| {
                let run = runs.get(runs.partition_point(|run| run.end <= *offset))?;
                Some((run.from <= *offset).then(|| Arc::clone(&run.writer)))
            }));
            if writers.len() == known {
                writers.resize(offsets.len(), None);
            }
        }
        Ok(writers)
    }
}
