//! Writes the records and changes of a state as JSON lines, in the same format for HTTP and the
//! command line. A state may have many millions of records, so writing a line does not allocate.

use ottla_protocol::record::RecordRef;
use ottla_state::query::Writer;
use ottla_state::topic::{Change, Entry};
use serde::Serialize;
use serde_json::Value;

use crate::record::decoded::{Decoded, SchemaFields, Shown};
use crate::record::{Record, Text, put_json};

pub trait Headers<'a>: Iterator<Item = (&'a [u8], Option<&'a [u8]>)> {}
impl<'a, T: Iterator<Item = (&'a [u8], Option<&'a [u8]>)>> Headers<'a> for T {}

/// A keyed record, borrowed from a page or an entry.
pub struct Row<'a, H> {
    pub partition: i32,
    pub offset: i64,
    pub timestamp_ms: i64,
    /// Only in a history: the earliest time whose cut includes this record.
    pub since_ms: Option<i64>,
    /// Only in a history: the record's writer, if it is known.
    pub writer: Option<Option<&'a Writer>>,
    pub key: &'a [u8],
    pub value: Option<&'a [u8]>,
    pub headers: H,
    pub decoded: Decoded,
}

pub fn of_page<'a>(partition: i32, record: &RecordRef<'a>) -> Row<'a, impl Headers<'a> + use<'a>> {
    Row {
        partition,
        offset: record.offset.0,
        timestamp_ms: record.timestamp,
        since_ms: None,
        writer: None,
        key: record.key().unwrap_or_default(),
        value: record.value(),
        headers: record.headers(),
        decoded: Decoded::default(),
    }
}

pub fn of_entry(entry: &Entry) -> Row<'_, impl Headers<'_>> {
    let record = &entry.record;
    let headers = entry.record.headers.iter();
    Row {
        partition: entry.partition,
        offset: record.offset.0,
        timestamp_ms: record.timestamp,
        since_ms: None,
        writer: None,
        key: record.key.as_deref().unwrap_or_default(),
        value: record.value.as_deref(),
        headers: headers.map(|(key, value)| (&key[..], value.as_deref())),
        decoded: Decoded::default(),
    }
}

pub fn of_history<'a>(
    entry: &'a Entry,
    since_ms: Option<i64>,
    writer: Option<&'a Writer>,
) -> Row<'a, impl Headers<'a>> {
    Row {
        since_ms,
        writer: Some(writer),
        ..of_entry(entry)
    }
}

impl<'a, H: Headers<'a>> Row<'a, H> {
    /// Returns the key and the value for display.
    pub fn shown(&self) -> [Shown<'_>; 2] {
        [
            Shown::new(Some(self.key), &self.decoded.key),
            Shown::new(self.value, &self.decoded.value),
        ]
    }

    pub fn put_line(self, into: &mut Vec<u8>) {
        into.extend_from_slice(b"{\"partition\":");
        put_json(&self.partition, into);
        into.extend_from_slice(b",\"offset\":");
        put_json(&self.offset, into);
        into.extend_from_slice(b",\"timestamp\":");
        put_json(&self.timestamp_ms, into);
        into.push(b',');
        if self.decoded == Decoded::default() {
            put_pair(self.key, self.value, into);
        } else {
            put_decoded(self.shown(), into);
        }
        into.extend_from_slice(b",\"headers\":");
        put_headers(self.headers, into);
        if let Some(since_ms) = self.since_ms {
            into.extend_from_slice(b",\"since\":");
            put_json(&since_ms, into);
        }
        if let Some(writer) = self.writer {
            into.extend_from_slice(b",\"user\":");
            put_json(&writer.map(|it| &it.principal), into);
            into.extend_from_slice(b",\"client_id\":");
            put_json(&writer.map(|it| &it.client_id), into);
        }
        into.extend_from_slice(b"}\n");
    }

    /// Converts the row to a record to produce. The topic is left empty, because the producer sets
    /// it.
    pub fn into_record(self) -> Record {
        let owned = |(key, value): (&[u8], Option<&[u8]>)| (key.into(), value.map(Vec::from));
        Record {
            topic: String::new(),
            partition: self.partition,
            offset: self.offset,
            timestamp_ms: self.timestamp_ms,
            key: Some(self.key.into()),
            value: self.value.map(Vec::from),
            headers: self.headers.map(owned).collect(),
            decoded: self.decoded,
            delivery_count: None,
        }
    }
}

