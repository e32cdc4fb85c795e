//! Tests the losses of a partition that begins a generation, and which compactions overtake a
//! backup.

use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::Offset;
use ottla_state::query::Bounds;
use ottla_storage::archive::BufferPool;
use ottla_storage::log::{AppendTimeMetadata, Span};
use ottla_store::Store;
use ottla_store::fake::Fake;
use ottla_store::owner::{self, Branch, Claim, Record};

use super::*;
use crate::catalog::folder;
use crate::format::{Draft, Kind, Name, Piece};

const TIME_MS: i64 = 1_800_000_000_000;

/// Returns four records, of which the last two were appended after `TIME_MS`.
fn records() -> Piece {
    let mut batches = Vec::new();
    let mut spans = Vec::new();
    for offset in 0..4 {
        let time_ms = TIME_MS - 15 + 10 * offset;
        let mut builder = BatchBuilder::new();
        let built = builder.append(time_ms, Some(b"k"), Some(b"v"), &[]).build();
        let mut batch = built.unwrap();
        batch.stamp(Offset(offset), LeaderEpoch(0));
        batches.extend_from_slice(batch.bytes());
        spans.push(Span {
            from: Offset(offset),
            end: Offset(offset + 1),
            time_ms,
        });
    }
    Piece {
        offsets: 0..4,
        append_metadata: Some(AppendTimeMetadata {
            spans,
            ..AppendTimeMetadata::default()
        }),
        batches: batches.into(),
        ..Piece::default()
    }
}

/// Returns a backup of one partition that has no open transaction.
fn backup(id: TopicId, time_ms: i64, generation: u32, offsets: Range<i64>) -> Manifest {
    let marks = PartitionOffsets {
        start: offsets.start,
        end: offsets.end,
        last_stable: offsets.end,
        generation,
        ..PartitionOffsets::default()
    };
    Manifest {
        time_ms,
        topics: vec![Topic {
            id,
            name: "t".to_owned(),
            since_ms: time_ms,
            until_ms: time_ms,
            partitions: vec![marks],
        }],
        ..Manifest::default()
    }
}

#[test]
fn a_new_generation_misses_the_records_from_after_the_time_of_the_last_backup() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path().to_str().unwrap(), &[]).unwrap();
    let catalog = Catalog::open_for(store, "cluster").unwrap();
    let id = uuid::Builder::from_unix_timestamp_millis(1000, &[0; 10]);
    let task = Task {
        topic: "t".to_owned(),
        topic_id: TopicId(id.into_uuid()),
        partition: 0,
        replica: None,
        end: 6,
    };
    let path = |name: &Name| format!("{}/{name}", folder(task.of()));
    let mut draft = Draft::new(&BufferPool::default());
    draft.push(&records());
    let (name, chunks) = draft.seal_unlike(task.of(), 0, &[]).unwrap();
    catalog.store.put(&path(&name), chunks).unwrap();
    let last = backup(task.topic_id, TIME_MS, 0, 0..4);
    catalog.publish(last.clone()).unwrap();

    // In the same generation, a later time restores offsets 2 and 3.
    for (generation, hole, expected) in [(0, 4..6, 4..6), (1, 0..6, 2..6)] {
        let name = Name {
            generation,
            offsets: hole,
            kind: Kind::Removed,
        };
        catalog.store.put(&path(&name), Vec::new()).unwrap();
        let mut goal = Goal {
            manifest: backup(task.topic_id, TIME_MS + 1000, generation, 6..6),
            ..Goal::default()
        };
        goal.find_restorable_ends(&catalog, &last).unwrap();
        let now = goal.manifest.topics[0].offsets(0);
        let facts = BrokerFacts::default();
        let losses = goal.losses(&catalog, &task, last.topics.first(), now, &facts, &[]);
        let missed = goal.missed(&task, expected, LossCause::Removed);
        assert_eq!(losses.unwrap(), [missed]);
    }
}

