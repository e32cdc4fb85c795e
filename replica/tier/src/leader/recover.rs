//! Brings a new leader and its tier together again when one of them is behind the other.

use std::sync::Arc;

use ottla_protocol::continuity::Comparison;
use ottla_protocol::types::Offset;
use ottla_replica::deletion::Reason;
use ottla_replica::partition::TierView;
use ottla_storage::archive::{IndexName, index_folder};

use super::Leader;
use crate::TierError;
use crate::index::Root;

impl Leader<'_> {
    /// Gives the log the tier's end and the markers of the tier's transactions, if it lacks them.
    pub(crate) async fn catch_up(&mut self) -> Result<(), TierError> {
        let mut root = Arc::default();
        if self.state.has_records() {
            root = self.tier.root(self.of, &self.state).await?;
        }
        let partition = self.partition;
        let clock = &self.tier.clock;
        let mut doubts_records = false;
        if self.state.has_records() {
            let offsets = self.state.start..self.state.index.end;
            let end = partition.end_of_same_epochs(root.epoch_history(), offsets.clone())?;
            // A log that reaches the tier's end in the same epochs only lacks markers.
            if offsets.start < end && end < offsets.end {
                doubts_records = match self.tier.compare_before(partition, &root, end).await {
                    Err(TierError::Damaged(_)) => true,
                    compared => compared? == Comparison::Different,
                };
            }
        }
        let (quarantine, appended) = partition.catch_up_with_tier(
            self.state.index.version,
            root.epoch_history(),
            &root.open_transactions(),
            doubts_records,
            clock.times(),
        )?;
        self.tier.flush.arrange_replicated(partition, appended);
        let offset = self.state.covered_to();
        // A restore that attaches objects begins with an empty log.
        if quarantine.is_none() && self.view.local_start == self.view.marks.log_end_offset {
            tracing::info!(?partition, %offset, "the leader's empty log continues after its tier");
        } else {
            tracing::warn!(
                ?partition,
                %offset,
                quarantine,
                "the new leader's log lacked tiered records or their markers, and has caught up"
            );
        }
        self.tier.complete_window_unless_damaged(partition).await?;
        self.refresh()
    }

    /// Whether the leader has released segments that the metadata does not list as copied.
    pub(crate) fn is_ahead_of_metadata(view: &TierView) -> bool {
        let covered_to = view.state.as_ref().map(|state| state.covered_to());
        let has_released = view.marks.log_start_offset < view.local_start;
        has_released && covered_to < Some(view.local_start)
    }

    /// Commits the newest index in the store if it is newer than the one in the metadata. That is
    /// the case after a recovery of the metadata quorum, which loses the last commits. The indexes
    /// of a clone are newer too, so each one must be shown to be this log's.
    pub(crate) async fn adopt_newest_index(&mut self) -> Result<(), TierError> {
        self.check_mark().await?;
        // Only released segments prove that the metadata has lost a commit.
        if self.tier.standing().has_conflict() && !Leader::is_ahead_of_metadata(&self.view) {
            return Ok(());
        }
        let names = self.tier.list(&index_folder(self.of), None).await?;
        let roots = names.iter().filter_map(|name| IndexName::parse(name));
        let newer = roots.filter(|name| name.is_root && name.version > self.state.index.version);
        for name in Vec::from_iter(newer).into_iter().rev() {
            let mut state = (*self.state).clone();
            state.index.root = Some(name.to_string().into());
            let root = self.tier.root(self.of, &state).await?;
            if self.is_own(&root).await? {
                return self.adopt_index(name, &root).await;
            }
        }
        Ok(())
    }

    /// Whether an index that the metadata does not name was written from this log.
    async fn is_own(&self, root: &Root) -> Result<bool, TierError> {
        if self.generations()?.contains(&root.generation) {
            return Ok(true);
        }
        let end = Offset(root.end);
        let comparison = match self.tier.compare_before(self.partition, root, end).await {
            Err(TierError::Damaged(_)) => return Ok(false),
            compared => compared?,
        };
        let released_to = Leader::is_ahead_of_metadata(&self.view).then_some(self.view.local_start);
        Ok(fits_log(end, comparison, released_to))
    }

    async fn adopt_index(&mut self, name: IndexName, root: &Root) -> Result<(), TierError> {
        if root.end < self.view.local_start.0 {
            return Ok(());
        }
        let mut index = self.summary(name, root).await?;
        index.swept_to = index.swept_to.max(index.end);
        let partition = self.partition;
        tracing::warn!(?partition, %name, "the store has a newer index than the metadata");
        let permit = partition.permit(Reason::Replication, Offset(root.start))?;
        self.commit(Some(index), Some(permit), Vec::new()).await
    }

    /// Whether the metadata names a root that the store lacks or has damaged.
    pub(crate) async fn lacks_root(&self) -> bool {
        let root = self.tier.root(self.of, &self.state).await;
        matches!(root, Err(TierError::Damaged(_)))
    }
}

/// Whether an index of another branch fits the log, which was compared at the index's last batch.
/// An index that ends beyond the log never fits, because its later records may be a clone's.
fn fits_log(end: Offset, comparison: Comparison, released_to: Option<Offset>) -> bool {
    match comparison {
        Comparison::Same => true,
        // The log has released exactly the records of this index.
        Comparison::NotCompared => released_to == Some(end),
        Comparison::Different => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_of_another_branch_is_adopted_only_if_its_end_fits_the_log() {
        let released = Some(Offset(30));
        assert!(fits_log(Offset(40), Comparison::Same, released));
        assert!(!fits_log(Offset(40), Comparison::Different, released));
        assert!(fits_log(Offset(30), Comparison::NotCompared, released));
        // The log has released all its records, and a clone has written more.
        assert!(!fits_log(Offset(50), Comparison::NotCompared, released));
        assert!(!fits_log(Offset(20), Comparison::NotCompared, released));
        assert!(!fits_log(Offset(30), Comparison::NotCompared, None));
    }
}
