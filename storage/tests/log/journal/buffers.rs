//! The memory from which the journal takes its batches: what is kept, and when it is dropped.

use ottla_storage::journal::{APPEND_BYTES_MAX, FlushTiming};

use super::*;

impl Directory {
    fn buffered_bytes(&self) -> usize {
        self.journaling.journal.buffered_bytes()
    }

    fn configure(&mut self, index: usize, change: impl FnOnce(&mut LogConfig)) {
        let mut config = LogConfig::default();
        change(&mut config);
        self.logs[index].set_config(config);
    }

    fn finish(&mut self, index: usize, work: FlushWork) -> io::Result<()> {
        work.run()?;
        self.logs[index].finish_flush(work, Ok(()));
        Ok(())
    }
}

#[test]
fn the_journal_reads_nothing_back_on_a_leader_or_a_follower() {
    for origin in [Origin::Client, Origin::Replica] {
        let mut directory = Directory::new(20, LARGE);
        directory.round().unwrap();
        let at = AppendAt {
            leader_epoch: LeaderEpoch(0),
            now_ms: 1,
            origin,
        };
        let reads = directory.disk.waiting_reads();
        directory.disk.set_resident(false);
        for log in &mut directory.logs {
            let build = |offset| {
                let mut builder = BatchBuilder::new();
                builder.append(1, None, Some(b"value"), &[]);
                let mut batch = builder.build().unwrap();
                // A client's batch must have the base offset 0.
                let offset = if origin == Origin::Replica { offset } else { 0 };
                batch.stamp(Offset(offset), LeaderEpoch(0));
                batch
            };
            let mut batches: Vec<_> = (1..4).map(build).collect();
            log.write_ahead(&mut batches, &at);
            for batch in batches {
                log.append(batch, &at).unwrap();
            }
        }
        assert!(directory.buffered_bytes() > 0);
        assert_eq!(directory.flush().unwrap(), 20);
        assert_eq!(directory.disk.waiting_reads(), reads, "{origin:?}");
        assert_eq!(directory.buffered_bytes(), 0);
        directory.disk.set_resident(true);
        directory.written = directory.logs.iter().map(read_all).collect();
        directory.acknowledged = directory.written.iter().map(Vec::len).collect();
        directory.survives(Crash::PowerLossOfAllUnsynced, "from memory");
    }
}

#[test]
fn a_batch_that_is_appended_during_a_commit_goes_into_the_next_one() {
    let mut directory = Directory::new(1, LARGE);
    directory.append(0, b"first").unwrap();
    let mut work = directory.logs[0].begin_journal_flush(u32::MAX).unwrap();
    directory.append(0, b"second").unwrap();
    FlushWork::commit(&directory.journaling.journal, &mut [&mut work]).unwrap();
    assert!(work.is_journaled());
    directory.logs[0].finish_flush(work, Ok(()));
    assert_eq!(directory.flush().unwrap(), 1);
    directory.survives(Crash::PowerLossOfAllUnsynced, "two commits");
}

#[test]
fn a_log_that_the_budget_has_no_room_for_syncs_its_own_segment() {
    let mut directory = Directory::new(4, LARGE);
    directory.journaling.journal.set_buffers_max_bytes(2_500);
    (0..4).for_each(|index| directory.append(index, &[1; 1_000]).unwrap());
    assert!(directory.buffered_bytes() <= 2_500);
    assert_eq!(directory.flush().unwrap(), 2);
    directory.append(3, &[2; 1_000]).unwrap();
    assert_eq!(directory.flush().unwrap(), 1, "there is room again");
    directory.survives(Crash::PowerLossOfAllUnsynced, "over the budget");
}

