//! Tests of moving replicas between in-memory disks, during appends and with a crash at every step.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_controller::record::MetadataRecord;
use ottla_controller::tier::{TierIndex, TierState};
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use ottla_protocol::messages::describe_log_dirs_response::DescribeLogDirsPartition;
use ottla_protocol::messages::{
    AlterReplicaLogDirsRequest, DeleteTopicsRequest, DescribeLogDirsRequest, StrBytes, TopicName,
};
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, TopicId};
use ottla_storage::disk::Disk;
use ottla_storage::disk::memory::{Crash, InjectedError, Injection, MemoryDisk, Operation};

use ottla_replica::deletion::{Guards, Reason, decide};
use ottla_replica::partition::{Divergence, LeaderOffsets, Partition};
use ottla_replica::testing::run_with;

use crate::handlers::testing::TestBroker;

fn settle(test: &TestBroker) {
    while test.replicas.flush.run_one() {}
}

fn run(test: &TestBroker) {
    test.run_mover();
    settle(test);
}

fn partition(test: &TestBroker) -> Arc<Partition> {
    test.replicas.partitions.get("t", 0).unwrap()
}

/// Requests the move and returns the error code.
fn ask(test: &TestBroker, path: &str) -> i16 {
    let topic = AlterReplicaLogDirTopic::default()
        .with_name(TopicName(StrBytes::from_static_str("t")))
        .with_partitions(vec![0]);
    let dir = AlterReplicaLogDir::default()
        .with_path(StrBytes::from_string(path.to_owned()))
        .with_topics(vec![topic]);
    let request = AlterReplicaLogDirsRequest::default().with_dirs(vec![dir]);
    test.call(2, request).results[0].partitions[0].error_code
}

/// Returns the partitions that DescribeLogDirs reports for each directory.
fn told(test: &TestBroker) -> Vec<Vec<DescribeLogDirsPartition>> {
    let response = test.call(4, DescribeLogDirsRequest::default().with_topics(None));
    let dirs = response.results.into_iter();
    dirs.map(|dir| dir.topics.into_iter().flat_map(|t| t.partitions).collect())
        .collect()
}

fn values(test: &TestBroker) -> Vec<Vec<u8>> {
    test.values("t", 0)
}

fn value(n: u32) -> Vec<u8> {
    let mut value = n.to_be_bytes().to_vec();
    value.resize(200, 7);
    value
}

/// Creates a partition in the first of two directories, with `count` records in small segments.
fn with_records(count: u32) -> TestBroker {
    with_journal_bytes(count, "1000000")
}

fn with_journal_bytes(count: u32, journal_bytes: &str) -> TestBroker {
    let segments = ("log.segment.bytes", "1048576");
    let test = TestBroker::with_disks(2, &[segments, ("ottla.journal.bytes", journal_bytes)]);
    test.replicas
        .zeros_from_bytes
        .store(1_000, Ordering::Relaxed);
    test.create_topic("t", 1);
    test.set_config(2, "t", "segment.bytes", "1048576");
    for n in 0..count {
        test.append("t", 0, &[&value(n)]);
        if n < 5 {
            test.sync("t", 0);
        }
    }
    test.sync("t", 0);
    test
}

/// Returns the length of the log's segment file in each directory.
fn file_lens(test: &TestBroker) -> Vec<Option<u64>> {
    let len = |disk: &Arc<MemoryDisk>| {
        let file = disk.open("t-0/00000000000000000000.log");
        file.ok().map(|file| file.len_bytes().unwrap())
    };
    test.disks.iter().map(len).collect()
}

