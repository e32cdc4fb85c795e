//! Writes zeros ahead of the data, so that small syncs do not have to update the file's metadata.
//!
//! After a write that extends a file or fills a preallocated extent, a sync must also write the
//! file's metadata, through the file system's journal if it has one. After an overwrite of existing
//! bytes it need not. Zeros are therefore written after the data of an active segment whose syncs
//! are small and awaited. A log with large syncs gets no zeros, and does not pay for writing twice.
//!
//! Invariants:
//! - Zeros never overwrite a batch. Like batches, they are written under the log's lock, starting
//!   at the current end of the file. No batch can be in that range, and a later batch is written
//!   later to the same pages. Write-back and syncs run without the lock and write whatever the
//!   pages hold. A write of zeros is about as long as that of a large batch.
//! - Only the last segment has zeros. A roll trims them before creating the new segment, and fails
//!   the append if it cannot; so does a close. Releasing an idle log also trims them.
//! - Batches written ahead of their appends (`ahead.rs`) overwrite zeros. No zeros are written
//!   while such batches are pending, and trimming the file to the end of its data removes both.
//! - A trim that is not yet synced is part of the next flush and of every checkpoint. There are
//!   therefore no zeros after a clean shutdown, or in a segment that recovery does not scan. In
//!   other segments, recovery treats zeros up to the end of the file as the end of the data.
//! - The next sync makes the zeros durable, along with the new file length. Until then, a power
//!   loss may lose some or all of them. That does not affect the data before them, and a batch
//!   written over them is complete or torn just like one at the end of a file.
//! - If writing zeros fails, for example on a full disk, the segment gets no more of them. Neither
//!   does a segment that was truncated: a pending read of the truncated batches must find the file
//!   too short, not filled with zeros, until new batches have been written.
//!
//! The caller decides which logs get zeros, and when.

use std::io::{self, IoSlice};
use std::sync::Arc;

use ottla_protocol::types::Offset;

use super::error::LogError;
use super::segment::InSegment;
use super::{Log, LogConfig};
use crate::disk::DiskFile;
use crate::lazy::Empty;
use crate::scheduler::WriteBack;

/// The default [`LogConfig::zeros_from_bytes`], which keeps small partitions small.
pub const ZEROS_FROM_BYTES: u32 = 64 << 10;
/// With this much data per sync, writing everything twice does not pay off. A producer with five 16
/// KB batches in flight had 45 KB per sync and gained nothing.
const SMALL_SYNC_BYTES: u64 = 16 << 10;
/// Each write of zeros is as long as the data before it, up to this multiple of
/// [`LogConfig::zeros_from_bytes`].
const STEPS_MAX: u64 = 8;
const PAGE_BYTES: u64 = 4 << 10;

static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// A log's sync statistics, and its unsynced trims.
#[derive(Default)]
pub(super) struct Zeros {
    appended_bytes: u64,
    synced_bytes: u64,
    /// The moving average of the bytes covered by recent syncs; 0 before the first sync.
    bytes_per_sync: u64,
    /// Files with an unsynced trim, each with the trim's sequence number.
    trims: Vec<(u64, Arc<dyn DiskFile>)>,
    trims_made: u64,
    /// The base offset of a segment that gets no more zeros.
    barred: Option<Offset>,
}

/// The appends and trims that a sync starting now will cover.
#[derive(Clone, Copy)]
pub(super) struct ZerosMark {
    appended_bytes: u64,
    trims_made: u64,
}

impl Empty for Zeros {
    const EMPTY: &'static Self = &Zeros {
        appended_bytes: 0,
        synced_bytes: 0,
        bytes_per_sync: 0,
        trims: Vec::new(),
        trims_made: 0,
        barred: None,
    };
}

impl Zeros {
    pub(super) fn appended(&mut self, bytes: u64) {
        self.appended_bytes += bytes;
    }

    pub(super) fn mark(&self) -> ZerosMark {
        ZerosMark {
            appended_bytes: self.appended_bytes,
            trims_made: self.trims_made,
        }
    }

    pub(super) fn synced(&mut self, mark: &ZerosMark) {
        let bytes = mark.appended_bytes.saturating_sub(self.synced_bytes);
        if bytes > 0 {
            self.bytes_per_sync = match self.bytes_per_sync {
                0 => bytes,
                before => (before * 7 + bytes).div_ceil(8),
            };
            self.synced_bytes = mark.appended_bytes;
        }
        self.trims.retain(|(number, _)| *number > mark.trims_made);
    }

    pub(super) fn has_trims(&self) -> bool {
        !self.trims.is_empty()
    }

    /// Adds the trimmed files, which a flush must sync along with those that have new data.
    pub(super) fn add_trimmed_files(&self, files: &mut Vec<Arc<dyn DiskFile>>) {
        for (_, file) in &self.trims {
            if !files.iter().any(|known| Arc::ptr_eq(known, file)) {
                files.push(Arc::clone(file));
            }
        }
    }

    fn cut(&mut self, file: Arc<dyn DiskFile>) {
        self.trims_made += 1;
        self.trims.retain(|(_, known)| !Arc::ptr_eq(known, &file));
        self.trims.push((self.trims_made, file));
    }

    /// Records that this segment was truncated, so that it gets no more zeros.
    pub(super) fn truncated(&mut self, base_offset: Offset) {
        self.barred = Some(base_offset);
    }

