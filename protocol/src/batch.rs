//! Record batches (magic 2): the header, a borrowed view, and an owned batch.
//!
//! A batch has the same format on the wire and on disk, so it is never decoded and re-encoded. The
//! broker reads its 61-byte header, and overwrites the base offset and leader epoch in place; the
//! CRC covers neither. This module does not decode the records: `record.rs` does. Only magic 2 is
//! supported.
//!
//! The bytes may come from a client or from a damaged disk. [`RecordBatchView::parse`] checks only
//! the length and the magic, so that the caller decides in which order other errors are reported,
//! and when to pay for the CRC check. Only that check makes a [`CheckedBatch`] or a
//! [`RecordBatch`], and the records of a batch cannot be opened without it.

use std::ops::Deref;

use bytes::{Buf, Bytes, BytesMut};
use thiserror::Error;

use crate::types::{LeaderEpoch, Offset, ProducerId};

mod builder;
mod checksum;
pub use builder::BatchBuilder;
pub use checksum::checksum;

#[cfg(test)]
mod tests;

/// The size of the header, which is also the minimum size of a batch.
pub const BATCH_HEADER_BYTES: usize = 61;
/// The size of the base offset and batch length fields, which `batch_length` does not include.
pub const BATCH_PREFIX_BYTES: usize = 12;
/// The only supported batch format.
pub const MAGIC: i8 = 2;

const LEADER_EPOCH_AT: usize = 12;
const MAGIC_AT: usize = 16;
const CRC_AT: usize = 17;
/// The position of the attributes in the header. The CRC covers everything from this position on.
const ATTRIBUTES_AT: usize = 21;
const MAX_TIMESTAMP_AT: usize = 35;

const COMPRESSION_MASK: i16 = 0b111;
const LOG_APPEND_TIME_BIT: i16 = 1 << 3;
const TRANSACTIONAL_BIT: i16 = 1 << 4;
const CONTROL_BIT: i16 = 1 << 5;
const DELETE_HORIZON_BIT: i16 = 1 << 6;

/// Why bytes are not a record batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BatchError {
    #[error("the batch needs {needed} bytes, but only {available} are available")]
    Truncated { needed: usize, available: usize },
    #[error("the batch length {batch_length} is smaller than a batch header")]
    Length { batch_length: i32 },
    #[error("the batch has magic {magic}, only 2 is supported")]
    Magic { magic: i8 },
    #[error("{trailing} bytes follow the batch")]
    Trailing { trailing: usize },
    #[error("the batch is corrupt: its CRC does not match its contents")]
    Crc,
    #[error("compression codec {codec} does not exist")]
    Codec { codec: i16 },
    #[error("the batch is larger than {} bytes", i32::MAX)]
    TooLarge,
    #[error("compression with {} failed", codec.name())]
    Compress { codec: Compression },
}

/// How the records of a batch are compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Compression {
    #[default]
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl Compression {
    pub const ALL: [Compression; 5] = [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ];

    /// Returns the codec in the low bits of a batch's attributes.
    pub fn from_attributes(attributes: i16) -> Result<Compression, BatchError> {
        let codec = attributes & COMPRESSION_MASK;
        Self::ALL
            .get(codec as usize)
            .copied()
            .ok_or(BatchError::Codec { codec })
    }

    /// Returns the codec's name as used in `compression.type`.
    pub fn name(self) -> &'static str {
        match self {
            Compression::None => "none",
            Compression::Gzip => "gzip",
            Compression::Snappy => "snappy",
            Compression::Lz4 => "lz4",
            Compression::Zstd => "zstd",
        }
    }

    pub fn from_name(name: &str) -> Option<Compression> {
        Self::ALL.into_iter().find(|codec| codec.name() == name)
    }
}

/// Whether the producer or the broker set a record's timestamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TimestampType {
    #[default]
    CreateTime,
    LogAppendTime,
}

/// The decoded 61-byte batch header. It is untrusted: any value is possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    pub base_offset: Offset,
    /// The number of bytes after this field. The whole batch is twelve bytes larger.
    pub batch_length: i32,
    pub leader_epoch: LeaderEpoch,
    pub magic: i8,
    pub crc: u32,
    pub attributes: i16,
    pub last_offset_delta: i32,
    pub base_timestamp: i64,
    pub max_timestamp: i64,
    pub producer_id: ProducerId,
    pub producer_epoch: i16,
    pub base_sequence: i32,
    pub record_count: i32,
}

