//! Who answers on the routes of [`ROUTES`]. Each handler reads shared state, or leaves a wish, and
//! answers; none of them waits for the broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use ottla_metrics::{self as metrics, Detail, GroupBounds, LogDirSample, Observation, TextFormat};
use ottla_replica::cleaner::CompactRefused;
use ottla_replica::readiness::Phase;
use serde::Deserialize;
use serde_json::{Value, json};

use super::problem::Problem;
use super::table::{ROUTES, Route};
use super::{HttpState, Limits, process};
use ottla_broker::logging::{self, LogLevels};
use ottla_broker::observe::groups;
use ottla_broker::observe::report::{GroupReport, report};

/// No body of these routes is larger.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// So many damaged places are named one by one; the metric counts all of them.
const DAMAGE_SHOWN_MAX: usize = 100;

/// The paths, but the one that tells them.
fn paths() -> Vec<&'static str> {
    let mut paths: Vec<_> = ROUTES.iter().skip(1).map(|route| route.path).collect();
    paths.dedup();
    paths
}

pub(super) fn router(state: Arc<HttpState>) -> Router {
    let add = |router: Router<_>, route: &Route| router.route(route.path, (route.served_by)());
    ROUTES
        .iter()
        .fold(Router::new(), add)
        .fallback(not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::from_fn(refuse_announced_excess))
        .with_state(state)
}

/// A body that says it is too large is refused before anybody waits for it; one that does not say
/// is cut off by the limit while it is read.
async fn refuse_announced_excess(request: Request, next: Next) -> Response {
    let announced = request.headers().get(header::CONTENT_LENGTH);
    let announced = announced.and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
    if announced.is_some_and(|length| length > BODY_BYTES_MAX) {
        let detail = format!("the body is larger than {BODY_BYTES_MAX} bytes");
        return Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail).into_response();
    }
    next.run(request).await
}

pub(super) async fn index() -> Json<Value> {
    Json(json!({ "name": "ottla", "version": env!("CARGO_PKG_VERSION"), "paths": paths() }))
}

async fn not_found(uri: Uri) -> Problem {
    let paths = paths().join(", ");
    let detail = format!("nothing is served at {}; there is {paths}", uri.path());
    Problem::new(StatusCode::NOT_FOUND, detail)
}

async fn method_not_allowed(method: Method, uri: Uri) -> Problem {
    let detail = format!("{method} is not served at {}", uri.path());
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, detail)
}

/// The process runs and answers; nothing more.
pub(super) async fn live() -> Json<Value> {
    Json(json!({ "status": "live" }))
}

