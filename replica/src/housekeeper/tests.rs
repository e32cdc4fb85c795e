//! Tests of which logs are checkpointed to keep recovery after a crash short, and of the cost of
//! maintenance for active and idle logs.

use std::sync::Arc;

use ottla_protocol::types::Offset;
use ottla_storage::checkpoint;
use ottla_storage::disk::memory::{InjectedError, Injection, Operation};

use crate::clock::Times;
use crate::flusher::Job;
use crate::manager::ReplicaManager;
use crate::scope::Scope;
use crate::testing::{TestReplicas, run_at};

use super::*;

fn append(test: &TestReplicas, partition: &Arc<Partition>, value_bytes: usize) {
    let mut batch = ottla_protocol::BatchBuilder::new();
    batch.append(1, None, Some(&vec![7; value_bytes]), &[]);
    let times = Times {
        now: test.replicas.clock.now(),
        now_ms: 1,
    };
    let batch = batch.build().unwrap();
    partition.append(batch, times, None).unwrap();
}

fn unchecked(replicas: &ReplicaManager) -> Vec<bool> {
    let partitions = replicas.partitions.all();
    let mut found: Vec<_> = partitions
        .iter()
        .map(|partition| (partition.index, partition.unchecked_bytes() > 0))
        .collect();
    found.sort_unstable();
    found.into_iter().map(|(_, grown)| grown).collect()
}

#[test]
fn what_no_checkpoint_covers_is_bounded_over_all_logs() {
    let test = TestReplicas::with_config(&[("ottla.durability", "memory")]);
    test.create_topic("t", 4);
    let mut housekeeper = test.replicas.housekeeper_task(Scope::All);
    let began = test.replicas.clock.now();
    housekeeper.growth.unchecked = Unchecked {
        max_bytes: 40_000,
        least_bytes: 2_000,
    };
    let mut look = |after_ms: u64| {
        run_at(&mut housekeeper, began + Duration::from_millis(after_ms));
        while test.replicas.flush.run_one() {}
        unchecked(&test.replicas)
    };
    let partition = |index| test.replicas.partitions.get("t", index).unwrap();
    append(&test, &partition(0), 4_000);
    append(&test, &partition(1), 8_000);
    append(&test, &partition(2), 1_000);
    assert_eq!(look(1), [true, true, true, false], "less than half of it");
    append(&test, &partition(3), 16_000);
    let after = look(1_100);
    assert_eq!(after, [true, true, true, false], "the largest is enough");
    append(&test, &partition(3), 26_000);
    append(&test, &partition(1), 20_000);
    let after = look(2_200);
    assert_eq!(
        after,
        [true, false, true, false],
        "until half of it is left"
    );
}

#[test]
fn growth_is_looked_at_often_only_while_much_is_written() {
    let test = TestReplicas::with_config(&[("ottla.durability", "memory")]);
    test.create_topic("t", 1);
    let partition = test.replicas.partitions.get("t", 0).unwrap();
    let mut housekeeper = test.replicas.housekeeper_task(Scope::All);
    let began = test.replicas.clock.now();
    let mut look = |after_ms: u64| {
        let now = began + Duration::from_millis(after_ms);
        run_at(&mut housekeeper, now).unwrap().duration_since(now)
    };
    assert!(look(1) > Duration::from_millis(900), "idle");
    for _ in 0..8 {
        append(&test, &partition, 1_000_000);
    }
    assert_eq!(look(1_200), BUSY_EVERY);
    assert!(look(1_400) > Duration::from_millis(500), "idle again");
}

