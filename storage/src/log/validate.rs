//! Log validation rules: the checks a batch must pass before it is appended, in the order in which
//! a client sees the errors.
//!
//! These are pure functions of the batch, the configuration and the current time. The CRC is not
//! checked here; the caller checks it before taking the partition lock. Records are not decoded
//! here either: `records.rs` scans a client's records before the lock is taken, and applies the
//! rules defined here.

use ottla_protocol::batch::{BatchError, BatchHeader, Compression, RecordBatch, TimestampType};
use ottla_protocol::record::{RecordHead, RewriteError};

use super::error::{AppendError, BadRecord, BadRecords, InvalidRecord, RecordRule};
use super::{LogConfig, Origin};

/// A missing timestamp, which is always allowed.
const NO_TIMESTAMP: i64 = -1;
/// The maximum number of invalid records listed per batch, which bounds the response size.
const BAD_RECORDS_LISTED: usize = 1_000;
/// The first Produce version that supports zstd.
const ZSTD_PRODUCE_VERSION: i16 = 7;

/// The facts collected while scanning the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordSummary {
    pub(crate) max_timestamp: i64,
    /// Each record's offset delta equals its index in the batch.
    pub(crate) is_dense: bool,
}

/// Validates a client's batch as far as possible without reading its records.
pub(crate) fn check_sent(
    batch: &RecordBatch,
    config: &LogConfig,
    produce_version: i16,
) -> Result<(), AppendError> {
    // This checks the codec as sent. A topic may be stored in zstd even if its producers do not
    // support it.
    if batch.header().compression() == Ok(Compression::Zstd)
        && produce_version < ZSTD_PRODUCE_VERSION
    {
        return Err(AppendError::UnsupportedCompression);
    }
    check(batch, config, Origin::Client)
}

/// Checks a batch that a leader is about to append.
pub(crate) fn check(
    batch: &RecordBatch,
    config: &LogConfig,
    origin: Origin,
) -> Result<(), AppendError> {
    let from_client = origin.is_client();
    let header = batch.header();
    header
        .compression()
        .map_err(|_| invalid(InvalidRecord::Codec))?;
    if from_client && header.base_offset.0 != 0 {
        return Err(invalid(InvalidRecord::BaseOffset));
    }
    check_size(batch.size_bytes(), config)?;
    check_header(header, from_client)
}

fn check_size(size_bytes: usize, config: &LogConfig) -> Result<(), AppendError> {
    if size_bytes > config.max_message_bytes as usize {
        let max_bytes = config.max_message_bytes;
        return Err(AppendError::MessageTooLarge {
            size_bytes,
            max_bytes,
        });
    }
    if size_bytes > config.segment_size_bytes as usize {
        let max_bytes = config.segment_size_bytes;
        return Err(AppendError::RecordListTooLarge {
            size_bytes,
            max_bytes,
        });
    }
    Ok(())
}

fn check_header(header: &BatchHeader, from_client: bool) -> Result<(), AppendError> {
    let dense = i64::from(header.last_offset_delta) + 1 == i64::from(header.record_count);
    if header.last_offset_delta < 0 || header.record_count <= 0 || !dense {
        return Err(invalid(InvalidRecord::Count));
    }
    if header.is_control() {
        if from_client {
            return Err(invalid(InvalidRecord::Control));
        }
        let plain = header.compression() == Ok(Compression::None);
        if header.record_count != 1 || !plain {
            return Err(invalid(InvalidRecord::ControlRecords));
        }
    }
    let sequenced = header.base_sequence >= 0 && header.producer_epoch >= 0;
    if from_client && header.producer_id.is_some() && !sequenced {
        return Err(invalid(InvalidRecord::Sequence));
    }
    Ok(())
}

/// Validates the timestamps in the header of a batch whose records are not scanned.
pub(crate) fn check_timestamps(
    header: &BatchHeader,
    config: &LogConfig,
    now_ms: i64,
) -> Result<(), AppendError> {
    // A client must not set the `LogAppendTime` timestamp type on any topic.
    if header.timestamp_type() == TimestampType::LogAppendTime {
        return Err(AppendError::InvalidTimestamp {
            timestamp: header.max_timestamp,
        });
    }
    if config.timestamp_type == TimestampType::LogAppendTime {
        return Ok(());
    }
    check_timestamp(header.base_timestamp, config, now_ms)?;
    check_timestamp(header.max_timestamp, config, now_ms)
}

