//! `METRICS`: one row per metric family, with its name, unit, labels and description, and the
//! function that reads its samples from the data collected for a scrape.
//!
//! There are three groups of names: those that this product guarantees (`commitlog_`), those of
//! kafka_exporter and the JMX exporter (so that existing dashboards and alerts work without a
//! sidecar), and Ottla's own (`ottla_`).

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_coordinator::context::{RebalanceCause, RemovalCause};
use ottla_protocol::health::NODE_KINDS;
use ottla_storage::log::Reason;

use super::exposition::{Gathered, Samples};
use super::histogram::HistogramSnapshot;
use super::{GroupSample, LogDirSample, LogSample, OffsetSample, PartitionCounts, PartitionSample};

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
    pub(super) read: fn(&Gathered<'_>, &mut Samples),
}

const fn row(
    kind: MetricKind,
    name: &'static str,
    unit: &'static str,
    labels: &'static [&'static str],
    help: &'static str,
    read: fn(&Gathered<'_>, &mut Samples),
) -> Metric {
    Metric {
        name,
        kind,
        unit,
        labels,
        help,
        read,
    }
}

use MetricKind::{Counter, Gauge, Histogram, Untyped};

const NONE: &[&str] = &[];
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
    match gathered.observation.groups.in_detail {
        true => per_offset(gathered, samples, of_one),
        false => per_group_topic(gathered, samples, &["all"], of_all),
    }
}

fn per_log_dir(
    gathered: &Gathered<'_>,
    samples: &mut Samples,
    value: fn(&LogDirSample) -> Option<f64>,
) {
    for dir in &gathered.observation.log_dirs {
        if let Some(value) = value(dir) {
            samples.add(&[&dir.path], value);
        }
    }
}

