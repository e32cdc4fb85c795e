//! Converts JSON input to the bytes of keys, values and headers. A string becomes its UTF-8,
//! `{"base64": "..."}` is decoded, and any other JSON is used verbatim.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;
use serde_json::value::RawValue;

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
