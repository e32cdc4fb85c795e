//! Tests of the log's common paths on the memory disk. Crashes, corruption and random histories are
//! tested in `storage/tests/`.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use ottla_protocol::batch::{BatchBuilder, RecordBatch, RecordBatchView};
use ottla_protocol::types::{LeaderEpoch, Offset, ProducerId, TopicId};
use uuid::Uuid;

use super::*;
use crate::disk::{MemoryDisk, RecordData};

mod base_offsets;

pub(super) fn client(now_ms: i64) -> AppendAt {
    AppendAt {
        leader_epoch: LeaderEpoch(0),
        now_ms,
        origin: Origin::Client,
    }
}

pub(super) fn batch(count: i32, timestamp: i64, value_bytes: usize) -> RecordBatch {
    let value = vec![b'v'; value_bytes];
    let mut builder = BatchBuilder::new();
    for record in 0..count {
        builder.append(timestamp + i64::from(record), Some(b"k"), Some(&value), &[]);
    }
    builder.build().unwrap()
}

fn log(disk: &MemoryDisk, config: LogConfig) -> Log {
    let id = TopicId(Uuid::from_u128(7));
    Log::create(Arc::new(disk.clone()), "t-0", id, config).unwrap()
}

fn reopen(disk: &MemoryDisk, config: LogConfig, open: OpenLog) -> (Log, RecoveryReport) {
    Log::open(Arc::new(disk.clone()), "t-0", config, open, 0).unwrap()
}

pub(super) fn bytes_of(read: &LogRead) -> Vec<u8> {
    let pieces = read.data.iter().map(|data| match data {
        RecordData::Bytes(bytes) => bytes.clone(),
        RecordData::File(range) => range.read().unwrap(),
    });
    pieces.collect::<Vec<_>>().concat()
}

/// The offsets of the batches in a read, which must consist of whole batches.
pub(super) fn batches_of(read: &LogRead) -> Vec<(i64, i64)> {
    let bytes = bytes_of(read);
    assert_eq!(bytes.len(), read.size_bytes as usize);
    let mut rest = &bytes[..];
    let mut found = Vec::new();
    while !rest.is_empty() {
        let view = RecordBatchView::parse(rest).unwrap();
        assert!(view.crc_is_valid());
        found.push((view.base_offset().0, view.last_offset().0));
        rest = &rest[view.size_bytes()..];
    }
    found
}

#[test]
fn what_is_appended_is_read_back_in_whole_batches() {
    let disk = MemoryDisk::new();
    let mut log = log(&disk, LogConfig::default());
    for _ in 0..10 {
        log.append(batch(3, 1_000, 10), &client(1_000)).unwrap();
    }
    assert_eq!(log.log_end_offset(), Offset(30));
    let all = log.read(Offset(0), u32::MAX, Offset(30), true).unwrap();
    assert_eq!(batches_of(&all).len(), 10);
    assert_eq!(all.next_offset, Offset(30));
    let middle = log.read(Offset(10), u32::MAX, Offset(18), true).unwrap();
    assert_eq!(batches_of(&middle), [(9, 11), (12, 14), (15, 17)]);
    let one = log.read(Offset(4), 1, Offset(30), true).unwrap();
    assert_eq!(batches_of(&one), [(3, 5)]);
    let none = log.read(Offset(4), 1, Offset(30), false).unwrap();
    assert!(none.data.is_empty());
    assert!(
        log.read(Offset(30), 1, Offset(30), true)
            .unwrap()
            .data
            .is_empty()
    );
    assert!(matches!(
        log.read(Offset(31), 1, Offset(30), true),
        Err(ReadError::OffsetOutOfRange { .. })
    ));
}

