//! Tests of starts on files that are older than their neighbours: after a copy in two passes, and
//! after a topic was deleted and created again.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_controller::version::OTTLA_VERSION;
use ottla_controller::{MetadataImage, MetadataRecord};
use ottla_protocol::batch::{BatchBuilder, RecordBatchView};
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::{Offset, TopicId};
use ottla_replica::clock::Times;
use ottla_replica::flusher::Job;
use ottla_replica::{shutdown, testing};
use ottla_storage::disk::memory::{Crash, MemoryDisk};
use ottla_storage::disk::{Disk as _, RecordData, parent, read_file, write_file_atomically};
use ottla_storage::journal::FILES;
use ottla_storage::layout::{self, CLEAN_SHUTDOWN};
use uuid::Uuid;

use crate::handlers::testing::TestBroker;

type Files = BTreeMap<String, Vec<u8>>;

fn files_below(disk: &MemoryDisk, folder: &str) -> Files {
    let mut files = Files::new();
    for entry in disk.list(folder).unwrap() {
        let path = format!("{folder}/{}", entry.name);
        let path = path.trim_start_matches('/');
        if entry.is_dir {
            files.extend(files_below(disk, path));
        } else {
            files.insert(path.to_owned(), read_file(disk, path, u64::MAX).unwrap());
        }
    }
    files
}

fn put_back(disk: &MemoryDisk, files: &Files, is_chosen: impl Fn(&str) -> bool) {
    for (path, content) in files.iter().filter(|(path, _)| is_chosen(path)) {
        if !parent(path).is_empty() {
            disk.create_dir(parent(path)).unwrap();
        }
        write_file_atomically(disk, path, content).unwrap();
    }
}

/// Leaves the disk as a second pass of a copy over `first` would.
fn second_pass(disk: &MemoryDisk, first: &Files) {
    put_back(disk, first, |path| !disk.exists(path).unwrap());
}

fn stop(test: &TestBroker) {
    test.settle();
    for partition in test.replicas.partitions.all() {
        partition.close().unwrap();
    }
    shutdown::finish(&test.replicas, 0).unwrap();
}

fn restart(test: TestBroker, crash: Crash, meanwhile: impl FnOnce(&TestBroker)) -> TestBroker {
    test.disks.iter().for_each(|disk| disk.crash(crash));
    meanwhile(&test);
    TestBroker::recovered(&test.disks, test.image())
}

/// Returns a broker with the compacted topic `t`. It has started once, so its run has a number.
fn started(disks: usize) -> TestBroker {
    let test = TestBroker::with_disks(disks, &[]);
    create(&test);
    restart(test, Crash::Process, |_| {})
}

fn create(test: &TestBroker) {
    test.create_topic("t", 1);
    test.configure("t", "cleanup.policy", "compact");
}

fn recreate(test: &TestBroker) {
    let topic_id = TopicId(test.topic_id("t"));
    test.apply_records(&[MetadataRecord::RemoveTopic { topic_id }]);
    test.settle();
    // The random numbers of a test broker repeat, so the first new id may be the old one.
    test.create_topic("other", 1);
    create(test);
    assert_ne!(test.topic_id("t"), topic_id.0);
}

fn put(test: &TestBroker, keys: std::ops::Range<u8>, value: u8) {
    for key in keys {
        let mut batch = BatchBuilder::new();
        batch.append(1, Some(&[key]), Some(&[value]), &[]);
        let partition = test.partition("t", 0);
        let batch = batch.build().unwrap();
        partition
            .append(
                batch,
                Times {
                    now: test.now,
                    now_ms: 1,
                },
                None,
            )
            .unwrap();
        test.sync("t", 0);
    }
}

fn roll(test: &TestBroker) {
    let partition = test.partition("t", 0);
    partition.seal_active_segment(1).unwrap();
    test.replicas.flush.run(Job::Checkpoint(partition));
    test.settle();
}

fn compact(test: &TestBroker) {
    assert_eq!(test.replicas.cleaner.compact_topic("t"), Ok(1));
    test.run_cleaner();
    test.settle();
}

/// Returns the keys and values of all records, read batch by batch.
fn records(test: &TestBroker) -> Vec<(u8, u8)> {
    let partition = test.partition("t", 0);
    let marks = partition.marks().unwrap();
    let mut offset = marks.log_start_offset;
    let end = marks.log_end_offset;
    let mut found = Vec::new();
    while offset < end {
        let read = partition.with_log(|log| log.read(offset, 1, end, true));
        let read = read.unwrap().unwrap();
        for data in read.data {
            let bytes = match data {
                RecordData::Bytes(bytes) => bytes,
                RecordData::File(range) => range.read().unwrap(),
            };
            let batch = RecordBatchView::parse(&bytes).unwrap();
            for record in Records::open(batch, RecordLimits::default()).unwrap() {
                let record = record.unwrap();
                found.push((record.key.unwrap()[0], record.value.unwrap()[0]));
            }
        }
        offset = read.next_offset.max(offset.next());
    }
    found
}