    fn wanted(&self) -> bool {
        (1..SMALL_SYNC_BYTES).contains(&self.bytes_per_sync)
    }
}

impl Log {
    /// Writes zeros after the data if recent syncs were small and few zeros remain, which makes the
    /// next syncs cheaper. Call it after a sync, for logs whose responses wait for syncs. Returns
    /// the range worth writing back before the next sync.
    pub fn write_zeros_ahead(&mut self) -> Option<WriteBack> {
        let busy = self.poisoned || self.trim_pending || !self.ahead.is_empty();
        if busy || !self.zeros.wanted() {
            return None;
        }
        let active = self.segments.last_mut()?;
        let (start, end) = next_range(&self.config, active.size_bytes, active.zeros_end())?;
        let file = Arc::clone(active.open_file()?);
        if self.zeros.barred == Some(active.base_offset) {
            return None;
        }
        if write_zeros(&*file, start, end).is_err() {
            self.zeros.barred = Some(active.base_offset);
            // As after a failed append, any partial write must be trimmed before the next append.
            let _ = self.trim_active_segment();
            return None;
        }
        active.set_zeros(end);
        Some(WriteBack::new(file, start..end))
    }

    /// Frees the active segment's preallocated space and trims its zeros.
    pub(super) fn release_active_reserve(&mut self) -> Result<(), LogError> {
        let Some(active) = self.segments.last_mut() else {
            return Ok(());
        };
        if self.trim_pending || active.has_zeros() {
            return self.trim_active_segment();
        }
        active.release_reserve().in_segment(&self.dir, active)
    }

    /// Trims the active segment before it is sealed. Failing to free preallocated space is
    /// harmless, but zeros and leftover bytes would never be trimmed later.
    pub(super) fn trim_before_seal(&mut self) -> Result<(), LogError> {
        let released = self.release_active_reserve();
        if self.trim_pending { released } else { Ok(()) }
    }

    /// Trims bytes that a failed or mispredicted write left after the end of the data, for example
    /// while the disk was read-only.
    pub(super) fn trim_leftovers(&mut self) -> Result<(), LogError> {
        if self.trim_pending {
            self.trim_active_segment()
        } else {
            Ok(())
        }
    }

    /// Trims the active segment's file to the end of its data. Until this succeeds, the log cannot
    /// be written, rolled or closed.
    pub(super) fn trim_active_segment(&mut self) -> Result<(), LogError> {
        let Some(active) = self.segments.last_mut() else {
            return Ok(());
        };
        self.trim_pending = true;
        active.forget_reserve();
        let file = Arc::clone(active.file(&*self.disk, &self.dir)?);
        file.trim(u64::from(active.size_bytes))
            .in_segment(&self.dir, active)?;
        self.trim_pending = false;
        self.zeros.cut(file);
        Ok(())
    }
}

/// Returns the next range to fill with zeros. The file ends at `ahead`, and the data at
/// `size_bytes`.
fn next_range(config: &LogConfig, size_bytes: u32, ahead: u64) -> Option<(u64, u64)> {
    let size = u64::from(size_bytes);
    let from = config.zeros_from_bytes;
    if size_bytes < from {
        return None;
    }
    let step = size.min(STEPS_MAX * u64::from(from));
    if ahead - size >= step / 4 {
        return None;
    }
    let most = u64::from(config.segment_size_bytes.min(i32::MAX as u32));
    let whole_pages = |end: u64| {
        if step > 2 * PAGE_BYTES {
            end - end % PAGE_BYTES
        } else {
            end
        }
    };
    let end = whole_pages(ahead + step).min(most);
    (end > ahead).then_some((ahead, end))
}

fn write_zeros(file: &dyn DiskFile, start: u64, end: u64) -> io::Result<()> {
    let mut parts = Vec::new();
    let mut left = end - start;
    while left > 0 {
        let len = left.min(ZEROS.len() as u64);
        parts.push(IoSlice::new(&ZEROS[..len as usize]));
        left -= len;
    }
    file.write_at(start, &parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_grows_with_the_data_and_ends_with_the_segment() {
        let config = LogConfig {
            segment_size_bytes: 4 << 20,
            ..LogConfig::default()
        };
        let from = config.zeros_from_bytes;
        assert_eq!(next_range(&config, from - 1, u64::from(from - 1)), None);
        let (small, large) = (u64::from(from), 1_u64 << 20);
        let first = next_range(&config, from, small);
        assert_eq!(first, Some((small, 2 * small)));
        assert_eq!(next_range(&config, from, 2 * small), None, "enough left");
        let later = next_range(&config, 1 << 20, large);
        assert_eq!(later, Some((large, large + 8 * small)));
        let end = 4 << 20;
        assert_eq!(next_range(&config, end - 10, u64::from(end)), None);
    }

    #[test]
    fn large_syncs_want_no_zeros_until_small_ones_are_usual_again() {
        let mut zeros = Zeros::default();
        assert!(!zeros.wanted());
        let mut sync = |bytes| {
            zeros.appended(bytes);
            zeros.synced(&zeros.mark());
            zeros.wanted()
        };
        assert!(sync(1_000));
        assert!(!sync(1 << 20));
        let small = (0..100).position(|_| sync(1_000));
        assert!(small.is_some_and(|after| after > 3));
    }
}