#[test]
fn zeros_written_ahead_stay_behind_and_the_copy_gets_its_own() {
    let test = with_journal_bytes(100, "0");
    let size = u64::try_from(told(&test)[0][0].partition_size).unwrap();
    assert!(file_lens(&test)[0].unwrap() > size);
    assert_eq!(ask(&test, "/data1"), 0);
    test.run_mover();
    let moved = &told(&test)[1][0];
    assert_eq!(
        (moved.is_future_key, moved.partition_size as u64),
        (false, size)
    );
    assert_eq!(file_lens(&test)[1], Some(size));
    settle(&test);
    for n in 100..110 {
        test.append("t", 0, &[&value(n)]);
        test.sync("t", 0);
    }
    let size = u64::try_from(told(&test)[1][0].partition_size).unwrap();
    let lens = file_lens(&test);
    assert!(lens[0].is_none() && lens[1].unwrap() > size, "{lens:?}");
    test.disks
        .iter()
        .for_each(|disk| disk.crash(Crash::Process));
    let again = TestBroker::recovered(&test.disks, test.image());
    assert_eq!(values(&again), (0..110).map(value).collect::<Vec<_>>());
    assert_eq!(file_lens(&again)[1], Some(size));
}

#[test]
fn a_moved_partition_has_everything_and_its_old_folder_is_gone() {
    let test = with_records(300);
    let epochs_before = partition(&test).marks().unwrap();
    assert_eq!(ask(&test, "/data1"), 0);
    let before = told(&test);
    assert_eq!((before[0].len(), before[1].len()), (1, 1));
    assert!(!before[0][0].is_future_key && before[1][0].is_future_key);
    assert_eq!(before[1][0].offset_lag, 300);
    run(&test);
    let after = told(&test);
    assert!(after[0].is_empty() && !after[1][0].is_future_key);
    assert_eq!(after[1][0].partition_size, before[0][0].partition_size);
    assert_eq!(after[1][0].offset_lag, 0);
    assert_eq!(partition(&test).marks().unwrap(), epochs_before);
    let expected: Vec<_> = (0..300).map(value).collect();
    assert_eq!(values(&test), expected);
    assert!(!test.disks[0].exists("t-0").unwrap());
    let left = test.disks[0].list("").unwrap();
    assert!(
        left.iter().all(|entry| !entry.name.starts_with("t-0")),
        "{left:?}"
    );
    // The partition accepts appends in its new directory and can be moved back.
    test.append("t", 0, &[&value(300)]);
    test.sync("t", 0);
    assert_eq!(ask(&test, "/data"), 0);
    run(&test);
    assert_eq!(values(&test).len(), 301);
    assert!(test.disks[0].exists("t-0").unwrap() && !test.disks[1].exists("t-0").unwrap());
}

#[test]
fn a_move_keeps_what_a_repair_has_quarantined() {
    let test = with_records(10);
    test.disks[0].create_dir("t-0/quarantine").unwrap();
    assert_eq!(ask(&test, "/data1"), 0);
    run(&test);
    assert!(told(&test)[0].is_empty());
    let again = TestBroker::recovered(&test.disks, test.image());
    settle(&again);
    assert_eq!(values(&again).len(), 10);
    let left = test.disks[0].list("").unwrap();
    let stray = left
        .iter()
        .find(|one| one.name.ends_with("-stray"))
        .unwrap();
    assert!(
        test.disks[0]
            .exists(&format!("{}/quarantine", stray.name))
            .unwrap()
    );
}

#[test]
fn a_move_that_finds_no_descriptor_is_tried_again() {
    for operation in [Operation::Create, Operation::Sync] {
        for skip in 0..4 {
            let test = with_records(50);
            assert_eq!(ask(&test, "/data1"), 0);
            let scarce = Injection::once(operation, InjectedError::TooManyOpenFiles);
            test.disks[1].inject(scarce.on("future").skip(skip));
            run(&test);
            run(&test);
            assert!(!partition(&test).is_moving(), "{operation:?} {skip}");
            assert!(test.disks[1].exists("t-0").unwrap(), "{operation:?} {skip}");
            assert_eq!(values(&test), (0..50).map(value).collect::<Vec<_>>());
            let left = test.disks[1].list("").unwrap();
            assert!(left.iter().all(|entry| !entry.name.contains("future")));
        }
    }
}

