//! Tests an archive that is also a tier: what a prune leaves, and readers whose objects are
//! replaced after they have listed them.

use std::ops::Range;
use std::sync::Once;

use ottla_archive::backup::Goal;
use ottla_archive::catalog::{Catalog, Part};
use ottla_archive::format::{Draft, Kind, Manifest, Name, PartitionOffsets, Piece, Topic};
use ottla_archive::prune::prune;
use ottla_archive::settings::Settings;
use ottla_archive::verify::verify;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::{Offset, TopicId};
use ottla_storage::archive::{IndexName, checksum, folder, index_folder};
use ottla_store::Store;
use tempfile::TempDir;
use uuid::Uuid;

const ID: TopicId = TopicId(Uuid::from_u128(1));
const NOON_MS: i64 = 1_797_595_200_000;

struct Archive {
    directory: TempDir,
    store: Store,
    catalog: Catalog,
}

fn piece(offset: i64) -> Piece {
    let mut batch = BatchBuilder::new().base_offset(Offset(offset));
    batch.append(NOON_MS, None, Some(&offset.to_be_bytes()), &[]);
    Piece {
        offsets: offset..offset + 1,
        batches: batch.build().unwrap().freeze(),
        ..Piece::default()
    }
}

fn topic(time_ms: i64, offsets: Range<i64>) -> Topic {
    let marks = PartitionOffsets {
        start: offsets.start,
        end: offsets.end,
        ..PartitionOffsets::default()
    };
    Topic {
        id: ID,
        name: "t".to_owned(),
        since_ms: time_ms,
        until_ms: time_ms,
        partitions: vec![marks; 2],
    }
}

impl Archive {
    /// Creates an archive with one backup. Both partitions have offsets 0 to 39 in four objects.
    fn new() -> Archive {
        let directory = TempDir::new().unwrap();
        let store = Store::open(directory.path().to_str().unwrap(), &[]).unwrap();
        let archive = Archive {
            catalog: Catalog::open_for(store.clone(), "cluster").unwrap(),
            directory,
            store,
        };
        for from in [0, 10, 20, 30] {
            archive.put(0, from..from + 10);
            archive.put(1, from..from + 10);
        }
        archive.back_up(NOON_MS, Some(0..40));
        archive
    }

    fn put(&self, partition: i32, offsets: Range<i64>) -> String {
        let mut draft = Draft::default();
        offsets.for_each(|offset| draft.push(&piece(offset)));
        let (name, chunks) = draft.seal((ID, partition), 0).unwrap();
        let path = format!("{}/{name}", folder((ID, partition)));
        self.store.put(&path, chunks).unwrap();
        path
    }

    /// Writes a backup of the whole cluster. Without offsets, it no longer has the topic.
    fn back_up(&self, time_ms: i64, offsets: Option<Range<i64>>) {
        let manifest = Manifest {
            time_ms,
            topics: Vec::from_iter(offsets.map(|offsets| topic(time_ms, offsets))),
            settings: Settings {
                is_whole: true,
                ..Settings::default()
            },
            ..Manifest::default()
        };
        self.catalog.publish(manifest).unwrap();
    }

    /// Writes a backup of the whole cluster, which has these topics and archives none of them.
    fn back_up_without(&self, time_ms: i64, existing: &[TopicId]) {
        let manifest = Manifest {
            time_ms,
            existing: Some(existing.iter().copied().collect()),
            excluded: existing.iter().copied().collect(),
            settings: Settings {
                is_whole: true,
                ..Settings::default()
            },
            ..Manifest::default()
        };
        self.catalog.publish(manifest).unwrap();
    }

    fn put_root(&self, version: u64, from: i64) -> String {
        let name = IndexName {
            version,
            from,
            size_bytes: 2,
            checksum: checksum(b"{}"),
            is_root: true,
        };
        let path = format!("{}/{name}", index_folder((ID, 0)));
        self.store.put(&path, vec!["{}".into()]).unwrap();
        path
    }

    fn objects(&self, partition: i32) -> Vec<Name> {
        let texts = self.store.list(&folder((ID, partition)), None).unwrap();
        let names = texts.iter().filter_map(|text| Name::parse(text));
        names.filter(|name| name.size_bytes().is_some()).collect()
    }

    /// Replaces all objects of a partition, as a merge does. Returns the new paths.
    fn replace(&self, partition: i32, borders: &[i64]) -> Vec<String> {
        let old = self.objects(partition);
        let new = borders
            .windows(2)
            .map(|it| self.put(partition, it[0]..it[1]));
        let new = Vec::from_iter(new);
        for name in old {
            let path = format!("{}/{name}", folder((ID, partition)));
            self.store.delete(&path).unwrap();
        }
        new
    }

    /// Prunes all but the last backup. Returns the first offsets of each partition's objects.
    fn prune(&self) -> [Vec<i64>; 2] {
        let announced = prune(&self.catalog, i64::MAX, true).unwrap().objects;
        let removed = prune(&self.catalog, i64::MAX, false).unwrap().objects;
        assert_eq!(announced, removed);
        let starts = |names: Vec<Name>| names.iter().map(|name| name.offsets.start).collect();
        [0, 1].map(|partition| starts(self.objects(partition)))
    }
}

