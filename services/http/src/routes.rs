//! Who answers on the routes of [`ROUTES`], by subject, and what every request passes first.

pub(crate) mod cluster;
pub(crate) mod configs;
pub(crate) mod consume;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod logs;
pub(crate) mod metrics;
pub(crate) mod produce;
pub(crate) mod records;
pub(crate) mod state;
pub(crate) mod topics;

use std::sync::Arc;

use axum::Router;
use axum::body::HttpBody as _;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::MethodRouter;
use ottla_broker::panics;
use ottla_security::acl::{CLUSTER, ResourceType};

use crate::connections::{PASSING_PLACES, Peer};
use crate::guard::{self, Access};
use crate::input::too_large;
use crate::login::identify;
use crate::problem::{Answer, Problem};
use crate::registry;
use crate::state::Node;
use crate::table::{API, Api, ROUTES, Right, Route};
use crate::visit::{Stranger, Visit};

/// Clients find their requests again by these.
const ECHOED: [HeaderName; 2] = [
    HeaderName::from_static("x-request-id"),
    HeaderName::from_static("traceparent"),
];
const SEE_DOCS: &str = "GET /docs shows the routes; probes and scrapers want /ready and /metrics";

pub(crate) fn router(node: &Arc<Node>) -> Router {
    let add = |router: Router<_>, route: &'static Route| {
        let served = behind_door(node, &API, route);
        // A key may be empty, and a parameter of a path may not.
        let router = match route.path.contains("/keys/{key}") {
            true => router.route(&route.path.replace("{key}", ""), served.clone()),
            false => router,
        };
        router.route(route.path, served)
    };
    let unknown = async |uri: Uri| match uri.path().starts_with(registry::PREFIX) {
        true => registry::not_found(uri).await.into_response(),
        false => not_found(uri.path()).into_response(),
    };
    ROUTES
        .iter()
        .fold(Router::new(), add)
        .method_not_allowed_fallback(async |method: Method, uri: Uri| not_allowed(&method, &uri))
        .merge(registry::routes(node, registry::PREFIX))
        .fallback(unknown)
        .with_state(Arc::clone(node))
}

pub(crate) fn behind_door(
    node: &Arc<Node>,
    api: &'static Api,
    route: &'static Route,
) -> MethodRouter<Arc<Node>> {
    let door = middleware::from_fn_with_state((Arc::clone(node), api, route), door);
    (route.served_by)().route_layer(door)
}

async fn door(
    State((node, api, route)): State<(Arc<Node>, &'static Api, &'static Route)>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    let echoed = ECHOED.map(|name| Some((name.clone(), request.headers().get(name)?.clone())));
    let answered = panics::catch_async(async {
        admit(&node, route, &peer, &request)?;
        receive(&node, route, &peer, &mut request).await?;
        let _held_until_answered = peer.unanswered.upgrade();
        Ok(next.run(request).await)
    });
    let answer = answered.await.unwrap_or_else(|| Err(Problem::defect()));
    let mut response = answer.unwrap_or_else(api.refuse);
    let headers = response.headers_mut();
    headers.extend(echoed.into_iter().flatten());
    // A record must not be taken for a page or a script, nor be shown again from a cache.
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if node.connections.available_permits() < PASSING_PLACES {
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

fn admit(node: &Node, route: &Route, peer: &Peer, request: &Request) -> Answer<()> {
    guard::admit_address(route.access, peer.address.ip(), &node.config)?;
    guard::admit(
        route.access,
        request.method(),
        request.headers(),
        &node.config,
    )?;
    // It would take records and show none.
    if route.access == Access::ChangingGet && request.method() == Method::HEAD {
        return Err(not_allowed(request.method(), request.uri()));
    }
    // Nobody waits for a body that says it is too large; one that does not say is cut off.
    if request.body().size_hint().lower() > route.body_bytes_max as u64 {
        return Err(too_large(route.body_bytes_max));
    }
    Ok(())
}

/// Hands the route its [`Visit`].
async fn receive(
    node: &Arc<Node>,
    route: &Route,
    peer: &Peer,
    request: &mut Request,
) -> Answer<()> {
    let given = request.headers_mut().remove(header::AUTHORIZATION);
    match route.right {
        Right::Open => return Ok(()),
        Right::InPart(_) if !node.config.http_needs_login() => return Ok(()),
        Right::InPart(_) if given.is_none() || node.must_be_ready().is_err() => {
            request.extensions_mut().insert(Stranger);
            return Ok(());
        }
        _ => {}
    }
    let visit = Visit {
        user: identify(node, given, peer.address.ip()).await?,
        node: Arc::clone(node),
    };
    if let Right::OnCluster(operation) | Right::InPart(operation) = route.right {
        visit.must_be_allowed(operation, ResourceType::Cluster, CLUSTER)?;
    }
    request.extensions_mut().insert(visit);
    Ok(())
}

pub(crate) fn not_found(path: &str) -> Problem {
    let hint = match path.starts_with("/state/") && path.contains("/keys/") {
        true => "a slash in a key is written %2F",
        false => SEE_DOCS,
    };
    Problem::new(
        StatusCode::NOT_FOUND,
        "E1602",
        format!("nothing is served at {path}"),
        hint,
    )
}

fn not_allowed(method: &Method, uri: &Uri) -> Problem {
    let detail = format!("{method} is not served at {}", uri.path());
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, "E1602", detail, SEE_DOCS)
}
