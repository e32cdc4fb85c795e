//! Forces a rebalance by leaving a group on behalf of all its members. They then lose their
//! partitions and join again, as after a session timeout.

use std::time::Duration;

use ottla_client::cluster::{Access, ClientOptions, Cluster, accepted, group_id, str_bytes};
use ottla_client::error::{Error, Outcome};
use ottla_client::group::view::{GroupView, MemberView};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;

const TIMEOUT: Duration = Duration::from_secs(10);
const LEAVE_EPOCH: i32 = -1;

/// Returns the number of members that the group had.
pub(crate) fn rebalance(bootstrap: Vec<String>, group: &str) -> Outcome<usize> {
    let mut cluster = Cluster::connect(ClientOptions {
        bootstrap,
        client_id: "ottla-faults".to_owned(),
        timeout: TIMEOUT,
        access: Access::default(),
        log_notice: |_| {},
    })?;
    let view = GroupView::of(&mut cluster, group)?;
    if view.members.is_empty() {
        return Err(Error::invalid_input(format!(
            "group \"{group}\" has no members"
        )));
    }
    for member in &view.members {
        let code = leave(&mut cluster, &view, member)?;
        // The member may have left by itself in the meantime.
        if ErrorCode(code) != ErrorCode::UNKNOWN_MEMBER_ID {
            accepted(&format!("removing {}", member.member_id), code, None)?;
        }
    }
    Ok(view.members.len())
}

fn leave(cluster: &mut Cluster, view: &GroupView, member: &MemberView) -> Outcome<i16> {
    macro_rules! send {
        ($request:expr, $version_max:expr) => {{
            let request = $request
                .with_group_id(group_id(&view.group))
                .with_member_id(str_bytes(&member.member_id));
            let build = |_| request.clone();
            let response =
                cluster.on_coordinator(&view.group, $version_max, build, |it| it.error_code);
            response?.error_code
        }};
    }
    macro_rules! heartbeat {
        ($request:ident) => {
            send!(
                api::$request::default().with_member_epoch(LEAVE_EPOCH),
                i16::MAX
            )
        };
    }
    Ok(match member.protocol.unwrap_or(view.kind) {
        "consumer" => heartbeat!(ConsumerGroupHeartbeatRequest),
        "share" => heartbeat!(ShareGroupHeartbeatRequest),
        "streams" => heartbeat!(StreamsGroupHeartbeatRequest),
        // Up to version 2, the request names a single member.
        _ => send!(api::LeaveGroupRequest::default(), 2),
    })
}
