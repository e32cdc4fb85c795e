//! Authorization guards for the records of share groups and for the share coordinator.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::types::TopicId;
use ottla_security::acl::CLUSTER;

use super::right::FETCH;
use super::{GuardOutcome, Requester, Right};
use crate::handlers::share::state::StateApi;

/// Authorizes the group. The handler checks each partition with [`unreadable`], because a session
/// has partitions that the request does not name.
pub(super) fn fetch(
    requester: &Requester,
    [group, _]: [Right; 2],
    request: &mut api::ShareFetchRequest,
) -> GuardOutcome<api::ShareFetchResponse> {
    let name = request.group_id.as_ref().map_or("", |id| id.as_str());
    GuardOutcome::unless(requester.refusal(group, name), |code| {
        api::ShareFetchResponse::default().with_error_code(code)
    })
}

pub(super) fn acknowledge(
    requester: &Requester,
    [group, _]: [Right; 2],
    request: &mut api::ShareAcknowledgeRequest,
) -> GuardOutcome<api::ShareAcknowledgeResponse> {
    let name = request.group_id.as_ref().map_or("", |id| id.as_str());
    GuardOutcome::unless(requester.refusal(group, name), |code| {
        api::ShareAcknowledgeResponse::default().with_error_code(code)
    })
}

/// Returns the error for a client that may not read the topic.
pub(crate) fn unreadable(requester: &Requester, topic: TopicId) -> Option<ErrorCode> {
    let [read, _] = FETCH;
    requester.refusal_by_id(read, topic)
}

pub(super) fn state<R: StateApi<Response: 'static>>(
    requester: &Requester,
    [as_broker]: [Right; 1],
    request: &mut R,
) -> GuardOutcome<R::Response> {
    GuardOutcome::unless(requester.refusal(as_broker, CLUSTER), |code| {
        request.response(|| Err(ErrorCode(code)))
    })
}
