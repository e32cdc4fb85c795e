//! Keeps the offsets from which the archive must have the topics that have no backup yet. Without
//! them, a first backup could not tell a loss from records that were gone before archiving began.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::error::Outcome;
use serde::{Deserialize, Serialize};

use super::PartitionId;
use super::bulletin::BackupMarker;
use crate::backup::{BrokerFacts, Goal, Task};
use crate::catalog::Catalog;
use crate::format::Manifest;

/// The time that a new topic may need to reach this broker's metadata.
const METADATA_LAG_MS: i64 = 1000;

/// Each manifest writer passes it to the next one in the backup marker.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Coverage {
    /// When the brokers began to write this archive.
    since_ms: i64,
    /// Topics that were created after this time are archived from their first record.
    known_ms: i64,
    starts: Vec<(PartitionId, i64)>,
}

/// Returns what a backup by command knows if the brokers write to its archive too. Their next
/// backup continues after it, so the command must record the losses that they would have found.
pub(crate) fn facts_for_command(catalog: &Catalog, goal: &Goal) -> Outcome<BrokerFacts> {
    let Some(coverage) = BackupMarker::read(catalog)?.coverage else {
        return Ok(BrokerFacts::default());
    };
    let time_ms = goal.manifest.time_ms;
    let last = catalog.last_intact(time_ms)?;
    let all = goal.tasks.iter().map(Task::of);
    let held = all.filter(|of| goal.is_held_from(*of, 0));
    let mut facts = coverage.next(held, time_ms, goal, &last).facts();
    facts.is_by_command = true;
    facts.starts.retain(|of, _| goal.is_held_from(*of, 0));
    Ok(facts)
}

impl Coverage {
    pub(super) fn from_now() -> Coverage {
        let now_ms = ottla_platform::wall_ms();
        Coverage {
            since_ms: now_ms,
            known_ms: now_ms - METADATA_LAG_MS,
            starts: Vec::new(),
        }
    }

    /// Returns the coverage of the backup that follows `last`. The brokers archive these partitions
    /// at `time_ms`.
    pub(super) fn next(
        &self,
        archived: impl Iterator<Item = PartitionId>,
        time_ms: i64,
        goal: &Goal,
        last: &Manifest,
    ) -> Coverage {
        let backed_up = BTreeSet::from_iter(last.topics.iter().map(|topic| topic.id));
        let marks = goal.manifest.partition_offsets();
        // A topic keeps its starts until it is purged, because it may be undeleted.
        let existing = goal.manifest.existing.as_ref();
        let mut starts = BTreeMap::from_iter(self.starts.iter().copied());
        starts.retain(|id, _| existing.is_none_or(|all| all.contains(&id.0)));
        let known = BTreeSet::from_iter(starts.keys().map(|id| id.0));
        let hidden = goal.hidden.iter().map(|topic_id| (*topic_id, 0));
        for id in archived.chain(hidden) {
            // Any further partition of a known topic is new too.
            let is_new = known.contains(&id.0) || id.0.created_ms() > Some(self.known_ms);
            let whole_from = || Some(marks.get(&id)?.start.max(goal.compacted_to(id)));
            if let Some(start) = is_new.then_some(0).or_else(whole_from) {
                starts.entry(id).or_insert(start);
            }
        }
        starts.retain(|id, _| !backed_up.contains(&id.0));
        Coverage {
            since_ms: self.since_ms,
            known_ms: self.known_ms.max(time_ms - METADATA_LAG_MS),
            starts: Vec::from_iter(starts),
        }
    }

    pub(super) fn facts(&self) -> BrokerFacts {
        BrokerFacts {
            held_since_ms: Some(self.since_ms),
            is_by_command: false,
            starts: self.starts.iter().copied().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::types::TopicId;

    use super::*;

    #[test]
    fn a_topic_that_is_deleted_before_its_first_backup_is_due_from_its_first_record() {
        let id = uuid::Builder::from_unix_timestamp_millis(5000, &[0; 10]);
        let id = TopicId(id.into_uuid());
        let partitions = [(id, 0), (id, 1)];
        let last = Manifest::default();
        let mut live = Goal::default();
        live.manifest.existing = Some([id].into());
        let mut deleted = Goal::default();
        deleted.manifest.existing = Some([id].into());
        deleted.hidden.insert(id);
        let mut purged = Goal::default();
        purged.manifest.existing = Some(BTreeSet::new());

        let first = Coverage {
            since_ms: 0,
            known_ms: 0,
            starts: Vec::new(),
        };
        let seen = first.next(partitions.into_iter(), 10_000, &live, &last);
        for before in [first, seen] {
            let hidden = before.next(std::iter::empty(), 20_000, &deleted, &last);
            let undeleted = hidden.next(partitions.into_iter(), 30_000, &live, &last);
            assert_eq!(undeleted.starts, partitions.map(|of| (of, 0)));
            let gone = hidden.next(std::iter::empty(), 30_000, &purged, &last);
            assert!(gone.starts.is_empty());
        }
    }
}
