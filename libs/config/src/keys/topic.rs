//! The keys of topics, groups and client metrics subscriptions, as DescribeConfigs reports them. A
//! topic key without an override takes the broker-wide value of its synonyms.

use std::collections::BTreeSet;
use std::time::Duration;

use super::archive::non_empty;
use super::{inherited, why};
use crate::key::{
    GrammarError, Key, KeyType, Value, boolean, int, list, long, split_list, text, unset,
};
use crate::table::{TABLE_KEY, continued, renames};
use crate::topic::ThrottledReplicas;
use crate::topic::{
    CleanupPolicy, Compression, Durability, SubjectStrategy, TimestampType, Validation,
};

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

/// The default and the maximum of `max.decompressed.message.bytes`.
const RECORD_BYTES_MAX: u32 = 2_147_483_639;

fn tag_keys(text: &str) -> Result<(), GrammarError> {
    let tags = split_list(text);
    let distinct = BTreeSet::from_iter(tags.iter().filter(|tag| !tag.is_empty()));
    (distinct.len() == tags.len())
        .then_some(())
        .ok_or(GrammarError("a list without empty or repeated tags"))
}

/// Defines one of Kafka's internal keys for computing assignments in the background.
const fn offload(name: &'static str) -> Key {
    boolean(
        name,
        "true",
        "Whether assignments are computed in the background.",
    )
    .listed_when_set()
    .without_effect(why::NO_OFFLOAD)
}

fn limit(value: &Value) -> Option<u64> {
    u64::try_from(value.integer()).ok()
}

fn duration(value: &Value) -> Duration {
    Duration::from_millis(value.integer().unsigned_abs())
}

