//! DeleteRecords: advances the log start offset. Records below it can no longer be read, and a
//! segment is deleted once it lies entirely below it.
//!
//! The response is sent when no failover can undo the deletion: the new offset is on this broker's
//! disk, the in-sync followers have moved their log start offsets too, and the metadata has the
//! deletion for the replicas that are away.

mod in_metadata;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ottla_controller::record::DeletedRecords;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use ottla_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse, TopicName};
use ottla_protocol::schema_id::SCHEMAS_TOPIC;
use ottla_protocol::types::Offset;
use ottla_replica::clock::deadline_after_ms;
use ottla_replica::log_dirs::LogDir;
use ottla_replica::log_starts::Writing;
use ottla_replica::metadata::TopicKey;
use ottla_replica::partition::map::HostedTopic;
use ottla_replica::partition::{Partition, PartitionError};
use ottla_replica::purgatory::Waiter;

use crate::broker::Logs;
use crate::errors::ToErrorCode;
use crate::handlers::records::hosted;
use crate::handlers::wire::is_internal;
use crate::request::context::RequestContext;
use crate::request::reply::{Parked, Reply};

/// The offset that means "the high watermark" in a request.
const HIGH_WATERMARK: i64 = -1;
/// The low watermark in a response when nothing was deleted.
const NO_LOW_WATERMARK: i64 = -1;
/// A request with a shorter timeout still waits this long, because Kafka answers such a request
/// without an error if it has no followers to wait for.
const TIMEOUT_MIN_MS: i32 = 5_000;
/// How often a waiting request looks at the followers' log start offsets.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A deletion that the leader has applied to its own log.
struct Deletion {
    partition: Arc<Partition>,
    deleted: DeletedRecords,
    /// It is above `deleted.before` if the log already started later.
    log_start_offset: Offset,
    /// Whether the controller has accepted the deletion, once that is known.
    is_committed: OnceLock<bool>,
}

impl Deletion {
    fn set_committed(&self, is_committed: bool) {
        self.is_committed.get_or_init(|| is_committed);
    }

    /// Returns whether every later leader will keep the deletion.
    fn is_committed(&self) -> Result<bool, ErrorCode> {
        match self.is_committed.get() {
            None => return Ok(false),
            Some(false) => return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Some(true) => {}
        }
        let DeletedRecords {
            leader_epoch,
            before,
        } = self.deleted;
        match self.partition.have_followers_deleted(leader_epoch, before) {
            Err(PartitionError::FencedLeaderEpoch { .. }) => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            other => other.map_err(|error| error.error_code()),
        }
    }
}

/// The outcome of the request for one partition.
struct PartitionOutcome {
    index: i32,
    deletion: Result<Arc<Deletion>, ErrorCode>,
}

type Outcomes = Vec<(TopicName, Vec<PartitionOutcome>)>;

pub fn handle(
    logs: Logs<'_>,
    ctx: &RequestContext<'_>,
    request: DeleteRecordsRequest,
) -> Reply<DeleteRecordsResponse> {
    let outcomes = request.topics.into_iter().map(|topic| {
        let key = TopicKey::Name(topic.name.0.as_str().into());
        let hosted = hosted::topic(&logs, &key);
        let partitions = topic.partitions.iter().map(|asked| {
            let index = asked.partition_index;
            let deletion = delete_before(&logs, &key, hosted.as_deref(), index, asked.offset);
            let deletion = deletion.map(Arc::new);
            PartitionOutcome { index, deletion }
        });
        let partitions = partitions.collect();
        (topic.name, partitions)
    });
    let outcomes: Outcomes = outcomes.collect();
    let all = outcomes.iter().flat_map(|(_, partitions)| partitions);
    let deletions = Vec::from_iter(all.filter_map(|outcome| outcome.deletion.clone().ok()));
    let mut dirs: Vec<Arc<LogDir>> = Vec::new();
    for dir in deletions.iter().map(|it| it.partition.log_dir()) {
        if !dirs.iter().any(|known| Arc::ptr_eq(known, &dir)) {
            dirs.push(dir);
        }
    }
    let waiter = Waiter::new(ctx.signal);
    in_metadata::submit(ctx.broker, &deletions, &waiter);
    let parked = AwaitDeletions {
        writing: ctx.broker.replicas.log_starts.write_soon(dirs, waiter),
        outcomes,
        pending: deletions,
        poll_at: None,
        timeout_at: deadline_after_ms(ctx.now, request.timeout_ms.max(TIMEOUT_MIN_MS)),
    };
    Reply::now_or_parked(parked, ctx.now)
}

