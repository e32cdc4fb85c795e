//! Scans the batches of a segment file from header to header, using one small buffer.
//!
//! The batches it returns are only plausible: their lengths are within the file and their offsets
//! increase. A caller that distrusts the bytes must check the CRC as well. The caller provides the
//! buffer. A large buffer indicates a long scan, for which the file is memory-mapped instead. The
//! choice between mapping and reading is made here and, for whole batches, in [`DiskFile::view`].
//!
//! The CRC does not cover a batch's base offset. One that is too low overlaps the batch before it.
//! One that is too high leaves a gap and overlaps the next batch, so a scan looks ahead at a gap.

use std::io;

use bytes::Bytes;
use ottla_protocol::batch::{BATCH_HEADER_BYTES, BatchHeader, RecordBatchView};
use ottla_protocol::types::Offset;

use super::control::{self, EndTransaction, MARKER_BYTES_MAX};
use super::error::Fault;
use crate::disk::{DiskFile, VIEW_BYTES_MIN};

/// The buffer size for lookups: one index interval.
pub(crate) const LOOKUP_BYTES: usize = 4 << 10;
/// The buffer size for scanning a large part of a file.
pub(crate) const WALK_BYTES: usize = 256 << 10;
/// The CRC covers everything from the attributes on.
const CRC_FROM: u64 = 21;

/// Whether a read may block on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waits {
    ForDisk,
    ForNothing,
}

/// The error for data that is not in the page cache when the reader must not block.
pub(crate) fn cold() -> io::Error {
    io::ErrorKind::WouldBlock.into()
}

/// A batch in a segment file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Found {
    pub(crate) position: u64,
    pub(crate) header: BatchHeader,
}

impl Found {
    /// Checks that the batch ends by position `end`, starts at or after offset `expected`, and has
    /// offsets that fit into a segment with this base offset.
    #[inline]
    pub(crate) fn check(&self, end: u64, base: Offset, expected: Offset) -> Result<(), Fault> {
        if self.end() > end {
            return Err(Fault::CutOff);
        }
        let header = &self.header;
        let last = header
            .base_offset
            .checked_add(i64::from(header.last_offset_delta));
        let fits = |last: Offset| last.0 < i64::MAX && last.0 - base.0 <= i64::from(i32::MAX);
        let sound = header.base_offset >= expected
            && header.last_offset_delta >= 0
            && header.record_count >= 0
            && last.is_some_and(fits);
        if sound { Ok(()) } else { Err(Fault::Offsets) }
    }

    pub(crate) fn end(&self) -> u64 {
        self.position + self.header.size_bytes() as u64
    }

    /// Whether compaction removed all records, leaving only the header with its offsets and
    /// producer. The CRC is not checked here, so the count alone must not make a read skip a batch.
    pub(crate) fn is_empty(&self) -> bool {
        self.header.record_count == 0 && self.header.size_bytes() == BATCH_HEADER_BYTES
    }
}

#[derive(Debug)]
pub(crate) enum ScanError {
    Io(io::Error),
    Bad { position: u64, fault: Fault },
}

impl From<io::Error> for ScanError {
    fn from(error: io::Error) -> ScanError {
        ScanError::Io(error)
    }
}