#[test]
fn marks_that_move_after_a_quiet_time_reach_their_files() {
    let test = TestReplicas::with_config(&[("ottla.durability", "memory")]);
    test.create_topic("t", 1);
    test.configure("t", "retention.ms", "-1");
    let partition = test.replicas.partitions.get("t", 0).unwrap();
    let dir = partition.log_dir();
    let mut housekeeper = test.replicas.housekeeper_task(Scope::All);
    let began = test.replicas.clock.now();
    let mut written = |after_seconds: u64, file: &str| {
        run_at(&mut housekeeper, began + Duration::from_secs(after_seconds));
        assert!(!dir.marks_moved.take(), "looking moves nothing");
        let offsets = checkpoint::read_offsets(&*dir.disk, file).unwrap();
        offsets.unwrap().into_values().next()
    };
    assert_eq!(written(10, checkpoint::HIGH_WATERMARKS), None);
    append(&test, &partition, 10);
    assert_eq!(written(20, checkpoint::HIGH_WATERMARKS), Some(Offset(1)));
    assert_eq!(written(30, checkpoint::RECOVERY_POINTS), Some(Offset(0)));
    test.replicas.flush.run(Job::Checkpoint(partition));
    assert_eq!(written(40, checkpoint::RECOVERY_POINTS), Some(Offset(1)));
}

#[test]
fn nobody_goes_through_partitions_that_rest_until_one_is_touched() {
    let test = TestReplicas::with_config(&[("ottla.durability", "memory")]);
    test.create_topic("t", 2);
    let partition = test.replicas.partitions.get("t", 0).unwrap();
    let mut housekeeper = test.replicas.housekeeper_task(Scope::All);
    let began = test.replicas.clock.now();
    let mut seconds = 0;
    let mut rests_after = |span: u64| {
        for _ in 0..span {
            seconds += 1;
            run_at(&mut housekeeper, began + Duration::from_secs(seconds));
            while test.replicas.flush.run_one() {}
        }
        let chores = &test.replicas.partition_context.chores;
        let is_done = |chore| chores.peek(chore, &partition.log_dir()).is_empty();
        is_done(Chore::WriteHistory) && is_done(Chore::Checkpoint) && is_done(Chore::Release)
    };
    assert!(rests_after(125));
    append(&test, &partition, 10);
    assert!(!rests_after(1));
    // Retention checks every log after 330 s.
    assert!(rests_after(190));
    assert_eq!(unchecked(&test.replicas), [false, false]);
    let memory = partition.with_log(|log| log.index_heap_bytes());
    assert_eq!(memory, Some(0));
}

#[test]
fn turns_that_are_due_close_together_share_a_wake_up() {
    let test = TestReplicas::with_config(&[]);
    let mut housekeeper = test.replicas.housekeeper_task(Scope::All);
    let began = test.replicas.clock.now();
    let at = |ms| began + Duration::from_millis(ms);
    // Files are closed after 2 s, and the once-per-second tasks have drifted slightly later.
    assert_eq!(run_at(&mut housekeeper, at(1_005)), Some(at(2_005)));
}

/// Runs log maintenance and its jobs in each of these seconds. Before that, it appends a record to
/// the first `active` partitions of the topic `t`.
fn run_seconds(
    test: &TestReplicas,
    housekeeper: &mut LogMaintenance,
    seconds: std::ops::Range<u64>,
    active: i32,
) {
    for second in seconds {
        (0..active).for_each(|index| append(test, &test.partition("t", index), 10));
        run_at(housekeeper, test.now + Duration::from_secs(second));
        test.settle();
    }
}

#[test]
fn a_minute_costs_an_active_partition_no_sync_of_its_own_and_few_changes() {
    // The directory itself needs about 60 syncs a minute, mostly for its checkpoint files.
    const ACTIVE: u64 = 200;
    let mut test = TestReplicas::with_config(&[("ottla.durability", "memory")]);
    test.create_topic("t", ACTIVE as i32);
    test.configure("t", "retention.ms", "-1");
    let dir = test.partition("t", 0).log_dir();
    dir.recent_times.start();
    let mut housekeeper = test.replicas.housekeeper_task(Scope::All);
    test.now = test.replicas.clock.now();
    run_seconds(&test, &mut housekeeper, 1..131, ACTIVE as i32);
    for operation in [Operation::Sync, Operation::SyncDir] {
        let fails = Injection::always(operation, InjectedError::Io);
        for digit in 0..10 {
            test.disk.inject(fails.clone().on(&format!("t-{digit}")));
        }
        test.disk.inject(fails.skip(ACTIVE / 4));
    }
    let before = test.disk.operations();
    run_seconds(&test, &mut housekeeper, 131..191, ACTIVE as i32);
    let besides_appends = test.disk.operations() - before - 60 * ACTIVE;
    assert!(besides_appends <= 8 * ACTIVE, "{besides_appends}");
    assert!(dir.is_online(), "there are at most 0.5 syncs per partition");
    for partition in test.replicas.partitions.all() {
        let marks = partition.checkpoint_marks().unwrap();
        assert_eq!(marks.recovery_point, Offset(180));
    }
}

