//! Tests which branch a restore takes, and which branches a prune removes.

use std::ops::Range;

use ottla_protocol::loss::{Loss, LossCause};
use ottla_storage::archive::{IndexName, checksum, folder, index_folder};
use ottla_store::Store;
use ottla_store::fake::Fake;
use ottla_store::owner::{Claim, Move, Record};
use uuid::Uuid;

use super::*;
use crate::format::{Kind, Name, PartitionOffsets, Seal};
use crate::prune::{prune, remove_branch};
use crate::settings::Settings;

struct Archive {
    store: Store,
    record: Record,
}

fn id(number: u128) -> TopicId {
    TopicId(Uuid::from_u128(number))
}

impl Archive {
    /// Creates an archive in which branch 0 has backed up `events`, with id 1, at time 100.
    fn new() -> Archive {
        let store = Fake::immediate("/archive").store("command");
        Catalog::open_for(store.clone(), "cluster").unwrap();
        let mut archive = Archive {
            store,
            record: Record::default(),
        };
        archive.write_record();
        archive.back_up(0, 100, &[("events", 1)]);
        archive
    }

    fn write_record(&mut self) {
        self.record.sequence += 1;
        let path = format!("owner/{:020}.json", self.record.sequence);
        let bytes = serde_json::to_vec(&self.record).unwrap();
        self.store.put(&path, vec![bytes.into()]).unwrap();
    }

    fn claim(&mut self, parent: u16, cause: Cause) -> Branch {
        let branch = Branch(self.record.claims.len() as u16 + 1);
        self.record.claims.push(Claim {
            branch,
            parent: Branch(parent),
            time_ms: 0,
            cause,
            own_until_ms: 50,
        });
        branch
    }

    fn take_over(&mut self) {
        self.record.owner = self.claim(self.record.owner.0, Cause::TakeOver);
        self.record.conflict_ms = None;
        self.write_record();
    }

    /// Splits branch 0 into the branches 1 and 2, each of which backs up.
    fn split(&mut self) {
        self.claim(0, Cause::Conflict);
        self.claim(0, Cause::Conflict);
        self.record.conflict_ms = Some(150);
        self.write_record();
        self.back_up(1, 200, &[("events", 1)]);
        self.back_up(2, 210, &[("events", 1)]);
    }

    fn catalog(&self) -> Catalog {
        Catalog::open(self.store.clone()).unwrap()
    }

    fn on(&self, branch: u16) -> Catalog {
        self.catalog().on_branch(Branch(branch))
    }

    fn put_object(&self, branch: u16, topic: u128, offsets: Range<i64>) -> Name {
        let name = Name {
            generation: Branch(branch).generations().start,
            offsets,
            kind: Kind::Records(Seal {
                head_bytes: 1,
                size_bytes: 1,
                checksum: 0,
            }),
        };
        let path = format!("{}/{name}", folder((id(topic), 0)));
        self.store.put(&path, vec!["x".into()]).unwrap();
        name
    }

    fn back_up(&self, branch: u16, time_ms: i64, topics: &[(&str, u128)]) {
        let catalog = self.on(branch);
        let mut manifest = Manifest {
            time_ms,
            existing: Some(topics.iter().map(|it| id(it.1)).collect()),
            settings: Settings {
                is_whole: true,
                ..Settings::default()
            },
            ..Manifest::default()
        };
        for &(name, number) in topics {
            self.put_object(branch, number, 0..10);
            manifest.topics.push(Topic {
                id: id(number),
                name: name.to_owned(),
                since_ms: time_ms,
                until_ms: time_ms,
                partitions: vec![PartitionOffsets {
                    end: 10,
                    ..catalog.no_offsets()
                }],
            });
        }
        catalog.publish(manifest).unwrap();
    }

    /// Notes that the first backup was restored, and that its topic has got this id.
    fn restore(&self, finished_ms: i64, topic: u128) {
        let note = Restored {
            backup_ms: 100,
            finished_ms,
            topics: [id(topic)].into(),
        };
        self.on(0).put_restored(&note).unwrap();
    }

    /// Returns the branch of a restore into a cluster with these topics, or `None` if it asks.
    fn chosen(&self, time_ms: Option<i64>, topics: &[u128]) -> Option<u16> {
        let catalog = self.catalog();
        let traces = Traces {
            topics: topics.iter().copied().map(id).collect(),
            ..Traces::default()
        };
        let request = RestoreRequest {
            time_ms,
            ..RestoreRequest::default()
        };
        let all = catalog.branches_with_backups().unwrap();
        match choose_among(&catalog, all, &traces, &request) {
            Ok(chosen) => Some(chosen.branch().0),
            Err(error) => {
                assert_eq!(error.reason, Reason::AmbiguousBranch);
                None
            }
        }
    }

    /// Prunes as the owner, and returns the branches that still have backups.
    fn prune(&self, from_ms: i64) -> Vec<u16> {
        prune(&self.catalog(), from_ms, false).unwrap();
        let kept = self.catalog().branches_with_backups().unwrap();
        kept.iter().map(|it| it.branch().0).collect()
    }

