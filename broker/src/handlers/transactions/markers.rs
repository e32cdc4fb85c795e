//! WriteTxnMarkers: writes transaction markers (commit or abort) to local partitions, for a
//! transaction coordinator on another broker or for an operator who ends a hanging transaction.
//! Responds once the markers are committed.

use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use ottla_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use ottla_protocol::messages::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use ottla_replica::clock::Times;
use ottla_replica::partition::{CommitCondition, Partition};

use crate::broker::Logs;
use crate::coordinators::runtime::commit::await_commits;
use crate::coordinators::transactions::participants::marker_of;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub fn handle(
    logs: Logs<'_>,
    ctx: &RequestContext<'_>,
    request: WriteTxnMarkersRequest,
) -> Reply<WriteTxnMarkersResponse> {
    let transactions = &ctx.broker.coordinators.transactions;
    let times = Times {
        now: ctx.now,
        now_ms: logs.clock.wall_ms(),
    };
    let mut commit_conditions: Vec<(Arc<Partition>, CommitCondition)> = Vec::new();
    let results = request.markers.iter().map(|wire| {
        let (marker, epochs) = marker_of(wire);
        answer(wire, |topic, index| {
            match transactions.append_marker(topic, index, &marker, epochs, times) {
                Ok(commit_condition) => {
                    commit_conditions.push(commit_condition);
                    ErrorCode::NONE
                }
                Err(error) => error,
            }
        })
    });
    let response = WriteTxnMarkersResponse::default().with_markers(results.collect());
    await_commits(
        ctx.signal,
        ctx.now,
        commit_conditions,
        response,
        move |_, _| {
            let lost = |wire| answer(wire, |_, _| ErrorCode::NOT_LEADER_OR_FOLLOWER);
            let markers = request.markers.iter().map(lost);
            WriteTxnMarkersResponse::default().with_markers(markers.collect())
        },
    )
}

pub(crate) fn answer(
    wire: &WritableTxnMarker,
    mut of: impl FnMut(&str, i32) -> ErrorCode,
) -> WritableTxnMarkerResult {
    let topics = wire.topics.iter().map(|topic| {
        let partitions = topic.partition_indexes.iter().map(|index| {
            WritableTxnMarkerPartitionResult::default()
                .with_partition_index(*index)
                .with_error_code(of(&topic.name.0, *index).0)
        });
        WritableTxnMarkerTopicResult::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    });
    WritableTxnMarkerResult::default()
        .with_producer_id(wire.producer_id)
        .with_topics(topics.collect())
}
