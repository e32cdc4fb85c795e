//! CreatePartitions: adds partitions to existing topics. The requested count is the new total.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_controller::command::MorePartitions;
use ottla_controller::{Command, CommandReply};
use ottla_coordinator::SHARE_STATE_TOPIC;
use ottla_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use ottla_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use ottla_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};
use ottla_protocol::schema_id::SCHEMAS_TOPIC;

use crate::broker::Topics;
use crate::errors::Failure;
use crate::handlers::wire::{
    code_and_message, distinct_names, failure_of, our_broker_ids, owned, result_for, wire_name,
};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub fn handle(
    topics: Topics<'_>,
    ctx: &RequestContext<'_>,
    request: CreatePartitionsRequest,
) -> Reply<CreatePartitionsResponse> {
    let names = distinct_names(request.topics.iter().map(|topic| &topic.name));
    if names.is_empty() {
        return Reply::Now(CreatePartitionsResponse::default());
    }
    if let Err(no_space) = topics.check_space(ctx.now) {
        return Reply::Now(response(&names, |_| Err(no_space.clone().into())));
    }
    let cordoned = topics.takes_more().err();
    let needs_place = |topic: &&CreatePartitionsTopic| cordoned.is_some() && grows(&topics, topic);
    let (placeless, placed): (Vec<_>, Vec<_>) = request.topics.iter().partition(needs_place);
    let placeless: BTreeSet<_> = placeless.iter().map(|topic| owned(&topic.name.0)).collect();
    let allowed = placed
        .into_iter()
        .filter(|it| *it.name.0 != *SHARE_STATE_TOPIC && *it.name.0 != *SCHEMAS_TOPIC);
    let is_strict = topics.config.strict_requests;
    let command = Command::CreatePartitions {
        topics: allowed.map(|it| more_partitions(it, is_strict)).collect(),
        validate_only: request.validate_only,
    };
    ctx.mutate(command, request.timeout_ms, move |reply| {
        let results = match reply {
            Ok(CommandReply::PartitionsCreated(results)) => Ok(results.into_iter().collect()),
            other => Err(failure_of(other)),
        };
        response(&names, |name| match &cordoned {
            _ if **name == *SHARE_STATE_TOPIC => Err(Failure::invalid_request(
                "the partition count of this topic cannot change, because share groups would lose \
                 their positions",
            )),
            _ if **name == *SCHEMAS_TOPIC => Err(Failure::invalid_request(
                "this topic holds the schemas of the registry, which needs exactly one partition",
            )),
            // The topic was not submitted, because no log directory accepts new partitions.
            Some(no_space) if placeless.contains(name) => Err(no_space.clone().into()),
            _ => result_for(&results, name),
        })
    })
}

/// Whether the request adds partitions to the topic without a manual replica assignment.
fn grows(topics: &Topics<'_>, topic: &CreatePartitionsTopic) -> bool {
    let image = topics.metadata.image();
    let has = image
        .topics
        .by_name(&topic.name.0)
        .map(|t| t.partitions.len());
    let more = has.is_some_and(|has| usize::try_from(topic.count).is_ok_and(|count| count > has));
    more && topic.assignments.as_ref().is_none_or(Vec::is_empty)
}

fn more_partitions(topic: &CreatePartitionsTopic, is_strict: bool) -> MorePartitions {
    // Some clients send an empty list to request automatic replica placement. Kafka refuses it.
    let assignments = topic
        .assignments
        .as_ref()
        .filter(|assignments| is_strict || !assignments.is_empty());
    MorePartitions {
        name: owned(&topic.name.0),
        count: topic.count,
        assignments: assignments.map(|assignments| {
            assignments
                .iter()
                .map(|assigned| our_broker_ids(&assigned.broker_ids))
                .collect()
        }),
    }
}

/// Builds the response from the outcome for each topic.
fn response(
    names: &[Arc<str>],
    outcome: impl Fn(&Arc<str>) -> Result<(), Failure>,
) -> CreatePartitionsResponse {
    let results = names.iter().map(|name| {
        let mut result = CreatePartitionsTopicResult::default().with_name(wire_name(name));
        (result.error_code, result.error_message) = code_and_message(&outcome(name));
        result
    });
    CreatePartitionsResponse::default().with_results(results.collect())
}

#[cfg(test)]
mod tests;
