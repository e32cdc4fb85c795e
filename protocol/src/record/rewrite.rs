//! A single streaming pass over the records of a batch, to validate them or to recompress them with
//! another codec. No record is ever buffered whole.
//!
//! Validation alone has a fast path that parses a record in place if it is contiguous in memory:
//! all records of an uncompressed batch, and most of a compressed one. The other records, and
//! malformed ones, are read byte by byte.
//!
//! Keys, values and headers stream from the decompressor to the compressor in pieces of a few
//! kilobytes. Memory use is therefore that of the codecs, however far the batch expands. The
//! records are written as Kafka's broker writes them: with consecutive offset deltas, deltas
//! relative to the first record, zero attributes, and unchanged keys, values and headers.

use std::io::{BufWriter, Write};

use bytes::{BufMut, BytesMut};
use thiserror::Error;

use super::codec::{Compressor, Decompressor, Output};
use super::{Codec, RecordError, RecordLimits, timestamp};
use crate::batch::{
    BATCH_HEADER_BYTES, BatchBuilder, BatchError, BatchHeader, Compression, RecordBatch,
    RecordBatchView,
};
use crate::error::DecodeError;
use crate::wire::{Reader, put_varint, put_varlong, varint_size, varlong_size};

const VARINT_BYTES_MAX: usize = 5;
const VARLONG_BYTES_MAX: usize = 10;

/// The fields of a record that precede its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHead {
    /// The record's index in the batch.
    pub index: u32,
    pub offset_delta: i32,
    pub timestamp: i64,
    pub has_key: bool,
    /// The record's size without its length prefix.
    pub size_bytes: usize,
}

/// Why a batch could not be read or rewritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RewriteError {
    #[error("record {index}: {error}")]
    Record { index: u32, error: RecordError },
    #[error("the recompressed batch would be larger than {max_bytes} bytes")]
    TooLarge { max_bytes: usize },
    #[error(transparent)]
    Batch(#[from] BatchError),
}

/// Calls `each` with the head of every record, and checks that the whole batch is well formed.
pub fn inspect(
    view: RecordBatchView<'_>,
    limits: RecordLimits,
    each: impl FnMut(&RecordHead),
) -> Result<(), RewriteError> {
    read_into(view, limits, each, &mut Discard)
}

/// Like [`inspect`], and passes the records to `sink`.
pub(super) fn read_into(
    view: RecordBatchView<'_>,
    limits: RecordLimits,
    each: impl FnMut(&RecordHead),
    sink: &mut impl Sink,
) -> Result<(), RewriteError> {
    Pass::open(view, limits)?.all(each, sink)
}

/// Recompresses a client's batch with another codec, before offsets are assigned. Fails if the
/// result would exceed `max_bytes`.
pub fn rewrite(
    view: RecordBatchView<'_>,
    limits: RecordLimits,
    codec: Codec,
    max_bytes: usize,
    mut each: impl FnMut(&RecordHead),
) -> Result<RecordBatch, RewriteError> {
    let header = *view.header();
    let failed = BatchError::Compress {
        codec: codec.compression,
    };
    let mut pass = Pass::open(view, limits)?;
    let mut bytes = BytesMut::with_capacity(view.size_bytes().min(max_bytes));
    bytes.put_bytes(0, BATCH_HEADER_BYTES);
    let mut output = Output::new(&mut bytes, max_bytes);
    let compressor = Compressor::new(codec, &mut output).map_err(|_| failed)?;
    let mut encoder = Encoder {
        out: BufWriter::with_capacity(8 << 10, compressor),
        head: BytesMut::new(),
        base_timestamp: None,
        max_timestamp: -1,
        failed: false,
    };
    let passed = pass.all(&mut each, &mut encoder);
    let base = encoder.base_timestamp;
    let max = encoder.max_timestamp;
    let written = encoder.finish();
    if output.exceeded() {
        return Err(RewriteError::TooLarge { max_bytes });
    }
    passed?;
    if !written {
        return Err(failed.into());
    }
    let mut builder = BatchBuilder::new()
        .compression(codec.compression)
        .base_offset(header.base_offset)
        .leader_epoch(header.leader_epoch)
        .producer(
            header.producer_id,
            header.producer_epoch,
            header.base_sequence,
        )
        .transactional(header.is_transactional());
    builder.describe(header.record_count, base.unwrap_or(-1), max);
    Ok(builder.seal(bytes)?)
}

