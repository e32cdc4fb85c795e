//! The search for the stored values of keys, which `ottla state forget` asks of the brokers.
//!
//! Unlike a state, it covers every record in a file: also aborted ones, and those below the log
//! start offset. Bytes that cannot be read are a doubt, and never count as free of the key.

mod encodings;
mod finding;
mod forms;
mod observations;
mod protobuf;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use encodings::LazyIndex;
pub use finding::Finding;
pub use forms::{KeyForm, as_float, without_window};
pub use observations::{Observations, SAMPLE_BYTES_MAX};

/// The level of `ottla.version` from which every broker answers a [`Search`].
pub const LEVEL: i16 = 2;
/// The level from which a search may have several keys.
pub const MANY_KEYS_LEVEL: i16 = 3;
/// The topic key that lists the offsets up to which partitions are compacted at once.
pub const COMPACT_TO_KEY: &str = "ottla.compact.to";
/// This header marks the tombstone of a forgotten key. An undo can revert any other tombstone.
pub const FORGET_HEADER: &str = "ottla-forget";
pub const ENCODINGS_MAX: usize = 100_000;

/// The position of a key in [`Search::typed`].
pub type KeyNumber = usize;

/// An offset for some of the encodings in [`Search::keys`], by their index.
pub type KeyOffsets = BTreeMap<usize, i64>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Search {
    /// The search includes the earlier topics of this name.
    pub topic: String,
    /// The encodings of the keys.
    pub keys: Vec<Vec<u8>>,
    /// The key of each encoding. If it is empty, all are encodings of key 0.
    #[serde(default)]
    pub key_numbers: Vec<KeyNumber>,
    /// The keys as the user wrote them, to recognise them in other forms.
    #[serde(default)]
    pub typed: Vec<String>,
    /// The keys are numbers of eight bytes, which may begin like a schema id.
    #[serde(default)]
    pub has_long_keys: bool,
    /// The encodings from this index on lack their schema id. They count only in records that have
    /// that id in a header, because the same bytes could otherwise be another key.
    pub bare_from: Option<usize>,
    /// The schemas that `keys` covers. A stored key with another schema is a doubt. With `None`,
    /// the user means only these exact bytes.
    pub schema_ids: Option<BTreeSet<i32>>,
    /// Whether one of those schemas is Protobuf, which has several encodings of a key.
    pub has_protobuf: bool,
    pub scope: Scope,
    /// The broker first drops the copies that nothing needs: the used blocks of a journal, cached
    /// records of the tier, and expired snapshots.
    pub drops_unused: bool,
    #[serde(skip)]
    pub index: LazyIndex,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Scope {
    /// The log directories of the broker that is asked.
    #[default]
    Disks,
    /// The store of backups and of the remote tier.
    Archive,
    Tables,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub node_id: i32,
    pub now_ms: i64,
    /// Whether the topic exists, or the searched place knows an earlier one of its name.
    pub knows_topic: bool,
    #[serde(rename = "traces")]
    pub hits: Vec<Hit>,
    /// All brokers of the cluster, also those that are down.
    pub brokers: BTreeSet<i32>,
    /// The stores that this broker or its cluster has.
    pub stores: BTreeSet<Scope>,
    /// This broker's replicas, if the topic is compacted.
    pub logs: Vec<CompactedLog>,
    /// For a store that copies the topic: what becomes of the values that it has yet to get.
    pub pending: Option<Hit>,
    /// Release 0.4.0 sends none.
    #[serde(default)]
    pub observations: Option<Observations>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CompactedLog {
    pub partition: i32,
    /// The last committed tombstones with [`FORGET_HEADER`] outside transactions.
    pub tombstones: KeyOffsets,
    /// The partition's offset in [`COMPACT_TO_KEY`].
    pub requested_to: i64,
    /// A time by which those tombstones had been written.
    pub written_ms: i64,
    /// When compaction will have passed those tombstones, and when one that is written now. It is
    /// `None` if the log cannot be compacted.
    pub compacted_ms: Option<(i64, i64)>,
}

/// A place that has a value of the key, or is not known to have none.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Hit {
    pub place: Place,
    pub location: String,
    /// The partition of the existing topic, if the place belongs to one.
    pub partition: Option<i32>,
    pub status: Status,
    pub gone: Gone,
    /// What the removal waits for, or why the status is not certain.
    pub note: String,
    /// The values stay unless the partition has tombstones at these offsets or later.
    pub needs: KeyOffsets,
    /// The keys that have the values. Release 0.4.0 sends none.
    #[serde(default)]
    pub keys: BTreeSet<KeyNumber>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Place {
    Broker,
    Replica,
    Window,
    RemovedFiles,
    Journal,
    Snapshot,
    Quarantine,
    Stray,
    DeletedTopic,
    TierCache,
    Tier,
    Archive,
    Table,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    /// The place has this many values.
    Has(u64),
    WillGet,
    MayHave,
    NotReached,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gone {
    At(i64),
    /// This many milliseconds after the tombstone was written.
    AfterTombstone(i64),
    /// This many milliseconds after compaction has passed the tombstone.
    AfterCompaction(i64),
    /// The note has the reason.
    NoTime,
}

impl Hit {
    pub fn new(place: Place, location: &str, status: Status, note: impl ToString) -> Hit {
        Hit {
            place,
            location: location.to_owned(),
            partition: None,
            status,
            gone: Gone::NoTime,
            note: note.to_string(),
            needs: KeyOffsets::new(),
            keys: BTreeSet::new(),
        }
    }
}

impl Place {
    pub fn name(self) -> &'static str {
        match self {
            Place::Broker => "broker",
            Place::Replica => "replica",
            Place::Window => "window",
            Place::RemovedFiles => "removed files",
            Place::Journal => "journal",
            Place::Snapshot => "snapshot",
            Place::Quarantine => "quarantine",
            Place::Stray => "stray folder",
            Place::DeletedTopic => "deleted topic",
            Place::TierCache => "tier cache",
            Place::Tier => "tier",
            Place::Archive => "archive",
            Place::Table => "table",
        }
    }
}

impl Status {
    pub fn name(self) -> &'static str {
        match self {
            Status::Has(_) => "has",
            Status::WillGet => "will get",
            Status::MayHave => "may have",
            Status::NotReached => "not reached",
        }
    }
}

/// Adds times and periods, any of which may be the maximum.
pub fn sum_ms(parts: &[i64]) -> i64 {
    parts.iter().fold(0, |sum, it| sum.saturating_add(*it))
}

/// Converts an unsigned number of milliseconds.
pub fn signed_ms(count: impl TryInto<i64>) -> i64 {
    count.try_into().unwrap_or(i64::MAX)
}
