//! Tests backups of a compacted topic whose offsets a second writer has stored again.

use std::ops::Range;

use ottla_archive::as_of::Archived;
use ottla_archive::catalog::{Catalog, Part};
use ottla_archive::format::{Draft, Manifest, PartitionOffsets, Piece, Topic, batches};
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::{Offset, TopicId};
use ottla_storage::archive::folder;
use ottla_storage::log::{AppendTimeMetadata, Span, WindowBound};
use ottla_store::Store;
use ottla_store::fake::Fake;
use uuid::Uuid;

const OF: (TopicId, i32) = (TopicId(Uuid::from_u128(1)), 0);
/// Offset N is appended N ms after this time.
const NOON_MS: i64 = 1_797_595_200_000;

struct Archive {
    store: Store,
    catalog: Catalog,
}

impl Archive {
    fn new() -> Archive {
        let store = Fake::immediate("/archive").store("test");
        let catalog = Catalog::open_for(store.clone(), "cluster").unwrap();
        Archive { store, catalog }
    }

    /// Stores a copy of a log that has only the last of its records below `compacted_to`.
    fn put(&self, offsets: Range<i64>, compacted_to: i64) -> String {
        let mut metadata = AppendTimeMetadata::default();
        if offsets.start < compacted_to {
            metadata.compaction = WindowBound {
                below: Offset(compacted_to),
                cut: Offset(compacted_to),
                time_ms: Some(NOON_MS + compacted_to - 1),
            };
        }
        let mut bytes = Vec::new();
        for offset in offsets.start.max(compacted_to - 1)..offsets.end {
            let mut batch = BatchBuilder::new().base_offset(Offset(offset));
            batch.append(NOON_MS + offset, Some(b"key"), Some(b"value"), &[]);
            bytes.extend_from_slice(batch.build().unwrap().bytes());
            metadata.spans.push(Span {
                from: Offset(offset),
                end: Offset(offset + 1),
                time_ms: NOON_MS + offset,
            });
        }
        let mut draft = Draft::default();
        draft.push(&Piece {
            offsets,
            append_metadata: Some(metadata),
            batches: bytes.into(),
            ..Piece::default()
        });
        let (name, chunks) = draft.seal(OF, 0).unwrap();
        let path = format!("{}/{name}", folder(OF));
        self.store.put(&path, chunks).unwrap();
        path
    }

    /// Publishes a backup of `offsets`, at the time of the last one's append.
    fn back_up(&self, offsets: Range<i64>) {
        let time_ms = NOON_MS + offsets.end - 1;
        let topic = Topic {
            id: OF.0,
            name: "people".to_owned(),
            since_ms: time_ms,
            until_ms: time_ms,
            partitions: vec![PartitionOffsets {
                start: offsets.start,
                end: offsets.end,
                ..PartitionOffsets::default()
            }],
        };
        let manifest = Manifest {
            time_ms,
            topics: vec![topic],
            ..Manifest::default()
        };
        self.catalog.publish(manifest).unwrap();
    }

    /// Returns the offsets that a restore of the backup up to `end` reads, or its first flaw.
    fn restore(&self, end: i64) -> Result<Vec<i64>, String> {
        let archived = Archived::open(self.catalog.clone()).unwrap();
        let cut = archived.cut(OF.0, NOON_MS + end - 1).unwrap();
        if let Some((_, flaw)) = cut.flaws.first() {
            return Err(flaw.clone());
        }
        let mut offsets = Vec::new();
        for part in self.catalog.parts(&cut.topic, 0).unwrap() {
            let Part::Object(object) = part else {
                panic!("{part:?}");
            };
            for piece in self.catalog.read(&object).unwrap() {
                offsets.extend(batches(&piece.batches).map(|batch| batch.last_offset().0));
            }
        }
        offsets.retain(|offset| (cut.bases[0].start..cut.bases[0].end).contains(offset));
        Ok(offsets)
    }
}

#[test]
fn a_later_copy_of_the_compacted_log_does_not_hide_the_records_of_earlier_backups() {
    // The later copy begins with the log, or at an old end of the archive.
    for later in [0..47, 0..40, 0..20, 7..47, 7..36] {
        let archive = Archive::new();
        for offsets in [0..7, 7..36, 36..40] {
            archive.put(offsets.clone(), 0);
            archive.back_up(0..offsets.end);
        }
        archive.put(later.clone(), 40);
        archive.put(later.end.max(40)..54, 40);
        archive.back_up(0..54);
        for end in [7, 36, 40, 54] {
            let expected = Ok(Vec::from_iter(0..end));
            assert_eq!(archive.restore(end), expected, "{later:?}");
        }
    }
}

#[test]
fn the_earlier_copy_is_read_although_its_objects_below_the_log_start_are_gone() {
    let archive = Archive::new();
    archive.put(7..36, 0);
    archive.back_up(7..36);
    archive.put(36..40, 0);
    archive.put(0..47, 40);
    assert_eq!(archive.restore(36), Ok(Vec::from_iter(7..36)));
}

#[test]
fn a_backup_restores_although_only_the_later_copy_has_the_compacted_offsets_after_its_end() {
    for later in [0..47, 7..47, 7..36] {
        let archive = Archive::new();
        for offsets in [0..7, 7..36] {
            archive.put(offsets.clone(), 0);
            archive.back_up(0..offsets.end);
        }
        archive.put(later.clone(), 40);
        archive.put(later.end..54, 40);
        archive.back_up(0..54);
        for end in [7, 36] {
            let expected = Ok(Vec::from_iter(0..end));
            assert_eq!(archive.restore(end), expected, "{later:?}");
        }
        let last = Vec::from_iter((0..later.start).chain(39..54));
        assert_eq!(archive.restore(54), Ok(last), "{later:?}");
    }
}

/// The missing offsets may have had tombstones for the earlier copy's records.
#[test]
fn an_earlier_copy_that_lacks_some_compacted_offsets_is_not_mixed_with_the_later_one() {
    for lost in [1, 2] {
        let archive = Archive::new();
        let paths = [0..7, 7..36, 36..40].map(|offsets| archive.put(offsets, 0));
        archive.back_up(0..38);
        archive.store.delete(&paths[lost]).unwrap();
        archive.put(0..47, 40);
        archive.back_up(0..47);
        assert_eq!(archive.restore(47), Ok(Vec::from_iter(39..47)));
        let flaw = archive.restore(38).unwrap_err();
        assert!(
            flaw.contains("compacted before they were archived"),
            "{flaw}"
        );
    }
}
