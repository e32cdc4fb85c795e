//! Keys of replication between brokers, and of the purgatories for delayed requests.

use super::why;
use crate::key::{Key, KeyType, int, long, unset};

pub(super) const KEYS: &[Key] = &[
    int(
        "delete.records.purgatory.purge.interval.requests",
        "1",
        "Number of completed DeleteRecords requests after which the purgatory is purged.",
    )
    .without_effect(why::PURGATORY),
    int(
        "fetch.purgatory.purge.interval.requests",
        "1000",
        "Number of completed Fetch requests after which the purgatory is purged.",
    )
    .without_effect(why::PURGATORY),
    unset(
        "num.replica.alter.log.dirs.threads",
        KeyType::Int,
        "Threads that move replicas between log directories.",
    )
    .without_effect("one thread moves replicas between log directories"),
    int(
        "num.replica.fetchers",
        "1",
        "Number of replica fetcher connections to each leader, each with its own thread. 0 means \
         1, and at most 64 are used.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| c.replication.fetchers = v.integer().clamp(1, 64) as u32),
    int(
        "producer.purgatory.purge.interval.requests",
        "1000",
        "Number of completed Produce requests after which the purgatory is purged.",
    )
    .without_effect(why::PURGATORY),
    int(
        "replica.fetch.backoff.ms",
        "1000",
        "Backoff of a follower after a failed fetch.",
    )
    .at_least(0)
    .without_effect(why::PEERS),
    int(
        "replica.fetch.max.bytes",
        "1048576",
        "Maximum bytes that a follower fetches per partition and response. A larger batch is \
         still returned whole.",
    )
    .at_least(0)
    .sets(|c, v| c.replication.fetch_max_bytes = v.integer().unsigned_abs()),
    int(
        "replica.fetch.min.bytes",
        "1",
        "Minimum number of bytes that a leader waits for before it answers a follower's fetch.",
    )
    .without_effect(why::PEERS),
    int(
        "replica.fetch.response.max.bytes",
        "10485760",
        "Maximum bytes in the response to a follower's fetch. The window of a replication stream \
         is up to four times as large, and each of its responses has at most a quarter of this \
         size. Windows are smaller if together they would exceed their memory budget. \
         The default shrinks with ottla.memory.bytes.",
    )
    .at_least(0)
    .sets(|c, v| c.replication.fetch_response_max_bytes = v.integer().unsigned_abs()),
    int(
        "replica.fetch.wait.max.ms",
        "500",
        "Maximum time that a follower's fetch waits for new records.",
    )
    .at_least(1)
    .sets(|c, v| c.replication.fetch_wait_max_ms = v.integer().unsigned_abs()),
    long(
        "replica.high.watermark.checkpoint.interval.ms",
        "5000",
        "Time between checkpoints of the high watermarks.",
    )
    .at_least(0)
    .sets(|c, v| c.high_watermark_checkpoint_interval_ms = v.integer().unsigned_abs()),
    long(
        "replica.lag.time.max.ms",
        "30000",
        "A follower that has not caught up with the leader for this long is removed from the ISR.",
    )
    .at_least(1)
    .sets(|c, v| c.replication.lag_time_max_ms = v.integer().unsigned_abs()),
    unset(
        "replica.selector.class",
        KeyType::String,
        "With org.apache.kafka.common.replica.RackAwareReplicaSelector, a consumer that sets \
         client.rack reads from an in-sync replica in that rack. With any other value, consumers \
         read from leaders.",
    )
    .sets(|c, v| {
        let class = v.text_or_none().unwrap_or_default();
        c.replication.is_rack_aware = class.ends_with(".RackAwareReplicaSelector");
    }),
    int(
        "replica.socket.receive.buffer.bytes",
        "65536",
        "Receive buffer size of a follower's connection to a leader.",
    )
    .at_least(-1)
    .without_effect(why::PEERS),
    int(
        "replica.socket.timeout.ms",
        "30000",
        "Timeout for a leader's response to a follower.",
    )
    .without_effect(why::PEERS),
];
