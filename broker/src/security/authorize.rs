//! Request authorization. [`table`] lists the rights that each API requires. An API's guard removes
//! the unauthorized parts of a request before the handler sees it, and adds the corresponding
//! errors to the response.
//!
//! Produce, Fetch and Metadata requests are parsed in place, so their handlers call the guards
//! themselves. Access to a name is denied whether or not the resource exists. A topic id that the
//! guard cannot resolve is rejected as unknown, because the handler might resolve it a moment later
//! and bypass the check.

mod actions;
pub(crate) mod brokers;
mod cluster;
pub(crate) mod groups;
pub(crate) mod records;
pub(crate) mod right;
pub(crate) mod share;
mod share_groups;
mod streams;
pub(crate) mod table;
pub(crate) mod topics;
mod transactions;

use std::sync::Arc;

use ottla_controller::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::Request;
use ottla_protocol::types::TopicId;
use ottla_replica::metadata::TopicKey;
use ottla_security::acl::{CLUSTER, Decision, Operation, ResourceType};
use ottla_security::{Identity, Secret};
use ottla_state::view_name;

use crate::broker::Broker;
use crate::handlers::wire::OPERATIONS_NOT_ASKED;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
pub(crate) use right::Right;

/// Authorizes an HTTP operation that is served without a Kafka request. The decision is recorded in
/// the audit log, with `action` as its detail.
pub fn allows(
    broker: &Broker,
    who: &Identity,
    operation: Operation,
    resource_type: ResourceType,
    name: &str,
    action: &str,
) -> bool {
    if !broker.config.rights.has_authorizer {
        return true;
    }
    let right = Right(operation, resource_type);
    let is_allowed = decide(broker, &broker.metadata.image(), who, right, name);
    let audit = &broker.audit;
    audit.action(who, "HTTP", right, name, is_allowed, || action.to_owned());
    is_allowed
}

fn decide(
    broker: &Broker,
    image: &MetadataImage,
    who: &Identity,
    right: Right,
    name: &str,
) -> bool {
    decision(broker, image, who, right, name).is_allowed()
}

fn decision<'a>(
    broker: &Broker,
    image: &'a MetadataImage,
    who: &Identity,
    Right(operation, resource_type): Right,
    name: &str,
) -> Decision<'a> {
    let name = match resource_type {
        ResourceType::Topic => view_name::topic_of(name).unwrap_or(name),
        _ => name,
    };
    let policy = &broker.config.rights.policy;
    policy.decide(&image.acls, who, operation, resource_type, name)
}

/// The principal that sent a request, with the ACLs that were in effect when the request arrived.
pub(crate) struct Requester {
    broker: Arc<Broker>,
    image: Arc<MetadataImage>,
    who: Arc<Identity>,
    /// Unset if the connection acts for another user.
    broker_proof: Option<Arc<Secret>>,
    api: &'static str,
    version: i16,
}

impl Requester {
    /// Returns `None` if no authorizer is configured.
    #[inline]
    pub(crate) fn of(ctx: &RequestContext<'_>) -> Option<Requester> {
        let has_authorizer = ctx.broker.config.rights.has_authorizer;
        has_authorizer.then(|| Requester::new(ctx))
    }

    fn new(ctx: &RequestContext<'_>) -> Requester {
        let (broker, client) = (ctx.broker, ctx.client);
        let image = broker.metadata.image();
        // The right to act for another user can have ended since the connection began to.
        let who = match client.acts_for_another() {
            true if !brokers::may_act_as_others(broker, &image, client) => client.own_identity(),
            _ => client.identity(),
        };
        Requester {
            broker_proof: client
                .broker_proof()
                .filter(|_| !client.acts_for_another())
                .cloned(),
            broker: Arc::clone(broker),
            image,
            who,
            api: ctx.api,
            version: ctx.version,
        }
    }

