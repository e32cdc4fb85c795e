//! What is done with the records of a client's batch before its log takes it.
//!
//! Readers, searches by time and retention rely on what a batch says of its records, and what a
//! client sends is a claim: so all records are walked, and a wrong maximum timestamp is corrected.
//! Only compressed batches of software that is known to write them right stay closed, unless the
//! topic wants to know what no header says (keys, the oldest time, strict validation). A batch that
//! is not in the topic's codec, or that not all consumers could read, is written anew.
//!
//! It may take milliseconds, so it happens before the partition's lock is taken: the work is made
//! from the log's configuration, carried out anywhere, and its batch appended with
//! [`super::Origin::Client`]. Recompression follows Kafka's rules: a batch in the topic's codec
//! stays as it is, whatever its level; any other is written anew with dense offset deltas and the
//! true maximum timestamp, for the same producer, epoch, sequence and transaction; and its new
//! size must fit. Memory is bounded by the codecs' windows and the limits of the configuration.

use ottla_protocol::batch::{BatchHeader, Compression, RecordBatch, TimestampType};
use ottla_protocol::record::{Codec, RecordError, Records, inspect, is_common, rewrite};

use super::error::AppendError;
use super::validate::{self, Rules};
use super::{LogConfig, Validation};

/// Plain records up to here are read and compressed in less than a millisecond.
const SHORT_BYTES: usize = 16 << 10;
/// So many are walked in about a millisecond, and so many bytes, whatever headers are in them.
const WALKED_RECORDS: i32 = 50_000;
const WALKED_BYTES: usize = 2 << 20;
/// Batches in snappy and LZ4 up to here are opened in about a millisecond, however far they expand:
/// a byte becomes 22 in the one and 255 in the other at most. Other codecs know no such bound. To
/// have somebody else open a batch costs several times more than to open one of this size.
const SHORT_OPENED_BYTES: usize = 16 << 10;
/// Levels above take many times longer than the default ones.
const SHORT_ZSTD_LEVEL_MAX: i32 = 9;

/// What matters about the client that sends a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    pub produce_version: i16,
    /// Its software is known to write compressed batches, and what their headers say, right.
    pub known: bool,
}

impl LogConfig {
    /// What is to be done with a client's batches before they are appended.
    pub fn record_work(&self) -> RecordWork {
        RecordWork {
            config: self.clone(),
        }
    }
}

/// The work on the records of one batch.
#[derive(Debug)]
pub struct RecordWork {
    config: LogConfig,
}

impl RecordWork {
    /// The codec that the batch must be brought into.
    fn target(&self, header: &BatchHeader) -> Option<Codec> {
        let source = header.compression();
        self.config
            .recompression
            .filter(|codec| source != Ok(codec.compression))
    }

    /// Whether a batch stays as it came, its records unseen.
    fn stays_closed(&self, header: &BatchHeader, from: Sender) -> bool {
        from.known && !self.asks_more() && header.compression() != Ok(Compression::None)
    }

    /// Whether the topic has rules that no header can answer for.
    fn asks_more(&self) -> bool {
        let config = &self.config;
        let limits_age = config.timestamp_type == TimestampType::CreateTime
            && config.timestamp_before_max_ms != i64::MAX;
        config.compacted || config.validation == Validation::Strict || limits_age
    }

    /// Whether it may keep a thread longer than one with other duties should be kept.
    pub fn is_long(&self, header: &BatchHeader, from: Sender) -> bool {
        let size_bytes = header.size_bytes();
        let Some(target) = self.target(header) else {
            return match header.compression() {
                Ok(Compression::None) => {
                    header.record_count > WALKED_RECORDS || size_bytes > WALKED_BYTES
                }
                _ if self.stays_closed(header, from) => false,
                Ok(Compression::Snappy | Compression::Lz4) => size_bytes > SHORT_OPENED_BYTES,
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

    /// How far the batch may expand; what a codec keeps in memory of it at most.
    pub fn plain_bytes_max(&self, batch: &RecordBatch) -> u64 {
        self.config.record_limits.for_compressed(batch.size_bytes())
    }

    /// For checks that a log knows nothing of.
    pub fn records<'a>(&self, batch: &'a RecordBatch) -> Result<Records<'a>, RecordError> {
        Records::open(batch.view(), self.config.record_limits)
    }

    /// Checks the batch and its records; answers the batch to append.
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
            if self.stays_closed(&header, from) {
                validate::check_timestamps(&header, config, now_ms)?;
                return Ok(batch);
            }
            let mut rules = Rules::new(&header, config, now_ms);
            let passed = inspect(batch.view(), config.record_limits, |head| rules.see(head));
            let ((), walked) = rules.verdict(passed)?;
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
        let (limits, max_bytes) = (config.record_limits, config.max_message_bytes as usize);
        let rewritten = rewrite(batch.view(), limits, codec, max_bytes, |head| {
            rules.see(head);
        });
        rules.verdict(rewritten).map(|(new, _)| new)
    }
}

#[cfg(test)]
mod tests;