impl BatchHeader {
    fn read(bytes: &[u8; BATCH_HEADER_BYTES]) -> BatchHeader {
        let mut buf = &bytes[..];
        BatchHeader {
            base_offset: Offset(buf.get_i64()),
            batch_length: buf.get_i32(),
            leader_epoch: LeaderEpoch(buf.get_i32()),
            magic: buf.get_i8(),
            crc: buf.get_u32(),
            attributes: buf.get_i16(),
            last_offset_delta: buf.get_i32(),
            base_timestamp: buf.get_i64(),
            max_timestamp: buf.get_i64(),
            producer_id: ProducerId(buf.get_i64()),
            producer_epoch: buf.get_i16(),
            base_sequence: buf.get_i32(),
            record_count: buf.get_i32(),
        }
    }

    /// Parses and checks only the header, for when the records are not available.
    pub fn parse(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
        let available = bytes.len();
        if let Some(&magic) = bytes.get(MAGIC_AT)
            && magic as i8 != MAGIC
        {
            // Older formats have the magic at the same position, but a different header.
            return Err(BatchError::Magic { magic: magic as i8 });
        }
        let needed = BATCH_HEADER_BYTES;
        let header = bytes
            .first_chunk()
            .ok_or(BatchError::Truncated { needed, available })?;
        let header = BatchHeader::read(header);
        if header.batch_length < (BATCH_HEADER_BYTES - BATCH_PREFIX_BYTES) as i32 {
            return Err(BatchError::Length {
                batch_length: header.batch_length,
            });
        }
        Ok(header)
    }

    /// Returns the size of the whole batch, including the header.
    pub fn size_bytes(&self) -> usize {
        BATCH_PREFIX_BYTES + self.batch_length.max(0) as usize
    }

    /// The offset of the last record the batch was written with (compaction may have removed it).
    pub fn last_offset(&self) -> Offset {
        Offset(
            self.base_offset
                .0
                .saturating_add(i64::from(self.last_offset_delta)),
        )
    }

    pub fn compression(&self) -> Result<Compression, BatchError> {
        Compression::from_attributes(self.attributes)
    }

    #[inline]
    pub fn timestamp_type(&self) -> TimestampType {
        if self.attributes & LOG_APPEND_TIME_BIT != 0 {
            TimestampType::LogAppendTime
        } else {
            TimestampType::CreateTime
        }
    }

    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL_BIT != 0
    }

    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL_BIT != 0
    }

    /// True if the base timestamp is the time after which compaction may drop tombstones.
    pub fn has_delete_horizon(&self) -> bool {
        self.attributes & DELETE_HORIZON_BIT != 0
    }

    /// The sequence number of the last record; sequences wrap after `i32::MAX` to 0.
    pub fn last_sequence(&self) -> i32 {
        if self.base_sequence < 0 {
            return self.base_sequence;
        }
        let last = i64::from(self.base_sequence) + i64::from(self.last_offset_delta.max(0));
        (last % (i64::from(i32::MAX) + 1)) as i32
    }
}

/// A whole batch, borrowed from a possibly longer buffer.
#[derive(Clone, Copy, Debug)]
pub struct RecordBatchView<'a> {
    bytes: &'a [u8],
    header: BatchHeader,
}

impl<'a> RecordBatchView<'a> {
    /// Parses the batch at the start of `bytes`. Trailing bytes are allowed.
    pub fn parse(bytes: &'a [u8]) -> Result<RecordBatchView<'a>, BatchError> {
        let header = BatchHeader::parse(bytes)?;
        let needed = header.size_bytes();
        let available = bytes.len();
        let bytes = bytes
            .get(..needed)
            .ok_or(BatchError::Truncated { needed, available })?;
        Ok(RecordBatchView { bytes, header })
    }

    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the bytes of the whole batch.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the encoded records, which are one compressed block if the batch is compressed.
    pub fn records(&self) -> &'a [u8] {
        &self.bytes[BATCH_HEADER_BYTES..]
    }

    /// Verifies the CRC. This reads the whole batch, so it is not part of parsing.
    pub fn crc_is_valid(&self) -> bool {
        checksum(&self.bytes[ATTRIBUTES_AT..]) == self.header.crc
    }

    /// Verifies the CRC, and returns the proof of it.
    pub fn check(self) -> Result<CheckedBatch<'a>, BatchError> {
        if self.crc_is_valid() {
            Ok(CheckedBatch(self))
        } else {
            Err(BatchError::Crc)
        }
    }

    pub fn base_offset(&self) -> Offset {
        self.header.base_offset
    }

    pub fn last_offset(&self) -> Offset {
        self.header.last_offset()
    }

    pub fn compression(&self) -> Result<Compression, BatchError> {
        self.header.compression()
    }

    pub fn timestamp_type(&self) -> TimestampType {
        self.header.timestamp_type()
    }

    pub fn is_control(&self) -> bool {
        self.header.is_control()
    }

    pub fn is_transactional(&self) -> bool {
        self.header.is_transactional()
    }
}

