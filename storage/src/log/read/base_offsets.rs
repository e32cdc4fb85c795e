//! Keeps batches with a damaged base offset out of reads. A reader cannot detect that damage by the
//! CRC, and would skip records.
//!
//! The check walks the headers of a read's range. To keep it off the hot path, it is skipped for
//! data that this process has written and that is still in the page cache.

use super::{OpenSegment, Reader, SegmentRange};
use crate::log::error::Fault;
use crate::log::scan::{Found, LOOKUP_BYTES, ScanError, Waits};

impl Reader<'_> {
    /// Fails if the first batch of a read ends beyond its segment. No read would ever return it.
    pub(super) fn check_first(open: &OpenSegment<'_>, first: &Found) -> Result<(), ScanError> {
        if first.header.last_offset() < open.end_offset {
            return Ok(());
        }
        Err(ScanError::Bad {
            position: first.position,
            fault: Fault::Offsets,
        })
    }

    /// Ends the range before a batch whose base offset is damaged, so that the next read fails at
    /// that batch. Damage that a CRC reveals is left to the reader.
    pub(super) fn end_before_damage(
        &self,
        open: &OpenSegment<'_>,
        range: &mut SegmentRange,
    ) -> Result<(), ScanError> {
        let segment = open.segment;
        if self.waits == Waits::ForNothing && range.start >= u64::from(segment.opened_bytes) {
            return Ok(());
        }
        let mut buffer = [0; LOOKUP_BYTES];
        let mut scan = segment
            .scan(open.file, range.start, &mut buffer)
            .that(self.waits);
        let Some(mut last) = scan.next()? else {
            return Ok(());
        };
        while scan.position < range.end {
            match scan.next() {
                Ok(Some(found)) if found.header.last_offset() < open.end_offset => {
                    last = found;
                    continue;
                }
                Ok(Some(found)) if scan.crc_is_valid(&found)? => {}
                Err(ScanError::Bad {
                    fault: Fault::Offsets,
                    ..
                }) if scan.crc_is_valid(&last)? => {}
                Err(ScanError::Io(error)) => return Err(error.into()),
                _ => break,
            }
            range.end = last.end();
            range.next_offset = last.header.last_offset().next();
        }
        Ok(())
    }
}
