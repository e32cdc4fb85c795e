//! The objects that a prune must leave although no backup needs them: those of a tiered log.

use std::collections::BTreeSet;

use ottla_client::error::Outcome;
use ottla_protocol::types::TopicId;
use ottla_storage::archive::index::{Entry, Page, Root};
use ottla_storage::archive::{IndexName, checksum, index_folder};
use ottla_store::owner::Branch;
use serde::de::DeserializeOwned;

use crate::catalog::Catalog;
use crate::format::{Kind, Name};

pub(super) struct InUse {
    /// The lowest start of any root in the store. Only the cluster knows which root is committed.
    /// An upload that no root lists yet also ends above this offset.
    log_from: Option<i64>,
    /// `None` if an index could not be read, so that any object may be part of the log.
    superseded: Option<Superseded>,
}

/// The generations that the tier has left. It needs only those of their objects that it lists.
struct Superseded {
    below: u32,
    listed: BTreeSet<String>,
}

impl InUse {
    /// Call it after listing the objects: a tier writes its first root before its first object.
    pub(super) fn read(catalog: &Catalog, of: (TopicId, i32)) -> Outcome<InUse> {
        let index = without_other_branches(catalog, of)?;
        let start = |text: &String| match IndexName::parse(text) {
            Some(name) => name.is_root.then_some(name.from),
            // A later version may name its roots differently.
            None => text.ends_with(".root").then_some(0),
        };
        Ok(InUse {
            log_from: index.iter().filter_map(start).min(),
            superseded: Superseded::read(catalog, of, &index)?,
        })
    }

    /// The backups' generation does not count, because a tier keeps its objects when backups begin
    /// a new one.
    pub(super) fn has(&self, name: &Name) -> bool {
        let is_in_log = self.log_from.is_some_and(|from| name.offsets.end > from);
        let is_superseded = self.superseded.as_ref().is_some_and(|it| it.has(name));
        name.kind != Kind::Removed && is_in_log && !is_superseded
    }
}

impl Superseded {
    fn read(
        catalog: &Catalog,
        of: (TopicId, i32),
        index: &[String],
    ) -> Outcome<Option<Superseded>> {
        let mut below = u32::MAX;
        let mut listed = BTreeSet::new();
        let mut pages = BTreeSet::new();
        let name_of = |entry: Entry| String::from(entry.name);
        for text in index.iter().filter(|text| text.ends_with(".root")) {
            let root: Option<Root> = read_index(catalog, of, text)?;
            let Some(root) = root.filter(|it| it.generation > 0) else {
                return Ok(None);
            };
            below = below.min(root.generation);
            listed.extend(root.recent.into_iter().map(name_of));
            pages.extend(root.pages.into_iter().map(|it| it.name.to_string()));
        }
        for text in pages {
            let Some(page) = read_index::<Page>(catalog, of, &text)? else {
                return Ok(None);
            };
            listed.extend(page.entries.into_iter().map(name_of));
        }
        Ok(Some(Superseded { below, listed }))
    }

    /// The note of a damaged object stays, because the index may list that object.
    fn has(&self, name: &Name) -> bool {
        name.generation < self.below
            && name.size_bytes().is_some()
            && !self.listed.contains(&name.to_string())
    }
}

/// Lists the index. Once the owner has a root, those of other branches do not count: they may stay
/// for long, and list none of its objects.
fn without_other_branches(catalog: &Catalog, of: (TopicId, i32)) -> Outcome<Vec<String>> {
    let mut index = catalog.store.list(&index_folder(of), None)?;
    let own = catalog.branch();
    if own.is_first() || catalog.owner().map(|it| it.owner) != Some(own) {
        return Ok(index);
    }
    let mut has_own = false;
    let mut others = BTreeSet::new();
    for text in index.iter().filter(|text| text.ends_with(".root")) {
        match read_index::<Root>(catalog, of, text)? {
            Some(root) if Branch::of_generation(root.generation) == own => has_own = true,
            Some(_) => others.extend([text.clone()]),
            None => {}
        }
    }
    index.retain(|text| !(has_own && others.contains(text)));
    Ok(index)
}

/// Returns `None` if the root or page is gone, damaged, or of a later version.
fn read_index<T: DeserializeOwned>(
    catalog: &Catalog,
    of: (TopicId, i32),
    text: &str,
) -> Outcome<Option<T>> {
    let Some(name) = IndexName::parse(text) else {
        return Ok(None);
    };
    let path = format!("{}/{name}", index_folder(of));
    let bytes = catalog.store.get(&path, name.size_bytes)?;
    let bytes = bytes.filter(|bytes| checksum(bytes) == name.checksum);
    Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}
