//! Tests of retention on a whole broker: policies and their changes, checkpointing before deletion,
//! and the deletion delay.
#![allow(clippy::unwrap_used)]

use ottla_protocol::batch::{BatchBuilder, Compression};
use ottla_protocol::types::{LeaderEpoch, Offset, TopicPartition};
use ottla_storage::checkpoint::{LOG_START_OFFSETS, read_offsets};
use ottla_storage::disk::Disk;
use ottla_storage::disk::memory::{InjectedError, Injection, Operation};

use super::*;
use crate::clock::Times;
use crate::scope::Scope;
use crate::testing::TestReplicas;

struct World {
    test: TestReplicas,
    runner: RetentionRunner,
    now: Instant,
}

/// Creates a topic `t` with one partition and ten records with very old timestamps.
fn world() -> World {
    world_with(&[("log.segment.delete.delay.ms", "5000")])
}

fn world_with(keys: &[(&str, &str)]) -> World {
    let test = TestReplicas::with_config(keys);
    test.create_topic("t", 1);
    for _ in 0..10 {
        test.append("t", 0, &[b"value"]);
    }
    let now = test.replicas.clock.now();
    let runner = test.replicas.retention_runner(Scope::All, now);
    let world = World { test, runner, now };
    // Everything is committed and checkpointed.
    let checkpoint = Job::Checkpoint(world.partition());
    world.test.replicas.flush.run(checkpoint);
    world
}

impl World {
    fn flush(&self) {
        while self.test.replicas.flush.run_one() {}
    }

    fn partition(&self) -> Arc<Partition> {
        self.test.replicas.partitions.get("t", 0).unwrap()
    }

    fn log_start(&self) -> i64 {
        self.partition().marks().unwrap().log_start_offset.0
    }

    fn saved_start(&self) -> Option<Offset> {
        let saved = read_offsets(&*self.test.disk, LOG_START_OFFSETS).unwrap();
        saved?.get(&TopicPartition::new("t", 0)).copied()
    }

    fn pass(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
        while self.runner.run(self.now) <= self.now {}
        self.flush();
    }

    fn names(&self) -> Vec<String> {
        let entries = self.test.disk.list("t-0").unwrap();
        entries.into_iter().map(|entry| entry.name).collect()
    }
}

#[test]
fn what_is_too_old_leaves_the_log_at_the_next_check_and_the_disk_after_the_delay() {
    let mut world = world();
    world.pass(29_000);
    assert_eq!(world.log_start(), 0);
    world.pass(1_000);
    assert_eq!(
        (world.log_start(), world.saved_start()),
        (10, Some(Offset(10)))
    );
    assert_eq!(world.partition().size_bytes(), 0);
    let deleted = |world: &World| world.names().iter().any(|name| name.ends_with(".deleted"));
    assert!(deleted(&world));
    world.pass(4_999);
    assert!(deleted(&world));
    world.pass(1);
    assert!(!deleted(&world), "{:?}", world.names());
    let text = ottla_metrics::render(
        &world.test.replicas.metrics.snapshot(),
        &ottla_metrics::Observation::default(),
        None,
        ottla_metrics::Detail::Partition,
    );
    assert!(
        text.contains("ottla_retention_segments_total{reason=\"age\"} 1"),
        "{text}"
    );
}

/// Earlier versions stored such batches from some clients.
#[test]
fn a_record_that_is_younger_than_its_batch_claims_keeps_its_segment() {
    let mut world = world();
    world.test.create_topic("u", 1);
    let partition = world.test.replicas.partitions.get("u", 0).unwrap();
    let now_ms = world.test.replicas.clock.wall_ms();
    let mut young = BatchBuilder::new().compression(Compression::Lz4);
    young.append(1, None, Some(b"old"), &[]);
    young.append(now_ms - 1_000, None, Some(b"new"), &[]);
    let claiming = young.max_timestamp(1).build().unwrap();
    let times = Times {
        now: world.now,
        now_ms,
    };
    partition.append(claiming, times, None).unwrap();
    let checkpoint = Job::Checkpoint(Arc::clone(&partition));
    world.test.replicas.flush.run(checkpoint);
    let log_start = || partition.marks().unwrap().log_start_offset.0;
    world.pass(30_000);
    assert_eq!((world.log_start(), log_start()), (10, 0));
    world.test.configure("u", "retention.ms", "500");
    world.pass(300_000);
    assert_eq!(log_start(), 2, "by its record's own time it goes");
}

