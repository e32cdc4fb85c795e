//! Tests with two replicas of a partition in one process: the follower appends what it fetches from
//! the leader, and truncates records that the leader lacks.

use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use ottla_config::{Config, TopicConfig};
use ottla_controller::record::{BrokerEpoch, PartitionEpoch};
use ottla_protocol::batch::{BatchBuilder, RecordBatchView};
use ottla_protocol::types::{BrokerId, ProducerId, TopicId};
use ottla_protocol::writers::{Writer, WriterRun};
use ottla_storage::disk::MemoryDisk;
use ottla_storage::log::{Log, LogConfig};

use super::*;
use crate::clock::{Clock, RealClock, Times};
use crate::partition::tests::{StoppedWallClock, open};
use crate::partition::{
    Assignment, Divergence, Follower, Isolation, ReadFrom, Reading, Truncation, flush_policy,
};
use crate::purgatory::{ConnectionSignal, LazyWait};

fn role(me: i32, leader: i32, epoch: i32) -> Assignment {
    Assignment {
        me: BrokerId(me),
        leader: BrokerId(leader),
        leader_epoch: LeaderEpoch(epoch),
        partition_epoch: PartitionEpoch(epoch),
        replicas: [BrokerId(1), BrokerId(2)].into(),
        isr: [BrokerId(1), BrokerId(2)].into(),
        elr: Vec::new(),
        trust: crate::trust::Trust::Proven,
        uncounted: 0,
        tier: None,
        deleted_records: None,
        truncation: None,
    }
}

fn replica(me: i32) -> Partition {
    replica_on(Arc::new(MemoryDisk::new()), me)
}

fn replica_on(disk: Arc<MemoryDisk>, me: i32) -> Partition {
    replica_with(new_log(&disk), disk, me, Arc::new(StoppedWallClock))
}

fn leader_with_real_clock() -> Partition {
    let disk = Arc::new(MemoryDisk::new());
    replica_with(new_log(&disk), disk, 1, Arc::new(RealClock))
}

fn new_log(disk: &Arc<MemoryDisk>) -> Log {
    let kept = LogConfig {
        keeps_history: true,
        ..LogConfig::default()
    };
    Log::create(disk.clone(), "t-0", TopicId::ZERO, kept).unwrap()
}

/// Opens a replica on `log`, with 0 as its checkpointed high watermark.
fn replica_with(log: Log, disk: Arc<MemoryDisk>, me: i32, clock: Arc<dyn Clock>) -> Partition {
    let config = Config::from_pairs([("node.id", "1"), ("ottla.durability", "memory")]).unwrap();
    let topic = Arc::new(TopicConfig::clone(&config.topic_defaults));
    open(log, &disk, role(me, 1, 1), topic, &config, clock)
}

fn try_append(partition: &Partition, value: &[u8]) -> Result<(), PartitionError> {
    let mut batch = BatchBuilder::new();
    batch.append(1, None, Some(value), &[]);
    let times = Times {
        now: Instant::now(),
        now_ms: 1,
    };
    partition
        .append(batch.build().unwrap(), times, None)
        .map(drop)
}

fn append(partition: &Partition, value: &[u8]) {
    try_append(partition, value).unwrap();
}

fn divergence((epoch, end_offset): (LeaderEpoch, Offset)) -> Divergence {
    Divergence {
        epoch,
        end_offset,
        overruled: None,
        unsafe_election: None,
    }
}

/// Runs one fetch of `follower` from `leader`. Returns false if there was nothing to do.
fn follow(leader: &Partition, follower: &Partition) -> bool {
    let from = follower.follow_from().unwrap();
    let now = Instant::now();
    let read = leader
        .read(&ReadFrom {
            offset: from.offset,
            max_bytes: 1 << 20,
            at_least_one: true,
            isolation: Isolation::Follower(Follower {
                id: BrokerId(2),
                epoch: BrokerEpoch(1),
                asked_at: now,
                progress: crate::partition::Progress::FetchOffset,
            }),
            current_leader_epoch: from.leader_epoch,
            last_fetched_epoch: from.last_epoch,
            allows_follower: false,
        })
        .unwrap();
    if let Some(diverging) = read.diverging {
        let cut = follower.truncate_to_leader(from.leader_epoch, divergence(diverging), 1);
        assert!(matches!(cut, Ok(Truncation::Done(_))), "{cut:?}");
        return true;
    }
    let mut batches = Vec::new();
    for data in read.data {
        let bytes = match data {
            ottla_storage::disk::RecordData::Bytes(bytes) => bytes,
            ottla_storage::disk::RecordData::File(range) => range.read().unwrap(),
        };
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let size = RecordBatchView::parse(rest).unwrap().size_bytes();
            batches.push(RecordBatch::from_bytes(BytesMut::from(&rest[..size])).unwrap());
            rest = &rest[size..];
        }
    }
    let news = !batches.is_empty();
    let marks = LeaderOffsets {
        high_watermark: read.marks.high_watermark,
        log_start_offset: read.marks.log_start_offset,
        append_metadata: read.append_metadata.map(|metadata| *metadata),
        removals: read.removals.and_then(|bytes| Removals::decode(&bytes)),
    };
    let times = Times { now, now_ms: 1 };
    follower
        .append_as_follower(from.leader_epoch, batches, marks, times)
        .unwrap();
    news
}

