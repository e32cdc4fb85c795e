//! `ottla topic alter --replicas`: chooses the replicas from the cluster's Metadata with the
//! controller's placement code, and submits an ordinary reassignment. It therefore works with
//! Apache Kafka too.

use ottla_client::cluster::{Cluster, error_text, topic_name};
use ottla_controller::decide::FactorChange;
use ottla_protocol::messages as api;
use ottla_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::types::BrokerId;
use serde_json::json;

use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{Table, log_notice};

pub(super) fn change(topic: &str, count: usize, dry_run: bool, client: &ClientArgs) -> Outcome {
    let places = set_count(&mut client.connect()?, topic, count, dry_run)?;
    let mut table = Table::new(&["topic", "partition", "replicas", "status"]);
    for (index, place) in places {
        let status = if dry_run {
            "WOULD BE ALTERED"
        } else {
            "ALTERED"
        };
        table.row(vec![
            json!(topic),
            json!(index),
            json!(place),
            json!(status),
        ]);
    }
    table.print(client.output);
    if !dry_run {
        log_notice(&format!(
            "`ottla topic describe {topic}` shows when new replicas are in sync"
        ));
    }
    Ok(())
}

/// Reassigns the topic to `count` replicas per partition. Returns each partition with its new
/// brokers.
pub(crate) fn set_count(
    cluster: &mut Cluster,
    topic: &str,
    count: usize,
    dry_run: bool,
) -> Outcome<Vec<(i32, Vec<i32>)>> {
    let existing = cluster.existing_topics(&[topic.to_owned()])?;
    let all = cluster.metadata(None, false)?;
    if count == 0 {
        return Err(Fault::usage("a partition has at least one replica"));
    }
    let partitions = existing.iter().flat_map(|topic| &topic.partitions);
    let mut partitions: Vec<_> = partitions.collect();
    partitions.sort_by_key(|partition| partition.partition_index);
    let everywhere = all.topics.iter().flat_map(|topic| &topic.partitions);
    // Metadata lists live brokers only.
    let live = all.brokers.iter();
    let mut change = FactorChange::new(
        live.map(|broker| (BrokerId(broker.node_id.0), broker.rack.as_deref())),
        partitions.iter().flat_map(|p| ids(&p.replica_nodes)),
        everywhere.flat_map(|p| ids(&p.replica_nodes)),
    );
    let places = partitions.iter().map(|p| {
        let (isr, leader) = (ids(&p.isr_nodes), BrokerId(p.leader_id.0));
        let place = change.place(ids(&p.replica_nodes), &isr, leader, count);
        (p.partition_index, place.iter().map(|id| id.0).collect())
    });
    let places: Vec<(i32, Vec<i32>)> = places.collect();
    if places.iter().any(|(_, place)| place.len() < count) {
        let what = format!("{count} replicas need as many brokers");
        return Err(Fault::new("E1215", Exit::Usage, what)
            .why(format!("{} brokers are available", all.brokers.len())));
    }
    if !dry_run {
        reassign(cluster, topic, &places)?;
    }
    Ok(places)
}

fn ids(nodes: &[api::BrokerId]) -> Vec<BrokerId> {
    nodes.iter().map(|node| BrokerId(node.0)).collect()
}

fn reassign(cluster: &mut Cluster, topic: &str, places: &[(i32, Vec<i32>)]) -> Outcome {
    let partitions = places.iter().map(|(index, place)| {
        ReassignablePartition::default()
            .with_partition_index(*index)
            .with_replicas(Some(place.iter().copied().map(api::BrokerId).collect()))
    });
    let wanted = ReassignableTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(partitions.collect());
    let timeout_ms = cluster.timeout_ms();
    let response = cluster.on_controller(|_version| {
        api::AlterPartitionReassignmentsRequest::default()
            .with_timeout_ms(timeout_ms)
            .with_topics(vec![wanted])
    })?;
    let doing = format!("altering the replicas of \"{topic}\"");
    if response.error_code != 0 {
        let message = error_text(response.error_message.as_ref());
        return Err(Fault::broker(&doing, response.error_code, message));
    }
    let mut results = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    match results.find(|result| result.error_code != 0) {
        Some(refused) => {
            let message = error_text(refused.error_message.as_ref());
            Err(Fault::broker(&doing, refused.error_code, message))
        }
        None => Ok(()),
    }
}
