//! The handlers that a share group's coordinator serves, and what they have in common: executing a
//! [`StateChange`] at the share coordinator.

pub mod alter_offsets;
pub mod delete_offsets;
pub mod describe;
pub mod describe_offsets;
mod end_offsets;
pub mod heartbeat;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Instant;

use ottla_coordinator::command::{Refusal, StateChange};
use ottla_coordinator::{CommandContext, GroupCoordinator};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::StrBytes;
use ottla_protocol::types::Offset;
use ottla_replica::purgatory::ConnectionSignal;

use crate::broker::{Broker, Groups};
use crate::coordinators::groups::GroupShard;
use crate::coordinators::runtime::commit::await_commits;
use crate::handlers::groups::write;
use crate::handlers::wire::text;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// A change that a shard has begun, and the offset up to which the shard must be committed first.
pub(super) type Begun = (Arc<GroupShard>, Offset, StateChange);

/// The error code of each request of a change, or an error for the whole change.
pub(super) type Outcome = Result<Vec<ErrorCode>, ErrorCode>;

/// A change, or the reason why the group refuses it.
type Planned = Result<StateChange, Refusal>;

/// The error code and the message for a whole request.
type Failure = (ErrorCode, Option<StrBytes>);

fn check_enabled(groups: &Groups<'_>) -> Result<(), ErrorCode> {
    let is_enabled = crate::share::is_enabled(&groups.metadata.image());
    is_enabled
        .then_some(())
        .ok_or(ErrorCode::UNSUPPORTED_VERSION)
}

/// What the steps of a request need after its handler has returned.
#[derive(Clone)]
pub(super) struct Steps {
    broker: Arc<Broker>,
    signal: Arc<ConnectionSignal>,
}

impl Steps {
    pub(super) fn of(ctx: &RequestContext<'_>) -> Steps {
        Steps {
            broker: Arc::clone(ctx.broker),
            signal: Arc::clone(ctx.signal),
        }
    }

    /// Replies with true once every shard has committed its offset, or with false if one fails to.
    fn committed<'a>(
        &self,
        now: Instant,
        ends: impl IntoIterator<Item = (&'a Arc<GroupShard>, Offset)>,
    ) -> Reply<bool> {
        let ends = ends.into_iter();
        let commit_conditions =
            ends.map(|(shard, end)| (Arc::clone(&shard.partition), shard.commit_condition(end)));
        await_commits(
            &self.signal,
            now,
            commit_conditions.collect(),
            true,
            |_, _| false,
        )
    }

    /// Sends the requests of the changes and records their outcomes in the groups. Replies with the
    /// outcomes, in the same order, once they are committed.
    pub(super) fn execute(self, now: Instant, changes: Vec<Begun>) -> Reply<Vec<Outcome>> {
        let ends = changes.iter().map(|(shard, end, _)| (shard, *end));
        self.committed(now, ends)
            .then(now, move |is_committed, now| {
                let requests = changes.iter().flat_map(|(_, _, change)| &change.requests);
                let results = if is_committed {
                    let persister = self.broker.shares.persister();
                    persister.call_all(&self.signal, now, requests.cloned().collect())
                } else {
                    Reply::Now(requests.map(|_| Err(ErrorCode::NOT_COORDINATOR)).collect())
                };
                results.then(now, move |results, now| {
                    let errors = results.into_iter();
                    let errors = errors.map(|result| result.err().unwrap_or(ErrorCode::NONE));
                    self.finish(now, &changes, errors)
                })
            })
    }

    fn finish(
        &self,
        now: Instant,
        changes: &[Begun],
        mut errors: impl Iterator<Item = ErrorCode>,
    ) -> Reply<Vec<Outcome>> {
        let mut ends = Vec::new();
        let mut outcomes = Vec::new();
        for (shard, _, change) in changes {
            let errors = Vec::from_iter(errors.by_ref().take(change.requests.len()));
            let succeeded = Vec::from_iter(errors.iter().map(|error| error.is_ok()));
            let coordinator = self.broker.groups().coordinator;
            let written = coordinator.write(shard, now, |machine, context| {
                machine.finish_state_change(context, change, &succeeded)
            });
            ends.push((shard, written.end));
            outcomes.push(written.result.map(|()| errors));
        }
        self.committed(now, ends).map(move |is_committed| {
            if !is_committed {
                outcomes.fill(Err(ErrorCode::NOT_COORDINATOR));
            }
            outcomes
        })
    }
}

/// Executes the administrative change that `begin` plans. Replies with the change and the error
/// code of each of its requests.
fn change_offsets(
    groups: &Groups<'_>,
    ctx: &RequestContext<'_>,
    group: &str,
    begin: impl FnOnce(&mut GroupCoordinator, &mut CommandContext<'_>) -> Planned,
) -> Reply<Result<(StateChange, Vec<ErrorCode>), Failure>> {
    let (shard, begun) = match check_enabled(groups).and_then(|()| write(groups, ctx, group, begin))
    {
        Ok(written) => written,
        Err(error) => return Reply::Now(Err((error, None))),
    };
    let steps = Steps::of(ctx);
    match begun.result {
        Ok(change) => {
            let outcomes = steps.execute(ctx.now, vec![(shard, begun.end, change.clone())]);
            outcomes.map(|mut outcomes| match outcomes.remove(0) {
                Ok(errors) => Ok((change, errors)),
                Err(error) => Err((error, None)),
            })
        }
        Err(refusal) => steps
            .committed(ctx.now, [(&shard, begun.end)])
            .map(move |is_committed| {
                Err(if is_committed {
                    (refusal.error, Some(text(refusal.message)))
                } else {
                    (ErrorCode::NOT_COORDINATOR, None)
                })
            }),
    }
}
