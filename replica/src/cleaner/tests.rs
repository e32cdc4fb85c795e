//! Tests of the log cleaner: log selection, requested compaction, and uncleanable logs.

use ottla_controller::record::PartitionEpoch;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::{BrokerId, LeaderEpoch, TopicPartition};
use ottla_storage::checkpoint::{CLEANER_OFFSETS, read_offsets};

use super::*;
use crate::clock::Times;
use crate::partition::Assignment;
use crate::scope::Scope;
use crate::testing::{TestExecutor, TestReplicas, run_at, run_with};
use crate::trust::Trust;

fn compacted(name: &str) -> TestReplicas {
    let test = TestReplicas::with_config(&[("log.segment.delete.delay.ms", "0")]);
    test.create_topic(name, 1);
    test.configure(name, "cleanup.policy", "compact");
    test
}

/// Appends `records` records over `keys` keys, then rolls and checkpoints the log.
fn fill(test: &TestReplicas, topic: &str, records: u32, keys: u32) {
    let partition = test.partition(topic, 0);
    let now = test.replicas.clock.now();
    for n in 0..records {
        let mut batch = BatchBuilder::new();
        let key = (n % keys).to_be_bytes();
        batch.append(1, Some(&key), Some(&n.to_be_bytes()), &[]);
        partition
            .append(batch.build().unwrap(), Times { now, now_ms: 1 }, None)
            .unwrap();
    }
    test.settle();
    test.replicas.cleaner_task(Scope::All).seal(&partition);
}

fn run(test: &TestReplicas) {
    test.run_cleaner();
    test.settle();
}

/// The test does not really sleep, so the last requested wait covers all bytes read and written.
#[test]
fn a_round_is_held_to_the_rate_that_is_configured() {
    let test = TestReplicas::with_config(&[("log.cleaner.io.max.bytes.per.second", "100")]);
    test.create_topic("t", 1);
    test.configure("t", "cleanup.policy", "compact");
    fill(&test, "t", 200, 10);
    let mut waited = Duration::ZERO;
    run_with(
        &mut test.replicas.cleaner_task(Scope::All),
        test.now,
        |wait| {
            waited = wait;
            true
        },
    );
    let sample = test.replicas.cleaner.sample();
    assert_eq!(sample.rounds, 1);
    let bytes = sample.read_bytes + sample.written_bytes;
    let wanted = Duration::from_secs(bytes / 100);
    let (least, most) = (wanted.mul_f64(0.8), wanted.mul_f64(1.2));
    assert!((least..most).contains(&waited), "{waited:?}, {bytes} bytes");
}

/// Each directory has its own cleaner, which must neither touch nor wait for another directory's
/// logs.
#[test]
fn compaction_looks_at_one_directory_and_no_other() {
    let test = TestReplicas::with_disks(2, &[("log.segment.delete.delay.ms", "0")]);
    let dirs: Vec<_> = test.replicas.log_dirs.iter().cloned().collect();
    for topic in ["a", "b"] {
        test.create_topic(topic, 1);
        test.configure(topic, "cleanup.policy", "compact");
        fill(&test, topic, 100, 10);
    }
    assert!(test.partition("a", 0).is_in(&dirs[0]) && test.partition("b", 0).is_in(&dirs[1]));
    let of = |n: usize| {
        let scope = Scope::One(Arc::clone(&dirs[n]));
        let cleaner = &test.replicas.cleaner;
        run_at(&mut test.replicas.cleaner_task(scope), test.now);
        cleaner.sample().rounds
    };
    // A cleaner that accessed the other directory's log would deadlock here.
    let held = Arc::clone(&test.partition("b", 0));
    held.with_log(|_| assert_eq!(of(0), 1));
    assert_eq!(test.values("a", 0).len(), 10);
    assert_eq!(of(0), 1, "what is left to do is elsewhere");
    test.replicas.cleaner.compact_topic("b").unwrap();
    assert_eq!(of(0), 1, "and so is what was asked for");
    assert_eq!(of(1), 2);
    assert_eq!(test.values("b", 0).len(), 10);
}