#[test]
fn a_changed_policy_takes_effect_with_the_next_check() {
    let mut world = world();
    world.test.configure("t", "retention.ms", "-1");
    world.pass(30_000);
    assert_eq!(world.log_start(), 0);
    world.test.configure("t", "retention.bytes", "0");
    world.test.configure("t", "cleanup.policy", "compact");
    world.pass(300_000);
    assert_eq!(world.log_start(), 0, "compaction alone keeps everything");
    world
        .test
        .configure("t", "cleanup.policy", "compact,delete");
    world.pass(300_000);
    assert_eq!(world.log_start(), 10);
}

#[test]
fn segments_that_deleted_records_left_behind_go_with_the_next_check() {
    let mut world = world();
    world.test.configure("t", "retention.ms", "-1");
    let partition = world.partition();
    partition.seal_active_segment(1).unwrap();
    world
        .test
        .replicas
        .flush
        .run(Job::Checkpoint(Arc::clone(&partition)));
    assert_eq!(partition.delete_records(None).unwrap(), Offset(10));
    assert!(partition.size_bytes() > 0);
    world.pass(30_000);
    assert_eq!(
        (partition.size_bytes(), world.saved_start()),
        (0, Some(Offset(10)))
    );
}

#[test]
fn without_the_checkpoint_file_nothing_is_deleted_and_it_is_tried_again() {
    let mut world = world();
    let refuse = Injection::always(Operation::Create, InjectedError::NoSpace);
    world.test.disk.inject(refuse.on(LOG_START_OFFSETS));
    world.pass(30_000);
    world.pass(2_000);
    assert_eq!((world.log_start(), world.saved_start()), (0, None));
    assert!(world.partition().size_bytes() > 0);
    world.test.disk.clear_injections();
    world.pass(2_000);
    assert_eq!(
        (world.log_start(), world.saved_start()),
        (10, Some(Offset(10)))
    );
}

/// This broker has no `ottla.table.url`.
#[test]
fn a_table_holds_records_until_it_is_known_to_have_those_of_this_log() {
    let mut world = world();
    world.test.configure("t", "ottla.table", "log");
    let partition = world.partition();
    let epoch = partition.leadership().1;
    world.pass(30_000);
    assert_eq!(world.log_start(), 0);
    for (reported, start) in [(LeaderEpoch::NONE, 0), (epoch.successor(), 0), (epoch, 10)] {
        let hold = &world.test.replicas.hold;
        hold.release_table(partition.topic_id, vec![(Offset(10), reported)]);
        world.pass(300_000);
        assert_eq!(world.log_start(), start, "{reported}");
    }
}

#[test]
fn a_low_disk_counts_an_overrun_if_the_backup_is_not_known_to_be_of_this_log() {
    for (is_known, overruns) in [(true, 0), (false, 1)] {
        let mut world = world_with(&[
            ("ottla.archive.url", "/archive"),
            ("ottla.disk.reject.free.bytes", "0"),
            ("ottla.disk.warning.free.bytes", "2000000"),
        ]);
        let partition = world.partition();
        let hold = Arc::clone(&world.test.replicas.hold);
        let epoch = partition.leadership().1;
        let epoch = if is_known { epoch } else { epoch.successor() };
        hold.release([(partition.topic_id, 0, vec![(Offset(10), Some(epoch))])].into_iter());
        world.test.disk.set_capacity_bytes(Some(1_000_000));
        world.test.replicas.check_disks();
        world.pass(30_000);
        assert_eq!((world.log_start(), hold.sample().overruns), (10, overruns));
    }
}

#[test]
fn a_hold_that_begins_while_the_checkpoint_fails_keeps_the_expired_records() {
    let mut world = world();
    let refuse = Injection::always(Operation::Create, InjectedError::NoSpace);
    world.test.disk.inject(refuse.on(LOG_START_OFFSETS));
    world.pass(30_000);
    let partition = world.partition();
    let checkpointed_start = || partition.checkpoint_marks().unwrap().log_start_offset;
    assert_eq!(checkpointed_start(), Offset(10));
    world.test.configure("t", "ottla.table", "log");
    world.test.disk.clear_injections();
    world.pass(2_000);
    assert_eq!((world.log_start(), checkpointed_start()), (0, Offset(0)));
    assert_eq!(world.test.values("t", 0).len(), 10);
}

#[test]
fn a_truncation_cancels_the_log_start_offset_that_retention_has_requested() {
    let world = world();
    world.test.configure("t", "retention.bytes", "0");
    let partition = world.partition();
    let checkpointed_start = || partition.checkpoint_marks().unwrap().log_start_offset;
    partition.expire(None, 1).unwrap();
    assert_eq!(checkpointed_start(), Offset(10));
    partition.with_log(|log| log.truncate_to(Offset(4)).unwrap());
    assert_eq!(checkpointed_start(), Offset(0));
}
