//! The consumer protocol that members of classic groups embed in their requests: subscriptions and
//! assignments. Clients write these bytes for each other, so they are untrusted. This module writes
//! version 0, which all clients can read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, BytesMut};

use crate::wire::{Reader, put_array_len, put_string};

/// The version that this module writes.
const VERSION: i16 = 0;
/// The length that stands for null user data.
const NO_USER_DATA: i32 = -1;

/// Partitions by topic.
pub type Assignment = BTreeMap<String, BTreeSet<i32>>;

/// Returns the topics of a `ConsumerProtocolSubscription` of any version, or `None` if the bytes
/// are malformed.
pub fn subscription(bytes: &[u8]) -> Option<Vec<String>> {
    let reader = &mut Reader::new(bytes);
    read_version(reader)?;
    let count = read_count(reader)?;
    (0..count).map(|_| read_topic(reader)).collect()
}

/// Returns the partitions that a member keeps during a rebalance, which a subscription lists from
/// version 1 on.
pub fn owned(bytes: &[u8]) -> Option<Assignment> {
    let reader = &mut Reader::new(bytes);
    if read_version(reader)? < 1 {
        return Some(Assignment::new());
    }
    for _ in 0..read_count(reader)? {
        read_topic(reader)?;
    }
    // Skip the user data. A length of -1 means null.
    let size = reader.i32().ok()?.max(0);
    reader.take(usize::try_from(size).ok()?).ok()?;
    read_partitions(reader)
}

/// Returns the partitions of a `ConsumerProtocolAssignment` of any version. Empty bytes are an
/// empty assignment.
pub fn assignment(bytes: &[u8]) -> Option<Assignment> {
    if bytes.is_empty() {
        return Some(Assignment::new());
    }
    let reader = &mut Reader::new(bytes);
    read_version(reader)?;
    read_partitions(reader)
}

/// Encodes a subscription to `topics`.
pub fn put_subscription(topics: &BTreeSet<String>) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    bytes.put_i16(VERSION);
    put_array_len(&mut bytes, false, topics.len());
    for topic in topics {
        put_string(&mut bytes, false, topic);
    }
    bytes.put_i32(NO_USER_DATA);
    bytes.into()
}

/// Encodes the assignment that a group's leader sends to a member.
pub fn put_assignment(assignment: &Assignment) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    bytes.put_i16(VERSION);
    put_array_len(&mut bytes, false, assignment.len());
    for (topic, partitions) in assignment {
        put_string(&mut bytes, false, topic);
        put_array_len(&mut bytes, false, partitions.len());
        for partition in partitions {
            bytes.put_i32(*partition);
        }
    }
    bytes.put_i32(NO_USER_DATA);
    bytes.into()
}

fn read_version(reader: &mut Reader<'_>) -> Option<i16> {
    reader.i16().ok().filter(|version| *version >= 0)
}

/// Reads an element count. Each element takes at least two bytes, which bounds the count.
fn read_count(reader: &mut Reader<'_>) -> Option<usize> {
    reader.array_len(false, 2).ok()
}

fn read_partitions(reader: &mut Reader<'_>) -> Option<Assignment> {
    let mut all = Assignment::new();
    for _ in 0..read_count(reader)? {
        let partitions = all.entry(read_topic(reader)?).or_default();
        for _ in 0..read_count(reader)? {
            partitions.insert(reader.i32().ok()?);
        }
    }
    Some(all)
}

fn read_topic(reader: &mut Reader<'_>) -> Option<String> {
    let len = reader.string_len(false).ok()??;
    Some(String::from_utf8_lossy(reader.take(len).ok()?).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ASSIGNED: &[u8] = b"\0\x01\0\0\0\x01\0\x06orders\0\0\0\x02\0\0\0\x03\0\0\0\x01\0\0\0\0";

    #[test]
    fn topics_and_partitions_are_read_and_what_follows_is_left_alone() {
        let expected = Assignment::from([("orders".to_owned(), BTreeSet::from([1, 3]))]);
        assert_eq!(assignment(ASSIGNED), Some(expected));
        assert_eq!(assignment(b""), Some(Assignment::new()));
        let subscribed = b"\0\x01\0\0\0\x01\0\x06orders\0\0\0\0";
        assert_eq!(subscription(subscribed), Some(vec!["orders".to_owned()]));
    }

    #[test]
    fn what_a_member_still_reads_stands_behind_its_subscription() {
        let before = b"\0\x02\0\0\0\x01\0\x06orders\0\0\0\x01u";
        let reads = b"\0\0\0\x01\0\x06orders\0\0\0\x01\0\0\0\x03\0\0\0\x05";
        let expected = Assignment::from([("orders".to_owned(), BTreeSet::from([3]))]);
        assert_eq!(owned(&[&before[..], reads].concat()), Some(expected));
        assert_eq!(owned(before), None);
        let old = put_subscription(&BTreeSet::from(["orders".to_owned()]));
        assert_eq!(owned(&old), Some(Assignment::new()));
    }

    #[test]
    fn what_is_written_is_read_back() {
        let topics = BTreeSet::from(["a".to_owned(), "orders".to_owned()]);
        let read = subscription(&put_subscription(&topics)).unwrap();
        assert_eq!(BTreeSet::from_iter(read), topics);
        let assigned = assignment(ASSIGNED).unwrap();
        // Version 0 without user data, and the partitions in order.
        let written = b"\0\0\0\0\0\x01\0\x06orders\0\0\0\x02\0\0\0\x01\0\0\0\x03\xff\xff\xff\xff";
        assert_eq!(put_assignment(&assigned), written);
    }

    #[test]
    fn other_bytes_are_no_assignment_and_take_no_memory() {
        for cut in 1..ASSIGNED.len() - 4 {
            assert_eq!(assignment(&ASSIGNED[..cut]), None, "{cut}");
        }
        assert_eq!(assignment(b"\0\x01\x7f\xff\xff\xff"), None);
        assert_eq!(assignment(b"\xff\xff\0\0\0\0"), None);
        assert_eq!(subscription(b"{\"connect\": 1}"), None);
    }
}
