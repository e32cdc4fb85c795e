//! Writes a Fetch response, versions 4 to 18, as encoded chunks with record data between them.
//!
//! The encoded fields go into one buffer. Record data (slices of memory or ranges of files) is not
//! copied, only listed with its position. A partition without records gets an empty records field,
//! because clients reject null there. The caller must give the number of topics, and of each
//! topic's partitions, in advance.

use bytes::{BufMut, Bytes, BytesMut};

use crate::error::ErrorCode;
use crate::fetch_stream::StreamPosition;
use crate::frame::{Body, FRAME_LEN_BYTES, Piece};
use crate::header::write_response_header;
use crate::leader_hint::{put_current_leader, put_endpoints_section};
use crate::private_tags::{APPEND_TIMES_TAG, REMOVALS_TAG, STREAM_POSITION_TAG, WRITERS_TAG};
use crate::types::{BrokerId, LeaderEpoch, Offset, ProducerId, TopicId};
use crate::wire::{put_array_len, put_no_tags, put_null_array, put_string, put_unsigned_varint};

pub use crate::leader_hint::{CurrentLeader, NodeEndpoint};

const LOG_START_OFFSET_FROM: i16 = 5;
const SESSION_FROM: i16 = 7;
const PREFERRED_REPLICA_FROM: i16 = 11;
const FLEXIBLE_FROM: i16 = 12;
const TOPIC_ID_FROM: i16 = 13;
const ENDPOINTS_FROM: i16 = 16;
/// The largest size of a partition that has no records, aborted transactions or tags.
const EMPTY_PARTITION_BYTES: usize = 42;

/// A transaction whose records a read-committed consumer must drop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    pub producer_id: ProducerId,
    pub first_offset: Offset,
}

/// The point at which a follower's log diverges from the leader's; from version 12.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DivergingEpoch {
    pub epoch: LeaderEpoch,
    pub end_offset: Offset,
}

/// The response for one partition, without its records.
#[derive(Clone, Copy, Debug)]
pub struct FetchPartitionResponse<'a> {
    pub partition_index: i32,
    pub error: ErrorCode,
    pub high_watermark: Offset,
    /// -1 if unknown.
    pub last_stable_offset: Offset,
    /// -1 if unknown; from version 5.
    pub log_start_offset: Offset,
    /// `None` is encoded as null, for a read-uncommitted request.
    pub aborted_transactions: Option<&'a [AbortedTransaction]>,
    /// The replica that the consumer should fetch from instead, if any; from version 11.
    pub preferred_read_replica: BrokerId,
    pub diverging_epoch: Option<DivergingEpoch>,
    /// The leader hint for a client that sent the request to the wrong broker; from version 12.
    pub current_leader: Option<CurrentLeader>,
    /// The encoded append times of the batches ([`APPEND_TIMES_TAG`]); from version 12.
    pub append_metadata: Option<&'a [u8]>,
    /// The encoded information on removed records ([`REMOVALS_TAG`]); from version 12.
    pub removals: Option<&'a [u8]>,
    /// Set in a replication stream ([`STREAM_POSITION_TAG`]); from version 12.
    pub stream_position: Option<StreamPosition>,
    /// The encoded writers of the batches ([`WRITERS_TAG`]); from version 12.
    pub writers: Option<&'a [u8]>,
}

impl FetchPartitionResponse<'_> {
    /// Returns an error response for a partition.
    pub fn failed(partition_index: i32, error: ErrorCode) -> Self {
        FetchPartitionResponse {
            partition_index,
            error,
            high_watermark: Offset(-1),
            last_stable_offset: Offset(-1),
            log_start_offset: Offset(-1),
            aborted_transactions: None,
            preferred_read_replica: BrokerId::NONE,
            diverging_epoch: None,
            current_leader: None,
            append_metadata: None,
            removals: None,
            stream_position: None,
            writers: None,
        }
    }
}

/// The top-level fields of a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FetchResponseHead {
    pub throttle_time_ms: i32,
    /// The top-level error code, or 0 for none; from version 7.
    pub error_code: i16,
    /// The id of the fetch session; from version 7.
    pub session_id: i32,
}

