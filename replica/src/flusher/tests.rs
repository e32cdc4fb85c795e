//! Tests of which partitions are flushed together, and by which thread.

use super::*;
use crate::clock::{RealClock, Times};
use crate::testing::TestReplicas;

const NO_JOURNAL: (&str, &str) = ("ottla.journal.bytes", "0");

/// Returns a broker without a journal, with its flushes queued but not yet run.
fn queued(partitions: i32, threads: &str) -> TestReplicas {
    let test = TestReplicas::with_config(&[NO_JOURNAL, ("ottla.io.threads", threads)]);
    test.create_topic("t", partitions);
    for index in 0..partitions {
        let partition = test.replicas.partitions.get("t", index).unwrap();
        let mut batch = ottla_protocol::BatchBuilder::new();
        batch.append(1, None, Some(b"v"), &[]);
        let times = Times {
            now: test.replicas.clock.now(),
            now_ms: 1,
        };
        let appended = partition.append(batch.build().unwrap(), times, None);
        let due = appended.unwrap().flush;
        assert_eq!(due, FlushDue::Now);
        test.replicas.flush.arrange(&partition, due);
    }
    test
}

fn flushed(test: &TestReplicas, partitions: i32) -> usize {
    let is_flushed = |index| {
        let partition = test.replicas.partitions.get("t", index).unwrap();
        partition.is_flushed(ottla_protocol::Offset(1)).unwrap()
    };
    (0..partitions).filter(|index| is_flushed(*index)).count()
}

#[test]
fn partitions_that_are_queued_together_share_a_round() {
    let test = queued(5, "1");
    assert!(test.replicas.flush.run_round(0, Lane::General));
    assert_eq!(flushed(&test, 5), 5);
    assert!(!test.replicas.flush.run_round(0, Lane::General));
}

/// Runs `syncs` syncs of `records` records of 1,000 bytes each, and returns the number of zero
/// bytes written ahead.
fn zeros_after(class: &str, syncs: u32, records: u32) -> u64 {
    let test = TestReplicas::with_config(&[("ottla.durability", class), NO_JOURNAL]);
    test.create_topic("t", 1);
    for _ in 0..syncs {
        for _ in 0..records {
            test.append("t", 0, &[&[7; 1_000]]);
        }
        if class == "commit" {
            test.sync("t", 0);
        }
        // In the other durability classes, checkpoints cause syncs too.
        let partition = test.replicas.partitions.get("t", 0).unwrap();
        test.replicas.flush.push(Job::Checkpoint(partition));
        while test.replicas.flush.run_one() {}
    }
    test.replicas.metrics.snapshot().zeros_bytes
}

#[test]
fn zeros_follow_small_syncs_that_somebody_waits_for_and_no_others() {
    let small = zeros_after("commit", 100, 1);
    assert!((50_000..200_000).contains(&small), "{small}");
    assert_eq!(zeros_after("commit", 50, 1), 0, "a small partition");
    assert_eq!(zeros_after("commit", 20, 100), 0, "large syncs");
    for class in ["interval", "memory"] {
        assert_eq!(zeros_after(class, 100, 1), 0, "{class}");
    }
}

#[test]
fn threads_share_what_is_queued() {
    let test = queued(5, "2");
    assert!(test.replicas.flush.run_round(0, Lane::General));
    assert_eq!(flushed(&test, 5), 3);
    assert!(test.replicas.flush.run_round(0, Lane::General));
    assert_eq!(flushed(&test, 5), 4, "half of the rest");
    assert!(test.replicas.flush.run_round(0, Lane::General));
    assert_eq!(flushed(&test, 5), 5);
}

/// Produces one record without waiting for it, and has its flush queued.
fn produce(test: &TestReplicas, index: i32) -> Arc<Partition> {
    let partition = test.replicas.partitions.get("t", index).unwrap();
    let mut batch = ottla_protocol::BatchBuilder::new();
    batch.append(1, None, Some(b"v"), &[]);
    let times = Times {
        now: test.replicas.clock.now(),
        now_ms: 1,
    };
    let appended = partition.append(batch.build().unwrap(), times, None);
    test.replicas
        .flush
        .arrange(&partition, appended.unwrap().flush);
    partition
}

