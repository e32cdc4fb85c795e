//! Many logs that share a journal: every crash point, failing and full disks, and corruption. The
//! single-log scenarios (`crashes.rs`, `model.rs`, `compaction/`) also run with a journal.

use std::io;
use std::sync::Arc;

use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use ottla_storage::disk::memory::{Crash, InjectedError, Injection, Operation};
use ottla_storage::disk::{Budget, Disk, MemoryDisk, RealDisk, read_file};
use ottla_storage::journal::{self, ALL_SEGMENTS, FILES, Journal, Replayed};
use ottla_storage::layout::FORMAT_STAMP;
use ottla_storage::log::{AppendAt, FlushWork, Log, LogConfig, OpenLog, Origin};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use uuid::Uuid;

use super::journaling::{Journaling, SIZES_BYTES};
use super::world::read_all;

mod buffers;

const LARGE: u64 = SIZES_BYTES[2];
const SEGMENT: &str = "t-0/00000000000000000000.log";

/// A log directory.
struct Directory {
    disk: MemoryDisk,
    journaling: Journaling,
    logs: Vec<Log>,
    /// For each log, the bytes appended, and how many of them are acknowledged.
    written: Vec<Vec<u8>>,
    acknowledged: Vec<usize>,
    appends: u8,
}

fn folder(index: usize) -> String {
    format!("t-{index}")
}

fn append(log: &mut Log, value: &[u8]) -> io::Result<()> {
    let mut batch = BatchBuilder::new();
    batch.append(1, None, Some(value), &[]);
    let at = AppendAt {
        leader_epoch: LeaderEpoch(0),
        now_ms: 1,
        origin: Origin::Client,
    };
    let appended = log.append(batch.build().unwrap(), &at);
    appended.map(drop).map_err(io::Error::other)
}

impl Directory {
    fn new(logs: usize, size_bytes: u64) -> Directory {
        let disk = MemoryDisk::with_seed(size_bytes);
        let journaling = Journaling::new(&disk, size_bytes);
        let mut directory = Directory {
            disk,
            journaling,
            logs: Vec::new(),
            written: vec![Vec::new(); logs],
            acknowledged: vec![0; logs],
            appends: 0,
        };
        directory.logs = (0..logs).map(|index| directory.new_log(index)).collect();
        directory
    }

    fn new_log(&self, index: usize) -> Log {
        let (disk, id) = (Arc::new(self.disk.clone()), TopicId(Uuid::from_u128(7)));
        let mut log = Log::create(disk, &folder(index), id, LogConfig::default()).unwrap();
        self.journaling.attach(&mut log);
        log
    }

    fn append(&mut self, index: usize, value: &[u8]) -> io::Result<()> {
        append(&mut self.logs[index], value)?;
        let segment = format!("{}/00000000000000000000.log", folder(index));
        self.written[index] = read_file(&self.disk, &segment, u64::MAX)?;
        Ok(())
    }

    /// Returns how many logs were flushed through the journal.
    fn flush(&mut self) -> io::Result<usize> {
        let mut logs: Vec<_> = self.logs.iter_mut().collect();
        let taken = self.journaling.flush(&mut logs)?;
        self.acknowledged = self.written.iter().map(Vec::len).collect();
        Ok(taken)
    }

    /// A batch for each log, and a flush of all.
    fn round(&mut self) -> io::Result<usize> {
        for index in 0..self.logs.len() {
            self.appends = self.appends.wrapping_add(1);
            let value = vec![self.appends | 1; 100 + 7 * usize::from(self.appends)];
            self.append(index, &value)?;
        }
        self.flush()
    }

    fn rounds(&mut self, count: usize) -> io::Result<()> {
        (0..count).try_for_each(|_| self.round().map(drop))
    }

    fn crash(&mut self, crash: Crash) {
        self.logs.clear();
        self.disk.crash(crash);
    }

    fn open(&mut self) -> Replayed {
        let replayed = self.journaling.restart().unwrap();
        let open = OpenLog {
            recovery_point: Offset::ZERO,
            log_start_offset: Offset::ZERO,
            clean: false,
            synced: false,
        };
        for index in 0..self.written.len() {
            let (disk, config) = (Arc::new(self.disk.clone()), LogConfig::default());
            let (mut log, _) = Log::open(disk, &folder(index), config, open, 0).unwrap();
            self.journaling.attach(&mut log);
            self.logs.push(log);
        }
        replayed
    }

