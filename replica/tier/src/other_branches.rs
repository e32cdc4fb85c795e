//! Finds the objects that this cluster must not delete, because another branch needs them.
//!
//! The other side of a conflict may have tiered records that this log never had, and that no backup
//! has. Those objects stay until their branch is removed. So does each index that ends with such
//! records, and all that it lists, because a restore of that branch reads the whole log.

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_storage::archive::{IndexName, Name, REMOVED_BRANCHES_FOLDER, index_folder};
use ottla_store::owner::Branch;

use crate::forks::Forks;
use crate::index::{Page, Root};
use crate::{PartitionId, Tier, TierError};

/// What other branches need of one partition.
#[derive(Default)]
pub(crate) struct OtherBranches {
    /// It is `None` if the archive has no other branch.
    forks: Option<Forks>,
    removed: BTreeSet<Branch>,
    /// The names of the roots, pages and records objects that the kept indexes consist of.
    listed: BTreeSet<String>,
    /// The roots and pages of the removed branches.
    pub(crate) released: Vec<IndexName>,
}

impl OtherBranches {
    pub(crate) fn need_records(&self, name: &Name) -> bool {
        let is_foreign = self.forks.as_ref().is_some_and(|it| it.is_foreign(name));
        let is_removed = self
            .removed
            .contains(&Branch::of_generation(name.generation));
        is_foreign && !is_removed || self.listed.contains(&name.to_string())
    }

    pub(crate) fn need_index(&self, name: &str) -> bool {
        self.listed.contains(name)
    }
}

impl Tier {
    pub(crate) async fn other_branches(&self, of: PartitionId) -> Result<OtherBranches, TierError> {
        let own = self.standing().branch();
        let own = own.ok_or_else(|| TierError::superseded("this cluster may not write"))?;
        let mut others = OtherBranches::default();
        // A cluster leaves the first branch as soon as it knows of another one.
        if own.is_first() {
            return Ok(others);
        }
        let removed = self.list(REMOVED_BRANCHES_FOLDER, None).await?;
        let removed = removed.iter().filter_map(|it| it.parse().ok().map(Branch));
        others.removed = removed.collect();
        let texts = self.list(&index_folder(of), None).await?;
        let forks = self.forks(of, own).await?;
        let mut names = Vec::from_iter(texts.iter().filter_map(|text| IndexName::parse(text)));
        names.retain(|name| name.is_root);
        for name in names {
            let bytes = self.index_bytes(of, name).await?;
            let Ok(root) = Root::decode(&name, &bytes) else {
                continue;
            };
            let branch = Branch::of_generation(root.generation);
            if others.removed.contains(&branch) {
                others.released.push(name);
                others
                    .released
                    .extend(root.pages.iter().map(|page| page.name));
                continue;
            }
            let is_foreign = root.recent.iter().any(|it| forks.is_foreign(&it.name.name));
            if branch == own || !is_foreign {
                continue;
            }
            others.listed.insert(name.to_string());
            let mut entries = root.recent;
            for page in root.pages {
                if others.listed.insert(page.name.to_string()) {
                    let bytes = self.index_bytes(of, page.name).await?;
                    entries.extend(Page::decode(&page.name, &bytes).unwrap_or_default().entries);
                }
            }
            let live = entries.into_iter().filter(|entry| entry.end() > root.start);
            others
                .listed
                .extend(live.map(|entry| String::from(entry.name)));
        }
        others.forks = Some(forks);
        Ok(others)
    }

    /// Returns no bytes if the object is gone. It does not report that, because no log needs it.
    async fn index_bytes(&self, of: PartitionId, name: IndexName) -> Result<Bytes, TierError> {
        let path = format!("{}/{name}", index_folder(of));
        match self.get(&path, 0..name.size_bytes).await {
            Err(TierError::Damaged(_)) => Ok(Bytes::new()),
            other => other,
        }
    }
}
