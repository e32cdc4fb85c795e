//! ShareGroupDescribe: describes share groups, with each member's subscription and assignment.

use ottla_coordinator::command::{DescribedShareGroup, DescribedShareMember};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::share_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use ottla_protocol::messages::{ShareGroupDescribeRequest, ShareGroupDescribeResponse};

use super::check_enabled;
use crate::broker::Groups;
use crate::handlers::groups::{ALL_GROUP_OPERATIONS, Ends, group_id, when_committed};
use crate::handlers::wire::{authorized_operations, text, wire_name};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: ShareGroupDescribeRequest,
) -> Reply<ShareGroupDescribeResponse> {
    let operations =
        authorized_operations(request.include_authorized_operations, ALL_GROUP_OPERATIONS);
    let mut ends: Ends = Vec::new();
    let described = request.group_ids.iter().map(|id| {
        let shard = check_enabled(&groups).and_then(|()| match id.as_str() {
            "" => Err(ErrorCode::INVALID_GROUP_ID),
            id => groups.coordinator.shard_for(id),
        });
        let shard = match shard {
            Ok(shard) => shard,
            Err(error) => return failed(id, error),
        };
        let read = groups.coordinator.describe_share(&shard, id);
        ends.push((shard, read.end));
        match read.result {
            Ok(described) => group(id, described).with_authorized_operations(operations),
            Err(refusal) => {
                failed(id, refusal.error).with_error_message(Some(text(refusal.message)))
            }
        }
    });
    let response = ShareGroupDescribeResponse::default().with_groups(described.collect());
    when_committed(ctx, ends, response, |mut response, error| {
        for group in &mut response.groups {
            *group = failed(&group.group_id.0.clone(), error);
        }
        response
    })
}

pub(crate) fn failed(id: &str, error: ErrorCode) -> DescribedGroup {
    DescribedGroup::default()
        .with_group_id(group_id(id))
        .with_error_code(error.0)
        .with_error_message(None)
}

fn group(id: &str, described: DescribedShareGroup) -> DescribedGroup {
    failed(id, ErrorCode::NONE)
        .with_group_state(text(described.state))
        .with_group_epoch(described.group_epoch)
        .with_assignment_epoch(described.assignment_epoch)
        .with_assignor_name(text(described.assignor))
        .with_members(described.members.into_iter().map(member).collect())
}

fn member(member: DescribedShareMember) -> Member {
    let names = member.subscribed_topic_names.iter();
    let topics = member.assignment.into_iter().map(|topic| {
        TopicPartitions::default()
            .with_topic_id(topic.topic_id.0)
            .with_topic_name(wire_name(&topic.topic))
            .with_partitions(topic.partitions)
    });
    Member::default()
        .with_member_id(text(member.member_id))
        .with_rack_id(member.rack_id.map(text))
        .with_member_epoch(member.member_epoch)
        .with_client_id(text(member.client.id))
        .with_client_host(text(member.client.host))
        .with_subscribed_topic_names(names.map(|name| wire_name(name)).collect())
        .with_assignment(Assignment::default().with_topic_partitions(topics.collect()))
}
