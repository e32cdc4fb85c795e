//! The index of a partition's tier, without I/O: which objects have which offsets.
//!
//! A root lists the newest objects itself, and the older ones through pages. Both are immutable
//! JSON objects whose names contain their checksum. A reader needs the root and one page, so its
//! memory does not depend on the length of the log.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use ottla_protocol::types::{LeaderEpoch, Offset, ProducerId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{IndexName, Kind, Name, Seal, checksum};
use crate::checkpoint::EpochEntry;
use crate::log::{AbortedTransaction, EpochHistory, Marker, TieredTransaction};

/// One records object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub name: ObjectName,
    /// The first offset that is read from this object. The object itself may start earlier.
    pub from: i64,
    /// The size of the object's batches below `from`.
    #[serde(default)]
    pub skipped_bytes: u64,
    /// The largest timestamp in the batch headers, or -1.
    pub largest_timestamp: i64,
    /// The time from which retention counts the object's age.
    pub youngest_ms: i64,
    /// The last known append time in the object, or -1.
    pub appended_ms: i64,
    /// The producer id, first offset and marker offset of every aborted transaction that has
    /// records here, wherever its marker is.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aborted: Vec<(i64, i64, i64)>,
}

/// The name of a records object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ObjectName {
    pub name: Name,
    pub seal: Seal,
}

impl ObjectName {
    /// Returns `None` for a note.
    pub fn new(name: Name) -> Option<ObjectName> {
        match name.kind {
            Kind::Records(seal) => Some(ObjectName { name, seal }),
            Kind::Damaged(_) | Kind::Removed | Kind::Inherited(_) => None,
        }
    }
}

impl TryFrom<String> for ObjectName {
    type Error = &'static str;

    fn try_from(text: String) -> Result<ObjectName, Self::Error> {
        let name = Name::parse(&text).and_then(ObjectName::new);
        name.ok_or("not the name of a records object")
    }
}

impl From<ObjectName> for String {
    fn from(name: ObjectName) -> String {
        name.name.to_string()
    }
}

impl Entry {
    pub fn end(&self) -> i64 {
        self.name.name.offsets.end
    }

    pub fn offsets(&self) -> Range<i64> {
        self.from..self.end()
    }

    /// Returns the size of the batches that are read from the object.
    pub fn size_bytes(&self) -> u64 {
        (self.name.seal.size_bytes - self.name.seal.head_bytes).saturating_sub(self.skipped_bytes)
    }

    /// Returns the aborted transactions that have records in `offsets`.
    pub fn aborted_in(&self, offsets: &Range<i64>) -> Vec<AbortedTransaction> {
        let overlaps = |(_, first, last): &&_| *last >= offsets.start && *first < offsets.end;
        let transaction = |&(producer_id, first, last): &(i64, i64, i64)| AbortedTransaction {
            producer_id: ProducerId(producer_id),
            first_offset: Offset(first),
            last_offset: Offset(last),
            last_stable_offset: Offset(first),
        };
        let overlapping = self.aborted.iter().filter(overlaps);
        overlapping.map(transaction).collect()
    }

    /// Returns the approximate size of the entry's JSON.
    fn weight_bytes(&self) -> u64 {
        180 + 40 * self.aborted.len() as u64
    }
}

/// A page's name, and a summary of its entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRef {
    #[serde(with = "index_name")]
    pub name: IndexName,
    pub end: i64,
    pub largest_timestamp: i64,
    pub appended_ms: i64,
}

mod index_name {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    use super::IndexName;

    pub(super) fn serialize<S: Serializer>(name: &IndexName, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(name)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<IndexName, D::Error> {
        let name = IndexName::parse(&String::deserialize(input)?);
        name.ok_or_else(|| Error::custom("not the name of a page"))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    pub nonce: u64,
    pub entries: Vec<Entry>,
}

/// A transaction whose marker the tier does not have yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Open {
    pub producer_epoch: i16,
    pub is_committed: bool,
    /// Its first offset in the tier.
    #[serde(default)]
    pub first_offset: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    pub nonce: u64,
    /// The archive's generation in which new objects are written.
    pub generation: u32,
    /// Entries that end at or below this offset have expired, although the first page may still
    /// list them.
    pub start: i64,
    pub end: i64,
    /// From this offset on, the entries have every record that the log ever had. Another object
    /// with such offsets is therefore a duplicate.
    pub complete_from: i64,
    pub size_bytes: u64,
    pub objects: u64,
    /// Each leader epoch with its first offset.
    pub epochs: Vec<(i32, i64)>,
    /// The transactions whose markers lie beyond `end`, by producer id.
    #[serde(default)]
    pub open: BTreeMap<i64, Open>,
    pub pages: Vec<PageRef>,
    /// The entries after those of the pages.
    pub recent: Vec<Entry>,
}

/// Returns the name and content of a root or a page.
pub fn encode(
    value: &impl Serialize,
    version: u64,
    from: i64,
    is_root: bool,
) -> (IndexName, Bytes) {
    let bytes = serde_json::to_vec(value).expect("numbers and names always serialize to JSON");
    let name = IndexName {
        version,
        from,
        size_bytes: bytes.len() as u64,
        checksum: checksum(&bytes),
        is_root,
    };
    (name, bytes.into())
}

fn decode<T: DeserializeOwned>(name: &IndexName, bytes: &[u8]) -> Result<T, &'static str> {
    if checksum(bytes) != name.checksum {
        return Err("has a wrong checksum");
    }
    serde_json::from_slice(bytes).or(Err("is not an index that this version can read"))
}