/// The encoding of a partition without records or an error, for [`FetchWriter::empty_partition`].
#[derive(Debug)]
pub struct EmptyPartition {
    bytes: [u8; EMPTY_PARTITION_BYTES],
    len: usize,
}

/// The offsets that a response reports for a partition.
#[derive(Clone, Copy, Debug)]
pub struct PartitionOffsets {
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub log_start_offset: Offset,
}

/// A response that is being written. `B` is the type of the record data.
#[derive(Debug)]
pub struct FetchWriter<B> {
    version: i16,
    flexible: bool,
    in_topic: bool,
    buf: BytesMut,
    /// Each piece of record data with its position in `buf`, in ascending order.
    bodies: Vec<(usize, B)>,
    body_bytes: usize,
}

impl<B: Body> FetchWriter<B> {
    pub fn new(
        correlation_id: i32,
        version: i16,
        head: FetchResponseHead,
        topic_count: usize,
    ) -> FetchWriter<B> {
        let flexible = version >= FLEXIBLE_FROM;
        let mut buf = BytesMut::with_capacity(256);
        buf.put_i32(0);
        write_response_header(&mut buf, correlation_id, flexible);
        buf.put_i32(head.throttle_time_ms);
        if version >= SESSION_FROM {
            buf.put_i16(head.error_code);
            buf.put_i32(head.session_id);
        }
        put_array_len(&mut buf, flexible, topic_count);
        FetchWriter {
            version,
            flexible,
            in_topic: false,
            buf,
            bodies: Vec::new(),
            body_bytes: 0,
        }
    }

    /// Starts a topic; `name` is written up to version 12 and `topic_id` from version 13.
    pub fn topic(&mut self, name: &str, topic_id: TopicId, partition_count: usize) {
        self.end_topic();
        self.in_topic = true;
        if self.version >= TOPIC_ID_FROM {
            self.buf.put_slice(topic_id.0.as_bytes());
        } else {
            put_string(&mut self.buf, self.flexible, name);
        }
        put_array_len(&mut self.buf, self.flexible, partition_count);
    }

    /// Writes one partition of the current topic, with its records.
    pub fn partition(
        &mut self,
        partition: &FetchPartitionResponse<'_>,
        records: impl IntoIterator<Item = B>,
    ) {
        self.partition_head(partition);
        // The size field precedes the data, so list the bodies first and set their positions
        // afterwards.
        let first = self.bodies.len();
        let mut records_len = 0;
        for body in records.into_iter().filter(|body| !body.is_empty()) {
            records_len += body.len();
            self.bodies.push((0, body));
        }
        if self.flexible {
            put_unsigned_varint(&mut self.buf, records_len as u32 + 1);
        } else {
            self.buf.put_i32(records_len as i32);
        }
        let position = self.buf.len();
        self.bodies[first..]
            .iter_mut()
            .for_each(|body| body.0 = position);
        self.body_bytes += records_len;
        if self.flexible {
            self.partition_tags(partition);
        }
    }

    /// Makes room for `count` partitions without records, and returns their encoding.
    pub fn prepare_empty(&mut self, count: usize, is_read_committed: bool) -> EmptyPartition {
        self.buf.reserve((count + 1) * EMPTY_PARTITION_BYTES);
        let start = self.buf.len();
        let response = FetchPartitionResponse {
            aborted_transactions: is_read_committed.then_some(&[]),
            ..FetchPartitionResponse::failed(0, ErrorCode::NONE)
        };
        self.partition(&response, []);
        let mut empty = EmptyPartition {
            bytes: [0; EMPTY_PARTITION_BYTES],
            len: self.buf.len() - start,
        };
        empty.bytes[..empty.len].copy_from_slice(&self.buf[start..]);
        self.buf.truncate(start);
        empty
    }

    /// Like [`FetchWriter::partition`] without records, but several times faster. A response may
    /// have thousands of such partitions.
    #[inline]
    pub fn empty_partition(&mut self, empty: &EmptyPartition, index: i32, at: PartitionOffsets) {
        let start = self.buf.len();
        self.buf.put_slice(&empty.bytes);
        let bytes = &mut self.buf[start..start + EMPTY_PARTITION_BYTES];
        bytes[..4].copy_from_slice(&index.to_be_bytes());
        bytes[6..14].copy_from_slice(&at.high_watermark.0.to_be_bytes());
        bytes[14..22].copy_from_slice(&at.last_stable_offset.0.to_be_bytes());
        if self.version >= LOG_START_OFFSET_FROM {
            bytes[22..30].copy_from_slice(&at.log_start_offset.0.to_be_bytes());
        }
        self.buf.truncate(start + empty.len);
    }