#[test]
fn a_directory_that_hangs_holds_only_its_own_partitions() {
    let test = TestReplicas::with_disks(2, &[("ottla.durability", "commit")]);
    test.create_topic("t", 2);
    let line = |index| {
        let partition = test.replicas.partitions.get("t", index).unwrap();
        test.replicas.flush.line_of(&partition.log_dir())
    };
    let (hung, healthy) = (line(0), line(1));
    assert_ne!(hung, healthy);
    test.disks[hung].set_hanging(true);
    let stuck = produce(&test, 0);
    let queue = Arc::clone(&test.replicas);
    let (sender, started) = std::sync::mpsc::channel();
    #[allow(clippy::disallowed_methods)] // the test needs a thread that blocks
    let thread = std::thread::spawn(move || {
        sender
            .send(std::fs::canonicalize("/proc/thread-self/status").ok())
            .unwrap();
        while queue.flush.run_one_of(hung) {}
    });
    // No lock is contended, so the thread sleeps only in the disk's sync. A system without `/proc`
    // shows only that the thread has taken its job.
    let status = started.recv().unwrap();
    let hangs = || match &status {
        Some(path) => std::fs::read_to_string(path).is_ok_and(|text| text.contains("State:\tS")),
        None => test.replicas.flush.lines[hung].queue.lock().is_empty(),
    };
    while !hangs() {
        assert!(!thread.is_finished(), "the flush has not blocked");
        std::thread::yield_now();
    }
    for offset in 1..=3 {
        let served = produce(&test, 1);
        assert!(test.replicas.flush.run_one_of(healthy));
        let end = ottla_protocol::Offset(offset);
        assert!(
            served.is_committed_below(end).unwrap(),
            "acknowledged meanwhile"
        );
    }
    let now = test.replicas.clock.now();
    let dir = test.replicas.log_dirs.iter().nth(healthy).unwrap();
    let scope = crate::scope::Scope::One(Arc::clone(dir));
    let later = now + std::time::Duration::from_secs(3_600);
    crate::testing::run_at(&mut test.replicas.housekeeper_task(scope), later);
    assert!(!stuck.is_committed_below(ottla_protocol::Offset(1)).unwrap());
    assert!(!thread.is_finished(), "the flush has not blocked");
    test.disks[hung].set_hanging(false);
    thread.join().unwrap();
    assert!(stuck.is_committed_below(ottla_protocol::Offset(1)).unwrap());
}

#[test]
fn work_goes_to_the_line_of_its_directory() {
    let test = TestReplicas::with_disks(2, &[]);
    let flush = &test.replicas.flush;
    assert_eq!(flush.lines(), 3);
    for (number, dir) in test.replicas.log_dirs.iter().enumerate() {
        let job = Job::RemoveDir {
            disk: Arc::clone(&dir.disk),
            path: "gone".to_owned(),
        };
        assert_eq!(flush.line_for(&job), number);
        let job = Job::Call {
            place: Some(Arc::clone(dir)),
            work: Box::new(|| {}),
        };
        assert_eq!(flush.line_for(&job), number);
    }
    let (place, work) = (None, Box::new(|| {}));
    assert_eq!(flush.line_for(&Job::Call { place, work }), 2);
}

#[test]
fn a_folder_that_goes_during_a_flush_is_a_failure_only_if_the_partition_is_still_hosted() {
    for (is_deleted, failures) in [(true, 0), (false, 1)] {
        let test = queued(1, "1");
        let partition = test.partition("t", 0);
        let flush = partition.begin_flush().unwrap();
        if is_deleted {
            partition.retire();
            partition.forget(crate::deletion::Reason::DeleteTopic);
        }
        test.disk.rename("t-0", "elsewhere").unwrap();
        test.replicas.flush.flush(&partition, flush);
        assert_eq!(test.replicas.metrics.snapshot().flush_failures, failures);
    }
}

/// Flushes a record of this size in each partition, and returns the number of syncs and journal
/// bytes.
fn cost(test: &TestReplicas, partitions: i32, record_bytes: usize) -> (u64, u64) {
    let before = test.replicas.metrics.snapshot();
    let submission = Submission::begin();
    for index in 0..partitions {
        test.append("t", index, &[&vec![7; record_bytes]]);
        let partition = test.partition("t", index);
        test.replicas.flush.arrange(&partition, FlushDue::Now);
    }
    drop(submission);
    test.settle();
    for index in 0..partitions {
        let partition = test.partition("t", index);
        let end = partition.marks().unwrap().log_end_offset;
        assert!(partition.is_committed_below(end).unwrap());
    }
    let after = test.replicas.metrics.snapshot();
    let syncs = after.flushes.count() - before.flushes.count();
    (syncs, after.journal_bytes - before.journal_bytes)
}

