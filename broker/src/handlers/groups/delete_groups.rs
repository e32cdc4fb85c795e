//! DeleteGroups: deletes empty groups and their offsets, with one result per group. From version 3
//! on, a failed result includes an error message, which Kafka leaves out.

use std::collections::BTreeSet;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_groups_response::DeletableGroupResult;
use ottla_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse};

use crate::broker::Groups;
use crate::context::RequestContext;
use crate::handlers::groups::{Ends, group_id, when_committed, write};
use crate::handlers::wire::text;
use crate::reply::Reply;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: DeleteGroupsRequest,
) -> Reply<DeleteGroupsResponse> {
    let mut ends: Ends = Vec::new();
    // A group that is listed twice is deleted once.
    let names: BTreeSet<&str> = request
        .groups_names
        .iter()
        .map(|id| id.0.as_str())
        .collect();
    let results = names.into_iter().map(|group| {
        let deleted = write(&groups, ctx, group, |machine, turn| {
            machine.delete_group(turn, group)
        });
        let error = match deleted {
            Ok((shard, written)) => {
                ends.push((shard, written.end));
                if written.result == ErrorCode::NONE {
                    ctx.broker.metrics.groups.deleted(group);
                }
                written.result
            }
            Err(error) => error,
        };
        result(group, error)
    });
    let response = DeleteGroupsResponse::default().with_results(results.collect());
    when_committed(ctx, ends, response, |mut response, error| {
        for result in &mut response.results {
            if result.error_code == ErrorCode::NONE.0 {
                *result = self::result(&result.group_id.0, error);
            }
        }
        response
    })
}

fn result(group: &str, error: ErrorCode) -> DeletableGroupResult {
    DeletableGroupResult::default()
        .with_group_id(group_id(group))
        .with_error_code(error.0)
        .with_error_message(why(group, error).map(text))
}

fn why(group: &str, error: ErrorCode) -> Option<String> {
    Some(match error {
        ErrorCode::NONE => return None,
        ErrorCode::NON_EMPTY_GROUP => {
            format!("group '{group}' has members; it can be deleted when they have left")
        }
        ErrorCode::GROUP_ID_NOT_FOUND => format!("group '{group}' does not exist"),
        ErrorCode::INVALID_GROUP_ID => format!("'{group}' is not a valid group id"),
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => {
            format!("the coordinator of group '{group}' is still loading; try again")
        }
        other => format!("group '{group}' could not be deleted: {other}"),
    })
}

#[cfg(test)]
mod tests {
    use ottla_protocol::messages::{FindCoordinatorRequest, GroupId};

    use super::*;
    use crate::handlers::testing::TestBroker;

    #[test]
    fn a_group_that_is_not_deleted_is_answered_with_the_reason() {
        let names = ["no", ""].map(|name| GroupId(text(name)));
        let request = DeleteGroupsRequest::default().with_groups_names(names.to_vec());
        let broker = TestBroker::with_config(&[("offsets.topic.num.partitions", "1")]);
        // This request creates the offsets topic.
        broker.call(3, FindCoordinatorRequest::default().with_key(text("no")));
        let response = broker.call(3, request);
        let told: Vec<_> = response
            .results
            .iter()
            .map(|result| (result.error_code, result.error_message.as_deref()))
            .collect();
        let expected = [
            (69, Some("group '' does not exist")),
            (69, Some("group 'no' does not exist")),
        ];
        assert_eq!(told, expected);
        assert_eq!(why("g", ErrorCode::NONE), None);
    }
}