    /// Reopens the logs, and checks that each has all acknowledged data and nothing that was not
    /// written.
    fn reopen(&mut self, context: &str) -> Replayed {
        let replayed = self.open();
        assert!(!replayed.has_losses(), "{context}: {replayed:?}");
        for (index, log) in self.logs.iter().enumerate() {
            let found = read_all(log);
            assert!(
                self.written[index].starts_with(&found),
                "{context}: {index}"
            );
            assert!(
                found.len() >= self.acknowledged[index],
                "{context}: {index}"
            );
            self.acknowledged[index] = found.len();
            self.written[index] = found;
        }
        replayed
    }

    fn survives(&mut self, crash: Crash, context: &str) -> Replayed {
        self.crash(crash);
        self.reopen(&format!("{context}, {crash:?}"))
    }
}

fn crashes(seeds: u64) -> impl Iterator<Item = Crash> {
    let power = (0..seeds).map(|seed| Crash::PowerLoss { seed });
    [Crash::Process, Crash::PowerLossOfAllUnsynced]
        .into_iter()
        .chain(power)
}

/// Runs a scenario up to each of its disk changes, and crashes there in each way.
fn at_every_crash_point(new: impl Fn() -> Directory, story: fn(&mut Directory) -> io::Result<()>) {
    let mut counted = new();
    let before = counted.disk.operations();
    story(&mut counted).unwrap();
    let operations = counted.disk.operations() - before;
    assert!(operations > 2, "the story writes");
    for halt_after in 0..=operations {
        for crash in crashes(8) {
            let mut directory = new();
            directory.disk.halt_after(halt_after);
            let context = format!("{halt_after} changes");
            let told = story(&mut directory);
            assert!(told.is_ok() || directory.disk.halted(), "{context}");
            directory.survives(crash, &context);
            directory.round().unwrap();
            directory.survives(Crash::PowerLossOfAllUnsynced, &context);
        }
    }
}

#[test]
fn one_write_and_one_sync_make_appends_to_many_logs_durable() {
    let mut directory = Directory::new(100, LARGE);
    assert_eq!(directory.round().unwrap(), 100);
    (0..100).for_each(|index| directory.append(index, b"more").unwrap());
    let before = directory.disk.operations();
    assert_eq!(directory.flush().unwrap(), 100);
    assert_eq!(directory.disk.operations() - before, 2);
    let replayed = directory.survives(Crash::PowerLossOfAllUnsynced, "new folders");
    assert_eq!(
        replayed.recreated.len(),
        0,
        "the journal's name synced theirs"
    );
    assert_eq!(replayed.restored_bytes.len(), 100);
    let id = directory.logs[99].topic_id();
    assert_eq!(id, TopicId(Uuid::from_u128(7)));
}

#[test]
fn a_crash_anywhere_in_commits_recycling_and_a_close_of_the_journal_loses_nothing() {
    fn story(directory: &mut Directory) -> io::Result<()> {
        directory.rounds(12)?;
        directory.journaling.journal.close()
    }
    for size_bytes in SIZES_BYTES {
        at_every_crash_point(|| Directory::new(2, size_bytes), story);
    }
}

/// With this many logs, one call syncs the whole disk.
#[test]
fn a_crash_anywhere_in_a_sync_of_the_whole_disk_loses_nothing() {
    let new = || {
        let mut directory = Directory::new(17, LARGE);
        directory.round().unwrap();
        directory
    };
    at_every_crash_point(new, |directory| {
        directory.journaling.journal.seal();
        directory.journaling.journal.recycle()
    });
}

#[test]
fn an_erasure_leaves_no_batch_in_the_files_and_a_crash_in_it_loses_nothing() {
    fn remains(directory: &Directory) -> io::Result<(usize, bool)> {
        let (mut records, mut has_fragments) = (0, false);
        for path in FILES {
            has_fragments |= journal::remains(&directory.disk, path, &mut |_| {
                records += 1;
                Ok(())
            })?;
        }
        Ok((records, has_fragments))
    }
    for is_recycled in [false, true] {
        let new = || {
            let mut directory = Directory::new(1, LARGE);
            let journal = Arc::clone(&directory.journaling.journal);
            directory.append(0, &[7; 10_000]).unwrap();
            directory.rounds(2).unwrap();
            journal.seal();
            journal.recycle().unwrap();
            // This overwrites the start of the large block.
            directory.round().unwrap();
            journal.seal();
            directory.round().unwrap();
            if is_recycled {
                journal.recycle().unwrap();
            }
            assert_eq!(remains(&directory).unwrap(), (3, true));
            directory
        };
        at_every_crash_point(new, |directory| {
            directory.journaling.journal.erase()?;
            assert_eq!(remains(directory)?, (0, false));
            directory.rounds(2)
        });
    }
}

