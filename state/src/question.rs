//! What is asked of a replica, and what it answers: MessagePack with named fields, in a tagged
//! field of an otherwise empty ListOffsets.

use std::ops::RangeInclusive;

use bytes::Bytes;
use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_protocol::private_tags::STATE_QUERY_TAG;
use ottla_protocol::types::TopicId;
use serde::{Deserialize, Serialize};

use crate::archive::{ArchivedCut, Lack};
use crate::placement::Placements;
use crate::{At, Digest, Offsets, Refusal, StateError};

/// The first version of ListOffsets with tagged fields.
pub const VERSION: i16 = 6;
/// Of one request. It is decoded on a thread of the network.
pub(crate) const QUESTIONS_MAX: usize = 1024;
pub(crate) const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Of one page of records.
pub const PAGE_RECORDS_MAX: usize = 16 << 10;
pub const PAGE_BYTES_MAX: u32 = 2 << 20;
/// The markers that Apache Kafka writes for one transaction are taken to be no further apart.
pub const MARKER_SPREAD_MS: i64 = 15_000;

#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    pub work: Work,
    /// After this long the broker says how far it is.
    pub wait_ms: u16,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Work {
    New(Vec<Question>),
    /// Work that nobody asks after for some seconds is ended.
    Ticket(u64),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    /// `done`: thousandths of a question, of all together.
    Working {
        ticket: u64,
        done: u64,
    },
    Done(Vec<Result<Answer, Refusal>>),
    Refused(Refusal),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Question {
    pub topic_id: TopicId,
    pub partition: i32,
    pub ask: Ask,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Ask {
    Stand(Edge),
    /// The commit markers with these stamps.
    Commits(RangeInclusive<i64>),
    /// Of a partition of `__transaction_state`: commits with this topic that may lack markers.
    Committing(String),
    /// Of any partition: the bases of all, with the markers that their cut tears. It is a cut by
    /// this time, if there is one. A broker that hides no topic leaves that to the client.
    Torn(Option<i64>, Vec<Basis>),
    State(Basis, Via, Want),
    Snapshots,
    TakeSnapshot(Basis),
    DeleteSnapshots,
    /// Of any partition: the whole topic's cut in the archive of the cluster.
    ArchivedCut(At),
    /// Of any partition, at level 1: [`crate::topic::decided::wait`], where ACLs may hide the
    /// coordinators.
    Decided(i64),
    /// At level 1: the transactions that Apache Kafka has written in that time.
    Endings(RangeInclusive<i64>),
}

impl Ask {
    /// How far the work is at an offset. Never all of it: the log may be read more than once.
    pub fn thousandths(&self, offset: i64) -> u64 {
        let (Ask::State(basis, ..) | Ask::TakeSnapshot(basis)) = self else {
            return 0;
        };
        let part = (offset as f64 - basis.start as f64) / (basis.end as f64 - basis.start as f64);
        // From a log, a digest begins at the newest record.
        let is_backwards = matches!(self, Ask::State(_, Via::Best | Via::Log, Want::Digest));
        let part = if is_backwards { 1.0 - part } else { part };
        (part.clamp(0.0, 1.0) * 900.0) as u64
    }

    pub fn is_for_archive(&self) -> bool {
        matches!(self, Ask::ArchivedCut(_) | Ask::State(_, Via::Archive, _))
    }
}

/// Where one partition is cut.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Edge {
    Latest,
    /// At the end of what was appended by then.
    Time(i64),
    Offset(i64),
    /// At level 1: the same, with exactly the transactions whose stamps are not later.
    Stamp(i64),
}

/// All that makes a partition's state the same on every replica, now and later.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Basis {
    pub start: i64,
    pub end: i64,
    /// The leader epoch of the last record.
    pub epoch: i32,
    /// Commit markers that do not count: their stamp is after the cut's time, or their transaction
    /// has a marker beyond the cut elsewhere.
    pub torn: Offsets,
    pub partition_count: i32,
    /// At level 1: from here on only transactions count, whose markers came late.
    #[serde(default)]
    pub plain_end: Option<i64>,
    /// At level 1: the cut lies before the window, and gets what the log still has.
    #[serde(default)]
    pub is_partial: bool,
}

