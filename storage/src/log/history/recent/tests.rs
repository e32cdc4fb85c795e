//! Tests of what the directory's append times restore after a crash, and of when they are removed.

use ottla_protocol::batch::BatchBuilder;

use super::*;
use crate::disk::MemoryDisk;
use crate::disk::memory::Crash;
use crate::log::{AppendAt, LogConfig, OpenLog, Origin};

struct Dir {
    disk: MemoryDisk,
    recent: RecentTimes,
    logs: Vec<Log>,
}

impl Dir {
    /// Opens three logs as a startup does.
    fn open(disk: &MemoryDisk) -> Dir {
        let recent = RecentTimes::new(Arc::new(disk.clone()));
        recent.load().unwrap();
        let open_log = |index: i32| {
            let config = LogConfig {
                keeps_history: true,
                ..LogConfig::default()
            };
            let open = OpenLog {
                recovery_point: Offset::ZERO,
                log_start_offset: Offset::ZERO,
                clean: false,
                synced: false,
            };
            let dir = format!("t-{index}");
            let (log, _) = Log::open(Arc::new(disk.clone()), &dir, config, open, 0).unwrap();
            recent.restore(&log, index);
            log
        };
        let logs = (0..3).map(open_log).collect();
        recent.start();
        Dir {
            disk: disk.clone(),
            recent,
            logs,
        }
    }

    /// Returns a directory whose logs have a record of each of the times 10, 20 and 30. Only the
    /// first time is in their own files.
    fn written() -> Dir {
        let mut dir = Dir::open(&MemoryDisk::new());
        for time_ms in [10, 20, 30] {
            dir.append(0, time_ms);
            dir.write_times();
        }
        dir
    }

    fn append(&mut self, epoch: i32, now_ms: i64) {
        for log in &mut self.logs {
            let mut batch = BatchBuilder::new();
            batch.append(5, None, Some(b"value"), &[]);
            let at = AppendAt {
                leader_epoch: LeaderEpoch(epoch),
                now_ms,
                origin: Origin::Coordinator,
            };
            log.append(batch.build().unwrap(), &at).unwrap();
            log.flush_now().unwrap();
        }
    }

    /// Returns the number of changes to the disk.
    fn write_times(&self) -> u64 {
        let before = self.disk.operations();
        let mut new = NewTimes::default();
        for (index, log) in (0..).zip(&self.logs) {
            if !log.collect_times(index, &mut new) {
                log.timeline().write().unwrap();
            }
        }
        self.recent.append(new).unwrap();
        self.disk.operations() - before
    }

    fn restart(self, crash: Crash) -> Dir {
        self.disk.crash(crash);
        Dir::open(&self.disk)
    }

    fn times(&self, index: usize) -> Vec<Option<i64>> {
        let log = &self.logs[index];
        let offsets: Vec<_> = (0..log.log_end_offset().0).map(Offset).collect();
        log.timeline().append_times(&offsets).unwrap()
    }
}

#[test]
fn one_write_keeps_the_times_of_all_logs_through_several_kills() {
    let mut dir = Dir::written();
    dir.append(0, 40);
    assert_eq!(dir.write_times(), 1);
    assert_eq!(dir.write_times(), 0);
    dir.recent.rotate().unwrap();
    dir.append(1, 50);
    dir.write_times();
    for _ in 0..2 {
        dir = dir.restart(Crash::Process);
        for index in 0..3 {
            assert_eq!(dir.times(index), [10, 20, 30, 40, 50].map(Some));
        }
    }
}

#[test]
fn records_that_replace_truncated_ones_do_not_get_their_times() {
    let mut dir = Dir::written();
    for log in &mut dir.logs {
        log.truncate_to(Offset(2)).unwrap();
    }
    dir.append(1, 40);
    let dir = dir.restart(Crash::Process);
    assert_eq!(dir.times(0), [Some(10), Some(20), None]);
}

#[test]
fn a_truncation_keeps_the_times_of_an_entry_whose_last_epoch_it_removes() {
    let mut dir = Dir::written();
    dir.append(0, 40);
    dir.append(1, 50);
    dir.write_times();
    dir.logs[0].truncate_to(Offset(4)).unwrap();
    let dir = dir.restart(Crash::Process);
    assert_eq!(dir.times(0), [10, 20, 30, 40].map(Some));
}

#[test]
fn a_file_is_removed_only_after_its_times_are_synced() {
    for restarts in [false, true] {
        let mut dir = Dir::written();
        if restarts {
            dir = dir.restart(Crash::Process);
        }
        dir.recent.rotate().unwrap();
        assert!(dir.recent.has_files());
        dir.recent.rotate().unwrap();
        assert!(!dir.recent.has_files() && !dir.disk.exists(FILES[0]).unwrap());
        let dir = dir.restart(Crash::PowerLossOfAllUnsynced);
        assert_eq!(dir.times(2), [10, 20, 30].map(Some));
    }
}

#[test]
fn times_that_a_checkpoint_has_synced_cost_nothing_more() {
    let mut dir = Dir::written();
    for log in &mut dir.logs {
        log.sync_everything().unwrap();
    }
    let before = dir.disk.operations();
    dir.recent.close().unwrap();
    assert_eq!(dir.disk.operations() - before, 1, "only the removal");
}

#[test]
fn the_times_of_an_offline_log_stay_for_the_next_start() {
    let mut dir = Dir::written();
    dir.recent.freeze();
    dir.logs.pop();
    dir.recent.close().unwrap();
    let dir = dir.restart(Crash::Process);
    assert_eq!(dir.times(2), [10, 20, 30].map(Some));
}

#[test]
fn damage_loses_the_later_entries_and_does_not_stop_a_start() {
    let len_bytes = |dir: &Dir| dir.disk.open(FILES[0]).unwrap().len_bytes().unwrap();
    let all = len_bytes(&Dir::written());
    for position in 0..all {
        let dir = Dir::written();
        dir.disk.corrupt(FILES[0], position, &[0x7f]).unwrap();
        let dir = dir.restart(Crash::Process);
        let times = dir.times(2);
        assert_eq!(times[0], Some(10));
        assert!(position < all / 2 || times[1] == Some(20), "{position}");
        assert!(times[1].is_none_or(|it| it == 20) && times[2].is_none_or(|it| it == 30));
    }
}

#[test]
fn a_busy_log_writes_its_own_file_so_that_its_memory_is_bounded() {
    let mut dir = Dir::written();
    (100..300).for_each(|time_ms| dir.append(0, time_ms));
    assert_eq!(dir.write_times(), 3);
    dir.disk.remove(FILES[0]).unwrap();
    let dir = dir.restart(Crash::Process);
    assert!(dir.times(1).iter().all(Option::is_some));
}
