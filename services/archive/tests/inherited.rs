//! Tests a branch that inherits objects: what its readers get, and what the prunes leave.

use std::ops::Range;

use ottla_archive::catalog::{Catalog, Part};
use ottla_archive::format::{Draft, Kind, Manifest, Name, PartitionOffsets, Piece, Topic};
use ottla_archive::prune::{prune, remove_branch};
use ottla_archive::verify::verify;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::{Offset, TopicId};
use ottla_storage::archive::folder;
use ottla_store::Store;
use ottla_store::fake::Fake;
use ottla_store::owner::{Branch, Cause, Claim, Record};
use uuid::Uuid;

const OF: (TopicId, i32) = (TopicId(Uuid::from_u128(1)), 0);
const HEIR: Branch = Branch(1);

struct Archive {
    store: Store,
    /// It shows the branch that inherits.
    heir: Catalog,
}

impl Archive {
    /// Branch 0 has offsets 0 to 39 in four objects. Branch 1 inherits those below 30, and has its
    /// own up to 49.
    fn owned_by(owner: Branch) -> Archive {
        let store = Fake::immediate("/archive").store("command");
        Catalog::open_for(store.clone(), "cluster").unwrap();
        let claim = Claim {
            branch: HEIR,
            parent: Branch::FIRST,
            time_ms: 0,
            cause: Cause::TakeOver,
            own_until_ms: 0,
        };
        let record = Record {
            sequence: 1,
            owner,
            claims: vec![claim],
            ..Record::default()
        };
        let bytes = serde_json::to_vec(&record).unwrap();
        let path = format!("owner/{:020}.json", 1);
        store.put(&path, vec![bytes.into()]).unwrap();
        let archive = Archive {
            heir: Catalog::open(store.clone()).unwrap().on_branch(HEIR),
            store,
        };
        for from in [0, 10, 20, 30] {
            archive.put(Branch::FIRST, from..from + 10);
        }
        archive.back_up(Branch::FIRST, 100, 0..40);
        let note = Name {
            generation: HEIR.generations().start,
            offsets: 0..30,
            kind: Kind::Inherited(0),
        };
        archive.store.put(&path_of(&note), Vec::new()).unwrap();
        archive.put(HEIR, 30..50);
        archive.back_up(HEIR, 200, 0..50);
        archive
    }

    /// The value of each record is the number of the branch.
    fn put(&self, branch: Branch, offsets: Range<i64>) {
        let mut draft = Draft::default();
        for offset in offsets {
            let mut batch = BatchBuilder::new().base_offset(Offset(offset));
            batch.append(1, None, Some(&branch.0.to_be_bytes()), &[]);
            draft.push(&Piece {
                offsets: offset..offset + 1,
                batches: batch.build().unwrap().freeze(),
                ..Piece::default()
            });
        }
        let (name, chunks) = draft.seal(OF, branch.generations().start).unwrap();
        self.store.put(&path_of(&name), chunks).unwrap();
    }

    fn back_up(&self, branch: Branch, time_ms: i64, offsets: Range<i64>) {
        let marks = PartitionOffsets {
            start: offsets.start,
            end: offsets.end,
            generation: branch.generations().start,
            ..PartitionOffsets::default()
        };
        let topic = Topic {
            id: OF.0,
            name: "t".to_owned(),
            since_ms: time_ms,
            until_ms: time_ms,
            partitions: vec![marks],
        };
        let manifest = Manifest {
            time_ms,
            topics: vec![topic],
            ..Manifest::default()
        };
        self.heir.on_branch(branch).publish(manifest).unwrap();
    }

    fn objects_of_first(&self) -> Vec<Name> {
        let texts = self.store.list(&folder(OF), None).unwrap();
        let names = texts.iter().filter_map(|text| Name::parse(text));
        let objects = names.filter(|it| it.generation == 0 && it.size_bytes().is_some());
        objects.collect()
    }

    fn starts_in_first(&self) -> Vec<i64> {
        let objects = self.objects_of_first().into_iter();
        objects.map(|it| it.offsets.start).collect()
    }

    fn delete_in_first(&self, start: i64) {
        let objects = self.objects_of_first();
        let name = objects.iter().find(|it| it.offsets.start == start);
        self.store.delete(&path_of(name.unwrap())).unwrap();
    }

    /// Returns the offsets that a reader of the heir gets from each object.
    fn read(&self) -> Vec<Range<i64>> {
        let topics = self.heir.newest().unwrap().topics;
        let mut found = Vec::new();
        for part in self.heir.parts(&topics[0], 0).unwrap() {
            if let Part::Object(object) = part {
                let pieces = self.heir.read(&object).unwrap();
                found.push(pieces[0].offsets.start..pieces[pieces.len() - 1].offsets.end);
            }
        }
        found
    }

    /// Returns the first offset of each flaw that the heir has.
    fn flaws(&self) -> Vec<i64> {
        let report = verify(&self.heir, &|_| true, &|_, _| {}).unwrap();
        let findings = report.findings.into_iter();
        findings.map(|it| it.place.unwrap().2.start).collect()
    }
}

fn path_of(name: &Name) -> String {
    format!("{}/{name}", folder(OF))
}

#[test]
fn a_reader_gets_no_record_of_the_earlier_branch_beyond_the_inherited_ones() {
    let archive = Archive::owned_by(Branch::FIRST);
    assert_eq!(archive.read(), [0..10, 10..20, 20..30, 30..50]);
    // The tier of branch 0 merges two objects.
    archive.delete_in_first(20);
    archive.delete_in_first(30);
    archive.put(Branch::FIRST, 20..40);
    assert_eq!(archive.read(), [0..10, 10..20, 20..30, 30..50]);
    assert!(archive.flaws().is_empty());
}

#[test]
fn verify_finds_a_missing_inherited_object_until_the_heir_has_copied_it() {
    let archive = Archive::owned_by(HEIR);
    archive.delete_in_first(10);
    assert_eq!(archive.flaws(), [10]);
    archive.put(HEIR, 10..20);
    assert!(archive.flaws().is_empty());
}

#[test]
fn the_objects_of_a_removed_branch_stay_as_long_as_a_kept_backup_inherits_them() {
    let archive = Archive::owned_by(HEIR);
    remove_branch(&archive.heir.on_branch(Branch::FIRST), false).unwrap();
    assert_eq!(archive.starts_in_first(), [0, 10, 20]);
    archive.back_up(HEIR, 300, 15..50);
    archive.back_up(HEIR, 400, 35..50);
    for (from_ms, starts) in [(200, vec![0, 10, 20]), (300, vec![10, 20]), (400, vec![])] {
        prune(&archive.heir, from_ms, false).unwrap();
        assert_eq!(archive.starts_in_first(), starts);
        assert!(archive.flaws().is_empty(), "{from_ms}");
    }
}

#[test]
fn the_owner_prunes_what_the_other_side_inherits_only_after_that_side_is_removed() {
    let archive = Archive::owned_by(Branch::FIRST);
    let owner = archive.heir.on_branch(Branch::FIRST);
    archive.back_up(Branch::FIRST, 300, 35..40);
    prune(&owner, 300, false).unwrap();
    assert!(archive.flaws().is_empty());
    remove_branch(&archive.heir, false).unwrap();
    prune(&owner, 300, false).unwrap();
    assert_eq!(archive.starts_in_first(), [30]);
}
