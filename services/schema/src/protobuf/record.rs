//! Encodes and decodes the part of a record after the schema id: the message indexes, followed by
//! the message.

use prost_reflect::prost::Message;
use prost_reflect::prost::encoding::{decode_varint, encode_varint};
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor, ReflectMessage, Value};

use super::field::Field;
use super::refuse;
use super::to_json::MAX_DEPTH;
use crate::Invalid;

/// The maximum number of message indexes. No message is nested more deeply.
const MAX_INDEXES: usize = 32;

/// Writes a message as JSON.
type Show = fn(&DynamicMessage) -> Result<String, Invalid>;

pub(super) fn decode(file: &FileDescriptor, payload: &[u8], show: Show) -> Result<String, Invalid> {
    show(&read(file, payload)?.0)
}

/// Returns the message, and the number of its bytes at the end of the payload.
fn read(file: &FileDescriptor, payload: &[u8]) -> Result<(DynamicMessage, usize), Invalid> {
    read_indexed(file, payload).or_else(|why| {
        // The kafkajs serializer writes no indexes, and uses the first message by default.
        let first = file.messages().next();
        let bare = first.and_then(|message| DynamicMessage::decode(message, payload).ok());
        let fitting = bare.filter(|message| message.unknown_fields().next().is_none());
        Ok((fitting.ok_or(why)?, payload.len()))
    })
}

fn read_indexed(
    file: &FileDescriptor,
    mut payload: &[u8],
) -> Result<(DynamicMessage, usize), Invalid> {
    let Some(indexes) = indexes(&mut payload) else {
        return refuse("the record does not begin with the indexes of a Protobuf message");
    };
    // Clients that use the descriptor count map entries among the nested messages, but the
    // JavaScript client does not. The second interpretation is used only if the record fits it
    // better.
    let mut meant: Vec<_> = [true, false]
        .into_iter()
        .filter_map(|maps| at(file, &indexes, maps))
        .collect();
    meant.dedup();
    let readings = meant.into_iter().map(|message| {
        DynamicMessage::decode(message.clone(), payload).map_err(|why| {
            Invalid(format!(
                "the record is not a valid {}: {why}",
                message.full_name()
            ))
        })
    });
    let best = readings.min_by_key(|read| {
        read.as_ref()
            .map_or(usize::MAX, |one| one.unknown_fields().count())
    });
    match best {
        Some(message) => Ok((message?, payload.len())),
        None => refuse(format!(
            "the schema has no message at the record's indexes {indexes:?}"
        )),
    }
}

pub(super) fn indexes(payload: &mut &[u8]) -> Option<Vec<usize>> {
    // In zigzag encoding, odd numbers represent negative values.
    let mut next = || usize::try_from(decode_varint(payload).ok().filter(|n| n & 1 == 0)? / 2).ok();
    match next()? {
        0 => Some(vec![0]),
        count @ ..=MAX_INDEXES => (0..count).map(|_| next()).collect(),
        _ => None,
    }
}

pub(super) fn at(
    file: &FileDescriptor,
    indexes: &[usize],
    count_maps: bool,
) -> Option<MessageDescriptor> {
    let (top, nested) = indexes.split_first()?;
    let found = nested
        .iter()
        .try_fold(file.messages().nth(*top)?, |outer, index| {
            outer
                .child_messages()
                .filter(|one| count_maps || !one.is_map_entry())
                .nth(*index)
        });
    found.filter(|message| !message.is_map_entry())
}

pub(super) fn encode(
    file: &FileDescriptor,
    json: &str,
    name: Option<&str>,
) -> Result<Vec<u8>, Invalid> {
    let chosen = named(file, name)?;
    let message = from_json(&chosen, json)?;
    Ok([encoded_indexes(&chosen), message.encode_to_vec()].concat())
}

/// Encodes `json` as the same type of message as `like`, and with the same indexes.
pub(super) fn encode_like(
    file: &FileDescriptor,
    like: &[u8],
    json: &str,
) -> Result<Vec<u8>, Invalid> {
    let (old, old_bytes) = read(file, like)?;
    let message = from_json(&old.descriptor(), json)?.encode_to_vec();
    Ok([&like[..like.len() - old_bytes], &message].concat())
}

fn from_json(chosen: &MessageDescriptor, json: &str) -> Result<DynamicMessage, Invalid> {
    let mut reader = serde_json::Deserializer::from_str(json);
    let message = DynamicMessage::deserialize(chosen.clone(), &mut reader)
        .and_then(|message| reader.end().map(|()| message))
        .map_err(|why| {
            Invalid(format!(
                "the JSON is not a valid {}: {why}",
                chosen.full_name()
            ))
        })?;
    check_decodable(&message, 0)?;
    Ok(message)
}

pub(super) fn encoded_indexes(chosen: &MessageDescriptor) -> Vec<u8> {
    // A descriptor path alternates between field numbers and indexes.
    let mut indexes: Vec<u64> = chosen.path().chunks(2).map(|step| step[1] as u64).collect();
    if indexes == [0] {
        indexes.clear();
    }
    let mut record = Vec::new();
    for number in [indexes.len() as u64].into_iter().chain(indexes) {
        encode_varint(number * 2, &mut record);
    }
    record
}

pub(super) fn named(
    file: &FileDescriptor,
    name: Option<&str>,
) -> Result<MessageDescriptor, Invalid> {
    let Some(first) = file.messages().next() else {
        return refuse("the schema declares no message");
    };
    let Some(name) = name else { return Ok(first) };
    let pool = file.parent_pool();
    let is_own = |one: &MessageDescriptor| one.parent_file() == *file && !one.is_map_entry();
    let spellings = [name.to_owned(), format!("{}.{name}", file.package_name())];
    spellings
        .iter()
        .filter_map(|name| pool.get_message_by_name(name))
        .find(is_own)
        .ok_or_else(|| {
            let some = super::messages(file).take(20);
            let some: Vec<String> = some.map(|one| one.full_name().to_owned()).collect();
            Invalid(format!(
                "the schema has no message {name}: choose one like {}",
                some.join(", ")
            ))
        })
}

/// Checks that all required fields are set, and that the message is not nested too deeply. The
/// library would encode such a message, and consumers would then fail on it.
fn check_decodable(message: &DynamicMessage, depth: usize) -> Result<(), Invalid> {
    fn within(value: &Value, depth: usize) -> Result<(), Invalid> {
        match value {
            Value::Message(message) => check_decodable(message, depth + 1),
            Value::List(values) => values.iter().try_for_each(|value| within(value, depth)),
            // Each entry is encoded as a message.
            Value::Map(map) => map.values().try_for_each(|value| within(value, depth + 1)),
            _ => Ok(()),
        }
    }
    if depth > MAX_DEPTH {
        return refuse(format!(
            "the record is nested more than {MAX_DEPTH} levels deep"
        ));
    }
    match message
        .descriptor()
        .fields()
        .find(|field| field.is_required() && !message.has_field(field))
    {
        Some(field) => refuse(format!(
            "the required field {} is missing",
            field.full_name()
        )),
        None => Field::set_in(message).try_for_each(|(_, value)| within(value, depth)),
    }
}
