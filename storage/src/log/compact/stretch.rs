//! A piece of a file, copied into a buffer that serves for the next piece, too.

use std::io;
use std::ops::{Deref, Range};

use crate::disk::DiskFile;

const PAGE_BYTES: usize = 4096;

#[derive(Default)]
pub(super) struct Stretch {
    buffer: Vec<u8>,
    filled: Range<usize>,
}

impl Stretch {
    /// It is shorter where the file ends, and empty after an error.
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
        // Each byte gets the place in its page that it has in the file. A few bytes behind it, the
        // kernel's copy costs three times as much on some processors.
        let start = (position as usize).wrapping_sub(self.buffer.as_ptr().addr()) % PAGE_BYTES;
        let read = file.read_at(position, &mut self.buffer[start..start + len])?;
        self.filled = start..start + read;
        Ok(())
    }
}

impl Deref for Stretch {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.buffer[self.filled.clone()]
    }
}
