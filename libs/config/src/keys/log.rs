//! Keys of partition logs: directories, segments, flushes, retention, cleaning. Most are the
//! broker-wide default of a topic key.

use super::why;
use crate::key::{Key, KeyType, boolean, double, int, list, long, text, unset};

pub(super) const KEYS: &[Key] = &[
    int(
        "compression.gzip.level",
        "-1",
        "Compression level for topics stored with gzip; -1 for gzip's default.",
    )
    .between(-1, 9)
    .cluster_wide()
    .topic_default(),
    int(
        "compression.lz4.level",
        "9",
        "Compression level for topics stored with LZ4.",
    )
    .between(1, 17)
    .cluster_wide()
    .topic_default(),
    text(
        "compression.type",
        "producer",
        "Compression codec of stored batches. The value producer keeps the codec that the \
         producer used.",
    )
    .one_of(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"])
    .cluster_wide()
    .topic_default(),
    int(
        "compression.zstd.level",
        "3",
        "Compression level for topics stored with zstd.",
    )
    .between(-131_072, 22)
    .cluster_wide()
    .topic_default(),
    list(
        "cordoned.log.dirs",
        "",
        "Log directories in which no new partitions are placed; * for all.",
    )
    .per_broker()
    .sets(|c, v| c.cordoned_log_dirs = v.list().to_vec()),
    long(
        "log.cleaner.backoff.ms",
        "15000",
        "Time that the log cleaner sleeps when there is nothing to compact.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| c.log_cleaner.backoff_ms = v.integer().unsigned_abs()),
    long(
        "log.cleaner.dedupe.buffer.size",
        "134217728",
        "Total memory that the log cleaner uses to deduplicate keys. \
         The default shrinks with ottla.memory.bytes.",
    )
    .cluster_wide()
    .sets(|c, v| {
        c.log_cleaner.dedupe_buffer_size = usize::try_from(v.integer()).unwrap_or(0);
    }),
    long(
        "log.cleaner.delete.retention.ms",
        "86400000",
        "Time for which a compacted topic keeps tombstones, so that slow readers still see them.",
    )
    .at_least(0)
    .cluster_wide()
    .topic_default(),
    boolean(
        "log.cleaner.enable",
        "true",
        "Whether the log cleaner runs. Without it, no topic is compacted.",
    )
    .sets(|c, v| c.log_cleaner.enable = v.boolean()),
    double(
        "log.cleaner.io.buffer.load.factor",
        "0.9",
        "Maximum load factor of the log cleaner's deduplication buffer.",
    )
    .cluster_wide()
    .sets(|c, v| c.log_cleaner.io_buffer_load_factor = v.double()),
    int(
        "log.cleaner.io.buffer.size",
        "524288",
        "Total memory for the log cleaner's I/O buffers.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| c.log_cleaner.io_buffer_size = v.usize()),
    double(
        "log.cleaner.io.max.bytes.per.second",
        "1.7976931348623157E308",
        "Maximum bytes per second that the log cleaner reads and writes.",
    )
    .cluster_wide()
    .sets(|c, v| c.log_cleaner.io_max_bytes_per_second = v.double()),
    long(
        "log.cleaner.max.compaction.lag.ms",
        "9223372036854775807",
        "Longest time for which a record of a compacted topic may stay uncompacted.",
    )
    .at_least(1)
    .cluster_wide()
    .topic_default(),
    double(
        "log.cleaner.min.cleanable.ratio",
        "0.5",
        "Minimum ratio of uncompacted bytes to total bytes for a log to be compacted.",
    )
    .between_doubles(0.0, 1.0)
    .cluster_wide()
    .topic_default(),
    long(
        "log.cleaner.min.compaction.lag.ms",
        "0",
        "Shortest time for which a record of a compacted topic stays uncompacted.",
    )
    .at_least(0)
    .cluster_wide()
    .topic_default(),
    int(
        "log.cleaner.threads",
        "1",
        "Number of log cleaner threads. Ottla runs one thread for any positive value, and none \
         for 0.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| c.log_cleaner.threads = v.i32()),
    list(
        "log.cleanup.policy",
        "delete",
        "Cleanup policy for old records: delete, compact, or both. An empty list keeps all \
         records.",
    )
    .each_of(&["compact", "delete"])
    .cluster_wide()
    .topic_default(),
    list(
        "log.dir",
        "/var/lib/ottla",
        "Data directory when log.dirs is not set.",
    )
    .not_empty()
    .combined(),
    long(
        "log.dir.failure.timeout.ms",
        "30000",
        "Time after which a broker stops if it cannot report a failed log directory to the \
         controller.",
    )
    .at_least(1)
    .without_effect(why::FAILED_DIRS),
    unset(
        "log.dirs",
        KeyType::List,
        "Data directories, separated by commas. If not set, log.dir is used. A new partition is \
         placed in the directory with the fewest partitions. The first directory also holds \
         the metadata log, unless metadata.log.dir is set.",
    )
    .combined(),
    long(
        "log.flush.interval.messages",
        "9223372036854775807",
        "Number of records after which a log is flushed to disk, regardless of its durability \
         class.",
    )
    .at_least(1)
    .cluster_wide()
    .topic_default(),
    unset(
        "log.flush.interval.ms",
        KeyType::Long,
        "Maximum time that a record stays unflushed, regardless of the log's durability class.",
    )
    .cluster_wide()
    .topic_default(),
    int(
        "log.flush.offset.checkpoint.interval.ms",
        "60000",
        "Time between checkpoints of the recovery points, from which recovery scans the logs.",
    )
    .at_least(0)
    .sets(|c, v| c.log_flush_offset_checkpoint_interval_ms = v.integer().unsigned_abs()),
    long(
        "log.flush.scheduler.interval.ms",
        "9223372036854775807",
        "Maximum time that a record stays unflushed, used if log.flush.interval.ms is not set.",
    )
    .topic_default(),
    int(
        "log.flush.start.offset.checkpoint.interval.ms",
        "60000",
        "Time between checkpoints of the log start offsets.",
    )
    .at_least(0)
    .without_effect(why::CHECKPOINTS),
    int(
        "log.index.interval.bytes",
        "4096",
        "Bytes of log between two entries of an offset index.",
    )
    .at_least(0)
    .cluster_wide()
    .topic_default(),
    int(
        "log.index.size.max.bytes",
        "10485760",
        "Maximum size of a segment's offset index, in bytes.",
    )
    .at_least(4)
    .cluster_wide()
    .topic_default(),
    long(
        "log.message.timestamp.after.max.ms",
        "3600000",
        "How far a record's timestamp may be ahead of the broker's time.",
    )
    .at_least(0)
    .cluster_wide()
    .topic_default(),
    long(
        "log.message.timestamp.before.max.ms",
        "9223372036854775807",
        "How far a record's timestamp may be behind the broker's time.",
    )
    .at_least(0)
    .cluster_wide()
    .topic_default(),
    text(
        "log.message.timestamp.type",
        "CreateTime",
        "Whether a record's timestamp is set by the producer (CreateTime) or by the broker when \
         it appends the record (LogAppendTime).",
    )
    .one_of(&["CreateTime", "LogAppendTime"])
    .cluster_wide()
    .topic_default(),
    boolean(
        "log.preallocate",
        "false",
        "Reserve the space of a whole segment when it is created.",
    )
    .cluster_wide()
    .topic_default(),
    long(
        "log.retention.bytes",
        "-1",
        "Maximum size of a partition before old segments are deleted; -1 for no limit.",
    )
    .cluster_wide()
    .topic_default(),
    long(
        "log.retention.check.interval.ms",
        "300000",
        "Time between checks for expired segments.",
    )
    .at_least(1)
    .sets(|c, v| c.log_retention_check_interval_ms = v.integer().unsigned_abs()),
    int(
        "log.retention.hours",
        "168",
        "Hours for which records are kept; -1 for no limit.",
    )
    .topic_default(),
    unset(
        "log.retention.minutes",
        KeyType::Int,
        "Minutes for which records are kept. Takes precedence over log.retention.hours.",
    )
    .topic_default(),
    unset(
        "log.retention.ms",
        KeyType::Long,
        "Milliseconds for which records are kept. Takes precedence over log.retention.minutes and \
         log.retention.hours.",
    )
    .cluster_wide()
    .topic_default(),
    int(
        "log.roll.hours",
        "168",
        "Hours after which a new segment is rolled.",
    )
    .at_least(1)
    .topic_default(),
    int(
        "log.roll.jitter.hours",
        "0",
        "Maximum random jitter, in hours, subtracted from log.roll.hours.",
    )
    .at_least(0)
    .topic_default(),
    unset(
        "log.roll.jitter.ms",
        KeyType::Long,
        "Maximum random jitter subtracted from log.roll.ms. Takes precedence over \
         log.roll.jitter.hours.",
    )
    .at_least(0)
    .cluster_wide()
    .topic_default(),
    unset(
        "log.roll.ms",
        KeyType::Long,
        "Milliseconds after which a new segment is rolled. Takes precedence over log.roll.hours.",
    )
    .at_least(1)
    .cluster_wide()
    .topic_default(),
    int(
        "log.segment.bytes",
        "1073741824",
        "Maximum size of a log segment, in bytes.",
    )
    .at_least(1_048_576)
    .cluster_wide()
    .topic_default(),
    long(
        "log.segment.delete.delay.ms",
        "60000",
        "Delay between removing a segment from the log and deleting its files.",
    )
    .at_least(0)
    .cluster_wide()
    .topic_default(),
    int(
        "max.decompressed.message.bytes",
        "2147483639",
        "Maximum decompressed size of a record in a compressed batch. Below its default, every \
         compressed batch is decompressed.",
    )
    .between(1, 2_147_483_639)
    .cluster_wide()
    .topic_default(),
    int(
        "message.max.bytes",
        "1048588",
        "Maximum size of a record batch in bytes, after compression by the producer.",
    )
    .at_least(0)
    .cluster_wide()
    .topic_default(),
    int(
        "num.recovery.threads.per.data.dir",
        "2",
        "Number of threads per data directory that open and recover logs at startup.",
    )
    .at_least(1)
    .cluster_wide()
    .sets(|c, v| c.num_recovery_threads_per_data_dir = v.usize()),
    int(
        "producer.id.expiration.ms",
        "86400000",
        "Time without writes after which an idempotent producer's state expires.",
    )
    .at_least(1)
    .cluster_wide()
    .sets(|c, v| c.producer_id_expiration_ms = v.integer()),
];