/// A borrowed batch whose CRC matches. The CRC does not cover the base offset and the leader epoch.
#[derive(Clone, Copy, Debug)]
pub struct CheckedBatch<'a>(RecordBatchView<'a>);

impl<'a> Deref for CheckedBatch<'a> {
    type Target = RecordBatchView<'a>;

    fn deref(&self) -> &RecordBatchView<'a> {
        &self.0
    }
}

/// Exactly one owned batch, whose CRC matches. It often still shares the buffer of the frame in
/// which it arrived.
#[derive(Debug)]
pub struct RecordBatch {
    bytes: BytesMut,
    header: BatchHeader,
    key_hashes: Option<Box<[u64]>>,
}

impl RecordBatch {
    /// Wraps bytes that must contain exactly one batch, and verifies its CRC.
    pub fn from_bytes(bytes: BytesMut) -> Result<RecordBatch, BatchError> {
        let batch = RecordBatch::parse(bytes)?;
        if batch.view().crc_is_valid() {
            Ok(batch)
        } else {
            Err(BatchError::Crc)
        }
    }

    /// Wraps exactly one batch that this process has just encoded, and computes its CRC.
    pub fn with_new_crc(bytes: BytesMut) -> Result<RecordBatch, BatchError> {
        let mut batch = RecordBatch::parse(bytes)?;
        batch.update_crc();
        Ok(batch)
    }

    fn parse(bytes: BytesMut) -> Result<RecordBatch, BatchError> {
        let view = RecordBatchView::parse(&bytes)?;
        let trailing = bytes.len() - view.size_bytes();
        if trailing > 0 {
            return Err(BatchError::Trailing { trailing });
        }
        let header = *view.header();
        Ok(RecordBatch {
            bytes,
            header,
            key_hashes: None,
        })
    }

    pub fn view(&self) -> RecordBatchView<'_> {
        RecordBatchView {
            bytes: &self.bytes,
            header: self.header,
        }
    }

    /// Returns the batch without reading it again.
    pub fn checked(&self) -> CheckedBatch<'_> {
        CheckedBatch(self.view())
    }

    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Keeps the result of [`crate::record::hash_keys`], so that the records are read only once.
    pub fn set_key_hashes(&mut self, key_hashes: Vec<u64>) {
        self.key_hashes = Some(key_hashes.into());
    }

    pub fn key_hashes(&self) -> Option<&[u64]> {
        self.key_hashes.as_deref()
    }

    /// Sets the fields that the leader assigns. The CRC covers neither.
    pub fn stamp(&mut self, base_offset: Offset, leader_epoch: LeaderEpoch) {
        self.bytes[..8].copy_from_slice(&base_offset.0.to_be_bytes());
        self.bytes[LEADER_EPOCH_AT..MAGIC_AT].copy_from_slice(&leader_epoch.0.to_be_bytes());
        self.header.base_offset = base_offset;
        self.header.leader_epoch = leader_epoch;
    }

    /// Sets the header's maximum timestamp, and recomputes the CRC.
    pub fn set_max_timestamp(&mut self, max_timestamp: i64) {
        self.set_timestamps(self.header.attributes, max_timestamp);
    }

    /// Marks the batch as LogAppendTime with the broker's time, and recomputes the CRC.
    pub fn set_log_append_time(&mut self, now_ms: i64) {
        self.set_timestamps(self.header.attributes | LOG_APPEND_TIME_BIT, now_ms);
    }

    fn set_timestamps(&mut self, attributes: i16, max_timestamp: i64) {
        self.bytes[ATTRIBUTES_AT..][..2].copy_from_slice(&attributes.to_be_bytes());
        self.bytes[MAX_TIMESTAMP_AT..][..8].copy_from_slice(&max_timestamp.to_be_bytes());
        self.header.attributes = attributes;
        self.header.max_timestamp = max_timestamp;
        self.update_crc();
    }

    fn update_crc(&mut self) {
        let crc = checksum(&self.bytes[ATTRIBUTES_AT..]);
        self.bytes[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
        self.header.crc = crc;
    }

    /// Converts the batch to shared bytes for readers. They keep the original buffer allocated.
    pub fn freeze(self) -> Bytes {
        self.bytes.freeze()
    }

    pub fn into_bytes_mut(self) -> BytesMut {
        self.bytes
    }
}
