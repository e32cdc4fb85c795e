//! `ottla topic alter --replicas`: each partition keeps the replicas it has as far as it can, and
//! new ones go to the brokers that have the fewest.

use std::collections::BTreeMap;

use ottla_cluster_client::cluster::{Cluster, said, topic_name};
use ottla_cluster_client::fault::{Exit, Fault, Outcome};
use ottla_protocol::messages as api;
use ottla_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::metadata_response::MetadataResponsePartition;
use serde_json::json;

use crate::arguments::ClientArgs;
use crate::output::{Table, say};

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
        say(&format!(
            "`ottla topic describe {topic}` shows when new replicas are in sync"
        ));
    }
    Ok(())
}

/// Each partition with the brokers that it gets.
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
    if count > all.brokers.len() {
        let what = format!("{count} replicas need as many brokers");
        return Err(Fault::new("E1215", Exit::Usage, what)
            .why(format!("{} brokers are there", all.brokers.len())));
    }
    let mut load: BTreeMap<i32, usize> = all.brokers.iter().map(|b| (b.node_id.0, 0)).collect();
    let everywhere = all.topics.iter().flat_map(|topic| &topic.partitions);
    for replica in everywhere.flat_map(|partition| &partition.replica_nodes) {
        *load.entry(replica.0).or_default() += 1;
    }
    let partitions = existing.iter().flat_map(|topic| &topic.partitions);
    let mut partitions: Vec<_> = partitions.collect();
    partitions.sort_by_key(|partition| partition.partition_index);
    let places = partitions.iter().map(|partition| {
        let place = place(partition, count, &mut load);
        (partition.partition_index, place)
    });
    let places: Vec<(i32, Vec<i32>)> = places.collect();
    if !dry_run {
        reassign(cluster, topic, &places)?;
    }
    Ok(places)
}

fn place(
    partition: &MetadataResponsePartition,
    count: usize,
    load: &mut BTreeMap<i32, usize>,
) -> Vec<i32> {
    let mut place: Vec<i32> = partition.replica_nodes.iter().map(|id| id.0).collect();
    let is_in_sync = |id: &i32| partition.isr_nodes.iter().any(|node| node.0 == *id);
    while place.len() > count {
        // Whoever has not everything goes first, and the leader last.
        let last = place.iter().rposition(|id| !is_in_sync(id));
        let last_follower = place.iter().rposition(|id| *id != partition.leader_id.0);
        let gone = place.remove(last.or(last_follower).unwrap_or(place.len() - 1));
        load.entry(gone).and_modify(|replicas| *replicas -= 1);
    }
    while place.len() < count {
        let free = load.iter_mut().filter(|(id, _)| !place.contains(id));
        let Some((next, replicas)) = free.min_by_key(|(id, replicas)| (**replicas, **id)) else {
            break;
        };
        *replicas += 1;
        place.push(*next);
    }
    place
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
        let message = said(response.error_message.as_ref());
        return Err(Fault::broker(&doing, response.error_code, message));
    }
    let mut results = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    match results.find(|result| result.error_code != 0) {
        Some(refused) => {
            let message = said(refused.error_message.as_ref());
            Err(Fault::broker(&doing, refused.error_code, message))
        }
        None => Ok(()),
    }
}
