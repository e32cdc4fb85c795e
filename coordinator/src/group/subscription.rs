//! Parses the subscribed topics from the member metadata of Kafka's consumer protocol. The bytes
//! come from clients: malformed metadata gives `None`, never an error.

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_protocol::wire::Reader;

/// Returns the topics of all subscriptions, or `None` if any subscription is malformed.
pub(super) fn topics_of_all(
    subscriptions: impl Iterator<Item = Bytes>,
) -> Option<BTreeSet<String>> {
    let mut all = BTreeSet::new();
    for subscription in subscriptions {
        add_topics(&subscription, &mut all)?;
    }
    Some(all)
}

/// Parses `version: i16, topics: [string], ...`. The later fields are ignored.
fn add_topics(bytes: &[u8], all: &mut BTreeSet<String>) -> Option<()> {
    let mut reader = Reader::new(bytes);
    if reader.i16().ok()? < 0 {
        return None;
    }
    for _ in 0..reader.array_len(false, 2).ok()? {
        all.insert(reader.string(false).ok()?.to_owned());
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(bytes: &[u8]) -> Option<BTreeSet<String>> {
        topics_of_all([Bytes::copy_from_slice(bytes)].into_iter())
    }

    #[test]
    fn the_topics_are_read_and_later_fields_are_not() {
        let bytes = b"\0\x03\0\0\0\x02\0\x01a\0\x02bb\xff\xff\xff\xff";
        assert_eq!(
            topics(bytes),
            Some(BTreeSet::from(["a".to_owned(), "bb".to_owned()]))
        );
    }

    #[test]
    fn what_is_cut_off_or_claims_too_much_is_not_understood() {
        assert_eq!(topics(b""), None);
        assert_eq!(topics(b"\0\x01\x7f\xff\xff\xff"), None);
        assert_eq!(topics(b"\0\x01\0\0\0\x01\x7f\xffa"), None);
        assert_eq!(topics(b"\0\x01\0\0\0\x01\xff\xffa"), None);
        assert_eq!(topics(b"\xff\xff\0\0\0\0"), None);
        assert_eq!(topics(b"\0\x01\0\0\0\x01\0\x01\xff"), None);
    }
}
