//! The journal's file format: blocks of records, as described in `docs/contributing/formats.md`.

use bytes::{Buf, BufMut};
use ottla_protocol::batch::checksum;
use ottla_protocol::types::{Offset, TopicId};
use uuid::Uuid;

use super::read::Record;
use crate::layout::{DirName, parse_dir};

/// The alignment of blocks in the file and of their buffers in memory, as direct I/O requires.
pub(super) const PAGE_BYTES: usize = 4 << 10;
pub(super) const HEADER_BYTES: usize = 28;
/// A sanity limit on a block's size, far above what any commit writes.
const RECORDS_BYTES_MAX: usize = 64 << 20;
const MAGIC: &[u8; 4] = b"OTJ1";
const APPEND: u8 = 1;
const RELEASE: u8 = 2;

/// Identifies one generation of a file. All its blocks carry it, and those of earlier generations
/// do not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity {
    pub(super) sequence: u64,
    pub(super) salt: u64,
}

impl Identity {
    /// Returns the sequence number that precedes the files of a run.
    pub(super) fn sequence_before(run: u32) -> u64 {
        u64::from(run) << 32
    }

    /// Returns the number of the run that wrote the file, or 0 if it had none.
    pub(super) fn run(self) -> u32 {
        (self.sequence >> 32) as u32
    }
}

/// The location in a segment to which journaled batches belong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentPosition<'a> {
    pub folder: &'a str,
    pub topic_id: TopicId,
    /// The segment's base offset.
    pub base_offset: Offset,
    pub position: u32,
}

/// A block under construction, aligned in memory for direct I/O.
#[derive(Default)]
pub(super) struct Block {
    buffer: Vec<u8>,
    /// The block's start in the buffer. `len` is its current length.
    start: usize,
    len: usize,
}

impl Block {
    pub(super) fn clear(&mut self) {
        self.len = 0;
        self.extend(HEADER_BYTES);
    }

    /// Extends the block and returns the new bytes, whose content is unspecified.
    fn extend(&mut self, more: usize) -> &mut [u8] {
        let len = self.len + more;
        if self.start + len > self.buffer.len() {
            let mut larger = vec![0; len + len / 2 + 2 * PAGE_BYTES];
            let start = larger.as_ptr().addr().wrapping_neg() % PAGE_BYTES;
            larger[start..][..self.len].copy_from_slice(&self.buffer[self.start..][..self.len]);
            self.buffer = larger;
            self.start = start;
        }
        let from = std::mem::replace(&mut self.len, len);
        &mut self.buffer[self.start..][from..len]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == HEADER_BYTES
    }

    /// Returns the block's size including padding.
    pub(super) fn size_bytes(&self) -> u64 {
        self.len.next_multiple_of(PAGE_BYTES) as u64
    }

    fn push_head(&mut self, tag: u8, folder: &str) {
        let len = u8::try_from(folder.len()).expect("a folder name has at most 255 bytes");
        let mut head = self.extend(2 + folder.len());
        head.put_slice(&[tag, len]);
        head.put_slice(folder.as_bytes());
    }

    pub(super) fn push_append(&mut self, place: &SegmentPosition<'_>, batches: &[u8]) {
        self.push_head(APPEND, place.folder);
        let mut rest = self.extend(32 + batches.len());
        rest.put_slice(place.topic_id.0.as_bytes());
        rest.put_i64(place.base_offset.0);
        rest.put_u32(place.position);
        rest.put_u32(batches.len() as u32);
        rest.put_slice(batches);
    }

    pub(super) fn push_release(&mut self, folder: &str, below: Offset) {
        self.push_head(RELEASE, folder);
        self.extend(8).put_i64(below.0);
    }

    /// Completes the block and returns it, padded with zeros to `len_bytes`.
    pub(super) fn finish(&mut self, identity: Identity, len_bytes: usize) -> &[u8] {
        let used = self.len;
        self.extend(len_bytes - used).fill(0);
        let block = &mut self.buffer[self.start..][..len_bytes];
        let mut header = &mut block[8..];
        header.put_u64(identity.sequence);
        header.put_u64(identity.salt);
        header.put_u32((used - HEADER_BYTES) as u32);
        let crc = checksum(&block[8..used]);
        block[..4].copy_from_slice(MAGIC);
        block[4..8].copy_from_slice(&crc.to_be_bytes());
        block
    }
}

/// Parses a block header. Returns the claimed identity and the block's length without padding.
pub(super) fn parse_header(header: &[u8; HEADER_BYTES]) -> Option<(Identity, usize)> {
    let mut rest = header.strip_prefix(MAGIC)?.get(4..)?;
    let identity = Identity {
        sequence: rest.get_u64(),
        salt: rest.get_u64(),
    };
    let len = rest.get_u32() as usize;
    (len <= RECORDS_BYTES_MAX).then_some((identity, HEADER_BYTES + len))
}

/// Parses a block whose header is valid. Returns its records with their end positions in the block,
/// or `None` if it is torn or corrupt.
pub(super) fn parse_block(block: &[u8]) -> Option<Vec<(Record<'_>, usize)>> {
    if checksum(&block[8..]).to_be_bytes() != block[4..8] {
        return None;
    }
    let mut rest = &block[HEADER_BYTES..];
    let mut records = Vec::new();
    while !rest.is_empty() {
        records.push((parse_record(&mut rest)?, block.len() - rest.len()));
    }
    Some(records)
}

fn parse_record<'a>(rest: &mut &'a [u8]) -> Option<Record<'a>> {
    let tag = rest.try_get_u8().ok()?;
    let len = rest.try_get_u8().ok()?;
    let folder = std::str::from_utf8(rest.split_off(..usize::from(len))?).ok()?;
    if !matches!(parse_dir(folder), DirName::Partition(_)) {
        return None;
    }
    match tag {
        APPEND => {
            let place = SegmentPosition {
                folder,
                topic_id: TopicId(Uuid::from_u128(rest.try_get_u128().ok()?)),
                base_offset: Offset(rest.try_get_i64().ok().filter(|base| *base >= 0)?),
                position: rest.try_get_u32().ok()?,
            };
            let len = rest.try_get_u32().ok()? as usize;
            let batches = rest.split_off(..len)?;
            Some(Record::Append { place, batches })
        }
        RELEASE => {
            let below = Offset(rest.try_get_i64().ok()?);
            Some(Record::Release { folder, below })
        }
        _ => None,
    }
}