#[test]
fn who_asks_for_a_directory_gets_kafkas_answer() {
    let test = with_records(10);
    assert_eq!(ask(&test, "/none"), 57);
    assert_eq!(ask(&test, "/data"), 0, "it is there");
    assert!(!partition(&test).is_moving());
    assert_eq!(ask(&test, "/data1"), 0);
    assert_eq!(ask(&test, "/data1"), 0, "it is on its way");
    assert_eq!(ask(&test, "/data"), 0, "and stays after all");
    run(&test);
    assert!(test.disks[0].exists("t-0").unwrap() && !partition(&test).is_moving());
    let dir = test.replicas.log_dirs.by_path("/data1").unwrap();
    dir.fail("it burnt".to_owned());
    assert_eq!(ask(&test, "/data1"), 56);
}

#[test]
fn records_that_come_meanwhile_move_along_and_a_held_log_refuses_with_a_retry() {
    let test = with_records(100);
    assert_eq!(ask(&test, "/data1"), 0);
    // A flush in progress makes the move wait, and appends are accepted while it waits.
    test.append("t", 0, &[&value(100)]);
    let partition = partition(&test);
    let flush = partition.begin_flush();
    let mut flush = Some(flush.unwrap());
    let mut refused = 0;
    let pause = |_| {
        if test.try_append("t", 0, &[&value(999)]).is_err() {
            refused += 1;
        }
        if let Some(flush) = flush.take() {
            let result = flush.run();
            partition.finish_flush(flush, result, test.broker.clock.now());
        }
        true
    };
    run_with(&mut test.replicas.mover_task(), test.now, pause);
    settle(&test);
    assert_eq!(refused, 1, "while it was held");
    let expected: Vec<_> = (0..101).map(value).collect();
    assert_eq!(values(&test), expected);
    assert!(test.disks[1].exists("t-0").unwrap());
    let marks = partition.marks().unwrap();
    assert_eq!(marks.high_watermark, marks.log_end_offset);
    test.append("t", 0, &[&value(101)]);
    test.sync("t", 0);
    assert_eq!(partition.marks().unwrap().high_watermark.0, 102);
}

#[test]
fn a_move_keeps_to_the_rate_that_is_set() {
    let test = with_records(300);
    test.set_config(
        4,
        "1",
        "replica.alter.log.dirs.io.max.bytes.per.second",
        "1000",
    );
    assert_eq!(ask(&test, "/data1"), 0);
    let mut waited = Duration::ZERO;
    let pause = |wait| {
        waited += wait;
        true
    };
    run_with(&mut test.replicas.mover_task(), test.now, pause);
    assert!(test.disks[1].exists("t-0").unwrap());
    let copied = partition(&test).size_bytes();
    assert!(
        waited > Duration::from_millis(copied / 2),
        "{waited:?} for {copied}"
    );
}

/// Makes the partition a follower of broker 2, or leaves it alone on this broker again.
fn set_replicas(test: &TestBroker, replicas: &[i32], epoch: i32) {
    let id = TopicId(test.topic_id("t"));
    let mut p = test.image().topics.partition(id, 0).unwrap().clone();
    p.replicas = replicas.iter().copied().map(BrokerId).collect();
    p.isr = p.replicas.clone();
    p.leader = p.replicas[0];
    p.leader_epoch = LeaderEpoch(epoch);
    p.partition_epoch.0 += 1;
    test.apply_records(&[p.into_record(id, 0)]);
}

#[test]
fn a_moved_follower_still_takes_the_records_of_earlier_epochs() {
    let test = with_records(10);
    set_replicas(&test, &[2, 1], 3);
    assert_eq!(ask(&test, "/data1"), 0);
    run(&test);

    let mut batch = BatchBuilder::new();
    batch.append(1, None, None, &[]);
    let mut batches = vec![batch.build().unwrap()];
    batches[0].stamp(Offset(10), LeaderEpoch(0));
    let offsets = LeaderOffsets {
        high_watermark: Offset(11),
        log_start_offset: Offset::ZERO,
        append_metadata: None,
        removals: None,
    };
    let follower = partition(&test);
    follower
        .append_as_follower(LeaderEpoch(3), batches, offsets, test.broker.clock.times())
        .unwrap();
    let position = follower.follow_from().unwrap();
    assert_eq!(
        (position.offset, position.last_epoch),
        (Offset(11), LeaderEpoch(0))
    );
}

