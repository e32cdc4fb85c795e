//! Decides whether a stored key is the one that a search means, or may be.

use ottla_protocol::schema_id::SchemaId;
use serde_json::Value;

use super::Search;
use super::protobuf::{normalized, split_indexes};

/// A longer key is not parsed.
const PARSED_BYTES_MAX: usize = 64 << 10;
const SHOWN_BYTES_MAX: usize = 200;

impl Search {
    /// Whether a record with the encoding at `index`, and with this schema id in its header, has
    /// the key. With another version of the schema, the same bytes can be another key.
    pub(super) fn is_meant(&self, index: usize, header: Option<&[u8]>) -> bool {
        let Some(bare_from) = self.bare_from.filter(|it| index >= *it) else {
            return true;
        };
        let ids = self.keys[..bare_from].iter();
        let mut ids = ids.filter_map(|it| it.strip_suffix(&self.keys[index][..]));
        let stored = header.and_then(id_of);
        stored.is_some() && ids.any(|id| id_of(id) == stored)
    }

    /// Returns why a key that does not count may still be the one that the user means.
    pub fn other_encoding(&self, key: &[u8], header: Option<&[u8]>) -> Option<String> {
        let known = self.schema_ids.as_ref()?;
        let with_ids = || self.keys.iter().take(self.bare_from.unwrap_or(0));
        let unknown = id_of(header.unwrap_or(key)).filter(|id| match id {
            SchemaId::Number(number) => *number > 0 && !known.contains(number),
            SchemaId::Guid(_) => with_ids().all(|own| id_of(own) != Some(*id)),
        });
        if let Some(id) = unknown {
            return Some(format!(
                "some keys have the schema {id}: if the key can have it, give it in that form with \
                 --key-schema; otherwise give its exact bytes with --base64"
            ));
        }
        let same_in = |format: &str| {
            let shown = key[..key.len().min(SHOWN_BYTES_MAX)].escape_ascii();
            format!("the key {shown} is the same in {format}: forget it too, with --base64")
        };
        let mut bare = self.keys.iter().skip(self.bare_from.unwrap_or(usize::MAX));
        if header.is_none() && bare.any(|own| own == key) {
            return Some(same_in("its bytes, but has no schema id"));
        }
        if self.has_protobuf
            && with_ids().any(|own| is_same_message(own, key, header) == Some(true))
        {
            return Some(same_in("Protobuf"));
        }
        let stored = meaning(key)?;
        let is_similar = |own: &Vec<u8>| {
            own != key
                && (stored.as_str().map(str::as_bytes) == Some(own)
                    || serde_json::from_slice::<Value>(own).is_ok_and(|own| own == stored)
                    || meaning(own).as_ref() == Some(&stored))
        };
        self.keys.iter().any(is_similar).then(|| same_in("JSON"))
    }
}

fn id_of(bytes: &[u8]) -> Option<SchemaId> {
    SchemaId::split(bytes).map(|(id, _)| id)
}

/// Returns `None` unless both keys are Protobuf with the same schema.
fn is_same_message(own: &[u8], key: &[u8], header: Option<&[u8]>) -> Option<bool> {
    let (own_id, own) = SchemaId::split(own).filter(|_| key.len() <= PARSED_BYTES_MAX)?;
    let (_, stored) = SchemaId::split(header.unwrap_or(key)).filter(|it| it.0 == own_id)?;
    let (own_indexes, own) = split_indexes(own)?;
    let (indexes, rest) = split_indexes(stored)?;
    let stored = header.map_or(rest, |_| key);
    Some(indexes == own_indexes && normalized(stored, 0)? == normalized(own, 0)?)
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
