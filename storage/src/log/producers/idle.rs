//! Idle producers, which are evicted from memory into write-once files.
//!
//! When a log has too many producers, the least recently active half is written to one file, named
//! after the log end offset at that moment. The producer state at an offset consists of a snapshot
//! and the files up to that offset; memory takes precedence, then newer files over older ones. The
//! files therefore follow the rules of snapshots: a checkpoint writes them before the snapshots
//! that omit their producers, and a truncation removes those above the new end. Files are never
//! merged. Each is deleted when its last producer has expired.
//!
//! A file consists of a header (magic, number of blocks, time of the latest write; first id, last
//! id and length of each block; CRC-32C) and blocks in id order (`snapshot::encode_block`). Only
//! the header stays in memory. Producers in corrupt bytes are logged and treated as expired.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use ottla_protocol::batch::BatchHeader;
use ottla_protocol::types::{Offset, ProducerId};

use super::{ProducerEntry, Producers, UNKNOWN_TIME, snapshot};
use crate::disk::{Disk, DiskFile, read_exact_at, remove_if_exists, write_file_atomically};
use crate::lazy::Empty;

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

const SUFFIX: &str = ".idle-producers";
/// The magic number of an idle producer file, including format version 1.
const MAGIC: u32 = 0x6f74_6901;
const PREFIX_BYTES: u64 = 4 + 4 + 8;
const BLOCK_HEAD_BYTES: u64 = 8 + 8 + 4;
const CRC_BYTES: u64 = 4;
/// The number of producers per block. A lookup reads one block from each file whose id range
/// contains the id.
const BLOCK_PRODUCERS: usize = 64;
/// The maximum number of idle producer files per log. It bounds the disk space and the lookup time
/// that clients can cause.
const FILES_MAX: usize = 1_024;

/// The folder of a log.
pub(crate) type Folder<'a> = (&'a dyn Disk, &'a str);

struct Block {
    ids: RangeInclusive<i64>,
    /// The block's byte range, relative to the end of the header.
    bytes: Range<u64>,
}

#[derive(Clone)]
pub(crate) struct IdleFile {
    offset: Offset,
    /// The latest write time of its producers, or [`UNKNOWN_TIME`].
    written_ms: i64,
    blocks: Arc<[Block]>,
    /// The blocks, until a checkpoint has written them.
    unwritten: Option<Bytes>,
}

/// The idle producer files of one log.
#[derive(Clone, Default)]
pub(crate) struct IdleProducers {
    files: BTreeMap<Offset, IdleFile>,
    /// Producers whose last write is at or before this time have expired.
    expired_ms: Option<i64>,
}

impl Empty for IdleProducers {
    const EMPTY: &'static Self = &IdleProducers {
        files: BTreeMap::new(),
        expired_ms: None,
    };
}

impl IdleProducers {
    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Loads a file found at startup, if it is named like an idle producer file.
    pub(crate) fn open(&mut self, (disk, dir): Folder<'_>, name: &str) -> io::Result<()> {
        let Some(offset) = offset_of(name) else {
            return Ok(());
        };
        let path = path(dir, offset);
        let Some(file) = IdleFile::open(&*disk.open(&path)?, offset)? else {
            tracing::error!(
                path,
                "an idle producer file is damaged: its idle producers are forgotten"
            );
            return remove_if_exists(disk, &path);
        };
        self.files.insert(offset, file);
        Ok(())
    }

    /// Looks up a producer in the files up to offset `end`.
    pub(crate) fn find(
        &self,
        folder: Folder<'_>,
        id: ProducerId,
        end: Offset,
    ) -> io::Result<Option<Box<ProducerEntry>>> {
        for (_, file) in self.files.range(..=end).rev() {
            let at = file.blocks.partition_point(|block| *block.ids.end() < id.0);
            if let Some(block) = file
                .blocks
                .get(at)
                .filter(|block| block.ids.contains(&id.0))
                && let Some(entry) = file.block(folder, block)?.entries.remove(&id.0)
            {
                return Ok((Some(entry.written_ms) > self.expired_ms).then_some(entry));
            }
        }
        Ok(None)
    }