fn marks(partition: &Partition) -> (i64, i64) {
    let marks = partition.marks().unwrap();
    (marks.high_watermark.0, marks.log_end_offset.0)
}

#[test]
fn a_follower_has_the_leaders_records_and_learns_what_is_committed() {
    let (leader, follower) = (replica(1), replica(2));
    for value in [b"a", b"b", b"c"] {
        append(&leader, value);
    }
    assert_eq!(marks(&leader), (0, 3), "the follower has nothing yet");
    assert!(follow(&leader, &follower));
    assert_eq!((marks(&leader), marks(&follower)), ((0, 3), (0, 3)));
    assert!(!follow(&leader, &follower));
    assert_eq!((marks(&leader), marks(&follower)), ((3, 3), (3, 3)));
    let refused = try_append(&follower, b"d");
    assert!(matches!(refused, Err(PartitionError::NotLeader)));
}

#[test]
fn a_follower_counts_the_gaps_that_it_fetches_as_its_clusters_compaction_except_in_a_mirror() {
    let cleaned_to = |epoch: i32, offset: i64| {
        let follower = replica(2);
        let now = Instant::now();
        follower.assign(role(2, 1, epoch), now);
        let mut builder = BatchBuilder::new();
        builder.append(1, Some(b"k"), Some(b"v"), &[]);
        let mut batch = builder.build().unwrap();
        batch.stamp(Offset(offset), LeaderEpoch(epoch));
        let mut metadata = AppendTimeMetadata::default();
        metadata.compaction.below = Offset(5);
        let leader = LeaderOffsets {
            high_watermark: Offset(5),
            log_start_offset: Offset::ZERO,
            append_metadata: Some(metadata),
            removals: None,
        };
        let times = Times { now, now_ms: 1 };
        follower
            .append_as_follower(LeaderEpoch(epoch), vec![batch], leader, times)
            .unwrap();
        follower.history(1).unwrap().cleaned_to.0
    };
    let mirror = LeaderEpoch::FIRST_OF_MIRROR.0;
    let promoted = 2 * mirror;
    assert_eq!(cleaned_to(promoted, 4), 5);
    assert_eq!(cleaned_to(promoted, 0), 0, "no record is missing");
    assert_eq!(cleaned_to(mirror, 4), 0);
}

#[test]
fn what_only_the_old_leader_has_is_cut_off_by_epochs_and_not_by_the_high_watermark() {
    let (one, two) = (replica(1), replica(2));
    append(&one, b"a");
    append(&one, b"b");
    follow(&one, &two);
    // The follower becomes leader before it learns that both records are committed.
    append(&one, b"lost");
    for (partition, me) in [(&one, 1), (&two, 2)] {
        partition.assign(role(me, 2, 2), Instant::now());
    }
    assert_eq!(marks(&two), (0, 2));
    append(&two, b"c");
    append(&two, b"d");
    while follow(&two, &one) {}
    assert_eq!(marks(&one).1, 4);
    let ends = [&one, &two].map(|partition| {
        let from = |epoch| partition.with_log(|log| log.end_offset_for_epoch(LeaderEpoch(epoch)));
        [from(1).unwrap(), from(2).unwrap()]
    });
    assert_eq!(ends[0], ends[1]);
}

#[test]
fn a_sync_from_before_a_truncation_does_not_count_for_the_records_that_follow_it() {
    let (one, two) = (replica(1), replica(2));
    append(&one, b"a");
    follow(&one, &two);
    append(&one, b"lost");
    append(&one, b"lost too");
    let overtaken = one.begin_checkpoint().unwrap();
    let synced = overtaken.run();
    for (partition, me) in [(&one, 1), (&two, 2)] {
        partition.assign(role(me, 2, 2), Instant::now());
    }
    append(&two, b"b");
    while follow(&two, &one) {}
    one.finish_flush(overtaken, synced, Instant::now());
    assert_eq!(marks(&one).1, 2);
    assert!(!one.is_flushed(Offset(2)).unwrap(), "nothing has synced it");
}

