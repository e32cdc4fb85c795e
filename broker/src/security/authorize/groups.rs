//! Authorization guards for requests about groups and their offsets.

use ottla_coordinator::CommandContext;
use ottla_coordinator::topics::{Topic, Topics};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic,
};
use ottla_protocol::types::TopicId;
use ottla_security::acl::{CLUSTER, ResourceType};

use super::right::METADATA;
use super::{GuardOutcome, Requester, Right, each, take_refused};
use crate::handlers::groups::find_coordinator::{
    BATCHED_FROM, GROUP, TRANSACTION, failed, unbatched,
};
use crate::handlers::groups::{describe_groups, offset_commit, offset_delete, offset_fetch};

pub(super) fn commit(
    requester: &Requester,
    [group, read]: [Right; 2],
    request: &mut api::OffsetCommitRequest,
) -> GuardOutcome<api::OffsetCommitResponse> {
    let of_all = requester.refusal(group, &request.group_id);
    let refused = take_refused(&mut request.topics, |topic| {
        let error = of_all.or_else(|| match requester.version {
            offset_commit::TOPIC_IDS_FROM.. => {
                requester.refusal_by_id(read, TopicId(topic.topic_id))
            }
            _ => requester.refusal(read, &topic.name),
        })?;
        Some(offset_commit::topic_response(topic, || error))
    });
    if request.topics.is_empty() {
        return GuardOutcome::Refuse(api::OffsetCommitResponse::default().with_topics(refused));
    }
    GuardOutcome::adding(refused, |response| &mut response.topics)
}

/// Authorizes OffsetFetch. Topics are filtered in the response, because only the response shows
/// which topics a group has offsets for.
pub(super) fn fetch_offsets(
    requester: &Requester,
    [group, describe]: [Right; 2],
    request: &mut api::OffsetFetchRequest,
) -> GuardOutcome<api::OffsetFetchResponse> {
    if requester.version < offset_fetch::GROUPS_FROM {
        return fetch_offsets_of_one(requester, [group, describe], request);
    }
    let refused = take_refused(&mut request.groups, |one| {
        let error = requester.refusal(group, &one.group_id)?;
        Some(
            OffsetFetchResponseGroup::default()
                .with_group_id(one.group_id.clone())
                .with_error_code(error.0),
        )
    });
    let are_for_all = each(&request.groups, |one| one.topics.is_none());
    GuardOutcome::Amend(Box::new(move |response, requester| {
        for (one, is_for_all) in response.groups.iter_mut().zip(are_for_all) {
            one.topics
                .retain(|topic| !is_for_all || requester.has(describe, &topic.name));
            // An entry without a name stands for an unknown topic id.
            for topic in one.topics.iter_mut().filter(|topic| !topic.name.is_empty()) {
                if let Some(error) = requester.refusal(describe, &topic.name) {
                    topic.partitions = each(&topic.partitions, |one| {
                        OffsetFetchResponsePartitions::default()
                            .with_partition_index(one.partition_index)
                            .with_committed_offset(-1)
                            .with_error_code(error.0)
                    });
                }
            }
        }
        response.groups.extend(refused);
    }))
}

fn fetch_offsets_of_one(
    requester: &Requester,
    [group, describe]: [Right; 2],
    request: &mut api::OffsetFetchRequest,
) -> GuardOutcome<api::OffsetFetchResponse> {
    let of_all = requester.refusal(group, &request.group_id);
    if let (Some(error), offset_fetch::GROUP_ERROR_FROM..) = (of_all, requester.version) {
        return GuardOutcome::Refuse(api::OffsetFetchResponse::default().with_error_code(error.0));
    }
    let refused = take_refused(
        request.topics.as_mut().unwrap_or(&mut Vec::new()),
        |topic| {
            let error = of_all.or_else(|| requester.refusal(describe, &topic.name))?;
            let partitions = each(&topic.partition_indexes, |index| {
                OffsetFetchResponsePartition::default()
                    .with_partition_index(*index)
                    .with_committed_offset(-1)
                    .with_error_code(error.0)
            });
            Some(
                OffsetFetchResponseTopic::default()
                    .with_name(topic.name.clone())
                    .with_partitions(partitions),
            )
        },
    );
    if of_all.is_some() {
        return GuardOutcome::Refuse(api::OffsetFetchResponse::default().with_topics(refused));
    }
    GuardOutcome::Amend(Box::new(move |response, requester| {
        response
            .topics
            .retain(|topic| requester.has(describe, &topic.name));
        response.topics.extend(refused);
    }))
}

pub(super) fn delete_offsets(
    requester: &Requester,
    [group, read]: [Right; 2],
    request: &mut api::OffsetDeleteRequest,
) -> GuardOutcome<api::OffsetDeleteResponse> {
    if let Some(error) = requester.refusal(group, &request.group_id) {
        return GuardOutcome::Refuse(api::OffsetDeleteResponse::default().with_error_code(error.0));
    }
    let refused = take_refused(&mut request.topics, |topic| {
        let error = requester.refusal(read, &topic.name)?;
        Some(offset_delete::topic_response(topic, || error))
    });
    GuardOutcome::Amend(Box::new(move |response, _| {
        if response.error_code == ErrorCode::NONE.0 {
            response.topics.extend(refused);
        }
    }))
}

