//! `METRICS`: one row per metric family, with its name, unit, labels and description, and the
//! source of its samples in the data collected for a scrape.
//!
//! There are three groups of names: those that this product guarantees (`commitlog_`), those of
//! kafka_exporter and the JMX exporter (so that existing dashboards and alerts work without a
//! sidecar), and Ottla's own (`ottla_`).

use std::collections::BTreeMap;
use std::ops::Add;

use ottla_coordinator::context::{RebalanceCause, RemovalCause};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::health::{COPY_KINDS, NODE_KINDS};
use ottla_protocol::tiering::TieredReplica;
use ottla_storage::log::Reason;

use super::exposition::{Gathered, Samples};
use super::histogram::HistogramSnapshot;
use super::{
    GroupSample, LogDirSample, LogSample, OffsetSample, PartitionCounts, PartitionSample,
    ProcessSample, shares,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that only increases. The name ends in `_total`.
    Counter,
    Gauge,
    /// Exported as `_bucket`, `_sum` and `_count`.
    Histogram,
    /// A gauge whose name, taken from another exporter, ends like a part of a histogram. The name
    /// must be kept, and such a suffix is valid only for an untyped family.
    Untyped,
}

impl MetricKind {
    pub fn name(self) -> &'static str {
        match self {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
            MetricKind::Untyped => "untyped",
        }
    }
}

/// The definition of one metric family.
pub struct Metric {
    pub name: &'static str,
    pub kind: MetricKind,
    pub unit: &'static str,
    pub labels: &'static [&'static str],
    pub help: &'static str,
    source: Source,
}