#[test]
fn a_leadership_that_was_never_used_is_forgotten_by_the_one_who_had_it() {
    let (one, two) = (replica(1), replica(2));
    append(&one, b"a");
    follow(&one, &two);
    append(&one, b"b");
    // Replica 2 leads briefly and writes nothing. Then replica 1, which has more records, leads
    // again.
    for epoch in [2, 3] {
        let leader = if epoch == 2 { 2 } else { 1 };
        one.assign(role(1, leader, epoch), Instant::now());
        two.assign(role(2, leader, epoch), Instant::now());
    }
    append(&one, b"c");
    while follow(&one, &two) {}
    assert_eq!(marks(&two).1, 3);
}

/// With the durability class `memory`, the leader's flush is not awaited either.
#[test]
fn acks_1_waits_for_the_leader_and_acks_all_for_those_in_sync() {
    let (leader, follower) = (replica(1), replica(2));
    let signal = ConnectionSignal::new(|| {});
    let produce = |leader_only: bool| {
        let mut batch = BatchBuilder::new();
        batch.append(1, None, Some(b"a"), &[]);
        let mut wait = LazyWait::new(&signal).for_leader_only(leader_only);
        let times = Times {
            now: Instant::now(),
            now_ms: 1,
        };
        let appended = leader.append(batch.build().unwrap(), times, Some(&mut wait));
        let appended = appended.unwrap();
        (appended, wait.finish())
    };
    let (of_one, waits) = produce(true);
    assert!(of_one.is_committed && waits.is_none());
    let (of_all, waits) = produce(false);
    let waits = waits.unwrap();
    assert!(!of_all.is_committed && !waits.is_complete());
    while follow(&leader, &follower) {}
    assert!(waits.is_complete());
    assert!(matches!(
        leader.is_committed(of_all.commit_condition),
        Ok(true)
    ));
}

#[test]
fn a_follower_writes_nothing_of_what_it_refuses() {
    let (disk, leader) = (Arc::new(MemoryDisk::new()), replica(1));
    let follower = replica_on(Arc::clone(&disk), 2);
    append(&leader, b"first");
    follow(&leader, &follower);
    let batch = |value: &[u8]| {
        let mut batch = BatchBuilder::new();
        batch.append(1, None, Some(value), &[]);
        batch.build().unwrap()
    };
    let signal = ConnectionSignal::new(|| {});
    let mut waits = [LazyWait::new(&signal), LazyWait::new(&signal)];
    let before = disk.operations();
    let run = vec![batch(b"one"), batch(b"two")];
    let refused = follower.append_run(
        None,
        run,
        Times {
            now: Instant::now(),
            now_ms: 1,
        },
        &mut waits,
    );
    assert!(refused.iter().all(Result::is_err));
    assert_eq!(disk.operations(), before);
}

fn record(offset: i64, timestamp: i64) -> RecordBatch {
    let mut batch = BatchBuilder::new();
    batch.append(timestamp, None, None, &[]);
    let mut batch = batch.build().unwrap();
    batch.stamp(Offset(offset), LeaderEpoch(1));
    batch
}

#[test]
fn the_writers_of_a_backlog_are_written_at_once() {
    for (now_ms, is_written) in [(100, false), (60_000, true)] {
        let follower = replica(2);
        let (from, end) = (Offset(0), Offset(1));
        let writer = Writer::new("User:ann", "job").unwrap();
        let time_ms = 1;
        let leader = LeaderOffsets {
            high_watermark: end,
            log_start_offset: from,
            append_metadata: Some(AppendTimeMetadata {
                spans: vec![Span { from, end, time_ms }],
                writers: vec![WriterRun { from, end, writer }],
                ..AppendTimeMetadata::default()
            }),
            removals: None,
        };
        let now = Instant::now();
        let batches = vec![record(0, 1)];
        follower
            .append_as_follower(LeaderEpoch(1), batches, leader, Times { now, now_ms })
            .unwrap();
        assert_eq!(!follower.timeline().unwrap().has_unwritten(), is_written);
    }
}

/// Replicates batches without append-time metadata, as a leader of an earlier release sends them.
fn without_append_metadata(follower: &Partition, batches: Vec<RecordBatch>) {
    let marks = LeaderOffsets {
        high_watermark: Offset(9),
        log_start_offset: Offset::ZERO,
        append_metadata: None,
        removals: None,
    };
    follower
        .append_as_follower(
            LeaderEpoch(1),
            batches,
            marks,
            Times {
                now: Instant::now(),
                now_ms: 700,
            },
        )
        .unwrap();
}

