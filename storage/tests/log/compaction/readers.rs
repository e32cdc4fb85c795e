//! Readers and a writer that run concurrently with compaction, on a real disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use ottla_storage::disk::{Budget, RealDisk};
use ottla_storage::log::compact::{CompactionLimits, CompactionPolicy, LogAccess, compact};
use ottla_storage::log::{AppendAt, Log, LogConfig, OldFiles, Origin};
use ottla_testkit::wait::{SetOnDrop, pace, until};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::checks::batches_of;
use super::world::{DIR, Shared};
use crate::log::world::{bytes_of, read_all};

/// This many records fill more than a segment.
const RECORDS_PER_ROUND: i64 = 300;
/// The writer pauses when this many records wait for compaction. If it were faster than compaction
/// and had no limit, each round would take longer than the one before.
const DIRTY_RECORDS_MAX: i64 = 10 * RECORDS_PER_ROUND;

/// Readers and a writer on a real disk, concurrent with compaction, deletions and checkpoints.
#[test]
fn readers_beside_rounds_never_see_torn_reordered_or_returning_records() {
    let root = tempfile::tempdir().unwrap();
    // Few descriptors: files are closed and opened again all the time.
    let disk = RealDisk::open(root.path(), &Budget::new(3, 4)).unwrap();
    let config = LogConfig {
        segment_size_bytes: 4_000,
        index_interval_bytes: 200,
        timestamp_after_max_ms: i64::MAX,
        ..LogConfig::default()
    };
    let log = Log::create(Arc::new(disk), DIR, TopicId::ZERO, config).unwrap();
    let (log, stop) = (Shared(Mutex::new(Some(log))), AtomicBool::new(false));
    let seen_ends = [AtomicI64::new(0), AtomicI64::new(0)];
    let mut compacted_to = vec![Offset::ZERO];
    std::thread::scope(|scope| {
        let stopper = SetOnDrop(&stop);
        let mut threads = Vec::new();
        for (reader, seen_end) in (0u64..).zip(&seen_ends) {
            let (log, stop) = (&log, &stop);
            threads.push(scope.spawn(move || read_until(log, stop, reader, seen_end)));
        }
        threads.push(scope.spawn(|| write_until(&log, &stop)));
        for _ in 0..ottla_testkit::tier::quick_or_long(20, 60) {
            // A round begins when it has a new segment to compact and both readers have seen it.
            let wanted = log.with_log(|log| log.compacted_to()).unwrap().0 + RECORDS_PER_ROUND;
            let has_seen = |end: &AtomicI64| end.load(Ordering::Relaxed) >= wanted;
            until(|| seen_ends.iter().all(has_seen) || threads.iter().any(|it| it.is_finished()));
            let flush = log.with_log(|log| log.begin_checkpoint()).unwrap();
            let result = flush.run();
            log.with_log(|log| log.finish_flush(flush, result));
            let policy = CompactionPolicy {
                min_lag_ms: 0,
                max_lag_ms: i64::MAX,
            };
            let cleanable = log.with_log(|log| {
                let end = log.recovery_point();
                log.cleanable(&policy, end, 1).unwrap()
            });
            let limits = CompactionLimits {
                map_memory_bytes: 1 << 16,
                map_load_factor: 0.9,
                io_buffer_bytes: 64 << 10,
                delete_retention_ms: 0,
                now_ms: 1,
                hash_key: (1, 2),
            };
            let mut remove = |old: OldFiles| old.remove().unwrap();
            compact(
                &log,
                &cleanable.unwrap(),
                limits,
                &mut |_| true,
                &mut remove,
            )
            .unwrap();
            compacted_to.push(log.with_log(|log| log.compacted_to()).unwrap());
        }
        drop(stopper);
        // ThreadSanitizer sees an explicit join, but not the wait at the end of the scope.
        for thread in threads {
            thread.join().unwrap();
        }
    });
    assert!(
        compacted_to.is_sorted_by(|a, b| a < b),
        "a round compacted nothing: {compacted_to:?}"
    );
    let log = log.0.lock().take().unwrap();
    let bytes = read_all(&log);
    let mut keys = BTreeSet::new();
    let first_dirty = log.compacted_to().0;
    for (_, entries) in batches_of(&bytes) {
        for (offset, entry) in entries {
            assert!(offset >= first_dirty || keys.insert(entry.key), "{offset}");
        }
    }
}

fn write_until(log: &Shared, stop: &AtomicBool) {
    let mut n = 0u64;
    while !stop.load(Ordering::Relaxed) {
        let dirty = log.with_log(|log| log.log_end_offset().0 - log.compacted_to().0);
        if dirty.unwrap() >= DIRTY_RECORDS_MAX {
            pace(Duration::from_millis(1));
            continue;
        }
        let mut builder = BatchBuilder::new();
        for _ in 0..3 {
            let key = [(n % 37) as u8];
            builder.append(1, Some(&key), Some(&n.to_be_bytes()), &[]);
            n += 1;
        }
        let at = AppendAt {
            leader_epoch: LeaderEpoch(0),
            now_ms: 1,
            origin: Origin::Coordinator,
        };
        let batch = builder.build().unwrap();
        log.with_log(|log| log.append(batch, &at)).unwrap().unwrap();
        if n.is_multiple_of(30) {
            pace(Duration::from_micros(200));
        }
    }
}

/// Each record's value is its offset, which reveals torn or misplaced records.
fn read_until(log: &Shared, stop: &AtomicBool, reader: u64, seen_end: &AtomicI64) {
    let mut rng = StdRng::seed_from_u64(reader);
    let mut gone: BTreeSet<i64> = BTreeSet::new();
    while !stop.load(Ordering::Relaxed) {
        let (from, read, end) = log
            .with_log(|log| {
                let end = log.log_end_offset();
                let from = Offset(rng.random_range(0..=end.0));
                (from, log.read(from, 3_000, end, true).unwrap(), end)
            })
            .unwrap();
        // The bytes are fetched later, without the lock, as a connection does.
        std::thread::yield_now();
        let bytes = bytes_of(&read);
        let mut seen = BTreeSet::new();
        for (_, entries) in batches_of(&bytes) {
            for (offset, entry) in entries {
                assert_eq!(entry.value.unwrap(), (offset as u64).to_be_bytes());
                assert_eq!(entry.key.unwrap(), [(offset as u64 % 37) as u8]);
                assert!(!gone.contains(&offset), "{offset} came back");
                seen.insert(offset);
            }
        }
        assert!(
            from == end || read.next_offset > from,
            "a read makes progress"
        );
        gone.extend((from.0..read.next_offset.0).filter(|offset| !seen.contains(offset)));
        seen_end.store(end.0, Ordering::Relaxed);
    }
}
