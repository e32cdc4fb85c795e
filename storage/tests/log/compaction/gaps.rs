//! The gaps and empty batches that compaction leaves, and how reads handle them.

use ottla_protocol::batch::{BatchBuilder, BatchHeader, RecordBatch, RecordBatchView};
use ottla_protocol::types::{LeaderEpoch, Offset, ProducerId};
use ottla_storage::disk::memory::Crash;
use ottla_storage::disk::{Disk, RecordData};
use ottla_storage::log::{AppendAt, Log, LogRead, Origin, Resident};

use super::world::{DIR, Entry, Fate, World};

fn batch(key: &[u8], time: i64) -> RecordBatch {
    let mut builder = BatchBuilder::new();
    builder.append(time, Some(key), Some(&[7; 40]), &[]);
    builder.build().unwrap()
}

/// Writes a record and adds it to the model.
fn write(world: &mut World, mut builder: BatchBuilder, key: &[u8], time: i64) {
    let entry = Entry {
        key: Some(key.to_vec()),
        value: Some(vec![7; 40]),
        timestamp: time,
    };
    builder.append(time, Some(key), entry.value.as_deref(), &[]);
    world.note(vec![entry], -1, Fate::Committed);
    world.push(builder.build().unwrap(), Origin::Client);
}

fn seal(world: &mut World) {
    let now_ms = world.now_ms;
    world.with(|log| log.seal_active_segment(now_ms)).unwrap();
    assert!(world.checkpoint());
}

/// The batch headers of a read, and its next offset.
fn headers(read: LogRead) -> (Vec<BatchHeader>, i64) {
    let pieces = read.data.iter().map(|data| match data {
        RecordData::Bytes(bytes) => bytes.clone(),
        RecordData::File(range) => range.read().unwrap(),
    });
    let bytes = pieces.collect::<Vec<_>>().concat();
    let (mut rest, mut headers) = (&bytes[..], Vec::new());
    while !rest.is_empty() {
        let view = RecordBatchView::parse(rest).unwrap();
        headers.push(*view.header());
        rest = &rest[view.size_bytes()..];
    }
    (headers, read.next_offset.0)
}

/// The result of a client read, which must be the same for blocking and non-blocking reads.
fn answer(world: &World, from: i64, max_bytes: u32) -> (Vec<BatchHeader>, i64) {
    world.with(|log| {
        let (from, end) = (Offset(from), log.log_end_offset());
        let read = headers(log.read_records(from, max_bytes, end, true).unwrap());
        let resident = match log.read_resident(from, max_bytes, end, true, true).unwrap() {
            Resident::Found(read) => read,
            Resident::Cold(cold) => cold.run().unwrap().unwrap(),
        };
        assert_eq!(headers(resident), read);
        read
    })
}

/// The offsets of all records that a client reads from `from` on, advancing after each response as
/// clients do.
fn follow(world: &World, mut from: i64, max_bytes: u32) -> Vec<i64> {
    let (end, mut records) = (world.end, Vec::new());
    while from < end {
        let (headers, _) = answer(world, from, max_bytes);
        let last = headers.last().expect("a reader gets to the end");
        let counts: Vec<i32> = headers.iter().map(|header| header.record_count).collect();
        let pairs = counts.windows(2).filter(|pair| pair == &[0, 0]);
        assert_eq!(
            pairs.count(),
            0,
            "two without records at {from}: {counts:?}"
        );
        let next = last.last_offset().0 + 1;
        if counts.iter().all(|count| *count == 0) {
            assert_eq!((counts.len(), next), (1, end), "no record at {from}");
        }
        records.extend(headers.iter().filter_map(|header| {
            let has = header.record_count > 0;
            has.then_some(header.base_offset.0)
        }));
        from = next;
    }
    records
}

#[test]
fn nothing_stays_of_segments_whose_records_are_all_superseded() {
    let mut world = World::new(2);
    world.config.compacted = true;
    for _ in 0..9 {
        for time in 0..20 {
            write(&mut world, BatchBuilder::new(), b"k", time);
        }
        seal(&mut world);
    }
    world.compact().unwrap();
    assert_eq!(
        world.with(|log| log.size_bytes()),
        batch(b"k", 1).size_bytes() as u64
    );
    assert_eq!(follow(&world, 0, 1 << 20), [179]);
    assert_eq!(follow(&world, 50, 1), [179], "from within a gap");
    // The result must not depend on the broker's checkpoint files.
    for crash in [Crash::Process, Crash::PowerLossOfAllUnsynced] {
        world.saved.recovery_point = Offset(0);
        world.saved_compacted_to = Offset(0);
        world.crash(crash);
        world.reopen("after the round");
        assert_eq!(follow(&world, 0, 1 << 20), [179]);
    }
    // Empty segments do not block retention.
    let retention = ottla_storage::log::Retention {
        max_bytes: Some(0),
        max_age_ms: None,
    };
    let end = Offset(world.end);
    let expired = world.with(|log| log.expired(&retention, end, 1)).unwrap();
    assert_eq!(expired.unwrap().log_start_offset, end);
}

