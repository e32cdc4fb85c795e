//! Rewrites the append times file without the times that can no longer be queried: those below the
//! log start offset and, below the window, those of batches that compaction has removed. Every
//! remaining batch keeps its exact time.
//!
//! The file is rewritten when half of it can be dropped, so each byte is copied about once.
//! Appends, writes and queries continue, except during the last page and the rename.

use std::ops::Range;
use std::sync::Arc;

use ottla_protocol::append_times::Span;
use ottla_protocol::types::Offset;

use super::format::PAGE_BYTES;
use super::timeline::Timeline;
use super::times_file::{NAME, TimesFile};
use crate::disk::{open_empty, remove_if_exists};
use crate::log::Log;
use crate::log::error::LogError;
use crate::log::headers::Headers;

/// The number of spans written at a time.
const STEP_COUNT: usize = 1 << 14;

/// A pending rewrite of the append times file. It runs on the compaction thread, because segments
/// must not be replaced in the meantime.
pub struct Shrinking {
    timeline: Arc<Timeline>,
    /// The compacted offsets, in which the times of removed batches can be dropped.
    thinned: Range<Offset>,
    headers: Headers,
    /// The offsets of the current batch.
    batch: Range<Offset>,
    kept: Vec<Span>,
    /// Whether no batch needs the last span in `kept`.
    is_unused: bool,
}

impl Log {
    /// Prepares a rewrite of the append times file. Returns `None` if no records were removed since
    /// the last one.
    pub fn begin_shrinking(&self) -> Option<Shrinking> {
        let start = self.readable_from();
        let memory = self.used_timeline()?.memory.lock();
        let compacted = memory.compaction.below.min(memory.compaction.cut);
        let thinned = start..compacted.clamp(start, self.log_end_offset);
        (thinned.end > memory.shrunk_to).then(|| Shrinking {
            timeline: Arc::clone(self.timeline()),
            headers: self.headers(thinned.clone()),
            thinned,
            batch: Range::default(),
            kept: Vec::new(),
            is_unused: false,
        })
    }
}

impl Shrinking {
    /// Rewrites the file, blocking on disk I/O, as long as `should_continue` returns true. After
    /// an error the file is unchanged.
    pub fn run(mut self, should_continue: &dyn Fn() -> bool) -> Result<(), LogError> {
        let timeline = Arc::clone(&self.timeline);
        let end = self.thinned.end;
        timeline.memory.lock().shrunk_to = end;
        let due = timeline.with_files(|files| {
            if files.len_bytes <= PAGE_BYTES {
                return Ok(None);
            }
            let old = timeline.open(files)?;
            let dead = old.page_of(|span| span.end < self.thinned.start)?;
            let thick = old
                .page_of(|span| span.end < end)?
                .saturating_sub(files.thin_pages);
            let is_due = 2 * dead.max(thick) >= old.pages();
            Ok(is_due.then(|| (old, files.truncations, files.path(NAME) + ".tmp")))
        })?;
        let Some((old, truncations, path)) = due else {
            return Ok(());
        };
        let done = self.rewrite(old, truncations, &path, should_continue);
        // A failure is harmless, because the next startup also removes the file.
        let _ = remove_if_exists(&*timeline.disk, &path);
        done
    }

    fn rewrite(
        &mut self,
        mut old: TimesFile,
        truncations: u64,
        path: &str,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<(), LogError> {
        let timeline = Arc::clone(&self.timeline);
        let io = |e| LogError::io(path, e);
        let skew_ms = || timeline.memory.lock().marker_skew_ms;
        let file = open_empty(&*timeline.disk, path).map_err(io)?;
        let mut new = TimesFile { file, len_bytes: 0 };
        let first = old
            .page_of(|span| span.end < self.thinned.start)
            .map_err(io)?;
        let last = old.pages() - 1;
        for page in first..last {
            if !should_continue() {
                return Ok(());
            }
            for span in old.spans(page).map_err(io)? {
                self.take(span)?;
            }
            if self.kept.len() > STEP_COUNT {
                new.append(skew_ms(), &self.kept[..STEP_COUNT])
                    .map_err(io)?;
                self.kept.drain(..STEP_COUNT);
            }
        }
        new.file.sync_data().map_err(io)?;
        timeline.with_files(|files| {
            if files.truncations != truncations {
                return Ok(());
            }
            old.len_bytes = files.len_bytes;
            for page in last..old.pages() {
                self.kept.extend(old.spans(page)?);
            }
            new.append(skew_ms(), &self.kept)?;
            new.file.sync_data()?;
            let thin_pages = new.page_of(|span| span.end < self.thinned.end)?;
            timeline.disk.rename(path, &files.path(NAME))?;
            files.len_bytes = new.len_bytes;
            files.thin_pages = thin_pages;
            timeline.disk.sync_dir(&files.dir)
        })
    }

    /// Adds a span. One that no batch needs is merged into the next.
    fn take(&mut self, mut span: Span) -> Result<(), LogError> {
        let is_unused =
            span.from < span.end && span.end < self.thinned.end && !self.is_used(&span)?;
        let joins = |last: &mut Span| self.is_unused && last.end == span.from;
        if let Some(last) = self.kept.pop_if(joins) {
            span.from = last.from;
        }
        self.kept.push(span);
        self.is_unused = is_unused;
        Ok(())
    }

    fn is_used(&mut self, span: &Span) -> Result<bool, LogError> {
        if span.end <= self.thinned.start {
            return Ok(false);
        }
        while self.batch.end <= span.from {
            let Some(header) = self.headers.next()? else {
                return Ok(false);
            };
            self.batch = header.base_offset..header.last_offset().next();
        }
        Ok(self.batch.start < span.end)
    }
}
