//! Keys of topics as a whole: creation, deletion, replication factor, leader balance.

use super::why;
use crate::key::{Key, KeyType, boolean, int, long, unset};

pub(super) const KEYS: &[Key] = &[
    unset(
        "alter.config.policy.class.name",
        KeyType::Class,
        "Java class that validates configuration changes.",
    )
    .without_effect(why::JAVA),
    boolean(
        "auto.create.topics.enable",
        "true",
        "Create a topic when a client asks for the metadata of one that does not exist.",
    )
    .sets(|c, v| c.auto_create_topics = v.boolean()),
    boolean(
        "auto.leader.rebalance.enable",
        "true",
        "Periodically move leadership back to the preferred replicas.",
    )
    .sets(|c, v| c.replication.leader_rebalance = v.boolean()),
    unset(
        "create.topic.policy.class.name",
        KeyType::Class,
        "Java class that validates requests to create topics.",
    )
    .without_effect(why::JAVA),
    int(
        "default.replication.factor",
        "1",
        "Replication factor of a topic that is created without a replication factor.",
    )
    .at_least(1)
    .sets(|c, v| c.default_replication_factor = v.i32()),
    boolean(
        "delete.topic.enable",
        "true",
        "Whether topics can be deleted.",
    )
    .sets(|c, v| c.delete_topics = v.boolean()),
    long(
        "leader.imbalance.check.interval.seconds",
        "300",
        "Time between checks for leaders that are not the preferred replica.",
    )
    .at_least(1)
    .sets(|c, v| c.replication.leader_check_interval_seconds = v.integer().unsigned_abs()),
    int(
        "min.insync.replicas",
        "1",
        "Minimum number of in-sync replicas that must have a record before a write with acks=all \
         is acknowledged.",
    )
    .at_least(1)
    .cluster_wide()
    .topic_default(),
    int(
        "num.partitions",
        "1",
        "Number of partitions of a topic that is created without a partition count.",
    )
    .at_least(1)
    .sets(|c, v| c.num_partitions = v.i32()),
    boolean(
        "unclean.leader.election.enable",
        "false",
        "Whether an out-of-sync replica may be elected leader as a last resort, which can lose \
         acknowledged records.",
    )
    .cluster_wide()
    .topic_default(),
];