#[test]
fn a_new_replica_gets_old_times_and_no_thread_of_the_network_reads_them() {
    let (leader, follower, now) = (replica(1), replica(2), Instant::now());
    for n in 0..3_000 {
        leader
            .append(
                record(0, 1),
                Times {
                    now,
                    now_ms: 100 + n,
                },
                None,
            )
            .unwrap();
    }
    leader.write_history();
    let from = ReadFrom {
        offset: Offset(2_700),
        max_bytes: 1,
        at_least_one: true,
        isolation: Isolation::Follower(Follower {
            id: BrokerId(2),
            epoch: BrokerEpoch(1),
            asked_at: now,
            progress: crate::partition::Progress::FetchOffset,
        }),
        current_leader_epoch: LeaderEpoch(1),
        last_fetched_epoch: LeaderEpoch::NONE,
        allows_follower: false,
    };
    let wanted = leader.read(&from).unwrap().append_metadata;
    let Reading::Cold(cold) = leader.read_resident(&from, None).unwrap() else {
        panic!("the times are in their file only");
    };
    let again = leader
        .read_resident(&from, Some(leader.warm(cold)))
        .unwrap();
    assert!(matches!(again, Reading::Found(read) if read.append_metadata == wanted));
    while follow(&leader, &follower) {}
    // The new leader's clock is behind.
    follower.assign(role(2, 2, 2), now);
    append(&follower, b"next");
    let times = follower.append_times(&[0, 1_500, 2_999, 3_000].map(Offset));
    assert_eq!(times.unwrap(), [100, 1_600, 3_099, 3_099].map(Some));
}

#[test]
fn timestamps_serve_only_between_the_times_that_are_known() {
    let (leader, follower, now) = (replica(1), replica(2), Instant::now());
    leader
        .append(record(0, 9_000), Times { now, now_ms: 100 }, None)
        .unwrap();
    follow(&leader, &follower);
    without_append_metadata(
        &follower,
        vec![record(1, 5), record(2, 150), record(3, 9_000)],
    );
    follower.assign(role(2, 2, 2), now);
    follower
        .append(record(0, 5), Times { now, now_ms: 200 }, None)
        .unwrap();
    let cuts = [99, 100, 150, 199, 200].map(|time_ms| follower.offset_at(time_ms).unwrap());
    let wanted = [(0, false), (2, true), (3, true), (3, true), (5, false)];
    assert_eq!(cuts.map(|(offset, served)| (offset.0, served)), wanted);
}

#[test]
fn offsets_that_a_leader_of_an_earlier_release_leaves_out_move_the_window() {
    let follower = replica(2);
    without_append_metadata(&follower, vec![record(0, 1), record(1, 1)]);
    assert_eq!(follower.history(0).unwrap().window_ms, None);
    without_append_metadata(&follower, vec![record(3, 1)]);
    let history = follower.history(0).unwrap();
    assert_eq!(
        (history.window_offset, history.window_ms),
        (Offset(9), Some(700))
    );
}

#[test]
fn a_leader_vouches_for_a_time_only_when_its_followers_have_fetched_since() {
    let leader = leader_with_real_clock();
    let follower = replica(2);
    assert!(matches!(
        leader.offset_at(5),
        Err(PartitionError::Unconfirmed)
    ));
    follow(&leader, &follower);
    assert_eq!(leader.offset_at(5).unwrap(), (Offset::ZERO, false));
}

#[test]
fn a_new_replica_follows_a_log_that_starts_inside_a_batch() {
    let (leader, follower, new) = (replica(1), replica(2), replica(2));
    let mut batch = BatchBuilder::new();
    for _ in 0..3 {
        batch.append(1, None, None, &[]);
    }
    leader
        .append(
            batch.build().unwrap(),
            Times {
                now: Instant::now(),
                now_ms: 1,
            },
            None,
        )
        .unwrap();
    while follow(&leader, &follower) {}
    leader.delete_records(Some(Offset(2))).unwrap();
    new.truncate_fully_and_start_at(LeaderEpoch(1), Offset(2))
        .unwrap();
    follow(&leader, &new);
    assert_eq!(
        (new.marks().unwrap().log_start_offset.0, marks(&new)),
        (2, (3, 3))
    );
}

#[test]
fn batches_that_come_together_are_written_at_once_and_not_kept_in_memory() {
    let disk = Arc::new(MemoryDisk::new());
    let (leader, follower) = (replica(1), replica_on(disk.clone(), 2));
    append(&leader, b"first");
    follow(&leader, &follower);
    follower.with_log(|log| log.note_caught_up(0));
    (0..50).for_each(|_| append(&leader, b"later"));
    let before = disk.operations();
    follow(&leader, &follower);
    assert_eq!((marks(&follower).1, disk.operations() - before), (51, 1));
    let kept_bytes = follower.with_log(|log| log.config().tail_budget.used_bytes());
    assert_eq!(kept_bytes, Some(0));
}

