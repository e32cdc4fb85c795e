//! Finds the last record of each key, in bounded memory: a key is 16 bytes of a keyed hash and its
//! offset. When the table is full, the upper half of the hashes is left to a later pass.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hash, Hasher};

use siphasher::sip128::SipHasher13;

use super::replay::Replay;
use crate::placement::Placements;
use crate::question::Survey;
use crate::{Offsets, Refusal};

/// What a key may cost: its slot in a table that is half empty, and again while that grows.
const KEY_BYTES: usize = 80;
/// So many keys are hashed before the first of them is looked up: the waits for memory overlap.
const GROUP: usize = 64;

/// Random, so that nobody can make two keys meet.
pub(super) type HashKey = (u64, u64);

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub memory_bytes: usize,
    pub hash_key: HashKey,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyHash(pub(super) u64, pub(super) u64);

impl KeyHash {
    pub(super) fn of(hash_key: HashKey, key: &[u8]) -> KeyHash {
        let hash = SipHasher13::new_with_keys(hash_key.0, hash_key.1).hash(key);
        KeyHash(hash.h1, hash.h2)
    }

    pub(super) fn bytes(self) -> [u8; 16] {
        (u128::from(self.0) << 64 | u128::from(self.1)).to_be_bytes()
    }
}

impl Hash for KeyHash {
    /// The first half chooses the pass, and so is not spread evenly within one.
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.1);
    }
}

/// For numbers that are hashes already.
#[derive(Default)]
pub(super) struct AsItIs(u64);

impl Hasher for AsItIs {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes
            .first_chunk()
            .map_or(0, |bytes| u64::from_ne_bytes(*bytes));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The keys of one pass.
#[derive(Default)]
pub(super) struct Table {
    /// Of a tombstone the complement of its offset, which is negative.
    lasts: HashMap<KeyHash, i64, BuildHasherDefault<AsItIs>>,
    /// Which first halves of hashes belong to it, both included.
    low: u64,
    high: u64,
    keys_max: usize,
}

impl Table {
    /// With the offsets of their last records.
    pub(super) fn sorted(&self) -> Vec<(KeyHash, i64)> {
        let mut all: Vec<_> = self
            .lasts
            .iter()
            .map(|(hash, &last)| (*hash, last.max(!last)))
            .collect();
        all.sort_unstable();
        all
    }

    fn put(&mut self, group: &mut Vec<(KeyHash, i64)>) {
        for (hash, last) in group.drain(..) {
            if (self.low..=self.high).contains(&hash.0) {
                self.lasts.insert(hash, last);
            }
            while self.lasts.len() > self.keys_max && self.low < self.high {
                self.high = self.low.midpoint(self.high);
                self.lasts.retain(|hash, _| hash.0 <= self.high);
            }
        }
    }

    /// False after the last one.
    fn next_pass(&mut self) -> bool {
        let Some(low) = self.high.checked_add(1) else {
            return false;
        };
        (self.low, self.high) = (low, low.saturating_add(self.high - self.low));
        self.lasts.clear();
        true
    }
}

/// Which keys are surveyed, and where they lie.
#[derive(Clone, Copy)]
pub(super) struct Surveyor<'a> {
    pub(super) limits: Limits,
    pub(super) prefix: &'a [u8],
    pub(super) partition: i32,
    pub(super) partition_count: i32,
}

impl Surveyor<'_> {
    /// `passed` sees every key once, the passes in the order of their hashes.
    pub(super) fn survey(
        &self,
        replay: &mut Replay<'_>,
        mut passed: impl FnMut(&Table) -> Result<(), Refusal>,
    ) -> Result<Survey, Refusal> {
        let mut survey = Survey {
            values: Offsets::default(),
            tombstones: Offsets::default(),
            keyless: Offsets::default(),
            undecided: Offsets::default(),
            placements: Placements::all(self.partition_count),
        };
        let mut table = Table {
            high: u64::MAX,
            keys_max: (self.limits.memory_bytes / KEY_BYTES).max(1),
            ..Table::default()
        };
        let mut group = Vec::with_capacity(GROUP);
        loop {
            replay.each(|record| match (record.key(), record.offset.0) {
                (None, offset) => survey.keyless.insert(offset),
                (Some(key), offset) if self.prefix.is_empty() || key.starts_with(self.prefix) => {
                    survey.placements.note(key, self.partition);
                    let last = record.value().map_or(!offset, |_| offset);
                    group.push((KeyHash::of(self.limits.hash_key, key), last));
                    if group.len() == GROUP {
                        table.put(&mut group);
                    }
                }
                (Some(_), _) => {}
            })?;
            table.put(&mut group);
            let mut lasts: Vec<i64> = table.lasts.values().copied().collect();
            lasts.sort_unstable();
            let (tombstones, values) = lasts.split_at(lasts.partition_point(|last| *last < 0));
            survey.values |= &values.iter().copied().collect();
            survey.tombstones |= &tombstones.iter().rev().map(|last| !last).collect();
            drop(lasts);
            passed(&table)?;
            if !table.next_pass() {
                survey.undecided = replay.undecided();
                return Ok(survey);
            }
        }
    }
}