    /// Checks a right that reveals the records of a topic, for a request that CLUSTER_ACTION allows
    /// too. Outside the brokers, that right counts only if it was granted, and not against a DENY.
    fn has_or_replaces(&self, right: Right, topic: &str, as_broker: Right) -> bool {
        let decide = |right, name| decision(&self.broker, &self.image, &self.who, right, name);
        let (own, replacement) = (decide(right, topic), decide(as_broker, CLUSTER));
        own.is_allowed()
            || (replacement.is_granted() && !own.is_denied())
            || (replacement.is_allowed() && self.is_broker())
    }

    /// Whether a broker has sent the request for itself.
    fn is_broker(&self) -> bool {
        let proof = self.broker_proof.as_ref();
        proof.is_some_and(|proof| brokers::is_of_a_broker(proof, &self.image))
    }

    /// Checks a right without recording the decision in the audit log. Used to filter listings.
    fn has(&self, right: Right, name: &str) -> bool {
        decide(&self.broker, &self.image, &self.who, right, name)
    }

    fn may(&self, right: Right, name: &str) -> bool {
        self.record(right, name, self.has(right, name))
    }

    /// Checks the first of two alternative rights. Only a success is written to the audit log,
    /// because a principal that lacks this right may still have the other one.
    fn may_already(&self, right: Right, name: &str) -> bool {
        self.has(right, name) && self.record(right, name, true)
    }

    /// Allows the operation if the principal has either the cluster-level right or the right on the
    /// resource. The audit log records the right on the resource.
    fn may_either(&self, on_cluster: Right, right: Right, name: &str) -> bool {
        self.record(
            right,
            name,
            self.has(on_cluster, CLUSTER) || self.has(right, name),
        )
    }

    fn record(&self, right: Right, name: &str, is_allowed: bool) -> bool {
        self.broker
            .audit
            .decision(&self.who, self.api, right, name, is_allowed);
        is_allowed
    }

    /// Like [`Requester::record`], for a request whose API and resource do not say what it does.
    fn record_action(
        &self,
        right: Right,
        name: &str,
        is_allowed: bool,
        action: impl FnOnce() -> String,
    ) -> bool {
        let audit = &self.broker.audit;
        audit.action(&self.who, self.api, right, name, is_allowed, action);
        is_allowed
    }

    fn may_do(&self, right: Right, name: &str, action: impl FnOnce() -> String) -> bool {
        self.record_action(right, name, self.has(right, name), action)
    }

    /// Authorizes changes that need a right on the cluster. The audit log gets a line for each
    /// allowed change, and one line for a denied request.
    fn refusal_of_changes(
        &self,
        right: Right,
        mut changes: impl Iterator<Item = String>,
    ) -> Option<ErrorCode> {
        let Some(first) = changes.next() else {
            return self.refusal(right, CLUSTER);
        };
        if !self.has(right, CLUSTER) {
            self.record_action(right, CLUSTER, false, || match changes.count() {
                0 => first,
                more => format!("{first}, and {more} more"),
            });
            return Some(right.error());
        }
        for change in std::iter::once(first).chain(changes) {
            self.record_action(right, CLUSTER, true, || change);
        }
        None
    }

    fn refusal(&self, right: Right, name: &str) -> Option<ErrorCode> {
        (!self.may(right, name)).then(|| right.error())
    }

    fn refusal_by_id(&self, right: Right, id: TopicId) -> Option<ErrorCode> {
        match self.broker.views.by_id(&self.image, id) {
            Some(named) => self.refusal(right, named.name()),
            None => Some(ErrorCode::UNKNOWN_TOPIC_ID),
        }
    }

    fn refusal_by_key(&self, right: Right, topic: &TopicKey) -> Option<ErrorCode> {
        match topic {
            TopicKey::Name(name) => self.refusal(right, name),
            TopicKey::Id(id) => self.refusal_by_id(right, *id),
        }
    }

    /// Clears the bits of an authorized-operations field for the operations that the principal may
    /// not perform.
    fn narrow(&self, operations: &mut i32, resource_type: ResourceType, name: &str) {
        for operation in Operation::ALL {
            let bit = 1 << *operation as i32;
            if *operations & bit != 0 && !self.has(Right(*operation, resource_type), name) {
                *operations &= !bit;
            }
        }
    }