/// Where the samples of a metric family come from, which also determines the family's labels.
enum Source {
    /// One integer without labels.
    Count(fn(&Gathered<'_>) -> u64),
    /// One number without labels.
    Number(fn(&Gathered<'_>) -> f64),
    /// One histogram without labels.
    Latency(for<'a> fn(&'a Gathered<'_>) -> &'a HistogramSnapshot),
    /// One statistic of the process, if the operating system reports them.
    Process(fn(&ProcessSample) -> f64),
    /// A partition counter, summed per topic.
    PerTopic(fn(&PartitionCounts) -> u64),
    /// One sample per partition, unless there are too many partitions.
    PerPartition(fn(&PartitionSample) -> Option<f64>),
    /// Like `PerPartition`, but only one node of the cluster reports each partition.
    PerLedPartition(fn(&PartitionSample) -> Option<f64>),
    PerLogDir(fn(&LogDirSample) -> Option<f64>),
    /// The names of the labels, and a function that adds the samples with their label values.
    Labeled(&'static [&'static str], fn(&Gathered<'_>, &mut Samples)),
}

use Source::{
    Count, Labeled, Latency, Number, PerLedPartition, PerLogDir, PerPartition, PerTopic, Process,
};

impl Metric {
    /// Reads this family's samples from the data collected for a scrape.
    pub(super) fn read(&self, gathered: &Gathered<'_>) -> Samples {
        let mut samples = Samples::default();
        match self.source {
            Count(value) => samples.add_count(&[], value(gathered)),
            Number(value) => samples.add(&[], value(gathered)),
            Latency(value) => samples.add_histogram(&[], value(gathered)),
            Process(value) => {
                if let Some(process) = gathered.process {
                    samples.add(&[], value(process));
                }
            }
            PerTopic(value) => {
                for (topic, partitions) in gathered.partitions_by_topic() {
                    samples.add_count(&[topic], sum(partitions, value));
                }
            }
            PerPartition(value) => per_partition(gathered, &mut samples, value),
            PerLedPartition(value) => per_partition(gathered, &mut samples, |partition| {
                value(partition).filter(|_| gathered.reports_for(partition))
            }),
            PerLogDir(value) => {
                for dir in &gathered.observation.log_dirs {
                    if let Some(value) = value(dir) {
                        samples.add(&[&dir.path], value);
                    }
                }
            }
            Labeled(_, add) => add(gathered, &mut samples),
        }
        samples
    }
}

/// Defines one constructor of table rows for each kind of metric.
macro_rules! constructors {
    ($($function:ident => $kind:ident),*) => {$(
        const fn $function(
            name: &'static str,
            unit: &'static str,
            help: &'static str,
            source: Source,
        ) -> Metric {
            let labels: &[&str] = match source {
                Count(_) | Number(_) | Latency(_) | Process(_) => &[],
                PerTopic(_) => TOPIC,
                PerPartition(_) | PerLedPartition(_) => PARTITION,
                PerLogDir(_) => LOG_DIR,
                Labeled(labels, _) => labels,
            };
            Metric { name, kind: MetricKind::$kind, unit, labels, help, source }
        }
    )*};
}

constructors!(counter => Counter, gauge => Gauge, histogram => Histogram, untyped => Untyped);

const TOPIC: &[&str] = &["topic"];
const PARTITION: &[&str] = &["topic", "partition"];
const REQUEST: &[&str] = &["request"];
const LOG_DIR: &[&str] = &["log_dir"];
const GROUP_OFFSET: &[&str] = &["group", "topic", "partition"];
const EXPORTER_GROUP: &[&str] = &["consumergroup"];
const EXPORTER_GROUP_TOPIC: &[&str] = &["consumergroup", "topic"];
const EXPORTER_GROUP_OFFSET: &[&str] = &["consumergroup", "topic", "partition"];
const CAUSE: &[&str] = &["cause"];

/// Adds one sample per group offset, unless there are too many offsets.
fn per_offset(
    gathered: &Gathered<'_>,
    samples: &mut Samples,
    value: fn(&OffsetSample) -> Option<f64>,
) {
    let groups = &gathered.observation.groups;
    for group in groups.shown.iter().filter(|_| groups.in_detail) {
        for offset in &group.offsets {
            if let Some(value) = value(offset) {
                let partition = offset.partition.to_string();
                samples.add(&[&group.group, &offset.topic, &partition], value);
            }
        }
    }
}

/// Adds one sample per group and topic, computed from the committed offsets. `more` holds
/// additional labels.
fn per_group_topic(
    gathered: &Gathered<'_>,
    samples: &mut Samples,
    more: &[&str],
    value: fn(&[&OffsetSample]) -> Option<f64>,
) {
    for group in &gathered.observation.groups.shown {
        let same_topic = |one: &OffsetSample, next: &OffsetSample| one.topic == next.topic;
        for of_topic in group.offsets.chunk_by(same_topic) {
            let committed: Vec<_> = of_topic.iter().filter(|one| one.committed >= 0).collect();
            if let Some(value) = value(&committed) {
                samples.add(
                    &[&[&*group.group, &*of_topic[0].topic], more].concat(),
                    value,
                );
            }
        }
    }
}

/// Sums the lag. Returns `None` if any partition's lag is unknown, because a partial sum would look
/// like a group that is catching up.
fn lag_sum(offsets: &[&OffsetSample]) -> Option<f64> {
    offsets
        .iter()
        .try_fold(0.0, |sum, one| Some(sum + one.lag? as f64))
}

/// Adds one sample per offset, or one per topic if there are too many offsets.
fn per_offset_or_topic(
    gathered: &Gathered<'_>,
    samples: &mut Samples,
    of_one: fn(&OffsetSample) -> Option<f64>,
    of_all: fn(&[&OffsetSample]) -> Option<f64>,
) {
    if gathered.observation.groups.in_detail {
        per_offset(gathered, samples, of_one)
    } else {
        per_group_topic(gathered, samples, &["all"], of_all)
    }
}

fn per_group(
    gathered: &Gathered<'_>,
    samples: &mut Samples,
    value: fn(&GroupSample) -> Option<usize>,
) {
    for group in &gathered.observation.groups.shown {
        if let Some(value) = value(group) {
            samples.add(&[&group.group], value as f64);
        }
    }
}

/// Adds one sample per partition, unless there are too many partitions.
fn per_partition(
    gathered: &Gathered<'_>,
    samples: &mut Samples,
    value: impl Fn(&PartitionSample) -> Option<f64>,
) {
    for sample in gathered.partitions_in_detail() {
        if let Some(value) = value(sample) {
            samples.add(&[&sample.topic, &sample.partition.to_string()], value);
        }
    }
}

fn log_value(sample: &PartitionSample, value: fn(&LogSample) -> i64) -> Option<f64> {
    sample.log.as_ref().map(|log| value(log) as f64)
}

fn log_size(sample: &PartitionSample) -> Option<f64> {
    sample.log.as_ref().map(|log| log.size_bytes as f64)
}

fn tiered_topics<'a>(gathered: &Gathered<'a>) -> impl Iterator<Item = &'a [TieredReplica]> {
    let replicas = &gathered.observation.tier.replicas;
    replicas.chunk_by(|one, next| one.topic == next.topic)
}

/// Adds one sample per tiered topic, which combines the partitions that this broker leads.
fn per_tiered_topic(
    gathered: &Gathered<'_>,
    samples: &mut Samples,
    value: fn(&TieredReplica) -> f64,
    combine: fn(f64, f64) -> f64,
) {
    for replicas in tiered_topics(gathered) {
        let led = replicas.iter().filter(|one| one.is_leader);
        if let Some(combined) = led.map(value).reduce(combine) {
            samples.add(&[&replicas[0].topic], combined);
        }
    }
}

fn upload_lag_seconds(replica: &TieredReplica) -> f64 {
    replica.upload_lag_ms as f64 / 1e3
}

/// Sums one counter over `partitions`.
fn sum(partitions: &[PartitionSample], value: fn(&PartitionCounts) -> u64) -> u64 {
    partitions.iter().map(|one| value(&one.counts)).sum()
}

fn count_where<T>(items: &[T], matches: impl Fn(&T) -> bool) -> f64 {
    items.iter().filter(|item| matches(item)).count() as f64
}

fn partitions_where(gathered: &Gathered<'_>, matches: impl Fn(&PartitionSample) -> bool) -> f64 {
    count_where(&gathered.observation.partitions, matches)
}

fn alive_brokers(gathered: &Gathered<'_>) -> f64 {
    count_where(&gathered.observation.brokers, |broker| broker.alive)
}

fn is_under_replicated(sample: &PartitionSample) -> bool {
    sample.in_sync_replicas + sample.adding_replicas < sample.replicas
}

fn api_name(key: i16) -> &'static str {
    ottla_protocol::api::facts(key).map_or("Unknown", |facts| facts.name)
}

pub const METRICS: &[Metric] = &[
    // The names that this product guarantees.
    counter(
        "commitlog_messages_produced_total",
        "records",
        "Records appended by producers. With many partitions, summed per topic under partition \
        \"all\".",
        Labeled(PARTITION, |gathered, samples| {
            for sample in gathered.partitions_in_detail() {
                let labels: [&str; 2] = [&sample.topic, &sample.partition.to_string()];
                samples.add_count(&labels, sample.counts.messages_in);
            }
            for (topic, partitions) in gathered.partitions_without_detail() {
                samples.add_count(&[topic, "all"], sum(partitions, |one| one.messages_in));
            }
        }),
    ),
    counter(
        "commitlog_messages_consumed_total",
        "records",
        "Records sent to consumers, counted by offsets. The group label is empty, because a Fetch \
         request does not name a group.",
        Labeled(&["topic", "group"], |gathered, samples| {
            for (topic, partitions) in gathered.partitions_by_topic() {
                samples.add_count(&[topic, ""], sum(partitions, |one| one.messages_out));
            }
        }),
    ),
    gauge(
        "commitlog_partition_size_bytes",
        "bytes",
        "Bytes of a partition's log on this broker's disk. With many partitions, summed per topic \
         under partition \"all\".",
        Labeled(PARTITION, |gathered, samples| {
            per_partition(gathered, samples, log_size);
            for (topic, partitions) in gathered.partitions_without_detail() {
                let logs = partitions.iter().filter_map(|one| one.log.as_ref());
                let bytes: u64 = logs.map(|log| log.size_bytes).sum();
                samples.add(&[topic, "all"], bytes as f64);
            }
        }),
    ),
    gauge(
        "commitlog_consumer_lag",
        "records",
        "Records between a group's committed offset and the high watermark; for a share group, the \
         unfinished records from its start offset on. With many offsets, summed per topic under \
         partition \"all\".",
        Labeled(GROUP_OFFSET, |gathered, samples| {
            per_offset_or_topic(gathered, samples, |one| Some(one.lag? as f64), lag_sum)
        }),
    ),
    // kafka_exporter's names.
    gauge(
        "kafka_brokers",
        "brokers",
        "Brokers that are alive.",
        Number(alive_brokers),
    ),
    gauge(
        "kafka_broker_info",
        "",
        "Always 1. The labels give a broker's id and address.",
        Labeled(&["id", "address"], |gathered, samples| {
            for broker in &gathered.observation.brokers {
                samples.add(&[&broker.id.to_string(), &broker.address], 1.0);
            }
        }),
    ),
    gauge(
        "kafka_topic_partitions",
        "partitions",
        "Partitions of a topic.",
        Labeled(TOPIC, |gathered, samples| {
            for (topic, partitions) in gathered.partitions_by_topic() {
                samples.add(&[topic], partitions.len() as f64);
            }
        }),
    ),
    gauge(
        "kafka_topic_partition_current_offset",
        "offset",
        "High watermark of a partition.",
        PerLedPartition(|sample| log_value(sample, |log| log.high_watermark)),
    ),
    gauge(
        "kafka_topic_partition_oldest_offset",
        "offset",
        "First offset of a partition.",
        PerLedPartition(|sample| log_value(sample, |log| log.log_start_offset)),
    ),
    gauge(
        "kafka_topic_partition_in_sync_replica",
        "replicas",
        "Number of in-sync replicas of a partition.",
        PerLedPartition(|sample| Some(sample.in_sync_replicas as f64)),
    ),
    gauge(
        "kafka_topic_partition_leader",
        "broker id",
        "Leader of a partition; -1 for none.",
        PerPartition(|sample| Some(f64::from(sample.leader))),
    ),
    gauge(
        "kafka_topic_partition_leader_is_preferred",
        "",
        "1 if a partition is led by its preferred replica.",
        PerLedPartition(|sample| Some(f64::from(sample.leader == sample.preferred_leader))),
    ),
    gauge(
        "kafka_topic_partition_replicas",
        "replicas",
        "Replicas of a partition.",
        PerLedPartition(|sample| Some(sample.replicas as f64)),
    ),
    gauge(
        "kafka_topic_partition_under_replicated_partition",
        "",
        "1 if a partition has replicas that are not in sync.",
        PerLedPartition(|sample| Some(f64::from(is_under_replicated(sample)))),
    ),
    gauge(
        "commitlog_replication_lag_ms",
        "ms",
        "Time for which a follower has been behind this broker, the leader. With many partitions, \
         the maximum per topic under partition \"all\".",
        Labeled(&["topic", "partition", "broker"], |gathered, samples| {
            for sample in gathered.partitions_in_detail() {
                let partition = sample.partition.to_string();
                for (broker, lag_ms) in &sample.followers {
                    let labels: [&str; 3] = [&sample.topic, &partition, &broker.to_string()];
                    samples.add(&labels, *lag_ms as f64);
                }
            }
            for (topic, partitions) in gathered.partitions_without_detail() {
                let mut largest = BTreeMap::<i32, u64>::new();
                for (broker, lag_ms) in partitions.iter().flat_map(|one| &one.followers) {
                    let so_far = largest.entry(*broker).or_default();
                    *so_far = *lag_ms.max(so_far);
                }
                for (broker, lag_ms) in largest {
                    samples.add(&[topic, "all", &broker.to_string()], lag_ms as f64);
                }
            }
        }),
    ),
    gauge(
        "kafka_consumergroup_current_offset",
        "offset",
        "A group's committed offset, or a share group's start offset; -1 for an assigned partition \
         without one.",
        Labeled(EXPORTER_GROUP_OFFSET, |gathered, samples| {
            per_offset(gathered, samples, |one| Some(one.committed as f64))
        }),
    ),
    gauge(
        "kafka_consumergroup_lag",
        "records",
        "Records between a group's committed offset and the high watermark; -1 if no offset is \
         committed.",
        Labeled(EXPORTER_GROUP_OFFSET, |gathered, samples| {
            per_offset(gathered, samples, |one| {
                let uncommitted = (one.committed < 0).then_some(-1.0);
                one.lag.map(|lag| lag as f64).or(uncommitted)
            });
        }),
    ),
    untyped(
        "kafka_consumergroup_current_offset_sum",
        "offset",
        "Sum of a group's committed offsets in a topic.",
        Labeled(EXPORTER_GROUP_TOPIC, |gathered, samples| {
            per_group_topic(gathered, samples, &[], |all| {
                Some(all.iter().fold(0.0, |sum, one| sum + one.committed as f64))
            });
        }),
    ),
    untyped(
        "kafka_consumergroup_lag_sum",
        "records",
        "Sum of a group's lag in a topic.",
        Labeled(EXPORTER_GROUP_TOPIC, |gathered, samples| {
            per_group_topic(gathered, samples, &[], lag_sum)
        }),
    ),
    gauge(
        "kafka_consumergroup_members",
        "members",
        "Members of a group.",
        Labeled(EXPORTER_GROUP, |gathered, samples| {
            per_group(gathered, samples, |group| group.members)
        }),
    ),
    // The JMX exporter's names.
    counter(
        "kafka_server_brokertopicmetrics_messagesin_total",
        "records",
        "Records appended by producers.",
        PerTopic(|counts| counts.messages_in),
    ),
    counter(
        "kafka_server_brokertopicmetrics_bytesin_total",
        "bytes",
        "Bytes of batches appended by producers.",
        PerTopic(|counts| counts.bytes_in),
    ),
    counter(
        "kafka_server_brokertopicmetrics_bytesout_total",
        "bytes",
        "Bytes of batches sent to consumers.",
        PerTopic(|counts| counts.bytes_out),
    ),
    counter(
        "kafka_server_brokertopicmetrics_totalproducerequests_total",
        "requests",
        "Produce requests, counted once per partition in the request.",
        PerTopic(|counts| counts.produce_requests),
    ),
    counter(
        "kafka_server_brokertopicmetrics_failedproducerequests_total",
        "requests",
        "Failed Produce requests, counted once per partition.",
        PerTopic(|counts| counts.produce_failures),
    ),
    counter(
        "kafka_server_brokertopicmetrics_totalfetchrequests_total",
        "requests",
        "Fetch requests, counted once per partition in the request.",
        PerTopic(|counts| counts.fetch_requests),
    ),
    counter(
        "kafka_server_brokertopicmetrics_failedfetchrequests_total",
        "requests",
        "Failed Fetch requests, counted once per partition.",
        PerTopic(|counts| counts.fetch_failures),
    ),
    gauge(
        "kafka_server_replicamanager_partitioncount",
        "partitions",
        "Partitions hosted by this broker.",
        Number(|gathered| partitions_where(gathered, |one| one.log.is_some())),
    ),
    gauge(
        "kafka_server_replicamanager_leadercount",
        "partitions",
        "Partitions led by this broker.",
        Number(|gathered| partitions_where(gathered, |one| gathered.leads(one))),
    ),
    gauge(
        "kafka_server_replicamanager_underreplicatedpartitions",
        "partitions",
        "Partitions led by this broker with replicas that are not in sync.",
        Number(|gathered| {
            let under = |one: &_| gathered.reports_for(one) && is_under_replicated(one);
            partitions_where(gathered, under)
        }),
    ),
    gauge(
        "kafka_server_replicamanager_underminisrpartitioncount",
        "partitions",
        "Partitions led by this broker with fewer in-sync replicas than min.insync.replicas.",
        Number(|gathered| {
            let under = |one: &PartitionSample| {
                gathered.reports_for(one) && one.in_sync_replicas < one.min_insync_replicas
            };
            partitions_where(gathered, under)
        }),
    ),
    gauge(
        "kafka_server_replicamanager_offlinereplicacount",
        "partitions",
        "Partitions led by this broker whose log is offline.",
        Number(|gathered| {
            partitions_where(gathered, |one| gathered.leads(one) && one.log.is_none())
        }),
    ),
    gauge(
        "kafka_controller_kafkacontroller_activecontrollercount",
        "",
        "1 on the node that is the active controller.",
        Number(|gathered| f64::from(gathered.observation.is_active_controller)),
    ),
    gauge(
        "kafka_controller_kafkacontroller_activebrokercount",
        "brokers",
        "Brokers that are alive.",
        Number(alive_brokers),
    ),
    gauge(
        "kafka_controller_kafkacontroller_fencedbrokercount",
        "brokers",
        "Registered brokers that are fenced.",
        Number(|gathered| count_where(&gathered.observation.brokers, |broker| !broker.alive)),
    ),
    gauge(
        "kafka_controller_kafkacontroller_offlinepartitionscount",
        "partitions",
        "Partitions without a leader.",
        Number(|gathered| partitions_where(gathered, |one| one.leader < 0)),
    ),
    counter(
        "kafka_network_requestmetrics_requests_total",
        "requests",
        "Requests handled.",
        Labeled(REQUEST, |gathered, samples| {
            for (key, histogram) in &gathered.counters.requests {
                samples.add_count(&[api_name(*key)], histogram.count());
            }
        }),
    ),
    counter(
        "kafka_network_requestmetrics_errors_total",
        "errors",
        "Error codes in responses, one per partition or resource.",
        Labeled(&["request", "error"], |gathered, samples| {
            for ((key, code), count) in &gathered.counters.request_errors {
                samples.add_count(&[api_name(*key), ErrorCode(*code).name()], *count);
            }
        }),
    ),
    gauge(
        "kafka_log_logmanager_offlinelogdirectorycount",
        "directories",
        "Log directories that have failed.",
        Number(|gathered| count_where(&gathered.observation.log_dirs, |dir| !dir.is_online())),
    ),
    gauge(
        "kafka_log_logmanager_logdirectoryoffline",
        "",
        "1 if the log directory has failed and is offline.",
        PerLogDir(|dir| Some(f64::from(!dir.is_online()))),
    ),
    gauge(
        "ottla_log_directory_hung",
        "",
        "1 if the log directory's disk is not responding. Requests to it are rejected until it \
         responds.",
        PerLogDir(|dir| Some(f64::from(dir.state == "hung"))),
    ),
    gauge(
        "ottla_log_directory_partitions",
        "partitions",
        "Partitions in a log directory, including those being moved into it.",
        PerLogDir(|dir| Some(dir.partitions as f64)),
    ),
    gauge(
        "ottla_log_directory_free_bytes",
        "bytes",
        "Free bytes on the disk of a log directory, as last measured.",
        PerLogDir(|dir| dir.free_bytes.map(|bytes| bytes as f64)),
    ),
    gauge(
        "ottla_log_directory_total_bytes",
        "bytes",
        "Size of the disk of a log directory.",
        PerLogDir(|dir| dir.total_bytes.map(|bytes| bytes as f64)),
    ),
    gauge(
        "ottla_health_problems",
        "",
        "For each kind of problem that /health reports: the number of partitions, brokers or \
         files affected, as seen by this node; 0 if the problem is absent.",
        Labeled(&["problem"], |gathered, samples| {
            for kind in NODE_KINDS.iter().chain(COPY_KINDS) {
                let problems = gathered.observation.problems.iter();
                let count = problems.filter(|one| one.is(*kind)).map(|one| one.count);
                samples.add(&[kind.id], count.sum::<usize>() as f64);
            }
        }),
    ),
    gauge(
        "ottla_log_directory_state",
        "",
        "Always 1. The label gives the state of a log directory: online, low (free space is below \
         the warning threshold), full (records are rejected), read-only, hung or offline.",
        Labeled(&["log_dir", "state"], |gathered, samples| {
            for dir in &gathered.observation.log_dirs {
                samples.add(&[&dir.path, dir.state], 1.0);
            }
        }),
    ),
    gauge(
        "kafka_log_log_size",
        "bytes",
        "Bytes of a partition's log.",
        PerPartition(log_size),
    ),
    gauge(
        "kafka_log_log_logstartoffset",
        "offset",
        "First offset of a partition's log.",
        PerPartition(|sample| log_value(sample, |log| log.log_start_offset)),
    ),
    gauge(
        "kafka_log_log_logendoffset",
        "offset",
        "Log end offset of a partition: the offset of the next record to be appended.",
        PerPartition(|sample| log_value(sample, |log| log.log_end_offset)),
    ),
    counter(
        "kafka_server_brokertopicmetrics_replicationbytesout_total",
        "bytes",
        "Bytes of batches sent to followers.",
        Count(|gathered| gathered.counters.replicated_bytes),
    ),
    counter(
        "kafka_server_replicamanager_isrshrinks_total",
        "changes",
        "ISR shrinks of partitions led by this broker.",
        Count(|gathered| gathered.counters.isr_shrinks),
    ),
    counter(
        "kafka_server_replicamanager_isrexpands_total",
        "changes",
        "ISR expansions of partitions led by this broker.",
        Count(|gathered| gathered.counters.isr_expands),
    ),
    counter(
        "kafka_controller_controllerstats_uncleanleaderelections_total",
        "elections",
        "Unclean elections that made this broker a leader. Add up all brokers.",
        Count(|gathered| gathered.counters.unclean_elections),
    ),
    untyped(
        "kafka_network_requestmetrics_totaltimems",
        "ms",
        "Quantiles of ottla_request_latency_seconds over about the last minute.",
        Labeled(&["request", "quantile"], |gathered, samples| {
            for (key, histogram) in &gathered.observation.recent_requests {
                for (label, quantile) in [("0.50", 0.5), ("0.95", 0.95), ("0.99", 0.99)] {
                    if let Some(ms) = histogram.quantile_ms(quantile) {
                        samples.add(&[api_name(*key), label], ms);
                    }
                }
            }
        }),
    ),
    gauge(
        "kafka_server_raft_metrics_current_state_info",
        "",
        "Always 1. The label gives this node's state in the metadata quorum: leader, follower, \
         observer or unattached.",
        Labeled(&["state"], |gathered, samples| {
            samples.add(&[gathered.observation.quorum.state], 1.0)
        }),
    ),
    gauge(
        "kafka_server_raft_metrics_current_epoch",
        "term",
        "Current term (epoch) of the metadata quorum. Every election increases it.",
        Number(|gathered| gathered.observation.quorum.term as f64),
    ),
    // Ottla's own names.
    gauge(
        "ottla_metadata_lag_records",
        "records",
        "Committed metadata records that this node has not applied yet.",
        Number(|gathered| gathered.observation.quorum.unapplied as f64),
    ),
    gauge(
        "ottla_client_connections",
        "connections",
        "Open connections by client software name and version. The 32 most common are listed, and \
         the rest are counted as other.",
        Labeled(&["software", "version"], |gathered, samples| {
            for ((name, version), count) in &gathered.observation.software {
                samples.add(&[name, version], *count as f64);
            }
        }),
    ),
    counter(
        "ottla_audit_lost_events_total",
        "events",
        "Audit events that were not written to the audit file or topic.",
        Count(|gathered| gathered.counters.audit_lost),
    ),
    counter(
        "ottla_trace_spans_total",
        "spans",
        "Spans that were sent to the collector, or dropped because it was slow or unreachable.",
        Labeled(&["outcome"], |gathered, samples| {
            samples.add_count(&["sent"], gathered.counters.spans_sent);
            samples.add_count(&["dropped"], gathered.counters.spans_dropped);
        }),
    ),
    gauge(
        "ottla_build_info",
        "",
        "Always 1. The label gives the running version.",
        Labeled(&["version"], |_, samples| {
            samples.add(&[env!("CARGO_PKG_VERSION")], 1.0)
        }),
    ),
    gauge(
        "ottla_ready",
        "",
        "1 once the broker serves clients.",
        Number(|gathered| f64::from(gathered.observation.ready)),
    ),
    gauge(
        "ottla_scrape_incomplete",
        "",
        "1 if this response omits the series of topics and groups because the request was not \
         authenticated.",
        Number(|gathered| f64::from(gathered.is_nameless)),
    ),
    histogram(
        "ottla_request_latency_seconds",
        "seconds",
        "Time from a request's last byte to its response, including waiting for commits and for \
         records.",
        Labeled(REQUEST, |gathered, samples| {
            for (key, histogram) in &gathered.counters.requests {
                samples.add_histogram(&[api_name(*key)], histogram);
            }
        }),
    ),
    gauge(
        "ottla_connections",
        "connections",
        "Open connections of Kafka clients.",
        Number(|gathered| gathered.counters.connections_open() as f64),
    ),
    counter(
        "ottla_connections_opened_total",
        "connections",
        "Connections of Kafka clients that were accepted.",
        Count(|gathered| gathered.counters.connections_opened),
    ),
    counter(
        "ottla_connections_closed_total",
        "connections",
        "Closed connections by reason, such as closed by the client, a limit, or a malformed \
         request.",
        Labeled(&["reason"], |gathered, samples| {
            for (reason, count) in &gathered.counters.connections_closed {
                samples.add_count(&[reason], *count);
            }
        }),
    ),
    counter(
        "ottla_network_received_bytes_total",
        "bytes",
        "Bytes read from Kafka clients.",
        Count(|gathered| gathered.counters.received_bytes),
    ),
    counter(
        "ottla_network_sent_bytes_total",
        "bytes",
        "Bytes written to Kafka clients.",
        Count(|gathered| gathered.counters.sent_bytes),
    ),
    histogram(
        "ottla_flush_latency_seconds",
        "seconds",
        "Time taken to sync a log to disk.",
        Latency(|gathered| &gathered.counters.flushes),
    ),
    histogram(
        "ottla_cold_read_seconds",
        "seconds",
        "Time that requests waited for data that was not in memory: Fetch reads, and ListOffsets \
         searches by timestamp. The count is the number of such reads.",
        Latency(|gathered| &gathered.counters.cold_reads),
    ),
    counter(
        "ottla_cold_read_bytes_total",
        "bytes",
        "Bytes of records that Fetch requests had to read from disk.",
        Count(|gathered| gathered.counters.cold_read_bytes),
    ),
    counter(
        "ottla_flush_failures_total",
        "flushes",
        "Syncs that failed; each takes a partition offline until the broker is restarted.",
        Count(|gathered| gathered.counters.flush_failures),
    ),
    counter(
        "ottla_flush_zeros_written_bytes_total",
        "bytes",
        "Bytes of zeros written ahead of the end of logs that are synced in small amounts, to \
         make those syncs cheaper.",
        Count(|gathered| gathered.counters.zeros_bytes),
    ),
    counter(
        "ottla_journal_written_bytes_total",
        "bytes",
        "Bytes written to the write-ahead journals, with their padding.",
        Count(|gathered| gathered.counters.journal_bytes),
    ),
    counter(
        "ottla_open_files_exceeded_total",
        "events",
        "Times that the limit of open files closed a file with unsynced writes, or kept a flush \
         out of the journal. If it grows, raise ulimit -n or ottla.max.open.files.",
        Count(|gathered| gathered.observation.open_files_exceeded),
    ),
    gauge(
        "ottla_dirty_bytes",
        "bytes",
        "Bytes written to a log directory that are not yet synced or written back. Above \
         ottla.dirty.max.bytes, producers are slowed down.",
        Labeled(&["log_dir"], |gathered, samples| {
            for (dir, bytes) in &gathered.observation.dirty {
                samples.add(&[dir], *bytes as f64);
            }
        }),
    ),
    counter(
        "ottla_produce_slowed_total",
        "batches",
        "Batches whose acknowledgement waited for the disk because ottla.dirty.max.bytes was \
         exceeded.",
        Count(|gathered| gathered.counters.slowed),
    ),
    counter(
        "ottla_throttled_total",
        "requests",
        "Requests and new connections that were throttled because their client exceeded a quota.",
        Labeled(&["quota"], |gathered, samples| {
            for (quota, count) in crate::QUOTAS.iter().zip(gathered.counters.throttled) {
                samples.add_count(&[quota], count);
            }
        }),
    ),
    histogram(
        "ottla_record_work_seconds",
        "seconds",
        "Time spent outside the data path on validating or recompressing a compressed or very \
         large batch.",
        Latency(|gathered| &gathered.counters.opened),
    ),
    counter(
        "ottla_retention_segments_total",
        "segments",
        "Segments deleted by retention, by reason: their age, the size of the log, or a log start \
         offset beyond their end.",
        Labeled(&["reason"], |gathered, samples| {
            for reason in Reason::ALL {
                let expired = gathered.counters.expired.get(&reason);
                samples.add_count(&[reason.name()], expired.map_or(0, |(count, _)| *count));
            }
        }),
    ),
    counter(
        "ottla_retention_bytes_total",
        "bytes",
        "Bytes of the segments deleted by retention, by reason.",
        Labeled(&["reason"], |gathered, samples| {
            for reason in Reason::ALL {
                let expired = gathered.counters.expired.get(&reason);
                samples.add_count(&[reason.name()], expired.map_or(0, |(_, bytes)| *bytes));
            }
        }),
    ),
    counter(
        "ottla_scrub_passes_total",
        "passes",
        "Completed scrub passes, each of which rereads and verifies all sealed segments of a log \
         directory.",
        Count(|gathered| gathered.observation.scrub.passes),
    ),
    counter(
        "ottla_scrub_bytes_total",
        "bytes",
        "Bytes of sealed segments that the scrubber has reread and verified.",
        Count(|gathered| gathered.observation.scrub.bytes),
    ),
    counter(
        "ottla_scrub_errors_total",
        "places",
        "Damaged ranges that the scrubber found, plus segments that it could not read.",
        Count(|gathered| gathered.observation.scrub.errors),
    ),
    gauge(
        "ottla_scrub_damaged_places",
        "places",
        "Ranges in segments that are currently known to be damaged. /health lists them.",
        Number(|gathered| gathered.observation.scrub.damaged as f64),
    ),
    counter(
        "ottla_archive_copied_bytes_total",
        "bytes",
        "Bytes that this broker has copied to the archive.",
        Count(|gathered| gathered.observation.archive.copied_bytes),
    ),
    counter(
        "ottla_archive_failures_total",
        "attempts",
        "Failed attempts to copy records, or to write or read a backup.",
        Count(|gathered| gathered.observation.archive.failures),
    ),
    counter(
        "ottla_archive_overruns_total",
        "removals",
        "Times that low disk space made retention or compaction remove records that were not \
         known to be in a backup.",
        Count(|gathered| gathered.observation.archive.overruns),
    ),
    gauge(
        "ottla_archive_lag_records",
        "records",
        "Offsets that are not yet known to be in a backup, summed over the archived partitions \
         led by this broker.",
        Number(|gathered| gathered.observation.archive.lag_records as f64),
    ),
    gauge(
        "ottla_archive_backup_age_seconds",
        "seconds",
        "Age of the newest backup of the topic that is furthest behind. If no backup is known, \
         the time since the topic was created or the broker started.",
        Number(|gathered| gathered.observation.archive.age_ms as f64 / 1e3),
    ),
    gauge(
        "ottla_archive_restorable_timestamp_seconds",
        "seconds",
        "Unix time of the newest backup that restores every topic with a backup; 0 if none is \
         known. Each broker checks a part of the archive, so take the minimum of all brokers.",
        Number(|gathered| gathered.observation.archive.restorable_ms.unwrap_or(0) as f64 / 1e3),
    ),
    gauge(
        "ottla_archive_interval_seconds",
        "seconds",
        "Configured interval between backups; 0 without an archive.",
        Number(|gathered| gathered.observation.archive.interval.as_secs_f64()),
    ),
    gauge(
        "ottla_table_error_records",
        "records",
        "Records that do not fit the columns, summed over the tables that this broker commits.",
        Number(|gathered| gathered.observation.table_error_records as f64),
    ),
    gauge(
        "ottla_table_lag_records",
        "records",
        "Offsets that are not yet known to be in their topic's table, summed over the partitions \
         led by this broker.",
        Number(|gathered| gathered.observation.table_lag_records as f64),
    ),
    gauge(
        "ottla_tier_local_bytes",
        "bytes",
        "Bytes on this broker's disk of the tiered partitions that it leads.",
        Labeled(TOPIC, |gathered, samples| {
            per_tiered_topic(gathered, samples, |one| one.local_bytes as f64, f64::add)
        }),
    ),
    gauge(
        "ottla_tier_remote_bytes",
        "bytes",
        "Bytes of records in the object store, for the partitions that this broker leads. The \
         newest of them may also be local.",
        Labeled(TOPIC, |gathered, samples| {
            per_tiered_topic(gathered, samples, |one| one.remote_bytes as f64, f64::add)
        }),
    ),
    gauge(
        "ottla_tier_remote_objects",
        "objects",
        "Objects with records in the store, for the partitions that this broker leads.",
        Labeled(TOPIC, |gathered, samples| {
            per_tiered_topic(gathered, samples, |one| one.remote_objects as f64, f64::add)
        }),
    ),
    gauge(
        "ottla_tier_upload_lag_bytes",
        "bytes",
        "Bytes of the partitions led by this broker that the tier lacks, including those that are \
         not due for copying yet.",
        Labeled(TOPIC, |gathered, samples| {
            per_tiered_topic(
                gathered,
                samples,
                |one| one.upload_lag_bytes as f64,
                f64::add,
            )
        }),
    ),
    gauge(
        "ottla_tier_upload_lag_seconds",
        "seconds",
        "Longest time for which a record has been due for copying to the tier. It also grows while \
         the store does not respond.",
        Labeled(TOPIC, |gathered, samples| {
            per_tiered_topic(gathered, samples, upload_lag_seconds, f64::max)
        }),
    ),
    gauge(
        "ottla_tier_upload_lag_max_seconds",
        "seconds",
        "The maximum of ottla_tier_upload_lag_seconds over all topics; 0 without tiered topics.",
        Number(|gathered| {
            let replicas = gathered.observation.tier.replicas.iter();
            replicas.map(upload_lag_seconds).fold(0.0, f64::max)
        }),
    ),
    counter(
        "ottla_tier_read_bytes_total",
        "bytes",
        "Bytes of tiered records that readers got, by source: the cache in `memory`, the cache on \
         `disk`, or a download from the `store`. Read-ahead counts as a download.",
        Labeled(&["topic", "source"], |gathered, samples| {
            for replicas in tiered_topics(gathered) {
                let topic = &replicas[0].topic;
                let reads = || replicas.iter().map(|it| it.reads);
                samples.add_count(&[topic, "memory"], reads().map(|it| it.memory_bytes).sum());
                samples.add_count(&[topic, "disk"], reads().map(|it| it.disk_bytes).sum());
                samples.add_count(&[topic, "store"], reads().map(|it| it.store_bytes).sum());
            }
        }),
    ),
    counter(
        "ottla_tier_copied_bytes_total",
        "bytes",
        "Bytes of records and indexes that this broker has written to the tier.",
        Count(|gathered| gathered.observation.tier.copied_bytes),
    ),
    counter(
        "ottla_tier_downloaded_bytes_total",
        "bytes",
        "Bytes that this broker has downloaded from the tier, for readers, merges and checks.",
        Count(|gathered| gathered.observation.tier.downloaded_bytes),
    ),
    counter(
        "ottla_tier_deleted_objects_total",
        "objects",
        "Objects that this broker has deleted from the tier.",
        Count(|gathered| gathered.observation.tier.deleted_objects),
    ),
    counter(
        "ottla_tier_failures_total",
        "attempts",
        "Failed attempts to read from the tier or to maintain it.",
        Count(|gathered| gathered.observation.tier.failures),
    ),
    gauge(
        "ottla_tier_memory_bytes",
        "bytes",
        "The part of ottla.tier.memory.bytes that is in use.",
        Number(|gathered| gathered.observation.tier.memory_bytes as f64),
    ),
    gauge(
        "ottla_tier_cache_bytes",
        "bytes",
        "The part of ottla.tier.cache.bytes that is in use on disk.",
        Number(|gathered| gathered.observation.tier.cache_bytes as f64),
    ),
    counter(
        "ottla_compaction_rounds_total",
        "rounds",
        "Completed log compaction runs.",
        Count(|gathered| gathered.observation.cleaner.rounds),
    ),
    counter(
        "ottla_compaction_failures_total",
        "rounds",
        "Log compaction runs that ended with an error.",
        Count(|gathered| gathered.observation.cleaner.failures),
    ),
    counter(
        "ottla_compaction_read_bytes_total",
        "bytes",
        "Bytes that compaction read.",
        Count(|gathered| gathered.observation.cleaner.read_bytes),
    ),
    counter(
        "ottla_compaction_written_bytes_total",
        "bytes",
        "Bytes that compaction wrote.",
        Count(|gathered| gathered.observation.cleaner.written_bytes),
    ),
    counter(
        "ottla_compaction_records_read_total",
        "records",
        "Records that compaction read while rewriting segments.",
        Count(|gathered| gathered.observation.cleaner.records_read),
    ),
    counter(
        "ottla_compaction_records_kept_total",
        "records",
        "Records that compaction kept while rewriting segments.",
        Count(|gathered| gathered.observation.cleaner.records_kept),
    ),
    counter(
        "ottla_compaction_unreadable_batches_total",
        "batches",
        "Batches that compaction kept unchanged because their records cannot be decoded.",
        Count(|gathered| gathered.observation.cleaner.unreadable),
    ),
    gauge(
        "ottla_compaction_uncleanable_partitions",
        "partitions",
        "Logs that compaction skips because their data is corrupt.",
        Number(|gathered| gathered.observation.cleaner.uncleanable as f64),
    ),
    untyped(
        "kafka_log_logcleanermanager_uncleanable_partitions_count",
        "partitions",
        "The value of ottla_compaction_uncleanable_partitions, under the JMX exporter's name.",
        Number(|gathered| gathered.observation.cleaner.uncleanable as f64),
    ),
    gauge(
        "kafka_log_logcleanermanager_max_dirty_percent",
        "percent",
        "Highest percentage of uncompacted bytes in any log.",
        Number(|gathered| gathered.observation.cleaner.max_dirty_percent as f64),
    ),
    gauge(
        "ottla_compaction_last_round_seconds",
        "seconds",
        "Duration of the last log compaction run.",
        Number(|gathered| gathered.observation.cleaner.last_round_ms as f64 / 1e3),
    ),
    gauge(
        "ottla_replica_fetchers",
        "fetchers",
        "Replica fetchers with which this broker follows a leader. The state is streaming, \
         fetching (one request at a time, below feature level 2 or if the leader grants no \
         stream) or connecting.",
        Labeled(&["leader", "state"], |gathered, samples| {
            for (&(leader, state), &count) in &gathered.observation.replica_fetchers {
                samples.add(&[&leader.to_string(), state], count as f64);
            }
        }),
    ),
    gauge(
        "ottla_fetch_sessions",
        "sessions",
        "Cached fetch sessions.",
        Number(|gathered| gathered.observation.fetch_sessions as f64),
    ),
    gauge(
        "ottla_state_requests",
        "requests",
        "Queries of a topic's state that are queued or in progress.",
        Number(|gathered| gathered.observation.state_jobs as f64),
    ),
    gauge(
        "ottla_link_lag_records",
        "records",
        "Offsets by which the partitions led by this broker are behind the cluster link's source. \
         It is absent while the source does not respond.",
        Labeled(&["link", "topic"], |gathered, samples| {
            for one in &gathered.observation.links {
                if let Some(lag) = one.lag_records {
                    samples.add(&[&one.link, &one.topic], lag as f64);
                }
            }
        }),
    ),
    gauge(
        "ottla_link_lag_seconds",
        "seconds",
        "Time by which a linked topic is behind its source: the maximum over the partitions led \
         by this broker. It also grows while the source does not respond, and while copying \
         of the topic is stopped.",
        Labeled(&["link", "topic"], |gathered, samples| {
            for one in &gathered.observation.links {
                samples.add(&[&one.link, &one.topic], one.lag_ms as f64 / 1000.0);
            }
        }),
    ),
    gauge(
        "ottla_consumer_lag_seconds",
        "seconds",
        "Age of the oldest batch that a group has not fully consumed; 0 if it has consumed \
         everything. With many offsets, the maximum per topic under partition \"all\".",
        Labeled(GROUP_OFFSET, |gathered, samples| {
            per_offset_or_topic(
                gathered,
                samples,
                |one| one.lag_seconds,
                |all| {
                    all.iter()
                        .filter_map(|one| one.lag_seconds)
                        .reduce(f64::max)
                },
            )
        }),
    ),
    gauge(
        "ottla_groups",
        "groups",
        "Groups that this broker coordinates.",
        Labeled(&["type", "state"], |gathered, samples| {
            for ((kind, state), count) in &gathered.observation.groups.by_state {
                samples.add(&[kind, state], *count as f64);
            }
        }),
    ),
    gauge(
        "ottla_group_unowned_partitions",
        "partitions",
        "Partitions of topics that a stable group subscribes to by name, but that are assigned to \
         none of its members. A new value is also logged.",
        Labeled(&["group"], |gathered, samples| {
            per_group(gathered, samples, |group| group.unowned)
        }),
    ),
    counter(
        "ottla_group_rebalances_total",
        "rebalances",
        "Group rebalances started, by cause.",
        Labeled(CAUSE, |gathered, samples| {
            let counts = gathered.counters.groups.rebalances;
            for (cause, count) in RebalanceCause::ALL.iter().zip(counts) {
                samples.add_count(&[cause.name()], count);
            }
        }),
    ),
    counter(
        "ottla_group_members_removed_total",
        "members",
        "Members that the coordinator removed from groups although they had not left, by cause.",
        Labeled(CAUSE, |gathered, samples| {
            let counts = gathered.counters.groups.removals;
            for (cause, count) in RemovalCause::ALL.iter().zip(counts) {
                samples.add_count(&[cause.name()], count);
            }
        }),
    ),
    counter(
        "ottla_group_offset_commits_total",
        "offsets",
        "Offsets that groups committed, one per partition.",
        Count(|gathered| gathered.counters.groups.commits),
    ),
    counter(
        "ottla_group_offsets_expired_total",
        "offsets",
        "Committed offsets that expired after their retention time.",
        Count(|gathered| gathered.counters.groups.expired),
    ),
    histogram(
        "ottla_group_coordinator_load_seconds",
        "seconds",
        "Time taken to load a coordinator from its partition.",
        Latency(|gathered| &gathered.counters.groups.loads),
    ),
    counter(
        "ottla_share_records_total",
        "records",
        "Records of share groups that were `acquired`, `accepted`, `released`, `rejected` or \
         `renewed`, or that had the event `lock_expired`, `delivery_limit_reached` or \
         `dead_letter_written`. Groups beyond `ottla.metrics.group.limit` are summed under an \
         empty name.",
        Labeled(&["group", "event"], |gathered, samples| {
            for (group, records) in &gathered.counters.shares {
                for (event, count) in shares::EVENTS.into_iter().zip(records) {
                    samples.add_count(&[group, event], *count);
                }
            }
        }),
    ),
    gauge(
        "ottla_share_group_members",
        "members",
        "Members of a share group; 0 for a queue without workers.",
        Labeled(&["group"], |gathered, samples| {
            per_group(gathered, samples, |it| it.members.filter(|_| it.is_share))
        }),
    ),
    gauge(
        "ottla_share_sessions",
        "sessions",
        "Share sessions: the members of share groups that fetch from this broker.",
        Number(|gathered| gathered.observation.share_sessions as f64),
    ),
    gauge(
        "ottla_share_dead_letters_waiting",
        "records",
        "Records of share groups whose dead letters are not written yet.",
        Number(|gathered| gathered.observation.dead_letters_waiting as f64),
    ),
    gauge(
        "ottla_metrics_left_out",
        "",
        "Number of partitions, groups and group offsets that are not reported individually \
         because there are too many.",
        Labeled(&["what"], |gathered, samples| {
            let groups = &gathered.observation.groups;
            let offsets = groups.shown.iter().map(|group| group.offsets.len());
            let offsets: usize = offsets.filter(|_| !groups.in_detail).sum();
            samples.add(&["partitions"], gathered.partitions_left_out() as f64);
            samples.add(&["groups"], groups.left_out as f64);
            samples.add(&["group_offsets"], offsets as f64);
        }),
    ),
    gauge(
        "ottla_tail_memory_bytes",
        "bytes",
        "Memory used to cache the newest batches, from which consumers at the end of a log are \
         served.",
        Number(|gathered| gathered.observation.tail_bytes as f64),
    ),
    gauge(
        "ottla_transactions_open",
        "transactions",
        "Open transactions that this broker coordinates.",
        Number(|gathered| gathered.observation.open_transactions as f64),
    ),
    gauge(
        "ottla_transaction_oldest_seconds",
        "seconds",
        "Age of the oldest open transaction that this broker coordinates. Consumers with \
         read_committed cannot read past it.",
        Number(|gathered| gathered.observation.oldest_transaction_ms as f64 / 1e3),
    ),
    gauge(
        "ottla_image_lag_records",
        "records",
        "Committed group records that are not in the state store yet, and that a restart would \
         replay.",
        Number(|gathered| gathered.observation.image_lag_records as f64),
    ),
    counter(
        "ottla_image_failures_total",
        "failures",
        "Failures of the state store. Groups keep working, but a restart would take longer.",
        Count(|gathered| gathered.observation.image_failures),
    ),
    // Prometheus' standard process metrics.
    counter(
        "process_cpu_seconds_total",
        "seconds",
        "CPU time that the process has used.",
        Process(|process| process.cpu_seconds),
    ),
    gauge(
        "process_resident_memory_bytes",
        "bytes",
        "Resident memory of the process, including mapped log segments.",
        Process(|process| process.resident_memory_bytes as f64),
    ),
    gauge(
        "process_virtual_memory_bytes",
        "bytes",
        "Virtual address space that the process uses.",
        Process(|process| process.virtual_memory_bytes as f64),
    ),
    gauge(
        "process_threads",
        "threads",
        "Threads of the process.",
        Process(|process| process.threads as f64),
    ),
    gauge(
        "process_open_fds",
        "descriptors",
        "Open file descriptors.",
        Process(|process| process.open_fds as f64),
    ),
    gauge(
        "process_max_fds",
        "descriptors",
        "Limit of open file descriptors.",
        Process(|process| process.max_fds as f64),
    ),
    gauge(
        "ottla_tls_certificate_expiry_timestamp_seconds",
        "seconds",
        "Expiry time of a listener's certificate, or of one of its issuers if that is earlier.",
        Labeled(&["listener"], |gathered, samples| {
            for one in &gathered.observation.certificates {
                samples.add(&[&one.listener], one.expires as f64);
            }
        }),
    ),
    gauge(
        "ottla_tls_reload_failed",
        "",
        "1 while a listener's key store or trust store cannot be reloaded, and the previous ones \
         remain in use.",
        Labeled(&["listener"], |gathered, samples| {
            for one in &gathered.observation.certificates {
                samples.add(&[&one.listener], f64::from(one.is_stale));
            }
        }),
    ),
];
