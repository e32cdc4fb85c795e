//! The backups that have reported success, as their manifests describe them.

use std::collections::BTreeMap;

use serde_json::Value;

use super::reports::offsets_of;
use super::{CopyKind, Loss, Oracle, Side};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Archive {
    /// The archive of a cluster's brokers.
    Of(Side),
    /// A second archive of the east, which only the operator writes. It has no hold and is never
    /// pruned.
    Vault,
}

impl Archive {
    /// Returns the cluster whose records the archive has.
    pub(crate) fn side(self) -> Side {
        match self {
            Archive::Of(side) => side,
            Archive::Vault => Side::East,
        }
    }
}

/// How much of a partition a backup has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) end: i64,
    generation: i64,
}

#[derive(Clone, Debug)]
pub(crate) struct Backup {
    pub(crate) time_ms: i64,
    pub(crate) written_ms: i64,
    /// The producers' topics that this backup has itself, with the extent of each partition.
    pub(crate) topics: BTreeMap<&'static str, Vec<Extent>>,
    /// The topics that it has left out because their logs were truncated.
    pub(crate) truncated: Vec<&'static str>,
    /// Whether a restore of this backup has been read.
    pub(crate) is_restored: bool,
}

/// Returns the elements of a JSON array, or none if the field is absent.
pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

impl Oracle {
    /// Notes a manifest that is being written to an archive.
    pub(crate) fn note_manifest(&mut self, archive: Archive, json: &[u8], now_ms: i64) {
        let file: Value = serde_json::from_slice(json).expect("a manifest is JSON");
        let manifest = &file["manifest"];
        let time_ms = manifest["time_ms"].as_i64().expect("a backup has a time");
        let mut backup = Backup {
            time_ms,
            written_ms: now_ms,
            topics: BTreeMap::new(),
            truncated: Vec::new(),
            is_restored: false,
        };
        for listed in list(&manifest["topics"]) {
            let Some(topic) = self.find_topic(listed["name"].as_str().unwrap_or_default()) else {
                continue;
            };
            let extent = |partition: &Value| Extent {
                end: partition["end"].as_i64().unwrap_or(0),
                generation: partition["generation"].as_i64().unwrap_or(0),
            };
            if listed["until_ms"].as_i64() == Some(time_ms) {
                let extents = list(&listed["partitions"]).iter().map(extent);
                backup.topics.insert(topic.name, extents.collect());
            } else if list(&manifest["diverged"]).contains(&listed["id"]) {
                backup.truncated.push(topic.name);
            }
        }
        self.backups.entry((archive, time_ms)).or_insert(backup);
        if let Archive::Of(side) = archive {
            for missed in list(&manifest["missed"]) {
                self.note_loss(Loss {
                    side,
                    copy: CopyKind::Archive,
                    topic: missed["topic"].as_str().unwrap_or_default().to_owned(),
                    partition: missed["partition"].as_i64().unwrap_or(-1) as i32,
                    offsets: offsets_of(&missed["offsets"]),
                });
            }
        }
    }

    pub(crate) fn note_restored(&mut self, archive: Archive, time_ms: i64) {
        if let Some(backup) = self.backups.get_mut(&(archive, time_ms)) {
            backup.is_restored = true;
        }
    }

    /// Returns the backups that no prune may have removed, oldest first. They include the last one
    /// before the time from which the archive is kept.
    pub(crate) fn kept_backups(&self, archive: Archive, now_ms: i64) -> Vec<Backup> {
        let all = self.backups.range((archive, 0)..=(archive, i64::MAX));
        let all = Vec::from_iter(all.map(|(_, backup)| backup));
        let kept_from_ms = match archive {
            Archive::Of(side) => self.events.kept_from_ms(side, now_ms),
            Archive::Vault => None,
        };
        let first = all.iter().rposition(|it| Some(it.time_ms) <= kept_from_ms);
        let kept = all.into_iter().skip(first.unwrap_or(0));
        kept.cloned().collect()
    }

    /// Returns the time of the last backup of each generation of a topic, among `stored_ms`.
    /// Together these backups restore all that the archive has of the topic.
    pub(crate) fn last_of_generations(
        &self,
        side: Side,
        topic: &str,
        stored_ms: &[i64],
    ) -> Vec<i64> {
        let since_ms = match &self.events.failback_ms {
            Some(failback) if self.events.is_replaced(side, topic) => failback.end,
            _ => 0,
        };
        let mut last_ms = BTreeMap::new();
        for &time_ms in stored_ms.iter().filter(|time_ms| **time_ms >= since_ms) {
            let backup = self.backups.get(&(Archive::Of(side), time_ms));
            if let Some(extents) = backup.and_then(|backup| backup.topics.get(topic)) {
                let generations = Vec::from_iter(extents.iter().map(|it| it.generation));
                last_ms.insert(generations, time_ms);
            }
        }
        last_ms.into_values().collect()
    }
}
