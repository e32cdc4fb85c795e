//! Reads journal files, and classifies their blocks as valid, torn or corrupt.
//!
//! An invalid block is the torn end of the file unless a valid block follows it, because a block is
//! written only after the previous one was synced.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use ottla_protocol::types::Offset;

use super::FILES;
use super::format::{self, HEADER_BYTES, Identity, PAGE_BYTES, SegmentPosition};
use crate::disk::{Disk, DiskFile};

/// The size of one read.
const READ_BYTES: usize = 1 << 20;

/// One record of the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    Append {
        place: SegmentPosition<'a>,
        batches: &'a [u8],
    },
    /// Earlier appends to the folder's segments with a base offset below `below` are void.
    Release { folder: &'a str, below: Offset },
}

/// A byte range of a journal file that was synced but is now corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedBlock {
    pub path: String,
    pub bytes: (u64, u64),
    /// The number of records that `visit` had seen before this block.
    pub(super) records_before: u64,
}

/// Calls `visit` for each record of one file, with the record's end position. Returns the corrupt
/// blocks.
pub fn records(
    disk: &dyn Disk,
    path: &str,
    visit: &mut dyn FnMut(u64, Record<'_>) -> io::Result<()>,
) -> io::Result<Vec<DamagedBlock>> {
    let mut reader = Reader::new(disk.open(path)?, path)?;
    let Some(identity) = reader.identity()? else {
        return Ok(Vec::new());
    };
    let mut position = PAGE_BYTES as u64;
    let mut seen = 0;
    let mut damaged = Vec::new();
    let mut sound_to = position;
    while position < reader.len_bytes {
        let block = reader.block_at(position, Some(identity))?;
        let parsed = block.and_then(|(_, block)| Some((block.len(), format::parse_block(block)?)));
        let Some((len, records)) = parsed else {
            position += PAGE_BYTES as u64;
            continue;
        };
        if position > sound_to {
            damaged.push(DamagedBlock {
                path: path.to_owned(),
                bytes: (sound_to, position),
                records_before: seen,
            });
        }
        for (record, end) in records {
            visit(position + end as u64, record)?;
            seen += 1;
        }
        position += len.next_multiple_of(PAGE_BYTES) as u64;
        sound_to = position;
    }
    Ok(damaged)
}

/// Calls `visit` for the records of all intact blocks, including those of earlier generations.
/// Returns whether the file also has other data, such as the rest of an overwritten block.
pub fn remains(
    disk: &dyn Disk,
    path: &str,
    visit: &mut dyn FnMut(Record<'_>) -> io::Result<()>,
) -> io::Result<bool> {
    let mut reader = Reader::new(disk.open(path)?, path)?;
    let mut position = 0;
    let mut has_fragments = false;
    while position < reader.len_bytes {
        let block = reader.block_at(position, None)?;
        match block.and_then(|(_, block)| Some((block.len(), format::parse_block(block)?))) {
            Some((len, records)) => {
                records.into_iter().try_for_each(|it| visit(it.0))?;
                position += len.next_multiple_of(PAGE_BYTES) as u64;
            }
            None => {
                let len = (reader.len_bytes - position).min(PAGE_BYTES as u64);
                let page = reader.bytes(position, len as usize)?.unwrap_or_default();
                has_fragments |= page.iter().any(|byte| *byte != 0);
                position += len;
            }
        }
    }
    Ok(has_fragments)
}

/// Returns the identity of a journal file, or `None` if it is missing or has no valid block.
pub(super) fn identity_of(disk: &dyn Disk, path: &str) -> io::Result<Option<Identity>> {
    match disk.exists(path)? {
        true => Reader::new(disk.open(path)?, path)?.identity(),
        false => Ok(None),
    }
}

/// Returns the journal files that exist, the older one first.
pub(super) fn files_in_order(disk: &dyn Disk) -> io::Result<Vec<&'static str>> {
    let mut found = Vec::new();
    for path in FILES {
        if disk.exists(path)? {
            let file = disk.open(path)?;
            // After a failed sync, the page cache may hold data that is not on the disk.
            file.forget_clean()?;
            found.push((Reader::new(file, path)?.identity()?, path));
        }
    }
    found.sort();
    Ok(found.into_iter().map(|(_, path)| path).collect())
}

pub(super) fn at_path(path: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{path}: {error}"))
}

struct Reader {
    path: String,
    file: Arc<dyn DiskFile>,
    len_bytes: u64,
    buffer: Vec<u8>,
    /// The part of the buffer that has been read.
    filled: Range<usize>,
    /// The file position of that part's first byte.
    start: u64,
}

impl Reader {
    fn new(file: Arc<dyn DiskFile>, path: &str) -> io::Result<Reader> {
        Ok(Reader {
            path: path.to_owned(),
            len_bytes: file.len_bytes()?,
            file,
            buffer: Vec::new(),
            filled: 0..0,
            start: 0,
        })
    }

    /// Returns `len` bytes at `position`, or `None` if the file is too short.
    fn bytes(&mut self, position: u64, len: usize) -> io::Result<Option<&[u8]>> {
        let end = position + len as u64;
        if end > self.len_bytes {
            return Ok(None);
        }
        if position < self.start || end > self.start + self.filled.len() as u64 {
            let rest = usize::try_from(self.len_bytes - position).unwrap_or(usize::MAX);
            // A file that is in use has direct I/O, which needs whole pages in aligned memory.
            let wanted = len.max(READ_BYTES).min(rest).next_multiple_of(PAGE_BYTES);
            self.buffer.resize(wanted + PAGE_BYTES, 0);
            let skipped = self.buffer.as_ptr().addr().wrapping_neg() % PAGE_BYTES;
            let read = self
                .file
                .read_at(position, &mut self.buffer[skipped..][..wanted]);
            let read = read.map_err(|error| at_path(&self.path, &error))?;
            self.filled = skipped..skipped + read;
            self.start = position;
        }
        let from = (position - self.start) as usize;
        Ok(self.buffer[self.filled.clone()].get(from..from + len))
    }

    /// Returns the unverified block at `position`, if it has a header that matches `wanted`, when
    /// given.
    fn block_at(
        &mut self,
        position: u64,
        wanted: Option<Identity>,
    ) -> io::Result<Option<(Identity, &[u8])>> {
        let header = self.bytes(position, HEADER_BYTES)?;
        let claim = header.and_then(|header| format::parse_header(header.try_into().ok()?));
        match claim.filter(|(found, _)| wanted.is_none_or(|wanted| wanted == *found)) {
            Some((found, len)) => Ok(self.bytes(position, len)?.map(|block| (found, block))),
            None => Ok(None),
        }
    }

    /// Returns the file's identity from its first block. If that is torn or corrupt, uses the
    /// second block, whose position also never holds client data.
    fn identity(&mut self) -> io::Result<Option<Identity>> {
        for position in [0, PAGE_BYTES as u64] {
            if let Some((identity, block)) = self.block_at(position, None)?
                && format::parse_block(block).is_some()
            {
                return Ok(Some(identity));
            }
        }
        Ok(None)
    }
}
