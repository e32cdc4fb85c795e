//! OffsetDelete: deletes a group's offsets for topics that it no longer subscribes to.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_delete_request::OffsetDeleteRequestTopic;
use ottla_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use ottla_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse};

use crate::broker::Groups;
use crate::handlers::groups::{offset_commit, owned_text, when_committed, write};
use crate::handlers::wire::wire_name;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: OffsetDeleteRequest,
) -> Reply<OffsetDeleteResponse> {
    let image = groups.metadata.image();
    let mut known = Vec::new();
    let mut refused = Vec::new();
    for topic in &request.topics {
        let named = groups.views.by_name(&image, &topic.name.0);
        let named = named.map(|named| named.topic);
        for asked in &topic.partitions {
            let exists =
                named.is_some_and(|topic| topic.partition(asked.partition_index).is_some());
            refused.push((!exists).then_some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
            if exists {
                known.push((owned_text(&topic.name.0), asked.partition_index));
            }
        }
    }
    let group = request.group_id.0.as_str();
    let deleted = write(&groups, ctx, group, |machine, context| {
        machine.delete_offsets(context, group, &known)
    });
    match deleted.and_then(|(shard, written)| Ok((written.result?, shard, written.end))) {
        Ok((results, shard, end)) => {
            let response = response(&request, refused, results);
            when_committed(ctx, vec![(shard, end)], response, |_, error| failed(error))
        }
        Err(error) => Reply::Now(failed(error)),
    }
}

fn failed(error: ErrorCode) -> OffsetDeleteResponse {
    OffsetDeleteResponse::default().with_error_code(error.0)
}

fn response(
    request: &OffsetDeleteRequest,
    refused: Vec<Option<ErrorCode>>,
    results: Vec<ErrorCode>,
) -> OffsetDeleteResponse {
    let mut result = offset_commit::results(refused, Ok(results));
    let topics = request.topics.iter();
    let topics = topics.map(|topic| topic_response(topic, &mut result));
    OffsetDeleteResponse::default().with_topics(topics.collect())
}

/// Builds the response for one topic, calling `result` once for each of its partitions.
pub(crate) fn topic_response(
    topic: &OffsetDeleteRequestTopic,
    mut result: impl FnMut() -> ErrorCode,
) -> OffsetDeleteResponseTopic {
    let partitions = topic.partitions.iter().map(|asked| {
        OffsetDeleteResponsePartition::default()
            .with_partition_index(asked.partition_index)
            .with_error_code(result().0)
    });
    OffsetDeleteResponseTopic::default()
        .with_name(wire_name(&topic.name.0))
        .with_partitions(partitions.collect())
}
