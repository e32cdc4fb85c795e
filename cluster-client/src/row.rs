//! The records of a state and its changes as lines of JSON, the same from HTTP and from the command
//! line. A state may have many millions of records, so a line allocates nothing.

use ottla_protocol::record::RecordRef;
use ottla_state::topic::{Change, Entry};
use serde::Serialize;

use crate::record::{Record, Text, put_json};

pub trait Headers<'a>: Iterator<Item = (&'a [u8], Option<&'a [u8]>)> {}
impl<'a, T: Iterator<Item = (&'a [u8], Option<&'a [u8]>)>> Headers<'a> for T {}

/// A record with a key, lent from a page or from an entry.
pub struct Row<'a, H> {
    pub partition: i32,
    pub offset: i64,
    pub timestamp_ms: i64,
    pub key: &'a [u8],
    pub value: Option<&'a [u8]>,
    pub headers: H,
}

pub fn of_page<'a>(partition: i32, record: &RecordRef<'a>) -> Row<'a, impl Headers<'a> + use<'a>> {
    Row {
        partition,
        offset: record.offset.0,
        timestamp_ms: record.timestamp,
        key: record.key().unwrap_or_default(),
        value: record.value(),
        headers: record.headers(),
    }
}

pub fn of_entry(entry: &Entry) -> Row<'_, impl Headers<'_>> {
    let (record, headers) = (&entry.record, entry.record.headers.iter());
    Row {
        partition: entry.partition,
        offset: record.offset.0,
        timestamp_ms: record.timestamp,
        key: record.key.as_deref().unwrap_or_default(),
        value: record.value.as_deref(),
        headers: headers.map(|(key, value)| (&key[..], value.as_deref())),
    }
}

impl<'a, H: Headers<'a>> Row<'a, H> {
    pub fn put_line(self, into: &mut Vec<u8>) {
        into.extend_from_slice(b"{\"partition\":");
        put_json(&self.partition, into);
        into.extend_from_slice(b",\"offset\":");
        put_json(&self.offset, into);
        into.extend_from_slice(b",\"timestamp\":");
        put_json(&self.timestamp_ms, into);
        into.push(b',');
        put_pair(self.key, self.value, into);
        into.extend_from_slice(b",\"headers\":");
        put_headers(self.headers, into);
        into.extend_from_slice(b"}\n");
    }

    /// For a producer, which names the topic itself.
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

/// serde_json looks at one byte after the other. Text in which nothing is to be escaped is found
/// many bytes at a time, since the compiler vectorises a loop that has no early exit.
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

/// One line of a difference.
#[derive(Serialize)]
pub struct Changed<'a> {
    pub key: Text<'a>,
    pub change: &'static str,
    pub before: Text<'a>,
    pub after: Text<'a>,
}

impl<'a> From<&'a Change> for Changed<'a> {
    fn from(Change { before, after }: &'a Change) -> Self {
        let (before, after) = (before.as_ref(), after.as_ref());
        let value = |entry: Option<&'a Entry>| Text(entry.and_then(|one| of_entry(one).value));
        Changed {
            key: Text(before.or(after).map(|one| of_entry(one).key)),
            change: match (before, after) {
                (None, _) => "added",
                (_, None) => "removed",
                _ => "changed",
            },
            before: value(before),
            after: value(after),
        }
    }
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