    /// Filters the cluster's authorized operations. They are returned only to a principal that may
    /// describe the cluster.
    fn narrow_cluster(&self, operations: &mut i32, describe: Right) {
        if *operations != OPERATIONS_NOT_ASKED && !self.has(describe, CLUSTER) {
            *operations = 0;
        }
        self.narrow(operations, ResourceType::Cluster, CLUSTER);
    }
}

/// A request type that has a row in [`table`]. Only such types can have a row in
/// [`crate::api::APIS`].
pub(crate) trait Guarded: Request {
    const RIGHTS: &[Right];

    fn guard(&mut self, requester: &Requester) -> GuardOutcome<Self::Response>;
}

type Amend<T> = Box<dyn FnOnce(&mut T, &Requester) + Send>;

pub(crate) enum GuardOutcome<T> {
    Pass,
    /// Send this response without calling the handler.
    Refuse(T),
    /// Call the handler with the authorized part of the request, then apply this function to its
    /// response.
    Amend(Amend<T>),
}

impl<T: 'static> GuardOutcome<T> {
    fn adding<E: Send + 'static>(
        refused: Vec<E>,
        to: fn(&mut T) -> &mut Vec<E>,
    ) -> GuardOutcome<T> {
        if refused.is_empty() {
            GuardOutcome::Pass
        } else {
            GuardOutcome::Amend(Box::new(move |response, _| to(response).extend(refused)))
        }
    }

    fn unless(refusal: Option<ErrorCode>, response: impl FnOnce(i16) -> T) -> GuardOutcome<T> {
        refusal.map_or(GuardOutcome::Pass, |error| {
            GuardOutcome::Refuse(response(error.0))
        })
    }
}

/// Authorizes `request` and calls `handle` with the part of it that the sender is allowed to
/// perform.
pub(crate) fn guarded<R: Guarded>(
    ctx: &RequestContext<'_>,
    mut request: R,
    handle: impl FnOnce(R) -> Reply<R::Response>,
) -> Reply<R::Response>
where
    R::Response: 'static,
{
    let Some(requester) = Requester::of(ctx) else {
        return handle(request);
    };
    match request.guard(&requester) {
        GuardOutcome::Pass => handle(request),
        GuardOutcome::Refuse(response) => Reply::Now(response),
        GuardOutcome::Amend(change) => handle(request).map(move |mut response| {
            change(&mut response, &requester);
            response
        }),
    }
}

/// Removes the entries for which `refusal` returns an error result, and returns those results.
fn take_refused<A, E>(asked: &mut Vec<A>, mut refusal: impl FnMut(&A) -> Option<E>) -> Vec<E> {
    let mut refused = Vec::new();
    asked.retain(|one| refusal(one).map(|answer| refused.push(answer)).is_none());
    refused
}

fn each<A, E>(asked: &[A], answer: impl FnMut(&A) -> E) -> Vec<E> {
    asked.iter().map(answer).collect()
}

/// Like [`allows`], but does not record the decision in the audit log. Used to filter listings.
pub fn would_allow(
    broker: &Broker,
    who: &Identity,
    operation: Operation,
    resource_type: ResourceType,
    name: &str,
) -> bool {
    let right = Right(operation, resource_type);
    !broker.config.rights.has_authorizer
        || decide(broker, &broker.metadata.image(), who, right, name)
}

/// Counts the topics that the principal may not describe. Deleted topics that are still kept count
/// too, because their replicas are moved and balanced like any others.
pub fn hidden_topics(broker: &Broker, who: &Identity) -> usize {
    if !broker.config.rights.has_authorizer {
        return 0;
    }
    let image = broker.metadata.image();
    let describe = Right(Operation::Describe, ResourceType::Topic);
    let deleted = image.topics.hidden().map(|(_, deletion)| &deletion.name);
    let names = image.topics.iter().map(|topic| &topic.name).chain(deleted);
    let hidden = names.filter(|name| !decide(broker, &image, who, describe, name));
    hidden.count()
}