#[test]
fn of_a_producer_the_last_batch_stays_and_of_one_that_is_forgotten_none() {
    let mut world = World::new(2);
    for sequence in 0..10 {
        let builder = BatchBuilder::new().producer(ProducerId(7), 0, sequence);
        write(&mut world, builder, b"k", 1);
    }
    write(&mut world, BatchBuilder::new(), b"k", 2);
    seal(&mut world);
    world.compact().unwrap();
    let counts = |world: &World| -> Vec<(i64, i32)> {
        let batches = world.batches().into_iter();
        batches
            .map(|(header, _)| (header.base_offset.0, header.record_count))
            .collect()
    };
    assert_eq!(counts(&world), [(9, 0), (10, 1)]);
    world.verify("the producer's last sequence can be found again");
    let found = world.with(|log| log.max_timestamp()).unwrap().unwrap();
    assert_eq!((found.offset.0, found.timestamp), (10, 2));
    world.with(|log| log.expire_producers(i64::MAX));
    write(&mut world, BatchBuilder::new(), b"k", 3);
    seal(&mut world);
    world.compact().unwrap();
    assert_eq!(counts(&world), [(11, 1)]);
}

/// A log with empty batches as earlier releases left them: one per segment, and up to five per
/// producer.
fn with_old_batches(segments: usize) -> World {
    let mut world = World::new(2);
    world.config.compacted = true;
    let put = |world: &mut World, batch: RecordBatch| {
        let at = AppendAt {
            leader_epoch: LeaderEpoch(0),
            now_ms: world.now_ms,
            origin: Origin::Replica,
        };
        world.with(|log| log.append(batch, &at)).unwrap();
    };
    let empty = |world: &mut World, time: i64| {
        world.end += 3;
        let mut builder = BatchBuilder::new()
            .base_offset(Offset(world.end - 3))
            .last_offset_delta(2);
        builder = builder.max_timestamp(time);
        let mut batch = builder.build().unwrap();
        batch.stamp(Offset(world.end - 3), LeaderEpoch(0));
        batch
    };
    let full = |world: &mut World, time: i64| {
        let mut batch = batch(b"k", time);
        batch.stamp(Offset(world.end), LeaderEpoch(0));
        world.end += 1;
        batch
    };
    for _ in 0..segments {
        let one = empty(&mut world, 900);
        put(&mut world, one);
        seal(&mut world);
    }
    for run in 0..6 {
        for _ in 0..run {
            let one = empty(&mut world, 800);
            put(&mut world, one);
        }
        let one = full(&mut world, run);
        put(&mut world, one);
    }
    seal(&mut world);
    world.flushed = world.end;
    world.saved.clean = true;
    world.with(Log::close).unwrap();
    *world.log.0.lock() = None;
    let saved = world.saved;
    let disk = std::sync::Arc::new(world.disk.clone());
    let (log, _) = Log::open(disk, DIR, world.config.clone(), saved, 0).unwrap();
    *world.log.0.lock() = Some(log);
    world
}

#[test]
fn clients_get_no_two_batches_without_records_in_succession_and_none_alone() {
    let world = with_old_batches(30);
    let wanted = [90, 94, 101, 111, 124, 140];
    for from in 0..90 {
        assert_eq!(follow(&world, from, 1 << 20), wanted, "from {from}");
    }
    assert_eq!(follow(&world, 0, 1), wanted);
    assert_eq!(
        follow(&world, 0, 1 << 20),
        wanted,
        "where others have looked"
    );
    assert_eq!(follow(&world, 125, 300), wanted[5..]);
    // A replica gets all batches.
    let all = world.with(|log| {
        let end = log.log_end_offset();
        let (mut from, mut count) = (Offset(0), 0);
        while from < end {
            let read = log.read(from, 1 << 20, end, true).unwrap();
            from = read.next_offset;
            count += headers(read).0.len();
        }
        count
    });
    assert_eq!(all, 30 + 15 + 6);
}