#[test]
fn a_closed_log_opens_without_checking_anything() {
    let disk = MemoryDisk::new();
    let config = LogConfig {
        segment_size_bytes: 1_000,
        ..LogConfig::default()
    };
    let mut log = log(&disk, config.clone());
    log.assign_leader_epoch(LeaderEpoch(0));
    for _ in 0..30 {
        log.append(batch(2, 1_000, 50), &client(1_000)).unwrap();
    }
    assert!(log.segment_count() > 3);
    log.close().unwrap();
    let open = OpenLog {
        recovery_point: log.checkpointed_offset(),
        log_start_offset: Offset(0),
        clean: true,
        synced: false,
    };
    assert_eq!(open.recovery_point, Offset(60));
    let (again, report) = reopen(&disk, config, open);
    assert_eq!(report.checked_batches, 0);
    assert!(report.damage.is_empty());
    assert_eq!(again.log_end_offset(), Offset(60));
    assert_eq!(again.topic_id(), log.topic_id());
    assert_eq!(again.leader_epochs(), log.leader_epochs());
    assert_eq!(again.checkpointed_offset(), Offset(60));
    let all = again.read(Offset(0), u32::MAX, Offset(60), true).unwrap();
    assert!(batches_of(&all).len() > 10);
}

#[test]
fn a_clean_start_does_not_take_its_end_offset_from_a_damaged_header() {
    // The last batch's `lastOffsetDelta` becomes 257 or 0, or the first batch's base offset 256.
    for (index, position, byte, end) in [(2, 25, 1, 4), (2, 26, 0, 4), (0, 6, 1, 6)] {
        let disk = MemoryDisk::new();
        let mut log = log(&disk, LogConfig::default());
        log.assign_leader_epoch(LeaderEpoch(0));
        let batch_bytes = batch(2, 1_000, 50).header().size_bytes() as u64;
        for _ in 0..3 {
            log.append(batch(2, 1_000, 50), &client(1_000)).unwrap();
        }
        log.close().unwrap();
        let segment = "t-0/00000000000000000000.log";
        disk.corrupt(segment, index * batch_bytes + position, &[byte])
            .unwrap();
        let open = OpenLog {
            recovery_point: log.checkpointed_offset(),
            log_start_offset: Offset(0),
            clean: true,
            synced: false,
        };
        let (again, report) = reopen(&disk, LogConfig::default(), open);
        assert_eq!(
            (again.log_end_offset(), report.damage.len()),
            (Offset(end), 1)
        );
    }
}

#[test]
fn a_duplicate_is_answered_with_the_place_of_the_original_also_after_a_restart() {
    let disk = MemoryDisk::new();
    let mut log = log(&disk, LogConfig::default());
    let send = |sequence: i32| {
        let mut builder = BatchBuilder::new().producer(ProducerId(9), 0, sequence);
        builder.append(1_000, None, Some(b"v"), &[]);
        builder.build().unwrap()
    };
    for sequence in 0..6 {
        log.append(send(sequence), &client(1_000)).unwrap();
    }
    let again = log.append(send(3), &client(1_000)).unwrap();
    assert!(again.duplicate);
    assert_eq!(again.base_offset, Offset(3));
    assert_eq!(log.log_end_offset(), Offset(6));
    log.close().unwrap();
    let open = OpenLog {
        recovery_point: Offset(6),
        log_start_offset: Offset(0),
        clean: true,
        synced: false,
    };
    let (mut log, _) = reopen(&disk, LogConfig::default(), open);
    let again = log.append(send(2), &client(1_000)).unwrap();
    assert!(
        again.duplicate,
        "older than the one batch that Kafka's snapshot keeps"
    );
    assert_eq!(again.base_offset, Offset(2));
    assert!(log.append(send(7), &client(1_000)).is_err());
    log.append(send(6), &client(1_000)).unwrap();
}

