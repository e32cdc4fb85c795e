//! The cluster overview: the health status with its reasons, the brokers, and this broker's
//! clients.

use axum::Json;
use ottla_broker::observe::clients::ClientReport;
use ottla_client::health::{Findings, find_problems};
use ottla_protocol::health::{Problem, Severity};
use schemars::JsonSchema;
use serde::Serialize;

use super::health::NAMED_MAX;
use crate::problem::Answer;
use crate::session::UserSession;

#[derive(Serialize, JsonSchema)]
pub(crate) struct Overview {
    /// `healthy`; `degraded`, with reasons; `unavailable` if a partition or the metadata quorum has
    /// no leader; `unknown` if a broker does not respond or may have stale metadata.
    verdict: &'static str,
    reasons: Vec<String>,
    /// The reasons in detail, followed by the remarks. Each has `id`, `severity`, `node`, `cause`,
    /// `next`, `count` and `of`.
    #[schemars(with = "Vec<serde_json::Map<String, serde_json::Value>>")]
    problems: Vec<Problem>,
    cluster_id: String,
    /// The broker that served this request.
    node_id: i32,
    version: &'static str,
    /// The active controller.
    controller: Option<i32>,
    /// The number of topics. This count and `partitions` include internal topics.
    topics: usize,
    partitions: usize,
    brokers: Vec<BrokerRow>,
    /// The traffic of the broker that served this request, since it started.
    traffic: Traffic,
}

#[derive(Serialize, JsonSchema)]
struct BrokerRow {
    id: i32,
    /// The address of the broker's first listener.
    address: String,
    alive: bool,
    /// Whether the node is a voter in the metadata quorum.
    voter: bool,
    /// The number of partitions that the broker leads.
    leaders: usize,
    /// The number of partitions with a replica on the broker.
    replicas: usize,
    /// The number of those replicas that are in the ISR.
    in_sync: usize,
}

#[derive(Default, Serialize, JsonSchema)]
struct Traffic {
    records_in: u64,
    bytes_in: u64,
    records_out: u64,
    bytes_out: u64,
}

pub(crate) async fn overview(node: UserSession) -> Answer<Json<Overview>> {
    let shared = node.clone();
    node.ask(move |cluster| build_overview(&shared, find_problems(cluster)?).map(Json))
        .await
}

fn build_overview(node: &UserSession, findings: Findings) -> Answer<Overview> {
    let broker = node.broker()?;
    let observation = node.observation();
    let image = broker.metadata.image();
    let quorum = broker.controller.quorum();
    let partitions = || image.topics.iter().flat_map(|topic| &topic.partitions);
    let brokers = observation.brokers.iter().map(|one| {
        let id = ottla_protocol::BrokerId(one.id);
        BrokerRow {
            id: one.id,
            address: one.address.clone(),
            alive: one.alive,
            voter: quorum.voters.iter().any(|voter| voter.id == id),
            leaders: partitions().filter(|one| one.leader == id).count(),
            replicas: partitions()
                .filter(|one| one.replicas.contains(&id))
                .count(),
            in_sync: partitions().filter(|one| one.isr.contains(&id)).count(),
        }
    });
    let mut traffic = Traffic::default();
    for partition in &observation.partitions {
        traffic.records_in += partition.counts.messages_in;
        traffic.bytes_in += partition.counts.bytes_in;
        traffic.records_out += partition.counts.messages_out;
        traffic.bytes_out += partition.counts.bytes_out;
    }
    Ok(Overview {
        verdict: match findings.worst() {
            None | Some(Severity::Remark) => "healthy",
            Some(Severity::Unknown) => "unknown",
            Some(Severity::Degraded) => "degraded",
            Some(Severity::Unavailable) => "unavailable",
        },
        reasons: Vec::from_iter(findings.problems.iter().map(|one| one.summary(NAMED_MAX))),
        problems: [findings.problems, findings.remarks].concat(),
        cluster_id: image.cluster_id.to_string(),
        node_id: broker.node_id.0,
        version: env!("CARGO_PKG_VERSION"),
        controller: quorum.leader.map(|leader| leader.0),
        topics: image.topics.iter().count(),
        partitions: partitions().count(),
        brokers: brokers.collect(),
        traffic,
    })
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Clients {
    node_id: i32,
    /// For each connection: `client_id`, `software`, `version`, `address`, `listener`,
    /// `connected_ms`, the counters `requests`, `received_bytes` and `sent_bytes`, and the
    /// `metrics` that the client last pushed.
    #[schemars(with = "Vec<serde_json::Map<String, serde_json::Value>>")]
    clients: Vec<ClientReport>,
}

pub(crate) async fn connected(node: UserSession) -> Answer<Json<Clients>> {
    let broker = node.broker()?;
    Ok(Json(Clients {
        node_id: broker.node_id.0,
        clients: broker.clients.reports(),
    }))
}
