//! Tests of log creation for new topics, including on stalled disks.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use ottla_storage::disk::Disk as _;

use crate::handlers::testing::TestBroker;

/// Both disks stall until all waiting callers have timed out, and then complete everything at once.
#[test]
#[allow(clippy::disallowed_methods)] // the test simulates slow disks with real threads
fn logs_that_were_made_at_last_are_not_taken_for_some_that_came_too_late() {
    let test = TestBroker::with_disks(2, &[]);
    let dirs: Vec<_> = test.replicas.log_dirs.iter().cloned().collect();
    dirs.iter().for_each(|dir| drop(dir.disk_queue.serve()));
    std::thread::scope(|scope| {
        // A panic also drops the sender, and so ends the thread.
        let (creating, ended) = mpsc::channel::<()>();
        let dirs = &dirs;
        scope.spawn(move || {
            let pause = Duration::from_millis(10);
            let is_creating = || ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
            let all_hang = || dirs.iter().all(|dir| dir.hang.hangs());
            while !all_hang() {
                assert!(is_creating() || all_hang(), "a disk was not found stalled");
            }
            // Leave time for any code that would create logs without going through the disk task
            // queue.
            std::thread::sleep(Duration::from_millis(300));
            while is_creating() {
                dirs.iter()
                    .for_each(|dir| while dir.disk_queue.run_one() {});
            }
        });
        test.create_topic("t", 2);
        drop(creating);
    });
    dirs.iter()
        .for_each(|dir| while dir.disk_queue.run_one() {});
    for index in 0..2 {
        test.append("t", index, &[b"value"]);
        test.sync("t", index);
    }
    let names = test.disks.iter().flat_map(|disk| disk.list("").unwrap());
    let mut logs: Vec<_> = names.map(|entry| entry.name).collect();
    logs.retain(|name| name.starts_with("t-"));
    logs.sort();
    assert_eq!(logs, ["t-0", "t-1"]);
}

#[test]
fn a_replica_that_is_created_on_a_full_disk_takes_records_when_space_returns() {
    // With two directories, a partition's folder is created at once.
    let test = TestBroker::with_disks(2, &[]);
    let limit = |bytes| {
        test.disks
            .iter()
            .for_each(|it| it.set_capacity_bytes(bytes))
    };
    limit(Some(0));
    test.create_topic("t", 1);
    assert!(test.try_append("t", 0, &[b"early"]).is_err());
    limit(None);
    test.append("t", 0, &[b"later"]);
    assert_eq!(test.values("t", 0), [b"later"]);
}
