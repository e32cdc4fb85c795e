//! Tracks the bytes at the end of a log that are only in the page cache, so that they can be
//! written back in pieces before a sync needs them. The count only paces writes: a sync writes
//! everything.

use std::sync::Arc;

use super::Log;
use super::journaled::FilePosition;
use crate::scheduler::WriteBack;

const PAGE_BYTES: u32 = 4 << 10;

impl Log {
    /// Returns the bytes that are neither synced nor handed to write-back.
    pub fn dirty_bytes(&self) -> u64 {
        u64::from(self.dirty_bytes)
    }

    pub(super) fn note_dirty(&mut self, bytes: usize) {
        self.dirty_bytes = self.dirty_bytes.saturating_add(bytes as u32);
    }

    /// Records that a sync has written everything before `end`.
    pub(super) fn note_clean_before(&mut self, (base_offset, position): FilePosition) {
        let segments = self.segments.iter().rev();
        let later = segments.take_while(|segment| segment.base_offset >= base_offset);
        let bytes: u64 = later.map(|segment| u64::from(segment.size_bytes)).sum();
        let bytes = bytes.saturating_sub(u64::from(position));
        self.dirty_bytes = bytes.min(self.dirty_bytes()) as u32;
    }

    /// Returns the ranges of [`Log::dirty_bytes`], oldest first.
    pub fn dirty_ranges(&self) -> Vec<WriteBack> {
        let (mut ranges, mut left_bytes) = (Vec::new(), self.dirty_bytes);
        for segment in self.segments.iter().rev() {
            let Some(file) = segment.open_file().filter(|_| left_bytes > 0) else {
                break;
            };
            let start = segment.size_bytes.saturating_sub(left_bytes);
            left_bytes -= segment.size_bytes - start;
            let range = u64::from(start)..u64::from(segment.size_bytes);
            ranges.push(WriteBack::new(Arc::clone(file), range));
        }
        ranges.reverse();
        ranges
    }

    /// Hands all dirty bytes to the write-back that precedes a sync.
    pub fn take_all_dirty(&mut self) -> Vec<WriteBack> {
        let ranges = self.dirty_ranges();
        self.dirty_bytes = 0;
        ranges
    }

    /// Hands at most `max_bytes` of the oldest dirty bytes to write-back. It leaves out a large
    /// log's last page, because the next append would have to wait for it or write it again.
    pub fn take_dirty(&mut self, max_bytes: u64) -> Vec<WriteBack> {
        let mut ranges = self.dirty_ranges();
        let dirty_bytes: u64 = ranges.iter().map(WriteBack::len_bytes).sum();
        let last_page_bytes = u64::from(self.files_end().1 % PAGE_BYTES);
        let wanted_bytes = match dirty_bytes.checked_sub(u64::from(PAGE_BYTES)) {
            Some(_) => dirty_bytes - last_page_bytes,
            None => dirty_bytes,
        };
        let mut left_bytes = wanted_bytes.min(max_bytes);
        self.dirty_bytes = (dirty_bytes - left_bytes) as u32;
        for range in &mut ranges {
            *range = range.split_to(left_bytes);
            left_bytes -= range.len_bytes();
        }
        ranges
    }
}
