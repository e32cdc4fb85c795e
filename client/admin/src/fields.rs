//! Compares two JSON documents field by field. Numbers are compared as text, because they may have
//! more digits than a float holds.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::value::RawValue;

/// Limits the recursion, because each level parses its part of the documents again. Deeper values
/// are compared as a whole.
pub(crate) const DEPTH_MAX: usize = 16;
/// A value with a longer path is also compared as a whole, because each of its fields would repeat
/// that path.
pub(crate) const PATH_BYTES_MAX: usize = 1024;

/// A field that differs. If it is missing on one side, that side is omitted, to distinguish it from
/// `null`.
#[derive(Serialize)]
pub struct Field {
    /// The path in jq syntax, such as `.items[0].price`.
    pub field: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Box<RawValue>>,
}

/// Returns the fields that differ. Empty unless both values are JSON objects, or arrays of equal
/// length.
pub fn between(before: Option<&[u8]>, after: Option<&[u8]>) -> Vec<Field> {
    let mut fields = Vec::new();
    each_between(before, after, &mut |field| fields.push(field));
    fields
}

/// Like [`between`], for a caller that keeps only some of the fields.
pub fn each_between(before: Option<&[u8]>, after: Option<&[u8]>, into: &mut dyn FnMut(Field)) {
    let both = [before, after].map(|bytes| serde_json::from_slice(bytes?).ok());
    compare(String::new(), both, 0, into);
}

fn compare(path: String, both: [Option<&RawValue>; 2], depth: usize, into: &mut dyn FnMut(Field)) {
    let texts = both.map(|side| side.map(RawValue::get));
    if texts[0] == texts[1] {
        return;
    }
    let is_split = depth < DEPTH_MAX && path.len() < PATH_BYTES_MAX;
    let texts = texts.map(|text| text.filter(|_| is_split).unwrap_or_default());
    if let [Ok(old), Ok(new)] = texts.map(serde_json::from_str::<BTreeMap<String, &RawValue>>) {
        for name in BTreeSet::from_iter(old.keys().chain(new.keys())) {
            compare(
                child_path(&path, name),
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
        into(Field {
            field: path,
            before,
            after,
        });
    }
}

pub(crate) fn child_path(path: &str, name: &str) -> String {
    let is_word = name.chars().all(|c| c.is_alphanumeric() || c == '_');
    if is_word && !name.is_empty() {
        format!("{path}.{name}")
    } else {
        format!("{path}.{}", serde_json::json!(name))
    }
}

fn on_one_line(json: &RawValue) -> Box<RawValue> {
    let lines = json.get().split(['\r', '\n']).map(str::trim_ascii);
    RawValue::from_string(lines.collect())
        .expect("a line break in JSON is never inside a string or a number")
}
