//! Tests of which folders startup removes when the metadata changed while the broker was down.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use ottla_controller::MetadataImage;
use ottla_controller::record::{MetadataRecord, PartitionEpoch, PartitionRecord, UnsafeElection};
use ottla_protocol::types::{BrokerId, LeaderEpoch, TopicId};
use ottla_replica::flusher::Job;
use ottla_storage::disk::Disk as _;
use ottla_storage::disk::memory::Crash;

use crate::handlers::testing::TestBroker;

/// Creates a broker with one record of leader epoch 1 in `topic`.
fn with_record(topic: &str) -> (TestBroker, TopicId) {
    let test = TestBroker::new();
    test.create_topic(topic, 1);
    test.bump_leader_epochs();
    test.append(topic, 0, &[b"x"]);
    test.sync(topic, 0);
    let id = TopicId(test.topic_id(topic));
    (test, id)
}

fn moved_to(broker: i32, topic_id: TopicId, epoch: i32) -> MetadataRecord {
    MetadataRecord::Partition(PartitionRecord {
        topic_id,
        partition: 0,
        replicas: vec![BrokerId(broker)],
        isr: vec![BrokerId(broker)],
        elr: Vec::new(),
        adding: Vec::new(),
        removing: Vec::new(),
        leader: BrokerId(broker),
        leader_epoch: LeaderEpoch(epoch),
        partition_epoch: PartitionEpoch(epoch),
    })
}

/// Kills the broker, changes its metadata, and starts it again.
fn restart(test: TestBroker, change: impl FnOnce(&mut MetadataImage)) -> TestBroker {
    let disks = test.disks.clone();
    let mut image = MetadataImage::clone(&test.image());
    drop(test);
    disks[0].crash(Crash::Process);
    change(&mut image);
    let test = TestBroker::recovered(&disks, Arc::new(image));
    keep_house(&test);
    test
}

fn keep_house(test: &TestBroker) {
    test.run_housekeeper();
    test.settle();
}

/// Returns the reason why each stray folder is kept. Asserts that the list names exactly the
/// folders on disk.
fn reasons(test: &TestBroker) -> Vec<String> {
    let strays = test.replicas.strays.list();
    let folders = test.disk.list("").unwrap().into_iter();
    let folders: Vec<_> = folders.filter(|e| e.is_dir).map(|e| e.name).collect();
    assert_eq!(
        Vec::from_iter(strays.iter().map(|s| s.folder.clone())),
        folders
    );
    strays.into_iter().map(|stray| stray.reason).collect()
}

#[test]
fn the_log_of_a_deleted_topic_is_removed_however_long_its_name_is() {
    for topic in ["t".to_owned(), "t".repeat(249)] {
        let (test, topic_id) = with_record(&topic);
        let deletion = MetadataRecord::RemoveTopic { topic_id };
        let test = restart(test, |image| image.apply(&deletion));
        assert_eq!(reasons(&test), [""; 0]);
    }
}

#[test]
fn a_log_is_removed_only_after_a_move_that_is_later_than_its_last_leader_epoch() {
    let newer = ["its log is newer than the recorded move"];
    for has_checkpoint in [false, true] {
        for (epoch, expected) in [(2, &[][..]), (1, &newer[..])] {
            let (test, id) = with_record("t");
            if has_checkpoint {
                let checkpoint = Job::Checkpoint(test.partition("t", 0));
                test.replicas.flush.run(checkpoint);
            }
            let test = restart(test, |image| image.apply(&moved_to(2, id, epoch)));
            assert_eq!(reasons(&test), expected);
        }
    }
}

#[test]
fn a_replica_that_left_a_failed_directory_and_came_back_is_online_after_a_restart() {
    for is_written_again in [true, false] {
        let test = TestBroker::with_disks(2, &[]);
        test.create_topic("first", 1);
        test.create_topic("t", 1);
        test.append("t", 0, &[b"old"]);
        test.sync("t", 0);
        let id = TopicId(test.topic_id("t"));
        test.partition("t", 0).log_dir().fail("a sync".to_owned());
        test.settle();
        test.apply_records(&[moved_to(2, id, 5)]);
        test.apply_records(&[moved_to(1, id, 6)]);
        if is_written_again {
            test.append("t", 0, &[b"new"]);
            test.sync("t", 0);
        }
        let logs = |test: &TestBroker| {
            let disks = test.disks.iter();
            disks.filter(|disk| disk.exists("t-0").unwrap()).count()
        };
        assert_eq!(logs(&test), 2, "the failed directory keeps its log");

        let test = restart(test, |_| {});
        assert!(!test.partition("t", 0).is_offline());
        let expected = if is_written_again { b"new" } else { b"old" };
        assert_eq!(test.values("t", 0), [expected]);
        assert_eq!(logs(&test), 1);
        assert_eq!(test.replicas.strays.list().len(), 1, "nothing is deleted");
    }
}

#[test]
fn a_replica_that_is_only_absent_from_the_metadata_is_kept() {
    let (test, id) = with_record("t");
    let test = restart(test, |image| {
        image.apply(&moved_to(2, id, 9));
        image.removals = Arc::default();
    });
    let expected = ["no move away from this broker is recorded"];
    assert_eq!(reasons(&test), expected);
}

/// Applies the records to the running broker, or while it is down.
fn after(test: TestBroker, is_running: bool, records: &[MetadataRecord]) -> TestBroker {
    if !is_running {
        return restart(test, |image| records.iter().for_each(|it| image.apply(it)));
    }
    test.apply_records(records);
    test.settle();
    keep_house(&test);
    test
}

#[test]
fn quarantined_records_are_kept_after_a_move() {
    for is_running in [false, true] {
        let (test, id) = with_record("t");
        test.disk.create_dir("t-0/quarantine").unwrap();
        let test = after(test, is_running, &[moved_to(2, id, 9)]);
        assert_eq!(reasons(&test), ["it has a quarantine folder"]);
    }
}

#[test]
fn a_log_that_has_missed_an_unclean_election_is_kept_after_a_move() {
    let kept = ["it may have records that a forced election has lost"];
    for is_running in [false, true] {
        for (epoch, expected) in [(1, &[][..]), (2, &kept[..])] {
            let (test, topic_id) = with_record("t");
            let election = MetadataRecord::UnsafeElection {
                topic_id,
                partition: 0,
                election: UnsafeElection {
                    leader_epoch: LeaderEpoch(epoch),
                    is_unclean: true,
                },
            };
            let test = after(test, is_running, &[election, moved_to(2, topic_id, 3)]);
            assert_eq!(reasons(&test), expected, "running: {is_running}");
        }
    }
}

#[test]
fn with_a_new_metadata_log_everything_is_kept_until_an_operator_removes_it() {
    let (test, _) = with_record("t");
    let new = MetadataImage::clone(&TestBroker::new().image());
    let test = restart(restart(test, |image| *image = new), |_| {});
    let expected = ["its topic id is unknown, and no deletion is recorded"];
    assert_eq!(reasons(&test), expected);
    let listed = test.replicas.strays.list();
    assert!(listed[0].size_bytes > 0);

    test.create_topic("live", 1);
    test.append("live", 0, &[b"x"]);
    let mut named = vec![listed[0].clone(); 2];
    named[1].folder = "live-0".to_owned();
    test.replicas.strays.remove(&named);
    keep_house(&test);
    assert_eq!(test.replicas.strays.list(), []);
    assert!(!test.disk.exists(&listed[0].folder).unwrap());
    assert!(test.disk.exists("live-0").unwrap());
}