pub(super) fn find_coordinator(
    requester: &Requester,
    [group, transaction, as_broker]: [Right; 3],
    request: &mut api::FindCoordinatorRequest,
) -> GuardOutcome<api::FindCoordinatorResponse> {
    let refusal = |key: &str| match request.key_type {
        GROUP => requester.refusal(group, key),
        TRANSACTION => requester.refusal(transaction, key),
        _ => requester.refusal(as_broker, CLUSTER),
    };
    if requester.version < BATCHED_FROM {
        return GuardOutcome::unless(refusal(&request.key), |code| {
            unbatched(failed(&request.key, ErrorCode(code)))
        });
    }
    let refused = take_refused(&mut request.coordinator_keys, |key| {
        Some(failed(key, refusal(key)?))
    });
    if request.coordinator_keys.is_empty() {
        return GuardOutcome::Refuse(
            api::FindCoordinatorResponse::default().with_coordinators(refused),
        );
    }
    GuardOutcome::adding(refused, |response| &mut response.coordinators)
}

pub(super) fn list(
    requester: &Requester,
    [describe, describe_all]: [Right; 2],
    _: &mut api::ListGroupsRequest,
) -> GuardOutcome<api::ListGroupsResponse> {
    if requester.may_already(describe_all, CLUSTER) {
        return GuardOutcome::Pass;
    }
    GuardOutcome::Amend(Box::new(move |response, requester| {
        response
            .groups
            .retain(|group| requester.has(describe, &group.group_id));
    }))
}

pub(super) fn describe(
    requester: &Requester,
    [describe]: [Right; 1],
    request: &mut api::DescribeGroupsRequest,
) -> GuardOutcome<api::DescribeGroupsResponse> {
    let refused = take_refused(&mut request.groups, |id| {
        let error = requester.refusal(describe, id)?;
        Some(describe_groups::failed(id, error))
    });
    GuardOutcome::Amend(Box::new(move |response, requester| {
        for group in &mut response.groups {
            requester.narrow(
                &mut group.authorized_operations,
                ResourceType::Group,
                &group.group_id,
            );
        }
        response.groups.extend(refused);
    }))
}

pub(super) fn describe_consumers(
    requester: &Requester,
    [describe, topic]: [Right; 2],
    request: &mut api::ConsumerGroupDescribeRequest,
) -> GuardOutcome<api::ConsumerGroupDescribeResponse> {
    use api::consumer_group_describe_response as response_types;
    let lacking = |right: Right, id: &api::GroupId| {
        response_types::DescribedGroup::default()
            .with_group_id(id.clone())
            .with_error_code(right.code())
            .with_error_message(Some(right.message()))
    };
    let refused = take_refused(&mut request.group_ids, |id| {
        (!requester.may(describe, id)).then(|| lacking(describe, id))
    });
    GuardOutcome::Amend(Box::new(move |response, requester| {
        for group in &mut response.groups {
            let assignments = group
                .members
                .iter()
                .flat_map(|one| [&one.assignment, &one.target_assignment]);
            if assignments
                .flat_map(|one| &one.topic_partitions)
                .any(|one| !requester.has(topic, &one.topic_name))
            {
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

pub(super) fn delete(
    requester: &Requester,
    [delete]: [Right; 1],
    request: &mut api::DeleteGroupsRequest,
) -> GuardOutcome<api::DeleteGroupsResponse> {
    use api::delete_groups_response as response_types;
    let refused = take_refused(&mut request.groups_names, |id| {
        let error = requester.refusal(delete, id)?;
        Some(
            response_types::DeletableGroupResult::default()
                .with_group_id(id.clone())
                .with_error_code(error.0),
        )
    });
    GuardOutcome::adding(refused, |response| &mut response.results)
}

pub(super) fn heartbeat(
    requester: &Requester,
    [group, describe]: [Right; 2],
    request: &mut api::ConsumerGroupHeartbeatRequest,
) -> GuardOutcome<api::ConsumerGroupHeartbeatResponse> {
    let mut names = request.subscribed_topic_names.iter().flatten();
    let refusal = requester
        .refusal(group, &request.group_id)
        .or_else(|| names.find_map(|name| requester.refusal(describe, name)));
    GuardOutcome::unless(refusal, |code| {
        api::ConsumerGroupHeartbeatResponse::default().with_error_code(code)
    })
}

/// Runs `command` with a topic view in which regex subscriptions match only the topics that
/// Metadata would list for this principal.
pub(crate) fn with_listed_topics<T>(
    requester: &Requester,
    context: &mut CommandContext<'_>,
    command: impl FnOnce(&mut CommandContext<'_>) -> T,
) -> T {
    let listed = Listed(context.topics, requester);
    let mut inner = CommandContext::new(
        context.now_ms,
        context.limits,
        &mut *context.writer,
        &mut *context.new_id,
    )
    .with_topics(&listed)
    .with_configs(context.configs);
    let result = command(&mut inner);
    context.answers.append(&mut inner.answers);
    context.events.append(&mut inner.events);
    result
}

struct Listed<'a>(&'a dyn Topics, &'a Requester);

impl Topics for Listed<'_> {
    fn version(&self) -> u64 {
        self.0.version()
    }

    fn by_name(&self, name: &str) -> Option<Topic<'_>> {
        self.0.by_name(name)
    }

    fn by_id(&self, id: TopicId) -> Option<Topic<'_>> {
        self.0.by_id(id)
    }

    fn is_hidden(&self, id: TopicId) -> bool {
        self.0.is_hidden(id)
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        let [describe, ..] = METADATA;
        Box::new(
            self.0
                .names()
                .filter(move |name| self.1.has(describe, name)),
        )
    }

    fn racks(&self, id: TopicId, partition: i32) -> Vec<String> {
        self.0.racks(id, partition)
    }
}
