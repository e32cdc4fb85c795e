//! The objects that a prune must leave although no backup needs them: those of a tiered log.

use ottla_client::error::Outcome;
use ottla_protocol::types::TopicId;
use ottla_storage::archive::{IndexName, index_folder};

use crate::catalog::Catalog;
use crate::format::{Kind, Name};

pub(super) struct InUse {
    /// The lowest start of any root in the store. Only the cluster knows which root is committed.
    /// An upload that no root lists yet also ends above this offset.
    log_from: Option<i64>,
}

impl InUse {
    /// Call it after listing the objects: a tier writes its first root before its first object.
    pub(super) fn read(catalog: &Catalog, of: (TopicId, i32)) -> Outcome<InUse> {
        let index = catalog.store.list(&index_folder(of), None)?;
        let start = |text: &String| match IndexName::parse(text) {
            Some(name) => name.is_root.then_some(name.from),
            // A later version may name its roots differently.
            None => text.ends_with(".root").then_some(0),
        };
        Ok(InUse {
            log_from: index.iter().filter_map(start).min(),
        })
    }

    /// The generation does not count, because a tier keeps its own when backups begin a new one.
    pub(super) fn has(&self, name: &Name) -> bool {
        let is_in_log = self.log_from.is_some_and(|from| name.offsets.end > from);
        name.kind != Kind::Removed && is_in_log
    }
}
