//! Recognises the forms in which common tools write a key, and the ids that such a key contains.

use ottla_protocol::schema_id::SchemaId;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use uuid::Uuid;

/// A longer key is not taken apart.
const PARSED_BYTES_MAX: usize = 64 << 10;
/// Kafka Streams appends a window's start, its start and a sequence number, or its end and start.
const WINDOW_BYTES: [usize; 3] = [8, 12, 16];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeyForm {
    Text,
    /// Text that begins or ends with white space, such as a carriage return.
    PaddedText,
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
        } else if json(text).is_some() {
            KeyForm::Json
        } else {
            KeyForm::Text
        }
    }

    pub fn is_text(self) -> bool {
        use KeyForm::{Json, PaddedText, Struct, Text};
        matches!(self, Text | PaddedText | Json | Struct)
    }
}

/// Returns the ids that a stored key contains, as text.
pub(super) fn ids_of_stored(key: &[u8]) -> Vec<String> {
    let mut ids = ids_without_window(key);
    for window_bytes in WINDOW_BYTES {
        // A time in milliseconds begins with two zero bytes.
        if let Some(at) = key.len().checked_sub(window_bytes).filter(|at| *at > 0)
            && key[at..].starts_with(&[0, 0])
        {
            ids.extend(ids_without_window(&key[..at]));
        }
    }
    ids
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
    let cells = text.split([',', ';', '\t']);
    let cells = cells.map(|cell| trimmed(cell).trim_matches(['"', '\'']));
    let all = cells.filter(|cell| !cell.is_empty()).chain([text]);
    all.map(normalized).collect()
}

fn ids_without_window(key: &[u8]) -> Vec<String> {
    if let Some(text) = as_text(key).map(trimmed) {
        return fields(text).unwrap_or_else(|| vec![normalized(text)]);
    }
    let ids = [
        key.try_into().map(|it| i64::from_be_bytes(it).to_string()),
        key.try_into().map(|it| i32::from_be_bytes(it).to_string()),
        key.try_into().map(|it| i16::from_be_bytes(it).to_string()),
        key.try_into().map(|it| Uuid::from_bytes(it).to_string()),
    ];
    ids.into_iter().flatten().collect()
}

fn as_text(key: &[u8]) -> Option<&str> {
    let is_binary = |letter: char| letter.is_control() && !['\t', '\n', '\r'].contains(&letter);
    str::from_utf8(key)
        .ok()
        .filter(|it| !it.contains(is_binary))
}

fn trimmed(text: &str) -> &str {
    text.trim_matches(|letter: char| letter.is_whitespace() || letter == '\u{feff}')
}

/// Gives all spellings of a UUID the same text.
fn normalized(id: &str) -> String {
    Uuid::try_parse(id).map_or_else(|_| id.to_owned(), |uuid| uuid.to_string())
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
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    #[test]
    fn every_common_form_of_a_number_contains_that_number_and_no_other() {
        let rng = &mut StdRng::seed_from_u64(1);
        for _ in 0..2_000 {
            let id = rng.random_range(0..1 << 24);
            let time = rng.random_range(0..1_i64 << 42).to_be_bytes();
            let (text, long) = (id.to_string(), i64::from(id).to_be_bytes());
            let envelope = format!(r#"{{"schema":{{"version":{}}},"payload":{id}}}"#, id + 1);
            for (key, form) in [
                (long.to_vec(), KeyForm::EightBytes),
                (i32::to_be_bytes(id).to_vec(), KeyForm::FourBytes),
                (format!(r#"{{"id":"{id}"}}"#).into(), KeyForm::Json),
                (envelope.into(), KeyForm::Json),
                (format!("Struct{{id={id}}}").into(), KeyForm::Struct),
                (format!("{id}\r").into(), KeyForm::PaddedText),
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
        for typed in ["7\r", "\u{feff}7", "\"7\"", "Anna;7", r#"{"id":7}"#] {
            assert!(ids_of_typed(typed).contains(&"7".to_owned()), "{typed}");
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