#[test]
fn a_crash_anywhere_in_a_replay_is_recovered_from() {
    for seed in 0..12 {
        for halt_after in 0.. {
            let mut directory = Directory::new(3, SIZES_BYTES[1]);
            directory.rounds(3).unwrap();
            directory.journaling.journal.seal();
            directory.logs[1].truncate_to(Offset(1)).unwrap();
            directory.rounds(2).unwrap();
            directory.crash(Crash::PowerLoss { seed });
            directory.disk.halt_after(halt_after);
            let is_done = directory.journaling.restart().is_ok();
            let crash = Crash::PowerLoss { seed: seed + 99 };
            directory.survives(crash, &format!("seed {seed}, {halt_after} changes"));
            if is_done {
                assert!(halt_after > 4);
                break;
            }
        }
    }
}

#[test]
fn a_replay_brings_back_neither_a_deleted_log_nor_its_batches_into_the_next_one() {
    fn story(directory: &mut Directory) -> io::Result<()> {
        directory.acknowledged[0] = 0;
        directory.logs[0] = directory.new_log(0);
        directory.journaling.journal.release("t-0", ALL_SEGMENTS)?;
        directory.disk.rename("t-0", "gone")?;
        directory.disk.sync_dir("")?;
        directory.written[0].clear();
        directory.append(0, b"of the next log")?;
        directory.flush().map(drop)
    }
    let new = || {
        let mut directory = Directory::new(2, LARGE);
        directory.rounds(3).unwrap();
        directory
    };
    for crash in crashes(8) {
        let mut directory = new();
        story(&mut directory).unwrap();
        directory.survives(crash, "after the story");
        assert_eq!(directory.logs[0].log_end_offset(), Offset(1));
    }
}

#[test]
fn a_flush_that_was_begun_before_a_truncation_does_not_reach_the_journal() {
    let mut directory = Directory::new(1, LARGE);
    directory.rounds(2).unwrap();
    directory.append(0, b"cut off").unwrap();
    let mut work = directory.logs[0].begin_journal_flush(u32::MAX).unwrap();
    directory.logs[0].truncate_to(Offset(2)).unwrap();
    directory.append(0, b"instead").unwrap();
    FlushWork::commit(&directory.journaling.journal, &mut [&mut work]).unwrap();
    assert!(!work.is_journaled());
}

#[test]
fn the_format_rises_before_the_first_write_and_a_close_leaves_no_journal() {
    let has_journal = |disk: &MemoryDisk| FILES.iter().any(|path| disk.exists(path).unwrap());
    let mut with_journal = 0;
    for (halt_after, crash) in (0..20).flat_map(|at| crashes(8).map(move |crash| (at, crash))) {
        let mut directory = Directory::new(1, LARGE);
        directory.disk.halt_after(halt_after);
        let _ = directory.round();
        directory.crash(crash);
        if has_journal(&directory.disk) {
            let stamp = read_file(&directory.disk, FORMAT_STAMP, 1_000).unwrap();
            assert!(String::from_utf8(stamp).unwrap().contains("version=3"));
            with_journal += 1;
        }
    }
    assert!(with_journal > 10);
    let mut directory = Directory::new(3, SIZES_BYTES[1]);
    directory.rounds(9).unwrap();
    directory.journaling.journal.close().unwrap();
    directory.crash(Crash::PowerLossOfAllUnsynced);
    assert!(!has_journal(&directory.disk));
    directory.reopen("closed");
}

