//! Writes back, reads and frees parts of files, in pieces that the disk's scheduler permits.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use super::{Class, Load};
use crate::disk::{Disk, DiskFile, remove_if_exists};

/// The size of one write-back call. A longer call could block appends to the file.
const WRITE_BACK_STEP_BYTES: u64 = 1 << 20;
/// A sequential reader loads four times what it needs, within these bounds.
const AHEAD_BYTES_MIN: u64 = 128 << 10;
const AHEAD_BYTES_MAX: u64 = 2 << 20;
/// A removed file shrinks by multiples of this. It is a multiple of the page cache's largest page:
/// a cut through a page would zero bytes that a socket may still be sending.
const FREE_STEP_BYTES: u64 = 8 << 20;
/// Freeing this many bytes is charged as writing one. That is the cost on a disk that discards.
const FREED_PER_WRITTEN: u64 = 8;

/// A byte range of a file that is not yet written to the disk.
#[derive(Clone)]
pub struct WriteBack {
    file: Arc<dyn DiskFile>,
    range: Range<u64>,
}

impl WriteBack {
    pub(crate) fn new(file: Arc<dyn DiskFile>, range: Range<u64>) -> WriteBack {
        WriteBack { file, range }
    }

    /// Starts the write-back without a permit, on a thread that may block. This is a hint: the next
    /// sync reports any failure.
    pub fn start(&self) -> io::Result<()> {
        let Range { start, end } = self.range;
        let mut steps = (start..end).step_by(WRITE_BACK_STEP_BYTES as usize);
        steps.try_for_each(|from| {
            let until = end.min(from + WRITE_BACK_STEP_BYTES);
            self.file.start_write_back(from..until)
        })
    }

    /// Writes the range back and waits for it.
    fn finish(&self) -> io::Result<()> {
        if self.len_bytes() > WRITE_BACK_STEP_BYTES {
            self.start()?;
        }
        self.file.finish_write_back(self.range.clone())
    }

    pub fn len_bytes(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Removes and returns at most `bytes` from the front.
    pub(crate) fn split_to(&mut self, bytes: u64) -> WriteBack {
        let start = self.range.start;
        self.range.start = self.range.end.min(start.saturating_add(bytes));
        WriteBack::new(Arc::clone(&self.file), start..self.range.start)
    }
}

impl std::fmt::Debug for WriteBack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "WriteBack({:?})", self.range)
    }
}

/// Writes ranges of one disk's files back, and blocks until that is done. It makes nothing durable.
/// A file remembers a write error and fails its next sync, so the other ranges are still written.
/// With `now`, the scheduler learns how fast the disk is.
pub fn write_back(
    class: Class,
    ranges: Vec<WriteBack>,
    now: Option<&dyn Fn() -> Instant>,
) -> io::Result<()> {
    let mut ranges = VecDeque::from(ranges);
    ranges.retain(|one| one.len_bytes() > 0);
    let Some(file) = ranges.front().map(|first| Arc::clone(&first.file)) else {
        return Ok(());
    };
    let scheduler = file.scheduler();
    let operation_bytes = Load::operation_bytes(scheduler.small_bytes());
    let cost = |one: &WriteBack| one.len_bytes().max(operation_bytes);
    let mut result = Ok(());
    while !ranges.is_empty() {
        let permit = scheduler.acquire(class, ranges.iter().map(cost).sum());
        let began = now.map(|now| now());
        let mut left_bytes = permit.bytes();
        while let Some(front) = ranges.front_mut() {
            let piece = front.split_to(left_bytes.max(operation_bytes));
            left_bytes = left_bytes.saturating_sub(cost(&piece));
            if front.len_bytes() == 0 {
                ranges.pop_front();
            }
            // The device works roughly in order, so waiting for the last piece is enough.
            let is_last = left_bytes == 0 || ranges.is_empty();
            let written = if is_last {
                piece.finish()
            } else {
                piece.start()
            };
            result = result.and(written);
            if is_last {
                break;
            }
        }
        if let (Some(now), Some(began), Ok(())) = (now, began, &result) {
            permit.wrote_in(now().saturating_duration_since(began));
        }
    }
    result
}

/// Reads a range into the page cache. This is a hint: the read that follows reports any failure.
pub fn load(class: Class, file: &dyn DiskFile, mut range: Range<u64>) {
    while !range.is_empty() {
        let permit = file.scheduler().acquire(class, range.end - range.start);
        file.load(range.start..range.start + permit.bytes());
        range.start += permit.bytes();
    }
}

/// Like [`load`] for a sequential reader: does nothing if the range is cached, and otherwise also
/// loads what follows it.
pub fn load_ahead(class: Class, file: &dyn DiskFile, range: Range<u64>) {
    if file.is_resident(range.clone()) {
        return;
    }
    let ahead_bytes = (4 * (range.end - range.start)).clamp(AHEAD_BYTES_MIN, AHEAD_BYTES_MAX);
    let end = range.end.max(range.start + ahead_bytes);
    load(
        class,
        file,
        range.start..end.min(file.len_bytes().unwrap_or(0)),
    );
}

/// Removes a file if it exists, and frees its space as [`free_in_steps`] does.
pub(crate) fn remove_in_steps(
    disk: &dyn Disk,
    path: &str,
    is_urgent: &dyn Fn() -> bool,
) -> io::Result<()> {
    // With the file open, removing its name frees nothing, and so holds no lock for long.
    let file = disk.open(path).and_then(DiskFile::pin);
    remove_if_exists(disk, path)?;
    if let Ok(file) = file {
        free_in_steps(&*file, is_urgent);
    }
    Ok(())
}

/// Frees most of a pinned file that has no name any more, because a disk that discards a whole
/// segment at once serves no commit meanwhile. It stops once `is_urgent`, and does nothing while
/// anybody else can read the file. Closing the file frees the rest.
pub(crate) fn free_in_steps(file: &dyn DiskFile, is_urgent: &dyn Fn() -> bool) {
    let mut len_bytes = file.len_bytes().unwrap_or(0);
    if len_bytes <= FREE_STEP_BYTES || !file.is_unreachable() {
        return;
    }
    while len_bytes > FREE_STEP_BYTES && !is_urgent() {
        let wanted_bytes = len_bytes / FREED_PER_WRITTEN;
        let permit = file.scheduler().acquire(Class::Deletion, wanted_bytes);
        let step_bytes = FREE_STEP_BYTES.max(permit.bytes() * FREED_PER_WRITTEN);
        len_bytes = (len_bytes.saturating_sub(step_bytes)).next_multiple_of(FREE_STEP_BYTES);
        let cut = file.trim(len_bytes);
        drop(permit);
        // A file system discards at its next commit, so each step needs a commit of its own.
        if cut.and_then(|()| file.sync_data()).is_err() {
            return;
        }
    }
}
