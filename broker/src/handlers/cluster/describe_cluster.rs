//! DescribeCluster: returns the cluster id, the brokers' addresses for the client's listener, and
//! the node to send admin requests to. Private tagged fields add this broker's health report, its
//! stray log folders, the states of the nodes, the topics that can be undeleted, its samples for
//! charts, the progress of its archiving, and the figures of its tiered replicas. One of them
//! starts the repair of a tier. On the controller listener, the request returns the controllers.

use ottla_metrics::last_hour::Subject;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::health::Report;
use ottla_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use ottla_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use ottla_protocol::private_tags::{
    ARCHIVING_TAG, HIDDEN_TOPICS_TAG, NODES_TAG, REPAIR_TAG, REPORT_TAG, SAMPLES_TAG, STRAYS_TAG,
    TIERS_TAG,
};
use ottla_protocol::types::BrokerId;
use ottla_security::acl::{CLUSTER, Operation, ResourceType};

use crate::broker::Cluster;
use crate::cluster::controllers;
use crate::handlers::wire::{
    ALL_CLUSTER_OPERATIONS, address, authorized_operations, broker_id, text,
};
use crate::observe::problems::problems;
use crate::observe::{copies, holds, tier};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
use crate::security::authorize::{allows, hidden_topics, would_allow};

const ENDPOINT_BROKER: i8 = 1;
const ENDPOINT_CONTROLLER: i8 = 2;
const FENCED_BROKERS_FROM: i16 = 2;

pub fn handle(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: DescribeClusterRequest,
) -> Reply<DescribeClusterResponse> {
    let is_controller = ctx.broker.config.is_controller_listener(ctx.listener);
    if let Some((code, message)) = refusal(ctx, is_controller, request.endpoint_type) {
        let response = DescribeClusterResponse::default().with_error_code(code.0);
        return Reply::Now(response.with_error_message(Some(text(message))));
    }
    let image = cluster.metadata.image();
    let operations = authorized_operations(
        request.include_cluster_authorized_operations,
        ALL_CLUSTER_OPERATIONS,
    );
    let response = DescribeClusterResponse::default()
        .with_endpoint_type(request.endpoint_type)
        .with_cluster_id(text(&image.cluster_id))
        .with_cluster_authorized_operations(operations);
    if is_controller {
        let config = &ctx.broker.config;
        let quorum = cluster.controller.quorum();
        let addresses = controllers::admin_addresses(config, &quorum, ctx.listener)
            .unwrap_or_else(|| controllers::addresses(config, &image));
        // If the leader lacks this listener, this node forwards the requests to it.
        let leader = quorum.leader.map(|id| match addresses.contains_key(&id) {
            true => id,
            false => cluster.node_id,
        });
        let nodes = addresses.iter().map(|(id, address)| {
            DescribeClusterBroker::default()
                .with_broker_id(broker_id(*id))
                .with_host(text(&address.host))
                .with_port(address.port.into())
        });
        let response = response.with_controller_id(broker_id(leader.unwrap_or(BrokerId::NONE)));
        return Reply::Now(response.with_brokers(nodes.collect()));
    }
    let with_fenced = ctx.version >= FENCED_BROKERS_FROM && request.include_fenced_brokers;
    let brokers = image
        .brokers
        .iter()
        .filter(|broker| with_fenced || !broker.fenced);
    let brokers = brokers.filter_map(|broker| {
        let address = address(broker, ctx.listener)?;
        let told = DescribeClusterBroker::default()
            .with_broker_id(address.id)
            .with_host(address.host)
            .with_port(address.port)
            .with_rack(address.rack)
            .with_is_fenced(broker.fenced);
        Some(told)
    });
    Reply::Now(
        response
            .with_controller_id(broker_id(cluster.node_id))
            .with_brokers(brokers.collect())
            .with_unknown_tagged_fields(private_fields(ctx, &request)),
    )
}

