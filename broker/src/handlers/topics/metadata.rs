//! Metadata: returns the brokers, the topics and their partition leaders, with the addresses for
//! the client's listener. Requesting a topic may auto-create it.
//!
//! A response is built from a single metadata image. The request waits briefly for auto-created
//! topics, so that the client usually gets them in the first response. If creation takes too long,
//! the client gets a retriable error. With `ottla.strict.requests` such a topic is unknown in the
//! first response, as in Kafka.
//!
//! A view (a topic's state at a point in time) is returned only to a client that requests it
//! explicitly, and only after checking that the state at that point can be read, because clients
//! treat an error in this response as final.
//!
//! A broker that cannot write its metadata log has stale metadata, and Java's client keeps asking a
//! broker for as long as it is listed. Such a broker therefore leaves itself out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use ottla_config::ListenerName;
use ottla_controller::command::{CreateTopicError, NewTopic};
use ottla_controller::image::{PartitionImage, TopicImage};
use ottla_controller::{Command, CommandReply, MetadataImage};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use ottla_protocol::messages::{BrokerId as WireBrokerId, MetadataResponse};
use ottla_protocol::metadata_view::{AskedTopic, MetadataView};
use ottla_protocol::private_tags::STALE_METADATA_TAG;
use ottla_protocol::topic_name;
use ottla_protocol::types::{BrokerId, TopicId};
use ottla_replica::metadata::TopicKey;
use ottla_state::view_name;

use crate::broker::{Broker, Topics};
use crate::coordinators::internal_topics;
use crate::errors::TimedOut;
use crate::errors::ToErrorCode;
use crate::handlers::wire::{
    ALL_CLUSTER_OPERATIONS, ALL_TOPIC_OPERATIONS, address, authorized_operations, broker_id,
    broker_ids, is_internal, is_reachable, text, wire_name,
};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
use crate::security::authorize::{self, Requester};
use crate::services::{links, recovery};
use crate::state::views::{Named, REFUSED, Views};

/// How long a request waits for the topics that it auto-creates.
const CREATION_WAIT_MS: i32 = 1_000;
/// The first version in which the client can disable topic auto-creation.
const AUTO_CREATION_CHOICE_FROM: i16 = 4;
/// The first version in which an empty topic list means no topics. In version 0 it means all
/// topics.
const EMPTY_MEANS_NONE_FROM: i16 = 1;
/// Topic ids are in the request schema from version 10 on, but supported only from version 12 on.
const TOPIC_IDS_ON_WIRE_FROM: i16 = 10;
const TOPIC_IDS_FROM: i16 = 12;
/// The first version whose clients understand LISTENER_NOT_FOUND.
const LISTENER_NOT_FOUND_FROM: i16 = 6;
/// The versions whose response includes the cluster's authorized operations.
const CLUSTER_OPERATIONS: std::ops::RangeInclusive<i16> = 8..=10;
const TOPIC_OPERATIONS_FROM: i16 = 8;
const TAGGED_FIELDS_FROM: i16 = 9;

/// The requested topics, in request order and without duplicates.
enum Asked {
    All,
    These(Vec<TopicKey>),
}

/// The per-request settings for building a response from a metadata image.
struct ResponseBuilder {
    version: i16,
    listener: ListenerName,
    topic_operations: i32,
    cluster_operations: i32,
    /// The topics that the response reports as unknown, although the request creates them.
    withheld: BTreeSet<Arc<str>>,
    broker: Arc<Broker>,
}

