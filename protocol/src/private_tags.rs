//! Ottla's private tagged fields in Kafka's messages.
//!
//! Kafka's own tags are small numbers, and ours begin at 10,000. A receiver skips a tag that it
//! does not know. Every tag also has a row in `docs/formats.md`.
//!
//! A tag is a `u32` if this crate's own parsers match on it. Otherwise it is an `i32`, the key type
//! of `unknown_tagged_fields`.

use crate::messages::ApiKey;

/// The declaration of one tag.
#[derive(Clone, Copy, Debug)]
pub struct PrivateTag {
    pub number: i64,
    /// The APIs whose requests or responses carry it.
    pub apis: &'static [ApiKey],
    /// The level of the feature `ottla.version` from which a node may send it.
    pub level: i16,
}

macro_rules! private_tags {
    ($($(#[$meaning:meta])+
       $name:ident: $type:ty = $number:literal in $($api:ident)|+, level $level:literal;)+) => {
        $($(#[$meaning])+ pub const $name: $type = $number;)+

        /// All private tags.
        pub const ALL: &[PrivateTag] = &[
            $(PrivateTag { number: $number, apis: &[$(ApiKey::$api),+], level: $level },)+
        ];
    };
}

private_tags! {
    /// In the request, an int64: the leader appends only if the log ends at this offset.
    EXPECTED_END_TAG: u32 = 10_000 in Produce, level 0;
    /// In the request of a link or a restore: one [`Order`](crate::mirror::Order) per partition.
    ORDERS_TAG: u32 = 10_001 in Produce, level 0;

    /// Empty in the request. It asks for committed batches as they are stored, with their append
    /// times. A follower may also answer.
    VERBATIM_TAG: u32 = 10_000 in Fetch, level 0;
    /// In a partition of the response: append times and the state window.
    APPEND_TIMES_TAG: i32 = 10_002 in Fetch, level 0;
    /// In a follower's request: its [`Objection`](crate::fetch_view::Objection)s. A leader that
    /// does not know the tag ignores it, which counts as a refusal to resign.
    OBJECTIONS_TAG: u32 = 10_003 in Fetch, level 0;
    /// In a partition of the response: the expired tombstones and the earlier log start offsets.
    REMOVALS_TAG: i32 = 10_004 in Fetch, level 0;

    /// In the request and the response: a query for the lag at committed offsets.
    LAG_TAG: i32 = 10_000 in ListOffsets, level 0;
    /// In the request and the response: a query about the state of a partition. Cuts by stamps and
    /// partial states need level 1.
    STATE_QUERY_TAG: i32 = 10_001 in ListOffsets, level 0;
    /// In the request and the response: a query about the cluster's metadata at an earlier time.
    METADATA_HISTORY_TAG: i32 = 10_002 in ListOffsets, level 0;
    /// In the request: the HTTP user that the connection acts for. In the response it confirms that
    /// the broker has accepted the user.
    PROXY_USER_TAG: i32 = 10_003 in ListOffsets, level 0;

    /// In a marker: its producer epoch belongs to the next transaction.
    OWN_EPOCH_TAG: i32 = 10_000 in WriteTxnMarkers, level 0;
    /// In a marker without [`OWN_EPOCH_TAG`]: the number of the transaction.
    NUMBER_TAG: i32 = 10_001 in WriteTxnMarkers, level 0;
    /// In a marker: the timestamp that it gets in the log.
    STAMP_TAG: i32 = 10_002 in WriteTxnMarkers, level 0;

    /// The stored keys of a SCRAM credential, which a backup reads and a restore writes.
    KEYS_TAG: i32 = 10_000 in DescribeUserScramCredentials | AlterUserScramCredentials, level 0;

    /// Empty in the request. In the response: the node's [`Report`](crate::health::Report).
    REPORT_TAG: i32 = 10_000 in DescribeCluster, level 0;
    /// Empty in the request. In the response: the [`StrayFolder`](crate::health::StrayFolder)s.
    STRAYS_TAG: i32 = 10_001 in DescribeCluster, level 0;

    /// In the request: the [`StrayFolder`](crate::health::StrayFolder)s to remove. In the response
    /// it is empty, and means that the broker has accepted the request.
    REMOVE_STRAYS_TAG: i32 = 10_000 in AlterReplicaLogDirs, level 0;

    /// Empty in the request. In the response, as JSON: the finalised feature level and the version
    /// of each node.
    VERSIONS_TAG: i32 = 10_100 in DescribeQuorum, level 0;
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn no_number_is_used_twice_within_an_api_or_lies_in_kafkas_range() {
        let mut used = BTreeSet::new();
        for tag in super::ALL {
            assert!(tag.number >= 10_000, "{tag:?}");
            for api in tag.apis {
                assert!(used.insert((*api as i16, tag.number)), "{tag:?}");
            }
        }
    }
}