fn all(keys: std::ops::Range<u8>, value: u8) -> Vec<(u8, u8)> {
    keys.map(|key| (key, value)).collect()
}

/// Returns what the stray folders were made for, and checks that no loss is reported.
fn strays(test: &TestBroker) -> Vec<String> {
    test.run_housekeeper();
    assert_eq!(test.replicas.incidents(), []);
    let strays = test.replicas.strays.list();
    let origins = strays
        .iter()
        .filter_map(|one| layout::stray_origin(&one.folder));
    origins.map(str::to_owned).collect()
}

/// Returns a broker whose log was compacted into one segment, and its files from before that.
fn compacted_since_a_first_pass() -> (TestBroker, Files) {
    let test = started(1);
    put(&test, 0..10, 1);
    roll(&test);
    put(&test, 0..3, 2);
    let first = files_below(&test.disk, "");
    put(&test, 3..20, 2);
    compact(&test);
    assert_eq!(records(&test), all(0..20, 2));
    (test, first)
}

#[test]
fn a_second_pass_after_a_clean_stop_or_a_later_crash_brings_no_old_values_back() {
    for is_clean in [true, false] {
        let (mut test, first) = compacted_since_a_first_pass();
        stop(&test);
        if !is_clean {
            test = restart(test, Crash::Process, |_| {});
        }
        let test = restart(test, Crash::Process, |it| second_pass(&it.disk, &first));
        assert_eq!(records(&test), all(0..20, 2), "{is_clean}");
        assert_eq!(strays(&test), ["ottla-journal", "ottla-leftovers"]);
        let files = files_below(&test.disk, "");
        let kept = files.iter().find(|(path, _)| path.ends_with(FILES[0]));
        assert_eq!(kept.unwrap().1, &first[FILES[0]]);
        let test = restart(test, Crash::PowerLossOfAllUnsynced, |_| {});
        assert_eq!(records(&test), all(0..20, 2), "{is_clean}");
    }
}

#[test]
fn a_journal_from_before_the_runs_had_numbers_is_stale_after_a_clean_stop() {
    let test = TestBroker::with_disks(1, &[]);
    create(&test);
    test.replicas
        .log_dirs
        .iter()
        .for_each(|dir| dir.journal.set_run(0));
    put(&test, 0..10, 1);
    roll(&test);
    put(&test, 0..3, 2);
    let first = files_below(&test.disk, "");
    let test = restart(test, Crash::Process, |_| {});
    put(&test, 3..20, 2);
    compact(&test);
    stop(&test);
    let test = restart(test, Crash::Process, |it| second_pass(&it.disk, &first));
    assert_eq!(records(&test), all(0..20, 2));
    assert_eq!(strays(&test), ["ottla-journal", "ottla-leftovers"]);
}

#[test]
fn an_older_journal_of_the_same_run_is_not_written_over_a_compacted_segment() {
    let (test, first) = compacted_since_a_first_pass();
    let test = restart(test, Crash::Process, |test| {
        put_back(&test.disk, &first, |path| path == FILES[0]);
    });
    assert_eq!(records(&test), all(0..20, 2));
    assert_eq!(strays(&test), ["ottla-journal"]);
}

#[test]
fn the_marker_of_a_stale_journal_file_that_was_removed_by_hand_is_no_loss() {
    let (test, first) = compacted_since_a_first_pass();
    stop(&test);
    let test = restart(test, Crash::Process, |test| {
        put_back(&test.disk, &first, |path| path.ends_with(".exists"));
    });
    assert_eq!(strays(&test), [""; 0]);
    assert!(!test.disk.exists(".ottla-journal-0.exists").unwrap());
}

#[test]
fn the_files_of_an_earlier_clean_stop_do_not_make_a_start_skip_a_newer_journal() {
    let test = started(1);
    put(&test, 0..3, 1);
    stop(&test);
    let first = files_below(&test.disk, "");
    assert!(first.contains_key(CLEAN_SHUTDOWN));
    let test = restart(test, Crash::Process, |_| {});
    put(&test, 3..9, 1);
    let test = restart(test, Crash::PowerLossOfAllUnsynced, |test| {
        put_back(&test.disk, &first, |path| !path.contains('/'));
    });
    assert_eq!(records(&test), all(0..9, 1));
    assert_eq!(strays(&test), [""; 0]);
}