pub fn handle(
    topics: Topics<'_>,
    ctx: &RequestContext<'_>,
    request: &MetadataView<'_>,
) -> Reply<MetadataResponse> {
    if let Some(refusal) = refuse_early_topic_ids(ctx.version, request) {
        return Reply::Now(refusal);
    }
    let mut builder = ResponseBuilder::new(ctx, request);
    let asks_to_create =
        request.allow_auto_topic_creation || ctx.version < AUTO_CREATION_CHOICE_FROM;
    let mut asked = asked(request, ctx.version);
    let image = topics.metadata.image();
    let is_held = asks_to_create && recovery::wait(topics.config, &image).is_some();
    let mut missing = if asks_to_create && topics.config.auto_create_topics && !is_held {
        creatable(&topics, &asked, &image, ctx.now)
    } else {
        Vec::new()
    };
    let requester = Requester::of(ctx);
    let refused = match (&requester, &mut asked) {
        (Some(requester), Asked::These(wanted)) => {
            authorize::topics::metadata(requester, wanted, &mut missing)
        }
        _ => Vec::new(),
    };
    let asked = Arc::new(asked);
    let suspects = topics.controller.suspects();
    if topics.config.strict_requests {
        builder.withheld.extend(missing.iter().cloned());
    }
    let why_missing = if !missing.is_empty() {
        let asked = Arc::clone(&asked);
        let reasons = move |outcome| reasons(outcome, &asked);
        ctx.submit(creation(&topics, missing), CREATION_WAIT_MS, reasons)
    } else if is_held {
        // librdkafka gives up the records of a topic that stays unknown.
        Reply::Now(asked.not_yet_available())
    } else if suspects.include(|| leaders(&ctx.broker.views, &image, &asked)) {
        suspects.wait(ctx.signal, ctx.now, BTreeMap::new)
    } else {
        Reply::Now(BTreeMap::new())
    };
    let views = asked.by_name_or_id(&ctx.broker.views, &image);
    let views = views.filter_map(|named| named.view).collect();
    let signal = Arc::clone(ctx.signal);
    why_missing.then(ctx.now, move |why_missing, now| {
        let checked = builder.broker.views.when_checked(views, &signal, now);
        checked.map(move |()| {
            let image = builder.broker.metadata.image();
            let mut response = builder.response(&image, &asked, &why_missing);
            builder.redirect_if_stale(&mut response);
            if let Some(requester) = requester {
                authorize::topics::amend_metadata(&requester, &mut response);
                response.topics.extend(refused);
            }
            response
        })
    })
}

impl Asked {
    /// Returns the topics that the request lists, which are none if it asks for all topics.
    fn listed(&self) -> &[TopicKey] {
        match self {
            Asked::All => &[],
            Asked::These(wanted) => wanted,
        }
    }

    /// Returns the listed names that may be auto-created. Internal topics are excluded, because
    /// their owners create them with their own settings.
    fn creatable_names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.listed().iter().filter_map(|wanted| match wanted {
            TopicKey::Name(name) if topic_name::validate(name).is_ok() && !is_internal(name) => {
                Some(name)
            }
            _ => None,
        })
    }

    fn not_yet_available(&self) -> BTreeMap<Arc<str>, ErrorCode> {
        self.creatable_names()
            .map(|name| (Arc::clone(name), ErrorCode::LEADER_NOT_AVAILABLE))
            .collect()
    }

    fn by_name_or_id<'a>(
        &self,
        views: &Views,
        image: &'a MetadataImage,
    ) -> impl Iterator<Item = Named<'a>> {
        self.listed()
            .iter()
            .filter_map(|key| views.named(image, key))
    }
}

/// Returns the brokers that the response would name as partition leaders.
fn leaders(views: &Views, image: &MetadataImage, asked: &Asked) -> BTreeSet<BrokerId> {
    let topics: Vec<&TopicImage> = match asked {
        Asked::All => image.topics.iter().map(|topic| &**topic).collect(),
        Asked::These(_) => {
            let named = asked.by_name_or_id(views, image);
            named.map(|named| named.topic).collect()
        }
    };
    let partitions = topics.into_iter().flat_map(|topic| &topic.partitions);
    partitions.map(|partition| partition.leader).collect()
}