    fn partition_head(&mut self, partition: &FetchPartitionResponse<'_>) {
        let buf = &mut self.buf;
        let flexible = self.flexible;
        buf.put_i32(partition.partition_index);
        buf.put_i16(partition.error.code());
        buf.put_i64(partition.high_watermark.0);
        buf.put_i64(partition.last_stable_offset.0);
        if self.version >= LOG_START_OFFSET_FROM {
            buf.put_i64(partition.log_start_offset.0);
        }
        match partition.aborted_transactions {
            None => put_null_array(buf, flexible),
            Some(aborted) => {
                put_array_len(buf, flexible, aborted.len());
                for transaction in aborted {
                    buf.put_i64(transaction.producer_id.0);
                    buf.put_i64(transaction.first_offset.0);
                    put_no_tags(buf, flexible);
                }
            }
        }
        if self.version >= PREFERRED_REPLICA_FROM {
            buf.put_i32(partition.preferred_read_replica.0);
        }
    }

    fn partition_tags(&mut self, partition: &FetchPartitionResponse<'_>) {
        let count = u8::from(partition.diverging_epoch.is_some())
            + u8::from(partition.current_leader.is_some())
            + u8::from(partition.append_metadata.is_some())
            + u8::from(partition.removals.is_some())
            + u8::from(partition.stream_position.is_some())
            + u8::from(partition.writers.is_some());
        self.buf.put_u8(count);
        if let Some(diverging) = partition.diverging_epoch {
            put_unsigned_varint(&mut self.buf, 0);
            put_unsigned_varint(&mut self.buf, 13);
            self.buf.put_i32(diverging.epoch.0);
            self.buf.put_i64(diverging.end_offset.0);
            self.buf.put_u8(0);
        }
        if let Some(leader) = partition.current_leader {
            put_current_leader(&mut self.buf, 1, leader);
        }
        if let Some(append_metadata) = partition.append_metadata {
            self.put_tag(APPEND_TIMES_TAG, append_metadata);
        }
        if let Some(removals) = partition.removals {
            self.put_tag(REMOVALS_TAG, removals);
        }
        if let Some(position) = partition.stream_position {
            self.put_tag(STREAM_POSITION_TAG, &position.encode());
        }
        if let Some(writers) = partition.writers {
            self.put_tag(WRITERS_TAG, writers);
        }
    }

    fn put_tag(&mut self, tag: i32, bytes: &[u8]) {
        put_unsigned_varint(&mut self.buf, tag as u32);
        put_unsigned_varint(&mut self.buf, bytes.len() as u32);
        self.buf.put_slice(bytes);
    }

    fn end_topic(&mut self) {
        if std::mem::take(&mut self.in_topic) {
            put_no_tags(&mut self.buf, self.flexible);
        }
    }

    /// Returns the whole frame as pieces. `endpoints` are the addresses of the leaders that the
    /// response names; from version 16.
    pub fn finish(mut self, endpoints: &[NodeEndpoint<'_>]) -> Vec<Piece<B>> {
        self.end_topic();
        if self.version >= ENDPOINTS_FROM {
            put_endpoints_section(&mut self.buf, endpoints);
        } else {
            put_no_tags(&mut self.buf, self.flexible);
        }
        let len = (self.buf.len() - FRAME_LEN_BYTES + self.body_bytes) as i32;
        self.buf[..FRAME_LEN_BYTES].copy_from_slice(&len.to_be_bytes());
        let mut rest: Bytes = self.buf.freeze();
        let mut pieces = Vec::with_capacity(2 * self.bodies.len() + 1);
        let mut written = 0;
        for (position, body) in self.bodies {
            if position > written {
                pieces.push(Piece::Bytes(rest.split_to(position - written)));
                written = position;
            }
            pieces.push(Piece::Body(body));
        }
        if !rest.is_empty() {
            pieces.push(Piece::Bytes(rest));
        }
        pieces
    }
}
