//! Ottla's own keys. They start with `ottla.` and exist only where Kafka has no equivalent key.

use std::time::Duration;

use crate::LogFormat;
use crate::key::{
    GrammarError, Key, KeyType, Value, boolean, double, int, list, long, text, unset,
};
use crate::log_levels::parse_levels;

fn log_levels(text: &str) -> Result<(), GrammarError> {
    let expected = "one of off, error, warn, info, debug or trace, optionally per module as in \
         info,ottla_broker::net=debug";
    parse_levels(text)
        .map(|_| ())
        .map_err(|_| GrammarError(expected))
}

/// Returns the URL to which spans are posted, or `None` for an empty value.
fn traces_url(text: &str) -> Result<Option<String>, GrammarError> {
    let is_plain = text.chars().all(|c| c.is_ascii_graphic() && c != '@');
    match text
        .trim_end_matches('/')
        .strip_prefix("http://")
        .filter(|_| is_plain)
    {
        None if text.is_empty() => Ok(None),
        None => Err(GrammarError(
            "an address such as http://collector:4318; for TLS, passwords or gRPC, put a \
             collector in between",
        )),
        Some(with_path) if with_path.contains('/') => Ok(Some(text.to_owned())),
        Some(host) => Ok(Some(format!("http://{host}/v1/traces"))),
    }
}

