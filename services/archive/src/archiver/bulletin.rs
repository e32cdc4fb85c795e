//! The object through which the manifest writer tells the other brokers what to copy.
//!
//! It is replaced twice for each backup. If the store refuses that, each new version gets the next
//! number in a folder instead. Such a store deletes nothing either, so the numbers have no gaps,
//! and a reader finds the last one without listing them all.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ottla_client::error::Outcome;
use serde::{Deserialize, Serialize};

use super::PartitionId;
use super::coverage::Coverage;
use crate::catalog::Catalog;
use crate::format::SIZE_BYTES_MAX;

pub(super) const BACKUP_MARKER: &str = "keeper/bulletin.json";
const NUMBERED_FOLDER: &str = "keeper/bulletins";

/// The message from the manifest writer to the other brokers. A stale, lost or unreadable marker
/// delays a backup but cannot corrupt one.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct BackupMarker {
    pub(super) backup_ms: i64,
    /// The end offsets that the next backup is waiting for.
    pub(super) wanted: Vec<(PartitionId, i64)>,
    /// The partitions that the next backup needs in a new generation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) renewed: Vec<(PartitionId, u32)>,
    /// The last time at which the next backup was waiting for a first copy that had not stalled.
    #[serde(default)]
    pub(super) first_copy_ms: i64,
    #[serde(default)]
    pub(super) coverage: Option<Coverage>,
    /// The numbered versions up to this one are older.
    #[serde(default)]
    pub(super) after: u64,
}

impl BackupMarker {
    /// Reads the current marker, for a reader that has read none before.
    pub(super) fn read(catalog: &Catalog) -> Outcome<BackupMarker> {
        Bulletin::default().read(catalog, Duration::ZERO)
    }

    pub(super) fn encode(&self) -> Vec<Bytes> {
        let bytes = serde_json::to_vec(self).expect("numbers and ids always serialize to JSON");
        vec![bytes.into()]
    }

    fn at(catalog: &Catalog, path: &str) -> Outcome<BackupMarker> {
        let bytes = catalog.store.get(path, SIZE_BYTES_MAX)?;
        Ok(serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default())
    }
}

/// One broker's access to the marker.
#[derive(Default)]
pub(super) struct Bulletin {
    /// The highest number that is known to be taken.
    last: AtomicU64,
}

impl Bulletin {
    /// A marker whose backup is younger than `fresh` is taken as it is, which saves a request.
    pub(super) fn read(&self, catalog: &Catalog, fresh: Duration) -> Outcome<BackupMarker> {
        let plain = BackupMarker::at(catalog, &catalog.own_path(BACKUP_MARKER))?;
        let age_ms = ottla_platform::wall_ms().abs_diff(plain.backup_ms);
        let known = self.last.fetch_max(plain.after, Ordering::Relaxed);
        if known <= plain.after && Duration::from_millis(age_ms) < fresh {
            return Ok(plain);
        }
        let last = self.find_last(catalog)?;
        if last <= plain.after {
            return Ok(plain);
        }
        let numbered = BackupMarker::at(catalog, &path(catalog, last))?;
        // An earlier release writes no `after`.
        Ok(match numbered.backup_ms < plain.backup_ms {
            true => plain,
            false => numbered,
        })
    }

    pub(super) fn write(&self, catalog: &Catalog, marker: &BackupMarker) -> Outcome {
        let marker = BackupMarker {
            after: self.last.load(Ordering::Relaxed),
            ..marker.clone()
        };
        let store = &catalog.store;
        if !store.replace(&catalog.own_path(BACKUP_MARKER), marker.encode())? {
            let next = self.find_last(catalog)?.saturating_add(1);
            store.put(&path(catalog, next), marker.encode())?;
            self.last.fetch_max(next, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Doubles its steps until it has passed the end, and then halves them.
    fn find_last(&self, catalog: &Catalog) -> Outcome<u64> {
        let mut last = self.last.load(Ordering::Relaxed);
        let (mut step, mut is_rising) = (1u64, true);
        while step > 0 {
            let next = last.saturating_add(step);
            match next > last && catalog.store.get(&path(catalog, next), 1)?.is_some() {
                true => last = next,
                false => is_rising = false,
            }
            step = match is_rising {
                true => step.saturating_mul(2),
                false => step / 2,
            };
        }
        self.last.fetch_max(last, Ordering::Relaxed);
        Ok(last)
    }
}

fn path(catalog: &Catalog, number: u64) -> String {
    catalog.own_path(&format!("{NUMBERED_FOLDER}/{number:020}.json"))
}

#[cfg(test)]
mod tests {
    use ottla_store::fake::Fake;

    use super::*;

    #[test]
    fn every_version_reaches_the_readers_whether_or_not_the_store_replaces_objects() {
        let fake = Fake::immediate("gs://b/a");
        let catalog = Catalog::open_for(fake.store("broker"), "cluster").unwrap();
        let (writer, reader) = (Bulletin::default(), Bulletin::default());
        for version in 1..=60 {
            fake.lock().faults.is_write_once = version % 25 != 0;
            let marker = BackupMarker {
                backup_ms: version / 2,
                first_copy_ms: version,
                ..BackupMarker::default()
            };
            writer.write(&catalog, &marker).unwrap();
            let read = reader.read(&catalog, Duration::from_secs(1)).unwrap();
            assert_eq!(read.first_copy_ms, version);
            assert_eq!(BackupMarker::read(&catalog).unwrap().first_copy_ms, version);
        }
    }

    #[test]
    fn a_fresh_marker_costs_one_request() {
        let fake = Fake::immediate("s3://b/a");
        let catalog = Catalog::open_for(fake.store("broker"), "cluster").unwrap();
        let bulletin = Bulletin::default();
        let marker = BackupMarker {
            backup_ms: ottla_platform::wall_ms(),
            ..BackupMarker::default()
        };
        bulletin.write(&catalog, &marker).unwrap();
        fake.lock().requests.clear();
        bulletin.read(&catalog, Duration::from_secs(3600)).unwrap();
        assert_eq!(fake.lock().requests.len(), 1);
    }
}
