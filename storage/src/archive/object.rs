//! The format of a records object: a head that can be read separately, followed by the batches
//! exactly as they were in the log.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use ottla_protocol::batch::{BATCH_HEADER_BYTES, BatchHeader, RecordBatchView};
use ottla_protocol::types::{Offset, TopicId};

use super::{BufferPool, Kind, Name, Seal, VERSION, checksum};
use crate::log::AppendTimeMetadata;

const MAGIC: &[u8] = b"OTTLAARC";
/// A draft grows in blocks of this fixed size, so that other drafts can reuse them.
const BLOCK_BYTES: usize = 1 << 20;

/// The result of one read of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Piece {
    /// The offsets covered, including those whose records compaction had removed.
    pub offsets: Range<i64>,
    /// The log start offset at the time of the read. Negative if unknown.
    pub log_start: i64,
    /// The append times of the batches, and the log's last deletion and compaction at the time of
    /// the read.
    pub append_metadata: Option<AppendTimeMetadata>,
    pub batches: Bytes,
}

impl Piece {
    /// Keeps only the batches and append times that overlap `offsets`.
    pub fn trim(&mut self, offsets: &Range<i64>) {
        let from = Offset(self.offsets.start.max(offsets.start));
        let end = Offset(self.offsets.end.min(offsets.end));
        self.offsets = from.0..end.0;
        let mut skipped = 0;
        let mut kept = 0;
        for batch in batches(&self.batches).take_while(|batch| batch.base_offset() < end) {
            kept += batch.size_bytes();
            if batch.last_offset() < from {
                skipped = kept;
            }
        }
        self.batches = self.batches.slice(skipped..kept);
        if let Some(AppendTimeMetadata { spans, .. }) = &mut self.append_metadata {
            spans.retain(|span| (span.from >= from || span.end > from) && span.from < end);
            for span in spans {
                span.from = span.from.max(from);
                span.end = span.end.min(end);
            }
        }
    }
}

/// Iterates over the batches, stopping at the first incomplete one.
pub fn batches(mut bytes: &[u8]) -> impl Iterator<Item = RecordBatchView<'_>> {
    std::iter::from_fn(move || {
        let batch = RecordBatchView::parse(bytes).ok()?;
        bytes = &bytes[batch.size_bytes()..];
        Some(batch)
    })
}

/// Returns the topic of the records object that begins with these bytes.
pub fn topic_of_object(start: &[u8]) -> Option<TopicId> {
    let id = start.strip_prefix(MAGIC)?.get(size_of_val(&VERSION)..)?;
    Some(TopicId(uuid::Uuid::from_bytes(*id.first_chunk()?)))
}

/// An object under construction.
#[derive(Default)]
pub struct Draft {
    offsets: Option<Range<i64>>,
    entries: Vec<u8>,
    /// The batch bytes: full blocks here, and the remainder in `rest`.
    blocks: Vec<Bytes>,
    rest: Vec<u8>,
    last_header: Option<[u8; BATCH_HEADER_BYTES]>,
    buffers: BufferPool,
}

impl Draft {
    pub fn new(buffers: &BufferPool) -> Draft {
        Draft {
            buffers: buffers.clone(),
            ..Draft::default()
        }
    }

    /// Takes the draft, leaving an empty one in its place.
    pub fn take(&mut self) -> Draft {
        std::mem::replace(self, Draft::new(&self.buffers))
    }

    /// Appends a piece, which must start where the previous one ended. The batches are copied,
    /// because a slice would keep the broker's whole fetch response in memory.
    pub fn push(&mut self, piece: &Piece) {
        self.offsets
            .get_or_insert_with(|| piece.offsets.clone())
            .end = piece.offsets.end;
        let append_metadata = piece
            .append_metadata
            .as_ref()
            .map(AppendTimeMetadata::encode)
            .unwrap_or_default();
        self.entries.put_i64(piece.offsets.end);
        self.entries.put_i64(piece.log_start);
        self.entries.put_u32(piece.batches.len() as u32);
        self.entries.put_u64(checksum(&piece.batches));
        self.entries.put_u32(append_metadata.len() as u32);
        self.entries.put_slice(&append_metadata);
        if let Some(last) = batches(&piece.batches).last() {
            self.last_header = last.bytes().first_chunk().copied();
        }
        let mut bytes = &piece.batches[..];
        while let Some(filling) = bytes.split_off(..BLOCK_BYTES - self.rest.len()) {
            let mut block = self.buffers.take(BLOCK_BYTES);
            block.append(&mut self.rest);
            block.put_slice(filling);
            self.blocks.push(self.buffers.freeze(block));
        }
        self.rest.put_slice(bytes);
    }

