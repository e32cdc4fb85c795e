//! The newtypes that all crates use for Kafka's numbers and ids.
//!
//! A newtype exists where two numbers could be swapped by mistake (an offset and a producer id are
//! both `i64`). Producer epochs and sequence numbers stay plain integers. All types are `Copy`,
//! ordered and hashable, and print as in Kafka. Arithmetic on offsets is checked: an offset near
//! `i64::MAX` can come from a damaged file or a malicious client, and must not wrap silently.

use std::fmt;
use std::ops::{Add, Sub};
use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// A position in a partition's log.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Offset(pub i64);

impl Offset {
    /// The first offset of every log.
    pub const ZERO: Offset = Offset(0);

    /// Adds `delta`, or returns `None` on overflow. Use it for untrusted offsets.
    #[inline]
    pub fn checked_add(self, delta: i64) -> Option<Offset> {
        self.0.checked_add(delta).map(Offset)
    }

    /// Returns the next offset, saturating at `i64::MAX`.
    pub fn next(self) -> Offset {
        Offset(self.0.saturating_add(1))
    }
}

impl Add<i64> for Offset {
    type Output = Offset;

    /// Panics on overflow. Use [`Offset::checked_add`] for untrusted numbers.
    fn add(self, delta: i64) -> Offset {
        Offset(
            self.0
                .checked_add(delta)
                .expect("offset arithmetic overflowed"),
        )
    }
}

impl Sub for Offset {
    type Output = i64;

    /// Panics on overflow, which two offsets >= 0 cannot cause.
    fn sub(self, other: Offset) -> i64 {
        self.0
            .checked_sub(other.0)
            .expect("offset arithmetic overflowed")
    }
}

/// A partition's leader epoch, which increases with each new leader. Every batch records the epoch
/// in which it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaderEpoch(pub i32);

impl LeaderEpoch {
    /// The value for a leader epoch that is unknown or not given.
    pub const NONE: LeaderEpoch = LeaderEpoch(-1);
}

/// Identifies an idempotent or transactional producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProducerId(pub i64);

impl ProducerId {
    /// The producer id in batches from a non-idempotent producer.
    pub const NONE: ProducerId = ProducerId(-1);

    /// True if the batch belongs to an idempotent producer.
    pub fn is_some(self) -> bool {
        self.0 >= 0
    }
}

/// A broker of the cluster (Kafka's `node.id`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BrokerId(pub i32);

impl BrokerId {
    /// No broker: a partition without leader, a request from a consumer.
    pub const NONE: BrokerId = BrokerId(-1);
}

macro_rules! display_number {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}
display_number!(Offset, LeaderEpoch, ProducerId, BrokerId);

/// The identity of a topic: a topic deleted and created again has another id.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TopicId(pub Uuid);

impl TopicId {
    /// The null id, used in requests that identify the topic by name.
    pub const ZERO: TopicId = TopicId(Uuid::nil());

    /// True for [`TopicId::ZERO`].
    pub fn is_zero(self) -> bool {
        self.0.is_nil()
    }

    /// Returns the topic's creation time, which Ottla's version 7 UUIDs contain. The ids of Kafka
    /// and of earlier releases are version 4 UUIDs, which have no time.
    pub fn created_ms(self) -> Option<i64> {
        (self.0.get_version_num() == 7).then(|| (self.0.as_u128() >> 80) as i64)
    }

    /// Parses the 22 characters that [`fmt::Display`] prints.
    pub fn parse(text: &str) -> Option<TopicId> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        Uuid::from_slice(&bytes).ok().map(TopicId)
    }
}

/// Kafka's form: url-safe base64 of the sixteen bytes, without padding.
impl fmt::Display for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&BASE64_URL_SAFE_NO_PAD.encode(self.0))
    }
}

impl fmt::Debug for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TopicId({self})")
    }
}

/// One partition of one topic, by name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    pub topic: Arc<str>,
    pub partition: i32,
}

impl TopicPartition {
    pub fn new(topic: impl Into<Arc<str>>, partition: i32) -> TopicPartition {
        TopicPartition {
            topic: topic.into(),
            partition,
        }
    }
}

/// Kafka's form, also the name of the partition's directory: `topic-0`.
impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_ids_print_as_kafka_prints_them() {
        assert_eq!(TopicId::ZERO.to_string(), "AAAAAAAAAAAAAAAAAAAAAA");
        assert_eq!(
            TopicId(Uuid::from_u128(1)).to_string(),
            "AAAAAAAAAAAAAAAAAAAAAQ"
        );
        let id = TopicId(Uuid::from_u128(0x4f41_4e5f_5f5f_2d2d_fbef_be00_0102_0304));
        assert_eq!(id.to_string(), "T0FOX19fLS37774AAQIDBA");
    }

    #[test]
    fn topic_ids_survive_print_and_parse() {
        for bits in [0, 1, u128::MAX, 0x0123_4567_89ab_cdef_0011_2233_4455_6677] {
            let id = TopicId(Uuid::from_u128(bits));
            assert_eq!(TopicId::parse(&id.to_string()), Some(id));
        }
        assert_eq!(TopicId::parse("too short"), None);
        assert_eq!(TopicId::parse("AAAAAAAAAAAAAAAAAAAAAB"), None);
        assert_eq!(TopicId::parse("AAAAAAAAAAAAAAAAAAAA+A"), None);
    }

    #[test]
    fn offset_arithmetic_is_checked() {
        assert_eq!(Offset(5) + 3, Offset(8));
        assert_eq!(Offset(5) - Offset(8), -3);
        assert_eq!(Offset(i64::MAX).checked_add(1), None);
        assert_eq!(Offset(i64::MAX).next(), Offset(i64::MAX));
    }
}
