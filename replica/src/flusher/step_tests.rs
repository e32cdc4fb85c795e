//! Tests that count the syncs in sequence that a write waits for. They start and finish rounds by
//! hand, so a round that is started and not finished is a sync that is still running.

use std::thread::JoinHandle;

use ottla_controller::record::LogTruncation;
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset};
use ottla_storage::disk::memory::Crash;

use super::*;
use crate::clock::Times;
use crate::partition::Assignment;
use crate::purgatory::{ConnectionSignal, FetchWait, Waiter};
use crate::task::{Executor, Helper, Task};
use crate::testing::{TestReplicas, run_at};

const SMALL: usize = 1_000;
/// The journal takes this size only while the disk has throughput to spare.
const MEDIUM: usize = 250_000;
const LARGE: usize = 300_000;

fn broker(config: &[(&str, &str)]) -> TestReplicas {
    let test = super::tests::with_stopped_clock(config);
    test.create_topic("bulk", 64);
    test.create_topic("t", 8);
    test
}

fn write(test: &TestReplicas, topic: &str, index: i32, bytes: usize) {
    write_is_slowed(test, topic, index, bytes);
}

fn write_is_slowed(test: &TestReplicas, topic: &str, index: i32, bytes: usize) -> bool {
    let partition = test.partition(topic, index);
    let mut batch = ottla_protocol::BatchBuilder::new();
    batch.append(1, None, Some(&vec![7; bytes]), &[]);
    let times = Times {
        now: test.now,
        now_ms: 1,
    };
    let appended = partition.append(batch.build().unwrap(), times, None);
    let appended = appended.unwrap();
    test.replicas.flush.arrange(&partition, appended.flush);
    if let Some(dirtied) = appended.dirtied {
        test.replicas.flush.write_back(&partition, dirtied);
    }
    appended.slow
}

fn write_bulk(test: &TestReplicas, bytes: usize) {
    let _submission = Submission::begin();
    (0..64).for_each(|index| write(test, "bulk", index, bytes));
}

/// Starts all rounds for which there is a thread.
fn start_all(test: &TestReplicas) -> Vec<Round> {
    let of_lane = |lane| std::iter::from_fn(move || test.replicas.flush.start(0, lane));
    Lane::ALL.into_iter().flat_map(of_lane).collect()
}

/// Runs everything that can start now side by side. Returns the number of rounds.
fn step(test: &TestReplicas) -> usize {
    let rounds = start_all(test);
    let count = rounds.len();
    finish_all(test, rounds);
    count
}

fn finish_all(test: &TestReplicas, rounds: Vec<Round>) {
    for round in rounds.into_iter().rev() {
        test.replicas.flush.finish(round);
    }
}

fn high_watermark(test: &TestReplicas, topic: &str, index: i32) -> i64 {
    let marks = test.partition(topic, index).marks().unwrap();
    marks.high_watermark.0
}

fn committed(test: &TestReplicas, topic: &str, partitions: i32) -> i64 {
    let of_partition = |index| high_watermark(test, topic, index);
    (0..partitions).map(of_partition).sum()
}

#[test]
fn a_request_to_eight_partitions_waits_for_one_sync() {
    let test = broker(&[]);
    let before = test.replicas.metrics.snapshot().flushes.count();
    let request = Submission::begin();
    for index in 0..8 {
        let inner = Submission::begin();
        write(&test, "t", index, SMALL);
        drop(inner);
        assert_eq!(step(&test), 0, "no commit starts without the others");
    }
    drop(request);
    assert_eq!(step(&test), 1);
    assert_eq!(committed(&test, "t", 8), 8);
    assert_eq!(test.replicas.metrics.snapshot().flushes.count(), before + 1);
}

#[test]
fn a_follower_and_a_consumer_are_woken_after_the_last_partition() {
    let test = broker(&[]);
    let last = test.partition("t", 7);
    let seen = Arc::new(Mutex::new(Vec::new()));
    let wait = || {
        let (last, seen) = (Arc::clone(&last), Arc::clone(&seen));
        let signal = ConnectionSignal::new(move || {
            let marks = last.marks().unwrap();
            let offsets = (marks.log_end_offset.0, marks.high_watermark.0);
            seen.lock().push(offsets);
        });
        FetchWait::new(Waiter::new(&signal), 1)
    };
    let first = test.partition("t", 0);
    first.watch_appends(&wait(), first.changes_for_followers());
    first.watch(&wait(), first.changes());
    let request = Submission::begin();
    (0..8).for_each(|index| write(&test, "t", index, SMALL));
    drop(request);
    assert_eq!(*seen.lock(), [(1, 0)]);
    assert_eq!(step(&test), 1);
    assert_eq!(*seen.lock(), [(1, 0), (1, 1)]);
}