/// As in a backfill or a mirror, the records have year-old timestamps but were just written.
#[test]
fn a_retry_is_recognised_for_as_long_as_configured_however_old_its_records_are() {
    const DAY_MS: i64 = 86_400_000;
    let (disk, now_ms) = (MemoryDisk::new(), 400 * DAY_MS);
    let send = || {
        let mut builder = BatchBuilder::new().producer(ProducerId(9), 0, 0);
        builder.append(now_ms - 365 * DAY_MS, None, Some(b"v"), &[]);
        builder.build().unwrap()
    };
    let mut log = log(&disk, LogConfig::default());
    log.append(send(), &client(now_ms)).unwrap();
    let is_known = |log: &mut Log, now_ms: i64| {
        log.expire_producers(now_ms);
        let again = log.append(send(), &client(now_ms)).unwrap();
        again.duplicate
    };
    assert!(is_known(&mut log, now_ms + DAY_MS - 1));
    log.close().unwrap();
    let clean = OpenLog {
        recovery_point: Offset(1),
        log_start_offset: Offset(0),
        clean: true,
        synced: false,
    };
    let open = |disk: &MemoryDisk, open: OpenLog, now_ms: i64| {
        let (disk, config) = (Arc::new(disk.clone()), LogConfig::default());
        Log::open(disk, "t-0", config, open, now_ms).unwrap().0
    };
    assert!(is_known(
        &mut open(&disk, clean, now_ms + 1),
        now_ms + DAY_MS - 1
    ));
    // Only the batches survive, so the expiration period restarts when the log is opened.
    let killed = OpenLog {
        recovery_point: Offset(0),
        clean: false,
        ..clean
    };
    for entry in disk.list("t-0").unwrap() {
        if entry.name.ends_with(".snapshot") {
            disk.remove(&format!("t-0/{}", entry.name)).unwrap();
        }
    }
    let mut rebuilt = open(&disk, killed, now_ms + 5 * DAY_MS);
    assert!(is_known(&mut rebuilt, now_ms + 6 * DAY_MS - 1));
    assert!(!is_known(&mut rebuilt, now_ms + 6 * DAY_MS));
}

#[test]
fn log_append_time_is_given_by_the_broker() {
    let disk = MemoryDisk::new();
    let config = LogConfig {
        timestamp_type: TimestampType::LogAppendTime,
        ..LogConfig::default()
    };
    let mut stamped = log(&disk, config);
    let appended = stamped.append(batch(2, 1_000, 10), &client(777)).unwrap();
    assert_eq!(appended.log_append_time_ms, 777);
    let read = stamped.read(Offset(0), 10_000, Offset(2), true).unwrap();
    let bytes = bytes_of(&read);
    let view = RecordBatchView::parse(&bytes).unwrap();
    assert!(view.crc_is_valid());
    assert_eq!(view.header().max_timestamp, 777);
    assert_eq!(view.timestamp_type(), TimestampType::LogAppendTime);
}

#[test]
fn batches_that_break_a_rule_are_refused_with_the_rule() {
    let disk = MemoryDisk::new();
    let config = LogConfig {
        max_message_bytes: 500,
        segment_size_bytes: 400,
        compacted: true,
        ..LogConfig::default()
    };
    let mut log = log(&disk, config);
    let mut refuse = |batch: RecordBatch| log.append(batch, &client(1_000)).unwrap_err();
    assert!(matches!(
        refuse(batch(1, 1_000, 600)),
        AppendError::MessageTooLarge { .. }
    ));
    assert!(matches!(
        refuse(batch(1, 1_000, 400)),
        AppendError::RecordListTooLarge { .. }
    ));
    let mut stamped = batch(1, 1_000, 1);
    stamped.stamp(Offset(5), LeaderEpoch(0));
    let rule = |error| match error {
        AppendError::InvalidRecord(rule) => rule,
        other => panic!("{other}"),
    };
    assert_eq!(rule(refuse(stamped)), InvalidRecord::BaseOffset);
    let mut control = BatchBuilder::new().control(true);
    control.append(1_000, Some(b"k"), None, &[]);
    assert_eq!(
        rule(refuse(control.build().unwrap())),
        InvalidRecord::Control
    );
    let unsequenced = BatchBuilder::new().producer(ProducerId(1), 0, -1);
    let mut unsequenced = unsequenced;
    unsequenced.append(1_000, Some(b"k"), None, &[]);
    assert_eq!(
        rule(refuse(unsequenced.build().unwrap())),
        InvalidRecord::Sequence
    );
    assert_eq!(log.log_end_offset(), Offset(0));
}

