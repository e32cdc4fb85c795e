//! Chooses the generation in which the leader writes its objects.
//!
//! A backup reads any object of its generation that has the right offsets, and the tier deletes the
//! objects whose offsets it has itself. Both are right only if all objects of a generation have the
//! same records. If the log differs from the objects of a backup, because it was truncated or
//! compacted since, the tier therefore begins a new generation and leaves the old one as it is.
//!
//! The leader writes only the generations of its cluster's branch, and ignores all others.

use std::ops::Range;

use ottla_protocol::continuity::{self, Continuity, Evidence, Position, compare_headers};
use ottla_protocol::types::Offset;
use ottla_storage::archive::{Kind, Name, decode_layout, folder, last_batch};
use ottla_storage::log::AppendTimeMetadata;
use ottla_store::owner::Branch;

use super::Leader;
use crate::TierError;
use crate::index::{ObjectName, Root};

const PAGE_NAMES: usize = 1_000;

/// The objects that backups, or failed attempts, have written beyond the tier's end.
pub(super) struct Others {
    /// They agree with the log. Objects that are marked as damaged are left out.
    pub(super) objects: Vec<ObjectName>,
    /// There may be further objects from this offset on, which have not been compared.
    pub(super) listed_to: Offset,
    /// Whether the generation is a new one, because the log differs from the previous one.
    pub(super) is_new_generation: bool,
}

impl Leader<'_> {
    /// Returns the generations of this cluster's branch. Fails if the cluster may not write.
    pub(super) fn generations(&self) -> Result<Range<u32>, TierError> {
        let branch = self.tier.standing().branch();
        let branch = branch.ok_or_else(|| TierError::superseded("this cluster may not write"))?;
        Ok(branch.generations())
    }

    /// Moves a root to this cluster's branch. Its entries stay in their generations.
    pub(super) fn enter_branch(&self, root: &mut Root) -> Result<(), TierError> {
        let own = self.generations()?;
        if !own.contains(&root.generation) {
            root.generation = own.start;
            root.complete_from = root.complete_from.max(root.end);
        }
        Ok(())
    }

    /// Sets the root's generation for the records from `from` on, and lists its other objects.
    pub(super) async fn choose_generation(
        &mut self,
        root: &mut Root,
        from: i64,
    ) -> Result<Others, TierError> {
        let mut is_new_generation = false;
        loop {
            let cursor = Name::behind(root.generation, from);
            let after = Some((cursor.as_str(), PAGE_NAMES));
            let texts = self.tier.list(&folder(self.of), after).await?;
            // The listing may have objects with records that were appended meanwhile.
            self.refresh()?;
            let mut names = Vec::from_iter(texts.iter().filter_map(|text| Name::parse(text)));
            let count = names.len();
            let branch = Branch::of_generation(root.generation);
            names.retain(|name| Branch::of_generation(name.generation) == branch);
            let is_cut = texts.len() == PAGE_NAMES && names.len() == count;
            let is_marked =
                |it: &ObjectName| names.iter().any(|note| note.kind == Kind::Damaged(it.seal));
            let objects = names.iter().cloned().filter_map(ObjectName::new);
            let objects = Vec::from_iter(objects.filter(|it| !is_marked(it)));
            let newest = names.last().map_or(0, |name| name.generation);
            // Backups inherit only tiered records, so the tier has been truncated since this note.
            let has_inherited_more = names.iter().any(|name| name.source().is_some());
            if newest > root.generation {
                root.generation = newest;
            } else if has_inherited_more
                || self.may_be_truncated(&objects, from).await?
                || self.was_compacted(&objects, root, from).await?
            {
                root.generation += 1;
                is_new_generation = true;
            } else {
                let last = names.last().filter(|_| is_cut);
                let listed_to = Offset(last.map_or(i64::MAX, |name| name.offsets.end));
                return Ok(Others {
                    objects,
                    listed_to,
                    is_new_generation,
                });
            }
            root.complete_from = root.complete_from.max(from);
        }
    }

    async fn may_be_truncated(&self, objects: &[ObjectName], from: i64) -> Result<bool, TierError> {
        match self.continuity(objects, Offset(from)).await? {
            Continuity::Continues => Ok(false),
            Continuity::LeaderBehind => Err(TierError::superseded("a backup is ahead of the log")),
            Continuity::Diverged { .. } | Continuity::Gap(_) | Continuity::Unknown => Ok(true),
        }
    }

    /// Compares the last batch of the objects with the log. Their writers have done the same with
    /// the batches before it. Equal leader epochs would not be enough, because the objects may have
    /// records that a repair has removed from the log.
    async fn continuity(
        &self,
        objects: &[ObjectName],
        from: Offset,
    ) -> Result<Continuity, TierError> {
        // A backup may have seen a newer high watermark than the view has.
        let mut log = Evidence {
            start: from,
            high_watermark: self.view.marks.log_end_offset,
            end: self.view.marks.log_end_offset,
            ..Evidence::default()
        };
        let mut copy = Position {
            start: from,
            end: from,
            ..Position::default()
        };
        for object in objects.iter().rev() {
            if object.name.offsets.end > log.end.0 {
                copy.end = Offset(object.name.offsets.end);
                break;
            }
            let head = self.tier.head_bytes(self.of, object).await?;
            let Some(archived) = head.and_then(|head| last_batch(&head)) else {
                continue;
            };
            copy.end = archived.last_offset().next();
            if copy.end > from
                && let Some(own) = self.partition.batch_at(archived.last_offset())?
            {
                log.last_batch = compare_headers(&archived, &own, self.view.compacted_to);
            }
            break;
        }
        Ok(continuity::check(&copy, &log))
    }

    /// Whether the first object has records that compaction has removed from the log since.
    async fn was_compacted(
        &self,
        objects: &[ObjectName],
        root: &Root,
        from: i64,
    ) -> Result<bool, TierError> {
        let compacted_to = self.view.compacted_to;
        let is_new = compacted_to.0 > from.max(root.complete_from);
        let Some(first) = objects.first().filter(|_| is_new) else {
            return Ok(false);
        };
        let head = self.tier.head_bytes(self.of, first).await?;
        let layout = head.and_then(|head| decode_layout(self.of, &first.name, &head).ok());
        let metadata = layout.and_then(|pieces| pieces.into_iter().next()?.append_metadata);
        let metadata = metadata.and_then(|bytes| AppendTimeMetadata::decode(&bytes));
        Ok(metadata.is_none_or(|it| it.compaction.below < compacted_to))
    }
}
