//! This node as one user sees it. All that a route asks of the cluster goes through here, and so
//! has that user's rights and quotas.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use ottla_broker::authorize::allows;
use ottla_client::cluster::Cluster;
use ottla_security::acl::{Operation, ResourceType};
use ottla_security::{Identity, Principal};

use crate::problem::{Answer, Problem};
use crate::state::{CLIENT_ID, Node, TIMEOUT, in_turn};

#[derive(Clone)]
pub(crate) struct Visit {
    pub(crate) node: Arc<Node>,
    /// `None` on a broker that does not tell users apart.
    pub(crate) user: Option<Identity>,
}

/// Marks a request that gets only the open part of a route.
#[derive(Clone)]
pub(crate) struct Stranger;

impl Deref for Visit {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl<S: Sync> FromRequestParts<S> for Visit {
    type Rejection = Problem;

    /// A route that is open to all gets none.
    async fn from_request_parts(parts: &mut Parts, _: &S) -> Answer<Visit> {
        parts.extensions.remove().ok_or_else(Problem::defect)
    }
}

impl Visit {
    /// Whose consumers and idempotency keys these are.
    pub(crate) fn principal(&self) -> Option<Principal> {
        self.user.as_ref().map(|user| user.principal.clone())
    }

    /// For what is read from the broker's core, where no Kafka request is checked.
    pub(crate) fn must_be_allowed(
        &self,
        operation: Operation,
        kind: ResourceType,
        name: &str,
    ) -> Answer<()> {
        match &self.user {
            Some(user) if !allows(&*self.broker()?, user, operation, kind, name) => {
                let (operation, kind) = (operation.name(), kind.name());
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

    /// A new client of this broker. It waits, so this is not for the thread of the listeners.
    pub(crate) fn connect(&self, client_id: &str, timeout: Duration) -> Answer<Cluster> {
        self.node.connect_as(self.user.clone(), client_id, timeout)
    }

    /// Runs `work` with a client of its own, on a thread that may wait.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Cluster) -> Answer<T> + Send + 'static,
    ) -> Answer<T> {
        self.with_client(|mut cluster| work(&mut cluster)).await
    }

    /// The same for work that keeps the client.
    pub(crate) async fn with_client<T: Send + 'static>(
        &self,
        work: impl FnOnce(Cluster) -> Answer<T> + Send + 'static,
    ) -> Answer<T> {
        let node = self.clone();
        in_turn(&self.requests, move || {
            work(node.connect(CLIENT_ID, TIMEOUT)?)
        })
        .await
    }
}