fn per_group(gathered: &Gathered<'_>, samples: &mut Samples, value: fn(&GroupSample) -> usize) {
    for group in &gathered.observation.groups.shown {
        samples.add(&[&group.group], value(group) as f64);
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

/// Like `per_partition`, but only one node of the cluster reports each partition.
fn per_led_partition(
    gathered: &Gathered<'_>,
    samples: &mut Samples,
    value: fn(&PartitionSample) -> Option<f64>,
) {
    per_partition(gathered, samples, |one| {
        value(one).filter(|_| gathered.reports_for(one))
    });
}

fn log_value(sample: &PartitionSample, value: fn(&LogSample) -> i64) -> Option<f64> {
    sample.log.as_ref().map(|log| value(log) as f64)
}

fn per_topic(gathered: &Gathered<'_>, samples: &mut Samples, value: fn(&PartitionCounts) -> u64) {
    for (topic, counts) in gathered.counts_by_topic() {
        samples.add_count(&[topic], value(counts));
    }
}

fn partitions_where(gathered: &Gathered<'_>, matches: impl Fn(&PartitionSample) -> bool) -> f64 {
    gathered
        .observation
        .partitions
        .iter()
        .filter(|sample| matches(sample))
        .count() as f64
}

fn is_under_replicated(sample: &PartitionSample) -> bool {
    sample.in_sync_replicas < sample.replicas
}

fn per_request(gathered: &Gathered<'_>, mut add: impl FnMut(&'static str, &HistogramSnapshot)) {
    for (key, histogram) in &gathered.counters.requests {
        add(super::exposition::api_name(*key), histogram);
    }
}

pub const METRICS: &[Metric] = &[
    // The names that this product guarantees.
    row(
        Counter,
        "commitlog_messages_produced_total",
        "records",
        PARTITION,
        "Records appended by producers. With many partitions, summed per topic under partition \
        \"all\".",
        |gathered, samples| {
            for sample in gathered.partitions_in_detail() {
                let labels: [&str; 2] = [&sample.topic, &sample.partition.to_string()];
                samples.add_count(&labels, sample.counts.messages_in);
            }
            for (topic, counts) in gathered.topics_without_detail() {
                samples.add_count(&[topic, "all"], counts.messages_in);
            }
        },
    ),
    row(
        Counter,
        "commitlog_messages_consumed_total",
        "records",
        &["topic", "group"],
        "Records sent to consumers, counted by offsets. The group label is empty, because a Fetch \
         request does not name a group.",
        |gathered, samples| {
            for (topic, counts) in gathered.counts_by_topic() {
                samples.add_count(&[topic, ""], counts.messages_out);
            }
        },
    ),
    row(
        Gauge,
        "commitlog_partition_size_bytes",
        "bytes",
        PARTITION,
        "Bytes of a partition's log. With many partitions, summed per topic under partition \
        \"all\".",
        |gathered, samples| {
            per_partition(gathered, samples, |sample| {
                sample.log.as_ref().map(|log| log.size_bytes as f64)
            });
            for (topic, bytes) in gathered.sizes_without_detail() {
                samples.add(&[topic, "all"], bytes as f64);
            }
        },
    ),
    row(
        Gauge,
        "commitlog_consumer_lag",
        "records",
        GROUP_OFFSET,
        "Records between a group's committed offset and the high watermark. With many offsets, \
         summed per topic under partition \"all\".",
        |gathered, samples| {
            per_offset_or_topic(gathered, samples, |one| Some(one.lag? as f64), lag_sum)
        },
    ),
    // kafka_exporter's names.
    row(
        Gauge,
        "kafka_brokers",
        "brokers",
        NONE,
        "Brokers that are alive.",
        |gathered, samples| {
            let alive = gathered
                .observation
                .brokers
                .iter()
                .filter(|broker| broker.alive)
                .count();
            samples.add(&[], alive as f64);
        },
    ),
    row(
        Gauge,
        "kafka_broker_info",
        "",
        &["id", "address"],
        "Always 1. The labels give a broker's id and address.",
        |gathered, samples| {
            for broker in &gathered.observation.brokers {
                samples.add(&[&broker.id.to_string(), &broker.address], 1.0);
            }
        },
    ),
    row(
        Gauge,
        "kafka_topic_partitions",
        "partitions",
        TOPIC,
        "Partitions of a topic.",
        |gathered, samples| {
            for (topic, partitions) in gathered.partitions_by_topic() {
                samples.add(&[topic], partitions.len() as f64);
            }
        },
    ),
    row(
        Gauge,
        "kafka_topic_partition_current_offset",
        "offset",
        PARTITION,
        "High watermark of a partition.",
        |gathered, samples| {
            per_led_partition(gathered, samples, |sample| {
                log_value(sample, |log| log.high_watermark)
            });
        },
    ),
    row(
        Gauge,
        "kafka_topic_partition_oldest_offset",
        "offset",
        PARTITION,
        "First offset of a partition.",
        |gathered, samples| {
            per_led_partition(gathered, samples, |sample| {
                log_value(sample, |log| log.log_start_offset)
            });
        },
    ),
    row(
        Gauge,
        "kafka_topic_partition_in_sync_replica",
        "replicas",
        PARTITION,
        "Number of in-sync replicas of a partition.",
        |gathered, samples| {
            per_led_partition(gathered, samples, |sample| {
                Some(sample.in_sync_replicas as f64)
            });
        },
    ),
    row(
        Gauge,
        "kafka_topic_partition_leader",
        "broker id",
        PARTITION,
        "Leader of a partition; -1 for none.",
        |gathered, samples| {
            per_partition(gathered, samples, |sample| Some(f64::from(sample.leader)));
        },
    ),
    row(
        Gauge,
        "kafka_topic_partition_leader_is_preferred",
        "",
        PARTITION,
        "1 if a partition is led by its preferred replica.",
        |gathered, samples| {
            per_led_partition(gathered, samples, |sample| {
                Some(f64::from(u8::from(
                    sample.leader == sample.preferred_leader,
                )))
            });
        },
    ),
    row(
        Gauge,
        "kafka_topic_partition_replicas",
        "replicas",
        PARTITION,
        "Replicas of a partition.",
        |gathered, samples| {
            per_led_partition(gathered, samples, |sample| Some(sample.replicas as f64));
        },
    ),
    row(
        Gauge,
        "kafka_topic_partition_under_replicated_partition",
        "",
        PARTITION,
        "1 if a partition has replicas that are not in sync.",
        |gathered, samples| {
            per_led_partition(gathered, samples, |sample| {
                Some(f64::from(u8::from(is_under_replicated(sample))))
            });
        },
    ),
    row(
        Gauge,
        "commitlog_replication_lag_ms",
        "ms",
        &["topic", "partition", "broker"],
        "Time for which a follower has been behind this broker, the leader. With many partitions, \
         the maximum per topic under partition \"all\".",
        |gathered, samples| {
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
        },
    ),
    row(
        Gauge,
        "kafka_consumergroup_current_offset",
        "offset",
        EXPORTER_GROUP_OFFSET,
        "A group's committed offset; -1 for an assigned partition without a committed offset.",
        |gathered, samples| per_offset(gathered, samples, |one| Some(one.committed as f64)),
    ),
    row(
        Gauge,
        "kafka_consumergroup_lag",
        "records",
        EXPORTER_GROUP_OFFSET,
        "Records between a group's committed offset and the high watermark; -1 if no offset is \
         committed.",
        |gathered, samples| {
            per_offset(gathered, samples, |one| {
                let uncommitted = (one.committed < 0).then_some(-1.0);
                one.lag.map(|lag| lag as f64).or(uncommitted)
            });
        },
    ),
    row(
        Untyped,
        "kafka_consumergroup_current_offset_sum",
        "offset",
        EXPORTER_GROUP_TOPIC,
        "Sum of a group's committed offsets in a topic.",
        |gathered, samples| {
            per_group_topic(gathered, samples, NONE, |all| {
                Some(all.iter().fold(0.0, |sum, one| sum + one.committed as f64))
            });
        },
    ),
    row(
        Untyped,
        "kafka_consumergroup_lag_sum",
        "records",
        EXPORTER_GROUP_TOPIC,
        "Sum of a group's lag in a topic.",
        |gathered, samples| per_group_topic(gathered, samples, NONE, lag_sum),
    ),
    row(
        Gauge,
        "kafka_consumergroup_members",
        "members",
        EXPORTER_GROUP,
        "Members of a group.",
        |gathered, samples| per_group(gathered, samples, |group| group.members),
    ),
    // The JMX exporter's names.
    row(
        Counter,
        "kafka_server_brokertopicmetrics_messagesin_total",
        "records",
        TOPIC,
        "Records appended by producers.",
        |gathered, samples| per_topic(gathered, samples, |counts| counts.messages_in),
    ),
    row(
        Counter,
        "kafka_server_brokertopicmetrics_bytesin_total",
        "bytes",
        TOPIC,
        "Bytes of batches appended by producers.",
        |gathered, samples| per_topic(gathered, samples, |counts| counts.bytes_in),
    ),
    row(
        Counter,
        "kafka_server_brokertopicmetrics_bytesout_total",
        "bytes",
        TOPIC,
        "Bytes of batches sent to consumers.",
        |gathered, samples| per_topic(gathered, samples, |counts| counts.bytes_out),
    ),
    row(
        Counter,
        "kafka_server_brokertopicmetrics_totalproducerequests_total",
        "requests",
        TOPIC,
        "Produce requests, counted once per partition in the request.",
        |gathered, samples| per_topic(gathered, samples, |counts| counts.produce_requests),
    ),
    row(
        Counter,
        "kafka_server_brokertopicmetrics_failedproducerequests_total",
        "requests",
        TOPIC,
        "Failed Produce requests, counted once per partition.",
        |gathered, samples| per_topic(gathered, samples, |counts| counts.produce_failures),
    ),
    row(
        Counter,
        "kafka_server_brokertopicmetrics_totalfetchrequests_total",
        "requests",
        TOPIC,
        "Fetch requests, counted once per partition in the request.",
        |gathered, samples| per_topic(gathered, samples, |counts| counts.fetch_requests),
    ),
    row(
        Counter,
        "kafka_server_brokertopicmetrics_failedfetchrequests_total",
        "requests",
        TOPIC,
        "Failed Fetch requests, counted once per partition.",
        |gathered, samples| per_topic(gathered, samples, |counts| counts.fetch_failures),
    ),
    row(
        Gauge,
        "kafka_server_replicamanager_partitioncount",
        "partitions",
        NONE,
        "Partitions hosted by this broker.",
        |gathered, samples| samples.add(&[], partitions_where(gathered, |one| one.log.is_some())),
    ),
    row(
        Gauge,
        "kafka_server_replicamanager_leadercount",
        "partitions",
        NONE,
        "Partitions led by this broker.",
        |gathered, samples| {
            let node_id = gathered.observation.node_id;
            let led = gathered
                .observation
                .partitions
                .iter()
                .filter(|one| one.leader == node_id);
            samples.add(&[], led.count() as f64);
        },
    ),
    row(
        Gauge,
        "kafka_server_replicamanager_underreplicatedpartitions",
        "partitions",
        NONE,
        "Partitions led by this broker with replicas that are not in sync.",
        |gathered, samples| {
            let under = |one: &_| gathered.reports_for(one) && is_under_replicated(one);
            samples.add(&[], partitions_where(gathered, under));
        },
    ),
    row(
        Gauge,
        "kafka_server_replicamanager_underminisrpartitioncount",
        "partitions",
        NONE,
        "Partitions led by this broker with fewer in-sync replicas than min.insync.replicas.",
        |gathered, samples| {
            let under = |one: &PartitionSample| {
                gathered.reports_for(one) && one.in_sync_replicas < one.min_insync_replicas
            };
            samples.add(&[], partitions_where(gathered, under));
        },
    ),
    row(
        Gauge,
        "kafka_server_replicamanager_offlinereplicacount",
        "partitions",
        NONE,
        "Partitions led by this broker whose log is offline.",
        |gathered, samples| {
            let node_id = gathered.observation.node_id;
            let offline = gathered.observation.partitions.iter();
            let offline = offline.filter(|one| one.leader == node_id && one.log.is_none());
            samples.add(&[], offline.count() as f64);
        },
    ),
    row(
        Gauge,
        "kafka_controller_kafkacontroller_activecontrollercount",
        "",
        NONE,
        "1 on the node that is the active controller.",
        |gathered, samples| {
            samples.add(
                &[],
                f64::from(u8::from(gathered.observation.is_active_controller)),
            );
        },
    ),
    row(
        Gauge,
        "kafka_controller_kafkacontroller_activebrokercount",
        "brokers",
        NONE,
        "Brokers that are alive.",
        |gathered, samples| {
            let alive = gathered
                .observation
                .brokers
                .iter()
                .filter(|broker| broker.alive);
            samples.add(&[], alive.count() as f64);
        },
    ),
    row(
        Gauge,
        "kafka_controller_kafkacontroller_fencedbrokercount",
        "brokers",
        NONE,
        "Registered brokers that are fenced.",
        |gathered, samples| {
            let fenced = gathered
                .observation
                .brokers
                .iter()
                .filter(|broker| !broker.alive);
            samples.add(&[], fenced.count() as f64);
        },
    ),
    row(
        Gauge,
        "kafka_controller_kafkacontroller_offlinepartitionscount",
        "partitions",
        NONE,
        "Partitions without a leader.",
        |gathered, samples| samples.add(&[], partitions_where(gathered, |one| one.leader < 0)),
    ),
    row(
        Counter,
        "kafka_network_requestmetrics_requests_total",
        "requests",
        REQUEST,
        "Requests handled.",
        |gathered, samples| {
            per_request(gathered, |api, histogram| {
                samples.add_count(&[api], histogram.count())
            });
        },
    ),
    row(
        Counter,
        "kafka_network_requestmetrics_errors_total",
        "errors",
        &["request", "error"],
        "Error codes in responses, one per partition or resource.",
        |gathered, samples| {
            for ((key, code), count) in &gathered.counters.request_errors {
                let api = super::exposition::api_name(*key);
                samples.add_count(&[api, super::exposition::error_name(*code)], *count);
            }
        },
    ),
    row(
        Gauge,
        "kafka_log_logmanager_offlinelogdirectorycount",
        "directories",
        NONE,
        "Log directories that have failed.",
        |gathered, samples| {
            let dirs = gathered.observation.log_dirs.iter();
            samples.add(&[], dirs.filter(|dir| !dir.is_online()).count() as f64);
        },
    ),
    row(
        Gauge,
        "kafka_log_logmanager_logdirectoryoffline",
        "",
        LOG_DIR,
        "1 if the log directory has failed and is offline.",
        |gathered, samples| {
            per_log_dir(gathered, samples, |dir| {
                Some(f64::from(u8::from(!dir.is_online())))
            });
        },
    ),
    row(
        Gauge,
        "ottla_log_directory_hung",
        "",
        LOG_DIR,
        "1 if the log directory's disk is not responding. Requests to it are rejected until it \
         responds.",
        |gathered, samples| {
            per_log_dir(gathered, samples, |dir| {
                Some(f64::from(u8::from(dir.state == "hung")))
            });
        },
    ),
    row(
        Gauge,
        "ottla_log_directory_partitions",
        "partitions",
        LOG_DIR,
        "Partitions in a log directory, including those being moved into it.",
        |gathered, samples| per_log_dir(gathered, samples, |dir| Some(dir.partitions as f64)),
    ),
    row(
        Gauge,
        "ottla_log_directory_free_bytes",
        "bytes",
        LOG_DIR,
        "Free bytes on the disk of a log directory, as last measured.",
        |gathered, samples| {
            per_log_dir(gathered, samples, |dir| {
                dir.free_bytes.map(|bytes| bytes as f64)
            });
        },
    ),
    row(
        Gauge,
        "ottla_log_directory_total_bytes",
        "bytes",
        LOG_DIR,
        "Size of the disk of a log directory.",
        |gathered, samples| {
            per_log_dir(gathered, samples, |dir| {
                dir.total_bytes.map(|bytes| bytes as f64)
            });
        },
    ),
    row(
        Gauge,
        "ottla_health_problems",
        "",
        &["problem"],
        "For each kind of problem that /health reports: the number of partitions, brokers or \
         files affected, as seen by this node; 0 if the problem is absent.",
        |gathered, samples| {
            for kind in NODE_KINDS {
                let problems = gathered.observation.problems.iter();
                let count = problems.filter(|one| one.is(*kind)).map(|one| one.count);
                samples.add(&[kind.id], count.sum::<usize>() as f64);
            }
        },
    ),
    row(
        Gauge,
        "ottla_log_directory_state",
        "",
        &["log_dir", "state"],
        "Always 1. The label gives the state of a log directory: online, low (free space is below \
         the warning threshold), full (records are rejected), read-only, hung or offline.",
        |gathered, samples| {
            for dir in &gathered.observation.log_dirs {
                samples.add(&[&dir.path, dir.state], 1.0);
            }
        },
    ),
    row(
        Gauge,
        "kafka_log_log_size",
        "bytes",
        PARTITION,
        "Bytes of a partition's log.",
        |gathered, samples| {
            per_partition(gathered, samples, |sample| {
                sample.log.as_ref().map(|log| log.size_bytes as f64)
            });
        },
    ),
    row(
        Gauge,
        "kafka_log_log_logstartoffset",
        "offset",
        PARTITION,
        "First offset of a partition's log.",
        |gathered, samples| {
            per_partition(gathered, samples, |sample| {
                log_value(sample, |log| log.log_start_offset)
            });
        },
    ),
    row(
        Gauge,
        "kafka_log_log_logendoffset",
        "offset",
        PARTITION,
        "Log end offset of a partition: the offset of the next record to be appended.",
        |gathered, samples| {
            per_partition(gathered, samples, |sample| {
                log_value(sample, |log| log.log_end_offset)
            });
        },
    ),
    row(
        Counter,
        "kafka_server_brokertopicmetrics_replicationbytesout_total",
        "bytes",
        NONE,
        "Bytes of batches sent to followers.",
        |gathered, samples| samples.add_count(&[], gathered.counters.replicated_bytes),
    ),
    row(
        Counter,
        "kafka_server_replicamanager_isrshrinks_total",
        "changes",
        NONE,
        "ISR shrinks of partitions led by this broker.",
        |gathered, samples| samples.add_count(&[], gathered.counters.isr_shrinks),
    ),
    row(
        Counter,
        "kafka_server_replicamanager_isrexpands_total",
        "changes",
        NONE,
        "ISR expansions of partitions led by this broker.",
        |gathered, samples| samples.add_count(&[], gathered.counters.isr_expands),
    ),
    row(
        Untyped,
        "kafka_network_requestmetrics_totaltimems",
        "ms",
        &["request", "quantile"],
        "Quantiles of ottla_request_latency_seconds over about the last minute.",
        |gathered, samples| {
            for (key, histogram) in &gathered.observation.recent_requests {
                for (label, quantile) in [("0.50", 0.5), ("0.95", 0.95), ("0.99", 0.99)] {
                    if let Some(ms) = histogram.quantile_ms(quantile) {
                        samples.add(&[super::exposition::api_name(*key), label], ms);
                    }
                }
            }
        },
    ),
    row(
        Gauge,
        "kafka_server_raft_metrics_current_state_info",
        "",
        &["state"],
        "Always 1. The label gives this node's state in the metadata quorum: leader, follower, \
         observer or unattached.",
        |gathered, samples| samples.add(&[gathered.observation.quorum.state], 1.0),
    ),
    row(
        Gauge,
        "kafka_server_raft_metrics_current_epoch",
        "term",
        NONE,
        "Current term (epoch) of the metadata quorum. Every election increases it.",
        |gathered, samples| samples.add(&[], gathered.observation.quorum.term as f64),
    ),
    // Ottla's own names.
    row(
        Gauge,
        "ottla_metadata_lag_records",
        "records",
        NONE,
        "Committed metadata records that this node has not applied yet.",
        |gathered, samples| samples.add(&[], gathered.observation.quorum.unapplied as f64),
    ),
    row(
        Gauge,
        "ottla_client_connections",
        "connections",
        &["software", "version"],
        "Open connections by client software name and version. The 32 most common are listed, and \
         the rest are counted as other.",
        |gathered, samples| {
            for ((name, version), count) in &gathered.observation.software {
                samples.add(&[name, version], *count as f64);
            }
        },
    ),
    row(
        Counter,
        "ottla_audit_lost_events_total",
        "events",
        &[],
        "Audit events that were not written to the audit file or topic.",
        |gathered, samples| samples.add_count(&[], gathered.counters.audit_lost),
    ),
    row(
        Counter,
        "ottla_trace_spans_total",
        "spans",
        &["outcome"],
        "Spans that were sent to the collector, or dropped because it was slow or unreachable.",
        |gathered, samples| {
            samples.add_count(&["sent"], gathered.counters.spans_sent);
            samples.add_count(&["dropped"], gathered.counters.spans_dropped);
        },
    ),
    row(
        Gauge,
        "ottla_build_info",
        "",
        &["version"],
        "Always 1. The label gives the running version.",
        |_, samples| samples.add(&[env!("CARGO_PKG_VERSION")], 1.0),
    ),
    row(
        Gauge,
        "ottla_ready",
        "",
        NONE,
        "1 once the broker serves clients.",
        |gathered, samples| {
            samples.add(&[], f64::from(u8::from(gathered.observation.ready)));
        },
    ),
    row(
        Gauge,
        "ottla_scrape_incomplete",
        "",
        NONE,
        "1 if this response omits the series of topics and groups because the request was not \
         authenticated.",
        |gathered, samples| samples.add(&[], f64::from(u8::from(gathered.is_nameless))),
    ),
    row(
        Histogram,
        "ottla_request_latency_seconds",
        "seconds",
        REQUEST,
        "Time from a request's last byte to its response, including waiting for commits and for \
         records.",
        |gathered, samples| {
            per_request(gathered, |api, histogram| {
                samples.add_histogram(&[api], histogram)
            });
        },
    ),
    row(
        Gauge,
        "ottla_connections",
        "connections",
        NONE,
        "Open connections of Kafka clients.",
        |gathered, samples| samples.add(&[], gathered.counters.connections_open() as f64),
    ),
    row(
        Counter,
        "ottla_connections_opened_total",
        "connections",
        NONE,
        "Connections of Kafka clients that were accepted.",
        |gathered, samples| samples.add_count(&[], gathered.counters.connections_opened),
    ),
    row(
        Counter,
        "ottla_connections_closed_total",
        "connections",
        &["reason"],
        "Closed connections by reason, such as closed by the client, a limit, or a malformed \
         request.",
        |gathered, samples| {
            for (reason, count) in &gathered.counters.connections_closed {
                samples.add_count(&[reason], *count);
            }
        },
    ),
    row(
        Counter,
        "ottla_network_received_bytes_total",
        "bytes",
        NONE,
        "Bytes read from Kafka clients.",
        |gathered, samples| samples.add_count(&[], gathered.counters.received_bytes),
    ),
    row(
        Counter,
        "ottla_network_sent_bytes_total",
        "bytes",
        NONE,
        "Bytes written to Kafka clients.",
        |gathered, samples| samples.add_count(&[], gathered.counters.sent_bytes),
    ),
    row(
        Histogram,
        "ottla_flush_latency_seconds",
        "seconds",
        NONE,
        "Time taken to sync a log to disk.",
        |gathered, samples| samples.add_histogram(&[], &gathered.counters.flushes),
    ),
    row(
        Histogram,
        "ottla_cold_read_seconds",
        "seconds",
        NONE,
        "Time that requests waited for data that was not in memory: Fetch reads, and ListOffsets \
         searches by timestamp. The count is the number of such reads.",
        |gathered, samples| samples.add_histogram(&[], &gathered.counters.cold_reads),
    ),
    row(
        Counter,
        "ottla_cold_read_bytes_total",
        "bytes",
        NONE,
        "Bytes of records that Fetch requests had to read from disk.",
        |gathered, samples| samples.add_count(&[], gathered.counters.cold_read_bytes),
    ),
    row(
        Counter,
        "ottla_flush_failures_total",
        "flushes",
        NONE,
        "Syncs that failed; each takes a partition offline until the broker is restarted.",
        |gathered, samples| samples.add_count(&[], gathered.counters.flush_failures),
    ),
    row(
        Counter,
        "ottla_flush_zeros_written_bytes_total",
        "bytes",
        NONE,
        "Bytes of zeros written after the end of logs with small syncs, to make those syncs \
         cheaper.",
        |gathered, samples| samples.add_count(&[], gathered.counters.zeros_bytes),
    ),
    row(
        Counter,
        "ottla_journal_written_bytes_total",
        "bytes",
        NONE,
        "Bytes written to the write-ahead journals, with their padding.",
        |gathered, samples| samples.add_count(&[], gathered.counters.journal_bytes),
    ),
    row(
        Gauge,
        "ottla_dirty_bytes",
        "bytes",
        &["log_dir"],
        "Bytes written to a log directory that are not yet synced or written back. Above \
         ottla.dirty.max.bytes, producers are slowed down.",
        |gathered, samples| {
            for (dir, bytes) in &gathered.observation.dirty {
                samples.add(&[dir], *bytes as f64);
            }
        },
    ),
    row(
        Counter,
        "ottla_produce_slowed_total",
        "batches",
        NONE,
        "Batches whose acknowledgement waited for the disk because ottla.dirty.max.bytes was \
         exceeded.",
        |gathered, samples| samples.add_count(&[], gathered.counters.slowed),
    ),
    row(
        Counter,
        "ottla_throttled_total",
        "requests",
        &["quota"],
        "Requests and new connections that were throttled because their client exceeded a quota.",
        |gathered, samples| {
            for (quota, count) in crate::QUOTAS.iter().zip(gathered.counters.throttled) {
                samples.add_count(&[quota], count);
            }
        },
    ),
    row(
        Histogram,
        "ottla_record_work_seconds",
        "seconds",
        NONE,
        "Time spent outside the data path on validating or recompressing a compressed or very \
         large batch.",
        |gathered, samples| samples.add_histogram(&[], &gathered.counters.opened),
    ),
    row(
        Counter,
        "ottla_retention_segments_total",
        "segments",
        &["reason"],
        "Segments deleted by retention, by reason: their age, the size of the log, or a log start \
         offset beyond their end.",
        |gathered, samples| {
            for reason in Reason::ALL {
                let expired = gathered.counters.expired.get(&reason);
                samples.add_count(
                    &[reason.name()],
                    expired.map_or(0, |(segments, _)| *segments),
                );
            }
        },
    ),
    row(
        Counter,
        "ottla_retention_bytes_total",
        "bytes",
        &["reason"],
        "Bytes of the segments deleted by retention, by reason.",
        |gathered, samples| {
            for reason in Reason::ALL {
                let expired = gathered.counters.expired.get(&reason);
                samples.add_count(&[reason.name()], expired.map_or(0, |(_, bytes)| *bytes));
            }
        },
    ),
    row(
        Counter,
        "ottla_scrub_passes_total",
        "passes",
        NONE,
        "Completed scrub passes, each of which rereads and verifies all sealed segments of a log \
         directory.",
        |gathered, samples| samples.add_count(&[], gathered.observation.scrub.passes),
    ),
    row(
        Counter,
        "ottla_scrub_bytes_total",
        "bytes",
        NONE,
        "Bytes of sealed segments that the scrubber has reread and verified.",
        |gathered, samples| samples.add_count(&[], gathered.observation.scrub.bytes),
    ),
    row(
        Counter,
        "ottla_scrub_errors_total",
        "places",
        NONE,
        "Damaged ranges that the scrubber found, plus segments that it could not read.",
        |gathered, samples| samples.add_count(&[], gathered.observation.scrub.errors),
    ),
    row(
        Gauge,
        "ottla_scrub_damaged_places",
        "places",
        NONE,
        "Ranges in segments that are currently known to be damaged. /health lists them.",
        |gathered, samples| samples.add(&[], gathered.observation.scrub.damaged as f64),
    ),
    row(
        Counter,
        "ottla_archive_copied_bytes_total",
        "bytes",
        NONE,
        "Bytes that this broker has copied to the archive.",
        |gathered, samples| samples.add_count(&[], gathered.observation.archive.copied_bytes),
    ),
    row(
        Counter,
        "ottla_archive_failures_total",
        "attempts",
        NONE,
        "Failed attempts to copy records, or to write or read a backup.",
        |gathered, samples| samples.add_count(&[], gathered.observation.archive.failures),
    ),
    row(
        Counter,
        "ottla_archive_overruns_total",
        "removals",
        NONE,
        "Times that low disk space made retention or compaction remove records that were not \
         known to be in a backup.",
        |gathered, samples| samples.add_count(&[], gathered.observation.archive.overruns),
    ),
    row(
        Gauge,
        "ottla_archive_lag_records",
        "records",
        NONE,
        "Offsets that are not known to be in a backup, over the archived partitions led by this \
         broker.",
        |gathered, samples| samples.add(&[], gathered.observation.archive.lag_records as f64),
    ),
    row(
        Gauge,
        "ottla_archive_backup_age_seconds",
        "seconds",
        NONE,
        "Age of the newest backup of the topic that is furthest behind. If no backup is known, \
         the time since the topic was created or the broker started.",
        |gathered, samples| samples.add(&[], gathered.observation.archive.age_ms as f64 / 1e3),
    ),
    row(
        Gauge,
        "ottla_archive_interval_seconds",
        "seconds",
        NONE,
        "Configured interval between backups; 0 without an archive.",
        |gathered, samples| samples.add(&[], gathered.observation.archive.interval.as_secs_f64()),
    ),
    row(
        Counter,
        "ottla_compaction_rounds_total",
        "rounds",
        NONE,
        "Completed rounds of compaction.",
        |gathered, samples| samples.add_count(&[], gathered.observation.cleaner.rounds),
    ),
    row(
        Counter,
        "ottla_compaction_failures_total",
        "rounds",
        NONE,
        "Rounds of compaction that ended with an error.",
        |gathered, samples| samples.add_count(&[], gathered.observation.cleaner.failures),
    ),
    row(
        Counter,
        "ottla_compaction_read_bytes_total",
        "bytes",
        NONE,
        "Bytes that compaction read.",
        |gathered, samples| samples.add_count(&[], gathered.observation.cleaner.read_bytes),
    ),
    row(
        Counter,
        "ottla_compaction_written_bytes_total",
        "bytes",
        NONE,
        "Bytes that compaction wrote.",
        |gathered, samples| samples.add_count(&[], gathered.observation.cleaner.written_bytes),
    ),
    row(
        Counter,
        "ottla_compaction_records_read_total",
        "records",
        NONE,
        "Records that compaction read while rewriting segments.",
        |gathered, samples| samples.add_count(&[], gathered.observation.cleaner.records_read),
    ),
    row(
        Counter,
        "ottla_compaction_records_kept_total",
        "records",
        NONE,
        "Records that compaction kept while rewriting segments.",
        |gathered, samples| samples.add_count(&[], gathered.observation.cleaner.records_kept),
    ),
    row(
        Counter,
        "ottla_compaction_unreadable_batches_total",
        "batches",
        NONE,
        "Batches that compaction kept unchanged because their records cannot be decoded.",
        |gathered, samples| samples.add_count(&[], gathered.observation.cleaner.unreadable),
    ),
    row(
        Gauge,
        "ottla_compaction_uncleanable_partitions",
        "partitions",
        NONE,
        "Logs that compaction skips because their data is corrupt.",
        |gathered, samples| samples.add(&[], gathered.observation.cleaner.uncleanable as f64),
    ),
    row(
        Untyped,
        "kafka_log_logcleanermanager_uncleanable_partitions_count",
        "partitions",
        NONE,
        "The value of ottla_compaction_uncleanable_partitions, under the JMX exporter's name.",
        |gathered, samples| samples.add(&[], gathered.observation.cleaner.uncleanable as f64),
    ),
    row(
        Gauge,
        "kafka_log_logcleanermanager_max_dirty_percent",
        "percent",
        NONE,
        "Highest percentage of uncompacted bytes in any log.",
        |gathered, samples| {
            let percent = gathered.observation.cleaner.max_dirty_percent;
            samples.add(&[], percent as f64);
        },
    ),
    row(
        Gauge,
        "ottla_compaction_last_round_seconds",
        "seconds",
        NONE,
        "Time that the last round of compaction took.",
        |gathered, samples| {
            let took_ms = gathered.observation.cleaner.last_round_ms;
            samples.add(&[], took_ms as f64 / 1_000.0);
        },
    ),
    row(
        Gauge,
        "ottla_fetch_sessions",
        "sessions",
        NONE,
        "Cached fetch sessions.",
        |gathered, samples| samples.add(&[], gathered.observation.fetch_sessions as f64),
    ),
    row(
        Gauge,
        "ottla_state_requests",
        "requests",
        NONE,
        "State requests that are queued or in progress.",
        |gathered, samples| samples.add(&[], gathered.observation.state_jobs as f64),
    ),
    row(
        Gauge,
        "ottla_link_lag_records",
        "records",
        &["link", "topic"],
        "Offsets by which the partitions led by this broker are behind the link's source, as last \
         seen.",
        |gathered, samples| {
            for one in &gathered.observation.links {
                samples.add(&[&one.link, &one.topic], one.lag_records as f64);
            }
        },
    ),
    row(
        Gauge,
        "ottla_link_lag_seconds",
        "seconds",
        &["link", "topic"],
        "How far the copy is behind the source in time: the maximum over the partitions led by \
         this broker. It also grows while the source does not respond, and while the topic \
         is stopped.",
        |gathered, samples| {
            for one in &gathered.observation.links {
                samples.add(&[&one.link, &one.topic], one.lag_ms as f64 / 1000.0);
            }
        },
    ),
    row(
        Gauge,
        "ottla_consumer_lag_seconds",
        "seconds",
        GROUP_OFFSET,
        "Age of the oldest batch that a group has not fully consumed; 0 if it has consumed \
         everything. With many offsets, the maximum per topic under partition \"all\".",
        |gathered, samples| {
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
        },
    ),
    row(
        Gauge,
        "ottla_groups",
        "groups",
        &["type", "state"],
        "Groups that this broker coordinates.",
        |gathered, samples| {
            for ((kind, state), count) in &gathered.observation.groups.by_state {
                samples.add(&[kind, state], *count as f64);
            }
        },
    ),
    row(
        Gauge,
        "ottla_group_unowned_partitions",
        "partitions",
        &["group"],
        "Partitions of topics that a stable group subscribes to by name, but that are assigned to \
         none of its members. A new value is also logged.",
        |gathered, samples| per_group(gathered, samples, |group| group.unowned),
    ),
    row(
        Counter,
        "ottla_group_rebalances_total",
        "rebalances",
        CAUSE,
        "Group rebalances started, by cause.",
        |gathered, samples| {
            let counts = gathered.counters.groups.rebalances;
            for (cause, count) in RebalanceCause::ALL.iter().zip(counts) {
                samples.add_count(&[cause.name()], count);
            }
        },
    ),
    row(
        Counter,
        "ottla_group_members_removed_total",
        "members",
        CAUSE,
        "Members that the coordinator removed from groups although they had not left, by cause.",
        |gathered, samples| {
            let counts = gathered.counters.groups.removals;
            for (cause, count) in RemovalCause::ALL.iter().zip(counts) {
                samples.add_count(&[cause.name()], count);
            }
        },
    ),
    row(
        Counter,
        "ottla_group_offset_commits_total",
        "offsets",
        NONE,
        "Offsets that groups committed, one per partition.",
        |gathered, samples| samples.add_count(&[], gathered.counters.groups.commits),
    ),
    row(
        Counter,
        "ottla_group_offsets_expired_total",
        "offsets",
        NONE,
        "Committed offsets that expired after their retention time.",
        |gathered, samples| samples.add_count(&[], gathered.counters.groups.expired),
    ),
    row(
        Histogram,
        "ottla_group_coordinator_load_seconds",
        "seconds",
        NONE,
        "Time taken to load a coordinator from its partition.",
        |gathered, samples| samples.add_histogram(&[], &gathered.counters.groups.loads),
    ),
    row(
        Gauge,
        "ottla_metrics_left_out",
        "",
        &["what"],
        "Number of partitions, groups and group offsets that are not reported individually \
         because there are too many.",
        |gathered, samples| {
            let groups = &gathered.observation.groups;
            let offsets = groups.shown.iter().map(|group| group.offsets.len());
            let offsets: usize = offsets.filter(|_| !groups.in_detail).sum();
            samples.add(&["partitions"], gathered.partitions_left_out() as f64);
            samples.add(&["groups"], groups.left_out as f64);
            samples.add(&["group_offsets"], offsets as f64);
        },
    ),
    row(
        Gauge,
        "ottla_tail_memory_bytes",
        "bytes",
        NONE,
        "Memory used to cache the newest batches, from which consumers at the end of a log are \
         served.",
        |gathered, samples| samples.add(&[], gathered.observation.tail_bytes as f64),
    ),
    row(
        Gauge,
        "ottla_transactions_open",
        "transactions",
        NONE,
        "Open transactions that this broker coordinates.",
        |gathered, samples| samples.add(&[], gathered.observation.open_transactions as f64),
    ),
    row(
        Gauge,
        "ottla_transaction_oldest_seconds",
        "seconds",
        NONE,
        "Age of the oldest open transaction that this broker coordinates. Consumers with \
         read_committed cannot read past it.",
        |gathered, samples| {
            let oldest_ms = gathered.observation.oldest_transaction_ms as f64;
            samples.add(&[], oldest_ms / 1e3);
        },
    ),
    row(
        Gauge,
        "ottla_image_lag_records",
        "records",
        NONE,
        "Committed group records that are not in the state store yet, and that a restart would \
         replay.",
        |gathered, samples| samples.add(&[], gathered.observation.image_lag_records as f64),
    ),
    row(
        Counter,
        "ottla_image_failures_total",
        "failures",
        NONE,
        "Failures of the state store. Groups keep working, but a restart would take longer.",
        |gathered, samples| samples.add_count(&[], gathered.observation.image_failures),
    ),
    // Prometheus' standard process metrics.
    row(
        Counter,
        "process_cpu_seconds_total",
        "seconds",
        NONE,
        "Processor time used.",
        |gathered, samples| samples.add_of(gathered.process, |process| process.cpu_seconds),
    ),
    row(
        Gauge,
        "process_resident_memory_bytes",
        "bytes",
        NONE,
        "Memory in use, mapped log segments included.",
        |gathered, samples| {
            samples.add_of(gathered.process, |process| {
                process.resident_memory_bytes as f64
            });
        },
    ),
    row(
        Gauge,
        "process_virtual_memory_bytes",
        "bytes",
        NONE,
        "Address space in use.",
        |gathered, samples| {
            samples.add_of(gathered.process, |process| {
                process.virtual_memory_bytes as f64
            });
        },
    ),
    row(
        Gauge,
        "process_threads",
        "threads",
        NONE,
        "Threads.",
        |gathered, samples| {
            samples.add_of(gathered.process, |process| process.threads as f64);
        },
    ),
    row(
        Gauge,
        "process_open_fds",
        "descriptors",
        NONE,
        "Open file descriptors.",
        |gathered, samples| samples.add_of(gathered.process, |process| process.open_fds as f64),
    ),
    row(
        Gauge,
        "process_max_fds",
        "descriptors",
        NONE,
        "Limit of open file descriptors.",
        |gathered, samples| samples.add_of(gathered.process, |process| process.max_fds as f64),
    ),
    row(
        Gauge,
        "ottla_tls_certificate_expiry_timestamp_seconds",
        "seconds",
        &["listener"],
        "Expiry time of a listener's certificate, or of one of its issuers if that is earlier.",
        |gathered, samples| {
            for one in &gathered.observation.certificates {
                samples.add(&[&one.listener], one.expires as f64);
            }
        },
    ),
    row(
        Gauge,
        "ottla_tls_reload_failed",
        "",
        &["listener"],
        "1 while a listener's key store or trust store cannot be reloaded, and the previous ones \
         remain in use.",
        |gathered, samples| {
            for one in &gathered.observation.certificates {
                samples.add(&[&one.listener], f64::from(one.is_stale));
            }
        },
    ),
];

/// Sums the partition counters by topic.
pub(super) fn sum_by_topic(partitions: &[PartitionSample]) -> BTreeMap<Arc<str>, PartitionCounts> {
    let mut sums = BTreeMap::<Arc<str>, PartitionCounts>::new();
    for sample in partitions {
        let sum = sums.entry(sample.topic.clone()).or_default();
        *sum = [*sum, sample.counts].into_iter().sum();
    }
    sums
}
