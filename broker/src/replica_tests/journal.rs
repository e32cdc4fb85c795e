//! Tests of partitions with the write-ahead journal: restarts, deletions, moves and failures.
#![allow(clippy::unwrap_used)]

use ottla_protocol::messages::{DeleteTopicsRequest, StrBytes, TopicName};
use ottla_replica::incidents::IncidentKind;
use ottla_replica::shutdown;
use ottla_storage::disk::Disk as _;
use ottla_storage::disk::memory::{Crash, InjectedError, Injection, Operation};
use ottla_storage::journal::FILES;

use crate::handlers::testing::TestBroker;

fn produce(test: &TestBroker, index: i32, value: &[u8]) {
    test.append("t", index, &[value]);
    test.sync("t", index);
}

fn restart(test: TestBroker, crash: Crash, meanwhile: impl FnOnce(&TestBroker)) -> TestBroker {
    test.disks.iter().for_each(|disk| disk.crash(crash));
    meanwhile(&test);
    TestBroker::recovered(&test.disks, test.image())
}

fn power_cut(test: TestBroker) -> TestBroker {
    restart(test, Crash::PowerLossOfAllUnsynced, |_| {})
}

fn folders(test: &TestBroker, disk: usize) -> Vec<String> {
    let entries = test.disks[disk].list("").unwrap().into_iter();
    let names = entries.filter(|one| one.is_dir).map(|one| one.name);
    names.filter(|name| name.starts_with("t-")).collect()
}

#[test]
fn a_start_replays_records_and_folders_that_only_the_journal_has() {
    let test = TestBroker::new();
    test.create_topic("t", 3);
    (0..3).for_each(|index| produce(&test, index, b"kept"));
    test.disk.crash(Crash::PowerLossOfAllUnsynced);
    assert_eq!(folders(&test, 0), ["t-0"], "synced with the journal's name");
    let test = power_cut(power_cut(test));
    for index in 0..3 {
        assert_eq!(test.values("t", index), [b"kept"]);
    }
    assert_eq!(test.replicas.incidents(), []);
}

#[test]
fn batches_wait_in_memory_for_the_journal_only_if_their_topic_is_flushed() {
    for (class, is_kept) in [("commit", true), ("interval", true), ("memory", false)] {
        let test = TestBroker::new();
        test.create_topic("t", 1);
        test.set_config(2, "t", "ottla.durability", class);
        let dir = test.replicas.log_dirs.iter().next().unwrap();
        test.append("t", 0, &[b"value"]);
        assert_eq!(dir.journal.buffered_bytes() > 0, is_kept, "{class}");
    }
}

#[test]
fn a_deleted_topic_does_not_come_back_from_the_journal() {
    let test = TestBroker::new();
    test.create_topic("t", 2);
    (0..2).for_each(|index| produce(&test, index, b"deleted"));
    let names = vec![TopicName(StrBytes::from_static_str("t"))];
    let request = DeleteTopicsRequest::default().with_topic_names(names);
    let deleted = test.call(4, request.with_timeout_ms(1_000));
    assert_eq!(deleted.responses[0].error_code, 0);
    test.settle();
    test.create_topic("t", 1);
    produce(&test, 0, b"new");
    let test = power_cut(test);
    test.settle();
    assert_eq!(test.values("t", 0), [b"new"]);
    assert_eq!(folders(&test, 0), ["t-0"]);
    assert_eq!(test.replicas.strays.list().len(), 0);
}

#[test]
fn a_partition_that_moves_away_and_back_is_in_one_directory_with_all_its_records() {
    let mut test = TestBroker::with_disks(2, &[]);
    test.create_topic("t", 1);
    for (count, to) in [1, 0, 1].into_iter().enumerate() {
        produce(&test, 0, b"before");
        let partition = test.partition("t", 0);
        let dirs = &test.replicas.log_dirs;
        let dir = dirs.iter().nth(to).unwrap();
        test.replicas.mover.ask(&partition, dir).unwrap();
        test.run_mover();
        produce(&test, 0, b"after");
        produce(&test, 0, b"the move");
        if count > 0 {
            test = power_cut(test);
            test.settle();
        }
        assert_eq!(test.values("t", 0).len(), 3 * (count + 1));
        assert_eq!(folders(&test, to), ["t-0"]);
        assert_eq!(folders(&test, 1 - to), [""; 0]);
    }
}

#[test]
fn a_clean_stop_leaves_no_journal() {
    let test = TestBroker::new();
    test.create_topic("t", 1);
    produce(&test, 0, b"kept");
    assert!(test.disk.exists(FILES[0]).unwrap());
    test.partition("t", 0).close().unwrap();
    shutdown::finish(&test.replicas, 0).unwrap();
    test.disk.crash(Crash::PowerLossOfAllUnsynced);
    assert!(FILES.iter().all(|path| !test.disk.exists(path).unwrap()));
    assert_eq!(power_cut(test).values("t", 0), [b"kept"]);
}

#[test]
fn a_failed_sync_of_the_journal_takes_its_directory_offline_and_acknowledges_nothing() {
    let test = TestBroker::with_disks(2, &[]);
    test.create_topic("t", 2);
    (0..2).for_each(|index| produce(&test, index, b"kept"));
    let failure = Injection::once(Operation::Sync, InjectedError::Io);
    test.disks[1].inject(failure.on("ottla-journal"));
    (0..2).for_each(|index| produce(&test, index, b"second"));
    let end = ottla_protocol::Offset(2);
    assert!(test.partition("t", 0).is_committed_below(end).unwrap());
    assert!(test.partition("t", 1).is_offline());
    assert_eq!(test.replicas.log_dirs.online().count(), 1);
    assert_eq!(power_cut(test).values("t", 1)[0], b"kept");
}

#[test]
fn a_write_to_the_journal_that_the_device_fails_takes_the_directory_offline() {
    for (error, online) in [(InjectedError::NoSpace, 2), (InjectedError::Io, 1)] {
        let test = TestBroker::with_disks(2, &[]);
        test.create_topic("t", 2);
        test.disks[1].inject(Injection::once(Operation::Write, error).on("ottla-journal"));
        produce(&test, 1, b"x");
        assert_eq!(test.replicas.log_dirs.online().count(), online);
    }
}

#[test]
fn a_damaged_journal_is_reported_for_the_only_replica() {
    let test = TestBroker::new();
    test.create_topic("t", 1);
    (0..3).for_each(|_| produce(&test, 0, b"x"));
    let test = restart(test, Crash::PowerLossOfAllUnsynced, |test| {
        test.disk.corrupt(FILES[0], (8 << 10) + 50, b"?").unwrap();
    });
    let incidents = test.replicas.incidents();
    let kinds: Vec<_> = incidents.iter().map(|one| one.kind).collect();
    assert_eq!(kinds, [IncidentKind::PossibleLoss]);
}
