//! The wire guard: validates a message's structure, without allocating, before it is decoded.
//!
//! kafka-protocol reserves memory for any element count that a peer claims, and a failed allocation
//! aborts the process. No body therefore reaches its decoders until [`check_request`] or
//! [`check_response`] has accepted it. The guard follows the shapes generated from Kafka's message
//! schemas. It rejects lengths that are negative or exceed the body, counts that the remaining
//! bytes cannot hold, null where the schema does not allow it, strings that are not UTF-8, known
//! tags whose value does not match their size, and more elements or tagged fields than the
//! [`Budget`] allows. As in Kafka, tags may come in any order, and bytes after the last field are
//! ignored.
//!
//! The guard computes what decoding will allocate from the in-memory size of each array element,
//! and limits a frame of n bytes to 64 KiB + 8n. Real requests stay below that: a ListOffsets
//! partition takes 40 bytes in memory for 12 on the wire. The first 64 KiB cover about a thousand
//! elements of the worst kind. Beyond that, only arrays of thousands of very short names would be
//! rejected. A Metadata topic takes 72 bytes in memory for two bytes plus its name, which is why
//! brokers read that request in place ([`crate::metadata_view`]). A DescribeConfigs resource takes
//! about 90 for four bytes plus its name. Fetch and Produce have their own codecs with the same
//! limit.
//!
//! Invariant, tested with random and damaged messages of every API and version: the codec decodes
//! every message that the guard accepts, within the memory that the guard computed.

use crate::error::DecodeError;
use crate::wire::Reader;

pub mod sample;
mod shape;
mod shapes;
#[cfg(test)]
mod tests;
mod text;

use shape::{Array, Field, Item, Kind, Message};
use text::Rewrite;
pub(crate) use text::with_valid_text;

/// The limits for decoding one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The maximum total number of elements in all arrays of the message.
    pub elements_max: u32,
    /// The maximum number of tagged fields in one section.
    pub tagged_fields_max: u32,
    /// The memory that any message may use, regardless of its size.
    pub memory_floor_bytes: u64,
    /// The additional memory allowed per byte of the message.
    pub memory_per_byte: u64,
}

impl Default for Budget {
    fn default() -> Self {
        Budget {
            elements_max: 1_000_000,
            tagged_fields_max: crate::wire::MAX_TAGGED_FIELDS,
            memory_floor_bytes: 64 * 1024,
            memory_per_byte: 8,
        }
    }
}

impl Budget {
    /// Returns the memory that a body of this size may use once decoded.
    pub fn allowed_bytes(&self, body_bytes: usize) -> u64 {
        let per_byte = self.memory_per_byte.saturating_mul(body_bytes as u64);
        self.memory_floor_bytes.saturating_add(per_byte)
    }
}

/// An upper bound on the cost of decoding an accepted message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The total number of elements in all arrays.
    pub elements: u32,
    /// The bytes allocated, excluding the message's own struct.
    pub memory_bytes: u64,
}

/// Accepts a request's body if decoding it is safe and within the budget.
pub fn check_request(
    key: i16,
    version: i16,
    body: &[u8],
    budget: &Budget,
) -> Result<(), DecodeError> {
    measure_request(key, version, body, budget).map(drop)
}

/// Like [`check_request`], for the body of a response.
pub fn check_response(
    key: i16,
    version: i16,
    body: &[u8],
    budget: &Budget,
) -> Result<(), DecodeError> {
    measure_response(key, version, body, budget).map(drop)
}

/// Like [`check_request`], and returns the cost of decoding.
pub fn measure_request(
    key: i16,
    version: i16,
    body: &[u8],
    budget: &Budget,
) -> Result<Cost, DecodeError> {
    walk(shapes::REQUESTS, key, version, body, budget, None)
}

/// Like [`check_response`], and returns the cost of decoding.
pub fn measure_response(
    key: i16,
    version: i16,
    body: &[u8],
    budget: &Budget,
) -> Result<Cost, DecodeError> {
    walk(shapes::RESPONSES, key, version, body, budget, None)
}

fn find(messages: &'static [Message], key: i16) -> Option<&'static Message> {
    let index = messages
        .binary_search_by_key(&key, |message| message.key)
        .ok()?;
    Some(&messages[index])
}

fn walk<'a>(
    messages: &'static [Message],
    key: i16,
    version: i16,
    body: &'a [u8],
    budget: &Budget,
    rewrite: Option<&mut Rewrite<'a>>,
) -> Result<Cost, DecodeError> {
    let message = find(messages, key).ok_or(DecodeError::UnknownApi { key })?;
    if !crate::api::facts(key).is_some_and(|facts| facts.has_version(version)) {
        return Err(DecodeError::UnsupportedVersion { key, version });
    }
    let mut walk = Walk {
        reader: Reader::new(body),
        version,
        flexible: version >= message.flexible_from,
        elements_max: budget.elements_max,
        tagged_fields_max: budget.tagged_fields_max,
        allowed_bytes: budget.allowed_bytes(body.len()),
        cost: Cost::default(),
        rewrite,
    };
    walk.fields(message.fields)?;
    Ok(walk.cost)
}