/// Replica 2 has two committed records, and an empty replica 1 leads in epoch 2.
fn leader_without_committed_records() -> (Partition, Partition, Arc<MemoryDisk>) {
    let disk = Arc::new(MemoryDisk::new());
    let (leader, follower) = (replica(1), replica_on(Arc::clone(&disk), 2));
    append(&leader, b"one");
    append(&leader, b"two");
    while follow(&leader, &follower) {}
    let empty = replica(1);
    empty.assign(role(1, 1, 2), Instant::now());
    follower.assign(role(2, 1, 2), Instant::now());
    (empty, follower, disk)
}

fn quarantined(disk: &MemoryDisk, truncation: Result<Truncation, PartitionError>) -> Vec<i64> {
    let Ok(Truncation::Quarantined(_, folder)) = truncation else {
        panic!("{truncation:?}");
    };
    disk.crash(ottla_storage::disk::memory::Crash::PowerLossOfAllUnsynced);
    let listed = ottla_storage::log::quarantine::list(disk).unwrap();
    assert_eq!((listed.len(), &listed[0].path), (1, &folder));
    let path = format!("{folder}/00000000000000000000.log");
    let bytes = ottla_storage::disk::read_file(disk, &path, 1 << 20).unwrap();
    let (mut rest, mut offsets) = (&bytes[..], Vec::new());
    while !rest.is_empty() {
        let batch = RecordBatchView::parse(rest).unwrap();
        offsets.push(batch.header().base_offset.0);
        rest = &rest[batch.size_bytes()..];
    }
    offsets
}

#[test]
fn a_follower_keeps_committed_records_and_a_leader_that_acknowledged_nothing_resigns() {
    let (leader, follower, _) = leader_without_committed_records();
    append(&leader, b"not acknowledged");
    let (epoch, diverging) = (LeaderEpoch(2), (LeaderEpoch(1), Offset::ZERO));
    let refused = follower.truncate_to_leader(epoch, divergence(diverging), 1);
    assert_eq!(refused.unwrap(), Truncation::Refused(Offset::ZERO));
    assert_eq!(marks(&follower), (2, 2));
    assert!(leader.resign(epoch, Offset::ZERO).unwrap());
    assert_eq!(leader.doubt(), Some(crate::trust::Trust::Suspect));
    assert_eq!(leader.follow_from().unwrap().last_epoch, LeaderEpoch::NONE);
    assert!(try_append(&leader, b"refused").is_err());
}

#[test]
fn committed_records_go_to_the_quarantine_when_the_leader_has_acknowledged_others() {
    let (leader, follower, disk) = leader_without_committed_records();
    let signal = ConnectionSignal::new(|| {});
    let mut wait = LazyWait::new(&signal).for_leader_only(true);
    let acknowledged = leader.append(
        record(0, 1),
        Times {
            now: Instant::now(),
            now_ms: 1,
        },
        Some(&mut wait),
    );
    assert!(acknowledged.unwrap().is_committed);
    assert!(!leader.resign(LeaderEpoch(2), Offset::ZERO).unwrap());
    let overruled = Divergence {
        overruled: Some(Offset::ZERO),
        ..divergence((LeaderEpoch(1), Offset::ZERO))
    };
    let truncation = follower.truncate_to_leader(LeaderEpoch(2), overruled, 1);
    assert_eq!(marks(&follower), (0, 0));
    assert_eq!(quarantined(&disk, truncation), [0, 1]);
}

#[test]
fn after_an_unsafe_election_also_records_not_known_to_be_committed_are_kept() {
    let disk = Arc::new(MemoryDisk::new());
    let (leader, follower) = (replica(1), replica_on(Arc::clone(&disk), 2));
    append(&leader, b"one");
    follow(&leader, &follower);
    assert_eq!(marks(&follower), (0, 1));
    follower.assign(role(2, 1, 2), Instant::now());
    let after = |is_unclean: bool| Divergence {
        unsafe_election: Some(ottla_controller::record::UnsafeElection {
            leader_epoch: LeaderEpoch(2),
            is_unclean,
        }),
        ..divergence((LeaderEpoch(1), Offset::ZERO))
    };
    let refused = follower.truncate_to_leader(LeaderEpoch(2), after(false), 1);
    assert_eq!(refused.unwrap(), Truncation::Refused(Offset::ZERO));
    let truncation = follower.truncate_to_leader(LeaderEpoch(2), after(true), 1);
    assert_eq!(quarantined(&disk, truncation), [0]);
}