#[test]
fn a_replica_keeps_the_leaders_offsets_gaps_and_epochs() {
    let disk = MemoryDisk::new();
    let mut log = log(&disk, LogConfig::default());
    let replica = AppendAt {
        origin: Origin::Replica,
        ..client(1_000)
    };
    let at = |offset, epoch| {
        let mut batch = batch(2, 1_000, 10);
        batch.stamp(Offset(offset), LeaderEpoch(epoch));
        batch
    };
    log.append(at(0, 3), &replica).unwrap();
    log.append(at(7, 4), &replica).unwrap();
    assert_eq!(log.log_end_offset(), Offset(9));
    assert_eq!(
        log.end_offset_for_epoch(LeaderEpoch(3)),
        Some((LeaderEpoch(3), Offset(7)))
    );
    let back = log.append(at(8, 4), &replica);
    assert!(matches!(back, Err(AppendError::OffsetNotDense { .. })));
    let old = log.append(at(9, 3), &replica);
    assert!(matches!(old, Err(AppendError::LeaderEpoch { .. })));
    let read = log.read(Offset(3), 10_000, Offset(9), true).unwrap();
    assert_eq!(batches_of(&read), [(7, 8)], "the gap is stepped over");
}

#[test]
fn the_epoch_before_the_log_start_is_known_until_the_log_is_truncated() {
    let disk = MemoryDisk::new();
    let mut log = log(&disk, LogConfig::default());
    let replica = AppendAt {
        origin: Origin::Replica,
        ..client(1_000)
    };
    for (offset, epoch) in [(0, 3), (2, 4)] {
        let mut batch = batch(2, 1_000, 10);
        batch.stamp(Offset(offset), LeaderEpoch(epoch));
        log.append(batch, &replica).unwrap();
    }
    log.advance_log_start_offset(Offset(2)).unwrap();
    assert_eq!(log.leader_epochs().epoch_of(Offset(1)), None);
    assert_eq!(log.epoch_before_start(), Some(LeaderEpoch(3)));
    log.truncate_to(Offset(2)).unwrap();
    assert_eq!(log.epoch_before_start(), Some(LeaderEpoch(3)));
    log.truncate_to(Offset(0)).unwrap();
    assert_eq!(log.epoch_before_start(), None);
}

#[test]
fn the_epoch_of_a_deleted_segment_survives_a_crash_with_an_older_recovery_point() {
    for recovery_point in [0, 2] {
        let disk = MemoryDisk::new();
        let mut log = log(&disk, LogConfig::default());
        let replica = AppendAt {
            origin: Origin::Replica,
            ..client(1_000)
        };
        for (offset, epoch) in [(0, 2), (2, 3), (4, 4)] {
            let mut batch = batch(2, 1_000, 10);
            batch.stamp(Offset(offset), LeaderEpoch(epoch));
            log.append(batch, &replica).unwrap();
            log.roll(Offset(offset + 2), 1_000).unwrap();
        }
        log.sync_everything().unwrap();
        log.advance_log_start_offset(Offset(4)).unwrap();
        assert_eq!(log.delete_segments_below_log_start().unwrap().segments, 2);
        // The second open finds the file that the first one has checkpointed.
        for _ in 0..2 {
            let open = OpenLog {
                recovery_point: Offset(recovery_point),
                log_start_offset: Offset(4),
                clean: false,
                synced: false,
            };
            (log, _) = reopen(&disk, LogConfig::default(), open);
            assert_eq!(log.epoch_before_start(), Some(LeaderEpoch(3)));
            log.sync_everything().unwrap();
        }
    }
}

#[test]
fn the_epochs_of_a_log_that_was_truncated_fully_say_nothing_about_its_new_start() {
    let disk = MemoryDisk::new();
    let mut log = log(&disk, LogConfig::default());
    log.append(batch(2, 1_000, 10), &client(1_000)).unwrap();
    log.sync_everything().unwrap();
    log.truncate_fully_and_start_at(Offset(400)).unwrap();
    assert_eq!(log.epoch_before_start(), None);
    // The second open finds the files that the first one has checkpointed.
    for _ in 0..2 {
        let open = OpenLog {
            recovery_point: Offset(400),
            log_start_offset: Offset(400),
            clean: false,
            synced: false,
        };
        (log, _) = reopen(&disk, LogConfig::default(), open);
        assert_eq!(log.epoch_before_start(), None);
        log.sync_everything().unwrap();
    }
}

