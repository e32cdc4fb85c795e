//! The five APIs of the share coordinator, which only brokers call: they initialise, read, write,
//! delete and summarise the stored state of share partitions. They are answered when the
//! coordinator's log is committed.

use std::sync::Arc;

use ottla_coordinator::share_state::{
    SharePartitionKey, StateRead, StateReply, StateRequest, StateWrite,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::private_tags::{LEADER_EPOCHS_TAG, RESUME_TAG};
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};

use crate::broker::Logs;
use crate::coordinators::runtime::commit::await_commits;
use crate::handlers::wire::owned;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
use crate::share::persister::StateResult;
use crate::share::persister::wire::{KEEP_EXISTING, read_epochs, state_batch, to_wire};

/// A request of the share coordinator.
pub(crate) trait StateApi: api::Request {
    /// Converts the request for each partition. It is `None` for a malformed one.
    fn requests(&self) -> Vec<(SharePartitionKey, Option<StateRequest>)>;

    /// Builds the response. `result` is called for each partition, in the order of the request.
    fn response(&self, result: impl FnMut() -> StateResult) -> Self::Response;
}

macro_rules! state_api {
    ($request:ident, $module:ident::$topic:ident,
     |$asked:pat_param| $convert:expr, |$result:pat_param, $reply:pat_param| $fill:expr) => {
        impl StateApi for api::$request {
            fn requests(&self) -> Vec<(SharePartitionKey, Option<StateRequest>)> {
                let group = owned(&self.group_id);
                let mut requests = Vec::new();
                for topic in &self.topics {
                    for asked in &topic.partitions {
                        let key = SharePartitionKey {
                            group: Arc::clone(&group),
                            topic_id: TopicId(topic.topic_id),
                            partition: asked.partition,
                        };
                        let $asked = asked;
                        requests.push((key, $convert));
                    }
                }
                requests
            }

            fn response(&self, mut next: impl FnMut() -> StateResult) -> Self::Response {
                let topics = self.topics.iter().map(|topic| {
                    let partitions = topic.partitions.iter().map(|asked| {
                        let result = api::$module::PartitionResult::default()
                            .with_partition(asked.partition);
                        match (result, next()) {
                            ($result, Ok::<StateReply, _>($reply)) => $fill,
                            (result, Err(error)) => result.with_error_code(error.0),
                        }
                    });
                    api::$module::$topic::default()
                        .with_topic_id(topic.topic_id)
                        .with_partitions(partitions.collect())
                });
                Self::Response::default().with_results(topics.collect())
            }
        }
    };
}

state_api!(
    InitializeShareGroupStateRequest,
    initialize_share_group_state_response::InitializeStateResult,
    |asked| Some(match asked.state_epoch {
        KEEP_EXISTING => StateRequest::Create(Offset(asked.start_offset)),
        _ => StateRequest::Reset(Offset(asked.start_offset)),
    }),
    |result, _| result
);

state_api!(
    ReadShareGroupStateRequest,
    read_share_group_state_response::ReadStateResult,
    |asked| read_request(asked),
    |result, reply| result
        .with_state_epoch(reply.state_epoch)
        .with_start_offset(reply.start_offset.0)
        .with_state_batches(to_wire!(read_share_group_state_response, reply.batches))
);

state_api!(
    WriteShareGroupStateRequest,
    write_share_group_state_response::WriteStateResult,
    |asked| write_request(asked),
    |result, _| result
);

state_api!(
    DeleteShareGroupStateRequest,
    delete_share_group_state_response::DeleteStateResult,
    |_| Some(StateRequest::Delete),
    |result, _| result
);

state_api!(
    ReadShareGroupStateSummaryRequest,
    read_share_group_state_summary_response::ReadStateSummaryResult,
    |_| Some(StateRequest::Summary),
    |result, reply| result
        .with_state_epoch(reply.state_epoch)
        .with_leader_epoch(reply.leader_epoch.0)
        .with_start_offset(reply.start_offset.0)
        .with_delivery_complete_count(reply.delivery_complete_count)
);

fn read_request(
    asked: &api::read_share_group_state_request::PartitionData,
) -> Option<StateRequest> {
    let epochs = asked.unknown_tagged_fields.get(&LEADER_EPOCHS_TAG);
    Some(StateRequest::Read(StateRead {
        leader_epoch: LeaderEpoch(asked.leader_epoch),
        epoch_starts: read_epochs(epochs.map_or(&[], |bytes| bytes))?,
    }))
}

fn write_request(
    asked: &api::write_share_group_state_request::PartitionData,
) -> Option<StateRequest> {
    let batches = asked.state_batches.iter().map(|it| {
        state_batch(
            it.first_offset,
            it.last_offset,
            it.delivery_state,
            it.delivery_count,
        )
    });
    Some(StateRequest::Write(StateWrite {
        state_epoch: asked.state_epoch,
        leader_epoch: LeaderEpoch(asked.leader_epoch),
        start_offset: Offset(asked.start_offset),
        batches: batches.collect::<Option<_>>()?,
    }))
}

/// With [`RESUME_TAG`], the request comes from a coordinator and goes to a partition leader.
pub(crate) fn read(
    logs: Logs<'_>,
    ctx: &RequestContext<'_>,
    request: api::ReadShareGroupStateRequest,
) -> Reply<api::ReadShareGroupStateResponse> {
    if !request.unknown_tagged_fields.contains_key(&RESUME_TAG) {
        return handle(logs, ctx, request);
    }
    for (key, _) in request.requests() {
        logs.broker.shares.resume(&key, ctx.now);
    }
    Reply::Now(api::ReadShareGroupStateResponse::default())
}

pub(crate) fn handle<R>(logs: Logs<'_>, ctx: &RequestContext<'_>, request: R) -> Reply<R::Response>
where
    R: StateApi<Response: Send + 'static> + Send + 'static,
{
    let coordinator = &logs.broker.coordinators.share_state;
    let mut commit_conditions = Vec::new();
    let mut requests = request.requests().into_iter();
    let response = request.response(|| {
        let (key, asked) = requests.next().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
        let asked = asked.ok_or(ErrorCode::INVALID_REQUEST)?;
        let executed = coordinator.execute(&key, &asked, ctx.now)?;
        commit_conditions.push((executed.partition, executed.commit_condition));
        executed.result
    });
    await_commits(
        ctx.signal,
        ctx.now,
        commit_conditions,
        response,
        move |_, _| request.response(|| Err(ErrorCode::NOT_COORDINATOR)),
    )
}
