//! FindCoordinator: returns the broker that coordinates a group, a transactional id or a share
//! partition. The coordinators' internal topics are created on the first lookup. Creating the
//! transaction state topic also creates the offsets topic, because a transaction may commit
//! offsets.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_config::ListenerName;
use ottla_controller::Command;
use ottla_coordinator::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::find_coordinator_response::Coordinator;
use ottla_protocol::messages::{FindCoordinatorRequest, FindCoordinatorResponse, StrBytes};
use ottla_protocol::types::{BrokerId, TopicId};

use crate::broker::{Broker, Topics};
use crate::coordinators::internal_topics::{coordinator_topic, create};
use crate::coordinators::runtime::coordinator_for;
use crate::handlers::wire::{Address, address, broker_id, text};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub(crate) const GROUP: i8 = 0;
pub(crate) const TRANSACTION: i8 = 1;
const SHARE_PARTITION: i8 = 2;
/// The first version in which one request can look up several keys.
pub(crate) const BATCHED_FROM: i16 = 4;
/// The first version that can look up share partition coordinators.
const SHARE_PARTITION_FROM: i16 = 6;
const NO_PORT: i32 = -1;

/// How long a request waits for the coordinator's internal topic to be created.
const CREATION_TIMEOUT_MS: i32 = 5_000;

pub fn handle(
    topics: Topics<'_>,
    ctx: &RequestContext<'_>,
    request: FindCoordinatorRequest,
) -> Reply<FindCoordinatorResponse> {
    let broker = Arc::clone(ctx.broker);
    let listener = ctx.listener.clone();
    let version = ctx.version;
    let no_place = topics.takes_more().is_err();
    let is_served = request.key_type != SHARE_PARTITION
        || (version >= SHARE_PARTITION_FROM
            && crate::share::is_enabled(&topics.metadata.image())
            && request
                .coordinator_keys
                .iter()
                .any(|key| is_share_partition(key)));
    let Some(topic) = topic_of(request.key_type).filter(|_| is_served) else {
        return Reply::Now(response(&broker, &listener, version, &request));
    };
    let exists = topics.metadata.image().topics.by_name(topic).is_some();
    if exists || no_place {
        let suspects = topics.controller.suspects();
        if suspects.include(|| leaders(&broker, topic)) {
            let answer = move || response(&broker, &listener, version, &request);
            return suspects.wait(ctx.signal, ctx.now, answer);
        }
        return Reply::Now(response(&broker, &listener, version, &request));
    }
    let creation = creation(&topics, topic);
    ctx.submit(creation, CREATION_TIMEOUT_MS, move |_| {
        // Ignore the controller's reply: it only matters whether the topic exists now, not which
        // request created it.
        response(&broker, &listener, version, &request)
    })
}

/// Returns the internal topic for a coordinator type.
fn topic_of(key_type: i8) -> Option<&'static str> {
    match key_type {
        GROUP => Some(OFFSETS_TOPIC),
        TRANSACTION => Some(TRANSACTIONS_TOPIC),
        SHARE_PARTITION => Some(SHARE_STATE_TOPIC),
        _ => None,
    }
}

fn leaders(broker: &Broker, topic: &str) -> BTreeSet<BrokerId> {
    let image = broker.metadata.image();
    let topic = image.topics.by_name(topic);
    let partitions = topic.iter().flat_map(|topic| &topic.partitions);
    partitions.map(|partition| partition.leader).collect()
}

/// Begins to create the transaction state topic if it is missing. A producer that has come from
/// another cluster in the middle of a transaction writes without looking for its coordinator.
pub(crate) fn ensure_transactions_topic(topics: &Topics<'_>) {
    let exists = topics
        .metadata
        .image()
        .topics
        .by_name(TRANSACTIONS_TOPIC)
        .is_some();
    if !exists && topics.takes_more().is_ok() {
        let command = creation(topics, TRANSACTIONS_TOPIC);
        topics.controller.submit(command, Box::new(drop));
    }
}

