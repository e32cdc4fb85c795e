//! A hand-written parser for the Fetch request, which fills flat, reusable vectors.
//!
//! Names are stored as positions in the body. All other fields are copied, because a fetch may wait
//! long after its frame has been released. The parser's allocations stay within
//! [`crate::guard::Budget::allowed_bytes`].

use std::ops::Range;

use crate::error::DecodeError;
use crate::fetch_stream::StreamRequest;
use crate::private_tags::{OBJECTIONS_TAG, STREAM_TAG, VERBATIM_TAG};
use crate::request_topics::{RequestTopic, TopicParser, text};
use crate::types::{BrokerId, LeaderEpoch, Offset, TopicId};
use crate::wire::Reader;

/// The API key of Fetch.
pub const FETCH_KEY: i16 = 1;
const MIN_VERSION: i16 = 4;
const MAX_VERSION: i16 = 18;
const LOG_START_OFFSET_FROM: i16 = 5;
const SESSION_FROM: i16 = 7;
const LEADER_EPOCH_FROM: i16 = 9;
const RACK_FROM: i16 = 11;
const FLEXIBLE_FROM: i16 = 12;
const TOPIC_ID_FROM: i16 = 13;
const REPLICA_STATE_FROM: i16 = 15;
const DIRECTORY_ID_FROM: i16 = 17;
const HIGH_WATERMARK_FROM: i16 = 18;
/// The minimum encoded size of a partition: its index, fetch offset and size limit.
const PARTITION_MIN_BYTES: usize = 16;

/// A follower's report that it has committed records from `offset` on that its leader lacks. It
/// asks the leader to resign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Objection {
    pub topic_id: TopicId,
    pub partition: i32,
    pub leader_epoch: LeaderEpoch,
    pub offset: Offset,
}

impl Objection {
    /// Appends this objection to the value of [`OBJECTIONS_TAG`].
    pub fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.topic_id.0.as_bytes());
        out.extend(self.partition.to_be_bytes());
        out.extend(self.leader_epoch.0.to_be_bytes());
        out.extend(self.offset.0.to_be_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Objection, DecodeError> {
        Ok(Objection {
            topic_id: reader.topic_id()?,
            partition: reader.i32()?,
            leader_epoch: LeaderEpoch(reader.i32()?),
            offset: Offset(reader.i64()?),
        })
    }
}

/// A parsed Fetch request, versions 4 to 18.
#[derive(Clone, Debug)]
pub struct FetchRequest {
    /// [`BrokerId::NONE`] for consumers; from the ReplicaState tag in version 15 and later.
    pub replica_id: BrokerId,
    /// The follower's broker epoch, or -1 if not given; from version 15.
    pub replica_epoch: i64,
    pub max_wait_ms: i32,
    pub min_bytes: i32,
    pub max_bytes: i32,
    /// 0 for read_uncommitted, 1 for read_committed. The parser does not validate the value.
    pub isolation_level: i8,
    /// 0 without a session; from version 7.
    pub session_id: i32,
    /// -1 without a session; from version 7.
    pub session_epoch: i32,
    /// Whether the request asks for batches as they are stored, with their append times. See
    /// [`VERBATIM_TAG`].
    pub is_verbatim: bool,
    /// Set if the request belongs to a replication stream, or asks for one. See [`STREAM_TAG`].
    pub stream: Option<StreamRequest>,
    topics: Vec<RequestTopic>,
    partitions: Vec<FetchPartition>,
    forgotten: Vec<RequestTopic>,
    forgotten_partitions: Vec<i32>,
    rack_id: Range<usize>,
    cluster_id: Option<Range<usize>>,
    objections: Range<usize>,
}

