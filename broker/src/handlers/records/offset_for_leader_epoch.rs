//! OffsetForLeaderEpoch: returns the end offset of a leader epoch, so that a client can detect
//! whether the log was truncated below its position.
//!
//! A consumer that comes from the source of a copy names one of the source's epochs. By Kafka's
//! rule that epoch would end at the log start offset, and the consumer would read everything again.
//! It is therefore told that the epoch ends with the copied records.

use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderTopic;
use ottla_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use ottla_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use ottla_protocol::types::LeaderEpoch;
use ottla_replica::metadata::TopicKey;

use crate::broker::Logs;
use crate::errors::ToErrorCode;
use crate::handlers::records::hosted;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// The first version whose request says who asks.
const REPLICA_ID_FROM: i16 = 3;

pub fn handle(
    _logs: Logs<'_>,
    ctx: &RequestContext<'_>,
    request: OffsetForLeaderEpochRequest,
) -> Reply<OffsetForLeaderEpochResponse> {
    let named = request.topics.iter();
    let named = named.map(|topic| (topic.topic.0.as_str(), topic.partitions.len()));
    let broker = Arc::clone(ctx.broker);
    let is_consumer = ctx.version < REPLICA_ID_FROM || request.replica_id.0 == -1;
    hosted::when_views_end(ctx, named).map(move |()| {
        let topics = request.topics.into_iter();
        let topics = topics.map(|topic| answer_topic(&broker.logs(), topic, is_consumer));
        OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
    })
}

fn answer_topic(
    logs: &Logs<'_>,
    topic: OffsetForLeaderTopic,
    is_consumer: bool,
) -> OffsetForLeaderTopicResult {
    let key = TopicKey::Name(topic.topic.0.as_str().into());
    let hosted = hosted::topic(logs, &key);
    let view = hosted::view(logs, &key);
    let partitions = topic
        .partitions
        .iter()
        .map(|asked| {
            let answer = EpochEndOffset::default().with_partition(asked.partition);
            let current = LeaderEpoch(asked.current_leader_epoch);
            let epoch = LeaderEpoch(asked.leader_epoch);
            let partition = match &view {
                Some(view) => hosted::behind(logs, view, asked.partition),
                None => hosted::partition(logs, &key, hosted.as_deref(), asked.partition),
            };
            let found = partition.map_err(|(error, _)| error).and_then(|partition| {
                let found = partition.end_offset_for_epoch(current, epoch);
                let found = found.map_err(|error| error.error_code())?;
                match &view {
                    // A view (a topic's state at a point in time) is the same on every leader, so
                    // it is never truncated.
                    Some(view) => Ok(Some((epoch, view.end(asked.partition)?))),
                    None if is_consumer => {
                        let end = partition.end_of_copy(epoch);
                        let end = end.map_err(|error| error.error_code())?;
                        Ok(end.map(|end| (epoch, end)).or(found))
                    }
                    None => Ok(found),
                }
            });
            match found {
                Ok(Some((epoch, end_offset))) => answer
                    .with_leader_epoch(epoch.0)
                    .with_end_offset(end_offset.0),
                Ok(None) => unknown(answer, ErrorCode::NONE),
                Err(error) => unknown(answer, error),
            }
        })
        .collect();
    OffsetForLeaderTopicResult::default()
        .with_topic(topic.topic)
        .with_partitions(partitions)
}

fn unknown(answer: EpochEndOffset, error: ErrorCode) -> EpochEndOffset {
    answer
        .with_error_code(error.code())
        .with_leader_epoch(-1)
        .with_end_offset(-1)
}
