//! Compares two JSON documents field by field. Numbers are compared as text, because they may have
//! more digits than a float holds.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::value::RawValue;

/// Limits the recursion, because each level parses its part of the documents again. Deeper values
/// are compared as a whole.
const DEPTH_MAX: usize = 16;

/// A field that differs. If it is missing on one side, that side is omitted, to distinguish it from
/// `null`.
#[derive(Serialize)]
pub(super) struct Field {
    /// The path in jq syntax, such as `.items[0].price`.
    pub(super) field: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) before: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) after: Option<Box<RawValue>>,
}

/// Returns the fields that differ. Empty unless both values are JSON objects, or arrays of equal
/// length.
pub(super) fn between(before: Option<&[u8]>, after: Option<&[u8]>) -> Vec<Field> {
    let mut fields = Vec::new();
    let both = [before, after].map(|bytes| serde_json::from_slice(bytes?).ok());
    compare(String::new(), both, 0, &mut fields);
    fields
}

fn compare(path: String, both: [Option<&RawValue>; 2], depth: usize, into: &mut Vec<Field>) {
    let texts = both.map(|side| side.map(RawValue::get));
    if texts[0] == texts[1] {
        return;
    }
    let texts = texts.map(|text| text.filter(|_| depth < DEPTH_MAX).unwrap_or_default());
    if let [Ok(old), Ok(new)] = texts.map(serde_json::from_str::<BTreeMap<String, &RawValue>>) {
        for name in BTreeSet::from_iter(old.keys().chain(new.keys())) {
            let is_word = name.chars().all(|c| c.is_alphanumeric() || c == '_');
            let path = if is_word && !name.is_empty() {
                format!("{path}.{name}")
            } else {
                format!("{path}.{}", serde_json::json!(name))
            };
            compare(
                path,
                [old.get(name).copied(), new.get(name).copied()],
                depth + 1,
                into,
            );
        }
    } else if let [Ok(old), Ok(new)] = texts.map(serde_json::from_str::<Vec<&RawValue>>)
        && old.len() == new.len()
    {
        for (index, (old, new)) in old.into_iter().zip(new).enumerate() {
            compare(
                format!("{path}[{index}]"),
                [Some(old), Some(new)],
                depth + 1,
                into,
            );
        }
    } else if depth > 0 {
        let [before, after] = both.map(|side| side.map(on_one_line));
        into.push(Field {
            field: path,
            before,
            after,
        });
    }
}

fn on_one_line(json: &RawValue) -> Box<RawValue> {
    let lines = json.get().split(['\r', '\n']).map(str::trim_ascii);
    RawValue::from_string(lines.collect())
        .expect("a line break in JSON is never inside a string or a number")
}
