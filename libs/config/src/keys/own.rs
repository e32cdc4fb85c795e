//! Our own keys. They begin with `ottla.` and exist only where Kafka has no name for the thing.

use std::time::Duration;

use crate::LogFormat;
use crate::key::{GrammarError, Key, KeyType, boolean, double, int, list, long, text, unset};
use crate::log_levels::parse_levels;

fn log_levels(text: &str) -> Result<(), GrammarError> {
    let expected = "one of off, error, warn, info, debug and trace, also per module as in \
                    info,ottla_broker::net=debug";
    parse_levels(text)
        .map(|_| ())
        .map_err(|_| GrammarError(expected))
}

/// The URL that spans are posted to; `None` for an empty text.
fn traces_url(text: &str) -> Result<Option<String>, GrammarError> {
    let is_plain = text.chars().all(|c| c.is_ascii_graphic() && c != '@');
    match text
        .trim_end_matches('/')
        .strip_prefix("http://")
        .filter(|_| is_plain)
    {
        None if text.is_empty() => Ok(None),
        None => Err(GrammarError(
            "an address as http://collector:4318; for TLS, passwords or gRPC put a collector in \
             between",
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
        "Topic that gets the lines of the audit log as records. It is created if it is missing.",
    )
    .grammar(crate::rights::check_audit_topic)
    .sets(|c, v| c.rights.audit_topic = (!v.text().is_empty()).then(|| v.text().into())),
    unset(
        "ottla.cluster.id",
        KeyType::String,
        "Cluster id to form a new cluster with; the variable CLUSTER_ID sets it too. Without it \
        an id \
         is made up at the first start.",
    )
    .not_empty()
    .sets(|c, v| c.cluster_id = v.text_or_none()),
    long(
        "ottla.decompression.max.bytes",
        "16777216",
        "A batch whose records are opened may always expand to so many bytes, whatever its size.",
    )
    .at_least(1)
    .cluster_wide()
    .sets(|c, v| c.record_limits.plain_bytes = v.integer().unsigned_abs()),
    long(
        "ottla.decompression.max.ratio",
        "64",
        "A larger batch may expand to its size times this; what goes beyond is refused as an \
         invalid record.",
    )
    .at_least(1)
    .cluster_wide()
    .sets(|c, v| c.record_limits.ratio = v.integer().unsigned_abs()),
    long(
        "ottla.dirty.max.bytes",
        "-1",
        "Most bytes per log directory that classes interval and memory may have waiting for the \
         disk; beyond, a batch is answered when it is on the disk, so that producers go at its \
         speed. With -1 the directories share a tenth of the memory, 256 MiB to 1 GiB each.",
    )
    .at_least(-1)
    .cluster_wide()
    .sets(|c, v| c.disk_writes.dirty_max_bytes = u64::try_from(v.integer()).ok()),
    long(
        "ottla.disk.reject.free.bytes",
        "-1",
        "Free bytes of a log directory's disk below which records and new topics are refused, while \
         reads, deletions and offset commits go on; 0 for never, -1 for 3 percent of the disk, but \
         at most 1 GiB.",
    )
    .at_least(-1)
    .cluster_wide()
    .sets(|c, v| c.disk_marks.reject_bytes = u64::try_from(v.integer()).ok()),
    long(
        "ottla.disk.warning.free.bytes",
        "-1",
        "Free bytes of a log directory's disk below which the broker warns and retention does not \
         wait; 0 for never, -1 for 10 percent of the disk, but at most 10 GiB.",
    )
    .at_least(-1)
    .cluster_wide()
    .sets(|c, v| c.disk_marks.warning_bytes = u64::try_from(v.integer()).ok()),
    text(
        "ottla.durability",
        "commit",
        "When an acknowledged record is on disk: commit = before the acknowledgement, with shared \
         flushes; interval = at most ottla.durability.interval.ms later; memory = when the system \
         writes its cache back, as in Kafka. Topics may set it for themselves.",
    )
    .one_of(&["commit", "interval", "memory"])
    .cluster_wide()
    .topic_default(),
    long(
        "ottla.durability.interval.ms",
        "1000",
        "Longest time that an acknowledged record of durability class interval may be in memory \
        only.",
    )
    .at_least(1)
    .cluster_wide()
    .sets(|c, v| c.durability_interval_ms = v.integer().unsigned_abs()),
    boolean(
        "ottla.http.anonymous",
        "false",
        "Serve HTTP requests without a login as User:ANONYMOUS, although a listener asks for one.",
    )
    .sets(|c, v| c.http_anonymous = v.boolean()),
    list(
        "ottla.http.hosts",
        "",
        "Names by which HTTP may be reached, beside addresses, local names and the hosts of the \
         listeners: that of a proxy in front, for example; * for any.",
    )
    .sets(|c, v| c.http_hosts = v.list().to_vec()),
    list(
        "ottla.http.listeners",
        "http://127.0.0.1:8080",
        "Addresses of HTTP: console, records, administration, health and metrics; empty for none.",
    )
    .combined(),
    int(
        "ottla.io.threads",
        "4",
        "Threads that may wait for the disk: so many flush, and as many read what is not in memory. \
         Several log directories share them, each with two at least.",
    )
    .between(1, 1024)
    .sets(|c, v| c.io_threads = v.usize()),
    long(
        "ottla.journal.bytes",
        "134217728",
        "Size up to which the write-ahead journal of each log directory grows, at most 1/32 of the \
         disk; it shrinks only at a restart. It lets one sync serve all partitions. With 0 each \
         partition is synced by itself.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| c.disk_writes.journal_bytes = v.integer().unsigned_abs()),
    long(
        "ottla.journal.interval.ms",
        "0",
        "Least time between two syncs of a journal, for disks whose operations are limited or \
         billed. An answer may wait that much longer.",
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
        "Level of the log lines (error, warn, info, debug, trace), also per module as in \
         info,ottla_broker::net=debug. Levels can be changed live.",
    )
    .grammar(log_levels)
    .sets(|c, v| v.text().clone_into(&mut c.log_level)),
    int(
        "ottla.max.open.files",
        "0",
        "Most segment files kept open; 0 derives it from the process's limit on descriptors.",
    )
    .at_least(0)
    .sets(|c, v| c.max_open_files = v.usize()),
    int(
        "ottla.metrics.group.limit",
        "1000",
        "Most groups that /metrics shows one by one; ottla_metrics_left_out tells how many are not.",
    )
    .at_least(0)
    .sets(|c, v| c.monitoring.metrics_group_limit = v.usize()),
    int(
        "ottla.metrics.partition.limit",
        "1000",
        "With more partitions than this, /metrics answers per topic; /metrics?detail=partition \
        always \
         answers per partition.",
    )
    .at_least(0)
    .sets(|c, v| c.monitoring.metrics_partition_limit = v.usize()),
    unset(
        "ottla.sasl.jaas.file",
        KeyType::String,
        "JAAS file whose KafkaServer section stands in for a missing sasl.jaas.config.",
    )
    .combined(),
    list(
        "ottla.schema.registry.listeners",
        "",
        "Addresses that serve only the schema registry, such as http://127.0.0.1:8081. It is also \
         below /schema-registry of ottla.http.listeners.",
    )
    .combined(),
    long(
        "ottla.scrub.interval.ms",
        "604800000",
        "In how much time all sealed segments are read again and their checksums checked, in the \
         background; -1 for never.",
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
        "The fastest that sealed segments are read to be checked; the pace is usually slower, so \
         that a pass takes most of ottla.scrub.interval.ms.",
    )
    .at_least(1)
    .cluster_wide()
    .sets(|c, v| c.scrub_max_bytes_per_second = v.integer() as f64),
    long(
        "ottla.slow.reader.timeout.ms",
        "120000",
        "A connection is closed whose client takes no byte of its answers for this long.",
    )
    .at_least(1)
    .sets(|c, v| c.slow_reader_timeout_ms = v.integer().unsigned_abs()),
    long(
        "ottla.slow.sender.timeout.ms",
        "30000",
        "A connection is closed whose request, once begun, takes longer than this to arrive; large \
         requests get a second more for each 16 KiB.",
    )
    .at_least(1)
    .sets(|c, v| c.slow_sender_timeout_ms = v.integer().unsigned_abs()),
    boolean(
        "ottla.strict.topic.keys",
        "false",
        "Refuse topic keys that Kafka 4 dropped, as Kafka 4 does, instead of accepting them with a \
         warning.",
    )
    .sets(|c, v| c.strict_topic_keys = v.boolean()),
    long(
        "ottla.tail.memory.bytes",
        "67108864",
        "Most memory for the newest batches of all partitions, from which consumers at the end \
        of a \
         log are served.",
    )
    .at_least(0)
    .sets(|c, v| c.tail_memory_bytes = v.integer().unsigned_abs()),
    unset(
        "ottla.topics.file",
        KeyType::String,
        "A YAML file of topics and their settings, which is made true at each start as by `ottla \
         apply`.",
    )
    .not_empty()
    .sets(|c, v| c.topics_file = v.text_or_none().map(Into::into)),
    text(
        "ottla.traces.endpoint",
        "",
        "Collector that takes traces as OTLP over HTTP, as http://collector:4318; /v1/traces is \
         added unless it has a path. Empty for no traces.",
    )
    .grammar(|text| traces_url(text).map(drop))
    .sets(|c, v| c.monitoring.traces_endpoint = traces_url(v.text()).unwrap_or_default()),
    double(
        "ottla.traces.sample.ratio",
        "0.01",
        "Share of the Produce and Fetch requests that are traced.",
    )
    .between_doubles(0.0, 1.0)
    .sets(|c, v| c.monitoring.traces_sample_ratio = v.double()),
    text(
        "ottla.unauthenticated.listeners",
        "warn",
        "What to do with a configured listener that other machines reach without authentication: \
        warn, \
         or refuse to start.",
    )
    .one_of(&["warn", "refuse"])
    .combined(),
    boolean(
        "ottla.state.index",
        "false",
        "Keep the last offset of each key in an image, so that the latest record of a key and \
         the latest digest are there at once. Topics may set it for themselves.",
    ).cluster_wide().topic_default(),
    long(
        "ottla.state.memory.bytes",
        "268435456",
        "Memory for the keys of a partition whose state is rebuilt, 80 bytes each; with more keys \
         its log is read several times. A partition for each core is rebuilt at a time, \
         and four at most; one core is left to producers while they write.",
    )
    .at_least(1024)
    .cluster_wide()
    .sets(|c, v| c.state_memory_bytes = v.integer() as usize),
    int(
        "ottla.state.snapshot.count",
        "2",
        "How many snapshots of its state a partition keeps. Topics may set it for themselves.",
    ).at_least(1).cluster_wide().topic_default(),
    long(
        "ottla.state.snapshot.interval.ms",
        "0",
        "How often a partition that has new records takes a snapshot of its state; 0 for never. \
         Topics may set it for themselves.",
    ).at_least(0).cluster_wide().topic_default(),
    long(
        "ottla.state.snapshot.retention.ms",
        "604800000",
        "How long a snapshot of a state is kept. Topics may set it for themselves.",
    ).at_least(1).cluster_wide().topic_default(),
    long(
        "ottla.state.window.ms",
        "0",
        "How long compaction leaves superseded records and tombstones alone, and retention \
         keeps expired ones for states, so that every state of that time can be rebuilt. \
         Topics may set it for themselves.",
    ).at_least(0).cluster_wide().topic_default(),
    text(
        "ottla.validation",
        "header",
        "Whose records are looked at when they are produced: header = all but those in compressed \
         batches of clients that are known to write them right, strict = all, as Kafka does. \
         Topics may set it for themselves.",
    )
    .one_of(&["header", "strict"])
    .cluster_wide()
    .topic_default(),
    int(
        "ottla.worker.threads",
        "0",
        "Threads of the data path; 0 for as many as there are cores.",
    )
    .between(0, 1024)
    .sets(|c, v| c.worker_threads = v.usize()),
];
