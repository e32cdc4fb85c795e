//! What is wrong with a cluster, and what would be without one of its brokers.

use std::collections::BTreeMap;

use ottla_protocol::messages as api;
use ottla_protocol::messages::describe_quorum_response::PartitionData;
use ottla_protocol::messages::metadata_response::MetadataResponsePartition;

use crate::cluster::{Cluster, name_of, topic_name};
use crate::fault::Outcome;

const DESCRIBE_CLUSTER: i16 = 60;
const DESCRIBE_QUORUM: i16 = 55;
const METADATA_TOPIC: &str = "__cluster_metadata";
/// A voter that is further behind does not count.
const VOTER_LAG_MAX: i64 = 1_000;
/// Nor does one that was not heard for longer.
const VOTER_SILENCE_MAX_MS: i64 = 5_000;

/// What is wrong, with those that are concerned.
#[derive(Default)]
pub struct Findings(pub Vec<(&'static str, Vec<String>)>);

impl Findings {
    fn add(&mut self, what: &'static str, of: Vec<String>) {
        if !of.is_empty() {
            self.0.push((what, of));
        }
    }
}

struct Partition {
    topic: String,
    told: MetadataResponsePartition,
    min_isr: usize,
}

impl Partition {
    fn name(&self) -> String {
        format!("{}-{}", self.topic, self.told.partition_index)
    }

    /// How many have to be in sync for a write that wants all.
    fn needed(&self) -> usize {
        self.min_isr.min(self.told.replica_nodes.len())
    }
}

/// Partitions that `concerned` accepts, with what their topics ask for.
fn partitions(
    cluster: &mut Cluster,
    concerned: impl Fn(&MetadataResponsePartition) -> bool,
) -> Outcome<Vec<Partition>> {
    let mut all = cluster.metadata(None, false)?;
    // Only the first few are shown, and people look for their own.
    all.topics.sort_by_key(|topic| topic.is_internal);
    let mut found = Vec::new();
    for topic in &all.topics {
        for told in topic.partitions.iter().filter(|one| concerned(one)) {
            found.push(Partition {
                topic: name_of(topic).to_owned(),
                told: told.clone(),
                min_isr: 1,
            });
        }
    }
    let mut topics: Vec<String> = found.iter().map(|one| one.topic.clone()).collect();
    topics.dedup();
    let wanted: BTreeMap<String, String> = match topics.is_empty() {
        true => BTreeMap::new(),
        false => cluster.topics_config(&topics, "min.insync.replicas"),
    };
    for partition in &mut found {
        let min_isr = wanted
            .get(&partition.topic)
            .and_then(|text| text.parse().ok());
        partition.min_isr = min_isr.unwrap_or(1);
    }
    Ok(found)
}

fn names<'a>(partitions: impl Iterator<Item = &'a Partition>) -> Vec<String> {
    partitions.map(Partition::name).collect()
}

pub fn troubles(cluster: &mut Cluster) -> Outcome<Findings> {
    let incomplete = partitions(cluster, |one| {
        one.leader_id.0 < 0 || one.isr_nodes.len() < one.replica_nodes.len()
    })?;
    let is_led = |one: &&Partition| one.told.leader_id.0 >= 0;
    let is_enough = |one: &&Partition| one.told.isr_nodes.len() >= one.needed();
    let mut findings = Findings::default();
    findings.add(
        "brokers that are registered and not there",
        fenced(cluster)?.iter().map(i32::to_string).collect(),
    );
    let voters = voters(cluster);
    let silent = voters.iter().filter(|voter| !voter.is_up_to_date);
    findings.add(
        "controllers that do not keep up",
        silent.map(|voter| voter.id.to_string()).collect(),
    );
    findings.add(
        "partitions without a leader: nothing is read or written",
        names(incomplete.iter().filter(|one| !is_led(one))),
    );
    let led = || incomplete.iter().filter(is_led);
    findings.add(
        "partitions with too few replicas in sync: acks=all is refused",
        names(led().filter(|one| !is_enough(one))),
    );
    findings.add(
        "partitions with a replica that is not in sync",
        names(led().filter(is_enough)),
    );
    Ok(findings)
}

pub fn harm_of_stopping(cluster: &mut Cluster, id: i32) -> Outcome<Findings> {
    let voters = voters(cluster);
    if !voters.iter().any(|voter| voter.id == id) {
        cluster.metadata(Some(&[]), false)?;
        cluster.existing_broker(id)?;
    }
    let shared = partitions(cluster, |one| {
        one.replica_nodes.iter().any(|node| node.0 == id)
    })?;
    let others = |one: &Partition| {
        one.told
            .isr_nodes
            .iter()
            .filter(|node| node.0 != id)
            .count()
    };
    let mut findings = Findings::default();
    findings.add(
        "partitions that nobody else could lead",
        names(shared.iter().filter(|one| others(one) == 0)),
    );
    let refused = |one: &&Partition| others(one) > 0 && others(one) < one.needed();
    findings.add(
        "partitions that would refuse acks=all",
        names(shared.iter().filter(refused)),
    );
    let left = voters
        .iter()
        .filter(|voter| voter.id != id && voter.is_up_to_date);
    let is_majority = left.count() > voters.len() / 2;
    if voters.iter().any(|voter| voter.id == id) && !is_majority {
        let of = vec![format!("{} voters", voters.len())];
        findings.add("the metadata would have no majority", of);
    }
    Ok(findings)
}

pub(crate) fn fenced(cluster: &mut Cluster) -> Outcome<Vec<i32>> {
    if !cluster.serves(DESCRIBE_CLUSTER) {
        return Ok(Vec::new());
    }
    let response = cluster.any(|version| {
        let mut request = api::DescribeClusterRequest::default();
        request.include_fenced_brokers = version >= 2;
        request
    })?;
    let fenced = response.brokers.iter().filter(|broker| broker.is_fenced);
    Ok(fenced.map(|broker| broker.broker_id.0).collect())
}

struct Voter {
    id: i32,
    is_up_to_date: bool,
}

/// None where the cluster has no quorum, or does not tell.
fn voters(cluster: &mut Cluster) -> Vec<Voter> {
    if !cluster.serves(DESCRIBE_QUORUM) {
        return Vec::new();
    }
    let Some(partition) = quorum(cluster) else {
        return Vec::new();
    };
    let end = partition.high_watermark;
    let heard = partition.current_voters.iter();
    let now_ms = heard
        .map(|voter| voter.last_fetch_timestamp)
        .max()
        .unwrap_or(0);
    let voter = |voter: &api::describe_quorum_response::ReplicaState| Voter {
        id: voter.replica_id.0,
        is_up_to_date: voter.log_end_offset + VOTER_LAG_MAX >= end
            && voter.last_fetch_timestamp + VOTER_SILENCE_MAX_MS >= now_ms,
    };
    partition.current_voters.iter().map(voter).collect()
}

/// `None` where the cluster has no quorum, no leader, or does not tell this client.
pub fn quorum(cluster: &mut Cluster) -> Option<PartitionData> {
    if !cluster.serves(DESCRIBE_QUORUM) {
        return None;
    }
    let response = cluster.any(|_version| {
        let mut topic = api::describe_quorum_request::TopicData::default();
        topic.topic_name = topic_name(METADATA_TOPIC);
        topic.partitions = vec![api::describe_quorum_request::PartitionData::default()];
        api::DescribeQuorumRequest::default().with_topics(vec![topic])
    });
    let response = response.ok()?;
    let partition = response
        .topics
        .into_iter()
        .next()?
        .partitions
        .into_iter()
        .next()?;
    (partition.error_code == 0 && partition.leader_id.0 >= 0).then_some(partition)
}