#[test]
fn small_flushes_share_one_sync_and_bulk_data_is_written_once() {
    let test = with_stopped_clock(&[]);
    test.create_topic("t", 200);
    assert_eq!(cost(&test, 200, 1_000).0, 1);
    assert_eq!(cost(&test, 2, 50_000).0, 1, "few partitions");
    assert_eq!(cost(&test, 20, 50_000).0, 1, "many");
    assert_eq!(cost(&test, 20, 500_000), (20, 0), "large batches");
    assert_eq!(cost(&test, 200, 100_000), (200, 0), "more than the budget");
    assert_eq!(cost(&test, 200, 45_000).0, 3, "a commit is bounded");
}

#[test]
fn the_journal_waits_for_its_level_and_leaves_a_full_disk_alone() {
    let test = TestReplicas::with_config(&[("ottla.disk.reject.free.bytes", "1000")]);
    test.create_topic("t", 3);
    let at_level_0 = ottla_controller::MetadataImage::empty();
    test.replicas.metadata_applier().size_journals(&at_level_0);
    assert_eq!(cost(&test, 3, 100), (3, 0));
    assert!(!test.disk.exists("ottla.format").unwrap());
    test.replicas
        .metadata_applier()
        .size_journals(&test.image());
    assert_eq!(cost(&test, 3, 100).0, 1);
    let partition = produce(&test, 0);
    test.settle();
    assert!(partition.log_dir().uses_journal());
    test.disk.set_capacity_bytes(Some(1));
    test.replicas.check_disks();
    assert!(!partition.log_dir().uses_journal());
}

/// A clock whose monotonic time moves only when the test sets it.
struct ManualClock(parking_lot::Mutex<Instant>);

impl Clock for ManualClock {
    fn now(&self) -> Instant {
        *self.0.lock()
    }

    fn wall_ms(&self) -> i64 {
        RealClock.wall_ms()
    }
}

/// Returns a broker on which no commit takes time, so that a busy machine does not lower the
/// budget.
pub(super) fn with_stopped_clock(config: &[(&str, &str)]) -> TestReplicas {
    let clock = ManualClock(parking_lot::Mutex::new(RealClock.now()));
    TestReplicas::with_clock(Arc::new(clock), 1, config)
}

#[test]
fn commits_keep_the_configured_interval() {
    let clock = Arc::new(ManualClock(parking_lot::Mutex::new(RealClock.now())));
    let test = TestReplicas::with_clock(clock.clone(), 1, &[("ottla.journal.interval.ms", "1000")]);
    test.create_topic("t", 2);
    let (flush, end) = (&test.replicas.flush, ottla_protocol::Offset(1));
    let committed = [0, 1].map(|index| {
        let partition = produce(&test, index);
        test.settle();
        partition.is_committed_below(end).unwrap()
    });
    assert_eq!(committed, [true, false]);
    let at = flush.fire_commit_timer(0, test.now).unwrap();
    assert_eq!(at, test.now + Duration::from_secs(1));
    *clock.0.lock() = at;
    assert_eq!(flush.fire_commit_timer(0, at), None);
    test.settle();
    assert!(test.partition("t", 1).is_committed_below(end).unwrap());
}

#[test]
fn checkpoints_leave_threads_to_the_flushes_that_come_after_them() {
    let test = queued(3, "1");
    let mut queue = Queue::default();
    (0..3).for_each(|index| queue.push(Job::Checkpoint(test.partition("t", index))));
    queue.push(Job::Flush(test.partition("t", 0)));
    let mut take = || {
        let round = queue.take_round(Lane::General, 8);
        round.first().map(Job::is_checkpoint)
    };
    let taken = [take(), take(), take(), take()];
    assert_eq!(taken, [Some(true), Some(true), Some(false), None]);
    queue.end_round(Lane::General, true);
    assert_eq!(queue.take_round(Lane::General, 8).len(), 1);
}
