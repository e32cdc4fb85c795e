//! Tests of a log's writers: a comparison with a model at every crash point, and scenarios.

use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::{LeaderEpoch, TopicId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::writers_file::PAGE_BYTES;
use super::*;
use crate::disk::memory::Crash;
use crate::disk::{Disk, MemoryDisk};
use crate::log::{AppendAt, LogConfig, OpenLog, Origin};

type Known = Option<Arc<Writer>>;

struct Story {
    disk: MemoryDisk,
    log: Log,
    now_ms: i64,
    /// The writer of each offset.
    model: Vec<Known>,
}

fn config() -> LogConfig {
    LogConfig {
        keeps_history: true,
        ..LogConfig::default()
    }
}

fn writer(client_id: &str) -> Known {
    Writer::new("User:alice", client_id)
}

impl Story {
    fn new() -> Story {
        let disk = MemoryDisk::new();
        Story {
            log: Log::create(Arc::new(disk.clone()), "t-0", TopicId::ZERO, config()).unwrap(),
            disk,
            now_ms: 1_000,
            model: Vec::new(),
        }
    }

    /// Returns `None` if the disk has failed.
    fn put(&mut self, writer: Known) -> Option<()> {
        let mut batch = BatchBuilder::new();
        batch.append(5, Some(b"key"), Some(b"value"), &[]);
        self.now_ms += 1;
        let at = AppendAt {
            leader_epoch: LeaderEpoch(0),
            now_ms: self.now_ms,
            origin: Origin::Coordinator,
        };
        let from = self.log.log_end_offset();
        self.model.truncate(from.0 as usize);
        self.model.push(writer.clone());
        self.log.append(batch.build().unwrap(), &at).ok()?;
        if let Some(writer) = &writer {
            self.log.note_writer(from, writer);
        }
        Some(())
    }

    fn write(&self) {
        self.log.timeline().write().unwrap();
    }

    fn restart(&mut self, crash: Crash) {
        self.disk.crash(crash);
        let open = OpenLog {
            recovery_point: Offset::ZERO,
            log_start_offset: Offset::ZERO,
            clean: false,
            synced: false,
        };
        let disk = Arc::new(self.disk.clone());
        (self.log, _) = Log::open(disk, "t-0", config(), open, self.now_ms).unwrap();
    }

    fn known(&self) -> Vec<Known> {
        let offsets = Vec::from_iter((0..self.log.log_end_offset().0).map(Offset));
        self.log.timeline().writers(&offsets).unwrap()
    }

    fn assert_right_or_unknown(&self, context: &str) {
        for (offset, known) in self.known().into_iter().enumerate() {
            let is_right = known.is_none() || known == self.model[offset];
            assert!(is_right, "{context}: offset {offset} has {known:?}");
        }
    }

    fn len_bytes(&self) -> u64 {
        let files = NAMES.map(|name| self.disk.open(&format!("t-0/{name}")));
        let existing = files.into_iter().flatten();
        existing.map(|file| file.len_bytes().unwrap()).sum()
    }

    /// Runs random steps until the disk fails. The long names fill several pages.
    fn run(&mut self, rng: &mut StdRng, expires: bool) -> Option<()> {
        for _ in 0..30 {
            let timeline = Arc::clone(self.log.timeline());
            match rng.random_range(0..10) {
                0..4 => {
                    for _ in 0..rng.random_range(1..40) {
                        let number = rng.random_range(0..60);
                        self.put(writer(&format!("{number:500}")).filter(|_| number > 5))?;
                    }
                }
                4..6 => timeline.write().ok()?,
                6 => self.log.sync_everything().ok()?,
                7 => timeline.sync().ok()?,
                8 => {
                    let end = self.log.log_end_offset().0 - rng.random_range(0..50);
                    self.log.truncate_to(Offset(end.max(0))).ok()?;
                }
                _ => {
                    let age_ms = if expires { 20 } else { self.now_ms };
                    timeline.expire_writers(self.now_ms - age_ms).ok()?;
                }
            }
        }
        Some(())
    }
}

#[test]
fn writers_survive_truncations_and_a_clean_restart() {
    for seed in 0..30 {
        let mut story = Story::new();
        let rng = &mut StdRng::seed_from_u64(seed);
        for _ in 0..3 {
            story.run(rng, false).unwrap();
            let end = story.log.log_end_offset().0 as usize;
            assert!(story.known() == story.model[..end], "seed {seed}");
            story.log.close().unwrap();
            story.restart(Crash::PowerLossOfAllUnsynced);
            assert!(story.known() == story.model[..end], "seed {seed}");
        }
    }
}

#[test]
fn a_writer_is_right_or_unknown_after_a_crash_at_any_point() {
    for seed in 0..4 {
        for point in 0.. {
            let mut story = Story::new();
            let rng = &mut StdRng::seed_from_u64(seed);
            story.disk.halt_after(point);
            let _ = story.run(rng, true);
            if !story.disk.halted() {
                assert!(point > 100);
                break;
            }
            let context = format!("seed {seed}, point {point}");
            story.restart(match point % 3 {
                0 => Crash::Process,
                _ => Crash::PowerLoss { seed: point },
            });
            story.assert_right_or_unknown(&context);
            // Other records take the lost offsets, and must not get the earlier names.
            (0..60).for_each(|_| story.put(None).unwrap());
            story.log.sync_everything().unwrap();
            story.restart(Crash::PowerLoss { seed: point + 1 });
            story.assert_right_or_unknown(&context);
        }
    }
}

#[test]
fn a_log_without_writers_has_no_file_and_no_memory_for_them() {
    let mut story = Story::new();
    story.put(None).unwrap();
    story.log.close().unwrap();
    story.restart(Crash::Process);
    let exists = |name| story.disk.exists(&format!("t-0/{name}")).unwrap();
    assert_eq!(NAMES.map(exists), [false, false]);
    assert!(story.log.timeline().memory.lock().writers.is_none());
}

#[test]
fn alternating_writers_take_a_few_bytes_and_leave_with_the_window() {
    let mut story = Story::new();
    let window_ms = 2_000;
    for offset in 0..20_000 {
        story.put(writer(["even", "odd"][offset % 2])).unwrap();
        if offset % 100 == 99 {
            story.write();
            let oldest_ms = story.now_ms - window_ms;
            story.log.timeline().expire_writers(oldest_ms).unwrap();
            assert!(story.len_bytes() < 2 * 4 * window_ms as u64);
        }
    }
    let known = story.known();
    assert!(known[18_000..] == story.model[18_000..]);
    assert!(known[..15_000].iter().all(Option::is_none));
    story.log.timeline().expire_writers(story.now_ms).unwrap();
    assert_eq!(story.len_bytes(), 0);
    assert!(story.known().iter().all(Option::is_none));
}

#[test]
fn random_client_ids_hide_new_writers_only_until_the_next_write() {
    let mut story = Story::new();
    story.put(writer("shop")).unwrap();
    (0..2_000).for_each(|number| story.put(writer(&number.to_string())).unwrap());
    story.put(writer("shop")).unwrap();
    story.write();
    story.put(writer("late")).unwrap();
    let known = story.known();
    assert_eq!(known.iter().flatten().count(), UNWRITTEN_WRITERS_MAX + 2);
    assert_eq!(known[2_001..], [writer("shop"), writer("late")]);
    story.assert_right_or_unknown("after the limit");
}

#[test]
fn damage_loses_only_the_rest_of_its_page() {
    let mut story = Story::new();
    for number in 0..200 {
        story.put(writer(&format!("{number:500}"))).unwrap();
        story.write();
    }
    let last_page = story.len_bytes() / PAGE_BYTES;
    for page in [2, last_page] {
        let position = page * PAGE_BYTES + 9;
        story.disk.corrupt("t-0/writers", position, b"!").unwrap();
    }
    story.put(writer("late")).unwrap();
    story.write();
    story.restart(Crash::Process);
    story.assert_right_or_unknown("after damage");
    let known = story.known();
    let unknown = known.iter().filter(|it| it.is_none()).count();
    assert!((31..=60).contains(&unknown), "{unknown}");
    assert_eq!(known[200], writer("late"));
}

#[test]
fn a_copy_takes_the_writers_of_the_batches_that_it_has() {
    let (mut leader, mut copy) = (Story::new(), Story::new());
    for number in 0..300 {
        leader.put(writer(&format!("{:500}", number / 2))).unwrap();
    }
    leader.write();
    leader.log.timeline().release();
    let offsets = Offset(0)..Offset(300);
    let timeline = leader.log.timeline();
    assert_eq!(timeline.replica_metadata_resident(&offsets), None);
    (0..201).for_each(|_| copy.put(None).unwrap());
    copy.log.inherit(&timeline.replica_metadata(&offsets));
    copy.put(None).unwrap();
    assert!(copy.known()[..201] == leader.model[..201]);
    assert_eq!(copy.known()[201], None);
}