/// 200 once Kafka clients are served, 503 with the progress before and after.
pub(super) async fn ready(State(state): State<Arc<HttpState>>) -> Response {
    let progress = state.readiness.progress();
    let is_ready = progress.phase == Phase::Ready;
    let dirs = match is_ready {
        true => state.observation().log_dirs,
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
    (status_of(is_ready), Json(body)).into_response()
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
pub(super) async fn health(State(state): State<Arc<HttpState>>) -> Response {
    let progress = state.readiness.progress();
    let is_ready = progress.phase == Phase::Ready;
    let mut reasons = Vec::new();
    if is_ready {
        reasons = reasons_to_worry(&state.observation());
    }
    let status = match (progress.phase, reasons.is_empty()) {
        (Phase::Ready, true) => "ok",
        (Phase::Ready, false) => "degraded",
        (Phase::Stopping, _) => "stopping",
        _ => "starting",
    };
    let body = json!({ "status": status, "phase": progress.phase, "reasons": reasons });
    (status_of(is_ready), Json(body)).into_response()
}

fn status_of(is_ready: bool) -> StatusCode {
    if is_ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

fn reasons_to_worry(observation: &Observation) -> Vec<String> {
    let count = |matches: &dyn Fn(&metrics::PartitionSample) -> bool| {
        observation
            .partitions
            .iter()
            .filter(|one| matches(one))
            .count()
    };
    let node_id = observation.node_id;
    let worries = [
        (count(&|one| one.leader < 0), "have no leader"),
        (
            count(&|one| one.leader == node_id && one.log.is_none()),
            "are offline here after a disk error; restart the broker once the disk is repaired",
        ),
        (
            count(&|one| one.in_sync_replicas < one.replicas),
            "have replicas that are not in sync",
        ),
    ];
    let worries = worries.into_iter().filter(|(count, _)| *count > 0);
    let worries = worries.map(|(count, what)| format!("{count} partition(s) {what}"));
    let dirs = observation.log_dirs.iter().filter_map(worry_about);
    let damaged = observation.damaged.iter().take(DAMAGE_SHOWN_MAX).cloned();
    dirs.chain(worries).chain(damaged).collect()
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

#[derive(Deserialize)]
pub(super) struct MetricsQuery {
    detail: Option<String>,
}

pub(super) async fn metrics_text(
    State(state): State<Arc<HttpState>>,
    headers: HeaderMap,
    Query(query): Query<MetricsQuery>,
) -> Result<Response, Problem> {
    let detail = match query.detail.as_deref() {
        None => Detail::UpTo(state.limits.partitions),
        Some("partition") => Detail::Partition,
        Some(other) => {
            let shown: String = other.chars().take(64).collect();
            let detail = format!("detail={shown} is not known; there is detail=partition");
            return Err(Problem::new(StatusCode::BAD_REQUEST, detail));
        }
    };
    let (counters, process) = (state.metrics.snapshot(), process::sample());
    let mut observation = state.observation();
    if let Some(broker) = state.broker() {
        observation.groups = groups::sample(&broker, bounds(detail, state.limits));
    }
    let mut text = metrics::render(&counters, &observation, process.as_ref(), detail);
    let accept = headers
        .get(header::ACCEPT)
        .and_then(|types| types.to_str().ok());
    let format = TextFormat::accepted(accept.unwrap_or_default());
    if format == TextFormat::Plain {
        text = metrics::plain(&text);
    }
    Ok(([(header::CONTENT_TYPE, format.content_type())], text).into_response())
}

fn bounds(detail: Detail, limits: Limits) -> GroupBounds {
    let (groups, offsets) = match detail {
        Detail::Partition => (usize::MAX, usize::MAX),
        Detail::UpTo(partitions) => (limits.groups, partitions),
    };
    GroupBounds { groups, offsets }
}

/// State, members, offsets, lag and the last rebalance of a group that this broker coordinates.
pub(super) async fn consumer_group(
    State(state): State<Arc<HttpState>>,
    Path(group): Path<String>,
) -> Result<Json<GroupReport>, Problem> {
    let Some(broker) = state.broker() else {
        let detail = "the broker is starting";
        return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail));
    };
    report(&broker, &group)
        .ok()
        .flatten()
        .map(Json)
        .ok_or_else(|| {
            let shown: String = group.chars().take(64).collect();
            let detail = format!("this broker coordinates no group {shown}");
            Problem::new(StatusCode::NOT_FOUND, detail)
        })
}

/// Has a topic compacted soon: 202 with how many partitions of it are here. The body is ignored.
pub(super) async fn compact(
    State(state): State<Arc<HttpState>>,
    Path(topic): Path<String>,
) -> Result<Response, Problem> {
    let compactor = state.compactor.get().filter(|_| state.readiness.is_ready());
    let Some(compactor) = compactor else {
        let detail = "the broker does not serve topics yet, or not any more";
        return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail));
    };
    match compactor(&topic) {
        Ok(partitions) => {
            let body = json!({ "topic": topic, "partitions": partitions, "status": "accepted" });
            Ok((StatusCode::ACCEPTED, Json(body)).into_response())
        }
        Err(refused) => {
            let status = match refused {
                CompactRefused::UnknownTopic => StatusCode::NOT_FOUND,
                CompactRefused::NotCompacted | CompactRefused::Disabled => StatusCode::CONFLICT,
            };
            let shown: String = topic.chars().take(255).collect();
            Err(Problem::new(
                status,
                format!("{shown} is not compacted: {refused}"),
            ))
        }
    }
}

pub(super) async fn log_levels() -> Json<BTreeMap<String, &'static str>> {
    Json(logging::levels().rows().into_iter().collect())
}

/// Sets the levels of the loggers named; null takes a logger's own level away. All or nothing.
pub(super) async fn set_log_levels(
    body: Result<Json<BTreeMap<String, Option<String>>>, JsonRejection>,
) -> Result<Json<BTreeMap<String, &'static str>>, Problem> {
    let Json(wanted) = body.map_err(|rejection| {
        let hint = "send {\"logger\": \"LEVEL\"} with content-type application/json";
        Problem::new(
            rejection.status(),
            format!("{}; {hint}", rejection.body_text()),
        )
    })?;
    change_levels(logging::levels(), &wanted)
        .map_err(|error| Problem::new(StatusCode::BAD_REQUEST, error.to_string()))?;
    Ok(log_levels().await)
}

fn change_levels(
    levels: &LogLevels,
    wanted: &BTreeMap<String, Option<String>>,
) -> Result<(), logging::LevelError> {
    for (logger, level) in wanted {
        levels.check(logger, level.as_deref().unwrap_or("INFO"))?;
    }
    for (logger, level) in wanted {
        match level {
            Some(level) => levels.set(logger, level)?,
            None => levels.unset(logger)?,
        }
    }
    Ok(())
}