/// The size of a B-tree leaf in the map of unknown tagged fields: eleven tags and values plus
/// links, rounded up.
const TAG_LEAF_BYTES: u64 = 448;
/// An upper bound on the memory for each further unknown tagged field. Ascending tags leave the
/// leaves half full, and inner nodes have at least five children.
const TAG_BYTES: u64 = 112;

struct Walk<'a, 'r> {
    reader: Reader<'a>,
    version: i16,
    flexible: bool,
    elements_max: u32,
    tagged_fields_max: u32,
    allowed_bytes: u64,
    cost: Cost,
    /// If set, invalid UTF-8 is replaced instead of rejected.
    rewrite: Option<&'r mut Rewrite<'a>>,
}

impl<'a> Walk<'a, '_> {
    fn fields(&mut self, fields: &'static [Field]) -> Result<(), DecodeError> {
        for field in fields {
            if field.tag.is_none() && field.versions.contains(self.version) {
                self.value(field)?;
            }
        }
        if self.flexible {
            self.tagged_fields(fields)
        } else {
            Ok(())
        }
    }

    fn value(&mut self, field: &'static Field) -> Result<(), DecodeError> {
        let nullable = field.nullable.contains(self.version);
        match field.kind {
            Kind::Fixed(size) => self.reader.take(size.into()).map(drop),
            Kind::String => self.string(nullable),
            Kind::Bytes => {
                let len = self.reader.bytes_len(self.flexible)?;
                self.skip(len, nullable).map(drop)
            }
            Kind::Struct(fields) => {
                if nullable {
                    match self.reader.i8()? {
                        1 => {}
                        -1 => return Ok(()),
                        found => return Err(DecodeError::StructMarker { found }),
                    }
                }
                self.fields(fields)
            }
            Kind::Array(ref array) => self.array(array, nullable),
        }
    }

    fn string(&mut self, nullable: bool) -> Result<(), DecodeError> {
        let start = self.reader.position();
        let len = self.reader.string_len(self.flexible)?;
        let bytes = self.skip(len, nullable)?;
        match (std::str::from_utf8(bytes), &mut self.rewrite) {
            (Ok(_), _) => Ok(()),
            (Err(_), None) => Err(DecodeError::InvalidUtf8),
            (Err(_), Some(rewrite)) => {
                rewrite.replace(start..self.reader.position(), bytes, self.flexible)
            }
        }
    }

    fn skip(&mut self, len: Option<usize>, nullable: bool) -> Result<&'a [u8], DecodeError> {
        match len {
            Some(len) => self.reader.take(len),
            None if nullable => Ok(&[]),
            None => Err(DecodeError::NullNotAllowed),
        }
    }

    fn array(&mut self, array: &'static Array, nullable: bool) -> Result<(), DecodeError> {
        let Some(count) = self.reader.bytes_len(self.flexible)? else {
            return if nullable {
                Ok(())
            } else {
                Err(DecodeError::NullNotAllowed)
            };
        };
        if count > self.reader.remaining() / usize::from(array.element_min_bytes) {
            return Err(DecodeError::CountBeyondBody { count });
        }
        let elements = self.cost.elements as usize + count;
        if elements > self.elements_max as usize {
            return Err(DecodeError::TooManyElements {
                max: self.elements_max,
            });
        }
        self.cost.elements = elements as u32;
        self.charge(count as u64 * u64::from(array.element_memory_bytes))?;
        for _ in 0..count {
            match array.item {
                Item::Fixed(size) => {
                    // Skip the whole array at once, because fixed-size elements need no validation.
                    return self.reader.take(count * usize::from(size)).map(drop);
                }
                Item::String => self.string(false)?,
                Item::Struct(fields) => self.fields(fields)?,
            }
        }
        Ok(())
    }

    fn charge(&mut self, bytes: u64) -> Result<(), DecodeError> {
        self.cost.memory_bytes += bytes;
        let needed = self.cost.memory_bytes;
        let allowed = self.allowed_bytes;
        if needed > allowed {
            Err(DecodeError::MemoryBudget { needed, allowed })
        } else {
            Ok(())
        }
    }

    fn tagged_fields(&mut self, fields: &'static [Field]) -> Result<(), DecodeError> {
        let count = self.reader.unsigned_varint()?;
        if count > self.tagged_fields_max {
            return Err(DecodeError::TooManyTaggedFields { count });
        }
        let mut unknown = 0u64;
        for _ in 0..count {
            let tag = self.reader.unsigned_varint()?;
            let size = self.reader.unsigned_varint()? as usize;
            match fields
                .iter()
                .find(|field| field.tag.is_some_and(|known| tag == known.into()))
            {
                Some(field) => self.known_tag(tag, size, field)?,
                None => {
                    self.reader.take(size)?;
                    self.charge(if unknown == 0 {
                        TAG_LEAF_BYTES
                    } else {
                        TAG_BYTES
                    })?;
                    unknown += 1;
                }
            }
        }
        Ok(())
    }

    fn known_tag(
        &mut self,
        tag: u32,
        size: usize,
        field: &'static Field,
    ) -> Result<(), DecodeError> {
        if !field.versions.contains(self.version) {
            return Err(DecodeError::TagVersion { tag });
        }
        // The codec reads the value and ignores the declared size, so the two must agree.
        let start = self.reader.position();
        self.value(field)?;
        if self.reader.position() - start != size {
            return Err(DecodeError::TagSize { tag });
        }
        Ok(())
    }
}