#[test]
fn records_that_are_truncated_during_a_move_do_not_return_with_the_copy() {
    for appended in [30, 10] {
        let test = with_records(300);
        test.set_config(
            4,
            "1",
            "replica.alter.log.dirs.io.max.bytes.per.second",
            "1000",
        );
        assert_eq!(ask(&test, "/data1"), 0);
        let mut end = Some(Offset(280));
        let diverge = |_| {
            if let Some(end_offset) = end.take() {
                set_replicas(&test, &[2, 1], 3);
                let divergence = Divergence {
                    epoch: LeaderEpoch(0),
                    end_offset,
                    overruled: Some(end_offset),
                    unsafe_election: None,
                };
                partition(&test)
                    .truncate_to_leader(LeaderEpoch(3), divergence, 0)
                    .unwrap();
                set_replicas(&test, &[1], 4);
                for n in 0..appended {
                    test.append("t", 0, &[&value(1_000 + n)]);
                }
                test.sync("t", 0);
            }
            true
        };
        run_with(&mut test.replicas.mover_task(), test.now, diverge);
        run_with(&mut test.replicas.mover_task(), test.now, |_| true);
        settle(&test);
        assert!(test.disks[1].exists("t-0").unwrap());
        let expected = (0..280).chain(1_000..1_000 + appended);
        assert!(values(&test).into_iter().eq(expected.map(value)));
    }
}

#[test]
fn a_deleted_topic_is_not_moved_and_leaves_nothing() {
    let test = with_records(50);
    assert_eq!(ask(&test, "/data1"), 0);
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![TopicName(StrBytes::from_static_str("t"))]);
    assert_eq!(test.call(5, request).responses[0].error_code, 0);
    run(&test);
    for disk in &test.disks {
        let left = disk.list("").unwrap();
        assert!(
            left.iter().all(|entry| !entry.name.starts_with("t-")),
            "{left:?}"
        );
    }
}

#[test]
fn a_directory_that_does_not_take_the_copy_leaves_the_partition_where_it_is() {
    for (operation, error) in [
        (Operation::Write, InjectedError::NoSpace),
        (Operation::Create, InjectedError::NoSpace),
        (Operation::Sync, InjectedError::Io),
        (Operation::Rename, InjectedError::Io),
        (Operation::SyncDir, InjectedError::Io),
    ] {
        let test = with_records(50);
        assert_eq!(ask(&test, "/data1"), 0);
        test.disks[1].inject(Injection::always(operation, error));
        run(&test);
        test.disks[1].clear_injections();
        assert!(!partition(&test).is_moving(), "{operation:?}");
        let expected: Vec<_> = (0..50).map(value).collect();
        assert_eq!(values(&test), expected, "{operation:?}");
        test.append("t", 0, &[&value(50)]);
        test.sync("t", 0);
        assert!(test.disks[0].exists("t-0").unwrap(), "{operation:?}");
    }
}