#[test]
fn an_idle_journal_runs_the_few_connections_of_a_lone_record_itself() {
    for (connections, bytes, has_next, expected) in [
        (2, SMALL, false, "resumed"),
        (3, SMALL, false, "woken"),
        (1, MEDIUM, false, "woken"),
        (1, SMALL, true, "woken"),
    ] {
        let test = broker(&[]);
        let (partition, seen) = (test.partition("t", 0), Arc::new(Mutex::new(Vec::new())));
        let note = |how| {
            let seen = Arc::clone(&seen);
            move || seen.lock().push(how)
        };
        let signal = || ConnectionSignal::resumable(note("woken"), note("resumed"));
        let wait = |_| FetchWait::new(Waiter::new(&signal()), 1);
        let waits = Vec::from_iter((0..connections).map(wait));
        for wait in &waits {
            partition.watch(wait, partition.changes());
        }
        write(&test, "t", 0, bytes);
        let running = start_all(&test);
        if has_next {
            write(&test, "t", 1, SMALL);
        }
        finish_all(&test, running);
        assert_eq!(*seen.lock(), vec![expected; connections]);
    }
}

#[test]
fn large_flushes_run_side_by_side_and_a_small_write_waits_for_none_of_them() {
    for config in [&[][..], &[("ottla.journal.bytes", "0")]] {
        let test = broker(config);
        write_bulk(&test, LARGE);
        let running = start_all(&test);
        assert_eq!(running.len(), 64, "each partition has a thread");
        write(&test, "t", 0, SMALL);
        assert_eq!(step(&test), 1);
        assert_eq!(high_watermark(&test, "t", 0), 1, "{config:?}");
        assert_eq!(committed(&test, "bulk", 64), 0);
        finish_all(&test, running);
        assert_eq!(committed(&test, "bulk", 64), 64);
    }
}

#[test]
fn medium_batches_wait_for_one_commit_on_an_idle_disk_and_are_written_once_on_a_full_one() {
    for (partitions, bytes, in_journal) in [
        (1, 20_000, true),
        (4, 20_000, true),
        (4, MEDIUM, true),
        (64, MEDIUM, false),
    ] {
        let test = broker(&[]);
        let request = Submission::begin();
        (0..partitions).for_each(|index| write(&test, "bulk", index, bytes));
        drop(request);
        step(&test);
        let journaled = test.replicas.metrics.snapshot().journal_bytes;
        assert_eq!(journaled > 0, in_journal, "{partitions} {bytes}");
        if !in_journal {
            step(&test);
        }
        assert_eq!(committed(&test, "bulk", 64), i64::from(partitions));
    }
}

#[test]
fn a_small_producer_stays_in_the_journal_after_a_delay_and_a_bulk_producer_does_not() {
    let test = broker(&[]);
    // With its largest budget in use, the disk stays saturated however quick the commits are.
    let scheduler = test.disk.scheduler();
    (0..100).for_each(|_| scheduler.note_commit(1 << 20, 1, Duration::ZERO));
    let _saturated = scheduler.acquire(Class::Compaction, u64::MAX);
    // Returns whether one commit has made the bytes durable.
    let is_journaled = |index, bytes| {
        let before = high_watermark(&test, "t", index);
        write(&test, "t", index, bytes);
        let commit = test.replicas.flush.start(0, Lane::Journal);
        test.replicas.flush.finish(commit.unwrap());
        high_watermark(&test, "t", index) > before
    };
    assert!((0..25).all(|_| is_journaled(0, 10_000)));
    assert!(!is_journaled(1, 80_000), "this log had no small flushes");
    assert!((0..3).all(|_| is_journaled(0, 80_000)));
    assert!(!is_journaled(0, 80_000), "its flushes are no longer small");
}

#[test]
fn a_commit_passes_a_large_flush_and_a_deletion_that_wait_for_their_turn() {
    let test = broker(&[]);
    let scheduler = test.disk.scheduler();
    let running = scheduler.acquire(Class::Compaction, u64::MAX);
    write(&test, "bulk", 0, LARGE);
    let large = start_all(&test);
    (test.replicas.flush).remove_dir(&test.partition("t", 0).log_dir().disk, "old".to_owned());
    let deletion = start_all(&test);
    std::thread::scope(|scope| {
        scope.spawn(|| finish_all(&test, large));
        while scheduler.load().waiting_bytes == 0 {
            std::thread::yield_now();
        }
        write(&test, "t", 0, SMALL);
        assert_eq!(step(&test), 1);
        assert_eq!(high_watermark(&test, "t", 0), 1);
        assert_eq!(high_watermark(&test, "bulk", 0), 0);
        drop(running);
    });
    assert_eq!(high_watermark(&test, "bulk", 0), 1);
    finish_all(&test, deletion);
}

