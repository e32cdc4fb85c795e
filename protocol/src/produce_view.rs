//! A hand-written, zero-copy parser for the Produce request, which finds the position of each
//! partition's records.
//!
//! A view stores positions in the request body in two flat, reusable vectors. It does not inspect
//! the record bytes. Its allocations stay within [`crate::guard::Budget::allowed_bytes`].

use std::ops::Range;

use crate::error::DecodeError;
use crate::private_tags::{EXPECTED_END_TAG, ORDERS_TAG, SEEN_RECORDS_TAG};
use crate::request_topics::{RequestTopic, TopicParser, text};
use crate::types::Offset;
use crate::wire::Reader;

/// The API key of Produce.
pub const PRODUCE_KEY: i16 = 0;
const FLEXIBLE_FROM: i16 = 9;
const TOPIC_ID_FROM: i16 = 13;
/// The minimum encoded size of a partition: its index and the length of its records.
const PARTITION_MIN_BYTES: usize = 5;

/// A parsed Produce request, versions 3 to 13.
#[derive(Clone, Debug, Default)]
pub struct ProduceView {
    pub acks: i16,
    pub timeout_ms: i32,
    /// The log end offset that the partition must have for the append to succeed. See
    /// [`EXPECTED_END_TAG`].
    pub expected_end: Option<Offset>,
    /// The position in the body of the mirror operations, which are the value of [`ORDERS_TAG`].
    pub orders: Option<Range<usize>>,
    /// The position in the body of the value of [`SEEN_RECORDS_TAG`].
    pub seen_records: Option<Range<usize>>,
    transactional_id: Option<Range<usize>>,
    topics: Vec<RequestTopic>,
    partitions: Vec<ProducePartition>,
}

/// One partition of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducePartition {
    pub index: i32,
    records_at: u32,
    /// The length of the records, or `u32::MAX` if they are null.
    records_len: u32,
}

impl ProducePartition {
    /// Returns the position of the records in the body, or `None` for null. The ranges of a request
    /// are in ascending order.
    pub fn records(&self) -> Option<Range<usize>> {
        let start = self.records_at as usize;
        (self.records_len != u32::MAX).then(|| start..start + self.records_len as usize)
    }
}

impl ProduceView {
    pub fn parse(body: &[u8], version: i16) -> Result<ProduceView, DecodeError> {
        let mut view = ProduceView::default();
        view.parse_into(body, version)?;
        Ok(view)
    }

    /// Like [`ProduceView::parse`], but reuses the vectors of an earlier request.
    pub fn parse_into(&mut self, body: &[u8], version: i16) -> Result<(), DecodeError> {
        self.topics.clear();
        self.partitions.clear();
        if !(3..=TOPIC_ID_FROM).contains(&version) {
            return Err(DecodeError::UnsupportedVersion {
                key: PRODUCE_KEY,
                version,
            });
        }
        let flexible = version >= FLEXIBLE_FROM;
        let mut reader = Reader::new(body);
        self.transactional_id = reader.nullable_string(flexible)?.map(|id| {
            let end = reader.position();
            end - id.len()..end
        });
        self.acks = reader.i16()?;
        self.timeout_ms = reader.i32()?;
        let mut parser = TopicParser::new(body.len(), flexible, version >= TOPIC_ID_FROM);
        parser.parse(
            &mut reader,
            &mut self.topics,
            &mut self.partitions,
            PARTITION_MIN_BYTES,
            |reader| parse_partition(reader, flexible),
        )?;
        self.expected_end = None;
        self.orders = None;
        self.seen_records = None;
        if flexible {
            reader.tagged_fields_at(|tag, start, value| {
                if tag == EXPECTED_END_TAG {
                    self.expected_end = Some(Offset(value.i64()?));
                } else if tag == ORDERS_TAG {
                    self.orders = Some(start..start + value.remaining());
                } else if tag == SEEN_RECORDS_TAG {
                    self.seen_records = Some(start..start + value.remaining());
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    pub fn topics(&self) -> &[RequestTopic] {
        &self.topics
    }

    pub fn partitions(&self, topic: &RequestTopic) -> &[ProducePartition] {
        topic.partitions_in(&self.partitions)
    }

    /// The partitions of all topics, in order.
    pub fn all_partitions(&self) -> &[ProducePartition] {
        &self.partitions
    }

    /// Returns true if the request has a transactional id.
    pub fn is_transactional(&self) -> bool {
        self.transactional_id.is_some()
    }

    /// Returns the transactional id. `body` must be the body that the view was parsed from.
    pub fn transactional_id<'b>(&self, body: &'b [u8]) -> Option<&'b str> {
        self.transactional_id.clone().map(|range| text(body, range))
    }
}

fn parse_partition(
    reader: &mut Reader<'_>,
    flexible: bool,
) -> Result<ProducePartition, DecodeError> {
    let index = reader.i32()?;
    let len = reader.bytes_len(flexible)?;
    let records_at = reader.position() as u32;
    let records_len = match len {
        Some(len) => reader.take(len)?.len() as u32,
        None => u32::MAX,
    };
    if flexible {
        reader.skip_tagged_fields()?;
    }
    Ok(ProducePartition {
        index,
        records_at,
        records_len,
    })
}
