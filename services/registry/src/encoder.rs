//! Encodes JSON in the wire format of Confluent's serializers, for the command line and for HTTP.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_schema::{Format, Schema};
use serde_json::Value;
use serde_json::value::RawValue;

/// Limits the depth of error paths, because each step parses its part of the JSON again.
const PATH_STEPS_MAX: usize = 16;
/// At most this many fields with default values are considered. Every subset of them is tried.
const DEFAULTS_MAX: usize = 8;

#[derive(Clone)]
pub struct Encoder {
    pub part: Part,
    pub id: i32,
    pub schema: Arc<Schema>,
    /// The Protobuf message type. The default is the first message in the schema.
    pub message: Option<String>,
}

impl Encoder {
    /// Encodes `json`, prefixed with the schema id.
    pub fn encode(&self, json: &[u8]) -> Result<Vec<u8>, String> {
        Ok([&SchemaId::prefix(self.id)[..], &self.payload(json)?].concat())
    }

    /// Encodes `json` for a record that carries the schema id in a header: without the id prefix
    /// and without Protobuf's message indexes.
    pub fn encode_bare(&self, json: &[u8]) -> Result<Vec<u8>, String> {
        let mut bytes = self.payload(json)?.into_iter();
        if self.schema.format() == Format::Protobuf {
            // Skip the message indexes: a zigzag varint count, followed by that many varints.
            for _ in 0..bytes.next().unwrap_or(0) / 2 {
                bytes.find(|byte| *byte < 0x80);
            }
        }
        Ok(bytes.collect())
    }

    /// Returns the variants of `json` that omit fields with default values, because an earlier
    /// schema version may not have those fields.
    pub fn without_defaults(&self, json: &[u8]) -> Vec<Vec<u8>> {
        let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(json).unwrap_or_default();
        let whole = self.payload(json);
        let mut all = vec![fields.clone()];
        let text =
            |fields: &BTreeMap<String, &RawValue>| serde_json::to_vec(fields).unwrap_or_default();
        let without = |fields: &BTreeMap<String, _>, name: &str| {
            let mut fewer = BTreeMap::clone(fields);
            fewer.remove(name);
            fewer
        };
        let has_default =
            |name: &&String| whole.is_ok() && self.payload(&text(&without(&fields, name))) == whole;
        for name in fields.keys().filter(has_default).take(DEFAULTS_MAX) {
            let fewer = Vec::from_iter(all.iter().map(|fields| without(fields, name)));
            all.extend(fewer);
        }
        all.iter().skip(1).map(text).collect()
    }

    fn payload(&self, json: &[u8]) -> Result<Vec<u8>, String> {
        let part = self.part.name();
        let id = self.id;
        let json = str::from_utf8(json)
            .map_err(|_| format!("the {part} is not valid JSON: it is not UTF-8"))?;
        let encode = |json: &str| self.schema.encode(json, self.message.as_deref());
        // If a key is a bare word, also try it as a JSON string: users do not quote such keys.
        let is_word = self.part == Part::Key && !json.trim_start().starts_with(['{', '[', '"']);
        let encoded = match encode(json) {
            Err(why) if is_word => encode(&Value::from(json).to_string()).or(Err(why)),
            encoded => encoded,
        };
        encoded.map_err(|why| {
            let why = by_field(&why.0, json).unwrap_or(why.0);
            format!("the {part} does not fit schema {id}: {why}")
        })
    }
}

/// Replaces the position in a serde_json error with the path of the field. The error's "line 1"
/// refers to `json` and not to the input, and a field name is easier to find.
fn by_field(why: &str, json: &str) -> Option<String> {
    let (what, place) = why.rsplit_once(" at line ")?;
    let (line, column) = place.split_once(" column ")?;
    let (line, column): (usize, usize) = (line.parse().ok()?, column.parse().ok()?);
    let above = json.split_inclusive('\n').take(line.saturating_sub(1));
    let stop = json.as_ptr().addr() + above.map(str::len).sum::<usize>() + column.min(json.len());
    let mut path = String::new();
    let mut within = json;
    for _ in 0..PATH_STEPS_MAX {
        let members = match serde_json::from_str::<Vec<&RawValue>>(within) {
            Ok(items) => (0_usize..)
                .map(|index| index.to_string())
                .zip(items)
                .collect(),
            Err(_) => serde_json::from_str::<BTreeMap<_, &RawValue>>(within).unwrap_or_default(),
        };
        // The parser may also have consumed the whitespace and the bracket after the value.
        let has_stop = |value: &str| {
            let start = value.as_ptr().addr();
            let rest = &json[start - json.as_ptr().addr() + value.len()..];
            (start..=rest.trim_start().as_ptr().addr() + 1).contains(&stop)
        };
        let found = members
            .into_iter()
            .filter(|(_, value)| has_stop(value.get()));
        let Some((name, value)) = found.max_by_key(|(_, value)| value.get().as_ptr()) else {
            break;
        };
        path += &format!("/{}", name.escape_debug());
        within = value.get();
    }
    Some(if path.is_empty() {
        format!("{what} at column {column}")
    } else {
        format!("{what} at {path}")
    })
}