#[test]
fn what_is_appended_while_a_large_flush_waits_also_takes_its_turn_and_shares_the_sync() {
    let test = broker(&[("log.segment.bytes", "1048576")]);
    let scheduler = test.disk.scheduler();
    let await_waiting = |bytes: u64| {
        let deadline = Instant::now() + Duration::from_secs(60);
        while scheduler.load().waiting_bytes < bytes {
            assert!(Instant::now() < deadline, "nothing waits for its turn");
            std::thread::yield_now();
        }
    };
    let running = scheduler.acquire(Class::Compaction, u64::MAX);
    let half_bytes = running.bytes() / 2;
    write(&test, "bulk", 0, LARGE);
    let large = start_all(&test);
    std::thread::scope(|scope| {
        scope.spawn(|| finish_all(&test, large));
        await_waiting(LARGE as u64);
        (0..4).for_each(|_| write(&test, "bulk", 0, LARGE));
        // Two moves take the whole budget as soon as the first batch is written.
        let moves = [(); 2].map(|()| scope.spawn(|| scheduler.acquire(Class::Move, half_bytes)));
        await_waiting(2 * half_bytes);
        drop(running);
        let _moves = moves.map(|thread| thread.join().unwrap());
        await_waiting(4 * LARGE as u64);
        assert_eq!(high_watermark(&test, "bulk", 0), 0);
    });
    assert_eq!(high_watermark(&test, "bulk", 0), 5);
    test.disk.crash(Crash::PowerLossOfAllUnsynced);
    let files = test.disk.list("bulk-0").unwrap();
    let segments = files.iter().filter(|file| file.name.ends_with(".log"));
    let batches = segments.map(|file| file.len_bytes / LARGE as u64);
    assert_eq!(Vec::from_iter(batches), [3, 2]);
}

#[test]
fn the_class_interval_is_slowed_once_the_disk_is_a_second_behind() {
    for (class, is_slowed) in [("interval", true), ("memory", false)] {
        let test = broker(&[("ottla.durability", class)]);
        let scheduler = test.disk.scheduler();
        scheduler.scale_to(1 << 10);
        scheduler.note_commit(0, 1, Duration::ZERO);
        scheduler.note_commit(1 << 20, 1, Duration::from_secs(1));
        let batches = scheduler.bytes_per_second().unwrap() as usize / (LARGE + 100);
        assert!((0..batches).all(|_| !write_is_slowed(&test, "bulk", 0, LARGE)));
        assert_eq!(write_is_slowed(&test, "bulk", 0, LARGE), is_slowed);
        assert!(!write_is_slowed(&test, "t", 0, 100), "it adds little");
        while step(&test) > 0 {}
        assert!(!write_is_slowed(&test, "bulk", 0, LARGE));
    }
}

fn dirty_bytes(test: &TestReplicas, index: i32) -> u64 {
    let partition = test.partition("bulk", index);
    partition.with_log(|log| log.dirty_bytes()).unwrap()
}

#[test]
fn journaled_bytes_are_written_back_in_step_with_the_journal_and_largest_first() {
    let test = broker(&[]);
    let (flush, dir) = (&test.replicas.flush, test.partition("t", 0).log_dir());
    let mut task = test.replicas.write_back_task(&dir);
    let fill = |index, batches| {
        for _ in 0..batches {
            write(&test, "bulk", index, 100_000);
            step(&test);
        }
    };
    fill(0, 3);
    assert!(!task.notifier().unwrap().take(), "so little can wait");
    fill(1, 12);
    fill(2, 15);
    assert!(task.notifier().unwrap().take());
    assert!(flush.write_back_due(&dir));
    let is_dirty = || [0, 1, 2].map(|index| dirty_bytes(&test, index) > 4096);
    assert_eq!(is_dirty(), [true, true, false]);
    run_at(&mut task, test.now);
    assert_eq!(is_dirty(), [true, false, false]);
    assert!(dir.journal.seal());
    flush.push_recycling(dir);
    step(&test);
    assert_eq!(is_dirty(), [false; 3], "the sync finds little to do");
}

