//! Decides whether a stored key is the one that a search means, or may be.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_protocol::schema_id::SchemaId;
use serde_json::Value;

use super::forms::{ids_of_stored, ids_of_typed, without_window};
use super::protobuf::{normalized, split_indexes};
use super::{KeyForm, KeyNumber, Search};

/// A longer key is not parsed.
const PARSED_BYTES_MAX: usize = 64 << 10;
const SHOWN_BYTES_MAX: usize = 200;

/// A search builds its index on first use, so that the time for a record does not grow with the
/// number of keys. Its keys must not change afterwards.
#[derive(Clone, Debug, Default)]
pub struct LazyIndex(OnceLock<Box<Index>>);

/// A `usize` is a position in [`Search::keys`].
#[derive(Clone, Debug, Default)]
struct Index {
    by_bytes: BTreeMap<Vec<u8>, Vec<usize>>,
    by_json: BTreeMap<String, Vec<usize>>,
    by_id: BTreeMap<String, Vec<KeyNumber>>,
    /// The encodings that begin with a schema id.
    with_schema_id: BTreeMap<KeyNumber, Vec<usize>>,
    guids: Vec<SchemaId>,
    protobuf_messages: BTreeSet<String>,
}

impl Index {
    fn of(search: &Search) -> Index {
        let mut index = Index::default();
        for (at, key) in search.keys.iter().enumerate() {
            index.by_bytes.entry(key.clone()).or_default().push(at);
            let as_string = str::from_utf8(key).ok().map(Value::from);
            let meanings = [as_string, serde_json::from_slice(key).ok(), meaning(key)];
            for json in meanings.into_iter().flatten() {
                index.by_json.entry(canonical(json)).or_default().push(at);
            }
            if at >= search.bare_from.unwrap_or(0) {
                continue;
            }
            let number = search.key_number(at);
            index.with_schema_id.entry(number).or_default().push(at);
            if let Some(id @ SchemaId::Guid(_)) = id_of(key).filter(|it| !index.guids.contains(it))
            {
                index.guids.push(id);
            }
            if search.has_protobuf {
                index.protobuf_messages.extend(protobuf_message(key, None));
            }
        }
        for (number, typed) in search.typed.iter().enumerate() {
            for id in BTreeSet::from_iter(ids_of_typed(typed)) {
                index.by_id.entry(id).or_default().push(number);
            }
        }
        index
    }
}

impl Search {
    fn index(&self) -> &Index {
        self.index.0.get_or_init(|| Box::new(Index::of(self)))
    }

    /// Returns the key that has the encoding at `index`.
    pub fn key_number(&self, index: usize) -> KeyNumber {
        self.key_numbers.get(index).copied().unwrap_or(0)
    }

