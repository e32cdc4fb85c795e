//! Finds the tiers that only a removed branch has used. No cluster will ever delete them, because
//! no metadata has their topics.

use std::collections::BTreeSet;

use ottla_client::error::Outcome;
use ottla_protocol::types::TopicId;
use ottla_storage::archive::{IndexName, checksum, index_folder};
use ottla_store::owner::Branch;
use serde::Deserialize;

use super::purged::NEW_TOPIC_MS;
use super::{has_seen_all, is_removed, last_whole};
use crate::catalog::Catalog;

#[derive(Deserialize)]
struct Root {
    #[serde(default)]
    generation: u32,
}

pub(super) struct LostTiers {
    /// The topics that may lose their tier, or `None` for all.
    replaced: Option<BTreeSet<TopicId>>,
    /// The topics that a cluster of another branch had at its last backup.
    in_use: BTreeSet<TopicId>,
    /// The time of the owner's last backup that lists all its topics.
    known_ms: i64,
}

impl LostTiers {
    /// Returns `None` if the owner's topics are not known. Unless the user has named the branch,
    /// only the topics of its last backup count, because a restore may have missed later ones.
    pub(super) fn of(catalog: &Catalog, is_named: bool) -> Outcome<Option<LostTiers>> {
        let owner = catalog.owner().map_or(Branch::FIRST, |record| record.owner);
        let whole = last_whole(&catalog.on_branch(owner), i64::MAX)?;
        let Some(whole) = whole.filter(|it| it.existing.is_some() && has_seen_all(it)) else {
            return Ok(None);
        };
        let mut tiers = LostTiers {
            replaced: None,
            in_use: whole.existing.unwrap_or_default(),
            known_ms: whole.time_ms,
        };
        for other in catalog.branches()? {
            if other.branch() != catalog.branch() {
                let last = other.last_intact(i64::MAX)?;
                tiers.in_use.extend(last.topics.iter().map(|it| it.id));
                tiers.in_use.extend(last.existing.iter().flatten());
            }
        }
        if !is_named {
            let time_ms = catalog
                .stored_times(0..=i64::MAX)?
                .next_back()
                .transpose()?;
            let last = time_ms.map(|it| catalog.intact_manifest(it)).transpose()?;
            let mut last = last.flatten().unwrap_or_default();
            last.excluded.extend(last.topics.iter().map(|it| it.id));
            tiers.replaced = Some(last.excluded);
        }
        Ok(Some(tiers))
    }

    /// Deletes the partition's index if it is lost, and returns whether it is.
    pub(super) fn remove(
        &self,
        catalog: &Catalog,
        of: (TopicId, i32),
        dry_run: bool,
    ) -> Outcome<bool> {
        if self.in_use.contains(&of.0)
            || of.0.created_ms() >= Some(self.known_ms - NEW_TOPIC_MS)
            || self
                .replaced
                .as_ref()
                .is_some_and(|all| !all.contains(&of.0))
        {
            return Ok(false);
        }
        let folder = index_folder(of);
        let mut names = Vec::new();
        for text in catalog.store.list(&folder, None)? {
            let Some(name) = IndexName::parse(&text) else {
                return Ok(false);
            };
            if name.is_root && !is_lost(catalog, &format!("{folder}/{text}"), &name)? {
                return Ok(false);
            }
            names.push(name);
        }
        // No root may outlast its pages.
        names.sort_by_key(|name| !name.is_root);
        for name in names.iter().filter(|_| !dry_run) {
            catalog.store.delete(&format!("{folder}/{name}"))?;
        }
        Ok(!names.is_empty())
    }
}

/// A restore that attaches a tier writes a root in the owner's branch.
fn is_lost(catalog: &Catalog, path: &str, name: &IndexName) -> Outcome<bool> {
    let bytes = catalog.store.get(path, name.size_bytes)?;
    let bytes = bytes.filter(|bytes| checksum(bytes) == name.checksum);
    let root = bytes.and_then(|bytes| serde_json::from_slice::<Root>(&bytes).ok());
    let Some(branch) = root.map(|root| Branch::of_generation(root.generation)) else {
        return Ok(false);
    };
    Ok(branch == catalog.branch() || is_removed(&catalog.on_branch(branch))?)
}