impl Basis {
    /// Below here everything counts that was committed.
    pub fn whole_to(&self) -> i64 {
        let others = self.torn.first().into_iter().chain(self.plain_end);
        others.fold(self.end, i64::min)
    }
}

/// What an answer is made from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Via {
    /// Whatever is quickest.
    Best,
    Log,
    /// A snapshot, all of it read, and the log behind it.
    Snapshot,
    Index,
    /// The log as it was archived.
    Archive,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Want {
    Survey {
        #[serde(with = "serde_bytes")]
        prefix: Vec<u8>,
    },
    Digest,
    /// The offset of its last record, be it a tombstone.
    Key(#[serde(with = "serde_bytes")] Vec<u8>),
    History(#[serde(with = "serde_bytes")] Vec<u8>),
    /// As many of them as fit, and one at least.
    Records {
        offsets: Offsets,
        max_bytes: u32,
    },
    /// The same without values and headers, with append times for timestamps, and without those
    /// that compaction has taken.
    Keys(Offsets),
    /// At level 1: from which time on each of these records is in states.
    Times(Offsets),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    Stand(Stand),
    Commits(Vec<(Commit, i64)>),
    Committing(Vec<Commit>),
    Torn(Vec<Basis>),
    Survey(Survey),
    Digest((Digest, Placements)),
    Offsets(Offsets),
    Batches(Batches),
    Snapshots(Vec<SnapshotInfo>),
    ArchivedCut(Result<ArchivedCut, Lack>),
    Decided(i64),
    Endings(Vec<Ending>),
    Times(Vec<Option<i64>>),
}

/// A leader's partition, seen from an edge.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stand {
    pub bounds: Bounds,
    pub offset: i64,
    pub epoch: i32,
    pub by_timestamps: bool,
    /// No record before the edge was appended later, and none behind it earlier; if known.
    pub around_ms: (Option<i64>, Option<i64>),
    /// Where the log began at that edge. `None`, from release 46b5426: where it begins now.
    #[serde(default)]
    pub start: Option<i64>,
    /// See [`Basis`].
    #[serde(default)]
    pub torn: Offsets,
    #[serde(default)]
    pub plain_end: Option<i64>,
    /// Of a mirror of Apache Kafka, whose markers have no skew that would tell of them.
    #[serde(default)]
    pub ends_in_transaction: bool,
}

/// How far a replica's log reaches, and how far back it is exact.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Bounds {
    pub log_start: i64,
    pub last_stable: i64,
    pub high_watermark: i64,
    pub log_end: i64,
    /// From here on compaction has removed nothing.
    pub compacted_to: i64,
    pub window_offset: i64,
    pub window_ms: Option<i64>,
    pub created_ms: Option<i64>,
    pub now_ms: i64,
    /// How far a marker's append time may be from its stamp; `None`: there is none.
    pub marker_skew_ms: Option<i64>,
    /// The broker takes [`Ask::ArchivedCut`].
    #[serde(default)]
    pub has_archive: bool,
    /// Its records come from another log, with the append times that they have there.
    #[serde(default)]
    pub is_mirror: bool,
    /// Of a mirror: its link has all that the source had at this time.
    #[serde(default)]
    pub copied_ms: Option<i64>,
    /// Of a mirror: up to this time the source had no partition that it lacks.
    #[serde(default)]
    pub counted_ms: Option<i64>,
    /// Of the topic, as this broker knows it.
    #[serde(default)]
    pub partition_count: usize,
    /// The cluster has finalised level 1, so every replica takes the questions of that level.
    #[serde(default)]
    pub cuts_by_stamps: bool,
    /// The fields above leave out what lies below the log start; see [`Bounds::kept`].
    #[serde(default)]
    pub with_expired: Option<Kept>,
    /// Retention runs and the topic has a window, so the same offsets may name several states.
    #[serde(default)]
    pub keeps_expired: bool,
}

/// How far back a log reaches with the records that retention has taken from clients.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Kept {
    pub readable_from: i64,
    pub window_offset: i64,
    pub window_ms: Option<i64>,
    /// Compaction has removed records that earlier cuts need.
    pub exact_from: i64,
}

