//! Tests of the budget on a modelled device with its own time, and of transfers on real files.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::os::unix::fs::MetadataExt as _;
use std::time::Instant;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::disk::{Budget, Disk, DiskFile, MemoryDisk, RealDisk};

const MIB: u64 = 1 << 20;
const ALL: [Class; 6] = [
    Class::LargeFlush,
    Class::ColdRead,
    Class::WriteBack,
    Class::Move,
    Class::Compaction,
    Class::Deletion,
];

/// A device that serves requests in order. Each class always has `threads` transfers to make.
struct Model {
    budget: ByteBudget<(Class, u64)>,
    bytes_per_second: f64,
    latency: Duration,
    now: Duration,
    free_at: Duration,
    /// The running transfers, with the times of their start and their end.
    running: VecDeque<((Class, u64), Grant, Duration, Duration)>,
    moved: [u64; ALL.len()],
}

impl Model {
    fn new(megabytes_per_second: f64, latency_us: u64) -> Model {
        let mut model = Model {
            budget: ByteBudget::new(SMALL_BYTES),
            bytes_per_second: megabytes_per_second * 1e6,
            latency: Duration::from_micros(latency_us),
            now: Duration::ZERO,
            free_at: Duration::ZERO,
            running: VecDeque::new(),
            moved: [0; ALL.len()],
        };
        model.commit();
        model
    }

    fn add(&mut self, class: Class, threads: usize, bytes: u64) {
        (0..threads).for_each(|_| self.budget.enqueue(class, bytes, (class, bytes)));
    }

    /// Returns the time at which a request that is submitted now ends.
    fn submit(&mut self, bytes: u64) -> Duration {
        let takes = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second);
        self.free_at = self.free_at.max(self.now) + takes;
        self.free_at + self.latency
    }

    fn commit(&mut self) -> Duration {
        let ahead_bytes = self.budget.load().in_flight_bytes;
        let took = self.submit(4096) - self.now;
        self.budget.note_commit(ahead_bytes, 4096, took);
        took
    }

    /// Finishes `count` transfers, with a commit after each tenth. Returns the longest commit.
    fn run(&mut self, count: usize, has_commits: bool) -> Duration {
        let mut longest = Duration::ZERO;
        for number in 0..count {
            while let Some((who, grant)) = self.budget.start_next() {
                let end = self.submit(grant.bytes);
                self.running.push_back((who, grant, self.now, end));
            }
            if has_commits && number % 10 == 0 {
                longest = longest.max(self.commit());
            }
            let ((class, bytes), grant, began, end) = self.running.pop_front().unwrap();
            self.now = end;
            self.moved[class as usize] += grant.bytes;
            self.budget.finish(grant, Some(end - began));
            self.add(class, 1, bytes);
        }
        longest
    }

    /// Like `run`, and also returns the share of the device's throughput that was used.
    fn measure(&mut self, has_commits: bool) -> (Duration, f64) {
        self.run(500, has_commits);
        let (began, before) = (self.now, self.moved.iter().sum::<u64>());
        let longest = self.run(2_000, has_commits);
        let moved = self.moved.iter().sum::<u64>() - before;
        let possible = (self.now - began).as_secs_f64() * self.bytes_per_second;
        (longest, moved as f64 / possible)
    }
}

#[test]
fn beside_bulk_a_commit_waits_briefly_and_the_disk_stays_busy() {
    // A volume, one that is four times as slow, one ten times as fast, and a distant one.
    for (rate, latency_us, most_ms) in [
        (125.0, 1_000, 14),
        (31.0, 4_000, 40),
        (1_250.0, 100, 12),
        (500.0, 15_000, 30),
    ] {
        let mut model = Model::new(rate, latency_us);
        model.add(Class::LargeFlush, 64, 300_000);
        let (longest, share) = model.measure(true);
        let most = Duration::from_millis(most_ms);
        assert!(longest <= most && share > 0.9, "{rate} {longest:?} {share}");
    }
}