#[test]
fn a_journal_that_finds_no_room_leaves_the_syncs_to_the_logs_and_still_releases() {
    let full = || Injection::always(Operation::Write, InjectedError::NoSpace).on("ottla-journal");
    for (rounds_before, crash) in (0..2).flat_map(|at| crashes(4).map(move |one| (at, one))) {
        let mut directory = Directory::new(2, LARGE);
        directory.rounds(rounds_before).unwrap();
        directory.disk.inject(full());
        assert_eq!(directory.round().unwrap(), 0);
        directory.disk.clear_injections();
        assert_eq!(directory.round().unwrap(), 2);
        // Recycling the journal writes no new block.
        let once = Injection { count: 1, ..full() };
        directory.disk.inject(once);
        directory.logs[0].truncate_to(Offset(0)).unwrap();
        (directory.written[0], directory.acknowledged[0]) = (Vec::new(), 0);
        directory.survives(crash, "full");
    }
}

#[test]
fn a_disk_that_runs_full_at_any_byte_loses_nothing() {
    let mut refused = 0;
    for capacity_bytes in (0..200_000).step_by(1_500) {
        let mut directory = Directory::new(3, SIZES_BYTES[1]);
        directory.round().unwrap();
        directory.disk.set_capacity_bytes(Some(capacity_bytes));
        refused += u32::from(directory.rounds(12).is_err());
        directory.crash(Crash::PowerLoss {
            seed: capacity_bytes,
        });
        directory.disk.set_capacity_bytes(None);
        directory.reopen(&format!("{capacity_bytes} bytes"));
    }
    assert!((10..120).contains(&refused), "{refused}");
}

#[test]
fn a_replay_finds_room_on_a_disk_that_others_have_filled() {
    const AMPLE_BYTES: u64 = 1 << 30;
    for (logs, rounds) in [(1, 3), (3, 40), (60, 5)] {
        let mut directory = Directory::new(logs, LARGE);
        directory.disk.set_capacity_bytes(Some(AMPLE_BYTES));
        directory.rounds(rounds).unwrap();
        directory.crash(Crash::PowerLossOfAllUnsynced);
        let used_bytes = AMPLE_BYTES - directory.disk.free_bytes().unwrap();
        directory.disk.set_capacity_bytes(Some(used_bytes));
        assert!(!directory.reopen("no room").restored_bytes.is_empty());
    }
}

#[test]
fn a_file_of_the_journal_that_was_removed_is_reported() {
    for path in FILES {
        let mut directory = Directory::new(1, SIZES_BYTES[1]);
        while !directory.disk.exists(FILES[1]).unwrap() {
            directory.append(0, b"x").unwrap();
            directory.flush().unwrap();
            directory.journaling.journal.seal();
        }
        directory.crash(Crash::PowerLossOfAllUnsynced);
        directory.disk.remove(path).unwrap();
        assert!(directory.open().has_losses(), "{path}");
        directory.crash(Crash::PowerLossOfAllUnsynced);
        assert!(!directory.open().has_losses(), "it is told once");
    }
}

#[test]
fn a_failed_sync_of_the_journal_acknowledges_nothing_and_ends_its_use() {
    for crash in crashes(8) {
        let mut directory = Directory::new(2, LARGE);
        directory.rounds(2).unwrap();
        let failure = Injection::once(Operation::Sync, InjectedError::Io);
        directory.disk.inject(failure.on("ottla-journal"));
        assert!(directory.round().is_err());
        assert_eq!(directory.round().unwrap(), 0);
        directory.survives(crash, "after a failed sync");
    }
}

#[test]
fn the_journal_keeps_the_batches_of_a_segment_whose_sync_has_failed() {
    for (by_journal, crash) in crashes(6).flat_map(|one| [(true, one), (false, one)]) {
        let mut directory = Directory::new(2, LARGE);
        directory.rounds(8).unwrap();
        let failure = Injection::once(Operation::Sync, InjectedError::Io);
        directory.disk.inject(failure.on(SEGMENT));
        let journal = Arc::clone(&directory.journaling.journal);
        journal.seal();
        match by_journal {
            true => assert!(journal.recycle().is_err()),
            false => assert!(directory.logs[0].begin_flush().run().is_err()),
        }
        // The kernel would report success for both syncs.
        assert!(journal.recycle().is_err());
        assert!(directory.logs[0].begin_flush().run().is_err());
        assert!(journal.close().is_err());
        directory.survives(crash, "the segment lost its pages");
    }
}