/// Whether the entries ascend without overlapping, and each lies within its object.
fn are_ordered(entries: &[Entry]) -> bool {
    let is_inside = |entry: &Entry| entry.name.name.offsets.contains(&entry.from);
    entries.iter().all(is_inside) && entries.is_sorted_by(|a, b| a.end() <= b.from)
}

const DISORDERED: &str = "lists objects out of order";

impl Page {
    pub fn decode(name: &IndexName, bytes: &[u8]) -> Result<Page, &'static str> {
        let page: Page = decode(name, bytes)?;
        are_ordered(&page.entries).then_some(page).ok_or(DISORDERED)
    }
}

impl Root {
    pub fn decode(name: &IndexName, bytes: &[u8]) -> Result<Root, &'static str> {
        let root: Root = decode(name, bytes)?;
        let is_ordered = are_ordered(&root.recent) && root.pages.is_sorted_by(|a, b| a.end < b.end);
        is_ordered.then_some(root).ok_or(DISORDERED)
    }

    /// Returns the first page that ends after `offset`.
    pub fn page_after(&self, offset: i64) -> Option<&PageRef> {
        self.pages
            .get(self.pages.partition_point(|page| page.end <= offset))
    }

    pub fn epoch_history(&self) -> EpochHistory {
        let entry = |&(epoch, start): &(i32, i64)| EpochEntry {
            epoch: LeaderEpoch(epoch),
            start_offset: Offset(start),
        };
        EpochHistory::from_entries(self.epochs.iter().map(entry).collect()).unwrap_or_default()
    }

    pub fn set_epoch_history(&mut self, epochs: &EpochHistory) {
        let entries = epochs.entries().iter();
        self.epochs = entries.map(|it| (it.epoch.0, it.start_offset.0)).collect();
    }

    pub fn open_transactions(&self) -> Vec<TieredTransaction> {
        let transaction = |(&id, open): (&i64, &Open)| TieredTransaction {
            first_offset: Offset(open.first_offset),
            marker: Marker {
                producer_id: ProducerId(id),
                producer_epoch: open.producer_epoch,
                committed: open.is_committed,
                coordinator_epoch: 0,
                stamp_ms: None,
            },
        };
        self.open.iter().map(transaction).collect()
    }

    /// Adds an entry among the recent ones.
    pub fn insert(&mut self, entry: Entry) {
        self.size_bytes += entry.size_bytes();
        self.objects += 1;
        self.end = self.end.max(entry.end());
        let at = self.recent.partition_point(|it| it.from < entry.from);
        self.recent.insert(at, entry);
    }

    /// Removes the recent entries that lie within `offsets`, and returns them.
    pub fn remove(&mut self, offsets: &Range<i64>) -> Vec<Entry> {
        let is_within = |it: &mut Entry| offsets.start <= it.from && it.end() <= offsets.end;
        let removed = Vec::from_iter(self.recent.extract_if(.., is_within));
        removed.iter().for_each(|entry| self.uncount(entry));
        removed
    }

    pub fn uncount(&mut self, entry: &Entry) {
        self.size_bytes = self.size_bytes.saturating_sub(entry.size_bytes());
        self.objects = self.objects.saturating_sub(1);
    }

    /// Takes the oldest recent entries for a new page, if they fill `page_bytes` and leave at least
    /// `kept` entries or as many bytes again.
    pub fn take_page(&mut self, page_bytes: u64, kept: usize) -> Option<Vec<Entry>> {
        let mut weight_bytes = 0;
        let count = 1 + self.recent.iter().position(|entry| {
            weight_bytes += entry.weight_bytes();
            weight_bytes >= page_bytes
        })?;
        let rest = &self.recent[count..];
        let rest_bytes: u64 = rest.iter().map(Entry::weight_bytes).sum();
        (rest.len() >= kept || rest_bytes >= page_bytes.max(16 << 10))
            .then(|| self.recent.drain(..count).collect())
    }
}

/// Returns the entries that end after `offset`.
pub fn after(entries: &[Entry], offset: i64) -> &[Entry] {
    &entries[entries.partition_point(|entry| entry.end() <= offset)..]
}