impl Bounds {
    pub fn kept(&self) -> Kept {
        self.with_expired.unwrap_or_else(|| Kept {
            readable_from: self.log_start,
            window_offset: self.window_offset.max(self.log_start),
            window_ms: self.window_ms,
            exact_from: self.window_offset,
        })
    }
}

/// One partition's part of a transaction of Apache Kafka.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Ending {
    pub producer_id: i64,
    pub epoch: i16,
    /// The newest timestamp among its records that were looked at.
    pub last_record_ms: Option<i64>,
    /// Its timestamp and whether it commits; `None` while the transaction is open.
    pub marker: Option<(i64, bool)>,
}

/// Names a committed transaction in all its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Commit {
    pub producer_id: i64,
    pub epoch: i16,
    pub stamp_ms: i64,
}

/// The last record of each key in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    pub values: Offsets,
    pub tombstones: Offsets,
    pub keyless: Offsets,
    pub placements: Placements,
    /// Records whose transactions are open at the cut, or torn by it.
    pub undecided: Offsets,
}

impl Survey {
    pub fn lasts(&self) -> Offsets {
        let mut lasts = self.values.clone();
        lasts |= &self.tombstones;
        lasts
    }
}

/// Plain batches without producer and leader epoch.
#[derive(Debug, Serialize, Deserialize)]
pub struct Batches {
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
    /// Where the next page begins.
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
    /// About what it holds in memory.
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
            Answer::Endings(endings) => size_of_val(&endings[..]),
            Answer::Times(times) => size_of_val(&times[..]),
            Answer::Offsets(offsets) => offsets.size_bytes(),
            Answer::Batches(batches) => batches.bytes.len(),
            Answer::Stand(_)
            | Answer::Decided(_)
            | Answer::Digest(_)
            | Answer::Snapshots(_)
            | Answer::ArchivedCut(Err(_)) => 0,
        }
    }
}

/// What one variant of [`Answer`] holds.
pub(crate) trait Expected: Sized {
    fn of(answer: Answer) -> Result<Self, StateError>;
}

macro_rules! expected {
    ($($variant:ident: $held:ty),*) => {$(
        impl Expected for $held {
            fn of(answer: Answer) -> Result<Self, StateError> {
                match answer {
                    Answer::$variant(held) => Ok(held),
                    _ => Err(StateError::garbled("it belongs to another question")),
                }
            }
        }
    )*};
}
expected!(
    Stand: Stand, Commits: Vec<(Commit, i64)>, Committing: Vec<Commit>, Survey: Survey,
    Digest: (Digest, Placements), Offsets: Offsets, Batches: Batches, Snapshots: Vec<SnapshotInfo>,
    Torn: Vec<Basis>, ArchivedCut: Result<ArchivedCut, Lack>, Decided: i64,
    Endings: Vec<Ending>, Times: Vec<Option<i64>>
);

impl Request {
    pub fn to_wire(&self) -> ListOffsetsRequest {
        ListOffsetsRequest::default().with_unknown_tagged_field(STATE_QUERY_TAG, encode(self, 0))
    }

    /// `None`: it is an ordinary ListOffsets.
    pub fn from_wire(request: &ListOffsetsRequest) -> Option<Result<Request, Refusal>> {
        let bytes = request.unknown_tagged_fields.get(&STATE_QUERY_TAG)?;
        let too_large = || Refusal::Failed("the question is too large".to_owned());
        if bytes.len() > REQUEST_BYTES_MAX {
            return Some(Err(too_large()));
        }
        Some(match decode(bytes) {
            Ok(Request {
                work: Work::New(all),
                ..
            }) if all.len() > QUESTIONS_MAX => Err(too_large()),
            Ok(request) => Ok(request),
            Err(why) => Err(Refusal::Failed(format!(
                "the question cannot be read: {why}"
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
    rmp_serde::encode::write_named(&mut bytes, value).expect("plain data goes into memory");
    bytes.into()
}

pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(bytes);
    // Unknown fields are passed over by recursion, and the stacks of a broker are small.
    reader.set_max_depth(32);
    T::deserialize(&mut reader).map_err(|error| error.to_string())
}