#[test]
fn logs_with_delayed_flushes_leave_half_of_the_budget_to_the_others() {
    let mut directory = Directory::new(4, LARGE);
    directory.journaling.journal.set_buffers_max_bytes(2_500);
    for index in 0..3 {
        directory.configure(index, |config| config.flush_timing = FlushTiming::Delayed);
    }
    (0..4).for_each(|index| directory.append(index, &[1; 1_000]).unwrap());
    let is_kept = |log: &Log| log.begin_journal_flush(u32::MAX).is_some();
    let kept: Vec<bool> = directory.logs.iter().map(is_kept).collect();
    assert_eq!(kept, [true, false, false, true]);
}

#[test]
fn nothing_is_kept_of_batches_that_the_journal_will_not_take() {
    let mut directory = Directory::new(3, LARGE);
    directory.configure(0, |config| config.flush_timing = FlushTiming::Never);
    directory.append(0, b"never flushed").unwrap();
    assert_eq!(directory.buffered_bytes(), 0);

    let large = vec![1; APPEND_BYTES_MAX as usize];
    for value in [&b"before"[..], &large[..], &b"after"[..]] {
        directory.append(1, value).unwrap();
    }
    assert_eq!(directory.buffered_bytes(), 0);

    directory.journaling.journal.set_size_bytes(0);
    directory.append(2, b"without a journal").unwrap();
    assert_eq!(directory.buffered_bytes(), 0);

    directory.journaling.journal.set_size_bytes(LARGE);
    assert_eq!(directory.flush().unwrap(), 0);
    assert_eq!(directory.round().unwrap(), 2);
    directory.survives(Crash::PowerLossOfAllUnsynced, "not kept");
}

#[test]
fn a_truncation_a_roll_a_sync_a_failure_and_a_deletion_drop_the_batches() {
    let endings: [fn(&mut Directory); 7] = [
        |directory| directory.logs[0].truncate_to(Offset(1)).unwrap(),
        |directory| {
            let log = &mut directory.logs[0];
            log.truncate_fully_and_start_at(Offset(9)).unwrap();
        },
        |directory| {
            directory.configure(0, |config| config.segment_size_bytes = 100);
            directory.append(0, b"in the next segment").unwrap();
        },
        |directory| {
            let work = directory.logs[0].begin_checkpoint();
            directory.finish(0, work).unwrap();
        },
        |directory| {
            let work = directory.logs[0].begin_flush();
            directory.logs[0].finish_flush(work, Err(io::Error::other("the sync failed")));
        },
        |directory| directory.logs[0].leave_journal().unwrap(),
        |directory| directory.logs.clear(),
    ];
    for (number, end) in endings.into_iter().enumerate() {
        let mut directory = Directory::new(1, LARGE);
        directory.round().unwrap();
        directory.append(0, b"waits").unwrap();
        assert!(directory.buffered_bytes() > 0);
        end(&mut directory);
        assert_eq!(directory.buffered_bytes(), 0, "ending {number}");
    }
}

#[test]
fn the_journal_gets_the_batch_that_replaced_a_truncated_one_of_the_same_size() {
    let mut directory = Directory::new(1, LARGE);
    directory.append(0, b"cut off").unwrap();
    directory.logs[0].truncate_to(Offset(0)).unwrap();
    directory.append(0, b"instead").unwrap();
    assert_eq!(directory.flush().unwrap(), 1);
    directory.survives(Crash::PowerLossOfAllUnsynced, "replaced");
}

/// The first sync makes a part of the buffer durable, and the second one begins without a buffer.
#[test]
fn a_crash_anywhere_between_syncs_of_the_segment_and_commits_loses_nothing() {
    fn story(directory: &mut Directory) -> io::Result<()> {
        for len_bytes in [100, 5_000] {
            directory.append(0, &vec![3; len_bytes])?;
            let work = directory.logs[0].begin_flush();
            directory.append(0, b"during the sync")?;
            directory.finish(0, work)?;
            assert!(directory.flush()? == 1 || directory.disk.halted());
        }
        Ok(())
    }
    let new = || {
        let directory = Directory::new(1, LARGE);
        directory.journaling.journal.set_buffers_max_bytes(2_000);
        directory
    };
    at_every_crash_point(new, story);
}
