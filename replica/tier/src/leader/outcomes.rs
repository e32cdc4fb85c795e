//! Keeps the index's aborted transactions equal to the log's.
//!
//! The index lists an aborted transaction even if its marker lies beyond the tier. After an unclean
//! election, the log may have that marker at another offset, or with the other outcome. The log is
//! right, because local reads, states and backups all follow its markers.

use std::collections::BTreeSet;

use ottla_protocol::types::{Offset, ProducerId};

use super::Leader;
use crate::TierError;

impl Leader<'_> {
    /// Corrects the outcomes of the transactions whose markers lie beyond the tier. Returns false
    /// if no record there is stable yet. It must succeed before a new leader copies anything.
    pub(crate) async fn correct_outcomes(&mut self) -> Result<bool, TierError> {
        let end = self.state.index.end.0;
        if !self.state.has_records() {
            return Ok(true);
        } else if self.view.marks.last_stable_offset.0 <= end {
            return Ok(false);
        }
        let root = self.tier.root(self.of, &self.state).await?;
        if root.open.is_empty() {
            return Ok(true);
        }
        let next = Offset(end)..Offset(end + 1);
        let in_log = self.partition.read_for_tier(next, 1)?.1.into_iter();
        let in_log = in_log.map(|it| (it.producer_id.0, it.first_offset.0, it.last_offset.0));
        let mut aborted = BTreeSet::from_iter(in_log.filter(|(_, first, _)| *first < end));
        let listed = root.recent.last().into_iter().flat_map(|it| &it.aborted);
        let listed = BTreeSet::from_iter(listed.copied().filter(|(_, _, last)| *last >= end));
        for &transaction @ (producer_id, ..) in &listed {
            // A log that has lost its producers' state knows no aborts, so a commit needs proof.
            let is_known = aborted.iter().any(|it| it.0 == producer_id);
            let outcome = || {
                self.partition
                    .next_outcome(ProducerId(producer_id), Offset(end))
            };
            if !is_known && outcome()? != Some(true) {
                aborted.insert(transaction);
            }
        }
        let changed = aborted.symmetric_difference(&listed);
        let Some(from) = changed.map(|(_, first, _)| *first).min() else {
            return Ok(true);
        };
        let mut edit = self.edit().await?;
        self.dissolve_pages(&mut edit, from).await?;
        for entry in &mut edit.root.recent {
            let entry_end = entry.end();
            entry.aborted.retain(|(_, _, last)| *last < end);
            let overlapping = aborted.iter().filter(|(_, first, _)| *first < entry_end);
            entry.aborted.extend(overlapping);
        }
        for (producer_id, open) in &mut edit.root.open {
            open.is_committed = !aborted.iter().any(|it| it.0 == *producer_id);
        }
        self.save(edit).await.map(|()| true)
    }
}
