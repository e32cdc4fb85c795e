//! The health of this node, for probes and for operators. These routes never contact another node.

use std::sync::atomic::Ordering::Relaxed;

use axum::Json;
use axum::http::StatusCode;
use ottla_broker::broker::Broker;
use ottla_broker::observe::{self, problems::problems};
use ottla_controller::image::PartitionImage;
use ottla_metrics::LogDirSample;
use ottla_protocol::health::{self, Kind, Problem};
use ottla_protocol::types::BrokerId;
use ottla_replica::readiness::Phase;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::input::Query;
use crate::state::{Node, NodeExtractor};

/// The maximum number of partitions, brokers or files that a reason names.
pub(super) const NAMED_MAX: usize = 10;
/// If HTTP requires a login, this unauthenticated route includes names only for these kinds of
/// problems. The other kinds would reveal topic names.
const NAMED_TO_ALL: [Kind; 9] = [
    health::VOTERS_BEHIND,
    health::BROKERS_FENCED,
    health::LOG_DIR_OFFLINE,
    health::LOG_DIR_HUNG,
    health::LOG_DIR_READ_ONLY,
    health::LOG_DIR_FULL,
    health::LOG_DIR_LOW,
    health::LOG_DIR_SLOW,
    health::SEGMENTS_DAMAGED,
];

