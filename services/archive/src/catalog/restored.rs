//! The notes that a branch's last backup was wholly restored.
//!
//! A note alone proves nothing, because the restore may have been a drill, or its cluster may be
//! lost too. It counts once a backup of another branch has the restored topics.

use std::collections::BTreeSet;

use ottla_client::error::Outcome;
use ottla_protocol::types::TopicId;
use serde::{Deserialize, Serialize};

use super::Catalog;
use crate::format::{Manifest, SIZE_BYTES_MAX};

const FOLDER: &str = "restored";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Restored {
    /// The time of the backup.
    pub(crate) backup_ms: i64,
    pub(crate) finished_ms: i64,
    /// The ids that the topics have in the cluster into which they were restored.
    pub(crate) topics: BTreeSet<TopicId>,
}

impl Restored {
    /// Returns whether a backup has all restored topics that its cluster still wants backed up.
    fn is_in(&self, later: &Manifest) -> bool {
        let topics = later.topics.iter();
        let topics = topics.filter(|topic| topic.until_ms > self.finished_ms);
        let mut saved = BTreeSet::from_iter(topics.map(|topic| topic.id));
        // A tier without backups is restored from the branch that has continued it.
        if later.time_ms > self.finished_ms {
            saved.extend(later.settings.tiers.values().map(|it| TopicId(it.id)));
        }
        let is_gone = |id: &TopicId| later.existing.as_ref().is_some_and(|all| !all.contains(id));
        let is_settled =
            |id: &TopicId| saved.contains(id) || later.excluded.contains(id) || is_gone(id);
        !saved.is_disjoint(&self.topics) && self.topics.iter().all(is_settled)
    }
}

impl Catalog {
    pub(crate) fn put_restored(&self, note: &Restored) -> Outcome {
        let bytes = serde_json::to_vec(note).expect("numbers and ids always serialize to JSON");
        let path = format!("{FOLDER}/{}-{}.json", note.backup_ms, note.finished_ms);
        Ok(self.store.put(&self.own_path(&path), vec![bytes.into()])?)
    }

    /// Returns whether this branch's backup `last` was wholly restored into the cluster that has
    /// made the backup `later`.
    pub(crate) fn was_restored(&self, last: &Manifest, later: &Manifest) -> Outcome<bool> {
        let folder = self.own_path(FOLDER);
        let prefix = format!("{}-", last.time_ms);
        let names = self.store.list(&folder, None)?;
        for name in names.iter().filter(|name| name.starts_with(&prefix)) {
            let bytes = self
                .store
                .get(&format!("{folder}/{name}"), SIZE_BYTES_MAX)?;
            let note = serde_json::from_slice::<Restored>(&bytes.unwrap_or_default());
            if note.is_ok_and(|note| note.is_in(later)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