#[test]
fn a_follower_copies_the_records_that_have_taken_offsets_below_its_log_start() {
    let (former, follower) = (replica(1), replica(2));
    (0..4).for_each(|_| append(&former, b"old"));
    while follow(&former, &follower) {}
    let trimmed = LeaderOffsets {
        high_watermark: Offset(4),
        log_start_offset: Offset(3),
        append_metadata: None,
        removals: None,
    };
    let now = Instant::now();
    let times = Times { now, now_ms: 1 };
    follower
        .append_as_follower(LeaderEpoch(1), Vec::new(), trimmed, times)
        .unwrap();
    assert_eq!(log_start(&follower), 3);

    let leader = replica(1);
    append(&leader, b"old");
    leader.assign(role(1, 1, 2), now);
    (0..4).for_each(|_| append(&leader, b"new"));
    follower.assign(role(2, 1, 2), now);
    let unclean = Divergence {
        unsafe_election: Some(ottla_controller::record::UnsafeElection {
            leader_epoch: LeaderEpoch(2),
            is_unclean: true,
        }),
        ..divergence((LeaderEpoch(1), Offset(1)))
    };
    let cut = follower.truncate_to_leader(LeaderEpoch(2), unclean, 1);
    let is_right = matches!(cut, Ok(Truncation::Quarantined(Offset(1), _)));
    assert!(is_right, "{cut:?}");
    while follow(&leader, &follower) {}
    assert_eq!((log_start(&follower), marks(&follower).1), (1, 5));
}

/// Returns a follower that had offsets 0 to 3 of `epoch`, and has removed those below `start`.
fn trimmed_follower(epoch: i32, start: i64) -> Partition {
    let (former, follower) = (replica(1), replica(2));
    let now = Instant::now();
    former.assign(role(1, 1, epoch), now);
    follower.assign(role(2, 1, epoch), now);
    (0..4).for_each(|_| append(&former, b"old"));
    while follow(&former, &follower) {}
    former.delete_records(Some(Offset(start))).unwrap();
    follow(&former, &follower);
    assert_eq!(log_start(&follower), start);
    follower
}

/// Returns whether `leader` answers the fetch of an empty follower with a diverging epoch.
fn rejects_empty(leader: &Partition, follower: &Partition) -> bool {
    let from = follower.follow_from().unwrap();
    assert_eq!(from.offset, from.log_start_offset);
    let read = leader.read(&ReadFrom {
        offset: from.offset,
        max_bytes: 1 << 20,
        at_least_one: true,
        isolation: Isolation::All,
        current_leader_epoch: LeaderEpoch::NONE,
        last_fetched_epoch: follower.epoch_of_empty_log().unwrap(),
        allows_follower: false,
    });
    read.unwrap().diverging.is_some()
}

/// Returns the leader of epoch 4, whose log has `old` records of epoch 1, and ends at offset 6.
fn later_leader(old: usize) -> Partition {
    let leader = replica(1);
    (0..old).for_each(|_| append(&leader, b"old"));
    leader.assign(role(1, 1, 4), Instant::now());
    (old..6).for_each(|_| append(&leader, b"new"));
    leader
}

#[test]
fn an_empty_follower_diverges_only_from_a_leader_with_other_records_below_its_start() {
    let follower = trimmed_follower(1, 4);
    assert!(rejects_empty(&later_leader(3), &follower));
    assert!(!rejects_empty(&later_leader(4), &follower));
}

#[test]
fn an_emptied_log_is_compared_by_the_epoch_of_its_last_deleted_record() {
    let follower = trimmed_follower(3, 4);
    let end = follower.end_for_comparison().unwrap();
    assert_eq!((end.last_epoch, end.offset), (LeaderEpoch(3), Offset(4)));
    follower
        .truncate_fully_and_start_at(LeaderEpoch(3), Offset(9))
        .unwrap();
    let end = follower.end_for_comparison().unwrap();
    assert_eq!((end.last_epoch, end.offset), (LeaderEpoch::NONE, Offset(9)));
}

#[test]
fn a_follower_objects_where_the_logs_diverge_even_below_its_start() {
    let follower = trimmed_follower(1, 3);
    follower.assign(role(2, 1, 4), Instant::now());
    let diverging = divergence((LeaderEpoch(1), Offset(1)));
    let refused = follower.truncate_to_leader(LeaderEpoch(4), diverging, 1);
    assert_eq!(refused.unwrap(), Truncation::Refused(Offset(1)));
}

#[test]
fn a_follower_that_a_truncation_has_emptied_may_diverge_further_down() {
    let (leader, follower) = (later_leader(5), trimmed_follower(3, 3));
    follower.assign(role(2, 1, 4), Instant::now());
    let overruled = Divergence {
        overruled: Some(Offset(3)),
        ..divergence((LeaderEpoch(1), Offset(5)))
    };
    follower
        .truncate_to_leader(LeaderEpoch(4), overruled, 1)
        .unwrap();
    assert!(rejects_empty(&leader, &follower));
}

