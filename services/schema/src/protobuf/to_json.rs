//! Writes a message in Protobuf's JSON mapping, with the field names of the `.proto`. The library's
//! own writer is used only for the well-known types, because it follows nested `Any` without a
//! limit, fails on an `Any` of an unknown type, and writes the same map in a different order each
//! time.

use std::collections::BTreeMap;
use std::io;

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, ReflectMessage, Value};
use serde::ser::{Error, Serialize, SerializeMap, Serializer};

use super::field::{Field, map_value_kind};
use crate::Invalid;

/// The maximum nesting depth of messages. Protobuf's own parsers have the same limit.
pub(super) const MAX_DEPTH: usize = 100;
const ANY: &str = "google.protobuf.Any";
/// The limit on JSON with defaults, where an empty message of two bytes has all its fields.
const WITH_DEFAULTS_BYTES_MAX: usize = 64 << 20;

pub(super) fn line(message: &DynamicMessage) -> Result<String, Invalid> {
    serde_json::to_string(&MessageAt(message, Level::default())).map_err(not_shown)
}

/// Like [`line`], but with the default of each scalar that is not `optional`. The encoding cannot
/// tell such a default from a field that was not set.
pub(super) fn line_with_defaults(message: &DynamicMessage) -> Result<String, Invalid> {
    with_defaults(message, false)
}

/// Like [`line_with_defaults`], with empty maps too. It fails if the message has unknown fields.
pub(super) fn line_for_editing(message: &DynamicMessage) -> Result<String, Invalid> {
    with_defaults(message, true)
}

fn with_defaults(message: &DynamicMessage, is_for_editing: bool) -> Result<String, Invalid> {
    let level = Level {
        depth: 0,
        has_defaults: true,
        is_for_editing,
    };
    let mut text = Limited(Vec::new());
    serde_json::to_writer(&mut text, &MessageAt(message, level)).map_err(not_shown)?;
    String::from_utf8(text.0).map_err(not_shown)
}

fn not_shown(why: impl std::fmt::Display) -> Invalid {
    Invalid(format!("the record cannot be shown as JSON: {why}"))
}

struct Limited(Vec<u8>);

impl io::Write for Limited {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > WITH_DEFAULTS_BYTES_MAX {
            return Err(io::Error::other("it is too large"));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The nesting depth of a message, and whether its defaults are written.
#[derive(Clone, Copy, Default)]
struct Level {
    depth: usize,
    has_defaults: bool,
    is_for_editing: bool,
}

impl Level {
    fn below(self) -> Level {
        Level {
            depth: self.depth + 1,
            ..self
        }
    }
}

struct MessageAt<'a>(&'a DynamicMessage, Level);
struct ValueAt<'a>(&'a Value, &'a Kind, Level);

impl Serialize for MessageAt<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let MessageAt(message, level) = *self;
        if level.depth > MAX_DEPTH {
            return Err(Error::custom(format!(
                "it is nested more than {MAX_DEPTH} levels deep"
            )));
        }
        if has_own_form(&message.descriptor()) {
            return message.serialize(out);
        }
        let mut object = out.serialize_map(None)?;
        match packed_in(message) {
            None => members(&mut object, message, level)?,
            Some((url, content)) => {
                object.serialize_entry("@type", &url)?;
                match &content {
                    Value::Message(inner) if !is_wrapped(&inner.descriptor()) => {
                        members(&mut object, inner, level.below())?
                    }
                    _ => {
                        object.serialize_entry("value", &ValueAt(&content, &Kind::Bytes, level))?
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
    level: Level,
) -> Result<(), M::Error> {
    if level.is_for_editing && of.unknown_fields().next().is_some() {
        return Err(Error::custom("it has fields that its schema lacks"));
    }
    Field::set_in(of).try_for_each(|(field, value)| {
        object.serialize_entry(field.key(), &ValueAt(value, &field.kind(), level))
    })?;
    if level.has_defaults {
        for field in of.descriptor().fields() {
            let is_scalar = !field.is_list() && !field.is_map();
            let is_shown =
                is_scalar && !field.supports_presence() || field.is_map() && level.is_for_editing;
            if is_shown && !of.has_field(&field) {
                let value = field.default_value();
                let kind = field.kind();
                object.serialize_entry(field.name(), &ValueAt(&value, &kind, level))?;
            }
        }
    }
    Ok(())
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
        let ValueAt(value, kind, level) = *self;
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
            Value::Message(message) => MessageAt(message, level.below()).serialize(out),
            Value::List(values) => {
                out.collect_seq(values.iter().map(|one| ValueAt(one, kind, level)))
            }
            Value::Map(entries) => {
                let kind = map_value_kind(kind);
                let mut object = out.serialize_map(None)?;
                for (key, value) in BTreeMap::from_iter(entries) {
                    let key = Value::from(key.clone());
                    object.serialize_entry(
                        &ValueAt(&key, &kind, level),
                        &ValueAt(value, &kind, level),
                    )?;
                }
                object.end()
            }
        }
    }
}
