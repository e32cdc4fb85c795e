//! Counts what happens to the records of share groups on the partitions that this broker leads.
//!
//! The number of groups that are counted by name is bounded. All further groups are counted
//! together under the empty name, which no group has. The caller passes in the time.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_coordinator::share_partition::Counts;
use parking_lot::Mutex;

/// The values of the label `event`.
pub(crate) const EVENTS: [&str; 8] = [
    "acquired",
    "accepted",
    "released",
    "rejected",
    "renewed",
    "lock_expired",
    "delivery_limit_reached",
    "dead_letter_written",
];
/// How long a group keeps its series after its last share partition was unloaded here.
const KEPT_MS: i64 = 3_600_000;

/// The numbers of records by group, in the order of `EVENTS`.
pub(crate) type ShareCounts = BTreeMap<Arc<str>, [u64; EVENTS.len()]>;

#[derive(Debug, Default)]
struct Entry {
    records: [u64; EVENTS.len()],
    noted_ms: i64,
}

#[derive(Debug, Default)]
pub struct ShareCounters {
    by_group: Mutex<BTreeMap<Arc<str>, Entry>>,
}

impl ShareCounters {
    /// Adds the counts of one share partition. Counts of zero create the group's series, so that a
    /// rate includes the first records. At most `groups_max` groups are counted by name.
    pub fn note(
        &self,
        group: &Arc<str>,
        counts: Counts,
        dead_letters: u64,
        groups_max: usize,
        now_ms: i64,
    ) {
        let added = [
            counts.acquired,
            counts.accepted,
            counts.released,
            counts.rejected,
            counts.renewed,
            counts.lock_expired,
            counts.limit_reached,
            dead_letters,
        ];
        let mut by_group = self.by_group.lock();
        let named = by_group.len() - usize::from(by_group.contains_key(""));
        let has_capacity = named < groups_max || by_group.contains_key(group);
        let name = if has_capacity {
            Arc::clone(group)
        } else {
            Arc::default()
        };
        let entry = by_group.entry(name).or_default();
        entry.noted_ms = now_ms;
        for (total, count) in entry.records.iter_mut().zip(added) {
            *total += count;
        }
    }

    /// Forgets the groups that have not been noted for an hour, to make room for others.
    pub fn forget_idle(&self, now_ms: i64) {
        let mut by_group = self.by_group.lock();
        by_group.retain(|_, entry| now_ms.saturating_sub(entry.noted_ms) < KEPT_MS);
    }

    pub fn snapshot(&self) -> ShareCounts {
        let by_group = self.by_group.lock();
        let records = |(group, entry): (&Arc<str>, &Entry)| (Arc::clone(group), entry.records);
        by_group.iter().map(records).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_beyond_the_limit_share_one_series_until_an_idle_group_is_forgotten() {
        let counters = ShareCounters::default();
        let one = Counts {
            acquired: 1,
            ..Counts::default()
        };
        let note = |group: &str, now_ms| counters.note(&Arc::from(group), one, 0, 2, now_ms);
        let acquired = || {
            let all = counters.snapshot().into_iter();
            Vec::from_iter(all.map(|(group, records)| format!("{group}={}", records[0])))
        };
        for (group, now_ms) in [("a", 0), ("b", 0), ("c", 9), ("d", 9), ("b", 9)] {
            note(group, now_ms);
        }
        assert_eq!(acquired(), ["=2", "a=1", "b=2"]);
        counters.forget_idle(KEPT_MS);
        note("c", KEPT_MS);
        assert_eq!(acquired(), ["=2", "b=2", "c=1"]);
    }
}