#[test]
fn a_dirty_log_is_compacted_and_a_clean_one_is_left_alone() {
    let test = compacted("t");
    fill(&test, "t", 100, 10);
    run(&test);
    let wanted: Vec<_> = (90u32..100).map(|n| n.to_be_bytes().to_vec()).collect();
    assert_eq!(test.values("t", 0), wanted);
    let sample = test.replicas.cleaner.sample();
    assert_eq!((sample.rounds, sample.records_kept), (1, 10));
    run(&test);
    assert_eq!(test.replicas.cleaner.sample().rounds, 1, "nothing is dirty");
    // A low dirty ratio does not trigger a round.
    fill(&test, "t", 3, 3);
    run(&test);
    assert_eq!(test.replicas.cleaner.sample().rounds, 1);
    assert!((1..50).contains(&test.replicas.cleaner.sample().max_dirty_percent));
    test.configure("t", "min.cleanable.dirty.ratio", "0.01");
    run(&test);
    assert_eq!(test.replicas.cleaner.sample().rounds, 2);
    assert_eq!(test.values("t", 0).len(), 10);
}

#[test]
fn topics_without_the_policy_and_brokers_without_the_cleaner_are_not_compacted() {
    let test = compacted("t");
    test.configure("t", "cleanup.policy", "delete");
    fill(&test, "t", 20, 2);
    run(&test);
    assert_eq!(test.values("t", 0).len(), 20);
    let refused = test.replicas.cleaner.compact_topic("t");
    assert_eq!(refused, Err(CompactRefused::NotCompacted));
    let refused = test.replicas.cleaner.compact_topic("nope");
    assert_eq!(refused, Err(CompactRefused::UnknownTopic));
    let off = TestReplicas::with_config(&[("log.cleaner.enable", "false")]);
    off.create_topic("t", 1);
    off.configure("t", "cleanup.policy", "compact");
    fill(&off, "t", 20, 2);
    run(&off);
    assert_eq!(off.values("t", 0).len(), 20);
    let refused = off.replicas.cleaner.compact_topic("t");
    assert_eq!(refused, Err(CompactRefused::Disabled));
}

#[test]
fn who_asks_gets_everything_compacted_that_is_committed_however_clean_the_log_is() {
    let test = compacted("t");
    test.configure("t", "min.cleanable.dirty.ratio", "1");
    let partition = test.partition("t", 0);
    let now = test.replicas.clock.now();
    for n in 0..30u8 {
        let mut batch = BatchBuilder::new();
        batch.append(1, Some(b"key"), Some(&[n]), &[]);
        partition
            .append(batch.build().unwrap(), Times { now, now_ms: 1 }, None)
            .unwrap();
    }
    test.settle();
    assert_eq!(test.replicas.cleaner.compact_topic("t"), Ok(1));
    run(&test);
    assert_eq!(test.values("t", 0), [[29]]);
    // The start of the next round is stored in Kafka's cleaner checkpoint file.
    test.write_checkpoints();
    let saved = read_offsets(&*test.disk, CLEANER_OFFSETS).unwrap().unwrap();
    assert_eq!(saved[&TopicPartition::new("t", 0)], Offset(30));
}

/// Gives partition 0 of "t" this ISR, led by its first member. This broker has the id 1.
fn set_isr(test: &TestReplicas, epoch: i32, isr: &[i32]) {
    let isr = Vec::from_iter(isr.iter().copied().map(BrokerId));
    let mut replicas = BTreeSet::from_iter(isr.iter().copied());
    replicas.insert(BrokerId(1));
    let assignment = Assignment {
        me: BrokerId(1),
        leader: isr[0],
        leader_epoch: LeaderEpoch(epoch),
        partition_epoch: PartitionEpoch(epoch),
        replicas: replicas.into_iter().collect(),
        uncounted: 0,
        isr: isr.into(),
        elr: Vec::new(),
        trust: Trust::Proven,
        tier: None,
        deleted_records: None,
        truncation: None,
    };
    test.partition("t", 0).assign(assignment, test.now);
}

#[test]
fn a_request_waits_for_records_that_are_not_yet_known_as_committed() {
    let test = compacted("t");
    test.configure("t", "min.cleanable.dirty.ratio", "1");
    set_isr(&test, 1, &[1, 2]);
    fill(&test, "t", 30, 1);
    test.replicas.cleaner.compact_topic("t").unwrap();
    let pause_at = |now: Instant| {
        let next = run_at(&mut test.replicas.cleaner_task(Scope::All), now);
        next.unwrap() - now
    };
    assert_eq!(pause_at(test.now), REQUEST_CHECK_MIN);
    assert_eq!(test.values("t", 0).len(), 30);
    let backoff = Duration::from_secs(15);
    assert_eq!(pause_at(test.now + backoff * 10), backoff);
    set_isr(&test, 2, &[1]);
    assert_eq!(pause_at(test.now), backoff);
    assert_eq!(test.values("t", 0).len(), 1);
    fill(&test, "t", 3, 1);
    run(&test);
    assert_eq!(test.values("t", 0).len(), 4, "the request is complete");
}

