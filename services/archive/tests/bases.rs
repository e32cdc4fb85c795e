//! Tests when a prune removes the generations that a base or a tier has superseded.

use std::ops::Range;

use ottla_archive::catalog::Catalog;
use ottla_archive::format::{Base, Draft, Manifest, PartitionOffsets, Piece, Topic};
use ottla_archive::prune::prune;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::{Offset, TopicId};
use ottla_storage::archive::index::{Entry, Root};
use ottla_storage::archive::{IndexName, checksum, folder, index_folder};
use ottla_store::Store;
use tempfile::TempDir;
use uuid::Uuid;

const OF: (TopicId, i32) = (TopicId(Uuid::from_u128(1)), 0);
const NOON_MS: i64 = 1_797_595_200_000;

struct Archive {
    _directory: TempDir,
    store: Store,
    catalog: Catalog,
}

/// Returns a backup at `second` of offsets 0 to 9. Generation N begins at second N.
fn backup(second: i64, generation: u32) -> Manifest {
    let time_ms = NOON_MS + 1000 * second;
    let base_ms = NOON_MS + 1000 * i64::from(generation);
    let marks = PartitionOffsets {
        end: 10,
        generation,
        base: Base {
            time_ms: base_ms,
            replaces_ms: if generation > 0 { base_ms - 1000 } else { 0 },
            ..Base::default()
        },
        ..PartitionOffsets::default()
    };
    let topic = Topic {
        id: OF.0,
        name: "t".to_owned(),
        since_ms: time_ms,
        until_ms: time_ms,
        partitions: vec![marks],
    };
    Manifest {
        time_ms,
        topics: vec![topic],
        ..Manifest::default()
    }
}

fn path(name: &str) -> String {
    format!("{}/{name}", folder(OF))
}

impl Archive {
    fn new() -> Archive {
        let directory = TempDir::new().unwrap();
        let store = Store::open(directory.path().to_str().unwrap(), &[]).unwrap();
        Archive {
            catalog: Catalog::open_for(store.clone(), "cluster").unwrap(),
            _directory: directory,
            store,
        }
    }

    fn put(&self, generation: u32, offsets: Range<i64>) -> String {
        let mut draft = Draft::default();
        for offset in offsets {
            let mut batch = BatchBuilder::new().base_offset(Offset(offset));
            batch.append(NOON_MS, None, Some(b"value"), &[]);
            draft.push(&Piece {
                offsets: offset..offset + 1,
                batches: batch.build().unwrap().freeze(),
                ..Piece::default()
            });
        }
        let (name, chunks) = draft.seal(OF, generation).unwrap();
        let name = name.to_string();
        self.store.put(&path(&name), chunks).unwrap();
        name
    }

    /// Writes a base and its backup. Returns the name of its object.
    fn base(&self, generation: u32) -> String {
        let name = self.put(generation, 0..10);
        let manifest = backup(generation.into(), generation);
        self.catalog.publish(manifest).unwrap();
        name
    }

    fn has(&self, name: &str) -> bool {
        self.store.get(&path(name), 1).unwrap().is_some()
    }

    /// Prunes the times before `second`. Returns the seconds of the kept backups.
    fn prune(&self, second: i64) -> Vec<i64> {
        prune(&self.catalog, NOON_MS + 1000 * second, false).unwrap();
        let times = self.catalog.times(0..=i64::MAX).unwrap();
        times.map(|it| (it.unwrap() - NOON_MS) / 1000).collect()
    }
}

#[test]
fn the_backup_before_a_damaged_or_missing_base_stays_until_a_sound_base_replaces_it() {
    let archive = Archive::new();
    let names = [0, 1, 2].map(|generation| archive.base(generation));
    let damaged = path(&names[1]);
    archive.store.put(&damaged, vec!["x".into()]).unwrap();
    archive.store.delete(&path(&names[2])).unwrap();
    assert_eq!(archive.prune(1), [0, 1, 2]);
    assert!(archive.has(&names[1].replace(".records", ".damaged")));
    assert_eq!(archive.prune(2), [0, 1, 2]);
    assert!(archive.has(&names[0]));

    let sound = archive.base(3);
    assert_eq!(archive.prune(2), [0, 1, 2, 3]);
    assert_eq!(archive.prune(3), [3]);
    assert_eq!(archive.store.list(&folder(OF), None).unwrap(), [sound]);
}

#[test]
fn a_backup_that_overtook_a_base_keeps_its_generation_or_is_refused() {
    for is_published_first in [true, false] {
        let archive = Archive::new();
        let old = archive.base(0);
        if is_published_first {
            archive.catalog.publish(backup(2, 0)).unwrap();
        }
        archive.base(1);
        assert!(!archive.prune(1).contains(&0));
        assert_eq!(archive.has(&old), is_published_first);
        if !is_published_first {
            let error = archive.catalog.publish(backup(2, 0)).unwrap_err();
            assert!(error.what.starts_with("a base replaced objects"));
        }
    }
}

#[test]
fn a_tier_keeps_only_the_listed_objects_of_a_generation_that_it_has_left() {
    for (generation, keeps_unlisted) in [(0, true), (1, false)] {
        let archive = Archive::new();
        let unlisted = archive.base(0);
        let listed = archive.put(0, 0..5);
        let entry = Entry {
            name: listed.clone().try_into().unwrap(),
            from: 0,
            skipped_bytes: 0,
            largest_timestamp: NOON_MS,
            youngest_ms: NOON_MS,
            appended_ms: -1,
            aborted: Vec::new(),
        };
        let root = Root {
            generation,
            recent: vec![entry],
            ..Root::default()
        };
        let root = serde_json::to_string(&root).unwrap();
        let name = IndexName {
            version: 1,
            from: 0,
            size_bytes: root.len() as u64,
            checksum: checksum(root.as_bytes()),
            is_root: true,
        };
        let root_path = format!("{}/{name}", index_folder(OF));
        archive.store.put(&root_path, vec![root.into()]).unwrap();
        archive.base(1);
        assert_eq!(archive.prune(1), [1]);
        assert!(archive.has(&listed));
        assert_eq!(archive.has(&unlisted), keeps_unlisted);
    }
}
