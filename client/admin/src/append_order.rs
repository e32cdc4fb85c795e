//! Puts the records of a key that is in several partitions in the order of their appends, as
//! [`ottla_state::topic::History`] does.

use ottla_state::Offsets;
use ottla_state::topic::RecordPosition;

/// Holds an item for each record of one key, until the append times of all are known.
pub(crate) struct AppendOrder<T> {
    items: Vec<(RecordPosition, i64, T)>,
}

impl<T> Default for AppendOrder<T> {
    fn default() -> Self {
        AppendOrder { items: Vec::new() }
    }
}

impl<T> AppendOrder<T> {
    /// Records must be added by partition and offset.
    pub(crate) fn push(&mut self, position: RecordPosition, item: T) {
        self.items.push((position, i64::MIN, item));
    }

    pub(crate) fn add_offsets_to(&self, by_partition: &mut [Offsets]) {
        for (position, ..) in &self.items {
            by_partition[position.partition as usize].insert(position.offset);
        }
    }

    /// Returns whether a record has this position.
    pub(crate) fn set_time(&mut self, position: RecordPosition, time_ms: i64) -> bool {
        let found = self.items.binary_search_by_key(&position, |it| it.0);
        found.map(|at| self.items[at].1 = time_ms).is_ok()
    }

    pub(crate) fn into_sorted(self) -> impl Iterator<Item = T> {
        let mut items = self.items;
        // Timestamps that substitute for append times may go backwards within a partition.
        for at in 1..items.len() {
            if items[at].0.partition == items[at - 1].0.partition {
                items[at].1 = items[at].1.max(items[at - 1].1);
            }
        }
        items.sort_by_key(|(_, time_ms, _)| *time_ms);
        items.into_iter().map(|(.., item)| item)
    }
}
