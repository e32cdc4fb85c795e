//! Keeps the offsets from which the archive must have the topics that have no backup yet. Without
//! them, a first backup could not tell a loss from records that were gone before archiving began.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::error::Outcome;
use serde::{Deserialize, Serialize};

use super::PartitionId;
use super::location::BackupMarker;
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
    Ok(BrokerFacts {
        is_by_command: true,
        ..coverage.next(held, time_ms, goal, &last).facts()
    })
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
        let known = BTreeMap::from_iter(self.starts.iter().copied());
        let marks = goal.manifest.partition_offsets();
        let mut starts = Vec::new();
        for id in archived.filter(|id| !backed_up.contains(&id.0)) {
            let is_new = id.0.created_ms() > Some(self.known_ms);
            let whole_from = || Some(marks.get(&id)?.start.max(goal.compacted_to(id)));
            let start = known.get(&id).copied().or_else(|| is_new.then_some(0));
            starts.extend(start.or_else(whole_from).map(|start| (id, start)));
        }
        Coverage {
            since_ms: self.since_ms,
            known_ms: self.known_ms.max(time_ms - METADATA_LAG_MS),
            starts,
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
