//! Keys of the group coordinators: classic, consumer, share and streams groups, and their offsets.

use ottla_coordinator::MigrationPolicy;

use super::why;
use crate::key::{Key, KeyType, boolean, int, list, long, short, text, unset};

pub(super) const KEYS: &[Key] = &[
    boolean(
        "errors.deadletterqueue.auto.create.topics.enable",
        "false",
        "Whether a share group's dead-letter topic is created automatically if it does not exist.",
    )
    .cluster_wide()
    .sets(|c, v| c.share.creates_dead_letter_topics = v.boolean()),
    text(
        "errors.deadletterqueue.topic.name.prefix",
        "dlq.",
        "Required name prefix of the dead-letter topics of share groups.",
    )
    .cluster_wide()
    .sets(|c, v| c.share.dead_letter_prefix = v.text().to_owned()),
    int(
        "group.consumer.assignment.interval.ms",
        "1000",
        "Shortest time between two assignments of a consumer group.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| c.group_limits.consumer.assignment_interval_ms = v.i32()),
    list(
        "group.consumer.assignors",
        "uniform,range",
        "Assignors available to consumer groups; the first is the default. Kafka's Java class \
         names are also accepted.",
    )
    .not_empty()
    .sets(|c, v| c.group_limits.consumer.assignors = v.list().to_vec()),
    int(
        "group.consumer.heartbeat.interval.ms",
        "5000",
        "Time between the heartbeats of a consumer group's member.",
    )
    .at_least(1)
    .sets(|c, v| c.group_limits.consumer.heartbeat_interval_ms = v.i32()),
    int(
        "group.consumer.max.assignment.interval.ms",
        "15000",
        "Largest assignment interval that a consumer group may be configured with.",
    )
    .at_least(0)
    .combined(),
    int(
        "group.consumer.max.heartbeat.interval.ms",
        "15000",
        "Largest heartbeat interval that a consumer group may be configured with.",
    )
    .at_least(1)
    .combined(),
    int(
        "group.consumer.max.session.timeout.ms",
        "60000",
        "Largest session timeout that a consumer group may be configured with.",
    )
    .at_least(1)
    .combined(),
    int(
        "group.consumer.max.size",
        "2147483647",
        "Maximum number of members in a consumer group.",
    )
    .at_least(1)
    .sets(|c, v| c.group_limits.consumer.max_size = usize::try_from(v.i32()).unwrap_or(0)),
    text(
        "group.consumer.migration.policy",
        "bidirectional",
        "Whether classic groups can be converted to consumer groups (upgrade), consumer groups to \
         classic groups (downgrade), both (bidirectional) or neither (disabled).",
    )
    .one_of_in_any_case(&["bidirectional", "upgrade", "downgrade", "disabled"])
    .sets(|c, v| {
        let policy = MigrationPolicy::parse(&v.text().to_ascii_lowercase());
        c.group_limits.consumer.migration_policy = policy.unwrap_or(MigrationPolicy::Disabled);
    }),
    int(
        "group.consumer.min.assignment.interval.ms",
        "0",
        "Smallest assignment interval that a consumer group may be configured with.",
    )
    .at_least(0)
    .combined(),
    int(
        "group.consumer.min.heartbeat.interval.ms",
        "5000",
        "Smallest heartbeat interval that a consumer group may be configured with.",
    )
    .at_least(1)
    .combined(),
    int(
        "group.consumer.min.session.timeout.ms",
        "45000",
        "Smallest session timeout that a consumer group may be configured with.",
    )
    .at_least(1)
    .combined(),
    int(
        "group.consumer.session.timeout.ms",
        "45000",
        "Time without a heartbeat after which a member is removed from a consumer group.",
    )
    .at_least(1)
    .sets(|c, v| c.group_limits.consumer.session_timeout_ms = v.i32()),
    int(
        "group.coordinator.append.linger.ms",
        "-1",
        "Time that the coordinator waits for more records before it appends; -1 adapts it to the \
         load.",
    )
    .at_least(-1)
    .without_effect(why::LINGER),
    int(
        "group.coordinator.background.threads",
        "2",
        "Threads for the coordinator's long computations, such as assignments.",
    )
    .at_least(1)
    .without_effect(why::THREADS),
    int(
        "group.coordinator.cached.buffer.max.bytes",
        "1048588",
        "Largest append buffer that the group coordinator keeps for reuse.",
    )
    .at_least(524_288)
    .cluster_wide()
    .without_effect(why::BUFFERS),
    list(
        "group.coordinator.rebalance.protocols",
        "classic,consumer,streams",
        "Group protocols that are enabled.",
    )
    .each_of(&["classic", "consumer", "share", "streams"])
    .sets(|c, v| {
        c.consumer_groups = v.list().iter().any(|name| name == "consumer");
        c.streams_groups = v.list().iter().any(|name| name == "streams");
    }),
    int(
        "group.coordinator.threads",
        "4",
        "Threads of the group coordinator.",
    )
    .at_least(1)
    .without_effect(why::THREADS),
    int(
        "group.initial.rebalance.delay.ms",
        "3000",
        "Time that an empty classic group waits for more members before its first rebalance.",
    )
    .sets(|c, v| c.group_limits.initial_rebalance_delay_ms = v.i32().max(0)),
    int(
        "group.max.session.timeout.ms",
        "1800000",
        "Largest session timeout that a member of a classic group may ask for.",
    )
    .sets(|c, v| c.group_limits.max_session_timeout_ms = v.i32()),
    int(
        "group.max.size",
        "2147483647",
        "Maximum number of members in a classic group.",
    )
    .at_least(1)
    .sets(|c, v| c.group_limits.max_size = usize::try_from(v.i32()).unwrap_or(0)),
    int(
        "group.min.session.timeout.ms",
        "6000",
        "Smallest session timeout that a member of a classic group may ask for.",
    )
    .sets(|c, v| c.group_limits.min_session_timeout_ms = v.i32()),
    int(
        "group.share.assignment.interval.ms",
        "1000",
        "Shortest time between two assignments of a share group.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| c.group_limits.share.timing.assignment_interval_ms = v.i32()),
    list(
        "group.share.assignors",
        "simple",
        "Assignors available to share groups; the first is the default.",
    )
    .not_empty()
    .without_effect(why::ONE_ASSIGNOR),
    int(
        "group.share.delivery.count.limit",
        "5",
        "Maximum number of times that a share group delivers a record.",
    )
    .between(2, 10)
    .combined(),
    int(
        "group.share.heartbeat.interval.ms",
        "5000",
        "Time between the heartbeats of a share group's member.",
    )
    .at_least(1)
    .sets(|c, v| c.group_limits.share.timing.heartbeat_interval_ms = v.i32()),
    int(
        "group.share.max.assignment.interval.ms",
        "15000",
        "Largest assignment interval that a share group may be configured with.",
    )
    .at_least(0)
    .combined(),
    int(
        "group.share.max.delivery.count.limit",
        "10",
        "Largest delivery limit that a share group may be configured with.",
    )
    .between(5, 25)
    .combined(),
    int(
        "group.share.max.heartbeat.interval.ms",
        "15000",
        "Largest heartbeat interval that a share group may be configured with.",
    )
    .at_least(1)
    .combined(),
    int(
        "group.share.max.partition.max.record.locks",
        "4000",
        "Largest record lock limit that a share group may be configured with.",
    )
    .between(100, 10_000)
    .combined(),
    int(
        "group.share.max.record.lock.duration.ms",
        "60000",
        "Longest acquisition lock that a share group may be configured with.",
    )
    .between(30_000, 3_600_000)
    .combined(),
    int(
        "group.share.max.session.timeout.ms",
        "60000",
        "Largest session timeout that a share group may be configured with.",
    )
    .at_least(1)
    .combined(),
    int(
        "group.share.max.share.sessions",
        "2000",
        "Maximum number of cached share sessions.",
    )
    .at_least(1)
    .sets(|c, v| c.share.sessions_max = usize::try_from(v.integer()).unwrap_or(0)),
    int(
        "group.share.max.size",
        "200",
        "Maximum number of members in a share group.",
    )
    .between(1, 1000)
    .sets(|c, v| c.group_limits.share.max_size = usize::try_from(v.i32()).unwrap_or(0)),
    int(
        "group.share.min.assignment.interval.ms",
        "0",
        "Smallest assignment interval that a share group may be configured with.",
    )
    .at_least(0)
    .combined(),
    int(
        "group.share.min.delivery.count.limit",
        "2",
        "Smallest delivery limit that a share group may be configured with.",
    )
    .between(2, 5)
    .combined(),
    int(
        "group.share.min.heartbeat.interval.ms",
        "5000",
        "Smallest heartbeat interval that a share group may be configured with.",
    )
    .at_least(1)
    .combined(),
    int(
        "group.share.min.partition.max.record.locks",
        "100",
        "Smallest record lock limit that a share group may be configured with.",
    )
    .between(100, 2000)
    .combined(),
    int(
        "group.share.min.record.lock.duration.ms",
        "15000",
        "Shortest acquisition lock that a share group may be configured with.",
    )
    .between(1000, 30_000)
    .combined(),
    int(
        "group.share.min.session.timeout.ms",
        "45000",
        "Smallest session timeout that a share group may be configured with.",
    )
    .at_least(1)
    .combined(),
    int(
        "group.share.partition.max.record.locks",
        "2000",
        "Maximum number of in-flight records per partition of a share group.",
    )
    .between(100, 10_000)
    .combined(),
    int(
        "group.share.record.lock.duration.ms",
        "30000",
        "How long a share group's member holds the lock on a record before the record is \
         delivered to another member.",
    )
    .between(1000, 3_600_000)
    .combined(),
    int(
        "group.share.session.timeout.ms",
        "45000",
        "Time without a heartbeat after which a member is removed from a share group.",
    )
    .at_least(1)
    .sets(|c, v| c.group_limits.share.timing.session_timeout_ms = v.i32()),
    long(
        "group.streams.acceptable.recovery.lag",
        "10000",
        "Lag at which the members of a streams group treat a task as caught up.",
    )
    .at_least(0)
    .listed_when_set()
    .combined(),
    int(
        "group.streams.assignment.interval.ms",
        "1000",
        "Shortest time between two assignments of a streams group.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| {
        c.group_limits
            .streams
            .defaults
            .timing
            .assignment_interval_ms = v.i32()
    }),
    list(
        "group.streams.assignors",
        "sticky",
        "Assignors available to streams groups; the first is the default. Java class names are \
         also accepted.",
    )
    .not_empty()
    .without_effect(why::ONE_ASSIGNOR),
    int(
        "group.streams.heartbeat.interval.ms",
        "5000",
        "Time between the heartbeats of a streams group's member.",
    )
    .at_least(1)
    .sets(|c, v| c.group_limits.streams.defaults.timing.heartbeat_interval_ms = v.i32()),
    int(
        "group.streams.initial.rebalance.delay.ms",
        "3000",
        "Time that an empty streams group waits for more members before its first assignment.",
    )
    .at_least(0)
    .sets(|c, v| c.group_limits.streams.defaults.initial_delay_ms = v.i32()),
    int(
        "group.streams.max.assignment.interval.ms",
        "15000",
        "Largest assignment interval that a streams group may be configured with.",
    )
    .at_least(0)
    .combined(),
    int(
        "group.streams.max.heartbeat.interval.ms",
        "15000",
        "Largest heartbeat interval that a streams group may be configured with.",
    )
    .at_least(1)
    .combined(),
    int(
        "group.streams.max.session.timeout.ms",
        "60000",
        "Largest session timeout that a streams group may be configured with.",
    )
    .at_least(1)
    .combined(),
    int(
        "group.streams.max.size",
        "2147483647",
        "Maximum number of members in a streams group.",
    )
    .at_least(1)
    .sets(|c, v| c.group_limits.streams.max_size = usize::try_from(v.i32()).unwrap_or(0)),
    int(
        "group.streams.max.standby.replicas",
        "2",
        "Largest number of standby replicas that a streams group may be configured with.",
    )
    .at_least(0)
    .combined(),
    int(
        "group.streams.max.warmup.replicas",
        "20",
        "Maximum of streams.num.warmup.replicas.",
    )
    .at_least(0)
    .listed_when_set()
    .combined(),
    int(
        "group.streams.min.assignment.interval.ms",
        "0",
        "Smallest assignment interval that a streams group may be configured with.",
    )
    .at_least(0)
    .combined(),
    int(
        "group.streams.min.heartbeat.interval.ms",
        "5000",
        "Smallest heartbeat interval that a streams group may be configured with.",
    )
    .at_least(1)
    .combined(),
    int(
        "group.streams.min.session.timeout.ms",
        "45000",
        "Smallest session timeout that a streams group may be configured with.",
    )
    .at_least(1)
    .combined(),
    int(
        "group.streams.min.task.offset.interval.ms",
        "15000",
        "Minimum of streams.task.offset.interval.ms.",
    )
    .at_least(1)
    .listed_when_set()
    .combined(),
    int(
        "group.streams.num.standby.replicas",
        "0",
        "Number of standby replicas of each stateful task in a streams group.",
    )
    .at_least(0)
    .sets(|c, v| {
        c.group_limits.streams.defaults.standby_replicas = usize::try_from(v.i32()).unwrap_or(0);
    }),
    int(
        "group.streams.num.warmup.replicas",
        "2",
        "Maximum number of warm-up tasks in a streams group.",
    )
    .at_least(0)
    .listed_when_set()
    .without_effect(why::NO_WARMUP),
    list(
        "group.streams.rack.aware.assignment.tags",
        "",
        "Client tags that the members of a streams group are told to set. As in Kafka 4.4, the \
         assignor does not use them.",
    )
    .sets(|c, v| c.group_limits.streams.defaults.rack_aware_tags = v.list().to_vec()),
    int(
        "group.streams.session.timeout.ms",
        "45000",
        "Time without a heartbeat after which a member is removed from a streams group.",
    )
    .at_least(1)
    .sets(|c, v| c.group_limits.streams.defaults.timing.session_timeout_ms = v.i32()),
    int(
        "group.streams.task.offset.interval.ms",
        "60000",
        "How often the members of a streams group report the offsets of their tasks.",
    )
    .at_least(1)
    .listed_when_set()
    .combined(),
    unset(
        "group.streams.topology.description.plugin.class",
        KeyType::Class,
        "Java class that stores the topologies of streams groups.",
    )
    .without_effect(why::JAVA),
    int(
        "offset.metadata.max.bytes",
        "4096",
        "Maximum length of the metadata string of a committed offset.",
    )
    .sets(|c, v| {
        c.group_limits.offset_metadata_max_bytes = usize::try_from(v.i32()).unwrap_or(0);
    }),
    int(
        "offsets.commit.timeout.ms",
        "5000",
        "Maximum time that an offset commit waits for the replicas.",
    )
    .at_least(1)
    .without_effect(why::COMMITS),
    int(
        "offsets.load.buffer.size",
        "5242880",
        "Bytes read at a time when a coordinator loads its groups.",
    )
    .at_least(1)
    .without_effect(why::BUFFERS),
    long(
        "offsets.retention.check.interval.ms",
        "600000",
        "Time between checks for expired offsets.",
    )
    .at_least(1)
    .without_effect(why::EXPIRY),
    int(
        "offsets.retention.minutes",
        "10080",
        "Minutes for which the offsets of a group without members are kept.",
    )
    .at_least(1)
    .sets(|c, v| c.group_limits.offsets_retention_ms = v.integer() * 60_000),
    int(
        "offsets.topic.compression.codec",
        "0",
        "Codec of the offsets topic: 0 none, 1 gzip, 2 snappy, 3 lz4, 4 zstd.",
    )
    .between(0, 4)
    .without_effect(why::OFFSETS_CODEC),
    int(
        "offsets.topic.num.partitions",
        "50",
        "Number of partitions of the offsets topic.",
    )
    .at_least(1)
    .sets(|c, v| c.offsets_topic.partitions = v.i32()),
    short(
        "offsets.topic.replication.factor",
        "3",
        "Replication factor of the offsets topic, limited to the number of brokers.",
    )
    .at_least(1)
    .sets(|c, v| {
        c.offsets_topic.replication_factor = i16::try_from(v.integer()).unwrap_or(i16::MAX);
    }),
    int(
        "offsets.topic.segment.bytes",
        "104857600",
        "Segment size of the offsets topic.",
    )
    .at_least(1)
    .sets(|c, v| c.offsets_topic.segment_bytes = v.i32()),
    int(
        "share.coordinator.append.linger.ms",
        "-1",
        "Time that the share coordinator waits for more records before it appends; -1 adapts it \
         to the load.",
    )
    .at_least(-1)
    .without_effect(why::LINGER),
    int(
        "share.coordinator.cached.buffer.max.bytes",
        "1048588",
        "Largest append buffer that the share coordinator keeps for reuse.",
    )
    .at_least(524_288)
    .cluster_wide()
    .without_effect(why::BUFFERS),
    int(
        "share.coordinator.load.buffer.size",
        "5242880",
        "Bytes read at a time when the share coordinator loads its state.",
    )
    .at_least(1)
    .without_effect(why::TRANSACTION_LOADING),
    int(
        "share.coordinator.snapshot.update.records.per.snapshot",
        "500",
        "Number of updates to a share partition between two of its snapshots.",
    )
    .between(0, 500)
    .without_effect(why::SHARE_SNAPSHOTS),
    int(
        "share.coordinator.state.topic.compression.codec",
        "0",
        "Codec of the share state topic: 0 none, 1 gzip, 2 snappy, 3 lz4, 4 zstd.",
    )
    .between(0, 4)
    .without_effect(why::OFFSETS_CODEC),
    short(
        "share.coordinator.state.topic.min.isr",
        "2",
        "Minimum number of in-sync replicas for the share state topic.",
    )
    .at_least(1)
    .sets(|c, v| c.share.state_topic.min_insync_replicas = Some(v.i32())),
    int(
        "share.coordinator.state.topic.num.partitions",
        "50",
        "Number of partitions of the share state topic.",
    )
    .at_least(1)
    .sets(|c, v| c.share.state_topic.partitions = v.i32()),
    short(
        "share.coordinator.state.topic.replication.factor",
        "3",
        "Replication factor of the share state topic, limited to the number of brokers.",
    )
    .at_least(1)
    .sets(|c, v| {
        c.share.state_topic.replication_factor = i16::try_from(v.integer()).unwrap_or(i16::MAX);
    }),
    int(
        "share.coordinator.state.topic.segment.bytes",
        "104857600",
        "Segment size of the share state topic.",
    )
    .at_least(1)
    .sets(|c, v| c.share.state_topic.segment_bytes = v.i32()),
    int(
        "share.coordinator.threads",
        "1",
        "Threads of the share coordinator.",
    )
    .at_least(1)
    .without_effect(why::THREADS),
    int(
        "share.coordinator.write.timeout.ms",
        "5000",
        "Maximum time that a write of the share coordinator waits for the replicas.",
    )
    .at_least(1)
    .sets(|c, v| c.share.write_timeout_ms = v.i32()),
    int(
        "share.fetch.purgatory.purge.interval.requests",
        "1000",
        "Number of completed share fetch requests after which the purgatory is purged.",
    )
    .without_effect(why::PURGATORY),
];
