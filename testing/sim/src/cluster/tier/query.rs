//! The requests that read a log or delete from it, and their answers.

use bytes::Bytes;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ottla_protocol::types::BrokerId;

use super::log::{Bounds, Log};
use super::{Defect, World, replica};
use crate::cluster::requests::{Progress, Sent};
use crate::model::Violation;
use crate::producer::{decode, encode};
use crate::transactor::topic_name;

pub(super) const FETCH_VERSION: i16 = 12;
pub(super) const EARLIEST: i64 = -2;
pub(super) const MAX_TIMESTAMP: i64 = -3;
pub(super) const EARLIEST_LOCAL: i64 = -4;
pub(super) const LATEST_TIERED: i64 = -5;
pub(super) const EARLIEST_PENDING_UPLOAD: i64 = -6;

#[derive(Clone, Copy, Debug)]
pub(super) struct Fetch {
    pub(super) offset: i64,
    pub(super) max_bytes: i32,
    pub(super) is_read_committed: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Query {
    Fetch(Fetch),
    /// ListOffsets with this timestamp.
    Offset(i64),
    /// OffsetForLeaderEpoch.
    EndOfEpoch(i32),
    DeleteBefore(i64),
}

/// The fields of all kinds of answers.
#[derive(Debug, Default)]
pub(super) struct Answer {
    pub(super) code: i16,
    pub(super) offset: i64,
    pub(super) timestamp: i64,
    pub(super) epoch: i32,
    pub(super) records: Bytes,
    /// The first offset and producer ID of each aborted transaction.
    pub(super) aborted: Vec<(i64, i64)>,
}

impl Answer {
    pub(super) fn error(&self) -> ErrorCode {
        ErrorCode(self.code)
    }
}

/// A query, and what was known when it was sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    pub(super) query: Query,
    pub(super) before: Bounds,
    pub(super) broker: BrokerId,
    pub(super) is_to_leader: bool,
    /// The first offset on the broker's disk.
    pub(super) local_start: i64,
}

/// A query in flight.
pub(super) struct Pending {
    pub(super) asked: Asked,
    sent: Sent,
}

impl Fetch {
    pub(super) fn of(self, log: &Log) -> FetchTopic {
        let partition = FetchPartition::default()
            .with_current_leader_epoch(log.epoch.0)
            .with_fetch_offset(self.offset)
            .with_partition_max_bytes(self.max_bytes);
        FetchTopic::default()
            .with_topic(topic_name(log.name))
            .with_partitions(vec![partition])
    }

    /// Returns a request without topics, which does not wait for new records.
    pub(super) fn request(self) -> api::FetchRequest {
        api::FetchRequest::default()
            .with_max_bytes(self.max_bytes)
            .with_isolation_level(i8::from(self.is_read_committed))
    }
}

impl Query {
    fn encode(self, log: &Log, defect: Option<Defect>) -> Bytes {
        let name = topic_name(log.name);
        let client = api::BrokerId(-1);
        match self {
            Query::Fetch(fetch) => {
                let request = fetch.request().with_topics(vec![fetch.of(log)]);
                encode(1, FETCH_VERSION, &request)
            }
            Query::Offset(timestamp) => {
                let error_ms = i64::from(timestamp > 0 && defect == Some(Defect::SearchesRunLate));
                let partition = ListOffsetsPartition::default()
                    .with_current_leader_epoch(log.epoch.0)
                    .with_timestamp(timestamp + 50 * error_ms);
                let topic = ListOffsetsTopic::default()
                    .with_name(name)
                    .with_partitions(vec![partition]);
                let request = api::ListOffsetsRequest::default().with_replica_id(client);
                encode(1, 11, &request.with_topics(vec![topic]))
            }
            Query::EndOfEpoch(epoch) => {
                let partition = OffsetForLeaderPartition::default()
                    .with_current_leader_epoch(log.epoch.0)
                    .with_leader_epoch(epoch);
                let topic = OffsetForLeaderTopic::default()
                    .with_topic(name)
                    .with_partitions(vec![partition]);
                let request = api::OffsetForLeaderEpochRequest::default().with_replica_id(client);
                encode(1, 4, &request.with_topics(vec![topic]))
            }
            Query::DeleteBefore(offset) => {
                let is_short = defect == Some(Defect::DeletedRecordsStay);
                let offset = if is_short { offset / 2 } else { offset };
                let partition = DeleteRecordsPartition::default().with_offset(offset);
                let topic = DeleteRecordsTopic::default()
                    .with_name(name)
                    .with_partitions(vec![partition]);
                let request = api::DeleteRecordsRequest::default();
                encode(1, 2, &request.with_topics(vec![topic]))
            }
        }
    }

    fn decode(self, frame: Bytes) -> Result<Answer, Violation> {
        let mut answer = Answer::default();
        match self {
            Query::Fetch(_) => {
                let (_, all) = decode::<api::FetchResponse>(frame, FETCH_VERSION)?;
                let it = &all.responses[0].partitions[0];
                let aborted = it.aborted_transactions.iter().flatten();
                let aborted = aborted.map(|one| (one.first_offset, one.producer_id.0));
                answer.code = it.error_code;
                answer.aborted = aborted.collect();
                answer.records = it.records.clone().unwrap_or_default();
            }
            Query::Offset(_) => {
                let (_, all) = decode::<api::ListOffsetsResponse>(frame, 11)?;
                let it = &all.topics[0].partitions[0];
                answer.code = it.error_code;
                answer.offset = it.offset;
                answer.timestamp = it.timestamp;
                answer.epoch = it.leader_epoch;
            }
            Query::EndOfEpoch(_) => {
                let (_, all) = decode::<api::OffsetForLeaderEpochResponse>(frame, 4)?;
                let it = &all.topics[0].partitions[0];
                answer.code = it.error_code;
                answer.offset = it.end_offset;
                answer.epoch = it.leader_epoch;
            }
            Query::DeleteBefore(_) => {
                let (_, all) = decode::<api::DeleteRecordsResponse>(frame, 2)?;
                let it = &all.topics[0].partitions[0];
                answer.code = it.error_code;
                answer.offset = it.low_watermark;
            }
        }
        Ok(answer)
    }

    /// Sends the query. Returns `None` if the broker is down.
    pub(super) fn send(self, world: &World, log: &mut Log, broker: BrokerId) -> Option<Pending> {
        let sent = Sent::to(world, broker, &self.encode(log, world.defect))?;
        if let Query::DeleteBefore(offset) = self {
            log.deletion_asked = log.deletion_asked.max(offset);
        }
        let view = replica(world, broker, log).and_then(|it| it.tier_view());
        let asked = Asked {
            query: self,
            before: log.bounds,
            broker,
            is_to_leader: broker == log.leader,
            local_start: view.map_or(0, |view| view.local_start.0),
        };
        Some(Pending { asked, sent })
    }
}

impl Pending {
    /// Returns `None` while it waits. A request that is lost gets a timeout as its answer.
    pub(super) fn poll(&mut self, world: &World) -> Result<Option<Answer>, Violation> {
        let mut answer = Answer::default();
        match self.sent.poll(world) {
            Progress::Waiting => return Ok(None),
            Progress::Lost => answer.code = ErrorCode::REQUEST_TIMED_OUT.0,
            Progress::Answered(frame) => answer = self.asked.query.decode(frame)?,
        }
        if world.defect == Some(Defect::TheTierListsNoAborts)
            && matches!(self.asked.query, Query::Fetch(it) if it.offset < self.asked.local_start)
        {
            answer.aborted.clear();
        }
        Ok(Some(answer))
    }
}
