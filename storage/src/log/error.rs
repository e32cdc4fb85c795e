//! The errors of a log, grouped by how the caller can respond.

use std::io;

use ottla_protocol::batch::{BatchError, Compression};
use ottla_protocol::record::RecordError;
use ottla_protocol::types::{LeaderEpoch, Offset};
use thiserror::Error;

use super::producers::ProducerError;
use crate::disk::is_out_of_descriptors;

/// A log cannot be opened, flushed, truncated or closed.
#[derive(Debug, Error)]
pub enum LogError {
    #[error("{path}: {source}")]
    Io { path: String, source: io::Error },
    /// An earlier sync or clean-up failed. The files' content is unknown until a restart.
    #[error("the log is unusable after an earlier disk error and must be reopened")]
    Poisoned,
    #[error(
        "{path} is {size_bytes} bytes long, but a segment may have at most {}",
        i32::MAX
    )]
    SegmentTooLarge { path: String, size_bytes: u64 },
    #[error("{path}: no batch can be read at position {position}: {fault}")]
    Corrupt {
        path: String,
        position: u64,
        fault: Fault,
    },
    #[error("offset {offset} is outside {log_start_offset}..={log_end_offset}")]
    OffsetOutOfRange {
        offset: Offset,
        log_start_offset: Offset,
        log_end_offset: Offset,
    },
}

impl LogError {
    /// Whether the operation failed for lack of file descriptors. Nothing has changed, and it may
    /// be retried.
    pub fn is_out_of_descriptors(&self) -> bool {
        matches!(self, LogError::Io { source, .. } if is_out_of_descriptors(source))
    }

    pub(crate) fn io(path: impl Into<String>, source: io::Error) -> LogError {
        LogError::Io {
            path: path.into(),
            source,
        }
    }
}

/// Adds the affected path to the error of a disk operation.
pub(crate) trait AtPath<T> {
    fn at_path(self, path: &str) -> Result<T, LogError>;
}

impl<T> AtPath<T> for io::Result<T> {
    fn at_path(self, path: &str) -> Result<T, LogError> {
        self.map_err(|error| LogError::io(path, error))
    }
}

/// The kind of corruption at a position in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Fault {
    #[error(transparent)]
    Batch(BatchError),
    #[error("the batch extends beyond the end of the file")]
    CutOff,
    #[error("the checksum does not match")]
    Crc,
    #[error("the offsets are not increasing, are outside the segment, or overflow")]
    Offsets,
    #[error("the leader epoch decreases")]
    Epoch,
}

impl From<BatchError> for Fault {
    fn from(error: BatchError) -> Fault {
        match error {
            BatchError::Crc => Fault::Crc,
            error => Fault::Batch(error),
        }
    }
}

/// The reason why a batch was not appended. The log is unchanged.
#[derive(Debug, Error)]
pub enum AppendError {
    #[error("the batch has {size_bytes} bytes, at most {max_bytes} are allowed")]
    MessageTooLarge { size_bytes: usize, max_bytes: u32 },
    #[error("the batch has {size_bytes} bytes, a segment holds at most {max_bytes}")]
    RecordListTooLarge { size_bytes: usize, max_bytes: u32 },
    #[error("after recompression with the topic's codec, the batch would exceed {max_bytes} bytes")]
    RecompressedTooLarge { max_bytes: usize },
    #[error("the batch cannot be recompressed with the topic's codec, {}", codec.name())]
    Recompression { codec: Compression },
    #[error("invalid record batch: {0}")]
    InvalidRecord(InvalidRecord),
    #[error(transparent)]
    BadRecords(Box<BadRecords>),
    #[error("timestamp {timestamp} is outside the allowed range around the broker's time")]
    InvalidTimestamp { timestamp: i64 },
    #[error("zstd needs Produce version 7 or later")]
    UnsupportedCompression,
    #[error(transparent)]
    Producer(#[from] ProducerError),
    #[error("leader epoch {got} is older than the log's latest epoch {current}")]
    LeaderEpoch {
        got: LeaderEpoch,
        current: LeaderEpoch,
    },
    #[error("offset {got} does not follow the log end offset {log_end_offset}")]
    OffsetNotDense { got: Offset, log_end_offset: Offset },
    #[error("the log cannot grow beyond the largest offset")]
    OffsetsExhausted,
    #[error(transparent)]
    Log(#[from] LogError),
}

/// The log validation rule that a client's batch violates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum InvalidRecord {
    #[error("the base offset must be 0")]
    BaseOffset,
    #[error("the record count does not match the offsets")]
    Count,
    #[error("clients must not write control batches")]
    Control,
    #[error("a control batch must have exactly one record, uncompressed")]
    ControlRecords,
    #[error("a batch with a producer id needs an epoch and a sequence")]
    Sequence,
    #[error("only the broker may set log append time")]
    LogAppendTime,
    #[error("unknown compression codec")]
    Codec,
    #[error("record {index}: {error}")]
    Record { index: u32, error: RecordError },
}

impl InvalidRecord {
    /// Returns the index of the invalid record, for `record_errors` in the Produce response.
    pub fn record_index(&self) -> Option<u32> {
        match self {
            InvalidRecord::Record { index, .. } => Some(*index),
            _ => None,
        }
    }
}

/// The records of a well-formed batch that violate a rule. A single one causes the batch to be
/// rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Error)]
#[error(
    "{total} records of the batch are refused, among them {}",
    listed.iter().take(3).map(|bad| format!("record {}: {}", bad.index, bad.rule))
        .collect::<Vec<_>>().join("; ")
)]
pub struct BadRecords {
    pub total: u32,
    /// The first invalid records, up to a fixed number.
    pub listed: Vec<BadRecord>,
    /// Whether any of the invalid records has an invalid timestamp.
    pub timestamps: bool,
}

/// One invalid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadRecord {
    /// The record's index in the batch.
    pub index: u32,
    pub rule: RecordRule,
}

/// The rule that a single record breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RecordRule {
    #[error("a compacted topic cannot accept a record without a key")]
    KeyMissing,
    #[error("only the broker may set log append time")]
    AppendTime,
    #[error("the record has {size_bytes} bytes, and max.decompressed.message.bytes is {max}")]
    TooLarge { size_bytes: usize, max: usize },
    #[error("timestamp {timestamp} is outside [{oldest}, {youngest}]")]
    Timestamp {
        timestamp: i64,
        oldest: i64,
        youngest: i64,
    },
}

/// The reason why a read failed.
#[derive(Debug, Error)]
pub enum ReadError {
    #[error("offset {offset} is outside {log_start_offset}..={log_end_offset}")]
    OffsetOutOfRange {
        offset: Offset,
        log_start_offset: Offset,
        log_end_offset: Offset,
    },
    #[error("{path}: damaged at {position}: {fault}")]
    Corrupt {
        path: String,
        position: u64,
        fault: Fault,
    },
    #[error("{path}: {source}")]
    Io { path: String, source: io::Error },
}

impl From<LogError> for ReadError {
    fn from(error: LogError) -> ReadError {
        match error {
            LogError::Io { path, source } => ReadError::Io { path, source },
            LogError::Corrupt {
                path,
                position,
                fault,
            } => ReadError::Corrupt {
                path,
                position,
                fault,
            },
            LogError::OffsetOutOfRange {
                offset,
                log_start_offset,
                log_end_offset,
            } => ReadError::OffsetOutOfRange {
                offset,
                log_start_offset,
                log_end_offset,
            },
            other @ (LogError::Poisoned | LogError::SegmentTooLarge { .. }) => ReadError::Io {
                path: String::new(),
                source: io::Error::other(other),
            },
        }
    }
}
