//! Keys of quotas: their measurement windows, and the replication throttles.

use super::why;
use crate::key::{Key, KeyType, int, long, unset};

/// Returns a replication rate, or `None` for the default, which means no limit.
fn replication_rate(value: &crate::key::Value) -> Option<u64> {
    Some(value.integer())
        .filter(|rate| *rate != i64::MAX)
        .map(i64::unsigned_abs)
}

pub(super) const KEYS: &[Key] = &[
    int(
        "alter.log.dirs.replication.quota.window.num",
        "11",
        "Number of sample windows for the quota on replica moves between log directories.",
    )
    .at_least(1)
    .without_effect("replica moves are rate-limited without sample windows"),
    int(
        "alter.log.dirs.replication.quota.window.size.seconds",
        "1",
        "Length of a sample window for the quota on replica moves between log directories.",
    )
    .at_least(1)
    .without_effect("replica moves are rate-limited without sample windows"),
    unset(
        "client.quota.callback.class",
        KeyType::Class,
        "Java class that decides the quotas of clients.",
    )
    .without_effect(why::JAVA),
    int(
        "controller.quota.window.num",
        "11",
        "Number of sample windows for controller mutation quotas.",
    )
    .at_least(1)
    .sets(|c, v| c.quotas.mutations.count = v.u32()),
    int(
        "controller.quota.window.size.seconds",
        "1",
        "Length of a sample window for controller mutation quotas.",
    )
    .at_least(1)
    .sets(|c, v| c.quotas.mutations.size_seconds = v.u32()),
    long(
        "follower.replication.throttled.rate",
        "9223372036854775807",
        "Maximum bytes per second that this broker fetches for throttled follower replicas.",
    )
    .at_least(0)
    .cluster_wide()
    .listed_when_set()
    .sets(|c, v| c.replication.follower_rate = replication_rate(v)),
    long(
        "leader.replication.throttled.rate",
        "9223372036854775807",
        "Maximum bytes per second that this broker sends to followers from throttled leader \
         replicas.",
    )
    .at_least(0)
    .cluster_wide()
    .listed_when_set()
    .sets(|c, v| c.replication.leader_rate = replication_rate(v)),
    int(
        "quota.window.num",
        "11",
        "Number of sample windows for client quotas.",
    )
    .at_least(1)
    .sets(|c, v| c.quotas.clients.count = v.u32()),
    int(
        "quota.window.size.seconds",
        "1",
        "Length of a sample window for client quotas.",
    )
    .at_least(1)
    .sets(|c, v| c.quotas.clients.size_seconds = v.u32()),
    long(
        "replica.alter.log.dirs.io.max.bytes.per.second",
        "9223372036854775807",
        "Maximum bytes per second for moving replicas between the log directories of this broker.",
    )
    .at_least(0)
    .cluster_wide()
    .listed_when_set()
    .sets(|c, v| c.alter_log_dirs_bytes_per_second = v.integer().unsigned_abs()),
    int(
        "replication.quota.window.num",
        "11",
        "Number of sample windows for replication quotas.",
    )
    .at_least(1)
    .without_effect(why::WINDOWS),
    int(
        "replication.quota.window.size.seconds",
        "1",
        "Length of a sample window for replication quotas.",
    )
    .at_least(1)
    .without_effect(why::WINDOWS),
];