/// The destination of the records while a batch is read: it discards them, hashes their keys or
/// re-encodes them.
pub(super) trait Sink {
    /// True if the sink needs at most the keys. A record that is contiguous in memory then causes
    /// only a call of [`Sink::whole_key`].
    const DISCARDS: bool = false;

    #[inline]
    fn whole_key(&mut self, _key: &[u8]) {}

    /// Starts a record, in which `rest` bytes follow the key length. Returns false to stop reading
    /// the batch.
    fn begin(&mut self, head: &RecordHead, key_len: i32, rest: usize) -> bool;
    fn piece(&mut self, bytes: &[u8]);
}

struct Discard;

impl Sink for Discard {
    const DISCARDS: bool = true;

    fn begin(&mut self, _: &RecordHead, _: i32, _: usize) -> bool {
        true
    }

    fn piece(&mut self, _: &[u8]) {}
}

/// Re-encodes records relative to the first one.
struct Encoder<W: Write> {
    out: BufWriter<Compressor<W>>,
    head: BytesMut,
    base_timestamp: Option<i64>,
    max_timestamp: i64,
    failed: bool,
}

impl<W: Write> Encoder<W> {
    /// Finishes the stream. Returns false if any write failed.
    fn finish(self) -> bool {
        let failed = self.failed;
        let finished = self.out.into_inner().map(Compressor::finish);
        !failed && matches!(finished, Ok(Ok(())))
    }

    fn write(&mut self, bytes: &[u8]) {
        self.failed = self.failed || self.out.write_all(bytes).is_err();
    }
}

impl<W: Write> Sink for Encoder<W> {
    fn begin(&mut self, head: &RecordHead, key_len: i32, rest: usize) -> bool {
        let base = *self.base_timestamp.get_or_insert(head.timestamp);
        self.max_timestamp = self.max_timestamp.max(head.timestamp);
        let timestamp_delta = head.timestamp.wrapping_sub(base);
        let offset_delta = head.index as i32;
        let size = 1
            + varlong_size(timestamp_delta)
            + varint_size(offset_delta)
            + varint_size(key_len)
            + rest;
        let mut bytes = std::mem::take(&mut self.head);
        bytes.clear();
        put_varint(&mut bytes, size as i32);
        bytes.put_i8(0);
        put_varlong(&mut bytes, timestamp_delta);
        put_varint(&mut bytes, offset_delta);
        put_varint(&mut bytes, key_len);
        self.write(&bytes);
        self.head = bytes;
        !self.failed
    }

    fn piece(&mut self, bytes: &[u8]) {
        self.write(bytes);
    }
}

/// Reads a batch front to back.
struct Pass<'a> {
    header: BatchHeader,
    codec: Compression,
    stream: Decompressor<'a>,
    /// The number of unread bytes in the current record.
    left: usize,
}