/// Runs a move in which one disk halts after `count` operations, then crashes and restarts the
/// broker and checks the result.
fn crash_after(which: usize, count: u64, crash: Crash) -> bool {
    let test = with_records(40);
    assert_eq!(ask(&test, "/data1"), 0);
    test.disks[which].halt_after(count);
    run(&test);
    let halted = test.disks[which].halted();
    let (disks, image): (Vec<Arc<MemoryDisk>>, _) = (test.disks.clone(), test.image());
    drop(test);
    for disk in &disks {
        disk.crash(crash);
    }
    let test = TestBroker::recovered(&disks, image);
    settle(&test);
    let context = format!("disk {which}, {count} operations, {crash:?}");
    let expected: Vec<_> = (0..40).map(value).collect();
    let left: Vec<_> = disks.iter().map(|disk| disk.list("").unwrap()).collect();
    assert!(!partition(&test).is_offline(), "{context}: {left:?}");
    assert!(values(&test) == expected, "{context}");
    // The interrupted move resumes and completes.
    run(&test);
    assert!(!partition(&test).is_offline(), "{context}, later");
    assert!(values(&test) == expected, "{context}, later");
    let folders = disks.iter().map(|disk| disk.exists("t-0").unwrap());
    assert_eq!(folders.filter(|there| *there).count(), 1, "{context}");
    let left: Vec<_> = disks
        .iter()
        .flat_map(|disk| disk.list("").unwrap())
        .collect();
    let leftovers = left.iter().filter(|entry| entry.name.contains("-future"));
    assert_eq!(leftovers.count(), 0, "{context}: {left:?}");
    test.append("t", 0, &[&value(40)]);
    test.sync("t", 0);
    halted
}

#[test]
fn a_crash_at_any_step_of_a_move_loses_nothing() {
    for crash in [Crash::Process, Crash::PowerLossOfAllUnsynced] {
        for which in [0, 1] {
            let mut count = 0;
            while crash_after(which, count, crash) {
                count += 1;
                assert!(count < 10_000);
            }
            assert!(count > 1, "disk {which} was part of it");
        }
    }
}

#[test]
fn a_copy_without_its_original_is_no_log_unless_it_is_complete() {
    let test = with_journal_bytes(20, "0");
    let image = test.image();
    let disks = test.disks.clone();
    assert_eq!(ask(&test, "/data1"), 0);
    // Halt in the middle of the move, leaving the partial copy's folder behind.
    test.disks[1].halt_after(6);
    run(&test);
    drop(test);
    disks.iter().for_each(|disk| disk.crash(Crash::Process));
    disks[0].remove_dir_all("t-0").unwrap();
    let test = TestBroker::recovered(&disks, image);
    assert!(values(&test).is_empty());
    let left = disks[1].list("").unwrap();
    let kept = left.iter().any(|entry| entry.name.ends_with("-stray"));
    assert!(kept, "somebody may want it: {left:?}");
}

/// Creates a partition of nine records, of which only the tier has the first six.
fn with_tier() -> TestBroker {
    let test = with_records(6);
    let sealed = partition(&test).with_log(|log| log.seal_active_segment(0));
    sealed.unwrap().unwrap();
    for n in 6..9 {
        test.append("t", 0, &[&value(n)]);
    }
    test.sync("t", 0);
    let index = TierIndex {
        version: 1,
        end: Offset(6),
        last_epoch: Some(LeaderEpoch(0)),
        ..TierIndex::default()
    };
    test.apply_records(&[MetadataRecord::Tier {
        topic_id: TopicId(test.topic_id("t")),
        partition: 0,
        state: TierState {
            index,
            ..TierState::default()
        },
    }]);
    let released = partition(&test).with_log(|log| {
        log.sync_everything().unwrap();
        log.timeline().write_local_start(Offset(6)).unwrap();
        let permit = decide(Reason::TierRelease, Offset(0)..Offset(6), Guards::default());
        log.advance_local_start(&permit);
    });
    released.unwrap();
    test
}

#[test]
fn a_crash_during_the_move_of_a_tiered_replica_keeps_its_log_start_and_its_records() {
    for count in 0.. {
        let test = with_tier();
        assert_eq!(ask(&test, "/data1"), 0);
        test.disks[1].halt_after(count);
        test.run_mover();
        let is_done = !test.disks[1].halted();
        for disk in &test.disks {
            disk.crash(Crash::PowerLossOfAllUnsynced);
        }
        let again = TestBroker::recovered(&test.disks, test.image());
        let start = partition(&again).with_log(|log| log.log_start_offset());
        assert_eq!(start.unwrap(), Offset::ZERO, "after {count}");
        assert_eq!(values(&again), [6, 7, 8].map(value), "after {count}");
        if is_done {
            assert_eq!(told(&again)[1].len(), 1);
            break;
        }
    }
}
