//! StreamsGroupDescribe: describes streams groups (KIP-1071), with their topology and each member's
//! current and target tasks.

use ottla_coordinator::command::{
    self, ByTask, DescribedStreamsGroup, DescribedStreamsMember, InternalTopic, KeyValues, TaskSet,
    Tasks,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::streams_group_describe_response::{
    Assignment, DescribedGroup, Endpoint, KeyValue, Member, Subtopology, TaskIds, TaskOffset,
    TopicInfo, Topology,
};
use ottla_protocol::messages::{
    GroupId, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
};

use crate::broker::Groups;
use crate::handlers::groups::{ALL_GROUP_OPERATIONS, Ends, serves_streams_groups, when_committed};
use crate::handlers::wire::{authorized_operations, text, wire_name};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

const ASSIGNOR: &str = "sticky";
/// The status of a topology description that was requested. Kafka stores descriptions only with a
/// Java plug-in, and answers the same without one.
const NOT_STORED: i8 = 1;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: StreamsGroupDescribeRequest,
) -> Reply<StreamsGroupDescribeResponse> {
    let is_served = serves_streams_groups(&groups);
    let operations =
        authorized_operations(request.include_authorized_operations, ALL_GROUP_OPERATIONS);
    let description_status = match request.include_topology_description {
        true => NOT_STORED,
        false => 0,
    };
    let mut ends: Ends = Vec::new();
    let described = request.group_ids.iter().map(|id| {
        let shard = match groups.coordinator.shard_for(&id.0) {
            _ if !is_served => return failed(id, ErrorCode::UNSUPPORTED_VERSION),
            _ if id.0.is_empty() => return failed(id, ErrorCode::INVALID_GROUP_ID),
            Ok(shard) => shard,
            Err(error) => return failed(id, error),
        };
        let coordinator = groups.coordinator;
        let read = coordinator.read(&shard, |machine| machine.describe_streams(&id.0));
        ends.push((shard, read.end));
        match read.result {
            Ok(described) => group(id, described)
                .with_authorized_operations(operations)
                .with_topology_description_status(description_status),
            Err(it) => failed(id, it.error).with_error_message(Some(text(it.message))),
        }
    });
    let response = StreamsGroupDescribeResponse::default().with_groups(described.collect());
    when_committed(ctx, ends, response, |mut response, error| {
        for group in &mut response.groups {
            *group = failed(&group.group_id, error);
        }
        response
    })
}

pub(crate) fn failed(id: &GroupId, error: ErrorCode) -> DescribedGroup {
    DescribedGroup::default()
        .with_group_id(id.clone())
        .with_error_code(error.0)
}

fn group(id: &GroupId, described: DescribedStreamsGroup) -> DescribedGroup {
    let parts = described.topology.subtopologies.into_iter();
    DescribedGroup {
        group_id: id.clone(),
        group_state: text(described.state),
        group_epoch: described.group_epoch,
        assignment_epoch: described.assignment_epoch,
        topology: Some(Topology {
            epoch: described.topology.epoch,
            subtopologies: Some(parts.map(subtopology).collect()),
        }),
        members: described.members.into_iter().map(member).collect(),
        assignor_name: Some(text(ASSIGNOR)),
        ..DescribedGroup::default()
    }
}

fn subtopology(part: command::Subtopology) -> Subtopology {
    let names = |names: &[String]| names.iter().map(|name| wire_name(name)).collect();
    let topics = |topics: Vec<InternalTopic>| {
        let each = topics.into_iter().map(|topic| TopicInfo {
            name: wire_name(&topic.name),
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            topic_configs: pairs(topic.configs),
        });
        each.collect()
    };
    Subtopology {
        subtopology_id: text(&part.id),
        source_topics: names(&part.source_topics),
        repartition_sink_topics: names(&part.repartition_sink_topics),
        state_changelog_topics: topics(part.changelog_topics),
        repartition_source_topics: topics(part.repartition_source_topics),
    }
}

fn pairs(pairs: KeyValues) -> Vec<KeyValue> {
    let each = pairs.into_iter().map(|(key, value)| KeyValue {
        key: text(key),
        value: text(value),
    });
    each.collect()
}

fn member(member: DescribedStreamsMember) -> Member {
    let metadata = member.metadata;
    Member {
        member_id: text(member.member_id),
        member_epoch: member.member_epoch,
        instance_id: metadata.instance_id.map(text),
        rack_id: metadata.rack_id.map(text),
        client_id: text(metadata.client.id),
        client_host: text(metadata.client.host),
        topology_epoch: metadata.topology_epoch,
        process_id: text(metadata.process_id),
        user_endpoint: metadata.endpoint.map(|endpoint| Endpoint {
            host: text(endpoint.host),
            port: endpoint.port,
        }),
        client_tags: pairs(metadata.client_tags),
        task_offsets: offsets(&member.task_offsets),
        task_end_offsets: offsets(&member.task_end_offsets),
        assignment: assignment(&member.assignment),
        target_assignment: assignment(&member.target),
        is_classic: false,
    }
}

fn offsets(offsets: &ByTask<i64>) -> Vec<TaskOffset> {
    let each = offsets.iter().flat_map(|(id, offsets)| {
        offsets.iter().map(move |(partition, offset)| TaskOffset {
            subtopology_id: text(id),
            partition: *partition,
            offset: *offset,
        })
    });
    each.collect()
}

fn assignment(tasks: &Tasks) -> Assignment {
    let task_ids = |tasks: &TaskSet| {
        let each = tasks.by_subtopology().map(|(id, partitions)| TaskIds {
            subtopology_id: text(id),
            partitions: partitions.iter().copied().collect(),
        });
        each.collect()
    };
    Assignment {
        active_tasks: task_ids(&tasks.active),
        standby_tasks: task_ids(&tasks.standby),
        warmup_tasks: task_ids(&tasks.warmup),
    }
}