/// Waits for the disks, and then for the followers and the controller. The wait for the disks has
/// no timeout, because the records are already unreadable.
struct AwaitDeletions {
    writing: Arc<Writing>,
    outcomes: Outcomes,
    /// The deletions that a failover could still undo.
    pending: Vec<Arc<Deletion>>,
    poll_at: Option<Instant>,
    timeout_at: Instant,
}

impl Parked<DeleteRecordsResponse> for AwaitDeletions {
    fn waiter(&self) -> &Arc<Waiter> {
        self.writing.waiter()
    }

    fn deadline(&self) -> Option<Instant> {
        self.poll_at
    }

    fn resume(&mut self, now: Instant) -> Option<DeleteRecordsResponse> {
        self.writing.waiter().rearm();
        let is_written = self.writing.outcome()?;
        self.pending.retain(|it| it.is_committed() == Ok(false));
        if is_written && !self.pending.is_empty() && now < self.timeout_at {
            self.poll_at = Some(now + POLL_INTERVAL);
            return None;
        }
        let topics = self.outcomes.drain(..).map(|(name, partitions)| {
            let results = partitions.into_iter().map(|it| result_of(it, is_written));
            DeleteRecordsTopicResult::default()
                .with_name(name)
                .with_partitions(results.collect())
        });
        Some(DeleteRecordsResponse::default().with_topics(topics.collect()))
    }
}

/// Without `is_written`, the new log start offset is not durable, so the records could reappear
/// after a crash.
fn result_of(outcome: PartitionOutcome, is_written: bool) -> DeleteRecordsPartitionResult {
    let low_watermark = outcome.deletion.and_then(|deletion| {
        if !is_written {
            Err(ErrorCode::KAFKA_STORAGE_ERROR)
        } else if deletion.is_committed()? {
            Ok(deletion.log_start_offset)
        } else {
            Err(ErrorCode::REQUEST_TIMED_OUT)
        }
    });
    let result = DeleteRecordsPartitionResult::default().with_partition_index(outcome.index);
    match low_watermark {
        Ok(offset) => result.with_low_watermark(offset.0),
        Err(error) => result
            .with_low_watermark(NO_LOW_WATERMARK)
            .with_error_code(error.0),
    }
}

/// Deletes the records before an offset from the leader's log.
fn delete_before(
    logs: &Logs<'_>,
    key: &TopicKey,
    hosted: Option<&HostedTopic>,
    index: i32,
    before: i64,
) -> Result<Deletion, ErrorCode> {
    if matches!(key, TopicKey::Name(name) if is_internal(name)) {
        return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
    }
    let partition = hosted::partition(logs, key, hosted, index).map_err(|(error, _)| error)?;
    let policy = partition.config().cleanup_policy;
    if policy.compact && !policy.delete {
        return Err(ErrorCode::POLICY_VIOLATION);
    }
    // Without its oldest records, the registry would issue their ids again.
    if &*partition.topic == SCHEMAS_TOPIC {
        return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
    }
    let before = (before != HIGH_WATERMARK).then_some(Offset(before));
    // The epoch is read first, so that a change of leader in between makes it stale.
    let marks = partition.marks().map_err(|error| error.error_code())?;
    let log_start_offset = partition.delete_records(before);
    let log_start_offset = log_start_offset.map_err(|error| error.error_code())?;
    Ok(Deletion {
        partition,
        deleted: DeletedRecords {
            leader_epoch: marks.leader_epoch,
            before: before.unwrap_or(log_start_offset),
        },
        log_start_offset,
        is_committed: OnceLock::new(),
    })
}

#[cfg(test)]
mod tests;
