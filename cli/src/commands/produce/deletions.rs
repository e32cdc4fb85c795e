//! Counts the keys that an import deletes, because an empty cell is easily overlooked.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};

use ottla_client::record::Record;

/// Beyond this many keys, each further tombstone counts as a key.
const KEYS_MAX: usize = 1 << 22;

#[derive(Default)]
pub(super) struct Deletions {
    /// The hashes of the keys whose last record is a tombstone.
    keys: HashSet<u64>,
    hasher: RandomState,
    further: u64,
}

impl Deletions {
    pub(super) fn note(&mut self, record: &Record) {
        match (&record.key, &record.value) {
            (Some(key), None) if self.keys.len() < KEYS_MAX => {
                self.keys.insert(self.hasher.hash_one(key));
            }
            (Some(_), None) => self.further += 1,
            (Some(key), Some(_)) if !self.keys.is_empty() => {
                self.keys.remove(&self.hasher.hash_one(key));
            }
            _ => {}
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.keys.len() as u64 + self.further
    }
}
