//! Tests of logs whose first records only the tier has, with a crash at every step of a change.

use std::ops::Range;
use std::sync::Arc;

use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::{LeaderEpoch, ProducerId, TopicId};

use super::*;
use crate::checkpoint::read_leader_epochs;
use crate::disk::memory::Crash;
use crate::disk::{Disk, MemoryDisk, RecordData, remove_if_exists};
use crate::log::inspect::{Expected, PartitionCheck, Severity, check_partition};
use crate::log::repair::{OnDamage, RepairOptions, repair};
use crate::log::{AppendAt, LogConfig, OpenLog, Origin};

const DIR: &str = "t-0";

struct Replica {
    disk: MemoryDisk,
    log: Log,
}

fn config() -> LogConfig {
    LogConfig {
        has_tier: true,
        keeps_history: true,
        ..LogConfig::default()
    }
}

impl Replica {
    /// Returns a synced log with sealed segments of ten records each, up to `end`.
    fn filled(end: i64) -> Replica {
        let disk = MemoryDisk::new();
        let log = Log::create(Arc::new(disk.clone()), DIR, TopicId::ZERO, config()).unwrap();
        let mut replica = Replica { disk, log };
        replica.fill(end);
        replica
    }

    /// Returns a log that ends at 50, and whose records below 30 only the tier has.
    fn released() -> Replica {
        let mut replica = Replica::filled(50);
        replica.release(30).unwrap();
        replica
    }

    /// Appends up to `end`. Segment n has leader epoch n and producer n, and each record's
    /// timestamp is its offset.
    fn fill(&mut self, end: i64) {
        for offset in self.log.log_end_offset.0..end {
            let (segment, sequence) = (offset / 10, (offset % 10) as i32);
            let mut batch = BatchBuilder::new().producer(ProducerId(segment), 0, sequence);
            batch.append(offset, None, Some(b"value"), &[]);
            let at = AppendAt {
                leader_epoch: LeaderEpoch(segment as i32),
                now_ms: offset,
                origin: Origin::Client,
            };
            self.log.append(batch.build().unwrap(), &at).unwrap();
            if sequence == 9 {
                self.log.seal_active_segment(offset).unwrap();
            }
        }
        self.log.sync_everything().unwrap();
    }

    fn release(&mut self, end: i64) -> Result<(), LogError> {
        self.log.timeline().write_local_start(Offset(end))?;
        self.log.advance_local_start(Offset(end));
        let old = self.log.delete_segments_below_log_start()?;
        old.remove().at_path(DIR)
    }

    /// Reopens the log with checkpoint files that know nothing of it yet.
    fn crash(&mut self, crash: Crash) {
        self.disk.crash(crash);
        self.reopen(Offset::ZERO, false);
    }

    fn reopen(&mut self, log_start_offset: Offset, clean: bool) {
        let open = OpenLog {
            recovery_point: Offset::ZERO,
            log_start_offset,
            clean,
            synced: false,
        };
        let disk = Arc::new(self.disk.clone());
        (self.log, _) = Log::open(disk, DIR, config(), open, 100).unwrap();
    }

    fn local(&self) -> Range<i64> {
        self.log.local_log_start_offset.0..self.log.log_end_offset.0
    }

    /// Asserts that the log starts at 0, has every local record, and knows the epochs and the
    /// producers of all records.
    #[track_caller]
    fn assert_whole(&self, case: &str) {
        let log = &self.log;
        assert_eq!(log.log_start_offset(), Offset::ZERO, "{case}");
        for offset in self.local() {
            let first = Log::first_batch_offset(&self.read(offset, 1));
            assert_eq!(first, Some(Offset(offset)), "{case}");
        }
        for offset in 0..log.log_end_offset.0 {
            let epoch = log.leader_epochs().epoch_of(Offset(offset));
            assert_eq!(epoch, Some(LeaderEpoch(offset as i32 / 10)), "{case}");
            let producer = log.producers().get(ProducerId(offset / 10));
            assert!(producer.is_some(), "{case}: offset {offset}");
        }
    }

