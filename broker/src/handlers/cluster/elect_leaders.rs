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
use crate::context::RequestContext;
use crate::errors::TimedOut;
use crate::errors::ToErrorCode;
use crate::handlers::wire::{owned, text, wire_name};
use crate::reply::Reply;

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// The index of a partition's result in the controller's reply, or the error that prevents its
/// election.
type ElectionIndex = Result<usize, (ErrorCode, &'static str)>;

pub fn handle(
    topics: Topics<'_>,
    ctx: &RequestContext<'_>,
    request: ElectLeadersRequest,
) -> Reply<ElectLeadersResponse> {
    let image = topics.metadata.image();
    let kind = request.election_type;
    let (timeout_ms, is_for_all) = (request.timeout_ms, request.topic_partitions.is_none());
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
    let judge = |(name, index): (Arc<str>, i32)| {
        let verdict = judge(&image, kind, &name, index, &mut elected);
        (name, index, verdict)
    };
    let judged: Vec<_> = asked.into_iter().map(judge).collect();
    if elected.is_empty() {
        return Reply::Now(response(kind, is_for_all, judged, &[]));
    }
    let partitions = elected;
    let command = match kind {
        UNCLEAN => Command::elect_unclean(partitions),
        _ => Command::elect_preferred(partitions),
    };
    ctx.submit(command, timeout_ms, move |outcome| {
        let results = match &outcome {
            Ok(CommandReply::LeadersElected(results)) => &results[..],
            Ok(_) | Err(TimedOut) => &[],
        };
        response(kind, is_for_all, judged, results)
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

fn judge(
    image: &MetadataImage,
    kind: i8,
    topic: &str,
    index: i32,
    elected: &mut Vec<(TopicId, i32)>,
) -> ElectionIndex {
    let topic = image.topics.by_name(topic);
    let found = topic.and_then(|topic| Some((topic.id, topic.partition(index)?)));
    match (found, kind) {
        (_, kind) if kind != PREFERRED && kind != UNCLEAN => Err((
            ErrorCode::INVALID_REQUEST,
            "there is no election of this type",
        )),
        (None, _) => Err((
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            "there is no such partition",
        )),
        (Some((topic, _)), _) => {
            elected.push((topic, index));
            Ok(elected.len() - 1)
        }
    }
}

fn response(
    kind: i8,
    is_for_all: bool,
    judged: Vec<(Arc<str>, i32, ElectionIndex)>,
    results: &[Result<(), ElectLeaderError>],
) -> ElectLeadersResponse {
    let mut topics = BTreeMap::<Arc<str>, Vec<PartitionResult>>::new();
    for (name, index, verdict) in judged {
        let told = PartitionResult::default().with_partition_id(index);
        let (code, message) = match verdict {
            Err((code, message)) => (code, Some(text(message))),
            Ok(at) => match results.get(at) {
                Some(Ok(())) => (ErrorCode::NONE, None),
                Some(Err(error)) => (error.error_code(), Some(text(error.to_string()))),
                None => (TimedOut.error_code(), Some(text(TimedOut.to_string()))),
            },
        };
        let told = told.with_error_code(code.0).with_error_message(message);
        let of_topic = topics.entry(name).or_default();
        // As in Kafka, a request for all partitions omits those that need no election.
        if !(is_for_all && code == ErrorCode::ELECTION_NOT_NEEDED) {
            of_topic.push(told);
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