#[test]
fn write_back_frees_the_dirty_budget_of_a_topic_without_syncs() {
    let test = broker(&[("ottla.durability", "memory")]);
    let dir = test.partition("t", 0).log_dir();
    (0..20).for_each(|_| write(&test, "bulk", 0, LARGE));
    assert!(dir.dirty.used_bytes() > 6_000_000);
    run_at(&mut test.replicas.write_back_task(&dir), test.now);
    assert!(dir.dirty.used_bytes() < 1 << 20);
    assert_eq!(dir.dirty.used_bytes(), dirty_bytes(&test, 0));
}

#[test]
fn an_append_hands_its_thread_over_only_while_a_sync_queues_behind_other_work_on_a_slow_disk() {
    thread_local! {
        static HANDED_OVER: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
    }
    crate::blocking::install(|work| {
        HANDED_OVER.set(HANDED_OVER.get() + 1);
        work();
    });
    let test = broker(&[]);
    let dir = test.partition("t", 0).log_dir();
    let scheduler = test.disk.scheduler();
    scheduler.note_commit(0, 1, Duration::ZERO);
    dir.while_syncing(|| write(&test, "t", 0, SMALL));
    let _running = scheduler.acquire(Class::ColdRead, 1);
    write(&test, "t", 1, SMALL);
    assert_eq!(HANDED_OVER.get(), 0);
    dir.while_syncing(|| write(&test, "t", 2, SMALL));
    assert_eq!(HANDED_OVER.get(), 1);
    (0..5).for_each(|_| scheduler.note_commit(1 << 20, 1, Duration::ZERO));
    dir.while_syncing(|| write(&test, "t", 3, SMALL));
    assert_eq!(HANDED_OVER.get(), 1, "the disk has proved to be fast");
    step(&test);
    assert_eq!(committed(&test, "t", 8), 4);
}

#[test]
fn a_small_write_passes_a_full_pool() {
    let test = broker(&[("ottla.io.threads", "1")]);
    write_bulk(&test, LARGE);
    let running = start_all(&test);
    assert_eq!(running.len(), 16);
    assert!(!test.replicas.flush.is_empty(), "large flushes wait");
    write(&test, "t", 0, SMALL);
    assert_eq!(step(&test), 1);
    assert_eq!(high_watermark(&test, "t", 0), 1);
    finish_all(&test, running);
    while step(&test) > 0 {}
    assert_eq!(committed(&test, "bulk", 64), 64);
}

#[test]
fn a_small_write_waits_for_two_commits_behind_a_backlog_in_the_journal() {
    let test = broker(&[]);
    // Slow commits lower the budget, and with it the size of a commit.
    let scheduler = test.disk.scheduler();
    scheduler.note_commit(0, 1, Duration::ZERO);
    scheduler.note_commit(1 << 20, 1, Duration::from_secs(1));
    write_bulk(&test, 40_000);
    let running = start_all(&test);
    write(&test, "t", 0, SMALL);
    finish_all(&test, running);
    assert_eq!(step(&test), 1);
    assert_eq!(high_watermark(&test, "t", 0), 1);
    assert!((1..64).contains(&committed(&test, "bulk", 64)));
}

#[test]
fn only_a_long_queue_of_small_syncs_makes_a_commit_wait_for_a_full_journal() {
    let cases = [
        (8, SMALL, 0, false),
        (64, SMALL, 0, true),
        (1, SMALL, 16, true),
        (64, 20_000, 16, false),
    ];
    for (partitions, bytes, queued, waits) in cases {
        let test = broker(&[("ottla.io.threads", "1")]);
        test.settle();
        let flush = &test.replicas.flush;
        let request = Submission::begin();
        (0..partitions).for_each(|index| write(&test, "bulk", index, bytes));
        drop(request);
        let Some(Job::Commit(dir)) = flush.take() else {
            panic!("the request starts a commit");
        };
        for _ in 0..queued {
            let work = Box::new(|| {});
            flush.push(Job::Call { place: None, work });
        }
        let commit = flush.begin_commit(dir).unwrap();
        assert_eq!(flush.waits_for_room(&commit), waits, "{partitions} {bytes}");
        flush.finish_commit(commit, None);
        assert_eq!(committed(&test, "bulk", 64), i64::from(partitions));
    }
}

