//! Keys of transactions and of the transaction coordinator.

use super::why;
use crate::key::{Key, boolean, int, short};

pub(super) const KEYS: &[Key] = &[
    int(
        "add.partitions.to.txn.retry.backoff.max.ms",
        "100",
        "Maximum backoff between attempts to add a partition to a transaction.",
    )
    .at_least(0)
    .without_effect(why::TRANSACTION_WAITS),
    int(
        "add.partitions.to.txn.retry.backoff.ms",
        "20",
        "Initial backoff between attempts to add a partition to a transaction.",
    )
    .at_least(1)
    .without_effect(why::TRANSACTION_WAITS),
    int(
        "transaction.abort.timed.out.transaction.cleanup.interval.ms",
        "10000",
        "Time between checks for transactions that have timed out.",
    )
    .at_least(1)
    .without_effect(why::TRANSACTION_TIMERS),
    int(
        "transaction.max.timeout.ms",
        "900000",
        "Maximum transaction timeout that a producer may request.",
    )
    .at_least(1)
    .sets(|c, v| c.transactions.max_timeout_ms = v.i32()),
    boolean(
        "transaction.partition.verification.enable",
        "true",
        "Check with the coordinator that a partition belongs to the transaction before the first \
        append.",
    )
    .cluster_wide()
    .sets(|c, v| c.transactions.verifies = v.boolean()),
    int(
        "transaction.remove.expired.transaction.cleanup.interval.ms",
        "3600000",
        "Time between checks for expired transactional ids.",
    )
    .at_least(1)
    .without_effect(why::TRANSACTION_EXPIRY),
    int(
        "transaction.state.log.load.buffer.size",
        "5242880",
        "Bytes read at a time when a coordinator loads its transactions.",
    )
    .at_least(1)
    .without_effect(why::TRANSACTION_LOADING),
    int(
        "transaction.state.log.min.isr",
        "2",
        "Minimum number of in-sync replicas for the transaction state topic.",
    )
    .at_least(1)
    .sets(|c, v| c.transactions.topic.min_insync_replicas = Some(v.i32())),
    int(
        "transaction.state.log.num.partitions",
        "50",
        "Number of partitions of the transaction state topic.",
    )
    .at_least(1)
    .sets(|c, v| c.transactions.topic.partitions = v.i32()),
    short(
        "transaction.state.log.replication.factor",
        "3",
        "Replication factor of the transaction state topic, limited to the number of brokers.",
    )
    .at_least(1)
    .sets(|c, v| {
        c.transactions.topic.replication_factor = i16::try_from(v.integer()).unwrap_or(i16::MAX);
    }),
    int(
        "transaction.state.log.segment.bytes",
        "104857600",
        "Segment size of the transaction state topic.",
    )
    .at_least(1)
    .sets(|c, v| c.transactions.topic.segment_bytes = v.i32()),
    boolean(
        "transaction.two.phase.commit.enable",
        "false",
        "Whether an external coordinator may keep transactions prepared without a timeout.",
    )
    .without_effect(why::TWO_PHASE_COMMIT),
    int(
        "transactional.id.expiration.ms",
        "604800000",
        "Time without use after which a transactional id expires.",
    )
    .at_least(1)
    .sets(|c, v| c.transactions.id_expiration_ms = v.integer()),
];