#[test]
fn the_limit_follows_a_disk_that_changes_its_speed_within_its_bounds() {
    let mut model = Model::new(125.0, 1_000);
    model.add(Class::LargeFlush, 64, 300_000);
    for (rate, limits) in [
        (1e10, 16 * MIB..=16 * MIB),
        (4e8, 3 * MIB..=5 * MIB),
        (1e6, MIB..=MIB),
        (1e10, 16 * MIB..=16 * MIB),
    ] {
        model.bytes_per_second = rate;
        model.run(500, true);
        let limit_bytes = model.budget.load().limit_bytes;
        assert!(limits.contains(&limit_bytes), "{rate}: {limit_bytes}");
    }
}

#[test]
fn a_fast_disk_without_commits_is_used_fully() {
    let mut model = Model::new(1_250.0, 5_000);
    model.budget = ByteBudget::new(SMALL_BYTES);
    model.add(Class::LargeFlush, 64, 1_000_000);
    assert!(model.measure(false).1 > 0.95);
}

#[test]
fn the_queue_is_longer_only_while_no_commits_come() {
    let mut model = Model::new(400.0, 200);
    model.add(Class::LargeFlush, 64, 1_000_000);
    for (has_commits, limits) in [(false, 10 * MIB..=13 * MIB), (true, 3 * MIB..=5 * MIB)] {
        model.run(1_000, has_commits);
        let limit_bytes = model.budget.load().limit_bytes;
        assert!(limits.contains(&limit_bytes), "{limit_bytes}");
    }
}

#[test]
fn a_slow_commit_on_an_idle_disk_leaves_the_limit_alone() {
    let mut model = Model::new(125.0, 1_000);
    let before = model.budget.load().limit_bytes;
    (model.budget).note_commit(0, 4096, Duration::from_secs(1));
    assert_eq!(model.budget.load().limit_bytes, before);
}

#[test]
fn each_class_gets_an_equal_share_whatever_its_sizes() {
    for seed in 0..50 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut model = Model::new(125.0, 1_000);
        // The first class has had the disk to itself, which gives the others no credit.
        model.add(ALL[0], 64, 300_000);
        model.run(1_000, true);
        for class in &ALL[1..] {
            let bytes = rng.random_range(64 << 10..100 * MIB);
            model.add(*class, rng.random_range(8..64), bytes);
        }
        model.moved.fill(0);
        model.run(3_000, true);
        let (least, most) = (model.moved.iter().min(), model.moved.iter().max());
        let difference = most.unwrap() - least.unwrap();
        assert!(difference < 4 * MIB, "{seed}: {:?}", model.moved);
    }
}

#[test]
fn the_journal_takes_a_medium_flush_only_while_the_disk_has_throughput_to_spare() {
    let scheduler = Scheduler::default();
    let journaled =
        |due_bytes| (scheduler.load()).journaled_bytes(due_bytes, &AppendRate::default());
    assert_eq!(journaled(MIB), 256 << 10);
    assert_eq!(journaled(5 * MIB), 48 << 10);
    let running = scheduler.acquire(Class::WriteBack, 100 * MIB);
    assert_eq!(journaled(200_000), 48 << 10);
    drop(running);
    assert_eq!(journaled(200_000), 256 << 10);
}

#[test]
fn a_steady_load_above_a_quarter_of_the_throughput_makes_the_disk_busy() {
    let mut model = Model::new(125.0, 1_000);
    model.add(Class::LargeFlush, 64, 300_000);
    model.run(500, true);
    let mut load = model.budget.load();
    (load.in_flight_bytes, load.waiting_bytes) = (0, 0);
    let (mut appends, mut now, mut total_bytes) = (AppendRate::default(), Instant::now(), 0);
    for (megabytes_per_second, ms, kibibytes) in [
        (20, 5_000, 256),
        (100, 20, 256),
        (50, 1_000, 128),
        (10, 1_000, 256),
    ] {
        for _ in 0..ms {
            now += Duration::from_millis(1);
            total_bytes += megabytes_per_second * 1_000;
            appends.note(total_bytes, now, &load);
        }
        let journaled = load.journaled_bytes(0, &appends);
        assert_eq!(journaled, kibibytes << 10, "{megabytes_per_second}");
    }
}