#[test]
fn an_empty_follower_outside_the_isr_is_checked_even_if_it_has_lost_its_last_epoch() {
    // Recovery leaves such a log if the checkpointed start is above the log's end.
    let (leader, follower) = (later_leader(1), replica(2));
    follower
        .truncate_fully_and_start_at(LeaderEpoch(1), Offset(4))
        .unwrap();
    assert!(!rejects_empty(&leader, &follower));
    let outside = Assignment {
        isr: [BrokerId(1)].into(),
        ..role(2, 1, 4)
    };
    follower.assign(outside, Instant::now());
    assert!(rejects_empty(&leader, &follower));
}

#[test]
fn batches_before_one_that_cannot_be_appended_get_their_flush() {
    let follower = replica(2);
    let config = Config::from_pairs([("node.id", "1")]).unwrap();
    let topic = Arc::new(TopicConfig::clone(&config.topic_defaults));
    let configured = crate::partition::Configured {
        policy: flush_policy(&topic, &config),
        log: LogConfig::default(),
        topic,
    };
    follower.set_config(configured, Instant::now());
    let mut of_older_epoch = record(1, 1);
    of_older_epoch.stamp(Offset(1), LeaderEpoch(0));
    let marks = LeaderOffsets {
        high_watermark: Offset::ZERO,
        log_start_offset: Offset::ZERO,
        append_metadata: None,
        removals: None,
    };
    let (batches, times) = (
        vec![record(0, 1), of_older_epoch],
        Times {
            now: Instant::now(),
            now_ms: 1,
        },
    );
    let done = follower.append_as_follower(LeaderEpoch(1), batches, marks, times);
    let done = done.unwrap();
    assert!(
        done.error.is_some() && done.flush == FlushDue::Now,
        "{done:?}"
    );
}

#[test]
fn a_leader_without_its_lease_does_not_judge_clients_that_are_further() {
    let leader = leader_with_real_clock();
    let lease = &leader.context.lease;
    let signal = ConnectionSignal::new(|| {});
    let produce = |sequence| {
        let mut batch = BatchBuilder::new().producer(ProducerId(5), 0, sequence);
        batch.append(1, None, Some(b"v"), &[]);
        let mut wait = LazyWait::new(&signal);
        let times = Times {
            now: Instant::now(),
            now_ms: 1,
        };
        leader
            .append(batch.build().unwrap(), times, Some(&mut wait))
            .err()
    };
    let fetch = || {
        let from = ReadFrom {
            offset: Offset(9),
            max_bytes: 1 << 20,
            at_least_one: true,
            isolation: Isolation::ReadUncommitted,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            allows_follower: false,
        };
        leader.read(&from).err()
    };
    assert!(produce(0).is_none());
    assert!(matches!(produce(9), Some(PartitionError::Append(_))));
    assert!(matches!(fetch(), Some(PartitionError::Read(_))));
    lease.lasts_until(Some(Instant::now()));
    assert!(matches!(produce(9), Some(PartitionError::NotLeader)));
    assert!(matches!(fetch(), Some(PartitionError::NotLeader)));
}

/// DeleteRecords saves the log start offset at once, and the high watermark is saved later. After
/// a crash in between, clients must not get a latest offset that is below the earliest one.
#[test]
fn a_checkpointed_high_watermark_below_the_log_start_is_raised_to_it() {
    let disk = Arc::new(MemoryDisk::new());
    let mut log = Log::create(disk.clone(), "t-0", TopicId::ZERO, LogConfig::default()).unwrap();
    log.truncate_fully_and_start_at(Offset(7)).unwrap();

    let leader = replica_with(log, disk, 1, Arc::new(StoppedWallClock));

    assert_eq!(marks(&leader), (7, 7));
}

#[test]
fn a_leader_without_a_lease_serves_the_consumers_of_other_racks_itself() {
    let (leader, follower) = (replica(1), replica(2));
    append(&leader, b"a");
    while follow(&leader, &follower) {}
    leader.note_follower_start(BrokerId(2), Offset::ZERO);
    let from = ReadFrom {
        offset: Offset::ZERO,
        max_bytes: 1 << 20,
        at_least_one: true,
        isolation: Isolation::ReadUncommitted,
        current_leader_epoch: LeaderEpoch::NONE,
        last_fetched_epoch: LeaderEpoch::NONE,
        allows_follower: true,
    };
    let now = Instant::now();
    let chosen = || leader.preferred_read_replica(&from, &[BrokerId(2)], now);
    assert_eq!(chosen().map(|(id, _)| id), Some(BrokerId(2)));
    leader.context.lease.lasts_until(Some(now));
    assert!(chosen().is_none());
}

fn with_deletion(role: Assignment, leader_epoch: i32, before: i64) -> Assignment {
    let deleted = ottla_controller::record::DeletedRecords {
        leader_epoch: LeaderEpoch(leader_epoch),
        before: Offset(before),
    };
    Assignment {
        deleted_records: Some(Box::new(deleted)),
        ..role
    }
}

