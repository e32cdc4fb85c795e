//! ListOffsets: returns the offset for a timestamp or for one of Kafka's special timestamp values.
//!
//! A lookup by timestamp may block on the disk, so a request that contains one is handled on a cold
//! read thread, without holding any partition's lock (`ottla_replica::cold_reads`). The same
//! applies to another broker's query for the lag of its groups ([`leaders`]).

mod in_tier;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use ottla_controller::version::Level;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_protocol::private_tags::{EPOCH_BEFORE_START_TAG, TIER_BOUNDARY_TAG};
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::metadata::TopicKey;
use ottla_replica::partition::{Isolation, Partition, PartitionError};
use ottla_replica::purgatory::{ConnectionSignal, Waiter};
use ottla_replica::tier_boundary;
use ottla_storage::log::{ByTime, TimestampOffset};
use ottla_tier::TierError;

use crate::broker::{Broker, Logs};
use crate::cluster::metadata_history;
use crate::errors::ToErrorCode;
use crate::handlers::records::hosted;
use crate::observe::leaders;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
use crate::request::result_slot::ResultSlot;
use crate::state::views::View;
use in_tier::TierResults;

/// The replica id of tools that inspect a replica's own log, also on a follower.
const DEBUGGING_REPLICA: i32 = -2;
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;
/// The first version whose response includes the leader epoch.
const LEADER_EPOCH_FROM: i16 = 4;
/// The first version that supports each special timestamp.
const MAX_TIMESTAMP_FROM: i16 = 7;
const EARLIEST_LOCAL_FROM: i16 = 8;
const LATEST_TIERED_FROM: i16 = 9;
const EARLIEST_PENDING_UPLOAD_FROM: i16 = 11;
/// The first version with OFFSET_NOT_AVAILABLE. Earlier versions get LEADER_NOT_AVAILABLE for an
/// offset that is not known yet.
const OFFSET_NOT_AVAILABLE_FROM: i16 = 5;

pub fn handle(
    _logs: Logs<'_>,
    ctx: &RequestContext<'_>,
    request: ListOffsetsRequest,
) -> Reply<ListOffsetsResponse> {
    if let Some(response) = crate::security::proxy::handle(ctx, &request) {
        return Reply::Now(response);
    }
    if let Some(reply) = super::state_query::handle(ctx, &request) {
        return reply;
    }
    if let Some(reply) = metadata_history::handle(ctx, &request) {
        return reply;
    }
    let named = request.topics.iter();
    let named = named.map(|topic| (topic.name.0.as_str(), topic.partitions.len()));
    let broker = Arc::clone(ctx.broker);
    let signal = Arc::clone(ctx.signal);
    let version = ctx.version;
    hosted::when_views_end(ctx, named).then(ctx.now, move |(), now| {
        let searched = in_tier::search(&broker.logs(), &signal, version, &request, now);
        searched.then(now, move |in_tier, _| {
            reply(&broker, &signal, Lookup { version, in_tier }, request)
        })
    })
}

/// What all lookups of one request share.
struct Lookup {
    version: i16,
    in_tier: TierResults,
}

fn reply(
    broker: &Arc<Broker>,
    signal: &Arc<ConnectionSignal>,
    lookup: Lookup,
    request: ListOffsetsRequest,
) -> Reply<ListOffsetsResponse> {
    let logs = broker.logs();
    let is_search = asks_by_time(&request);
    let may_block =
        is_search || leaders::is_lag_query(&request) || asks_for_boundary(logs, &request);
    if !logs.cold_reads.is_served() || !may_block {
        return Reply::Now(answer(&logs, &lookup, request));
    }
    let search = ResultSlot::new(Waiter::new(signal));
    let wanted = Arc::downgrade(&search);
    let broker = Arc::clone(broker);
    let began = broker.clock.now();
    logs.cold_reads.push(line(&logs, &request), move || {
        // The slot is gone if the connection was closed.
        if let Some(search) = wanted.upgrade() {
            search.fill(lost(&request), || answer(&broker.logs(), &lookup, request));
        }
        let waited = broker.clock.now().saturating_duration_since(began);
        if is_search {
            broker.metrics.cold_read(waited, 0);
        }
    });
    Reply::Parked(Box::new(search))
}

fn asks_by_time(request: &ListOffsetsRequest) -> bool {
    let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let mut timestamps = partitions.map(|asked| asked.timestamp);
    timestamps.any(|timestamp| search_for(timestamp).is_some())
}

fn search_for(timestamp: i64) -> Option<ByTime> {
    match timestamp {
        MAX_TIMESTAMP => Some(ByTime::Youngest),
        0.. => Some(ByTime::AtLeast(timestamp)),
        _ => None,
    }
}

