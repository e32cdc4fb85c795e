//! Tests of damage to a batch's base offset, which its CRC does not cover. Each test flips the bits
//! of that field in every batch of a log.

use super::*;
use crate::disk::read_file;
use crate::layout::SegmentFile;

const BATCHES: i64 = 12;
const BATCHES_PER_SEGMENT: i64 = 4;
const BITS: [u8; 7] = [0, 1, 2, 3, 4, 20, 40];

/// A closed log in which one batch has a wrong base offset.
struct Damaged {
    disk: MemoryDisk,
    log: Log,
    records_per_batch: i64,
    index: i64,
    description: String,
}

fn damaged_logs() -> impl Iterator<Item = Damaged> {
    let places = (0..BATCHES).flat_map(|index| BITS.map(|bit| (index, bit)));
    places.flat_map(|(index, bit)| [1, 3].map(|records| Damaged::new(records, index, bit)))
}

impl Damaged {
    fn new(records: i32, index: i64, bit: u8) -> Damaged {
        let batch_bytes = batch(records, 1_000, 50).size_bytes() as i64;
        let config = LogConfig {
            segment_size_bytes: (BATCHES_PER_SEGMENT * batch_bytes) as u32,
            index_interval_bytes: batch_bytes as u32 + 1,
            ..LogConfig::default()
        };
        let disk = MemoryDisk::new();
        let mut log = log(&disk, config);
        for _ in 0..BATCHES {
            log.append(batch(records, 1_000, 50), &client(1_000))
                .unwrap();
        }
        log.close().unwrap();
        log.release_caches();
        let records_per_batch = i64::from(records);
        let in_segment = index % BATCHES_PER_SEGMENT;
        let segment = SegmentFile::Log.name(Offset((index - in_segment) * records_per_batch));
        let wrong = (index * records_per_batch) ^ (1 << bit);
        let position = (in_segment * batch_bytes) as u64;
        disk.corrupt(&format!("t-0/{segment}"), position, &wrong.to_be_bytes())
            .unwrap();
        Damaged {
            disk,
            log,
            records_per_batch,
            index,
            description: format!("bit {bit} in batch {index} of {records} records"),
        }
    }

    fn reopen(&self) -> (Log, RecoveryReport) {
        let open = OpenLog {
            recovery_point: self.log.checkpointed_offset(),
            log_start_offset: Offset::ZERO,
            clean: true,
            synced: false,
        };
        reopen(&self.disk, self.log.config().clone(), open)
    }

    /// Reads from the start until a read fails, and checks the offsets of what it gets.
    fn check_reads(&self, read: impl Fn(Offset) -> Result<LogRead, ReadError>) {
        let mut next = 0;
        let error = loop {
            let read = match read(Offset(next)) {
                Ok(read) => read,
                Err(error) => break error,
            };
            assert!(
                read.size_bytes > 0,
                "{}: no error at {next}",
                self.description
            );
            for (base, last) in batches_of(&read) {
                assert_eq!(base, next, "{}", self.description);
                next = last + 1;
            }
        };
        assert!(
            matches!(error, ReadError::Corrupt { .. }),
            "{}: {error}",
            self.description
        );
    }
}

#[test]
fn a_read_that_waits_for_the_disk_fails_at_the_batch() {
    for damaged in damaged_logs() {
        let log = &damaged.log;
        for max_bytes in [1, 600, u32::MAX] {
            damaged.check_reads(|from| log.read(from, max_bytes, log.log_end_offset(), true));
        }
    }
}

#[test]
fn after_a_restart_a_read_from_the_page_cache_fails_at_the_batch() {
    for damaged in damaged_logs().filter(|it| it.index < BATCHES - 1) {
        let (log, _) = damaged.reopen();
        let end = log.log_end_offset();
        assert_eq!(end, damaged.log.log_end_offset(), "{}", damaged.description);
        damaged.check_reads(|from| {
            // A blocking read loads the files and indexes.
            for offset in 0..end.0 {
                let _ = log.read(Offset(offset), 1, end, true);
            }
            match log.read_resident(from, u32::MAX, end, true, true)? {
                Resident::Found(read) => Ok(read),
                Resident::Cold(_) => panic!("{}: the read is cold", damaged.description),
            }
        });
    }
}

#[test]
fn a_clean_start_reports_the_last_batch_and_keeps_its_bytes() {
    for damaged in damaged_logs().filter(|it| it.index == BATCHES - 1) {
        let (log, report) = damaged.reopen();
        assert!(report.is_corrupt(), "{}", damaged.description);
        let end = Offset(damaged.index * damaged.records_per_batch);
        assert_eq!(log.log_end_offset(), end, "{}", damaged.description);
        let salvaged = format!("{}.salvaged", report.damage[0].path);
        let bytes = read_file(&damaged.disk, &salvaged, 1 << 20).unwrap();
        assert!(RecordBatchView::parse(&bytes).unwrap().crc_is_valid());
    }
}

#[test]
fn the_scrub_names_exactly_the_damaged_batch() {
    for damaged in damaged_logs().filter(|it| it.index < BATCHES - BATCHES_PER_SEGMENT) {
        let first = damaged.index * damaged.records_per_batch;
        let work = damaged.log.scrub_work(Offset(first)).unwrap().unwrap();
        let found = work.run(&mut |_| true).unwrap().damaged;
        let offsets = Vec::from_iter(found.iter().map(|range| range.offsets));
        let expected = (Offset(first), Offset(first + damaged.records_per_batch));
        assert_eq!(offsets, [expected], "{}", damaged.description);
    }
}
