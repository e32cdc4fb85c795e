//! Scrubbing: rereads sealed segments long after they were written, to detect corruption on the
//! disk.
//!
//! The work is prepared under the log's lock and run without it, and the result is then recorded in
//! the log. Corrupt ranges are remembered: a read stops before one, a read of one fails with the
//! file and position, and reads after it succeed. Pages that were not cached before the scrub are
//! evicted afterwards, so that old data does not displace the data that clients read. The caller
//! decides what to scrub and when, and throttles with `pace`.

use std::io;
use std::sync::Arc;

use ottla_protocol::types::Offset;

use super::Log;
use super::error::{Fault, LogError};
use super::scan::{Scan, ScanError, WALK_BYTES};
use super::segment::Segment;
use crate::disk::DiskFile;
use crate::lazy::Lazy;
use crate::scheduler::{self, Class};

/// Page cache residency is checked, and pages are evicted, in steps of this size.
const STEP_BYTES: u64 = 1 << 20;

/// A corrupt range of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRange {
    /// The segment file, relative to the log directory.
    pub path: String,
    pub base_offset: Offset,
    /// The byte range; the end is exclusive.
    pub bytes: (u64, u64),
    /// The lost offsets; the end is exclusive.
    pub offsets: (Offset, Offset),
    pub fault: Fault,
}

/// One sealed segment to scrub.
pub struct ScrubWork {
    file: Arc<dyn DiskFile>,
    path: String,
    base_offset: Offset,
    end: Offset,
    size_bytes: u32,
    generation: u64,
}

/// The result of scrubbing a segment.
#[derive(Debug, Default)]
pub struct Scrubbed {
    pub bytes: u64,
    pub batches: u64,
    pub damaged: Vec<DamagedRange>,
    /// False if `pace` stopped the scrub.
    pub finished: bool,
}

impl Log {
    /// Returns the first sealed and flushed segment that ends above `from`.
    pub fn scrub_work(&self, from: Offset) -> Result<Option<ScrubWork>, LogError> {
        let sealed = self.segments.len().saturating_sub(1);
        for at in self.segment_of(from)..sealed {
            let segment = &self.segments[at];
            let end = self.segment_end(at);
            if end <= from || end > self.recovery_point {
                continue;
            }
            return Ok(Some(ScrubWork {
                file: Arc::clone(segment.file(&*self.disk, &self.dir)?),
                path: segment.path(&self.dir),
                base_offset: segment.base_offset,
                end,
                size_bytes: segment.size_bytes,
                generation: self.generation,
            }));
        }
        Ok(None)
    }

    /// Records the corrupt ranges found, and returns the new ones. The result is ignored if the
    /// log's files have been replaced since the work was prepared; they will be scrubbed again.
    pub fn note_scrubbed(&mut self, work: &ScrubWork, found: &Scrubbed) -> Vec<DamagedRange> {
        if work.generation != self.generation || found.damaged.is_empty() {
            return Vec::new();
        }
        let known = |place: &&DamagedRange| !self.holes.contains(place);
        let new: Vec<DamagedRange> = found.damaged.iter().filter(known).cloned().collect();
        self.holes.extend(new.iter().cloned());
        self.holes.sort_by_key(|place| place.offsets.0);
        new
    }

    /// The known corrupt ranges, in offset order.
    pub fn damaged(&self) -> &[DamagedRange] {
        &self.holes
    }

    /// Forgets the known corrupt ranges, after files were replaced or truncated.
    pub(super) fn forget_damaged(&mut self) {
        self.holes = Lazy::default();
    }
}

/// Returns the uncorrupted range of a segment around `from`, or an error if `from` is in a corrupt
/// range.
pub(super) fn readable_range(
    holes: &[DamagedRange],
    segment: &Segment,
    from: Offset,
) -> Result<ReadableRange, LogError> {
    let mut clear = ReadableRange::default();
    let here = |place: &&DamagedRange| place.base_offset == segment.base_offset;
    for place in holes.iter().filter(here) {
        let (start, end) = place.offsets;
        if (start..end).contains(&from) {
            return Err(LogError::Corrupt {
                path: place.path.clone(),
                position: place.bytes.0,
                fault: place.fault,
            });
        }
        if end <= from {
            clear.floor = place.bytes.1
        } else {
            clear.until = Some((place.bytes.0, start));
            break;
        }
    }
    Ok(clear)
}

