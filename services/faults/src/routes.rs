//! The HTTP routes below `/dev/`. `docs/use/faults.md` describes them.

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Path, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use ottla_client::error::ErrorKind;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::plan::Shared;
use crate::rule::{Rule, check_broker};

const BODY_BYTES_MAX: usize = 4096;
pub(crate) const RESET: &str = "/dev/reset";

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum BrokerAction {
    Stop,
    Kill,
    Start,
    Pause,
    Resume,
}

/// What the routes ask of the process that supervises the brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Broker(u16, BrokerAction),
    Reset,
}

pub struct Controls {
    /// An address for each broker, in the order of their ids, that bypasses the proxy. Without
    /// faults this is empty, and only a reset is served.
    pub direct: Vec<String>,
    pub can_reset: bool,
    /// Reports a rule that is cleared without having been applied.
    pub report_unused: fn(&Rule),
    /// Carries out an order, and blocks until it is complete.
    pub supervisor: Box<dyn Fn(Order) -> Result<(), String> + Send + Sync>,
}

struct Context {
    shared: Arc<Shared>,
    controls: Controls,
}

impl Context {
    fn brokers(&self) -> u16 {
        self.controls.direct.len() as u16
    }

    async fn order(self: &Arc<Self>, order: Order) -> Result<(), Problem> {
        let context = Arc::clone(self);
        let done = tokio::task::spawn_blocking(move || {
            let absent = &context.shared.absent;
            if let Order::Broker(id, action) = order
                && !action.leaves_running()
            {
                absent.lock().insert(id);
            }
            let result = (context.controls.supervisor)(order);
            match order {
                Order::Broker(id, BrokerAction::Start) => drop(absent.lock().remove(&id)),
                Order::Broker(id, BrokerAction::Resume) if result.is_ok() => {
                    absent.lock().remove(&id);
                }
                Order::Broker(..) => {}
                Order::Reset => absent.lock().clear(),
            }
            result
        });
        done.await.map_err(failed)?.map_err(failed)
    }
}

impl BrokerAction {
    fn leaves_running(self) -> bool {
        matches!(self, BrokerAction::Start | BrokerAction::Resume)
    }
}

type App = State<Arc<Context>>;
type Answer = Result<Json<Value>, Problem>;

struct Problem(StatusCode, String);

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body = json!({ "status": self.0.as_u16(), "detail": self.1 });
        let media = [(header::CONTENT_TYPE, "application/problem+json")];
        (self.0, media, Json(body)).into_response()
    }
}

fn invalid(why: impl ToString) -> Problem {
    Problem(StatusCode::BAD_REQUEST, why.to_string())
}

fn failed(why: impl ToString) -> Problem {
    Problem(StatusCode::BAD_GATEWAY, why.to_string())
}

pub(crate) fn router(shared: Arc<Shared>, controls: Controls) -> Router {
    let routes = "the routes are /dev/reset and, with --faults, /dev/faults, \
        /dev/groups/GROUP/rebalance and /dev/brokers/ID/ACTION";
    let mut router = Router::new().route(RESET, post(reset));
    if !controls.direct.is_empty() {
        router = router
            .route("/dev/faults", get(list).post(add).delete(clear))
            .route("/dev/groups/{group}/rebalance", post(rebalance))
            .route("/dev/brokers/{id}/{action}", post(control));
    }
    router
        .fallback(async move || Problem(StatusCode::NOT_FOUND, routes.to_owned()))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(from_fn(admit))
        .with_state(Arc::new(Context { shared, controls }))
}

async fn admit(request: Request, next: Next) -> Result<Response, Problem> {
    // Otherwise any page that the developer opens could stop a broker.
    if request.headers().contains_key(header::ORIGIN) {
        let why = "a web page may not use these routes";
        return Err(Problem(StatusCode::FORBIDDEN, why.to_owned()));
    }
    // `dry_run` must not be ignored.
    if request.uri().query().is_some() {
        return Err(invalid("these routes take no query"));
    }
    Ok(next.run(request).await)
}

async fn list(app: App) -> Json<Value> {
    Json(json!(app.shared.rules.list()))
}

async fn clear(app: App) -> Json<Value> {
    Json(json!(app.shared.rules.clear(app.controls.report_unused)))
}

async fn add(app: App, body: Bytes) -> Answer {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&body);
    let rule = serde_json::from_slice::<Rule>(body);
    let rule = rule.map_err(|error| invalid(format!("the body is not a rule in JSON: {error}")))?;
    rule.check(app.brokers()).map_err(invalid)?;
    Ok(Json(json!(app.shared.rules.add(rule).map_err(invalid)?)))
}

async fn rebalance(app: App, Path(group): Path<String>) -> Answer {
    let work = move || crate::rebalance::rebalance(app.controls.direct.clone(), &group);
    match tokio::task::spawn_blocking(work).await.map_err(failed)? {
        Ok(members) => Ok(Json(json!({ "members": members }))),
        Err(error) => Err(match error.kind {
            ErrorKind::NotFound | ErrorKind::InvalidInput => invalid(error.what),
            _ => failed(error.what),
        }),
    }
}

async fn control(app: App, Path((id, action)): Path<(u16, BrokerAction)>) -> Answer {
    check_broker(id, app.brokers()).map_err(invalid)?;
    app.order(Order::Broker(id, action)).await?;
    Ok(Json(
        json!({ "broker": id, "running": action.leaves_running() }),
    ))
}

async fn reset(app: App) -> Answer {
    if !app.controls.can_reset {
        return Err(invalid(
            "a reset needs `ottla dev --memory`, without --demo",
        ));
    }
    app.order(Order::Reset).await?;
    Ok(Json(json!({ "reset": true })))
}