/// One partition to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchPartition {
    pub partition: i32,
    /// [`LeaderEpoch::NONE`] if not given; from version 9.
    pub current_leader_epoch: LeaderEpoch,
    pub fetch_offset: Offset,
    /// Set by followers; from version 12.
    pub last_fetched_epoch: LeaderEpoch,
    /// Set by followers, -1 otherwise; from version 5.
    pub log_start_offset: Offset,
    pub partition_max_bytes: i32,
}

impl Default for FetchRequest {
    fn default() -> Self {
        FetchRequest {
            replica_id: BrokerId::NONE,
            replica_epoch: -1,
            max_wait_ms: 0,
            min_bytes: 0,
            max_bytes: i32::MAX,
            isolation_level: 0,
            session_id: 0,
            session_epoch: -1,
            is_verbatim: false,
            stream: None,
            topics: Vec::new(),
            partitions: Vec::new(),
            forgotten: Vec::new(),
            forgotten_partitions: Vec::new(),
            rack_id: 0..0,
            cluster_id: None,
            objections: 0..0,
        }
    }
}

impl FetchRequest {
    pub fn parse(body: &[u8], version: i16) -> Result<FetchRequest, DecodeError> {
        let mut request = FetchRequest::default();
        request.parse_into(body, version)?;
        Ok(request)
    }

    /// Like [`FetchRequest::parse`], but reuses the vectors of an earlier request.
    pub fn parse_into(&mut self, body: &[u8], version: i16) -> Result<(), DecodeError> {
        self.reset();
        if !(MIN_VERSION..=MAX_VERSION).contains(&version) {
            return Err(DecodeError::UnsupportedVersion {
                key: FETCH_KEY,
                version,
            });
        }
        let flexible = version >= FLEXIBLE_FROM;
        let mut reader = Reader::new(body);
        if version < REPLICA_STATE_FROM {
            self.replica_id = BrokerId(reader.i32()?);
        }
        self.max_wait_ms = reader.i32()?;
        self.min_bytes = reader.i32()?;
        self.max_bytes = reader.i32()?;
        self.isolation_level = reader.i8()?;
        if version >= SESSION_FROM {
            self.session_id = reader.i32()?;
            self.session_epoch = reader.i32()?;
        }
        let mut parser = TopicParser::new(body.len(), flexible, version >= TOPIC_ID_FROM);
        parser.parse(
            &mut reader,
            &mut self.topics,
            &mut self.partitions,
            PARTITION_MIN_BYTES,
            |reader| parse_partition(reader, version),
        )?;
        if version >= SESSION_FROM {
            parser.parse(
                &mut reader,
                &mut self.forgotten,
                &mut self.forgotten_partitions,
                size_of::<i32>(),
                Reader::i32,
            )?;
        }
        if version >= RACK_FROM {
            let len = reader.string(flexible)?.len();
            self.rack_id = reader.position() - len..reader.position();
        }
        if flexible {
            self.parse_tags(&mut reader, version)?;
        }
        Ok(())
    }

    fn reset(&mut self) {
        let mut topics = std::mem::take(&mut self.topics);
        let mut partitions = std::mem::take(&mut self.partitions);
        let mut forgotten = std::mem::take(&mut self.forgotten);
        let mut forgotten_partitions = std::mem::take(&mut self.forgotten_partitions);
        topics.clear();
        partitions.clear();
        forgotten.clear();
        forgotten_partitions.clear();
        *self = FetchRequest {
            topics,
            partitions,
            forgotten,
            forgotten_partitions,
            ..FetchRequest::default()
        };
    }