/// A scan of a segment file. `position` is where the next batch is expected.
pub(crate) struct Scan<'a> {
    file: &'a dyn DiskFile,
    pub(crate) position: u64,
    pub(crate) end: u64,
    /// The segment's base offset, which bounds the offsets of its batches.
    base_offset: Offset,
    /// The lowest offset at which the next batch may start.
    pub(crate) expected: Offset,
    /// Data from this offset on may be a torn write, so it is no evidence against an earlier batch.
    pub(crate) synced_to: Offset,
    /// The position at which `expected` is exact, and not only a lower bound.
    exact_at: u64,
    /// The position of the last corrupt control batch that [`Scan::next_readable`] has skipped.
    pub(crate) skipped_marker: Option<u64>,
    buffer: &'a mut [u8],
    start: u64,
    len: usize,
    /// A memory-mapped range that, when present, is used instead of the buffer.
    view: Option<Bytes>,
    waits: Waits,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(
        file: &'a dyn DiskFile,
        position: u64,
        end: u64,
        base_offset: Offset,
        buffer: &'a mut [u8],
    ) -> Scan<'a> {
        debug_assert!(buffer.len() >= LOOKUP_BYTES.min(MARKER_BYTES_MAX));
        let expected = base_offset;
        Scan {
            file,
            position,
            end,
            base_offset,
            expected,
            synced_to: Offset(i64::MAX),
            exact_at: 0,
            skipped_marker: None,
            buffer,
            start: 0,
            len: 0,
            view: None,
            waits: Waits::ForDisk,
        }
    }

    /// Sets whether the scan may block. A non-blocking scan fails with [`cold`] instead.
    pub(crate) fn that(self, waits: Waits) -> Scan<'a> {
        Scan { waits, ..self }
    }

    /// Returns the next batch, or `None` at the end of the file. After an error, the caller must
    /// set `position` to continue.
    pub(crate) fn next(&mut self) -> Result<Option<Found>, ScanError> {
        if self.position >= self.end {
            return Ok(None);
        }
        let position = self.position;
        let found = self
            .parse(position)?
            .map_err(|fault| ScanError::Bad { position, fault })?;
        let follows_gap = position == self.exact_at && found.header.base_offset > self.expected;
        if follows_gap && self.is_displaced(&found)? {
            let fault = Fault::Offsets;
            return Err(ScanError::Bad { position, fault });
        }
        self.position = found.end();
        self.exact_at = found.end();
        self.expected = found.header.last_offset().next();
        Ok(Some(found))
    }

    /// Whether an intact batch overlaps the next one, and would fit into the gap before that.
    fn is_displaced(&mut self, found: &Found) -> io::Result<bool> {
        let last_offset = found.header.last_offset();
        let is_synced = self.expected < self.synced_to && last_offset.next() != self.synced_to;
        if !is_synced || found.end() >= self.end {
            return Ok(false);
        }
        let Ok(next) = self.parse(found.end())? else {
            return Ok(false);
        };
        let next_offset = next.header.base_offset;
        Ok(next_offset <= last_offset
            && next_offset - self.expected > i64::from(found.header.last_offset_delta)
            && self.crc_is_valid(found)?
            && self.crc_is_valid(&next)?)
    }

    /// Returns the next batch whose CRC matches, and skips corrupt ranges.
    pub(crate) fn next_readable(&mut self) -> io::Result<Option<Found>> {
        loop {
            let expected = self.expected;
            let position = match self.next() {
                Ok(Some(found)) if !self.crc_is_valid(&found)? => {
                    if found.header.is_control() {
                        self.skipped_marker = Some(found.position);
                    }
                    found.position
                }
                Ok(found) => return Ok(found),
                Err(ScanError::Io(error)) => return Err(error),
                Err(ScanError::Bad { position, .. }) => position,
            };
            self.expected = expected;
            match self.find_valid(position + 1)? {
                Some(found) => self.position = found.position,
                None => return Ok(None),
            }
        }
    }

    /// Fails unless the CRC of a batch matches.
    pub(crate) fn verify(&mut self, found: &Found) -> Result<(), ScanError> {
        if self.crc_is_valid(found)? {
            return Ok(());
        }
        Err(ScanError::Bad {
            position: found.position,
            fault: Fault::Crc,
        })
    }

    /// Parses the header at `position` and checks that it is plausible.
    pub(crate) fn parse(&mut self, position: u64) -> io::Result<Result<Found, Fault>> {
        let found = match BatchHeader::parse(self.window(position, BATCH_HEADER_BYTES)?) {
            Ok(header) => Found { position, header },
            Err(error) => return Ok(Err(error.into())),
        };
        let checked = found.check(self.end, self.base_offset, self.expected);
        Ok(checked.map(|()| found))
    }

    pub(crate) fn crc_is_valid(&mut self, found: &Found) -> io::Result<bool> {
        let mut crc = 0;
        let mut position = found.position + CRC_FROM;
        while position < found.end() {
            let left = (found.end() - position) as usize;
            let window = self.window(position, 1)?;
            if window.is_empty() {
                return Ok(false);
            }
            let chunk = &window[..window.len().min(left)];
            crc = crc32c::crc32c_append(crc, chunk);
            position += chunk.len() as u64;
        }
        Ok(crc == found.header.crc)
    }

    /// All bytes of a batch, whatever its size.
    pub(crate) fn bytes(&mut self, found: &Found) -> io::Result<&[u8]> {
        let size_bytes = found.header.size_bytes();
        let window = self.window(found.position, size_bytes)?;
        let bytes = window.get(..size_bytes);
        bytes.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Drops the mapped range and the buffered bytes, so that the kernel can evict the file's
    /// pages.
    pub(crate) fn release_view(&mut self) {
        self.view = None;
        self.len = 0;
    }

    /// The transaction marker in a control batch, if it is an intact one.
    pub(crate) fn marker(&mut self, found: &Found) -> io::Result<Option<EndTransaction>> {
        let size = found.header.size_bytes();
        if !found.header.is_control() || size > MARKER_BYTES_MAX {
            return Ok(None);
        }
        let window = self.window(found.position, size)?;
        Ok(RecordBatchView::parse(window)
            .and_then(RecordBatchView::check)
            .ok()
            .and_then(control::end_transaction))
    }

    /// Finds the first batch with a valid CRC at or after `from`, which is where a corrupt range
    /// ends. Reads every byte in between.
    pub(crate) fn find_valid(&mut self, from: u64) -> io::Result<Option<Found>> {
        let mut position = from;
        while position + BATCH_HEADER_BYTES as u64 <= self.end {
            let window = self.window(position, BATCH_HEADER_BYTES)?;
            if window.len() < BATCH_HEADER_BYTES {
                return Ok(None);
            }
            // Searching the window for the magic byte is a cheap first filter.
            let starts = window.len() - BATCH_HEADER_BYTES + 1;
            let hit = window[16..16 + starts].iter().position(|&byte| byte == 2);
            let Some(hit) = hit else {
                position += starts as u64;
                continue;
            };
            position += hit as u64;
            if let Ok(found) = self.parse(position)?
                && self.crc_is_valid(&found)?
            {
                return Ok(Some(found));
            }
            position += 1;
        }
        Ok(None)
    }

    /// Whether the file has only zeros from position `from` to its end.
    pub(crate) fn is_zero_from(&mut self, from: u64) -> io::Result<bool> {
        let mut position = from;
        while position < self.end {
            let window = self.window(position, 1)?;
            if window.iter().any(|&byte| byte != 0) {
                return Ok(false);
            }
            if window.is_empty() {
                break;
            }
            position += window.len() as u64;
        }
        Ok(true)
    }

    /// Returns the bytes from `position` on: at least `need`, unless the file ends earlier.
    fn window(&mut self, position: u64, need: usize) -> io::Result<&[u8]> {
        let need = need.min(usize::try_from(self.end.saturating_sub(position)).unwrap_or(need));
        let buffered = position >= self.start
            && position + need as u64 <= self.start + self.len as u64
            && need > 0;
        if !buffered {
            let left = usize::try_from(self.end - position.min(self.end)).unwrap_or(usize::MAX);
            self.fill(position, need, self.buffer.len().max(need).min(left))?;
        }
        let bytes = match &self.view {
            Some(view) => &view[..],
            None => &self.buffer[..self.len],
        };
        Ok(&bytes[(position - self.start) as usize..])
    }

    fn fill(&mut self, position: u64, need: usize, want: usize) -> io::Result<()> {
        self.start = position;
        self.len = 0;
        if self.waits == Waits::ForNothing {
            self.view = None;
            let want = want.min(self.buffer.len());
            let into = &mut self.buffer[..want];
            self.len = match self.file.read_at_if_resident(position, into)? {
                Some(read) if read >= need => read,
                _ => return Err(cold()),
            };
            return Ok(());
        }
        if want as u64 >= VIEW_BYTES_MIN || want > self.buffer.len() {
            // Drop the previous view only afterwards, because the new one may be in the same
            // mapping.
            match self.file.view(position..position + want as u64) {
                Ok(view) => {
                    self.len = view.len();
                    self.view = Some(view);
                    return Ok(());
                }
                // The file is shorter than expected; read the bytes that exist.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                Err(error) => return Err(error),
            }
        }
        self.view = None;
        let want = want.min(self.buffer.len());
        self.len = self.file.read_at(position, &mut self.buffer[..want])?;
        Ok(())
    }
}
