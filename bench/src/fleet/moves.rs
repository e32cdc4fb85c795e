//! Measures how closely a move keeps to each throttle, and what it costs a producer.
//!
//! Each move replaces broker 2 with broker 3 in a partition that broker 1 leads. Broker 1 also
//! leads the producer's partition, so the copy and the producer's records share their way to
//! broker 3.

use anyhow::{Result, ensure};
use ottla_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use ottla_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, CreateTopicsRequest, TopicName,
};
use std::time::Duration;

use super::seconds;
use crate::cluster::Cluster;
use crate::paced::{Load, Paced, quantile_ms};
use crate::report::Report;
use crate::wire::{owned, text};
use crate::{nap, replay, stored};

const MIB: f64 = (1 << 20) as f64;
const BYTES_PER_SECOND: u64 = 20 << 20;
pub(crate) const BEFORE: [BrokerId; 2] = [BrokerId(1), BrokerId(2)];
pub(crate) const AFTER: [BrokerId; 2] = [BrokerId(1), BrokerId(3)];

struct Throttle {
    /// The name in the report, which is also that of the moved topic.
    name: &'static str,
    /// The arguments of `ottla cluster config` that set the rate, without its value.
    rate: &'static str,
    /// The topic key that lists the throttled replicas. Only Kafka's throttles have one.
    listed_in: Option<&'static str>,
}

/// Each throttle gets a move of its own, because one that works would hide another that does not.
const THROTTLES: [Throttle; 3] = [
    Throttle {
        name: "move-limit",
        rate: "--set ottla.move.max.bytes.per.second",
        listed_in: None,
    },
    Throttle {
        name: "leader-throttle",
        rate: "--broker 1 --set leader.replication.throttled.rate",
        listed_in: Some("leader.replication.throttled.replicas"),
    },
    Throttle {
        name: "follower-throttle",
        rate: "--broker 3 --set follower.replication.throttled.rate",
        listed_in: Some("follower.replication.throttled.replicas"),
    },
];

/// Measures moves that take `span` at the configured rate.
pub(super) fn measure(cluster: &Cluster, span: Duration, report: &mut Report) -> Result<()> {
    let live = small_producer(cluster)?;
    let mut acknowledged = 0;
    for throttle in &THROTTLES {
        acknowledged += measure_one(cluster, throttle, &live, span, report)?;
    }
    stored::check(&live.bootstrap, &live.topic, acknowledged)
}

/// Creates a topic with a replica on every broker, and returns a load for it of about 500 batches
/// a second, each with one record.
pub(crate) fn small_producer(cluster: &Cluster) -> Result<Load> {
    create(cluster, "live", 1, &everywhere(cluster))?;
    Ok(Load {
        bootstrap: cluster.bootstrap().to_owned(),
        topic: "live".to_owned(),
        record_bytes: 1000,
        batch_bytes: 1000,
        bytes_per_second: 535e3,
        acks: -1,
    })
}

pub(crate) fn everywhere(cluster: &Cluster) -> Vec<BrokerId> {
    (1..=cluster.peers.len() as i32).map(BrokerId).collect()
}

