//! The records of `__transaction_state`, in Kafka's format (TransactionLogKey and
//! TransactionLogValue) so that existing tools can read the topic. The log is untrusted, so
//! allocations are bounded by the size of the record.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use ottla_protocol::error::DecodeError;
use ottla_protocol::types::ProducerId;
use ottla_protocol::wire::{
    Reader, put_array_len, put_no_tags, put_null_array, put_string, put_unsigned_varint,
};

use super::{Generation, Producer};
use crate::records::RecordError;

const KEY_VERSION: i16 = 0;
/// The value version that is written. Version 0 has neither compact fields nor tagged fields.
const VALUE_VERSION: i16 = 1;

const PREVIOUS_PRODUCER_ID_TAG: u32 = 0;
const NEXT_PRODUCER_ID_TAG: u32 = 1;
const GENERATION_TAG: u32 = 2;
/// The transaction version of a client that gets a new epoch for each transaction.
const IMPLICIT: i16 = 2;

/// Kafka's transaction states, with the numbers used in the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum State {
    /// The producer has not started a transaction yet.
    Empty = 0,
    Ongoing = 1,
    PrepareCommit = 2,
    PrepareAbort = 3,
    CompleteCommit = 4,
    CompleteAbort = 5,
    Dead = 6,
}

impl State {
    pub const ALL: [State; 7] = [
        State::Empty,
        State::Ongoing,
        State::PrepareCommit,
        State::PrepareAbort,
        State::CompleteCommit,
        State::CompleteAbort,
        State::Dead,
    ];

    pub fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::Ongoing => "Ongoing",
            State::PrepareCommit => "PrepareCommit",
            State::PrepareAbort => "PrepareAbort",
            State::CompleteCommit => "CompleteCommit",
            State::CompleteAbort => "CompleteAbort",
            State::Dead => "Dead",
        }
    }

    /// Returns true if the outcome is decided and the transaction markers are being written.
    pub fn is_prepared(self) -> bool {
        matches!(self, State::PrepareCommit | State::PrepareAbort)
    }

    /// Returns true if no transaction is open or being completed.
    pub fn is_at_rest(self) -> bool {
        !self.is_prepared() && self != State::Ongoing
    }
}

/// Partitions by topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitions(pub BTreeMap<String, BTreeSet<i32>>);

impl Partitions {
    pub fn one(topic: &str, partition: i32) -> Partitions {
        Partitions(BTreeMap::from([(
            topic.to_owned(),
            BTreeSet::from([partition]),
        )]))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, i32)> {
        let topics = self.0.iter();
        topics.flat_map(|(topic, all)| all.iter().map(move |index| (topic.as_str(), *index)))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains_all(&self, others: &Partitions) -> bool {
        let mut topics = others.0.iter();
        topics.all(|(topic, all)| {
            self.0
                .get(topic)
                .is_some_and(|known| known.is_superset(all))
        })
    }

    pub fn add(&mut self, others: &Partitions) {
        for (topic, all) in &others.0 {
            self.0.entry(topic.clone()).or_default().extend(all);
        }
    }
}

/// The stored state of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionValue {
    pub producer: Producer,
    /// The previous producer id if its epochs were exhausted, otherwise `NONE`.
    pub previous_producer_id: ProducerId,
    /// The producer id to use once the transaction has ended, or `NONE` to keep the current one.
    pub next_producer_id: ProducerId,
    pub timeout_ms: i32,
    pub state: State,
    pub partitions: Partitions,
    pub updated_ms: i64,
    /// The start time of the last transaction, or -1 before the first.
    pub started_ms: i64,
    pub generation: Generation,
}

impl TransactionValue {
    pub fn times_out_ms(&self) -> i64 {
        self.started_ms.saturating_add(i64::from(self.timeout_ms))
    }
}

/// One record of the topic; a value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionRecord {
    pub id: String,
    pub value: Option<TransactionValue>,
}

impl TransactionRecord {
    pub fn encode(&self) -> (Bytes, Option<Bytes>) {
        let mut key = BytesMut::new();
        key.put_i16(KEY_VERSION);
        put_string(&mut key, false, &self.id);
        (key.freeze(), self.value.as_ref().map(encode_value))
    }

