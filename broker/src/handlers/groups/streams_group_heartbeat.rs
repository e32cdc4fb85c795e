//! StreamsGroupHeartbeat: a member of a streams group (KIP-1071) joins, reports its tasks or
//! leaves. The coordinator's state machine implements the rules. This handler also creates the
//! internal topics that the group lacks, exactly as if the member had sent CreateTopics.

mod request;

use std::sync::Arc;

use ottla_config::group::StreamsMemberSettings;
use ottla_controller::record::ConfigResource;
use ottla_coordinator::command::{
    EndpointPartitions, InternalTopic, Refusal, StatusCode, StreamsHeartbeatReply, TaskSet,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use ottla_protocol::messages::streams_group_heartbeat_response::{
    Endpoint, EndpointToPartitions, Status, TaskIds, TopicPartition,
};
use ottla_protocol::messages::{
    CreateTopicsRequest, CreateTopicsResponse, StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse,
};

use crate::broker::Groups;
use crate::coordinators::runtime::commit::await_commits;
use crate::handlers::groups::{serves_streams_groups, write};
use crate::handlers::topics::create_topics;
use crate::handlers::wire::{text, wire_name};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
use crate::security::authorize::guarded;
use crate::services::recovery;
pub(crate) use request::topic_names;

/// The first version whose clients understand the status MISSING_CLIENT_TAGS.
const CLIENT_TAGS_FROM: i16 = 1;
/// How long a heartbeat waits to learn whether its internal topics are refused.
const CREATION_WAIT_MS: i32 = 1_000;
/// The number of refused topics that a status explains.
const EXPLAINED_MAX: usize = 3;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: StreamsGroupHeartbeatRequest,
) -> Reply<StreamsGroupHeartbeatResponse> {
    if !serves_streams_groups(&groups) {
        return Reply::Now(failed(ErrorCode::UNSUPPORTED_VERSION));
    }
    if let Some(error) = recovery::heartbeat_error(&groups, request.member_epoch) {
        return Reply::Now(failed(error));
    }
    let command = match request::command(ctx, &request) {
        Ok(command) => command,
        Err(refusal) => return Reply::Now(refused(refusal)),
    };
    let heard = write(&groups, ctx, &command.group, |machine, context| {
        machine.streams_heartbeat(context, &command)
    });
    let (shard, written) = match heard {
        Ok(heard) => heard,
        Err(error) => return Reply::Now(failed(error)),
    };
    let version = ctx.version;
    let resource = ConfigResource::Group(command.group.as_str().into());
    let settings =
        StreamsMemberSettings::of(groups.metadata.image().configs.of(&resource), groups.config);
    let response = match written.result {
        Ok(mut reply) => {
            let missing = std::mem::take(&mut reply.missing_topics);
            create(ctx, missing).map(move |refusals| {
                response(reply, &refusals, settings, version).with_member_id(request.member_id)
            })
        }
        Err(refusal) => Reply::Now(refused(refusal)),
    };
    let commit_conditions = vec![(
        Arc::clone(&shard.partition),
        shard.commit_condition(written.end),
    )];
    let signal = Arc::clone(ctx.signal);
    response.then(ctx.now, move |response, now| {
        let lost = |_, _| failed(ErrorCode::NOT_COORDINATOR);
        await_commits(&signal, now, commit_conditions, response, lost)
    })
}

/// Creates `topics` with the sender's rights and quota. Returns the text that explains refusals.
fn create(ctx: &RequestContext<'_>, topics: Vec<InternalTopic>) -> Reply<String> {
    if topics.is_empty() {
        return Reply::Now(String::new());
    }
    let topics = topics.into_iter().map(|topic| {
        let configs = topic.configs.into_iter().map(|(key, value)| {
            CreatableTopicConfig::default()
                .with_name(text(key))
                .with_value(Some(text(value)))
        });
        CreatableTopic::default()
            .with_name(wire_name(&topic.name))
            .with_num_partitions(topic.partitions)
            .with_replication_factor(match topic.replication_factor {
                0 => -1,
                wanted => wanted,
            })
            .with_configs(configs.collect())
    });
    let request = CreateTopicsRequest::default()
        .with_topics(topics.collect())
        .with_timeout_ms(CREATION_WAIT_MS);
    let handle = |request| create_topics::handle(ctx.broker.topics(), ctx, request);
    guarded(ctx, request, handle).map(explain_refusals)
}

