//! A record with its topic, partition and offset, and the JSON form that all output shares.

pub mod brief;
pub mod decoded;
pub mod from_json;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD as BASE64;
use memchr::memmem;
use ottla_protocol::batch::BatchBuilder;
use serde::ser::{Serialize, SerializeMap, Serializer};

use self::decoded::{Decoded, SchemaFields, Shown};

/// An upper bound on the size of a record without its key, value and headers.
pub const OVERHEAD_BYTES: usize = 36;

/// A consumed record, or a record to produce. When producing, a negative partition or timestamp
/// lets the producer choose.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Record {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    pub timestamp_ms: i64,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    pub decoded: Decoded,
    /// How often a share group has delivered the record, including this time.
    pub delivery_count: Option<i16>,
}

impl Record {
    /// Creates a record to produce. The producer chooses its partition and its timestamp.
    pub fn new(key: Option<Vec<u8>>, value: Option<Vec<u8>>) -> Self {
        Self {
            partition: -1,
            timestamp_ms: -1,
            key,
            value,
            ..Self::default()
        }
    }

    pub fn shown_key(&self) -> Shown<'_> {
        Shown::new(self.key.as_deref(), &self.decoded.key)
    }

    pub fn shown_value(&self) -> Shown<'_> {
        Shown::new(self.value.as_deref(), &self.decoded.value)
    }

    /// Returns an upper bound on the record's size in a batch.
    pub fn size_bytes(&self) -> usize {
        let size = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        let headers = self.headers.iter();
        let headers: usize = headers
            .map(|(key, value)| key.len() + size(value) + 10)
            .sum();
        size(&self.key) + size(&self.value) + headers + OVERHEAD_BYTES
    }

    /// Whether the record has exactly `key`, and contains `text` in its key, its value or a header
    /// value. `None` matches any record.
    pub fn matches(&self, key: Option<&str>, text: Option<&str>) -> bool {
        let headers = self.headers.iter().flat_map(|(_, value)| value);
        let decoded = self.decoded.key.iter().chain(&self.decoded.value);
        let stored = self.key.iter().chain(&self.value).chain(headers);
        let mut parts = stored
            .map(Vec::as_slice)
            .chain(decoded.map(|json| json.text.as_bytes()));
        let has_text = |text: &str| parts.any(|part| memmem::find(part, text.as_bytes()).is_some());
        key.is_none_or(|key| self.shown_key().is(key)) && text.is_none_or(has_text)
    }

    /// Appends the record to `batch`. A record without a timestamp gets `now_ms`.
    pub fn append_to(&self, batch: &mut BatchBuilder, now_ms: i64) {
        let timestamp = if self.timestamp_ms >= 0 {
            self.timestamp_ms
        } else {
            now_ms
        };
        let headers = self.headers.iter();
        let headers: Vec<_> = headers
            .map(|(key, value)| (&key[..], value.as_deref()))
            .collect();
        batch.append(
            timestamp,
            self.key.as_deref(),
            self.value.as_deref(),
            &headers,
        );
    }
}

/// Serializes bytes as a JSON string if they are UTF-8, and otherwise as `{"base64": "..."}`.
pub struct Text<'a>(pub Option<&'a [u8]>);

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Some(bytes) = self.0 else {
            return serializer.serialize_none();
        };
        if let Ok(text) = std::str::from_utf8(bytes) {
            return serializer.serialize_str(text);
        }
        let mut object = serializer.serialize_map(Some(1))?;
        let encoded = Base64Display::new(bytes, &BASE64);
        object.serialize_entry("base64", &format_args!("{encoded}"))?;
        object.end()
    }
}

pub fn put_json(value: &impl Serialize, into: &mut Vec<u8>) {
    let written = serde_json::to_writer(into, value);
    assert!(
        written.is_ok(),
        "writing to a Vec cannot fail, and all map keys are strings"
    );
}

/// The JSON form of a record. The fields are ordered for readability.
#[derive(serde::Serialize)]
struct JsonRecord<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp: i64,
    key: Shown<'a>,
    value: Shown<'a>,
    headers: Vec<JsonHeader<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delivery_count: Option<i16>,
    #[serde(flatten)]
    marks: SchemaFields<'a>,
}

#[derive(serde::Serialize)]
struct JsonHeader<'a> {
    key: Text<'a>,
    value: Text<'a>,
}

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let record = JsonRecord {
            topic: &self.topic,
            partition: self.partition,
            offset: self.offset,
            timestamp: self.timestamp_ms,
            key: self.shown_key(),
            value: self.shown_value(),
            headers: self.headers.iter().map(json_header).collect(),
            delivery_count: self.delivery_count,
            marks: SchemaFields::of(self.shown_key(), Some(self.shown_value())),
        };
        record.serialize(serializer)
    }
}

fn json_header((key, value): &(Vec<u8>, Option<Vec<u8>>)) -> JsonHeader<'_> {
    JsonHeader {
        key: Text(Some(key)),
        value: Text(value.as_deref()),
    }
}
