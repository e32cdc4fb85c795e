//! ShareGroupHeartbeat: a member of a share group joins, heartbeats or leaves.
//!
//! If the member subscribes to partitions that have no state at the share coordinator yet, the
//! request waits until they are initialized, so that its response can already assign them.

use std::sync::Arc;
use std::time::Instant;

use ottla_coordinator::command::{ConsumerHeartbeatReply, ShareHeartbeat, ShareHeartbeatStep};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use ottla_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use ottla_protocol::types::Offset;

use super::{Steps, check_enabled};
use crate::broker::Groups;
use crate::coordinators::groups::GroupShard;
use crate::handlers::groups::{client, optional_text, owned_text, write};
use crate::handlers::wire::text;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
use crate::services::recovery;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: ShareGroupHeartbeatRequest,
) -> Reply<ShareGroupHeartbeatResponse> {
    let names = request.subscribed_topic_names.as_ref();
    let command = ShareHeartbeat {
        group: owned_text(&request.group_id.0),
        member_id: owned_text(&request.member_id),
        member_epoch: request.member_epoch,
        rack_id: optional_text(request.rack_id.as_ref()),
        client: client(ctx),
        subscribed_topic_names: names
            .map(|names| names.iter().map(|name| owned_text(&name.0)).collect()),
    };
    let heard = check_enabled(&groups).and_then(|()| {
        if let Some(error) = recovery::heartbeat_error(&groups, request.member_epoch) {
            return Err(error);
        }
        write(&groups, ctx, &command.group, |machine, context| {
            machine.share_heartbeat(context, &command)
        })
    });
    let (shard, written) = match heard {
        Ok(heard) => heard,
        Err(error) => return Reply::Now(failed(error)),
    };
    let steps = Steps::of(ctx);
    let change = match written.result {
        ShareHeartbeatStep::Reply(reply) => {
            return respond(&steps, ctx.now, &shard, written.end, reply);
        }
        ShareHeartbeatStep::Initialize(change) => change,
    };
    let begun = (Arc::clone(&shard), written.end, change);
    // If the initialization fails, the member's next heartbeat repeats it.
    steps
        .clone()
        .execute(ctx.now, vec![begun])
        .then(ctx.now, move |_, now| {
            let coordinator = steps.broker.groups().coordinator;
            let written = coordinator.write(&shard, now, |machine, context| {
                machine.resume_share_heartbeat(context, &command)
            });
            respond(&steps, now, &shard, written.end, written.result)
        })
}

fn respond(
    steps: &Steps,
    now: Instant,
    shard: &Arc<GroupShard>,
    end: Offset,
    reply: ConsumerHeartbeatReply,
) -> Reply<ShareGroupHeartbeatResponse> {
    steps
        .committed(now, [(shard, end)])
        .map(move |is_committed| {
            if !is_committed {
                return failed(ErrorCode::NOT_COORDINATOR);
            }
            let assignment = reply.assignment.map(|assigned| {
                let topics = assigned.into_iter().map(|topic| {
                    TopicPartitions::default()
                        .with_topic_id(topic.topic_id.0)
                        .with_partitions(topic.partitions)
                });
                Assignment::default().with_topic_partitions(topics.collect())
            });
            ShareGroupHeartbeatResponse::default()
                .with_error_code(reply.error.0)
                .with_error_message(reply.message.map(text))
                .with_member_id(reply.member_id.map(text))
                .with_member_epoch(reply.member_epoch)
                .with_heartbeat_interval_ms(reply.heartbeat_interval_ms)
                .with_assignment(assignment)
        })
}

pub(crate) fn failed(error: ErrorCode) -> ShareGroupHeartbeatResponse {
    ShareGroupHeartbeatResponse::default()
        .with_error_code(error.0)
        .with_error_message(None)
        .with_member_id(None)
        .with_assignment(None)
}
