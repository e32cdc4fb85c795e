//! A user's session with this node, for one request. Every request that a route sends to the
//! cluster goes through it, so that user's ACLs and quotas apply.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use ottla_broker::security::authorize::{allows, hidden_topics, would_allow};
use ottla_client::cluster::Cluster;
use ottla_security::acl::{Operation, ResourceType};
use ottla_security::{Identity, Principal};

use crate::login::KeptLogin;
use crate::problem::{Answer, Problem};
use crate::state::{CLIENT_ID, Node, TIMEOUT, run_blocking};

#[derive(Clone)]
pub(crate) struct UserSession {
    pub(crate) node: Arc<Node>,
    /// The authenticated user. `None` on a broker that does not distinguish users.
    pub(crate) user: Option<Identity>,
    pub(crate) login: Option<Arc<KeptLogin>>,
    /// The method and the path of the request, for the audit log.
    pub(crate) action: Arc<str>,
}

/// Marks a request that gets only the public part of a route's response.
#[derive(Clone)]
pub(crate) struct Unauthenticated;

/// Marks a request whose user has logged in with `POST /api/v1/session`.
#[derive(Clone)]
pub(crate) struct ByCookie;

impl Deref for UserSession {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl<S: Sync> FromRequestParts<S> for UserSession {
    type Rejection = Problem;

    /// Takes the session that the middleware attached. Unauthenticated routes have none.
    async fn from_request_parts(parts: &mut Parts, _: &S) -> Answer<UserSession> {
        parts.extensions.remove().ok_or_else(Problem::internal)
    }
}

impl UserSession {
    /// Returns the principal that owns this session's consumers and idempotency keys.
    pub(crate) fn principal(&self) -> Option<Principal> {
        self.user.as_ref().map(|user| user.principal.clone())
    }

    /// Fails if the broker is stopping or the user's login has ended. Work that outlasts its
    /// request calls it regularly, on a blocking thread.
    pub(crate) fn must_last(&self) -> Answer<()> {
        self.must_be_ready()?;
        self.login
            .as_ref()
            .map_or(Ok(()), |login| login.must_last(self))
    }

    /// Authorizes access to data that is read directly from the broker, where no Kafka request
    /// would be authorized.
    pub(crate) fn must_be_allowed(
        &self,
        operation: Operation,
        kind: ResourceType,
        name: &str,
    ) -> Answer<()> {
        match &self.user {
            Some(user) if !allows(&*self.broker()?, user, operation, kind, name, &self.action) => {
                let operation = operation.name();
                let kind = kind.name();
                let detail = format!("{} lacks {operation} on {kind} {name}", user.principal);
                Err(Problem::new(
                    StatusCode::FORBIDDEN,
                    "E1611",
                    detail,
                    "ask the cluster's operator",
                ))
            }
            _ => Ok(()),
        }
    }

    /// Fails in a dry run where the real request would lack a right. A right that the user has is
    /// not audited, because it is not used.
    pub(crate) fn would_be_allowed(
        &self,
        operation: Operation,
        kind: ResourceType,
        name: &str,
    ) -> Answer<()> {
        match &self.user {
            Some(user) if !would_allow(&*self.broker()?, user, operation, kind, name) => {
                self.must_be_allowed(operation, kind, name)
            }
            _ => Ok(()),
        }
    }

    /// Whether ACLs hide a topic from the user, so that a sum over "all topics" may lack some.
    pub(crate) fn has_hidden_topics(&self) -> Answer<bool> {
        let broker = self.broker()?;
        let user = self.user.as_ref();
        Ok(user.is_some_and(|user| hidden_topics(&broker, user) > 0))
    }

    /// Connects a new client to this broker. Blocking. Do not call it on the listener thread.
    pub(crate) fn connect(&self, client_id: &str, timeout: Duration) -> Answer<Cluster> {
        self.node.connect_as(self.user.clone(), client_id, timeout)
    }

    /// Runs `work` with a new client on a blocking thread.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Cluster) -> Answer<T> + Send + 'static,
    ) -> Answer<T> {
        self.with_client(|mut cluster| work(&mut cluster)).await
    }

    /// Like `ask`, for work that takes ownership of the client.
    pub(crate) async fn with_client<T: Send + 'static>(
        &self,
        work: impl FnOnce(Cluster) -> Answer<T> + Send + 'static,
    ) -> Answer<T> {
        let node = self.clone();
        run_blocking(&self.requests, move || {
            work(node.connect(CLIENT_ID, TIMEOUT)?)
        })
        .await
    }
}