pub fn put_headers<'a>(headers: impl Headers<'a>, into: &mut Vec<u8>) {
    into.push(b'[');
    for (index, (key, value)) in headers.enumerate() {
        into.extend_from_slice(if index == 0 { b"{" } else { b",{" });
        put_pair(key, value, into);
        into.push(b'}');
    }
    into.push(b']');
}

fn put_pair(key: &[u8], value: Option<&[u8]>, into: &mut Vec<u8>) {
    into.extend_from_slice(b"\"key\":");
    put_text(Some(key), into);
    into.extend_from_slice(b",\"value\":");
    put_text(value, into);
}

fn put_decoded([key, value]: [Shown<'_>; 2], into: &mut Vec<u8>) {
    into.extend_from_slice(b"\"key\":");
    put_json(&key, into);
    into.extend_from_slice(b",\"value\":");
    put_json(&value, into);
    // Merge the fields of `SchemaFields` into the line's object by removing their braces.
    let brace = into.len();
    put_json(&SchemaFields::of(key, Some(value)), into);
    into[brace] = b',';
    into.pop();
}

/// Appends bytes as JSON, with a fast path for text that needs no escaping. serde_json checks one
/// byte at a time, whereas the compiler vectorises this check because its loop has no early exit.
fn put_text(bytes: Option<&[u8]>, into: &mut Vec<u8>) {
    let is_plain = |byte: u8| (b' '..0x80).contains(&byte) & (byte != b'"') & (byte != b'\\');
    let are_plain = |some: &[u8]| some.iter().fold(true, |all, byte| all & is_plain(*byte));
    match bytes {
        Some(plain) if plain.chunks(256).all(are_plain) => {
            into.push(b'"');
            into.extend_from_slice(plain);
            into.push(b'"');
        }
        _ => put_json(&Text(bytes), into),
    }
}

/// One line of a diff.
#[derive(Serialize)]
pub struct Changed<'a> {
    pub key: Shown<'a>,
    pub change: &'static str,
    pub before: Shown<'a>,
    pub after: Shown<'a>,
    #[serde(flatten)]
    marks: SchemaFields<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    before_schema_id: Option<&'a Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    after_schema_id: Option<&'a Value>,
}

impl<'a> Changed<'a> {
    /// Builds the line for a change. `old` and `new` are the decoded forms of its two records.
    pub fn new(Change { before, after }: &'a Change, [old, new]: &'a [Decoded; 2]) -> Self {
        let before = before.as_ref();
        let after = after.as_ref();
        let (change, named) = match (before, after) {
            (None, _) => ("added", new),
            (_, None) => ("removed", old),
            _ => ("changed", new),
        };
        let key = Shown::new(before.or(after).map(|one| of_entry(one).key), &named.key);
        let [before, after] = [(before, old), (after, new)].map(|(entry, decoded)| {
            Shown::new(entry.and_then(|one| of_entry(one).value), &decoded.value)
        });
        Changed {
            key,
            change,
            before,
            after,
            marks: SchemaFields::of(key, None),
            before_schema_id: before.schema_id(),
            after_schema_id: after.schema_id(),
        }
    }
}

/// Returns the records before and after a change.
pub fn of_change(change: &Change) -> [Option<Row<'_, impl Headers<'_>>>; 2] {
    [&change.before, &change.after].map(|entry| entry.as_ref().map(of_entry))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_is_written_as_serde_json_writes_it() {
        for byte in 0..=u8::MAX {
            let bytes = [&[b'a'; 300][..], &[byte]].concat();
            let mut written = Vec::new();
            put_text(Some(&bytes), &mut written);
            assert_eq!(written, serde_json::to_vec(&Text(Some(&bytes))).unwrap());
        }
    }
}