/// Reports only that the process is running and responding.
pub(crate) async fn live() -> Json<Value> {
    Json(json!({ "status": "live" }))
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct ReadyOptions {
    /// Also waits until the broker has rejoined its ISRs since it started. Partitions without a
    /// leader and replicas that are being added do not count.
    #[serde(default)]
    in_sync: bool,
}

/// Returns 200 while Kafka clients are served. During startup and shutdown, returns 503 with the
/// progress.
pub(crate) async fn ready(
    node: NodeExtractor,
    Query(options): Query<ReadyOptions>,
) -> (StatusCode, Json<Value>) {
    let progress = node.readiness.progress();
    let is_ready = progress.phase == Phase::Ready;
    let broker = node.broker().ok().filter(|_| is_ready);
    let asked = broker.as_ref().filter(|_| options.in_sync);
    let awaited = asked.map(|broker| awaited_replicas(&node, broker));
    let is_ready = is_ready && awaited.unwrap_or(0) == 0;
    let dirs = broker.map_or_else(Vec::new, |broker| observe::log_dirs(&broker));
    let mut body = json!({
        "status": if is_ready { "ready" } else { "not ready" },
        "phase": progress.phase,
        "recovery": {
            "logs_total": progress.logs_total,
            "logs_recovered": progress.logs_recovered,
            "scanned_bytes": progress.scanned_bytes,
        },
        "log_dirs": dirs.iter().map(log_dir).collect::<Vec<_>>(),
    });
    if let Some(count) = awaited {
        body["awaited_replicas"] = json!(count);
    }
    (status_of(is_ready), Json(body))
}

/// Counts the replicas that have yet to rejoin their ISR. Once there are none, the count stays 0,
/// because a broker that lags later must not be taken away from its clients.
fn awaited_replicas(node: &Node, broker: &Broker) -> usize {
    if node.has_rejoined.load(Relaxed) {
        return 0;
    }
    let image = broker.metadata.image();
    let partitions = image.topics.iter().flat_map(|it| it.partitions.iter());
    let count = partitions.filter(|it| awaits(it, broker.node_id)).count();
    node.has_rejoined.fetch_or(count == 0, Relaxed);
    count
}

fn awaits(partition: &PartitionImage, broker: BrokerId) -> bool {
    partition.leader != BrokerId::NONE
        && partition.replicas.contains(&broker)
        && !partition.isr.contains(&broker)
        && !partition.adding.contains(&broker)
}

fn log_dir(dir: &LogDirSample) -> Value {
    json!({
        "path": &*dir.path,
        "state": dir.state,
        "reason": dir.failure,
        "partitions": dir.partitions,
        "free_bytes": dir.free_bytes,
        "total_bytes": dir.total_bytes,
    })
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct Options {
    /// Leaves the problems of backups, links, tables and tiers out of `status` and `reasons`.
    #[serde(default)]
    ignore_copies: bool,
}

/// Like `/ready`, with the reasons if something is wrong. A broker that serves only some of its
/// partitions is degraded, and still returns 200.
pub(crate) async fn health(
    node: NodeExtractor,
    Query(options): Query<Options>,
) -> (StatusCode, Json<Value>) {
    let progress = node.readiness.progress();
    let is_ready = progress.phase == Phase::Ready;
    let broker = node.broker().ok().filter(|_| is_ready);
    let mut problems = broker.map_or_else(Vec::new, |broker| problems(&broker));
    if node.config.http_needs_login() {
        problems.iter_mut().for_each(hide_topics);
    }
    let reasons = problems.iter().filter(|problem| !problem.is_remark());
    let reasons = reasons.filter(|problem| !(options.ignore_copies && problem.is_about_copies()));
    let reasons: Vec<String> = reasons.map(|problem| problem.summary(NAMED_MAX)).collect();
    let status = match (progress.phase, reasons.is_empty()) {
        (Phase::Ready, true) => "ok",
        (Phase::Ready, false) => "degraded",
        (Phase::Stopping, _) => "stopping",
        _ => "starting",
    };
    let mut body = json!({ "status": status, "phase": progress.phase, "reasons": reasons });
    if !problems.is_empty() {
        body["problems"] = json!(problems);
    }
    (status_of(is_ready), Json(body))
}

fn status_of(is_ready: bool) -> StatusCode {
    if is_ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

fn hide_topics(problem: &mut Problem) {
    if !NAMED_TO_ALL.iter().any(|kind| problem.is(*kind)) {
        problem.of.clear();
    }
    // The hint of a failure may name a topic or a store.
    if let Some(kind) = health::COPY_KINDS.iter().find(|kind| problem.is(**kind)) {
        kind.next.clone_into(&mut problem.next);
    }
}

#[cfg(test)]
mod tests {
    use ottla_controller::record::PartitionEpoch;
    use ottla_protocol::types::LeaderEpoch;

    use super::*;

    #[test]
    fn only_an_established_replica_of_a_partition_with_a_leader_is_awaited() {
        let mut partition = PartitionImage {
            replicas: [1, 2, 3].map(BrokerId).to_vec(),
            isr: vec![BrokerId(1)],
            elr: Vec::new(),
            adding: vec![BrokerId(3)],
            removing: Vec::new(),
            leader: BrokerId(1),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
            tier: None,
            deleted_records: None,
            truncation: None,
        };
        let awaited = [1, 2, 3, 4].map(|id| awaits(&partition, BrokerId(id)));
        assert_eq!(awaited, [false, true, false, false]);
        partition.leader = BrokerId::NONE;
        assert!(!awaits(&partition, BrokerId(2)));
    }

    #[test]
    fn without_a_login_partitions_are_counted_and_only_brokers_are_named() {
        let shown = |kind: Kind| {
            let mut problem = kind.of(["name".to_owned()]).unwrap();
            hide_topics(&mut problem);
            (problem.count, problem.of.len())
        };
        assert_eq!(shown(health::PARTITIONS_OFFLINE), (1, 0));
        assert_eq!(shown(health::RECORDS_QUARANTINED), (1, 0));
        assert_eq!(shown(health::BROKERS_FENCED), (1, 1));
    }

    #[test]
    fn without_a_login_the_problem_of_a_copy_names_neither_its_topic_nor_its_store() {
        let mut problem = health::TABLES_FAILING.of(["secret".to_owned()]).unwrap();
        problem.next = "mount /secret".to_owned();
        hide_topics(&mut problem);
        assert!(!json!(problem).to_string().contains("secret"));
        assert_eq!(problem.next, health::TABLES_FAILING.next);
    }
}
