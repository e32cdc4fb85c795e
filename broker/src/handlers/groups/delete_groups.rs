//! DeleteGroups: deletes empty groups and their offsets, with one result per group.
//!
//! A share group is deleted after the share coordinator has deleted its states.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_coordinator::command::GroupType;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_groups_response::DeletableGroupResult;
use ottla_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse};

use crate::broker::Groups;
use crate::handlers::groups::share::Steps;
use crate::handlers::groups::{Ends, group_id, when_committed, write};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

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
    let mut results = BTreeMap::new();
    let mut changes = Vec::new();
    for group in names {
        let deleted = write(&groups, ctx, group, |machine, context| {
            if machine.type_of(group) == Some(GroupType::Share) {
                let begun = machine.delete_share_group(context, group);
                return begun.map_err(|refusal| refusal.error).map(Some);
            }
            match machine.delete_group(context, group) {
                ErrorCode::NONE => Ok(None),
                error => Err(error),
            }
        });
        let deleted = deleted.and_then(|(shard, written)| {
            ends.push((Arc::clone(&shard), written.end));
            changes.extend(written.result?.map(|change| (shard, written.end, change)));
            Ok(())
        });
        results.insert(group.to_owned(), deleted.err().unwrap_or(ErrorCode::NONE));
    }
    let results = when_committed(ctx, ends, results, |mut results, error| {
        let deleted = results.values_mut().filter(|result| result.is_ok());
        deleted.for_each(|result| *result = error);
        results
    });
    let steps = Steps::of(ctx);
    let metrics = Arc::clone(&ctx.broker.metrics);
    results.then(ctx.now, move |mut results, now| {
        let shares = changes
            .iter()
            .map(|(_, _, change)| change.group.to_string());
        let shares: Vec<String> = shares.collect();
        steps.execute(now, changes).map(move |outcomes| {
            for (group, outcome) in shares.into_iter().zip(outcomes) {
                let errors = outcome.unwrap_or_else(|error| vec![error]);
                let error = errors.into_iter().find(|error| !error.is_ok());
                results.insert(group, error.unwrap_or(ErrorCode::NONE));
            }
            for (group, _) in results.iter().filter(|(_, error)| error.is_ok()) {
                metrics.groups.deleted(group);
            }
            let results = results.iter().map(|(group, error)| result(group, *error));
            DeleteGroupsResponse::default().with_results(results.collect())
        })
    })
}

fn result(group: &str, error: ErrorCode) -> DeletableGroupResult {
    DeletableGroupResult::default()
        .with_group_id(group_id(group))
        .with_error_code(error.0)
}

#[cfg(test)]
mod tests {
    use ottla_protocol::messages::{FindCoordinatorRequest, GroupId};

    use super::*;
    use crate::handlers::testing::TestBroker;
    use crate::handlers::wire::text;

    #[test]
    fn a_group_that_is_not_deleted_has_a_code_and_no_message_as_in_kafka() {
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
        assert_eq!(told, [(69, None); 2]);
    }
}