#[test]
fn a_request_covers_the_records_that_a_replica_lacked_when_it_was_out_of_sync() {
    let test = compacted("t");
    test.configure("t", "min.cleanable.dirty.ratio", "1");
    fill(&test, "t", 30, 1);
    set_isr(&test, 1, &[2]);
    test.replicas.cleaner.compact_topic("t").unwrap();
    run(&test);
    assert_eq!(test.values("t", 0), [29u32.to_be_bytes()]);
    set_isr(&test, 2, &[1]);
    fill(&test, "t", 1, 1);
    run(&test);
    assert_eq!(test.values("t", 0), [0u32.to_be_bytes()]);
}

#[test]
fn a_damaged_log_is_marked_and_not_tried_again_until_somebody_asks() {
    let test = compacted("t");
    fill(&test, "t", 20, 2);
    test.disk
        .corrupt("t-0/00000000000000000000.log", 70, &[0xff, 0xfe])
        .unwrap();
    run(&test);
    run(&test);
    let sample = test.replicas.cleaner.sample();
    assert_eq!((sample.failures, sample.uncleanable), (1, 1));
    let marked = test.replicas.cleaner.uncleanable();
    let reason = marked.values().next().unwrap();
    assert!(reason.contains("t-0/00000000000000000000.log"), "{reason}");
    assert!(!test.partition("t", 0).is_offline());
    assert_eq!(test.replicas.cleaner.compact_topic("t"), Ok(1));
    run(&test);
    assert_eq!(test.replicas.cleaner.sample().failures, 2);
}

#[test]
fn a_round_ends_when_the_broker_stops() {
    let test = compacted("t");
    fill(&test, "t", 20, 2);
    let stopping = TestExecutor {
        now: test.now,
        is_stopping: true,
        sleep: std::cell::RefCell::new(|_| true),
    };
    test.replicas.cleaner_task(Scope::All).run(&stopping);
    test.settle();
    assert_eq!(test.values("t", 0).len(), 20);
    assert_eq!(test.replicas.cleaner.sample().failures, 0);
}

#[test]
fn a_small_table_of_keys_needs_several_rounds_and_comes_to_the_same_end() {
    let test = TestReplicas::with_config(&[("log.cleaner.dedupe.buffer.size", "480")]);
    test.create_topic("t", 1);
    test.configure("t", "cleanup.policy", "compact");
    fill(&test, "t", 400, 100);
    run(&test);
    assert!(test.replicas.cleaner.sample().rounds > 3);
    let wanted: Vec<_> = (300u32..400).map(|n| n.to_be_bytes().to_vec()).collect();
    assert_eq!(test.values("t", 0), wanted);
}

#[test]
fn a_large_source_is_left_to_a_flush_thread_to_be_freed() {
    let test = compacted("t");
    fill(&test, "t", 15_000, 10);
    let replicas = &test.replicas;
    test.run_cleaner();
    let mut jobs = std::iter::from_fn(|| replicas.flush.take());
    let held = jobs.find_map(|job| match job {
        Job::RemoveFiles(old) => old.replaced,
        _ => None,
    });
    assert!(held.unwrap().len_bytes().unwrap() > 1 << 20);
    assert_eq!(test.values("t", 0).len(), 10);
}

#[test]
fn a_hold_that_begins_during_a_round_stops_it() {
    let test = TestReplicas::with_config(&[("log.cleaner.io.max.bytes.per.second", "100")]);
    test.create_topic("t", 1);
    test.configure("t", "cleanup.policy", "compact");
    fill(&test, "t", 200, 10);
    let mut cleaner = test.replicas.cleaner_task(Scope::All);
    run_with(&mut cleaner, test.now, |_| {
        test.configure("t", "ottla.table", "log");
        true
    });
    assert_eq!(test.values("t", 0).len(), 200);
    let files = ottla_storage::disk::Disk::list(&*test.disk, "t-0").unwrap();
    assert!(files.iter().all(|file| !file.name.ends_with(".cleaned")));

    test.configure("t", "ottla.table", "none");
    run(&test);
    assert_eq!(test.values("t", 0).len(), 10);
}