fn log_start(partition: &Partition) -> i64 {
    partition.marks().unwrap().log_start_offset.0
}

#[test]
fn a_replica_that_has_missed_a_deletion_applies_it_before_it_leads() {
    let (one, two) = (replica(1), replica(2));
    (0..5).for_each(|_| append(&one, b"x"));
    follow(&one, &two);
    assert_eq!(marks(&two), (0, 5));
    two.assign(with_deletion(role(2, 1, 1), 1, 3), Instant::now());
    assert_eq!(log_start(&two), 0, "these records may yet be truncated");
    two.assign(with_deletion(role(2, 2, 2), 1, 3), Instant::now());
    assert_eq!((log_start(&two), marks(&two)), (3, (3, 5)));
    assert!(two.is_deletion_recorded(Offset(3)));
    assert!(!two.is_deletion_recorded(Offset(4)));
}

#[test]
fn a_deletion_spares_the_records_that_take_its_offsets_after_an_unclean_election() {
    let (one, two) = (replica(1), replica(2));
    (0..2).for_each(|_| append(&one, b"old"));
    follow(&one, &two);
    two.assign(with_deletion(role(2, 2, 2), 1, 4), Instant::now());
    (0..3).for_each(|_| append(&two, b"new"));
    two.assign(with_deletion(role(2, 2, 3), 1, 4), Instant::now());
    assert_eq!((log_start(&two), marks(&two).1), (2, 5));
    assert!(!two.is_deletion_recorded(Offset(3)));
}

#[test]
fn a_deletion_is_complete_when_the_in_sync_followers_have_reported_it() {
    let (leader, follower) = (replica(1), replica(2));
    (0..5).for_each(|_| append(&leader, b"x"));
    while follow(&leader, &follower) {}
    leader.delete_records(Some(Offset(3))).unwrap();
    let is_complete = || leader.have_followers_deleted(LeaderEpoch(1), Offset(3));
    assert!(!is_complete().unwrap());
    follow(&leader, &follower);
    let reported = follower.follow_from().unwrap().log_start_offset;
    leader.note_follower_start(BrokerId(2), reported);
    assert!(is_complete().unwrap());
    leader.assign(role(1, 2, 2), Instant::now());
    assert!(is_complete().is_err());
}

#[test]
fn a_leader_behind_a_tier_of_the_same_epoch_quarantines_its_log_if_the_records_differ() {
    use ottla_controller::tier::{TierIndex, TierState};

    for doubts_records in [false, true] {
        let leader = replica(1);
        append(&leader, b"a");
        append(&leader, b"b");
        let epochs = leader.leader_epochs().unwrap();
        let index = TierIndex {
            version: 1,
            root: Some("root".into()),
            end: Offset(10),
            last_epoch: Some(LeaderEpoch(1)),
            ..TierIndex::default()
        };
        let start = Offset::ZERO;
        leader
            .set_tier(Arc::new(TierState { start, index }))
            .unwrap();
        assert!(leader.is_behind_tier());
        let end = leader.end_of_same_epochs(epochs.clone(), start..Offset(10));
        assert_eq!(end.unwrap(), Offset(2));
        let last = leader.local_batch_at(Offset(1)).unwrap().unwrap();
        assert_eq!(last.base_offset, Offset(1));
        let times = Times {
            now: Instant::now(),
            now_ms: 1,
        };
        let caught_up = leader.catch_up_with_tier(1, epochs, &[], doubts_records, times);
        assert_eq!(caught_up.unwrap().0.is_some(), doubts_records);
        assert_eq!(leader.marks().unwrap().log_end_offset, Offset(10));
    }
}

#[test]
fn every_replica_applies_the_truncation_of_a_failback_once() {
    let truncated = |role: Assignment| Assignment {
        truncation: Some(Box::new(ottla_controller::record::LogTruncation {
            leader_epoch: LeaderEpoch(2),
            offset: Offset(3),
            tier_version: None,
        })),
        ..role
    };
    let (one, two) = (replica(1), replica(2));
    (0..5).for_each(|_| append(&one, b"x"));
    follow(&one, &two);
    follow(&one, &two);
    one.assign(truncated(role(1, 1, 2)), Instant::now());
    assert_eq!(marks(&one), (3, 3));
    append(&one, b"y");
    one.assign(truncated(role(1, 1, 3)), Instant::now());
    assert_eq!(marks(&one).1, 4);
    // This replica has missed the leader epoch of the truncation.
    two.assign(truncated(role(2, 1, 3)), Instant::now());
    assert_eq!(marks(&two).1, 3);
    follow(&one, &two);
    assert_eq!(marks(&two).1, 4);
}
