//! The whole state of a topic: each partition's state, without the keys that have a later record in
//! another partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::pages::page_of;
use super::{Pages, RecordPosition, ResolvedCut, Share};
use crate::placement::Placements;
use crate::query::{PartitionQuery, Survey, Via, Want};
use crate::{Brokers, Cut, Digest, Offsets, StateError};

/// The set of records that make up a state. Cheap to clone.
#[derive(Clone, Debug)]
pub struct State {
    pub cut: ResolvedCut,
    /// The number of records without a key, which belong to no state.
    pub keyless: u64,
    /// The number of values that are omitted because their key has a later record in another
    /// partition.
    pub shadowed: u64,
    /// The number of keys whose latest records in two partitions have the same append time. The
    /// higher partition wins.
    pub tied: u64,
    pub(super) values: Arc<[Offsets]>,
    /// The tombstones that are the last record of their key within their partition.
    pub(super) tombstones: Arc<[Offsets]>,
    undecided: Arc<[Offsets]>,
    scattered: Arc<[Offsets]>,
}

/// The last records of the keys that occur in several partitions, by partition.
struct Scattered {
    lasts: Vec<Offsets>,
    /// The records in `lasts` that are values and not their key's latest record.
    shadowed: Vec<Offsets>,
    tied: u64,
}

impl ResolvedCut {
    /// Returns the state of the keys that start with `prefix`.
    pub fn state(&self, brokers: &mut dyn Brokers, prefix: &[u8]) -> Result<State, StateError> {
        let prefix = prefix.to_vec();
        let surveys: Vec<Survey> = self.ask_all(brokers, &Want::Survey { prefix })?;
        let scattered = self.scattered(brokers, &surveys)?;
        let values = surveys.iter().zip(&scattered.shadowed);
        Ok(State {
            cut: self.clone(),
            keyless: surveys.iter().map(|one| one.keyless.len()).sum(),
            shadowed: scattered.shadowed.iter().map(Offsets::len).sum(),
            tied: scattered.tied,
            values: values
                .map(|(one, shadowed)| &one.values - shadowed)
                .collect(),
            tombstones: surveys.iter().map(|one| one.tombstones.clone()).collect(),
            undecided: surveys.into_iter().map(|one| one.undecided).collect(),
            scattered: scattered.lasts.into(),
        })
    }

    /// Returns the digest of each partition.
    pub fn digest(&self, brokers: &mut dyn Brokers) -> Result<Vec<Digest>, StateError> {
        let own: Vec<(Digest, Placements)> = self.ask_all(brokers, &Want::Digest)?;
        self.without_shadowed(brokers, &own)
    }

    /// Subtracts the shadowed values from the digests that the partitions computed independently.
    pub(super) fn without_shadowed(
        &self,
        brokers: &mut dyn Brokers,
        own: &[(Digest, Placements)],
    ) -> Result<Vec<Digest>, StateError> {
        let mut digests: Vec<Digest> = own.iter().map(|one| one.0).collect();
        if !Placements::agree(own.iter().map(|one| one.1)) {
            let surveys = self.ask_all(brokers, &Want::Survey { prefix: Vec::new() })?;
            let shadowed = self.scattered(brokers, &surveys)?.shadowed;
            Pages::of(self, &shadowed).visit(brokers, |place, record| {
                digests[place.partition as usize] -= Digest::of(record);
            })?;
        }
        Ok(digests)
    }

    fn scattered(
        &self,
        brokers: &mut dyn Brokers,
        surveys: &[Survey],
    ) -> Result<Scattered, StateError> {
        let none = vec![Offsets::default(); surveys.len()];
        let mut found = Scattered {
            lasts: none.clone(),
            shadowed: none,
            tied: 0,
        };
        let lasts: Vec<Offsets> = surveys.iter().map(Survey::lasts).collect();
        if Placements::agree(surveys.iter().map(|one| one.placements))
            || lasts.iter().filter(|lasts| !lasts.is_empty()).count() < 2
        {
            return Ok(found);
        }
        for share in Share::all(lasts.iter().map(Offsets::len).sum(), brokers.memory_bytes()) {
            let mut latest = BTreeMap::new();
            let mut ties = BTreeMap::new();
            Pages::of(self, &lasts)
                .keys_only()
                .visit(brokers, |place, record| {
                    let Some(key) = share.admit(record.key()) else {
                        return;
                    };
                    let current = (record.timestamp, place);
                    let known = latest.entry(key).or_insert(current);
                    if *known == current {
                        return;
                    }
                    for place in [place, known.1] {
                        found.lasts[place.partition as usize].insert(place.offset);
                    }
                    let (_, RecordPosition { partition, offset }) = current.min(*known);
                    if surveys[partition as usize].values.contains(offset) {
                        found.shadowed[partition as usize].insert(offset);
                    }
                    if current.0 >= known.0 {
                        ties.insert(key, current.0 == known.0);
                    }
                    *known = current.max(*known);
                })?;
            found.tied += ties.into_values().filter(|is_tied| *is_tied).count() as u64;
        }
        Ok(found)
    }
}