/// Returns the number of records that the producer has written.
fn measure_one(
    cluster: &Cluster,
    throttle: &Throttle,
    live: &Load,
    span: Duration,
    report: &mut Report,
) -> Result<u64> {
    let topic = throttle.name;
    create(cluster, topic, 1, &BEFORE)?;
    let bytes = (BYTES_PER_SECOND as f64 * span.as_secs_f64()) as u64;
    let written = replay::run(&replay::Load {
        acks: -1,
        ..replay::Load::new(cluster.bootstrap(), topic, 65_536, bytes)
    })?;
    // The throttle is set only now, because the records above would have used up Kafka's rate.
    if let Some(key) = throttle.listed_in {
        cluster.client()?.set_topic(topic, &owned(&[(key, "*")]))?;
    }
    let rate = throttle.rate;
    cluster.ottla(&format!("cluster config {rate}={BYTES_PER_SECOND}"))?;

    // An unmeasured run gives the disk time to finish the work from above.
    let ((), first) = Paced::during(live, || nap(span / 8))?;
    let ((), alone) = Paced::during(live, || nap(span * 2 / 3))?;
    let run_move = || match throttle.listed_in {
        None => relocate(cluster, topic, AFTER),
        Some(_) => reassign_like_kafka(cluster, topic),
    };
    let (took, meanwhile) = Paced::during(live, || seconds(run_move))?;
    stored::check(cluster.bootstrap(), topic, written.records)?;

    let achieved = written.bytes as f64 / took;
    let [usual, during] = [&alone, &meanwhile].map(|latency_us| quantile_ms(latency_us, 0.99));
    for (figure, value) in [
        ("MiB moved", written.bytes as f64 / MIB),
        ("rate / configured rate", achieved / BYTES_PER_SECOND as f64),
        ("producer's p99 before, ms", usual),
        ("producer's p99 during, ms", during),
        ("producer's p99 during / before", during / usual),
    ] {
        report.add(&format!("{topic}: {figure}"), value);
    }
    Ok(first.len() + alone.len() + meanwhile.len())
}

/// Creates a topic whose partitions all have these replicas, and waits until it is served.
pub(crate) fn create(
    cluster: &Cluster,
    topic: &str,
    partitions: i32,
    replicas: &[BrokerId],
) -> Result<()> {
    let first = CreatableReplicaAssignment::default().with_broker_ids(replicas.to_vec());
    let assignments = (0..partitions).map(|index| first.clone().with_partition_index(index));
    let wanted = CreatableTopic::default()
        .with_name(TopicName(text(topic)))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(assignments.collect());
    let request = CreateTopicsRequest::default()
        .with_topics(vec![wanted])
        .with_timeout_ms(60_000);
    let answers = cluster.client()?.call(4, &request)?.topics;
    let codes: Vec<_> = answers.iter().map(|one| one.error_code).collect();
    ensure!(codes == [0], "create {topic}: errors {codes:?}");
    cluster.until_all(topic, "the new topic is in sync", |partition| {
        partition.leader_id == replicas[0] && partition.isr_nodes.len() == replicas.len()
    })?;
    cluster.client()?.wait_for_ends(topic, partitions).map(drop)
}

/// Moves partition 0 with `ottla topic move`, and waits until the move has ended.
pub(crate) fn relocate(cluster: &Cluster, topic: &str, to: [BrokerId; 2]) -> Result<()> {
    cluster.ottla(&format!(
        "topic move {topic} -p 0 --to {},{}",
        to[0].0, to[1].0
    ))?;
    until_moved(cluster, topic, to)
}

/// Waits until the new replica is in sync and the old one is removed.
fn until_moved(cluster: &Cluster, topic: &str, to: [BrokerId; 2]) -> Result<()> {
    cluster.until_all(topic, "the move has ended", |partition| {
        partition.replica_nodes == to && partition.isr_nodes.contains(&to[1])
    })
}

/// Sends the request of `kafka-reassign-partitions`, to which Ottla's own limit does not apply.
fn reassign_like_kafka(cluster: &Cluster, topic: &str) -> Result<()> {
    let partition = ReassignablePartition::default().with_replicas(Some(AFTER.to_vec()));
    let wanted = ReassignableTopic::default()
        .with_name(TopicName(text(topic)))
        .with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default()
        .with_topics(vec![wanted])
        .with_timeout_ms(60_000);
    let response = cluster.client()?.call(0, &request)?;
    let partitions = response.responses.iter().flat_map(|one| &one.partitions);
    let mut codes = vec![response.error_code];
    codes.extend(partitions.map(|one| one.error_code));
    ensure!(codes == [0, 0], "reassign {topic}: errors {codes:?}");
    until_moved(cluster, topic, AFTER)
}
