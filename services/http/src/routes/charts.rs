//! The last hour of the cluster, a topic or a group: the sum of the samples of all brokers.

use std::collections::BTreeMap;

use axum::Json;
use ottla_broker::security::authorize::would_allow;
use ottla_metrics::histogram::HistogramSnapshot;
use ottla_metrics::last_hour::{INTERVAL_MS, PERIOD_MS, Point, Subject, Values};
use ottla_protocol::private_tags::SAMPLES_TAG;
use ottla_security::acl::{CLUSTER, Operation, ResourceType};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::each_broker;
use crate::input::Query;
use crate::problem::{Answer, Problem};
use crate::session::UserSession;

/// The newest sample is left out for this long, unless all brokers that respond have taken it.
const SAMPLING_MS: i64 = 3_000;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Of {
    /// The samples of this topic. Its lag is that of the groups that the user may describe.
    topic: Option<String>,
    /// The samples of this group. Its `records_out` is the advance of its committed offsets.
    group: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Chart {
    interval_ms: i64,
    /// The brokers that have no samples to give: they are offline, or run an older release.
    missing_brokers: Vec<i32>,
    /// Present if only the topics or groups that the user may describe are counted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    filtered: bool,
    /// The samples, oldest first. A time is left out if nothing is known about it.
    samples: Vec<Sample>,
}

/// The rates are per second, over the interval that ends at `time_ms`.
#[derive(Serialize, JsonSchema)]
struct Sample {
    time_ms: i64,
    /// Whether a broker's share is missing, for example because it has restarted since.
    partial: bool,
    records_in: f32,
    bytes_in: f32,
    records_out: f32,
    bytes_out: f32,
    lag: f32,
    lag_seconds: f32,
    /// The median latency of Produce requests. Only the cluster has latencies.
    produce_p50_ms: Option<f64>,
    produce_p99_ms: Option<f64>,
}

pub(crate) async fn chart(node: UserSession, Query(of): Query<Of>) -> Answer<Json<Chart>> {
    let (subject, kind, name) = match (of.topic, of.group) {
        (None, None) => (Subject::Cluster, ResourceType::Cluster, CLUSTER.to_owned()),
        (Some(topic), None) => (Subject::Topic(topic.clone()), ResourceType::Topic, topic),
        (None, Some(group)) => (Subject::Group(group.clone()), ResourceType::Group, group),
        _ => return Err(Problem::usage("name either a topic or a group, not both")),
    };
    node.must_be_allowed(Operation::Describe, kind, &name)?;
    let subject = restricted(&node, subject).await?;
    let filtered = matches!(
        subject,
        Subject::TopicInGroups(..) | Subject::GroupInTopics(..)
    );
    let query = serde_json::to_vec(&subject).map_err(|_| Problem::internal())?;
    let answers = each_broker::ask(&node, SAMPLES_TAG, query).await?;
    let chart = merge(&answers, node.broker()?.clock.wall_ms());
    Ok(Json(Chart { filtered, ..chart }))
}

/// Leaves out the topics and groups that are hidden from the user, as the lists of groups do.
async fn restricted(node: &UserSession, subject: Subject) -> Answer<Subject> {
    let broker = node.broker()?;
    let may_describe = |kind: ResourceType, name: &str| {
        let user = node.user.as_ref();
        user.is_none_or(|user| would_allow(&broker, user, Operation::Describe, kind, name))
    };
    match subject {
        Subject::Group(group) if node.has_hidden_topics()? => {
            let image = broker.metadata.image();
            let topics = image.topics.iter().map(|topic| topic.name.to_string());
            let topics = topics.filter(|name| may_describe(ResourceType::Topic, name));
            Ok(Subject::GroupInTopics(group, topics.collect()))
        }
        Subject::Topic(topic) if !may_describe(ResourceType::Cluster, CLUSTER) => {
            let listed = node.ask(|cluster| Ok(cluster.list_groups(&[], &[])?));
            let groups = listed.await?.into_iter().map(|listed| listed.group);
            Ok(Subject::TopicInGroups(topic, groups.collect()))
        }
        whole => Ok(whole),
    }
}

fn merge(answers: &[(i32, Option<Vec<Point>>)], now_ms: i64) -> Chart {
    let mut by_time = BTreeMap::<i64, (usize, Values, HistogramSnapshot)>::new();
    let responses = || answers.iter().flat_map(|(_, points)| points);
    for point in responses()
        .flatten()
        .filter(|one| one.time_ms > now_ms - PERIOD_MS)
    {
        let Some(values) = &point.values else {
            continue;
        };
        let (brokers, sum, produce) = by_time.entry(point.time_ms).or_default();
        *brokers += 1;
        sum.add(values);
        point.produce.iter().for_each(|own| produce.add(own));
    }
    by_time.retain(|time_ms, (brokers, sum, _)| {
        let is_taken = *time_ms < now_ms - SAMPLING_MS || *brokers == responses().count();
        // All of a topic or a group may have been on the missing broker, so zero would be a guess.
        is_taken && (*brokers == answers.len() || *sum != Values::default())
    });
    let samples = by_time
        .into_iter()
        .map(|(time_ms, (brokers, sum, produce))| Sample {
            time_ms,
            partial: brokers < answers.len(),
            records_in: sum.records_in,
            bytes_in: sum.bytes_in,
            records_out: sum.records_out,
            bytes_out: sum.bytes_out,
            lag: sum.lag,
            lag_seconds: sum.lag_seconds,
            produce_p50_ms: produce.quantile_ms(0.5),
            produce_p99_ms: produce.quantile_ms(0.99),
        });
    let missing = answers.iter().filter(|(_, points)| points.is_none());
    Chart {
        interval_ms: INTERVAL_MS,
        missing_brokers: missing.map(|(id, _)| *id).collect(),
        filtered: false,
        samples: samples.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn points(lags: &[(i64, f32)]) -> Option<Vec<Point>> {
        let point = |&(step, lag): &(i64, f32)| Point {
            time_ms: step * INTERVAL_MS,
            values: Some(Values {
                lag,
                ..Values::default()
            }),
            produce: None,
        };
        Some(lags.iter().map(point).collect())
    }

    #[test]
    fn shares_are_added_and_a_missing_one_is_neither_hidden_nor_shown_as_zero() {
        let shown = |chart: Chart| {
            Vec::from_iter(
                chart
                    .samples
                    .iter()
                    .map(|one| (one.time_ms / INTERVAL_MS, one.lag, one.partial)),
            )
        };
        let steady = points(&[(1, 0.0), (2, 5.0), (3, 0.0), (4, 1.0), (5, 1.0)]);
        let restarted = points(&[(3, 0.0), (4, 2.0)]);
        let chart = merge(&[(1, steady.clone()), (2, restarted)], 5 * INTERVAL_MS);
        assert_eq!(
            shown(chart),
            [(2, 5.0, true), (3, 0.0, false), (4, 3.0, false)]
        );
        let chart = merge(&[(1, steady), (2, None)], 5 * INTERVAL_MS);
        assert_eq!(chart.missing_brokers, [2]);
        assert_eq!(
            shown(chart),
            [(2, 5.0, true), (4, 1.0, true), (5, 1.0, true)]
        );
    }
}
