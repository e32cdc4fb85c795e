//! The checks that every request passes before its handler: origin, size limit, authentication and
//! authorization. The common response headers are also set here.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use axum::body::HttpBody as _;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::MethodRouter;
use ottla_broker::observe::panics;
use ottla_security::acl::{CLUSTER, ResourceType};
use ottla_security::{Identity, Secret};

use crate::app::App;
use crate::change::{refuse_dry_run, refuse_dry_run_in_body};
use crate::connections::Peer;
use crate::cookies::Cookies;
use crate::guard::{self, Access};
use crate::input::{Text, too_large};
use crate::limits::RESERVED_CONNECTIONS;
use crate::login::{KeptLogin, Login, Logins, identify};
use crate::problem::{Answer, Problem};
use crate::route::{Api, Right, Route};
use crate::session::{ByCookie, Unauthenticated, UserSession};
use crate::state::Node;

/// Request headers that are copied to the response, so that clients can correlate the two.
const ECHOED: [HeaderName; 2] = [
    HeaderName::from_static("x-request-id"),
    HeaderName::from_static("traceparent"),
];

/// A page sends this header to keep the browser from showing its own password prompt.
const REQUESTED_WITH: HeaderName = HeaderName::from_static("x-requested-with");

/// The route that the middleware wraps, and the state that it needs to check a request.
struct Context {
    node: Arc<Node>,
    logins: Arc<Logins>,
    cookies: Arc<Cookies>,
    api: &'static Api,
    route: &'static Route,
}

/// The handler of `route`, wrapped in the middleware.
pub(crate) fn wrap(app: &App, api: &'static Api, route: &'static Route) -> MethodRouter<App> {
    let context = Context {
        node: Arc::clone(&app.node),
        logins: Arc::clone(&app.logins),
        cookies: Arc::clone(&app.cookies),
        api,
        route,
    };
    (route.served_by)().route_layer(middleware::from_fn_with_state(Arc::new(context), handle))
}

async fn handle(
    State(context): State<Arc<Context>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    let Context { node, route, .. } = &*context;
    let echoed = ECHOED.map(|name| Some((name.clone(), request.headers().get(name)?.clone())));
    let has_login_page = request.headers().contains_key(REQUESTED_WITH)
        || context.cookies.is_sent(request.headers());
    let answered = panics::catch_async(async {
        admit(node, route, &peer, &request)?;
        let login = authenticate(&context, &peer, &mut request).await?;
        if route.has_dry_run() {
            request.extensions_mut().insert::<&'static Route>(route);
        } else if !route.only_reads() || route.access == Access::ChangingGet {
            refuse_dry_run(request.uri())?;
            // The body of a POST may be large, or a record, so its handler checks it.
            if matches!(route.method, "PUT" | "DELETE") {
                let body = std::mem::take(request.body_mut());
                let body = Text::read(body, route.body_bytes_max, node).await?;
                refuse_dry_run_in_body(&body.utf8)?;
                *request.body_mut() = body.utf8.into();
            }
        }
        let _held_until_answered = peer.unanswered.upgrade();
        let Some(login) = login else {
            return Ok(next.run(request).await);
        };
        // A request that waits for records must not outlast its user.
        tokio::select! {
            biased;
            problem = login.revocation() => Err(problem),
            response = next.run(request) => Ok(response),
        }
    });
    let answer = answered.await.unwrap_or_else(|| Err(Problem::internal()));
    let mut response = answer.unwrap_or_else(context.api.refuse);
    let headers = response.headers_mut();
    headers.extend(echoed.into_iter().flatten());
    if has_login_page {
        headers.remove(header::WWW_AUTHENTICATE);
    }
    // A browser must neither interpret a record as a page or a script, nor serve it from a cache.
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if node.connections.available_permits() < RESERVED_CONNECTIONS {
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
    // A HEAD request would consume records without returning them.
    if route.access == Access::ChangingGet && request.method() == Method::HEAD {
        return Err(Problem::not_allowed(request.method(), request.uri()));
    }
    // Reject a body that is declared too large without reading it. A body of undeclared length is
    // cut off at the limit while it is read.
    if request.body().size_hint().lower() > route.body_bytes_max as u64 {
        return Err(too_large(route.body_bytes_max));
    }
    Ok(())
}

/// Authenticates and authorizes the request, and attaches the [`UserSession`] for the handler.
async fn authenticate(
    context: &Context,
    peer: &Peer,
    request: &mut Request,
) -> Answer<Option<Arc<Login>>> {
    let Context {
        node,
        route,
        cookies,
        ..
    } = context;
    let header = request.headers_mut().remove(header::AUTHORIZATION);
    let of_cookie = header
        .is_none()
        .then(|| cookies.login(request.headers(), Instant::now()))
        .flatten();
    if of_cookie.is_some() {
        request.extensions_mut().insert(ByCookie);
    }
    let has_credentials = header.is_some() || of_cookie.is_some();
    match route.right {
        Right::Open => return Ok(None),
        Right::InPart(_) if !node.config.http_needs_login() => return Ok(None),
        Right::InPart(_) if !has_credentials || node.must_be_ready().is_err() => {
            request.extensions_mut().insert(Unauthenticated);
            return Ok(None);
        }
        _ => {}
    }
    let host = peer.address.ip();
    let login = match of_cookie {
        Some(login) => continue_session(context, request.headers(), login, host).await?,
        None => {
            let header = header.map(|header| Secret::new(header.as_bytes()));
            identify(node, &context.logins, header, host).await?
        }
    };
    let session = UserSession {
        user: login
            .as_ref()
            .map(|it| Identity::new(it.user.principal.clone(), host)),
        login: login.clone().map(KeptLogin::new),
        action: format!("{} {}", request.method(), request.uri().path()).into(),
        node: Arc::clone(node),
    };
    if let Right::OnCluster(operation) | Right::InPart(operation) = route.right {
        session.must_be_allowed(operation, ResourceType::Cluster, CLUSTER)?;
    }
    request.extensions_mut().insert(session);
    Ok(login)
}

/// Returns the login of a console session, and ends the session if that is no longer valid.
async fn continue_session(
    context: &Context,
    headers: &HeaderMap,
    login: Arc<Login>,
    host: IpAddr,
) -> Answer<Option<Arc<Login>>> {
    context.node.must_be_ready()?;
    let checked = match login.must_not_be_revoked() {
        Err(problem) => Err(problem),
        Ok(()) if login.is_due() == Some(false) => return Ok(Some(login)),
        Ok(()) => {
            identify(
                &context.node,
                &context.logins,
                Some(login.header.clone()),
                host,
            )
            .await
        }
    };
    match &checked {
        Ok(Some(login)) => context.cookies.renew(headers, login),
        Err(problem) if problem.status == 401 => drop(context.cookies.end(headers)),
        _ => {}
    }
    checked
}
