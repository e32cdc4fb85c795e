//! DeleteShareGroupOffsets: deletes the state of whole topics from a share group that has no
//! members. The group then begins these topics where `share.auto.offset.reset` says.

use std::collections::BTreeMap;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_share_group_offsets_response as response;
use ottla_protocol::messages::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse, TopicName,
};

use super::change_offsets;
use crate::broker::Groups;
use crate::handlers::wire::text;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: DeleteShareGroupOffsetsRequest,
) -> Reply<DeleteShareGroupOffsetsResponse> {
    let image = groups.metadata.image();
    let id_of = move |name: &str| image.topics.by_name(name).map(|topic| topic.id);
    let ids = request.topics.iter().filter_map(|it| id_of(&it.topic_name));
    let changed = change_offsets(&groups, ctx, &request.group_id, |machine, context| {
        machine.delete_share_offsets(context, &request.group_id, &ids.collect())
    });
    changed.map(move |changed| {
        let (change, errors) = match changed {
            Ok(changed) => changed,
            Err((error, message)) => return failed(error).with_error_message(message),
        };
        // A topic's result is the first error of its partitions.
        let mut results = BTreeMap::new();
        for ((key, _), error) in change.requests.iter().zip(errors) {
            let result = results.entry(key.topic_id).or_insert(error);
            if result.is_ok() {
                *result = error;
            }
        }
        let topics = request.topics.iter().map(|asked| {
            let name = &asked.topic_name;
            let unknown = topic_response(name, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
            match id_of(name).map(|id| (id, results.get(&id))) {
                Some((id, Some(error))) => topic_response(name, *error).with_topic_id(id.0),
                Some((_, None)) => unknown
                    .with_error_message(Some(text("There is no offset information to delete."))),
                None => unknown,
            }
        });
        failed(ErrorCode::NONE).with_responses(topics.collect())
    })
}

pub(crate) fn failed(error: ErrorCode) -> DeleteShareGroupOffsetsResponse {
    DeleteShareGroupOffsetsResponse::default()
        .with_error_code(error.0)
        .with_error_message(None)
}

pub(crate) fn topic_response(
    name: &TopicName,
    error: ErrorCode,
) -> response::DeleteShareGroupOffsetsResponseTopic {
    response::DeleteShareGroupOffsetsResponseTopic::default()
        .with_topic_name(name.clone())
        .with_error_code(error.0)
        .with_error_message(None)
}
