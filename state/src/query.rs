//! The queries that are sent to a replica, and its answers. They are encoded as MessagePack with
//! named fields, in a tagged field of an otherwise empty ListOffsets request or response.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use ottla_protocol::continuity::{Epochs, Evidence};
use ottla_protocol::loss::Loss;
use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_protocol::private_tags::STATE_QUERY_TAG;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use serde::{Deserialize, Serialize};

use crate::archive::{ArchivedCut, MissingCut};
use crate::key_search::{Report, Search};
use crate::placement::Placements;
use crate::{At, Digest, Offsets, Refusal, StateError};

/// The first version of ListOffsets with tagged fields.
pub const VERSION: i16 = 6;
/// The limits for one request, which is decoded on a network thread.
pub const QUERIES_MAX: usize = 1024;
pub(crate) const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The limits for one page of records.
pub const PAGE_RECORDS_MAX: usize = 16 << 10;
pub const PAGE_BYTES_MAX: u32 = 2 << 20;
/// The assumed maximum time between the markers that Apache Kafka writes for one transaction.
pub const MARKER_SPREAD_MS: i64 = 15_000;

#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    pub work: Work,
    /// If the work is not done after this time, the broker replies with its progress.
    pub wait_ms: u16,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Work {
    New(Vec<PartitionQuery>),
    /// Polls work in progress. Work that is not polled for some seconds is cancelled.
    Ticket(u64),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The work is in progress. `done` is the total progress of all its queries, in thousandths of
    /// a query.
    Working {
        ticket: u64,
        done: u64,
    },
    Done(Vec<Result<Answer, Refusal>>),
    Refused(Refusal),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartitionQuery {
    pub topic_id: TopicId,
    pub partition: i32,
    pub ask: Query,
}

impl PartitionQuery {
    pub(crate) fn new(topic_id: TopicId, partition: i32, ask: Query) -> PartitionQuery {
        PartitionQuery {
            topic_id,
            partition,
            ask,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    #[serde(rename = "Stand")]
    CutPosition(CutPoint),
    /// The commit markers whose decision timestamps (stamps) are in this range.
    Commits(RangeInclusive<i64>),
    /// For a partition of `__transaction_state`: the commits that involve this topic and whose
    /// markers may not all be written yet.
    Committing(String),
    /// For any partition: returns the bases of all partitions, with the markers of the transactions
    /// that the cut tears. If a time is given, the cut is by that time. A broker that hides no
    /// topics leaves this work to the client.
    Torn(Option<i64>, Vec<Basis>),
    State(Basis, Via, Want),
    Snapshots,
    TakeSnapshot(Basis),
    DeleteSnapshots,
    /// For any partition: the whole topic's cut in the cluster's archive.
    ArchivedCut(At),
    /// For any partition, from feature level 1: the broker runs [`crate::topic::decided::wait`],
    /// because ACLs may hide the coordinators from the client.
    Decided(i64),
    /// From feature level 1: the transactions that Apache Kafka wrote in this time range.
    Endings(RangeInclusive<i64>),
    /// From feature level 2, for any broker. The topic id and the partition are ignored.
    #[serde(rename = "Traces")]
    KeySearch(Box<Search>),
}

impl Query {
    /// Estimates the progress at `offset`, in thousandths. It never reaches 1000, because the log
    /// may be read more than once.
    pub fn thousandths(&self, offset: i64) -> u64 {
        let (Query::State(basis, ..) | Query::TakeSnapshot(basis)) = self else {
            return 0;
        };
        let part = (offset as f64 - basis.start as f64) / (basis.end as f64 - basis.start as f64);
        // A digest from the log is computed backwards, starting at the newest record.
        let is_backwards = matches!(self, Query::State(_, Via::Best | Via::Log, Want::Digest));
        let part = if is_backwards { 1.0 - part } else { part };
        (part.clamp(0.0, 1.0) * 900.0) as u64
    }

    pub fn is_for_archive(&self) -> bool {
        matches!(
            self,
            Query::ArchivedCut(_) | Query::State(_, Via::Archive, _)
        )
    }
}

/// The point at which one partition is cut.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum CutPoint {
    Latest,
    /// After the last record that was appended up to this time.
    Time(i64),
    Offset(i64),
    /// From feature level 1: like `Time`, but with exactly the transactions whose decision
    /// timestamps are not later.
    Stamp(i64),
}

/// The parameters that determine a partition's state, so that it is the same on every replica and
/// at any later time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Basis {
    pub start: i64,
    pub end: i64,
    /// The leader epoch of the last record.
    pub epoch: i32,
    /// The commit markers that do not count: their decision timestamp is after the cut's time, or
    /// their transaction has a marker beyond the cut in another partition.
    pub torn: Offsets,
    pub partition_count: i32,
    /// From feature level 1: non-transactional records from this offset on are excluded. The cut
    /// extends beyond it only to include late transaction markers.
    #[serde(default)]
    pub plain_end: Option<i64>,
    /// From feature level 1: the cut is before the window, and is answered from the records that
    /// the log still has.
    #[serde(default)]
    pub is_partial: bool,
}

impl Basis {
    /// Returns the offset below which all committed records are part of the state.
    pub fn whole_to(&self) -> i64 {
        let others = self.torn.first().into_iter().chain(self.plain_end);
        others.fold(self.end, i64::min)
    }
}

/// The source from which a query is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Via {
    /// The fastest available source.
    Best,
    Log,
    /// A snapshot, which is read and verified completely, and the log after it.
    Snapshot,
    Index,
    /// The archived copy of the log.
    Archive,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Want {
    Survey {
        #[serde(with = "serde_bytes")]
        prefix: Vec<u8>,
    },
    Digest,
    /// The offset of the key's last record, even if that is a tombstone.
    Key(#[serde(with = "serde_bytes")] Vec<u8>),
    History(#[serde(with = "serde_bytes")] Vec<u8>),
    /// As many of these records as fit in `max_bytes`, but at least one.
    Records {
        offsets: Offsets,
        max_bytes: u32,
        /// From feature level 2: each value that is not null is sent as an empty one.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        empties_values: bool,
    },
    /// Like `Records`, but without values and headers, and with append times as timestamps. Records
    /// that compaction has removed are omitted.
    Keys(Offsets),
    /// From feature level 1: the time from which each of these records is part of the state.
    Times(Offsets),
    /// From feature level 1: all committed records from this offset on.
    Committed {
        from: i64,
    },
    /// From feature level 2: the batches that have these records, up to [`PAGE_RECORDS_MAX`].
    Origins(Offsets),
}

#[derive(Debug, Serialize, Deserialize)]
#[allow(
    clippy::large_enum_variant,
    reason = "the largest answer is the most frequent one"
)]
pub enum Answer {
    #[serde(rename = "Stand")]
    CutPosition(CutPosition),
    Commits(Vec<(Commit, i64)>),
    Committing(Vec<Commit>),
    Torn(Vec<Basis>),
    Survey(Survey),
    Digest((Digest, Placements)),
    Offsets(Offsets),
    Batches(Batches),
    Snapshots(Vec<SnapshotInfo>),
    ArchivedCut(Result<ArchivedCut, MissingCut>),
    Decided(i64),
    Endings(Vec<Ending>),
    Times(Vec<Option<i64>>),
    Committed(Committed),
    #[serde(rename = "Traces")]
    KeySearch(Box<Report>),
    Origins(Vec<Origin>),
}

/// The leader's answer for one cut: the offset, leader epoch, log bounds and the append times
/// around it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CutPosition {
    pub bounds: Bounds,
    pub offset: i64,
    pub epoch: i32,
    pub by_timestamps: bool,
    /// The latest append time of the records before the cut, and the earliest of those after it, if
    /// known.
    pub around_ms: (Option<i64>, Option<i64>),
    /// The log start offset at the cut. Release 0.2.0 sends `None`, which means the current log
    /// start offset.
    #[serde(default)]
    pub start: Option<i64>,
    /// See [`Basis`].
    #[serde(default)]
    pub torn: Offsets,
    #[serde(default)]
    pub plain_end: Option<i64>,
    /// Set if a mirror of Apache Kafka ends in transactional batches. Its markers have no skew that
    /// would reveal its transactions.
    #[serde(default)]
    pub ends_in_transaction: bool,
    /// What links have missed of this partition. It stays after a promotion. The log need not show
    /// it: it may have older records there, or a hole that looks like compaction.
    #[serde(default, with = "ottla_protocol::loss::of_links")]
    pub link_gaps: Vec<Loss>,
}

