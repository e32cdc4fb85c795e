//! Partitions as Metadata describes them, with the `min.insync.replicas` of their topics.

use std::collections::BTreeMap;

use ottla_protocol::health::{self, Problem};
use ottla_protocol::messages::metadata_response::MetadataResponsePartition;

use crate::cluster::{Cluster, name_of};
use crate::error::Outcome;

pub(super) struct Partition {
    pub(super) topic: String,
    pub(super) metadata: MetadataResponsePartition,
    min_isr: Option<usize>,
}

impl Partition {
    /// Returns the number of in-sync replicas that acks=all requires, or `None` if the topic's
    /// configuration could not be read.
    pub(super) fn needed(&self) -> Option<usize> {
        Some(self.min_isr?.min(self.metadata.replica_nodes.len()))
    }
}

/// Returns the partitions that `concerned` accepts.
pub(super) fn find(
    cluster: &mut Cluster,
    concerned: impl Fn(&MetadataResponsePartition) -> bool,
) -> Outcome<Vec<Partition>> {
    let mut all = cluster.metadata(None, false)?;
    // Sort internal topics last: only the first few partitions are shown, and users look for their
    // own topics.
    all.topics.sort_by_key(|topic| topic.is_internal);
    let mut found = Vec::new();
    for topic in &all.topics {
        for metadata in topic.partitions.iter().filter(|one| concerned(one)) {
            found.push(Partition {
                topic: name_of(topic).to_owned(),
                metadata: metadata.clone(),
                min_isr: None,
            });
        }
    }
    let mut topics: Vec<String> = found.iter().map(|one| one.topic.clone()).collect();
    topics.dedup();
    let wanted: BTreeMap<String, String> = if topics.is_empty() {
        BTreeMap::new()
    } else {
        cluster.topics_config(&topics, "min.insync.replicas")
    };
    for partition in &mut found {
        let text = wanted.get(&partition.topic);
        partition.min_isr = text.and_then(|text| text.parse().ok());
    }
    Ok(found)
}

pub(super) fn names<'a>(partitions: impl Iterator<Item = &'a Partition>) -> Vec<String> {
    let name = |one: &Partition| format!("{}-{}", one.topic, one.metadata.partition_index);
    partitions.map(name).collect()
}

/// Derives partition problems from Metadata, for a cluster whose brokers provide no health report.
pub(super) fn problems(cluster: &mut Cluster) -> Outcome<Vec<Problem>> {
    let incomplete = find(cluster, |one| {
        one.leader_id.0 < 0 || one.isr_nodes.len() < one.replica_nodes.len()
    })?;
    let is_led = |one: &&Partition| one.metadata.leader_id.0 >= 0;
    let is_enough = |one: &&Partition| one.metadata.isr_nodes.len() >= one.needed().unwrap_or(1);
    let led = || incomplete.iter().filter(is_led);
    let found = [
        health::PARTITIONS_OFFLINE.of(names(incomplete.iter().filter(|one| !is_led(one)))),
        health::UNDER_MIN_ISR.of(names(led().filter(|one| !is_enough(one)))),
        health::UNDER_REPLICATED.of(names(led().filter(is_enough))),
    ];
    Ok(found.into_iter().flatten().collect())
}
