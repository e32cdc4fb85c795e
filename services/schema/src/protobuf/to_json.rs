//! Writes a message in Protobuf's JSON mapping, with the field names of the `.proto`. The library's
//! own writer is used only for the well-known types, because it follows nested `Any` without a
//! limit, fails on an `Any` of an unknown type, and writes the same map in a different order each
//! time.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, ReflectMessage, Value};
use serde::ser::{Error, Serialize, SerializeMap, Serializer};

use super::field::{Field, map_value_kind};
use crate::Invalid;

/// The maximum nesting depth of messages. Protobuf's own parsers have the same limit.
const MAX_DEPTH: usize = 100;
const ANY: &str = "google.protobuf.Any";

pub(super) fn line(message: &DynamicMessage) -> Result<String, Invalid> {
    serde_json::to_string(&MessageAt(message, 0))
        .map_err(|why| Invalid(format!("the record cannot be shown as JSON: {why}")))
}

/// A message with its nesting depth.
struct MessageAt<'a>(&'a DynamicMessage, usize);
struct ValueAt<'a>(&'a Value, &'a Kind, usize);

impl Serialize for MessageAt<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let MessageAt(message, depth) = *self;
        if depth > MAX_DEPTH {
            return Err(Error::custom(format!(
                "it is nested more than {MAX_DEPTH} levels deep"
            )));
        }
        if has_own_form(&message.descriptor()) {
            return message.serialize(out);
        }
        let mut object = out.serialize_map(None)?;
        match packed_in(message) {
            None => members(&mut object, message, depth)?,
            Some((url, content)) => {
                object.serialize_entry("@type", &url)?;
                match &content {
                    Value::Message(inner) if !is_wrapped(&inner.descriptor()) => {
                        members(&mut object, inner, depth + 1)?
                    }
                    _ => {
                        object.serialize_entry("value", &ValueAt(&content, &Kind::Bytes, depth))?
                    }
                }
            }
        }
        object.end()
    }
}

fn members<M: SerializeMap>(
    object: &mut M,
    of: &DynamicMessage,
    depth: usize,
) -> Result<(), M::Error> {
    Field::set_in(of).try_for_each(|(field, value)| {
        object.serialize_entry(field.key(), &ValueAt(value, &field.kind(), depth))
    })
}

/// Unpacks an `Any`. Returns its type URL and its message, or the raw bytes if the schema cannot
/// decode them.
fn packed_in(any: &DynamicMessage) -> Option<(String, Value)> {
    let kind = Some(any.descriptor()).filter(|kind| kind.full_name() == ANY)?;
    let url = any
        .get_field_by_number(1)?
        .as_str()
        .filter(|url| !url.is_empty())?
        .to_owned();
    let bytes = any.get_field_by_number(2)?.as_bytes()?.clone();
    let inner = kind
        .parent_pool()
        .get_message_by_name(url.rsplit('/').next()?);
    let inner = inner.and_then(|inner| DynamicMessage::decode(inner, bytes.clone()).ok());
    Some((
        url,
        inner.map_or_else(|| Value::Bytes(bytes), Value::Message),
    ))
}

fn has_own_form(message: &MessageDescriptor) -> bool {
    matches!(
        message
            .full_name()
            .strip_prefix("google.protobuf.")
            .unwrap_or_default(),
        "Timestamp"
            | "Duration"
            | "FieldMask"
            | "Empty"
            | "Struct"
            | "Value"
            | "ListValue"
            | "BoolValue"
            | "BytesValue"
            | "StringValue"
            | "FloatValue"
            | "DoubleValue"
            | "Int32Value"
            | "Int64Value"
            | "UInt32Value"
            | "UInt64Value"
    )
}

/// Returns whether this type is written under the key `value` inside an `Any`.
fn is_wrapped(message: &MessageDescriptor) -> bool {
    has_own_form(message) || message.full_name() == ANY
}

impl Serialize for ValueAt<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let ValueAt(value, kind, depth) = *self;
        match value {
            Value::Bool(value) => value.serialize(out),
            Value::I32(value) => value.serialize(out),
            Value::U32(value) => value.serialize(out),
            Value::I64(value) => out.collect_str(value),
            Value::U64(value) => out.collect_str(value),
            Value::F32(value) if value.is_finite() => value.serialize(out),
            Value::F64(value) if value.is_finite() => value.serialize(out),
            Value::F32(value) => value.to_string().replace("inf", "Infinity").serialize(out),
            Value::F64(value) => value.to_string().replace("inf", "Infinity").serialize(out),
            Value::String(text) => text.serialize(out),
            Value::Bytes(bytes) => BASE64_STANDARD.encode(bytes).serialize(out),
            Value::EnumNumber(number) => {
                match kind.as_enum().and_then(|all| all.get_value(*number)) {
                    Some(one) if one.full_name() == "google.protobuf.NULL_VALUE" => {
                        out.serialize_none()
                    }
                    Some(one) => one.name().serialize(out),
                    None => number.serialize(out),
                }
            }
            Value::Message(message) => MessageAt(message, depth + 1).serialize(out),
            Value::List(values) => {
                out.collect_seq(values.iter().map(|one| ValueAt(one, kind, depth)))
            }
            Value::Map(entries) => {
                let kind = map_value_kind(kind);
                let mut object = out.serialize_map(None)?;
                for (key, value) in BTreeMap::from_iter(entries) {
                    let key = Value::from(key.clone());
                    object.serialize_entry(
                        &ValueAt(&key, &kind, depth),
                        &ValueAt(value, &kind, depth),
                    )?;
                }
                object.end()
            }
        }
    }
}