/// The offset bounds of a replica's log, and how far back it can rebuild states exactly.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Bounds {
    pub log_start: i64,
    pub last_stable: i64,
    pub high_watermark: i64,
    pub log_end: i64,
    /// Compaction has removed no record from this offset on.
    pub compacted_to: i64,
    pub window_offset: i64,
    pub window_ms: Option<i64>,
    pub created_ms: Option<i64>,
    pub now_ms: i64,
    /// The maximum difference between a marker's append time and its decision timestamp. `None` if
    /// there is no marker.
    pub marker_skew_ms: Option<i64>,
    /// The broker supports [`Query::ArchivedCut`].
    #[serde(default)]
    pub has_archive: bool,
    /// The records are copied from another log, and keep that log's append times.
    #[serde(default)]
    pub is_mirror: bool,
    /// For a mirror: its link has copied all records that the source had at this time.
    #[serde(default)]
    pub copied_ms: Option<i64>,
    /// For a mirror: up to this time, the source had no partition that the mirror lacks.
    #[serde(default)]
    pub counted_ms: Option<i64>,
    /// The topic's partition count in this broker's metadata.
    #[serde(default)]
    pub partition_count: usize,
    /// The cluster has finalized feature level 1, so every replica supports the queries of that
    /// level.
    #[serde(default)]
    pub cuts_by_stamps: bool,
    /// The bounds including expired records below the log start offset, which the fields above
    /// exclude. See [`Bounds::kept`].
    #[serde(default)]
    pub with_expired: Option<Kept>,
    /// Retention is active and the topic has a window, so the same offsets may identify several
    /// states.
    #[serde(default)]
    pub keeps_expired: bool,
    /// The leader epoch of the record before `log_start`, if the replica remembers it.
    #[serde(default)]
    pub epoch_before_start: Option<LeaderEpoch>,
    /// The leader epoch of the record before `high_watermark`, or the current one if that record
    /// is gone. Earlier releases send none.
    #[serde(default)]
    pub last_epoch: Option<LeaderEpoch>,
    /// The part of `compacted_to` that this cluster has compacted itself. A mirror copies the rest
    /// from its source.
    #[serde(default)]
    pub cleaned_to: i64,
    /// For a mirror, also a promoted one: the source's log start offset when its link began to copy
    /// it.
    #[serde(default)]
    pub first_due: Option<i64>,
    /// If the brokers archive the topic: the first offset that this replica keeps for them.
    #[serde(default)]
    pub held_from: Option<i64>,
    /// The leader epoch of the last election that may have lost committed records, or of a later
    /// failback that has truncated the log below its present start.
    #[serde(default)]
    pub unsafe_epoch: Option<LeaderEpoch>,
    /// How far the compaction that `ottla.compact.to` requests has finished.
    #[serde(default)]
    pub forced_to: i64,
}

