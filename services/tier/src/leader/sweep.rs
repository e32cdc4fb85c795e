//! Compares the store with the index, one page of a listing at a time. It finds the objects that
//! crashes and failed attempts have left, and the objects that have gone missing.
//!
//! The listing precedes a commit. If the commit succeeds, this broker was the only writer while it
//! listed, and no earlier attempt can still be committed. So no index will ever list the objects
//! that this one does not.

use std::collections::BTreeSet;

use ottla_controller::tier::TierIndex;
use ottla_protocol::types::Offset;
use ottla_storage::archive::{IndexName, Kind, Name, folder, index_folder};

use super::Leader;
use super::copy::unlisted;
use crate::TierError;
use crate::garbage::Garbage;
use crate::index::Root;
use crate::release::{Lack, flaw};

const PAGE_NAMES: usize = 1_000;

/// The progress of one pass over a partition's objects.
#[derive(Default)]
pub(crate) struct Sweep {
    /// The last name of the previous page.
    cursor: Option<String>,
    /// The first object that is missing and could not be copied again.
    pub(crate) loss: Option<TierError>,
}

impl Leader<'_> {
    /// Sweeps one page. Returns true after the last one.
    pub(crate) async fn sweep(&mut self, sweep: &mut Sweep) -> Result<bool, TierError> {
        self.check_mark().await?;
        let (tier, of) = (self.tier, self.of);
        let root = tier.root(of, &self.state).await?;
        let is_archived = tier.config().archive.includes(&self.partition.topic);
        let is_backed_up = is_archived || tier.has_backup(of.0).await?;
        let cursor = sweep.cursor.clone().unwrap_or_else(|| match is_backed_up {
            true => Name::behind(root.generation, root.start),
            false => String::new(),
        });
        let mut texts = Vec::new();
        if !is_backed_up || self.state.index.root.is_some() {
            texts = tier.list(&folder(of), Some((&cursor, PAGE_NAMES))).await?;
        }
        self.refresh()?;
        let last = texts.get(PAGE_NAMES - 1).cloned();
        let names = Vec::from_iter(texts.iter().filter_map(|text| Name::parse(text)));
        let stored = BTreeSet::from_iter(texts);
        let end_of = |text: &str| {
            let name = Name::parse(text).filter(|name| name.generation == root.generation);
            name.map(|name| name.offsets.end)
        };
        let from = end_of(&cursor).map_or(0, |end| end - 1);
        let end = last.as_deref().map(|last| end_of(last).unwrap_or(0));
        let entries = tier.entries((of, &root), from..end.unwrap_or(i64::MAX), usize::MAX);
        let mut lacks = Vec::new();
        let mut listed = BTreeSet::new();
        for entry in entries.await? {
            let text = entry.name.name.to_string();
            let is_in_page = text > cursor && last.as_ref().is_none_or(|last| text <= *last);
            if let Some(error) = flaw(of, &entry, &stored).filter(|_| is_in_page) {
                let offsets = entry.offsets();
                lacks.push(Lack { offsets, error });
            }
            listed.insert(entry.name.seal.checksum);
        }
        let is_spare = |name: &Name| {
            let overlaps = |lack: &Lack| {
                name.offsets.start.max(lack.offsets.start) < name.offsets.end.min(lack.offsets.end)
            };
            let is_listed = match name.kind {
                Kind::Records(seal) | Kind::Damaged(seal) => listed.contains(&seal.checksum),
                Kind::Removed => false,
            };
            // Another copy of a lost object may be the only one left.
            !is_listed && !lacks.iter().any(overlaps)
        };
        let spare = names.into_iter().filter(is_spare);
        let mut garbage =
            Vec::from_iter(spare.filter_map(|it| self.classify(&root, it, is_backed_up)));
        if last.is_none() {
            garbage.extend(self.spare_index_objects(&root).await?);
        }
        if !garbage.is_empty() {
            let index = TierIndex {
                version: self.state.index.version + 1,
                ..self.state.index.clone()
            };
            self.commit(Some(index), Offset::ZERO, garbage).await?;
        }
        for lack in lacks {
            if !self.repair(lack.offsets).await? {
                sweep.loss.get_or_insert(lack.error);
            }
        }
        sweep.cursor = last;
        Ok(sweep.cursor.is_none())
    }

    /// Decides about an object that the index does not list.
    fn classify(&self, root: &Root, name: Name, is_backed_up: bool) -> Option<Garbage> {
        if !is_backed_up {
            return Some(Garbage::Unused(name));
        }
        if name.kind == Kind::Removed {
            return None;
        }
        // The log lost these records in an unclean election, and will reuse their offsets.
        if name.offsets.end > self.view.marks.log_end_offset.0 && name.offsets.end > root.end {
            return Some(Garbage::Duplicate(name));
        }
        let garbage = (name.offsets.end <= root.end).then(|| unlisted(root, name));
        garbage.filter(|garbage| matches!(garbage, Garbage::Duplicate(_)))
    }

    async fn spare_index_objects(&self, root: &Root) -> Result<Vec<Garbage>, TierError> {
        let index = &self.state.index;
        let texts = self.tier.list(&index_folder(self.of), None).await?;
        let current = index.root.as_deref().and_then(IndexName::parse);
        let used = BTreeSet::from_iter(root.pages.iter().map(|page| page.name.checksum));
        // A higher version is not from a failed attempt, but from commits that the metadata lost.
        let is_spare = |name: &IndexName| {
            name.version <= index.version + 1
                && Some(*name) != current
                && !used.contains(&name.checksum)
        };
        let names = texts.iter().filter_map(|text| IndexName::parse(text));
        Ok(names.filter(is_spare).map(Garbage::Index).collect())
    }
}