impl<'a> Pass<'a> {
    fn open(view: RecordBatchView<'a>, limits: RecordLimits) -> Result<Pass<'a>, RewriteError> {
        let header = *view.header();
        let at = |error| RewriteError::Record { index: 0, error };
        if header.record_count < 0 {
            let count = header.record_count;
            return Err(at(RecordError::Count { count }));
        }
        let codec = header.compression()?;
        let stream = Decompressor::new(codec, view.records(), limits)
            .map_err(|_| at(RecordError::Decompress { codec }))?;
        Ok(Pass {
            header,
            codec,
            stream,
            left: 0,
        })
    }

    fn all<S: Sink>(
        &mut self,
        mut each: impl FnMut(&RecordHead),
        sink: &mut S,
    ) -> Result<(), RewriteError> {
        let count = self.header.record_count as u32;
        let mut index = 0;
        loop {
            if S::DISCARDS && index < count {
                let shown = self.whole_records(index, &mut each, sink);
                index = shown.map_err(|error| RewriteError::Record { index, error })?;
            }
            if index == count {
                break;
            }
            let at = |error| RewriteError::Record { index, error };
            let head = self.record(index, &mut each, sink).map_err(at)?;
            if !head {
                return Ok(());
            }
            index += 1;
        }
        let end = match self.stream.chunk() {
            Ok([]) => Ok(()),
            Ok(_) => Err(RecordError::BatchTrailing),
            Err(_) => Err(self.stream.error()),
        };
        end.map_err(|error| RewriteError::Record {
            index: count.saturating_sub(1),
            error,
        })
    }

    /// The fast path: visits the records that are completely in the current chunk. Returns the
    /// index of the first record that is incomplete or malformed, which [`Pass::record`] then reads
    /// or diagnoses.
    fn whole_records(
        &mut self,
        from: u32,
        each: &mut impl FnMut(&RecordHead),
        sink: &mut impl Sink,
    ) -> Result<u32, RecordError> {
        let header = self.header;
        let count = header.record_count as u32;
        let Ok(bytes) = self.stream.chunk() else {
            // A codec may report an error only once and then continue, so fail now.
            return Err(self.stream.error());
        };
        let mut reader = Reader::new(bytes);
        let mut index = from;
        let mut read = 0;
        while index < count
            && let Some((size_bytes, timestamp_delta, offset_delta, key)) =
                whole_record(&mut reader)
        {
            each(&RecordHead {
                index,
                offset_delta,
                timestamp: timestamp(&header, timestamp_delta),
                has_key: key.is_some(),
                size_bytes,
            });
            if let Some(key) = key {
                sink.whole_key(key);
            }
            index += 1;
            read = reader.position();
        }
        self.stream.consume(read);
        Ok(index)
    }

    /// Reads one record. Returns false if the sink asks to stop reading.
    fn record(
        &mut self,
        index: u32,
        each: &mut impl FnMut(&RecordHead),
        sink: &mut impl Sink,
    ) -> Result<bool, RecordError> {
        // The length prefix does not count towards the record's length.
        self.left = usize::MAX;
        let size_bytes = length(self.varint()?)?;
        self.left = size_bytes;
        let _attributes = self.number::<1, _>(|reader| reader.i8())?;
        let timestamp_delta = self.number::<VARLONG_BYTES_MAX, _>(|reader| reader.varlong())?;
        let offset_delta = self.varint()?;
        if offset_delta < 0 {
            return Err(RecordError::OffsetRange);
        }
        let key_len = self.varint()?;
        let head = RecordHead {
            index,
            offset_delta,
            timestamp: timestamp(&self.header, timestamp_delta),
            has_key: key_len >= 0,
            size_bytes,
        };
        each(&head);
        if !sink.begin(&head, key_len, self.left) {
            return Ok(false);
        }
        self.field(key_len, sink)?;
        let value_len = self.copied_varint(sink)?;
        self.field(value_len, sink)?;
        let header_count = length(self.copied_varint(sink)?)?;
        if header_count > self.left / 2 {
            let count = header_count;
            return Err(DecodeError::CountBeyondBody { count }.into());
        }
        for _ in 0..header_count {
            let key_len = length(self.copied_varint(sink)?)?;
            self.copy(key_len, sink)?;
            let value_len = self.copied_varint(sink)?;
            self.field(value_len, sink)?;
        }
        match self.left {
            0 => Ok(true),
            trailing => Err(RecordError::RecordTrailing { trailing }),
        }
    }

    fn varint(&mut self) -> Result<i32, RecordError> {
        self.number::<VARINT_BYTES_MAX, _>(|reader| reader.varint())
    }

    /// Reads a varint within the record, and copies its bytes unchanged to the sink.
    fn copied_varint(&mut self, sink: &mut impl Sink) -> Result<i32, RecordError> {
        let (bytes, len) = self.number_bytes::<VARINT_BYTES_MAX>()?;
        sink.piece(&bytes[..len]);
        Ok(Reader::new(&bytes[..len]).varint()?)
    }

    fn number<const MAX: usize, T>(
        &mut self,
        parse: impl FnOnce(&mut Reader<'_>) -> Result<T, DecodeError>,
    ) -> Result<T, RecordError> {
        let (bytes, len) = self.number_bytes::<MAX>()?;
        Ok(parse(&mut Reader::new(&bytes[..len]))?)
    }

    /// Reads the bytes of a varint, up to the first byte without the continuation bit.
    fn number_bytes<const MAX: usize>(&mut self) -> Result<([u8; MAX], usize), RecordError> {
        let mut bytes = [0; MAX];
        for len in 0..MAX {
            self.spend(1)?;
            let byte = match self.stream.byte() {
                Ok(Some(byte)) => byte,
                Ok(None) => return Err(self.cut_off()),
                Err(_) => return Err(self.stream.error()),
            };
            bytes[len] = byte;
            if byte < 0x80 || len == MAX - 1 {
                return Ok((bytes, len + 1));
            }
        }
        Err(DecodeError::VarintTooLong.into())
    }

    /// Copies a field of `len` bytes, or nothing for null (-1).
    fn field(&mut self, len: i32, sink: &mut impl Sink) -> Result<(), RecordError> {
        match len {
            -1 => Ok(()),
            len => self.copy(length(len)?, sink),
        }
    }

    fn copy(&mut self, len: usize, sink: &mut impl Sink) -> Result<(), RecordError> {
        self.spend(len)?;
        let mut missing = len;
        while missing > 0 {
            let Ok(chunk) = self.stream.chunk() else {
                return Err(self.stream.error());
            };
            let taken = chunk.len().min(missing);
            if taken == 0 {
                return Err(self.cut_off());
            }
            sink.piece(&chunk[..taken]);
            self.stream.consume(taken);
            missing -= taken;
        }
        Ok(())
    }

    fn spend(&mut self, needed: usize) -> Result<(), RecordError> {
        let remaining = self.left;
        self.left = remaining
            .checked_sub(needed)
            .ok_or(DecodeError::Truncated { needed, remaining })?;
        Ok(())
    }

    /// Returns the error for a batch that ends within a record.
    fn cut_off(&self) -> RecordError {
        match self.codec {
            Compression::None => DecodeError::Truncated {
                needed: 1,
                remaining: 0,
            }
            .into(),
            codec => RecordError::Decompress { codec },
        }
    }
}

/// Parses a record that is complete and well formed. Returns its timestamp delta, its offset delta,
/// and its key.
#[inline(always)]
fn whole_record<'a>(reader: &mut Reader<'a>) -> Option<(usize, i64, i32, Option<&'a [u8]>)> {
    let len = usize::try_from(reader.varint().ok()?).ok()?;
    let end = reader.position().checked_add(len)?;
    let _attributes = reader.u8().ok()?;
    let timestamp_delta = reader.varlong().ok()?;
    let offset_delta = reader.varint().ok().filter(|delta| *delta >= 0)?;
    let key = match reader.varint().ok()? {
        -1 => None,
        len => Some(reader.take(usize::try_from(len).ok()?).ok()?),
    };
    skip_field(reader)?;
    // Each header takes at least two bytes, so a false header count fails quickly.
    for _ in 0..usize::try_from(reader.varint().ok()?).ok()? {
        skip_field(reader).filter(|has_key| *has_key)?;
        skip_field(reader)?;
    }
    (reader.position() == end).then_some((len, timestamp_delta, offset_delta, key))
}

/// Skips a field. Returns false if it is null.
#[inline(always)]
fn skip_field(reader: &mut Reader<'_>) -> Option<bool> {
    match reader.varint().ok()? {
        -1 => Some(false),
        len => {
            reader.take(usize::try_from(len).ok()?).ok()?;
            Some(true)
        }
    }
}

fn length(len: i32) -> Result<usize, RecordError> {
    usize::try_from(len).map_err(|_| DecodeError::NegativeLength.into())
}

#[cfg(test)]
mod tests;
