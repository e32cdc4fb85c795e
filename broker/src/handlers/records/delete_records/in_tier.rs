//! Commits the new log start offsets of tiered partitions to the metadata. The tier outlives every
//! replica, so otherwise a leader that had missed the deletion would serve the records again.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_controller::tier::TierChange;
use ottla_controller::{Command, CommandReply};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::DeleteRecordsResponse;
use ottla_protocol::types::Offset;
use ottla_replica::clock::deadline_after_ms;
use ottla_replica::purgatory::Waiter;
use parking_lot::Mutex;

use super::NO_LOW_WATERMARK;
use crate::context::RequestContext;
use crate::reply::Reply;

/// A request with a shorter timeout still waits this long, because Kafka answers such a request
/// without an error if it has no followers to wait for.
const TIMEOUT_MIN_MS: i32 = 5_000;

/// Returns the response once the metadata has the offsets in it. Those that it lacks become errors.
pub(super) fn commit(
    ctx: &RequestContext<'_>,
    response: DeleteRecordsResponse,
    timeout_ms: i32,
) -> Reply<DeleteRecordsResponse> {
    let broker = ctx.broker;
    let waiter = Waiter::new(ctx.signal);
    // The result of each commit, by its position in the response.
    let results = Arc::new(Mutex::new(BTreeMap::new()));
    for (topic_at, topic) in response.topics.iter().enumerate() {
        for (at, result) in topic.partitions.iter().enumerate() {
            let start = Offset(result.low_watermark);
            let partitions = &broker.replicas.partitions;
            let Some(partition) = partitions.get(&topic.name.0, result.partition_index) else {
                continue;
            };
            let Some(view) = partition.tier_view() else {
                continue;
            };
            let state = view.state.unwrap_or_default();
            if start <= state.start || !(view.config.tiering.is_enabled || state.has_records()) {
                continue;
            }
            results.lock().insert((topic_at, at), None);
            let change = TierChange {
                topic_id: partition.topic_id,
                partition: partition.index,
                leader_epoch: view.marks.leader_epoch,
                start,
                index: None,
            };
            let (results, waiter) = (Arc::clone(&results), Arc::clone(&waiter));
            let done = move |reply| {
                let code = match reply {
                    CommandReply::TierAltered(Ok(_)) => ErrorCode::NONE,
                    _ => ErrorCode::NOT_LEADER_OR_FOLLOWER,
                };
                results.lock().insert((topic_at, at), Some(code));
                waiter.fire();
            };
            let command = Command::AlterTier(change);
            broker.controller.submit(command, Box::new(done));
        }
    }
    let deadline = deadline_after_ms(ctx.now, timeout_ms.max(TIMEOUT_MIN_MS));
    let mut response = Some(response);
    Reply::when(waiter, deadline, move |is_late| {
        let results = results.lock();
        let mut response =
            response.take_if(|_| is_late || results.values().all(Option::is_some))?;
        for (&(topic_at, at), code) in results.iter() {
            let code = code.unwrap_or(ErrorCode::REQUEST_TIMED_OUT);
            if !code.is_ok() {
                let result = &mut response.topics[topic_at].partitions[at];
                (result.error_code, result.low_watermark) = (code.0, NO_LOW_WATERMARK);
            }
        }
        Some(response)
    })
}
