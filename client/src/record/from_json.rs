//! Converts JSON input to the bytes of keys, values and headers. A string becomes its UTF-8,
//! `{"base64": "..."}` is decoded, and any other JSON is used verbatim.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::Record;
use super::decoded::{Decoded, Json};

/// The content of a record in JSON, as the command line and HTTP read it.
pub struct Content<'a> {
    pub key: Option<&'a RawValue>,
    pub value: &'a RawValue,
    pub headers: Option<&'a RawValue>,
    pub key_schema_id: Option<&'a RawValue>,
    pub key_bytes: Option<&'a RawValue>,
    pub value_schema_id: Option<&'a RawValue>,
    pub value_message: Option<&'a RawValue>,
}

impl Content<'_> {
    /// Returns the record. Its parts in `decoded` must be encoded before it is produced.
    pub fn record(&self) -> Result<Record, String> {
        let part = |json: Option<&RawValue>, id: Option<&RawValue>| match id {
            Some(_) => Ok(json.map(|json| json.get().into())),
            None => bytes(json),
        };
        let mut record = Record::new(
            part(self.key, self.key_schema_id)?,
            part(Some(self.value), self.value_schema_id)?,
        );
        record.headers = self.headers.map_or(Ok(Vec::new()), headers)?;
        let cells = [
            bytes(self.key_schema_id)?,
            bytes(self.key_bytes)?,
            bytes(self.value_schema_id)?,
            bytes(self.value_message)?,
        ];
        mark_decoded(&mut record, cells)?;
        Ok(record)
    }
}

/// The inverse of [`super::decoded::schema_cells`], for a record that has the exported texts as its
/// key and value.
pub fn mark_decoded(record: &mut Record, cells: [Option<Vec<u8>>; 4]) -> Result<(), String> {
    let [key_id, key_bytes, value_id, message] = cells;
    let text = |bytes| String::from_utf8(bytes).map_err(|_| "a decoded record must be UTF-8");
    let json = |part: &Option<Vec<u8>>, id: Option<Vec<u8>>, message| -> Result<_, String> {
        let (Some(part), Some(id)) = (part, id) else {
            return Ok(None);
        };
        let id = text(id)?;
        Ok(Some(Box::new(Json {
            schema_id: id
                .trim()
                .parse::<i32>()
                .map_or_else(|_| id.trim().into(), Into::into),
            message,
            text: text(part.clone())?,
            is_quoted: false,
        })))
    };
    record.decoded = Decoded {
        key: json(&record.key, key_id, None)?,
        value: json(&record.value, value_id, message.map(text).transpose()?)?,
    };
    if record.decoded.key.is_some() && key_bytes.is_some() {
        record.key = key_bytes;
    }
    Ok(())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Header<'a> {
    #[serde(borrow)]
    key: &'a RawValue,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Binary {
    base64: String,
}

pub fn bytes(json: Option<&RawValue>) -> Result<Option<Vec<u8>>, String> {
    let json = json.map_or("null", RawValue::get);
    if json == "null" {
        return Ok(None);
    }
    if json.starts_with('"') {
        let text: String = serde_json::from_str(json).map_err(|why| why.to_string())?;
        return Ok(Some(text.into_bytes()));
    }
    match serde_json::from_str(json) {
        Ok(Binary { base64 }) if json.starts_with('{') => BASE64
            .decode(base64)
            .map(Some)
            .map_err(|why| format!("invalid base64: {why}")),
        _ => Ok(Some(json.into())),
    }
}

pub type Headers = Vec<(Vec<u8>, Option<Vec<u8>>)>;

pub fn headers(json: &RawValue) -> Result<Headers, String> {
    if let Ok(named) = serde_json::from_str::<BTreeMap<String, &RawValue>>(json.get()) {
        let header = |(name, value): (String, _)| Ok((name.into_bytes(), bytes(Some(value))?));
        return named.into_iter().map(header).collect();
    }
    let listed: Vec<Header<'_>> = serde_json::from_str(json.get())
        .map_err(|_| r#"headers are an object, or a list of {"key", "value"}"#)?;
    let header = |one: Header<'_>| {
        let key = bytes(Some(one.key))?.ok_or("a header needs a key")?;
        Ok((key, bytes(one.value)?))
    };
    listed.into_iter().map(header).collect()
}