/// Rejects topic ids in versions 10 and 11, which have the fields although no broker supports them.
fn refuse_early_topic_ids(version: i16, request: &MetadataView<'_>) -> Option<MetadataResponse> {
    let by_id = |topic: AskedTopic<'_>| topic.topic_id != TopicId::ZERO || topic.name.is_none();
    if !(TOPIC_IDS_ON_WIRE_FROM..TOPIC_IDS_FROM).contains(&version) || !request.topics().any(by_id)
    {
        return None;
    }
    let refused = request.topics().map(|topic| {
        MetadataResponseTopic::default()
            .with_error_code(ErrorCode::INVALID_REQUEST.0)
            .with_name(Some(wire_name(topic.name.unwrap_or_default())))
            .with_topic_id(topic.topic_id.0)
    });
    Some(MetadataResponse::default().with_topics(refused.collect()))
}

fn asked(request: &MetadataView<'_>, version: i16) -> Asked {
    match request.topic_count() {
        None => return Asked::All,
        Some(0) if version < EMPTY_MEANS_NONE_FROM => return Asked::All,
        Some(_) => {}
    }
    let mut seen = BTreeSet::new();
    // Not preallocated, so that memory grows only with the number of distinct topics.
    let mut wanted = Vec::new();
    for topic in request.topics() {
        let next = match topic.name {
            _ if topic.topic_id != TopicId::ZERO => TopicKey::Id(topic.topic_id),
            Some(name) => TopicKey::Name(Arc::from(name)),
            None => TopicKey::Id(TopicId::ZERO),
        };
        if seen.insert(next.clone()) {
            wanted.push(next);
        }
    }
    Asked::These(wanted)
}

/// Returns the requested topics that do not exist and may be auto-created.
fn creatable(
    topics: &Topics<'_>,
    asked: &Asked,
    image: &MetadataImage,
    now: Instant,
) -> Vec<Arc<str>> {
    // While no log directory accepts new partitions, the topic stays unknown and the client
    // retries.
    if topics.check_space(now).is_err() || topics.takes_more().is_err() {
        return Vec::new();
    }
    let names = asked.creatable_names();
    let mut missing = Vec::new();
    for name in names.filter(|name| image.topics.by_name(name).is_none()) {
        if topics.same_but_for_case(name, &missing).is_none() {
            missing.push(Arc::clone(name));
        }
    }
    links::remove_reserved(image, &mut missing);
    missing
}

pub fn creation(topics: &Topics<'_>, names: Vec<Arc<str>>) -> Command {
    let new_topic = |name| NewTopic {
        name,
        partitions: -1,
        replication_factor: -1,
        assignments: Vec::new(),
        configs: BTreeMap::new(),
    };
    internal_topics::create(topics.config, names.into_iter().map(new_topic).collect())
}

/// Returns the error to report for each topic that may still be missing after auto-creation was
/// attempted.
fn reasons(
    outcome: Result<CommandReply, TimedOut>,
    asked: &Asked,
) -> BTreeMap<Arc<str>, ErrorCode> {
    match outcome {
        Ok(CommandReply::TopicsCreated(results)) => results
            .into_iter()
            .map(|(name, result)| match result {
                // The topic exists, possibly created by a concurrent request, and will soon appear
                // in this broker's metadata.
                Ok(_) | Err(CreateTopicError::AlreadyExists { .. }) => {
                    (name, ErrorCode::LEADER_NOT_AVAILABLE)
                }
                Err(error) => (name, error.error_code()),
            })
            .collect(),
        Ok(_) | Err(TimedOut) => asked.not_yet_available(),
    }
}

impl ResponseBuilder {
    fn new(ctx: &RequestContext<'_>, request: &MetadataView<'_>) -> ResponseBuilder {
        ResponseBuilder {
            version: ctx.version,
            listener: ctx.listener.clone(),
            topic_operations: authorized_operations(
                ctx.version >= TOPIC_OPERATIONS_FROM && request.include_topic_authorized_operations,
                ALL_TOPIC_OPERATIONS,
            ),
            cluster_operations: authorized_operations(
                CLUSTER_OPERATIONS.contains(&ctx.version)
                    && request.include_cluster_authorized_operations,
                ALL_CLUSTER_OPERATIONS,
            ),
            withheld: BTreeSet::new(),
            broker: Arc::clone(ctx.broker),
        }
    }