    fn objects(&self, branch: u16) -> Vec<Name> {
        self.on(branch).names((id(1), 0), None).unwrap()
    }
}

#[test]
fn a_move_is_noted_for_later_times_and_stops_a_restore_only_while_it_is_recent() {
    let mut archive = Archive::new();
    archive.on(0).check_no_recent_move().unwrap();
    archive.record.moves.push(Move {
        branch: Branch::FIRST,
        time_ms: 150,
    });
    archive.write_record();
    archive.back_up(0, 200, &[("events", 1)]);
    let at = format!("--at {}", time_text(100));
    let refused = archive.on(0).check_no_recent_move().unwrap_err();
    assert!(refused.why.unwrap().contains(&at));
    assert!(archive.on(0).move_notes(100).unwrap().is_empty());
    assert!(archive.on(1).move_notes(200).unwrap().is_empty());
    archive.back_up(0, 150 + Move::WAIT_MS, &[("events", 1)]);
    archive.on(0).check_no_recent_move().unwrap();
    assert!(archive.on(0).move_notes(200).unwrap()[0].contains(&at));
}

#[test]
fn the_lost_cluster_is_restored_until_its_successor_has_backed_up_the_restored_topics() {
    let mut archive = Archive::new();
    archive.take_over();
    archive.back_up(1, 200, &[("heartbeats", 2)]);
    assert_eq!(archive.chosen(None, &[2]), Some(0));
    // The successor is lost too, and only it has the heartbeats.
    assert_eq!(archive.chosen(None, &[]), None);
    // A drill into another cluster changes nothing.
    archive.restore(210, 9);
    archive.back_up(1, 220, &[("heartbeats", 2)]);
    assert_eq!(archive.chosen(None, &[2]), Some(0));
    // A backup during the restore may have only a part of the records.
    archive.back_up(1, 230, &[("heartbeats", 2), ("events", 3)]);
    archive.restore(240, 3);
    assert_eq!(archive.chosen(None, &[2, 3]), None);
    archive.back_up(1, 250, &[("heartbeats", 2), ("events", 3)]);
    assert_eq!(archive.chosen(None, &[]), Some(1));
    assert_eq!(archive.chosen(Some(100), &[]), Some(0));
    assert_eq!(archive.chosen(Some(250), &[]), Some(1));
}

#[test]
fn a_second_recovery_takes_the_recovered_cluster_and_never_an_empty_one() {
    for (is_recovered, expected) in [(false, 0), (true, 1)] {
        let mut archive = Archive::new();
        archive.take_over();
        archive.back_up(1, 200, &[]);
        if is_recovered {
            archive.restore(210, 3);
            archive.back_up(1, 220, &[("events", 3)]);
        }
        archive.take_over();
        archive.back_up(2, 300, &[]);
        assert_eq!(archive.chosen(None, &[]), Some(expected));
    }
}

#[test]
fn a_restore_asks_during_a_conflict_and_after_the_loss_of_either_side() {
    let mut archive = Archive::new();
    archive.split();
    assert_eq!(archive.chosen(None, &[1]), None);
    assert_eq!(archive.chosen(Some(100), &[1]), None);
    archive.take_over();
    archive.back_up(3, 300, &[]);
    assert_eq!(archive.chosen(None, &[]), None);
    assert_eq!(archive.chosen(Some(200), &[]), None);
}

#[test]
fn a_prune_keeps_a_lost_cluster_until_a_kept_backup_has_its_restored_topics() {
    let mut archive = Archive::new();
    archive.take_over();
    archive.back_up(1, 200, &[("heartbeats", 2)]);
    assert_eq!(archive.prune(1_000), [0, 1]);
    assert!(archive.catalog().has_backup_of(id(1)).unwrap());
    archive.restore(210, 3);
    archive.back_up(1, 220, &[("heartbeats", 2), ("events", 3)]);
    assert_eq!(archive.prune(215), [0, 1]);
    assert_eq!(archive.objects(0).len(), 1);
    assert_eq!(archive.prune(220), [1]);
    assert!(archive.objects(0).is_empty());
}

