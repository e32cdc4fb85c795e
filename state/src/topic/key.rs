//! Looks up one key. Every partition is queried, because producers may use any partitioner.

use std::collections::BTreeMap;

use super::pages::page_of;
use super::{Entries, Entry, Pages, RecordPosition, ResolvedCut};
use crate::query::{Via, Want};
use crate::{Brokers, Offsets, StateError};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// `None` if the key is absent at the cut.
    pub entry: Option<Entry>,
    /// The key's last records in other partitions, which were appended no later than `entry`.
    pub others: Vec<RecordPosition>,
    /// The last of `others` has the same append time as the winning record.
    pub is_tied: bool,
}

/// A key's committed records that the log still has, oldest first, with tombstones.
pub struct History {
    cut: ResolvedCut,
    entries: Entries,
    /// By partition: all offsets of the key, and the cached times of one page of them.
    times: BTreeMap<i32, (Offsets, BTreeMap<i64, Option<i64>>)>,
}

impl History {
    /// Returns the records without their times, which saves queries.
    pub fn into_entries(self) -> Entries {
        self.entries
    }

    /// Returns the next record, with the time from which it is part of the state if the brokers
    /// support that.
    pub fn next(
        &mut self,
        brokers: &mut dyn Brokers,
    ) -> Result<Option<(Entry, Option<i64>)>, StateError> {
        let Some(entry) = self.entries.next(brokers)? else {
            return Ok(None);
        };
        let offset = entry.record.offset.0;
        let cut = &self.cut;
        let known = self.times.get_mut(&entry.partition);
        let Some((all, times)) = known.filter(|_| cut.has_times) else {
            return Ok(Some((entry, None)));
        };
        if !times.contains_key(&offset) {
            let page = page_of(all, offset);
            let query = cut.query(entry.partition, Via::Log, Want::Times(page.clone()));
            let told: Vec<Vec<Option<i64>>> = cut.ask(brokers, &[(None, query)])?;
            *times = page.iter_from(0).zip(told.into_iter().flatten()).collect();
        }
        let since_ms = times.get(&offset).copied().flatten();
        Ok(Some((entry, since_ms)))
    }
}

/// Offsets in append order.
struct Appends {
    /// Runs of consecutive records from the same partition.
    runs: Vec<(i32, Offsets)>,
    /// The last two records are in different partitions and were appended in the same millisecond.
    ends_in_tie: bool,
}

impl ResolvedCut {
    /// Returns a key's value at the cut. `keys` holds the bytes of one key, or several equivalent
    /// encodings of it, such as those of two schema versions.
    pub fn get(&self, brokers: &mut dyn Brokers, keys: &[&[u8]]) -> Result<Found, StateError> {
        let mut found = self.offsets_of(brokers, keys, Want::Key)?;
        for offsets in found.values_mut() {
            *offsets = offsets.last().into_iter().collect();
        }
        let mut appends = self.in_order(brokers, found)?;
        let last = Pages::new(self, appends.runs.pop())
            .entries()
            .next(brokers)?;
        let place = |(partition, offsets): (i32, Offsets)| {
            Some(RecordPosition {
                partition,
                offset: offsets.last()?,
            })
        };
        Ok(Found {
            entry: last.filter(|entry| entry.record.value.is_some()),
            others: appends.runs.into_iter().filter_map(place).collect(),
            is_tied: appends.ends_in_tie,
        })
    }

    /// Returns a key's history. `keys` is as in [`ResolvedCut::get`].
    pub fn history(
        &self,
        brokers: &mut dyn Brokers,
        keys: &[&[u8]],
    ) -> Result<History, StateError> {
        let found = self.offsets_of(brokers, keys, Want::History)?;
        let untimed =
            |(partition, all): (&i32, &Offsets)| (*partition, (all.clone(), BTreeMap::new()));
        Ok(History {
            cut: self.clone(),
            times: found.iter().map(untimed).collect(),
            entries: Pages::new(self, self.in_order(brokers, found)?.runs).entries(),
        })
    }

    /// Returns the keys' offsets by partition, for the partitions that have any.
    pub(super) fn offsets_of(
        &self,
        brokers: &mut dyn Brokers,
        keys: &[&[u8]],
        want: fn(Vec<u8>) -> Want,
    ) -> Result<BTreeMap<i32, Offsets>, StateError> {
        let mut found = BTreeMap::<i32, Offsets>::new();
        for key in keys {
            let answers = (0..).zip(self.ask_all::<Offsets>(brokers, &want(key.to_vec()))?);
            for (partition, offsets) in answers.filter(|(_, offsets)| !offsets.is_empty()) {
                *found.entry(partition).or_default() |= &offsets;
            }
        }
        self.check_proof(brokers, &found)?;
        Ok(found)
    }

    fn in_order(
        &self,
        brokers: &mut dyn Brokers,
        found: BTreeMap<i32, Offsets>,
    ) -> Result<Appends, StateError> {
        if found.len() < 2 {
            return Ok(Appends {
                runs: found.into_iter().collect(),
                ends_in_tie: false,
            });
        }
        let mut appends: Vec<(i64, RecordPosition)> = Vec::new();
        Pages::new(self, found)
            .keys_only()
            .visit(brokers, |place, record| {
                // Timestamps that substitute for append times may go backwards. The offset order
                // then takes precedence.
                let before = appends
                    .last()
                    .filter(|(_, last)| last.partition == place.partition);
                let floor_ms = before.map_or(i64::MIN, |(time_ms, _)| *time_ms);
                appends.push((record.timestamp.max(floor_ms), place));
            })?;
        appends.sort_unstable();
        let runs = appends.chunk_by(|one, next| one.1.partition == next.1.partition);
        let run = |run: &[(i64, RecordPosition)]| {
            (
                run[0].1.partition,
                run.iter().map(|one| one.1.offset).collect(),
            )
        };
        Ok(Appends {
            runs: runs.map(run).collect(),
            ends_in_tie: matches!(appends[..], [.., one, last] if one.0 == last.0),
        })
    }
}
