//! Authorization guards for the members and the offsets of share groups.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::types::TopicId;
use ottla_security::acl::ResourceType;

use super::{GuardOutcome, Requester, Right, each, take_refused};
use crate::handlers::groups::share::{
    alter_offsets, delete_offsets, describe, describe_offsets, heartbeat,
};

pub(super) fn heartbeat(
    requester: &Requester,
    [group, describe]: [Right; 2],
    request: &mut api::ShareGroupHeartbeatRequest,
) -> GuardOutcome<api::ShareGroupHeartbeatResponse> {
    let mut names = request.subscribed_topic_names.iter().flatten();
    let refusal = requester
        .refusal(group, &request.group_id)
        .or_else(|| names.find_map(|name| requester.refusal(describe, name)));
    GuardOutcome::unless(refusal, |code| heartbeat::failed(ErrorCode(code)))
}

pub(super) fn describe(
    requester: &Requester,
    [group, topic]: [Right; 2],
    request: &mut api::ShareGroupDescribeRequest,
) -> GuardOutcome<api::ShareGroupDescribeResponse> {
    let lacking = |right: Right, id: &str| {
        describe::failed(id, right.error()).with_error_message(Some(right.message()))
    };
    let refused = take_refused(&mut request.group_ids, |id| {
        (!requester.may(group, id)).then(|| lacking(group, id))
    });
    GuardOutcome::Amend(Box::new(move |response, requester| {
        for one in &mut response.groups {
            let members = one.members.iter();
            let mut topics = members.flat_map(|member| &member.assignment.topic_partitions);
            if topics.any(|assigned| !requester.has(topic, &assigned.topic_name)) {
                *one = lacking(topic, &one.group_id);
            }
            requester.narrow(
                &mut one.authorized_operations,
                ResourceType::Group,
                &one.group_id,
            );
        }
        response.groups.extend(refused);
    }))
}

/// Authorizes DescribeShareGroupOffsets. Topics are filtered in the response, because only the
/// response shows which topics a group has.
pub(super) fn describe_offsets(
    requester: &Requester,
    [group, describe]: [Right; 2],
    request: &mut api::DescribeShareGroupOffsetsRequest,
) -> GuardOutcome<api::DescribeShareGroupOffsetsResponse> {
    let refused = take_refused(&mut request.groups, |one| {
        let error = requester.refusal(group, &one.group_id)?;
        Some(describe_offsets::failed(&one.group_id, error))
    });
    let are_for_all = each(&request.groups, |one| one.topics.is_none());
    GuardOutcome::Amend(Box::new(move |response, requester| {
        for (one, is_for_all) in response.groups.iter_mut().zip(are_for_all) {
            one.topics
                .retain(|topic| !is_for_all || requester.has(describe, &topic.topic_name));
            for topic in &mut one.topics {
                if let Some(error) = requester.refusal(describe, &topic.topic_name) {
                    let partitions = each(&topic.partitions, |it| it.partition_index);
                    let name = &topic.topic_name;
                    *topic =
                        describe_offsets::topic_response(name, TopicId::ZERO, &partitions, error);
                }
            }
        }
        response.groups.extend(refused);
    }))
}

pub(super) fn alter_offsets(
    requester: &Requester,
    [group, read]: [Right; 2],
    request: &mut api::AlterShareGroupOffsetsRequest,
) -> GuardOutcome<api::AlterShareGroupOffsetsResponse> {
    if let Some(error) = requester.refusal(group, &request.group_id) {
        return GuardOutcome::Refuse(alter_offsets::failed(error));
    }
    let refused = take_refused(&mut request.topics, |topic| {
        let error = requester.refusal(read, &topic.topic_name)?;
        let known = requester.image.topics.by_name(&topic.topic_name);
        let id = known.map_or(TopicId::ZERO, |known| known.id);
        Some(alter_offsets::topic_response(topic, id, |_| error))
    });
    GuardOutcome::Amend(Box::new(move |response, _| {
        if response.error_code == ErrorCode::NONE.0 {
            response.responses.extend(refused);
        }
    }))
}

pub(super) fn delete_offsets(
    requester: &Requester,
    [group, read]: [Right; 2],
    request: &mut api::DeleteShareGroupOffsetsRequest,
) -> GuardOutcome<api::DeleteShareGroupOffsetsResponse> {
    if let Some(error) = requester.refusal(group, &request.group_id) {
        return GuardOutcome::Refuse(delete_offsets::failed(error));
    }
    let refused = take_refused(&mut request.topics, |topic| {
        let error = requester.refusal(read, &topic.topic_name)?;
        Some(delete_offsets::topic_response(&topic.topic_name, error))
    });
    GuardOutcome::Amend(Box::new(move |response, _| {
        if response.error_code == ErrorCode::NONE.0 {
            response.responses.extend(refused);
        }
    }))
}