    /// Decodes a record. Returns `None` for a key version that this release does not know.
    pub fn decode(
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<Option<TransactionRecord>, RecordError> {
        let mut reader = Reader::new(key);
        if reader.i16()? != KEY_VERSION {
            return Ok(None);
        }
        Ok(Some(TransactionRecord {
            id: reader.string(false)?.to_owned(),
            value: value.map(decode_value).transpose()?,
        }))
    }
}

fn encode_value(value: &TransactionValue) -> Bytes {
    let mut buf = BytesMut::new();
    buf.put_i16(VALUE_VERSION);
    buf.put_i64(value.producer.id.0);
    buf.put_i16(value.producer.epoch);
    buf.put_i32(value.timeout_ms);
    buf.put_i8(value.state as i8);
    if value.state == State::Empty {
        put_null_array(&mut buf, true);
    } else {
        put_array_len(&mut buf, true, value.partitions.0.len());
    }
    for (topic, partitions) in &value.partitions.0 {
        put_string(&mut buf, true, topic);
        put_array_len(&mut buf, true, partitions.len());
        partitions.iter().for_each(|index| buf.put_i32(*index));
        put_no_tags(&mut buf, true);
    }
    buf.put_i64(value.updated_ms);
    buf.put_i64(value.started_ms);
    let mut tags: Vec<(u32, Vec<u8>)> = Vec::new();
    let ids = [
        (PREVIOUS_PRODUCER_ID_TAG, value.previous_producer_id),
        (NEXT_PRODUCER_ID_TAG, value.next_producer_id),
    ];
    for (tag, id) in ids.into_iter().filter(|(_, id)| id.is_some()) {
        tags.push((tag, id.0.to_be_bytes().to_vec()));
    }
    if value.generation == Generation::Implicit {
        tags.push((GENERATION_TAG, IMPLICIT.to_be_bytes().to_vec()));
    }
    put_unsigned_varint(&mut buf, tags.len() as u32);
    for (tag, bytes) in tags {
        put_unsigned_varint(&mut buf, tag);
        put_unsigned_varint(&mut buf, bytes.len() as u32);
        buf.put_slice(&bytes);
    }
    buf.freeze()
}

fn decode_value(bytes: &[u8]) -> Result<TransactionValue, RecordError> {
    let mut reader = Reader::new(bytes);
    let version = reader.i16()?;
    if !(0..=VALUE_VERSION).contains(&version) {
        return Err(RecordError::ValueVersion { version });
    }
    let flexible = version >= 1;
    let producer = Producer {
        id: ProducerId(reader.i64()?),
        epoch: reader.i16()?,
    };
    let timeout_ms = reader.i32()?;
    let state = reader.i8()?;
    let state = State::ALL.into_iter().find(|known| *known as i8 == state);
    let mut value = TransactionValue {
        producer,
        previous_producer_id: ProducerId::NONE,
        next_producer_id: ProducerId::NONE,
        timeout_ms,
        state: state.ok_or(RecordError::UnknownState)?,
        partitions: decode_partitions(&mut reader, flexible)?,
        updated_ms: reader.i64()?,
        started_ms: reader.i64()?,
        generation: Generation::Explicit,
    };
    if flexible {
        reader.tagged_fields(|tag, field| {
            match tag {
                PREVIOUS_PRODUCER_ID_TAG => value.previous_producer_id = ProducerId(field.i64()?),
                NEXT_PRODUCER_ID_TAG => value.next_producer_id = ProducerId(field.i64()?),
                GENERATION_TAG if field.i16()? >= IMPLICIT => {
                    value.generation = Generation::Implicit;
                }
                _ => {}
            }
            Ok(())
        })?;
    }
    Ok(value)
}

/// The minimum size of a topic: an empty name and an empty partition list.
const TOPIC_MIN_BYTES: usize = 2;

fn decode_partitions(reader: &mut Reader<'_>, flexible: bool) -> Result<Partitions, RecordError> {
    let mut partitions = Partitions::default();
    // The array is null before the first transaction.
    let topics = reader.bytes_len(flexible)?.unwrap_or(0);
    if topics > reader.remaining() / TOPIC_MIN_BYTES {
        return Err(DecodeError::CountBeyondBody { count: topics }.into());
    }
    for _ in 0..topics {
        let topic = reader.string(flexible)?.to_owned();
        let indexes = partitions.0.entry(topic).or_default();
        for _ in 0..reader.array_len(flexible, size_of::<i32>())? {
            indexes.insert(reader.i32()?);
        }
        if flexible {
            reader.skip_tagged_fields()?;
        }
    }
    Ok(partitions)
}
