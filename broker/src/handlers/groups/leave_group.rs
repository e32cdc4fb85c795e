//! LeaveGroup: removes one member or, from version 3 on, several members with one result each.

use ottla_coordinator::command::{LeaveGroup, LeavingMember, LeftMember};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::leave_group_response::MemberResponse;
use ottla_protocol::messages::{LeaveGroupRequest, LeaveGroupResponse};

use crate::broker::Groups;
use crate::handlers::groups::{optional_text, owned_text, when_committed, write};
use crate::handlers::wire::text;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// The first version in which several members can leave in one request.
const MEMBERS_FROM: i16 = 3;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: LeaveGroupRequest,
) -> Reply<LeaveGroupResponse> {
    let version = ctx.version;
    let command = LeaveGroup {
        group: owned_text(&request.group_id.0),
        members: leaving(version, &request),
    };
    let left = write(&groups, ctx, &request.group_id.0, |machine, context| {
        machine.leave(context, command)
    });
    match left {
        Ok((shard, written)) => {
            let response = response(version, written.result);
            when_committed(ctx, vec![(shard, written.end)], response, |_, error| {
                failed(error)
            })
        }
        Err(error) => Reply::Now(failed(error)),
    }
}

fn leaving(version: i16, request: &LeaveGroupRequest) -> Vec<LeavingMember> {
    if version < MEMBERS_FROM {
        return vec![LeavingMember {
            member_id: owned_text(&request.member_id),
            ..LeavingMember::default()
        }];
    }
    let members = request.members.iter().map(|member| LeavingMember {
        member_id: owned_text(&member.member_id),
        instance_id: optional_text(member.group_instance_id.as_ref()),
        reason: optional_text(member.reason.as_ref()).filter(|reason| !reason.is_empty()),
    });
    members.collect()
}

fn response(version: i16, left: Result<Vec<LeftMember>, ErrorCode>) -> LeaveGroupResponse {
    let left = match left {
        Ok(left) => left,
        Err(error) => return failed(error),
    };
    if version < MEMBERS_FROM {
        let error = left.first().map_or(ErrorCode::NONE, |member| member.error);
        return failed(error);
    }
    let members = left.into_iter().map(|member| {
        MemberResponse::default()
            .with_member_id(text(member.member_id))
            .with_group_instance_id(member.instance_id.map(text))
            .with_error_code(member.error.0)
    });
    LeaveGroupResponse::default().with_members(members.collect())
}

fn failed(error: ErrorCode) -> LeaveGroupResponse {
    LeaveGroupResponse::default().with_error_code(error.0)
}