#[test]
fn records_that_look_like_blocks_are_not_replayed_from_a_recycled_file() {
    let mut other = Directory::new(2, LARGE);
    other.journaling.journal.set_salt(99);
    other.journaling.journal.seal();
    other.rounds(4).unwrap();
    let blocks = read_file(&other.disk, FILES[0], u64::MAX).unwrap();
    let mut directory = Directory::new(1, LARGE);
    directory.round().unwrap();
    directory
        .disk
        .corrupt(FILES[0], 8 << 10, &blocks[8 << 10..24 << 10])
        .unwrap();
    directory.survives(Crash::PowerLossOfAllUnsynced, "foreign blocks");
    assert!(!directory.disk.exists("t-1").unwrap());
}

#[test]
fn a_damaged_block_is_reported_and_the_journal_is_kept() {
    let mut directory = Directory::new(1, LARGE);
    directory.rounds(4).unwrap();
    directory.crash(Crash::PowerLossOfAllUnsynced);
    directory
        .disk
        .corrupt(FILES[0], (8 << 10) + 99, b"?")
        .unwrap();
    let replayed = directory.open();
    let places: Vec<_> = replayed.damaged.iter().map(|block| block.bytes).collect();
    assert_eq!(places, [(8 << 10, 12 << 10)]);
    assert!(replayed.incomplete.contains("t-0"));
    assert_eq!(directory.logs[0].log_end_offset(), Offset(1));
    assert!(directory.disk.exists("ottla-journal-0.salvaged").unwrap());
}

#[test]
fn a_replay_writes_over_batches_that_it_cannot_read() {
    let mut directory = Directory::new(1, LARGE);
    directory.rounds(3).unwrap();
    directory.crash(Crash::Process);
    let unreadable = Injection::once(Operation::Read, InjectedError::Io);
    // Checking that the file exists and opening it count as reads.
    directory.disk.inject(unreadable.on(SEGMENT).skip(2));
    assert_eq!(directory.reopen("unreadable").restored_bytes.len(), 1);
}

#[test]
fn a_damaged_first_block_costs_nothing() {
    let mut directory = Directory::new(1, LARGE);
    directory.rounds(4).unwrap();
    directory.disk.corrupt(FILES[0], 9, b"?").unwrap();
    directory.survives(Crash::PowerLossOfAllUnsynced, "the first block");
}

#[test]
fn a_release_in_a_damaged_block_lets_no_batch_be_overwritten() {
    let mut directory = Directory::new(1, LARGE);
    directory.round().unwrap();
    directory.logs[0].truncate_to(Offset(0)).unwrap();
    directory.append(0, &[2; 500]).unwrap();
    let work = directory.logs[0].begin_flush();
    let synced = work.run();
    directory.logs[0].finish_flush(work, synced);
    directory.round().unwrap();
    directory.crash(Crash::PowerLossOfAllUnsynced);
    directory
        .disk
        .corrupt(FILES[0], (8 << 10) + 9, b"?")
        .unwrap();
    assert_eq!(directory.open().damaged.len(), 1);
    assert!(read_all(&directory.logs[0]) == directory.written[0]);
}

#[test]
fn a_folder_that_was_removed_after_a_crash_is_reported() {
    for is_recycled in [false, true] {
        let mut directory = Directory::new(1, LARGE);
        directory.round().unwrap();
        if is_recycled {
            directory.journaling.journal.seal();
            directory.journaling.journal.recycle().unwrap();
        }
        directory.round().unwrap();
        directory.crash(Crash::Process);
        directory.disk.remove_dir_all("t-0").unwrap();
        let replayed = directory.open();
        assert_eq!(replayed.incomplete.contains("t-0"), is_recycled);
        assert_eq!(replayed.recreated.contains("t-0"), !is_recycled);
    }
}

#[test]
fn where_syncfs_is_not_reliable_the_journal_takes_no_more_logs_than_can_stay_open() {
    let root = tempfile::tempdir_in("/dev/shm").unwrap();
    let disk = Arc::new(RealDisk::open(root.path(), &Budget::new(16, 16)).unwrap());
    let journal = Arc::new(Journal::new(disk.clone()));
    journal.set_size_bytes(LARGE);
    let mut logs = Vec::new();
    let mut taken = 0;
    for index in 0..20 {
        let (name, config) = (folder(index), LogConfig::default());
        let mut log =
            Log::create(disk.clone(), &name, TopicId(Uuid::from_u128(7)), config).unwrap();
        log.use_journal(Arc::clone(&journal));
        append(&mut log, b"x").unwrap();
        if let Some(mut work) = log.begin_journal_flush(u32::MAX) {
            FlushWork::commit(&journal, &mut [&mut work]).unwrap();
            taken += u32::from(work.is_journaled());
            log.finish_flush(work, Ok(()));
        }
        logs.push(log);
    }
    assert_eq!(taken, 14);
    assert!(disk.open_files_exceeded() >= 6);
    logs[0].sync_everything().unwrap();
    assert!(logs[19].begin_journal_flush(u32::MAX).is_some());
}

