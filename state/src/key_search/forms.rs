//! Recognises the forms in which common tools write a key, and the ids that such a key contains.

use ottla_protocol::schema_id::SchemaId;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use uuid::Uuid;
use uuid::fmt::Hyphenated;

/// A longer key is not taken apart.
const PARSED_BYTES_MAX: usize = 64 << 10;
/// Kafka Streams appends a window's start, its start and a sequence number, or its end and start.
const WINDOW_BYTES: [usize; 3] = [8, 12, 16];
/// Editors and web pages leave these around copied text.
const INVISIBLE: [char; 5] = ['\u{feff}', '\u{200b}', '\u{200e}', '\u{200f}', '\u{2060}'];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeyForm {
    Text,
    /// Text that begins or ends with white space, such as a carriage return.
    PaddedText,
    Uuid,
    /// A JSON object or array.
    Json,
    /// Kafka Connect's `Struct{id=1}`.
    Struct,
    Schema,
    EightBytes,
    FourBytes,
    TwoBytes,
    Binary,
}

impl KeyForm {
    /// A key of eight bytes never counts as one with a schema, because many longs begin like a
    /// schema id.
    pub fn of(key: &[u8]) -> KeyForm {
        let Some(text) = as_text(key) else {
            return match (key.len(), SchemaId::split(key)) {
                (8, _) => KeyForm::EightBytes,
                (4, _) => KeyForm::FourBytes,
                (2, _) => KeyForm::TwoBytes,
                (_, Some((SchemaId::Number(1..) | SchemaId::Guid(_), _))) => KeyForm::Schema,
                _ => KeyForm::Binary,
            };
        };
        if trimmed(text) != text {
            KeyForm::PaddedText
        } else if struct_fields(text).is_some() {
            KeyForm::Struct
        } else if text.len() == Hyphenated::LENGTH && Uuid::try_parse(text).is_ok() {
            KeyForm::Uuid
        } else if json(text).is_some() {
            KeyForm::Json
        } else {
            KeyForm::Text
        }
    }

    pub fn is_text(self) -> bool {
        use KeyForm::{Json, PaddedText, Struct, Text, Uuid};
        matches!(self, Text | PaddedText | Uuid | Json | Struct)
    }
}

/// Returns what a stored key would be without its window, for each kind of window that it may have.
pub fn without_window(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let splits = WINDOW_BYTES
        .into_iter()
        .filter_map(|len| key.len().checked_sub(len));
    // A time in milliseconds begins with two zero bytes.
    let splits = splits.filter(|at| *at > 0 && key[*at..].starts_with(&[0, 0]));
    splits.map(|at| &key[..at])
}

/// Returns the ids that a stored key contains, as text.
pub(super) fn ids_of_stored(key: &[u8]) -> Vec<String> {
    let all = [key].into_iter().chain(without_window(key));
    all.flat_map(ids_without_window).collect()
}

/// Reads a key as a double or a float, if that gives a number of an ordinary size.
pub fn as_float(key: &[u8]) -> Option<String> {
    let is_ordinary = |number: f64| (1e-3..1e15).contains(&number.abs());
    match (
        key.try_into().map(f64::from_be_bytes),
        key.try_into().map(f32::from_be_bytes),
    ) {
        (Ok(number), _) => is_ordinary(number).then(|| number.to_string()),
        (_, Ok(number)) => is_ordinary(number.into()).then(|| number.to_string()),
        _ => None,
    }
}

/// Returns the ids that the user may mean. A key with several fields has none, because each field
/// alone also occurs in other keys.
pub(super) fn ids_of_typed(typed: &str) -> Vec<String> {
    let text = trimmed(typed);
    if let Some(fields) = fields(text) {
        return if fields.len() == 1 {
            fields
        } else {
            Vec::new()
        };
    }
    // The line of a key file may be a row of a spreadsheet.
    let cells = cells(text);
    let cells = cells.iter().map(|cell| trimmed(cell).trim_matches('\''));
    let all = cells.filter(|cell| !cell.is_empty()).chain([text]);
    all.map(normalized).collect()
}

/// Splits a line as CSV does, at any of the usual separators.
fn cells(line: &str) -> Vec<String> {
    let (mut cells, mut cell, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut letters = line.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '"' if is_quoted && letters.next_if_eq(&'"').is_some() => cell.push('"'),
            '"' if is_quoted || cell.trim().is_empty() => is_quoted = !is_quoted,
            ',' | ';' | '\t' if !is_quoted => cells.push(std::mem::take(&mut cell)),
            _ => cell.push(letter),
        }
    }
    cells.push(cell);
    cells
}

fn ids_without_window(key: &[u8]) -> Vec<String> {
    if let Some(text) = as_text(key).map(trimmed) {
        let whole = || {
            [text]
                .into_iter()
                .chain(in_text_window(text))
                .map(normalized)
                .collect()
        };
        return fields(text).unwrap_or_else(whole);
    }
    let ids = [
        key.try_into().map(|it| i64::from_be_bytes(it).to_string()),
        key.try_into().map(|it| i32::from_be_bytes(it).to_string()),
        key.try_into().map(|it| i16::from_be_bytes(it).to_string()),
        key.try_into().map(|it| Uuid::from_bytes(it).to_string()),
    ];
    ids.into_iter().flatten().chain(as_float(key)).collect()
}

/// Returns the key in the text of a windowed key, `[KEY@START/END]`.
fn in_text_window(text: &str) -> Option<&str> {
    let (key, window) = text
        .strip_prefix('[')?
        .strip_suffix(']')?
        .rsplit_once('@')?;
    window.split_once('/')?.0.parse::<i64>().ok().map(|_| key)
}