    /// Loads a producer back into memory before its batch at `offset`. Returns true if it was in a
    /// file.
    pub(crate) fn recall(
        &self,
        folder: Folder<'_>,
        producers: &mut Producers,
        id: ProducerId,
        offset: Offset,
    ) -> io::Result<bool> {
        if self.is_empty() || !id.is_some() || producers.get(id).is_some() {
            return Ok(false);
        }
        let found = self.find(folder, id, offset)?;
        Ok(found
            .and_then(|entry| producers.restore(id.0, *entry))
            .is_some())
    }

    /// Like `recall`, before a replayed batch. Producers that were moved to a file at that offset
    /// are evicted again.
    pub(crate) fn retrace(
        &self,
        folder: Folder<'_>,
        producers: &mut Producers,
        header: &BatchHeader,
    ) -> io::Result<()> {
        if let Some(file) = self.files.get(&header.base_offset) {
            for block in file.blocks.iter() {
                for (id, _) in file.block(folder, block)?.iter() {
                    producers.release(id);
                }
            }
        }
        self.recall(folder, producers, header.producer_id, header.base_offset)
            .map(drop)
    }

    /// Moves producers out of memory if there are too many at this log end; true if it did.
    pub(crate) fn make_room(
        &mut self,
        producers: &mut Producers,
        most: usize,
        end: Offset,
    ) -> bool {
        // Up to the last file, a replay follows the existing files, because later snapshots depend
        // on them.
        if !producers.are_more_than(most) || self.files.range(end..).next().is_some() {
            return false;
        }
        self.files
            .insert(end, IdleFile::of(producers.take_idlest(most / 2), end));
        true
    }

    /// Returns the files that the next checkpoint must write.
    pub(crate) fn unwritten(&self) -> Vec<IdleFile> {
        let unwritten = self.files.values().filter(|file| file.unwritten.is_some());
        unwritten.cloned().collect()
    }

    pub(crate) fn written(&mut self, files: &[IdleFile]) {
        for written in files {
            if let Some(file) = self.files.get_mut(&written.offset) {
                file.unwritten = None;
            }
        }
    }

    /// Removes the files whose producers all wrote nothing for `expiration_ms`.
    pub(crate) fn expire(&mut self, folder: Folder<'_>, now_ms: i64, expiration_ms: i64) {
        let expired_ms = now_ms.saturating_sub(expiration_ms);
        self.expired_ms = Some(expired_ms);
        let mut count = self.files.len();
        self.files.retain(|_, file| {
            if file.written_ms == UNKNOWN_TIME {
                file.written_ms = now_ms;
            }
            let has_expired = file.written_ms <= expired_ms;
            let is_due = file.unwritten.is_none() && (has_expired || count > FILES_MAX);
            let goes = is_due && file.remove(folder).is_ok();
            if goes && !has_expired {
                tracing::warn!(
                    log = folder.1,
                    "too many producer ids: the oldest are forgotten before they expire; look for \
                     a client that creates a new producer for each record"
                );
            }
            count -= usize::from(goes);
            !goes
        });
    }

    /// Durably removes the files from `offset` on. The snapshots that depend on them must already
    /// be removed.
    pub(crate) fn remove_from(&mut self, folder: Folder<'_>, offset: Offset) -> io::Result<()> {
        for file in self.files.split_off(&offset).values().rev() {
            file.remove(folder)?;
            folder.0.sync_dir(folder.1)?;
        }
        Ok(())
    }

    /// Copies the files to another folder.
    pub(crate) fn copy(&self, from: Folder<'_>, to: Folder<'_>) -> io::Result<IdleProducers> {
        let mut copy = self.clone();
        for file in copy.files.values_mut() {
            file.write(from, to)?;
            file.unwritten = None;
        }
        Ok(copy)
    }
}

fn path(dir: &str, offset: Offset) -> String {
    format!("{dir}/{:020}{SUFFIX}", offset.0)
}

pub(crate) fn offset_of(name: &str) -> Option<Offset> {
    let digits = name.strip_suffix(SUFFIX)?;
    let is_ours = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|_| is_ours).map(Offset)
}

fn head_bytes(blocks: u64) -> u64 {
    PREFIX_BYTES + blocks * BLOCK_HEAD_BYTES + CRC_BYTES
}

