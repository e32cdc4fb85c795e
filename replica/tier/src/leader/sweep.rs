//! Compares the store with the index, one page of a listing at a time. It finds the objects that
//! crashes and failed attempts have left, the objects that have gone missing, and the offsets that
//! never got an object.
//!
//! The listing precedes a commit. If the commit succeeds, this broker was the only writer while it
//! listed, and no earlier attempt can still be committed. So no index will ever list the objects
//! that this one does not, except for the index of another branch.

use std::collections::BTreeSet;
use std::ops::Range;

use ottla_storage::archive::{IndexName, Kind, Name, folder, index_folder};

use super::Leader;
use super::copy::unlisted;
use super::repair::overlap;
use crate::TierError;
use crate::garbage::Garbage;
use crate::index::{Entry, Root};
use crate::release::{Lack, flaw};

const PAGE_NAMES: usize = 1_000;

/// The progress of one pass over a partition's objects.
#[derive(Default)]
pub(crate) struct Sweep {
    /// The last name of the previous page.
    cursor: Option<String>,
    /// The first object that is missing and could not be copied again.
    pub(crate) loss: Option<TierError>,
    /// The offsets that the leader has released although the index lacks them. A recovery of the
    /// metadata quorum leaves such a gap if the store no longer has the newer index.
    pub(crate) gaps: Vec<Range<i64>>,
}

impl Leader<'_> {
    /// Sweeps one page. Returns true after the last one.
    pub(crate) async fn sweep(&mut self, sweep: &mut Sweep) -> Result<bool, TierError> {
        self.check_mark().await?;
        let tier = self.tier;
        let of = self.of;
        let mut root = tier.root(of, &self.state).await?;
        // Only the note of the fork tells this log's objects from those of a clone.
        if self.state.index.root.is_some() && !self.generations()?.contains(&root.generation) {
            let edit = self.edit().await?;
            self.save(edit).await?;
            root = tier.root(of, &self.state).await?;
        }
        let is_archived = tier.hold.is_archived(&self.partition.topic);
        let is_backed_up = is_archived || tier.has_backup(of.0).await?;
        let cursor = match &sweep.cursor {
            Some(cursor) => cursor.clone(),
            None if is_backed_up => {
                let first = tier.entries(of, &root, 0..i64::MAX, 1).await?;
                let first = first.first().map(|entry| entry.name.name.generation);
                Name::behind(first.unwrap_or(root.generation), root.start)
            }
            None => String::new(),
        };
        let mut texts = Vec::new();
        if !is_backed_up || self.state.index.root.is_some() {
            texts = tier.list(&folder(of), Some((&cursor, PAGE_NAMES))).await?;
        }
        self.refresh()?;
        let last = texts.get(PAGE_NAMES - 1).cloned();
        let names = Vec::from_iter(texts.iter().filter_map(|text| Name::parse(text)));
        let stored = BTreeSet::from_iter(texts);
        let offsets = offsets_of_page(&cursor, &names, last.as_deref());
        let start = root.start.max(self.view.marks.log_start_offset.0);
        let released = offsets.start.max(start)..offsets.end.min(self.view.local_start.0);
        let entries = tier.entries(of, &root, offsets, usize::MAX).await?;
        let indexed = entries.iter().map(Entry::offsets);
        sweep.gaps.extend(gaps(released, indexed));
        let mut lacks = Vec::new();
        let mut listed = BTreeSet::new();
        for entry in entries {
            let text = entry.name.name.to_string();
            let is_in_page = text > cursor && last.as_ref().is_none_or(|last| text <= *last);
            if let Some(error) = flaw(of, &entry, &stored).filter(|_| is_in_page) {
                let offsets = entry.offsets();
                lacks.push(Lack { offsets, error });
            }
            listed.insert(entry.name.seal.checksum);
        }
        let is_spare = |name: &Name| {
            let mut lost = lacks.iter().map(|lack| &lack.offsets).chain(&sweep.gaps);
            let is_listed = match name.kind {
                Kind::Records(seal) | Kind::Damaged(seal) => listed.contains(&seal.checksum),
                Kind::Removed | Kind::Inherited(_) => false,
            };
            // Another copy of a lost object may be the only one left.
            !is_listed && !lost.any(|offsets| overlap(offsets, &name.offsets))
        };
        let spare = names.into_iter().filter(is_spare);
        let mut garbage = Vec::from_iter(spare.filter_map(|it| classify(&root, it, is_backed_up)));
        if last.is_none() || !garbage.is_empty() {
            let others = tier.other_branches(of).await?;
            if last.is_none() {
                garbage.extend(self.spare_index_objects(&root, &others.released).await?);
            }
            garbage.retain(|one| !one.is_needed_by(&others));
        }
        // A restore that has attached a lost tier still reads its index and its last objects.
        if !garbage.is_empty() && !self.view.config.is_being_restored {
            self.commit_same_index(garbage).await?;
        }
        for lack in lacks {
            if !self.repair(lack.offsets).await? {
                sweep.loss.get_or_insert(lack.error);
            }
        }
        sweep.cursor = last;
        Ok(sweep.cursor.is_none())
    }

    async fn spare_index_objects(
        &self,
        root: &Root,
        released: &[IndexName],
    ) -> Result<Vec<Garbage>, TierError> {
        let index = &self.state.index;
        let texts = self.tier.list(&index_folder(self.of), None).await?;
        let current = index.root.as_deref().and_then(IndexName::parse);
        let used = BTreeSet::from_iter(root.pages.iter().map(|page| page.name.checksum));
        // A higher version is not from a failed attempt, but from commits that the metadata lost.
        let is_spare = |name: &IndexName| {
            (name.version <= index.version + 1 || released.contains(name))
                && Some(*name) != current
                && !used.contains(&name.checksum)
        };
        let names = texts.iter().filter_map(|text| IndexName::parse(text));
        Ok(names.filter(is_spare).map(Garbage::Index).collect())
    }
}

