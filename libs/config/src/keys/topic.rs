//! The keys of topics, groups and client metrics subscriptions, as DescribeConfigs reports them. A
//! topic key without an override takes the broker-wide value of its synonyms.

use super::why;
use crate::key::{GrammarError, Key, Value, boolean, double, int, list, long, split_list, text};
use crate::topic::{
    CleanupPolicy, Compression, Durability, SubjectStrategy, TimestampType, Validation,
};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;

const STRATEGIES: &[&str] = &[
    "io.confluent.kafka.serializers.subject.TopicNameStrategy",
    "io.confluent.kafka.serializers.subject.RecordNameStrategy",
    "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
];

fn strategy(value: &Value) -> SubjectStrategy {
    match value.text().rsplit('.').next() {
        Some("RecordNameStrategy") => SubjectStrategy::Record,
        Some("TopicRecordNameStrategy") => SubjectStrategy::TopicRecord,
        _ => SubjectStrategy::Topic,
    }
}

fn limit(value: &Value) -> Option<u64> {
    u64::try_from(value.integer()).ok()
}

fn mirror_source(text: &str) -> Result<(), GrammarError> {
    match text.is_empty() || text.starts_with("link:") || text.starts_with("restore:") {
        true => Ok(()),
        false => Err(GrammarError("link:NAME or restore:NAME")),
    }
}

/// Converts an interval. Kafka uses the largest long for "never", which becomes `None`.
fn unless_never(value: &Value) -> Option<u64> {
    match value.integer() {
        i64::MAX => None,
        interval => u64::try_from(interval).ok(),
    }
}

/// Validates a list of throttled replicas: `*`, or `partition:broker` pairs.
fn throttled_replicas(text: &str) -> Result<(), GrammarError> {
    let number = |part: &str| part.trim().parse::<i32>().is_ok_and(|number| number >= 0);
    let pair = |item: &String| {
        item.split_once(':')
            .is_some_and(|(p, b)| number(p) && number(b))
    };
    let items = split_list(text);
    if text == "*" || items.iter().all(pair) {
        return Ok(());
    }
    Err(GrammarError("* or a list of partition:broker pairs"))
}

fn offset_reset(text: &str) -> Result<(), GrammarError> {
    let by_duration = text
        .strip_prefix("by_duration:")
        .is_some_and(|rest| rest.starts_with('P'));
    if by_duration || text == "earliest" || text == "latest" {
        return Ok(());
    }
    Err(GrammarError(
        "earliest, latest or by_duration: with an ISO 8601 duration",
    ))
}

