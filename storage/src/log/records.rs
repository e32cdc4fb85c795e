//! Log validation of the records in a client's batch, and recompression: Kafka's `LogValidator`.
//!
//! Readers, timestamp lookups and retention rely on the batch header, and a client's header cannot
//! be trusted. All records are therefore scanned, and a wrong maximum timestamp is corrected. The
//! only exception is a compressed batch from client software known to write correct batches: it is
//! not decompressed unless the topic needs information that is not in the header (keys, the oldest
//! timestamp, record sizes, strict validation). A batch is rewritten if it does not use the topic's
//! codec, or if some consumers could not read it.
//!
//! Validation may take milliseconds, so it runs before the partition lock is taken. A
//! [`RecordValidator`] is created from the log's configuration and can run on any thread; the
//! resulting batch is appended with [`super::Origin::Client`]. Recompression follows Kafka's rules.
//! A batch in the topic's codec is kept, whatever its level. Any other is rewritten with
//! consecutive offset deltas and the true maximum timestamp, keeping its producer, epoch, sequence
//! and transaction, and its new size must be within the limit. Memory is bounded by the codecs'
//! windows and the configured limits.

use std::sync::Arc;

use ottla_protocol::batch::{BatchHeader, Compression, RecordBatch, TimestampType};
use ottla_protocol::record::{
    Codec, RecordError, Records, has_few_keys, hash_keys, inspect, is_common, rewrite,
};

use super::error::AppendError;
use super::validate::{self, Rules};
use super::{Log, LogConfig, Validation};

/// Uncompressed batches up to this size are read and compressed in less than a millisecond.
const SHORT_BYTES: usize = 16 << 10;
/// Scanning this many records, or this many bytes with any record headers, takes about a
/// millisecond.
const WALKED_RECORDS: i32 = 50_000;
const WALKED_BYTES: usize = 2 << 20;
/// Snappy and LZ4 batches up to this size decompress in about a millisecond, because a byte expands
/// to at most 22 and 255 bytes respectively. Other codecs have no such bound. Handing a batch to
/// another thread costs several times more than decompressing one of this size.
const SHORT_COMPRESSED_BYTES: usize = 16 << 10;
/// Higher levels are many times slower than the default levels.
const SHORT_ZSTD_LEVEL_MAX: i32 = 9;

/// The properties of the producing client that affect validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    pub produce_version: i16,
    /// The client software is known to write correct compressed batches and batch headers.
    pub known: bool,
}

impl LogConfig {
    /// Returns the validator that client batches must pass before they are appended.
    pub fn record_validator(&self) -> RecordValidator {
        RecordValidator {
            config: Arc::new(self.clone()),
        }
    }
}

impl Log {
    /// Returns the validator for this log's configuration. If `last` has an equal one, the log
    /// shares its memory. Otherwise the new validator replaces `last`.
    pub fn share_validator(&mut self, last: &mut Arc<RecordValidator>) -> Arc<RecordValidator> {
        if last.config == self.config {
            self.config = Arc::clone(&last.config);
        } else {
            let config = Arc::clone(&self.config);
            *last = Arc::new(RecordValidator { config });
        }
        Arc::clone(last)
    }
}

/// Validates, and if necessary recompresses, the records of a batch.
#[derive(Debug)]
pub struct RecordValidator {
    config: Arc<LogConfig>,
}

impl RecordValidator {
    /// The codec to recompress the batch with, if any.
    fn target(&self, header: &BatchHeader) -> Option<Codec> {
        let source = header.compression();
        self.config
            .recompression
            .filter(|codec| source != Ok(codec.compression))
    }

    /// Whether the batch is appended as received, without decompressing its records.
    fn skips_records(&self, header: &BatchHeader, from: Sender) -> bool {
        from.known && !self.needs_records() && header.compression() != Ok(Compression::None)
    }

    /// Whether the topic has rules that cannot be checked from the batch header alone.
    fn needs_records(&self) -> bool {
        let config = &self.config;
        let limits_age = config.timestamp_type == TimestampType::CreateTime
            && config.timestamp_before_max_ms != i64::MAX;
        config.compacted
            || config.validation == Validation::Strict
            || limits_age
            || config.max_decompressed_record_bytes.is_some()
    }

    /// Whether validating the batch may take too long for a thread that has other work.
    pub fn is_long(&self, header: &BatchHeader, from: Sender) -> bool {
        let size_bytes = header.size_bytes();
        let Some(target) = self.target(header) else {
            return match header.compression() {
                Ok(Compression::None) => {
                    header.record_count > WALKED_RECORDS || size_bytes > WALKED_BYTES
                }
                _ if self.skips_records(header, from) => false,
                Ok(Compression::Snappy | Compression::Lz4) => size_bytes > SHORT_COMPRESSED_BYTES,
                _ => true,
            };
        };
        let slow = match target.compression {
            Compression::Zstd => target.level > SHORT_ZSTD_LEVEL_MAX,
            Compression::Lz4 => target.level != Codec::LZ4_LEVEL,
            _ => false,
        };
        slow || header.compression() != Ok(Compression::None) || size_bytes > SHORT_BYTES
    }

    /// The maximum decompressed size of the batch, which bounds the codec's memory use.
    pub fn plain_bytes_max(&self, batch: &RecordBatch) -> u64 {
        self.config.record_limits.for_compressed(batch.size_bytes())
    }

    /// Iterates over the records, for checks that are made outside the log.
    pub fn records<'a>(&self, batch: &'a RecordBatch) -> Result<Records<'a>, RecordError> {
        Records::of(batch.checked(), self.config.record_limits)
    }

    /// Validates the batch and its records, and returns the batch to append.
    pub fn run(
        &self,
        mut batch: RecordBatch,
        from: Sender,
        now_ms: i64,
    ) -> Result<RecordBatch, AppendError> {
        let config = &self.config;
        validate::check_sent(&batch, config, from.produce_version)?;
        let header = *batch.header();
        let mut target = self.target(&header);
        if target.is_none() {
            if self.skips_records(&header, from) {
                validate::check_timestamps(&header, config, now_ms)?;
                return Ok(batch);
            }
            let mut rules = Rules::new(&header, config, now_ms);
            let limits = config.record_limits;
            let passed = if config.compacted && has_few_keys(&header) {
                let hashes = hash_keys(batch.view(), limits, |head| rules.see(head));
                hashes.map(|hashes| batch.set_key_hashes(hashes))
            } else {
                inspect(batch.view(), limits, |head| rules.see(head))
            };
            let ((), walked) = rules.finish(passed)?;
            let codec = header.compression();
            let is_common = codec.is_ok_and(|codec| is_common(codec, batch.view().records()));
            if walked.is_dense && is_common {
                if config.timestamp_type == TimestampType::CreateTime
                    && walked.max_timestamp != header.max_timestamp
                {
                    batch.set_max_timestamp(walked.max_timestamp);
                }
                return Ok(batch);
            }
            target = codec.ok().map(Codec::of);
        }
        let Some(codec) = target else {
            return Ok(batch);
        };
        let mut rules = Rules::new(&header, config, now_ms);
        let limits = config.record_limits;
        let max_bytes = config.max_message_bytes as usize;
        let rewritten = rewrite(batch.view(), limits, codec, max_bytes, |head| {
            rules.see(head);
        });
        rules.finish(rewritten).map(|(new, _)| new)
    }
}

#[cfg(test)]
mod tests;
