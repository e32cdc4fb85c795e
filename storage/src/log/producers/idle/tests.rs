//! Tests with logs that keep only a few producers in memory: a retry must always be detected as a
//! duplicate.

use std::cell::RefCell;

use ottla_protocol::batch::{BatchBuilder, RecordBatch};
use ottla_protocol::types::TopicId;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::disk::memory::Crash;
use crate::disk::{MemoryDisk, read_file};
use crate::log::compact::{CompactionLimits, CompactionPolicy, LogAccess, compact};
use crate::log::tests::{bytes_of, client};
use crate::log::{AppendAt, Log, LogConfig, Marker, OpenLog, Origin};

const DIR: &str = "t-0";
const IN_MEMORY: usize = 4;

fn config() -> LogConfig {
    LogConfig {
        producer_count_max: IN_MEMORY,
        segment_size_bytes: 1_000,
        producer_id_expiration_ms: 1_000,
        ..LogConfig::default()
    }
}

fn batch(id: i64, sequence: usize) -> RecordBatch {
    let mut batch = BatchBuilder::new().producer(ProducerId(id), 0, sequence as i32);
    batch.append(0, Some(b"k"), Some(b"v"), &[]);
    batch.build().unwrap()
}

struct World {
    disk: MemoryDisk,
    log: Log,
    /// The producer of each offset.
    writers: Vec<i64>,
}

impl World {
    /// Producers 0 to `count` have written one batch each.
    fn with(count: i64) -> World {
        let disk = MemoryDisk::new();
        let log = Log::create(Arc::new(disk.clone()), DIR, TopicId::ZERO, config()).unwrap();
        let mut world = World {
            disk,
            log,
            writers: Vec::new(),
        };
        (0..count).for_each(|id| world.write(id).unwrap());
        world.log.sync_everything().unwrap();
        world
    }

    fn write(&mut self, id: i64) -> Option<()> {
        let sequence = self.writers.iter().filter(|writer| **writer == id).count();
        self.writers.push(id);
        let appended = self.log.append(batch(id, sequence), &client(0));
        assert!(appended.is_ok() || self.disk.halted(), "{appended:?}");
        assert!(!appended.ok()?.duplicate);
        assert!(self.log.producers().len() <= IN_MEMORY + 1);
        Some(())
    }

    fn truncate(&mut self, end: usize) -> Option<()> {
        self.log.truncate_to(Offset(end as i64)).ok()?;
        self.writers.truncate(end);
        Some(())
    }

    fn restart(&mut self, crash: Crash, recovery_point: Offset) {
        self.disk.crash(crash);
        let log_start_offset = self.log.local_log_start_offset();
        let open = OpenLog {
            recovery_point,
            log_start_offset,
            clean: false,
            synced: false,
        };
        (self.log, _) = Log::open(Arc::new(self.disk.clone()), DIR, config(), open, 0).unwrap();
        self.writers.truncate(self.log.log_end_offset().0 as usize);
    }

    /// A log on another disk that got the batches as a follower does.
    fn follower(&mut self) -> World {
        let (disk, mut at) = (MemoryDisk::new(), self.log.local_log_start_offset());
        let mut log = Log::begin_copy(&self.log, Arc::new(disk.clone()), DIR, at).unwrap();
        let end = self.log.log_end_offset();
        while at < end {
            let read = self.log.read(at, u32::MAX, end, true).unwrap();
            log.append_copies(&bytes_of(&read), 0).unwrap();
            at = read.next_offset;
        }
        World {
            disk,
            log,
            writers: self.writers.clone(),
        }
    }

    /// Sends the last five batches of every producer again.
    fn check(&mut self) {
        let mut offsets: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
        for (offset, id) in (0..).zip(&self.writers) {
            offsets.entry(*id).or_default().push(offset);
        }
        for (id, offsets) in offsets {
            for (sequence, offset) in offsets.into_iter().enumerate().rev().take(5) {
                let again = self.log.append(batch(id, sequence), &client(0)).unwrap();
                assert_eq!(
                    (again.duplicate, again.base_offset.0),
                    (true, offset),
                    "{id}"
                );
            }
        }
        assert!(self.log.producers().len() <= IN_MEMORY + 1);
    }

    fn files(&self) -> Vec<String> {
        let names = self.disk.list(DIR).unwrap().into_iter();
        let offsets = names.filter_map(|entry| offset_of(&entry.name));
        offsets.map(|offset| path(DIR, offset)).collect()
    }
}

#[test]
fn no_idle_producer_is_forgotten_in_random_histories() {
    for seed in 0..60 {
        println!("seed {seed}");
        let (mut world, mut rng) = (World::with(3), StdRng::seed_from_u64(seed));
        for _ in 0..300 {
            match rng.random_range(0..50) {
                0..3 => world.log.sync_everything().unwrap(),
                3 => {
                    let end = world.writers.len().saturating_sub(rng.random_range(0..20));
                    world.truncate(end).unwrap();
                }
                4 => {
                    let point = rng.random_range(0..=world.log.checkpointed_offset().0);
                    world.restart(Crash::PowerLoss { seed: rng.random() }, Offset(point));
                }
                5 => world.restart(Crash::Process, world.log.checkpointed_offset()),
                6 => world.check(),
                _ => world.write(rng.random_range(0..30)).unwrap(),
            }
        }
        world.check();
        world.follower().check();
    }
}

