//! Finds the largest timestamp of a segment by scanning its records.
//!
//! Retention uses the maximum timestamps in the batch headers. Earlier versions stored the value
//! that the client wrote, and some clients write a wrong one. If a recently modified segment
//! appears to have expired, its records are therefore scanned once before it is deleted. This reads
//! a lot of data, so it runs in steps and without the log's lock. Timestamp lookups still trust the
//! headers of such batches.

use std::sync::Arc;

use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::record::{RecordLimits, inspect};

use super::Log;
use super::cold::Stamp;
use super::error::LogError;
use super::scan::{ScanError, WALK_BYTES};
use super::segment::Segment;
use crate::disk::Disk;

/// A scan of a segment's records for the largest timestamp.
pub struct AgeCheck {
    disk: Arc<dyn Disk>,
    dir: Arc<str>,
    record_limits: RecordLimits,
    stamp: Stamp,
    segment: Segment,
    position: u64,
    largest: i64,
}

impl Log {
    /// Prepares the scan of the segment with this index.
    pub(super) fn age_check(&self, at: usize) -> AgeCheck {
        AgeCheck {
            disk: Arc::clone(&self.disk),
            dir: Arc::clone(&self.dir),
            record_limits: self.config.record_limits,
            stamp: self.stamp(),
            segment: self.segments[at].without_index(),
            position: 0,
            largest: -1,
        }
    }

    /// Records the result of a finished scan, unless the log's files have changed since it began.
    pub fn note_age(&mut self, check: &AgeCheck) {
        if self.is_at(&check.stamp)
            && let Some(at) = self.segment_at(check.segment.base_offset)
        {
            self.segments[at].scanned_largest = Some(check.largest);
        }
    }
}

impl AgeCheck {
    /// Scans about `bytes` more bytes, and returns true at the end of the segment. Unreadable
    /// records are ignored.
    pub fn step(&mut self, bytes: u64) -> Result<bool, LogError> {
        let until = self.position.saturating_add(bytes);
        let file = Arc::clone(self.segment.file(&*self.disk, &self.dir)?);
        let mut buffer = vec![0; WALK_BYTES];
        let mut scan = self.segment.scan(&*file, self.position, &mut buffer);
        let io = |error| LogError::io(self.segment.path(&self.dir), error);
        while scan.position < until {
            let position = scan.position;
            let expected = scan.expected;
            let found = match scan.next() {
                Ok(Some(found)) if scan.crc_is_valid(&found).map_err(io)? => found,
                Ok(None) => return Ok(true),
                Err(ScanError::Io(error)) => return Err(io(error)),
                Ok(Some(_)) | Err(ScanError::Bad { .. }) => {
                    scan.expected = expected;
                    let Some(next) = scan.find_valid(position + 1).map_err(io)? else {
                        return Ok(true);
                    };
                    // A corrupt range may be longer than a step.
                    self.position = next.position;
                    scan.position = next.position;
                    continue;
                }
            };
            if let Ok(batch) = RecordBatchView::parse(scan.bytes(&found).map_err(io)?) {
                let largest = &mut self.largest;
                let _ = inspect(batch, self.record_limits, |record| {
                    *largest = record.timestamp.max(*largest);
                });
            }
            self.position = scan.position;
        }
        Ok(false)
    }
}