fn as_text(key: &[u8]) -> Option<&str> {
    let is_binary = |letter: char| letter.is_control() && !['\t', '\n', '\r'].contains(&letter);
    str::from_utf8(key)
        .ok()
        .filter(|it| !it.contains(is_binary))
}

fn trimmed(text: &str) -> &str {
    text.trim_matches(|letter: char| letter.is_whitespace() || INVISIBLE.contains(&letter))
}

/// Gives all spellings of a UUID, a whole number or an e-mail address the same text. A spreadsheet
/// drops leading zeros, and may add `.0`.
fn normalized(id: &str) -> String {
    let digits = id.strip_suffix(".0").unwrap_or(id);
    if let Ok(uuid) = Uuid::try_parse(id) {
        uuid.to_string()
    } else if let Ok(number) = digits.parse::<u128>() {
        number.to_string()
    } else if id.contains('@') {
        id.to_lowercase()
    } else {
        id.to_owned()
    }
}

/// Returns the values of the fields, if the key has fields.
fn fields(text: &str) -> Option<Vec<String>> {
    if let Some(fields) = struct_fields(text) {
        let values = fields.split(',').filter_map(|it| it.rsplit_once('='));
        return Some(Vec::from_iter(
            values.map(|(_, value)| normalized(value.trim_end_matches('}'))),
        ));
    }
    let mut values = Vec::new();
    let mut pending = vec![json(text)?];
    while let Some(value) = pending.pop() {
        match value {
            Value::Object(mut members) => {
                if members.contains_key("payload") {
                    members.remove("schema");
                }
                pending.extend(members.into_values());
            }
            Value::Array(items) => pending.extend(items),
            Value::String(text) => values.push(normalized(&text)),
            Value::Number(number) => values.push(number.to_string()),
            Value::Null | Value::Bool(_) => {}
        }
    }
    Some(values)
}

fn struct_fields(text: &str) -> Option<&str> {
    text.strip_prefix("Struct{")?.strip_suffix('}')
}

fn json(text: &str) -> Option<Value> {
    let may_be = text.starts_with(['{', '[']) && text.len() <= PARSED_BYTES_MAX;
    may_be.then(|| serde_json::from_str(text).ok())?
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn every_common_form_of_a_number_contains_that_number_and_no_other() {
        let rng = &mut StdRng::seed_from_u64(1);
        for _ in 0..2_000 {
            let id = rng.random_range(1..1 << 24);
            let time = rng.random_range(0..1_i64 << 42).to_be_bytes();
            let (text, long) = (id.to_string(), i64::from(id).to_be_bytes());
            let envelope = format!(r#"{{"schema":{{"version":{}}},"payload":{id}}}"#, id + 1);
            for (key, form) in [
                (long.to_vec(), KeyForm::EightBytes),
                (f64::from(id).to_be_bytes().to_vec(), KeyForm::EightBytes),
                (i32::to_be_bytes(id).to_vec(), KeyForm::FourBytes),
                (format!(r#"{{"id":"{id}"}}"#).into(), KeyForm::Json),
                (envelope.into(), KeyForm::Json),
                (format!("Struct{{id={id}}}").into(), KeyForm::Struct),
                (format!("{id}\r").into(), KeyForm::PaddedText),
                (format!("[{id}@0/60000]").into(), KeyForm::Text),
                ([text.as_bytes(), &time].concat(), KeyForm::Binary),
                ([long, time, time].concat(), KeyForm::Binary),
            ] {
                let ids = ids_of_stored(&key);
                assert_eq!(KeyForm::of(&key), form, "{key:?}");
                assert!(ids.contains(&text), "{key:?}");
                assert!(!ids.contains(&(id + 1).to_string()), "{key:?}");
            }
        }
    }

    #[test]
    fn short_text_is_not_read_as_a_binary_number() {
        assert_eq!(ids_of_stored(b"10"), ["10"]);
    }

    #[test]
    fn a_typed_key_means_its_only_field_or_its_cells() {
        for (typed, stored) in [
            ("7\r", "7"),
            ("\u{feff}\u{200b}7", "7"),
            ("\"7\"", "7"),
            ("Anna;7", "7"),
            (r#"{"id":7}"#, "7"),
            ("7.0", "007"),
            ("Anna@Example.com", "anna@example.com"),
            (r#""Smith, John",2027"#, "Smith, John"),
            (r#"1;"Al ""Bo"" C""#, r#"Al "Bo" C"#),
        ] {
            let ids = ids_of_stored(stored.as_bytes());
            assert!(ids_of_typed(typed).contains(&ids[0]), "{typed}");
        }
        assert!(ids_of_typed(r#"{"id":7,"shop":1}"#).is_empty());
    }

    #[test]
    fn no_bytes_panic_and_a_typed_text_shares_an_id_with_its_padded_form() {
        let rng = &mut StdRng::seed_from_u64(2);
        let alphabet = b"\0\0\x01{}[]\":,=1a \xc3\xa4";
        for len in (0..24).cycle().take(20_000) {
            let mut pick = |_| alphabet[rng.random_range(0..alphabet.len())];
            let key = Vec::from_iter((0..len).map(&mut pick));
            let ids = ids_of_stored(&key);
            if KeyForm::of(&key) == KeyForm::Text {
                let padded = format!("{}\r", str::from_utf8(&key).unwrap());
                assert!(ids_of_typed(&padded).contains(&ids[0]), "{key:?}");
            }
        }
    }
}