#[test]
fn no_idle_producer_is_forgotten_at_any_crash_point() {
    fn story(world: &mut World) -> Option<()> {
        (5..14).try_for_each(|id| world.write(id))?;
        world.log.sync_everything().ok()?;
        world.truncate(12)?;
        (0..6).try_for_each(|id| world.write(id))?;
        world.log.sync_everything().ok()
    }
    for point in 0.. {
        let power = (0..4).map(|seed| Crash::PowerLoss { seed });
        for crash in power.chain([Crash::Process, Crash::PowerLossOfAllUnsynced]) {
            println!("{point} changes, {crash:?}");
            let mut world = World::with(10);
            world.disk.halt_after(point);
            if story(&mut world).is_some() {
                return assert!(point > 50);
            }
            world.restart(crash, world.log.checkpointed_offset());
            world.check();
            (0..14).for_each(|id| world.write(id).unwrap());
        }
    }
}

#[test]
fn idle_producers_outlive_their_records_and_move_with_their_log() {
    let mut world = World::with(60);
    world.log.advance_log_start_offset(Offset(50)).unwrap();
    assert!(
        !world
            .log
            .delete_segments_below_log_start()
            .unwrap()
            .is_empty()
    );
    let mut moved = world.follower();
    moved.log.sync_everything().unwrap();
    moved.log.take_over_from(&world.log, 0).unwrap();
    moved.log.complete_copy().unwrap();
    for mut world in [world, moved] {
        world.restart(Crash::PowerLossOfAllUnsynced, Offset(60));
        world.check();
    }
}

struct Locked<'a>(RefCell<&'a mut Log>);

impl LogAccess for Locked<'_> {
    fn with_log<T>(&self, f: impl FnOnce(&mut Log) -> T) -> Option<T> {
        Some(f(&mut self.0.borrow_mut()))
    }
}

#[test]
fn compaction_leaves_a_new_follower_the_last_batch_of_each_idle_producer() {
    let mut world = World::with(60);
    world.log.set_config(LogConfig {
        compacted: true,
        ..config()
    });
    let policy = CompactionPolicy {
        min_lag_ms: 0,
        max_lag_ms: i64::MAX,
    };
    let cleanable = world.log.cleanable(&policy, Offset(60), 1).unwrap();
    let limits = CompactionLimits {
        map_memory_bytes: 1 << 16,
        map_load_factor: 0.9,
        io_buffer_bytes: 1 << 16,
        delete_retention_ms: 0,
        now_ms: 1,
        hash_key: (1, 2),
    };
    let log = Locked(RefCell::new(&mut world.log));
    let stats = compact(&log, &cleanable, limits, &mut |_| true, &mut drop).unwrap();
    assert!(
        stats.records_read > 40 && stats.records_kept == 1,
        "{stats:?}"
    );
    world.follower().check();
}

#[test]
fn an_idle_producer_keeps_its_epoch_and_its_last_marker_until_it_expires() {
    let (mut world, id) = (World::with(0), ProducerId(99));
    let marker = Marker {
        stamp_ms: None,
        producer_id: id,
        producer_epoch: 1,
        committed: true,
        coordinator_epoch: 0,
    };
    let at = AppendAt {
        origin: Origin::Coordinator,
        ..client(0)
    };
    world.log.append(marker.batch(0).unwrap(), &at).unwrap();
    world.log.note_ended(id, 7);
    (0..20).for_each(|id| world.write(id).unwrap());
    world.log.sync_everything().unwrap();
    world.log.expire_producers(999);
    assert!(world.log.producers().get(id).is_none());
    assert!(
        world.log.append(batch(id.0, 0), &client(0)).is_err(),
        "fenced"
    );
    let known = world.log.producer(id).unwrap().unwrap();
    assert_eq!(
        (known.last_marker(), known.last_ended()),
        (Some(Offset(0)), 7)
    );
    world.log.expire_producers(1_000);
    assert!(world.log.producer(id).unwrap().is_none() && world.files().is_empty());
}

#[test]
fn a_damaged_byte_costs_the_idle_producers_of_its_file_and_no_others() {
    let sound = World::with(12);
    let path = sound.files().remove(0);
    for (at, byte) in (0..).zip(read_file(&sound.disk, &path, 1 << 20).unwrap()) {
        let mut world = World::with(12);
        // Close the log to write its indexes, so that the restart replays no batch that would
        // restore the producers.
        world.log.close().unwrap();
        world.disk.corrupt(&path, at, &[byte ^ 0x41]).unwrap();
        world.restart(Crash::Process, Offset(12));
        for id in 0..12 {
            let known = world.log.producer(ProducerId(id)).unwrap();
            assert_eq!(known.is_some(), id >= 3, "byte {at}, producer {id}");
        }
    }
}

#[test]
fn the_files_of_idle_producers_are_bounded() {
    let mut world = World::with(3 * FILES_MAX as i64 + 30);
    world.log.expire_producers(0);
    assert_eq!(world.files().len(), FILES_MAX);
    assert!(world.log.producer(ProducerId(30)).unwrap().is_some());
}