    fn response(
        &self,
        image: &MetadataImage,
        asked: &Asked,
        why_missing: &BTreeMap<Arc<str>, ErrorCode>,
    ) -> MetadataResponse {
        let topics = match asked {
            Asked::All => image
                .topics
                .iter()
                .map(|topic| self.topic(image, &Named::topic(topic)))
                .collect(),
            Asked::These(wanted) => wanted
                .iter()
                .map(|wanted| self.wanted(image, wanted, why_missing))
                .collect(),
        };
        // A response that waited for a broker to be fenced must list it too, so read this late.
        let suspects = self.broker.controller.suspects();
        let just_gone = suspects.just_gone(self.broker.clock.now());
        let is_named = |id: BrokerId| image.brokers.is_alive(id) || just_gone.contains(&id);
        let named = image.brokers.iter().filter(|broker| is_named(broker.id));
        let brokers = named.filter_map(|broker| {
            let address = address(broker, &self.listener)?;
            let broker = MetadataResponseBroker::default()
                .with_node_id(address.id)
                .with_host(address.host)
                .with_port(address.port)
                .with_rack(address.rack);
            Some(broker)
        });
        MetadataResponse::default()
            .with_brokers(brokers.collect())
            .with_cluster_id(Some(text(&image.cluster_id)))
            // Every broker forwards admin requests to the controller, so each broker can report
            // itself as the controller.
            .with_controller_id(broker_id(self.broker.node_id))
            .with_topics(topics)
            .with_cluster_authorized_operations(self.cluster_operations)
    }

    /// If this broker's metadata is stale, makes the client turn to another broker. This one stays
    /// listed only for a partition that no other can have taken over.
    fn redirect_if_stale(&self, response: &mut MetadataResponse) {
        let now = self.broker.clock.now();
        let Some(substitute) = self.broker.topics().substitute(&self.listener, now) else {
            return;
        };
        response.controller_id = broker_id(substitute);
        if self.version >= TAGGED_FIELDS_FROM {
            let tags = &mut response.unknown_tagged_fields;
            tags.insert(STALE_METADATA_TAG, Bytes::new());
        }
        let me = broker_id(self.broker.node_id);
        let partitions = response.topics.iter_mut().flat_map(|it| &mut it.partitions);
        let led = Vec::from_iter(partitions.filter(|partition| partition.leader_id == me));
        if led.iter().any(|partition| partition.isr_nodes == [me]) {
            return;
        }
        for partition in led {
            partition.leader_id = Leader::Absent.wire_id();
            partition.error_code = Leader::Absent.error_code(self.version).0;
        }
        // Clients of version 0 fail on a replica that is not in the list of brokers.
        if self.version > 0 {
            response.brokers.retain(|broker| broker.node_id != me);
        }
    }

    fn wanted(
        &self,
        image: &MetadataImage,
        wanted: &TopicKey,
        why_missing: &BTreeMap<Arc<str>, ErrorCode>,
    ) -> MetadataResponseTopic {
        let failed = |error: ErrorCode| MetadataResponseTopic::default().with_error_code(error.0);
        match (self.broker.views.named(image, wanted), wanted) {
            (
                Some(Named {
                    view: Some(view), ..
                }),
                _,
            ) if view.is_refused() => failed(REFUSED)
                .with_name(Some(wire_name(&view.name)))
                .with_topic_id(view.id.0),
            (_, TopicKey::Name(name)) if self.withheld.contains(name) => {
                self.missing_name(name, None)
            }
            (Some(named), _) => self.topic(image, &named),
            (None, TopicKey::Name(name)) => self.missing_name(name, why_missing.get(name).copied()),
            (None, TopicKey::Id(TopicId::ZERO)) => {
                failed(ErrorCode::INVALID_REQUEST).with_name(None)
            }
            (None, TopicKey::Id(id)) => failed(ErrorCode::UNKNOWN_TOPIC_ID)
                .with_name(None)
                .with_topic_id(id.0),
        }
    }