/// How far back a log reaches, including the expired records that clients can no longer read.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Kept {
    pub readable_from: i64,
    pub window_offset: i64,
    pub window_ms: Option<i64>,
    /// Compaction has removed records that cuts before this offset need.
    pub exact_from: i64,
}

impl Bounds {
    /// Whether the log has a transaction marker or an open transaction.
    pub(crate) fn has_transactions(&self) -> bool {
        self.marker_skew_ms.is_some() || self.last_stable < self.log_end
    }

    /// Returns what a leader's bounds tell about a copy that ends at `end`.
    pub fn evidence(&self, end: Offset) -> Evidence {
        let epoch = self.epoch_before_start.filter(|_| self.log_start == end.0);
        Evidence {
            start: Offset(self.log_start),
            high_watermark: Offset(self.high_watermark.max(self.log_start)),
            end: Offset(self.log_end),
            compacted_to: Offset(self.compacted_to),
            epochs: epoch.map_or(Epochs::Unknown, Epochs::OfLastRecord),
            ..Evidence::default()
        }
    }

    /// Whether the log may have removed records that an unsafe leader wrote after `epoch`. Nothing
    /// then shows where its log ended, which may be below any earlier log start offset.
    pub fn hides_truncation_after(&self, epoch: LeaderEpoch) -> bool {
        self.log_start > 0
            && self.unsafe_epoch > Some(epoch)
            && self.epoch_before_start.is_none_or(|last| last > epoch)
    }

