//! Keeps the offsets from which the archive must have the topics that have no backup yet. Without
//! them, a first backup could not tell a loss from records that were gone before archiving began.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{PartitionId, View};
use crate::backup::{BrokerFacts, Goal};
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

impl Coverage {
    pub(super) fn from_now() -> Coverage {
        let now_ms = ottla_platform::wall_ms();
        Coverage {
            since_ms: now_ms,
            known_ms: now_ms - METADATA_LAG_MS,
            starts: Vec::new(),
        }
    }

    /// Returns the coverage of the backup that follows `last`.
    pub(super) fn next(&self, view: &View, goal: &Goal, last: &Manifest) -> Coverage {
        let backed_up = BTreeSet::from_iter(last.topics.iter().map(|topic| topic.id));
        let known = BTreeMap::from_iter(self.starts.iter().copied());
        let marks = goal.manifest.partition_offsets();
        let mut starts = Vec::new();
        for one in view
            .partitions
            .iter()
            .filter(|it| !backed_up.contains(&it.topic_id))
        {
            let id = one.id();
            let is_new = one.topic_id.created_ms() > Some(self.known_ms);
            let whole_from = || Some(marks.get(&id)?.start.max(goal.compacted_to(id)));
            let start = known.get(&id).copied().or_else(|| is_new.then_some(0));
            starts.extend(start.or_else(whole_from).map(|start| (id, start)));
        }
        Coverage {
            since_ms: self.since_ms,
            known_ms: self.known_ms.max(view.time_ms - METADATA_LAG_MS),
            starts,
        }
    }

    pub(super) fn facts(&self, is_goal_old: bool) -> BrokerFacts {
        BrokerFacts {
            held_since_ms: Some(self.since_ms),
            is_goal_old,
            starts: self.starts.iter().copied().collect(),
        }
    }
}
