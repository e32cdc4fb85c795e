//! ListGroups: lists the groups of all coordinators on this broker, with their states and types.

use ottla_coordinator::command::ListFilter;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::list_groups_response::ListedGroup;
use ottla_protocol::messages::{ListGroupsRequest, ListGroupsResponse};

use crate::broker::Groups;
use crate::handlers::groups::{group_id, owned_text};
use crate::handlers::wire::text;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub fn handle(
    groups: Groups<'_>,
    _ctx: &RequestContext<'_>,
    request: ListGroupsRequest,
) -> Reply<ListGroupsResponse> {
    let filter = ListFilter {
        states: request.states_filter.iter().map(owned_text).collect(),
        types: request.types_filter.iter().map(owned_text).collect(),
    };
    let mut listed = Vec::new();
    let mut error = if groups.coordinator.is_loading() {
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
    } else if groups.coordinator.has_unreadable_shard() {
        ErrorCode::COORDINATOR_NOT_AVAILABLE
    } else {
        ErrorCode::NONE
    };
    for shard in groups.coordinator.shards() {
        if !shard.is_responsive() {
            // As in Kafka, if some groups cannot be listed, return the others together with an
            // error.
            error = ErrorCode::COORDINATOR_NOT_AVAILABLE;
            continue;
        }
        let read = groups
            .coordinator
            .read(&shard, |machine| machine.list(&filter));
        listed.extend(read.result);
    }
    listed.sort_by(|a, b| a.group.cmp(&b.group));
    let listed = listed.into_iter().map(|group| {
        ListedGroup::default()
            .with_group_id(group_id(&group.group))
            .with_protocol_type(text(group.protocol_type))
            .with_group_state(text(group.state))
            .with_group_type(text(group.group_type))
    });
    Reply::Now(
        ListGroupsResponse::default()
            .with_error_code(error.code())
            .with_groups(listed.collect()),
    )
}