#[test]
fn dirty_bytes_span_segments_and_are_handed_out_once_or_synced() {
    let disk = MemoryDisk::volatile();
    let config = LogConfig {
        segment_size_bytes: 250_000,
        ..LogConfig::default()
    };
    let mut log = log(&disk, config);
    let append = |log: &mut Log| {
        let appended = log.append(batch(1, 1_000, 100_000), &client(1_000));
        u64::from(appended.unwrap().size_bytes)
    };
    let sizes = |ranges: Vec<crate::scheduler::WriteBack>| {
        Vec::from_iter(ranges.iter().map(|range| range.len_bytes()))
    };
    let one = [(); 3].map(|()| append(&mut log))[0];
    assert_eq!(sizes(log.dirty_ranges()), [2 * one, one]);
    assert_eq!(sizes(log.take_dirty(one)), [one, 0]);
    assert_eq!(sizes(log.take_dirty(u64::MAX)), [one, one - one % 4096]);
    assert_eq!(log.dirty_bytes(), one % 4096, "the last page stays");
    let flush = log.begin_flush();
    append(&mut log);
    append(&mut log);
    let result = flush.run();
    log.finish_flush(flush, result);
    assert_eq!(sizes(log.dirty_ranges()), [one, one]);
}

#[test]
fn segments_roll_by_age_of_their_records_or_else_of_the_clock() {
    let disk = MemoryDisk::new();
    let config = LogConfig {
        segment_ms: 1_000,
        ..LogConfig::default()
    };
    let mut log = log(&disk, config);
    log.append(batch(1, 10_000, 1), &client(10_000)).unwrap();
    log.append(batch(1, 11_000, 1), &client(50_000)).unwrap();
    assert_eq!(log.segment_count(), 1, "records tell the time");
    let rolled = log
        .append(batch(1, 11_001, 1), &client(50_000))
        .unwrap()
        .rolled;
    assert!(rolled && log.segment_count() == 2);
    log.truncate_fully_and_start_at(Offset(100)).unwrap();
    log.append(batch(1, -1, 1), &client(60_000)).unwrap();
    log.append(batch(1, -1, 1), &client(60_500)).unwrap();
    log.append(batch(1, -1, 1), &client(70_000)).unwrap();
    assert!(log.segment_count() >= 2, "without times the clock does");
}

#[test]
fn an_idle_log_is_small() {
    let bytes = size_of::<Log>();
    assert!(bytes <= 512, "{bytes}");
}

#[test]
fn maintenance_allocates_no_part_of_a_log_without_records() {
    let disk = MemoryDisk::new();
    let mut log = log(&disk, LogConfig::default());
    let allocated = |log: &Log| {
        [
            log.producers.is_allocated(),
            log.idle_producers.is_allocated(),
            log.zeros.is_allocated(),
            log.deleted_epochs.is_allocated(),
            log.snapshots.is_allocated(),
            log.pending_snapshots.is_allocated(),
            log.holes.is_allocated(),
            log.directory.is_allocated(),
            log.buffered.lock().is_allocated(),
            log.begun.lock().is_allocated(),
        ]
    };
    log.assign_leader_epoch(LeaderEpoch(0));
    log.drop_buffered();
    log.high_watermark_advanced(Offset::ZERO);
    log.note_saved_start(Offset::ZERO);
    log.expire_producers(1_000);
    log.release_caches();
    assert_eq!(allocated(&log), [false; 10]);
    log.append(batch(1, 1_000, 1), &client(1_000)).unwrap();
    assert!(allocated(&log).contains(&true));
}

/// Logs written by earlier versions contain the clients' uncorrected maximum timestamps.
#[test]
fn the_youngest_record_is_found_in_two_walks_whatever_headers_claim() {
    let disk = MemoryDisk::new();
    let mut log = log(&disk, LogConfig::default());
    let count = 200;
    for n in 0..count {
        let mut builder = BatchBuilder::new();
        builder.append(if n == 70 { 9 } else { 5 }, None, Some(b"v"), &[]);
        let claiming = builder.max_timestamp(1_000 + n).build().unwrap();
        log.append(claiming, &client(1_000)).unwrap();
    }
    let before = disk.waiting_reads();
    let found = log.max_timestamp().unwrap().unwrap();
    assert_eq!((found.offset, found.timestamp), (Offset(70), 9));
    let reads = disk.waiting_reads() - before;
    assert!(reads < 3 * count as u64, "{reads}");
}