#[test]
fn the_winner_of_a_conflict_prunes_its_own_past_except_what_a_tier_lists() {
    let mut archive = Archive::new();
    let tiered = archive.put_object(0, 1, 10..20);
    let index = format!(r#"{{"recent":[{{"name":"{tiered}"}}]}}"#);
    let root = IndexName {
        version: 1,
        from: 0,
        size_bytes: index.len() as u64,
        checksum: checksum(index.as_bytes()),
        is_root: true,
    };
    let root = format!("{}/{root}", index_folder((id(1), 0)));
    archive.store.put(&root, vec![index.into()]).unwrap();
    archive.split();
    let refusal = |catalog: Catalog| remove_branch(&catalog, false).unwrap_err().reason;
    assert_eq!(refusal(archive.on(2)), Reason::ArchiveInConflict);
    let pruned = prune(&archive.catalog(), 1_000, false);
    assert_eq!(pruned.unwrap_err().reason, Reason::ArchiveInConflict);
    archive.record.owner = Branch(1);
    archive.record.conflict_ms = None;
    archive.write_record();
    assert_eq!(archive.chosen(None, &[]), Some(1));
    assert_eq!(archive.prune(1_000), [1, 2]);
    assert_eq!(archive.objects(0), [tiered]);
    archive.store.delete(&root).unwrap();
    archive.prune(1_000);
    assert!(archive.objects(0).is_empty());
    assert_eq!(refusal(archive.on(1)), Reason::BranchInUse);
    assert_eq!(remove_branch(&archive.on(2), false).unwrap().objects, 1);
    assert_eq!(archive.prune(1_000), [1]);
    assert_eq!(archive.objects(1).len(), 1);
}

#[test]
fn the_backups_of_a_rival_that_never_noticed_the_conflict_are_neither_assumed_nor_pruned() {
    let mut archive = Archive::new();
    archive.record.owner = archive.claim(0, Cause::Conflict);
    archive.write_record();
    assert_eq!(archive.chosen(None, &[1]), None);
    archive.back_up(1, 200, &[("events", 1)]);
    assert_eq!(archive.chosen(None, &[1]), Some(1));
    assert_eq!(archive.prune(1_000), [0, 1]);
}

#[test]
fn a_restore_asks_about_a_time_at_which_a_rival_may_have_written_the_shared_branch() {
    let mut archive = Archive::new();
    archive.split();
    let states = archive.catalog().default_branch().err();
    assert_eq!(states.map(|it| it.reason), Some(Reason::AmbiguousBranch));
    archive.record.owner = Branch(1);
    archive.record.conflict_ms = None;
    archive.write_record();
    assert_eq!(archive.chosen(Some(50), &[1]), Some(0));
    assert_eq!(archive.chosen(Some(100), &[1]), None);
    assert_eq!(archive.chosen(Some(200), &[1]), Some(1));
}

#[test]
fn each_branch_has_the_cluster_id_of_its_writer() {
    let mut archive = Archive::new();
    archive.record.cluster_id = "new".to_owned();
    archive.take_over();
    let is_of = |branch, id| archive.on(branch).is_of_cluster(Some(id));
    assert!(is_of(0, "cluster") && !is_of(0, "new"));
    assert!(is_of(1, "new") && !is_of(1, "cluster"));
    let read = || archive.catalog().default_branch().unwrap().branch();
    assert_eq!(read(), Branch(0));
    archive.back_up(1, 200, &[]);
    assert_eq!(read(), Branch(1));
}

#[test]
fn the_tier_of_a_lost_cluster_goes_with_its_branch_unless_it_was_attached() {
    for is_attached in [false, true] {
        let mut archive = Archive::new();
        archive.take_over();
        let tiered = archive.put_object(0, 1, 10..20);
        let folder = index_folder((id(1), 0));
        for branch in 0..=u16::from(is_attached) {
            let generation = Branch(branch).generations().start;
            let index =
                format!(r#"{{"generation":{generation},"recent":[{{"name":"{tiered}"}}]}}"#);
            let root = IndexName {
                version: u64::from(branch) + 1,
                from: 0,
                size_bytes: index.len() as u64,
                checksum: checksum(index.as_bytes()),
                is_root: true,
            };
            let path = format!("{folder}/{root}");
            archive.store.put(&path, vec![index.into()]).unwrap();
        }
        archive.restore(210, 3);
        archive.back_up(1, 220, &[("events", 3)]);
        assert_eq!(archive.prune(1_000), [1]);
        assert_eq!(archive.objects(0).len(), usize::from(is_attached));
        let indexes = archive.store.list(&folder, None).unwrap();
        assert_eq!(indexes.is_empty(), !is_attached);
    }
}

#[test]
fn a_cluster_keeps_the_losses_of_its_earlier_branch_until_that_is_removed() {
    let mut archive = Archive::new();
    let loss = Loss {
        topic: "events".to_owned(),
        topic_id: id(1),
        partition: 0,
        offsets: 10..20,
        cause: LossCause::Removed,
        found_ms: 120,
        is_merged: false,
    };
    let manifest = Manifest {
        time_ms: 120,
        missed: vec![loss.clone()],
        ..Manifest::default()
    };
    archive.on(0).publish(manifest).unwrap();
    archive.split();
    archive.record.owner = Branch(1);
    archive.take_over();
    let losses = |branch| archive.on(branch).earlier_losses().unwrap();
    assert_eq!(losses(1), [loss]);
    // Branch 3 is that of another cluster.
    assert!(losses(0).is_empty() && losses(3).is_empty());

    remove_branch(&archive.on(0), false).unwrap();
    assert!(losses(1).is_empty());
}
