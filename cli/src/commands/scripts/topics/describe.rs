//! `kafka-topics --describe`: a line for the topic, and one for each partition.

use std::collections::BTreeMap;

use clap::Args;
use ottla_client::cluster::{Cluster, topic_name};
use ottla_client::configuration::{Resource, SOURCE_DEFAULT};
use ottla_protocol::messages::describe_topic_partitions_request::{Cursor, TopicRequest};
use ottla_protocol::messages::list_partition_reassignments_response::OngoingPartitionReassignment;
use ottla_protocol::messages::metadata_response::MetadataResponsePartition;
use ottla_protocol::messages::{self as api, BrokerId, Request};
use ottla_protocol::types::TopicId;

use crate::commands::configure::{Entry, entries};
use crate::commands::scripts::commas;
use crate::fault::Outcome;
use crate::output::put;

#[derive(Debug, Args)]
pub(super) struct Only {
    /// Only partitions with a replica that is not in sync
    #[arg(long)]
    under_replicated_partitions: bool,
    /// Only partitions without a leader
    #[arg(long)]
    unavailable_partitions: bool,
    /// Only partitions with fewer in-sync replicas than min.insync.replicas
    #[arg(long)]
    under_min_isr_partitions: bool,
    /// Only partitions with exactly min.insync.replicas in-sync replicas
    #[arg(long)]
    at_min_isr_partitions: bool,
    /// Only topics whose configuration is not the default, without their partitions
    #[arg(long)]
    topics_with_overrides: bool,
}

impl Only {
    fn chooses_partitions(&self) -> bool {
        self.under_replicated_partitions
            || self.unavailable_partitions
            || self.under_min_isr_partitions
            || self.at_min_isr_partitions
    }

    fn shows(&self, partition: &MetadataResponsePartition, factor: usize, min_isr: usize) -> bool {
        let in_sync = partition.isr_nodes.len();
        let is_led = partition.leader_id.0 >= 0;
        !(self.chooses_partitions() || self.topics_with_overrides)
            || self.under_replicated_partitions && in_sync < factor
            || self.unavailable_partitions && !is_led
            || self.under_min_isr_partitions && (!is_led || in_sync < min_isr)
            || self.at_min_isr_partitions && in_sync == min_isr
    }
}

pub(super) fn print(cluster: &mut Cluster, name: &str, only: &Only) -> Outcome {
    let Some(mut topic) = cluster.existing_topics(&[name.to_owned()])?.pop() else {
        return Ok(());
    };
    topic
        .partitions
        .sort_by_key(|partition| partition.partition_index);
    let config = entries(&Resource::Topic(name), cluster)?;
    let min_isr = config
        .iter()
        .find(|entry| entry.name.as_str() == "min.insync.replicas");
    let min_isr = min_isr
        .and_then(|entry| entry.value.as_ref()?.parse().ok())
        .unwrap_or(1);
    let moving = moving(cluster, name);
    let eligible = eligible(cluster, name)?;
    let factor = |one: &MetadataResponsePartition| {
        let adding = moving
            .get(&one.partition_index)
            .map_or(0, |it| it.adding_replicas.len());
        one.replica_nodes.len().saturating_sub(adding)
    };
    let set = not_default(config);
    if !(only.chooses_partitions() || only.topics_with_overrides && set.is_empty()) {
        let id = TopicId(topic.topic_id);
        let count = topic.partitions.len();
        let factor = topic.partitions.first().map_or(0, factor);
        put(&format!(
            "Topic: {name}\tTopicId: {id}\tPartitionCount: {count}\t\
             ReplicationFactor: {factor}\tConfigs: {set}\n"
        ));
    }
    for one in topic
        .partitions
        .iter()
        .filter(|one| only.shows(one, factor(one), min_isr))
    {
        let index = one.partition_index;
        let replicas = ids(&one.replica_nodes);
        let isr = ids(&one.isr_nodes);
        let leader = match one.leader_id.0 {
            ..0 => "none".to_owned(),
            id => id.to_string(),
        };
        let moves = moving.get(&index).map_or_else(String::new, |it| {
            let adding = ids(&it.adding_replicas);
            let removing = ids(&it.removing_replicas);
            format!("\tAdding Replicas: {adding}\tRemoving Replicas: {removing}")
        });
        let [elr, last] = eligible
            .get(&index)
            .map_or(["N/A"; 2], |[elr, last]| [elr, last]);
        put(&format!(
            "\tTopic: {name}\tPartition: {index}\tLeader: {leader}\tReplicas: {replicas}\t\
             Isr: {isr}{moves}\tElr: {elr}\tLastKnownElr: {last}\n"
        ));
    }
    Ok(())
}

fn ids(brokers: &[BrokerId]) -> String {
    commas(brokers.iter().map(|id| id.0))
}

/// Formats the non-default settings in the iteration order of the Java `HashMap` in which Kafka's
/// tool holds all keys.
fn not_default(mut config: Vec<Entry>) -> String {
    let buckets = (config.len() * 4).div_ceil(3).next_power_of_two().max(16);
    config.retain(|entry| entry.config_source != SOURCE_DEFAULT);
    config.sort_by_key(|entry| {
        let hash = entry.name.bytes().fold(0_u32, |hash, byte| {
            hash.wrapping_mul(31).wrapping_add(byte.into())
        });
        (hash ^ (hash >> 16)) as usize % buckets
    });
    commas(config.iter().map(|entry| {
        format!(
            "{}={}",
            entry.name,
            entry.value.as_deref().unwrap_or("null")
        )
    }))
}

/// Returns the topic's ongoing reassignments. Empty if the request fails, for example for lack of
/// permission.
fn moving(cluster: &mut Cluster, name: &str) -> BTreeMap<i32, OngoingPartitionReassignment> {
    let response = cluster.on_controller(|_version| {
        api::ListPartitionReassignmentsRequest::default().with_topics(None)
    });
    let topics = response.into_iter().flat_map(|response| response.topics);
    let partitions = topics
        .filter(|topic| topic.name.0.as_str() == name)
        .flat_map(|topic| topic.partitions);
    partitions.map(|one| (one.partition_index, one)).collect()
}

/// Returns the eligible leader replicas (ELR) and the last known ELR of each partition.
fn eligible(cluster: &mut Cluster, name: &str) -> Outcome<BTreeMap<i32, [String; 2]>> {
    let mut found = BTreeMap::new();
    let mut next = cluster
        .serves(api::DescribeTopicPartitionsRequest::KEY)
        .then_some(0);
    while let Some(from) = next {
        let cursor = Cursor::default()
            .with_topic_name(topic_name(name))
            .with_partition_index(from);
        let request = api::DescribeTopicPartitionsRequest::default()
            .with_topics(vec![TopicRequest::default().with_name(topic_name(name))])
            .with_cursor(Some(cursor));
        let page = cluster.any(|_version| request)?;
        for one in page.topics.into_iter().flat_map(|topic| topic.partitions) {
            let lists = [one.eligible_leader_replicas, one.last_known_elr];
            found.insert(
                one.partition_index,
                lists.map(|list| ids(&list.unwrap_or_default())),
            );
        }
        next = page
            .next_cursor
            .map(|cursor| cursor.partition_index)
            .filter(|next| *next > from);
    }
    Ok(found)
}
