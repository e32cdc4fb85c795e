//! A reusable buffer for consecutive chunks of a file.

use std::io;
use std::ops::{Deref, Range};

use crate::disk::DiskFile;

const PAGE_BYTES: usize = 4096;

#[derive(Default)]
pub(super) struct ReadBuffer {
    buffer: Vec<u8>,
    filled: Range<usize>,
}

impl ReadBuffer {
    /// Reads a chunk. It is shorter at the end of the file, and empty after an error.
    pub(super) fn read(
        &mut self,
        file: &dyn DiskFile,
        position: u64,
        len: usize,
    ) -> io::Result<()> {
        self.filled = 0..0;
        if self.buffer.len() < len + PAGE_BYTES {
            self.buffer = vec![0; len + PAGE_BYTES];
        }
        // Give each byte the same offset within its page as in the file. If the buffer is a few
        // bytes off, the kernel's copy costs three times as much on some processors.
        let start = (position as usize).wrapping_sub(self.buffer.as_ptr().addr()) % PAGE_BYTES;
        let read = file.read_at(position, &mut self.buffer[start..start + len])?;
        self.filled = start..start + read;
        Ok(())
    }
}

impl Deref for ReadBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.buffer[self.filled.clone()]
    }
}
