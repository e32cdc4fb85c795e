//! Parses the arrays of topics and partitions in Produce and Fetch requests into flat vectors.
//!
//! Topic names are stored as positions in the request body. The allocations stay within
//! [`Budget::allowed_bytes`].

use std::ops::Range;

use crate::error::DecodeError;
use crate::guard::Budget;
use crate::types::TopicId;
use crate::wire::Reader;

/// The minimum encoded size of a topic: an empty name and no partitions.
const TOPIC_MIN_BYTES: usize = 2;

/// One topic of a request, identified by name up to version 12 and by id from version 13.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestTopic {
    name_at: u32,
    name_len: u32,
    pub topic_id: TopicId,
    first_partition: u32,
    partition_count: u32,
}

impl RequestTopic {
    /// Returns the name, which is empty if the topic is given by id. `body` must be the body that
    /// the request was parsed from.
    pub fn name<'b>(&self, body: &'b [u8]) -> &'b str {
        let start = self.name_at as usize;
        text(body, start..start + self.name_len as usize)
    }

    pub fn partition_count(&self) -> usize {
        self.partition_count as usize
    }

    /// Returns this topic's part of the vector that holds the partitions of all topics.
    pub(crate) fn partitions_in<'p, P>(&self, all: &'p [P]) -> &'p [P] {
        let first = self.first_partition as usize;
        &all[first..first + self.partition_count()]
    }
}

/// Returns the string at `range`, which was validated during parsing. Returns an empty string if
/// the range is not valid text in `body`.
pub(crate) fn text(body: &[u8], range: Range<usize>) -> &str {
    body.get(range)
        .and_then(|bytes| std::str::from_utf8(bytes).ok())
        .unwrap_or_default()
}

/// Parses the topic arrays of one request, and checks each allocation against the request's budget
/// before it is made.
pub(crate) struct TopicParser {
    flexible: bool,
    by_id: bool,
    allowed: u64,
    needed: u64,
    elements: usize,
    elements_max: u32,
}

impl TopicParser {
    pub(crate) fn new(body_bytes: usize, flexible: bool, by_id: bool) -> TopicParser {
        let budget = Budget::default();
        TopicParser {
            flexible,
            by_id,
            allowed: budget.allowed_bytes(body_bytes),
            needed: 0,
            elements: 0,
            elements_max: budget.elements_max,
        }
    }

    /// Reads one array of topics into `topics`, and all their partitions into `partitions`.
    pub(crate) fn parse<'a, P>(
        &mut self,
        reader: &mut Reader<'a>,
        topics: &mut Vec<RequestTopic>,
        partitions: &mut Vec<P>,
        partition_min_bytes: usize,
        parse_partition: impl Fn(&mut Reader<'a>) -> Result<P, DecodeError>,
    ) -> Result<(), DecodeError> {
        let topic_count = reader.array_len(self.flexible, TOPIC_MIN_BYTES)?;
        self.charge(topic_count, size_of::<RequestTopic>())?;
        topics.reserve_exact(topic_count);
        for _ in 0..topic_count {
            let (topic_id, name_len) = if self.by_id {
                (reader.topic_id()?, 0)
            } else {
                (TopicId::ZERO, reader.string(self.flexible)?.len() as u32)
            };
            let name_at = reader.position() as u32 - name_len;
            let count = reader.array_len(self.flexible, partition_min_bytes)?;
            // A vector that grows by doubling may allocate twice the capacity that it needs.
            self.charge(count, 2 * size_of::<P>())?;
            let first_partition = partitions.len() as u32;
            partitions.reserve(count);
            for _ in 0..count {
                partitions.push(parse_partition(reader)?);
            }
            if self.flexible {
                reader.skip_tagged_fields()?;
            }
            topics.push(RequestTopic {
                name_at,
                name_len,
                topic_id,
                first_partition,
                partition_count: count as u32,
            });
        }
        Ok(())
    }

    fn charge(&mut self, count: usize, size: usize) -> Result<(), DecodeError> {
        self.elements += count;
        if self.elements > self.elements_max as usize {
            return Err(DecodeError::TooManyElements {
                max: self.elements_max,
            });
        }
        self.needed += (count * size) as u64;
        if self.needed > self.allowed {
            let needed = self.needed;
            let allowed = self.allowed;
            return Err(DecodeError::MemoryBudget { needed, allowed });
        }
        Ok(())
    }
}
