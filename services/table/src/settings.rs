//! The topic's keys that need feature level 2, and what a table remembers about them.

use ottla_protocol::types::TopicId;
use ottla_rows::{Hints, Rules};
use serde::{Deserialize, Serialize};

use crate::doubts::Doubts;
use crate::period::Partitioning;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub hints: Hints,
    pub partitioning: Partitioning,
    pub retention_ms: Option<i64>,
    pub delete_lag_ms: i64,
    pub rebuild: String,
    pub confirmed_ms: Option<i64>,
    /// The topics that this one comes from through restores, newest first.
    pub continues: Vec<TopicId>,
}

/// The properties of feature level 2.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Upkeep {
    pub rules: Rules,
    pub(crate) hints: Hints,
    pub(crate) partitioning: Partitioning,
    /// The value of `ottla.table.rebuild` for which the table was last built.
    pub rebuild: String,
    /// The number of records that the first commit has yet to convert.
    pub backlog: u64,
    /// Since when the files have had deleted rows.
    pub(crate) deleted_since_ms: Option<i64>,
    /// The smallest timestamp of a log table, and the smallest that is the largest of its file.
    pub(crate) oldest_ms: Option<[i64; 2]>,
    /// Retention may have removed the rows with earlier timestamps.
    pub(crate) expired_ms: i64,
    pub doubts: Doubts,
}

impl Settings {
    /// Returns the timestamp before which the rows of a log table have expired.
    pub(crate) fn cutoff_ms(&self, now_ms: i64) -> i64 {
        self.retention_ms
            .map_or(0, |age_ms| now_ms.saturating_sub(age_ms).max(0))
    }

    /// Whether a file with these bounds must go. One that also has newer rows waits for the lag,
    /// so that it is not written again at every commit.
    pub(crate) fn has_expired(&self, [lower, upper]: [i64; 2], now_ms: i64) -> bool {
        let cutoff_ms = self.cutoff_ms(now_ms);
        cutoff_ms > 0 && upper.min(lower.saturating_add(self.delete_lag_ms)) < cutoff_ms
    }

    pub(crate) fn must_purge(&self, deleted_ms: i64, now_ms: i64) -> bool {
        deleted_ms.saturating_add(self.delete_lag_ms) <= now_ms
    }
}

impl Upkeep {
    pub(crate) fn needs_rebuild(&self, wanted: &Settings) -> bool {
        !wanted.rebuild.is_empty() && wanted.rebuild != self.rebuild
            || wanted.partitioning != self.partitioning
            || !wanted.hints.decodes_like(&self.hints)
    }

    /// Whether the table needs a snapshot even if the topic has not changed.
    pub(crate) fn is_due(&self, wanted: &Settings, now_ms: i64) -> bool {
        self.rules == Rules::Basic
            || self.backlog > 0
            || self.needs_rebuild(wanted)
            || self.hints != wanted.hints
            || self
                .deleted_since_ms
                .is_some_and(|it| wanted.must_purge(it, now_ms))
            || self
                .oldest_ms
                .is_some_and(|it| wanted.has_expired(it, now_ms))
    }
}