#[test]
fn a_new_branch_misses_the_lost_records_that_its_cluster_had_not_backed_up() {
    let missed = |cause: owner::Cause, lost: LossCause, lost_to: i64| {
        let store = Fake::immediate("/archive").store("command");
        let first = Catalog::open_for(store.clone(), "cluster").unwrap();
        let id = uuid::Builder::from_unix_timestamp_millis(1000, &[0; 10]);
        let task = Task {
            topic: "t".to_owned(),
            topic_id: TopicId(id.into_uuid()),
            partition: 0,
            replica: None,
            end: 6,
        };
        let mut last = backup(task.topic_id, TIME_MS, 0, 0..4);
        last.topics[0].partitions[0].earlier_end = Some(2);
        first.publish(last).unwrap();

        let mut record = Record::default();
        record.claims.push(Claim {
            branch: Branch(1),
            parent: Branch(0),
            time_ms: TIME_MS + 500,
            cause,
            own_until_ms: TIME_MS,
        });
        record.sequence += 1;
        let path = format!("owner/{:020}.json", record.sequence);
        let bytes = serde_json::to_vec(&record).unwrap();
        store.put(&path, vec![bytes.into()]).unwrap();
        let catalog = Catalog::open(store).unwrap().on_branch(Branch(1));

        let generation = catalog.first_generation();
        let path = |name: &Name| format!("{}/{name}", folder(task.of()));
        let mut log_start = 0;
        let mut bounds = Bounds::default();
        if lost == LossCause::Removed {
            log_start = lost_to;
            let hole = Name {
                generation,
                offsets: 0..lost_to,
                kind: Kind::Removed,
            };
            catalog.store.put(&path(&hole), Vec::new()).unwrap();
        } else {
            bounds.compacted_to = lost_to;
            let mut piece = records();
            piece.append_metadata.as_mut().unwrap().compaction = WindowBound {
                below: Offset(lost_to),
                cut: Offset(lost_to),
                time_ms: Some(TIME_MS + 100),
            };
            let mut draft = Draft::new(&BufferPool::default());
            draft.push(&piece);
            let (name, chunks) = draft.seal_unlike(task.of(), generation, &[]).unwrap();
            catalog.store.put(&path(&name), chunks).unwrap();
        }
        let facts = BrokerFacts {
            held_since_ms: Some(TIME_MS + 500),
            is_by_command: false,
            starts: BTreeMap::from([(task.of(), lost_to)]),
        };
        let offsets = log_start..lost_to.max(4);
        let mut goal = Goal {
            manifest: backup(task.topic_id, TIME_MS + 1000, generation, offsets),
            bounds: BTreeMap::from([(task.of(), bounds)]),
            tasks: vec![task],
            ..Goal::default()
        };
        assert!(!goal.check_objects(&catalog, &facts).unwrap());
        let found = goal.manifest.missed.iter();
        Vec::from_iter(found.map(|it| (it.offsets.clone(), it.cause)))
    };
    for (lost, to) in [(LossCause::Removed, 6), (LossCause::Compacted, 4)] {
        assert_eq!(missed(owner::Cause::Conflict, lost, to), [(2..to, lost)]);
        assert!(missed(owner::Cause::Conflict, lost, 2).is_empty());
        // The earlier branch is that of another cluster.
        assert!(missed(owner::Cause::TakeOver, lost, to).is_empty());
    }
}

#[test]
fn removed_records_that_no_backup_lists_are_missed_if_a_truncation_may_have_replaced_them() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path().to_str().unwrap(), &[]).unwrap();
    let catalog = Catalog::open_for(store, "cluster").unwrap();
    let task = Task {
        topic: "t".to_owned(),
        topic_id: TopicId::default(),
        partition: 0,
        replica: None,
        end: 6,
    };
    let path = |name: &Name| format!("{}/{name}", folder(task.of()));
    let mut draft = Draft::new(&BufferPool::default());
    draft.push(&records());
    let (name, chunks) = draft.seal_unlike(task.of(), 0, &[]).unwrap();
    catalog.store.put(&path(&name), chunks).unwrap();
    let hole = Name {
        generation: 0,
        offsets: 4..6,
        kind: Kind::Removed,
    };
    catalog.store.put(&path(&hole), Vec::new()).unwrap();
    let last = backup(task.topic_id, TIME_MS, 0, 0..1);
    let losses = |log_start: i64, is_in_doubt: bool| {
        let goal = Goal {
            manifest: backup(task.topic_id, TIME_MS + 1000, 0, log_start..6),
            in_doubt: BTreeSet::from_iter(is_in_doubt.then_some(task.of())),
            ..Goal::default()
        };
        let now = goal.manifest.topics[0].offsets(0);
        let facts = BrokerFacts::default();
        let found = goal.losses(&catalog, &task, last.topics.first(), now, &facts, &[]);
        let mut found = found.unwrap();
        found.retain(|it| !it.offsets.is_empty());
        Vec::from_iter(found.into_iter().map(|it| (it.offsets, it.cause)))
    };
    assert_eq!(losses(6, false), [(4..6, LossCause::Removed)]);
    let both = [(1..4, LossCause::Truncated), (4..6, LossCause::Removed)];
    assert_eq!(losses(6, true), both);
    assert_eq!(losses(3, true), [(1..3, LossCause::Truncated)]);
}

#[test]
fn a_mirror_overtakes_a_backup_only_by_its_own_compaction_with_later_records() {
    let task = Task {
        topic: "t".to_owned(),
        topic_id: TopicId::default(),
        partition: 0,
        replica: None,
        end: 4,
    };
    let is_overtaken = |cleaned_to: i64, cut: i64| {
        let bounds = Bounds {
            cleaned_to,
            ..Bounds::default()
        };
        let goal = Goal {
            manifest: backup(task.topic_id, TIME_MS, 0, 0..4),
            bounds: BTreeMap::from([(task.of(), bounds)]),
            ..Goal::default()
        };
        let mut now = goal.manifest.topics[0].offsets(0);
        now.leader_epoch = Some(LeaderEpoch::FIRST_OF_MIRROR.0);
        // The records have their source's append times, which are before the backup time.
        let bound = WindowBound {
            below: Offset(4),
            cut: Offset(cut),
            time_ms: Some(TIME_MS - 1),
        };
        let offsets = 0..4;
        goal.needs(&task, now, &CompactedRange { offsets, bound })
    };
    assert!(is_overtaken(4, 5));
    assert!(!is_overtaken(4, 4), "the backup has the later records");
    assert!(!is_overtaken(0, 5), "only the source has compacted");
}

