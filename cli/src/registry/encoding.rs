//! Encodes JSON in the wire format of Confluent's serializers, for `--key-schema` and
//! `--value-schema`.

use std::collections::BTreeMap;
use std::sync::Arc;

use clap::Args;
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_schema::{Format, Schema};
use serde_json::Value;
use serde_json::value::RawValue;

use super::Registry;
use super::archived::Schemas;
use super::named::Named;
use crate::arguments::ClientArgs;
use crate::fault::Outcome;

/// Limits the depth of error paths, because each step parses its part of the JSON again.
const PATH_STEPS_MAX: usize = 16;
/// At most this many fields with default values are considered. Every subset of them is tried.
const DEFAULTS_MAX: usize = 8;

#[derive(Debug, Args)]
pub(crate) struct KeySchemaArgs {
    /// Keys are JSON, to be encoded with this schema: SUBJECT, SUBJECT:VERSION or an id
    #[arg(long, value_name = "SCHEMA")]
    key_schema: Option<Named>,
    /// The Protobuf message of keys [default: the schema's first]
    #[arg(long, value_name = "NAME", requires = "key_schema")]
    key_message: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ValueSchemaArgs {
    /// Values are JSON, to be encoded with this schema: SUBJECT, SUBJECT:VERSION or an id
    #[arg(long, value_name = "SCHEMA")]
    value_schema: Option<Named>,
    /// The Protobuf message of values [default: the schema's first]
    #[arg(long, value_name = "NAME", requires = "value_schema")]
    value_message: Option<String>,
}

impl KeySchemaArgs {
    pub(crate) fn encoder(&self, client: &ClientArgs) -> Outcome<Option<Encoder>> {
        let of = |named| Encoder::new(Part::Key, named, self.key_message.clone(), client);
        self.key_schema.as_ref().map(of).transpose()
    }

    /// Returns the encoders for looking up a key. A subject without a version selects all its
    /// versions, newest first.
    pub(crate) fn encoders(
        &self,
        client: &ClientArgs,
        schemas: impl FnOnce() -> Schemas,
    ) -> Outcome<Vec<Encoder>> {
        let Some(named) = &self.key_schema else {
            return Ok(Vec::new());
        };
        let all = match schemas() {
            Schemas::Registry => Registry::find(client, client.timeout)?.all_named(named)?,
            Schemas::Archived(archived) => archived.all_named(named)?,
            Schemas::Unknown(fault) => return Err(fault),
        };
        let encoder = |(id, schema)| Encoder {
            part: Part::Key,
            id,
            schema,
            message: self.key_message.clone(),
        };
        Ok(all.into_iter().map(encoder).collect())
    }
}

impl ValueSchemaArgs {
    pub(crate) fn encoder(&self, client: &ClientArgs) -> Outcome<Option<Encoder>> {
        let of = |named| Encoder::new(Part::Value, named, self.value_message.clone(), client);
        self.value_schema.as_ref().map(of).transpose()
    }
}

pub(crate) struct Encoder {
    part: Part,
    id: i32,
    schema: Arc<Schema>,
    message: Option<String>,
}

impl Encoder {
    fn new(
        part: Part,
        named: &Named,
        message: Option<String>,
        client: &ClientArgs,
    ) -> Outcome<Self> {
        let registry = Registry::find(client, client.timeout)?;
        let found = registry.named(named)?;
        let schema = Arc::new(registry.parsed(&found.content, &found.subject)?);
        Ok(Encoder {
            part,
            id: found.id,
            schema,
            message,
        })
    }

    /// Encodes `json`, prefixed with the schema id.
    pub(crate) fn encode(&self, json: &[u8]) -> Result<Vec<u8>, String> {
        Ok([&SchemaId::prefix(self.id)[..], &self.payload(json)?].concat())
    }

    /// Encodes `json` for a record that carries the schema id in a header: without the id prefix
    /// and without Protobuf's message indexes.
    pub(crate) fn encode_bare(&self, json: &[u8]) -> Result<Vec<u8>, String> {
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
    pub(crate) fn without_defaults(&self, json: &[u8]) -> Vec<Vec<u8>> {
        let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(json).unwrap_or_default();
        let (whole, mut all) = (self.payload(json), vec![fields.clone()]);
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
        let (part, id) = (self.part.name(), self.id);
        let json =
            str::from_utf8(json).map_err(|_| format!("the {part} is not UTF-8, as JSON is"))?;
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
    let (mut path, mut within) = (String::new(), json);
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
    Some(match path.is_empty() {
        true => format!("{what} at column {column}"),
        false => format!("{what} at {path}"),
    })
}