#[test]
fn the_estimate_of_the_throughput_is_the_same_with_and_without_commits() {
    let mut model = Model::new(125.0, 1_000);
    model.add(Class::LargeFlush, 64, 1_000_000);
    for has_commits in [false, true] {
        model.run(1_000, has_commits);
        let bytes = model.budget.load().bytes_in(Duration::from_secs(1));
        assert!(
            (100 * MIB..150 * MIB).contains(&bytes.unwrap()),
            "{bytes:?}"
        );
    }
    model.bytes_per_second = 1e10;
    model.run(1_000, true);
    assert_eq!(model.budget.load().bytes_in(Duration::from_secs(1)), None);
}

#[test]
fn threads_never_have_more_in_flight_than_the_limit_and_all_finish() {
    let (scheduler, in_flight) = (Scheduler::default(), AtomicU64::new(0));
    let limit_bytes = scheduler.load().limit_bytes;
    std::thread::scope(|scope| {
        for (seed, class) in (0..12).zip(ALL.into_iter().cycle()) {
            let (scheduler, in_flight) = (&scheduler, &in_flight);
            scope.spawn(move || {
                let mut rng = StdRng::seed_from_u64(seed);
                for _ in 0..500 {
                    let wanted_bytes = rng.random_range(1..8 * MIB);
                    let permit = (scheduler.acquire_if_idle(class, wanted_bytes))
                        .unwrap_or_else(|| scheduler.acquire(class, wanted_bytes));
                    let others = in_flight.fetch_add(permit.bytes(), Relaxed);
                    assert!(others + permit.bytes() <= limit_bytes);
                    assert!((1..=wanted_bytes).contains(&permit.bytes()));
                    std::thread::yield_now();
                    in_flight.fetch_sub(permit.bytes(), Relaxed);
                }
            });
        }
    });
    let load = scheduler.load();
    assert_eq!((load.in_flight_bytes, load.waiting_bytes), (0, 0));
}

fn write(disk: &dyn Disk, path: &str, len_bytes: u64) -> Arc<dyn DiskFile> {
    let file = disk.create(path).unwrap();
    let bytes = vec![7; len_bytes as usize];
    file.write_at(0, &[IoSlice::new(&bytes)]).unwrap();
    file
}

/// Runs `work` while another class has the whole budget. Returns whether it has waited for its
/// turn.
fn waits_for_its_turn(scheduler: &Scheduler, work: impl FnOnce() + Send) -> bool {
    let running = scheduler.acquire(Class::LargeFlush, u64::MAX);
    std::thread::scope(|scope| {
        let worker = scope.spawn(work);
        let is_waiting = || scheduler.load().waiting_bytes > 0;
        ottla_testkit::wait::until(|| worker.is_finished() || is_waiting());
        let has_waited = is_waiting();
        drop(running);
        has_waited
    })
}

#[test]
fn write_back_and_reads_from_the_device_wait_for_their_turn_and_cached_reads_do_not() {
    let disk = MemoryDisk::volatile();
    let file = write(&disk, "f", 10 * MIB);
    let range = WriteBack::new(Arc::clone(&file), 0..10 * MIB);
    let write = || write_back(Class::Move, vec![range], None).unwrap();
    assert!(waits_for_its_turn(disk.scheduler(), write));
    for is_resident in [true, false] {
        disk.set_resident(is_resident);
        let read = || load_ahead(Class::ColdRead, &*file, 0..MIB);
        assert_eq!(waits_for_its_turn(disk.scheduler(), read), !is_resident);
    }
}

/// Returns a disk in the build's folder, because a temporary folder may be in memory.
fn real_disk() -> (tempfile::TempDir, RealDisk) {
    let program = std::env::current_exe().unwrap();
    let dir = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
    let disk = RealDisk::open(dir.path(), &Budget::new(10, 10)).unwrap();
    (dir, disk)
}

