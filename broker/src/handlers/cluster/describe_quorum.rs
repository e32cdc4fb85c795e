//! DescribeQuorum: returns the state of the metadata quorum, which tools request under the name of
//! Kafka's metadata topic. A private tagged field adds the version of each node.

use ottla_config::Config;
use ottla_controller::{MetadataImage, QuorumState};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use ottla_protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse};
use ottla_protocol::private_tags::VERSIONS_TAG;
use ottla_protocol::types::{BrokerId, Offset};

use crate::broker::Cluster;
use crate::cluster::controllers;
use crate::handlers::wire::{CLUSTER_METADATA_TOPIC, broker_id, text};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// The metadata topic has one partition.
const PARTITION: i32 = 0;
/// The first version whose response has error messages, directory ids and the voters' addresses.
const NODES_FROM: i16 = 2;
const UNKNOWN: i64 = -1;

pub fn handle(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: DescribeQuorumRequest,
) -> Reply<DescribeQuorumResponse> {
    let quorum = cluster.controller.quorum();
    let now_ms = ctx.broker.clock.wall_ms();
    let mut described = false;
    let topics = request.topics.into_iter().map(|topic| {
        let is_metadata = &*topic.topic_name.0 == CLUSTER_METADATA_TOPIC;
        let partitions = topic
            .partitions
            .iter()
            .map(|asked| match asked.partition_index {
                PARTITION if is_metadata => {
                    described = true;
                    partition(&quorum, ctx.version, now_ms)
                }
                other => unknown(other),
            });
        let partitions = partitions.collect();
        TopicData::default()
            .with_topic_name(topic.topic_name)
            .with_partitions(partitions)
    });
    let mut response = DescribeQuorumResponse::default().with_topics(topics.collect());
    if request.unknown_tagged_fields.contains_key(&VERSIONS_TAG) {
        let versions = serde_json::to_vec(&*cluster.controller.versions()).unwrap_or_default();
        response = response.with_unknown_tagged_field(VERSIONS_TAG, versions.into());
    }
    if !described || ctx.version < NODES_FROM {
        return Reply::Now(response);
    }
    Reply::Now(response.with_nodes(nodes(
        &ctx.broker.config,
        &quorum,
        &cluster.metadata.image(),
    )))
}

fn unknown(partition: i32) -> PartitionData {
    PartitionData::default()
        .with_partition_index(partition)
        .with_error_code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0)
        .with_error_message(Some(text("only the metadata log has a quorum")))
}

fn partition(quorum: &QuorumState, version: i16, now_ms: i64) -> PartitionData {
    let data = PartitionData::default().with_partition_index(PARTITION);
    let Some(leader) = quorum.leader else {
        return data
            .with_error_code(ErrorCode::LEADER_NOT_AVAILABLE.0)
            .with_error_message(Some(text(
                "the metadata quorum has no leader at the moment",
            )))
            .with_leader_id(broker_id(BrokerId::NONE));
    };
    let end = quorum.high_watermark;
    let replica_state = |replica: &ottla_controller::raft::ReplicaState| {
        let directory = replica.directory_id.filter(|_| version >= NODES_FROM);
        replica_state(replica, end, now_ms).with_replica_directory_id(directory.unwrap_or_default())
    };
    let voters = quorum.voters.iter().map(replica_state);
    let observers = quorum.observers.iter().map(replica_state);
    data.with_leader_id(broker_id(leader))
        .with_leader_epoch(i32::try_from(quorum.leader_epoch).unwrap_or(i32::MAX))
        .with_high_watermark(quorum.high_watermark.0)
        .with_current_voters(voters.collect())
        .with_observers(observers.collect())
}

/// Builds the wire form of a replica's state. A replica that has all committed records is reported
/// as caught up at the time of its last heartbeat. For other replicas that time is unknown.
fn replica_state(
    replica: &ottla_controller::raft::ReplicaState,
    end: Offset,
    now_ms: i64,
) -> ReplicaState {
    let silent_ms = replica.silent_ms.and_then(|ms| i64::try_from(ms).ok());
    let heard_ms = silent_ms.map_or(UNKNOWN, |silent_ms| now_ms - silent_ms);
    let has_all = replica.log_end_offset.is_some_and(|own| own >= end);
    ReplicaState::default()
        .with_replica_id(broker_id(replica.id))
        .with_log_end_offset(replica.log_end_offset.map_or(UNKNOWN, |offset| offset.0))
        .with_last_fetch_timestamp(heard_ms)
        .with_last_caught_up_timestamp(if has_all { heard_ms } else { UNKNOWN })
}

/// Returns the voters' controller listeners. A single node may have only its broker's listeners.
fn nodes(config: &Config, quorum: &QuorumState, image: &MetadataImage) -> Vec<Node> {
    let addresses = controllers::addresses(config, image);
    let listener = |name: &str, host: &str, port| {
        Listener::default()
            .with_name(text(name))
            .with_host(text(host))
            .with_port(port)
    };
    let nodes = quorum.voters.iter().map(|voter| {
        let listeners = match (
            &config.replication.controller_listener,
            addresses.get(&voter.id),
        ) {
            (Some((name, _)), Some(at)) => vec![listener(name.as_str(), &at.host, at.port)],
            _ => {
                let broker = image.brokers.get(voter.id);
                let endpoints = broker.map_or(&[][..], |broker| &broker.endpoints).iter();
                endpoints
                    .map(|it| listener(&it.listener, &it.host, it.port))
                    .collect()
            }
        };
        Node::default()
            .with_node_id(broker_id(voter.id))
            .with_listeners(listeners)
    });
    nodes.collect()
}

#[cfg(test)]
mod tests;
