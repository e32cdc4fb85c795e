//! Fuzzes schema parsing, compatibility checks and Avro records. A zero byte separates the parts of
//! an input.

use ottla_schema::{Format, Schema};

/// Schema pairs, one file per format in the order of `Format::ALL`. Each pair has a line
/// `old: SCHEMA` and a line `new: SCHEMA`.
const PAIRS: [&str; 3] = [
    include_str!("../../../services/schema/tests/pairs/json.txt"),
    include_str!("../../../services/schema/tests/pairs/protobuf.txt"),
    include_str!("../../../services/schema/tests/pairs/avro.txt"),
];

fn split(data: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = data.splitn(2, |byte| *byte == 0);
    let mut next = || parts.next().unwrap_or_default();
    (next(), next())
}

fn parse(format: Format, text: &[u8]) -> Option<Schema> {
    Schema::parse(format, std::str::from_utf8(text).ok()?, &[]).ok()
}

/// The input is a schema and a record. Property: a decoded record is valid JSON, and encoding that
/// JSON does not panic.
pub(crate) fn avro(data: &[u8]) {
    let (text, record) = split(data);
    let Some(schema) = parse(Format::Avro, text) else {
        return;
    };
    if let Ok(json) = schema.decode(record) {
        let parsed = serde_json::from_str::<&serde_json::value::RawValue>(&json);
        assert!(parsed.is_ok(), "this is not JSON: {json}");
        let _ = schema.encode(&json, None);
    }
    let _ = schema.encode(&String::from_utf8_lossy(record), None);
}

/// The input is a format and two schemas. Property: the canonical form of a schema parses and has
/// the same canonical form, and compatibility checks terminate.
pub(crate) fn compare(data: &[u8]) {
    let [format, texts @ ..] = data else {
        return;
    };
    let format = Format::ALL[usize::from(*format) % Format::ALL.len()];
    let (old, new) = split(texts);
    let (Some(old), Some(new)) = (parse(format, old), parse(format, new)) else {
        return;
    };
    let stored = new.canonical();
    let again = parse(format, stored.as_bytes()).map(|schema| schema.canonical());
    assert_eq!(again, Some(stored));
    let _ = (new.normalized(), new.formatted("resolved"));
    let _ = (new.cannot_read(&old), old.cannot_read(&new));
}

fn texts<'a>(table: &'a str, side: &'a str) -> impl Iterator<Item = &'a [u8]> {
    let texts = table.lines().filter_map(move |it| it.strip_prefix(side));
    texts.map(str::as_bytes)
}

pub(crate) fn avro_seeds() -> Vec<Vec<u8>> {
    let with_record = |schema: &[u8]| [schema, &[0], &[2, 2, b'a', 0, 2, 0, 0, 0, 0][..]].concat();
    texts(PAIRS[2], "new: ").map(with_record).collect()
}

pub(crate) fn pair_seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (format, table) in (0u8..).zip(PAIRS) {
        let pairs = texts(table, "old: ").zip(texts(table, "new: "));
        seeds.extend(pairs.map(|(old, new)| [&[format], old, &[0], new].concat()));
    }
    seeds
}
