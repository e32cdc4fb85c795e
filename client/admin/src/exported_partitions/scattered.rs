//! Finds the keys that an export has in several partitions, as that of a topic which has gained
//! partitions does. An export lists partitions in any order, so an older record of such a key may
//! follow its newest one.

use std::collections::HashMap;
use std::hash::BuildHasher as _;

use ottla_client::record::Record;

/// This many keys take about 100 MB.
const KEYS_MAX: usize = 3_000_000;

struct Newest {
    timestamp_ms: i64,
    partition: i32,
    is_scattered: bool,
    /// Another partition has a record with the same timestamp.
    is_tied: bool,
}

#[derive(Default)]
pub struct ScatteredKeys {
    by_hash: HashMap<u64, Newest>,
    is_full: bool,
}

impl ScatteredKeys {
    /// Notes a record that was exported from this partition.
    pub fn note(&mut self, record: &Record, partition: i32) {
        let Some(key) = &record.key else { return };
        let hash = self.by_hash.hasher().hash_one(key);
        if self.by_hash.len() == KEYS_MAX && !self.by_hash.contains_key(&hash) {
            self.is_full = true;
            return;
        }
        let timestamp_ms = record.timestamp_ms;
        let newest = self.by_hash.entry(hash).or_insert(Newest {
            timestamp_ms,
            partition,
            is_scattered: false,
            is_tied: false,
        });
        let is_other = newest.partition != partition;
        newest.is_scattered |= is_other;
        if timestamp_ms >= newest.timestamp_ms {
            newest.is_tied = timestamp_ms == newest.timestamp_ms && (is_other || newest.is_tied);
            newest.timestamp_ms = timestamp_ms;
            newest.partition = partition;
        }
    }

    /// Whether the record's key is in several partitions, of which this one has its newest record.
    pub fn belongs_last(&self, record: &Record, partition: i32) -> bool {
        let hash = record
            .key
            .as_ref()
            .map(|key| self.by_hash.hasher().hash_one(key));
        let newest = hash.and_then(|hash| self.by_hash.get(&hash));
        newest.is_some_and(|it| it.is_scattered && it.partition == partition)
    }

    /// Returns a warning if an older value of some key may become its last. `is_ordered` says
    /// whether the import has followed [`ScatteredKeys::belongs_last`].
    pub fn warning(&self, is_ordered: bool) -> Option<String> {
        let is_doubtful = |it: &&Newest| it.is_scattered && (it.is_tied || !is_ordered);
        let which = match self.by_hash.values().filter(is_doubtful).count() {
            0 if self.is_full => format!("keys after the first {KEYS_MAX} may be"),
            0 => return None,
            count => format!("{count} of the keys are"),
        };
        Some(format!(
            "{which} in several partitions of the export, so an older value may now count as the \
             last; an export from `ottla state dump` has only the last values"
        ))
    }
}