#[test]
fn where_syncfs_reports_errors_the_journal_takes_more_logs_than_can_stay_open() {
    let root = tempfile::tempdir().unwrap();
    let budget = Budget::new(16, 16);
    let disk = Arc::new(RealDisk::open(root.path(), &budget).unwrap());
    let permits: Option<Vec<_>> = (0..20).map(|_| disk.permit_unsynced()).collect();
    if permits.is_none() {
        ottla_testkit::needs::not_checked("syncfs reports no write errors here");
        return;
    }
    drop(permits);
    let journal = Arc::new(Journal::new(disk.clone()));
    journal.set_size_bytes(1 << 20);
    let create = |index| {
        let (id, config) = (TopicId(Uuid::from_u128(7)), LogConfig::default());
        let mut log = Log::create(disk.clone(), &folder(index), id, config).unwrap();
        log.use_journal(Arc::clone(&journal));
        log
    };
    let mut logs: Vec<Log> = (0..40).map(create).collect();
    for index in (0..40).chain(0..40) {
        append(&mut logs[index], b"x").unwrap();
        let mut work = logs[index].begin_journal_flush(u32::MAX).unwrap();
        FlushWork::commit(&journal, &mut [&mut work]).unwrap();
        assert!(work.is_journaled());
        logs[index].finish_flush(work, Ok(()));
    }
    assert!(budget.open_files() <= 16 && disk.open_files_exceeded() > 0);
    journal.close().unwrap();
}

/// All files of the partitions, with their bytes.
fn contents(disk: &dyn Disk) -> Vec<(String, Vec<u8>)> {
    let mut found = Vec::new();
    for folder in disk.list("").unwrap().iter().filter(|one| one.is_dir) {
        for file in disk.list(&folder.name).unwrap() {
            let path = format!("{}/{}", folder.name, file.name);
            let bytes = read_file(disk, &path, u64::MAX).unwrap();
            assert_eq!(bytes.len() as u64, file.len_bytes, "{path}");
            found.push((path, bytes));
        }
    }
    found
}

#[test]
fn a_preview_shows_what_a_replay_leaves_and_writes_nothing() {
    let mut restored = 0;
    for crash in crashes(60) {
        let mut directory = Directory::new(4, LARGE);
        directory.append(0, b"before the other folders").unwrap();
        directory.flush().unwrap();
        directory.rounds(5).unwrap();
        directory.crash(crash);
        let before = directory.disk.operations();
        let (overlay, previewed) = journal::preview(Arc::new(directory.disk.clone())).unwrap();
        let shown = contents(&overlay);
        assert_eq!(directory.disk.operations(), before);
        let replayed = journal::replay(&directory.disk).unwrap();
        assert!(shown == contents(&directory.disk), "{crash:?}");
        assert_eq!(previewed.restored_bytes, replayed.restored_bytes);
        restored += replayed.recreated.len();
    }
    assert!(restored > 20, "{restored}");
}

#[test]
fn any_bytes_in_the_journal_make_up_no_record() {
    for seed in 0..300 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut directory = Directory::new(2, SIZES_BYTES[1]);
        directory.rounds(7).unwrap();
        directory.crash(Crash::PowerLoss { seed });
        for _ in 0..rng.random_range(1..6) {
            let path = FILES[rng.random_range(0..2)];
            let position = rng.random_range(0..5) * 4_096 + rng.random_range(0..80);
            let bytes: Vec<u8> = (0..rng.random_range(1..9)).map(|_| rng.random()).collect();
            let _ = directory.disk.corrupt(path, position, &bytes);
        }
        directory.open();
        for (log, written) in directory.logs.iter().zip(&directory.written) {
            assert!(written.starts_with(&read_all(log)), "seed {seed}");
        }
    }
}