/// Whether this may be a follower's request for the boundary of a tier, which reads the disk.
fn asks_for_boundary(logs: Logs<'_>, request: &ListOffsetsRequest) -> bool {
    request.replica_id.0 >= 0 && logs.broker.tier.is_enabled()
}

/// Chooses the disk read queue for a request: the queue of its partitions' log directory, or the
/// shared queue if the request spans several directories.
fn line(logs: &Logs<'_>, request: &ListOffsetsRequest) -> usize {
    let of_topic = |topic: &ListOffsetsTopic| logs.partitions.topic(&topic.name.0);
    let dirs = request.topics.iter().flat_map(|topic| {
        let hosted = of_topic(topic);
        let asked = topic.partitions.iter();
        asked.filter_map(move |asked| {
            Some(hosted.as_ref()?.partition(asked.partition_index)?.log_dir())
        })
    });
    let mut lines = dirs.map(|dir| logs.flush.line_of(&dir));
    let several = logs.flush.lines() - 1;
    let first = lines.next().unwrap_or(several);
    if lines.all(|line| line == first) {
        first
    } else {
        several
    }
}

/// Builds the response that is sent if the lookup panics.
fn lost(request: &ListOffsetsRequest) -> ListOffsetsResponse {
    let topics = request.topics.iter().map(|topic| {
        let code = ErrorCode::UNKNOWN_SERVER_ERROR;
        let partitions = topic.partitions.iter().map(|asked| failed(asked, code));
        ListOffsetsTopicResponse::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    });
    ListOffsetsResponse::default().with_topics(topics.collect())
}

fn answer(logs: &Logs<'_>, lookup: &Lookup, request: ListOffsetsRequest) -> ListOffsetsResponse {
    if let Some(lag) = leaders::answer(logs.broker, &request) {
        return lag;
    }
    let isolation = hosted::isolation(request.isolation_level);
    let topics = request
        .topics
        .into_iter()
        .map(|topic| answer_topic(logs, lookup, topic, isolation, request.replica_id.0))
        .collect();
    ListOffsetsResponse::default().with_topics(topics)
}

fn answer_topic(
    logs: &Logs<'_>,
    lookup: &Lookup,
    topic: ListOffsetsTopic,
    isolation: Isolation,
    replica_id: i32,
) -> ListOffsetsTopicResponse {
    let is_follower = replica_id >= 0;
    let key = TopicKey::Name(topic.name.0.as_str().into());
    let hosted = hosted::topic_for(logs, &key, is_follower);
    let view = hosted::view(logs, &key);
    let mut named = Vec::with_capacity(topic.partitions.len());
    named.extend(topic.partitions.iter().map(|asked| asked.partition_index));
    named.sort_unstable();
    let twice = |index: i32| {
        let at = named.partition_point(|&other| other < index);
        named.get(at + 1) == Some(&index)
    };
    let answers = topic
        .partitions
        .iter()
        .map(|asked| {
            if twice(asked.partition_index) {
                return failed(asked, ErrorCode::INVALID_REQUEST);
            }
            if let Some(view) = &view {
                return look_up_in_view(logs, view, lookup, asked)
                    .unwrap_or_else(|error| failed(asked, error));
            }
            let index = asked.partition_index;
            match hosted::partition(logs, &key, hosted.as_deref(), index) {
                Ok(partition) => {
                    let tags = &asked.unknown_tagged_fields;
                    let found = match is_follower && tags.contains_key(&TIER_BOUNDARY_TAG) {
                        true => start_for_follower(logs, &partition, lookup, asked, isolation),
                        false
                            if replica_id == DEBUGGING_REPLICA
                                && !partition.is_led_here()
                                && matches!(asked.timestamp, EARLIEST | LATEST) =>
                        {
                            bound_of_follower(&partition, asked)
                        }
                        false => look_up(&partition, lookup, asked, isolation),
                    };
                    found.unwrap_or_else(|error| failed(asked, error.code(lookup.version)))
                }
                Err((error, _)) => failed(asked, error),
            }
        })
        .collect();
    ListOffsetsTopicResponse::default()
        .with_name(topic.name)
        .with_partitions(answers)
}