#[test]
fn a_prune_leaves_what_any_root_or_a_kept_backup_needs() {
    let archive = Archive::new();
    let committed = archive.put_root(1, 15);
    archive.put_root(2, 40);
    archive.back_up(NOON_MS + 1, Some(30..40));
    assert_eq!(archive.prune(), [vec![10, 20, 30], vec![30]]);
    archive.store.delete(&committed).unwrap();
    assert_eq!(archive.prune(), [vec![30], vec![30]]);
    let report = verify(&archive.catalog, &|_| true, &|_, _| {}).unwrap();
    assert!(report.findings.is_empty());
}

#[test]
fn verify_finds_a_hole_between_two_kept_backups_that_no_manifest_names() {
    let archive = Archive::new();
    archive.back_up(NOON_MS + 1, Some(20..40));
    let note = Name {
        generation: 0,
        offsets: 40..45,
        kind: Kind::Removed,
    };
    for partition in [0, 1] {
        let path = format!("{}/{note}", folder((ID, partition)));
        archive.store.put(&path, Vec::new()).unwrap();
        archive.put(partition, 45..50);
    }
    archive.back_up(NOON_MS + 2, Some(45..50));
    let verified_after_prune = |from_ms| {
        prune(&archive.catalog, from_ms, false).unwrap();
        verify(&archive.catalog, &|_| true, &|_, _| {}).unwrap()
    };
    let report = verified_after_prune(NOON_MS + 1);
    assert_eq!(
        report.check("a").unwrap_err().what,
        "a has missed records in 2 places"
    );
    assert_eq!(report.findings[0].place, Some(("t".to_owned(), 0, 40..45)));
    verified_after_prune(NOON_MS + 2).check("a").unwrap();
}

#[test]
fn a_lost_object_is_damage_only_while_a_kept_time_needs_it() {
    let archive = Archive::new();
    archive.back_up(NOON_MS + 1, Some(10..40));
    archive.back_up(NOON_MS + 2, Some(30..40));
    for name in [0, 2].map(|at| archive.objects(0).remove(at)) {
        let path = format!("{}/{name}", folder((ID, 0)));
        archive.store.delete(&path).unwrap();
    }
    let lost_after_prune = |from_ms| {
        prune(&archive.catalog, from_ms, false).unwrap();
        let report = verify(&archive.catalog, &|_| true, &|_, _| {}).unwrap();
        Vec::from_iter(
            report
                .findings
                .into_iter()
                .map(|it| it.place.unwrap().2.start),
        )
    };
    assert_eq!(lost_after_prune(NOON_MS), [0, 20]);
    assert_eq!(lost_after_prune(NOON_MS + 1), [20]);
    assert!(lost_after_prune(NOON_MS + 2).is_empty());
}

#[test]
fn a_topic_without_backups_keeps_its_tier() {
    let archive = Archive::new();
    let root = archive.put_root(1, 20);
    archive.back_up(NOON_MS + 1, None);
    assert_eq!(archive.prune(), [vec![20, 30], vec![]]);
    assert!(!archive.catalog.has_backup_of(ID).unwrap());

    assert!(archive.store.get(&root, 1).unwrap().is_some());
    archive.store.delete(&root).unwrap();
    assert!(archive.prune().iter().all(Vec::is_empty));
    for top in ["topics", "tier"] {
        let folder = archive.directory.path().join(top);
        assert_eq!(folder.read_dir().unwrap().count(), 0, "{top}");
    }
}

#[test]
fn the_objects_beyond_a_topics_last_backup_go_once_it_is_purged_and_has_no_tier() {
    let archive = Archive::new();
    archive.put(0, 40..50);
    archive.put(1, 40..50);
    // This partition was added after the last backup.
    archive.put(2, 0..10);
    let root = archive.put_root(1, 40);
    // No manifest lists the topic after these prunes, but it may be archived again.
    for time_ms in NOON_MS + 1..NOON_MS + 4 {
        archive.back_up_without(time_ms, &[ID]);
        assert_eq!(archive.prune(), [vec![40], vec![40]]);
    }
    archive.back_up(NOON_MS + 4, None);
    assert_eq!(archive.prune(), [vec![40], vec![40]]);

    // A backup that is as old as the oldest kept time may still be running.
    archive.back_up_without(NOON_MS + 5, &[]);
    prune(&archive.catalog, NOON_MS + 4, false).unwrap();
    assert_eq!(archive.objects(2).len(), 1);
    assert_eq!(archive.prune(), [vec![40], vec![]]);
    assert!(archive.objects(2).is_empty());
    archive.store.delete(&root).unwrap();
    assert!(archive.prune().iter().all(Vec::is_empty));
}

