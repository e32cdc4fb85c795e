//! Tells the commits of this cluster from those of a clone, or of a past that was undone.
//!
//! Such a writer uses the same offsets and leader epochs for other records, so a position cannot
//! show it. But a cluster that has met one continues in a new branch of the store. A table stores
//! the branch of its last commit, and a table of another branch is rewritten from the log. That
//! decision needs no clock. Times only narrow down the doubt about rows that the log has lost.

use ottla_client::error::Outcome;
use ottla_state::Cut;
use ottla_state::query::Bounds;
use ottla_store::owner::{Branch, Claim, Ownership};

use crate::metadata::{Metadata, Snapshot, summary};
use crate::position::Position;
use crate::store::TableStore;

/// This cluster, as the owner of the store.
#[derive(Clone, Copy, Default)]
pub(crate) struct Writer {
    pub(crate) branch: Branch,
    claim: Option<Claim>,
    /// The time of its last owner record. A clone writes a later one before it may commit.
    record_ms: Option<i64>,
}

/// What is known to be this cluster's in a table of another branch.
#[derive(Default)]
pub(crate) struct OwnPart {
    /// The cut of the newest snapshot that this cluster has committed, if that has not expired.
    ends: Cut,
    /// The log start offsets of that snapshot, unless it is the current one.
    starts: Cut,
    /// Whether that snapshot is the current one.
    pub(crate) is_current: bool,
    /// Both writers had the same log until this time.
    until_ms: Option<i64>,
}

impl Writer {
    pub(crate) fn of(ownership: &Ownership) -> Writer {
        Writer {
            branch: ownership.branch,
            claim: ownership.claim(),
            record_ms: ownership.last.as_ref().map(|last| last.time_ms),
        }
    }

    /// Marks the current snapshot as this writer's.
    pub(crate) fn sign(&self, metadata: &mut Metadata) {
        if let Some((snapshot, time_ms)) = metadata.snapshots.last_mut().zip(self.record_ms) {
            let key = summary::OWNER_RECORD_MS.to_owned();
            snapshot.summary.insert(key, time_ms.to_string());
        }
    }

    /// Returns `None` if a table that was last committed in `branch` can be continued.
    pub(crate) fn own_part(
        &self,
        store: &TableStore,
        metadata: &Metadata,
        branch: Branch,
    ) -> Outcome<Option<OwnPart>> {
        if branch == self.branch {
            return Ok(None);
        }
        // A writer in a third branch has rewritten the table from a log of its own.
        let Some(claim) = self.claim.filter(|claim| claim.parent == branch) else {
            return Ok(Some(OwnPart::default()));
        };
        let is_own = |one: &&Snapshot| {
            let signed_ms = one.get(summary::OWNER_RECORD_MS).parse::<i64>();
            signed_ms.unwrap_or(one.timestamp_ms) <= claim.own_until_ms
        };
        let own = metadata.history().iter().rfind(is_own);
        let is_current = own.is_some_and(|it| it.snapshot_id == metadata.current_snapshot_id);
        let own = own.map(|it| store.with_lists(it)).transpose()?;
        let cut = |key: &str| own.as_ref().and_then(|it| it.get(key).parse::<Cut>().ok());
        let starts = cut(summary::START).filter(|_| !is_current);
        Ok(Some(OwnPart {
            ends: cut(summary::CUT).unwrap_or_default(),
            starts: starts.unwrap_or_default(),
            is_current,
            until_ms: Some(claim.own_until_ms),
        }))
    }
}

impl OwnPart {
    /// A restored topic has the records of its earlier table, but only up to the restore time.
    pub(crate) fn of_restore(position: &Position) -> OwnPart {
        OwnPart {
            ends: Cut(position.ends()),
            ..OwnPart::default()
        }
    }

    /// Returns the offset from which the rows of removed records may be the other writer's.
    pub(crate) fn in_doubt_from(&self, at: usize, log: &Bounds) -> Option<i64> {
        let was_removed_before = log.window_ms.is_some() && log.window_ms <= self.until_ms;
        (!was_removed_before).then(|| self.ends.0.get(at).copied().unwrap_or(0))
    }

    /// Returns an offset below which only the table had a partition's records.
    pub(crate) fn start(&self, at: usize) -> i64 {
        self.starts.0.get(at).copied().unwrap_or(0)
    }
}
