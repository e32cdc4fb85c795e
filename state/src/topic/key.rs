//! One key. Every partition is asked, since no partitioner is binding.

use super::{Entries, Entry, Moment, Pages, Place};
use crate::question::Want;
use crate::{Brokers, Offsets, StateError};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// `None`: the key is absent at the cut.
    pub entry: Option<Entry>,
    /// Its last records in other partitions, which were appended earlier.
    pub others: Vec<Place>,
}

impl Moment {
    pub fn get(&self, brokers: &mut dyn Brokers, key: &[u8]) -> Result<Found, StateError> {
        let mut runs = self.in_order(brokers, &Want::Key(key.to_vec()))?;
        let last = Pages::new(self, runs.pop()).entries().next(brokers)?;
        let place = |(partition, offsets): (i32, Offsets)| {
            Some(Place {
                partition,
                offset: offsets.last()?,
            })
        };
        Ok(Found {
            entry: last.filter(|entry| entry.record.value.is_some()),
            others: runs.into_iter().filter_map(place).collect(),
        })
    }

    /// Its committed records that the log still has, oldest first, with tombstones.
    pub fn history(&self, brokers: &mut dyn Brokers, key: &[u8]) -> Result<Entries, StateError> {
        let runs = self.in_order(brokers, &Want::History(key.to_vec()))?;
        Ok(Pages::new(self, runs).entries())
    }

    /// The offsets that the partitions answer, in the order of their appends.
    fn in_order(
        &self,
        brokers: &mut dyn Brokers,
        want: &Want,
    ) -> Result<Vec<(i32, Offsets)>, StateError> {
        let found = (0..).zip(self.ask_all::<Offsets>(brokers, want)?);
        let found: Vec<_> = found.filter(|(_, offsets)| !offsets.is_empty()).collect();
        if found.len() < 2 {
            return Ok(found);
        }
        let mut appends: Vec<(i64, Place)> = Vec::new();
        Pages::new(self, found)
            .keys_only()
            .visit(brokers, |place, record| {
                // Timestamps that stand in for append times may go back; offsets decide then.
                let before = appends
                    .last()
                    .filter(|(_, last)| last.partition == place.partition);
                let floor_ms = before.map_or(i64::MIN, |(time_ms, _)| *time_ms);
                appends.push((record.timestamp.max(floor_ms), place));
            })?;
        appends.sort_unstable();
        let runs = appends.chunk_by(|one, next| one.1.partition == next.1.partition);
        Ok(runs
            .map(|run| {
                (
                    run[0].1.partition,
                    run.iter().map(|one| one.1.offset).collect(),
                )
            })
            .collect())
    }
}