#[test]
fn the_youngest_record_is_found_beside_younger_batches_without_records() {
    let world = with_old_batches(2);
    let found = world.with(|log| log.max_timestamp()).unwrap().unwrap();
    assert_eq!((found.offset.0, found.timestamp), (56, 5));
    let found = world.with(|log| log.offset_for_timestamp(2, Offset(1_000)));
    assert_eq!(found.unwrap().unwrap().offset.0, 17);
}

#[test]
fn the_next_round_takes_old_batches_without_records_away() {
    let mut world = with_old_batches(30);
    world.compact().unwrap();
    assert_eq!(world.batches().len(), 1);
    let names = world.disk.list(DIR).unwrap();
    let logs = names.iter().filter(|entry| entry.name.ends_with(".log"));
    let (files, before) = (logs.count(), 31);
    assert!(files < before / 2, "{files}");
}

/// This happens when many producers wrote a long range that was entirely superseded.
#[test]
fn a_client_gets_a_record_behind_any_number_of_batches_without() {
    let mut world = World::new(2);
    world.config.segment_size_bytes = 20_000;
    let config = world.config.clone();
    world.with(|log| log.set_config(config));
    for id in 0..2_000 {
        let mut builder = BatchBuilder::new().producer(ProducerId(id), 0, 0);
        builder.append(1, Some(b"k"), Some(b"v"), &[]);
        world.push(builder.build().unwrap(), Origin::Client);
    }
    world.push(batch(b"k", 2), Origin::Coordinator);
    seal(&mut world);
    world.compact().unwrap();
    let segments = world.with(|log| log.segment_count());
    assert!(segments > 4, "{segments}: none holds a record but the last");
    assert_eq!(follow(&world, 0, 1 << 20), [2_000]);
}

/// A client that continues after its last record, and not after that record's batch, fetches from
/// the middle of the batch.
#[test]
fn a_client_that_asks_behind_the_last_record_of_a_batch_gets_the_next_one() {
    let mut world = World::new(2);
    let mut both = BatchBuilder::new();
    both.append(1, Some(b"a"), Some(b"stays"), &[]);
    both.append(1, Some(b"k"), Some(b"goes"), &[]);
    world.push(both.build().unwrap(), Origin::Coordinator);
    world.push(batch(b"k", 1), Origin::Coordinator);
    seal(&mut world);
    world.compact().unwrap();
    let first = |from| answer(&world, from, 1).0[0].base_offset.0;
    assert_eq!((first(0), first(1), first(2)), (0, 2, 2));
}

/// The corruption is preceded only by empty batches.
#[test]
fn damage_is_not_passed_over() {
    let mut world = World::new(2);
    world.config.compacted = true;
    let put = |world: &World, mut batch: RecordBatch, offset: i64| {
        batch.stamp(Offset(offset), LeaderEpoch(0));
        let at = AppendAt {
            leader_epoch: LeaderEpoch(0),
            now_ms: world.now_ms,
            origin: Origin::Replica,
        };
        world.with(|log| log.append(batch, &at)).unwrap();
    };
    let empty = BatchBuilder::new().last_offset_delta(0).build().unwrap();
    let damaged = empty.size_bytes() as u64;
    put(&world, empty, 0);
    put(&world, batch(b"k", 1), 1);
    put(&world, batch(b"l", 1), 2);
    seal(&mut world);
    put(&world, batch(b"m", 1), 3);
    assert!(world.checkpoint());
    let path = format!("{DIR}/00000000000000000000.log");
    world.disk.corrupt(&path, damaged + 70, &[9, 9]).unwrap();
    world.with(|log| {
        let work = log.scrub_work(Offset(0)).unwrap().unwrap();
        let found = work.run(&mut |_| true).unwrap();
        assert_eq!(log.note_scrubbed(&work, &found).len(), 1);
    });
    let read = |from| world.with(|log| log.read_records(Offset(from), 1 << 20, Offset(4), true));
    assert_eq!(read(0).unwrap().next_offset, Offset(1));
    assert!(read(1).is_err(), "whoever gets there is told");
    let (behind, _) = headers(read(2).unwrap());
    let offsets = behind.iter().map(|header| header.base_offset.0);
    assert_eq!(offsets.collect::<Vec<_>>(), [2, 3]);
}