#[derive(Debug, thiserror::Error)]
enum LookupError {
    #[error(transparent)]
    Partition(#[from] PartitionError),
    #[error("the high watermark has not reached the start of this leader epoch yet")]
    NotAvailableYet,
    #[error("this request version does not support the special timestamp")]
    Timestamp,
    #[error("the search in the remote tier has failed: {0}")]
    Tier(TierError),
    #[error("the search in the remote tier has timed out")]
    TierTimedOut,
}

impl LookupError {
    fn code(&self, version: i16) -> ErrorCode {
        match self {
            LookupError::Partition(error) => error.error_code(),
            LookupError::NotAvailableYet if version >= OFFSET_NOT_AVAILABLE_FROM => {
                ErrorCode::OFFSET_NOT_AVAILABLE
            }
            LookupError::NotAvailableYet => ErrorCode::LEADER_NOT_AVAILABLE,
            LookupError::Tier(TierError::Damaged(_)) => ErrorCode::CORRUPT_MESSAGE,
            LookupError::Tier(_) => ErrorCode::KAFKA_STORAGE_ERROR,
            LookupError::TierTimedOut => ErrorCode::REQUEST_TIMED_OUT,
            LookupError::Timestamp => ErrorCode::UNSUPPORTED_VERSION,
        }
    }
}

/// Returns the start or the end of a follower's log.
fn bound_of_follower(
    partition: &Partition,
    asked: &ListOffsetsPartition,
) -> Result<ListOffsetsPartitionResponse, LookupError> {
    let marks = partition.marks()?;
    let offset = match asked.timestamp {
        EARLIEST => marks.log_start_offset,
        _ => marks.log_end_offset,
    };
    Ok(failed(asked, ErrorCode::NONE).with_offset(offset.0))
}

/// Answers a follower that asks where to begin its log: at the log start offset, or at the local
/// start if only the tier has the first records.
fn start_for_follower(
    logs: &Logs<'_>,
    partition: &Partition,
    lookup: &Lookup,
    asked: &ListOffsetsPartition,
    isolation: Isolation,
) -> Result<ListOffsetsPartitionResponse, LookupError> {
    let mut answer = match partition.tier_boundary(LeaderEpoch(asked.current_leader_epoch))? {
        Some(boundary) => failed(asked, ErrorCode::NONE)
            .with_offset(boundary.local_start.0)
            .with_unknown_tagged_field(TIER_BOUNDARY_TAG, tier_boundary::encode(&boundary)),
        None => look_up(partition, lookup, asked, isolation)?,
    };
    // Once it leads, the follower needs this epoch to confirm a copy that ends at the log start.
    let start = partition.marks()?.log_start_offset;
    if Level::of(&logs.broker.metadata.image()) >= Level::INHERITED_EPOCHS
        && let Some(epoch) = partition.epoch_before(start)?
    {
        let before = tier_boundary::encode_epoch_before(start, epoch);
        answer = answer.with_unknown_tagged_field(EPOCH_BEFORE_START_TAG, before);
    }
    Ok(answer)
}

/// Searches the local log, and combines the result with that of the tier.
fn find_by_time(
    partition: &Partition,
    in_tier: &TierResults,
    by: ByTime,
    isolation: Isolation,
) -> Result<Option<TimestampOffset>, LookupError> {
    let searched = match in_tier.get(&partition.key()) {
        None => None,
        Some(None) => return Err(LookupError::TierTimedOut),
        Some(Some(Ok(searched))) => Some(*searched),
        Some(Some(Err(error))) => {
            return Err(LookupError::Tier(error.clone().unless_stale(partition)));
        }
    };
    let older = searched.and_then(|searched| searched.found);
    let local = match (by, older) {
        (ByTime::AtLeast(_), Some(_)) => None,
        _ => partition.find_by_time(by, isolation)?,
    };
    // Segments may have been released, or records deleted, between the two searches.
    if let Some(view) = partition.tier_view() {
        let start = view.marks.log_start_offset;
        let searched_to = searched.map_or(start, |searched| searched.end.max(start));
        if searched_to < view.local_start || older.is_some_and(|found| found.offset < start) {
            return Err(LookupError::NotAvailableYet);
        }
    }
    // As without a tier, there is no result while the youngest record is not visible yet.
    if let (ByTime::Youngest, None, Some(older)) = (by, local, older) {
        let younger = ByTime::AtLeast(older.timestamp.saturating_add(1));
        // A new leader's high watermark may still be below younger records that are committed.
        let marks = partition.marks()?;
        if marks.high_watermark < marks.epoch_start_offset
            || partition.find_by_time(younger, isolation)?.is_some()
        {
            return Ok(None);
        }
    }
    let is_younger = |it: &TimestampOffset| older.is_none_or(|old| it.timestamp > old.timestamp);
    Ok(local.filter(is_younger).or(older))
}

/// Returns the first offset that the tier lacks, if the partition is tiered.
fn tier_end(partition: &Partition) -> Option<Offset> {
    let view = partition.tier_view()?;
    let end = view.state.map_or(Offset::ZERO, |state| state.index.end);
    (view.config.tiering.is_enabled || end > view.marks.log_start_offset).then_some(end)
}

fn look_up(
    partition: &Partition,
    &Lookup {
        version,
        ref in_tier,
    }: &Lookup,
    asked: &ListOffsetsPartition,
    isolation: Isolation,
) -> Result<ListOffsetsPartitionResponse, LookupError> {
    let marks = partition.offsets_at_epoch(LeaderEpoch(asked.current_leader_epoch))?;
    let start = marks.log_start_offset;
    let end_is_known = marks.high_watermark >= marks.epoch_start_offset;
    let at = |offset: Offset| partition.epoch_at(offset).map(|it| (-1, offset.0, it));
    let (timestamp, offset, epoch) = match asked.timestamp {
        LATEST if !end_is_known => return Err(LookupError::NotAvailableYet),
        LATEST => (-1, marks.upper(isolation).0, marks.leader_epoch),
        EARLIEST => at(start)?,
        EARLIEST_LOCAL if version >= EARLIEST_LOCAL_FROM => {
            at(partition.tier_view().map_or(start, |view| view.local_start))?
        }
        LATEST_TIERED if version >= LATEST_TIERED_FROM => match tier_end(partition) {
            Some(end) if end > start => at(Offset(end.0 - 1))?,
            _ => NOTHING,
        },
        EARLIEST_PENDING_UPLOAD if version >= EARLIEST_PENDING_UPLOAD_FROM => {
            tier_end(partition).map_or(Ok(NOTHING), |end| at(end.max(start)))?
        }
        timestamp if timestamp >= 0 || timestamp == MAX_TIMESTAMP => {
            let found = match timestamp {
                MAX_TIMESTAMP if version < MAX_TIMESTAMP_FROM => {
                    return Err(LookupError::Timestamp);
                }
                MAX_TIMESTAMP => find_by_time(partition, in_tier, ByTime::Youngest, isolation)?,
                timestamp => {
                    find_by_time(partition, in_tier, ByTime::AtLeast(timestamp), isolation)?
                }
            };
            match found {
                Some(found) => (found.timestamp, found.offset.0, found.leader_epoch),
                None if !end_is_known => return Err(LookupError::NotAvailableYet),
                None => NOTHING,
            }
        }
        _ => return Err(LookupError::Timestamp),
    };
    let epoch = if version >= LEADER_EPOCH_FROM {
        epoch
    } else {
        LeaderEpoch::NONE
    };
    Ok(ListOffsetsPartitionResponse::default()
        .with_partition_index(asked.partition_index)
        .with_timestamp(timestamp)
        .with_offset(offset)
        .with_leader_epoch(epoch.0))
}

/// Looks up an offset in a view (a topic's state at a point in time), which starts at offset 0 and
/// ends at the offset of that point. A timestamp is looked up in the underlying topic. The
/// resulting offset may be a gap in the view, but all earlier records of the view are older than
/// the timestamp.
fn look_up_in_view(
    logs: &Logs<'_>,
    view: &View,
    lookup: &Lookup,
    asked: &ListOffsetsPartition,
) -> Result<ListOffsetsPartitionResponse, ErrorCode> {
    let index = asked.partition_index;
    let partition = hosted::behind(logs, view, index).map_err(|(error, _)| error)?;
    let version = lookup.version;
    let found = look_up(&partition, lookup, asked, Isolation::ReadUncommitted);
    let found = found.map_err(|error| error.code(version))?;
    let end = view.end(index)?.0;
    let found = match asked.timestamp {
        LATEST => found.with_offset(end),
        EARLIEST | EARLIEST_LOCAL => found.with_offset(0),
        LATEST_TIERED | EARLIEST_PENDING_UPLOAD => found.with_offset(-1),
        // The maximum timestamp is not supported for a view, because finding it would require
        // reading the whole view.
        MAX_TIMESTAMP => return Err(LookupError::Timestamp.code(version)),
        _ if found.offset >= end => found.with_offset(-1).with_timestamp(-1),
        _ => found,
    };
    Ok(found.with_leader_epoch(LeaderEpoch::NONE.0))
}

/// The result when no offset matches. This is not an error.
const NOTHING: (i64, i64, LeaderEpoch) = (-1, -1, LeaderEpoch::NONE);

fn failed(asked: &ListOffsetsPartition, error: ErrorCode) -> ListOffsetsPartitionResponse {
    ListOffsetsPartitionResponse::default()
        .with_partition_index(asked.partition_index)
        .with_error_code(error.code())
        .with_timestamp(-1)
        .with_offset(-1)
        .with_leader_epoch(-1)
}
