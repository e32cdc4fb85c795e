//! AlterPartitionReassignments and ListPartitionReassignments: move partitions to other replicas.
//! The new replicas catch up before the old ones are removed.

use std::collections::BTreeMap;

use ottla_controller::command::{ReassignError, Reassignment};
use ottla_controller::image::PartitionImage;
use ottla_controller::{Command, CommandReply};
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

use crate::broker::Topics;
use crate::context::RequestContext;
use crate::errors::Failure;
use crate::errors::TimedOut;
use crate::handlers::wire::{broker_ids, our_broker_ids, wire_name};
use crate::reply::Reply;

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
    let image = topics.metadata.image();
    let may_change_factor = request.allow_replication_factor_change;
    let mut wanted = Vec::new();
    let mut asked = Vec::new();
    for topic in request.topics {
        let known = image.topics.by_name(&topic.name.0);
        let partitions = topic.partitions.into_iter().map(|partition| {
            let known = known.map(|known| {
                wanted.push(Reassignment {
                    topic_id: known.id,
                    partition: partition.partition_index,
                    replicas: partition.replicas.map(|ids| our_broker_ids(&ids)),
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
        partitions: wanted,
        may_change_factor,
    };
    ctx.submit(command, request.timeout_ms, move |outcome| {
        let results = match &outcome {
            Ok(CommandReply::PartitionsReassigned(results)) => &results[..],
            Ok(_) | Err(TimedOut) => &[],
        };
        response(asked, may_change_factor, results)
    })
}

/// Each requested partition with the index of its result in the controller's reply, or `None` if
/// the topic does not exist.
type Asked = Vec<(TopicName, Vec<(i32, Option<usize>)>)>;

fn response(
    asked: Asked,
    may_change_factor: bool,
    results: &[Result<(), ReassignError>],
) -> AlterPartitionReassignmentsResponse {
    let told = |(index, place): (i32, Option<usize>)| {
        let response = ReassignablePartitionResponse::default().with_partition_index(index);
        let failure = match place.map(|place| results.get(place)) {
            Some(Some(Ok(()))) => return response.with_error_message(None),
            Some(Some(Err(error))) => Failure::from(error.clone()),
            Some(None) => Failure::from(TimedOut),
            None => Failure::from(ReassignError::UnknownPartition),
        };
        response
            .with_error_code(failure.code.0)
            .with_error_message(Some(failure.message))
    };
    let topics = asked.into_iter().map(|(name, partitions)| {
        ReassignableTopicResponse::default()
            .with_name(name)
            .with_partitions(partitions.into_iter().map(told).collect())
    });
    AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(may_change_factor)
        .with_error_message(None)
        .with_responses(topics.collect())
}

#[cfg(test)]
mod tests;