/// Returns offsets that touch every object whose name is after `cursor` and at most `last`. Names
/// sort by generation first, so a page with several generations may have any offsets.
fn offsets_of_page(cursor: &str, names: &[Name], last: Option<&str>) -> Range<i64> {
    let cursor = Name::parse(cursor);
    let generations = BTreeSet::from_iter(cursor.iter().chain(names).map(|it| it.generation));
    if generations.len() > 1 {
        return 0..i64::MAX;
    }
    let end = last.and_then(Name::parse).map(|it| it.offsets.end);
    cursor.map_or(0, |it| it.offsets.end - 1)..end.unwrap_or(i64::MAX)
}

/// Returns the parts of `offsets` that none of the ascending ranges in `indexed` has.
pub(super) fn gaps(
    offsets: Range<i64>,
    indexed: impl Iterator<Item = Range<i64>>,
) -> Vec<Range<i64>> {
    let mut gaps = Vec::new();
    let mut next = offsets.start;
    for range in indexed {
        let gap = next..range.start.min(offsets.end);
        gaps.extend((!gap.is_empty()).then_some(gap));
        next = next.max(range.end);
    }
    gaps.extend((next < offsets.end).then_some(next..offsets.end));
    gaps
}

/// Decides about an object that the index does not list.
fn classify(root: &Root, name: Name, is_backed_up: bool) -> Option<Garbage> {
    if !is_backed_up {
        return Some(Garbage::Unused(name));
    }
    let is_sealed = matches!(name.kind, Kind::Records(_) | Kind::Damaged(_));
    let is_passed = is_sealed && name.offsets.end <= root.end;
    let garbage = is_passed.then(|| unlisted(root, name));
    garbage.filter(|garbage| matches!(garbage, Garbage::Duplicate(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_without_an_entry_are_gaps_unless_they_are_deleted_or_still_local() {
        let gaps = |released| gaps(released, [10..20, 20..30, 40..50].into_iter());
        assert_eq!(gaps(0..60), [0..10, 30..40, 50..60]);
        assert_eq!(gaps(5..35), [5..10, 30..35]);
        assert!(gaps(15..30).is_empty() && gaps(45..50).is_empty() && gaps(60..60).is_empty());
    }

    #[test]
    fn a_page_covers_the_entries_of_all_its_generations() {
        let name = |generation, offsets| Name {
            generation,
            offsets,
            kind: Kind::Removed,
        };
        let offsets = |cursor: &str, names: &[Name]| {
            offsets_of_page(cursor, names, names.last().map(Name::to_string).as_deref())
        };
        let cursor = name(0, 10..20).to_string();
        assert_eq!(offsets("", &[name(0, 20..30)]), 0..30);
        assert_eq!(offsets(&cursor, &[name(0, 20..30)]), 19..30);
        assert_eq!(offsets(&cursor, &[name(1, 0..5)]), 0..i64::MAX);
        assert_eq!(offsets("", &[name(0, 20..30), name(1, 0..5)]), 0..i64::MAX);
    }
}
