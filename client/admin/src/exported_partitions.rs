//! Decides whether imported records keep the partitions that their export names. The decision holds
//! for the whole import, so that all records of a key go to one partition.

mod scattered;

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::LATEST;
use ottla_client::error::Outcome;
use ottla_client::record::Record;
use ottla_state::placement::Placements;

pub use scattered::ScatteredKeys;

/// The memory for the keys that show how the exported topic was partitioned.
const SAMPLE_BYTES: usize = 1 << 20;

/// Whether the record's partition says where it was read. A record without an offset was written by
/// hand, and its partition is an instruction.
pub fn is_exported(record: &Record) -> bool {
    record.offset >= 0 && record.partition >= 0
}

#[derive(Default)]
pub struct ExportedPartitions {
    /// The exported topic had at least this many partitions.
    count: i32,
    names_target: bool,
    /// The highest offset in each partition, of the records that name no topic.
    unnamed: BTreeMap<i32, i64>,
    keys: Vec<(Vec<u8>, i32)>,
    size_bytes: usize,
}

impl ExportedPartitions {
    pub fn note(&mut self, record: &Record, target: &str) {
        if !is_exported(record) {
            return;
        }
        self.count = self.count.max(record.partition.saturating_add(1));
        self.names_target |= record.topic == target;
        if record.topic.is_empty() {
            let highest = self.unnamed.entry(record.partition).or_default();
            *highest = record.offset.max(*highest);
        }
        if let Some(key) = record
            .key
            .as_ref()
            .filter(|_| self.size_bytes < SAMPLE_BYTES)
        {
            self.size_bytes += key.len() + size_of::<(Vec<u8>, i32)>();
            self.keys.push((key.clone(), record.partition));
        }
    }

    /// Returns false if the target lacks a partition, or if the keys were hashed for fewer
    /// partitions than it has.
    pub fn fit(&self, cluster: &mut Cluster, target: &str) -> Outcome<bool> {
        if self.count == 0 {
            return Ok(true);
        }
        let topics = cluster.metadata(Some(&[target.to_owned()]), false)?.topics;
        let count = topics.first().map_or(0, |it| it.partitions.len() as i32);
        if self.count >= count {
            return Ok(self.count == count);
        }
        if self.are_hashed_for(count) || !self.are_hashed() {
            return Ok(true);
        }
        if !self.names_target && self.unnamed.is_empty() {
            return Ok(false);
        }
        // The records return to their own topic, unless that was created anew.
        let leaders = cluster.leaders(&BTreeSet::from([target.to_owned()]))?;
        let ends = cluster.list_offsets_at(&leaders, &leaders.keys().cloned().collect(), LATEST)?;
        if !self.names_target {
            // A dump names no topic. It counts as the target's if that has reached its offsets.
            let end = |partition: &i32| ends.get(&(target.to_owned(), *partition));
            let mut all = self.unnamed.iter();
            return Ok(all.all(|(partition, last)| end(partition).is_none_or(|end| end > last)));
        }
        Ok(ends.len() < count as usize || ends.values().any(|end| *end > 0))
    }

    /// Whether each key was hashed for a number of partitions that the exported topic may have had
    /// while it grew.
    fn are_hashed(&self) -> bool {
        self.keys.iter().all(|(key, partition)| {
            (*partition..self.count).rev().any(|highest| {
                let mut placements = Placements::all(highest + 1);
                placements.note(key, *partition);
                Placements::agree(std::iter::once(placements))
            })
        })
    }

    fn are_hashed_for(&self, count: i32) -> bool {
        let mut placements = Placements::all(count);
        for (key, partition) in &self.keys {
            placements.note(key, *partition);
        }
        Placements::agree(std::iter::once(placements))
    }
}
