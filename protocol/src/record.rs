//! Reads the records of a batch one by one, with bounded memory.
//!
//! [`Records::next_ref`] borrows each record from the batch itself, or from one reused buffer if
//! the batch is compressed. The [`Iterator`] yields owned copies. The reader never yields more
//! records than the batch header declares, or decompresses more bytes than [`RecordLimits`] allow.
//! A batch that is truncated, has trailing bytes or contains a malformed record ends with a single
//! error. Duplicate header keys are legal and keep their order. Keys and header keys are bytes:
//! code that displays a header key must check that it is UTF-8.

use std::ops::Range;

use bytes::Bytes;
use thiserror::Error;

use crate::batch::{
    BatchError, BatchHeader, CheckedBatch, Compression, RecordBatchView, TimestampType,
};
use crate::error::DecodeError;
use crate::types::Offset;
use crate::wire::Reader;

pub(crate) mod codec;
mod key_hashes;
mod rewrite;
#[cfg(test)]
mod tests;

pub use codec::{Codec, is_common};
pub use key_hashes::{has_few_keys, hash_keys};
pub use rewrite::{RecordHead, RewriteError, inspect, rewrite};

use codec::Decompressor;

/// Limits the decompressed size of a batch. The larger of the two limits applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordLimits {
    /// The decompressed size that is always allowed.
    pub plain_bytes: u64,
    /// The decompressed bytes allowed per compressed byte.
    pub ratio: u64,
}

impl Default for RecordLimits {
    fn default() -> Self {
        RecordLimits {
            plain_bytes: 16 << 20,
            ratio: 64,
        }
    }
}

impl RecordLimits {
    /// Returns the decompressed size limit for `len` bytes of compressed records.
    pub fn for_compressed(self, len: usize) -> u64 {
        self.plain_bytes.max(self.ratio.saturating_mul(len as u64))
    }
}

/// Why the records of a batch cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RecordError {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("a record is malformed: {0}")]
    Malformed(#[from] DecodeError),
    #[error("the records could not be decompressed: the {} data is damaged", codec.name())]
    Decompress { codec: Compression },
    #[error("the batch decompresses to more than {limit_bytes} bytes")]
    TooLarge { limit_bytes: u64 },
    #[error("{trailing} bytes follow the fields of a record")]
    RecordTrailing { trailing: usize },
    #[error("bytes follow the last record of the batch")]
    BatchTrailing,
    #[error("the record count {count} is negative")]
    Count { count: i32 },
    #[error("a record's offset is out of range")]
    OffsetRange,
}

/// A record that owns its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub offset: Offset,
    pub timestamp: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<(Bytes, Option<Bytes>)>,
}

/// A record borrowed from [`Records::next_ref`].
#[derive(Clone, Debug)]
pub struct RecordRef<'r> {
    pub offset: Offset,
    pub offset_delta: i32,
    pub timestamp: i64,
    body: &'r [u8],
    fields_at: usize,
    key: Option<Range<usize>>,
    value: Option<Range<usize>>,
    headers_at: usize,
    header_count: usize,
}

impl<'r> RecordRef<'r> {
    #[inline]
    pub fn key(&self) -> Option<&'r [u8]> {
        self.key.clone().map(|range| &self.body[range])
    }

    #[inline]
    pub fn value(&self) -> Option<&'r [u8]> {
        self.value.clone().map(|range| &self.body[range])
    }

    /// The record as it is encoded in the batch, without its length prefix.
    pub fn body(&self) -> &'r [u8] {
        self.body
    }

    /// Returns the encoded key, value and headers, which do not depend on the batch that holds the
    /// record.
    pub(crate) fn fields(&self) -> &'r [u8] {
        &self.body[self.fields_at..]
    }

    /// The size without its length prefix.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        self.body.len()
    }

    /// The headers in order.
    #[inline]
    pub fn headers(&self) -> impl Iterator<Item = (&'r [u8], Option<&'r [u8]>)> + use<'r> {
        let body = self.body;
        self.header_ranges()
            .map(move |(key, value)| (&body[key], value.map(|range| &body[range])))
    }

    // The headers were validated when the record was parsed, so this cannot fail.
    #[inline]
    fn header_ranges(
        &self,
    ) -> impl Iterator<Item = (Range<usize>, Option<Range<usize>>)> + use<'r> {
        let mut reader = Reader::at(self.body, self.headers_at);
        (0..self.header_count).map_while(move |_| header(&mut reader).ok())
    }

    pub fn to_owned(&self) -> Record {
        let body = Bytes::copy_from_slice(self.body);
        Record {
            offset: self.offset,
            timestamp: self.timestamp,
            key: self.key.clone().map(|range| body.slice(range)),
            value: self.value.clone().map(|range| body.slice(range)),
            headers: self
                .header_ranges()
                .map(|(key, value)| (body.slice(key), value.map(|range| body.slice(range))))
                .collect(),
        }
    }
}

