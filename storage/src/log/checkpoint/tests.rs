//! Tests of checkpoints that run together: their cost, their crash points, and what may happen to a
//! log while they run.

use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::{LeaderEpoch, TopicId};

use super::*;
use crate::disk::MemoryDisk;
use crate::disk::memory::{Crash, InjectedError, Injection, Operation};
use crate::log::{AppendAt, LogConfig, OpenLog, Origin};

fn config() -> LogConfig {
    LogConfig {
        keeps_history: true,
        ..LogConfig::default()
    }
}

fn create(disk: &MemoryDisk, count: usize) -> Vec<Log> {
    let create = |index| {
        let dir = format!("t-{index}");
        Log::create(Arc::new(disk.clone()), &dir, TopicId::ZERO, config()).unwrap()
    };
    (0..count).map(create).collect()
}

/// Appends one record, at a time that is 1,000 ms plus its offset.
fn append(log: &mut Log, epoch: i32) {
    let mut batch = BatchBuilder::new();
    batch.append(5, None, Some(b"value"), &[]);
    let at = AppendAt {
        leader_epoch: LeaderEpoch(epoch),
        now_ms: 1_000 + log.log_end_offset().0,
        origin: Origin::Coordinator,
    };
    log.append(batch.build().unwrap(), &at).unwrap();
}

fn checkpoint_together(logs: &mut [Log], begin: fn(&Log) -> FlushWork) {
    let works: Vec<FlushWork> = logs.iter().map(begin).collect();
    let results = FlushWork::run_together(&Vec::from_iter(&works));
    for ((log, work), result) in logs.iter_mut().zip(works).zip(results) {
        log.finish_flush(work, result);
    }
}

fn snapshots(disk: &MemoryDisk, dir: &str) -> Vec<i64> {
    let entries = disk.list(dir).unwrap_or_default();
    let offsets = entries
        .iter()
        .filter_map(|entry| SegmentFile::parse(&entry.name))
        .filter(|(_, kind)| *kind == SegmentFile::ProducerSnapshot);
    offsets.map(|(offset, _)| offset.0).collect()
}

#[test]
fn a_hundred_logs_share_two_syncs_and_change_four_things_each() {
    let disk = MemoryDisk::new();
    let mut logs = create(&disk, 100);
    for _ in 0..2 {
        logs.iter_mut().for_each(|log| append(log, 0));
        checkpoint_together(&mut logs, Log::begin_checkpoint);
    }
    logs.iter_mut().for_each(|log| append(log, 0));
    disk.inject(Injection::always(Operation::Sync, InjectedError::Io));
    disk.inject(Injection::always(Operation::SyncDir, InjectedError::Io).skip(2));
    let before = disk.operations();
    checkpoint_together(&mut logs, Log::begin_checkpoint);
    // A snapshot is created and written, one is removed, and the append times are written.
    assert_eq!(disk.operations() - before, 2 + 4 * 100);
    assert!(logs.iter().all(|it| it.checkpointed_offset() == Offset(3)));
    assert_eq!(snapshots(&disk, "t-99"), [2, 3]);
}

/// Cuts the power after `allowed` operations of a checkpoint that writes every kind of file.
/// Returns whether the checkpoint was complete.
fn crash_after(allowed: u64, crash: Crash) -> bool {
    let disk = MemoryDisk::new();
    let mut logs = create(&disk, 3);
    logs.iter_mut().for_each(|log| append(log, 0));
    checkpoint_together(&mut logs, Log::begin_checkpoint);
    logs.iter_mut().for_each(|log| append(log, 1));
    disk.halt_after(allowed);
    checkpoint_together(&mut logs, Log::begin_idle_checkpoint);
    let is_complete = !disk.halted();
    disk.crash(crash);
    for before in &logs {
        let context = format!("{} after {allowed} operations, {crash:?}", before.dir());
        let newest = snapshots(&disk, before.dir()).pop().unwrap();
        let epochs = format!("{}/{}", before.dir(), crate::checkpoint::LEADER_EPOCHS);
        let epochs = crate::disk::read_file(&disk, &epochs, 1 << 10).unwrap();
        let epochs = crate::checkpoint::parse_leader_epochs(&epochs).unwrap();
        assert!(epochs.len() as i64 >= newest, "{context}");
        let open = OpenLog {
            recovery_point: before.checkpointed_offset(),
            log_start_offset: Offset::ZERO,
            clean: false,
            synced: false,
        };
        let opened = Log::open(Arc::new(disk.clone()), before.dir(), config(), open, 2_000);
        let (log, report) = opened.unwrap();
        assert_eq!(report.lost_below_recovery_point, None, "{context}");
        assert!(log.log_end_offset().0 >= newest, "{context}");
        assert!(!is_complete || newest == 2, "{context}");
        let times = log.timeline().append_times(&[0, 1].map(Offset)).unwrap();
        assert_eq!(times[0], Some(1_000), "{context}");
        let may_be_lost = !is_complete && times[1].is_none();
        assert!(may_be_lost || times[1] == Some(1_001), "{context}");
    }
    is_complete
}

#[test]
fn at_every_crash_point_a_snapshot_implies_its_records_and_epochs() {
    let seeded = (0..12).map(|seed| Crash::PowerLoss { seed });
    for crash in seeded.chain([Crash::Process, Crash::PowerLossOfAllUnsynced]) {
        let points = (0..).take_while(|allowed| !crash_after(*allowed, crash));
        assert!(points.count() > 20);
    }
}

#[test]
fn after_a_failed_shared_sync_each_log_syncs_itself_and_fails_alone() {
    let disk = MemoryDisk::new();
    let mut logs = create(&disk, 3);
    logs.iter_mut().for_each(|log| append(log, 0));
    disk.inject(Injection::once(Operation::SyncDir, InjectedError::Io));
    disk.inject(Injection::always(Operation::Sync, InjectedError::Io).on("t-1/"));
    checkpoint_together(&mut logs, Log::begin_checkpoint);
    let state = |log: &Log| (log.poisoned(), log.checkpointed_offset().0);
    let states: Vec<_> = logs.iter().map(state).collect();
    assert_eq!(states, [(false, 1), (true, 0), (false, 1)]);
    assert!(snapshots(&disk, "t-1").is_empty());
}

#[test]
fn a_truncation_removes_the_snapshot_of_a_checkpoint_that_has_not_finished() {
    let disk = MemoryDisk::new();
    let mut log = create(&disk, 1).remove(0);
    (0..3).for_each(|_| append(&mut log, 0));
    let work = log.begin_checkpoint();
    let result = work.run();
    assert_eq!(snapshots(&disk, "t-0"), [3]);
    log.truncate_to(Offset(1)).unwrap();
    log.finish_flush(work, result);
    assert_eq!(log.checkpointed_offset(), Offset::ZERO);
    disk.crash(Crash::PowerLossOfAllUnsynced);
    assert!(snapshots(&disk, "t-0").is_empty());
}

#[test]
fn a_checkpoint_writes_nothing_after_a_later_one_or_for_a_dropped_log() {
    let disk = MemoryDisk::new();
    let mut logs = create(&disk, 2);
    logs.iter_mut().for_each(|log| append(log, 0));
    let works: Vec<FlushWork> = logs.iter().map(Log::begin_checkpoint).collect();
    append(&mut logs[0], 1);
    logs[0].sync_everything().unwrap();
    logs.truncate(1);
    FlushWork::run_together(&Vec::from_iter(&works));
    assert!(works.iter().all(FlushWork::was_superseded));
    assert_eq!(snapshots(&disk, "t-0"), [2]);
    assert!(snapshots(&disk, "t-1").is_empty());
}
