//! OffsetCommit: responds once the offsets are committed to the coordinator's log. Partitions that
//! do not exist are rejected individually. From version 10 on, topics are identified by id.

use ottla_controller::MetadataImage;
use ottla_coordinator::command::{CommitOffsets, CommittedOffset, TopicPartitionId};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use ottla_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use ottla_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse, StrBytes};
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};

use crate::broker::Groups;
use crate::coordinators::groups::Committed;
use crate::handlers::groups::{member, owned_text};
use crate::handlers::wire::wire_name;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
use crate::services::recovery;
use crate::state::views::{Named, Views};

/// The first version in which the generation field may hold the member epoch of a consumer group
/// member.
const MEMBER_EPOCH_FROM: i16 = 9;
/// The first version that identifies topics by id instead of by name.
pub(crate) const TOPIC_IDS_FROM: i16 = 10;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: OffsetCommitRequest,
) -> Reply<OffsetCommitResponse> {
    if recovery::holds_commit(&groups, ctx) {
        return Reply::Now(response(&request, Vec::new(), Err(recovery::RETRY)));
    }
    let image = groups.metadata.image();
    let mut checked = CheckedOffsets::default();
    for topic in &request.topics {
        let id = (ctx.version >= TOPIC_IDS_FROM).then_some(TopicId(topic.topic_id));
        let known = named(groups.views, &image, &topic.name.0, id);
        for asked in &topic.partitions {
            let offset = asked.committed_offset;
            let epoch = asked.committed_leader_epoch;
            let metadata = asked.committed_metadata.as_ref();
            checked.add(&known, asked.partition_index, offset, epoch, metadata);
        }
    }
    let command = CommitOffsets {
        group: owned_text(&request.group_id.0),
        member: member(
            &request.member_id,
            request.group_instance_id.as_ref(),
            request.generation_id_or_member_epoch,
        ),
        knows_member_epochs: ctx.version >= MEMBER_EPOCH_FROM,
        retention_ms: (request.retention_time_ms >= 0).then_some(request.retention_time_ms),
        offsets: checked.offsets,
    };
    match groups.coordinator.shard_for(&request.group_id.0) {
        Ok(shard) => groups.coordinator.commit_offsets(
            &shard,
            ctx.signal,
            ctx.now,
            command,
            move |committed| response(&request, checked.refused, committed),
        ),
        Err(error) => Reply::Now(response(&request, checked.refused, Err(error))),
    }
}

/// The offsets of a transactional or non-transactional commit request, split into those passed to
/// the coordinator and, in request order, the errors of the rejected ones.
#[derive(Default)]
pub(super) struct CheckedOffsets {
    pub(super) offsets: Vec<(TopicPartitionId, CommittedOffset)>,
    pub(super) refused: Vec<Option<ErrorCode>>,
}

impl CheckedOffsets {
    pub(super) fn add(
        &mut self,
        topic: &Result<Named<'_>, ErrorCode>,
        index: i32,
        offset: i64,
        leader_epoch: i32,
        metadata: Option<&StrBytes>,
    ) {
        let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
        let topic = topic.as_ref().map_err(|error| *error);
        let topic =
            topic.and_then(|named| named.topic.partition(index).map(|_| named).ok_or(unknown));
        self.refused.push(topic.err());
        let Ok(topic) = topic else { return };
        let partition = TopicPartitionId {
            topic: topic.name().to_owned(),
            topic_id: topic.id(),
            partition: index,
        };
        let committed = CommittedOffset {
            offset: Offset(offset),
            leader_epoch: LeaderEpoch(leader_epoch),
            metadata: metadata.map(owned_text).unwrap_or_default(),
        };
        self.offsets.push((partition, committed));
    }
}

/// Returns a function that yields each partition's result in request order.
pub(super) fn results(
    refused: Vec<Option<ErrorCode>>,
    committed: Committed,
) -> impl FnMut() -> ErrorCode {
    let mut refused = refused.into_iter();
    let mut committed = committed.map(Vec::into_iter);
    move || match (refused.next().flatten(), &mut committed) {
        (Some(error), _) | (None, &mut Err(error)) => error,
        (None, Ok(each)) => each.next().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR),
    }
}

/// Resolves the name or id in the request to a topic, or to a view (a topic's state at a point in
/// time).
pub(super) fn named<'a>(
    views: &Views,
    image: &'a MetadataImage,
    name: &str,
    id: Option<TopicId>,
) -> Result<Named<'a>, ErrorCode> {
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    match id {
        Some(id) => views.by_id(image, id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID),
        None => views.by_name(image, name).ok_or(unknown),
    }
}

fn response(
    request: &OffsetCommitRequest,
    refused: Vec<Option<ErrorCode>>,
    committed: Committed,
) -> OffsetCommitResponse {
    let mut result = results(refused, committed);
    let topics = request.topics.iter();
    let topics = topics.map(|topic| topic_response(topic, &mut result));
    OffsetCommitResponse::default().with_topics(topics.collect())
}

/// Builds the response for one topic, calling `result` once for each of its partitions.
pub(crate) fn topic_response(
    topic: &OffsetCommitRequestTopic,
    mut result: impl FnMut() -> ErrorCode,
) -> OffsetCommitResponseTopic {
    let partitions = topic.partitions.iter().map(|asked| {
        OffsetCommitResponsePartition::default()
            .with_partition_index(asked.partition_index)
            .with_error_code(result().0)
    });
    OffsetCommitResponseTopic::default()
        .with_name(wire_name(&topic.name.0))
        .with_topic_id(topic.topic_id)
        .with_partitions(partitions.collect())
}