    /// Whether retention may have removed records of the state at a cut, which is given by its time
    /// and its offset in this partition.
    pub fn has_expired_since(&self, time_ms: Option<i64>, offset: i64) -> bool {
        let kept = self.kept();
        let is_early = time_ms.is_some() && time_ms < kept.window_ms;
        kept.readable_from > 0 && (is_early || offset < kept.window_offset)
    }

    pub fn kept(&self) -> Kept {
        self.with_expired.unwrap_or_else(|| Kept {
            readable_from: self.log_start,
            window_offset: self.window_offset.max(self.log_start),
            window_ms: self.window_ms,
            exact_from: self.window_offset,
        })
    }
}

/// One partition's part of a transaction that Apache Kafka wrote.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Ending {
    pub producer_id: i64,
    pub epoch: i16,
    /// The newest timestamp among the transaction's records that were scanned.
    pub last_record_ms: Option<i64>,
    /// The marker's timestamp, and whether it is a commit. `None` while the transaction is open.
    pub marker: Option<(i64, bool)>,
}

/// Identifies a committed transaction across all its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Commit {
    pub producer_id: i64,
    pub epoch: i16,
    pub stamp_ms: i64,
}

/// The producer of one batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub offsets: Range<i64>,
    /// It is -1 if the producer is not idempotent.
    pub producer_id: i64,
    pub transaction: Option<Commit>,
    /// From feature level 3. It is `None` if the writer is unknown.
    #[serde(default)]
    pub writer: Option<Writer>,
}

/// The client that sent a batch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Writer {
    /// The authenticated principal as in ACLs, such as `User:alice`.
    pub principal: String,
    /// The client chooses this name, and nothing verifies it.
    pub client_id: String,
}

/// The last record of each key in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    pub values: Offsets,
    pub tombstones: Offsets,
    pub keyless: Offsets,
    pub placements: Placements,
    /// The records whose transactions are open at the cut, or torn by it.
    pub undecided: Offsets,
}

impl Survey {
    pub fn lasts(&self) -> Offsets {
        let mut lasts = self.values.clone();
        lasts |= &self.tombstones;
        lasts
    }
}

/// The records of one partition from some offset up to the cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    /// The records that are committed at the cut, including tombstones and records without a key.
    pub records: Offsets,
    /// As in [`Survey`].
    pub undecided: Offsets,
    /// The number of offsets that have no record or marker, because retention, compaction or a
    /// repair removed it, or because a mirror never received it.
    pub removed: u64,
}