#[test]
fn the_segments_of_an_earlier_topic_do_not_continue_the_log_of_the_new_one() {
    let test = started(1);
    put(&test, 0..5, 1);
    roll(&test);
    put(&test, 5..9, 1);
    let first = files_below(&test.disk, "");
    recreate(&test);
    put(&test, 0..5, 2);
    stop(&test);
    let test = restart(test, Crash::Process, |it| second_pass(&it.disk, &first));
    assert_eq!(records(&test), all(0..5, 2));
    assert_eq!(strays(&test), ["ottla-journal", "ottla-leftovers"]);
}

#[test]
fn the_checkpoints_of_an_earlier_topic_do_not_apply_to_the_new_one() {
    for is_copied in [false, true] {
        let (test, _) = compacted_since_a_first_pass();
        let partition = test.partition("t", 0);
        partition.delete_records(Some(Offset(15))).unwrap();
        test.write_checkpoints();
        let first = files_below(&test.disk, "");
        assert!(first["log-start-offset-checkpoint"].ends_with(b"t 0 15\n"));
        recreate(&test);
        put(&test, 0..5, 3);
        let test = restart(test, Crash::Process, |test| {
            let is_checkpoint = |path: &str| path.contains("-offset");
            put_back(&test.disk, &first, |path| is_copied && is_checkpoint(path));
        });
        assert_eq!(records(&test), all(0..5, 3), "{is_copied}");
        let marks = test.partition("t", 0).checkpoint_marks().unwrap();
        assert_eq!(marks.compacted_to, Offset::ZERO);
        assert_eq!(strays(&test), [""; 0]);
    }
}

/// Returns a broker at feature level 1 whose checkpoints have entries of `t`, but no topic ids.
fn checkpointed_at_level_1() -> TestBroker {
    let mut image = MetadataImage::clone(&TestBroker::new().image());
    image.apply(&MetadataRecord::Feature {
        name: OTTLA_VERSION.into(),
        level: 1,
        epoch: 0,
    });
    let test = TestBroker::recovered(&testing::disks(1), Arc::new(image));
    create(&test);
    put(&test, 0..10, 1);
    put(&test, 0..10, 2);
    compact(&test);
    roll(&test);
    test.write_checkpoints();
    let files = files_below(&test.disk, "");
    assert!(files["cleaner-offset-checkpoint"].ends_with(b"t 0 20\n"));
    assert!(!files.keys().any(|path| path.ends_with(".ids")));
    test
}

/// Stops the broker, replaces `t` with a new topic of that name, and starts the broker.
fn recreate_while_down(test: &TestBroker, old: &MetadataImage) -> TestBroker {
    let old = old.topics.by_name("t").unwrap();
    let topic_id = TopicId(Uuid::from_u128(99));
    let name = Arc::clone(&old.name);
    let mut image = MetadataImage::clone(&test.image());
    if image.topics.by_id(old.id).is_some() {
        image.apply(&MetadataRecord::RemoveTopic { topic_id: old.id });
    }
    image.apply(&MetadataRecord::Topic { topic_id, name });
    image.apply(&old.partitions[0].clone().into_record(topic_id, 0));
    test.disk.crash(Crash::Process);
    TestBroker::recovered(&test.disks, Arc::new(image))
}

#[test]
fn at_level_1_the_checkpoints_of_an_earlier_topic_do_not_apply_to_the_new_one() {
    for case in ["running", "down for the creation", "down for both"] {
        let mut test = checkpointed_at_level_1();
        let old = test.image();
        if case == "down for the creation" {
            let topic_id = TopicId(test.topic_id("t"));
            test.apply_records(&[MetadataRecord::RemoveTopic { topic_id }]);
        }
        if case == "running" {
            recreate(&test);
        } else {
            test = recreate_while_down(&test, &old);
        }
        put(&test, 0..5, 3);
        let test = restart(test, Crash::Process, |_| {});
        assert_eq!(records(&test), all(0..5, 3), "{case}");
        let marks = test.partition("t", 0).checkpoint_marks().unwrap();
        assert_eq!(marks.compacted_to, Offset::ZERO, "{case}");
        assert_eq!(test.replicas.incidents(), [], "{case}");
    }
}

#[test]
fn the_folder_of_a_partition_that_moved_between_the_passes_becomes_a_stray() {
    let test = started(2);
    put(&test, 0..3, 1);
    let from = usize::from(test.disks[1].exists("t-0").unwrap());
    let first = files_below(&test.disks[from], "t-0");
    let to = test.replicas.log_dirs.iter().nth(1 - from).unwrap();
    test.replicas
        .mover
        .ask(&test.partition("t", 0), to)
        .unwrap();
    test.run_mover();
    put(&test, 3..6, 1);
    stop(&test);
    let test = restart(test, Crash::Process, |it| {
        second_pass(&it.disks[from], &first)
    });
    assert_eq!(records(&test), all(0..6, 1));
    assert_eq!(strays(&test), ["t-0"]);
}