/// Reads the records of one batch in order.
pub struct Records<'a> {
    header: BatchHeader,
    source: Source<'a>,
    codec: Compression,
    left: i32,
    ended: bool,
    buffer: Vec<u8>,
}

enum Source<'a> {
    Plain(Reader<'a>),
    Stream(Decompressor<'a>),
}

impl<'a> Records<'a> {
    /// Verifies the CRC of a batch, and opens its records.
    pub fn open(
        view: RecordBatchView<'a>,
        limits: RecordLimits,
    ) -> Result<Records<'a>, RecordError> {
        Records::of(view.check()?, limits)
    }

    /// Opens the records of a batch whose CRC is already verified.
    pub fn of(view: CheckedBatch<'a>, limits: RecordLimits) -> Result<Records<'a>, RecordError> {
        let header = *view.header();
        if header.record_count < 0 {
            return Err(RecordError::Count {
                count: header.record_count,
            });
        }
        let codec = header.compression()?;
        let records = view.records();
        let source = match codec {
            Compression::None => Source::Plain(Reader::new(records)),
            // A batch that compaction has emptied has no compressed stream.
            _ if records.is_empty() => Source::Plain(Reader::new(records)),
            _ => Source::Stream(
                Decompressor::new(codec, records, limits)
                    .map_err(|_| RecordError::Decompress { codec })?,
            ),
        };
        Ok(Records {
            header,
            source,
            codec,
            left: header.record_count,
            ended: false,
            buffer: Vec::new(),
        })
    }

    /// The next record, borrowed until the next call.
    #[inline(always)]
    pub fn next_ref(&mut self) -> Option<Result<RecordRef<'_>, RecordError>> {
        if self.ended {
            return None;
        }
        if self.left == 0 {
            self.ended = true;
            return self.check_end().err().map(Err);
        }
        self.left -= 1;
        // `ended` stays set on every error path, so that an error is reported only once.
        self.ended = true;
        if self.codec != Compression::None
            && let Err(error) = self.read_body()
        {
            return Some(Err(error));
        }
        let body = match &mut self.source {
            Source::Plain(reader) => match plain_body(reader) {
                Ok(body) => body,
                Err(error) => return Some(Err(error.into())),
            },
            Source::Stream(_) => &self.buffer,
        };
        let parsed = parse_body(&self.header, body);
        self.ended = parsed.is_err();
        Some(parsed)
    }

    /// Skips the records before `offset` without parsing their fields. It may stop early: at a
    /// malformed record, or immediately in a compressed batch.
    #[inline]
    pub fn skip_towards(&mut self, offset: Offset) {
        let Source::Plain(reader) = &mut self.source else {
            return;
        };
        let wanted_delta = offset.0.saturating_sub(self.header.base_offset.0);
        let mut ahead = reader.clone();
        while self.left > 0
            && let Ok(body) = plain_body(&mut ahead)
            && let Ok((_, offset_delta)) = deltas(&mut Reader::new(body))
            && (0..wanted_delta).contains(&i64::from(offset_delta))
        {
            *reader = ahead.clone();
            self.left -= 1;
        }
    }

    /// Reads the next record of a compressed stream into the buffer.
    fn read_body(&mut self) -> Result<(), RecordError> {
        let Source::Stream(stream) = &mut self.source else {
            return Ok(());
        };
        let mut prefix = [0; 5];
        for len in 0..prefix.len() {
            let Ok(Some(byte)) = stream.byte() else {
                return Err(stream.error());
            };
            prefix[len] = byte;
            if byte < 0x80 || len == prefix.len() - 1 {
                let body_len = record_len(&mut Reader::new(&prefix[..=len]))?;
                return stream
                    .fill(body_len, &mut self.buffer)
                    .map_err(|_| stream.error());
            }
        }
        Ok(())
    }

    fn check_end(&mut self) -> Result<(), RecordError> {
        let codec = self.codec;
        match &mut self.source {
            Source::Plain(reader) if reader.remaining() == 0 => Ok(()),
            Source::Plain(_) => Err(RecordError::BatchTrailing),
            Source::Stream(stream) => match stream.byte() {
                Ok(None) => Ok(()),
                Ok(Some(_)) => Err(RecordError::BatchTrailing),
                Err(_) if stream.exceeded() => Err(RecordError::BatchTrailing),
                Err(_) => Err(RecordError::Decompress { codec }),
            },
        }
    }
}