fn mirror_source(text: &str) -> Result<(), GrammarError> {
    if text.is_empty() || text.starts_with("link:") || text.starts_with("restore:") {
        Ok(())
    } else {
        Err(GrammarError("link:NAME or restore:NAME"))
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

fn partition_offset(item: &str) -> Option<(i32, i64)> {
    let (partition, offset) = item.split_once(':')?;
    let pair = (partition.parse().ok()?, offset.parse().ok()?);
    (pair.0 >= 0 && pair.1 >= 0).then_some(pair)
}

fn partition_offsets(text: &str) -> Result<(), GrammarError> {
    match split_list(text)
        .iter()
        .all(|it| partition_offset(it).is_some())
    {
        true => Ok(()),
        false => Err(GrammarError("a list of partition:offset pairs")),
    }
}

fn offset_reset(text: &str) -> Result<(), GrammarError> {
    crate::share::OffsetReset::parse(text).map(|_| ())
}

fn dead_letter_topic(text: &str) -> Result<(), GrammarError> {
    if text.starts_with("__") {
        return Err(GrammarError("a topic name that does not begin with __"));
    }
    Ok(())
}

pub const TOPIC_KEYS: &[Key] = &[
    inherited("cleanup.policy", "log.cleanup.policy").sets_topic(|t, v| {
        let has = |word: &str| v.list().iter().any(|item| item == word);
        t.cleanup_policy = CleanupPolicy {
            delete: has("delete"),
            compact: has("compact"),
        };
    }),
    inherited("compression.gzip.level", "compression.gzip.level")
        .sets_topic(|t, v| t.compression_gzip_level = v.i32()),
    inherited("compression.lz4.level", "compression.lz4.level")
        .sets_topic(|t, v| t.compression_lz4_level = v.i32()),
    inherited("compression.type", "compression.type").sets_topic(|t, v| {
        t.compression = match v.text() {
            "uncompressed" => Compression::Uncompressed,
            "gzip" => Compression::Gzip,
            "snappy" => Compression::Snappy,
            "lz4" => Compression::Lz4,
            "zstd" => Compression::Zstd,
            _ => Compression::Producer,
        }
    }),
    inherited("compression.zstd.level", "compression.zstd.level")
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
    inherited("delete.retention.ms", "log.cleaner.delete.retention.ms")
        .sets_topic(|t, v| t.delete_retention_ms = v.integer()),
    boolean(
        "errors.deadletterqueue.group.enable",
        "false",
        "Whether share groups may use this topic as a dead-letter topic.",
    )
    .combined(),
    inherited("file.delete.delay.ms", "log.segment.delete.delay.ms")
        .sets_topic(|t, v| t.file_delete_delay_ms = v.integer()),
    inherited("flush.messages", "log.flush.interval.messages")
        .sets_topic(|t, v| t.flush_messages = unless_never(v)),
    long(
        "flush.ms",
        "9223372036854775807",
        "Maximum time that a record stays unflushed, regardless of the log's durability class.",
    )
    .at_least(0)
    .synonyms(&["log.flush.interval.ms", "log.flush.scheduler.interval.ms"])
    .sets_topic(|t, v| t.flush_ms = unless_never(v)),
    list(
        "follower.replication.throttled.replicas",
        "",
        "Replicas whose replication is throttled on the follower side, as partition:broker pairs, \
         or * for all.",
    )
    .grammar(throttled_replicas)
    .sets_topic(|t, v| t.follower_throttled = ThrottledReplicas::parse(v.list())),
    inherited("index.interval.bytes", "log.index.interval.bytes")
        .sets_topic(|t, v| t.index_interval_bytes = v.u32()),
    unset(
        "internal.segment.bytes",
        KeyType::Int,
        "Replaces segment.bytes, and may be below its minimum. It is meant for tests.",
    )
    .at_least(1)
    .listed_when_set()
    .sets_topic(|t, v| t.internal_segment_bytes = (!v.is_null()).then(|| v.u32())),
    list(
        "leader.replication.throttled.replicas",
        "",
        "Replicas whose replication is throttled on the leader side, as partition:broker pairs, \
         or * for all.",
    )
    .grammar(throttled_replicas)
    .sets_topic(|t, v| t.leader_throttled = ThrottledReplicas::parse(v.list())),
    long(
        "local.retention.bytes",
        "-2",
        "Bytes of a tiered partition kept on local disk; -2 for retention.bytes.",
    )
    .at_least(-2)
    .synonyms(&["log.local.retention.bytes"])
    .sets_topic(|t, v| t.tiering.local_retention_bytes = v.integer()),
    long(
        "local.retention.ms",
        "-2",
        "Time for which a tiered partition is kept on local disk; -2 for retention.ms.",
    )
    .at_least(-2)
    .synonyms(&["log.local.retention.ms"])
    .sets_topic(|t, v| t.tiering.local_retention_ms = v.integer()),
    inherited("max.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms")
        .sets_topic(|t, v| t.max_compaction_lag_ms = v.integer()),
    inherited(
        "max.decompressed.message.bytes",
        "max.decompressed.message.bytes",
    )
    .sets_topic(|t, v| {
        t.max_decompressed_message_bytes = Some(v.u32()).filter(|max| *max < RECORD_BYTES_MAX)
    }),
    inherited("max.message.bytes", "message.max.bytes")
        .sets_topic(|t, v| t.max_message_bytes = v.u32()),
    inherited(
        "message.timestamp.after.max.ms",
        "log.message.timestamp.after.max.ms",
    )
    .sets_topic(|t, v| t.message_timestamp_after_max_ms = v.integer()),
    inherited(
        "message.timestamp.before.max.ms",
        "log.message.timestamp.before.max.ms",
    )
    .sets_topic(|t, v| t.message_timestamp_before_max_ms = v.integer()),
    inherited("message.timestamp.type", "log.message.timestamp.type").sets_topic(|t, v| {
        t.message_timestamp_type = match v.text() {
            "LogAppendTime" => TimestampType::LogAppendTime,
            _ => TimestampType::CreateTime,
        }
    }),
    inherited(
        "min.cleanable.dirty.ratio",
        "log.cleaner.min.cleanable.ratio",
    )
    .sets_topic(|t, v| t.min_cleanable_dirty_ratio = v.double()),
    inherited("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms")
        .sets_topic(|t, v| t.min_compaction_lag_ms = v.integer()),
    inherited("min.insync.replicas", "min.insync.replicas")
        .sets_topic(|t, v| t.min_insync_replicas = v.i32()),
    list(
        "ottla.compact.to",
        "",
        "Set by `ottla state forget`: partition:offset pairs. The records before each offset are \
         compacted as soon as they may be, whatever the dirty ratio and the age of their segment.",
    )
    .grammar(partition_offsets)
    .sets_topic(|t, v| {
        // Of several offsets for one partition, the highest comes last and stays.
        let sorted = BTreeSet::from_iter(v.list().iter().filter_map(|it| partition_offset(it)));
        t.compact_to.clear();
        t.compact_to.extend(sorted);
    }),
    inherited("ottla.durability", "ottla.durability").sets_topic(|t, v| {
        t.durability = match v.text() {
            "interval" => Durability::Interval,
            "memory" => Durability::Memory,
            _ => Durability::Commit,
        }
    }),
    text(
        ottla_protocol::mirror::MIRROR_OF,
        "",
        "The cluster link or restore that writes this topic. While this key is set, producers are \
         rejected. Deleting the key makes the topic an ordinary topic, and aborts partly \
         copied transactions.",
    )
    .grammar(mirror_source)
    .sets_topic(|t, v| {
        t.is_being_restored = v.text().starts_with("restore:");
        t.is_returned = ottla_protocol::link::is_returned(v.text());
    }),
    text(
        ottla_protocol::link::OWN_KEYS,
        "",
        "The keys that the copy of a cluster link does not take from its source. Setting a key on \
         the copy adds it to this list, and resetting it removes it.",
    )
    .combined(),
    inherited("ottla.state.index", "ottla.state.index")
        .sets_topic(|t, v| t.state_index = v.boolean()),
    inherited("ottla.state.snapshot.count", "ottla.state.snapshot.count")
        .sets_topic(|t, v| t.state_snapshot_count = v.i32()),
    inherited(
        "ottla.state.snapshot.interval.ms",
        "ottla.state.snapshot.interval.ms",
    )
    .sets_topic(|t, v| t.state_snapshot_interval_ms = v.integer()),
    inherited(
        "ottla.state.snapshot.retention.ms",
        "ottla.state.snapshot.retention.ms",
    )
    .sets_topic(|t, v| t.state_snapshot_retention_ms = v.integer()),
    inherited("ottla.state.window.ms", "ottla.state.window.ms")
        .sets_topic(|t, v| t.state_window_ms = v.integer()),
    text(
        TABLE_KEY,
        "none",
        "Keep the topic as an Iceberg table in the brokers' ottla.table.url: state has a row for \
         each key, and log a row for each committed record.",
    )
    .one_of(&["none", "state", "log"])
    .sets_topic(|t, v| t.table.kind = Some(v.text().to_owned()).filter(|kind| kind != "none")),
    long(
        "ottla.table.commit.interval.ms",
        "60000",
        "How often the changes of the topic are committed to its table.",
    )
    .between(100, 604_800_000)
    .sets_topic(|t, v| t.table.commit_interval = duration(v)),
    long(
        "ottla.table.confirmed.ms",
        "-1",
        "The table no longer reports columns that may differ because of records up to this \
         timestamp. `ottla table describe` shows the value to set.",
    )
    .at_least(-1)
    .sets_topic(|t, v| t.table.confirmed_ms = Some(v.integer()).filter(|it| *it >= 0)),
    text(
        "ottla.table.continues",
        "",
        "Set by a restore: the ids of the topics that this one comes from, newest first. A new \
         table begins with the rows of the first one that has a table.",
    )
    .grammar(|text| continued(text).map(drop))
    .sets_topic(|t, v| t.table.continues = continued(v.text()).unwrap_or_default()),
    long(
        "ottla.table.delete.lag.ms",
        "604800000",
        "How long a deleted, replaced or expired row may stay in the files of the table's newest \
         snapshot.",
    )
    .at_least(0)
    .sets_topic(|t, v| t.table.delete_lag_ms = v.integer()),
    text(
        "ottla.table.format",
        "auto",
        "How records become columns: auto uses their schemas, debezium also unwraps Debezium's \
         envelopes, and raw ignores schemas.",
    )
    .one_of(&["auto", "debezium", "raw"])
    .sets_topic(|t, v| t.table.format = v.text().to_owned()),
    text(
        "ottla.table.partition.by",
        "none",
        "Partitions a log table by the day or hour of the records' timestamps, in UTC. A change \
         rebuilds the table.",
    )
    .one_of(&["none", "day", "hour"])
    .sets_topic(|t, v| t.table.partition_by = v.text().to_owned()),
    text(
        "ottla.table.rebuild",
        "",
        "Set by `ottla table rebuild`: each new value rebuilds the table.",
    )
    .sets_topic(|t, v| t.table.rebuild = v.text().to_owned()),
    text(
        "ottla.table.renames",
        "",
        "The columns of a state table that were renamed without an alias, as OLD:NEW, separated by \
         commas.",
    )
    .grammar(|text| renames(text).map(drop))
    .sets_topic(|t, v| t.table.renames = renames(v.text()).unwrap_or_default()),
    long(
        "ottla.table.retention.ms",
        "-1",
        "The age of a record's timestamp at which its row may leave a log table; -1 for never.",
    )
    .at_least(-1)
    .sets_topic(|t, v| t.table.retention_ms = Some(v.integer()).filter(|it| *it >= 0)),
    long(
        "ottla.table.snapshot.retention.ms",
        "172800000",
        "How long a snapshot of the table can be read after a later one has replaced it. A table \
         keeps at most 10,000 snapshots.",
    )
    .at_least(1000)
    .sets_topic(|t, v| t.table.snapshot_retention = duration(v)),
    boolean(
        "ottla.table.value.infer",
        "false",
        "Infer the table's columns from values that are JSON objects without a schema. A change \
         rebuilds the table.",
    )
    .sets_topic(|t, v| t.table.infers_values = v.boolean()),
    text(
        "ottla.table.value.message",
        "",
        "The Protobuf message in ottla.table.value.subject; the first one if empty. A change \
         rebuilds the table.",
    )
    .sets_topic(|t, v| t.table.value_message = non_empty(v)),
    text(
        "ottla.table.value.subject",
        "",
        "The subject whose newest JSON Schema or Protobuf schema gives columns to values without a \
         schema id. A change rebuilds the table.",
    )
    .sets_topic(|t, v| t.table.value_subject = non_empty(v)),
    inherited("ottla.validation", "ottla.validation").sets_topic(|t, v| {
        t.validation = match v.text() {
            "strict" => Validation::Strict,
            _ => Validation::Header,
        }
    }),
    inherited("preallocate", "log.preallocate").sets_topic(|t, v| t.preallocate = v.boolean()),
    long(
        "remote.copy.lag.bytes",
        "-1",
        "Bytes of newer data after which a segment is copied to remote storage; -1 for \
         local.retention.bytes.",
    )
    .at_least(-1)
    .synonyms(&["log.remote.copy.lag.bytes"])
    .sets_topic(|t, v| t.tiering.copy_lag_bytes = v.integer()),
    long(
        "remote.copy.lag.ms",
        "0",
        "Age at which a segment is copied to remote storage; -1 for local.retention.ms.",
    )
    .at_least(-1)
    .synonyms(&["log.remote.copy.lag.ms"])
    .sets_topic(|t, v| t.tiering.copy_lag_ms = v.integer()),
    boolean(
        "remote.log.copy.disable",
        "false",
        "Stop copying segments of a tiered topic to remote storage.",
    )
    .sets_topic(|t, v| t.tiering.is_copy_disabled = v.boolean()),
    boolean(
        "remote.log.delete.on.disable",
        "false",
        "Delete the remote segments of a topic whose tiering is switched off.",
    )
    .sets_topic(|t, v| t.tiering.deletes_on_disable = v.boolean()),
    boolean(
        "remote.storage.enable",
        "false",
        "Whether the topic is tiered to remote storage.",
    )
    .sets_topic(|t, v| t.tiering.is_requested = v.boolean()),
    inherited("retention.bytes", "log.retention.bytes")
        .sets_topic(|t, v| t.retention_bytes = limit(v)),
    long(
        "retention.ms",
        "604800000",
        "Time for which records are kept; -1 for no limit.",
    )
    .at_least(-1)
    .synonyms(&[
        "log.retention.ms",
        "log.retention.minutes",
        "log.retention.hours",
    ])
    .sets_topic(|t, v| t.retention_ms = limit(v)),
    inherited("segment.bytes", "log.segment.bytes").sets_topic(|t, v| t.segment_bytes = v.u32()),
    inherited("segment.index.bytes", "log.index.size.max.bytes")
        .sets_topic(|t, v| t.segment_index_bytes = v.u32()),
    long(
        "segment.jitter.ms",
        "0",
        "Maximum random jitter subtracted from segment.ms, so that not all logs roll at once.",
    )
    .at_least(0)
    .synonyms(&["log.roll.jitter.ms", "log.roll.jitter.hours"])
    .without_effect(why::JITTER),
    long(
        "segment.ms",
        "604800000",
        "Time after which a new segment is rolled.",
    )
    .at_least(1)
    .synonyms(&["log.roll.ms", "log.roll.hours"])
    .sets_topic(|t, v| t.segment_ms = v.integer()),
    inherited(
        "unclean.leader.election.enable",
        "unclean.leader.election.enable",
    )
    .sets_topic(|t, v| t.unclean_leader_election = v.boolean()),
];

/// The group keys. A key that a group does not set takes the broker-wide value of its single
/// synonym.
pub const GROUP_KEYS: &[Key] = &[
    inherited(
        "consumer.assignment.interval.ms",
        "group.consumer.assignment.interval.ms",
    )
    .combined(),
    offload("consumer.assignor.offload.enable"),
    inherited(
        "consumer.heartbeat.interval.ms",
        "group.consumer.heartbeat.interval.ms",
    )
    .combined(),
    inherited(
        "consumer.session.timeout.ms",
        "group.consumer.session.timeout.ms",
    )
    .combined(),
    boolean(
        "errors.deadletterqueue.copy.record.enable",
        "false",
        "Whether dead-letter records include the original record's contents, not only a reference \
         to it.",
    )
    .combined(),
    text(
        "errors.deadletterqueue.topic.name",
        "",
        "Dead-letter topic of the share group; empty for none.",
    )
    .grammar(dead_letter_topic)
    .combined(),
    long(
        "ottla.share.retry.backoff.max.ms",
        "60000",
        "Length at which the pause before a redelivery stops growing.",
    )
    .at_least(0)
    .listed_when_set()
    .combined(),
    long(
        "ottla.share.retry.backoff.ms",
        "0",
        "Pause before a share group delivers a record for the second time. It doubles with each \
         further delivery. With 0 there is no pause.",
    )
    .at_least(0)
    .listed_when_set()
    .combined(),
    inherited(
        "share.assignment.interval.ms",
        "group.share.assignment.interval.ms",
    )
    .combined(),
    offload("share.assignor.offload.enable"),
    text(
        "share.auto.offset.reset",
        "latest",
        "Where a share group without a start offset begins to read: earliest, latest or \
         by_duration:P1D.",
    )
    .grammar(offset_reset)
    .combined(),
    int(
        "share.delivery.count.limit",
        "5",
        "Maximum number of times that a record is delivered.",
    )
    .between(2, 25)
    .synonyms(&["group.share.delivery.count.limit"])
    .combined(),
    inherited(
        "share.heartbeat.interval.ms",
        "group.share.heartbeat.interval.ms",
    )
    .combined(),
    text(
        "share.isolation.level",
        "read_uncommitted",
        "Whether records of open and aborted transactions are delivered.",
    )
    .one_of(&["read_committed", "read_uncommitted"])
    .combined(),
    inherited(
        "share.partition.max.record.locks",
        "group.share.partition.max.record.locks",
    )
    .combined(),
    inherited(
        "share.record.lock.duration.ms",
        "group.share.record.lock.duration.ms",
    )
    .combined(),
    boolean(
        "share.renew.acknowledge.enable",
        "true",
        "Whether a member may renew its lock on a record.",
    )
    .combined(),
    inherited("share.session.timeout.ms", "group.share.session.timeout.ms").combined(),
    inherited(
        "streams.acceptable.recovery.lag",
        "group.streams.acceptable.recovery.lag",
    )
    .listed_when_set()
    .combined(),
    inherited(
        "streams.assignment.interval.ms",
        "group.streams.assignment.interval.ms",
    )
    .combined(),
    text(
        "streams.assignor.name",
        "sticky",
        "Assignor of the group, one of group.streams.assignors.",
    )
    .synonyms(&["group.streams.assignors"])
    .without_effect(why::ONE_ASSIGNOR),
    offload("streams.assignor.offload.enable"),
    inherited(
        "streams.heartbeat.interval.ms",
        "group.streams.heartbeat.interval.ms",
    )
    .combined(),
    inherited(
        "streams.initial.rebalance.delay.ms",
        "group.streams.initial.rebalance.delay.ms",
    )
    .combined(),
    inherited(
        "streams.num.standby.replicas",
        "group.streams.num.standby.replicas",
    )
    .combined(),
    inherited(
        "streams.num.warmup.replicas",
        "group.streams.num.warmup.replicas",
    )
    .listed_when_set(),
    inherited(
        "streams.rack.aware.assignment.tags",
        "group.streams.rack.aware.assignment.tags",
    )
    .grammar(tag_keys)
    .combined(),
    inherited(
        "streams.session.timeout.ms",
        "group.streams.session.timeout.ms",
    )
    .combined(),
    inherited(
        "streams.task.offset.interval.ms",
        "group.streams.task.offset.interval.ms",
    )
    .listed_when_set()
    .combined(),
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