pub const TOPIC_KEYS: &[Key] = &[
    list(
        "cleanup.policy",
        "delete",
        "Cleanup policy for old records: delete, compact, or both. An empty list keeps all \
         records.",
    )
    .each_of(&["compact", "delete"])
    .synonyms(&[("log.cleanup.policy", 1)])
    .sets_topic(|t, v| {
        let has = |word: &str| v.list().iter().any(|item| item == word);
        t.cleanup_policy = CleanupPolicy {
            delete: has("delete"),
            compact: has("compact"),
        };
    }),
    int(
        "compression.gzip.level",
        "-1",
        "Compression level if compression.type is gzip; -1 for gzip's default.",
    )
    .between(-1, 9)
    .synonyms(&[("compression.gzip.level", 1)])
    .sets_topic(|t, v| t.compression_gzip_level = v.i32()),
    int(
        "compression.lz4.level",
        "9",
        "Compression level if compression.type is lz4.",
    )
    .between(1, 17)
    .synonyms(&[("compression.lz4.level", 1)])
    .sets_topic(|t, v| t.compression_lz4_level = v.i32()),
    text(
        "compression.type",
        "producer",
        "Compression codec of stored batches. The value producer keeps the codec that the \
         producer used.",
    )
    .one_of(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"])
    .synonyms(&[("compression.type", 1)])
    .sets_topic(|t, v| {
        t.compression = match v.text() {
            "uncompressed" => Compression::Uncompressed,
            "gzip" => Compression::Gzip,
            "snappy" => Compression::Snappy,
            "lz4" => Compression::Lz4,
            "zstd" => Compression::Zstd,
            _ => Compression::Producer,
        }
    }),
    int(
        "compression.zstd.level",
        "3",
        "Compression level if compression.type is zstd.",
    )
    .between(-131_072, 22)
    .synonyms(&[("compression.zstd.level", 1)])
    .sets_topic(|t, v| t.compression_zstd_level = v.i32()),
    boolean(
        "confluent.key.schema.validation",
        "false",
        "Reject records whose key does not carry the id of a schema registered under the key's \
         subject, by default TOPIC-key.",
    )
    .sets_topic(|t, v| t.key_schema_validation = v.boolean()),
    text(
        "confluent.key.subject.name.strategy",
        STRATEGIES[0],
        "Strategy that determines the subject for confluent.key.schema.validation.",
    )
    .one_of(STRATEGIES)
    .sets_topic(|t, v| t.key_subject_strategy = strategy(v)),
    boolean(
        "confluent.value.schema.validation",
        "false",
        "Reject records whose value does not carry the id of a schema registered under the \
         value's subject, by default TOPIC-value.",
    )
    .sets_topic(|t, v| t.value_schema_validation = v.boolean()),
    text(
        "confluent.value.subject.name.strategy",
        STRATEGIES[0],
        "Strategy that determines the subject for confluent.value.schema.validation.",
    )
    .one_of(STRATEGIES)
    .sets_topic(|t, v| t.value_subject_strategy = strategy(v)),
    long(
        "delete.retention.ms",
        "86400000",
        "Time for which a compacted topic keeps tombstones, so that slow readers still see them.",
    )
    .at_least(0)
    .synonyms(&[("log.cleaner.delete.retention.ms", 1)])
    .sets_topic(|t, v| t.delete_retention_ms = v.integer()),
    boolean(
        "errors.deadletterqueue.group.enable",
        "false",
        "Whether share groups may use this topic as a dead-letter topic.",
    )
    .without_effect(why::SHARE),
    long(
        "file.delete.delay.ms",
        "60000",
        "Delay between removing a segment from the log and deleting its files.",
    )
    .at_least(0)
    .synonyms(&[("log.segment.delete.delay.ms", 1)])
    .sets_topic(|t, v| t.file_delete_delay_ms = v.integer()),
    long(
        "flush.messages",
        "9223372036854775807",
        "Number of records after which the log is flushed to disk, regardless of its durability \
         class.",
    )
    .at_least(1)
    .synonyms(&[("log.flush.interval.messages", 1)])
    .sets_topic(|t, v| t.flush_messages = unless_never(v)),
    long(
        "flush.ms",
        "9223372036854775807",
        "Maximum time that a record stays unflushed, regardless of the log's durability class.",
    )
    .at_least(0)
    .synonyms(&[
        ("log.flush.interval.ms", 1),
        ("log.flush.scheduler.interval.ms", 1),
    ])
    .sets_topic(|t, v| t.flush_ms = unless_never(v)),
    list(
        "follower.replication.throttled.replicas",
        "",
        "Replicas whose replication is throttled on the follower side, as partition:broker pairs, \
         or * for all.",
    )
    .grammar(throttled_replicas)
    .without_effect(why::THROTTLES),
    int(
        "index.interval.bytes",
        "4096",
        "Bytes of log between two entries of an offset index.",
    )
    .at_least(0)
    .synonyms(&[("log.index.interval.bytes", 1)])
    .sets_topic(|t, v| t.index_interval_bytes = v.u32()),
    list(
        "leader.replication.throttled.replicas",
        "",
        "Replicas whose replication is throttled on the leader side, as partition:broker pairs, \
         or * for all.",
    )
    .grammar(throttled_replicas)
    .without_effect(why::THROTTLES),
    long(
        "local.retention.bytes",
        "-2",
        "Bytes of a tiered partition kept on local disk; -2 for retention.bytes.",
    )
    .at_least(-2)
    .synonyms(&[("log.local.retention.bytes", 1)])
    .without_effect(why::TIERING),
    long(
        "local.retention.ms",
        "-2",
        "Time for which a tiered partition is kept on local disk; -2 for retention.ms.",
    )
    .at_least(-2)
    .synonyms(&[("log.local.retention.ms", 1)])
    .without_effect(why::TIERING),
    long(
        "max.compaction.lag.ms",
        "9223372036854775807",
        "Longest time for which a record of a compacted topic may stay uncompacted.",
    )
    .at_least(1)
    .synonyms(&[("log.cleaner.max.compaction.lag.ms", 1)])
    .sets_topic(|t, v| t.max_compaction_lag_ms = v.integer()),
    int(
        "max.decompressed.message.bytes",
        "2147483639",
        "Maximum decompressed size of a record in a compressed batch.",
    )
    .between(1, 2_147_483_639)
    .synonyms(&[("max.decompressed.message.bytes", 1)])
    .without_effect(why::DECOMPRESSED),
    int(
        "max.message.bytes",
        "1048588",
        "Maximum size of a record batch in bytes, after compression by the producer.",
    )
    .at_least(0)
    .synonyms(&[("message.max.bytes", 1)])
    .sets_topic(|t, v| t.max_message_bytes = v.u32()),
    long(
        "message.timestamp.after.max.ms",
        "3600000",
        "How far a record's timestamp may be ahead of the broker's time.",
    )
    .at_least(0)
    .synonyms(&[("log.message.timestamp.after.max.ms", 1)])
    .sets_topic(|t, v| t.message_timestamp_after_max_ms = v.integer()),
    long(
        "message.timestamp.before.max.ms",
        "9223372036854775807",
        "How far a record's timestamp may be behind the broker's time.",
    )
    .at_least(0)
    .synonyms(&[("log.message.timestamp.before.max.ms", 1)])
    .sets_topic(|t, v| t.message_timestamp_before_max_ms = v.integer()),
    text(
        "message.timestamp.type",
        "CreateTime",
        "Whether a record's timestamp is set by the producer (CreateTime) or by the broker when \
         it appends the record (LogAppendTime).",
    )
    .one_of(&["CreateTime", "LogAppendTime"])
    .synonyms(&[("log.message.timestamp.type", 1)])
    .sets_topic(|t, v| {
        t.message_timestamp_type = match v.text() {
            "LogAppendTime" => TimestampType::LogAppendTime,
            _ => TimestampType::CreateTime,
        }
    }),
    double(
        "min.cleanable.dirty.ratio",
        "0.5",
        "Minimum ratio of uncompacted bytes to total bytes for the log to be compacted.",
    )
    .between_doubles(0.0, 1.0)
    .synonyms(&[("log.cleaner.min.cleanable.ratio", 1)])
    .sets_topic(|t, v| t.min_cleanable_dirty_ratio = v.double()),
    long(
        "min.compaction.lag.ms",
        "0",
        "Shortest time for which a record of a compacted topic stays uncompacted.",
    )
    .at_least(0)
    .synonyms(&[("log.cleaner.min.compaction.lag.ms", 1)])
    .sets_topic(|t, v| t.min_compaction_lag_ms = v.integer()),
    int(
        "min.insync.replicas",
        "1",
        "Minimum number of in-sync replicas that must have a record before a write with acks=all \
         is acknowledged.",
    )
    .at_least(1)
    .synonyms(&[("min.insync.replicas", 1)])
    .sets_topic(|t, v| t.min_insync_replicas = v.i32()),
    text(
        "ottla.durability",
        "commit",
        "When an acknowledged record is on disk: commit = before the acknowledgement; interval = \
         at most ottla.durability.interval.ms later; memory = when the operating system \
         writes back its page cache.",
    )
    .one_of(&["commit", "interval", "memory"])
    .synonyms(&[("ottla.durability", 1)])
    .sets_topic(|t, v| {
        t.durability = match v.text() {
            "interval" => Durability::Interval,
            "memory" => Durability::Memory,
            _ => Durability::Commit,
        }
    }),
    text(
        ottla_protocol::mirror::MIRROR_OF,
        "",
        "The link or restore that writes this topic. While it is set, producers are rejected. \
         Deleting the key makes the topic an ordinary topic, and aborts partly copied \
         transactions.",
    )
    .grammar(mirror_source)
    .sets_topic(|t, v| t.is_being_restored = v.text().starts_with("restore:")),
    boolean(
        "ottla.state.index",
        "false",
        "Keep an index of each key's last offset in a state store, so that the latest record of a \
         key and the latest digest are available immediately.",
    )
    .synonyms(&[("ottla.state.index", 1)])
    .sets_topic(|t, v| t.state_index = v.boolean()),
    int(
        "ottla.state.snapshot.count",
        "2",
        "Number of state snapshots that a partition keeps.",
    )
    .at_least(1)
    .synonyms(&[("ottla.state.snapshot.count", 1)])
    .sets_topic(|t, v| t.state_snapshot_count = v.i32()),
    long(
        "ottla.state.snapshot.interval.ms",
        "0",
        "How often a partition that has new records takes a snapshot of its state; 0 for never.",
    )
    .at_least(0)
    .synonyms(&[("ottla.state.snapshot.interval.ms", 1)])
    .sets_topic(|t, v| t.state_snapshot_interval_ms = v.integer()),
    long(
        "ottla.state.snapshot.retention.ms",
        "604800000",
        "How long a state snapshot is kept.",
    )
    .at_least(1)
    .synonyms(&[("ottla.state.snapshot.retention.ms", 1)])
    .sets_topic(|t, v| t.state_snapshot_retention_ms = v.integer()),
    long(
        "ottla.state.window.ms",
        "0",
        "Length of the window in which every past state can be rebuilt. For this long, compaction \
         keeps superseded records and tombstones, and retention keeps expired records for \
         state queries.",
    )
    .at_least(0)
    .synonyms(&[("ottla.state.window.ms", 1)])
    .sets_topic(|t, v| t.state_window_ms = v.integer()),
    text(
        "ottla.validation",
        "header",
        "Which produced records are validated: header = all except those in compressed batches \
         from clients that are known to encode them correctly; strict = all, as in Kafka. \
         All records are always validated on compacted topics and if \
         message.timestamp.before.max.ms is set.",
    )
    .one_of(&["header", "strict"])
    .synonyms(&[("ottla.validation", 1)])
    .sets_topic(|t, v| {
        t.validation = match v.text() {
            "strict" => Validation::Strict,
            _ => Validation::Header,
        }
    }),
    boolean(
        "preallocate",
        "false",
        "Reserve the space of a whole segment when it is created.",
    )
    .synonyms(&[("log.preallocate", 1)])
    .sets_topic(|t, v| t.preallocate = v.boolean()),
    long(
        "remote.copy.lag.bytes",
        "-1",
        "Bytes of newer data after which a segment is copied to remote storage; -1 for \
         local.retention.bytes.",
    )
    .at_least(-1)
    .synonyms(&[("log.remote.copy.lag.bytes", 1)])
    .without_effect(why::TIERING),
    long(
        "remote.copy.lag.ms",
        "0",
        "Age at which a segment is copied to remote storage; -1 for local.retention.ms.",
    )
    .at_least(-1)
    .synonyms(&[("log.remote.copy.lag.ms", 1)])
    .without_effect(why::TIERING),
    boolean(
        "remote.log.copy.disable",
        "false",
        "Stop copying segments of a tiered topic to remote storage.",
    )
    .without_effect(why::TIERING),
    boolean(
        "remote.log.delete.on.disable",
        "false",
        "Delete the remote segments of a topic whose tiering is switched off.",
    )
    .without_effect(why::TIERING),
    boolean(
        "remote.storage.enable",
        "false",
        "Whether the topic is tiered to remote storage.",
    )
    .without_effect(why::TIERING),
    long(
        "retention.bytes",
        "-1",
        "Maximum size of a partition before old segments are deleted; -1 for no limit.",
    )
    .synonyms(&[("log.retention.bytes", 1)])
    .sets_topic(|t, v| t.retention_bytes = limit(v)),
    long(
        "retention.ms",
        "604800000",
        "Time for which records are kept; -1 for no limit.",
    )
    .at_least(-1)
    .synonyms(&[
        ("log.retention.ms", 1),
        ("log.retention.minutes", MINUTE_MS),
        ("log.retention.hours", HOUR_MS),
    ])
    .sets_topic(|t, v| t.retention_ms = limit(v)),
    int(
        "segment.bytes",
        "1073741824",
        "Maximum size of a log segment, in bytes.",
    )
    .at_least(1_048_576)
    .synonyms(&[("log.segment.bytes", 1)])
    .sets_topic(|t, v| t.segment_bytes = v.u32()),
    int(
        "segment.index.bytes",
        "10485760",
        "Maximum size of a segment's offset index, in bytes.",
    )
    .at_least(4)
    .synonyms(&[("log.index.size.max.bytes", 1)])
    .sets_topic(|t, v| t.segment_index_bytes = v.u32()),
    long(
        "segment.jitter.ms",
        "0",
        "Maximum random jitter subtracted from segment.ms, so that not all logs roll at once.",
    )
    .at_least(0)
    .synonyms(&[
        ("log.roll.jitter.ms", 1),
        ("log.roll.jitter.hours", HOUR_MS),
    ])
    .sets_topic(|t, v| t.segment_jitter_ms = v.integer())
    .idle(why::JITTER),
    long(
        "segment.ms",
        "604800000",
        "Time after which a new segment is rolled.",
    )
    .at_least(1)
    .synonyms(&[("log.roll.ms", 1), ("log.roll.hours", HOUR_MS)])
    .sets_topic(|t, v| t.segment_ms = v.integer()),
    boolean(
        "unclean.leader.election.enable",
        "false",
        "Whether an out-of-sync replica may be elected leader as a last resort.",
    )
    .synonyms(&[("unclean.leader.election.enable", 1)])
    .sets_topic(|t, v| t.unclean_leader_election = v.boolean())
    .idle(why::IN_SYNC),
];

/// The group keys. A key that a group does not set takes the broker-wide value of its single
/// synonym.
pub const GROUP_KEYS: &[Key] = &[
    int(
        "consumer.assignment.interval.ms",
        "1000",
        "Shortest time between two assignments.",
    )
    .at_least(0)
    .synonyms(&[("group.consumer.assignment.interval.ms", 1)])
    .combined(),
    int(
        "consumer.heartbeat.interval.ms",
        "5000",
        "Time between the heartbeats of a member.",
    )
    .at_least(1)
    .synonyms(&[("group.consumer.heartbeat.interval.ms", 1)])
    .combined(),
    int(
        "consumer.session.timeout.ms",
        "45000",
        "Time without a heartbeat after which a member is removed.",
    )
    .at_least(1)
    .synonyms(&[("group.consumer.session.timeout.ms", 1)])
    .combined(),
    boolean(
        "errors.deadletterqueue.copy.record.enable",
        "false",
        "Whether dead-letter records include the original record's contents, not only a reference \
         to it.",
    )
    .without_effect(why::SHARE),
    text(
        "errors.deadletterqueue.topic.name",
        "",
        "Dead-letter topic of the share group; empty for none.",
    )
    .without_effect(why::SHARE),
    int(
        "share.assignment.interval.ms",
        "1000",
        "Shortest time between two assignments.",
    )
    .at_least(0)
    .synonyms(&[("group.share.assignment.interval.ms", 1)])
    .without_effect(why::SHARE),
    text(
        "share.auto.offset.reset",
        "latest",
        "Where a share group without a start offset begins to read: earliest, latest or \
         by_duration:P1D.",
    )
    .grammar(offset_reset)
    .without_effect(why::SHARE),
    int(
        "share.delivery.count.limit",
        "5",
        "Maximum number of times that a record is delivered.",
    )
    .between(2, 25)
    .synonyms(&[("group.share.delivery.count.limit", 1)])
    .without_effect(why::SHARE),
    int(
        "share.heartbeat.interval.ms",
        "5000",
        "Time between the heartbeats of a member.",
    )
    .at_least(1)
    .synonyms(&[("group.share.heartbeat.interval.ms", 1)])
    .without_effect(why::SHARE),
    text(
        "share.isolation.level",
        "read_uncommitted",
        "Whether records of open and aborted transactions are delivered.",
    )
    .one_of(&["read_committed", "read_uncommitted"])
    .without_effect(why::SHARE),
    int(
        "share.partition.max.record.locks",
        "2000",
        "Maximum number of in-flight records per partition.",
    )
    .between(100, 10_000)
    .synonyms(&[("group.share.partition.max.record.locks", 1)])
    .without_effect(why::SHARE),
    int(
        "share.record.lock.duration.ms",
        "30000",
        "How long a member holds the lock on a record before the record is delivered to another \
         member.",
    )
    .between(1000, 3_600_000)
    .synonyms(&[("group.share.record.lock.duration.ms", 1)])
    .without_effect(why::SHARE),
    boolean(
        "share.renew.acknowledge.enable",
        "true",
        "Whether a member may renew its lock on a record.",
    )
    .without_effect(why::SHARE),
    int(
        "share.session.timeout.ms",
        "45000",
        "Time without a heartbeat after which a member is removed.",
    )
    .at_least(1)
    .synonyms(&[("group.share.session.timeout.ms", 1)])
    .without_effect(why::SHARE),
    int(
        "streams.assignment.interval.ms",
        "1000",
        "Shortest time between two assignments.",
    )
    .at_least(0)
    .synonyms(&[("group.streams.assignment.interval.ms", 1)])
    .without_effect(why::STREAMS),
    text(
        "streams.assignor.name",
        "sticky",
        "Assignor of the group, one of group.streams.assignors.",
    )
    .synonyms(&[("group.streams.assignors", 1)])
    .without_effect(why::STREAMS),
    int(
        "streams.heartbeat.interval.ms",
        "5000",
        "Time between the heartbeats of a member.",
    )
    .at_least(1)
    .synonyms(&[("group.streams.heartbeat.interval.ms", 1)])
    .without_effect(why::STREAMS),
    int(
        "streams.initial.rebalance.delay.ms",
        "3000",
        "Time that an empty group waits for more members before its first assignment.",
    )
    .at_least(0)
    .synonyms(&[("group.streams.initial.rebalance.delay.ms", 1)])
    .without_effect(why::STREAMS),
    int(
        "streams.num.standby.replicas",
        "0",
        "Number of standby replicas of each task.",
    )
    .at_least(0)
    .synonyms(&[("group.streams.num.standby.replicas", 1)])
    .without_effect(why::STREAMS),
    list(
        "streams.rack.aware.assignment.tags",
        "",
        "Client tags that the group uses for rack-aware placement of standby tasks.",
    )
    .synonyms(&[("group.streams.rack.aware.assignment.tags", 1)])
    .without_effect(why::STREAMS),
    int(
        "streams.session.timeout.ms",
        "45000",
        "Time without a heartbeat after which a member is removed.",
    )
    .at_least(1)
    .synonyms(&[("group.streams.session.timeout.ms", 1)])
    .without_effect(why::STREAMS),
];

pub const CLIENT_METRICS_KEYS: &[Key] = &[
    int(
        "interval.ms",
        "300000",
        "Interval at which a matching client pushes its metrics.",
    )
    .between(100, 3_600_000)
    .combined(),
    list(
        "match",
        "",
        "Selects the clients that push metrics, as selector=pattern pairs; empty for all clients.",
    )
    .grammar(|text| crate::client_metrics::patterns(text).map(drop))
    .combined(),
    list(
        "metrics",
        "",
        "Prefixes of the metrics that are pushed; * for all.",
    )
    .combined(),
];