fn explain_refusals(response: CreateTopicsResponse) -> String {
    // The next heartbeat finds a topic that is slow to appear, or that another member has created.
    let harmless = [
        ErrorCode::NONE,
        ErrorCode::TOPIC_ALREADY_EXISTS,
        ErrorCode::REQUEST_TIMED_OUT,
    ];
    let topics = response.topics.iter();
    let refused = topics.filter(|topic| !harmless.contains(&ErrorCode(topic.error_code)));
    let explained = refused.take(EXPLAINED_MAX).map(|topic| {
        let name = &topic.name.0;
        if topic.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED.0 {
            return format!("; Unauthorized to CREATE on topics {name}.");
        }
        let why = topic.error_message.as_deref();
        format!(
            "; {name} cannot be created: {:.500}",
            why.unwrap_or_default()
        )
    });
    explained.collect()
}

fn response(
    reply: StreamsHeartbeatReply,
    refusals: &str,
    settings: StreamsMemberSettings,
    version: i16,
) -> StreamsGroupHeartbeatResponse {
    let statuses = reply.statuses.into_iter().filter_map(|mut status| {
        match status.code {
            StatusCode::MissingClientTags if version < CLIENT_TAGS_FROM => return None,
            StatusCode::MissingInternalTopics => status.detail.push_str(refusals),
            _ => {}
        }
        Some(Status {
            status_code: status.code as i8,
            status_detail: text(status.detail),
        })
    });
    let tasks = reply.tasks.as_ref();
    let endpoints = reply.endpoints.map(|all| all.into_iter().map(endpoint));
    let mut response = StreamsGroupHeartbeatResponse {
        member_epoch: reply.member_epoch,
        heartbeat_interval_ms: reply.heartbeat_interval_ms,
        status: Some(statuses.collect()),
        active_tasks: tasks.map(|tasks| task_ids(&tasks.active)),
        standby_tasks: tasks.map(|tasks| task_ids(&tasks.standby)),
        warmup_tasks: tasks.map(|tasks| task_ids(&tasks.warmup)),
        endpoint_information_epoch: reply.endpoint_epoch,
        partitions_by_user_endpoint: endpoints.map(Iterator::collect),
        ..StreamsGroupHeartbeatResponse::default()
    };
    if reply.member_epoch >= 0 {
        response.task_offset_interval_ms = settings.task_offset_interval_ms;
        response.acceptable_recovery_lag = settings.acceptable_recovery_lag;
    }
    response
}

fn task_ids(tasks: &TaskSet) -> Vec<TaskIds> {
    let each = tasks.by_subtopology().map(|(id, partitions)| TaskIds {
        subtopology_id: text(id),
        partitions: partitions.iter().copied().collect(),
    });
    each.collect()
}

fn endpoint(served: EndpointPartitions) -> EndpointToPartitions {
    let topics = |topics: Vec<(String, Vec<i32>)>| {
        let each = topics.into_iter().map(|(name, partitions)| TopicPartition {
            topic: wire_name(&name),
            partitions,
        });
        each.collect()
    };
    EndpointToPartitions {
        user_endpoint: Endpoint {
            host: text(served.endpoint.host),
            port: served.endpoint.port,
        },
        active_partitions: topics(served.active),
        standby_partitions: topics(served.standby),
    }
}

fn failed(error: ErrorCode) -> StreamsGroupHeartbeatResponse {
    StreamsGroupHeartbeatResponse::default().with_error_code(error.0)
}

fn refused(refusal: Refusal) -> StreamsGroupHeartbeatResponse {
    failed(refusal.error).with_error_message(Some(text(refusal.message)))
}