#[test]
fn a_mirror_misses_what_the_copied_follower_has_compacted_beyond_its_leader() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path().to_str().unwrap(), &[]).unwrap();
    let catalog = Catalog::open_for(store, "cluster").unwrap();
    let id = uuid::Builder::from_unix_timestamp_millis(1000, &[0; 10]);
    let task = Task {
        topic: "t".to_owned(),
        topic_id: TopicId(id.into_uuid()),
        partition: 0,
        replica: None,
        end: 8,
    };
    let facts = BrokerFacts {
        held_since_ms: Some(0),
        is_by_command: false,
        starts: BTreeMap::from([(task.of(), 0)]),
    };
    // The leader has compacted below offset 2 itself, and the copied replica lacks records below 6.
    let missed = |on_leader: Option<i64>| {
        let bounds = Bounds {
            cleaned_to: 2,
            ..Bounds::default()
        };
        let goal = Goal {
            manifest: backup(task.topic_id, TIME_MS, 0, 0..8),
            bounds: BTreeMap::from([(task.of(), bounds)]),
            compacted_after_copy: BTreeMap::from_iter(on_leader.map(|it| (task.of(), it))),
            ..Goal::default()
        };
        let mut now = goal.manifest.topics[0].offsets(0);
        now.leader_epoch = Some(LeaderEpoch::FIRST_OF_MIRROR.0);
        let bound = WindowBound {
            below: Offset(6),
            ..WindowBound::default()
        };
        let offsets = 0..6;
        let compacted = [CompactedRange { offsets, bound }];
        let found = goal.losses(&catalog, &task, None, now, &facts, &compacted);
        let mut found = found.unwrap();
        found.retain(|it| !it.offsets.is_empty());
        Vec::from_iter(found.into_iter().map(|it| (it.offsets, it.cause)))
    };
    assert_eq!(missed(Some(2)), [(0..6, LossCause::Compacted)]);
    // The source may have compacted the rest.
    assert_eq!(missed(Some(6)), [(0..2, LossCause::Compacted)]);
    assert_eq!(missed(None), [(0..2, LossCause::Compacted)]);
}

#[test]
fn a_backup_of_a_mirror_has_the_topic_only_if_a_restore_accepts_its_time() {
    // The topic is not compacted, and the goal was taken before the log got this bound.
    let cases = [
        (4, Some(TIME_MS + 1), false),
        // Only the records from after the backup time reach the cut.
        (4, None, false),
        (2, Some(TIME_MS - 1), true),
        // The mirror is behind its source's compaction.
        (9, Some(TIME_MS - 1), true),
    ];
    for (cut, time_ms, is_exact) in cases {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path().to_str().unwrap(), &[]).unwrap();
        let catalog = Catalog::open_for(store, "cluster").unwrap();
        let id = uuid::Builder::from_unix_timestamp_millis(1000, &[0; 10]);
        let task = Task {
            topic: "t".to_owned(),
            topic_id: TopicId(id.into_uuid()),
            partition: 0,
            replica: None,
            end: 4,
        };
        let mut piece = records();
        piece.append_metadata.as_mut().unwrap().compaction = WindowBound {
            below: Offset(2),
            cut: Offset(cut),
            time_ms,
        };
        let mut draft = Draft::new(&BufferPool::default());
        draft.push(&piece);
        let (name, chunks) = draft.seal_unlike(task.of(), 0, &[]).unwrap();
        let path = format!("{}/{name}", folder(task.of()));
        catalog.store.put(&path, chunks).unwrap();
        let manifest = backup(task.topic_id, TIME_MS, 0, 0..4);
        let mut goal = Goal {
            manifest: manifest.clone(),
            tasks: vec![task.clone()],
            end_epochs: BTreeMap::from([(task.of(), LeaderEpoch::FIRST_OF_MIRROR.0)]),
            ..Goal::default()
        };
        let is_overtaken = goal.check_objects(&catalog, &BrokerFacts::default());
        assert_eq!(is_overtaken.unwrap(), !is_exact, "{cut} {time_ms:?}");
        assert_eq!(goal.manifest.topics.len(), usize::from(is_exact));
        assert_eq!(goal.errors.len(), usize::from(!is_exact));

        catalog.publish(manifest).unwrap();
        let archived = Archived::open(catalog).unwrap();
        let flaws = archived.cut(task.topic_id, TIME_MS).unwrap().flaws;
        assert_eq!(flaws.is_empty(), is_exact, "{flaws:?}");
    }
}