    pub fn size_bytes(&self) -> usize {
        self.entries.len() + self.batch_bytes()
    }

    fn batch_bytes(&self) -> usize {
        self.blocks.len() * BLOCK_BYTES + self.rest.len()
    }

    /// Returns the object's name and content, or `None` if the draft is empty.
    pub fn seal(self, of: (TopicId, i32), generation: u32) -> Option<(Name, Vec<Bytes>)> {
        self.seal_unlike(of, generation, &[])
    }

    /// Like `seal`, but produces a checksum that differs from those in the given damage notes,
    /// because the store may not allow deleting the notes.
    pub fn seal_unlike(
        self,
        of: (TopicId, i32),
        generation: u32,
        notes: &[Name],
    ) -> Option<(Name, Vec<Bytes>)> {
        let batch_bytes = self.batch_bytes();
        let offsets = self.offsets?;
        let last = self.last_header.unwrap_or([0; BATCH_HEADER_BYTES]).to_vec();
        let label = label(of, generation, &offsets);
        // The checksum is varied through the first piece's log start offset, which becomes unknown.
        let varied = label.len() + size_of::<i64>()..label.len() + 2 * size_of::<i64>();
        let mut head = [label, self.entries, last].concat();
        let noted = Vec::from_iter(notes.iter().filter_map(Name::damaged_checksum));
        let mut unknown = 0_i64;
        while !noted.is_empty() && noted.contains(&checksum(&head)) {
            unknown -= 1;
            head[varied.clone()].copy_from_slice(&unknown.to_be_bytes());
        }
        let kind = Kind::Records(Seal {
            head_bytes: head.len() as u64,
            size_bytes: (head.len() + batch_bytes) as u64,
            checksum: checksum(&head),
        });
        let name = Name {
            generation,
            offsets,
            kind,
        };
        Some((
            name,
            [vec![head.into()], self.blocks, vec![self.rest.into()]].concat(),
        ))
    }
}

/// Returns the bytes that an object starts with.
fn label((topic_id, partition): (TopicId, i32), generation: u32, offsets: &Range<i64>) -> Vec<u8> {
    let mut label = MAGIC.to_vec();
    label.put_u32(VERSION);
    label.put_slice(topic_id.0.as_bytes());
    label.put_i32(partition);
    label.put_u32(generation);
    label.put_i64(offsets.start);
    label.put_i64(offsets.end);
    label
}

struct Entry {
    piece: Piece,
    size_bytes: usize,
    checksum: u64,
}

fn entry(head: &mut &[u8], from: i64) -> Option<Entry> {
    let end = head.try_get_i64().ok().filter(|end| *end > from)?;
    let log_start = head.try_get_i64().ok()?;
    let size_bytes = head.try_get_u32().ok()? as usize;
    let checksum = head.try_get_u64().ok()?;
    let append_metadata = match head.try_get_u32().ok()? as usize {
        0 => None,
        len => Some(AppendTimeMetadata::decode(head.split_off(..len)?)?),
    };
    let piece = Piece {
        offsets: from..end,
        log_start,
        append_metadata,
        batches: Bytes::new(),
    };
    Some(Entry {
        piece,
        size_bytes,
        checksum,
    })
}

fn entries(of: (TopicId, i32), name: &Name, bytes: &[u8]) -> Result<(Seal, Vec<Entry>), String> {
    let Kind::Records(seal) = name.kind else {
        return Err("is a note, not a records object".to_owned());
    };
    let label = label(of, name.generation, &name.offsets);
    if bytes.len() >= label.len() && bytes.starts_with(MAGIC) && !bytes.starts_with(&label) {
        return Err("is swapped: its header identifies another object".to_owned());
    }
    let head = bytes
        .get(..seal.head_bytes as usize)
        .ok_or("is truncated")?;
    let sound = head
        .strip_prefix(&label[..])
        .filter(|_| checksum(head) == seal.checksum);
    let mut rest = sound.ok_or("has a wrong checksum in its head")?;
    let mut all = Vec::new();
    let mut from = name.offsets.start;
    while rest.len() != BATCH_HEADER_BYTES || from != name.offsets.end {
        let entry = entry(&mut rest, from).ok_or("has a head that cannot be read")?;
        from = entry.piece.offsets.end;
        all.push(entry);
    }
    Ok((seal, all))
}