fn creation(topics: &Topics<'_>, topic: &str) -> Command {
    let image = topics.metadata.image();
    let offsets = (topic == TRANSACTIONS_TOPIC).then_some(OFFSETS_TOPIC);
    let names = offsets.into_iter().chain([topic]);
    let wanted = names.map(|name| coordinator_topic(topics.config, &image, name));
    create(topics.config, wanted.collect())
}

fn response(
    broker: &Broker,
    listener: &ListenerName,
    version: i16,
    request: &FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let key_type = request.key_type;
    let coordinator = |key: &StrBytes| match find(broker, listener, version, key_type, key) {
        Ok(address) => Coordinator::default()
            .with_key(key.clone())
            .with_error_message(None)
            .with_node_id(address.id)
            .with_host(address.host)
            .with_port(address.port),
        Err((code, message)) => failed(key, code).with_error_message(Some(text(message))),
    };
    if version < BATCHED_FROM {
        let mut response = unbatched(coordinator(&request.key));
        response.error_message.get_or_insert_with(|| text("NONE"));
        return response;
    }
    let coordinators = request.coordinator_keys.iter().map(coordinator);
    FindCoordinatorResponse::default().with_coordinators(coordinators.collect())
}

pub(crate) fn failed(key: &StrBytes, error: ErrorCode) -> Coordinator {
    Coordinator::default()
        .with_key(key.clone())
        .with_error_code(error.0)
        .with_error_message(None)
        .with_node_id(broker_id(BrokerId::NONE))
        .with_port(NO_PORT)
}

/// Builds the response for the versions that look up a single key.
pub(crate) fn unbatched(coordinator: Coordinator) -> FindCoordinatorResponse {
    FindCoordinatorResponse::default()
        .with_error_code(coordinator.error_code)
        .with_error_message(coordinator.error_message)
        .with_node_id(coordinator.node_id)
        .with_host(coordinator.host)
        .with_port(coordinator.port)
}

fn find(
    broker: &Broker,
    listener: &ListenerName,
    version: i16,
    key_type: i8,
    key: &str,
) -> Result<Address, (ErrorCode, &'static str)> {
    let not_available = (
        ErrorCode::COORDINATOR_NOT_AVAILABLE,
        "the coordinator is not available",
    );
    let topic = topic_of(key_type)
        .filter(|_| key_type != SHARE_PARTITION || version >= SHARE_PARTITION_FROM)
        .ok_or((ErrorCode::INVALID_REQUEST, "unknown coordinator type"))?;
    if key_type == SHARE_PARTITION && !is_share_partition(key) {
        let message = "a share partition key must have the format group:topicId:partition";
        return Err((ErrorCode::INVALID_REQUEST, message));
    }
    let image = broker.metadata.image();
    let (_, leader) = coordinator_for(&image, topic, key).ok_or(not_available)?;
    if leader == broker.node_id {
        let coordinators = &broker.coordinators;
        let is_loaded = match key_type {
            GROUP => coordinators.groups.shard_for(key).is_ok(),
            TRANSACTION => coordinators.transactions.shard_for(key).is_ok(),
            _ => coordinators.share_state.shard_for(key).is_ok(),
        };
        is_loaded.then_some(()).ok_or(not_available)?;
    }
    let leader = image.brokers.get(leader).filter(|leader| !leader.fenced);
    leader
        .and_then(|leader| address(leader, listener))
        .ok_or(not_available)
}

/// Checks for the format `group:topicId:partition`. The group id may itself contain colons.
fn is_share_partition(key: &str) -> bool {
    let mut parts = key.rsplitn(3, ':');
    let partition = parts.next().is_some_and(|text| text.parse::<u32>().is_ok());
    let topic_id = parts.next().and_then(TopicId::parse).is_some();
    let group = parts.next().is_some_and(|text| !text.is_empty());
    partition && topic_id && group
}

#[cfg(test)]
mod tests;
