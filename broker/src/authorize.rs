//! Who may ask what. [`table`] says which rights each API needs; its guard takes out of a request
//! what is refused before the handler sees it, and puts the refusals into the answer.
//!
//! Produce, Fetch and Metadata are read in place, so their handlers call their guards themselves.
//! A name is refused whether or not something has it. An id that the guard does not know is refused
//! as unknown: a moment later the handler might know it.

mod cluster;
pub(crate) mod groups;
pub(crate) mod records;
pub(crate) mod right;
pub(crate) mod table;
pub(crate) mod topics;
mod transactions;

use std::sync::Arc;

use ottla_controller::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::Request;
use ottla_protocol::types::TopicId;
use ottla_replica::metadata::TopicKey;
use ottla_security::Identity;
use ottla_security::acl::{CLUSTER, Operation, ResourceType};
use ottla_state::view_name;

use crate::broker::Broker;
use crate::context::RequestContext;
use crate::handlers::wire::OPERATIONS_NOT_ASKED;
use crate::reply::Reply;
pub(crate) use right::Right;

/// For what HTTP answers without a Kafka request. The decision goes into the audit log.
pub fn allows(
    broker: &Broker,
    who: &Identity,
    operation: Operation,
    resource_type: ResourceType,
    name: &str,
) -> bool {
    if !broker.config.rights.has_authorizer {
        return true;
    }
    let right = Right(operation, resource_type);
    let is_allowed = decide(broker, &broker.metadata.image(), who, right, name);
    broker.audit.decision(who, "HTTP", right, name, is_allowed);
    is_allowed
}

fn decide(
    broker: &Broker,
    image: &MetadataImage,
    who: &Identity,
    Right(operation, resource_type): Right,
    name: &str,
) -> bool {
    let name = match resource_type {
        ResourceType::Topic => view_name::topic_of(name).unwrap_or(name),
        _ => name,
    };
    let policy = &broker.config.rights.policy;
    policy
        .decide(&image.acls, who, operation, resource_type, name)
        .is_allowed()
}

/// The sender of one request, under the ACLs of the moment when it came.
pub(crate) struct Asker {
    broker: Arc<Broker>,
    image: Arc<MetadataImage>,
    who: Arc<Identity>,
    api: &'static str,
    version: i16,
}

impl Asker {
    /// `None`: there is no authorizer.
    #[inline]
    pub(crate) fn of(ctx: &RequestContext<'_>) -> Option<Asker> {
        ctx.broker.config.rights.has_authorizer.then(|| Asker {
            broker: Arc::clone(ctx.broker),
            image: ctx.broker.metadata.image(),
            who: ctx.client.identity(),
            api: ctx.api,
            version: ctx.version,
        })
    }

    /// Not recorded: for listings.
    fn has(&self, right: Right, name: &str) -> bool {
        decide(&self.broker, &self.image, &self.who, right, name)
    }

    fn may(&self, right: Right, name: &str) -> bool {
        self.record(right, name, self.has(right, name))
    }

    /// For the first of two ways to be allowed: to lack it is no refusal yet.
    fn may_already(&self, right: Right, name: &str) -> bool {
        self.has(right, name) && self.record(right, name, true)
    }

    /// By a right on the cluster, or on the resource itself, which is what is recorded.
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

    /// Leaves in a field of authorized operations those that the asker has.
    fn narrow(&self, operations: &mut i32, resource_type: ResourceType, name: &str) {
        for operation in Operation::ALL {
            let bit = 1 << *operation as i32;
            if *operations & bit != 0 && !self.has(Right(*operation, resource_type), name) {
                *operations &= !bit;
            }
        }
    }

    /// Those of the cluster are told only to who may describe it.
    fn narrow_cluster(&self, operations: &mut i32, describe: Right) {
        if *operations != OPERATIONS_NOT_ASKED && !self.has(describe, CLUSTER) {
            *operations = 0;
        }
        self.narrow(operations, ResourceType::Cluster, CLUSTER);
    }
}

/// A request that has a row in [`table`]. No other can have one in [`crate::api::APIS`].
pub(crate) trait Guarded: Request {
    const RIGHTS: &[Right];

    fn guard(&mut self, asker: &Asker) -> Verdict<Self::Response>;
}

type Amend<T> = Box<dyn FnOnce(&mut T, &Asker) + Send>;

pub(crate) enum Verdict<T> {
    Pass,
    /// The handler is not called.
    Refuse(T),
    /// The handler gets what is left of the request, and this changes its answer.
    Amend(Amend<T>),
}

impl<T: 'static> Verdict<T> {
    fn amend(change: impl FnOnce(&mut T, &Asker) + Send + 'static) -> Verdict<T> {
        Verdict::Amend(Box::new(change))
    }

    fn adding<E: Send + 'static>(refused: Vec<E>, to: fn(&mut T) -> &mut Vec<E>) -> Verdict<T> {
        match refused.is_empty() {
            true => Verdict::Pass,
            false => Verdict::amend(move |response, _| to(response).extend(refused)),
        }
    }

    fn unless(refusal: Option<ErrorCode>, response: impl FnOnce(i16) -> T) -> Verdict<T> {
        refusal.map_or(Verdict::Pass, |error| Verdict::Refuse(response(error.0)))
    }
}

/// Lets `handle` carry out as much of `request` as its sender may ask.
pub(crate) fn guarded<R: Guarded>(
    ctx: &RequestContext<'_>,
    mut request: R,
    handle: impl FnOnce(R) -> Reply<R::Response>,
) -> Reply<R::Response>
where
    R::Response: 'static,
{
    let Some(asker) = Asker::of(ctx) else {
        return handle(request);
    };
    match request.guard(&asker) {
        Verdict::Pass => handle(request),
        Verdict::Refuse(response) => Reply::Now(response),
        Verdict::Amend(change) => handle(request).map(move |mut response| {
            change(&mut response, &asker);
            response
        }),
    }
}

/// Takes out the entries for which `refusal` has an answer, and gives those answers.
fn take_refused<A, E>(asked: &mut Vec<A>, mut refusal: impl FnMut(&A) -> Option<E>) -> Vec<E> {
    let mut refused = Vec::new();
    asked.retain(|one| refusal(one).map(|answer| refused.push(answer)).is_none());
    refused
}

fn each<A, E>(asked: &[A], answer: impl FnMut(&A) -> E) -> Vec<E> {
    asked.iter().map(answer).collect()
}

/// As [`allows`], but not recorded: for listings.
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
