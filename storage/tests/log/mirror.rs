//! A regular log that becomes a mirror and then a regular log again, with the same producer ids
//! throughout.

use std::sync::Arc;

use bytes::BytesMut;
use ottla_protocol::mirror::{Order, Placement};
use ottla_protocol::wire::Reader;
use ottla_protocol::{BatchBuilder, LeaderEpoch, Offset, ProducerId, RecordBatch};
use ottla_storage::disk::memory::{Crash, MemoryDisk};
use ottla_storage::log::{
    AppendAt, AppendTimeMetadata, BatchRange, Log, LogConfig, Marker, OpenLog, Origin, Span,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const MIRROR: LeaderEpoch = LeaderEpoch::FIRST_OF_MIRROR;
/// Only the last offset of a batch here is out of range for the previous segment.
const FAR: i64 = 40 + i32::MAX as i64;
const END: i64 = 1 << 40;

fn open(disk: &MemoryDisk) -> Log {
    let config = LogConfig {
        segment_size_bytes: 400,
        keeps_history: true,
        ..LogConfig::default()
    };
    let from = OpenLog {
        recovery_point: Offset::ZERO,
        log_start_offset: Offset::ZERO,
        clean: false,
        synced: false,
    };
    Log::open(Arc::new(disk.clone()), "t-0", config, from, 0)
        .unwrap()
        .0
}

fn by(origin: Origin, leader_epoch: LeaderEpoch) -> AppendAt {
    AppendAt {
        leader_epoch,
        now_ms: 0,
        origin,
    }
}

/// Two records. Producers from 3 on are transactional.
fn batch(offset: i64, id: i64, epoch: i16) -> RecordBatch {
    let batch = BatchBuilder::new().base_offset(Offset(offset));
    let mut batch = batch
        .producer(ProducerId(id), epoch, 0)
        .transactional(id >= 3);
    batch
        .append(0, None, None, &[])
        .append(0, None, None, &[])
        .build()
        .unwrap()
}

fn commit(offset: i64, id: i64, epoch: i16) -> RecordBatch {
    let marker = Marker {
        producer_id: ProducerId(id),
        producer_epoch: epoch,
        committed: true,
        coordinator_epoch: epoch.into(),
        stamp_ms: None,
    };
    let mut batch = marker.batch(0).unwrap();
    batch.stamp(Offset(offset), LeaderEpoch(77));
    batch
}

fn bytes(batches: &[RecordBatch]) -> BytesMut {
    batches.iter().flat_map(RecordBatch::bytes).collect()
}

fn first_batches() -> BytesMut {
    bytes(&[
        batch(2, 1, 0),
        batch(4, 2, 9),
        batch(9, 3, 9),
        commit(11, 3, 9),
        batch(12, 4, 9),
    ])
}

fn append(log: &mut Log, mut batches: Vec<RecordBatch>) -> Option<()> {
    let at = by(Origin::Replica, MIRROR);
    log.write_ahead(&mut batches, &at);
    batches
        .into_iter()
        .try_for_each(|batch| log.append(batch, &at).ok().map(drop))
}

/// Continues from the current log end. `synced` tracks the offset known to be durable.
fn copy_and_release(log: &mut Log, synced: &mut Offset) -> Option<()> {
    let last = bytes(&[batch(FAR, 5, 9), batch(FAR + 2, 6, 0)]);
    for (end, batches) in [(20, first_batches()), (40, BytesMut::new()), (END, last)] {
        let at = Placement {
            from: log.log_end_offset(),
            end: Offset(end),
            is_lost: batches.is_empty(),
            ..Placement::default()
        };
        if at.from < at.end {
            let stretch = BatchRange::check(at, batches, 0).unwrap();
            append(log, log.fit(&stretch.at, stretch.batches, MIRROR).unwrap())?;
            log.begin_flush().run().ok()?;
            *synced = Offset(end);
        }
    }
    log.sync_everything().ok()?;
    append(log, log.foreign_aborts(MIRROR.of_other_kind()?).unwrap())?;
    log.sync_everything().ok()
}

fn check_released(disk: &MemoryDisk, mut log: Log) {
    let (own, end) = (MIRROR.of_other_kind().unwrap(), Offset(END + 2));
    assert_eq!(
        (log.log_end_offset(), log.last_stable_offset(end)),
        (end, end)
    );
    let aborted = log.aborted_transactions(Offset::ZERO, end).unwrap();
    assert!(aborted.iter().map(|one| one.producer_id.0).eq([4, 5, 6]));
    for is_retry in [false, true] {
        for id in 1..=6 {
            let appended = log
                .append(batch(0, id, 0), &by(Origin::Participant, own))
                .unwrap();
            assert_eq!(
                (appended.duplicate, appended.base_offset.0),
                (is_retry, END + 2 * id)
            );
        }
        drop(log);
        disk.crash(Crash::Process);
        log = open(disk);
    }
    for id in 3..=6 {
        log.append(commit(0, id, 0), &by(Origin::Coordinator, own))
            .unwrap();
    }
}

#[test]
fn after_a_crash_anywhere_a_mirror_goes_on_and_its_release_frees_all_producer_ids() {
    for halt_after in 0.. {
        let power = (0..4).map(|seed| Crash::PowerLoss { seed });
        for crash in power.chain([Crash::Process, Crash::PowerLossOfAllUnsynced]) {
            let (disk, mut synced) = (MemoryDisk::new(), Offset(2));
            let mut log = open(&disk);
            log.append(batch(0, 1, 0), &by(Origin::Client, LeaderEpoch(3)))
                .unwrap();
            log.sync_everything().unwrap();
            disk.halt_after(halt_after);
            let is_done = copy_and_release(&mut log, &mut synced).is_some();
            disk.crash(crash);
            let mut log = open(&disk);
            assert!(
                log.log_end_offset() >= synced,
                "{halt_after} changes, {crash:?}"
            );
            copy_and_release(&mut log, &mut synced).unwrap();
            check_released(&disk, log);
            if is_done {
                return assert!(halt_after > 30);
            }
        }
    }
}

#[test]
fn a_damaged_stretch_is_refused_or_leaves_a_log_that_opens_whole() {
    let (from, end) = (Offset::ZERO, Offset(20));
    let append_metadata = AppendTimeMetadata {
        spans: vec![Span {
            from,
            end,
            time_ms: 5,
        }],
        ..AppendTimeMetadata::default()
    };
    let (mut sound, append_metadata) = (BytesMut::new(), Some(append_metadata.encode()));
    Order::Append(Placement {
        end,
        append_metadata,
        ..Placement::default()
    })
    .put(&mut sound);
    let mut taken = 0;
    for seed in 0..2_000 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut parts = [
            sound.clone(),
            bytes(&[batch(2, 3, 0)]),
            bytes(&[commit(9, 3, 0)]),
        ];
        let part = &mut parts[rng.random_range(0..3)];
        let place = rng.random_range(0..part.len());
        part[place] = rng.random();
        for batch in &mut parts[1..] {
            let crc = crc32c::crc32c(&batch[21..]);
            batch[17..21].copy_from_slice(&crc.to_be_bytes());
        }
        let Some(Order::Append(at)) = Order::read(&mut Reader::new(&parts[0])) else {
            continue;
        };
        let Ok(stretch) = BatchRange::check(at, parts[1..].iter().flatten().collect(), 0) else {
            continue;
        };
        let disk = MemoryDisk::new();
        let mut log = open(&disk);
        let batches = log.fit(&stretch.at, stretch.batches, MIRROR).unwrap();
        append(&mut log, batches).unwrap();
        log.inherit_times(&stretch.append_metadata.unwrap_or_default());
        log.sync_everything().unwrap();
        disk.crash(Crash::PowerLossOfAllUnsynced);
        assert_eq!(open(&disk).log_end_offset(), stretch.at.end, "seed {seed}");
        taken += 1;
    }
    assert!((500..1_600).contains(&taken), "{taken}");
}

#[test]
fn no_number_of_elections_makes_a_mirror_or_releases_one() {
    for block in 1..=4 {
        let last = LeaderEpoch(block * MIRROR.0 - 1);
        assert!(last.successor() > last);
        assert_eq!(last.successor().is_of_mirror(), last.is_of_mirror());
    }
}
