//! Renders the metrics as text for Prometheus: as OpenMetrics, using `prometheus-client`, or in the
//! older Prometheus text format, in which a counter's header has the same name as its samples.
//!
//! The number of partition series is bounded. With more partitions than the limit, per-partition
//! series are omitted or summed per topic, unless the request explicitly asks for them.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::MetricsSnapshot;
use super::histogram::HistogramSnapshot;
use super::observation::{Observation, PartitionSample, ProcessSample};
use super::table::{METRICS, Metric, MetricKind};

/// The exposition format of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextFormat {
    /// The OpenMetrics text format, used if the `Accept` header asks for it.
    OpenMetrics,
    /// The older Prometheus text format. It is the default, because every tool reads it.
    Plain,
}

impl TextFormat {
    /// Selects the format for a request's `Accept` header.
    pub fn accepted(accept: &str) -> TextFormat {
        if accept.contains("application/openmetrics-text") {
            TextFormat::OpenMetrics
        } else {
            TextFormat::Plain
        }
    }

    pub fn content_type(self) -> &'static str {
        match self {
            TextFormat::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            TextFormat::Plain => "text/plain; version=0.0.4; charset=utf-8",
        }
    }
}

/// Which series a response includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// Includes partition series if there are at most this many partitions.
    UpTo(usize),
    /// Always includes partition series.
    Partition,
    /// For unauthenticated requests: omits every series that names a topic or a group.
    Nameless,
}

const NAMING_LABELS: [&str; 3] = ["topic", "group", "consumergroup"];

/// All data collected for one scrape. The rows of `METRICS` read their samples from it.
pub(super) struct Gathered<'a> {
    pub(super) counters: &'a MetricsSnapshot,
    pub(super) observation: &'a Observation,
    pub(super) process: Option<&'a ProcessSample>,
    in_detail: bool,
    pub(super) is_nameless: bool,
}

impl Gathered<'_> {
    /// Returns the partitions to report individually: all of them, or none.
    pub(super) fn partitions_in_detail(&self) -> &[PartitionSample] {
        if self.in_detail {
            &self.observation.partitions
        } else {
            &[]
        }
    }

    pub(super) fn partitions_left_out(&self) -> usize {
        if self.in_detail {
            0
        } else {
            self.observation.partitions.len()
        }
    }

    /// Groups the partitions by topic if there are too many to report individually. Otherwise
    /// returns nothing.
    pub(super) fn partitions_without_detail(
        &self,
    ) -> impl Iterator<Item = (&str, &[PartitionSample])> {
        self.partitions_by_topic().filter(|_| !self.in_detail)
    }

    pub(super) fn leads(&self, partition: &PartitionSample) -> bool {
        partition.leader == self.observation.node_id
    }

    /// Returns true if this node reports the partition's cluster-wide metrics: if it is the leader,
    /// or the active controller when there is no leader. A sum over all nodes then counts the
    /// partition once.
    pub(super) fn reports_for(&self, partition: &PartitionSample) -> bool {
        match partition.leader {
            ..0 => self.observation.is_active_controller,
            _ => self.leads(partition),
        }
    }

    /// Groups the partitions by topic. They must be sorted by topic.
    pub(super) fn partitions_by_topic(&self) -> impl Iterator<Item = (&str, &[PartitionSample])> {
        let same_topic = |one: &PartitionSample, next: &PartitionSample| one.topic == next.topic;
        let groups = self.observation.partitions.chunk_by(same_topic);
        groups.filter_map(|group| Some((&*group.first()?.topic, group)))
    }
}

/// The samples of one metric family, each with its label values.
#[derive(Debug, Default)]
pub(super) struct Samples(Vec<(Vec<String>, Sample)>);

#[derive(Debug)]
enum Sample {
    Count(u64),
    Number(f64),
    Histogram(HistogramSnapshot),
}

impl Samples {
    fn push(&mut self, labels: &[&str], sample: Sample) {
        self.0.push((
            labels.iter().map(|label| (*label).to_owned()).collect(),
            sample,
        ));
    }

    pub(super) fn add(&mut self, labels: &[&str], value: f64) {
        self.push(labels, Sample::Number(value));
    }

    /// Adds a counter sample as an integer, which stays exact beyond the precision of a float.
    pub(super) fn add_count(&mut self, labels: &[&str], value: u64) {
        self.push(labels, Sample::Count(value));
    }

