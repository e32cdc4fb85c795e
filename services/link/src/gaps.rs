//! The offsets that a copy has missed, as they are stored in the cluster metadata.
//!
//! A gap belongs to a topic id and not to a link, so it outlasts a link that is deleted and created
//! again. Its key contains its offsets, and it is replaced only by a gap that covers it. A former
//! leader that stores a gap late therefore cannot hide another.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use ottla_protocol::loss::{Loss, LossCause};
use ottla_protocol::types::TopicId;
use serde::{Deserialize, Serialize};

use crate::definition::Keys;

/// The limit for each partition and kind. Beyond it, the oldest gaps are merged.
pub const GAPS_MAX: usize = 8;
/// The number of log start offsets that are sure to fit into one metadata value.
const STARTS_MAX: usize = 1_500;

/// A link's loss as it is stored, reported and printed.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct Gap(pub Loss);

#[derive(Serialize, Deserialize)]
struct Stored {
    topic: String,
    topic_id: TopicId,
    partition: i32,
    missed: Missed,
    offsets: Range<i64>,
    is_merged: bool,
    found_ms: i64,
}

/// The stored names of the causes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Missed {
    Records,
    Tombstones,
    Replacements,
    Inherited,
}

impl From<LossCause> for Missed {
    fn from(cause: LossCause) -> Missed {
        match cause {
            // A link adds the undecided transactions to the loss that took their markers.
            LossCause::Removed | LossCause::Undecided => Missed::Records,
            LossCause::Compacted => Missed::Tombstones,
            LossCause::Truncated => Missed::Replacements,
            LossCause::Link => Missed::Inherited,
        }
    }
}

impl From<Gap> for Stored {
    fn from(Gap(loss): Gap) -> Stored {
        Stored {
            topic: loss.topic,
            topic_id: loss.topic_id,
            partition: loss.partition,
            missed: loss.cause.into(),
            offsets: loss.offsets,
            is_merged: loss.is_merged,
            found_ms: loss.found_ms,
        }
    }
}

impl From<Stored> for Gap {
    fn from(stored: Stored) -> Gap {
        Gap(Loss {
            topic: stored.topic,
            topic_id: stored.topic_id,
            partition: stored.partition,
            offsets: stored.offsets,
            cause: match stored.missed {
                Missed::Records => LossCause::Removed,
                Missed::Tombstones => LossCause::Compacted,
                Missed::Replacements => LossCause::Truncated,
                Missed::Inherited => LossCause::Link,
            },
            found_ms: stored.found_ms,
            is_merged: stored.is_merged,
        })
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Gap(loss) = self;
        let from = loss.offsets.start;
        let last = loss.offsets.end - 1;
        let some = if loss.is_merged { "some of the " } else { "" };
        write!(out, "{}-{} ", loss.topic, loss.partition)?;
        match loss.cause.into() {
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

pub(crate) fn key(gap: &Loss) -> String {
    let Range { start, end } = gap.offsets;
    let missed = Missed::from(gap.cause);
    format!(
        "{}.{}.{missed:?}.{start}.{end}",
        gap.topic_id, gap.partition
    )
}

fn decode(value: &str) -> Option<Loss> {
    serde_json::from_str(value).ok().map(|Gap(loss)| loss)
}

fn absorb(gap: &mut Loss, later: &Loss) {
    gap.is_merged |= later.is_merged || gap.offsets.end < later.offsets.start;
    gap.join(later);
}

/// Returns the stored gaps, ordered by topic id, partition and offset.
pub(crate) fn parse(keys: &Keys) -> Vec<Loss> {
    let mut gaps = Vec::from_iter(keys.values().filter_map(|value| decode(value)));
    gaps.sort_by_key(|gap| (gap.topic_id, gap.partition, gap.offsets.start));
    gaps
}

/// Returns the stored gaps of one partition.
pub fn of_partition(
    keys: &BTreeMap<Arc<str>, Arc<str>>,
    topic_id: TopicId,
    partition: i32,
) -> Vec<Loss> {
    let prefix = format!("{topic_id}.{partition}.");
    let later = keys.range(Arc::<str>::from(prefix.as_str())..);
    let own = later.take_while(|(key, _)| key.starts_with(&prefix));
    Vec::from_iter(own.filter_map(|(_, value)| decode(value)))
}

/// Adds a gap to those of its partition and cause. Returns `None` if one of them covers it.
pub fn add(known: &[Loss], new: &Loss) -> Option<Vec<Loss>> {
    if known.iter().any(|gap| gap.covers(new)) {
        return None;
    }
    let mut all = Vec::from_iter(known.iter().chain([new]));
    all.sort_by_key(|gap| gap.offsets.start);
    let mut gaps = Vec::<Loss>::new();
    for gap in all {
        match gaps.last_mut() {
            Some(last) if gap.offsets.start <= last.offsets.end => absorb(last, gap),
            _ => gaps.push(gap.clone()),
        }
    }
    while gaps.len() > GAPS_MAX {
        let second = gaps.remove(1);
        absorb(&mut gaps[0], &second);
    }
    Some(gaps)
}

/// Returns those gaps of one partition whose offsets the copy would still have, had it got them.
///
/// A record is older than the time at which it was found missing. The log start offset counts only
/// once it has passed the last gap, because each gap itself moves it to the gap's end.
pub fn lasting(
    gaps: &[Loss],
    log_start_offset: i64,
    retention_ms: Option<i64>,
    now_ms: i64,
) -> impl Iterator<Item = &Loss> {
    let is_in_log = gaps.iter().any(|gap| gap.offsets.end >= log_start_offset);
    let has_expired = move |gap: &Loss| retention_ms.is_some_and(|ms| now_ms - gap.found_ms > ms);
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
