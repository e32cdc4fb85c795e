//! Tests of a broker whose log has a batch with a damaged base offset.

use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::clock::Times;
use ottla_replica::flusher::Job;
use ottla_replica::partition::{Isolation, ReadFrom};
use ottla_storage::disk::read_file;

use crate::handlers::testing::TestBroker;

const SEGMENT: &str = "t-0/00000000000000000000.log";

fn put(test: &TestBroker, key: &[u8], value: &[u8]) {
    let mut batch = BatchBuilder::new();
    batch.append(1, Some(key), Some(value), &[]);
    let times = Times {
        now: test.now,
        now_ms: 1,
    };
    let partition = test.partition("t", 0);
    partition
        .append(batch.build().unwrap(), times, None)
        .unwrap();
    test.sync("t", 0);
}

/// Returns a broker with two batches of the same size, the second of which claims `base_offset`.
fn with_second_batch_at(base_offset: i64) -> TestBroker {
    let test = TestBroker::new();
    test.create_topic("t", 1);
    put(&test, b"a", b"old");
    put(&test, b"b", b"old");
    let second = read_file(&*test.disk, SEGMENT, 1 << 20).unwrap().len() as u64 / 2;
    test.disk
        .corrupt(SEGMENT, second, &base_offset.to_be_bytes())
        .unwrap();
    test
}

#[test]
fn a_read_reports_the_damage_in_the_active_segment() {
    let test = with_second_batch_at(257);
    let partition = test.partition("t", 0);
    let read = |offset| {
        partition.read(&ReadFrom {
            offset: Offset(offset),
            max_bytes: 1 << 20,
            at_least_one: true,
            isolation: Isolation::ReadUncommitted,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            allows_follower: false,
        })
    };
    assert_eq!(read(0).unwrap().next_offset, Offset(1));
    assert!(read(1).is_err());
    assert_eq!(partition.damaged_offset(), Some(Offset(1)));
}

#[test]
fn compaction_does_not_take_an_old_value_for_the_newest() {
    let test = with_second_batch_at(3);
    test.configure("t", "cleanup.policy", "compact");
    let partition = test.partition("t", 0);
    partition.seal_active_segment(1).unwrap();
    put(&test, b"b", b"new");
    put(&test, b"c", b"new");
    partition.seal_active_segment(1).unwrap();
    test.replicas.flush.run(Job::Checkpoint(partition));
    test.settle();
    let before = read_file(&*test.disk, SEGMENT, 1 << 20).unwrap();
    assert_eq!(test.replicas.cleaner.compact_topic("t"), Ok(1));
    test.run_cleaner();
    test.settle();
    assert_eq!(read_file(&*test.disk, SEGMENT, 1 << 20).unwrap(), before);
    assert!(test.partition("t", 0).take_suspicion());
}
