//! Sends the requests of the share coordinator to another broker, as Kafka's APIs 83 to 87.

use bytes::{Buf, BufMut, Bytes};
use ottla_coordinator::share_state::{
    DeliveryState, SharePartitionKey, StateBatch, StateReply, StateRequest,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{
    self as api, DeleteShareGroupStateRequest, InitializeShareGroupStateRequest,
    ReadShareGroupStateRequest, ReadShareGroupStateSummaryRequest, Request, StrBytes,
    WriteShareGroupStateRequest,
};
use ottla_protocol::private_tags::LEADER_EPOCHS_TAG;
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset};

use crate::cluster::inter_broker::{Channel, InterBroker};

/// The state epoch with which InitializeShareGroupState keeps an existing state. Any other value
/// replaces the state. The coordinator chooses the epoch that it stores.
pub(crate) const KEEP_EXISTING: i32 = -1;

pub(super) fn api_key(request: &StateRequest) -> i16 {
    match request {
        StateRequest::Create(_) | StateRequest::Reset(_) => InitializeShareGroupStateRequest::KEY,
        StateRequest::Read(_) => ReadShareGroupStateRequest::KEY,
        StateRequest::Write(_) => WriteShareGroupStateRequest::KEY,
        StateRequest::Delete => DeleteShareGroupStateRequest::KEY,
        StateRequest::Summary => ReadShareGroupStateSummaryRequest::KEY,
    }
}

/// Converts state batches to those of the message in module `$message`.
macro_rules! to_wire {
    ($message:ident, $batches:expr) => {
        Vec::from_iter($batches.iter().map(|batch| {
            ottla_protocol::messages::$message::StateBatch::default()
                .with_first_offset(batch.first_offset.0)
                .with_last_offset(batch.last_offset.0)
                .with_delivery_state(batch.state as i8)
                .with_delivery_count(batch.delivery_count)
        }))
    };
}
pub(crate) use to_wire;

/// Converts a state batch of a message. Returns `None` for an unknown state.
pub(crate) fn state_batch(first: i64, last: i64, state: i8, count: i16) -> Option<StateBatch> {
    Some(StateBatch {
        first_offset: Offset(first),
        last_offset: Offset(last),
        state: DeliveryState::from_code(state)?,
        delivery_count: count,
    })
}

fn put_epochs(epoch_starts: &[(LeaderEpoch, Offset)]) -> Bytes {
    let mut out = Vec::new();
    for (epoch, start) in epoch_starts {
        out.put_i32(epoch.0);
        out.put_i64(start.0);
    }
    out.into()
}

/// Reads the value of [`LEADER_EPOCHS_TAG`]. Returns `None` if it is malformed.
pub(crate) fn read_epochs(mut bytes: &[u8]) -> Option<Vec<(LeaderEpoch, Offset)>> {
    let mut epoch_starts = Vec::new();
    while !bytes.is_empty() {
        let epoch = LeaderEpoch(bytes.try_get_i32().ok()?);
        epoch_starts.push((epoch, Offset(bytes.try_get_i64().ok()?)));
    }
    Some(epoch_starts)
}

/// Sends `requests`, which have one group and one API key. `done` gets the results in the same
/// order, or none if there was no response.
pub(super) fn send(
    inter_broker: &InterBroker,
    to: BrokerId,
    requests: &[(SharePartitionKey, StateRequest)],
    done: impl FnOnce(Vec<Result<StateReply, ErrorCode>>) + Send + 'static,
) {
    let Some((first, kind)) = requests.first() else {
        return done(Vec::new());
    };
    let group = StrBytes::from_string(first.group.to_string());
    // Every share partition gets a topic entry of its own, so the response keeps the order.
    macro_rules! call {
        ($message:ident, $request:ident, $topic:ident, $fill:expr, $reply:expr) => {{
            use api::$message::{PartitionData, $topic};
            let fill: fn(PartitionData, &StateRequest) -> PartitionData = $fill;
            let topics = requests.iter().map(|(key, request)| {
                let partition = PartitionData::default().with_partition(key.partition);
                $topic::default()
                    .with_topic_id(key.topic_id.0)
                    .with_partitions(vec![fill(partition, request)])
            });
            let request = $request::default()
                .with_group_id(group)
                .with_topics(topics.collect());
            inter_broker.send(to, Channel::ShareState, &request, move |response| {
                let topics = response.into_iter().flat_map(|response| response.results);
                let results =
                    topics.flat_map(|topic| topic.partitions).map(|result| {
                        match ErrorCode(result.error_code) {
                            ErrorCode::NONE => {
                                $reply(result).ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)
                            }
                            error => Err(error),
                        }
                    });
                done(results.collect());
            });
        }};
    }
    match kind {
        StateRequest::Create(_) | StateRequest::Reset(_) => call!(
            initialize_share_group_state_request,
            InitializeShareGroupStateRequest,
            InitializeStateData,
            |partition, request| match request {
                StateRequest::Create(start) => partition
                    .with_state_epoch(KEEP_EXISTING)
                    .with_start_offset(start.0),
                StateRequest::Reset(start) => partition.with_start_offset(start.0),
                _ => partition,
            },
            empty_reply
        ),
        StateRequest::Read(_) => call!(
            read_share_group_state_request,
            ReadShareGroupStateRequest,
            ReadStateData,
            |partition, request| match request {
                StateRequest::Read(read) if read.epoch_starts.is_empty() =>
                    partition.with_leader_epoch(read.leader_epoch.0),
                StateRequest::Read(read) => partition
                    .with_leader_epoch(read.leader_epoch.0)
                    .with_unknown_tagged_field(LEADER_EPOCHS_TAG, put_epochs(&read.epoch_starts)),
                _ => partition,
            },
            read_reply
        ),
        StateRequest::Write(_) => call!(
            write_share_group_state_request,
            WriteShareGroupStateRequest,
            WriteStateData,
            |partition, request| match request {
                StateRequest::Write(write) => partition
                    .with_state_epoch(write.state_epoch)
                    .with_leader_epoch(write.leader_epoch.0)
                    .with_start_offset(write.start_offset.0)
                    .with_state_batches(to_wire!(write_share_group_state_request, write.batches)),
                _ => partition,
            },
            empty_reply
        ),
        StateRequest::Delete => call!(
            delete_share_group_state_request,
            DeleteShareGroupStateRequest,
            DeleteStateData,
            |partition, _| partition,
            empty_reply
        ),
        StateRequest::Summary => call!(
            read_share_group_state_summary_request,
            ReadShareGroupStateSummaryRequest,
            ReadStateSummaryData,
            |partition, _| partition,
            summary_reply
        ),
    }
}

fn empty_reply<T>(_: T) -> Option<StateReply> {
    Some(StateReply::default())
}

fn read_reply(result: api::read_share_group_state_response::PartitionResult) -> Option<StateReply> {
    let batches = result.state_batches.iter().map(|it| {
        state_batch(
            it.first_offset,
            it.last_offset,
            it.delivery_state,
            it.delivery_count,
        )
    });
    Some(StateReply {
        state_epoch: result.state_epoch,
        start_offset: Offset(result.start_offset),
        batches: batches.collect::<Option<_>>()?,
        ..StateReply::default()
    })
}

fn summary_reply(
    result: api::read_share_group_state_summary_response::PartitionResult,
) -> Option<StateReply> {
    Some(StateReply {
        state_epoch: result.state_epoch,
        leader_epoch: LeaderEpoch(result.leader_epoch),
        start_offset: Offset(result.start_offset),
        delivery_complete_count: result.delivery_complete_count,
        batches: Vec::new(),
    })
}
