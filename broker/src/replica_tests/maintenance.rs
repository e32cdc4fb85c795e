//! Tests of the append times that a restart finds, and of the memory of an idle partition.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use ottla_protocol::types::Offset;
use ottla_replica::partition::{GuardedLog, Partition};
use ottla_replica::scope::Scope;
use ottla_replica::testing::run_at;
use ottla_storage::disk::Disk as _;
use ottla_storage::disk::memory::Crash;
use ottla_storage::log::Log;

use crate::handlers::testing::TestBroker;

fn kill_and_restart(test: TestBroker) -> TestBroker {
    let disks = test.disks.clone();
    let image = test.image();
    drop(test);
    disks[0].crash(Crash::Process);
    TestBroker::recovered(&disks, image)
}

#[test]
fn a_restart_finds_the_append_times_in_the_file_of_the_directory() {
    let test = TestBroker::new();
    test.create_topic("t", 2);
    // The directory takes append times only after it has been recovered.
    let test = kill_and_restart(test);
    for _ in 0..3 {
        test.append("t", 1, &[b"x"]);
        test.run_housekeeper();
    }
    assert!(test.disk.exists("ottla-append-times-0").unwrap());
    let offsets = [0, 1, 2].map(Offset);
    let times = test.partition("t", 1).append_times(&offsets).unwrap();
    assert!(times.iter().all(Option::is_some));
    let test = kill_and_restart(test);
    let found = test.partition("t", 1).append_times(&offsets).unwrap();
    assert_eq!(found, times);
}

#[test]
fn an_unused_partition_is_small_and_shares_its_configuration() {
    let size_bytes = size_of::<Partition>() + size_of::<GuardedLog>();
    assert!(size_bytes <= 1_344, "{size_bytes}");
    let test = TestBroker::new();
    test.create_topic("t", 2);
    test.configure("t", "max.message.bytes", "5000");
    let mut housekeeper = test.replicas.housekeeper_task(Scope::All);
    let later = test.replicas.clock.now() + Duration::from_secs(700);
    run_at(&mut housekeeper, later);
    let [first, second] = [0, 1].map(|index| test.partition("t", index));
    let validator = |one: &Partition| Arc::clone(&*one.record_validator());
    assert!(Arc::ptr_eq(&validator(&first), &validator(&second)));
    let config = |log: &Log| std::ptr::from_ref(log.config()).addr();
    let config_of = |one: &Partition| one.with_log(|log| config(log)).unwrap();
    assert_eq!(config_of(&first), config_of(&second));
    let has_timeline = first.with_log(|log| log.used_timeline().is_some());
    assert_eq!(has_timeline, Some(false));
}
