//! Keys and values decoded with a schema or a format. The decoded form is kept next to the raw
//! bytes and is used for display and by imports: producing, copying and digests use the bytes.

use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;

use super::Text;

/// The fields of a decoded export with which an import encodes the record again.
pub const SCHEMA_COLUMNS: [&str; 4] = [
    "key_schema_id",
    "key_bytes",
    "value_schema_id",
    "value_message",
];

/// Returns the cells of [`SCHEMA_COLUMNS`].
pub fn schema_cells([key, value]: [Shown<'_>; 2]) -> [Option<Vec<u8>>; 4] {
    let id = |part: Shown<'_>| Some(part.schema_id()?.to_string().trim_matches('"').into());
    let key_bytes = key.json.and(key.bytes).map(Vec::from);
    [
        id(key),
        key_bytes,
        id(value),
        value.message().map(Vec::from),
    ]
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Json {
    /// A number, or a GUID or the name of a [format](crate::data_format) as a string.
    pub schema_id: Value,
    /// The Protobuf message type, unless it is the first in the schema.
    pub message: Option<String>,
    /// The decoded JSON, on one line.
    pub text: String,
    /// Embed the JSON as a string in other JSON, for parsers that would round its numbers.
    pub is_quoted: bool,
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Decoded {
    pub key: Option<Box<Json>>,
    pub value: Option<Box<Json>>,
}

impl Decoded {
    pub fn size_bytes(&self) -> usize {
        let both = self.key.iter().chain(&self.value);
        both.map(|json| json.text.len()).sum()
    }
}

/// A key or value for display: its JSON if it was decoded, and otherwise its bytes.
#[derive(Clone, Copy)]
pub struct Shown<'a> {
    pub bytes: Option<&'a [u8]>,
    pub json: Option<&'a Json>,
}

impl<'a> Shown<'a> {
    pub fn new(bytes: Option<&'a [u8]>, json: &'a Option<Box<Json>>) -> Self {
        let json = json.as_deref();
        Shown { bytes, json }
    }

    pub fn text(self) -> Option<&'a [u8]> {
        self.json.map(|json| json.text.as_bytes()).or(self.bytes)
    }

    pub fn schema_id(self) -> Option<&'a Value> {
        self.json.map(|json| &json.schema_id)
    }

    fn message(self) -> Option<&'a str> {
        self.json?.message.as_deref()
    }

    /// Whether `typed` equals the raw bytes or the decoded JSON. A JSON string also matches without
    /// its quotes.
    pub(super) fn is(self, typed: &str) -> bool {
        let is_meant = |json: &Json| {
            json.text == typed
                || serde_json::from_str::<String>(&json.text).is_ok_and(|text| text == typed)
        };
        self.bytes == Some(typed.as_bytes()) || self.json.is_some_and(is_meant)
    }
}

impl Serialize for Shown<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let nested = self.json.filter(|json| !json.is_quoted);
        match nested.and_then(|json| serde_json::from_str::<&RawValue>(&json.text).ok()) {
            Some(json) => json.serialize(serializer),
            None => Text(self.text()).serialize(serializer),
        }
    }
}

/// The JSON fields that indicate which parts of a record are decoded.
#[derive(Serialize)]
pub(crate) struct SchemaFields<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key_schema_id: Option<&'a Value>,
    /// The raw bytes of a decoded key, which state queries need to look the key up.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_bytes: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_schema_id: Option<&'a Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_message: Option<&'a str>,
}

impl<'a> SchemaFields<'a> {
    pub(crate) fn of(key: Shown<'a>, value: Option<Shown<'a>>) -> Self {
        SchemaFields {
            key_schema_id: key.schema_id(),
            key_bytes: key.json.map(|_| Text(key.bytes)),
            value_schema_id: value.and_then(Shown::schema_id),
            value_message: value.and_then(Shown::message),
        }
    }
}
