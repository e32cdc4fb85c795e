//! Logs in and out, and tells users who they are and what they may do.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_broker::security::authorize::would_allow;
use ottla_protocol::topic_name::own_contents;
use ottla_security::acl::{CLUSTER, Operation, ResourceType};
use ottla_security::{Identity, Secret};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::change::{Change, NoInputs};
use crate::connections::Peer;
use crate::cookies::Cookies;
use crate::input::{Body, Query};
use crate::login::{Logins, identify};
use crate::problem::{Answer, Problem};
use crate::session::{ByCookie, UserSession};
use crate::state::NodeExtractor;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Credentials {
    /// The name of a PLAIN or SCRAM user.
    user: Option<String>,
    /// That user's password.
    password: Option<String>,
    /// An OAUTHBEARER token, instead of a user and a password.
    token: Option<String>,
}

pub(crate) async fn log_in(
    State(node): NodeExtractor,
    State(logins): State<Arc<Logins>>,
    State(cookies): State<Arc<Cookies>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    headers: HeaderMap,
    Body(given): Body<Credentials>,
) -> Answer<impl IntoResponse> {
    let text = match (given.user, given.password, given.token) {
        (Some(user), Some(password), None) => {
            format!("Basic {}", BASE64.encode(format!("{user}:{password}")))
        }
        (None, None, Some(token)) => format!("Bearer {}", token.trim()),
        _ => {
            return Err(Problem::usage(
                "send either a user and a password, or a token",
            ));
        }
    };
    let header = HeaderValue::try_from(text)
        .map_err(|_| Problem::usage("the token contains a control character"))?;
    let header = Secret::new(header.as_bytes());
    let Some(login) = identify(&node, &logins, Some(header), peer.address.ip()).await? else {
        return Ok((StatusCode::NO_CONTENT, None, ()));
    };
    cookies.end(&headers);
    // The origin is the address in the browser, so it is right behind a proxy that ends TLS too.
    let origin = headers.get(header::ORIGIN);
    let is_https = origin.is_some_and(|url| url.as_bytes().starts_with(b"https:"));
    let cookie = cookies.begin(login, is_https, Instant::now());
    Ok((
        StatusCode::NO_CONTENT,
        Some([(header::SET_COOKIE, cookie)]),
        (),
    ))
}

pub(crate) async fn log_out(
    State(node): NodeExtractor,
    State(cookies): State<Arc<Cookies>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    headers: HeaderMap,
    Change(NoInputs {}, dry_run): Change,
) -> Response {
    if dry_run.0 {
        return dry_run.done();
    }
    if let (Some(user), Ok(broker)) = (cookies.end(&headers), node.broker()) {
        broker.audit.logout(&Identity::new(user, peer.address.ip()));
    }
    (
        StatusCode::NO_CONTENT,
        [(header::SET_COOKIE, cookies.removal())],
    )
        .into_response()
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Resources {
    /// Also lists the user's rights on this topic.
    topic: Option<String>,
    /// Also lists the user's rights on this group.
    group: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Session {
    /// The principal, such as `User:billing`. `null` if the broker does not distinguish users.
    user: Option<String>,
    /// Whether the user was identified by the cookie of a login.
    has_cookie: bool,
    /// Whether the cluster has an authorizer. Without one, every user may do everything.
    has_acls: bool,
    /// The operations that the user may perform on the cluster.
    cluster: Vec<String>,
    /// The operations on the requested topic.
    topic: Option<Vec<String>>,
    /// What the requested topic holds, if it is one of the cluster's own. No user can then write
    /// to it, trim it or delete it over HTTP.
    #[serde(skip_serializing_if = "Option::is_none")]
    topic_holds: Option<&'static str>,
    /// The operations on the requested group.
    group: Option<Vec<String>>,
}

pub(crate) async fn describe(
    node: UserSession,
    cookie: Option<Extension<ByCookie>>,
    Query(asked): Query<Resources>,
) -> Answer<Json<Session>> {
    let broker = node.broker()?;
    let operations = |kind, name: &str| {
        let allowed = Operation::ALL.iter().filter(|operation| {
            let user = node.user.as_ref();
            user.is_none_or(|user| would_allow(&broker, user, **operation, kind, name))
        });
        allowed.map(|operation| operation.name()).collect()
    };
    Ok(Json(Session {
        user: node.principal().map(|user| user.to_string()),
        has_cookie: cookie.is_some(),
        has_acls: node.config.rights.has_authorizer,
        cluster: operations(ResourceType::Cluster, CLUSTER),
        topic_holds: asked.topic.as_deref().and_then(own_contents),
        topic: asked
            .topic
            .map(|name| operations(ResourceType::Topic, &name)),
        group: asked
            .group
            .map(|name| operations(ResourceType::Group, &name)),
    }))
}
