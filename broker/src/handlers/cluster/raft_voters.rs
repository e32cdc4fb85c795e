//! AddRaftVoter and RemoveRaftVoter: change the voters of the metadata quorum. They respond once
//! this broker sees the change.
//!
//! The directory id and the listeners in a request are ignored. A node announces its own address,
//! and a voter that returns with an empty disk is recognised without a directory id.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_controller::command::NodeChange;
use ottla_controller::{Command, CommandReply};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
    StrBytes,
};
use ottla_protocol::types::BrokerId;
use ottla_replica::clock::deadline_after_ms;
use ottla_replica::purgatory::Waiter;

use crate::broker::Cluster;
use crate::cluster::controller_handle::ControllerHandle;
use crate::errors::{Failure, TimedOut};
use crate::handlers::wire::{code_and_message, failure_of};
use crate::request::context::RequestContext;
use crate::request::reply::{Parked, Reply};

/// How long RemoveRaftVoter waits. The request has no timeout field.
const REMOVE_TIMEOUT_MS: i32 = 30_000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub fn add(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: AddRaftVoterRequest,
) -> Reply<AddRaftVoterResponse> {
    let node = BrokerId(request.voter_id);
    change(
        cluster,
        ctx,
        request.cluster_id,
        node,
        true,
        request.timeout_ms,
    )
    .map(|outcome| {
        let mut response = AddRaftVoterResponse::default();
        (response.error_code, response.error_message) = code_and_message(&outcome);
        response
    })
}

pub fn remove(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: RemoveRaftVoterRequest,
) -> Reply<RemoveRaftVoterResponse> {
    let node = BrokerId(request.voter_id);
    change(
        cluster,
        ctx,
        request.cluster_id,
        node,
        false,
        REMOVE_TIMEOUT_MS,
    )
    .map(|outcome| {
        let mut response = RemoveRaftVoterResponse::default();
        (response.error_code, response.error_message) = code_and_message(&outcome);
        response
    })
}

fn change(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    cluster_id: Option<StrBytes>,
    node_id: BrokerId,
    votes: bool,
    timeout_ms: i32,
) -> Reply<Result<(), Failure>> {
    let actual = &cluster.metadata.image().cluster_id;
    if cluster_id.is_some_and(|id| !id.is_empty() && *id != **actual) {
        let message =
            format!("the request names another cluster; this cluster has the id {actual}");
        return Reply::Now(Err(Failure::new(
            ErrorCode::INCONSISTENT_CLUSTER_ID,
            message,
        )));
    }
    let change = if votes {
        NodeChange::AddVoter
    } else {
        NodeChange::RemoveVoter
    };
    let effect = AwaitedVote {
        controller: Arc::clone(&ctx.broker.controller),
        waiter: Waiter::new(ctx.signal),
        node_id,
        votes,
        poll_at: ctx.now,
        deadline: deadline_after_ms(ctx.now, timeout_ms),
    };
    let accepted = ctx.submit(
        Command::ChangeNode { node_id, change },
        timeout_ms,
        |reply| reply,
    );
    accepted.then(ctx.now, move |reply, now| match reply {
        Ok(CommandReply::NodeChanged(Ok(()))) => Reply::now_or_parked(effect, now),
        Ok(CommandReply::NodeChanged(Err(error))) => Reply::Now(Err(error.into())),
        other => Reply::Now(Err(failure_of(other))),
    })
}

/// Waits until the quorum has carried out a change that the controller has accepted.
struct AwaitedVote {
    controller: Arc<dyn ControllerHandle>,
    waiter: Arc<Waiter>,
    node_id: BrokerId,
    votes: bool,
    poll_at: Instant,
    deadline: Instant,
}

impl Parked<Result<(), Failure>> for AwaitedVote {
    fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.poll_at)
    }

    fn resume(&mut self, now: Instant) -> Option<Result<(), Failure>> {
        self.poll_at = now + POLL_INTERVAL;
        let voters = self.controller.quorum().voters;
        if voters.iter().any(|voter| voter.id == self.node_id) == self.votes {
            return Some(Ok(()));
        }
        (now >= self.deadline).then(|| Err(TimedOut.into()))
    }
}