    fn read(&self, offset: i64, max_bytes: u32) -> Vec<u8> {
        let end = self.log.log_end_offset;
        let read = self.log.read(Offset(offset), max_bytes, end, true).unwrap();
        let bytes = read.data.into_iter().map(|data| match data {
            RecordData::Bytes(bytes) => bytes,
            RecordData::File(range) => range.read().unwrap(),
        });
        bytes.collect::<Vec<_>>().concat()
    }

    fn check(&self) -> PartitionCheck {
        check_partition(&self.disk, DIR, Expected::default(), &mut |_| {}).unwrap()
    }
}

/// Interrupts `change` after each of its disk operations, with every kind of crash. `verify` gets
/// the recovered replica, and whether the change had returned.
fn at_every_crash_point(
    prepare: impl Fn() -> Replica,
    change: impl Fn(&mut Replica) -> Result<(), LogError>,
    verify: impl Fn(&mut Replica, bool, &str),
) {
    let torn = (0..8).map(|seed| Crash::PowerLoss { seed });
    for crash in torn.chain([Crash::Process, Crash::PowerLossOfAllUnsynced]) {
        for count in 0.. {
            let mut replica = prepare();
            replica.disk.halt_after(count);
            let is_done = change(&mut replica).is_ok() && !replica.disk.halted();
            replica.crash(crash);
            verify(&mut replica, is_done, &format!("{crash:?} after {count}"));
            if is_done {
                break;
            }
            assert!(count < 200, "the change fails without a crash");
        }
    }
}

fn boundary_at(local_start: i64) -> TierBoundary {
    let mut leader = Replica::filled(local_start + 10);
    leader.release(local_start).unwrap();
    leader.log.tier_boundary().unwrap().unwrap()
}

#[test]
fn a_release_moves_only_the_local_start_and_only_to_the_base_of_a_segment() {
    let mut replica = Replica::filled(50);
    assert_eq!(replica.log.tier_boundary().unwrap(), None);
    replica.log.advance_local_start(Offset(15));
    assert_eq!(replica.local(), 0..50);
    replica.release(30).unwrap();
    replica.log.advance_local_start(Offset(20));
    assert_eq!(replica.local(), 30..50);
    assert!(!replica.disk.exists("t-0/00000000000000000020.log").unwrap());
    assert!(replica.log.read(Offset(29), 1, Offset(50), true).is_err());
    replica.assert_whole("released");
    replica.reopen(Offset::ZERO, true);
    assert_eq!(replica.local(), 30..50);
    replica.assert_whole("reopened");
}

#[test]
fn the_log_start_rises_through_the_tier_into_the_local_segments() {
    let mut replica = Replica::released();
    for (start, local_start) in [(15, 30), (30, 30), (35, 35)] {
        replica.log.advance_log_start_offset(Offset(start)).unwrap();
        for _ in 0..2 {
            assert_eq!(replica.log.log_start_offset(), Offset(start));
            assert_eq!(replica.local(), local_start..50);
            let first = replica.log.leader_epochs().entries()[0];
            assert_eq!(first.start_offset, Offset(start));
            replica.reopen(Offset(start), false);
        }
    }
}

#[test]
fn records_that_a_crash_brings_back_have_their_leader_epochs() {
    for start in [15, 30, 35, 50] {
        let mut replica = Replica::released();
        let epochs = replica.log.leader_epochs().clone();
        for offset in [Offset(5), Offset(start)] {
            replica.log.advance_log_start_offset(offset).unwrap();
            replica.log.sync_everything().unwrap();
        }
        replica.crash(Crash::Process);
        assert_eq!(replica.log.log_start_offset(), Offset::ZERO, "{start}");
        assert_eq!(replica.log.leader_epochs(), &epochs, "{start}");
    }
}

