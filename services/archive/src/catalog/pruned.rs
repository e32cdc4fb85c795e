//! The record of which backups have been pruned. It is written before anything is deleted and
//! readers honor it, so an interrupted prune never leaves a backup that is listed but incomplete.

use std::collections::BTreeSet;

use ottla_client::error::Outcome;
use serde::{Deserialize, Serialize};

use super::{Catalog, damaged};
use crate::format::SIZE_BYTES_MAX;

const PATH: &str = "pruned.json";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pruned {
    /// Times before this one are pruned. It is the time of a backup, or 0, or the highest
    /// time if the branch has been removed.
    pub before_ms: i64,
    /// Earlier backups that are kept because each is the last backup of some topic or of the
    /// cluster-wide settings.
    pub except_ms: BTreeSet<i64>,
}

impl Pruned {
    pub fn keeps(&self, time_ms: i64) -> bool {
        time_ms >= self.before_ms || self.except_ms.contains(&time_ms)
    }
}

impl Catalog {
    pub fn pruned(&self) -> Outcome<Pruned> {
        let path = self.own_path(PATH);
        let Some(bytes) = self.store.get(&path, SIZE_BYTES_MAX)? else {
            return Ok(Pruned::default());
        };
        serde_json::from_slice(&bytes).map_err(|_| {
            damaged(&path, "is corrupt")
                .hint("remove that file, and run `ottla backup prune` again")
        })
    }

    pub(crate) fn put_pruned(&self, pruned: &Pruned) -> Outcome {
        let bytes = serde_json::to_vec(pruned).expect("numbers always serialize to JSON");
        Ok(self.store.put(&self.own_path(PATH), vec![bytes.into()])?)
    }
}
