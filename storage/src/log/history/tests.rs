//! Tests of a log's append times and window: seeded comparisons with a model, and scenarios.

use std::cell::RefCell;

use ottla_protocol::batch::{BatchBuilder, RecordBatch, TimestampType};
use ottla_protocol::types::{LeaderEpoch, ProducerId, TopicId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::disk::memory::{Crash, InjectedError, Injection, Operation};
use crate::disk::{Disk, MemoryDisk};
use crate::log::compact::{CompactionLimits, CompactionPolicy, LogAccess, compact};
use crate::log::{AppendAt, LogConfig, Marker, OpenLog, Origin};

const TIMES: &str = "t-0/append-times";

struct Story {
    disk: MemoryDisk,
    log: Log,
    now_ms: i64,
}

impl LogAccess for RefCell<&mut Log> {
    fn with_log<T>(&self, f: impl FnOnce(&mut Log) -> T) -> Option<T> {
        Some(f(&mut self.borrow_mut()))
    }
}

fn config(keeps_history: bool) -> LogConfig {
    LogConfig {
        keeps_history,
        compacted: true,
        ..LogConfig::default()
    }
}

impl Story {
    fn new(config: LogConfig) -> Story {
        let disk = MemoryDisk::new();
        let log = Log::create(Arc::new(disk.clone()), "t-0", TopicId::ZERO, config).unwrap();
        Story {
            disk,
            log,
            now_ms: 1_000,
        }
    }

    fn append(&mut self, batch: RecordBatch) {
        let (leader_epoch, origin) = (LeaderEpoch(0), Origin::Coordinator);
        let at = AppendAt {
            leader_epoch,
            now_ms: self.now_ms,
            origin,
        };
        self.log.append(batch, &at).unwrap();
    }

    /// Appends a record one millisecond after the previous one.
    fn put(&mut self, key: i64, producer: Option<i64>) {
        let mut batch = BatchBuilder::new();
        if let Some(id) = producer {
            batch = batch.producer(ProducerId(id), 0, 0).transactional(true);
        }
        batch.append(5, Some(&key.to_be_bytes()), Some(b"value"), &[]);
        self.now_ms += 1;
        self.append(batch.build().unwrap());
    }

    fn commit(&mut self, producer: i64, stamp_ms: i64) {
        let marker = Marker {
            producer_id: ProducerId(producer),
            producer_epoch: 0,
            committed: true,
            coordinator_epoch: 0,
            stamp_ms: Some(stamp_ms),
        };
        self.now_ms += 1;
        self.append(marker.batch(self.now_ms).unwrap());
        self.log.high_watermark_advanced(self.log.log_end_offset);
    }

    fn restart(&mut self, crash: Crash) {
        self.disk.crash(crash);
        let open = OpenLog {
            recovery_point: self.log.checkpointed,
            log_start_offset: self.log.local_log_start_offset,
            clean: false,
            synced: false,
        };
        let disk = Arc::new(self.disk.clone());
        (self.log, _) = Log::open(disk, "t-0", config(true), open, self.now_ms).unwrap();
    }

    fn seal(&mut self) {
        self.log.seal_active_segment(self.now_ms).unwrap();
        self.log.sync_everything().unwrap();
    }

    fn compact(&mut self, end: i64) {
        let policy = CompactionPolicy {
            min_lag_ms: 0,
            max_lag_ms: i64::MAX,
        };
        let cleanable = self
            .log
            .cleanable(&policy, Offset(end), self.now_ms)
            .unwrap();
        let limits = CompactionLimits {
            map_memory_bytes: 1 << 20,
            map_load_factor: 0.9,
            io_buffer_bytes: 0,
            delete_retention_ms: 0,
            now_ms: self.now_ms,
            hash_key: (1, 2),
        };
        let log = RefCell::new(&mut self.log);
        compact(&log, &cleanable, limits, &mut |_| true, &mut drop).unwrap();
    }

    fn shrink(&self) {
        if let Some(work) = self.log.begin_shrinking() {
            work.run(&|| true).unwrap();
        }
    }

    fn history(&self) -> History {
        self.log.history(self.log.log_end_offset, self.now_ms)
    }

    fn window(&self) -> (i64, Option<i64>) {
        (self.history().window_offset.0, self.history().window_ms)
    }

    fn offsets(&self) -> Vec<i64> {
        let mut headers = self.log.headers(Offset::ZERO..self.log.log_end_offset);
        std::iter::from_fn(|| Some(headers.next().unwrap()?.base_offset.0)).collect()
    }

    fn times(&self, offsets: impl IntoIterator<Item = i64>) -> Vec<Option<i64>> {
        let offsets: Vec<_> = offsets.into_iter().map(Offset).collect();
        self.log.timeline().append_times(&offsets).unwrap()
    }

    fn reached(&self, time_ms: i64) -> Reached {
        let log = self.log.local_log_start_offset..self.log.log_end_offset;
        self.log.timeline().reached(time_ms, log).unwrap()
    }

    fn file_bytes(&self) -> u64 {
        self.disk.open(TIMES).unwrap().len_bytes().unwrap()
    }

    /// Checks the log against `all`, which has each offset's time and whether it must be known.
    fn check(&self, all: &[(i64, bool)], rng: &mut StdRng) {
        let (start, end) = (self.log.local_log_start_offset.0, self.log.log_end_offset.0);
        let times = self.times(start..end);
        for (time, (truth, is_owed)) in times.iter().zip(&all[start as usize..]) {
            assert!(*time == Some(*truth) || (time.is_none() && !is_owed));
        }
        for _ in 0..10 {
            let time_ms = rng.random_range(990..self.now_ms + 5);
            let truth = (all.partition_point(|one| one.0 <= time_ms) as i64).max(start);
            match self.reached(time_ms) {
                Reached::Exactly(offset) => assert_eq!(offset.0, truth),
                Reached::Within(gap) => {
                    assert!((gap.start.0..=gap.end.0).contains(&truth));
                    assert!(
                        self.times(gap.start.0..gap.end.0)
                            .iter()
                            .all(Option::is_none)
                    );
                }
            }
        }
        let copy = Timeline::new(Arc::new(MemoryDisk::new()), &Arc::from("copy"));
        let middle = Offset(rng.random_range(start..=end));
        for part in [Offset(start)..middle, middle..Offset(end)] {
            let sent = self.log.timeline().append_metadata(&part).encode();
            copy.memory
                .lock()
                .copied(&AppendTimeMetadata::decode(&sent).unwrap().spans, part.end);
        }
        let offsets: Vec<_> = (start..end).map(Offset).collect();
        assert_eq!(copy.append_times(&offsets).unwrap(), times);
    }
}

#[test]
fn a_time_is_right_or_unknown_and_only_a_crash_loses_any() {
    for seed in 0..20 {
        println!("seed {seed}");
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut story = Story::new(config(true));
        let (mut all, mut written, mut synced) = (Vec::new(), 0, 0);
        for _ in 0..60 {
            let some =
                rng.random_range(story.log.local_log_start_offset.0..=story.log.log_end_offset.0);
            match rng.random_range(0..14) {
                0..5 => (0..rng.random_range(1..600)).for_each(|_| {
                    story.now_ms += [-1, 0, 0, 300][rng.random_range(0..4)];
                    story.put(0, None);
                    all.push((story.now_ms, true));
                }),
                5..8 => {
                    if rng.random_bool(0.2) {
                        story
                            .disk
                            .inject(Injection::once(Operation::Write, InjectedError::NoSpace));
                    }
                    if story.log.timeline().write().is_ok() {
                        written = all.len();
                    }
                    story.disk.clear_injections();
                }
                8 => story.log.timeline().release(),
                9 => story.log.truncate_to(Offset(some)).unwrap(),
                10 | 11 => {
                    story.log.sync_everything().unwrap();
                    story.log.timeline().sync().unwrap();
                    (written, synced) = (all.len(), all.len());
                    if rng.random() {
                        story.log.advance_log_start_offset(Offset(some)).unwrap();
                        story.shrink();
                    }
                }
                kind => {
                    let seed = rng.random();
                    let (crash, kept) = match kind {
                        12 => (Crash::Process, written),
                        _ => (Crash::PowerLoss { seed }, synced),
                    };
                    all[kept..].iter_mut().for_each(|one| one.1 = false);
                    story.restart(crash);
                }
            }
            all.truncate(story.log.log_end_offset.0 as usize);
            (written, synced) = (written.min(all.len()), synced.min(all.len()));
            story.check(&all, rng);
        }
    }
}

#[test]
fn times_do_not_follow_a_clock_that_goes_back() {
    let mut story = Story::new(config(true));
    story.put(0, None);
    story.now_ms = 2_000;
    story.history();
    story.now_ms = 10;
    story.put(0, None);
    story.log.timeline().write().unwrap();
    story.restart(Crash::Process);
    story.put(0, None);
    assert_eq!(story.times(0..3), [1_001, 2_000, 2_000].map(Some));
}

#[test]
fn damage_costs_the_times_of_one_page_and_a_removed_file_those_that_it_held() {
    let mut story = Story::new(config(true));
    (0..5_000).for_each(|key| story.put(key, None));
    story.seal();
    let file = story.disk.open(TIMES).unwrap();
    file.write_at(4_200, &[std::io::IoSlice::new(b"damage")])
        .unwrap();
    story.restart(Crash::Process);
    let all: Vec<_> = (1_001..=6_000).map(|time_ms| (time_ms, false)).collect();
    story.check(&all, &mut StdRng::seed_from_u64(0));
    assert!((4_480..4_600).contains(&story.times(0..5_000).iter().flatten().count()));
    story.disk.remove(TIMES).unwrap();
    story.put(0, None);
    story.seal();
    story.restart(Crash::Process);
    assert_eq!(story.times([0, 4_999, 5_000]), [None, None, Some(6_001)]);
}

#[test]
fn any_bytes_are_refused_or_are_times_in_order() {
    let rng = &mut StdRng::seed_from_u64(1);
    let mut accepted = 0;
    for _ in 0..20_000 {
        let mut bytes = bytes::BytesMut::from(&AppendTimeMetadata::default().encode()[..]);
        for _ in 0..rng.random_range(0..8) {
            let number = [0, 1, 7, -3, i64::MAX, i64::MIN][rng.random_range(0..6)];
            ottla_protocol::wire::put_varlong(&mut bytes, number);
        }
        let at = rng.random_range(0..bytes.len());
        bytes[at] = rng.random();
        assert!(format::decode_page(&bytes).is_empty() && format::decode_bounds(&bytes).is_none());
        if let Some(append_metadata) = AppendTimeMetadata::decode(&bytes) {
            accepted += 1;
            assert!(
                append_metadata
                    .spans
                    .is_sorted_by(|a, b| a.end <= b.from && a.time_ms <= b.time_ms)
            );
            assert_eq!(
                AppendTimeMetadata::decode(&append_metadata.encode()),
                Some(append_metadata)
            );
        }
    }
    assert!(accepted > 1_000);
}

#[test]
fn the_file_shrinks_with_the_log_and_what_stays_keeps_its_time() {
    let mut story = Story::new(config(true));
    (0..20_000).for_each(|n| story.put(if n % 100 == 0 { n } else { 1 }, None));
    story.seal();
    assert!((40_000..43_000).contains(&story.file_bytes()));
    story.log.advance_log_start_offset(Offset(12_000)).unwrap();
    story.shrink();
    assert!((16_000..18_000).contains(&story.file_bytes()));
    story.compact(20_000);
    story.shrink();
    assert!(story.file_bytes() < 1_500);
    story.restart(Crash::PowerLossOfAllUnsynced);
    let left = (12_000..20_000).step_by(100).chain([19_999]);
    let times: Vec<_> = left.clone().map(|offset| Some(1_001 + offset)).collect();
    assert_eq!(story.times(left), times);
}

#[test]
fn a_record_supersedes_others_only_from_its_marker_on() {
    let timestamp_type = TimestampType::LogAppendTime;
    let mut story = Story::new(LogConfig {
        timestamp_type,
        ..config(true)
    });
    story.put(1, None);
    story.put(2, None);
    story.seal();
    story.compact(2);
    assert_eq!(story.window(), (0, None), "nothing was removed");
    story.put(1, None);
    story.put(2, Some(7));
    story.seal();
    story.put(3, None);
    story.commit(7, 1_000);
    assert_eq!(
        story.history().marker_skew_ms,
        Some(6),
        "it keeps its stamp"
    );
    story.compact(5);
    assert_eq!(
        (story.offsets(), story.window()),
        (vec![1, 2, 3, 4, 5], (4, Some(1_004)))
    );
    story.log.sync_everything().unwrap();
    story.compact(6);
    story.now_ms = 9_000;
    story.restart(Crash::PowerLossOfAllUnsynced);
    assert_eq!(
        (story.offsets(), story.window()),
        (vec![2, 3, 4, 5], (6, Some(1_006)))
    );
}

#[test]
fn a_marker_whose_time_is_lost_still_counts() {
    let mut story = Story::new(config(true));
    story.put(1, Some(7));
    story.log.timeline().write().unwrap();
    story.commit(7, 900);
    story.restart(Crash::Process);
    assert_eq!(
        (story.times([1]), story.history().marker_skew_ms),
        (vec![None], Some(101))
    );
}

#[test]
fn a_deletion_moves_the_window_to_its_moment_or_if_that_is_lost_to_a_later_one() {
    for (crash, window_ms) in [
        (Crash::Process, 2_000),
        (Crash::PowerLossOfAllUnsynced, 3_000),
    ] {
        let mut story = Story::new(config(true));
        (0..5).for_each(|key| story.put(key, None));
        story.seal();
        story.log.advance_log_start_offset(Offset(2)).unwrap();
        story.log.note_deletion(Offset(5), 2_000);
        story.log.timeline().write().unwrap();
        story.now_ms = 3_000;
        story.restart(crash);
        assert_eq!(story.window(), (5, Some(window_ms)));
    }
}

#[test]
fn the_end_of_a_logs_own_compaction_survives_a_crash_without_the_cleaner_checkpoint() {
    let mut story = Story::new(config(true));
    (0..4).for_each(|_| story.put(1, None));
    story.seal();
    story.compact(4);
    (0..4).for_each(|_| story.put(1, None));
    story.seal();
    let of_source = WindowBound {
        below: Offset(8),
        ..WindowBound::default()
    };
    let timeline = story.log.timeline();
    timeline.note_compaction(of_source, Offset::ZERO).unwrap();
    story.restart(Crash::Process);
    let history = story.history();
    assert_eq!(history.cleaned_to, Offset(4));
    assert_eq!(history.compacted_to, Offset(8));
}

#[test]
fn a_compaction_that_left_no_word_moves_the_window_to_the_next_start_once() {
    for cause in ["earlier release", "damaged", "removed"] {
        let mut story = Story::new(config(cause != "earlier release"));
        (0..3).for_each(|_| story.put(1, None));
        story.seal();
        story.compact(3);
        story.put(1, None);
        match cause {
            "damaged" => close_window(&story.disk, "t-0").unwrap(),
            "removed" => story.disk.remove("t-0/window-after-compaction").unwrap(),
            _ => {}
        }
        for now_ms in [5_000, 6_000] {
            story.now_ms = now_ms;
            story.restart(Crash::Process);
            if cause == "removed" {
                story.log.set_compacted_to(Offset(3));
            }
            assert_eq!(story.window(), (4, Some(5_000)), "{cause}");
            assert_eq!(story.reached(5_000), Reached::Exactly(Offset(4)));
            story.log.timeline().write().unwrap();
        }
    }
}

#[test]
fn a_compacted_log_whose_start_was_not_saved_does_not_pass_for_whole() {
    let mut story = Story::new(config(true));
    story.log.truncate_fully_and_start_at(Offset(400)).unwrap();
    story.put(1, None);
    (story.log.local_log_start_offset, story.log.checkpointed) = (Offset::ZERO, Offset::ZERO);
    story.restart(Crash::Process);
    assert_eq!(story.window(), (401, Some(1_001)));
}

/// A read from the tier adds its own spans to the metadata of an empty range.
#[test]
fn an_empty_range_within_a_span_has_no_append_times() {
    let mut story = Story::new(config(true));
    story.put(1, None);
    story.now_ms -= 1;
    story.put(2, None);
    let spans = |from, end| {
        let offsets = Offset(from)..Offset(end);
        story.log.timeline().append_metadata(&offsets).spans
    };
    assert_eq!((spans(1, 2)[0].from, spans(1, 2).len()), (Offset(0), 1));
    assert_eq!(spans(1, 1), []);
}
