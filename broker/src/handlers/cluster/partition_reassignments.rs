//! AlterPartitionReassignments and ListPartitionReassignments: move partitions to other replicas.
//! The new replicas catch up before the old ones are removed.
//!
//! A private tagged field turns AlterPartitionReassignments into a drain or a decommission. Those
//! need the same permission, and a broker that does not know the tag does nothing.
//! Another tag has the replicas from which a move was planned, so that a stale plan is refused.

use ottla_protocol::topic_name::hidden_id;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ottla_controller::command::{AssignmentError, NodeChange, ReassignError, Reassignment};
use ottla_controller::image::PartitionImage;
use ottla_controller::version::Level;
use ottla_controller::{Command, CommandReply, MetadataImage};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use ottla_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use ottla_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
};
use ottla_protocol::private_tags::{EXPECTED_REPLICAS_TAG, LIMITED_TAG, NODE_CHANGE_TAG};
use ottla_protocol::types::BrokerId;

use crate::broker::Topics;
use crate::errors::Failure;
use crate::errors::TimedOut;
use crate::handlers::wire::{broker_ids, code_and_message, failure_of, our_broker_ids, wire_name};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub fn list(
    topics: Topics<'_>,
    _ctx: &RequestContext<'_>,
    request: ListPartitionReassignmentsRequest,
) -> Reply<ListPartitionReassignmentsResponse> {
    let image = topics.metadata.image();
    let asked = request.topics.map(|topics| {
        let topics = topics.into_iter();
        let named = topics.map(|topic| (topic.name.0.to_string(), topic.partition_indexes));
        named.collect::<BTreeMap<_, _>>()
    });
    let is_asked = |name: &str, index: i32| match &asked {
        None => true,
        Some(asked) => asked
            .get(name)
            .is_some_and(|indexes| indexes.contains(&index)),
    };
    let under_way = image.topics.iter().map(|topic| {
        let partitions = (0i32..).zip(&topic.partitions);
        let moving = partitions.filter(|(index, partition)| {
            partition.is_reassigning() && is_asked(&topic.name, *index)
        });
        OngoingTopicReassignment::default()
            .with_name(wire_name(&topic.name))
            .with_partitions(moving.map(ongoing).collect())
    });
    let under_way = under_way.filter(|topic| !topic.partitions.is_empty());
    Reply::Now(
        ListPartitionReassignmentsResponse::default()
            .with_error_message(None)
            .with_topics(under_way.collect()),
    )
}

fn ongoing((index, partition): (i32, &PartitionImage)) -> OngoingPartitionReassignment {
    OngoingPartitionReassignment::default()
        .with_partition_index(index)
        .with_replicas(broker_ids(&partition.replicas))
        .with_adding_replicas(broker_ids(&partition.adding))
        .with_removing_replicas(broker_ids(&partition.removing))
}

pub fn alter(
    topics: Topics<'_>,
    ctx: &RequestContext<'_>,
    request: AlterPartitionReassignmentsRequest,
) -> Reply<AlterPartitionReassignmentsResponse> {
    if let Some(change) = request.unknown_tagged_fields.get(&NODE_CHANGE_TAG) {
        return change_node(ctx, change, request.timeout_ms);
    }
    let image = topics.metadata.image();
    let is_limited = request.unknown_tagged_fields.contains_key(&LIMITED_TAG);
    let confirms_limit = is_limited && Level::of(&image) >= Level::OPERATIONS;
    let may_change_factor = request.allow_replication_factor_change;
    let mut wanted = Vec::new();
    let mut asked = Vec::new();
    for topic in request.topics {
        let known = match hidden_id(&topic.name.0) {
            Some(id) => image.topics.by_id(id),
            None => image.topics.by_name(&topic.name.0),
        };
        let partitions = topic.partitions.into_iter().map(|partition| {
            let expected = partition.unknown_tagged_fields.get(&EXPECTED_REPLICAS_TAG);
            let known = known.map(|known| {
                wanted.push(Reassignment {
                    topic_id: known.id,
                    partition: partition.partition_index,
                    replicas: partition.replicas.map(|ids| our_broker_ids(&ids)),
                    expected: expected.map(|bytes| decode_broker_ids(bytes)),
                });
                wanted.len() - 1
            });
            (partition.partition_index, known)
        });
        asked.push((topic.name, partitions.collect()));
    }
    if wanted.is_empty() {
        return Reply::Now(response(asked, may_change_factor, &[]));
    }
    let command = Command::Reassign {
        partitions: wanted.clone(),
        may_change_factor,
        is_limited,
    };
    let metadata = Arc::clone(&ctx.broker.metadata);
    ctx.submit(command, request.timeout_ms, move |outcome| {
        let results = match &outcome {
            Ok(CommandReply::PartitionsReassigned(results)) => &results[..],
            Ok(_) | Err(TimedOut) => &[],
        };
        let image = metadata.image();
        let outcomes = wanted.iter().zip(results).map(|(wanted, result)| {
            result.clone().map_err(|error| failure(&image, error))?;
            check_took_effect(&image, wanted)
        });
        let mut response = response(asked, may_change_factor, &Vec::from_iter(outcomes));
        if confirms_limit {
            response
                .unknown_tagged_fields
                .insert(LIMITED_TAG, Bytes::new());
        }
        response
    })
}