/// Builds the private tagged fields. The authorization guard has already removed the tags from the
/// request if the user may not describe the cluster.
fn private_fields(
    ctx: &RequestContext<'_>,
    request: &DescribeClusterRequest,
) -> BTreeMap<i32, Bytes> {
    let mut fields = BTreeMap::new();
    if request.unknown_tagged_fields.contains_key(&REPORT_TAG) {
        fields.insert(REPORT_TAG, json(&report(ctx)));
    }
    if request.unknown_tagged_fields.contains_key(&STRAYS_TAG) {
        fields.insert(STRAYS_TAG, json(&ctx.broker.replicas.strays.list()));
    }
    if request.unknown_tagged_fields.contains_key(&NODES_TAG) {
        let image = ctx.broker.metadata.image();
        fields.insert(NODES_TAG, json(&Vec::from_iter(image.nodes.iter())));
    }
    if request
        .unknown_tagged_fields
        .contains_key(&HIDDEN_TOPICS_TAG)
    {
        let image = ctx.broker.metadata.image();
        let who = ctx.client.identity();
        let hidden = image.topics.hidden().filter(|(_, deletion)| {
            would_allow(
                ctx.broker,
                &who,
                Operation::Describe,
                ResourceType::Topic,
                &deletion.name,
            )
        });
        let hidden = hidden.map(|(topic, deletion)| (topic.id, &topic.partitions, deletion));
        fields.insert(HIDDEN_TOPICS_TAG, json(&Vec::from_iter(hidden)));
    }
    if let Some(subject) = request.unknown_tagged_fields.get(&SAMPLES_TAG)
        && let Ok(subject) = serde_json::from_slice(subject)
        && may_see(ctx, &subject)
    {
        fields.insert(SAMPLES_TAG, json(&ctx.broker.last_hour.points(&subject)));
    }
    if request.unknown_tagged_fields.contains_key(&ARCHIVING_TAG) {
        fields.insert(ARCHIVING_TAG, json(&holds::archive_sample(ctx.broker)));
    }
    if let Some(topics) = request.unknown_tagged_fields.get(&TIERS_TAG)
        && let Ok(topics) = serde_json::from_slice::<BTreeSet<String>>(topics)
    {
        let is_wanted =
            |name: &str| topics.contains(name) && may_see(ctx, &Subject::Topic(name.into()));
        fields.insert(TIERS_TAG, json(&tier::replicas(ctx.broker, is_wanted)));
    }
    if let Some(repair) = request.unknown_tagged_fields.get(&REPAIR_TAG)
        && let Ok(repair) = serde_json::from_slice(repair)
    {
        fields.insert(REPAIR_TAG, json(&ctx.broker.tier.repair(repair)));
    }
    fields
}

fn may_see(ctx: &RequestContext<'_>, subject: &Subject) -> bool {
    let (kind, name) = match subject {
        Subject::Cluster => return true,
        Subject::Topic(name) | Subject::TopicInGroups(name, _) => (ResourceType::Topic, name),
        Subject::Group(name) | Subject::GroupInTopics(name, _) => (ResourceType::Group, name),
    };
    would_allow(
        ctx.broker,
        &ctx.client.identity(),
        Operation::Describe,
        kind,
        name,
    )
}

/// Builds the health report. Like DescribeLogDirs, it reveals topic names to any principal that may
/// describe the cluster.
fn report(ctx: &RequestContext<'_>) -> Report {
    let broker = ctx.broker;
    Report {
        node_id: broker.node_id.0,
        problems: problems(broker),
        hidden_topics: hidden_topics(broker, &ctx.client.identity()),
        losses: copies::missed_records(broker),
        restorable_ms: broker.replicas.hold.sample().restorable_ms,
    }
}

fn json(value: &impl serde::Serialize) -> Bytes {
    Bytes::from(serde_json::to_vec(value).expect("strings and integers always serialize to JSON"))
}

/// Checks that the request names this listener's type. As in Kafka, only a user who may alter the
/// cluster can list the controllers.
fn refusal(
    ctx: &RequestContext<'_>,
    is_controller: bool,
    wanted: i8,
) -> Option<(ErrorCode, String)> {
    let may_alter = || {
        let who = ctx.client.identity();
        allows(
            ctx.broker,
            &who,
            Operation::Alter,
            ResourceType::Cluster,
            CLUSTER,
            "list the controllers",
        )
    };
    let (own, wanted) = match (is_controller, wanted) {
        (true, _) if !may_alter() => {
            let message = "Cluster authorization failed. Listing the controllers needs ALTER.";
            return Some((ErrorCode::CLUSTER_AUTHORIZATION_FAILED, message.to_owned()));
        }
        (false, ENDPOINT_BROKER) | (true, ENDPOINT_CONTROLLER) => return None,
        (false, ENDPOINT_CONTROLLER) => ("BROKER", "CONTROLLER"),
        (true, ENDPOINT_BROKER) => ("CONTROLLER", "BROKER"),
        (_, other) => {
            let message = format!("Unsupported endpoint type {other}");
            return Some((ErrorCode::UNSUPPORTED_ENDPOINT_TYPE, message));
        }
    };
    let message = format!(
        "The request was sent to an endpoint of type {own}, but we wanted an endpoint of type \
         {wanted}"
    );
    Some((ErrorCode::MISMATCHED_ENDPOINT_TYPE, message))
}

#[cfg(test)]
mod tests;