impl IdleFile {
    fn of(producers: Producers, offset: Offset) -> IdleFile {
        let times = producers.entries.values().map(|entry| entry.written_ms);
        let written_ms = times.max().unwrap_or(UNKNOWN_TIME);
        let mut blocks = Vec::new();
        let mut body = Vec::new();
        let mut entries = producers.entries.into_iter().peekable();
        while let Some(&(first, _)) = entries.peek() {
            let some = Producers {
                entries: entries.by_ref().take(BLOCK_PRODUCERS).collect(),
                ..Producers::default()
            };
            let last = some.entries.keys().next_back().copied().unwrap_or(first);
            let start = body.len() as u64;
            snapshot::encode_block(&some, &mut body);
            blocks.push(Block {
                ids: first..=last,
                bytes: start..body.len() as u64,
            });
        }
        IdleFile {
            offset,
            written_ms,
            blocks: blocks.into(),
            unwritten: Some(body.into()),
        }
    }

    /// Reads a file's header. Returns `None` if it is corrupt or does not match the file's length.
    fn open(file: &dyn DiskFile, offset: Offset) -> io::Result<Option<IdleFile>> {
        let len_bytes = file.len_bytes()?;
        if len_bytes < PREFIX_BYTES {
            return Ok(None);
        }
        let mut prefix = read_exact_at(file, 0..PREFIX_BYTES)?;
        let magic = prefix.get_u32();
        let count = prefix.get_u32();
        let written_ms = prefix.get_i64();
        let head_bytes = head_bytes(count.into());
        if magic != MAGIC || head_bytes > len_bytes {
            return Ok(None);
        }
        let mut head = read_exact_at(file, 0..head_bytes)?;
        let crc = crc32c::crc32c(&head[..(head_bytes - CRC_BYTES) as usize]);
        head.advance(PREFIX_BYTES as usize);
        let mut end = 0;
        let blocks = (0..count).map(|_| {
            let ids = head.get_i64()..=head.get_i64();
            let start = end;
            end += u64::from(head.get_u32());
            Block {
                ids,
                bytes: start..end,
            }
        });
        let file = IdleFile {
            offset,
            written_ms,
            blocks: blocks.collect(),
            unwritten: None,
        };
        Ok((head.get_u32() == crc && head_bytes + end == len_bytes).then_some(file))
    }

    /// Writes the file atomically. Content that is not in memory is read from the folder `from`.
    pub(crate) fn write(&self, from: Folder<'_>, (disk, dir): Folder<'_>) -> io::Result<()> {
        let mut out = Vec::new();
        out.put_u32(MAGIC);
        out.put_u32(self.blocks.len() as u32);
        out.put_i64(self.written_ms);
        for block in self.blocks.iter() {
            out.put_i64(*block.ids.start());
            out.put_i64(*block.ids.end());
            out.put_u32((block.bytes.end - block.bytes.start) as u32);
        }
        out.put_u32(crc32c::crc32c(&out));
        let end = self.blocks.last().map_or(0, |block| block.bytes.end);
        out.put(self.read(from, &(0..end))?);
        write_file_atomically(disk, &self.path(dir), &out)
    }

    fn read(&self, (disk, dir): Folder<'_>, range: &Range<u64>) -> io::Result<Bytes> {
        if let Some(body) = &self.unwritten {
            return Ok(body.slice(range.start as usize..range.end as usize));
        }
        let head = head_bytes(self.blocks.len() as u64);
        read_exact_at(
            &*disk.open(&self.path(dir))?,
            head + range.start..head + range.end,
        )
    }

    fn block(&self, folder: Folder<'_>, block: &Block) -> io::Result<Producers> {
        let bytes = self.read(folder, &block.bytes)?;
        Ok(
            snapshot::decode_block(&bytes, self.offset).unwrap_or_else(|| {
                let path = self.path(folder.1);
                let ids = &block.ids;
                tracing::error!(
                    path,
                    ?ids,
                    "an idle producer file is damaged: some idle producers are forgotten"
                );
                Producers::default()
            }),
        )
    }

    fn remove(&self, (disk, dir): Folder<'_>) -> io::Result<()> {
        remove_if_exists(disk, &self.path(dir))
    }

    fn path(&self, dir: &str) -> String {
        path(dir, self.offset)
    }
}
