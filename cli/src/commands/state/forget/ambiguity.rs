//! Makes sure that the JSON of a key means the same key in all versions of its schema. Otherwise
//! its tombstones would erase another key, or miss this one.

use std::collections::BTreeSet;

use ottla_protocol::schema_id::SchemaId;
use ottla_registry::encoder::Encoder;
use ottla_schema::Format;
use serde_json::{Value, json};

use crate::commands::state::read::key_forms;
use crate::fault::{Fault, Outcome};

/// Refuses an ambiguous key. It also leaves out the versions that lack a field whose default has
/// changed, so the search reports their keys as uncertain.
pub(super) fn unambiguous(mut encoders: Vec<Encoder>, json: &[u8]) -> Outcome<Vec<Encoder>> {
    let forms = key_forms(&encoders, json);
    let messages = fitting_messages(&encoders, &forms);
    if messages.len() > 1 {
        let names = Vec::from_iter(messages).join(", ");
        return Err(Fault::usage(format!(
            "the key fits the messages {names}: choose one with --key-message"
        )));
    }
    if let Some(field) = changed_default(&encoders, json) {
        return Err(Fault::usage(format!(
            "the default of the field {field:?} differs between the schema's versions: add the \
             field to the key, or name one version"
        )));
    }
    if let Ok(key) = serde_json::from_slice(json)
        && encoders.iter().any(|one| has_collection(one, &key, ""))
    {
        return Err(Fault::usage(
            "a key with an array or a map has several encodings: give its exact bytes with --base64",
        ));
    }
    if let Some(named) = encoders.iter().find_map(|one| with_branch_names(one, json)) {
        return Err(Fault::usage(format!(
            "the key may fit several branches of a union: name the branch, as in {named}"
        )));
    }
    let is_ambiguous = |one: &&Encoder| {
        let form = forms.iter().find(|form| one.encode(form).is_ok());
        form.is_some_and(|form| form != json && changed_default(&encoders, form).is_some())
    };
    let ambiguous = BTreeSet::from_iter(encoders.iter().filter(is_ambiguous).map(|one| one.id));
    encoders.retain(|one| !ambiguous.contains(&one.id));
    Ok(encoders)
}

/// Whether the part of a binary key at `pointer` has an array or a map with items.
fn has_collection(encoder: &Encoder, key: &Value, pointer: &str) -> bool {
    // Only a map accepts a member under another name. Its names are texts, numbers or booleans.
    let accepts = |name: &str, member: &Value| {
        let mut renamed = key.clone();
        if let Some(object) = renamed.pointer_mut(pointer) {
            *object = json!({name: member});
        }
        encoder.encode(renamed.to_string().as_bytes()).is_ok()
    };
    match key.pointer(pointer) {
        _ if encoder.schema.format() == Format::Json => false,
        Some(Value::Array(items)) => !items.is_empty(),
        Some(Value::Object(members)) => members.iter().any(|(name, member)| {
            accepts("0", member)
                || accepts("true", member)
                || has_collection(encoder, key, &format!("{pointer}/{name}"))
        }),
        _ => false,
    }
}

/// Returns an Avro key as it is decoded, if that names a branch which `json` does not. The decoder
/// names a branch if a union has others of the same JSON type.
fn with_branch_names(encoder: &Encoder, json: &[u8]) -> Option<Value> {
    let given = serde_json::from_slice(json).unwrap_or(Value::Null);
    completed(encoder, json)
        .filter(|decoded| encoder.schema.format() == Format::Avro && is_wrapped(&given, decoded))
}

fn is_wrapped(given: &Value, decoded: &Value) -> bool {
    match (given, decoded) {
        (Value::Object(given), Value::Object(decoded)) => {
            given.iter().any(|(name, member)| match decoded.get(name) {
                Some(decoded) => is_wrapped(member, decoded),
                None => decoded.values().any(|inner| inner.get(name).is_some()),
            })
        }
        _ => decoded.is_object(),
    }
}

/// Encodes a key and decodes it again, with the defaults of the fields that it omits.
fn completed(encoder: &Encoder, json: &[u8]) -> Option<Value> {
    let key = encoder.encode(json).ok()?;
    let text = encoder
        .schema
        .decode_with_defaults(SchemaId::split(&key)?.1);
    serde_json::from_str(&text.ok()?).ok()
}

/// Only Protobuf accepts the name of a message.
fn fitting_messages(encoders: &[Encoder], forms: &[Vec<u8>]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for Encoder { schema, .. } in encoders.iter().filter(|one| one.message.is_none()) {
        names.extend(schema.record_names().into_iter().filter(|name| {
            let mut texts = forms.iter().filter_map(|form| str::from_utf8(form).ok());
            texts.any(|json| schema.encode(json, Some(name)).is_ok())
        }));
    }
    names
}

/// Returns a field that `json` omits, and that two versions fill with different values.
fn changed_default(encoders: &[Encoder], json: &[u8]) -> Option<String> {
    let given: Value = serde_json::from_slice(json).ok()?;
    let all = Vec::from_iter(encoders.iter().filter_map(|one| completed(one, json)));
    all.iter()
        .find_map(|one| all.iter().find_map(|other| difference(&given, one, other)))
}

fn difference(given: &Value, one: &Value, other: &Value) -> Option<String> {
    // A Protobuf integer that is widened to 64 bits becomes a string.
    let text = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    one.as_object()?.iter().find_map(|(name, one)| {
        let other = other.get(name)?;
        match given.get(name) {
            Some(given) => difference(given, one, other),
            None => (text(one) != text(other)).then(|| name.clone()),
        }
    })
}
