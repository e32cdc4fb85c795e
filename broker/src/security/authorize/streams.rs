//! Authorization guards for streams groups.

use ottla_protocol::messages as api;
use ottla_protocol::messages::streams_group_describe_response::DescribedGroup;
use ottla_security::acl::ResourceType;

use super::{GuardOutcome, Requester, Right, take_refused};
use crate::handlers::groups::streams_group_describe::failed;
use crate::handlers::groups::streams_group_heartbeat::topic_names;

/// The two rights to create topics are checked by the guard of CreateTopics, which the handler
/// calls if internal topics are missing.
pub(super) fn heartbeat(
    requester: &Requester,
    [group, describe, ..]: [Right; 4],
    request: &mut api::StreamsGroupHeartbeatRequest,
) -> GuardOutcome<api::StreamsGroupHeartbeatResponse> {
    let refusal = requester
        .refusal(group, &request.group_id)
        .or_else(|| topic_names(request).find_map(|name| requester.refusal(describe, name)));
    GuardOutcome::unless(refusal, |code| {
        api::StreamsGroupHeartbeatResponse::default().with_error_code(code)
    })
}

/// Refuses a whole group if its topology has a topic that the principal may not describe.
pub(super) fn describe(
    requester: &Requester,
    [describe, topic]: [Right; 2],
    request: &mut api::StreamsGroupDescribeRequest,
) -> GuardOutcome<api::StreamsGroupDescribeResponse> {
    let lacking = |right: Right, id: &api::GroupId| {
        failed(id, right.error()).with_error_message(Some(right.message()))
    };
    let refused = take_refused(&mut request.group_ids, |id| {
        (!requester.may(describe, id)).then(|| lacking(describe, id))
    });
    GuardOutcome::Amend(Box::new(move |response, requester| {
        for group in &mut response.groups {
            if described_topics(group).any(|name| !requester.has(topic, name)) {
                *group = lacking(topic, &group.group_id);
            }
            requester.narrow(
                &mut group.authorized_operations,
                ResourceType::Group,
                &group.group_id,
            );
        }
        response.groups.extend(refused);
    }))
}

fn described_topics(group: &DescribedGroup) -> impl Iterator<Item = &api::TopicName> {
    let topology = group.topology.iter();
    let parts = topology.flat_map(|topology| topology.subtopologies.iter().flatten());
    parts.flat_map(|part| {
        let internal = part.repartition_source_topics.iter();
        let internal = internal.chain(&part.state_changelog_topics);
        let named = part.source_topics.iter();
        let named = named.chain(&part.repartition_sink_topics);
        named.chain(internal.map(|topic| &topic.name))
    })
}
