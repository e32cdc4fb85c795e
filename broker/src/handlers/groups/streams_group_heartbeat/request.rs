//! Converts a StreamsGroupHeartbeat request to the coordinator's command, and checks the topic
//! names of its topology.

use ottla_coordinator::command::{
    ByTask, CopartitionGroup, Endpoint, InternalTopic, KeyValues, Refusal, StreamsHeartbeat,
    Subtopology, TaskSet, Tasks, Topology,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::streams_group_heartbeat_request as wire;
use ottla_protocol::messages::{StreamsGroupHeartbeatRequest, TopicName};
use ottla_protocol::topic_name;

use crate::handlers::groups::{client, optional_text, owned_text};
use crate::handlers::wire::is_internal;
use crate::request::context::RequestContext;

/// Returns the name of every topic that the request's topology reads or writes.
pub(crate) fn topic_names(
    request: &StreamsGroupHeartbeatRequest,
) -> impl Iterator<Item = &TopicName> {
    let parts = request.topology.iter().flat_map(|it| &it.subtopologies);
    parts.flat_map(|part| {
        let internal = part.repartition_source_topics.iter();
        let internal = internal.chain(&part.state_changelog_topics);
        let named = part.source_topics.iter();
        let named = named.chain(&part.repartition_sink_topics);
        named.chain(internal.map(|topic| &topic.name))
    })
}

pub(super) fn command(
    ctx: &RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest,
) -> Result<StreamsHeartbeat, Refusal> {
    topic_names(request).try_for_each(|name| check_name(&name.0))?;
    let lists = [
        &request.active_tasks,
        &request.standby_tasks,
        &request.warmup_tasks,
    ];
    let owned = match lists {
        [None, None, None] => None,
        [Some(active), Some(standby), Some(warmup)] => Some(Tasks {
            active: task_set(active),
            standby: task_set(standby),
            warmup: task_set(warmup),
        }),
        _ => {
            let message = "A heartbeat must have all three lists of tasks, or none of them.";
            return Err(Refusal::new(ErrorCode::INVALID_REQUEST, message));
        }
    };
    Ok(StreamsHeartbeat {
        group: owned_text(&request.group_id.0),
        member_id: owned_text(&request.member_id),
        member_epoch: request.member_epoch,
        endpoint_epoch: request.endpoint_information_epoch,
        instance_id: optional_text(request.instance_id.as_ref()),
        rack_id: optional_text(request.rack_id.as_ref()),
        client: client(ctx),
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        topology: request.topology.as_ref().map(|topology| Topology {
            epoch: topology.epoch,
            subtopologies: topology.subtopologies.iter().map(subtopology).collect(),
        }),
        owned,
        process_id: optional_text(request.process_id.as_ref()),
        endpoint: request.user_endpoint.as_ref().map(|endpoint| Endpoint {
            host: owned_text(&endpoint.host),
            port: endpoint.port,
        }),
        client_tags: request.client_tags.as_deref().map(pairs),
        task_offsets: request.task_offsets.as_deref().map(offsets),
        task_end_offsets: request.task_end_offsets.as_deref().map(offsets),
        shutdown_application: request.shutdown_application,
    })
}

fn check_name(name: &str) -> Result<(), Refusal> {
    let problem = match topic_name::validate(name) {
        Ok(()) if is_internal(name) => "the brokers use it".to_owned(),
        Ok(()) => return Ok(()),
        Err(error) => error.to_string(),
    };
    let message = format!("A topology cannot use the topic {name:.255}: {problem:.500}");
    Err(Refusal::new(ErrorCode::STREAMS_INVALID_TOPOLOGY, message))
}

fn subtopology(part: &wire::Subtopology) -> Subtopology {
    let names = |names: &[TopicName]| names.iter().map(|name| owned_text(&name.0)).collect();
    let groups = part.copartition_groups.iter().map(|it| CopartitionGroup {
        source_topics: it.source_topics.clone(),
        source_topic_regex: it.source_topic_regex.clone(),
        repartition_source_topics: it.repartition_source_topics.clone(),
    });
    Subtopology {
        id: owned_text(&part.subtopology_id),
        source_topics: names(&part.source_topics),
        source_topic_regex: part.source_topic_regex.iter().map(owned_text).collect(),
        changelog_topics: internal_topics(&part.state_changelog_topics),
        repartition_sink_topics: names(&part.repartition_sink_topics),
        repartition_source_topics: internal_topics(&part.repartition_source_topics),
        copartition_groups: groups.collect(),
    }
}

fn internal_topics(topics: &[wire::TopicInfo]) -> Vec<InternalTopic> {
    let each = topics.iter().map(|topic| InternalTopic {
        name: owned_text(&topic.name.0),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        configs: pairs(&topic.topic_configs),
    });
    each.collect()
}

fn pairs(pairs: &[wire::KeyValue]) -> KeyValues {
    let pair = |pair: &wire::KeyValue| (owned_text(&pair.key), owned_text(&pair.value));
    pairs.iter().map(pair).collect()
}

fn task_set(list: &[wire::TaskIds]) -> TaskSet {
    let mut set = TaskSet::default();
    for tasks in list {
        set.add(&tasks.subtopology_id, tasks.partitions.iter().copied());
    }
    set
}

fn offsets(list: &[wire::TaskOffset]) -> ByTask<i64> {
    let mut offsets = ByTask::new();
    for task in list {
        let known = offsets.entry(owned_text(&task.subtopology_id)).or_default();
        known.insert(task.partition, task.offset);
    }
    offsets
}
