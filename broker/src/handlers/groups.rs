//! Helpers shared by the group API handlers: converting member and group ids, and running a command
//! on a group's coordinator.

pub mod consumer_group_describe;
pub mod consumer_group_heartbeat;
pub mod delete_groups;
pub mod describe_groups;
pub mod find_coordinator;
pub mod heartbeat;
pub mod join_group;
pub mod leave_group;
pub mod list_groups;
pub mod offset_commit;
pub mod offset_delete;
pub mod offset_fetch;
pub mod share;
pub mod streams_group_describe;
pub mod streams_group_heartbeat;
pub mod streams_topology_description;
pub mod sync_group;
pub mod txn_offset_commit;

use std::sync::Arc;

use ottla_controller::version::Level;
use ottla_coordinator::command::{Client, MemberRef};
use ottla_coordinator::{CommandContext, GroupCoordinator};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{GroupId, StrBytes};
use ottla_protocol::types::Offset;

use crate::broker::Groups;
use crate::coordinators::groups::GroupShard;
use crate::coordinators::runtime::CoordinatorResult;
use crate::coordinators::runtime::commit::await_commits;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// All group operations as a bit field: READ, DELETE, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS.
pub(super) const ALL_GROUP_OPERATIONS: i32 = 0b1101_0100_1000;

const GROUP_VERSION: &str = "group.version";
const STREAMS_VERSION: &str = "streams.version";

pub(super) fn owned_text(text: &StrBytes) -> String {
    text.as_str().to_owned()
}

pub(super) fn optional_text(text: Option<&StrBytes>) -> Option<String> {
    text.map(owned_text)
}

pub(super) fn group_id(group: &str) -> GroupId {
    GroupId(crate::handlers::wire::text(group))
}

/// Returns the request's client id and host in the form that group tools display.
pub(super) fn client(ctx: &RequestContext<'_>) -> Client {
    Client {
        id: ctx.client_id.unwrap_or_default().to_owned(),
        host: format!("/{}", ctx.peer.ip()),
    }
}

pub(super) fn member(id: &StrBytes, instance: Option<&StrBytes>, generation: i32) -> MemberRef {
    MemberRef {
        member_id: owned_text(id),
        instance_id: optional_text(instance),
        generation,
    }
}

/// Whether KIP-848 consumer groups are enabled: the cluster has finalized the feature and this
/// broker's configuration does not disable them.
pub(super) fn serves_consumer_groups(groups: &Groups<'_>) -> bool {
    groups.config.consumer_groups && groups.metadata.image().features.level(GROUP_VERSION) > 0
}

/// Whether streams groups (KIP-1071) are enabled: the cluster has finalized the feature, every
/// broker can read their records, and this broker's configuration does not disable them.
pub(super) fn serves_streams_groups(groups: &Groups<'_>) -> bool {
    let image = groups.metadata.image();
    groups.config.streams_groups
        && image.features.level(STREAMS_VERSION) > 0
        && Level::of(&image) >= Level::GROUP_TYPES
}

/// Runs a command on the coordinator shard (offsets topic partition) that owns `group`, and returns
/// the shard with the result.
pub(super) fn write<T>(
    groups: &Groups<'_>,
    ctx: &RequestContext<'_>,
    group: &str,
    command: impl FnOnce(&mut GroupCoordinator, &mut CommandContext<'_>) -> T,
) -> Result<(Arc<GroupShard>, CoordinatorResult<T>), ErrorCode> {
    let shard = groups.coordinator.shard_for(group)?;
    let written = groups.coordinator.write(&shard, ctx.now, command);
    Ok((shard, written))
}

/// The coordinator shards that a response depends on, each with the log offset that must be
/// committed before the response is sent.
pub(super) type Ends = Vec<(Arc<GroupShard>, Offset)>;

/// Responds with `value` once every shard in `ends` has committed its offset. If a commit fails,
/// `lost` builds the error response.
pub(super) fn when_committed<T: Send + 'static>(
    ctx: &RequestContext<'_>,
    ends: Ends,
    value: T,
    lost: impl FnOnce(T, ErrorCode) -> T + Send + 'static,
) -> Reply<T> {
    let ends = ends.into_iter();
    let commit_conditions =
        ends.map(|(shard, end)| (Arc::clone(&shard.partition), shard.commit_condition(end)));
    let lost = |value, _| lost(value, ErrorCode::NOT_COORDINATOR);
    await_commits(
        ctx.signal,
        ctx.now,
        commit_conditions.collect(),
        value,
        lost,
    )
}
