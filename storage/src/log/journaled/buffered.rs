//! The batches that a log keeps in memory for its next flush through the journal.
//!
//! Invariant: the buffer equals the bytes of the segment from `start` on. The journal can use it
//! only if it reaches from the durable end to the end of the log. Once a batch does not fit, the
//! buffer is dropped and nothing is copied until the next flush begins, which syncs the segment.

use std::sync::Arc;

use ottla_protocol::types::Offset;

use super::FilePosition;
use crate::journal::{Buffer, BufferBudget, FlushTiming};
use crate::lazy::Empty;

#[derive(Default)]
pub(in crate::log) struct Buffered {
    start: FilePosition,
    buffer: Buffer,
}

impl Empty for Buffered {
    const EMPTY: &'static Self = &Buffered {
        start: (Offset::ZERO, 0),
        buffer: Buffer::new(),
    };
}

impl Buffered {
    /// Returns an empty buffer that the batch at `start` will begin.
    pub(super) fn at(start: FilePosition) -> Buffered {
        Buffered {
            start,
            buffer: Buffer::default(),
        }
    }

    fn end(&self) -> FilePosition {
        let (base_offset, position) = self.start;
        (base_offset, position + self.buffer.bytes().len() as u32)
    }

    /// Whether the buffer has exactly the bytes between the two positions.
    pub(super) fn spans(&self, start: FilePosition, end: FilePosition) -> bool {
        self.start == start && self.end() == end
    }

    /// Copies a batch that was written at `position`, or drops the buffer if it cannot.
    pub(super) fn push(
        &mut self,
        position: FilePosition,
        batch: &[u8],
        budget: &Arc<BufferBudget>,
        timing: FlushTiming,
    ) {
        if self.end() != position || !self.buffer.push(batch, budget, timing) {
            self.buffer = Buffer::default();
        }
    }

    /// Removes the batches for a commit. The next append begins a new buffer.
    pub(super) fn take(&mut self) -> Buffer {
        self.start = self.end();
        std::mem::take(&mut self.buffer)
    }

    /// Starts again at the end of the log, if the buffer does not reach it.
    pub(super) fn resume_at(&mut self, log_end: FilePosition) {
        if self.end() != log_end {
            *self = Buffered::at(log_end);
        }
    }

    /// Drops the batches before `durable`.
    pub(super) fn drop_before(&mut self, durable: FilePosition) {
        if durable >= self.end() {
            *self = Buffered::at(durable);
        } else if durable > self.start {
            let len_bytes = durable.1 - self.start.1;
            self.buffer.remove_front(len_bytes as usize);
            self.start = durable;
        }
    }
}
