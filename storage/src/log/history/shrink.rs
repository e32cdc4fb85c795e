//! Writing the file of times anew without those that nobody can ask for: below the log start, and
//! below the window those of batches that compaction has removed. Every batch that is left keeps
//! its time exactly.
//!
//! It is done when half of the file may go, so each byte is copied about once. Appends, writes and
//! questions go on meanwhile, but for the last page and the rename.

use std::ops::Range;
use std::sync::Arc;

use ottla_protocol::append_times::Span;
use ottla_protocol::types::Offset;

use super::format::PAGE_BYTES;
use super::timeline::Timeline;
use super::times_file::{NAME, TimesFile};
use crate::log::Log;
use crate::log::checkpoint::{open_or_create, remove_if_there};
use crate::log::error::LogError;
use crate::log::headers::Headers;

/// So many spans are written at a time.
const STEP_COUNT: usize = 1 << 14;

/// The work, for the thread that compacts: segments must not be replaced meanwhile.
pub struct Shrinking {
    timeline: Arc<Timeline>,
    /// From the log start to the window.
    thinned: Range<Offset>,
    headers: Headers,
    /// The offsets of the batch at hand.
    batch: Range<Offset>,
    kept: Vec<Span>,
    /// No batch needs the last of them.
    is_spare: bool,
}

impl Log {
    /// `None` when nothing was removed since the last one.
    pub fn begin_shrinking(&self) -> Option<Shrinking> {
        let start = self.readable_from();
        let memory = self.timeline().memory.lock();
        let compacted = memory.compaction.below.min(memory.compaction.cut);
        let thinned = start..compacted.clamp(start, self.log_end_offset);
        (thinned.end > memory.shrunk_to).then(|| Shrinking {
            timeline: Arc::clone(self.timeline()),
            headers: self.headers(thinned.clone()),
            thinned,
            batch: Range::default(),
            kept: Vec::new(),
            is_spare: false,
        })
    }
}

impl Shrinking {
    /// Blocks on the disk, as long as `goes_on`. After an error the file is as it was.
    pub fn run(mut self, goes_on: &dyn Fn() -> bool) -> Result<(), LogError> {
        let (timeline, end) = (Arc::clone(&self.timeline), self.thinned.end);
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
            Ok(is_due.then(|| (old, files.cuts, files.path(NAME) + ".tmp")))
        })?;
        let Some((old, cuts, path)) = due else {
            return Ok(());
        };
        let done = self.rewrite(old, cuts, &path, goes_on);
        // The next start would remove it, too.
        let _ = remove_if_there(&*timeline.disk, &path);
        done
    }

    fn rewrite(
        &mut self,
        mut old: TimesFile,
        cuts: u64,
        path: &str,
        goes_on: &dyn Fn() -> bool,
    ) -> Result<(), LogError> {
        let (timeline, io) = (Arc::clone(&self.timeline), |e| LogError::io(path, e));
        let skew_ms = || timeline.memory.lock().marker_skew_ms;
        let file = open_or_create(&*timeline.disk, path).map_err(io)?;
        file.truncate(0).map_err(io)?;
        let mut new = TimesFile { file, len_bytes: 0 };
        let first = old
            .page_of(|span| span.end < self.thinned.start)
            .map_err(io)?;
        let last = old.pages() - 1;
        for page in first..last {
            if !goes_on() {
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
            if files.cuts != cuts {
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
            (files.len_bytes, files.thin_pages) = (new.len_bytes, thin_pages);
            timeline.disk.sync_dir(&files.dir)
        })
    }

    /// A span that no batch needs becomes part of the next.
    fn take(&mut self, mut span: Span) -> Result<(), LogError> {
        let is_spare =
            span.from < span.end && span.end < self.thinned.end && !self.is_used(&span)?;
        let joins = |last: &mut Span| self.is_spare && last.end == span.from;
        if let Some(last) = self.kept.pop_if(joins) {
            span.from = last.from;
        }
        self.kept.push(span);
        self.is_spare = is_spare;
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