fn decode_broker_ids(bytes: &[u8]) -> Vec<BrokerId> {
    let ids = bytes.as_chunks().0.iter();
    ids.map(|id| BrokerId(i32::from_be_bytes(*id))).collect()
}

/// Fails if the controller has skipped a move because its plan was stale. The controller's reply
/// has no error for that, which nodes of earlier releases could not read, but `image` includes the
/// decision.
fn check_took_effect(image: &MetadataImage, wanted: &Reassignment) -> Result<(), Failure> {
    let (Some(replicas), Some(_)) = (&wanted.replicas, &wanted.expected) else {
        return Ok(());
    };
    let partition = image.topics.partition(wanted.topic_id, wanted.partition);
    if partition
        .ok_or(ReassignError::UnknownPartition)?
        .target_replicas()
        == *replicas
    {
        return Ok(());
    }
    let message = "its replicas have changed since the plan was made";
    Err(Failure::new(ErrorCode::REASSIGNMENT_IN_PROGRESS, message))
}

fn change_node(
    ctx: &RequestContext<'_>,
    json: &[u8],
    timeout_ms: i32,
) -> Reply<AlterPartitionReassignmentsResponse> {
    let respond = |outcome: Result<(), Failure>| {
        let mut response = AlterPartitionReassignmentsResponse::default();
        (response.error_code, response.error_message) = code_and_message(&outcome);
        response.with_unknown_tagged_field(NODE_CHANGE_TAG, Bytes::new())
    };
    match serde_json::from_slice::<(BrokerId, NodeChange)>(json) {
        Ok((
            node_id,
            change @ (NodeChange::Drain
            | NodeChange::Undrain
            | NodeChange::Decommission
            | NodeChange::CancelDecommission),
        )) => ctx.submit(
            Command::ChangeNode { node_id, change },
            timeout_ms,
            move |reply| {
                respond(match reply {
                    Ok(CommandReply::NodeChanged(result)) => result.map_err(Failure::from),
                    other => Err(failure_of(other)),
                })
            },
        ),
        _ => {
            let message = "this release does not know the requested change of a node";
            Reply::Now(respond(Err(Failure::invalid_request(message))))
        }
    }
}

/// Each requested partition with the index of its result in the controller's reply, or `None` if
/// the topic does not exist.
type Asked = Vec<(TopicName, Vec<(i32, Option<usize>)>)>;

/// The controller has one error for a broker that is unknown and for one that is unfit.
fn failure(image: &MetadataImage, error: ReassignError) -> Failure {
    match error {
        ReassignError::InvalidAssignment(AssignmentError::UnknownBroker { broker, .. })
            if image.brokers.get(broker).is_some() =>
        {
            let why = match image.brokers.is_alive(broker) {
                true => "does not respond, cannot be reached, or has a full or stalled disk",
                false => "is offline",
            };
            let message = format!(
                "the plan puts a new replica on broker {broker}, which {why}; make a new plan"
            );
            Failure::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message)
        }
        error => error.into(),
    }
}

fn response(
    asked: Asked,
    may_change_factor: bool,
    results: &[Result<(), Failure>],
) -> AlterPartitionReassignmentsResponse {
    let partition_response = |(index, place): (i32, Option<usize>)| {
        let outcome = match place.map(|place| results.get(place)) {
            Some(Some(result)) => result.clone(),
            Some(None) => Err(TimedOut.into()),
            None => Err(ReassignError::UnknownPartition.into()),
        };
        let mut response = ReassignablePartitionResponse::default().with_partition_index(index);
        (response.error_code, response.error_message) = code_and_message(&outcome);
        response
    };
    let topics = asked.into_iter().map(|(name, partitions)| {
        ReassignableTopicResponse::default()
            .with_name(name)
            .with_partitions(partitions.into_iter().map(partition_response).collect())
    });
    AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(may_change_factor)
        .with_error_message(None)
        .with_responses(topics.collect())
}

#[cfg(test)]
mod tests;