    fn parse_tags(&mut self, reader: &mut Reader<'_>, version: i16) -> Result<(), DecodeError> {
        // Each tagged value has its own reader, so add `start` to get a position in the body.
        reader.tagged_fields_at(|tag, start, value| {
            match tag {
                0 => {
                    let id = value.nullable_string(true)?;
                    let end = start + value.position();
                    self.cluster_id = id.map(|id| end - id.len()..end);
                }
                1 if version < REPLICA_STATE_FROM => return Err(DecodeError::TagVersion { tag }),
                1 => {
                    self.replica_id = BrokerId(value.i32()?);
                    self.replica_epoch = value.i64()?;
                    value.skip_tagged_fields()?;
                }
                VERBATIM_TAG => self.is_verbatim = true,
                STREAM_TAG => {
                    let len = value.remaining();
                    self.stream = Some(StreamRequest::decode(value.take(len)?)?);
                }
                OBJECTIONS_TAG => {
                    self.objections = start..start + value.remaining();
                    return Ok(());
                }
                _ => return Ok(()),
            }
            value.end_of_tag(tag)
        })
    }

    pub fn topics(&self) -> &[RequestTopic] {
        &self.topics
    }

    pub fn partitions(&self, topic: &RequestTopic) -> &[FetchPartition] {
        topic.partitions_in(&self.partitions)
    }

    /// Returns the topics that have partitions to remove from the fetch session.
    pub fn forgotten(&self) -> &[RequestTopic] {
        &self.forgotten
    }

    pub fn forgotten_partitions(&self, topic: &RequestTopic) -> &[i32] {
        topic.partitions_in(&self.forgotten_partitions)
    }

    /// Returns a follower's reports of committed records that the leader lacks. `body` must be the
    /// body that the request was parsed from.
    pub fn objections<'b>(&self, body: &'b [u8]) -> impl Iterator<Item = Objection> + use<'b> {
        let mut reader = Reader::new(body.get(self.objections.clone()).unwrap_or_default());
        std::iter::from_fn(move || Objection::read(&mut reader).ok())
    }

    /// Returns the consumer's rack, or an empty string if it is not given. `body` must be the body
    /// that the request was parsed from.
    pub fn rack_id<'b>(&self, body: &'b [u8]) -> &'b str {
        text(body, self.rack_id.clone())
    }

    /// Returns the cluster id. `body` must be the body that the request was parsed from.
    pub fn cluster_id<'b>(&self, body: &'b [u8]) -> Option<&'b str> {
        self.cluster_id.clone().map(|range| text(body, range))
    }
}

#[inline(always)]
fn parse_partition(reader: &mut Reader<'_>, version: i16) -> Result<FetchPartition, DecodeError> {
    let mut parsed = FetchPartition {
        partition: reader.i32()?,
        current_leader_epoch: LeaderEpoch::NONE,
        fetch_offset: Offset::ZERO,
        last_fetched_epoch: LeaderEpoch::NONE,
        log_start_offset: Offset(-1),
        partition_max_bytes: 0,
    };
    if version >= LEADER_EPOCH_FROM {
        parsed.current_leader_epoch = LeaderEpoch(reader.i32()?);
    }
    parsed.fetch_offset = Offset(reader.i64()?);
    if version >= FLEXIBLE_FROM {
        parsed.last_fetched_epoch = LeaderEpoch(reader.i32()?);
    }
    if version >= LOG_START_OFFSET_FROM {
        parsed.log_start_offset = Offset(reader.i64()?);
    }
    parsed.partition_max_bytes = reader.i32()?;
    if version >= FLEXIBLE_FROM && !reader.skip_no_tags() {
        check_partition_tags(reader, version)?;
    }
    Ok(parsed)
}

/// Skips a replica's directory id and high watermark, which the broker does not use.
#[inline(never)]
fn check_partition_tags(reader: &mut Reader<'_>, version: i16) -> Result<(), DecodeError> {
    reader.tagged_fields(|tag, value| {
        match tag {
            0 if version < DIRECTORY_ID_FROM => return Err(DecodeError::TagVersion { tag }),
            1 if version < HIGH_WATERMARK_FROM => return Err(DecodeError::TagVersion { tag }),
            0 => value.topic_id().map(drop)?,
            1 => value.i64().map(drop)?,
            _ => return Ok(()),
        }
        value.end_of_tag(tag)
    })
}
