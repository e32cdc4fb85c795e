//! The offsets that a copy has missed, as they are stored in the cluster metadata.
//!
//! A gap belongs to a topic id and not to a link, so it outlasts a link that is deleted and created
//! again. Its key contains its offsets, and it is replaced only by a gap that covers it. A former
//! leader that stores a gap late therefore cannot hide another.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use ottla_protocol::types::TopicId;
use serde::{Deserialize, Serialize};

use crate::definition::Keys;

/// The limit for each partition and kind. Beyond it, the oldest gaps are merged.
pub const GAPS_MAX: usize = 8;
/// The number of log start offsets that are sure to fit into one metadata value.
const STARTS_MAX: usize = 1_500;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Missed {
    /// The source's retention or DeleteRecords removed the records.
    Records,
    /// The source's compaction removed tombstones, so deleted keys may remain in the copy.
    Tombstones,
    /// The source removed the offsets after a change of its leader, before the link had compared
    /// them. A truncation may have given them other records than the copy got.
    Replacements,
    /// The source is or was a copy itself, and has a gap there.
    Inherited,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    pub topic: String,
    /// The id of the copy, not that of the source's topic.
    pub topic_id: TopicId,
    pub partition: i32,
    pub missed: Missed,
    pub offsets: Range<i64>,
    /// Whether the copy got some of these records: those between several gaps, or those from the
    /// start of a transaction that was open at the gap.
    pub is_merged: bool,
    pub found_ms: i64,
}

impl Gap {
    pub(crate) fn key(&self) -> String {
        let Range { start, end } = self.offsets;
        let missed = self.missed;
        format!(
            "{}.{}.{missed:?}.{start}.{end}",
            self.topic_id, self.partition
        )
    }

    pub(crate) fn is_of_same_partition(&self, other: &Gap) -> bool {
        self.topic_id == other.topic_id && self.partition == other.partition
    }

    pub(crate) fn covers(&self, other: &Gap) -> bool {
        self.offsets.start <= other.offsets.start && other.offsets.end <= self.offsets.end
    }

    fn absorb(&mut self, later: &Gap) {
        self.is_merged |= later.is_merged || self.offsets.end < later.offsets.start;
        self.offsets.end = self.offsets.end.max(later.offsets.end);
        self.found_ms = self.found_ms.max(later.found_ms);
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let from = self.offsets.start;
        let last = self.offsets.end - 1;
        let some = if self.is_merged { "some of the " } else { "" };
        write!(out, "{}-{} ", self.topic, self.partition)?;
        match self.missed {
            Missed::Records => write!(
                out,
                "has a gap: the source removed {some}offsets {from} to {last} before they were \
                 copied"
            ),
            Missed::Tombstones => write!(out, "may lack tombstones from offset {from} on"),
            Missed::Replacements => write!(
                out,
                "may lack records from offset {from} to {last}, if the source was truncated before \
                 it removed them"
            ),
            Missed::Inherited => write!(
                out,
                "may lack records from offset {from} to {last}, where the link that filled the \
                 source has a gap"
            ),
        }
    }
}

/// Returns the stored gaps, ordered by topic id, partition and offset.
pub(crate) fn parse(keys: &Keys) -> Vec<Gap> {
    let values = keys.values();
    let mut gaps = Vec::from_iter(values.flat_map(|value| serde_json::from_str::<Gap>(value)));
    gaps.sort_by_key(|gap| (gap.topic_id, gap.partition, gap.offsets.start));
    gaps
}

/// Returns the stored gaps of one partition.
pub fn of_partition(
    keys: &BTreeMap<Arc<str>, Arc<str>>,
    topic_id: TopicId,
    partition: i32,
) -> Vec<Gap> {
    let prefix = format!("{topic_id}.{partition}.");
    let later = keys.range(Arc::<str>::from(prefix.as_str())..);
    let own = later.take_while(|(key, _)| key.starts_with(&prefix));
    Vec::from_iter(own.flat_map(|(_, value)| serde_json::from_str::<Gap>(value)))
}

/// Adds a gap to those of its partition and kind. Returns `None` if one of them covers it.
pub fn add(known: &[Gap], new: &Gap) -> Option<Vec<Gap>> {
    if known.iter().any(|gap| gap.covers(new)) {
        return None;
    }
    let mut all = Vec::from_iter(known.iter().chain([new]));
    all.sort_by_key(|gap| gap.offsets.start);
    let mut gaps = Vec::<Gap>::new();
    for gap in all {
        match gaps.last_mut() {
            Some(last) if gap.offsets.start <= last.offsets.end => last.absorb(gap),
            _ => gaps.push(gap.clone()),
        }
    }
    while gaps.len() > GAPS_MAX {
        let second = gaps.remove(1);
        gaps[0].absorb(&second);
    }
    Some(gaps)
}

/// Returns those gaps of one partition whose offsets the copy would still have, had it got them.
///
/// A record is older than the time at which it was found missing. The log start offset counts only
/// once it has passed the last gap, because each gap itself moves it to the gap's end.
pub fn lasting(
    gaps: &[Gap],
    log_start_offset: i64,
    retention_ms: Option<i64>,
    now_ms: i64,
) -> impl Iterator<Item = &Gap> {
    let is_in_log = gaps.iter().any(|gap| gap.offsets.end >= log_start_offset);
    let has_expired = move |gap: &Gap| retention_ms.is_some_and(|ms| now_ms - gap.found_ms > ms);
    gaps.iter()
        .filter(move |gap| is_in_log && !has_expired(gap))
}

/// Serializes the log start offsets that a source topic's partitions have when copying begins.
/// Returns `None` if one of them is unknown.
pub fn began(starts: impl Iterator<Item = Option<i64>>) -> Option<String> {
    let texts = starts
        .take(STARTS_MAX)
        .map(|start| Some(start?.to_string()));
    Some(texts.collect::<Option<Vec<_>>>()?.join(","))
}

/// Returns the first offset that the copy of a partition should have got, if [`began`] says so. A
/// partition that was added later should have got all its records.
pub fn first_due(began: &str, partition: i32) -> Option<i64> {
    let index = usize::try_from(partition).ok()?;
    match began.split(',').nth(index) {
        Some(start) => start.parse().ok(),
        None => (index < STARTS_MAX).then_some(0),
    }
}