    pub(super) fn add_histogram(&mut self, labels: &[&str], value: &HistogramSnapshot) {
        self.push(labels, Sample::Histogram(value.clone()));
    }
}

/// Renders the whole `/metrics` response as OpenMetrics.
pub fn render(
    counters: &MetricsSnapshot,
    observation: &Observation,
    process: Option<&ProcessSample>,
    detail: Detail,
) -> String {
    let in_detail = match detail {
        Detail::Partition => true,
        Detail::Nameless => false,
        Detail::UpTo(limit) => observation.partitions.len() <= limit,
    };
    let gathered = Gathered {
        counters,
        observation,
        process,
        in_detail,
        is_nameless: detail == Detail::Nameless,
    };
    let names = |metric: &Metric| metric.labels.iter().any(|one| NAMING_LABELS.contains(one));
    let families = METRICS
        .iter()
        .filter(|metric| detail != Detail::Nameless || !names(metric))
        .map(|metric| (metric, metric.read(&gathered)))
        .collect();
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Families(families)));
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry)
        .expect("writing to a string cannot fail");
    text
}

/// Converts an OpenMetrics response to the older Prometheus text format.
pub fn plain(open_metrics: &str) -> String {
    let counters: BTreeMap<&str, &str> = METRICS
        .iter()
        .filter_map(|metric| Some((metric.name.strip_suffix("_total")?, metric.name)))
        .collect();
    let mut text = String::with_capacity(open_metrics.len() + 1024);
    for line in open_metrics.lines().filter(|line| *line != "# EOF") {
        let mut words = line.splitn(4, ' ');
        match (words.next(), words.next(), words.next(), words.next()) {
            (Some("#"), Some(what), Some(name), Some(rest)) => {
                let name = counters.get(name).unwrap_or(&name);
                let rest = match (what, rest) {
                    ("TYPE", "unknown") => "untyped",
                    _ => rest,
                };
                text.extend(["# ", what, " ", name, " ", rest]);
            }
            _ => text.push_str(line),
        }
        text.push('\n');
    }
    text
}

struct Families(Vec<(&'static Metric, Samples)>);

impl fmt::Debug for Families {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Families({})", self.0.len())
    }
}

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        for (metric, samples) in &self.0 {
            let kind = match metric.kind {
                MetricKind::Counter => MetricType::Counter,
                MetricKind::Gauge => MetricType::Gauge,
                MetricKind::Histogram => MetricType::Histogram,
                MetricKind::Untyped => MetricType::Unknown,
            };
            // The encoder appends `_total` to a counter's name.
            let name = metric.name.strip_suffix("_total").unwrap_or(metric.name);
            let mut family = encoder.encode_descriptor(name, metric.help, None, kind)?;
            for (values, sample) in &samples.0 {
                debug_assert_eq!(values.len(), metric.labels.len(), "{}", metric.name);
                if values.is_empty() {
                    encode_sample(metric.kind, sample, &mut family)?;
                    continue;
                }
                let labels: Vec<(&str, &str)> = metric
                    .labels
                    .iter()
                    .copied()
                    .zip(values.iter().map(String::as_str))
                    .collect();
                let mut one = family.encode_family(&labels)?;
                encode_sample(metric.kind, sample, &mut one)?;
            }
        }
        Ok(())
    }
}

fn encode_sample(
    kind: MetricKind,
    sample: &Sample,
    encoder: &mut MetricEncoder<'_>,
) -> Result<(), fmt::Error> {
    match (kind, sample) {
        (MetricKind::Counter, Sample::Count(value)) => {
            encoder.encode_counter::<NoLabelSet, u64, f64>(value, None)
        }
        (MetricKind::Counter, Sample::Number(value)) => {
            encoder.encode_counter::<NoLabelSet, f64, f64>(value, None)
        }
        (_, Sample::Number(value)) => encoder.encode_gauge(value),
        (_, Sample::Count(value)) => encoder.encode_gauge(&(*value as f64)),
        (_, Sample::Histogram(histogram)) => {
            let sum = histogram.sum_seconds();
            let count = histogram.count();
            encoder.encode_histogram::<NoLabelSet>(sum, count, &histogram.buckets(), None)
        }
    }
}
