//! The reading half of Iceberg's REST catalog API, under [`PREFIX`]. Its one namespace has the
//! tables of the topics. Iceberg's specification describes the routes, so they are not part of our
//! OpenAPI document.
//!
//! An answer has metadata only. Engines read the files with credentials of their own.

mod refusal;
mod tables;

use axum::http::{Method, StatusCode, Uri};
use axum::response::IntoResponse as _;
use axum::{Json, Router};
use schemars::SchemaGenerator;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::app::App;
use crate::input::{Path, Query};
use crate::methods::{get, head};
use crate::middleware;
use crate::problem::Answer;
use crate::route::{Api, JSON, route};
use refusal::{Refusal, Reply};

pub(crate) const PREFIX: &str = "/iceberg";
const NAMESPACE: &str = "ottla";

const NAMESPACE_PATH: &str = "/namespaces/{namespace}";
const TABLE_PATH: &str = "/namespaces/{namespace}/tables/{table}";

static API: Api = Api {
    title: "Ottla's Iceberg catalog",
    address: "localhost:8080/iceberg/v1",
    routes: &[
        route("GET", "/config", || get(config)),
        route("GET", "/namespaces", || get(namespaces)),
        route("GET", NAMESPACE_PATH, || get(namespace)),
        route("HEAD", NAMESPACE_PATH, || head(namespace_exists)),
        route("GET", "/namespaces/{namespace}/tables", || {
            get(tables::list)
        }),
        route("GET", TABLE_PATH, || get(tables::load)),
        route("HEAD", TABLE_PATH, || head(tables::exists)),
    ],
    answers_of_all: &[],
    error_media: JSON,
    error: SchemaGenerator::subschema_for::<Refusal>,
    refuse: |problem| Refusal::from(problem).into_response(),
};

pub(crate) fn routes(app: &App) -> Router<App> {
    let mut router = Router::new();
    for route in API.routes {
        let path = format!("{PREFIX}/v1{}", route.path);
        router = router.route(&path, middleware::wrap(app, &API, route));
    }
    router.method_not_allowed_fallback(not_served)
}

pub(crate) async fn not_served(method: Method, uri: Uri) -> Refusal {
    let path = uri.path();
    if method.is_safe() {
        let message = format!("The catalog serves nothing at {path}; its URL ends with {PREFIX}");
        return Refusal::new(StatusCode::NOT_FOUND, "NotFoundException", message);
    }
    let message = match path.ends_with("/oauth/tokens") {
        true => "The catalog issues no tokens; send a token of your OAuth server, or a password",
        false => "The catalog is read-only; a table changes with the records of its topic",
    };
    let kind = "UnsupportedOperationException";
    Refusal::new(StatusCode::METHOD_NOT_ALLOWED, kind, message.to_owned())
}

/// Clients use only the listed endpoints, so they neither write nor report metrics.
async fn config() -> Json<Value> {
    let routes = API.routes.iter().filter(|route| route.path != "/config");
    let endpoints = routes.map(|route| format!("{} /v1/{{prefix}}{}", route.method, route.path));
    Json(json!({"defaults": {}, "overrides": {}, "endpoints": Vec::from_iter(endpoints)}))
}

#[derive(Deserialize)]
struct Parent {
    #[serde(default)]
    parent: String,
}

async fn namespaces(query: Answer<Query<Parent>>) -> Reply<Json<Value>> {
    let Query(Parent { parent }) = query?;
    if parent.is_empty() {
        return Ok(Json(json!({"namespaces": [[NAMESPACE]]})));
    }
    check_namespace(&parent)?;
    Ok(Json(json!({"namespaces": []})))
}

async fn namespace(name: Answer<Path<String>>) -> Reply<Json<Value>> {
    check_namespace(&name?.0)?;
    Ok(Json(json!({"namespace": [NAMESPACE], "properties": {}})))
}

async fn namespace_exists(Path(name): Path<String>) -> Reply<StatusCode> {
    check_namespace(&name).map(|()| StatusCode::NO_CONTENT)
}

fn check_namespace(name: &str) -> Reply<()> {
    if name == NAMESPACE {
        return Ok(());
    }
    let message = format!("There is no namespace {name:?}; the tables are in {NAMESPACE}");
    let kind = "NoSuchNamespaceException";
    Err(Refusal::new(StatusCode::NOT_FOUND, kind, message))
}
