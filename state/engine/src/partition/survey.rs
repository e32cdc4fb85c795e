//! Finds the last record of each key. It makes several passes over the log if the keys do not fit
//! in the table.

use std::ops::Range;

use ottla_state::placement::Placements;
use ottla_state::query::Survey;
use ottla_state::{Offsets, Refusal};

use super::replay::Replay;
use super::table::{HashKey, KeyHash, Slot, Table};

pub(super) const GROUP_KEYS: usize = 128;
const GROUP_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub memory_bytes: usize,
    pub hash_key: HashKey,
}

/// A group of keys that is waiting to be inserted into the table.
#[derive(Default)]
struct Group {
    slots: Vec<Slot>,
    keys: Vec<u8>,
    /// The position of each key in `keys`.
    places: Vec<Range<usize>>,
}

impl Group {
    /// Adds a key. Returns true if the group is full.
    #[inline]
    fn push(&mut self, key: &[u8], slot: Slot) -> bool {
        self.places
            .push(self.keys.len()..self.keys.len() + key.len());
        self.keys.extend_from_slice(key);
        self.slots.push(slot);
        self.slots.len() == GROUP_KEYS || self.keys.len() >= GROUP_BYTES
    }

    fn move_to(&mut self, table: &mut Table, mut on_new: impl FnMut(&[u8])) {
        table.put(&self.slots, |at| {
            on_new(&self.keys[self.places[at].clone()])
        });
        self.slots.clear();
        self.keys.clear();
        self.places.clear();
    }
}

/// The parameters of a survey, which finds the last record of each key: the key prefix to include,
/// and the partition.
#[derive(Clone, Copy)]
pub(super) struct Surveyor<'a> {
    pub(super) limits: Limits,
    pub(super) prefix: &'a [u8],
    pub(super) partition: i32,
    pub(super) partition_count: i32,
}

impl Surveyor<'_> {
    /// Finds the last record of each key. `passed` is called with the table after each pass. It
    /// sees every key once, and the passes are in hash order.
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
        let mut table = Table::new(self.limits.memory_bytes);
        let mut group = Group::default();
        loop {
            let mut on_new = |key: &[u8]| survey.placements.note(key, self.partition);
            replay.each(|record| match (record.key(), record.offset.0) {
                (None, offset) => survey.keyless.insert(offset),
                (Some(key), offset) if self.prefix.is_empty() || key.starts_with(self.prefix) => {
                    let hash = KeyHash::of(self.limits.hash_key, key);
                    let last = record.value().map_or(!offset, |_| offset);
                    if table.takes(hash) && group.push(key, (hash, last)) {
                        group.move_to(&mut table, &mut on_new);
                    }
                }
                (Some(_), _) => {}
            })?;
            group.move_to(&mut table, on_new);
            let mut lasts: Vec<i64> = table.iter().map(|(_, last)| last).collect();
            lasts.sort_unstable();
            let (tombstones, values) = lasts.split_at(lasts.partition_point(|last| *last < 0));
            survey.values |= &Offsets::ascending(values.iter().copied());
            survey.tombstones |= &Offsets::ascending(tombstones.iter().rev().map(|last| !last));
            drop(lasts);
            passed(&table)?;
            if !table.next_pass() {
                survey.undecided = replay.undecided();
                return Ok(survey);
            }
        }
    }
}