    /// Returns the indexes of the encodings with these bytes.
    pub(super) fn encodings(&self, key: &[u8]) -> &[usize] {
        self.index().by_bytes.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the keys that the user has written as this text.
    pub(super) fn keys_with_id(&self, id: &str) -> &[KeyNumber] {
        self.index().by_id.get(id).map_or(&[], Vec::as_slice)
    }

    /// For an encoding without its schema id, returns the bytes that it lacks in each schema.
    pub fn missing_prefixes(&self, index: usize) -> impl Iterator<Item = &[u8]> {
        let is_bare = self.bare_from.is_some_and(|it| index >= it);
        let all = self.index().with_schema_id.get(&self.key_number(index));
        let all = all.filter(|_| is_bare).into_iter().flatten();
        all.filter_map(move |at| self.keys[*at].strip_suffix(&self.keys.get(index)?[..]))
    }

    /// Whether a record with the encoding at `index`, and with this schema id in its header, has
    /// the key. With another version of the schema, the same bytes can be another key.
    pub(super) fn is_meant(&self, index: usize, header: Option<&[u8]>) -> bool {
        let stored = header.and_then(id_of);
        self.bare_from.is_none_or(|it| index < it)
            || stored.is_some() && self.missing_prefixes(index).any(|it| id_of(it) == stored)
    }

    pub(super) fn form_of(&self, key: &[u8], header: Option<&[u8]>) -> KeyForm {
        let is_known = |id| self.schema_ids.as_ref().is_some_and(|it| it.contains(&id));
        match id_of(key) {
            _ if header.is_some() => KeyForm::Schema,
            Some(SchemaId::Number(id)) if is_known(id) => KeyForm::Schema,
            _ => KeyForm::of(key),
        }
    }

    /// Returns the keys whose id a stored key that does not count has in another form.
    pub(super) fn spelled_as(&self, key: &[u8], header: Option<&[u8]>) -> Vec<KeyNumber> {
        if self.schema_ids.is_none() {
            return Vec::new();
        }
        let mut numbers = Vec::from_iter(self.with_window(key));
        if self.form_of(key, header) != KeyForm::Schema {
            let ids = ids_of_stored(key);
            numbers.extend(ids.iter().flat_map(|id| self.keys_with_id(id)));
        }
        numbers
    }

    /// Returns the keys of which a stored key is a window in Kafka Streams.
    pub(super) fn with_window(&self, key: &[u8]) -> impl Iterator<Item = KeyNumber> {
        let encodings = without_window(key).flat_map(|inner| self.encodings(inner));
        encodings.map(|index| self.key_number(*index))
    }

    /// Returns why a key that does not count may still be one that the user means.
    pub fn other_encoding(&self, key: &[u8], header: Option<&[u8]>) -> Option<String> {
        let known = self.schema_ids.as_ref()?;
        let index = self.index();
        let is_long = self.has_long_keys && header.is_none() && key.len() == size_of::<i64>();
        let unknown = id_of(header.unwrap_or(key)).filter(|id| match id {
            SchemaId::Number(number) => *number > 0 && !known.contains(number) && !is_long,
            SchemaId::Guid(_) => !index.guids.contains(id),
        });
        if let Some(id) = unknown {
            return Some(format!(
                "some keys have the schema {id}: if the key can have it, give it in that form with \
                 --key-schema; otherwise give its exact bytes with --base64"
            ));
        }
        let is_bare = |at: &usize| self.bare_from.is_some_and(|it| *at >= it);
        let format = if header.is_none() && self.encodings(key).iter().any(is_bare) {
            "its bytes, but has no schema id"
        } else if self.has_protobuf
            && protobuf_message(key, header).is_some_and(|it| index.protobuf_messages.contains(&it))
        {
            "Protobuf"
        } else if self.is_same_in_json(key) {
            "JSON"
        } else if !self.spelled_as(key, header).is_empty() {
            "another form"
        } else {
            return None;
        };
        let shown = key[..key.len().min(SHOWN_BYTES_MAX)].escape_ascii();
        let bytes = match key.len() {
            ..=SHOWN_BYTES_MAX => format!(" {}", BASE64.encode(key)),
            _ => String::new(),
        };
        Some(format!(
            "the key {shown} is the same in {format}: forget it too, with --base64{bytes}"
        ))
    }

    pub(super) fn is_same_in_json(&self, key: &[u8]) -> bool {
        let same = meaning(key).and_then(|it| self.index().by_json.get(&canonical(it)));
        same.is_some_and(|all| all.iter().any(|at| self.keys[*at] != key))
    }
}

fn id_of(bytes: &[u8]) -> Option<SchemaId> {
    SchemaId::split(bytes).map(|(id, _)| id)
}

/// Returns a text that is equal for all encodings of a Protobuf key with one schema.
fn protobuf_message(key: &[u8], header: Option<&[u8]>) -> Option<String> {
    let framed = SchemaId::split(header.unwrap_or(key));
    let (id, rest) = framed.filter(|_| key.len() <= PARSED_BYTES_MAX)?;
    let (indexes, rest) = split_indexes(rest)?;
    let fields = normalized(header.map_or(rest, |_| key), 0)?;
    Some(format!("{id} {indexes:?} {fields:?}"))
}

fn canonical(mut json: Value) -> String {
    json.sort_all_objects();
    json.to_string()
}

/// Parses a key that is a JSON object or string, without a schema id and Connect's envelope.
fn meaning(key: &[u8]) -> Option<Value> {
    let text = SchemaId::split(key)
        .map_or(key, |(_, rest)| rest)
        .trim_ascii();
    if !matches!(text.last(), Some(b'}' | b'"')) || text.len() > PARSED_BYTES_MAX {
        return None;
    }
    let mut json: Value = serde_json::from_slice(text).ok()?;
    let has_schema = json.get("schema").is_some();
    let payload = json
        .get_mut("payload")
        .filter(|_| has_schema)
        .map(Value::take);
    Some(payload.unwrap_or(json))
}