/// Decodes the pieces, without their batches, from the first [`Seal::head_bytes`] bytes of an
/// object.
pub fn decode_head(of: (TopicId, i32), name: &Name, bytes: &[u8]) -> Result<Vec<Piece>, String> {
    Ok(entries(of, name, bytes)?
        .1
        .into_iter()
        .map(|entry| entry.piece)
        .collect())
}

/// Where the batches of a piece lie in their object, for a ranged read.
#[derive(Clone, Debug)]
pub struct PieceLayout {
    pub offsets: Range<i64>,
    pub bytes: Range<u64>,
    /// The encoded [`AppendTimeMetadata`], which is much smaller than the decoded one.
    pub append_metadata: Option<Bytes>,
    checksum: u64,
}

impl PieceLayout {
    /// Checks the bytes that were read for this piece.
    pub fn verify(&self, batches: &Bytes) -> Result<(), String> {
        let piece = Piece {
            offsets: self.offsets.clone(),
            batches: batches.clone(),
            ..Piece::default()
        };
        verify(&piece, self.checksum)
    }
}

/// Decodes the positions of the pieces from the first [`Seal::head_bytes`] bytes of an object.
pub fn decode_layout(
    of: (TopicId, i32),
    name: &Name,
    bytes: &[u8],
) -> Result<Vec<PieceLayout>, String> {
    let (seal, entries) = entries(of, name, bytes)?;
    let mut end = seal.head_bytes;
    let layout = Vec::from_iter(entries.into_iter().map(|entry| {
        let start = end;
        end += entry.size_bytes as u64;
        let append_metadata = entry.piece.append_metadata.as_ref();
        PieceLayout {
            append_metadata: append_metadata.map(AppendTimeMetadata::encode),
            offsets: entry.piece.offsets,
            bytes: start..end,
            checksum: entry.checksum,
        }
    }));
    if end == seal.size_bytes {
        Ok(layout)
    } else {
        Err(format!("is not {} bytes long", seal.size_bytes))
    }
}

/// Returns the header of the last batch from a head that has already been validated. A writer
/// compares it with the log.
pub fn last_batch(head: &[u8]) -> Option<BatchHeader> {
    BatchHeader::parse(head.last_chunk::<BATCH_HEADER_BYTES>()?).ok()
}

pub fn decode(of: (TopicId, i32), name: &Name, bytes: &Bytes) -> Result<Vec<Piece>, String> {
    let (seal, entries) = entries(of, name, bytes)?;
    let listed: u64 = entries.iter().map(|entry| entry.size_bytes as u64).sum();
    if bytes.len() as u64 != seal.size_bytes || seal.head_bytes + listed != seal.size_bytes {
        return Err(format!("is not {} bytes long", seal.size_bytes));
    }
    let mut rest = bytes.slice(seal.head_bytes as usize..);
    let fill = |entry: Entry| {
        let piece = Piece {
            batches: rest.split_to(entry.size_bytes),
            ..entry.piece
        };
        verify(&piece, entry.checksum).map(|()| piece)
    };
    entries.into_iter().map(fill).collect()
}

fn verify(piece: &Piece, expected_checksum: u64) -> Result<(), String> {
    if checksum(&piece.batches) != expected_checksum {
        Err("has a wrong checksum".to_owned())
    } else if !has_valid_offsets(piece) {
        Err("has batches with invalid offsets".to_owned())
    } else {
        Ok(())
    }
}

/// Returns whether the piece consists of complete batches with ascending offsets, each of which
/// overlaps the piece's offset range.
fn has_valid_offsets(piece: &Piece) -> bool {
    let mut next = 0;
    let mut size_bytes = 0;
    for batch in batches(&piece.batches) {
        let base = batch.base_offset().0;
        let end = base
            .checked_add(i64::from(batch.header().last_offset_delta) + 1)
            .unwrap_or(0);
        if !(next..piece.offsets.end).contains(&base) || end <= base.max(piece.offsets.start) {
            return false;
        }
        next = end;
        size_bytes += batch.size_bytes();
    }
    size_bytes == piece.batches.len()
}