#[test]
fn a_probe_reads_nothing_and_a_cold_reader_loads_only_a_little_ahead() {
    let (_dir, disk) = real_disk();
    let file = write(&disk, "f", 16 * MIB);
    file.sync_data().unwrap();
    // The kernel may keep a page that is in use for a moment. The fallbacks cannot drop any.
    ottla_testkit::wait::until(|| {
        file.forget_clean().unwrap();
        ottla_os::IS_PORTABLE || (0..16).all(|at| !file.is_resident(at * MIB..at * MIB + 1))
    });
    load_ahead(Class::ColdRead, &*file, 0..MIB);
    ottla_testkit::wait::until(|| file.is_resident(0..2 * MIB));
    file.read_at(0, &mut vec![0; 2 * MIB as usize]).unwrap();
    for _ in 0..2 {
        let next = 2 * MIB..2 * MIB + 1;
        assert_eq!(file.is_resident(next), ottla_os::IS_PORTABLE);
    }
    // A walk over batch headers must not need a request for each.
    file.read_at(8 * MIB, &mut [0; 100]).unwrap();
    ottla_testkit::wait::until(|| file.is_resident(8 * MIB..8 * MIB + (128 << 10)));
}

#[test]
fn a_large_file_is_freed_in_turns_unless_that_is_urgent() {
    for is_urgent in [false, true] {
        let (_dir, disk) = real_disk();
        drop(write(&disk, "f", 20 * MIB));
        let remove = || remove_in_steps(&disk, "f", &|| is_urgent).unwrap();
        let has_waited = waits_for_its_turn(disk.scheduler(), remove);
        assert_eq!(has_waited, !is_urgent && !ottla_os::IS_PORTABLE);
        assert!(!disk.exists("f").unwrap());
    }
}

#[test]
fn a_removed_file_stays_whole_for_anybody_who_can_still_read_it() {
    let (dir, disk) = real_disk();
    let remove = |path| remove_in_steps(&disk, path, &|| false).unwrap();
    let handle = write(&disk, "handle", 20 * MIB).pin().unwrap();
    remove("handle");
    assert_eq!(handle.len_bytes().unwrap(), 20 * MIB);

    let view = write(&disk, "map", 20 * MIB).view(19 * MIB..20 * MIB);
    remove("map");
    assert!(view.unwrap().iter().all(|byte| *byte == 7));

    drop(write(&disk, "backup", 20 * MIB));
    let backup = std::fs::File::open(dir.path().join("backup")).unwrap();
    remove("backup");
    assert_eq!(backup.metadata().unwrap().size(), 20 * MIB);

    drop(write(&disk, "linked", 20 * MIB));
    std::fs::hard_link(dir.path().join("linked"), dir.path().join("link")).unwrap();
    remove("linked");
    assert_eq!(disk.open("link").unwrap().len_bytes().unwrap(), 20 * MIB);
}

#[test]
fn a_very_fast_disk_has_a_longer_queue_until_a_commit_comes() {
    let scheduler = Scheduler::default();
    let flushes = || {
        let flush = || scheduler.acquire_if_idle(Class::LargeFlush, 4 << 20);
        Vec::from_iter(std::iter::from_fn(flush)).len()
    };
    let transfer = |_| drop(scheduler.acquire(Class::WriteBack, 1));
    (0..100).for_each(|_| scheduler.note_commit(1 << 20, 1, Duration::ZERO));
    assert_eq!(flushes(), 1);
    (0..32).for_each(transfer);
    assert_eq!(flushes(), 16);
    scheduler.note_commit(0, 1, Duration::ZERO);
    assert_eq!(flushes(), 1);
    scheduler.note_commit(12 << 20, 1, Duration::from_millis(10));
    (0..32).for_each(transfer);
    assert_eq!(flushes(), 1, "this disk is not fast enough");
}
