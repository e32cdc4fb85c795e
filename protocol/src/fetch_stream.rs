//! The values of the tagged fields that make a follower's fetch session a replication stream.
//!
//! In a stream, the leader keeps sending from the position that the follower has listed, and the
//! follower reports separately what is durable. A listed fetch offset is always durable too, so a
//! leader that ignores these tags reads every request correctly.

use crate::error::DecodeError;
use crate::types::{LeaderEpoch, Offset, TopicId};
use crate::wire::Reader;

/// A follower's report that it has stored all records below `offset` as their durability class
/// requires. The request that carries it has the follower's broker epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurableOffset {
    pub topic_id: TopicId,
    pub partition: i32,
    /// The epoch of the leader that the follower reports to.
    pub leader_epoch: LeaderEpoch,
    pub offset: Offset,
    /// The leader epoch of the record before `offset`, for the divergence check.
    pub last_epoch: LeaderEpoch,
    pub log_start_offset: Offset,
}

impl DurableOffset {
    fn read(reader: &mut Reader<'_>) -> Result<DurableOffset, DecodeError> {
        Ok(DurableOffset {
            topic_id: reader.topic_id()?,
            partition: reader.i32()?,
            leader_epoch: LeaderEpoch(reader.i32()?),
            offset: Offset(reader.i64()?),
            last_epoch: LeaderEpoch(reader.i32()?),
            log_start_offset: Offset(reader.i64()?),
        })
    }
}

/// The value of [`STREAM_TAG`](crate::private_tags::STREAM_TAG).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamRequest {
    /// Whether the request is a credit, which gets one response. Any other request gets none.
    pub is_credit: bool,
    pub reports: Vec<DurableOffset>,
}

impl StreamRequest {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(1 + self.reports.len() * size_of::<DurableOffset>());
        out.push(u8::from(self.is_credit));
        for report in &self.reports {
            out.extend(report.topic_id.0.as_bytes());
            out.extend(report.partition.to_be_bytes());
            out.extend(report.leader_epoch.0.to_be_bytes());
            out.extend(report.offset.0.to_be_bytes());
            out.extend(report.last_epoch.0.to_be_bytes());
            out.extend(report.log_start_offset.0.to_be_bytes());
        }
        out
    }

    pub fn decode(value: &[u8]) -> Result<StreamRequest, DecodeError> {
        let mut reader = Reader::new(value);
        let is_credit = reader.u8()? != 0;
        let mut reports = Vec::new();
        while reader.remaining() > 0 {
            reports.push(DurableOffset::read(&mut reader)?);
        }
        Ok(StreamRequest { is_credit, reports })
    }
}

/// The value of [`STREAM_POSITION_TAG`](crate::private_tags::STREAM_POSITION_TAG): where a
/// partition of a response belongs in the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamPosition {
    /// The session epoch of the request that last listed the partition. A follower that has listed
    /// it again since then ignores this response.
    pub listed_in: i32,
    /// The offset from which the leader has read. Compaction leaves gaps between batches, so the
    /// follower could not otherwise tell that it has missed nothing.
    pub offset: Offset,
}

impl StreamPosition {
    pub fn encode(&self) -> [u8; 12] {
        let mut out = [0; 12];
        out[..4].copy_from_slice(&self.listed_in.to_be_bytes());
        out[4..].copy_from_slice(&self.offset.0.to_be_bytes());
        out
    }

    pub fn decode(value: &[u8]) -> Option<StreamPosition> {
        let mut reader = Reader::new(value);
        Some(StreamPosition {
            listed_in: reader.i32().ok()?,
            offset: Offset(reader.i64().ok()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_read_back_and_a_part_of_a_report_is_refused() {
        let report = DurableOffset {
            topic_id: TopicId(uuid::Uuid::from_u128(1)),
            partition: 2,
            leader_epoch: LeaderEpoch(5),
            offset: Offset(40),
            last_epoch: LeaderEpoch(3),
            log_start_offset: Offset(6),
        };
        let request = StreamRequest {
            is_credit: true,
            reports: vec![report; 2],
        };
        let bytes = request.encode();
        assert_eq!(bytes.len(), 89);
        assert_eq!(StreamRequest::decode(&bytes).ok(), Some(request));
        for len in [0, 2, 44, 88] {
            assert!(StreamRequest::decode(&bytes[..len]).is_err(), "{len}");
        }
    }
}
