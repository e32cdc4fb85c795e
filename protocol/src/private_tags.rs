//! Ottla's private tagged fields in Kafka's messages.
//!
//! Kafka's own tags are small numbers, and ours begin at 10,000. A receiver skips a tag that it
//! does not know. Every tag also has a row in `docs/contributing/feature-levels.md`.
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
    /// In the request of a cluster link or a restore: one mirror operation
    /// ([`Order`](crate::mirror::Order)) per partition.
    ORDERS_TAG: u32 = 10_001 in Produce, level 0;
    /// In the request: for each partition, the records that the writer has seen. The leader appends
    /// a batch only if none of its keys has any other record.
    SEEN_RECORDS_TAG: u32 = 10_002 in Produce, level 2;

    /// Empty in the request. It asks for committed batches as they are stored, with their append
    /// times. A follower may also answer.
    VERBATIM_TAG: u32 = 10_000 in Fetch, level 0;
    /// In a partition of the response: the append times, and the bounds of the history at which the
    /// topic's state can still be read.
    APPEND_TIMES_TAG: i32 = 10_002 in Fetch, level 0;
    /// In a follower's request: its [`Objection`](crate::fetch_view::Objection)s. A leader that
    /// does not know the tag ignores it, which counts as a refusal to resign.
    OBJECTIONS_TAG: u32 = 10_003 in Fetch, level 0;
    /// In a partition of the response: the expired tombstones and the earlier log start offsets.
    REMOVALS_TAG: i32 = 10_004 in Fetch, level 0;
    /// In every request of a follower's replication stream: a
    /// [`StreamRequest`](crate::fetch_stream::StreamRequest).
    STREAM_TAG: u32 = 10_005 in Fetch, level 2;
    /// In every partition of a response of a stream, which it thereby confirms: a
    /// [`StreamPosition`](crate::fetch_stream::StreamPosition).
    STREAM_POSITION_TAG: i32 = 10_006 in Fetch, level 2;
    /// In a partition of the response to a follower: the [writers](crate::writers) of the batches.
    WRITERS_TAG: i32 = 10_007 in Fetch, level 3;

    /// In the request and the response: a query for the lag at committed offsets.
    LAG_TAG: i32 = 10_000 in ListOffsets, level 0;
    /// In the request and the response: a query about the state of a partition. Queries for a part
    /// of the state, and for a cut (a point in history) that is given by timestamps, need level 1.
    STATE_QUERY_TAG: i32 = 10_001 in ListOffsets, level 0;
    /// In the request and the response: a query about the cluster's metadata at an earlier time.
    METADATA_HISTORY_TAG: i32 = 10_002 in ListOffsets, level 0;
    /// In the request: the HTTP user that the connection acts for. In the response it confirms that
    /// the broker has accepted the user.
    PROXY_USER_TAG: i32 = 10_003 in ListOffsets, level 0;
    /// Empty in a partition of a follower's request for the log start offset. If the leader's disk
    /// lacks the start of the log, it answers with its local start, and the tag has the log start
    /// offset, the leader epochs and the producer snapshot.
    TIER_BOUNDARY_TAG: i32 = 10_004 in ListOffsets, level 0;
    /// In a partition of the response to that request: the log start offset as an int64, and the
    /// leader epoch of the record before it as an int32.
    EPOCH_BEFORE_START_TAG: i32 = 10_005 in ListOffsets, level 2;
    /// In the request: the incarnation id of the broker that has opened the connection. A receiver
    /// that does not know the tag needs no such proof.
    BROKER_PROOF_TAG: i32 = 10_006 in ListOffsets, level 0;

    /// In a transaction marker: the marker's producer epoch belongs to the next transaction.
    OWN_EPOCH_TAG: i32 = 10_000 in WriteTxnMarkers, level 0;
    /// In a transaction marker without [`OWN_EPOCH_TAG`]: the number of the transaction.
    NUMBER_TAG: i32 = 10_001 in WriteTxnMarkers, level 0;
    /// In a transaction marker: the timestamp with which the marker is written to the log.
    STAMP_TAG: i32 = 10_002 in WriteTxnMarkers, level 0;

    /// The stored keys of a SCRAM credential, which a backup reads and a restore writes.
    KEYS_TAG: i32 = 10_000 in DescribeUserScramCredentials | AlterUserScramCredentials, level 0;

    /// Empty in the request: the sender acts for the owners of tokens, which needs ALTER on the
    /// cluster. A receiver that does not know the tag applies Kafka's rules.
    AS_OWNER_TAG: i32 = 10_000 in DescribeDelegationToken | ExpireDelegationToken, level 0;
    /// Empty in the response: the broker's metadata is stale, and the controller's is current.
    STALE_METADATA_TAG: i32 = 10_000 in Metadata, level 0;

    /// Empty in the request. In the response: the node's [`Report`](crate::health::Report).
    REPORT_TAG: i32 = 10_000 in DescribeCluster, level 0;
    /// Empty in the request. In the response: the [`StrayFolder`](crate::health::StrayFolder)s.
    STRAYS_TAG: i32 = 10_001 in DescribeCluster, level 0;
    /// Empty in the request. In the response, as JSON: the recorded states of the nodes.
    NODES_TAG: i32 = 10_002 in DescribeCluster, level 0;
    /// Empty in the request. In the response, as JSON: the topics that can be undeleted.
    HIDDEN_TOPICS_TAG: i32 = 10_003 in DescribeCluster, level 0;
    /// In the request, as JSON: the subject of a chart. In the response, as JSON: this broker's
    /// samples of it.
    SAMPLES_TAG: i32 = 10_004 in DescribeCluster, level 0;
    /// Empty in the request. In the response, as JSON: the progress of this broker's archiving.
    ARCHIVING_TAG: i32 = 10_005 in DescribeCluster, level 0;
    /// In the request, as JSON: names of topics. In the response, as JSON: a
    /// [`TieredReplica`](crate::tiering::TieredReplica) for each of this broker's tiered replicas.
    TIERS_TAG: i32 = 10_006 in DescribeCluster, level 0;
    /// In the request, as JSON: a [`RepairRequest`](crate::tiering::RepairRequest). In the
    /// response, as JSON: a [`RepairReply`](crate::tiering::RepairReply).
    REPAIR_TAG: i32 = 10_010 in DescribeCluster, level 2;

    /// In the only topic of the request: undelete it. The value is its id, or zeros.
    UNDELETE_TAG: i32 = 10_000 in CreateTopics, level 0;
    /// In the only topic of the request, as JSON: the id and the tiers of a lost topic, on whose
    /// objects this one is created.
    ATTACH_TAG: i32 = 10_001 in CreateTopics, level 2;
    /// In the request: the topics cannot be undeleted. If the value is the byte 1, the only topic
    /// is the id of one that is already deleted.
    PURGE_TAG: i32 = 10_000 in DeleteTopics, level 0;

    /// Empty in the request: the reassignments are moves that Ottla has planned, and get its rate
    /// limit. Empty in the response, where it confirms this.
    LIMITED_TAG: i32 = 10_000 in AlterPartitionReassignments, level 0;
    /// In a request without topics, as JSON: a node id and a change to that node, such as a drain.
    /// Empty in the response, where it confirms that the broker has understood the request.
    NODE_CHANGE_TAG: i32 = 10_001 in AlterPartitionReassignments, level 0;
    /// In a partition of the request: the replicas from which the move was planned, each as an
    /// int32. If the partition has others by now, its error is `REASSIGNMENT_IN_PROGRESS`.
    EXPECTED_REPLICAS_TAG: i32 = 10_002 in AlterPartitionReassignments, level 0;

    /// In the request: the [`StrayFolder`](crate::health::StrayFolder)s to remove. In the response
    /// it is empty, and means that the broker has accepted the request.
    REMOVE_STRAYS_TAG: i32 = 10_000 in AlterReplicaLogDirs, level 0;

    /// Empty in the request. In the response, as JSON: the finalised feature level and the version
    /// of each node.
    VERSIONS_TAG: i32 = 10_100 in DescribeQuorum, level 0;

    /// Empty in the request: nothing is read, and the receiver loads the share partitions that it
    /// leads, to write their dead letters or to compare their state with its log.
    RESUME_TAG: i32 = 10_000 in ReadShareGroupState, level 1;
    /// In a partition of the request: the leader epochs of the reader's log, each as an int32 and
    /// the int64 offset at which it starts.
    LEADER_EPOCHS_TAG: i32 = 10_001 in ReadShareGroupState, level 2;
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