    fn missing_name(&self, name: &str, reason: Option<ErrorCode>) -> MetadataResponseTopic {
        let missing = MetadataResponseTopic::default()
            .with_name(Some(wire_name(name)))
            .with_is_internal(is_internal(name));
        // For a view name, validate the underlying topic's name: the view is unknown as long as
        // that topic is.
        let is_view = !self.broker.views.is_disabled && view_name::cut_of(name).is_ok();
        let viewed = view_name::topic_of(name).filter(|_| is_view);
        if let Err(error) = topic_name::validate(viewed.unwrap_or(name)) {
            return missing.with_error_code(error.error_code().0);
        }
        missing
            .with_error_code(reason.unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION).0)
            .with_topic_authorized_operations(self.topic_operations)
    }

    fn topic(&self, image: &MetadataImage, named: &Named<'_>) -> MetadataResponseTopic {
        let partitions = (0i32..)
            .zip(&named.topic.partitions)
            .map(|(index, partition)| self.partition(image, index, partition));
        MetadataResponseTopic::default()
            .with_name(Some(wire_name(named.name())))
            .with_topic_id(named.id().0)
            .with_is_internal(is_internal(named.name()))
            .with_partitions(partitions.collect())
            .with_topic_authorized_operations(self.topic_operations)
    }

    fn partition(
        &self,
        image: &MetadataImage,
        index: i32,
        partition: &PartitionImage,
    ) -> MetadataResponsePartition {
        let leader = Leader::of(image, partition, &self.listener);
        let offline = partition
            .replicas
            .iter()
            .filter(|id| !image.brokers.is_alive(**id));
        let mut error = leader.error_code(self.version);
        let [mut replicas, mut isr] =
            [&partition.replicas, &partition.isr].map(|ids| broker_ids(ids));
        // Clients of version 0 fail on a replica that is not in the list of brokers.
        if self.version == 0 && offline.clone().next().is_some() {
            for ids in [&mut replicas, &mut isr] {
                ids.retain(|id| image.brokers.is_alive(BrokerId(id.0)));
            }
            if error.is_ok() {
                error = ErrorCode::REPLICA_NOT_AVAILABLE;
            }
        }
        MetadataResponsePartition::default()
            .with_error_code(error.0)
            .with_partition_index(index)
            .with_leader_id(leader.wire_id())
            .with_leader_epoch(partition.leader_epoch.0)
            .with_replica_nodes(replicas)
            .with_isr_nodes(isr)
            .with_offline_replicas(offline.copied().map(broker_id).collect())
    }
}

/// A partition's leader as seen by the clients of one listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Leader {
    Reachable(BrokerId),
    /// The partition has no leader, or its leader is offline.
    Absent,
    /// The leader has no endpoint for this listener.
    WithoutListener,
}

impl Leader {
    pub(super) fn of(
        image: &MetadataImage,
        partition: &PartitionImage,
        listener: &ListenerName,
    ) -> Leader {
        match partition.leader {
            id if !image.brokers.is_alive(id) => Leader::Absent,
            id if is_reachable(image, id, listener) => Leader::Reachable(id),
            _ => Leader::WithoutListener,
        }
    }

    pub(super) fn wire_id(self) -> WireBrokerId {
        match self {
            Leader::Reachable(id) => broker_id(id),
            Leader::Absent | Leader::WithoutListener => broker_id(BrokerId::NONE),
        }
    }

    /// Returns the partition's error code for the given Metadata version.
    pub(super) fn error_code(self, version: i16) -> ErrorCode {
        match self {
            Leader::Reachable(_) => ErrorCode::NONE,
            Leader::WithoutListener if version >= LISTENER_NOT_FOUND_FROM => {
                ErrorCode::LISTENER_NOT_FOUND
            }
            Leader::Absent | Leader::WithoutListener => ErrorCode::LEADER_NOT_AVAILABLE,
        }
    }
}

#[cfg(test)]
mod tests;