#[test]
fn a_deleted_topic_keeps_its_last_backup_until_it_is_purged() {
    let archive = Archive::new();
    let deleted = Manifest {
        time_ms: NOON_MS + 1,
        existing: Some([ID].into()),
        settings: Settings {
            is_whole: true,
            ..Settings::default()
        },
        ..Manifest::default()
    };
    archive.catalog.publish(deleted).unwrap();
    assert_eq!(archive.prune(), [[0, 10, 20, 30]; 2]);
    assert!(archive.catalog.has_backup_of(ID).unwrap());

    archive.back_up_without(NOON_MS + 2, &[]);
    assert!(archive.prune().iter().all(Vec::is_empty));
    assert!(!archive.catalog.has_backup_of(ID).unwrap());
}

#[test]
fn a_backup_is_not_published_if_the_one_that_it_continues_was_pruned() {
    let archive = Archive::new();
    archive.back_up_without(NOON_MS + 1, &[ID]);
    let mut goal = Goal::default();
    goal.manifest.time_ms = NOON_MS + 2;
    goal.manifest.topics.push(topic(NOON_MS + 2, 0..40));
    assert!(goal.unreached(&archive.catalog).unwrap().is_empty());

    assert!(archive.prune().iter().all(Vec::is_empty));
    let error = archive.catalog.publish(goal.manifest).unwrap_err();
    assert!(
        error
            .what
            .starts_with("the earlier backups of t were pruned")
    );
    assert!(!archive.catalog.has_backup_of(ID).unwrap());
}

#[test]
fn the_first_copy_of_a_topic_that_is_newer_than_the_backups_stays() {
    let archive = Archive::new();
    let version_7 = 7 << 76;
    let id = TopicId(Uuid::from_u128(((NOON_MS as u128) << 80) | version_7));
    let mut draft = Draft::default();
    draft.push(&piece(0));
    let (name, chunks) = draft.seal((id, 0), 0).unwrap();
    let path = format!("{}/{name}", folder((id, 0)));
    archive.store.put(&path, chunks).unwrap();
    for (time_ms, is_kept) in [(NOON_MS + 1, true), (NOON_MS + 60_000, false)] {
        archive.back_up_without(time_ms, &[]);
        archive.prune();
        assert_eq!(archive.store.get(&path, 1).unwrap().is_some(), is_kept);
    }
}

#[test]
fn a_reader_follows_an_object_to_its_replacements() {
    let archive = Archive::new();
    let parts = archive.catalog.parts(&topic(NOON_MS, 0..40), 0).unwrap();
    let Part::Object(second) = &parts[1] else {
        panic!("{parts:?}");
    };
    let expected = Vec::from_iter((10..20).map(piece));
    let mut paths = Vec::new();
    for borders in [&[0, 40][..], &[0, 13, 17, 40]] {
        paths = archive.replace(0, borders);
        assert_eq!(archive.catalog.read(second).unwrap(), expected);
        let outline = archive.catalog.outline(second).unwrap();
        assert!(outline.iter().map(|it| it.offsets.start).eq(10..20));
    }
    archive.store.delete(&paths[1]).unwrap();
    let error = archive.catalog.read(second).unwrap_err();
    assert_eq!(error.what, format!("{} is missing", second.path()));
}

#[test]
fn verify_reads_the_objects_that_replace_those_it_has_listed() {
    for is_damaged in [false, true] {
        let archive = Archive::new();
        let once = Once::new();
        // Both partitions are listed before the first one is read.
        let merge = |_: u64, _: u64| {
            once.call_once(|| {
                let merged = archive.replace(1, &[0, 40]).remove(0);
                if is_damaged {
                    archive.store.put(&merged, vec!["x".into()]).unwrap();
                }
            });
        };
        let report = verify(&archive.catalog, &|_| true, &merge).unwrap();
        let places = Vec::from_iter(report.findings.into_iter().filter_map(|it| it.place));
        let expected = is_damaged.then(|| ("t".to_owned(), 1, 0..40));
        assert_eq!(places, Vec::from_iter(expected));
        assert_eq!(report.objects, 5);
        let names = archive.store.list(&folder((ID, 1)), None).unwrap();
        assert_eq!(names.len(), 1 + usize::from(is_damaged), "{names:?}");
    }
}

#[test]
fn a_write_succeeds_while_deletions_remove_its_folder() {
    let archive = Archive::new();
    std::thread::scope(|scope| {
        for name in ["a", "b"] {
            let (store, path) = (&archive.store, format!("tier/id/0/{name}"));
            scope.spawn(move || {
                for _ in 0..100 {
                    store.put(&path, vec!["x".into()]).unwrap();
                    assert!(store.get(&path, 1).unwrap().is_some());
                    store.delete(&path).unwrap();
                }
            });
        }
    });
}

#[test]
fn a_backup_survives_a_concurrent_later_backup_of_other_topics() {
    let archive = &Archive::new();
    for time_ms in (NOON_MS + 1..).step_by(2).take(30) {
        std::thread::scope(|scope| {
            scope.spawn(move || archive.back_up(time_ms, Some(0..40)));
            scope.spawn(move || archive.back_up(time_ms + 1, None));
        });
        let newest = archive.catalog.newest().unwrap();
        assert_eq!(newest.topics[0].until_ms, time_ms);
    }
}
