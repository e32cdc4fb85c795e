//! How this node is: for probes, and for people. Nothing here asks another node.

use axum::Json;
use axum::http::StatusCode;
use ottla_metrics::{LogDirSample, Observation, PartitionSample};
use ottla_replica::readiness::Phase;
use serde_json::{Value, json};

use crate::state::This;

/// So many damaged places are named one by one; the metric counts all of them.
const DAMAGE_SHOWN_MAX: usize = 100;

/// The process runs and answers; nothing more.
pub(crate) async fn live() -> Json<Value> {
    Json(json!({ "status": "live" }))
}

/// 200 once Kafka clients are served, 503 with the progress before and after.
pub(crate) async fn ready(node: This) -> (StatusCode, Json<Value>) {
    let progress = node.readiness.progress();
    let is_ready = progress.phase == Phase::Ready;
    let dirs = match is_ready {
        true => node.observation().log_dirs,
        false => Vec::new(),
    };
    let body = json!({
        "status": if is_ready { "ready" } else { "not ready" },
        "phase": progress.phase,
        "recovery": {
            "logs_total": progress.logs_total,
            "logs_recovered": progress.logs_recovered,
            "scanned_bytes": progress.scanned_bytes,
        },
        "log_dirs": dirs.iter().map(log_dir).collect::<Vec<_>>(),
    });
    (status_of(is_ready), Json(body))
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

/// As `/ready`, with reasons when something is wrong; a broker that serves some partitions but not
/// all is degraded, and still answers 200.
pub(crate) async fn health(node: This) -> (StatusCode, Json<Value>) {
    let progress = node.readiness.progress();
    let is_ready = progress.phase == Phase::Ready;
    let mut reasons = Vec::new();
    if is_ready {
        reasons = reasons_to_worry(&node.observation());
    }
    let status = match (progress.phase, reasons.is_empty()) {
        (Phase::Ready, true) => "ok",
        (Phase::Ready, false) => "degraded",
        (Phase::Stopping, _) => "stopping",
        _ => "starting",
    };
    let body = json!({ "status": status, "phase": progress.phase, "reasons": reasons });
    (status_of(is_ready), Json(body))
}

fn status_of(is_ready: bool) -> StatusCode {
    if is_ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

fn reasons_to_worry(observation: &Observation) -> Vec<String> {
    let mut reasons = own_worries(observation);
    reasons.extend(partitions(observation, "have no leader", |one| {
        one.leader < 0
    }));
    let is_behind = |one: &PartitionSample| one.in_sync_replicas < one.replicas;
    reasons.extend(partitions(
        observation,
        "have replicas that are not in sync",
        is_behind,
    ));
    reasons
}

/// What only this node knows: the state of its disks.
pub(super) fn own_worries(observation: &Observation) -> Vec<String> {
    let offline = partitions(
        observation,
        "are offline here after a disk error; restart the broker once the disk is repaired",
        |one| one.leader == observation.node_id && one.log.is_none(),
    );
    let dirs = observation.log_dirs.iter().filter_map(worry_about);
    let damaged = observation.damaged.iter().take(DAMAGE_SHOWN_MAX).cloned();
    dirs.chain(offline).chain(damaged).collect()
}

fn partitions(
    observation: &Observation,
    what: &str,
    concerned: impl Fn(&PartitionSample) -> bool,
) -> Option<String> {
    let count = observation
        .partitions
        .iter()
        .filter(|one| concerned(one))
        .count();
    (count > 0).then(|| format!("{count} partition(s) {what}"))
}

fn worry_about(dir: &LogDirSample) -> Option<String> {
    let what = match (dir.state, &dir.failure) {
        (_, Some(why)) => format!("is offline: {why}"),
        ("low", _) => "has little room on its disk".to_owned(),
        ("full", _) => "has a full disk: records and new topics are refused".to_owned(),
        ("read-only", _) => "is read-only: records are refused".to_owned(),
        _ => return None,
    };
    Some(format!("log directory {} {what}", dir.path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_that_is_led_here_without_its_log_is_a_reason_to_worry() {
        let offline = PartitionSample {
            topic: "t".into(),
            partition: 0,
            leader: 1,
            preferred_leader: 1,
            replicas: 1,
            in_sync_replicas: 1,
            min_insync_replicas: 1,
            log: None,
            followers: Vec::new(),
            counts: ottla_metrics::PartitionCounts::default(),
        };
        let seen_by = |node_id| Observation {
            node_id,
            partitions: vec![offline.clone()],
            ..Observation::default()
        };
        assert!(reasons_to_worry(&seen_by(1))[0].starts_with("1 partition(s) are offline here"));
        assert!(reasons_to_worry(&seen_by(2)).is_empty());
    }
}