/// The range of a segment that a read may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ReadableRange {
    /// The position at which the previous corrupt range ends.
    pub(super) floor: u64,
    /// The position and first offset of the next corrupt range.
    pub(super) until: Option<(u64, Offset)>,
}

impl ScrubWork {
    /// The offset at which the next scrub continues.
    pub fn end(&self) -> Offset {
        self.end
    }

    pub fn size_bytes(&self) -> u64 {
        u64::from(self.size_bytes)
    }

    /// Reads and checks every batch. Blocks on the disk. `pace` is called with the number of bytes
    /// about to be read, and returns whether to continue. A read error includes the file and
    /// position.
    pub fn run(&self, pace: &mut dyn FnMut(u64) -> bool) -> io::Result<Scrubbed> {
        let mut at = 0;
        self.walk(pace, &mut at).map_err(|error| {
            let text = format!("{} cannot be read at position {at}: {error}", self.path);
            io::Error::new(error.kind(), text)
        })
    }

    /// Performs the scrub, keeping `at` set to the position of the batch being read.
    fn walk(&self, pace: &mut dyn FnMut(u64) -> bool, at: &mut u64) -> io::Result<Scrubbed> {
        let mut buffer = vec![0; WALK_BYTES];
        let size = self.size_bytes();
        let mut scan = Scan::new(&*self.file, 0, size, self.base_offset, &mut buffer);
        let mut found = Scrubbed::default();
        let mut step = Step::default();
        loop {
            if scan.position >= step.until && scan.position < size {
                scan.release_view();
                self.leave(&step)?;
                step = self.enter(scan.position);
                if !pace(step.until - scan.position) {
                    return Ok(found);
                }
                if step.was_cold {
                    scheduler::load(Class::Compaction, &*self.file, step.from..step.until);
                }
            }
            let expected = scan.expected;
            *at = scan.position;
            let (position, fault) = match scan.next() {
                Ok(None) => break,
                Ok(Some(batch)) => {
                    if !scan.crc_is_valid(&batch)? {
                        (batch.position, Fault::Crc)
                    } else if batch.header.last_offset() >= self.end {
                        (batch.position, Fault::Offsets)
                    } else {
                        found.batches += 1;
                        continue;
                    }
                }
                Err(ScanError::Bad { position, fault }) => (position, fault),
                Err(ScanError::Io(error)) => return Err(error),
            };
            scan.expected = expected;
            let next = scan.find_valid(position + 1)?;
            let until = next.map_or(size, |batch| batch.position);
            let end = next.map_or(self.end, |batch| batch.header.base_offset);
            found.damaged.push(DamagedRange {
                path: self.path.clone(),
                base_offset: self.base_offset,
                bytes: (position, until),
                offsets: (expected, end),
                fault,
            });
            scan.position = until;
            scan.expected = end;
        }
        scan.release_view();
        self.leave(&step)?;
        found.bytes = size;
        found.finished = true;
        Ok(found)
    }

    fn enter(&self, position: u64) -> Step {
        let until = (position + STEP_BYTES).min(self.size_bytes());
        Step {
            from: position,
            until,
            was_cold: !self.file.is_resident(position..until),
        }
    }

    fn leave(&self, step: &Step) -> io::Result<()> {
        if step.was_cold {
            self.file.forget_range(step.from..step.until)
        } else {
            Ok(())
        }
    }
}

/// A byte range being scrubbed, and whether it had to be read from the disk.
#[derive(Default)]
struct Step {
    from: u64,
    until: u64,
    was_cold: bool,
}

#[cfg(test)]
mod tests;