impl Iterator for Records<'_> {
    type Item = Result<Record, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_ref()
            .map(|record| record.map(|record| record.to_owned()))
    }
}

#[inline(always)]
fn record_len(reader: &mut Reader<'_>) -> Result<usize, DecodeError> {
    usize::try_from(reader.varint()?).map_err(|_| DecodeError::NegativeLength)
}

#[inline(always)]
fn plain_body<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], DecodeError> {
    let len = record_len(reader)?;
    reader.take(len)
}

/// Reads the timestamp delta and offset delta at the start of a record.
#[inline(always)]
fn deltas(reader: &mut Reader<'_>) -> Result<(i64, i32), DecodeError> {
    let _attributes = reader.u8()?;
    Ok((reader.varlong()?, reader.varint()?))
}

#[inline(always)]
fn parse_body<'r>(header: &BatchHeader, body: &'r [u8]) -> Result<RecordRef<'r>, RecordError> {
    let mut reader = Reader::new(body);
    let (timestamp_delta, offset_delta) = deltas(&mut reader)?;
    let offset = header.base_offset.checked_add(i64::from(offset_delta));
    let offset = offset
        .filter(|_| offset_delta >= 0)
        .ok_or(RecordError::OffsetRange)?;
    let timestamp = timestamp(header, timestamp_delta);
    let fields_at = reader.position();
    let key = nullable_field(&mut reader)?;
    let value = nullable_field(&mut reader)?;
    let header_count = record_len(&mut reader)?;
    let headers_at = reader.position();
    if header_count > reader.remaining() / 2 {
        let count = header_count;
        return Err(DecodeError::CountBeyondBody { count }.into());
    }
    for _ in 0..header_count {
        self::header(&mut reader)?;
    }
    if reader.remaining() > 0 {
        return Err(RecordError::RecordTrailing {
            trailing: reader.remaining(),
        });
    }
    Ok(RecordRef {
        offset,
        offset_delta,
        timestamp,
        body,
        fields_at,
        key,
        value,
        headers_at,
        header_count,
    })
}

#[inline]
fn timestamp(header: &BatchHeader, delta: i64) -> i64 {
    match header.timestamp_type() {
        TimestampType::LogAppendTime => header.max_timestamp,
        TimestampType::CreateTime => header.base_timestamp.wrapping_add(delta),
    }
}

#[inline(always)]
fn field(reader: &mut Reader<'_>, len: usize) -> Result<Range<usize>, DecodeError> {
    let start = reader.position();
    reader.take(len)?;
    Ok(start..start + len)
}

#[inline(always)]
fn nullable_field(reader: &mut Reader<'_>) -> Result<Option<Range<usize>>, DecodeError> {
    match reader.varint()? {
        -1 => Ok(None),
        len => {
            let len = usize::try_from(len).map_err(|_| DecodeError::NegativeLength)?;
            field(reader, len).map(Some)
        }
    }
}

#[inline(always)]
fn header(reader: &mut Reader<'_>) -> Result<(Range<usize>, Option<Range<usize>>), DecodeError> {
    let key_len = record_len(reader)?;
    Ok((field(reader, key_len)?, nullable_field(reader)?))
}