#[test]
fn only_the_checkpoint_files_visit_idle_partitions_beside_an_active_one() {
    const IDLE: u64 = 500;
    let mut test = TestReplicas::with_config(&[("ottla.durability", "memory")]);
    test.create_topic("t", 1);
    test.create_topic("idle", IDLE as i32);
    test.configure("t", "retention.ms", "-1");
    let mut housekeeper = test.replicas.housekeeper_task(Scope::All);
    test.now = test.replicas.clock.now();
    run_seconds(&test, &mut housekeeper, 1..91, 0);
    let mut visits = |seconds, active| {
        let before = test.partition_visits();
        run_seconds(&test, &mut housekeeper, seconds, active);
        test.partition_visits() - before
    };
    assert_eq!(visits(91..151, 0), 0);
    // The high watermarks are written every five seconds.
    let beside_one = visits(151..211, 1);
    assert!(beside_one < 13 * IDLE, "{beside_one}");
}

#[test]
fn a_partition_that_has_moved_does_not_depend_on_its_former_directory() {
    let mut test = TestReplicas::with_disks(2, &[("ottla.durability", "memory")]);
    test.create_topic("t", 1);
    test.configure("t", "retention.ms", "-1");
    let partition = test.partition("t", 0);
    append(&test, &partition, 10);
    let to = Arc::clone(test.replicas.log_dirs.iter().nth(1).unwrap());
    assert!(!partition.is_in(&to));
    test.replicas.mover.ask(&partition, &to).unwrap();
    test.run_mover();
    test.settle();
    assert!(partition.is_in(&to));
    // The former directory gets no maintenance, as after its failure.
    let mut housekeeper = test.replicas.housekeeper_task(Scope::One(to));
    test.now = test.replicas.clock.now();
    run_seconds(&test, &mut housekeeper, 1..62, 1);
    let marks = partition.checkpoint_marks().unwrap();
    assert_eq!(marks.recovery_point, Offset(61));
}

#[test]
fn logs_that_grow_together_share_the_syncs_of_their_checkpoints() {
    let test = TestReplicas::with_config(&[("ottla.durability", "memory")]);
    test.create_topic("t", 20);
    let partitions = test.replicas.partitions.all();
    partitions.iter().for_each(|one| append(&test, one, 100));
    let fails = Injection::always(Operation::Sync, InjectedError::Io);
    test.disk.inject(fails);
    let housekeeper = test.replicas.housekeeper_task(Scope::All);
    housekeeper.bound_unchecked(Unchecked {
        max_bytes: 0,
        least_bytes: 1,
    });
    test.settle();
    for partition in &partitions {
        let marks = partition.checkpoint_marks().unwrap();
        assert_eq!(marks.recovery_point, Offset(1));
    }
}

#[test]
fn a_clean_shutdown_keeps_the_append_times_that_a_log_could_not_write() {
    for is_full in [false, true] {
        let mut test = TestReplicas::with_config(&[("ottla.durability", "memory")]);
        test.create_topic("t", 1);
        test.configure("t", "retention.ms", "-1");
        let partition = test.partition("t", 0);
        partition.log_dir().recent_times.start();
        let mut housekeeper = test.replicas.housekeeper_task(Scope::All);
        test.now = test.replicas.clock.now();
        run_seconds(&test, &mut housekeeper, 1..4, 1);
        if is_full {
            let fails = Injection::always(Operation::Write, InjectedError::NoSpace);
            test.disk.inject(fails.on("t-0/append-times"));
        }
        partition.close().unwrap();
        crate::shutdown::finish(&test.replicas, 0).unwrap();
        let is_kept = partition.log_dir().disk.exists("ottla-append-times-0");
        assert_eq!(is_kept.unwrap(), is_full);
    }
}
