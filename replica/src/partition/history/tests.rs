//! Tests of append times and the window during log maintenance, compaction and moves between
//! directories.

use ottla_protocol::batch::BatchBuilder;
use ottla_storage::disk::Disk;
use ottla_storage::disk::memory::{Crash, MemoryDisk};
use ottla_storage::log::{Log, OpenLog};

use super::*;
use crate::clock::Times;
use crate::testing::TestReplicas;

const HOUR_MS: i64 = 3_600_000;

/// Writes one key at one, two and three hours from now, rolling the segment each time. Also returns
/// those times.
fn written() -> (TestReplicas, Arc<Partition>, [i64; 3]) {
    let test = TestReplicas::with_disks(2, &[]);
    test.create_topic("t", 1);
    test.configure("t", "cleanup.policy", "compact");
    let (partition, clock) = (test.partition("t", 0), &test.replicas.clock);
    let times = [1, 2, 3].map(|hours| clock.wall_ms() + hours * HOUR_MS);
    for time_ms in times {
        let mut batch = BatchBuilder::new();
        batch.append(1, Some(b"key"), Some(b"value"), &[]);
        partition
            .append(
                batch.build().unwrap(),
                Times {
                    now: clock.now(),
                    now_ms: time_ms,
                },
                None,
            )
            .unwrap();
        partition.seal_active_segment(time_ms).unwrap();
    }
    (test, partition, times)
}

fn checkpoint(test: &TestReplicas, partition: &Arc<Partition>) {
    test.replicas
        .flush
        .run(crate::flusher::Job::Checkpoint(Arc::clone(partition)));
}

fn after(crash: Crash, disk: &Arc<MemoryDisk>, partition: &Partition) -> Log {
    let marks = partition.checkpoint_marks().unwrap();
    let open = OpenLog {
        recovery_point: marks.recovery_point,
        log_start_offset: marks.log_start_offset,
        clean: false,
        synced: false,
    };
    let config = partition.with_log(|log| log.config().clone()).unwrap();
    disk.crash(crash);
    Log::open(disk.clone(), "t-0", config, open, 0).unwrap().0
}

#[test]
fn times_outlive_the_process_once_the_housekeeper_has_come_by() {
    let (test, partition, times) = written();
    test.run_housekeeper();
    let log = after(Crash::Process, &test.disks[0], &partition);
    let known = log.timeline().append_times(&[0, 1, 2].map(Offset));
    assert_eq!(known.unwrap(), times.map(Some));
}

#[test]
fn the_window_holds_compaction_back_by_append_times() {
    let (test, partition, times) = written();
    test.configure("t", "ottla.state.window.ms", "1000");
    checkpoint(&test, &partition);
    let end_at = |now_ms| {
        partition
            .next_round(now_ms)
            .unwrap()
            .unwrap()
            .cleanable
            .first_uncleanable
            .0
    };
    assert_eq!([end_at(times[1] + 999), end_at(times[1] + 1_000)], [1, 2]);
}

#[test]
fn times_and_window_move_with_a_log_and_snapshots_of_states_do_not_hinder_it() {
    let (test, partition, times) = written();
    let replicas = &test.replicas;
    checkpoint(&test, &partition);
    test.disks[0].create_dir("t-0/state-snapshots").unwrap();
    test.disks[0]
        .create("t-0/state-snapshots/00000000000000000003.log")
        .unwrap();
    test.run_cleaner();
    partition.delete_records(Some(Offset(1))).unwrap();
    let now_ms = times[2] + HOUR_MS;
    let before = partition.history(now_ms).unwrap();
    assert_eq!(
        (before.compacted_to, before.window_ms),
        (Offset(3), Some(times[2]))
    );
    replicas
        .mover
        .ask(&partition, replicas.log_dirs.iter().nth(1).unwrap())
        .unwrap();
    test.run_mover();
    test.settle();
    assert!(
        test.disks[0]
            .list("")
            .unwrap()
            .iter()
            .all(|entry| !entry.is_dir)
    );
    let mut log = after(Crash::PowerLossOfAllUnsynced, &test.disks[1], &partition);
    // A startup reads this offset from the cleaner's checkpoint.
    log.set_compacted_to(Offset(3));
    assert_eq!(log.history(Offset(3), now_ms), before);
    assert_eq!(
        log.timeline().append_times(&[Offset(2)]).unwrap(),
        [Some(times[2])]
    );
}
