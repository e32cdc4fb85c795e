//! AlterShareGroupOffsets: sets the start offsets of a share group that has no members, and creates
//! the group if it does not exist. The partitions forget their deliveries and acknowledgements.

use std::collections::BTreeMap;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic;
use ottla_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use ottla_protocol::messages::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};
use ottla_protocol::types::{Offset, TopicId};

use super::change_offsets;
use crate::broker::Groups;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: AlterShareGroupOffsetsRequest,
) -> Reply<AlterShareGroupOffsetsResponse> {
    let image = groups.metadata.image();
    // If the request has a partition twice, the last offset applies.
    let mut starts = BTreeMap::new();
    for asked in &request.topics {
        let Some(topic) = image.topics.by_name(&asked.topic_name) else {
            continue;
        };
        let known = asked.partitions.iter();
        let known = known.filter(|it| topic.partition(it.partition_index).is_some());
        starts.extend(known.map(|it| ((topic.id, it.partition_index), Offset(it.start_offset))));
    }
    let changed = change_offsets(&groups, ctx, &request.group_id, |machine, context| {
        machine.alter_share_offsets(context, &request.group_id, &starts)
    });
    changed.map(move |changed| {
        let errors: BTreeMap<_, _> = match changed {
            Ok((_, errors)) => starts.into_keys().zip(errors).collect(),
            Err((error, message)) => return failed(error).with_error_message(message),
        };
        let topics = request.topics.iter().map(|asked| {
            let topic = image.topics.by_name(&asked.topic_name);
            let id = topic.map_or(TopicId::ZERO, |topic| topic.id);
            let error = |index| errors.get(&(id, index)).copied();
            topic_response(asked, id, |index| {
                error(index).unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
            })
        });
        failed(ErrorCode::NONE).with_responses(topics.collect())
    })
}

pub(crate) fn failed(error: ErrorCode) -> AlterShareGroupOffsetsResponse {
    AlterShareGroupOffsetsResponse::default()
        .with_error_code(error.0)
        .with_error_message(None)
}

pub(crate) fn topic_response(
    asked: &AlterShareGroupOffsetsRequestTopic,
    id: TopicId,
    error: impl Fn(i32) -> ErrorCode,
) -> AlterShareGroupOffsetsResponseTopic {
    let partitions = asked.partitions.iter().map(|partition| {
        AlterShareGroupOffsetsResponsePartition::default()
            .with_partition_index(partition.partition_index)
            .with_error_code(error(partition.partition_index).0)
            .with_error_message(None)
    });
    AlterShareGroupOffsetsResponseTopic::default()
        .with_topic_name(asked.topic_name.clone())
        .with_topic_id(id.0)
        .with_partitions(partitions.collect())
}
