//! Heartbeat: keeps a member's session alive, and indicates whether the member must rejoin.

use ottla_coordinator::command::Heartbeat;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{HeartbeatRequest, HeartbeatResponse};

use crate::broker::Groups;
use crate::handlers::groups::{member, owned_text, write};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: HeartbeatRequest,
) -> Reply<HeartbeatResponse> {
    let command = Heartbeat {
        group: owned_text(&request.group_id.0),
        member: member(
            &request.member_id,
            request.group_instance_id.as_ref(),
            request.generation_id,
        ),
    };
    let heard = write(&groups, ctx, &request.group_id.0, |machine, context| {
        machine.heartbeat(context, command)
    });
    let error: ErrorCode = match heard {
        Ok((_, written)) => written.result,
        // As in Kafka, report success while the coordinator is loading, because the member only
        // needs to wait.
        Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) => ErrorCode::NONE,
        Err(error) => error,
    };
    Reply::Now(HeartbeatResponse::default().with_error_code(error.0))
}
