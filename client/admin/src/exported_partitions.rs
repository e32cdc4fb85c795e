//! Decides whether imported records keep the partitions that their export names. The decision holds
//! for the whole import, so that all records of a key go to one partition.

use std::collections::BTreeSet;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::LATEST;
use ottla_client::error::Outcome;
use ottla_client::record::Record;
use ottla_state::placement::Placements;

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
        if self.are_hashed_for(count) || !self.are_hashed_for(self.count) {
            return Ok(true);
        }
        if !self.names_target {
            return Ok(false);
        }
        // The records return to their own topic, unless that was created anew.
        let leaders = cluster.leaders(&BTreeSet::from([target.to_owned()]))?;
        let ends = cluster.list_offsets_at(&leaders, &leaders.keys().cloned().collect(), LATEST)?;
        Ok(ends.len() < count as usize || ends.values().any(|end| *end > 0))
    }

    fn are_hashed_for(&self, count: i32) -> bool {
        let mut placements = Placements::all(count);
        for (key, partition) in &self.keys {
            placements.note(key, *partition);
        }
        Placements::agree(std::iter::once(placements))
    }
}