#[test]
fn a_truncation_into_the_tier_keeps_the_epochs_of_records_that_a_crash_brings_back() {
    let mut replica = Replica::released();
    replica.log.advance_log_start_offset(Offset(15)).unwrap();
    replica.log.truncate_to(Offset(20)).unwrap();
    replica.crash(Crash::Process);
    assert_eq!(replica.local(), 20..20);
    let epochs = replica.log.leader_epochs();
    assert_eq!(epochs.epoch_of(Offset(5)), Some(LeaderEpoch(0)));
    assert_eq!(epochs.epoch_of(Offset(12)), Some(LeaderEpoch(1)));
}

#[test]
fn the_file_keeps_one_epoch_before_a_checkpointed_start_across_restarts() {
    for (start, epochs_in_file) in [(15, 4), (30, 3), (35, 2), (50, 1)] {
        let mut replica = Replica::released();
        replica.log.advance_log_start_offset(Offset(start)).unwrap();
        replica.log.note_saved_start(Offset(start));
        for clean in [true, true, false] {
            replica.log.sync_everything().unwrap();
            let file = read_leader_epochs(&replica.disk, &format!("{DIR}/{LEADER_EPOCHS}"));
            assert_eq!(file.unwrap().unwrap().len(), epochs_in_file, "{start}");
            let open = OpenLog {
                recovery_point: Offset(50),
                log_start_offset: Offset(start),
                clean,
                synced: false,
            };
            let disk = Arc::new(replica.disk.clone());
            (replica.log, _) = Log::open(disk, DIR, config(), open, 100).unwrap();
            let expected = LeaderEpoch((start as i32 - 1) / 10);
            assert_eq!(replica.log.epoch_before_start(), Some(expected), "{start}");
            let epochs = replica.log.leader_epochs();
            assert_eq!(epochs.epoch_of(Offset(start - 1)), None, "{start}");
        }
    }
}

#[test]
fn segments_exceed_a_limit_by_size_or_age_but_never_past_the_upper_offset() {
    let mut replica = Replica::filled(50);
    let segment_bytes = replica.log.size_bytes() / 5;
    let table = [
        (None, None, 50, 0),
        (None, Some(2 * segment_bytes), 50, 30),
        (None, Some(2 * segment_bytes + 1), 50, 20),
        (None, Some(0), 25, 20),
        (Some(81), None, 50, 10),
        (Some(80), None, 50, 20),
        (Some(0), None, 50, 50),
    ];
    for (max_age_ms, max_bytes, upper, expected) in table {
        let limits = Retention {
            max_age_ms,
            max_bytes,
        };
        let end = replica.log.exceeding(&limits, Offset(upper), 100).unwrap();
        assert_eq!(end, Offset(expected), "{limits:?}");
    }
    let size = replica.log.size_from(Offset(25));
    assert_eq!(size.at_least_bytes, 2 * segment_bytes);
    assert_eq!(size.about_bytes, 2 * segment_bytes + segment_bytes / 2);
    assert_eq!(replica.log.segment_start(Offset(25)), Offset(20));
}

#[test]
fn a_crash_during_a_release_loses_nothing() {
    at_every_crash_point(
        || Replica::filled(50),
        |replica| replica.release(30),
        |replica, is_done, case| {
            let local = replica.local();
            assert!(local == (30..50) || !is_done && local == (0..50), "{case}");
            replica.assert_whole(case);
        },
    );
}

#[test]
fn a_crash_during_a_restart_at_a_boundary_leaves_a_prefix_of_the_log() {
    let boundary = boundary_at(80);
    let followers: [fn() -> Replica; 2] = [|| Replica::filled(0), Replica::released];
    for follower in followers {
        at_every_crash_point(
            follower,
            |replica| replica.log.restart_at_boundary(boundary.clone()),
            |replica, is_done, case| {
                let local = replica.local();
                if is_done || local.end > 50 {
                    assert_eq!(local, 80..80, "{case}");
                    replica.assert_whole(case);
                    replica.fill(85);
                    replica.crash(Crash::PowerLossOfAllUnsynced);
                    assert_eq!(replica.local(), 80..85, "{case}");
                    replica.assert_whole(case);
                }
                assert_eq!(replica.log.log_start_offset(), Offset::ZERO, "{case}");
            },
        );
    }
}

