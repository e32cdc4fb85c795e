//! ElectLeaders: runs a preferred leader election, or an unclean leader election for partitions
//! that have lost their whole ISR. An unclean leader may be missing records.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_controller::command::ElectLeaderError;
use ottla_controller::{Command, CommandReply, MetadataImage};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use ottla_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse};
use ottla_protocol::types::TopicId;

use crate::broker::Topics;
use crate::errors::{Failure, TimedOut};
use crate::handlers::wire::{code_and_message, owned, wire_name};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// The index of a partition's result in the controller's reply, or the error that prevents its
/// election.
type ElectionIndex = Result<usize, Failure>;

pub fn handle(
    topics: Topics<'_>,
    ctx: &RequestContext<'_>,
    request: ElectLeadersRequest,
) -> Reply<ElectLeadersResponse> {
    let image = topics.metadata.image();
    let kind = request.election_type;
    let timeout_ms = request.timeout_ms;
    let is_for_all = request.topic_partitions.is_none();
    let asked: Vec<(Arc<str>, i32)> = match request.topic_partitions {
        None => all(&image),
        Some(asked) => {
            let each = asked.into_iter().flat_map(|topic| {
                let name = owned(&topic.topic.0);
                let each = topic.partitions.into_iter();
                each.map(move |index| (Arc::clone(&name), index))
            });
            each.collect()
        }
    };
    let mut elected = Vec::new();
    let check = |(name, index): (Arc<str>, i32)| {
        let election = add_election(&image, kind, &name, index, &mut elected);
        (name, index, election)
    };
    let checked: Vec<_> = asked.into_iter().map(check).collect();
    if elected.is_empty() {
        return Reply::Now(response(kind, is_for_all, checked, &[]));
    }
    let command = match kind {
        UNCLEAN => Command::elect_unclean(elected),
        _ => Command::elect_preferred(elected),
    };
    ctx.submit(command, timeout_ms, move |outcome| {
        let results = match &outcome {
            Ok(CommandReply::LeadersElected(results)) => &results[..],
            Ok(_) | Err(TimedOut) => &[],
        };
        response(kind, is_for_all, checked, results)
    })
}

fn all(image: &MetadataImage) -> Vec<(Arc<str>, i32)> {
    let topics = image.topics.iter();
    let each = topics.flat_map(|topic| {
        (0i32..)
            .zip(&topic.partitions)
            .map(|(index, _)| (Arc::clone(&topic.name), index))
    });
    each.collect()
}

/// Adds the partition to `elected`, unless the election type or the partition is unknown.
fn add_election(
    image: &MetadataImage,
    kind: i8,
    topic: &str,
    index: i32,
    elected: &mut Vec<(TopicId, i32)>,
) -> ElectionIndex {
    if kind != PREFERRED && kind != UNCLEAN {
        return Err(Failure::invalid_request("unknown election type"));
    }
    let unknown = |message| Failure::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message);
    let found = image
        .topics
        .by_name(topic)
        .ok_or_else(|| unknown(format!("No such topic as {topic:.255}")))?;
    if found.partition(index).is_none() {
        return Err(unknown(format!("No such partition as {topic}-{index}")));
    }
    elected.push((found.id, index));
    Ok(elected.len() - 1)
}

fn response(
    kind: i8,
    is_for_all: bool,
    checked: Vec<(Arc<str>, i32, ElectionIndex)>,
    results: &[Result<(), ElectLeaderError>],
) -> ElectLeadersResponse {
    let mut topics = BTreeMap::<Arc<str>, Vec<PartitionResult>>::new();
    for (name, index, election) in checked {
        let outcome =
            election.and_then(|at| results.get(at).ok_or(TimedOut)?.map_err(Failure::from));
        let mut result = PartitionResult::default().with_partition_id(index);
        (result.error_code, result.error_message) = code_and_message(&outcome);
        let of_topic = topics.entry(name).or_default();
        // As in Kafka, a request for all partitions omits those that need no election.
        if !(is_for_all && result.error_code == ErrorCode::ELECTION_NOT_NEEDED.0) {
            of_topic.push(result);
        }
    }
    let results = topics.into_iter().map(|(name, partitions)| {
        ReplicaElectionResult::default()
            .with_topic(wire_name(&name))
            .with_partition_result(partitions)
    });
    let code = match kind {
        PREFERRED | UNCLEAN => ErrorCode::NONE,
        _ => ErrorCode::INVALID_REQUEST,
    };
    ElectLeadersResponse::default()
        .with_error_code(code.0)
        .with_replica_election_results(results.collect())
}

#[cfg(test)]
mod tests;
