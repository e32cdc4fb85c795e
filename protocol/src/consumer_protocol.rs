//! The consumer protocol that members of classic groups embed in their requests: subscriptions and
//! assignments. Clients write these bytes for each other, so they are untrusted. This module writes
//! version 0, which all clients can read.

use std::collections::{BTreeMap, BTreeSet};

/// Partitions by topic.
pub type Assignment = BTreeMap<String, BTreeSet<i32>>;

/// Returns the topics of a `ConsumerProtocolSubscription` of any version, or `None` if the bytes
/// are malformed.
pub fn subscription(bytes: &[u8]) -> Option<Vec<String>> {
    let mut reader = Reader(bytes);
    reader.version()?;
    let count = reader.count()?;
    (0..count).map(|_| reader.text()).collect()
}

/// Returns the partitions that a member keeps during a rebalance, which a subscription lists from
/// version 1 on.
pub fn owned(bytes: &[u8]) -> Option<Assignment> {
    let mut reader = Reader(bytes);
    if reader.version()? < 1 {
        return Some(Assignment::new());
    }
    for _ in 0..reader.count()? {
        reader.text()?;
    }
    // Skip the user data. A length of -1 means null.
    let size = reader.int()?.max(0);
    reader.take(usize::try_from(size).ok()?)?;
    reader.partitions()
}

/// Returns the partitions of a `ConsumerProtocolAssignment` of any version. Empty bytes are an
/// empty assignment.
pub fn assignment(bytes: &[u8]) -> Option<Assignment> {
    if bytes.is_empty() {
        return Some(Assignment::new());
    }
    let mut reader = Reader(bytes);
    reader.version()?;
    reader.partitions()
}

/// Encodes a subscription to `topics`.
pub fn put_subscription(topics: &BTreeSet<String>) -> Vec<u8> {
    let mut bytes = VERSION_0.to_vec();
    put_count(topics.len(), &mut bytes);
    for topic in topics {
        put_text(topic, &mut bytes);
    }
    bytes.extend_from_slice(&NO_USER_DATA);
    bytes
}

/// Encodes the assignment that a group's leader sends to a member.
pub fn put_assignment(assignment: &Assignment) -> Vec<u8> {
    let mut bytes = VERSION_0.to_vec();
    put_count(assignment.len(), &mut bytes);
    for (topic, partitions) in assignment {
        put_text(topic, &mut bytes);
        put_count(partitions.len(), &mut bytes);
        for partition in partitions {
            bytes.extend_from_slice(&partition.to_be_bytes());
        }
    }
    bytes.extend_from_slice(&NO_USER_DATA);
    bytes
}

const VERSION_0: [u8; 2] = [0, 0];
const NO_USER_DATA: [u8; 4] = (-1_i32).to_be_bytes();

fn put_count(count: usize, into: &mut Vec<u8>) {
    into.extend_from_slice(&i32::try_from(count).unwrap_or(i32::MAX).to_be_bytes());
}

/// Writes a topic name, which is always far shorter than the protocol's limit for strings.
fn put_text(text: &str, into: &mut Vec<u8>) {
    into.extend_from_slice(&i16::try_from(text.len()).unwrap_or(i16::MAX).to_be_bytes());
    into.extend_from_slice(text.as_bytes());
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn short(&mut self) -> Option<i16> {
        Some(i16::from_be_bytes(self.take(2)?.try_into().ok()?))
    }

    fn int(&mut self) -> Option<i32> {
        Some(i32::from_be_bytes(self.take(4)?.try_into().ok()?))
    }

    fn version(&mut self) -> Option<i16> {
        self.short().filter(|version| *version >= 0)
    }

    /// Reads an element count. Each element takes at least two bytes, which bounds the count.
    fn count(&mut self) -> Option<usize> {
        let count = usize::try_from(self.int()?).ok()?;
        (count <= self.0.len() / 2).then_some(count)
    }

    fn partitions(&mut self) -> Option<Assignment> {
        let mut all = Assignment::new();
        for _ in 0..self.count()? {
            let topic = self.text()?;
            let count = self.count()?;
            let partitions: Option<BTreeSet<i32>> = (0..count).map(|_| self.int()).collect();
            all.entry(topic).or_default().extend(partitions?);
        }
        Some(all)
    }

    fn text(&mut self) -> Option<String> {
        let length = usize::try_from(self.short()?).ok()?;
        let bytes = self.take(length)?;
        Some(String::from_utf8_lossy(bytes).into_owned())
    }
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
