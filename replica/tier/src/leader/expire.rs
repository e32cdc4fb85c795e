//! Retention of the whole log. The commit advances the log start offset, and the objects below it
//! are deleted later. The rule is that of local segments, with an object in the place of a segment.

use ottla_replica::deletion::{ALL_OFFSETS, Reason};
use ottla_replica::partition::TierView;
use ottla_storage::archive::IndexName;

use super::Leader;
use crate::TierError;
use crate::garbage::Garbage;

/// The approximate number of objects that one step removes from the index.
const STEP_OBJECTS: usize = 1_000;

impl Leader<'_> {
    /// Whether the first object has expired, or the log start offset has passed that of the index.
    pub(crate) fn has_expired(view: &TierView, now_ms: i64) -> bool {
        let Some(state) = view.state.as_ref().filter(|it| it.index.objects > 0) else {
            return false;
        };
        let index = &state.index;
        let total_bytes = index.size_bytes + view.uncopied.at_least_bytes;
        Leader::has_passed_root(view)
            || view.retention.is_too_old(index.oldest_ms, now_ms)
            || (view.retention).is_exceeded_without(total_bytes, index.oldest_bytes)
    }

    fn has_passed_root(view: &TierView) -> bool {
        view.state.as_ref().is_some_and(|state| {
            let root = state.index.root.as_deref().and_then(IndexName::parse);
            root.is_some_and(|root| root.from < state.start.0)
        })
    }

    /// Removes expired objects from the index. Returns false if there were none, or if a guard
    /// keeps them.
    pub(crate) async fn expire(&mut self) -> Result<bool, TierError> {
        let now_ms = self.tier.clock.wall_ms();
        if !Leader::has_expired(&self.view, now_ms) {
            return Ok(false);
        }
        let mut edit = self.edit().await?;
        let all = 0..i64::MAX;
        let oldest = self.tier.entries(self.of, &edit.root, all, STEP_OBJECTS);
        let oldest = oldest.await?;
        let root = &mut edit.root;
        let retention = &self.view.retention;
        let log_start = self.state.start.0;
        let permit = self
            .partition
            .permit(Reason::TierRetention, ALL_OFFSETS.end)?;
        let kept_from = permit.end().0;
        let is_held = oldest.first().is_some_and(|first| first.end() > kept_from);
        if is_held && !Leader::has_passed_root(&self.view) {
            return Ok(false);
        }
        for entry in oldest {
            let total_bytes = root.size_bytes + self.view.uncopied.at_least_bytes;
            let has_expired = retention.is_too_old(entry.youngest_ms, now_ms)
                || retention.is_exceeded_without(total_bytes, entry.size_bytes());
            if entry.end() > log_start && !has_expired || entry.end() > kept_from {
                root.start = root.start.max(log_start);
                break;
            }
            root.uncount(&entry);
            root.start = entry.end();
            edit.garbage.push(Garbage::Unused(entry.name.name));
        }
        if root.objects == 0 {
            root.start = root.start.max(log_start);
        }
        let start = root.start;
        root.recent.retain(|entry| entry.end() > start);
        let passed = root.pages.extract_if(.., |page| page.end <= start);
        edit.garbage
            .extend(passed.map(|page| Garbage::Index(page.name)));
        self.save(edit).await?;
        Ok(true)
    }
}