#[test]
fn records_below_a_former_local_start_survive_a_crash() {
    let changes: [fn(&mut Log); 2] = [
        |log| log.restart_at_boundary(boundary_at(10)).unwrap(),
        |log| log.truncate_to(Offset(10)).unwrap(),
    ];
    for change in changes {
        let mut replica = Replica::released();
        change(&mut replica.log);
        assert_eq!(replica.log.log_start_offset(), Offset::ZERO);
        replica.fill(15);
        replica.crash(Crash::PowerLossOfAllUnsynced);
        assert_eq!(replica.local(), 10..15);
        let epoch = replica.log.leader_epochs().epoch_of(Offset(5));
        assert_eq!(epoch, Some(LeaderEpoch(0)));
    }

    let mut replica = Replica::released();
    let log = &mut replica.log;
    log.truncate_fully_and_start_at(Offset::ZERO).unwrap();
    replica.fill(15);
    replica.crash(Crash::PowerLossOfAllUnsynced);
    assert_eq!(replica.local(), 0..15);
}

#[test]
fn a_damaged_local_start_file_loses_nothing() {
    let mut replica = Replica::released();
    replica.disk.corrupt("t-0/local-start", 3, b"xx").unwrap();
    replica.crash(Crash::Process);
    assert_eq!(replica.local(), 30..50);
    replica.assert_whole("damaged");
}

#[test]
fn a_copy_in_another_directory_keeps_both_starts_across_a_crash() {
    let original = Replica::released();
    let disk = MemoryDisk::new();
    let log = Log::begin_copy(&original.log, Arc::new(disk.clone()), DIR, Offset(30)).unwrap();
    let mut copy = Replica { disk, log };
    while copy.local().end < 50 {
        let bytes = original.read(copy.local().end, u32::MAX);
        copy.log.append_copies(&bytes, 100).unwrap();
    }
    copy.log.take_over_from(&original.log, 100).unwrap();
    copy.log.complete_copy().unwrap();
    copy.assert_whole("copied");
    copy.crash(Crash::PowerLossOfAllUnsynced);
    assert_eq!(copy.local(), 30..50);
    assert_eq!(copy.log.log_start_offset(), Offset::ZERO);
    assert_eq!(copy.log.leader_epochs(), original.log.leader_epochs());
}

#[test]
fn a_check_accepts_released_segments_that_a_power_cut_has_brought_back() {
    let replica = Replica::filled(50);
    let gone = "t-0/00000000000000000010.log";
    remove_if_exists(&replica.disk, gone).unwrap();
    let is_damaged = || replica.check().severity() == Some(Severity::Damage);
    assert!(is_damaged());
    replica
        .log
        .timeline()
        .write_local_start(Offset(30))
        .unwrap();
    assert!(!is_damaged(), "{:?}", replica.check().findings);
    assert_eq!(replica.check().start_offset, Offset(30));
}

#[test]
fn a_repair_keeps_the_epochs_of_the_records_in_the_tier() {
    let mut replica = Replica::released();
    let check = replica.check();
    assert!(check.severity() <= Some(Severity::Note), "{check:?}");
    let options = RepairOptions {
        on_damage: OnDamage::Refuse,
        index_interval_bytes: 4096,
        dry_run: false,
        seal: true,
    };
    repair(&replica.disk, DIR, Expected::default(), &check, options).unwrap();
    replica.crash(Crash::Process);
    replica.assert_whole("repaired");
}

#[test]
fn a_state_reader_keeps_no_segment_that_the_tier_has() {
    let mut replica = Replica::filled(50);
    replica.log.pin(Offset::ZERO, i64::MAX);
    replica.release(30).unwrap();
    assert_eq!(replica.log.readable_from(), Offset(30));
    assert_eq!(replica.log.kept(Offset(50), 0).readable_from, Offset::ZERO);
}