fn check_timestamp(timestamp: i64, config: &LogConfig, now_ms: i64) -> Result<(), AppendError> {
    let (oldest, youngest) = bounds(config, now_ms);
    if timestamp == NO_TIMESTAMP || (oldest..=youngest).contains(&timestamp) {
        Ok(())
    } else {
        Err(AppendError::InvalidTimestamp { timestamp })
    }
}

fn bounds(config: &LogConfig, now_ms: i64) -> (i64, i64) {
    let oldest = now_ms.saturating_sub(config.timestamp_before_max_ms);
    let youngest = now_ms.saturating_add(config.timestamp_after_max_ms);
    (oldest, youngest)
}

/// The rules for individual records, and the records that violated them.
pub(crate) struct Rules {
    compacted: bool,
    /// The batch has the `LogAppendTime` timestamp type, which makes every record invalid.
    claimed: bool,
    /// The allowed timestamp range; `None` if the broker assigns timestamps.
    timestamps: Option<(i64, i64)>,
    size_bytes_max: usize,
    walked: RecordSummary,
    bad: BadRecords,
}

impl Rules {
    pub(crate) fn new(header: &BatchHeader, config: &LogConfig, now_ms: i64) -> Rules {
        let create_time = config.timestamp_type == TimestampType::CreateTime;
        let limit = config.max_decompressed_record_bytes;
        let limit = limit.filter(|_| header.compression() != Ok(Compression::None));
        Rules {
            compacted: config.compacted,
            size_bytes_max: limit.map_or(usize::MAX, |bytes| bytes as usize),
            claimed: header.timestamp_type() == TimestampType::LogAppendTime,
            timestamps: create_time.then(|| bounds(config, now_ms)),
            walked: RecordSummary {
                max_timestamp: NO_TIMESTAMP,
                is_dense: true,
            },
            bad: BadRecords::default(),
        }
    }

    #[inline]
    pub(crate) fn see(&mut self, head: &RecordHead) {
        let walked = &mut self.walked;
        walked.max_timestamp = walked.max_timestamp.max(head.timestamp);
        walked.is_dense &= i64::from(head.offset_delta) == i64::from(head.index);
        if let Some(rule) = self.broken(head) {
            self.note(head, rule);
        }
    }

    #[cold]
    fn note(&mut self, head: &RecordHead, rule: RecordRule) {
        self.bad.total += 1;
        self.bad.timestamps |=
            matches!(rule, RecordRule::Timestamp { .. } | RecordRule::AppendTime);
        if self.bad.listed.len() < BAD_RECORDS_LISTED {
            let index = head.index;
            self.bad.listed.push(BadRecord { index, rule });
        }
    }

    #[inline]
    fn broken(&self, head: &RecordHead) -> Option<RecordRule> {
        let timestamp = head.timestamp;
        if self.compacted && !head.has_key {
            return Some(RecordRule::KeyMissing);
        }
        if head.size_bytes > self.size_bytes_max {
            return Some(RecordRule::TooLarge {
                size_bytes: head.size_bytes,
                max: self.size_bytes_max,
            });
        }
        if self.claimed {
            return Some(RecordRule::AppendTime);
        }
        let (oldest, youngest) = self.timestamps?;
        let fine = timestamp == NO_TIMESTAMP || (oldest..=youngest).contains(&timestamp);
        (!fine).then_some(RecordRule::Timestamp {
            timestamp,
            oldest,
            youngest,
        })
    }

    /// Returns the result of validation, after the records have been read as far as possible.
    pub(crate) fn finish<T>(
        self,
        passed: Result<T, RewriteError>,
    ) -> Result<(T, RecordSummary), AppendError> {
        match passed {
            // The batch cannot be read to its end, so its contents are unknown.
            Err(RewriteError::Record { index, error }) => {
                Err(invalid(InvalidRecord::Record { index, error }))
            }
            _ if self.bad.total > 0 => Err(AppendError::BadRecords(Box::new(self.bad))),
            Err(RewriteError::TooLarge { max_bytes }) => {
                Err(AppendError::RecompressedTooLarge { max_bytes })
            }
            Err(RewriteError::Batch(BatchError::Compress { codec })) => {
                Err(AppendError::Recompression { codec })
            }
            Err(RewriteError::Batch(_)) => Err(invalid(InvalidRecord::Codec)),
            Ok(passed) => Ok((passed, self.walked)),
        }
    }
}

fn invalid(rule: InvalidRecord) -> AppendError {
    AppendError::InvalidRecord(rule)
}