impl State {
    /// Returns true if the record at this position is its key's value in the state.
    pub fn has(&self, RecordPosition { partition, offset }: RecordPosition) -> bool {
        self.values
            .get(partition as usize)
            .is_some_and(|values| values.contains(offset))
    }

    pub fn keys(&self) -> u64 {
        self.values.iter().map(Offsets::len).sum()
    }

    /// Returns the approximate size in memory.
    pub fn size_bytes(&self) -> usize {
        self.values
            .iter()
            .chain(&*self.tombstones)
            .chain(&*self.scattered)
            .map(Offsets::size_bytes)
            .sum()
    }

    /// Returns the offsets of a partition's values. Panics if the cut does not have that partition.
    pub fn offsets(&self, partition: i32) -> &Offsets {
        &self.values[partition as usize]
    }

    /// Returns the tombstones that are the last record of their key in a partition.
    pub fn tombstones(&self, partition: i32) -> &Offsets {
        &self.tombstones[partition as usize]
    }

    /// Returns the offsets from which a consumer must continue to miss no record. They are before
    /// the cut in partitions with transactions that are open at the cut.
    pub fn resume(&self) -> Cut {
        let all = self.undecided.iter().zip(self.cut.offsets().0);
        Cut(all
            .map(|(undecided, end)| undecided.first().unwrap_or(end))
            .collect())
    }

    /// Returns the records below the cut that become visible only at a later cut.
    pub fn undecided(&self, partition: i32) -> &Offsets {
        &self.undecided[partition as usize]
    }

    /// For each key that occurs in several partitions, reads its last record in each of them,
    /// including tombstones.
    pub fn scattered(&self) -> Pages {
        Pages::of(&self.cut, &self.scattered)
    }

    /// Returns the first `limit` records after `after`, and the position of the last of them if
    /// more follow.
    pub fn page(
        &self,
        after: Option<RecordPosition>,
        limit: u64,
    ) -> (State, Option<RecordPosition>) {
        let mut places = (0..).zip(&*self.values).flat_map(|(partition, offsets)| {
            let first = match after {
                Some(after) if partition < after.partition => i64::MAX,
                Some(after) if partition == after.partition => after.offset.saturating_add(1),
                _ => 0,
            };
            offsets
                .iter_from(first)
                .map(move |offset| RecordPosition { partition, offset })
        });
        let mut values = vec![Offsets::default(); self.values.len()];
        let mut last = after;
        for place in places.by_ref().take(limit as usize) {
            values[place.partition as usize].insert(place.offset);
            last = Some(place);
        }
        let page = State {
            values: values.into(),
            ..self.clone()
        };
        (page, places.next().and(last))
    }

    /// Returns the state with only these of its records, which are given by partition.
    pub fn only(&self, offsets: &[Offsets]) -> State {
        let values = self.values.iter().enumerate();
        let kept = |(at, all): (usize, &Offsets)| offsets.get(at).map(|some| all & some);
        State {
            values: values.map(kept).map(Option::unwrap_or_default).collect(),
            ..self.clone()
        }
    }

    /// Reads the state's records, ordered by partition and offset.
    pub fn records(&self) -> Pages {
        Pages::of(&self.cut, &self.values)
    }

    /// Builds the query for one page of records, starting at offset `first`.
    pub fn query(&self, partition: i32, first: i64, max_bytes: u32) -> PartitionQuery {
        let offsets = page_of(self.offsets(partition), first);
        self.cut.query(
            partition,
            Via::Best,
            Want::Records {
                offsets,
                max_bytes,
                empties_values: false,
            },
        )
    }
}