pub(super) const KEYS: &[Key] = &[
    text(
        "ottla.audit.file",
        "",
        "File to which logins and decisions of the authorizer are appended as JSON lines.",
    )
    .sets(|c, v| c.rights.audit_file = (!v.text().is_empty()).then(|| v.text().into())),
    text(
        "ottla.audit.topic",
        "",
        "Topic to which the audit log is written, one record per line. It is created if it does \
         not exist.",
    )
    .grammar(crate::rights::check_audit_topic)
    .sets(|c, v| c.rights.audit_topic = (!v.text().is_empty()).then(|| v.text().into())),
    text(
        "ottla.balance",
        "off",
        "With continuous, replicas are moved automatically when a broker joins, stays offline or \
         runs out of disk space. With off, they move only on request.",
    )
    .one_of(&["off", "continuous"])
    .cluster_wide()
    .sets(|c, v| c.replication.balances = v.text() == "continuous"),
    long(
        "ottla.balance.offline.ms",
        "900000",
        "With ottla.balance=continuous, the time after which the replicas of an offline broker \
         are moved to other brokers.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| c.replication.balance_offline_ms = v.integer().unsigned_abs()),
    unset(
        "ottla.cluster.id",
        KeyType::String,
        "Id for a new cluster; the environment variable CLUSTER_ID also sets it. If not set, an \
         id is generated at the first start.",
    )
    .not_empty()
    .sets(|c, v| c.cluster_id = v.text_or_none()),
    long(
        "ottla.decompression.max.bytes",
        "16777216",
        "Decompressed size, in bytes, that any batch may reach, regardless of its compressed size.",
    )
    .at_least(1)
    .cluster_wide()
    .sets(|c, v| c.record_limits.plain_bytes = v.integer().unsigned_abs()),
    long(
        "ottla.decompression.max.ratio",
        "64",
        "A batch may exceed ottla.decompression.max.bytes up to its compressed size times this \
         ratio. A batch that expands further is rejected as an invalid record.",
    )
    .at_least(1)
    .cluster_wide()
    .sets(|c, v| c.record_limits.ratio = v.integer().unsigned_abs()),
    long(
        "ottla.deleted.topics.retention.ms",
        "0",
        "For this long, `ottla topic undelete` can bring back a deleted topic, whose data stays on \
         the disks unless one of them runs short. With 0, a deletion is final at once.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| c.deleted_topics_retention_ms = v.integer()),
    long(
        "ottla.dirty.max.bytes",
        "-1",
        "Maximum unflushed bytes per log directory for the durability classes interval and \
         memory. Above this limit a batch is acknowledged only after it is on disk, which \
         slows producers to the disk's speed. The class interval is also slowed once the disk is \
         a second behind. With -1 the directories share a tenth of the memory, at most 1 GiB \
         each. Each gets at least 256 MiB, as long as that is no more than an eighth of the \
         memory.",
    )
    .at_least(-1)
    .cluster_wide()
    .sets(|c, v| c.disk_writes.dirty_max_bytes = u64::try_from(v.integer()).ok()),
    long(
        "ottla.disk.reject.free.bytes",
        "-1",
        "When a log directory's disk has fewer free bytes than this, records and new topics are \
         rejected, while reads, deletions and offset commits continue. 0 disables the limit; \
         -1 means 3 percent of the disk, but at most 1 GiB.",
    )
    .at_least(-1)
    .cluster_wide()
    .sets(|c, v| c.disk_marks.reject_bytes = u64::try_from(v.integer()).ok()),
    long(
        "ottla.disk.warning.free.bytes",
        "-1",
        "When a log directory's disk has fewer free bytes than this, the broker logs a warning \
         and applies retention without delay. 0 disables the limit; -1 means 10 percent of \
         the disk, but at most 10 GiB.",
    )
    .at_least(-1)
    .cluster_wide()
    .sets(|c, v| c.disk_marks.warning_bytes = u64::try_from(v.integer()).ok()),
    text(
        "ottla.durability",
        "commit",
        "When an acknowledged record is on disk: commit = before the acknowledgement, with \
         flushes shared between producers; interval = at most ottla.durability.interval.ms \
         later; memory = when the operating system writes back its page cache, as in Kafka.",
    )
    .one_of(&["commit", "interval", "memory"])
    .cluster_wide()
    .topic_default(),
    long(
        "ottla.durability.interval.ms",
        "1000",
        "Maximum time that an acknowledged record stays unflushed with the durability class \
         interval.",
    )
    .at_least(1)
    .cluster_wide()
    .sets(|c, v| c.durability_interval_ms = v.integer().unsigned_abs()),
    boolean(
        "ottla.http.anonymous",
        "false",
        "Serve unauthenticated HTTP requests as User:ANONYMOUS, even if a Kafka listener requires \
         authentication.",
    )
    .sets(|c, v| c.http_anonymous = v.boolean()),
    list(
        "ottla.http.hosts",
        "",
        "Host names accepted in HTTP requests, in addition to IP addresses, local names and the \
         hosts of the listeners: for example, the name of a reverse proxy. * accepts any \
         name.",
    )
    .sets(|c, v| c.http_hosts = v.list().to_vec()),
    list(
        "ottla.http.listeners",
        "http://127.0.0.1:8080",
        "Addresses of the HTTP server, which serves the console, records, administration, health \
         checks and metrics. Empty disables it.",
    )
    .combined(),
    int(
        "ottla.io.threads",
        "4",
        "Number of threads for blocking disk I/O. This many threads write checkpoints and sync \
         small writes that the journal cannot take, and the same number read data that is not in \
         memory. Up to 16 times as many are started on demand to sync large writes. \
         The threads are divided among the log directories, with at least two for each.",
    )
    .between(1, 1024)
    .sets(|c, v| c.io_threads = v.usize()),
    long(
        "ottla.journal.bytes",
        "134217728",
        "Maximum size of each log directory's write-ahead journal, limited to 1/32 of the disk. \
         The journal lets one sync cover all partitions, and shrinks only at a restart. With \
         0, each partition is synced separately.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| c.disk_writes.journal_bytes = v.integer().unsigned_abs()),
    long(
        "ottla.journal.interval.ms",
        "0",
        "Minimum time between two syncs of a journal, for disks whose operations are limited or \
         billed. An acknowledgement may be delayed by up to this time.",
    )
    .between(0, 1_000)
    .cluster_wide()
    .sets(|c, v| c.disk_writes.journal_interval_ms = v.integer().unsigned_abs()),
    text(
        "ottla.log.format",
        "auto",
        "Format of the log lines: text, json, or auto for text on a terminal and JSON elsewhere.",
    )
    .one_of(&["auto", "text", "json"])
    .sets(|c, v| c.log_format = LogFormat::named(v.text())),
    text(
        "ottla.log.level",
        "info",
        "Log level (error, warn, info, debug, trace), optionally per module as in \
         info,ottla_broker::net=debug. Levels can be changed at run time.",
    )
    .grammar(log_levels)
    .sets(|c, v| v.text().clone_into(&mut c.log_level)),
    int(
        "ottla.max.open.files",
        "0",
        "Maximum number of open segment files; 0 means half of the process's file descriptor \
         limit.",
    )
    .at_least(0)
    .sets(|c, v| c.max_open_files = v.usize()),
    int(
        "ottla.metrics.group.limit",
        "1000",
        "Maximum number of groups that /metrics reports individually. ottla_metrics_left_out \
         counts the omitted groups.",
    )
    .at_least(0)
    .sets(|c, v| c.monitoring.metrics_group_limit = v.usize()),
    int(
        "ottla.metrics.partition.limit",
        "1000",
        "With more partitions than this, /metrics reports per topic instead of per partition. \
         /metrics?detail=partition always reports per partition.",
    )
    .at_least(0)
    .sets(|c, v| c.monitoring.metrics_partition_limit = v.usize()),
    long(
        "ottla.move.max.bytes.per.second",
        "104857600",
        "Maximum bytes per second that each broker sends to the new replicas of moves that Ottla \
         has started: a balance, a decommission or `ottla topic move`.",
    )
    .at_least(1)
    .cluster_wide()
    .sets(|c, v| c.replication.move_rate = v.integer().unsigned_abs()),
    boolean(
        "ottla.sasl.allow.unsigned.tokens",
        "false",
        "Whether OAUTHBEARER without an identity provider accepts Kafka's unsigned tokens. Anybody \
         can then log in as any user, so it is only for tests.",
    )
    .combined(),
    unset(
        "ottla.sasl.jaas.file",
        KeyType::String,
        "JAAS file whose KafkaServer section is used if sasl.jaas.config is not set.",
    )
    .combined(),
    list(
        "ottla.schema.registry.listeners",
        "",
        "Addresses that serve only the schema registry, such as http://127.0.0.1:8081. The \
         registry is also available under /schema-registry on ottla.http.listeners.",
    )
    .combined(),
    long(
        "ottla.scrub.interval.ms",
        "604800000",
        "Period within which a background task rereads all sealed segments and verifies their \
         checksums; -1 disables it.",
    )
    .at_least(-1)
    .cluster_wide()
    .sets(|c, v| {
        let ms = u64::try_from(v.integer()).ok().filter(|ms| *ms > 0);
        c.scrub_interval = ms.map(Duration::from_millis);
    }),
    long(
        "ottla.scrub.max.bytes.per.second",
        "10485760",
        "Maximum read rate for verifying sealed segments. The actual rate is usually lower, so \
         that one pass takes most of ottla.scrub.interval.ms.",
    )
    .at_least(1)
    .cluster_wide()
    .sets(|c, v| c.scrub_max_bytes_per_second = v.integer() as f64),
    long(
        "ottla.slow.reader.timeout.ms",
        "120000",
        "A connection is closed if its client reads none of its pending responses for this long.",
    )
    .at_least(1)
    .sets(|c, v| c.slow_reader_timeout_ms = v.integer().unsigned_abs()),
    long(
        "ottla.slow.sender.timeout.ms",
        "30000",
        "A connection is closed if a request takes longer than this to arrive after its first \
         byte. Large requests get one extra second per 16 KiB.",
    )
    .at_least(1)
    .sets(|c, v| c.slow_sender_timeout_ms = v.integer().unsigned_abs()),
    boolean(
        "ottla.strict.requests",
        "false",
        "Refuse the requests that a default Apache Kafka refuses and Ottla would serve, such as \
         those that name a view or one of Ottla's own topic keys. `ottla dev --strict` sets this.",
    )
    .sets(|c, v| {
        c.strict_requests = v.boolean();
        c.group_limits.is_strict = v.boolean();
    }),
    boolean(
        "ottla.strict.topic.keys",
        "false",
        "Reject topic keys that were removed in Kafka 4, as Kafka 4 does, instead of accepting \
         them with a warning.",
    )
    .sets(|c, v| c.strict_topic_keys = v.boolean()),
    unset(
        crate::memory::KEY,
        KeyType::Long,
        "Memory that the broker may use, of which its budgets are shares. The default is the \
         machine's memory, or the smallest limit of the cgroups above the process.",
    )
    .at_least(1)
    .sets(|c, v| c.memory.limit_bytes = (*v != Value::Null).then(|| v.integer().unsigned_abs())),
    long(
        "ottla.tail.memory.bytes",
        "67108864",
        "Maximum memory for caching the newest batches of all partitions. Consumers at the end of \
         a log are served from this cache. The default shrinks with ottla.memory.bytes.",
    )
    .at_least(0)
    .sets(|c, v| c.tail_memory_bytes = v.integer().unsigned_abs()),
    unset(
        "ottla.topics.file",
        KeyType::String,
        "A YAML file of topics and their settings, which is applied at each start in the same way \
         as by `ottla apply`.",
    )
    .not_empty()
    .sets(|c, v| c.topics_file = v.text_or_none().map(Into::into)),
    text(
        "ottla.traces.endpoint",
        "",
        "Collector that receives traces as OTLP over HTTP, such as http://collector:4318. \
         /v1/traces is appended if the URL has no path. Empty disables tracing.",
    )
    .grammar(|text| traces_url(text).map(drop))
    .sets(|c, v| c.monitoring.traces_endpoint = traces_url(v.text()).unwrap_or_default()),
    double(
        "ottla.traces.sample.ratio",
        "0.01",
        "Fraction of Produce and Fetch requests that are traced.",
    )
    .between_doubles(0.0, 1.0)
    .sets(|c, v| c.monitoring.traces_sample_ratio = v.double()),
    text(
        "ottla.unauthenticated.listeners",
        "warn",
        "Whether the broker warns or refuses to start if a configured listener is reachable from \
         other machines without authentication.",
    )
    .one_of(&["warn", "refuse"])
    .combined(),
    boolean(
        "ottla.state.index",
        "false",
        "Keep an index of each key's last offset in a state store, so that the latest record of a \
         key and the latest digest are available immediately.",
    )
    .cluster_wide()
    .topic_default(),
    long(
        "ottla.state.memory.bytes",
        "268435456",
        "Memory for the keys of a partition whose state is being rebuilt, at 80 bytes per key. \
         With more keys, the log is read several times. One partition per core is rebuilt at \
         a time, and at most four; one core is left free while producers are writing. \
         The default shrinks with ottla.memory.bytes.",
    )
    .at_least(1024)
    .cluster_wide()
    .sets(|c, v| c.state_memory_bytes = v.integer() as usize),
    int(
        "ottla.state.snapshot.count",
        "2",
        "Number of state snapshots that a partition keeps.",
    )
    .at_least(1)
    .cluster_wide()
    .topic_default(),
    long(
        "ottla.state.snapshot.interval.ms",
        "0",
        "How often a partition with new records takes a snapshot of its state; 0 for never.",
    )
    .at_least(0)
    .cluster_wide()
    .topic_default(),
    long(
        "ottla.state.snapshot.retention.ms",
        "604800000",
        "How long a state snapshot is kept.",
    )
    .at_least(1)
    .cluster_wide()
    .topic_default(),
    long(
        "ottla.state.window.ms",
        "0",
        "Length of the window in which every past state can be rebuilt. For this long, compaction \
         keeps superseded records and tombstones, and retention keeps expired records for \
         state queries.",
    )
    .at_least(0)
    .cluster_wide()
    .topic_default(),
    text(
        "ottla.validation",
        "header",
        "Which produced records are validated: header = all except those in compressed batches \
         from clients that are known to encode them correctly; strict = all, as in Kafka. \
         All records are always validated on compacted topics and if \
         message.timestamp.before.max.ms is set.",
    )
    .one_of(&["header", "strict"])
    .cluster_wide()
    .topic_default(),
    int(
        "ottla.worker.threads",
        "0",
        "Number of threads that serve client requests (the data path); 0 for one per core.",
    )
    .between(0, 1024)
    .sets(|c, v| c.worker_threads = v.usize()),
];