/// Uncompressed batches without a producer id or leader epoch.
#[derive(Debug, Serialize, Deserialize)]
pub struct Batches {
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
    /// The offset at which the next page starts.
    pub next_offset: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotInfo {
    pub offset: i64,
    pub taken_ms: i64,
    pub size_bytes: u64,
    pub digest: Digest,
}

impl Answer {
    /// Returns the approximate size in memory.
    pub fn size_bytes(&self) -> usize {
        match self {
            Answer::Commits(commits) => size_of_val(&commits[..]),
            Answer::Committing(commits) => size_of_val(&commits[..]),
            Answer::Torn(bases) | Answer::ArchivedCut(Ok(ArchivedCut { bases, .. })) => {
                size_of_val(&bases[..])
            }
            Answer::Survey(survey) => {
                let sets = [
                    &survey.values,
                    &survey.tombstones,
                    &survey.keyless,
                    &survey.undecided,
                ];
                sets.map(Offsets::size_bytes).iter().sum()
            }
            Answer::Committed(one) => one.records.size_bytes() + one.undecided.size_bytes(),
            Answer::Endings(endings) => size_of_val(&endings[..]),
            Answer::Origins(origins) => size_of_val(&origins[..]),
            Answer::KeySearch(it) => size_of_val(&it.hits[..]) + size_of_val(&it.logs[..]),
            Answer::Times(times) => size_of_val(&times[..]),
            Answer::Offsets(offsets) => offsets.size_bytes(),
            Answer::Batches(batches) => batches.bytes.len(),
            Answer::CutPosition(_)
            | Answer::Decided(_)
            | Answer::Digest(_)
            | Answer::Snapshots(_)
            | Answer::ArchivedCut(Err(_)) => 0,
        }
    }
}

/// Extracts the payload of one variant of [`Answer`].
pub(crate) trait Expected: Sized {
    fn of(answer: Answer) -> Result<Self, StateError>;
}

macro_rules! expected {
    ($($variant:ident: $held:ty),*) => {$(
        impl Expected for $held {
            fn of(answer: Answer) -> Result<Self, StateError> {
                match answer {
                    Answer::$variant(held) => Ok(held),
                    _ => Err(StateError::garbled("the answer is for another type of query")),
                }
            }
        }
    )*};
}
expected!(
    CutPosition: CutPosition, Commits: Vec<(Commit, i64)>, Committing: Vec<Commit>, Survey: Survey,
    Digest: (Digest, Placements), Offsets: Offsets, Batches: Batches, Snapshots: Vec<SnapshotInfo>,
    Torn: Vec<Basis>, ArchivedCut: Result<ArchivedCut, MissingCut>, Decided: i64,
    Origins: Vec<Origin>,
    Endings: Vec<Ending>, Times: Vec<Option<i64>>, Committed: Committed
);

impl Request {
    pub fn to_wire(&self) -> ListOffsetsRequest {
        ListOffsetsRequest::default().with_unknown_tagged_field(STATE_QUERY_TAG, encode(self, 0))
    }

    /// Extracts the request from a ListOffsets request. Returns `None` for an ordinary ListOffsets
    /// request.
    pub fn from_wire(request: &ListOffsetsRequest) -> Option<Result<Request, Refusal>> {
        let bytes = request.unknown_tagged_fields.get(&STATE_QUERY_TAG)?;
        let too_large = || Refusal::Failed("the state query is too large".to_owned());
        if bytes.len() > REQUEST_BYTES_MAX {
            return Some(Err(too_large()));
        }
        Some(match decode(bytes) {
            Ok(Request {
                work: Work::New(all),
                ..
            }) if all.len() > QUERIES_MAX => Err(too_large()),
            Ok(request) => Ok(request),
            Err(why) => Err(Refusal::Failed(format!(
                "the state query cannot be decoded: {why}"
            ))),
        })
    }
}

impl Reply {
    pub fn to_wire(&self) -> ListOffsetsResponse {
        let size_bytes = match self {
            Reply::Done(answers) => answers.iter().flatten().map(Answer::size_bytes).sum(),
            Reply::Working { .. } | Reply::Refused(_) => 0,
        };
        ListOffsetsResponse::default()
            .with_unknown_tagged_field(STATE_QUERY_TAG, encode(self, size_bytes))
    }

    pub fn from_wire(response: &ListOffsetsResponse) -> Result<Reply, StateError> {
        let bytes = response.unknown_tagged_fields.get(&STATE_QUERY_TAG);
        decode(bytes.ok_or(StateError::NotServed)?).map_err(StateError::Garbled)
    }
}

pub fn encode(value: &impl Serialize, about_bytes: usize) -> Bytes {
    let mut bytes = Vec::with_capacity(about_bytes + 256);
    rmp_serde::encode::write_named(&mut bytes, value)
        .expect("encoding plain data into memory cannot fail");
    bytes.into()
}

pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(bytes);
    // Limit the nesting depth: unknown fields are skipped recursively, and the broker's thread
    // stacks are small.
    reader.set_max_depth(32);
    T::deserialize(&mut reader).map_err(|error| error.to_string())
}
