//! Truncation of a log at a violation found by recovery. Valid batches after it are salvaged into
//! separate files, and the steps are ordered so that a crash leaves no gap.

use std::collections::VecDeque;
use std::io;

use super::Walk;
use crate::disk::{open_empty, remove_if_exists};
use crate::log::Log;
use crate::log::error::{AtPath, Fault, LogError};
use crate::log::repair::records::copy_bytes;
use crate::log::report::{Damage, DamageKind};
use crate::log::segment::{InSegment, Segment};

const SALVAGED_SUFFIX: &str = ".salvaged";

impl Log {
    /// Truncates the log at a violation. The violation is in the last segment of `self.segments`,
    /// or after it if `path` names the first of the `later` segments.
    pub(super) fn cut(
        &mut self,
        walk: &mut Walk,
        path: String,
        position: u64,
        fault: Fault,
        later: VecDeque<Segment>,
    ) -> Result<(), LogError> {
        let in_last = self
            .segments
            .last()
            .is_some_and(|last| last.path(&self.dir) == path);
        let mut valid_batches_after = 0;
        if in_last {
            let last = &self.segments[self.segments.len() - 1];
            valid_batches_after += self.count_valid(last, position + 1, &mut walk.buffer)?;
        }
        for segment in &later {
            valid_batches_after += self.count_valid(segment, 0, &mut walk.buffer)?;
        }
        let mut salvaged = Vec::new();
        // A closed log has no torn write, and a batch with a damaged base offset has its records.
        let may_be_intact = fault == Fault::Offsets && walk.trusted.0 == i64::MAX;
        if in_last && (valid_batches_after > 0 || may_be_intact) {
            salvaged.push(self.salvage_end(position)?);
        }
        for segment in later.iter().rev() {
            walk.report.truncated_bytes += u64::from(segment.size_bytes);
            walk.report.dropped_segments += 1;
            salvaged.extend(self.drop_segment(segment, valid_batches_after > 0)?);
        }
        if in_last {
            walk.report.truncated_bytes += self.truncate_last(position)?;
        }
        let kind = match valid_batches_after {
            0 if salvaged.is_empty() => DamageKind::TornTail,
            _ => DamageKind::CutOff {
                valid_batches_after,
                salvaged,
            },
        };
        walk.report.damage.push(Damage {
            path,
            position,
            fault,
            kind,
        });
        Ok(())
    }

    fn count_valid(
        &self,
        segment: &Segment,
        from: u64,
        buffer: &mut [u8],
    ) -> Result<u64, LogError> {
        let file = segment.file(&*self.disk, &self.dir)?;
        let mut scan = segment.scan(&**file, from, buffer);
        let mut count = 0;
        let mut position = from;
        loop {
            let found = scan.find_valid(position).in_segment(&self.dir, segment)?;
            let Some(found) = found else { return Ok(count) };
            count += 1;
            position = found.end();
        }
    }

    /// Copies the end of the last segment into a separate file and syncs it.
    fn salvage_end(&self, position: u64) -> Result<String, LogError> {
        let last = &self.segments[self.segments.len() - 1];
        let path = format!("{}{SALVAGED_SUFFIX}", last.path(&self.dir));
        let copy = || -> io::Result<()> {
            let from = self.disk.open(&last.path(&self.dir))?;
            let to = open_empty(&*self.disk, &path)?;
            copy_bytes(&*from, position..u64::MAX, &*to, 0)?;
            to.sync_data()
        };
        copy().at_path(&path)?;
        Ok(path)
    }

    /// Removes a segment durably before the next is removed, so that a crash cannot leave a gap.
    fn drop_segment(&self, segment: &Segment, keep: bool) -> Result<Option<String>, LogError> {
        let path = segment.path(&self.dir);
        let salvaged = format!("{path}{SALVAGED_SUFFIX}");
        let removed = if keep {
            self.disk.rename(&path, &salvaged)
        } else {
            remove_if_exists(&*self.disk, &path)
        };
        removed.at_path(&path)?;
        self.remove_segment_files(segment.base_offset)?;
        self.sync_directory()?;
        Ok(keep.then_some(salvaged))
    }

    pub(super) fn truncate_last(&mut self, position: u64) -> Result<u64, LogError> {
        let at = self.segments.len() - 1;
        let segment = &mut self.segments[at];
        let file = segment.file(&*self.disk, &self.dir)?;
        file.truncate(position)
            .and_then(|()| file.sync_data())
            .in_segment(&self.dir, segment)?;
        let cut = u64::from(segment.size_bytes) - position;
        segment.size_bytes = position as u32;
        Ok(cut)
    }
}
