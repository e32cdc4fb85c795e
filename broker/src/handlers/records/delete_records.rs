//! DeleteRecords: raises where logs begin. The records below are not read any more, and their
//! segments go when all of a segment is below; the answer leaves once that would survive a crash.

use std::sync::Arc;
use std::time::Instant;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_records_request::DeleteRecordsTopic;
use ottla_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use ottla_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use ottla_protocol::types::Offset;
use ottla_replica::log_dirs::LogDir;
use ottla_replica::log_starts::Writing;
use ottla_replica::metadata::TopicKey;
use ottla_replica::partition::map::HostedTopic;
use ottla_replica::purgatory::Waiter;

use crate::broker::Logs;
use crate::context::RequestContext;
use crate::errors::ToErrorCode;
use crate::handlers::records::hosted;
use crate::handlers::wire::is_internal;
use crate::reply::{Parked, Reply};

/// Stands for the high watermark in a request.
const HIGH_WATERMARK: i64 = -1;
/// In an answer: nothing was deleted.
const NO_LOW_WATERMARK: i64 = -1;

pub fn handle(
    logs: Logs<'_>,
    ctx: &RequestContext<'_>,
    request: DeleteRecordsRequest,
) -> Reply<DeleteRecordsResponse> {
    // Where something was deleted.
    let mut dirs: Vec<Arc<LogDir>> = Vec::new();
    let topics: Vec<_> = request
        .topics
        .into_iter()
        .map(|topic| delete_in(&logs, topic, &mut dirs))
        .collect();
    let response = DeleteRecordsResponse::default().with_topics(topics);
    if dirs.is_empty() {
        return Reply::Now(response);
    }
    let replicas = &ctx.broker.replicas;
    let waiter = Waiter::new(ctx.signal);
    Reply::Parked(Box::new(AwaitFiles {
        writing: replicas.log_starts.write_soon(dirs, waiter),
        response: Some(response),
    }))
}

/// The records are gone already: the answer waits however long the disks take.
struct AwaitFiles {
    writing: Arc<Writing>,
    response: Option<DeleteRecordsResponse>,
}

impl Parked<DeleteRecordsResponse> for AwaitFiles {
    fn waiter(&self) -> &Arc<Waiter> {
        self.writing.waiter()
    }

    fn deadline(&self) -> Option<Instant> {
        None
    }

    fn resume(&mut self, _: Instant) -> Option<DeleteRecordsResponse> {
        self.writing.waiter().rearm();
        let written = self.writing.outcome()?;
        let response = self.response.take()?;
        Some(match written {
            true => response,
            false => not_deleted(response),
        })
    }
}

fn delete_in(
    logs: &Logs<'_>,
    topic: DeleteRecordsTopic,
    dirs: &mut Vec<Arc<LogDir>>,
) -> DeleteRecordsTopicResult {
    let key = TopicKey::Name(topic.name.0.as_str().into());
    let hosted = hosted::topic(logs, &key);
    let results = topic.partitions.iter().map(|asked| {
        let (index, before) = (asked.partition_index, asked.offset);
        let result = DeleteRecordsPartitionResult::default().with_partition_index(index);
        match delete_before(logs, &key, hosted.as_deref(), index, before) {
            Ok((low_watermark, dir)) => {
                if !dirs.iter().any(|known| Arc::ptr_eq(known, &dir)) {
                    dirs.push(dir);
                }
                result.with_low_watermark(low_watermark.0)
            }
            Err(error) => result
                .with_low_watermark(NO_LOW_WATERMARK)
                .with_error_code(error.0),
        }
    });
    let results = results.collect();
    DeleteRecordsTopicResult::default()
        .with_name(topic.name)
        .with_partitions(results)
}

/// Where the log begins now, and the directory it is in.
fn delete_before(
    logs: &Logs<'_>,
    key: &TopicKey,
    hosted: Option<&HostedTopic>,
    index: i32,
    before: i64,
) -> Result<(Offset, Arc<LogDir>), ErrorCode> {
    if matches!(key, TopicKey::Name(name) if is_internal(name)) {
        return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
    }
    let partition = hosted::partition(logs, key, hosted, index).map_err(|(error, _)| error)?;
    let policy = partition.config().cleanup_policy;
    if policy.compact && !policy.delete {
        return Err(ErrorCode::POLICY_VIOLATION);
    }
    let before = (before != HIGH_WATERMARK).then_some(Offset(before));
    let deleted = partition.delete_records(before);
    let log_start = deleted.map_err(|error| error.error_code())?;
    Ok((log_start, partition.log_dir()))
}

/// What was deleted may be back after a crash: nobody is told that it is gone.
fn not_deleted(mut response: DeleteRecordsResponse) -> DeleteRecordsResponse {
    let results = response.topics.iter_mut();
    for result in results.flat_map(|topic| &mut topic.partitions) {
        if result.error_code == 0 {
            result.error_code = ErrorCode::KAFKA_STORAGE_ERROR.0;
            result.low_watermark = NO_LOW_WATERMARK;
        }
    }
    response
}

#[cfg(test)]
mod tests;