#[test]
fn a_lone_write_wakes_only_the_thread_that_syncs_it() {
    let test = broker(&[]);
    let line = &test.replicas.flush.lines[0];
    let woken = || {
        let lanes = Lane::ALL.into_iter();
        Vec::from_iter(lanes.filter(|lane| line.notifier(*lane).take()))
    };
    woken();
    let cases = [
        (SMALL, Lane::Journal),
        (MEDIUM, Lane::Journal),
        (LARGE, Lane::Large),
    ];
    for (bytes, lane) in cases {
        write(&test, "t", 0, bytes);
        assert_eq!(woken(), [lane]);
        let running = start_all(&test);
        write(&test, "t", 0, bytes);
        finish_all(&test, running);
        assert_eq!(step(&test), 1);
        assert_eq!(woken(), [], "the same thread runs the next flush");
    }
    assert_eq!(high_watermark(&test, "t", 0), 6);
}

#[test]
fn no_durable_offset_passes_an_unfinished_earlier_flush() {
    for (first, second) in [(LARGE, SMALL), (SMALL, LARGE), (LARGE, LARGE)] {
        let test = broker(&[]);
        write(&test, "t", 0, first);
        let running = start_all(&test);
        write(&test, "t", 0, second);
        write(&test, "t", 1, SMALL);
        while step(&test) > 0 {}
        assert_eq!(high_watermark(&test, "t", 0), 0);
        finish_all(&test, running);
        assert_eq!(high_watermark(&test, "t", 0), 1);
        while step(&test) > 0 {}
        assert_eq!(high_watermark(&test, "t", 0), 2);
    }
}

#[test]
fn a_flush_from_before_a_truncation_makes_no_later_record_durable() {
    for (first, second) in [(LARGE, SMALL), (SMALL, LARGE), (SMALL, SMALL)] {
        let test = broker(&[]);
        write(&test, "t", 0, SMALL);
        test.settle();
        write(&test, "t", 0, first);
        let running = start_all(&test);
        let leader_epoch = LeaderEpoch(5);
        let mut truncating = Assignment::alone(BrokerId(1), leader_epoch);
        truncating.truncation = Some(Box::new(LogTruncation {
            leader_epoch,
            offset: Offset(1),
            tier_version: None,
        }));
        let partition = test.partition("t", 0);
        partition.assign(truncating, test.now);
        assert_eq!(partition.marks().unwrap().log_end_offset, Offset(1));
        write(&test, "t", 0, second);
        assert_eq!(step(&test), 0);
        finish_all(&test, running);
        assert!(!partition.is_flushed(Offset(2)).unwrap());
        while step(&test) > 0 {}
        assert!(partition.is_flushed(Offset(2)).unwrap());
    }
}

#[test]
fn a_request_that_is_blocked_on_another_disk_does_not_hold_back_its_earlier_appends() {
    let test = TestReplicas::with_disks(2, &[]);
    test.create_topic("t", 1);
    let dir = test.partition("t", 0).log_dir();
    let mut journal = test.replicas.journal_task(&dir);
    let next_run = run_at(&mut journal, test.now).unwrap();
    let _blocked = Submission::begin();
    write(&test, "t", 0, SMALL);
    assert!(test.replicas.flush.is_empty());
    run_at(&mut journal, next_run);
    assert_eq!(high_watermark(&test, "t", 0), 1);
}

/// An executor with real threads, which end as soon as they find no work.
#[derive(Clone, Default)]
struct Threads(Arc<parking_lot::Mutex<Vec<JoinHandle<()>>>>);

impl Threads {
    fn take_one(&self) -> Option<JoinHandle<()>> {
        self.0.lock().pop()
    }
}

impl Executor for Threads {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn is_stopping(&self) -> bool {
        true
    }

    fn sleep(&self, _: Duration) -> bool {
        false
    }

    fn spawn(&self, helper: Helper) -> bool {
        let executor = self.clone();
        let thread = std::thread::spawn(move || helper(&executor));
        self.0.lock().push(thread);
        true
    }
}

#[test]
fn the_pool_starts_a_thread_for_each_flush_while_the_disk_finishes_none() {
    let test = broker(&[]);
    write_bulk(&test, LARGE);
    test.disk.set_hanging(true);
    let dir = test.partition("t", 0).log_dir();
    let mut task = test.replicas.large_flush_task(&dir);
    let threads = Threads::default();
    threads.spawn(Box::new(move |executor| {
        task.run(executor);
    }));
    let queue = &test.replicas.flush.lines[0].queue;
    let deadline = Instant::now() + Duration::from_secs(60);
    while queue.lock().large_flushes().running < 64 {
        assert!(Instant::now() < deadline, "the pool did not grow");
        std::thread::yield_now();
    }
    test.disk.set_hanging(false);
    while let Some(thread) = threads.take_one() {
        thread.join().unwrap();
    }
    assert_eq!(committed(&test, "bulk", 64), 64);
}
